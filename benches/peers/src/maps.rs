//! A map of rows in Automerge and in Loro, for the benchmark `map` of `causal`. Both are in memory, and write to no disk.

use std::time::Duration;

use automerge::sync::{Message, State, SyncDoc};
use automerge::{AutoCommit, ROOT, ReadDoc, transaction::Transactable};
use loro::{ExportMode, LoroDoc, VersionVector};

use crate::timed;

pub(crate) struct MapRun {
    /// Writing all rows, each with a commit of its own.
    pub(crate) puts: Duration,
    /// Loading the saved document, and reading one row.
    pub(crate) open: Duration,
    pub(crate) first_sync: Duration,
    pub(crate) row_sync: Duration,
    pub(crate) row_sync_bytes: usize,
}

/// The rows of `causal/benches/map.rs`.
fn row(number: usize) -> (String, String) {
    let key = format!("{:016x}", (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let value = key.repeat(5);
    (key, value)
}

/// Runs a new session until neither side has a message, and returns their bytes.
fn automerge_sync(one: &mut AutoCommit, other: &mut AutoCommit) -> usize {
    let mut sides = [(one, State::new()), (other, State::new())];
    let (mut bytes, mut silent) = (0, 0);
    while silent < 2 {
        let [(sender, sender_state), (receiver, receiver_state)] = &mut sides;
        silent += 1;
        if let Some(message) = sender.sync().generate_sync_message(sender_state) {
            let message = message.encode();
            bytes += message.len();
            silent = 0;
            let message = Message::decode(&message).expect("a message");
            receiver.sync().receive_sync_message(receiver_state, message).expect("a valid message");
        }
        sides.reverse();
    }
    bytes
}

pub(crate) fn automerge(rows: usize) -> MapRun {
    let (mut doc, mut other) = (AutoCommit::new(), AutoCommit::new());
    let (puts, ()) = timed(|| {
        for (key, value) in (0..rows).map(row) {
            doc.put(ROOT, key, value).expect("the root is a map");
            doc.commit();
        }
    });
    let (saved, key) = (doc.save(), row(rows / 2).0);
    let (open, is_found) =
        timed(|| AutoCommit::load(&saved).expect("a document").get(ROOT, &key).is_ok_and(|it| it.is_some()));
    let (first_sync, _) = timed(|| automerge_sync(&mut other, &mut doc));
    doc.put(ROOT, &key, row(rows).1).expect("the root is a map");
    doc.commit();
    let (row_sync, row_sync_bytes) = timed(|| automerge_sync(&mut other, &mut doc));
    assert!(is_found && other.get_heads() == doc.get_heads());
    MapRun { puts, open, first_sync, row_sync, row_sync_bytes }
}

fn loro_pull(doc: &LoroDoc, other: &LoroDoc) -> usize {
    let request = doc.oplog_vv().encode();
    let known = VersionVector::decode(&request).expect("a version");
    let answer = other.export(ExportMode::updates(&known)).expect("updates");
    doc.import(&answer).expect("valid updates");
    request.len() + answer.len()
}

pub(crate) fn loro(rows: usize) -> MapRun {
    let (doc, other) = (LoroDoc::new(), LoroDoc::new());
    let map = doc.get_map("rows");
    let (puts, ()) = timed(|| {
        for (key, value) in (0..rows).map(row) {
            map.insert(&key, value).expect("an attached map");
            doc.commit();
        }
    });
    let (saved, key) = (doc.export(ExportMode::Snapshot).expect("a snapshot"), row(rows / 2).0);
    let (open, is_found) =
        timed(|| LoroDoc::from_snapshot(&saved).expect("a snapshot").get_map("rows").get(&key).is_some());
    let (first_sync, _) = timed(|| loro_pull(&other, &doc));
    map.insert(&key, row(rows).1).expect("an attached map");
    doc.commit();
    let (row_sync, row_sync_bytes) = timed(|| loro_pull(&other, &doc));
    assert!(is_found && other.get_deep_value() == doc.get_deep_value());
    MapRun { puts, open, first_sync, row_sync, row_sync_bytes }
}
