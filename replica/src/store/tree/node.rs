//! One node of a [tree](super): sorted slots over one [buffer](super::buffer) of records.
//!
//! A slot has the four bytes of its path that follow the node's common prefix, so most comparisons are of integers.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crate::record::common_len;
use crate::store::tree::buffer::{
    Buffer, Comparer, Diffing, HEADER_BYTES, MAX_INLINE_BYTES, Packer, Path, PathBuf, Stem, size_class,
};
use crate::store::tree::value::Value;
use crate::wal::splice::Splice;

/// A node splits above either limit. Unit tests use small nodes, so that few records make a deep tree.
const MAX_SLOTS: usize = if cfg!(test) { 8 } else { 127 };
const MAX_BYTES: usize = 16 * 1024;
/// After this many adjacent inserts a leaf expects more: it is packed less often, and splits where they go.
const MIN_RUN: u8 = 4;
/// All paths of a tree start with the same table and partition.
pub(in crate::store) const SHARED_BYTES: usize = 3;

/// The state of a slot, as a set of the bits below.
pub(in crate::store) type Flags = u8;
/// The record has changed since the last checkpoint began.
pub(in crate::store) const DIRTY: Flags = 1;
/// The record is in the checkpoint [`Node::written_in`].
pub(in crate::store) const WRITTEN: Flags = 1 << 1;
/// The store does not have the record, so its removal needs no tombstone.
pub(in crate::store) const CREATED: Flags = 1 << 2;
/// A marker: there is no record at this path.
pub(in crate::store) const ABSENT: Flags = 1 << 3;
/// A marker that only ends a complete range: the store may have a record at this path.
pub(in crate::store) const UNKNOWN: Flags = 1 << 4;
/// There is no record between this slot and the next one, or the end of the leaf's range.
const COMPLETE_AFTER: Flags = 1 << 5;
/// The record is in [`Node::large`].
const LARGE: Flags = 1 << 6;
/// It is [`DIRTY`] although the log lacks it.
pub(in crate::store) const UNLOGGED: Flags = 1 << 7;
const STATE: Flags = UNLOGGED | DIRTY | WRITTEN | CREATED | ABSENT | UNKNOWN;

#[derive(Debug)]
struct Slot {
    /// The four bytes of the path after the common prefix, padded with zeros.
    head: u32,
    /// The offset in [`Node::buffer`], or the index in [`Node::large`].
    at: u16,
    flags: Flags,
    /// Whether it was read or written since eviction last passed it.
    is_used: AtomicBool,
}

impl Clone for Slot {
    fn clone(&self) -> Self {
        Self { is_used: self.is_used.load(Relaxed).into(), ..*self }
    }
}

/// The length of a path, and the path followed by its value.
type LargeRecord = (usize, Arc<Vec<u8>>);

/// A leaf with records, or a branch whose slot `n` has the least path of child `n + 1`.
#[derive(Clone, Debug, Default)]
pub(in crate::store) struct Node {
    slots: Vec<Slot>,
    buffer: Buffer,
    pub(super) children: Vec<Arc<Node>>,
    /// The length of a prefix that all paths have in common.
    prefix_len: u32,
    /// The bytes of `buffer` that no slot refers to.
    garbage_bytes: u16,
    /// The size of the records in `buffer` with their whole paths and values. No packing of them takes more.
    inline_bytes: u16,
    /// The number of the last checkpoint that took records of this leaf.
    pub(in crate::store) written_in: u32,
    /// The index of the last insert, and the number of inserts in a row that went beside the one before.
    last_insert: u8,
    run: u8,
    /// Whether the last insert went before the one before.
    is_descending: bool,
    /// There is no record between the start of the leaf's range and its first slot.
    starts_complete: bool,
    /// Whether a record in or below this node may be [`DIRTY`].
    pub(super) has_dirty: bool,
    large: Vec<Option<LargeRecord>>,
    large_bytes: usize,
}

