//! Hot records, which soon change or are removed: each partition's own record, and its log of unstable events.
//!
//! An LSM tree keeps every version of a record for a while, and each costs a memtable search. Three of four edits of a
//! cluster write are to records that change or are removed within seconds, so the tree need not see them. The hot edits
//! of one batch therefore go into the tree as one record, a group, and are also kept in memory:
//!
//! ```text
//! 'G' number:8   -> version:1 crc32(number oldest edits):4 oldest:8 edits     numbers big-endian
//! edit           =  key_len:4 value_len:4 key value              little-endian; a length of 0xffffffff removes the key
//! ```
//! When the groups exceed their size limit, the oldest are removed one by one. Any edit that is still the latest for
//! its key moves into the tree under that key, in the same batch. A record that was put and removed meanwhile never
//! reaches the tree. Opening reads the groups back. Each names the oldest live group, so a removed group is ignored if
//! damage brings it back.
//!
//! Invariant: the latest edit of a key is in a group, or else in the tree under that key.

use std::cmp::Ordering;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use smallvec::SmallVec;

use crate::storage::engine::{EngineError, KeyRange};

/// The total size of groups above which the oldest is removed.
const GROUPS_BYTES: usize = 16 * 1024 * 1024;
const VERSION: u8 = 1;
const HEAD_BYTES: usize = 1 + 4 + 8;
/// The checksum covers what follows it.
const CHECKSUMMED_FROM: usize = 1 + 4;
/// The value length that marks a removal.
const REMOVED: u32 = u32::MAX;

/// The key prefix of groups.
pub(crate) const GROUPS: &[u8] = b"G";

/// Returns whether this is the key of a group.
pub(crate) fn is_group(key: &[u8]) -> bool {
    key.starts_with(GROUPS)
}

/// Returns whether this is the key of a hot record.
pub(crate) fn is_recent(key: &[u8]) -> bool {
    matches!(key.first(), Some(b'L' | b'M')) && key.len() >= SHELF_BYTES
}

/// Returns whether the range can contain a hot record.
fn has_recent((from, upto): KeyRange<'_>) -> bool {
    let begins = match from {
        Included(key) | Excluded(key) => key < b"N".as_slice(),
        Unbounded => true,
    };
    let ends = match upto {
        Included(key) => key >= b"L".as_slice(),
        Excluded(key) => key > b"L".as_slice(),
        Unbounded => true,
    };
    begins && ends
}

/// A record's key, and what it is now; nothing if it was removed.
pub(crate) type Word = (Vec<u8>, Option<Vec<u8>>);

/// A key's prefix: table and partition. It is compared once instead of with every key.
type Shelf = [u8; SHELF_BYTES];
const SHELF_BYTES: usize = 3;
/// The rest of the key. An event's fits inline exactly.
type Name = SmallVec<[u8; 28]>;

/// The state of a key in the tree itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Below {
    /// Absent: the key did not exist when it was put.
    Nothing,
    /// An older version, perhaps.
    Perhaps,
}

/// The location of a key's latest edit.
#[derive(Clone, Copy, Debug)]
struct Last {
    group: u64,
    /// Where its value begins in the group, and how long it is.
    at: u32,
    len: u32,
    below: Below,
}

/// The recent edits of one batch.
#[derive(Debug)]
struct Group {
    number: u64,
    /// As the tree keeps it.
    record: Vec<u8>,
    /// The number of its edits that are still the latest. It is usually 0 by removal time, which saves the lookups.
    last_words: usize,
}

/// Returns the index of a group. Numbers are consecutive, unless damage has removed some.
fn place_of(groups: &VecDeque<Group>, number: u64) -> Option<usize> {
    let usual = usize::try_from(number.checked_sub(groups.front()?.number)?).ok()?;
    match groups.get(usual) {
        Some(group) if group.number == number => Some(usual),
        _ => groups.binary_search_by_key(&number, |group| group.number).ok(),
    }
}

