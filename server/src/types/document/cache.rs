//! Keeps decoded documents, so that an edit costs what it touches. The key's digest shows whether one is current.
//!
//! The coordinator edits as a random actor, which it keeps only while the document ends in its own last change.
//! It takes a new one after each restart, because a peer may hold changes that its disk has lost. That holds for a single node too:
//! its disk may be a copy from before it had peers.

use std::ops::Deref;
use std::time::Duration;

use crdt::hub::{Author, Lives, Part, Problem, Request, Review};
use crdt::prelude::{ActorId, EditError};
use crdt::{Edit, Json};
use lru::LruCache;
use parking_lot::Mutex;
use replica::{CellKind, Failure, Keys, Read, View, Write};
use tokio::time::Instant;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::base::config::Config;
use crate::types::document::hidden::{HiddenValue, lost_in_edit, lost_in_upload, notes_of};
use crate::types::document::{Absence, DEVICES, Document, Limit, absence, failure, overhead_bytes};

/// The estimated memory of a typed document's state, per stored byte.
const TYPED_BYTES_PER_BYTE: usize = 20;
/// The memory of any decoded document.
const EMPTY_BYTES: usize = 1_024;
/// The number of keys for which the node remembers its last change.
const MAX_AUTHORS: usize = 100_000;
/// A digest that no key with cells has.
const STALE_DIGEST: u64 = 0;

/// Returns a key's digest. It includes the partition, because the copy of a key that has moved may have equal dots.
fn digest_of(key: &[u8], keys: &Keys<'_, '_>) -> Result<u64, Failure> {
    let digest = keys.digest(key)?;
    Ok(if digest == STALE_DIGEST { digest } else { digest ^ u64::from(keys.partition().number()) })
}

fn stored_name(key: &[u8], keys: &Keys<'_, '_>) -> Vec<u8> {
    keys.namespace().map_or(key.into(), |database| database.stored(key)).into_owned()
}

/// The estimated memory of a document.
///
/// It grows as commands unpack parts of the value, and measuring it visits all those. So it is measured again once the commands
/// since have taken a nanosecond for each byte. They cannot have unpacked much more than that, and measuring takes far less.
#[derive(Clone, Copy, Debug, Default)]
struct Size {
    bytes: usize,
    work_since: Duration,
}

impl Size {
    fn update(&mut self, document: &Document, work: Duration) {
        self.work_since += work;
        if self.work_since.as_nanos() >= self.bytes as u128 {
            let typed = if document.hub.has_typed() { document.bytes() * TYPED_BYTES_PER_BYTE } else { 0 };
            let bytes = EMPTY_BYTES + typed + document.hub.json_bytes() + document.hub.history_bytes();
            *self = Self { bytes, work_since: Duration::ZERO };
        }
    }
}

#[derive(Debug, Default)]
struct Entry {
    document: Document,
    /// The digest of its key.
    digest: u64,
    size: Size,
    /// Its size, as the cache counts it.
    bytes: usize,
}

#[derive(Debug)]
struct Cached {
    /// By stored name.
    documents: LruCache<Vec<u8>, Entry>,
    bytes: usize,
    authors: LruCache<u64, Author>,
    /// A random number, from which the actors of this process are derived.
    salt: u64,
}

/// How much of a document an edit writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    /// Only removals, which have no limit.
    Removals,
    Parts,
    /// The whole value. It is also a creation, and survives a concurrent deletion.
    Whole,
}

/// The decoded documents of a node.
#[derive(Debug)]
pub(crate) struct Documents(Mutex<Cached>);

impl Default for Documents {
    fn default() -> Self {
        let salt = ActorId::random().map_or_else(|_| fastrand::u64(..), |random| random.0);
        Self(Mutex::new(Cached { documents: LruCache::unbounded(), bytes: 0, authors: LruCache::unbounded(), salt }))
    }
}

impl Documents {
    fn with<T>(&self, work: impl FnOnce(&mut Cached) -> T) -> T {
        work(&mut self.0.lock())
    }

    /// Forgets all documents and authors, as a restart does.
    pub(crate) fn reset(&self) {
        Self::default().with(|empty| self.with(|cached| std::mem::swap(cached, empty)));
    }

    /// Notes that the check of an edit is over, so that later commands do not count as its writes.
    pub(crate) fn end_check(&self, key: &[u8], keys: &Keys<'_, '_>) {
        let name = stored_name(key, keys);
        self.with(|all| all.documents.peek_mut(&name).into_iter().for_each(|entry| entry.document.hub.end_check()));
    }

