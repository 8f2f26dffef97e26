//! Reads the intact records of a damaged store, and reports the losses.
//!
//! A record with a bad checksum is skipped. If a scan fails altogether, as on a lost block, it resumes at the next
//! readable key, which is found by bisection.

use std::fmt;
use std::ops::{Bound, ControlFlow};

use crate::storage::engine::batch_number::BATCH_KEY;
use crate::storage::engine::{Engine, EngineError, envelope};

/// The maximum number of ranges in a report.
const MAX_REPORTED_RANGES: usize = 20;
/// The maximum number of lost keys that are remembered.
const MAX_LOST_KEYS: usize = 10_000;
/// The bisection's precision: this many bytes after the common prefix.
const STEP_BYTES: usize = 16;

/// The detected losses of a repair.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loss {
    /// Records that were read and kept.
    pub kept: u64,
    /// Records that do not match their checksums.
    pub records: u64,
    /// Some of the keys whose records, or edits of them, are lost.
    pub keys: Vec<Vec<u8>>,
    /// Ranges of keys that cannot be read, without their ends.
    pub ranges: Vec<(Vec<u8>, Vec<u8>)>,
    /// Descriptions of other losses.
    pub other: Vec<String>,
}

impl Loss {
    /// Counts a record that does not match its checksum.
    pub(super) fn add_record(&mut self, key: &[u8]) {
        self.records += 1;
        if self.keys.len() < MAX_LOST_KEYS && !key.is_empty() {
            self.keys.push(key.to_vec());
        }
    }

    /// Returns whether nothing was lost.
    #[must_use]
    pub fn is_nothing(&self) -> bool {
        self.records == 0 && self.ranges.is_empty() && self.other.is_empty()
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = self.other.clone();
        if self.records > 0 {
            parts.push(format!("{} records that do not match their checksums", self.records));
        }
        for (from, upto) in self.ranges.iter().take(MAX_REPORTED_RANGES) {
            parts.push(format!("the records between {} and {}", from.escape_ascii(), upto.escape_ascii()));
        }
        if self.ranges.len() > MAX_REPORTED_RANGES {
            parts.push(format!("{} more ranges", self.ranges.len() - MAX_REPORTED_RANGES));
        }
        if parts.is_empty() { f.write_str("nothing") } else { f.write_str(&parts.join("; ")) }
    }
}