/// The latest edits of hot records.
#[derive(Debug)]
pub(crate) struct HotRecords {
    limit_bytes: usize,
    last: BTreeMap<Shelf, BTreeMap<Name, Last>>,
    /// The groups there are, in the order of their numbers.
    groups: VecDeque<Group>,
    bytes: usize,
    next: u64,
}

impl Default for HotRecords {
    fn default() -> Self {
        Self::within_bytes(GROUPS_BYTES)
    }
}

impl HotRecords {
    fn within_bytes(limit_bytes: usize) -> Self {
        Self { limit_bytes, last: BTreeMap::new(), groups: VecDeque::new(), bytes: 0, next: 0 }
    }

    /// Adds one batch's edits, and returns the group record to write to the tree.
    pub(crate) fn take(&mut self, edits: &[(&[u8], Option<&[u8]>)]) -> (Vec<u8>, &[u8]) {
        let number = self.next;
        let oldest = self.groups.front().map_or(number, |oldest| oldest.number);
        self.note(number, encode(number, oldest, edits), Below::Nothing);
        (group_key(number), self.groups.back().map(|group| group.record.as_slice()).unwrap_or_default())
    }

    /// Loads a stored group. Groups must be loaded in order.
    ///
    /// # Errors
    /// [`EngineError::Damaged`] if it is not what was written.
    pub(crate) fn read(&mut self, key: &[u8], group: &[u8]) -> Result<(), EngineError> {
        let Some(number) = number_of(key).filter(|number| *number >= self.next && is_whole(*number, group)) else {
            return Err(EngineError::Damaged(format!(
                "the group {} of recent records cannot be read",
                key.escape_ascii()
            )));
        };
        // The history is unknown: an event that was logged, forgotten and logged again may be in the tree.
        self.note(number, group.to_vec(), Below::Perhaps);
        Ok(())
    }

    /// Indexes a group. `new` is the tree state to assume for a newly logged event.
    fn note(&mut self, number: u64, record: Vec<u8>, new: Below) {
        let mut last_words = 0;
        for (key, at, len) in edits(&record) {
            let Some((shelf, name)) = key.split_first_chunk() else { continue };
            match self.last.entry(*shelf).or_default().entry(Name::from_slice(name)) {
                Entry::Occupied(mut known) => {
                    let Last { group, below, .. } = *known.get();
                    if let Some(place) = place_of(&self.groups, group) {
                        self.groups[place].last_words -= 1;
                    }
                    if len == REMOVED && below == Below::Nothing {
                        // The tree never had it, so no removal is needed.
                        known.remove();
                        continue;
                    }
                    known.insert(Last { group: number, at, len, below });
                }
                Entry::Vacant(place) => {
                    // An event is logged only while it is in no log; whatever else is here may be in the tree as well.
                    let below = if key.first() == Some(&b'L') && len != REMOVED { new } else { Below::Perhaps };
                    place.insert(Last { group: number, at, len, below });
                }
            }
            last_words += 1;
        }
        self.bytes += record.len();
        self.groups.push_back(Group { number, record, last_words });
        self.next = number + 1;
    }

    /// Returns the tree edits that bring the groups within their limit. Call [`HotRecords::forget`] after writing them.
    pub(crate) fn overdue(&self) -> Overdue {
        let (mut overdue, mut bytes) = (Overdue::default(), self.bytes);
        // The newest stays, however large it is.
        for Group { number, record, last_words } in self.groups.iter().take(self.groups.len().saturating_sub(1)) {
            if bytes <= self.limit_bytes {
                break;
            }
            bytes -= record.len();
            overdue.groups += 1;
            overdue.edits.push((group_key(*number), None));
            let still_last = edits(record).filter_map(|(key, ..)| {
                let last = self.last_on(key).filter(|last| last.group == *number)?;
                Some((key.to_vec(), value(record, last).map(<[u8]>::to_vec)))
            });
            overdue.edits.extend(still_last.take(*last_words));
        }
        overdue
    }

