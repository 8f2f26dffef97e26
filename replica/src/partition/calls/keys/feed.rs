//! Reads and trims the [change feeds](crate::Core::set_feeds) of a partition.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use serde::{Deserialize, Serialize};

use crate::error::StoreError;
use crate::id::{Actor, Cell, Dot};
use crate::model::feed;
use crate::model::place::{CellId, CellKind, PlaceRef};
use crate::operation::{ByteString, Failure, Found, Read, Write};
use crate::partition::calls::keys::Keys;
use crate::partition::records::meter::MemoryMeter;
use crate::partition::records::walk::Start;
use crate::record::{self, DotTable};
use crate::vector_clock::Context;

/// Gets the dot and the key of an entry, and returns whether to go on.
type VisitEntry<'v> = dyn FnMut(Dot, &[u8]) -> Result<bool, StoreError> + 'v;

/// One call looks at no more entries than this, and at no more bytes of their names.
const MAX_ENTRIES: usize = 2_048;
const MAX_NAME_BYTES: usize = 512 * 1024;
/// The size of an entry and its index record besides their names.
const ENTRY_BYTES: u64 = 150;

const VALUE_NOTE: &[u8] = b"value";

/// The progress of a reader in the feed of one partition. It means the same on every replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FeedPosition {
    /// The events whose entries the reader has passed.
    pub seen: Context,
    /// The clock up to which it is reading, if that takes several pages. Later entries wait, so that none is starved.
    pub target: Context,
    /// Whether it has reached a target. Until then it lists keys, and has no use for the deletions before its target.
    pub has_listed: bool,
}

/// A key that has changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FeedChange {
    /// Its stored name.
    pub key: ByteString,
    /// Its type, unless it does not exist.
    pub kind: Option<CellKind>,
    dot: Dot,
}

/// The changes that follow a [`FeedPosition`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FeedPage {
    /// The changes. A key that was written concurrently can appear more than once.
    pub changes: Vec<FeedChange>,
    /// The clock that is being read up to, and the last dot that was looked at unless all of it was.
    target: Context,
    stopped_at: Option<Dot>,
    /// Whether the replica has events beyond the target.
    has_more: bool,
}

/// The reason why a feed cannot continue from a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum FeedGap {
    /// Entries that the reader has not seen were trimmed, or the partition was cleared.
    Trimmed,
    /// The reader has seen events that this replica lacks.
    Ahead,
}

impl FeedPage {
    /// Moves a position past the first `count` changes. Returns whether it has reached the end of the feed.
    pub fn advance(&self, position: &mut FeedPosition, count: usize) -> bool {
        let last = match count.checked_sub(1).and_then(|last| self.changes.get(last)) {
            _ if count >= self.changes.len() => self.stopped_at,
            Some(change) => Some(change.dot),
            None => return false,
        };
        let Some(last) = last else {
            position.seen.union(&self.target);
            position.target = Context::new();
            position.has_listed = true;
            return !self.has_more;
        };
        for (first, end) in self.target.stretches().take_while(|(first, _)| *first <= last) {
            position.seen.insert_stretch(&first, &end.min(last));
        }
        position.target.clone_from(&self.target);
        false
    }
}

