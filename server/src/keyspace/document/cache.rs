//! Keeps decoded documents, so that an edit costs what it touches. The key's digest shows whether one is current.

use std::ops::Deref;
use std::sync::{Mutex, PoisonError};

use crdt::hub::{Author, Part, Problem, ProblemKind, Request};
use crdt::prelude::EditError;
use crdt::{Edit, Json};
use lru::LruCache;
use replica::{CellKind, Failure, Keys, Read, View};
use xxhash_rust::xxh3::xxh3_64;

use crate::config::Config;
use crate::keyspace::document::{Document, failure, is_deleted};

/// The estimated memory of a decoded document: a factor per stored byte, plus a constant.
const MEMORY_PER_BYTE: usize = 32;
const EMPTY_BYTES: usize = 1_024;
/// The number of keys for which the node remembers its actor. It edits any other as a new one, which adds 40 bytes.
const MAX_AUTHORS: usize = 100_000;
/// A digest that no key with cells has.
const STALE_DIGEST: u64 = 0;

/// Returns a key's digest. It includes the partition, because the copy of a key that has moved may have equal dots.
fn digest_of(key: &[u8], keys: &Keys<'_, '_>) -> Result<u64, Failure> {
    let digest = keys.digest(key)?;
    Ok(if digest == STALE_DIGEST { digest } else { digest ^ u64::from(keys.partition().number()) })
}

#[derive(Debug)]
struct Cached {
    /// Each document with the digest of its key and its estimated memory, by stored name.
    documents: LruCache<Vec<u8>, (Document, u64, usize)>,
    bytes: usize,
    authors: LruCache<u64, Author>,
}

/// The decoded documents of a node.
#[derive(Debug)]
pub(crate) struct Documents(Mutex<Cached>);

impl Default for Documents {
    fn default() -> Self {
        let cached = Cached { documents: LruCache::unbounded(), bytes: 0, authors: LruCache::unbounded() };
        Self(Mutex::new(cached))
    }
}

impl Documents {
    fn with<T>(&self, work: impl FnOnce(&mut Cached) -> T) -> T {
        work(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Opens the document of a key, which may not exist.
    pub(crate) fn open<'a>(
        &'a self,
        key: &'a [u8],
        keys: &Keys<'_, '_>,
        view: &View,
        config: &'a Config,
    ) -> Result<OpenDocument<'a>, Failure> {
        let name = keys.namespace().map_or(key.into(), |database| database.stored(key)).into_owned();
        let cached = self.with(|all| all.documents.pop(&name).inspect(|(.., bytes)| all.bytes -= bytes));
        let (mut document, cached_digest, _) = cached.unwrap_or_default();
        let summary = keys.read(key, &Read::Summary)?;
        let digest = digest_of(key, keys)?;
        let is_other_type = summary.kind.is_some_and(|kind| kind != CellKind::Document);
        if is_other_type && summary.counts.of(CellKind::Document) == 0 {
            document = Document::default();
        } else if digest == STALE_DIGEST || digest != cached_digest {
            document.load(&keys.read(key, &Read::All)?, |life| is_deleted(life, keys, view))?;
        }
        Ok(OpenDocument { cache: self, config, key, name, document, digest, is_other_type })
    }
}

/// A document that is out of the cache for one command.
pub(crate) struct OpenDocument<'a> {
    cache: &'a Documents,
    config: &'a Config,
    key: &'a [u8],
    name: Vec<u8>,
    document: Document,
    /// The digest of the key while it holds exactly this document.
    digest: u64,
    /// Whether the key shows another type.
    pub(crate) is_other_type: bool,
}

impl Deref for OpenDocument<'_> {
    type Target = Document;

    fn deref(&self) -> &Document {
        &self.document
    }
}

impl OpenDocument<'_> {
    /// Edits the document as this node, and creates it unless it exists. An edit that only removes has no limit.
    pub(crate) fn edit(
        &mut self,
        only_removes: bool,
        keys: &mut Keys<'_, '_>,
        change: impl FnOnce(&mut Edit<'_, Json>) -> Result<(), EditError>,
    ) -> Result<(), Failure> {
        let id = xxh3_64(&self.name);
        let mut author = self.cache.with(|cache| cache.authors.pop(&id)).unwrap_or_default();
        let part = self.document.hub.edit(&mut author, keys.now_ms(), change);
        self.cache.with(|cache| {
            cache.authors.put(id, author);
            if cache.authors.len() > MAX_AUTHORS {
                cache.authors.pop_lru();
            }
        });
        let limit_bytes = if only_removes { u64::MAX } else { self.config.max_document_bytes.get() };
        self.store(part.map_err(failure)?, limit_bytes, keys)?.map_err(failure)
    }

    /// Merges and stores a device's upload, and returns the answer.
    pub(crate) fn push(&mut self, request: &Request<'_>, keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        if request.lives().is_empty() && !request.creates() {
            return Ok(ProblemKind::Invalid.because("a device must create a document before it uploads").to_answer());
        }
        self.digest = STALE_DIGEST;
        let answer = match self.document.hub.push(request) {
            Ok((part, answer)) => self.store(part, self.config.max_document_bytes.get(), keys)?.map(|()| answer),
            Err(problem) => Err(problem),
        };
        Ok(answer.unwrap_or_else(|problem| problem.to_answer()))
    }

    /// Merges an [export](Document::export). Devices that know its lives go on syncing. Fails with `None` if it is damaged.
    pub(crate) fn import(&mut self, bytes: &[u8], keys: &mut Keys<'_, '_>) -> Result<(), Option<Failure>> {
        self.digest = STALE_DIGEST;
        let lives = self.document.hub.import(bytes).map_err(|_| None)?;
        if !self.exists() {
            self.document.write_anchor(self.key, keys)?;
        }
        self.document.lives.extend(lives);
        Ok(self.store(Part::Snapshot, u64::MAX, keys)?.map_err(failure)?)
    }

    fn store(&mut self, part: Part, limit_bytes: u64, keys: &mut Keys<'_, '_>) -> Result<Result<(), Problem>, Failure> {
        self.digest = STALE_DIGEST;
        let stored = self.document.store(self.key, part, limit_bytes, keys)?;
        if stored.is_ok() {
            self.digest = digest_of(self.key, keys)?;
        }
        Ok(stored)
    }
}

impl Drop for OpenDocument<'_> {
    fn drop(&mut self) {
        let name = std::mem::take(&mut self.name);
        let document = std::mem::take(&mut self.document);
        if !document.exists() {
            return;
        }
        let bytes = EMPTY_BYTES + name.len() + document.bytes() * MEMORY_PER_BYTE + document.hub.history_bytes();
        // Large documents take long to free, so that happens outside the lock.
        let mut evicted = Vec::new();
        self.cache.with(|cache| {
            cache.bytes += bytes;
            evicted.extend(cache.documents.put(name, (document, self.digest, bytes)).inspect(|it| cache.bytes -= it.2));
            while cache.documents.len() > 1 && cache.bytes as u64 > self.config.document_cache_bytes.get() {
                evicted.extend(cache.documents.pop_lru().map(|(_, it)| it).inspect(|it| cache.bytes -= it.2));
            }
        });
    }
}
