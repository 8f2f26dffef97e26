//! Increments of the number in a cell. [`crdt::rules::number`] says how they add up.

use crdt::rules::{Label, number};
use crdt::{Content, Decimal, reading};

use crate::error::StoreError;
use crate::id::{Cell, Dot};
use crate::model::place::{CellId, CellKind};
use crate::operation::Failure;
use crate::partition::Partition;
use crate::partition::records::open::{OpenCell, OpenKey};
use crate::partition::write::pending::{Labelled, PendingWrite, Put};
use crate::store::Txn;

/// Once a node has this many addends in a cell, its next one absorbs them.
const MAX_ADDENDS: usize = 16;

/// An increment.
#[derive(Clone, Copy)]
pub(in crate::partition) enum Amount<'a> {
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
    pub(in crate::partition) fn increment(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        id: &CellId,
        by: i64,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        let cell = self.load_cell(txn, open, id.clone())?;
        let current = match reading::winner(&cell.state.live) {
            Some(value) => reading::parse_integer(&value).ok_or(Failure::NotAnInteger)?,
            None => 0,
        };
        let number = current.checked_add(by).ok_or(Failure::Overflow)?;
        self.add(txn, open, cell, Amount::Exact(by.into()), pending)?;
        pending.outcome.number = Some(number);
        Ok(())
    }

    /// Adds a decimal to a cell that is empty or shows a finite number.
    pub(super) fn increment_by(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        id: &CellId,
        by: Decimal,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        let cell = self.load_cell(txn, open, id.clone())?;
        let current = reading::winner(&cell.state.live).unwrap_or(b"0".into());
        number::parse(&current).ok_or(Failure::NotAnInteger)?;
        if std::str::from_utf8(&current)
            .ok()
            .and_then(|text| text.parse().ok())
            .is_some_and(|current| by.checked_add(current).is_none())
        {
            return Err(Failure::Overflow);
        }
        Ok(self.add(txn, open, cell, Amount::Exact(by), pending)?)
    }

    /// Adds to a cell that is empty or shows a number.
    pub(in crate::partition) fn add(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        cell: OpenCell,
        by: Amount<'_>,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        if let Some(old) = open.log(&cell) {
            old.added = Some(by.text().into());
        }
        if cell.id.kind != CellKind::Field || cell.old_expiry_ms.is_none() {
            return self.add_to(txn, open, cell, by, pending);
        }
        let expiry_ms = if cell.was_present { cell.state.field_deadline_ms(pending.now_ms()) } else { None };
        let before = (cell.id.clone(), expiry_ms);
        self.add_to(txn, open, cell, by, pending)?;
        self.keep_field_ttl(txn, open, before, pending)
    }

    fn add_to(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        mut cell: OpenCell,
        by: Amount<'_>,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        let is_blind = |live: &Cell, dot: &Dot| live.get(dot).is_some_and(|entry| Label::Blind.is_on(dot, entry));
        let live = &cell.state.live;
        let has_blind = live.dots().any(|dot| is_blind(live, dot));
        if has_blind && let Some(winner) = reading::siblings(live).first().filter(|it| is_blind(live, it.dot)) {
            // A blind value has not seen the counter, so the count starts over from it.
            let base = winner.value.to_vec();
            let id = cell.id.clone();
            if pending.env.is_blind {
                self.put(txn, open, cell, &Put::Value(&number::sum(&[&base, &by.text()])), pending);
                return Ok(());
            }
            self.put(txn, open, cell, &Put::Value(&base), pending);
            cell = self.load_cell(txn, open, id)?;
        }
        let live = &cell.state.live;
        let Amount::Exact(exact) = by else {
            // An earlier incarnation may have absorbed its addends in an event that has yet to arrive.
            let is_inherited = |dot: &Dot| dot.actor.node == self.me.node && self.has_all_earlier_incarnations();
            // A moved run must keep its label.
            let is_own = |dot: &Dot| {
                (dot.actor == self.me || is_inherited(dot))
                    && live.get(dot).is_some_and(|entry| Label::run(dot, entry).is_none())
            };
            let own: Vec<_> = number::addends(live).filter(|(dot, _)| is_own(dot)).collect();
            let text = by.text();
            let folded = if own.len() < MAX_ADDENDS { &[][..] } else { &own };
            let sum = number::sum(&folded.iter().map(|(_, text)| *text).chain([&text[..]]).collect::<Vec<_>>());
            let seen = folded.iter().map(|(dot, _)| **dot).collect();
            let new = Labelled { put: &Put::Value(&sum), labels: &[Label::Addend] };
            self.put_labelled(txn, open, cell, new, seen, pending);
            return Ok(());
        };
        self.prepare_fold(txn, open, &mut cell, pending);
        let live = &cell.state.live;
        match reading::tallies(live).increment(&self.mint(), exact) {
            Some((tally, replaced)) => {
                self.change(txn, open, cell, Some(Content::Tally(tally)), replaced.into_iter().collect(), pending);
            }
            // A run's total can overflow before the number does; the number is then written afresh over what is seen.
            None => {
                let sum = number::sum(&[&reading::winner(live).unwrap_or_default(), &by.text()]);
                self.put(txn, open, cell, &Put::Value(&sum), pending);
            }
        }
        Ok(())
    }
}