impl Keys<'_, '_> {
    /// Returns up to `count` keys that have changed since a position in a feed, among those that are `wanted`. A listing
    /// leaves out the keys that were deleted before `listed_ms`. O(changes log entries).
    ///
    /// A reader misses nothing if the replica has first caught up with a majority, and a majority has caught up with it.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn read_feed(
        &self,
        prefix: &[u8],
        (position, listed_ms): (&FeedPosition, u64),
        count: usize,
        wanted: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Result<FeedPage, FeedGap>, StoreError> {
        let (hidden_key, clock) = (feed::key_of(prefix), self.clock());
        if !clock.has_all_of(&position.seen) || !clock.has_all_of(&position.target) {
            return Ok(Err(FeedGap::Ahead));
        }
        if !self.partitions.current().open(self.txn, &hidden_key)?.is_stored {
            // A position stays small while the feed has nothing here.
            return Ok(Ok(FeedPage::default()));
        }
        let target = if position.target.is_empty() { clock } else { &position.target };
        let unseen = self.floor(&hidden_key)?.minus(&position.seen);
        if !unseen.is_empty() && (position.has_listed || !target.covers(&unseen)) {
            return Ok(Err(FeedGap::Trimmed));
        }
        let mut page = FeedPage { target: target.clone(), has_more: !target.has_all_of(clock), ..FeedPage::default() };
        let mut room = Room::default();
        for stretch in target.minus(&position.seen).stretches() {
            page.stopped_at = self.visit_entries(&hidden_key, stretch, &mut room, &mut |dot, key| {
                let Some(entry) = wanted(key).then(|| self.entry(&hidden_key, key)).transpose()? else {
                    return Ok(true);
                };
                let Some(written) = entry.get(&dot) else { return Ok(true) };
                let kind = self.kind_here(key)?;
                if kind.is_some() || position.has_listed || written.at.millis() >= listed_ms {
                    page.changes.push(FeedChange { key: key.into(), kind, dot });
                }
                Ok(page.changes.len() < count)
            })?;
            if page.stopped_at.is_some() {
                break;
            }
        }
        Ok(Ok(page))
    }

    /// Adds a key to the feeds of its prefixes, as if it had changed.
    pub fn add_to_feeds(&mut self, stored_name: &[u8]) {
        self.partitions.current_mut().feeds.iter_mut().for_each(|feeds| feeds.note(PlaceRef::Key(stored_name)));
    }

    /// Keeps the call's last writes, if they were to this key, out of the feeds.
    pub fn leave_out_of_feeds(&mut self, key: &[u8]) {
        let stored = self.namespace.map_or(key.into(), |namespace| namespace.stored(key));
        self.partitions.current_mut().feeds.iter_mut().for_each(|feeds| feeds.forget_last(&stored));
    }