    /// Opens the document of a key, which may not exist.
    pub(crate) fn open<'a>(
        &'a self,
        key: &'a [u8],
        keys: &Keys<'_, '_>,
        view: &View,
        config: &'a Config,
    ) -> Result<OpenDocument<'a>, Failure> {
        let name = stored_name(key, keys);
        let cached = self.with(|all| all.documents.pop(&name).inspect(|entry| all.bytes -= entry.bytes));
        let Entry { mut document, digest: cached_digest, size, .. } = cached.unwrap_or_default();
        let opened_at = Instant::now();
        let summary = keys.read(key, &Read::Summary)?;
        let digest = digest_of(key, keys)?;
        let is_other_type = summary.kind.is_some_and(|kind| kind != CellKind::Document);
        if is_other_type && summary.counts.of(CellKind::Document) == 0 {
            document = Document::default();
        } else if digest == STALE_DIGEST || digest != cached_digest {
            document.load(&keys.read(key, &Read::All)?, |life| absence(life, keys, view) != Absence::Pending)?;
        }
        Ok(OpenDocument {
            cache: self,
            config,
            key,
            name,
            document,
            digest,
            is_other_type,
            quota_bytes: u64::MAX,
            size,
            opened_at,
        })
    }
}

/// The answer to an upload that was merged, and its changes if it is checked.
type Merged = (Vec<u8>, Option<Review>);

/// A document that is out of the cache for one command.
pub(crate) struct OpenDocument<'a> {
    cache: &'a Documents,
    config: &'a Config,
    pub(crate) key: &'a [u8],
    name: Vec<u8>,
    document: Document,
    /// The digest of the key while it holds exactly this document.
    digest: u64,
    /// Whether the key shows another type.
    pub(crate) is_other_type: bool,
    /// The size that its writer's quota allows.
    quota_bytes: u64,
    size: Size,
    opened_at: Instant,
}

impl Deref for OpenDocument<'_> {
    type Target = Document;

    fn deref(&self) -> &Document {
        &self.document
    }
}

