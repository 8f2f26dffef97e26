//! Removes the entries whose time is over, keeps the history within its bound, and sends it after keys that have moved.
//!
//! Over the bound, entries go in the order of their *rank*: the age, times the bytes that the key's history has from there on. So a
//! key that is written without pause loses its own past, and not that of others. Unread values go last.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use replica::{
    ByteString, Failure, HistoryEntry, HistoryName, Keys, Namespace, PartitionId, Section, Start, StoreError,
};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::base::resp::Reply;
use crate::cluster::mailbox::ToWorker;
use crate::history::calls::HistoryCall;
use crate::history::state;
use crate::pipeline::Host;

/// The time for which an unread value is kept, unless its bucket keeps all writes for longer.
const UNREAD_RETENTION_S: u64 = 7 * 86_400;
/// A page ends with the entry at which it reaches either.
const PAGE_NOTES: usize = 2_000;
const PAGE_BYTES: u64 = 1 << 20;
/// What a stored note takes beside its name and value.
const NOTE_BYTES: u64 = 40;
/// The name of the note with the time of the latest write whose entry was dropped early. It sorts after all entries.
const DROPPED: &[u8] = &[u8::MAX];
const PARTITIONS_AT_ONCE: usize = 8;

/// A rank in steps of a quarter of a bit. The highest goes first.
type Rank = u16;
const LOWEST_RANK_OF_WRITES: Rank = 1_024;
const NO_CUTOFF: Rank = Rank::MAX;

/// The start of a page.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Position {
    from: ByteString,
    /// The bytes of the same key before that note.
    key_bytes: u64,
    /// The time from which ages count, and the lowest rank that is dropped.
    now_ms: u64,
    cutoff: Rank,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Swept {
    next: Option<Position>,
    /// The bytes that stay, by their rank.
    sizes: BTreeMap<Rank, u64>,
    removed_bytes: u64,
    /// The number of entries that were dropped early.
    dropped: u64,
    /// The notes of keys that have moved to another partition.
    strays: Vec<(ByteString, ByteString)>,
}

fn rank_of(name: &HistoryName<'_>, key_bytes: u64, now_ms: u64) -> Rank {
    let age_ms = now_ms.saturating_sub(name.at.millis()) + 1;
    let rank = (4.0 * (age_ms as f64 * key_bytes as f64).log2()) as Rank;
    if name.section == Section::Writes { LOWEST_RANK_OF_WRITES + rank } else { rank }
}

fn has_ended(name: &HistoryName<'_>, value: &[u8], retentions: &[(Vec<u8>, u64)], now_ms: u64) -> bool {
    let key = Namespace::split(name.key).1;
    let own = retentions.iter().filter(|(prefix, _)| name.is_of_flush() || key.starts_with(prefix));
    let retention_s = own.map(|(_, seconds)| *seconds).max().unwrap_or(0);
    let (since, retention_s) = match name.section {
        Section::Writes => (name.at, retention_s),
        // Its name has the time at which the value was written, and not displaced.
        Section::Unread => {
            (HistoryEntry::decode(value).map_or(name.at, |entry| entry.at), retention_s.max(UNREAD_RETENTION_S))
        }
    };
    since.millis() + retention_s * 1_000 < now_ms
}

/// Returns the time of the latest write whose entry the partition has dropped early, or 0.
pub(super) fn dropped_until_ms(keys: &Keys<'_, '_>) -> Result<u64, StoreError> {
    let mut until_ms = 0;
    keys.walk_history(Start::From(DROPPED), &mut |_, values| {
        until_ms = values.iter().filter_map(|value| postcard::from_bytes(value).ok()).max().unwrap_or(0);
        ControlFlow::Break(())
    })?;
    Ok(until_ms)
}

