//! `DOT.UNDO`: gives a key the contents that it would have without some of its writes.
//!
//! Each cell is followed back to the last kept write that has set it. It gets the value that it had then, plus the kept increments
//! since, and those that were concurrent with a write that is taken back. If only increments are taken back, they are subtracted.

mod timeline;
mod ttls;

use std::collections::BTreeMap;
use std::sync::Arc;

use crdt::{Content, Decimal, Hlc, Tallies, reading};
use replica::{
    ByteString, Cause, Cell, CellId, CellKind, CellState, Failure, HistoryEntry, Intent, Keys, OldCell, Read,
    Untouched, Write,
};

use crate::base::resp::Reply;
use crate::history::documents::{Versions, edit_to, has_document_cells, is_document_cell, revert, value_in};
use crate::history::restore::{put_cells, remove_cell, set_expiry, values_of};
use crate::history::undo::timeline::Event;
use crate::history::undo::ttls::{FieldTtl, expiry_without_undone, without_ttl};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::types::sketch::additions;

pub(super) use timeline::{Choice, Timeline, flushes_of};

pub(super) fn undo(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let key = arguments.get(1);
    let choice = Choice::parse(arguments, 2)?;
    if !node.buckets.history_rules.keeps_writes_of(key) {
        return Err(Reply::error("ERR the key is in no bucket with HISTORY, so its writes are not kept").into());
    }
    // A key that has expired may still be stored. Any write puts it into its history first.
    if keys.size(key)?.0.is_none() {
        keys.write(key, &Write::Remove(CellKind::Note, Vec::new()))?;
    }
    keys.remove_expired_fields(key)?;
    let database = keys.namespace().unwrap_or_default();
    let mut timeline = Timeline::read(&database.stored(key), &choice, &flushes_of(database, keys)?, keys)?;
    if timeline.writes == 0 {
        return Ok(Reply::Integer(0));
    }
    let intent = if choice.is_of_undos { Intent::Redo } else { Intent::Undo };
    let taken_back = std::mem::take(&mut timeline.taken_back);
    keys.take_back(key, intent, taken_back, |keys| apply(key, &timeline, keys, node)).map_err(Refused::Abort)?;
    Ok(Reply::count(timeline.writes))
}

/// The writes of one cell, from the latest back to the last kept one that has set it.
#[derive(Default)]
struct Trail<'e> {
    has_ended: bool,
    /// The cell before the latest and before the earliest of those that are not kept.
    before_latest: Option<&'e Cell>,
    before_earliest: Option<&'e Cell>,
    /// Whether any of those has set it, and the increments among them.
    was_set: bool,
    undone_increments: Vec<&'e ByteString>,
    kept_increments: Vec<&'e ByteString>,
    /// How many of the kept increments are not in `before_earliest`.
    later_increments: usize,
    /// The times of those that are not kept, the latest first.
    undone_times: Vec<Hlc>,
    /// Those that are not kept and the kept increments, each with the cell before it, the latest first.
    writes: Vec<(&'e HistoryEntry, &'e Cell)>,
    field_ttl: FieldTtl<'e>,
}

fn trails(events: &[Event]) -> BTreeMap<&CellId, Trail<'_>> {
    let mut trails = BTreeMap::<_, Trail<'_>>::new();
    // An undone addition to a sketch may have absorbed kept ones, so those notes stay as they are.
    let has_trail = |OldCell { id, .. }: &&OldCell| !is_document_cell(id) && !additions::is_note(id.kind, &id.name);
    for Event { entry, is_kept, .. } in events {
        for old @ OldCell { id, live, added, untouched } in entry.cells.iter().filter(has_trail) {
            let trail = trails.entry(id).or_default();
            trail.field_ttl.go_back(old, entry.at, *is_kept);
            match (is_kept, added) {
                _ if trail.has_ended => {}
                (true, None) if *untouched == Untouched::Value => {}
                (true, None) => trail.has_ended = true,
                (true, Some(by)) => {
                    trail.kept_increments.push(by);
                    trail.writes.push((entry, live));
                }
                (false, _) => {
                    trail.writes.push((entry, live));
                    trail.before_latest.get_or_insert(live);
                    trail.before_earliest = Some(live);
                    trail.undone_times.push(entry.at);
                    trail.was_set |= added.is_none();
                    trail.undone_increments.extend(added);
                    trail.later_increments = trail.kept_increments.len();
                }
            }
        }
    }
    trails
}

