//! The bytes of a durable replica: a frame with a snapshot, then a frame for each write. FORMAT.md specifies them.

use std::io;

use causal::{ActorBytes, ActorId, DecodeError, Reader, Reason};

use crate::btree::BTreeMap;
use crate::bytes::frame::{self, Broken, COMPRESSED_FROM_BYTES, HEAD_BYTES, MAX_PAYLOAD_BYTES};
use crate::bytes::{put_counted, put_varint};
use crate::durable::options::{OpenError, Options};
use crate::durable::storage::Storage;
use crate::sync::history::{Advance, Change, History, Version};
use crate::{Delta, State, StoreBytes};

const MAGIC: &[u8; 3] = b"dcl";
/// The versions of a snapshot: with each recent change in full, and with runs of them in a short form.
const PLAIN: u8 = 1;
const PACKED: u8 = 2;
/// The most changes that are written in full. Every release reads that form.
const MAX_PLAIN_CHANGES: usize = 64;

const ACTOR: u8 = 1;
const CHANGE: u8 = 2;
const JUMP: u8 = 3;
const NOTE: u8 = 4;
/// A change of a device, with its source.
const MARKED_CHANGE: u8 = 5;
/// Starts a note that is the basis of a migration. The owner's note follows it, so 0.4.0 opens the log and ignores it.
const BASIS: &[u8] = b"\xffbasis";

/// A new snapshot is written once the records after the last exceed this size and an eighth of its frame.
const LEAST_RECORD_BYTES: u64 = 8 * 1024;
/// Within this time of the last snapshot, the limit is that of [`burst_bytes`].
const BURST_MS: u64 = 1_000;
/// Shorter writes are not compressed. That would take longer than their edits, and the next snapshot replaces them.
const COMPRESSED_RECORD_BYTES: usize = 4 * 1024;
/// The unit in which a disk loses unsynced writes.
const SECTOR_BYTES: usize = 512;

pub(super) enum Record<'r, A> {
    /// The replica goes on as this actor.
    Actor(ActorId),
    Change(&'r Change<A>),
    /// A version, and the encoded delta that reaches it.
    Jump(&'r Version<A>, &'r [u8]),
    /// Bytes that the replica's owner keeps with it, in place of the last ones.
    Note(&'r [u8]),
}

impl<A: ActorBytes> Record<'_, A> {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Record::Actor(id) => {
                out.push(ACTOR);
                id.write(out);
            }
            Record::Change(change) if change.is_plain() => {
                out.push(CHANGE);
                change.write(out);
            }
            Record::Change(change) => {
                out.push(MARKED_CHANGE);
                change.write_after(None, out);
            }
            Record::Jump(version, delta) => {
                out.push(JUMP);
                version.write(out);
                put_counted(delta, out);
            }
            Record::Note(note) => {
                out.push(NOTE);
                put_counted(note, out);
            }
        }
    }
}

/// A decoded [`Record`].
pub(super) enum Replayed<S: StoreBytes> {
    Actor(ActorId),
    Advance(Advance<S::Actor>, Delta<S>),
    Note(Vec<u8>),
}

fn replay<S: StoreBytes>(payload: &[u8], mut take: impl FnMut(Replayed<S>)) -> Result<(), DecodeError> {
    let mut from = Reader::new(payload);
    while !from.rest().is_empty() {
        take(match from.array()? {
            [ACTOR] => Replayed::Actor(ActorId::read(&mut from)?),
            [tag @ (CHANGE | MARKED_CHANGE)] => {
                let change = if tag == CHANGE { Change::read(&mut from) } else { Change::read_after(None, &mut from) }?;
                let delta = Delta::from_own_bytes(&change.delta)?;
                Replayed::Advance(Advance::Change(change), delta)
            }
            [JUMP] => {
                Replayed::Advance(Advance::Jump(Version::read(&mut from)?), Delta::from_own_bytes(from.counted()?)?)
            }
            [NOTE] => Replayed::Note(from.counted()?.to_vec()),
            [other] => return Err(from.refuse(Reason::UnknownVersion(other))),
        });
    }
    Ok(())
}

/// The contents of a log.
pub(super) struct Contents<S: StoreBytes> {
    /// The actor, if it is safe to use again.
    pub(super) id: Option<ActorId>,
    pub(super) state: State<S>,
    pub(super) history: History<S::Actor>,
    pub(super) dropped_bytes: usize,
}