/// Executes [`HistoryCall::Sweep`].
pub(super) fn page(position: Position, keys: &mut Keys<'_, '_>, node: &Host) -> Result<Swept, Failure> {
    let Position { from, mut key_bytes, now_ms, cutoff } = position;
    let retentions = node.buckets.history_retentions();
    let partition = keys.partition();
    let may_send_strays = !node.slots.is_moving();
    let mut swept = Swept::default();
    let mut removed = Vec::new();
    let mut dropped_ms = 0;
    let (mut notes, mut page_bytes) = (0, 0);
    let mut end_of_key = HistoryName::parse(&from.0).map(|name| name.end_of_key()).unwrap_or_default();
    // That of the entry whose parts are being visited.
    let mut entry_rank = None;
    keys.walk_history(Start::From(&from.0), &mut |note, values| {
        let Some(name) = HistoryName::parse(note) else { return ControlFlow::Continue(()) };
        if *note > *end_of_key {
            (end_of_key, key_bytes) = (name.end_of_key(), 0);
        }
        if entry_rank.is_none() && (notes >= PAGE_NOTES || page_bytes >= PAGE_BYTES) {
            swept.next = Some(Position { from: note.into(), key_bytes, now_ms, cutoff });
            return ControlFlow::Break(());
        }
        let bytes = NOTE_BYTES + (note.len() + values[0].len()) as u64;
        (notes, page_bytes, key_bytes) = (notes + 1, page_bytes + bytes, key_bytes + bytes);
        let rank = *entry_rank.get_or_insert_with(|| rank_of(&name, key_bytes, now_ms));
        entry_rank.take_if(|_| name.ends_entry);
        let has_ended = has_ended(&name, &values[0], &retentions, now_ms);
        if !has_ended && rank < cutoff {
            *swept.sizes.entry(rank).or_default() += bytes;
            if may_send_strays && !name.is_of_flush() && node.slots.partition_of_stored(name.key) != partition {
                swept.strays.push((note.into(), values[0][..].into()));
            }
            return ControlFlow::Continue(());
        }
        removed.push(note.into());
        swept.removed_bytes += bytes;
        if !has_ended {
            swept.dropped += u64::from(name.ends_entry);
            dropped_ms = if name.section == Section::Writes { name.at.millis().max(dropped_ms) } else { dropped_ms };
        }
        ControlFlow::Continue(())
    })?;
    let known_ms = dropped_until_ms(keys)?;
    let longest_ms = retentions.iter().map(|(_, seconds)| seconds * 1_000).max().unwrap_or(0);
    if dropped_ms > known_ms {
        keys.put_history_notes(vec![(DROPPED.into(), crate::cluster::slots::protocol::encode(&dropped_ms).into())])?;
    } else if known_ms > 0 && known_ms + longest_ms < now_ms {
        removed.push(DROPPED.into());
    }
    keys.remove_history_notes(removed)?;
    Ok(swept)
}

async fn sweep_partition(partition: PartitionId, now_ms: u64, cutoff: Rank, node: &Host) -> Result<Swept, Reply> {
    let mut sum = Swept::default();
    let mut next = Some(Position { from: ByteString::default(), key_bytes: 0, now_ms, cutoff });
    while let Some(position) = next {
        let page: Swept = HistoryCall::Sweep(position).send(partition, node).await?;
        state(node).dropped_entries.fetch_add(page.dropped, Relaxed);
        page.sizes.into_iter().for_each(|(rank, bytes)| *sum.sizes.entry(rank).or_default() += bytes);
        sum.removed_bytes += page.removed_bytes;
        send_home(page.strays, partition, node).await?;
        next = page.next;
    }
    Ok(sum)
}

