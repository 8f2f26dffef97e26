//! Takes the cells of a key out of one partition, and merges them into another as concurrent writes.
//!
//! Dots belong to a partition, so entries get new ones. They keep their timestamps and labels, which decide what shows and what expires.

use std::collections::BTreeMap;

use crdt::rules::{Label, number};
use crdt::{Content, Hlc, Tallies, reading};
use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::error::StoreError;
use crate::id::{Actor, Cell, Dot, Entry};
use crate::model::place::{CellId, CellKind};
use crate::operation::{CELL_BYTES, Observed};
use crate::partition::Partition;
use crate::partition::cursor::RecordCursor;
use crate::partition::expiry::{Ttls, hide_expired, is_expiry_record};
use crate::partition::open::{OpenCell, OpenKey};
use crate::partition::pending::PendingWrite;
use crate::record::{self, CellState};
use crate::store::Txn;

/// A page of a key's cells, with the dots of the partition that it comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Cargo {
    /// The cells. Every page ends with the key's TTLs, so that both parts of a half-moved key expire. A string is on the last page.
    pub cells: Vec<CargoCell>,
    /// The cell after which the next page begins, unless this is the last.
    pub next: Option<CellId>,
}

/// One cell of a [`Cargo`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CargoCell {
    /// Its id.
    pub id: CellId,
    /// Its entries.
    pub state: CellState,
    /// Whether some entries have expired, or a number will before its increments.
    expires_in_parts: bool,
}

impl Cargo {
    /// Returns its approximate size.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.cells.iter().map(CargoCell::size_bytes).sum()
    }

    /// Returns what its source must remove once it is delivered.
    #[must_use]
    pub fn removals(&self) -> Vec<(CellId, Observed)> {
        let leaving = self.cells.iter().filter(|cell| self.next.is_none() || cell.id.kind != CellKind::Deadline);
        leaving.map(|cell| (cell.id.clone(), Observed::of(&cell.state))).collect()
    }
}

impl CargoCell {
    fn size_bytes(&self) -> usize {
        2 * CELL_BYTES + self.id.name.len() + self.state.value_bytes()
    }
}

fn is_ttl(kind: CellKind, dot: &Dot, entry: &Entry) -> bool {
    kind == CellKind::Deadline || Label::field_ttl(dot, entry).is_some()
}

/// Returns whether a cell has more than counter resets. Those stay behind, where they apply to the increments that arrive late.
fn has_cargo(cell: &OpenCell) -> bool {
    cell.was_present || cell.state.live.iter().any(|(dot, entry)| is_ttl(cell.id.kind, dot, entry))
}

/// An entry without its dot and its counter marks.
#[derive(PartialEq)]
struct Draft {
    at: Hlc,
    content: Content<Actor>,
    labels: Vec<Label<Actor>>,
}

impl Draft {
    /// Copies an entry, without the labels that name other dots.
    fn of(dot: &Dot, entry: &Entry) -> Self {
        let mut content = entry.content.clone();
        if let Content::Value { seen, .. } | Content::Reset { seen } = &mut content {
            seen.clear();
        }
        let labels = Label::all(dot, entry).filter(|label| !matches!(label, Label::Origin(_) | Label::ValueTtl(_)));
        Self { at: entry.at, content, labels: labels.collect() }
    }

    fn value(at: Hlc, bytes: Vec<u8>, labels: Vec<Label<Actor>>) -> Self {
        Self { at, content: Content::Value { bytes, seen: Vec::new() }, labels }
    }
}