fn slot_capacity(len: usize) -> usize {
    size_class(len * size_of::<Slot>()) / size_of::<Slot>()
}

impl Node {
    /// Creates a leaf without records. If it `is_complete`, the store has none in its range either.
    pub(super) fn empty(is_complete: bool) -> Self {
        Self { starts_complete: is_complete, ..Self::default() }
    }

    pub(in crate::store) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn is_leaf(&self) -> bool {
        self.children.is_empty()
    }

    /// Returns the memory of the node, without that of its children.
    #[inline]
    pub(in crate::store) fn bytes(&self) -> usize {
        let lists = (self.slots.capacity() + self.children.capacity()) * size_of::<Slot>();
        size_of::<Self>() + lists + self.buffer.0.capacity() + self.large_bytes
    }

    fn inline_bytes(&self) -> usize {
        self.inline_bytes.into()
    }

    fn used_bytes(&self) -> usize {
        self.buffer.0.len() - usize::from(self.garbage_bytes)
    }

    /// Returns whether most of its buffer is unused.
    pub(in crate::store) fn has_much_spare_room(&self) -> bool {
        self.buffer.0.capacity() > 2 * self.used_bytes()
    }

    #[inline]
    pub(super) fn is_overfull(&self) -> bool {
        self.len() > MAX_SLOTS || self.inline_bytes() > MAX_BYTES
    }

    /// Returns whether it is a leaf that should be merged with a neighbour.
    #[inline]
    pub(super) fn is_underfull(&self) -> bool {
        self.len() <= MAX_SLOTS / 4 && self.inline_bytes() <= MAX_BYTES / 4 && self.is_leaf()
    }

    /// Returns whether both are leaves, and one would have room for the records of both and some more.
    pub(super) fn can_merge(&self, next: &Self) -> bool {
        let has_slots = self.len() + next.len() <= MAX_SLOTS * 3 / 4;
        has_slots && self.inline_bytes() + next.inline_bytes() <= MAX_BYTES * 3 / 4 && self.is_leaf() && next.is_leaf()
    }

    /// Returns the path and the value of a slot that is [`LARGE`].
    #[inline]
    fn large_record(&self, slot: &Slot) -> (&[u8], &[u8]) {
        let (path_len, bytes) = self.large[usize::from(slot.at)].as_ref().expect("a slot has its record");
        bytes.split_at(*path_len)
    }