/// Stores notes in the partitions of their keys, and then removes them from this one.
async fn send_home(strays: Vec<(ByteString, ByteString)>, partition: PartitionId, node: &Host) -> Result<(), Reply> {
    let mut by_home = BTreeMap::<PartitionId, Vec<_>>::new();
    for note in strays {
        let home = HistoryName::parse(&note.0.0).map_or(partition, |name| node.slots.partition_of_stored(name.key));
        by_home.entry(home).or_default().push(note);
    }
    for (home, notes) in by_home.into_iter().filter(|(home, _)| *home != partition) {
        let names = notes.iter().map(|(name, _)| name.clone()).collect();
        HistoryCall::PutNotes(notes).send::<()>(home, node).await?;
        HistoryCall::RemoveNotes(names).send::<()>(partition, node).await?;
    }
    Ok(())
}

/// Sweeps the partitions of this node. Returns their sum, and whether none has failed.
async fn sweep_all(now_ms: u64, cutoff: Rank, node: &Host) -> (Swept, bool) {
    let sizes = &state(node).sizes;
    let sweep = async |(partition, growth)| {
        let swept = sweep_partition(partition, now_ms, cutoff, node).await.ok()?;
        // The growth will show the removals.
        sizes.note_swept(partition, growth, swept.sizes.values().sum::<u64>() + swept.removed_bytes);
        Some(swept)
    };
    let all: Vec<_> = stream::iter(sizes.growth()).map(sweep).buffer_unordered(PARTITIONS_AT_ONCE).collect().await;
    let mut sum = Swept::default();
    for swept in all.iter().flatten() {
        swept.sizes.iter().for_each(|(rank, bytes)| *sum.sizes.entry(*rank).or_default() += bytes);
        sum.removed_bytes += swept.removed_bytes;
    }
    (sum, all.iter().all(Option::is_some))
}

/// Removes what has ended. `limit_for` gives the limit, from the bytes that remain. Beyond it, it drops down to three quarters
/// of the limit, since a sweep reads all.
///
/// Returns the bytes that it has removed, and whether it has reached every partition.
pub(super) async fn sweep(limit_for: impl Fn(u64) -> u64, node: &Host) -> (u64, bool) {
    let now_ms = node.clock.now_ms();
    let (first, is_complete) = sweep_all(now_ms, NO_CUTOFF, node).await;
    let bytes = first.sizes.values().sum();
    let limit_bytes = limit_for(bytes);
    if bytes <= limit_bytes {
        return (first.removed_bytes, is_complete);
    }
    let mut kept_bytes = 0;
    let is_beyond = |(_, bytes): &(&Rank, &u64)| {
        kept_bytes += *bytes;
        kept_bytes > limit_bytes / 4 * 3
    };
    let cutoff = first.sizes.iter().find(is_beyond).map_or(NO_CUTOFF, |(rank, _)| *rank);
    let (second, is_complete) = sweep_all(now_ms, cutoff, node).await;
    (first.removed_bytes + second.removed_bytes, is_complete)
}

/// Drops history of a node that is over `maxmemory` or `maxdisk`. Returns whether it has.
pub(crate) async fn make_room(node: &Host) -> bool {
    /// A node that evicts without pause looks for history only this often.
    const INTERVAL: Duration = Duration::from_millis(100);
    let (state, rules) = (state(node), &node.buckets.history_rules);
    let is_known_empty = state.found_empty_at.lock().is_some_and(|at| at.elapsed() < INTERVAL);
    if is_known_empty || !rules.is_on() || (state.sizes.total_bytes() == 0 && !rules.keeps_writes()) {
        return false;
    }
    // The history that has filled the node may be in partitions that had none at the last tick.
    for worker in 0..node.workers() {
        let (done, told) = oneshot::channel();
        node.send_to_worker(worker, ToWorker::TellRooms(done));
        // A worker exits only with the process.
        let _ = told.await;
    }
    let needed_bytes = 1 + (node.share_to_evict() * node.memory.stored_bytes() as f64) as u64;
    let has_removed = sweep(|bytes| bytes.saturating_sub(needed_bytes), node).await.0 > 0;
    *state.found_empty_at.lock() = (!has_removed).then(Instant::now);
    has_removed
}