impl OpenDocument<'_> {
    /// Edits the document as this node, and creates it unless it exists.
    pub(crate) fn edit(
        &mut self,
        extent: Extent,
        keys: &mut Keys<'_, '_>,
        change: impl FnOnce(&mut Edit<'_, Json>) -> Result<(), EditError>,
    ) -> Result<(), Failure> {
        if self.hub.is_typed() {
            let why = "WRONGTYPE the document holds a type of an app, and only its devices can edit it";
            return Err(Failure::Application(why.into()));
        }
        let is_creation = extent == Extent::Whole && self.exists();
        self.write_as_node(extent == Extent::Removals, extent != Extent::Removals, keys, |document, author, keys| {
            let part = document.hub.edit(author, keys.now_ms(), change).map_err(failure)?;
            // A deletion removes the parts that it has seen.
            Ok(if is_creation && !keys.is_alone() { Part::Snapshot } else { part })
        })?;
        if is_creation {
            self.document.write_anchors(self.key, keys)?;
            self.digest = digest_of(self.key, keys)?;
        }
        Ok(())
    }

    /// Returns the size that counts for quotas; 0 if it does not exist.
    pub(crate) fn stored_bytes(&self) -> u64 {
        if self.exists() { self.bytes() as u64 + overhead_bytes(self.key, self.parts.len() as u64) } else { 0 }
    }

    /// Lets its parts grow to no more than this. Returns whether that is stricter than the limit of every document.
    pub(crate) fn limit_size(&mut self, bytes: u64) -> bool {
        self.quota_bytes = bytes;
        self.quota_bytes < self.config.max_document_bytes.get()
    }

    /// Forgets all removals.
    pub(crate) fn compact(&mut self, keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
        self.write_as_node(false, false, keys, |it, author, keys| {
            it.compact_all(author, u64::MAX, keys).map(|()| Part::Snapshot)
        })
    }

    /// Like [`Self::write`], for a change that merges nothing. The history keeps the hidden values that it displaces.
    fn write_as_node(
        &mut self,
        is_removal: bool,
        is_limited: bool,
        keys: &mut Keys<'_, '_>,
        make: impl FnOnce(&mut Document, &mut Author, &Keys<'_, '_>) -> Result<Part, Failure>,
    ) -> Result<(), Failure> {
        let before = self.document.hidden.take().unwrap_or_else(|| HiddenValue::all_in(&self.hub));
        self.write(is_limited, keys, make)?.map_err(failure)?;
        // Such a change makes no conflict, so a document without any is not searched again.
        let after = if before.is_empty() { Vec::new() } else { HiddenValue::all_in(&self.hub) };
        keys.keep_hidden_notes(self.key, notes_of(&lost_in_edit(&before, &after, &self.hub)), is_removal)?;
        self.document.hidden = Some(after);
        Ok(())
    }

    /// Merges and stores a device's upload, and returns the answer or the problem. The document takes the lives that it did
    /// not know. If it `is_checked`, the answer comes with what the upload has changed.
    pub(crate) fn push(
        &mut self,
        request: &Request<'_>,
        is_checked: bool,
        keys: &mut Keys<'_, '_>,
    ) -> Result<Result<Merged, Problem>, Failure> {
        // The type of a typed document says itself what a concurrent write hides, and an entry could not be restored into it.
        let hidden = match self.document.hidden.take() {
            _ if self.hub.is_typed() => Vec::new(),
            Some(known) => known,
            None => HiddenValue::all_in(&self.hub),
        };
        let is_new = self.adopt(request.lives());
        let had_devices = std::mem::replace(&mut self.document.has_devices, true);
        let mut outcome = (Vec::new(), None);
        let stored = self.try_write(true, keys, |it, author, keys| {
            let pushed = if is_checked {
                it.hub
                    .push_for_review(request, author, keys.now_ms())
                    .map(|(part, answer, review)| (part, answer, Some(review)))
            } else {
                it.hub.push(request).map(|(part, answer)| (part, answer, None))
            };
            let (part, answer, review) = match pushed {
                Ok(pushed) => pushed,
                Err(problem) => return Ok(Err(problem)),
            };
            outcome = (answer, review);
            let part = if is_new { Part::Snapshot } else { part };
            Ok(Ok(part.and(it.hub.repair(author, keys.now_ms()).map_err(failure)?)))
        })?;
        self.document.has_devices = had_devices;
        if let Err(problem) = stored {
            return Ok(Err(problem));
        }
        if !hidden.is_empty() {
            self.keep_lost_in_upload(&hidden, keys)?;
        }
        self.claim(keys).map(|()| Ok(outcome))
    }

    /// Adds the hidden values that an upload has displaced to the history. An app need not have shown their conflicts.
    fn keep_lost_in_upload(&mut self, before: &[HiddenValue], keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
        let after = HiddenValue::all_in(&self.hub);
        let (replaced, removed): (Vec<_>, Vec<_>) = lost_in_upload(before, &after, &self.hub)
            .into_iter()
            .partition(|value| self.hub.json().at(&value.path).is_some());
        keys.keep_hidden_notes(self.key, notes_of(&replaced), false)?;
        keys.keep_hidden_notes(self.key, notes_of(&removed), true)?;
        self.document.hidden = Some(after);
        Ok(())
    }

    /// Creates the document for a device, without contents, unless it exists.
    pub(crate) fn create_empty(&mut self, keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
        self.write(false, keys, |_, _, _| Ok(Part::None))?.map_err(failure)?;
        self.claim(keys)
    }

    /// Returns whether [`Self::claim`] would write.
    pub(crate) fn is_unclaimed(&self) -> bool {
        self.exists() && !self.has_devices
    }

    /// Stores the repair that the edits of different nodes need together, and returns whether there was one.
    pub(crate) fn repair(&mut self, keys: &mut Keys<'_, '_>) -> Result<bool, Failure> {
        if !self.exists() || !self.hub.needs_repair() {
            return Ok(false);
        }
        self.write(false, keys, |it, author, keys| it.hub.repair(author, keys.now_ms()).map_err(failure))?
            .map_err(failure)?;
        Ok(true)
    }

    /// Records that a device syncs the document.
    pub(crate) fn claim(&mut self, keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
        if self.is_unclaimed() {
            self.digest = STALE_DIGEST;
            keys.write(self.key, &Write::Put(CellKind::Note, vec![(DEVICES.into(), "1".into())]))?;
            (self.document.has_devices, self.digest) = (true, digest_of(self.key, keys)?);
        }
        Ok(())
    }

    /// Merges an [export](Document::export). Devices that know its lives go on syncing. Fails with `None` if it is damaged.
    pub(crate) fn import(&mut self, bytes: &[u8], keys: &mut Keys<'_, '_>) -> Result<(), Option<Failure>> {
        self.digest = STALE_DIGEST;
        let lives = self.document.hub.import(bytes).map_err(|_| None)?;
        self.adopt(&lives);
        let stored = self.write(false, keys, |it, author, keys| {
            it.hub.repair(author, keys.now_ms()).map(|_| Part::Snapshot).map_err(failure)
        });
        Ok(stored?.map_err(failure)?)
    }

    /// Adds lives, and returns whether any is new. A snapshot must then be stored.
    fn adopt(&mut self, lives: &Lives) -> bool {
        let before = self.lives.len();
        self.document.lives.extend(lives.iter().cloned());
        self.lives.len() > before
    }

    /// Stores the part that `make` returns.
    fn write(
        &mut self,
        is_limited: bool,
        keys: &mut Keys<'_, '_>,
        make: impl FnOnce(&mut Document, &mut Author, &Keys<'_, '_>) -> Result<Part, Failure>,
    ) -> Result<Result<(), Problem>, Failure> {
        self.try_write(is_limited, keys, |document, author, keys| make(document, author, keys).map(Ok))
    }

    /// Like [`Self::write`], and stores nothing if `make` finds a problem.
    fn try_write(
        &mut self,
        is_limited: bool,
        keys: &mut Keys<'_, '_>,
        make: impl FnOnce(&mut Document, &mut Author, &Keys<'_, '_>) -> Result<Result<Part, Problem>, Failure>,
    ) -> Result<Result<(), Problem>, Failure> {
        let id = xxh3_64(&self.name);
        let (known, salt) = self.cache.with(|cache| (cache.authors.pop(&id), cache.salt));
        // A new actor each time that the author is forgotten would make the document grow with every edit.
        let life = self.anchors.first().filter(|_| self.records_devices && !self.has_devices);
        let resumed = life.map(|life| Author::resume(ActorId(xxh3_64_with_seed(life, salt ^ id)), &self.hub));
        let mut author = known.or(resumed).unwrap_or_default();
        let limit = Limit {
            bytes: if is_limited { self.config.max_document_bytes.get() } else { u64::MAX },
            quota_bytes: self.quota_bytes,
            horizon_ms: Some(self.config.document_horizon.get() * 1_000),
        };
        (self.digest, self.document.hidden) = (STALE_DIGEST, None);
        self.document.forget_settled_removals(keys);
        let part = make(&mut self.document, &mut author, keys);
        let stored = part.and_then(|part| match part {
            Ok(part) => self.document.store(self.key, (&mut author, part), limit, keys),
            Err(problem) => Ok(Err(problem)),
        });
        self.cache.with(|cache| {
            cache.authors.put(id, author);
            if cache.authors.len() > MAX_AUTHORS {
                cache.authors.pop_lru();
            }
        });
        match stored {
            Ok(Ok(())) => self.digest = digest_of(self.key, keys)?,
            // It may hold lives that were not stored.
            Ok(Err(_)) => self.document = Document::default(),
            Err(_) => {}
        }
        stored
    }
}