impl Trail<'_> {
    /// Returns the values of a cell that kept writes have set on the other side of a netsplit. They replace the older value too.
    fn concurrent_values(&self, now: &Cell) -> Cell {
        let was_seen = |at| self.before_latest.is_some_and(|before| before.iter().any(|(_, seen)| seen.at == at));
        let is_concurrent =
            |at| Some(&at) < self.undone_times.first() && !self.undone_times.contains(&at) && !was_seen(at);
        let written = now.iter().filter(|(_, value)| matches!(value.content, Content::Value { .. } | Content::Member));
        let mut values = Cell::new();
        for (dot, value) in written.filter(|(_, value)| is_concurrent(value.at)) {
            values.insert(*dot, value.clone());
        }
        values
    }

    /// Returns the sum of the increments that the other side of a netsplit has made before the earliest write that is not kept.
    ///
    /// That write has not seen them, so they are not in the old value, and their entries may be older than the undo looks. But their
    /// tallies are in the cell, until a later write replaces them. Then they are in its entry.
    fn concurrent_increments(&self, now: &Cell) -> Option<Decimal> {
        let (before, earliest_at) = (self.before_earliest?, self.undone_times.last()?);
        let later = &self.writes[..self.undone_times.len() + self.later_increments];
        // The clocks of two sides can show the same time. Then the order of the entries says which write is the earlier one.
        let tied: Vec<_> = later.iter().filter(|(it, _)| it.at == *earliest_at).map(|(it, _)| it.node).collect();
        let mut tallies = BTreeMap::new();
        for (dot, value) in later.iter().map(|(_, cell)| *cell).chain([now]).flat_map(Cell::iter) {
            let is_earlier = value.at < *earliest_at || (value.at == *earliest_at && !tied.contains(&dot.actor.node));
            if let Content::Tally(tally) = &value.content
                && is_earlier
            {
                tallies.insert(dot, tally);
            }
        }
        let sum = Tallies::new(tallies, &reading::tallies(before).reset()).value();
        (sum != Decimal::default()).then_some(sum)
    }
}