/// Returns the increments of a cell that no reset has seen, as one addend for each run.
fn addends(live: &Cell) -> Vec<Draft> {
    let mut latest_by_run = BTreeMap::new();
    let mut drafts = Vec::new();
    for (dot, entry) in live.iter() {
        if let Content::Tally(tally) = &entry.content {
            latest_by_run.insert((dot.actor, tally.run), (dot, tally, entry.at));
        } else if number::is_increment(dot, entry) {
            drafts.push(Draft::of(dot, entry));
        }
    }
    for (dot, tally, at) in latest_by_run.into_values() {
        let amount = Tallies::new([(dot, tally)], live.iter().flat_map(|(_, entry)| entry.content.seen())).value();
        drafts.push(Draft::value(at, amount.to_string().into_bytes(), vec![Label::Addend]));
    }
    drafts
}

/// The values of a cell, for the TTLs that name them.
#[derive(Default)]
struct Values {
    /// Those that the cell had before the import.
    earlier: Vec<(Dot, Hlc)>,
    /// The old and the new dot of each imported one.
    renamed: Vec<(Dot, Dot)>,
    /// The [`Label::Total`] that this import has made.
    total: Option<(Dot, Hlc)>,
    /// Those of earlier imports.
    earlier_totals: Vec<(Dot, Hlc)>,
}

impl Values {
    fn of(live: &Cell) -> Self {
        let values = live.iter().filter(|(dot, entry)| number::value(dot, entry).is_some());
        let totals = live.iter().filter(|(dot, entry)| Label::Total.is_on(dot, entry));
        let dated = |(dot, entry): (&Dot, &Entry)| (*dot, entry.at);
        Self { earlier: values.map(dated).collect(), earlier_totals: totals.map(dated).collect(), ..Self::default() }
    }

    /// Returns the totals that get a TTL, because it would apply to their increments.
    fn totals_under(&self, dot: &Dot, ttl: &Entry, ttls: &Ttls) -> Context {
        let ms = expiry_ms(dot, ttl);
        let is_set = if Label::field_ttl(dot, ttl).is_some() {
            !Label::KeptTtl.is_on(dot, ttl) && !is_expiry_record(dot, ttl)
        } else {
            Label::KeyTtl.is_on(dot, ttl)
        };
        let is_in_force = ms.is_some() && ms == ttls.key_ms();
        let totals =
            self.total.iter().filter(|_| is_set || is_in_force).chain(self.earlier_totals.iter().filter(|_| is_set));
        // An increment outlasts a TTL that had run out before it.
        totals.filter(|(_, at)| *at <= ttl.at || ms.is_none_or(|ms| at.millis() < ms)).map(|(dot, _)| *dot).collect()
    }

    fn rename(&mut self, dot: &Dot, entry: &Entry, new: Dot) {
        self.renamed.push((*dot, new));
        self.renamed.extend(Label::origin(dot, entry).map(|origin| (origin, new)));
    }

    /// Returns the values that a TTL applies to. If it names one that has moved ahead of it, those are the values older than it.
    fn named_by(&self, dot: &Dot, ttl: &Entry) -> Context {
        let mut named = Context::new();
        for label in Label::all(dot, ttl) {
            let Label::ValueTtl(value) = label else { continue };
            if self.renamed.iter().any(|(old, _)| *old == value) {
                named.extend(self.renamed.iter().filter(|(old, _)| *old == value).map(|(_, new)| *new));
            } else {
                named.extend(self.earlier.iter().filter(|(_, at)| *at <= ttl.at).map(|(dot, _)| *dot));
            }
        }
        named
    }
}

fn expiry_ms(dot: &Dot, ttl: &Entry) -> Option<u64> {
    Label::field_ttl(dot, ttl).unwrap_or_else(|| u64::try_from(reading::parse_integer(number::value(dot, ttl)?)?).ok())
}