impl<S: StoreBytes> Contents<S> {
    fn of_snapshot(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut from = Reader::new(payload);
        let is_packed = match (from.array()? == *MAGIC, from.array()?) {
            (true, [version @ (PLAIN | PACKED)]) => version == PACKED,
            (true, [other]) => return Err(from.refuse(Reason::UnknownVersion(other))),
            (false, _) => return Err(from.refuse(Reason::Damaged)),
        };
        let (id, version, mut recent) = (ActorId::read(&mut from)?, Version::read(&mut from)?, Vec::new());
        for _ in 0..from.varint()? {
            recent.push(if is_packed {
                Change::read_after(recent.last(), &mut from)
            } else {
                Change::read(&mut from)
            }?);
        }
        let state = State::from_snapshot(from.rest())?;
        Ok(Self { id: Some(id), state, history: History::new(version, recent), dropped_bytes: 0 })
    }
}

/// Returns whether a frame that cannot be read is a write that never finished: it is the last, and it is cut short or has
/// an unwritten sector. A flipped bit in a finished frame is neither.
fn is_torn(bytes: &[u8], at: usize, why: Broken) -> bool {
    let (first, rest) = bytes[at..].split_at((at.next_multiple_of(SECTOR_BYTES) - at).min(bytes.len() - at));
    let is_blank = |sector: &[u8]| !sector.is_empty() && sector.iter().all(|byte| *byte == 0);
    let is_frame = |start: usize| frame::decode(&bytes[start..], start as u64, MAX_PAYLOAD_BYTES).is_ok();
    match why {
        Broken::Incomplete => true,
        Broken::Body(len) => {
            at + len == bytes.len() && std::iter::once(first).chain(rest.chunks(SECTOR_BYTES)).any(is_blank)
        }
        Broken::Header => {
            let has_body = frame::intact_body(&bytes[at + HEAD_BYTES..], at as u64).is_some();
            !(at + 1..bytes.len()).any(is_frame) && (!has_body || is_blank(first))
        }
        Broken::TooLong(_) => false,
    }
}

/// Returns the most bytes of records between two snapshots, given the sizes of the last one and of its state. It is high
/// enough that a burst of edits spends little of its time on snapshots.
fn burst_bytes(snapshot_bytes: usize, state_bytes: usize) -> usize {
    state_bytes.saturating_mul(16).clamp(64 * 1024, 2 * 1024 * 1024).max(snapshot_bytes)
}

pub(super) struct Log<T> {
    storage: T,
    /// The length of the stored frames. `None` if the storage must be rewritten: it is new, or may end in a torn frame.
    len: Option<u64>,
    /// The size of the records after the snapshot before compression, and its limit.
    record_bytes: usize,
    max_record_bytes: usize,
    /// The length of the snapshot's frame, and the time at which the records last replaced it.
    snapshot_len: u64,
    rewritten_ms: u64,
    /// Records that the state includes and the storage does not.
    pending: Vec<u8>,
    /// The number of those bytes that are deferred edits.
    deferred_bytes: usize,
    /// The buffer of the last frame.
    frame: Vec<u8>,
    /// The latest [`Record::Note`].
    pub(super) note: Vec<u8>,
    /// The encoded bases, by the ids of their migrations.
    pub(super) bases: BTreeMap<ActorId, Vec<u8>>,
}