    /// Drops the overdue groups, once their edits are in the tree.
    pub(crate) fn forget(&mut self, overdue: &Overdue) {
        let oldest = self.groups.get(overdue.groups).map_or(self.next, |group| group.number);
        for (key, _) in &overdue.edits {
            let Some((shelf, name)) = key.split_first_chunk::<SHELF_BYTES>() else { continue };
            if let Some(names) = self.last.get_mut(shelf)
                && names.get(name).is_some_and(|last| last.group < oldest)
            {
                names.remove(name);
            }
        }
        for group in self.groups.drain(..overdue.groups) {
            self.bytes -= group.record.len();
        }
    }

    fn last_on(&self, key: &[u8]) -> Option<&Last> {
        let (shelf, name) = key.split_first_chunk()?;
        self.last.get::<Shelf>(shelf)?.get(name)
    }

    fn value(&self, last: &Last) -> Option<&[u8]> {
        value(&self.groups[place_of(&self.groups, last.group)?].record, last)
    }

    /// Returns a key's latest edit, if it is in a group.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<Vec<u8>>> {
        Some(self.value(self.last_on(key)?).map(<[u8]>::to_vec))
    }

    /// Returns the latest edits of the first `most` keys in a range.
    pub(crate) fn within(&self, range: KeyRange<'_>, most: usize) -> Vec<Word> {
        let mut words = Vec::new();
        if !has_recent(range) {
            return words;
        }
        let (from, upto) = range;
        for (shelf, names) in self.last.range(first_shelf(from)..) {
            let Some(from) = within_shelf(from, shelf, Ordering::Greater) else { continue };
            let Some(upto) = within_shelf(upto, shelf, Ordering::Less) else { break };
            for (name, last) in names.range::<[u8], _>((from, upto)) {
                if words.len() == most {
                    return words;
                }
                words.push(([&shelf[..], name].concat(), self.value(last).map(<[u8]>::to_vec)));
            }
        }
        words
    }
}

/// The tree edits that remove the oldest groups.
#[derive(Debug, Default)]
pub(crate) struct Overdue {
    groups: usize,
    /// Edits of the tree.
    pub(crate) edits: Vec<Word>,
}

/// The first shelf that keys from this end of a range on could be on.
fn first_shelf(from: Bound<&[u8]>) -> Shelf {
    let mut shelf = Shelf::default();
    if let Included(key) | Excluded(key) = from {
        shelf.iter_mut().zip(key).for_each(|(byte, of_key)| *byte = *of_key);
    }
    shelf
}

/// The end of a range on one shelf; nothing if the shelf lies beyond it, which is on this side of the range.
fn within_shelf<'k>(end: Bound<&'k [u8]>, shelf: &Shelf, inside: Ordering) -> Option<Bound<&'k [u8]>> {
    let (Included(key) | Excluded(key)) = end else { return Some(Unbounded) };
    match key.strip_prefix(shelf) {
        Some(name) => Some(end.map(|_| name)),
        None => (shelf.as_slice().cmp(key) == inside).then_some(Unbounded),
    }
}

/// Returns the key of the oldest live group, according to the newest one.
pub(crate) fn oldest_of(last: Option<(&[u8], &[u8])>) -> Option<Vec<u8>> {
    let (_, group) = last?;
    let oldest = group.get(CHECKSUMMED_FROM..HEAD_BYTES)?;
    Some([GROUPS, oldest].concat())
}

fn number_of(group: &[u8]) -> Option<u64> {
    group.strip_prefix(GROUPS).and_then(|rest| <[u8; 8]>::try_from(rest).ok()).map(u64::from_be_bytes)
}