    #[inline(always)]
    fn path_of(&self, slot: &Slot) -> Path<'_> {
        if slot.flags & LARGE == 0 { self.buffer.path(slot.at.into()) } else { Path::whole(self.large_record(slot).0) }
    }

    #[inline(always)]
    pub(in crate::store) fn path(&self, index: usize) -> Path<'_> {
        self.path_of(&self.slots[index])
    }

    #[inline(always)]
    pub(in crate::store) fn value(&self, index: usize) -> Value<'_> {
        let slot = &self.slots[index];
        if slot.flags & LARGE == 0 {
            self.buffer.value(slot.at.into())
        } else {
            Value::whole(self.large_record(slot).1)
        }
    }

    /// Changes a large record in place, unless a snapshot shares it. Returns the splices that undo that, in their order.
    pub(in crate::store) fn splice(&mut self, index: usize, splices: &[Splice]) -> Vec<Splice> {
        let slot = &self.slots[index];
        assert!(slot.flags & LARGE != 0, "only a large record is spliced");
        let (path_len, bytes) = self.large[usize::from(slot.at)].as_mut().expect("a slot has its record");
        let bytes = Arc::make_mut(bytes);
        self.large_bytes -= bytes.len();
        let mut undo: Vec<_> = splices
            .iter()
            .map(|splice| splice.apply(bytes, *path_len).expect("a splice is within its record"))
            .collect();
        self.large_bytes += bytes.len();
        undo.reverse();
        undo
    }

    /// Returns the path and value of a slot if they have an allocation of their own.
    pub(in crate::store) fn shared_record(&self, index: usize) -> Option<Arc<Vec<u8>>> {
        let slot = Some(&self.slots[index]).filter(|slot| slot.flags & LARGE != 0)?;
        self.large[usize::from(slot.at)].as_ref().map(|(_, bytes)| Arc::clone(bytes))
    }

    #[inline]
    pub(in crate::store) fn flags(&self, index: usize) -> Flags {
        self.slots[index].flags & STATE
    }

    #[inline]
    pub(in crate::store) fn set_flags(&mut self, index: usize, flags: Flags) {
        let slot = &mut self.slots[index];
        slot.flags = slot.flags & !STATE | flags;
        self.has_dirty |= flags & DIRTY != 0;
    }

    #[inline]
    pub(in crate::store) fn mark_used(&self, index: usize) {
        self.slots[index].is_used.store(true, Relaxed);
    }

    /// Returns whether a slot was used since the last call.
    pub(in crate::store) fn take_used(&self, index: usize) -> bool {
        let is_used = self.slots[index].is_used.load(Relaxed);
        self.slots[index].is_used.store(false, Relaxed);
        is_used
    }

    /// Returns whether the gap before a slot, or with `len` the last gap, is known to have no record.
    #[inline]
    pub(in crate::store) fn is_complete_before(&self, index: usize) -> bool {
        index.checked_sub(1).map_or(self.starts_complete, |before| self.slots[before].flags & COMPLETE_AFTER != 0)
    }

    #[inline]
    pub(in crate::store) fn set_complete_before(&mut self, index: usize, is_complete: bool) {
        match index.checked_sub(1).map(|before| &mut self.slots[before].flags) {
            Some(flags) => *flags = *flags & !COMPLETE_AFTER | if is_complete { COMPLETE_AFTER } else { 0 },
            None => self.starts_complete = is_complete,
        }
    }

    /// Compares the common prefix of a node that has slots with the start of a path.
    #[inline]
    fn compare_prefix(&self, path: &[u8]) -> Ordering {
        let len = self.prefix_len as usize;
        self.path(0).prefix(len).compare(&path[..len.min(path.len())])
    }

    /// Returns the slot with this path, or the index at which it would be inserted.
    #[inline]
    pub(in crate::store) fn search(&self, path: &[u8]) -> Result<usize, usize> {
        let prefix_len = self.prefix_len as usize;
        if prefix_len > SHARED_BYTES {
            match self.compare_prefix(path) {
                Ordering::Greater => return Err(0),
                Ordering::Less => return Err(self.len()),
                Ordering::Equal => {}
            }
        }
        let head = Path::whole(path).head_at(prefix_len);
        let first = self.slots.partition_point(|slot| slot.head < head);
        let Some(candidate) = self.slots.get(first).filter(|slot| slot.head == head) else { return Err(first) };
        if self.slots.get(first + 1).is_some_and(|next| next.head == head) {
            return self.search_among_equal_heads(first, path);
        }
        match self.path_of(candidate).compare(path) {
            Ordering::Equal => Ok(first),
            order => Err(first + usize::from(order.is_lt())),
        }
    }

    /// Returns the likely slot or child of a path, judged by the heads alone.
    #[inline]
    pub(super) fn estimate_place(&self, path: &[u8]) -> usize {
        let head = Path::whole(path).head_at((self.prefix_len as usize).min(path.len()));
        self.slots.partition_point(|slot| slot.head < head)
    }

    /// Reads the first two cache lines of a slot's record, and the common prefix.
    #[inline]
    pub(super) fn touch_record(&self, index: usize) {
        let (Some(first), Some(slot)) = (self.slots.first(), self.slots.get(index)) else { return };
        let at = usize::from(slot.at);
        std::hint::black_box([first.at.into(), at, at + 64].map(|at| self.buffer.0.get(at).copied()));
    }

    /// Searches the slots that have the head of the one at `low`. They are usually the cells of one key.
    fn search_among_equal_heads(&self, mut low: usize, path: &[u8]) -> Result<usize, usize> {
        let head = self.slots[low].head;
        let mut high = low + self.slots[low..].partition_point(|slot| slot.head == head);
        let mut comparer = Comparer::new(path);
        // The last comes first, since many paths are appended.
        let mut probe = high - 1;
        while low < high {
            match comparer.order_of(self.path(probe)) {
                Ordering::Equal => return Ok(probe),
                Ordering::Less => low = probe + 1,
                Ordering::Greater => high = probe,
            }
            probe = low.midpoint(high);
        }
        Err(low)
    }

    /// Returns the number of slots before a path.
    #[inline]
    pub(super) fn count_before(&self, path: &[u8]) -> usize {
        self.search(path).unwrap_or_else(|index| index)
    }

    /// Returns the index of the child whose range has this path.
    #[inline]
    pub(super) fn child_of(&self, path: &[u8]) -> usize {
        self.search(path).map_or_else(|index| index, |index| index + 1)
    }

    /// Returns the stem that a path shares with one of two slots, which need not exist.
    #[inline]
    fn stem_beside(&self, neighbours: [usize; 2], path: &[u8]) -> Stem {
        let head = Path::whole(path).head_at(self.prefix_len as usize);
        for slot in neighbours.into_iter().filter_map(|index| self.slots.get(index)) {
            // The heads tell most paths of other keys, without a look at the buffer.
            let may_share = slot.head == head || self.prefix_len as usize > SHARED_BYTES + 1;
            if may_share
                && slot.flags & LARGE == 0
                && let Some(stem) = self.buffer.stem_beside(slot.at.into(), path)
            {
                return stem;
            }
        }
        Stem::default()
    }

    /// Stores a record, and returns its position and [`LARGE`] if it is.
    #[inline]
    fn store(&mut self, neighbours: [usize; 2], path: &[u8], value: &[u8], diffing: Diffing) -> (u16, Flags) {
        if !Buffer::can_hold(path, value) {
            return (self.store_large((path.len(), [path, value].concat().into())), LARGE);
        }
        let bytes = HEADER_BYTES + path.len() + value.len();
        if self.buffer.0.capacity() - self.buffer.0.len() < bytes {
            self.make_room(bytes);
        }
        self.inline_bytes += bytes as u16;
        (self.buffer.push(self.stem_beside(neighbours, path), path, value, diffing), 0)
    }

    fn store_large(&mut self, record: LargeRecord) -> u16 {
        self.large_bytes += record.1.len();
        let at = self.large.iter().position(Option::is_none).unwrap_or(self.large.len());
        self.large.resize(self.large.len().max(at + 1), None);
        self.large[at] = Some(record);
        at as u16
    }

    /// Moves the records to a new buffer with little garbage, which has room for `bytes` and a little more.
    #[cold]
    fn make_room(&mut self, bytes: usize) {
        // A few removed records are not worth packing the others.
        if usize::from(self.garbage_bytes) <= self.used_bytes() / 16 {
            return self.buffer.resize(bytes);
        }
        let mut packer = Packer::new(self.inline_bytes());
        for slot in self.slots.iter_mut().filter(|slot| slot.flags & LARGE == 0) {
            slot.at = packer.copy(&self.buffer, slot.at.into());
        }
        self.buffer = packer.buffer;
        self.garbage_bytes = 0;
        // A leaf at the end of a queue gets more room, so that it is packed less often.
        let divisor = if self.run >= MIN_RUN { 2 } else { 6 };
        self.buffer.resize(bytes + self.used_bytes() / divisor);
    }

    /// Returns a slot's share of `inline_bytes`.
    #[inline]
    fn inline_bytes_of(&self, index: usize) -> u16 {
        (HEADER_BYTES + self.path(index).len() + self.value(index).len()) as u16
    }

    /// Frees the record of a slot, which must then be removed or get another.
    #[inline]
    fn free(&mut self, index: usize) {
        if self.slots[index].flags & LARGE != 0 {
            let freed = self.large[usize::from(self.slots[index].at)].take();
            self.large_bytes -= freed.map_or(0, |(_, bytes)| bytes.len());
            return;
        }
        self.inline_bytes -= self.inline_bytes_of(index);
        let start = usize::from(self.slots[index].at);
        let end = self.buffer.value_range(start).end;
        // The last record is the stem of no other.
        if end == self.buffer.0.len() {
            self.buffer.0.truncate(start);
        } else {
            self.garbage_bytes += (end - start) as u16;
        }
    }

    /// Inserts a slot. The gaps on both its sides are as complete as the one that it divides.
    #[inline]
    pub(in crate::store) fn insert(&mut self, index: usize, path: &[u8], value: &[u8], flags: Flags) {
        if self.slots.is_empty() {
            self.prefix_len = path.len() as u32;
        } else if (index == 0 || index == self.len()) && self.compare_prefix(path).is_ne() {
            self.set_prefix_len(common_len(path, &self.path(0).to_buf()));
        }
        let step = index.wrapping_sub(std::mem::replace(&mut self.last_insert, index as u8).into());
        (self.run, self.is_descending) = (if step <= 1 { self.run.saturating_add(1) } else { 0 }, step == 0);
        let (at, large) = self.store([index.wrapping_sub(1), index], path, value, Diffing::Allowed);
        let complete = if self.is_complete_before(index) { COMPLETE_AFTER } else { 0 };
        if self.slots.len() == self.slots.capacity() {
            self.slots.reserve_exact(slot_capacity(self.len() + 1) - self.len());
        }
        let head = Path::whole(path).head_at(self.prefix_len as usize);
        self.slots.insert(index, Slot { head, at, flags: flags | large | complete, is_used: false.into() });
        self.has_dirty |= flags & DIRTY != 0;
    }

    fn set_prefix_len(&mut self, prefix_len: usize) {
        self.prefix_len = prefix_len as u32;
        for index in 0..self.len() {
            self.slots[index].head = self.path(index).head_at(prefix_len);
        }
    }

    /// Replaces the value of the slot with this path, in place if possible.
    #[inline]
    pub(in crate::store) fn set(&mut self, index: usize, path: &[u8], value: &[u8], flags: Flags) {
        self.set_flags(index, flags);
        let Slot { at, flags, .. } = self.slots[index];
        if flags & LARGE == 0 && self.buffer.overwrite(at.into(), value) {
            return;
        }
        if flags & LARGE != 0 && !Buffer::can_hold(path, value) {
            let (_, bytes) = self.large[usize::from(at)].as_mut().expect("a slot has its record");
            self.large_bytes = self.large_bytes + path.len() + value.len() - bytes.len();
            *bytes = [path, value].concat().into();
            return;
        }
        self.free(index);
        // A compaction skips large records.
        self.slots[index].flags |= LARGE;
        let (at, large) = self.store([index.wrapping_sub(1), index + 1], path, value, Diffing::Off);
        let slot = &mut self.slots[index];
        slot.at = at;
        slot.flags = slot.flags & !LARGE | large;
    }

    /// Removes a slot. The gap that it leaves is complete if those on both its sides were.
    #[inline]
    pub(in crate::store) fn remove(&mut self, index: usize) {
        let is_complete = self.is_complete_before(index) && self.is_complete_before(index + 1);
        self.free(index);
        self.slots.remove(index);
        self.set_complete_before(index, is_complete);
        if self.slots.is_empty() {
            self.prefix_len = 0;
        } else if self.garbage_bytes as usize > self.used_bytes().max(MAX_INLINE_BYTES)
            && index > 0
            && index < self.len()
        {
            // A leaf that is emptied from an end is soon gone.
            self.make_room(0);
        }
    }

    /// Builds a node of the slots of other nodes, without spare room.
    fn of_slots<'n>(slots: impl Iterator<Item = (&'n Self, usize)> + Clone) -> Self {
        let mut built = Self { slots: Vec::with_capacity(slot_capacity(slots.clone().count())), ..Self::default() };
        let mut packer = Packer::new(slots.clone().next().map_or(0, |(node, _)| node.used_bytes()));
        for (node, index) in slots {
            let mut slot = node.slots[index].clone();
            if slot.flags & LARGE == 0 {
                slot.at = packer.copy(&node.buffer, slot.at.into());
            } else if let Some(record) = &node.large[usize::from(slot.at)] {
                slot.at = built.store_large(record.clone());
            }
            built.has_dirty |= slot.flags & DIRTY != 0;
            built.written_in = built.written_in.max(node.written_in);
            built.slots.push(slot);
        }
        built.inline_bytes = packer.whole_bytes as u16;
        built.buffer = packer.buffer;
        built.buffer.resize(0);
        if let Some(last) = built.len().checked_sub(1) {
            built.set_prefix_len(common_len(&built.path(0).to_buf(), &built.path(last).to_buf()));
        }
        built
    }

    /// Returns a leaf with the slots that are `kept`, in ascending order. The gap that others leave is incomplete.
    pub(in crate::store) fn with_only(&self, kept: &[usize]) -> Self {
        let mut leaf = Self::of_slots(kept.iter().map(|index| (self, *index)));
        let mut expected = 0;
        for (gap, next) in kept.iter().copied().chain([self.len()]).enumerate() {
            leaf.set_complete_before(gap, next == expected && self.is_complete_before(next));
            expected = next + 1;
        }
        leaf
    }

    /// Returns a leaf with the slots of this one and the next.
    pub(super) fn merged(&self, next: &Self) -> Self {
        let slots = |node| (0..Self::len(node)).map(move |index| (node, index));
        let mut leaf = Self { starts_complete: self.starts_complete, ..Self::of_slots(slots(self).chain(slots(next))) };
        leaf.set_complete_before(self.len(), self.is_complete_before(self.len()) && next.starts_complete);
        leaf
    }

    /// Moves the last slot of a leaf into a new one. The others stay as they are.
    fn split_off_last(&mut self) -> Self {
        let last = self.len() - 1;
        let starts_complete = self.is_complete_before(last);
        let mut upper = Self { starts_complete, run: self.run, ..Self::of_slots(std::iter::once((&*self, last))) };
        self.free(last);
        self.slots.pop();
        // A run that has filled several leaves will likely fill the next one too.
        if self.run == u8::MAX {
            upper.buffer.resize(self.used_bytes());
            upper.slots.reserve_exact(slot_capacity(last) - 1);
        }
        self.run = 0;
        self.buffer.resize(0);
        upper
    }

    /// Moves the upper half into a new node, and returns that with its least path. A run of inserts leaves a full leaf
    /// behind.
    pub(super) fn split(&mut self) -> (PathBuf, Self) {
        let middle = match self.run >= MIN_RUN && self.is_leaf() {
            true => (usize::from(self.last_insert) + usize::from(self.is_descending)).clamp(1, self.len() - 1),
            false => self.len() / 2,
        };
        let mut least = self.path(middle).to_buf();
        if self.is_leaf() {
            least.truncate(common_len(&self.path(middle - 1).to_buf(), &least) + 1);
            if middle + 1 == self.len() {
                return (least, self.split_off_last());
            }
        }
        let slots = |range: Range<usize>| Self::of_slots(range.map(|index| (&*self, index)));
        let lower = Self { starts_complete: self.starts_complete, ..slots(0..middle) };
        if self.is_leaf() {
            let upper = Self { starts_complete: self.is_complete_before(middle), ..slots(middle..self.len()) };
            *self = lower;
            return (least, upper);
        }
        let upper = slots(middle + 1..self.len());
        let upper = Self { children: self.children.split_off(middle + 1), has_dirty: self.has_dirty, ..upper };
        *self = Self { children: std::mem::take(&mut self.children), has_dirty: self.has_dirty, ..lower };
        (least, upper)
    }
}
