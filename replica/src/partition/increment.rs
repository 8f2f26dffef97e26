//! Increments of the number in a cell. [`crdt::rules::number`] says how they add up.

use crdt::rules::{Label, number};
use crdt::{Content, Decimal, reading};

use crate::error::StoreError;
use crate::id::{Cell, Dot};
use crate::model::place::{CellId, CellKind};
use crate::operation::Failure;
use crate::partition::write::{Put, Writing};
use crate::partition::{OpenCell, OpenKey, Partition};
use crate::store::Txn;

/// Once an actor has this many addends in a cell, its next one absorbs them.
const ADDENDS: usize = 16;

/// An increment.
#[derive(Clone, Copy)]
pub(super) enum Amount<'a> {
    Exact(Decimal),
    Text(&'a [u8]),
}

impl Amount<'_> {
    fn text(self) -> Vec<u8> {
        match self {
            Amount::Exact(by) => by.to_string().into_bytes(),
            Amount::Text(text) => text.to_vec(),
        }
    }
}

impl Partition {
    pub(super) fn increment(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        id: &CellId,
        by: i64,
        writing: &mut Writing,
    ) -> Result<(), Failure> {
        let cell = self.load_cell(txn, open, id.clone())?;
        let now = match reading::winner(&cell.state.live) {
            Some(value) => reading::parse_integer(&value).ok_or(Failure::NotAnInteger)?,
            None => 0,
        };
        let number = now.checked_add(by).ok_or(Failure::Overflow)?;
        self.add(txn, open, cell, Amount::Exact(by.into()), writing)?;
        writing.written.number = Some(number);
        Ok(())
    }

    /// Adds a decimal to a cell that is empty or shows a finite number.
    pub(super) fn increment_by(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        id: &CellId,
        by: Decimal,
        writing: &mut Writing,
    ) -> Result<(), Failure> {
        let cell = self.load_cell(txn, open, id.clone())?;
        let now = reading::winner(&cell.state.live).unwrap_or(b"0".into());
        number::parse(&now).ok_or(Failure::NotAnInteger)?;
        if std::str::from_utf8(&now)
            .ok()
            .and_then(|now| now.parse().ok())
            .is_some_and(|now| by.checked_add(now).is_none())
        {
            return Err(Failure::Overflow);
        }
        Ok(self.add(txn, open, cell, Amount::Exact(by), writing)?)
    }

    /// Adds to a cell that is empty or shows a number.
    pub(super) fn add(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        cell: OpenCell,
        by: Amount<'_>,
        writing: &mut Writing,
    ) -> Result<(), StoreError> {
        if cell.id.kind != CellKind::Field || cell.deadline_ms.is_none() {
            return self.add_to(txn, open, cell, by, writing);
        }
        let before = (cell.id.clone(), cell.state.field_deadline_ms(writing.now_ms()).filter(|_| cell.was_present));
        self.add_to(txn, open, cell, by, writing)?;
        self.keep_field_ttl(txn, open, before, writing)
    }

    fn add_to(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        mut cell: OpenCell,
        by: Amount<'_>,
        writing: &mut Writing,
    ) -> Result<(), StoreError> {
        let is_blind = |live: &Cell, dot: &Dot| live.get(dot).is_some_and(|entry| Label::Blind.is_on(dot, entry));
        let live = &cell.state.live;
        let has_blind = live.dots().any(|dot| is_blind(live, dot));
        if has_blind && let Some(winner) = reading::siblings(live).first().filter(|it| is_blind(live, it.dot)) {
            // A blind value has not seen the counter, so the count starts over from it.
            let (base, id) = (winner.value.to_vec(), cell.id.clone());
            if writing.moment.is_blind {
                self.put(txn, open, cell, &Put::Value(&number::sum(&[&base, &by.text()])), writing);
                return Ok(());
            }
            self.put(txn, open, cell, &Put::Value(&base), writing);
            cell = self.load_cell(txn, open, id)?;
        }
        let live = &cell.state.live;
        let Amount::Exact(exact) = by else {
            let own: Vec<_> = number::addends(live).filter(|(dot, _)| dot.actor == self.me).collect();
            let (text, folded) = (by.text(), if own.len() < ADDENDS { &[][..] } else { &own });
            let sum = number::sum(&folded.iter().map(|(_, text)| *text).chain([&text[..]]).collect::<Vec<_>>());
            let seen = folded.iter().map(|(dot, _)| **dot).collect();
            self.put_over(txn, open, cell, (&Put::Value(&sum), &[Label::Addend]), seen, writing);
            return Ok(());
        };
        match reading::tallies(live).increment(&self.mint(), exact) {
            Some((tally, replaced)) => {
                self.change(txn, open, cell, Some(Content::Tally(tally)), replaced.into_iter().collect(), writing);
            }
            // A run's total can overflow before the number does; the number is then written afresh over what is seen.
            None => {
                let sum = number::sum(&[&reading::winner(live).unwrap_or_default(), &by.text()]);
                self.put(txn, open, cell, &Put::Value(&sum), writing);
            }
        }
        Ok(())
    }
}