impl<T: Storage> Log<T> {
    /// Reads a log. It writes nothing.
    pub(super) fn open<S: StoreBytes>(mut storage: T, options: &Options) -> Result<(Self, Contents<S>), OpenError> {
        let (loaded, name) = (storage.load()?, storage.name());
        let mut log = Self {
            storage,
            len: None,
            record_bytes: 0,
            max_record_bytes: 0,
            snapshot_len: 0,
            rewritten_ms: 0,
            pending: Vec::new(),
            deferred_bytes: 0,
            frame: Vec::new(),
            note: Vec::new(),
            bases: BTreeMap::new(),
        };
        let Some(causal::Loaded { bytes, is_original }) = loaded else {
            let mut history = History::new(Version::default(), Vec::new());
            history.limit_bytes = options.history_bytes;
            return Ok((log, Contents { id: None, state: State::new(), history, dropped_bytes: 0 }));
        };
        let damaged = |offset: usize| OpenError::Damaged { storage: name.clone(), offset };
        let undecoded = |why: DecodeError, offset: usize| match why.reason {
            Reason::OtherKind(_) => OpenError::OtherType { storage: name.clone() },
            Reason::UnknownVersion(_) => OpenError::OtherVersion { storage: name.clone() },
            _ => damaged(offset),
        };
        let (snapshot, mut at) = frame::decode(&bytes, 0, MAX_PAYLOAD_BYTES).map_err(|_| damaged(0))?;
        let mut contents = Contents::<S>::of_snapshot(&snapshot).map_err(|why| undecoded(why, 0))?;
        contents.history.limit_bytes = options.history_bytes;
        (log.max_record_bytes, log.snapshot_len) = (burst_bytes(snapshot.len(), 0), at as u64);
        while at < bytes.len() {
            match frame::decode(&bytes[at..], at as u64, MAX_PAYLOAD_BYTES) {
                Ok((payload, len)) => {
                    let replayed = replay(&payload, |record| match record {
                        Replayed::Actor(id) => contents.id = Some(id),
                        Replayed::Advance(step, delta) => {
                            contents.state.take(&delta);
                            contents.history.record(step);
                        }
                        Replayed::Note(note) => log.take_note(note),
                    });
                    replayed.map_err(|why| undecoded(why, at))?;
                    (at, log.record_bytes) = (at + len, log.record_bytes + payload.len());
                }
                Err(why) if options.salvages || is_torn(&bytes, at, why) => break,
                Err(_) => return Err(damaged(at)),
            }
        }
        // A new snapshot would write the bases again, so they are no reason for one.
        let basis_bytes: usize = log.bases.values().map(Vec::len).sum();
        log.snapshot_len = (at as u64).min(log.snapshot_len + basis_bytes as u64);
        log.record_bytes -= basis_bytes;
        contents.dropped_bytes = bytes.len() - at;
        log.len = (at == bytes.len()).then_some(at as u64);
        contents.id = contents.id.filter(|_| is_original && at == bytes.len());
        Ok((log, contents))
    }

    /// Decodes frames that another holder of the storage has appended. Returns `None` if they do not continue this log.
    #[cfg(feature = "hub")]
    pub(super) fn follow<S: StoreBytes>(&mut self, mut bytes: &[u8]) -> Option<Vec<Replayed<S>>> {
        let (mut end, mut records) = (self.len.filter(|_| self.pending.len() == self.deferred_bytes)?, Vec::new());
        while !bytes.is_empty() {
            let (payload, len) = frame::decode(bytes, end, MAX_PAYLOAD_BYTES).ok()?;
            replay(&payload, |record| records.push(record)).ok()?;
            (bytes, end, self.record_bytes) = (&bytes[len..], end + len as u64, self.record_bytes + payload.len());
        }
        self.len = Some(end);
        Some(records)
    }

    /// Notes that a burst of writes has ended, so that a snapshot may follow the last one at once.
    #[cfg(feature = "hub")]
    pub(super) fn end_burst(&mut self) {
        self.rewritten_ms = 0;
    }

    /// Makes the next write replace the storage's contents.
    pub(super) fn expire(&mut self) {
        self.len = None;
    }

    /// Queues a record that the state includes.
    pub(super) fn add<A: ActorBytes>(&mut self, record: &Record<'_, A>) {
        record.write(&mut self.pending);
    }

    /// Takes a note that was read from the storage.
    pub(super) fn take_note(&mut self, note: Vec<u8>) {
        match note.strip_prefix(BASIS).and_then(<[u8]>::split_first_chunk) {
            Some((id, basis)) => _ = self.bases.insert(ActorId(u64::from_le_bytes(*id)), basis.to_vec()),
            None => self.note = note,
        }
    }

    /// Queues the basis of a migration.
    pub(super) fn set_basis(&mut self, id: ActorId, basis: Vec<u8>) {
        write_basis(id, &basis, &mut self.pending);
        Record::<ActorId>::Note(&self.note).write(&mut self.pending);
        self.bases.insert(id, basis);
    }

    /// Lets the next write erase a basis.
    pub(super) fn drop_basis(&mut self, id: ActorId) {
        self.bases.remove(&id);
        self.expire();
    }

    /// Queues an edit.
    pub(super) fn defer<A: ActorBytes>(&mut self, change: &Change<A>) {
        let before = self.pending.len();
        self.add(&Record::Change(change));
        self.deferred_bytes += self.pending.len() - before;
    }

    /// Returns the changes that are queued.
    #[cfg(feature = "hub")]
    pub(super) fn pending_changes<S: StoreBytes>(&self) -> Vec<(Change<S::Actor>, Delta<S>)> {
        let mut changes = Vec::new();
        let replayed = replay(&self.pending, |record| {
            if let Replayed::Advance(Advance::Change(change), delta) = record {
                changes.push((change, delta));
            }
        });
        debug_assert!(replayed.is_ok(), "it has just written them");
        changes
    }

