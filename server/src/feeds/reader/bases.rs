//! Stores and loads the bases of [short cursors](crate::feeds::short_cursor). Each partition holds at most one.

use replica::{PARTITIONS, PartitionId};

use crate::base::resp::Reply;
use crate::feeds;
use crate::feeds::calls::{FeedCall, send};
use crate::feeds::cursor::Cursor;
use crate::feeds::reader::FeedReader;
use crate::feeds::short_cursor::{BaseName, ShortCursor, StoredBase};
use crate::pipeline::Host;

/// nginx takes request lines and headers of up to 8 KiB.
const MAX_CURSOR_BYTES: usize = 6_000;
/// All bases take about this much, and no more than one part in `LIMIT_SHARE` of `maxmemory` or `maxdisk`.
const STORED_BYTES: u64 = 64 * 1024 * 1024;
const LIMIT_SHARE: u64 = 16;
/// The number of partitions that are asked to take a new base.
const ATTEMPTS: usize = 8;
/// A cursor stays valid for its feed's retention, and at least this long.
const MIN_VALID_MS: u64 = 3_600_000;

pub(super) struct Base {
    name: BaseName,
    kept_until_ms: u64,
    pub(crate) cursor: Cursor,
}

impl Base {
    /// Returns `None` if the base has been replaced or flushed.
    pub(crate) async fn load(name: BaseName, node: &Host) -> Result<Option<Self>, Reply> {
        let stored: Option<StoredBase> = send(FeedCall::LoadBase(name.id).to_request(name.partition), node).await?;
        let Some(StoredBase { kept_until_ms, cursor, .. }) = stored else { return Ok(None) };
        Ok(Cursor::decode_stored(&cursor).map(|cursor| Self { name, kept_until_ms, cursor }))
    }

    async fn store(cursor: &Cursor, kept_until_ms: u64, node: &Host) -> Option<Self> {
        let stored = StoredBase { id: fastrand::u64(..), kept_until_ms, cursor: cursor.encode() };
        let room = node.data_limit().map_or(STORED_BYTES, |limit| STORED_BYTES.min(limit / LIMIT_SHARE));
        let places = (room / stored.cursor.len() as u64).min(PARTITIONS.into());
        let mut partitions: Vec<_> = PartitionId::all().take(places as usize).collect();
        fastrand::shuffle(&mut partitions);
        for partition in partitions.into_iter().take(ATTEMPTS) {
            if send(FeedCall::StoreBase(stored.clone()).to_request(partition), node).await == Ok(true) {
                return Some(Self {
                    name: BaseName { partition, id: stored.id },
                    kept_until_ms,
                    cursor: cursor.clone(),
                });
            }
        }
        None
    }
}

impl FeedReader {
    /// Returns a cursor that fits an HTTP header. If no base can be stored, the whole cursor is still valid.
    pub(crate) async fn short_cursor(&mut self) -> String {
        let whole = self.cursor();
        let node = &self.node;
        if whole.len() <= MAX_CURSOR_BYTES {
            return whole;
        }
        let valid_ms = self.feed.retention_s.saturating_mul(1_000).max(MIN_VALID_MS);
        let needed_until_ms = node.clock.now_ms() + valid_ms;
        let shorten = |base: &Option<Base>| {
            let base = base.as_ref().filter(|base| base.kept_until_ms >= needed_until_ms)?;
            Some(ShortCursor::encode(&self.cursor, base.name, &base.cursor)).filter(|it| it.len() <= MAX_CURSOR_BYTES)
        };
        if let Some(short) = shorten(&self.base) {
            return short;
        }
        // Readers that need a base at the same moment share the first one.
        let mut latest = feeds::state(node).latest_bases.lock().await;
        if let Some(name) = latest.get(&self.feed.prefix) {
            self.base = Base::load(*name, node).await.ok().flatten();
            if let Some(short) = shorten(&self.base) {
                return short;
            }
        }
        self.base = Base::store(&self.cursor, needed_until_ms + valid_ms, node).await;
        if let Some(base) = &self.base {
            latest.insert(self.feed.prefix.clone(), base.name);
        }
        shorten(&self.base).unwrap_or(whole)
    }
}