impl Drop for OpenDocument<'_> {
    fn drop(&mut self) {
        let name = std::mem::take(&mut self.name);
        let document = std::mem::take(&mut self.document);
        if !document.exists() {
            return;
        }
        self.size.update(&document, self.opened_at.elapsed());
        let entry = Entry { document, digest: self.digest, size: self.size, bytes: self.size.bytes + name.len() };
        // Large documents take long to free, so that happens outside the lock.
        let mut evicted = Vec::new();
        self.cache.with(|cache| {
            cache.bytes += entry.bytes;
            evicted.extend(cache.documents.put(name, entry).inspect(|it| cache.bytes -= it.bytes));
            while cache.documents.len() > 1 && cache.bytes as u64 > self.config.document_cache_bytes.get() {
                evicted.extend(cache.documents.pop_lru().map(|(_, it)| it).inspect(|it| cache.bytes -= it.bytes));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn size_follows_what_commands_have_unpacked_once_they_have_taken_long_enough() {
        let (mut document, mut size) = (Document::default(), Size::default());
        let records: Value = (0..1_000).map(|id| json!({"id": id, "title": "a task"})).collect();
        document.hub.edit(&mut Author::default(), 0, |root| root.set(records)).unwrap();
        size.update(&document, Duration::ZERO);
        let flat_bytes = size.bytes;
        assert!((10_000..200_000).contains(&flat_bytes), "{flat_bytes}");

        assert!((0..1_000).all(|at| document.json().index(at).and_then(|it| it.key("id")).is_some()));
        size.update(&document, Duration::from_micros(1));
        assert_eq!(size.bytes, flat_bytes);
        size.update(&document, Duration::from_millis(1));
        assert!(size.bytes > 5 * flat_bytes, "{}", size.bytes);
    }
}