fn apply(key: &[u8], timeline: &Timeline, keys: &mut Keys<'_, '_>, node: &Host) -> Result<(), Failure> {
    let mut expiry_ms = expiry_without_undone(&timeline.events, keys.expiry_ms(key)?);
    let passed_ms = expiry_ms.take_if(|at_ms| *at_ms <= keys.now_ms());
    if let Some(passed_ms) = passed_ms {
        // The key would have expired. Only what was written after that can stay.
        let is_later = |it: &Event| it.is_kept && it.entry.cause == Cause::Write && it.entry.at.millis() >= passed_ms;
        if !timeline.events.iter().any(is_later) {
            return keys.write(key, &Write::RemoveKey).map(drop);
        }
    }

    let events = timeline.since_last_replacement();
    let mut restored = Vec::new();
    let mut increments = Vec::new();
    let mut concurrent_increments = Vec::new();
    let mut kept_ttls = Vec::new();
    for (id, trail) in trails(events) {
        let kept_ttl = if trail.field_ttl.is_apart_from_value() {
            Some(trail.field_ttl.expiry_ms(&keys.stored_cell(key, id)?.live))
        } else {
            None
        };
        kept_ttls.extend(kept_ttl.map(|at_ms| (id, at_ms)));
        let Some(before) = trail.before_earliest else { continue };
        if !trail.was_set && (reading::is_present(before) || !trail.kept_increments.is_empty()) {
            increments.push((id, trail.undone_increments, Sign::Minus));
            continue;
        }
        let now = keys.stored_cell(key, id)?;
        concurrent_increments.extend(trail.concurrent_increments(&now.live).map(|sum| (id, sum)));
        let concurrent = trail.concurrent_values(&now.live);
        let live = if concurrent.is_empty() { before } else { &concurrent };
        let live = if kept_ttl.is_some() { without_ttl(live) } else { live.clone() };
        let old = CellState { live, ..CellState::default() };
        let expiry_of = |cell: &CellState| if id.kind == CellKind::Field { cell.field_deadline_ms(0) } else { None };
        let has_expired = [expiry_of(&old), kept_ttl.flatten()].iter().flatten().any(|at_ms| *at_ms <= keys.now_ms());
        let is_present = reading::is_present(&old.live) && !has_expired;
        let is_same = values_of(&old.live) == values_of(&now.live) && expiry_of(&old) == expiry_of(&now);
        match (is_present, reading::is_present(&now.live)) {
            // Removing a string as a whole key takes a third of the time.
            (false, true) if id.kind == CellKind::Value && !keys.has_type_conflict(key)? => {
                keys.write(key, &Write::RemoveKey)?;
            }
            (false, true) => remove_cell(key, id, keys)?,
            (true, true) if is_same => {}
            (true, _) if passed_ms.is_none() => restored.push((id, old.live)),
            _ => {}
        }
        increments.push((id, trail.kept_increments[..trail.later_increments].to_vec(), Sign::Plus));
    }
    if events.iter().any(|event| !event.is_kept && has_document_cells(&event.entry)) {
        undo_in_document(key, events, keys, node)?;
    }
    // A kept write of another type would have failed without the undone ones. It stays, and so the old type cannot come back.
    let old = OldCell::to_found(restored.iter().map(|(id, live)| (*id, live)));
    if !restored.is_empty() && old.kind.zip(keys.size(key)?.0).is_none_or(|(old, now)| old == now) {
        put_cells(key, old, keys)?;
    }
    kept_ttls.into_iter().try_for_each(|(id, at_ms)| keys.expire_field(key, &id.name, at_ms))?;
    for (id, amounts, sign) in increments {
        add_all(key, id, &amounts, sign, keys)?;
    }
    for (id, sum) in concurrent_increments {
        add_all(key, id, &[&sum.to_string().into()], Sign::Plus, keys)?;
    }
    set_expiry(key, expiry_ms, keys)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sign {
    Plus,
    Minus,
}

fn add_all(
    key: &[u8],
    id: &CellId,
    amounts: &[&ByteString],
    sign: Sign,
    keys: &mut Keys<'_, '_>,
) -> Result<(), Failure> {
    let mut sum = Decimal::default();
    let mut inexact = 0.0;
    for text in amounts.iter().map(|amount| String::from_utf8_lossy(&amount.0)) {
        let exact = text.parse().ok();
        match exact.and_then(|by| if sign == Sign::Plus { sum.checked_add(by) } else { sum.checked_sub(by) }) {
            Some(next) => sum = next,
            None => inexact += text.parse::<f64>().unwrap_or(0.0),
        }
    }
    let mut add = || {
        if sum != Decimal::default() || (sign == Sign::Plus && !amounts.is_empty()) {
            keys.write(key, &Write::IncrementBy(id.clone(), sum))?;
        }
        let inexact = if sign == Sign::Plus { inexact } else { -inexact };
        if inexact == 0.0 { Ok(()) } else { keys.add_inexact(key, id, inexact.to_string().as_bytes()) }
    };
    match add() {
        // The increments would have failed on that value too.
        Err(Failure::NotAnInteger | Failure::WrongType | Failure::Overflow) => Ok(()),
        other => other,
    }
}

/// The history has the parts of a document, and not its places. So its values before and after each run of writes are compared.
fn undo_in_document(key: &[u8], events: &[Event], keys: &mut Keys<'_, '_>, node: &Host) -> Result<(), Failure> {
    let mut versions = Versions::current(key, keys)?;
    let now = value_in(&versions.to_found())?;
    let (mut wanted, mut after) = (now.clone(), now.clone());
    let mut deleted = None;
    // Only a write of the whole value writes an anchor, and it leaves no trace of earlier ones.
    let ends_search =
        |event: &Event| event.is_kept && event.entry.cells.iter().any(|it| it.id.kind == CellKind::Document);
    let edits = events.iter().take_while(|event| !ends_search(event));
    let edits: Vec<&Event> = edits.filter(|event| has_document_cells(&event.entry)).collect();
    for run in edits.chunk_by(|one, other| one.is_kept == other.is_kept) {
        run.iter().for_each(|event| versions.roll_back(&event.entry));
        let cells = versions.to_found();
        let before = value_in(&cells)?;
        if !run[0].is_kept {
            let was_absent = wanted.is_none();
            wanted = revert(wanted, after.as_ref(), before.as_ref());
            deleted = if was_absent { Some(cells) } else { deleted };
        }
        after = before;
    }
    let shown = keys.read(key, &Read::Summary)?.kind;
    match (wanted, deleted) {
        (None, _) if now.is_some() => keys.write(key, &Write::RemoveKey).map(drop),
        (Some(value), _) if now.is_some() => edit_to(key, &value, keys, node),
        (Some(value), Some(cells)) if shown.is_none() => {
            put_cells(key, cells, keys)?;
            edit_to(key, &value, keys, node)
        }
        _ => Ok(()),
    }
}