impl Partition {
    /// Returns the page of a key that follows a cell. It ends at the first cell that takes it to `max_bytes`.
    pub(super) fn export(
        &self,
        txn: &Txn<'_>,
        open: &OpenKey,
        after: Option<&CellId>,
        max_bytes: usize,
        now_ms: u64,
    ) -> Result<Cargo, StoreError> {
        let deadline = self.load_cell(txn, open, CellId::deadline())?;
        let ttls = Ttls::of(&deadline.state.live);
        let mut cargo = Cargo::default();
        if open.record.cell_count > u64::from(open.record.has_ttl) {
            let start = after.map(|id| record::hashed_cell(self.id, open.hashed(), id));
            let mut records = RecordCursor::after(record::cells(self.id, &open.key), start);
            let mut bytes = 0;
            while let Some((path, stored)) = records.next(txn)? {
                let cell = self.load_listed(txn, open, (record::cell_in(&path)?, Some(stored)))?;
                if cell.id.kind == CellKind::Deadline || !has_cargo(&cell) {
                    continue;
                }
                if let Some(last) = cargo.cells.last().filter(|_| bytes >= max_bytes) {
                    cargo.next = Some(last.id.clone());
                    break;
                }
                let cell = pack(cell, &ttls, now_ms);
                bytes += cell.size_bytes() + open.key.len();
                cargo.cells.push(cell);
            }
        }
        let string = cargo.next.is_none().then(|| self.load_cell(txn, open, CellId::value())).transpose()?;
        cargo
            .cells
            .extend(string.into_iter().chain([deadline]).filter(has_cargo).map(|cell| pack(cell, &ttls, now_ms)));
        Ok(cargo)
    }

    /// Adds the entries of a page to a key.
    pub(super) fn import(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        cargo: &Cargo,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        let mut string = if cargo.next.is_none() { Values::of(&open.record.value.live) } else { Values::default() };
        for incoming in &cargo.cells {
            let cell = self.load_cell(txn, open, incoming.id.clone())?;
            let mut import = Import { partition: self, txn, open, cell, pending };
            match incoming.id.kind {
                CellKind::Value => string = import.add_values(incoming),
                CellKind::Deadline => import.add_ttls(&incoming.state.live, &string),
                _ => {
                    let values = import.add_values(incoming);
                    import.add_ttls(&incoming.state.live, &values);
                }
            }
            import.store();
        }
        Ok(())
    }

    /// Removes the entries of a superfluous import from a cell. A TTL that a client has given to them passes to their twins.
    pub(super) fn undo_import(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        id: &CellId,
        dots: &Context,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        let cell = self.load_cell(txn, open, id.clone())?;
        let undone: Context = cell.state.live.dots().filter(|dot| dots.contains(dot)).copied().collect();
        if undone.is_empty() {
            return Ok(());
        }
        self.change(txn, open, cell, None, undone.clone(), pending);

        let mut cell = self.load_cell(txn, open, id.clone())?;
        let twins = Values::of(&cell.state.live);
        if id.kind == CellKind::Value {
            cell = self.load_cell(txn, open, CellId::deadline())?;
        }
        let names_undone = |label| matches!(label, Label::ValueTtl(value) if undone.contains(&value));
        let mut orphans = cell.state.live.clone();
        orphans.retain(|dot, entry| !dots.contains(dot) && Label::all(dot, entry).any(names_undone));
        let mut import = Import { partition: self, txn, open, cell, pending };
        import.add_ttls(&orphans, &twins);
        import.store();
        Ok(())
    }
}

fn pack(cell: OpenCell, ttls: &Ttls, now_ms: u64) -> CargoCell {
    let state = CellState { live: cell.state.live, ..CellState::default() };
    let has_expired_entries = (cell.old_expiry_ms.is_some() || ttls.passed(now_ms) > 0) && {
        let mut shown = state.clone();
        hide_expired(ttls, cell.id.kind, &mut shown, now_ms);
        shown != state
    };
    let expires_in_parts = has_expired_entries
        || match cell.id.kind {
            CellKind::Value => has_short_lived_base(&state.live, ttls),
            CellKind::Field => Ttls::of_field(&state.live).is_some_and(|ttls| has_short_lived_base(&state.live, &ttls)),
            _ => false,
        };
    CargoCell { id: cell.id, state, expires_in_parts }
}