/// Returns whether a record is an intact group.
pub(crate) fn is_whole_group(key: &[u8], group: &[u8]) -> bool {
    number_of(key).is_some_and(|number| is_whole(number, group))
}

fn group_key(number: u64) -> Vec<u8> {
    [GROUPS, &number.to_be_bytes()].concat()
}

fn checksum(number: u64, edits: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&number.to_be_bytes());
    hasher.update(edits);
    hasher.finalize().to_le_bytes()
}

fn encode(number: u64, oldest: u64, edits: &[(&[u8], Option<&[u8]>)]) -> Vec<u8> {
    let bytes: usize = edits.iter().map(|(key, value)| 8 + key.len() + value.map_or(0, <[u8]>::len)).sum();
    let mut out = Vec::with_capacity(HEAD_BYTES + bytes);
    out.extend([VERSION, 0, 0, 0, 0]);
    out.extend(oldest.to_be_bytes());
    for (key, value) in edits {
        out.extend_from_slice(&(key.len() as u32).to_le_bytes());
        out.extend_from_slice(&value.map_or(REMOVED, |value| value.len() as u32).to_le_bytes());
        out.extend_from_slice(key);
        out.extend_from_slice(value.unwrap_or_default());
    }
    let sum = checksum(number, &out[CHECKSUMMED_FROM..]);
    out[1..CHECKSUMMED_FROM].copy_from_slice(&sum);
    out
}

fn is_whole(number: u64, group: &[u8]) -> bool {
    let Some((head, rest)) = group.split_at_checked(CHECKSUMMED_FROM).filter(|_| group.len() >= HEAD_BYTES) else {
        return false;
    };
    let reaches = edits(group).last().map_or(HEAD_BYTES, |(_, at, len)| at as usize + value_len(len));
    head[0] == VERSION && head[1..] == checksum(number, rest) && reaches == group.len()
}

fn value_len(len: u32) -> usize {
    if len == REMOVED { 0 } else { len as usize }
}

/// The value that stands there.
fn value<'g>(group: &'g [u8], last: &Last) -> Option<&'g [u8]> {
    let from = last.at as usize;
    if last.len == REMOVED { None } else { group.get(from..from + last.len as usize) }
}