    /// Removes the entries of keys that were deleted before `before_ms`, once every replica has them. `checked` has the dots
    /// that earlier calls have looked at. Returns whether another call has more to do.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn trim_feed(&mut self, prefix: &[u8], before_ms: u64, checked: &mut Context) -> Result<bool, Failure> {
        self.remove_deletions(prefix, before_ms, checked, Self::is_settled)
    }

    /// As [`Self::trim_feed`], without waiting for the other replicas. A reader that has missed an entry gets [`FeedGap::Trimmed`].
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn shrink_feed(&mut self, prefix: &[u8], before_ms: u64, checked: &mut Context) -> Result<bool, Failure> {
        self.remove_deletions(prefix, before_ms, checked, |_, _| true)
    }

    /// Returns whether a feed has an entry for a key, which may have been deleted.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn has_feed_entry(&self, prefix: &[u8], stored_name: &[u8]) -> Result<bool, StoreError> {
        Ok(!self.entry(&feed::key_of(prefix), stored_name)?.is_empty())
    }

    /// Visits the time and the size of each entry of a deleted key. `counted` has the dots that earlier calls have looked at.
    /// Returns whether another call has more to do.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn count_feed_deletions(
        &self,
        prefix: &[u8],
        counted: &mut Context,
        visit: &mut dyn FnMut(u64, u64),
    ) -> Result<bool, StoreError> {
        let hidden_key = feed::key_of(prefix);
        let mut room = Room::default();
        for (first, last) in self.clock().minus(counted).stretches() {
            let stopped_at = self.visit_entries(&hidden_key, (first, last), &mut room, &mut |dot, key| {
                if self.kind_here(key)?.is_none()
                    && let Some(entry) = self.entry(&hidden_key, key)?.get(&dot)
                {
                    visit(entry.at.millis(), ENTRY_BYTES + 2 * key.len() as u64);
                }
                Ok(true)
            })?;
            counted.insert_stretch(&first, &stopped_at.unwrap_or(last));
            if room.is_spent() {
                break;
            }
        }
        Ok(room.is_spent())
    }

    /// Returns the values that [`Self::put_feed_value`] has stored under a name. Concurrent writes leave several.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn feed_values(&self, name: &[u8]) -> Result<Vec<Vec<u8>>, StoreError> {
        let mut values = Vec::new();
        for (_, entry) in self.entry(&feed::key_of(name), VALUE_NOTE)?.iter() {
            if let crdt::Content::Value { bytes, .. } = &entry.content {
                values.push(bytes.to_vec());
            }
        }
        Ok(values)
    }

    /// Stores a value that no client sees, for the readers of feeds. Its name must be the prefix of no feed, and
    /// [`Self::remove_ended_feed`] treats it as one.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn put_feed_value(&mut self, name: &[u8], value: &[u8]) -> Result<(), Failure> {
        self.write_hidden(name, &Write::Put(CellKind::Note, vec![(VALUE_NOTE.into(), value.into())]))
    }

    /// Writes [notes](CellKind::Note) to a key that no client sees and that is never evicted. Its name is as in [`Self::put_feed_value`].
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn write_hidden(&mut self, name: &[u8], write: &Write) -> Result<(), Failure> {
        let mut own = self.begin_write()?;
        self.partitions.current_mut().write_any_key(self.txn, &feed::key_of(name), write, &mut own)?;
        self.end_write(own)
    }

    /// Reads what [`Self::write_hidden`] has written.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn read_hidden(&self, name: &[u8], read: &Read) -> Result<Found, StoreError> {
        self.partitions.current().read_metered(self.txn, &feed::key_of(name), read, &self.memory_meter, self.now_ms())
    }

    fn remove_deletions(
        &mut self,
        prefix: &[u8],
        before_ms: u64,
        checked: &mut Context,
        may_go: fn(&Self, &Dot) -> bool,
    ) -> Result<bool, Failure> {
        let hidden_key = feed::key_of(prefix);
        let mut room = Room::default();
        let mut names = Vec::new();
        let mut floor = Context::new();
        for (first, last) in self.clock().minus(checked).stretches() {
            let mut recent = None;
            let stopped_at = self.visit_entries(&hidden_key, (first, last), &mut room, &mut |dot, key| {
                let entry = self.entry(&hidden_key, key)?;
                let is_old =
                    |dot: &Dot| entry.get(dot).is_none_or(|it| it.at.millis() < before_ms && may_go(self, dot));
                if !is_old(&dot) {
                    recent = Some(dot);
                } else if entry.dots().all(is_old) && self.kind_here(key)?.is_none() {
                    floor.extend(entry.dots().copied());
                    names.push(ByteString::from(key));
                }
                Ok(recent.is_none())
            })?;
            let before = |dot: Dot| Dot { counter: dot.counter - 1, ..dot };
            checked.insert_stretch(&first, &recent.map(before).or(stopped_at).unwrap_or(last));
            if room.is_spent() {
                break;
            }
        }
        if !names.is_empty() {
            floor.union(&self.floor(&hidden_key)?);
            // A reader passes the entries of one actor in order, so the last stands for all.
            let last_dots: BTreeMap<Actor, Dot> = floor.stretches().map(|(_, last)| (last.actor, last)).collect();
            let mut own = self.begin_write()?;
            let partition = self.partitions.current_mut();
            partition.put_floor(self.txn, &hidden_key, &last_dots.into_values().collect(), &mut own)?;
            partition.write_any_key(self.txn, &hidden_key, &Write::Remove(CellKind::Note, names), &mut own)?;
            self.end_write(own)?;
        }
        Ok(room.is_spent())
    }

    /// Removes some entries of a feed that has ended, which is any whose prefix is not `kept`. Returns whether there were any.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn remove_ended_feed(&mut self, kept: &dyn Fn(&[u8]) -> bool) -> Result<bool, Failure> {
        let stored = self.partitions.current().stored_feeds(self.txn)?;
        for hidden_key in stored.iter().filter(|key| !feed::prefix_in(key).is_some_and(kept)) {
            let (mut room, mut names) = (Room::default(), Vec::new());
            self.partitions.current().walk(self.txn, hidden_key, CellKind::Note, Start::First, &mut |name, _| {
                names.push(ByteString::from(name));
                room.spend(name)
            })?;
            if !names.is_empty() {
                let mut own = self.begin_write()?;
                let removal = Write::Remove(CellKind::Note, names);
                self.partitions.current_mut().write_any_key(self.txn, hidden_key, &removal, &mut own)?;
                return self.end_write(own).map(|()| true);
            }
        }
        Ok(false)
    }

    /// Returns the type that a key has in this partition, wherever it belongs.
    fn kind_here(&self, key: &[u8]) -> Result<Option<CellKind>, StoreError> {
        let meter = MemoryMeter::new(usize::MAX);
        Ok(self.partitions.current().read_metered(self.txn, key, &Read::Summary, &meter, self.now_ms())?.kind)
    }

    fn entry(&self, hidden_key: &[u8], key: &[u8]) -> Result<Cell, StoreError> {
        let partition = self.partitions.current();
        let path = record::cell(partition.id, hidden_key, &CellId { kind: CellKind::Note, name: key.to_vec() });
        let cell = self.txn.read(&path, |it| it.map(|it| crate::pack::key::unpack_cell(it, &partition.actors)))?;
        Ok(cell.transpose()?.unwrap_or_default().live)
    }

    fn floor(&self, hidden_key: &[u8]) -> Result<Context, StoreError> {
        let mut floor = Context::new();
        for (_, entry) in self.entry(hidden_key, hidden_key)?.iter() {
            if let crdt::Content::Value { bytes, .. } = &entry.content {
                floor.union(&record::decode(bytes)?);
            }
        }
        Ok(floor)
    }

    /// Visits the entries with dots in an interval, while `visit` returns true and there is room. Returns the last dot
    /// that it has looked at, unless it has reached the end.
    fn visit_entries(
        &self,
        hidden_key: &[u8],
        (first, last): (Dot, Dot),
        room: &mut Room,
        visit: &mut VisitEntry<'_>,
    ) -> Result<Option<Dot>, StoreError> {
        let prefix = record::feed_entries(self.partition(), hidden_key);
        let mut step = |path: &[u8], record: &[u8]| -> Result<ControlFlow<Option<Dot>>, StoreError> {
            let dot = DotTable::dot_in(path)?;
            let found;
            let key = match record::check_version(record) {
                Ok(key) => key,
                Err(_) => {
                    found = self.search_entry(hidden_key, &dot)?;
                    &found
                }
            };
            let goes_on = (key == hidden_key || visit(dot, key)?) && room.spend(key).is_continue();
            Ok(if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(Some(dot)) })
        };
        let mut end = Ok(None);
        // The scan has an end, or each interval would search all the deleted entries that follow it.
        let from = [&prefix[..], &record::dot_bytes(&first)].concat();
        let after_last = [&prefix[..], &record::dot_bytes(&last), &[0]].concat();
        self.txn.scan_between(&prefix, &from[..]..&after_last[..], &mut |path, record| {
            end = match step(path, record) {
                Ok(ControlFlow::Continue(())) => return ControlFlow::Continue(()),
                Ok(ControlFlow::Break(dot)) => Ok(dot),
                Err(error) => Err(error),
            };
            ControlFlow::Break(())
        })?;
        end
    }

    /// Returns the name of the entry with a dot whose index record is damaged, or else that of the floor. O(entries).
    fn search_entry(&self, hidden_key: &[u8], dot: &Dot) -> Result<Vec<u8>, StoreError> {
        let mut found = hidden_key.to_vec();
        self.partitions.current().walk(self.txn, hidden_key, CellKind::Note, Start::First, &mut |name, cell| {
            if cell.live.get(dot).is_none() {
                return ControlFlow::Continue(());
            }
            found = name.to_vec();
            ControlFlow::Break(())
        })?;
        Ok(found)
    }
}

/// The entries that a call has looked at, and the length of their names.
#[derive(Default)]
struct Room(usize, usize);

impl Room {
    fn spend(&mut self, name: &[u8]) -> ControlFlow<()> {
        *self = Self(self.0 + 1, self.1 + name.len());
        if self.is_spent() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn is_spent(&self) -> bool {
        self.0 >= MAX_ENTRIES || self.1 >= MAX_NAME_BYTES
    }
}