    pub(super) fn has_deferred(&self) -> bool {
        self.deferred_bytes > 0
    }

    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns whether a write of the queued records, and perhaps of one more, should begin with a new snapshot.
    pub(super) fn should_rewrite(&mut self, has_next: bool, wall_ms: u64) -> bool {
        let Some(len) = self.len else { return has_next || self.has_pending() };
        let stored_bytes = len + self.pending.len() as u64 - self.snapshot_len;
        let is_long = self.record_bytes + self.pending.len() > self.max_record_bytes
            || (wall_ms.abs_diff(self.rewritten_ms) >= BURST_MS
                && stored_bytes > LEAST_RECORD_BYTES.max(self.snapshot_len / 8));
        if is_long {
            self.rewritten_ms = wall_ms;
        }
        is_long
    }

    /// Makes the queued records durable, and then `next`, which the state does not include yet.
    pub(super) fn append<A: ActorBytes>(&mut self, next: Option<&Record<'_, A>>) -> io::Result<()> {
        let queued = self.pending.len();
        next.into_iter().for_each(|record| self.add(record));
        let Some(len) = self.len.take_if(|_| !self.pending.is_empty()) else { return Ok(()) };
        self.frame.clear();
        let stored = encode(&self.pending, len, COMPRESSED_RECORD_BYTES, &mut self.frame)
            .and_then(|()| self.storage.append(&self.frame));
        stored.inspect_err(|_| self.pending.truncate(queued))?;
        (self.len, self.record_bytes) = (Some(len + self.frame.len() as u64), self.record_bytes + self.pending.len());
        self.clear_buffers();
        Ok(())
    }

    fn clear_buffers(&mut self) {
        for buffer in [&mut self.pending, &mut self.frame] {
            buffer.clear();
            buffer.shrink_to(SECTOR_BYTES);
        }
        self.deferred_bytes = 0;
    }

    /// Replaces the storage's contents with a snapshot.
    pub(super) fn rewrite<S: StoreBytes>(
        &mut self,
        id: ActorId,
        state: &State<S>,
        history: &History<S::Actor>,
    ) -> io::Result<()> {
        let is_packed = history.recent.len() > MAX_PLAIN_CHANGES || !history.recent.iter().all(Change::is_plain);
        let mut payload = [&MAGIC[..], &[if is_packed { PACKED } else { PLAIN }]].concat();
        id.write(&mut payload);
        history.version.write(&mut payload);
        put_varint(history.recent.len() as u64, &mut payload);
        for (at, change) in history.recent.iter().enumerate() {
            let before = history.recent.get(at.wrapping_sub(1));
            if is_packed { change.write_after(before, &mut payload) } else { change.write(&mut payload) }
        }
        let state_start = payload.len();
        payload.extend(state.to_snapshot());
        let (mut frames, mut note) = (Vec::new(), Vec::new());
        encode(&payload, 0, COMPRESSED_FROM_BYTES, &mut frames)?;
        let mut snapshot_len = frames.len() as u64;
        for (id, basis) in &self.bases {
            write_basis(*id, basis, &mut note);
        }
        if !self.note.is_empty() || !self.bases.is_empty() {
            Record::<S::Actor>::Note(&self.note).write(&mut note);
            encode(&note, snapshot_len, COMPRESSED_FROM_BYTES, &mut frames)?;
        }
        if !self.bases.is_empty() {
            snapshot_len = frames.len() as u64;
        }
        self.len = None;
        self.storage.replace(&frames)?;
        (self.len, self.snapshot_len) = (Some(frames.len() as u64), snapshot_len);
        (self.max_record_bytes, self.record_bytes) = (burst_bytes(payload.len(), payload.len() - state_start), 0);
        self.clear_buffers();
        Ok(())
    }
}

fn write_basis(id: ActorId, basis: &[u8], out: &mut Vec<u8>) {
    Record::<ActorId>::Note(&[BASIS, &id.0.to_le_bytes(), basis].concat()).write(out);
}

fn encode(payload: &[u8], offset: u64, compressed_from_bytes: usize, out: &mut Vec<u8>) -> io::Result<()> {
    frame::append(payload, offset, compressed_from_bytes, out)
        .ok_or_else(|| io::Error::new(io::ErrorKind::FileTooLarge, "the object exceeds 2 GiB"))
}
