//! The receiving side of a sync. Each answer is one transaction, and the last one shows all the pages.

use alloc::vec::Vec;

use xxhash_rust::xxh3::xxh3_64;

use crate::ActorId;
use crate::map::clock::latest_starts;
use crate::map::message::{Answer, Content, Message as _, Page, Request};
use crate::map::records::{self, Cursor, Dots, Header, History, TRANSFERS};
use crate::map::transfer::Transfer;
use crate::map::writes::Writes;
use crate::map::{Error, Key, ReplicatedMap, Storage};

impl<K: Key, V, S: Storage> ReplicatedMap<K, V, S> {
    /// Takes all that another device has. `exchange` carries a request to that device, and returns its [answer](Self::answer).
    /// For a sync in both directions, each device pulls.
    ///
    /// # Errors
    /// Those of `exchange` and of [`Self::receive`]. The next sync from that device resumes, also after a restart. It begins
    /// again if that device has truncated newer writes from its log, or if a copy of its storage has answered meanwhile.
    pub fn pull<E: From<Error>>(&mut self, mut exchange: impl FnMut(&[u8]) -> Result<Vec<u8>, E>) -> Result<(), E> {
        let mut next = Some(self.request()?);
        while let Some(request) = next {
            next = self.receive(&exchange(&request)?)?;
        }
        Ok(())
    }

    /// Returns the first request of a sync. Use it with [`Self::receive`] in place of [`Self::pull`] if the transport is asynchronous.
    pub fn request(&self) -> Result<Vec<u8>, Error> {
        Ok(Request::Hello.encode(&Header::read(&self.store)?.name))
    }

    /// Takes in an answer, and returns the next request, or `None` if the sync is complete. The rows change only then.
    ///
    /// Messages may be lost, late or repeated. The map can be read and written between two, and can sync with other devices.
    ///
    /// # Errors
    /// [`Error::OtherMap`], [`Error::Malformed`] or [`Error::NewerFormat`].
    pub fn receive(&mut self, answer: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        receive(&mut self.store, &mut self.nonce, answer, &mut |_| ())
    }

    /// Like [`Self::receive`], and calls `changed` at least once with each key whose values it changes. After an error they are
    /// unchanged.
    pub fn receive_with(&mut self, answer: &[u8], mut changed: impl FnMut(K)) -> Result<Option<Vec<u8>>, Error> {
        receive(&mut self.store, &mut self.nonce, answer, &mut |key| {
            if let Some(key) = K::from_bytes(key) {
                changed(key);
            }
        })
    }
}

fn receive(
    storage: &mut dyn Storage,
    nonce: &mut ActorId,
    answer: &[u8],
    changed: &mut dyn FnMut(&[u8]),
) -> Result<Option<Vec<u8>>, Error> {
    let writes = Writes::begin(storage)?;
    let answer = Answer::decode(answer, &writes.header.name)?;
    let seen = History::read(writes.storage(), &writes.header)?.seen;
    let mut receiver = Receiver { writes, nonce, seen, changed };
    let request = receiver.take(answer)?.map(|request| request.encode(&receiver.writes.header.name));
    receiver.writes.commit()?;
    Ok(request)
}

/// Returns whether dots can be a device's clock, which has no gaps.
pub(super) fn is_clock(dots: &Dots) -> bool {
    dots.runs().all(|(_, run)| run.first == 1)
}

struct Receiver<'m> {
    writes: Writes<'m>,
    nonce: &'m mut ActorId,
    /// This device's clock.
    seen: Dots,
    changed: &'m mut dyn FnMut(&[u8]),
}