/// The keys of a group, where the value of each begins, and how long it is.
fn edits(group: &[u8]) -> impl Iterator<Item = (&[u8], u32, u32)> {
    let mut at = HEAD_BYTES;
    std::iter::from_fn(move || {
        let (lengths, rest) = group.get(at..)?.split_first_chunk::<8>()?;
        let [key_len, len] = [&lengths[..4], &lengths[4..]]
            .map(|bytes| bytes.iter().rev().fold(0, |number, byte| number << 8 | u32::from(*byte)));
        let (key, rest) = rest.split_at_checked(key_len as usize)?;
        rest.get(..value_len(len))?;
        let value_at = at + 8 + key.len();
        at = value_at + value_len(len);
        Some((key, value_at as u32, len))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::Bound::{Excluded, Included, Unbounded};

    use quickcheck::quickcheck;

    use super::{GROUPS, HotRecords, edits, encode, has_recent, is_group, is_recent, is_whole, value_len};
    use crate::storage::engine::EVERYTHING;

    const LIMIT_BYTES: usize = 200;

    type Tree = BTreeMap<Vec<u8>, Vec<u8>>;

    fn edit(tree: &mut Tree, key: &[u8], value: Option<&[u8]>) {
        match value {
            Some(value) => drop(tree.insert(key.to_vec(), value.to_vec())),
            None => drop(tree.remove(key)),
        }
    }

    /// As an engine does.
    fn write(recent: &mut HotRecords, tree: &mut Tree, puts: &Tree, removed: &[Vec<u8>]) {
        let mut words: Vec<(&[u8], Option<&[u8]>)> = Vec::new();
        words.extend(puts.iter().map(|(key, value)| (key.as_slice(), Some(value.as_slice()))));
        words.extend(removed.iter().filter(|key| !puts.contains_key(*key)).map(|key| (key.as_slice(), None)));
        let (key, group) = recent.take(&words);
        edit(tree, &key, Some(group));
        let overdue = recent.overdue();
        overdue.edits.iter().for_each(|(key, value)| edit(tree, key, value.as_deref()));
        recent.forget(&overdue);
    }

    fn shown(recent: &HotRecords, tree: &Tree) -> Tree {
        let mut shown: Tree =
            tree.iter().filter(|(key, _)| !is_group(key)).map(|(k, v)| (k.clone(), v.clone())).collect();
        for (key, value) in recent.within(EVERYTHING, usize::MAX) {
            edit(&mut shown, &key, value.as_deref());
        }
        shown
    }

    fn reopened(tree: &Tree) -> HotRecords {
        let mut recent = HotRecords::within_bytes(LIMIT_BYTES);
        tree.iter().filter(|(key, _)| is_group(key)).for_each(|(key, group)| recent.read(key, group).unwrap());
        recent
    }

    quickcheck! {
        /// Partitions change again and again; events are logged once, and removed sometime.
        fn what_was_written_is_there_and_what_was_removed_is_not_also_after_an_opening(batches: Vec<(Vec<u8>, Vec<u8>, bool)>) -> bool {
            let (mut recent, mut tree, mut model, mut next) = (HotRecords::within_bytes(LIMIT_BYTES), Tree::new(), Tree::new(), 0u32);
            batches.into_iter().all(|(partitions, removed, reopens)| {
                let (mut puts, mut gone) = (Tree::new(), Vec::new());
                for partition in partitions {
                    puts.insert(vec![b'M', 0, partition % 8], vec![partition; 9]);
                    puts.insert([b"L".as_slice(), &next.to_be_bytes()].concat(), vec![partition; 5]);
                    next += 1;
                }
                for back in removed {
                    let counter = next.saturating_sub(1 + u32::from(back));
                    gone.push([b"L".as_slice(), &counter.to_be_bytes()].concat());
                    gone.push(vec![b'M', 0, back % 16]);
                }
                gone.sort();
                gone.dedup();
                gone.retain(|key| !puts.contains_key(key));
                write(&mut recent, &mut tree, &puts, &gone);
                gone.iter().for_each(|key| edit(&mut model, key, None));
                model.extend(puts);
                if reopens {
                    recent = reopened(&tree);
                }
                let all_found = model.iter().all(|(key, value)| match recent.get(key) {
                    Some(word) => word.as_ref() == Some(value),
                    None => tree.get(key) == Some(value),
                });
                let groups: Vec<usize> = tree.iter().filter(|(key, _)| is_group(key)).map(|(_, group)| group.len()).collect();
                let newest = groups.last().copied().unwrap_or(0);
                all_found && shown(&recent, &tree) == model && groups.iter().sum::<usize>() <= LIMIT_BYTES.max(newest)
            })
        }

        fn a_range_has_what_is_in_it(keys: Vec<(bool, u8, u8, Vec<u8>)>, from: Vec<u8>, upto: Vec<u8>) -> bool {
            let key = |(log, high, low, name): &(bool, u8, u8, Vec<u8>)| {
                [&[if *log { b'L' } else { b'M' }, high % 2, low % 4], &name[..]].concat()
            };
            let words: Tree = keys.iter().map(|it| (key(it), vec![1])).collect();
            let (mut recent, mut tree) = (HotRecords::within_bytes(usize::MAX), Tree::new());
            write(&mut recent, &mut tree, &words, &[]);
            let ends = [[b"L".as_slice(), &from].concat(), [b"M".as_slice(), &upto].concat()];
            let is_right = |range| {
                let found: Vec<Vec<u8>> = recent.within(range, usize::MAX).into_iter().map(|(key, _)| key).collect();
                found.iter().eq(words.range::<[u8], _>(range).map(|(key, _)| key))
            };
            is_right((Included(&ends[0]), Excluded(&ends[1])))
                && is_right((Excluded(&ends[0]), Unbounded))
                && is_right((Unbounded, Included(&ends[1])))
        }

        fn groups_come_back(number: u64, puts: Vec<(Vec<u8>, Vec<u8>)>, removals: Vec<Vec<u8>>) -> bool {
            let mut written: Vec<(&[u8], Option<&[u8]>)> =
                puts.iter().map(|(key, value)| (&key[..], Some(&value[..]))).collect();
            written.extend(removals.iter().map(|key| (&key[..], None)));
            let group = encode(number, 7, &written);
            let value = |at: u32, len: u32| (len != super::REMOVED).then(|| &group[at as usize..at as usize + value_len(len)]);
            is_whole(number, &group) && edits(&group).map(|(key, at, len)| (key, value(at, len))).eq(written)
        }

        fn random_bytes_are_no_group(number: u64, bytes: Vec<u8>) -> bool {
            !is_whole(number, &bytes)
        }
    }

    /// The point of it all.
    #[test]
    fn what_is_put_and_removed_before_its_group_goes_is_never_put_into_the_tree() {
        let (mut recent, mut tree) = (HotRecords::within_bytes(LIMIT_BYTES), Tree::new());
        for n in 0..100u32 {
            let key = |n: u32| [b"L".as_slice(), &n.to_be_bytes()].concat();
            let removed: Vec<_> = n.checked_sub(2).map(key).into_iter().collect();
            write(&mut recent, &mut tree, &[(key(n), vec![7; 10])].into(), &removed);
        }
        assert!(tree.keys().all(|key| is_group(key)), "{tree:?}");
    }

    /// Damage may bring back a group whose removal was lost: what says so itself is not believed.
    #[test]
    fn a_group_says_which_have_gone_before_it() {
        let (mut recent, mut tree) = (HotRecords::within_bytes(LIMIT_BYTES), Tree::new());
        for n in 0..50u8 {
            write(&mut recent, &mut tree, &[(vec![b'M', 0, n], vec![n; 40])].into(), &[]);
        }
        let groups: Vec<_> = tree.iter().filter(|(key, _)| is_group(key)).collect();
        let last = groups.last().map(|(key, group)| (key.as_slice(), group.as_slice()));
        let oldest = super::oldest_of(last).unwrap();
        assert!(oldest > super::group_key(40) && oldest <= *groups[0].0, "{oldest:?}");
        assert_eq!(super::oldest_of(None), None);
    }

    #[test]
    fn a_group_with_any_bit_flipped_or_under_another_number_is_none() {
        let group = encode(7, 5, &[(b"Lkey", Some(b"value".as_slice())), (b"Mkey", None)]);
        assert_eq!(
            group, b"\x01\x43\xd9\x94\x05\0\0\0\0\0\0\0\x05\x04\0\0\0\x05\0\0\0Lkeyvalue\x04\0\0\0\xff\xff\xff\xffMkey",
            "the bytes on disk"
        );
        assert!(!is_whole(8, &group));
        for bit in 0..group.len() * 8 {
            let mut flipped = group.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(!is_whole(7, &flipped), "bit {bit}");
        }
    }

    #[test]
    fn ranges_that_have_none_are_told_by_their_ends() {
        assert!(has_recent(EVERYTHING) && has_recent((Included(b"L\0\x01"), Excluded(b"L\0\x02"))));
        assert!(has_recent((Included(b"K"), Unbounded)) && has_recent((Unbounded, Included(b"L"))));
        assert!(!has_recent((Included(b"K"), Excluded(b"L"))) && !has_recent((Included(b"N"), Unbounded)));
        assert!(is_recent(b"M\0\x01") && !is_recent(b"N/batch") && !is_recent(GROUPS));
    }
}
