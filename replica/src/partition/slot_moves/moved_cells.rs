//! Takes the cells of a key out of one partition, and merges them into another as concurrent writes.
//!
//! Dots belong to a partition, so entries get new ones. They keep their timestamps and labels, which decide what shows and what expires.

use crdt::rules::{Label, number};
use crdt::{Content, Hlc};
use serde::{Deserialize, Serialize};

use crate::error::StoreError;
use crate::id::PartitionId;
use crate::id::{Actor, Cell, Dot, Entry};
use crate::model::folded_sum::Run;
use crate::model::place::{CellId, CellKind};
use crate::operation::{CELL_BYTES, Observed};
use crate::partition::Partition;
use crate::partition::records::cursor::RecordCursor;
use crate::partition::records::open::{OpenCell, OpenKey};
use crate::partition::slot_moves::references::{TtlReferences, named_values};
use crate::partition::slot_moves::removed_entries::Identity;
use crate::partition::slot_moves::retraction::Retraction;
use crate::partition::write::pending::PendingWrite;
use crate::record::{self, CellState};
use crate::store::Txn;
use crate::vector_clock::Context;

/// A page of a key's cells, with the dots of the partition that it comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[doc(alias = "page")]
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
    /// The partition of its dots.
    source: PartitionId,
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
fn has_exportable_entries(cell: &OpenCell) -> bool {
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
fn addends(source: PartitionId, live: &Cell) -> Vec<Draft> {
    let mut drafts = Vec::new();
    for (dot, text) in number::addends(live) {
        let Some(entry) = live.get(dot) else { continue };
        drafts.extend(
            Identity::of(source, CellKind::Value, dot, entry)
                .map(|identity| Draft::value(entry.at, text.to_vec(), identity.labels())),
        );
    }
    for run in Run::all(live) {
        let identity = run.identity(source);
        drafts.push(Draft::value(run.at, identity.amount.to_string().into_bytes(), identity.labels()));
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
    /// Those of the earlier ones that a cut-off node [has named](crate::partition::slot_moves::references).
    referenced: Option<Context>,
}

impl Values {
    fn of(live: &Cell) -> Self {
        let values = live.iter().filter(|(dot, entry)| number::value(dot, entry).is_some());
        Self { earlier: values.map(|(dot, entry)| (*dot, entry.at)).collect(), ..Self::default() }
    }

    /// Maps each value of a cell to those that stand for it once some are undone: itself, or else its other copies. If it has none,
    /// a client has replaced those, and the values that were derived from others take its place.
    fn after_undo(partition: PartitionId, kind: CellKind, live: &Cell, undone: &Context) -> Self {
        let identity = |(dot, entry): (&Dot, &Entry)| Identity::of(partition, kind, dot, entry);
        let all = || live.iter().filter(|(dot, entry)| number::value(dot, entry).is_some());
        let staying = || all().filter(|(dot, _)| !undone.contains(dot));
        let mut values = Self { referenced: Some(Context::new()), ..Self::default() };
        for (dot, entry) in staying() {
            values.rename(dot, entry, *dot);
        }
        for (dot, entry) in all().filter(|(dot, _)| undone.contains(dot)) {
            let mut twins: Vec<_> = staying().filter(|other| identity(*other) == identity((dot, entry))).collect();
            if twins.is_empty() {
                twins.extend(staying().filter(|(dot, entry)| Label::origin(dot, entry).is_some()));
            }
            for (twin, _) in twins {
                values.rename(dot, entry, *twin);
            }
        }
        values
    }

    fn rename(&mut self, dot: &Dot, entry: &Entry, new: Dot) {
        self.renamed.push((*dot, new));
        self.renamed.extend(Label::origin(dot, entry).map(|origin| (origin, new)));
    }

    /// Returns the values that a TTL applies to. If it names one that has moved ahead of it, those are the referenced values, or else those
    /// that are older than it.
    fn named_by(&self, dot: &Dot, ttl: &Entry) -> Context {
        let mut named = Context::new();
        for value in named_values((dot, ttl)) {
            if self.renamed.iter().any(|(old, _)| *old == value) {
                named.extend(self.renamed.iter().filter(|(old, _)| *old == value).map(|(_, new)| *new));
            } else if let Some(referenced) = &self.referenced {
                named.union(referenced);
            } else {
                named.extend(self.earlier.iter().filter(|(_, at)| *at <= ttl.at).map(|(dot, _)| *dot));
            }
        }
        named
    }
}

impl Partition {
    /// Returns the page of a key that follows a cell. It ends at the first cell that takes it to `max_bytes`.
    pub(in crate::partition) fn export(
        &self,
        txn: &Txn<'_>,
        open: &OpenKey,
        after: Option<&CellId>,
        max_bytes: usize,
    ) -> Result<Cargo, StoreError> {
        let deadline = self.load_cell(txn, open, CellId::deadline())?;
        let mut page = Cargo::default();
        if open.record.cell_count > u64::from(open.record.has_ttl) {
            let start = after.map(|id| record::hashed_cell(self.id, open.hashed(), id));
            let mut records = RecordCursor::after(record::cells(self.id, &open.key), start);
            let mut bytes = 0;
            while let Some((path, stored)) = records.next(txn)? {
                let cell = self.load_listed(txn, open, (record::cell_in(&path)?, Some(stored)))?;
                if cell.id.kind == CellKind::Deadline || !has_exportable_entries(&cell) {
                    continue;
                }
                if bytes >= max_bytes
                    && let Some(last) = page.cells.last()
                {
                    page.next = Some(last.id.clone());
                    break;
                }
                let cell = pack(cell, self.id);
                bytes += cell.size_bytes() + open.key.len();
                page.cells.push(cell);
            }
        }
        let string = page.next.is_none().then(|| self.load_cell(txn, open, CellId::value())).transpose()?;
        page.cells.extend(
            string.into_iter().chain([deadline]).filter(has_exportable_entries).map(|cell| pack(cell, self.id)),
        );
        Ok(page)
    }

    /// Adds the entries of a page to a key.
    pub(in crate::partition) fn import(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        page: &Cargo,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        let names_values = page.cells.iter().any(|cell| cell.state.live.iter().flat_map(named_values).next().is_some());
        let references = if names_values && open.was_present {
            self.ttl_references(txn, &open.key)?
        } else {
            TtlReferences::default()
        };
        let key_ttls = self.load_cell(txn, open, CellId::deadline())?.state.live;
        let partition = self.id;
        let values_of = |id: &CellId, live: &Cell| Values {
            referenced: references.resolve(partition, id, live, &key_ttls),
            ..Values::of(live)
        };
        let mut string =
            if page.next.is_none() { values_of(&CellId::value(), &open.record.value.live) } else { Values::default() };
        let mut derived = Context::new();
        for incoming in &page.cells {
            let cell = self.load_cell(txn, open, incoming.id.clone())?;
            let mut import = Import { partition: self, txn, open, cell, pending };
            match incoming.id.kind {
                CellKind::Value => derived = import.add_values(incoming, &mut string),
                CellKind::Deadline => import.add_ttls(&incoming.state.live, &string),
                _ => {
                    let mut values = values_of(&incoming.id, &import.cell.state.live);
                    import.add_values(incoming, &mut values);
                    import.add_ttls(&incoming.state.live, &values);
                }
            }
            import.store();
        }
        // Their original has been retracted, and may have got a longer TTL here.
        self.pass_on_ttls(txn, open, &CellId::value(), |_| true, derived, pending)
    }

    /// Joins the TTLs and values of a cut-off node with those that have left their partition and come back meanwhile.
    pub(in crate::partition) fn rejoin_ttls(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        retraction: &Retraction,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        let mut references = TtlReferences::default();
        references.add(retraction);
        let key_ttls = self.load_cell(txn, open, CellId::deadline())?.state.live;
        let is_of_node = |dot: &Dot| dot.actor.node == retraction.node;
        for id in references.values.keys() {
            let live = self.load_cell(txn, open, id.clone())?.state.live;
            let referenced = references.resolve(self.id, id, &live, &key_ttls).unwrap_or_default();
            self.pass_on_ttls(txn, open, id, is_of_node, referenced, pending)?;
        }
        let derived =
            open.record.value.live.iter().filter(|(dot, entry)| is_of_node(dot) && Label::origin(dot, entry).is_some());
        let derived = derived.map(|(dot, _)| *dot).collect();
        self.pass_on_ttls(txn, open, &CellId::value(), |dot| !is_of_node(dot), derived, pending)
    }

    /// Gives some values of a cell a copy of the selected TTLs whose own values are gone.
    fn pass_on_ttls(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        id: &CellId,
        is_selected: impl Fn(&Dot) -> bool,
        heirs: Context,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        if heirs.is_empty() {
            return Ok(());
        }
        let values = self.load_cell(txn, open, id.clone())?.state.live;
        let cell =
            self.load_cell(txn, open, if id.kind == CellKind::Value { CellId::deadline() } else { id.clone() })?;
        let mut orphans = cell.state.live.clone();
        orphans
            .retain(|dot, ttl| is_selected(dot) && named_values((dot, ttl)).any(|value| values.get(&value).is_none()));
        let mut import = Import { partition: self, txn, open, cell, pending };
        import.add_ttls(&orphans, &Values { referenced: Some(heirs), ..Values::default() });
        import.store();
        Ok(())
    }

    /// Removes the entries of a superfluous import from a cell. A TTL that a client has given to them passes to their twins.
    pub(in crate::partition) fn undo_import(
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
        let values = cell.state.live.clone();
        self.change(txn, open, cell, None, undone.clone(), pending);

        let ttl_cell = if id.kind == CellKind::Value { CellId::deadline() } else { id.clone() };
        let cell = self.load_cell(txn, open, ttl_cell)?;
        let mut orphans = cell.state.live.clone();
        orphans.retain(|dot, ttl| !dots.contains(dot) && named_values((dot, ttl)).any(|value| undone.contains(&value)));
        if orphans.is_empty() {
            return Ok(());
        }
        let twins = Values::after_undo(self.id, id.kind, &values, &undone);
        let mut import = Import { partition: self, txn, open, cell, pending };
        import.add_ttls(&orphans, &twins);
        // A TTL whose value is gone would pass to the next derived value that arrives.
        import.remove(orphans.dots().copied().collect());
        import.store();
        Ok(())
    }
}

fn pack(cell: OpenCell, source: PartitionId) -> CargoCell {
    CargoCell { id: cell.id, state: CellState { live: cell.state.live, ..CellState::default() }, source }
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

    fn remove(&mut self, dots: Context) {
        self.partition.change_open(self.txn, self.open, &mut self.cell, None, dots, self.pending);
    }

    /// Returns the new dots of the values that were derived from others.
    fn add_values(&mut self, incoming: &CargoCell, values: &mut Values) -> Context {
        let live = &incoming.state.live;
        let mut derived = Context::new();
        for (dot, entry) in live.iter() {
            if entry.content == Content::Member || number::value(dot, entry).is_some() {
                let mut draft = Draft::of(dot, entry);
                // Its original has no dot here, but it is still known to have one.
                draft.labels.extend(Label::origin(dot, entry).map(|_| Label::Origin(self.partition.mint())));
                let new = self.add(draft, Context::new());
                values.rename(dot, entry, new);
                derived.extend(Label::origin(dot, entry).map(|_| new));
            }
        }
        for addend in addends(incoming.source, live) {
            self.add(addend, Context::new());
        }
        derived
    }

    fn add_ttls(&mut self, live: &Cell, values: &Values) {
        let kind = self.cell.id.kind;
        for (dot, entry) in live.iter().filter(|(dot, entry)| is_ttl(kind, dot, entry)) {
            let mut draft = Draft::of(dot, entry);
            // The copy that an earlier page has brought.
            let is_copy = |(dot, entry): &(&Dot, &Entry)| {
                Draft::of(dot, entry) == draft && Label::all(dot, entry).count() == draft.labels.len()
            };
            let copies = self.cell.state.live.iter().filter(is_copy).map(|(dot, _)| *dot).collect();

            // A TTL without labels applies to everything.
            if Label::all(dot, entry).next().is_some() {
                draft.labels.extend(values.named_by(dot, entry).dots().map(Label::ValueTtl));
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