impl Receiver<'_> {
    fn take(&mut self, answer: Answer) -> Result<Option<Request>, Error> {
        let transfer = Transfer::find(self.writes.storage(), answer.sender)?;
        if matches!(answer.content, Content::Hello) {
            return self.greet(&answer, transfer);
        }
        let Some(mut transfer) = transfer else { return Ok(Some(Request::Hello)) };
        let request = transfer.request();
        if answer.request != xxh3_64(&request.encode(&self.writes.header.name)) {
            return Ok(Some(request));
        }
        if let Content::Unfold(devices) = &answer.content {
            transfer.unfold(devices)?;
            return self.proceed(&transfer);
        }

        let clock = answer.clock.unfold(&transfer.known);
        if !clock.is_exact || !is_clock(&clock.dots) {
            return Err(Error::Malformed);
        }
        // The sender was restored, or is a copy. The staged pages may have changes that it will not complete.
        if !clock.dots.covers(&transfer.clock) {
            return self.restart(&transfer);
        }
        if transfer.clock.is_empty() {
            transfer.first_clock = clock.dots.clone();
        }
        transfer.clock = clock.dots;

        match answer.content {
            Content::Ranges(contents) => transfer.compare(&mut self.writes, &contents)?,
            Content::Piece(piece) if matches!(request, Request::Fetch { .. }) => {
                // A later write may have replaced a value that is staged or already compared, and nothing tells which.
                if !transfer.first_clock.covers(&piece.unlogged) {
                    return self.restart(&transfer);
                }
                if !piece.unlogged.is_empty() {
                    transfer.unlogged.union(&piece.unlogged);
                    transfer.begin_comparison();
                }
                if let Some(page) = transfer.assemble(&mut self.writes, *piece)? {
                    transfer.advance(&page)?;
                    if transfer.is_complete() {
                        return self.finish(&transfer, page, answer.values_hash);
                    }
                    transfer.stage(&mut self.writes, &page)?;
                }
            }
            _ => return Err(Error::Malformed),
        }
        self.proceed(&transfer)
    }

    /// Begins or resumes a transfer, unless the sender has nothing new.
    fn greet(&mut self, answer: &Answer, unfinished: Option<Transfer>) -> Result<Option<Request>, Error> {
        let theirs = answer.clock.unfold(&self.seen);
        let has_news = !theirs.is_exact || !self.seen.covers(&theirs.dots);
        let values_differ = !has_news && self.values_differ(&theirs.dots, answer.values_hash);
        if !has_news && !values_differ {
            return Ok(None);
        }
        if let Some(transfer) = unfinished {
            let is_overtaken = self.seen.covers(&transfer.known) && self.seen != transfer.known;
            if !is_overtaken || transfer.partial.is_some() {
                return Ok(Some(transfer.request()));
            }
            transfer.delete(&mut self.writes)?;
        }
        let mut transfer = Transfer::new(answer.sender, self.seen.clone(), latest_starts(&theirs.dots));
        if values_differ {
            transfer.begin_comparison();
        }
        self.proceed(&transfer)
    }

    /// Returns whether a device has the same changes and other values. It may have imported those, or lost a part of its log.
    fn values_differ(&self, clock: &Dots, values_hash: u64) -> bool {
        *clock == self.seen && values_hash != self.writes.header.values_hash
    }

    fn proceed(&mut self, transfer: &Transfer) -> Result<Option<Request>, Error> {
        transfer.save(&mut self.writes)?;
        Ok(Some(transfer.request()))
    }

    fn restart(&mut self, transfer: &Transfer) -> Result<Option<Request>, Error> {
        transfer.delete(&mut self.writes)?;
        Ok(Some(Request::Hello))
    }

    fn finish(&mut self, transfer: &Transfer, last: Page, values_hash: u64) -> Result<Option<Request>, Error> {
        let mut number = 0;
        while let Some(page) = transfer.unstage(&mut self.writes, number)? {
            self.writes.apply(&self.seen, page, self.changed)?;
            number += 1;
        }
        self.writes.apply(&self.seen, last, self.changed)?;
        let news = transfer.clock.minus(&self.seen);
        self.writes.learn(&news, &transfer.unlogged, self.nonce)?;
        self.seen.union(&news);

        // This transfer is among those that have nothing left to bring.
        let mut cursor = Cursor::below(&[TRANSFERS]);
        while let Some((id, bytes)) = cursor.next_record(self.writes.storage())? {
            let other: Transfer = records::decode(&id, &bytes)?;
            if other.sender == transfer.sender || !other.clock.is_empty() && self.seen.covers(&other.clock) {
                other.delete(&mut self.writes)?;
            }
        }
        // Without news the values were just compared, and only the sender can take in the difference.
        if !news.is_empty() && self.values_differ(&transfer.clock, values_hash) {
            return Ok(Some(Request::Hello));
        }
        Ok(None)
    }
}
