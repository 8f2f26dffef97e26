//! The results of named writes, by which a retry finds that an earlier attempt was committed.
//!
//! A hidden key has one note for each core that forwards such writes. The note changes in the proposal that has the writes, so every copy
//! that shows a write has its result. These are the client sessions of Raft (Ongaro 2014).

use std::collections::{BTreeMap, btree_map};
use std::ops::{ControlFlow, RangeInclusive};

use crdt::{Content, Hlc, reading};
use serde::{Deserialize, Serialize};

use crate::error::StoreError;
use crate::id::{Dot, Entry, RequestName, Ticket};
use crate::message::Change;
use crate::model::feed::RESULTS;
use crate::model::place::{CellId, CellKind, Place};
use crate::operation::{ByteString, Failure, Write, Written};
use crate::partition::Partition;
use crate::partition::records::walk::Start;
use crate::partition::write::pending::{PendingWrite, WriteEnv};
use crate::record::{self, CellState};
use crate::store::Txn;
use crate::vector_clock::Context;

/// A note drops its oldest results beyond this size. One lost request keeps all later ones in it until its timeout.
const MAX_NOTE_BYTES: usize = 1024 * 1024;

/// A reply of such a length is left out of its note. The owners keep it in memory instead.
pub(crate) const SHARED_REPLY_BYTES: RangeInclusive<usize> = 2 * 1024..=512 * 1024;

/// The stored form of a note.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Note {
    /// A write with an earlier name must not be executed, because its result would no longer be here.
    floor: Ticket,
    /// Each is an encoded [`Written`], and whether its reply is left out.
    results: BTreeMap<Ticket, ByteString>,
}

impl Note {
    /// Reads a cell. It has siblings only if a clear was concurrent with a proposal.
    fn of(cell: &CellState) -> Result<Self, StoreError> {
        let mut all = Self::default();
        for sibling in reading::siblings(&cell.live) {
            let mut note: Self = record::decode(&sibling.value)?;
            all.floor = all.floor.max(note.floor);
            all.results.append(&mut note.results);
        }
        Ok(all)
    }

    fn prune(&mut self) {
        self.results = self.results.split_off(&self.floor);
        let mut bytes: usize = self.results.values().map(|result| result.0.len()).sum();
        let newest_bytes = self.results.last_key_value().map_or(0, |(_, result)| result.0.len());
        while bytes > MAX_NOTE_BYTES + newest_bytes
            && let Some((ticket, dropped)) = self.results.pop_first()
        {
            bytes -= dropped.0.len();
            self.floor = Ticket(ticket.0 + 1);
        }
    }
}

#[derive(Debug)]
struct OpenNote {
    note: Note,
    dots: Context,
    is_changed: bool,
}

/// What a partition knows of a named write.
pub(super) enum Earlier {
    /// No attempt was committed.
    Nothing,
    /// With whether its reply is left out.
    Result(Box<Written>, bool),
    /// An attempt may have been committed, but its result is gone.
    Forgotten,
}

/// The notes that a trial has opened, by their names.
#[derive(Debug, Default)]
pub(super) struct Results(BTreeMap<[u8; 24], OpenNote>);

impl Results {
    pub(super) fn find(
        &mut self,
        partition: &Partition,
        txn: &Txn<'_>,
        name: &RequestName,
    ) -> Result<Earlier, StoreError> {
        let session = name.session();
        if let btree_map::Entry::Vacant(place) = self.0.entry(session) {
            let id = CellId { kind: CellKind::Note, name: session.to_vec() };
            let cell = partition.load_cell(txn, &partition.open(txn, RESULTS)?, id)?.state;
            let dots = cell.live.dots().copied().collect();
            place.insert(OpenNote { note: Note::of(&cell)?, dots, is_changed: false });
        }
        let note = &self.0[&session].note;
        Ok(match note.results.get(&name.ticket) {
            Some(result) => {
                let (written, lacks_reply) = record::decode(&result.0)?;
                Earlier::Result(written, lacks_reply)
            }
            None if name.ticket < note.floor => Earlier::Forgotten,
            None => Earlier::Nothing,
        })
    }

    /// Adds the result of a write that [`Results::find`] has not found. Returns whether its reply is left out.
    pub(super) fn add(&mut self, name: &RequestName, written: &mut Written) -> bool {
        let lacks_reply = SHARED_REPLY_BYTES.contains(&written.said.0.len()) && !written.own.context.is_empty();
        let reply = if lacks_reply { Some(std::mem::take(&mut written.said)) } else { None };
        let result = record::encode(&(&*written, lacks_reply));
        if let Some(reply) = reply {
            written.said = reply;
        }
        let open = self.0.get_mut(&name.session()).expect("it was looked up");
        open.note.floor = open.note.floor.max(name.oldest_open);
        open.note.results.insert(name.ticket, result.into());
        open.is_changed = true;
        lacks_reply
    }

    /// Returns the events that store the changed notes. Their dots follow `last`.
    pub(super) fn into_changes(self, last: Dot, at: Hlc) -> impl Iterator<Item = Change> {
        let changed = self.0.into_iter().filter(|(_, open)| open.is_changed);
        changed.zip(last.counter + 1..).map(move |((session, mut open), counter)| {
            open.note.prune();
            Change {
                place: Place::Cell(RESULTS.to_vec(), CellId { kind: CellKind::Note, name: session.to_vec() }),
                dot: Dot { counter, ..last },
                entry: Some(Entry {
                    at,
                    content: Content::Value { bytes: record::encode(&open.note), seen: Vec::new() },
                }),
                seen: open.dots,
            }
        })
    }
}

impl Partition {
    fn notes_of_results(&self, txn: &Txn<'_>) -> Result<Vec<(ByteString, CellState)>, StoreError> {
        let mut notes = Vec::new();
        self.walk(txn, RESULTS, CellKind::Note, Start::First, &mut |name, cell| {
            notes.push((name.into(), cell.clone()));
            ControlFlow::Continue(())
        })?;
        Ok(notes)
    }

    /// Returns the write that brings the notes back after a clear of the partition, if there are any.
    pub(in crate::partition) fn copy_of_results(&self, txn: &Txn<'_>) -> Result<Option<Write>, StoreError> {
        let mut notes = Vec::new();
        for (name, cell) in self.notes_of_results(txn)? {
            notes.push((name, record::encode(&Note::of(&cell)?).into()));
        }
        Ok(if notes.is_empty() { None } else { Some(Write::Put(CellKind::Note, notes)) })
    }

    /// Removes the notes that have not changed since this wall-clock time.
    pub(crate) fn drop_results(
        &mut self,
        txn: &mut Txn<'_>,
        env: WriteEnv,
        before_ms: u64,
    ) -> Result<Vec<Change>, Failure> {
        let is_old = |cell: &CellState| cell.live.iter().all(|(_, entry)| entry.at.millis() < before_ms);
        let notes = self.notes_of_results(txn)?.into_iter();
        let old: Vec<ByteString> = notes.filter(|(_, cell)| is_old(cell)).map(|(name, _)| name).collect();
        if old.is_empty() {
            return Ok(Vec::new());
        }
        let mut pending = PendingWrite::new(env);
        self.checksums.begin();
        let outcome = self.write_any_key(txn, RESULTS, &Write::Remove(CellKind::Note, old), &mut pending);
        self.end_write(txn, outcome.as_ref().err());
        outcome.map(|()| pending.changes)
    }
}
