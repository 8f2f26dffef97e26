//! The bytes of a durable replica: a frame with a snapshot, then a frame for each write. FORMAT.md specifies them.

use std::io;

use causal::{ActorBytes, ActorId, DecodeError, Reader, Reason};

use crate::bytes::frame::{self, Broken, HEAD_BYTES, MAX_PAYLOAD_BYTES};
use crate::bytes::{put_counted, put_varint};
use crate::durable::options::OpenError;
use crate::durable::storage::Storage;
use crate::sync::history::{Change, History, Step, Version};
use crate::{Delta, State, StoreBytes};

const MAGIC: &[u8; 3] = b"dcl";
const VERSION: u8 = 1;

const ACTOR: u8 = 1;
const CHANGE: u8 = 2;
const JUMP: u8 = 3;
const NOTE: u8 = 4;

/// A new snapshot is written once the records after the last exceed it and this size.
const LEAST_RECORD_BYTES: usize = 64 * 1024;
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
            Record::Change(change) => {
                out.push(CHANGE);
                change.write(out);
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
    Step(Step<S::Actor>, Delta<S>),
    Note(Vec<u8>),
}

fn replay<S: StoreBytes>(payload: &[u8], mut take: impl FnMut(Replayed<S>)) -> Result<(), DecodeError> {
    let mut from = Reader::new(payload);
    while !from.rest().is_empty() {
        take(match from.array()? {
            [ACTOR] => Replayed::Actor(ActorId::read(&mut from)?),
            [CHANGE] => {
                let change = Change::read(&mut from)?;
                let delta = Delta::from_own_bytes(&change.delta)?;
                Replayed::Step(Step::Change(change), delta)
            }
            [JUMP] => Replayed::Step(Step::Jump(Version::read(&mut from)?), Delta::from_own_bytes(from.counted()?)?),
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
        match (from.array()? == *MAGIC, from.array()?) {
            (true, [VERSION]) => {}
            (true, [other]) => return Err(from.refuse(Reason::UnknownVersion(other))),
            (false, _) => return Err(from.refuse(Reason::Damaged)),
        }
        let (id, version) = (ActorId::read(&mut from)?, Version::read(&mut from)?);
        let recent = (0..from.varint()?).map(|_| Change::read(&mut from)).collect::<Result<_, _>>()?;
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

pub(super) struct Log<T> {
    storage: T,
    /// The length of the stored frames. `None` if the storage must be rewritten: it is new, or may end in a torn frame.
    len: Option<u64>,
    /// The sizes of the snapshot and of the records after it, before compression.
    snapshot_bytes: usize,
    record_bytes: usize,
    /// Records that the state includes and the storage does not.
    pending: Vec<u8>,
    /// The latest [`Record::Note`].
    pub(super) note: Vec<u8>,
}

impl<T: Storage> Log<T> {
    /// Reads a log. It writes nothing.
    pub(super) fn open<S: StoreBytes>(mut storage: T, salvages: bool) -> Result<(Self, Contents<S>), OpenError> {
        let (loaded, name) = (storage.load()?, storage.name());
        let mut log =
            Self { storage, len: None, snapshot_bytes: 0, record_bytes: 0, pending: Vec::new(), note: Vec::new() };
        let Some(causal::Loaded { bytes, is_original }) = loaded else {
            let history = History::new(Version::default(), Vec::new());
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
        log.snapshot_bytes = snapshot.len();
        while at < bytes.len() {
            match frame::decode(&bytes[at..], at as u64, MAX_PAYLOAD_BYTES) {
                Ok((payload, len)) => {
                    let replayed = replay(&payload, |record| match record {
                        Replayed::Actor(id) => contents.id = Some(id),
                        Replayed::Step(step, delta) => {
                            contents.state.take(&delta);
                            contents.history.record(step);
                        }
                        Replayed::Note(note) => log.note = note,
                    });
                    replayed.map_err(|why| undecoded(why, at))?;
                    (at, log.record_bytes) = (at + len, log.record_bytes + payload.len());
                }
                Err(why) if salvages || is_torn(&bytes, at, why) => break,
                Err(_) => return Err(damaged(at)),
            }
        }
        contents.dropped_bytes = bytes.len() - at;
        log.len = Some(at as u64).filter(|_| at == bytes.len());
        contents.id = contents.id.filter(|_| is_original && at == bytes.len());
        Ok((log, contents))
    }

    /// Decodes frames that another holder of the storage has appended. Returns `None` if they do not continue this log.
    #[cfg(feature = "hub")]
    pub(super) fn follow<S: StoreBytes>(&mut self, mut bytes: &[u8]) -> Option<Vec<Replayed<S>>> {
        let (mut end, mut records) = (self.len.filter(|_| self.pending.is_empty())?, Vec::new());
        while !bytes.is_empty() {
            let (payload, len) = frame::decode(bytes, end, MAX_PAYLOAD_BYTES).ok()?;
            replay(&payload, |record| records.push(record)).ok()?;
            (bytes, end, self.record_bytes) = (&bytes[len..], end + len as u64, self.record_bytes + payload.len());
        }
        self.len = Some(end);
        Some(records)
    }

    /// Makes the next write replace the storage's contents.
    pub(super) fn expire(&mut self) {
        self.len = None;
    }

    /// Queues a record that the state includes.
    pub(super) fn add<A: ActorBytes>(&mut self, record: &Record<'_, A>) {
        record.write(&mut self.pending);
    }

    /// Makes the queued records durable, and then `next`, which the state does not include yet.
    pub(super) fn flush<S: StoreBytes>(
        &mut self,
        id: ActorId,
        state: &State<S>,
        history: &History<S::Actor>,
        next: Option<&Record<'_, S::Actor>>,
    ) -> io::Result<()> {
        if self.pending.is_empty() && next.is_none() {
            return Ok(());
        }
        let is_long = self.record_bytes + self.pending.len() > self.snapshot_bytes.max(LEAST_RECORD_BYTES);
        if is_long || self.len.is_none() {
            self.rewrite(id, state, history)?;
        }
        let mut payload = self.pending.clone();
        next.into_iter().for_each(|record| record.write(&mut payload));
        if let Some(len) = self.len.take_if(|_| !payload.is_empty()) {
            let frame = encode(&payload, len)?;
            self.storage.append(&frame)?;
            (self.len, self.record_bytes) = (Some(len + frame.len() as u64), self.record_bytes + payload.len());
            self.pending = Vec::new();
        }
        Ok(())
    }

    /// Replaces the storage's contents with a snapshot.
    pub(super) fn rewrite<S: StoreBytes>(
        &mut self,
        id: ActorId,
        state: &State<S>,
        history: &History<S::Actor>,
    ) -> io::Result<()> {
        let mut payload = [&MAGIC[..], &[VERSION]].concat();
        id.write(&mut payload);
        history.version.write(&mut payload);
        put_varint(history.recent.len() as u64, &mut payload);
        history.recent.iter().for_each(|change| change.write(&mut payload));
        payload.extend(state.to_snapshot());
        let (mut frame, mut note) = (encode(&payload, 0)?, Vec::new());
        if !self.note.is_empty() {
            Record::<S::Actor>::Note(&self.note).write(&mut note);
            frame.extend(encode(&note, frame.len() as u64)?);
        }
        self.len = None;
        self.storage.replace(&frame)?;
        (self.len, self.snapshot_bytes, self.record_bytes) = (Some(frame.len() as u64), payload.len(), 0);
        self.pending = Vec::new();
        Ok(())
    }
}

fn encode(payload: &[u8], offset: u64) -> io::Result<Vec<u8>> {
    frame::encode(payload, offset)
        .ok_or_else(|| io::Error::new(io::ErrorKind::FileTooLarge, "the object exceeds 2 GiB"))
}