/// Returns whether increments would outlast the value that they add to.
fn has_short_lived_base(live: &Cell, ttls: &Ttls) -> bool {
    let mut expiries =
        live.iter().filter_map(|(dot, entry)| ttls.value_ms(dot, entry).filter(|_| number::is_base(dot, entry)));
    expiries.any(|base_ms| ttls.key_ms().is_none_or(|ms| ms > base_ms))
}

/// A cell that receives entries.
struct Import<'a, 's> {
    partition: &'a mut Partition,
    txn: &'a mut Txn<'s>,
    open: &'a mut OpenKey,
    cell: OpenCell,
    pending: &'a mut PendingWrite,
}

impl Import<'_, '_> {
    fn add(&mut self, Draft { at, mut content, labels }: Draft, replaced: Context) -> Dot {
        let dot = self.partition.mint();
        for label in labels {
            label.attach(&dot, &mut content);
        }
        let env = self.pending.env;
        self.pending.env.timestamp = at;
        self.pending.env.term = None;
        self.partition.change_open(self.txn, self.open, &mut self.cell, Some(content), replaced, self.pending);
        self.pending.env = env;
        dot
    }

    fn add_values(&mut self, incoming: &CargoCell) -> Values {
        let live = &incoming.state.live;
        let mut values = Values::of(&self.cell.state.live);
        let increments = addends(live);
        let is_written =
            |(dot, entry): &(&Dot, &Entry)| entry.content == Content::Member || number::value(dot, entry).is_some();
        let written: Vec<(&Dot, &Entry)> = live.iter().filter(is_written).collect();

        // A counter becomes one value where it can. Two imports of that show as one, whereas two sets of increments add up.
        let is_one_number = written.len() < 2 && written.iter().all(|(dot, entry)| number::is_base(dot, entry));
        let may_fold = is_one_number && !self.cell.was_present && !incoming.expires_in_parts;
        if may_fold && let Some(counted_at) = increments.iter().map(|increment| increment.at).max() {
            let total = reading::winner(live).unwrap_or_default().into_owned();
            if let Some((dot, base)) = written.first() {
                let draft = Draft::value(counted_at.max(base.at), total, Draft::of(dot, base).labels);
                values.rename(dot, base, self.add(draft, Context::new()));
            } else {
                values.total =
                    Some((self.add(Draft::value(counted_at, total, vec![Label::Total]), Context::new()), counted_at));
            }
            return values;
        }
        for (dot, entry) in written {
            values.rename(dot, entry, self.add(Draft::of(dot, entry), Context::new()));
        }
        for increment in increments {
            self.add(increment, Context::new());
        }
        values
    }

    fn add_ttls(&mut self, live: &Cell, values: &Values) {
        let kind = self.cell.id.kind;
        let ttls = if kind == CellKind::Deadline { Some(Ttls::of(live)) } else { Ttls::of_field(live) };
        let Some(ttls) = ttls else { return };
        for (dot, entry) in live.iter().filter(|(dot, entry)| is_ttl(kind, dot, entry)) {
            let mut draft = Draft::of(dot, entry);
            // The copy that an earlier page has brought.
            let is_copy = |(dot, entry): &(&Dot, &Entry)| {
                Draft::of(dot, entry) == draft && Label::all(dot, entry).count() == draft.labels.len()
            };
            let copies = self.cell.state.live.iter().filter(is_copy).map(|(dot, _)| *dot).collect();

            // A TTL without labels applies to everything.
            if Label::all(dot, entry).next().is_some() {
                let mut named = values.named_by(dot, entry);
                named.union(&values.totals_under(dot, entry, &ttls));
                draft.labels.extend(named.dots().map(Label::ValueTtl));
                if draft.labels.is_empty() {
                    continue;
                }
            }
            self.add(draft, copies);
        }
    }

    fn store(self) {
        self.partition.store_cell(self.txn, self.open, self.cell);
    }
}