/// Passes every intact record to `keep`, and adds the others to `loss`.
///
/// # Errors
/// Those of `keep`.
pub(super) fn salvage(
    from: &dyn Engine,
    loss: &mut Loss,
    mut keep: impl FnMut(&[u8], &[u8]) -> Result<(), EngineError>,
) -> Result<(), EngineError> {
    let mut at = Bound::Unbounded;
    let mut last = Vec::new();
    let mut seen = 0;
    loop {
        let mut failed = Ok(());
        let scanned = scan_in_order(from, &at, &mut |key, value| {
            seen += 1;
            match value {
                _ if key == BATCH_KEY => {}
                Some(value) => {
                    last.clear();
                    last.extend_from_slice(key);
                    loss.kept += 1;
                    failed = keep(key, value);
                }
                None => loss.add_record(key),
            }
            if failed.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        failed?;
        if scanned.is_ok() {
            break;
        }
        let next = next_readable(from, &last);
        loss.ranges.push((last.clone(), next.clone().unwrap_or_else(|| vec![0xff])));
        let Some(next) = next else { break };
        last.clone_from(&next);
        at = Bound::Included(next);
    }
    let unread = from.count().unwrap_or(0).saturating_sub(seen);
    if unread > 0 {
        loss.other.push(format!("{unread} records in damaged pages"));
    }
    Ok(())
}

/// Looks up these keys, passes the intact records to `keep`, and adds the others to `loss`.
///
/// # Errors
/// Those of `keep`.
pub(super) fn salvage_keys(
    from: &dyn Engine,
    keys: impl IntoIterator<Item = Vec<u8>>,
    loss: &mut Loss,
    mut keep: impl FnMut(&[u8], &[u8]) -> Result<(), EngineError>,
) -> Result<(), EngineError> {
    for key in keys.into_iter().filter(|key| key != BATCH_KEY) {
        let found = from.get(&key);
        match found.as_ref().map(|record| record.as_ref().map(|record| envelope::unseal(&key, record))) {
            // It was removed.
            Ok(None) => {}
            Ok(Some(Some(value))) => {
                loss.kept += 1;
                keep(&key, value)?;
            }
            Ok(Some(None)) | Err(_) => loss.add_record(&key),
        }
    }
    Ok(())
}

/// Called with a key, and its value if that is intact.
type VisitValue<'a> = dyn FnMut(&[u8], Option<&[u8]>) -> ControlFlow<()> + 'a;

/// Visits records from `start` while the intact ones are in ascending order. The pages of a damaged tree may form a
/// cycle, which would never end.
fn scan_in_order(from: &dyn Engine, start: &Bound<Vec<u8>>, visit: &mut VisitValue<'_>) -> Result<(), EngineError> {
    let mut before = None::<Vec<u8>>;
    let mut is_in_order = true;
    from.scan((start.as_ref().map(Vec::as_slice), Bound::Unbounded), &mut |key, record| {
        let value = envelope::unseal(key, record).filter(|_| key != BATCH_KEY);
        if value.is_some() {
            is_in_order = match (&before, start) {
                (Some(before), _) => key > before.as_slice(),
                (None, Bound::Included(first)) => key >= first.as_slice(),
                (None, _) => true,
            };
            if !is_in_order {
                return ControlFlow::Break(());
            }
            let before = before.get_or_insert_default();
            before.clear();
            before.extend_from_slice(key);
        }
        visit(key, value)
    })?;
    if is_in_order { Ok(()) } else { Err(EngineError::Damaged("records are out of order".to_owned())) }
}

/// Returns the nearest key after `last` from which records can be read, as far as bisection finds it, or `None`. A scan
/// from there must reach an intact record or the end; otherwise the salvage would make no progress.
fn next_readable(from: &dyn Engine, last: &[u8]) -> Option<Vec<u8>> {
    let mut until_intact = |_: &[u8], value: Option<&[u8]>| match value {
        Some(_) => ControlFlow::Break(()),
        None => ControlFlow::Continue(()),
    };
    let mut is_readable = |key: &[u8]| scan_in_order(from, &Bound::Included(key.to_vec()), &mut until_intact).is_ok();
    // Probe ever farther: increment the last byte of the whole key, then of ever shorter prefixes.
    let probes_at = |at: usize| {
        let raised = (0..8).map_while(move |power| last[at].checked_add(1 << power));
        raised.map(move |byte| [&last[..at], &[byte]].concat())
    };
    let mut probes = (0..last.len()).rev().flat_map(probes_at).chain([vec![0xff]]);
    let mut unreadable = last.to_vec();
    let mut readable = loop {
        let key: Vec<u8> = probes.next()?;
        if is_readable(&key) {
            break key;
        }
        unreadable = key;
    };
    let shared = unreadable.iter().zip(&readable).take_while(|(one, other)| one == other).count();
    for _ in 0..STEP_BYTES * 8 {
        let between = midpoint(&unreadable, &readable, shared + STEP_BYTES);
        if between <= unreadable || between >= readable {
            break;
        }
        if is_readable(&between) { readable = between } else { unreadable = between }
    }
    Some(readable)
}

/// Returns the midpoint of two keys, read as fractions of `len` bytes.
fn midpoint(low: &[u8], high: &[u8], len: usize) -> Vec<u8> {
    let byte = |key: &[u8], at: usize| u32::from(key.get(at).copied().unwrap_or(0));
    let mut carry = 0;
    let mut sum: Vec<u32> = (0..len)
        .rev()
        .map(|at| {
            let digit = byte(low, at) + byte(high, at) + carry;
            carry = digit >> 8;
            digit & 0xff
        })
        .collect();
    sum.push(carry);
    let mut rest = 0;
    let halves = sum.iter().rev().map(|digit| {
        let digit = rest << 8 | digit;
        rest = digit & 1;
        (digit >> 1) as u8
    });
    // Skip the carry digit, which is 0 after halving.
    halves.skip(1).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::storage::engine::fake::FakeEngine;

    fn sealed(key: Vec<u8>, value: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let mut record = Vec::new();
        envelope::seal(&key, value, &mut record);
        (key, record)
    }

    /// Returns the number of records that a salvage passes on, and its losses.
    fn salvaged(engine: &FakeEngine) -> (u64, Loss) {
        let mut loss = Loss::default();
        let mut kept = 0;
        let keep = |_: &[u8], _: &[u8]| {
            kept += 1;
            Ok(())
        };
        salvage(engine, &mut loss, keep).unwrap();
        (kept, loss)
    }

    #[test]
    fn salvage_keeps_all_readable_records_and_reports_unreadable_ranges() {
        let key = |n: u32| [b"K\0".as_slice(), &n.wrapping_mul(0x9e37_79b9).to_be_bytes(), b"user"].concat();
        let mut records: BTreeMap<_, _> = (0..5_000_u32).map(|n| sealed(key(n), &n.to_be_bytes())).collect();
        let keys: Vec<_> = records.keys().cloned().collect();
        records.insert(keys[7].clone(), b"something else".to_vec());
        let hole = |from: usize, upto: usize| keys[from].clone()..=keys[upto].clone();
        let holes = vec![hole(0, 3), hole(100, 130), hole(140, 140), hole(4_990, 4_999)];
        let cycles_at = Some(keys[2_000].clone());
        let (kept, loss) = salvaged(&FakeEngine { records, holes, cycles_at, ..FakeEngine::default() });
        let lost = 4 + 1 + 31 + 1 + 1 + 10;
        assert_eq!((kept, loss.kept, loss.records, loss.ranges.len()), (5_000 - lost, 5_000 - lost, 1, 5));
        assert_eq!(loss.keys, [keys[7].clone()]);
        assert!(loss.to_string().matches("the records between").count() == 5);
    }

    /// A page with damaged keys yields corrupt records, and then an unreadable range.
    #[test]
    fn salvage_resumes_after_corrupt_records_followed_by_an_unreadable_range() {
        let key = |n: u32| [b"K".as_slice(), &n.to_be_bytes()].concat();
        let mut records: BTreeMap<_, _> = (0..100).map(|n| sealed(key(n), b"value")).collect();
        records.extend((40..50).map(|n| (key(n), b"no record".to_vec())));
        let (kept, loss) = salvaged(&FakeEngine { records, holes: vec![key(50)..=key(60)], ..FakeEngine::default() });
        assert_eq!((kept, loss.records, loss.ranges.len()), (100 - 21, 10, 1));
    }

    #[test]
    fn midpoint_of_two_keys_is_their_average() {
        assert_eq!(midpoint(&[1], &[2], 2), [1, 128]);
        assert_eq!(midpoint(&[], &[255], 1), [127]);
        assert_eq!(midpoint(&[255, 255], &[255, 255], 2), [255, 255]);
        assert_eq!(midpoint(&[0, 255], &[1, 1], 3), [1, 0, 0]);
    }
}
