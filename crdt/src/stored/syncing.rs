//! A stored object's part in the sync protocol. Its history is written in the same batches as its places.

use causal::{ActorBytes, Reader};

use crate::stored::{Batch, Encode, Records, Stored, failed};
use crate::sync::Syncable;
use crate::sync::history::{Advance, Change, History, Update, Version};
use crate::{Error, State, StoreBytes, SyncError};

/// A history in records.
pub(super) struct Journal<A> {
    history: History<A>,
    /// The number of the oldest change's record.
    first: u64,
    /// The step that the next write stands for, if it comes from a peer.
    incoming: Option<Advance<A>>,
}

fn change_key(prefix: &[u8], number: u64) -> Vec<u8> {
    [prefix, b"h", &number.to_be_bytes()].concat()
}

impl<A: ActorBytes> Journal<A> {
    pub(super) fn load(records: &impl Records, prefix: &[u8]) -> Result<Self, Error<A>> {
        let version =
            records.get(&[prefix, b"v"].concat()).map_err(failed)?.ok_or(failed("the version record is missing"))?;
        let (mut first, mut recent) = (None, Vec::new());
        let scanned = records.scan(&[prefix, b"h"].concat(), &mut |key, record| {
            first = first.or(key.last_chunk().copied().map(u64::from_be_bytes));
            recent.push(Change::read(&mut Reader::new(record)));
            true
        });
        scanned.map_err(failed)?;
        let version = Version::read(&mut Reader::new(&version)).map_err(failed)?;
        let history = History::new(version, recent.into_iter().collect::<Result<_, _>>().map_err(failed)?);
        Ok(Self { history, first: first.unwrap_or(0), incoming: None })
    }

    /// Adds the step of a write to its batch. A write that no peer has sent is a change of this actor.
    pub(super) fn record(&mut self, actor: &A, delta: Option<Encode<'_>>, prefix: &[u8], batch: &mut Batch) {
        let own = |delta: Encode<'_>| Advance::Change(self.history.next(actor, 0, delta()));
        let Some(step) = self.incoming.take().or_else(|| delta.map(own)) else { return };
        let (mut record, stored) = (Vec::new(), self.first..self.first + self.history.recent.len() as u64);
        if let Advance::Change(change) = &step {
            change.write(&mut record);
        }
        self.first += self.history.record(step) as u64;
        batch.extend((stored.start..self.first.min(stored.end)).map(|number| (change_key(prefix, number), None)));
        if !record.is_empty() && self.first <= stored.end {
            batch.push((change_key(prefix, stored.end), Some(record)));
        }
        let mut version = Vec::new();
        self.history.version.write(&mut version);
        batch.push(([prefix, b"v"].concat(), Some(version)));
    }
}

impl<S: StoreBytes, R: Records> Stored<S, R> {
    /// Returns the journal, and starts it at the first sync.
    fn journal(&mut self) -> Result<&mut Journal<S::Actor>, Error<S::Actor>> {
        self.check()?;
        if let Some(journal) = self.journal.take() {
            return Ok(self.journal.insert(journal));
        }
        let mut journal = Journal { history: History::new(Version::default(), Vec::new()), first: 0, incoming: None };
        let (actor, mut version, mut batch) =
            (self.replica.actor(), Version::default(), vec![self.context_record(true)]);
        if !self.context().is_empty() {
            // All that it has so far counts as one change, which is no longer kept.
            version.raise(actor, journal.history.next(actor, 0, self.context().to_bytes()).head());
        }
        journal.incoming = Some(Advance::Jump(version));
        journal.record(actor, None, &self.prefix, &mut batch);
        self.records.write(batch).map_err(failed)?;
        Ok(self.journal.insert(journal))
    }
}

impl<S: StoreBytes, R: Records> Syncable for Stored<S, R> {
    type Store = S;

    fn history(&mut self) -> Result<&History<S::Actor>, Error<S::Actor>> {
        Ok(&self.journal()?.history)
    }

    fn version(&mut self) -> Result<&Version<S::Actor>, Error<S::Actor>> {
        Ok(&self.history()?.version)
    }

    fn with_state<T>(&mut self, read: impl FnOnce(&State<S>) -> T) -> Result<T, Error<S::Actor>> {
        Ok(read(&self.load_all()?))
    }

    fn merge_update(&mut self, update: Update<S>) -> Result<(), SyncError<S::Actor>> {
        let (step, delta) = match update {
            Update::Change(change, delta) => (Advance::Change(change), delta),
            Update::Patch(version, patch) => {
                patch.verify(&self.load_all()?)?;
                (Advance::Jump(version), patch.delta)
            }
        };
        self.journal()?.incoming = Some(step);
        let applied = self.apply(&delta);
        self.journal.iter_mut().for_each(|journal| journal.incoming = None);
        Ok(applied?)
    }
}
