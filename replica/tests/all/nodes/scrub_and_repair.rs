//! Repair of records that vanish or change behind the store's back.

use super::support::{Nodes, partition, request};
use crdt::reading;
use replica::{
    Answer, ByteString, CellId, CellKind, Event, Failure, Keys, Message, Operation, Procedures, Quorum, Read, Request,
    Settings, Write,
};
use std::sync::Arc;

/// Every call writes, and then fails.
#[derive(Debug)]
struct FailsAfterWriting;

impl Procedures for FailsAfterWriting {
    fn call(&self, call: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        keys.write(b"cart", &Write::Set(call.to_vec()))?;
        keys.write(b"other", &Write::Set(call.to_vec()))?;
        Err(Failure::NotCurrent)
    }
}

fn three_nodes() -> Nodes {
    three_nodes_with_blocks_of(Settings::default().block_bytes)
}

/// For each node and each form of the set `tags`: the node, the cluster, and the records that the set's cells take.
fn each_node_and_form() -> impl Iterator<Item = (usize, Nodes, usize)> {
    (0..3).flat_map(|at| [(0, 2), (2_048, 1)].map(|(bytes, records)| (at, three_nodes_with_blocks_of(bytes), records)))
}

fn three_nodes_with_blocks_of(block_bytes: usize) -> Nodes {
    let settings = Settings { verify_every_ms: 500, block_bytes, ..Settings::default() };
    let mut nodes = Nodes::with_procedures(3, settings, Arc::new(FailsAfterWriting));
    for write in [
        ("cart", Write::Set(b"milk".to_vec())),
        ("tags", Write::Add(vec!["x".into(), "y".into()])),
        ("hits", Write::Increment(CellId::value(), 5)),
    ] {
        nodes.send(0, request(write.0, Operation::Write(write.1)));
    }
    nodes.send(1, request("hits", Operation::Write(Write::Increment(CellId::value(), 2))));
    for n in 0..200 {
        nodes.send(n % 3, request(&format!("k{n}"), Operation::Write(Write::Set(b"v".to_vec()))));
    }
    nodes.pass_time(60);
    assert_eq!(nodes.alarms(), Vec::<String>::new());
    nodes
}

fn value_at(nodes: &Nodes, at: usize, key: &str) -> Option<String> {
    let contents = nodes.contents(at);
    let state = contents.cells.get(&(key.as_bytes().to_vec(), CellId::value()))?;
    reading::winner(&state.live).map(|value| String::from_utf8_lossy(&value).into_owned())
}

fn assert_converged(nodes: &Nodes) {
    for at in 1..3 {
        assert!(nodes.contents(at) == nodes.contents(0), "node {at} differs: {:?}", nodes.alarms());
    }
}

/// Deletes a key's record at each node in turn, like a store that silently drops damage.
#[test]
fn key_missing_from_one_disk_is_restored_and_kept_by_all_owners() {
    for at in 0..3 {
        for key in ["cart", "hits"] {
            let mut nodes = three_nodes();
            assert_eq!(nodes.tamper(at, b'K', key.as_bytes(), None), 1);
            nodes.process(at, Event::Scrub);
            nodes.pass_time(200);
            for owner in 0..3 {
                let expected = if key == "cart" { "milk" } else { "7" };
                assert_eq!(
                    value_at(&nodes, owner, key).as_deref(),
                    Some(expected),
                    "{key} at {owner}, lost at {at}: {:?}",
                    nodes.alarms()
                );
            }
            assert_converged(&nodes);
            let alarms = nodes.alarms();
            assert!(alarms.iter().any(|alarm| alarm.contains("no longer match their checksums")), "{alarms:?}");
            assert!(alarms.iter().any(|alarm| alarm.contains("were rewritten")), "{alarms:?}");
        }
    }
}

/// A call that fails after it has written must keep the checksums, or nothing is compared until the next scrub.
#[test]
fn key_missing_from_one_disk_is_still_repaired_after_a_procedure_call_was_rolled_back() {
    let mut nodes = three_nodes();
    for at in 0..3 {
        let refused = nodes.send(at, request("cart", Operation::Write(Write::Call("half".into()))));
        assert!(matches!(refused[0].1, Answer::Failed(Failure::NotCurrent)), "{refused:?}");
    }
    assert_eq!(nodes.tamper(2, b'K', b"cart", None), 1);
    nodes.process(2, Event::Scrub);
    nodes.pass_time(200);
    assert_eq!([0, 1, 2].map(|at| value_at(&nodes, at, "cart")), [0; 3].map(|_| Some("milk".to_owned())));
    assert_converged(&nodes);
}

#[test]
fn set_members_missing_from_one_disk_are_restored_and_can_be_removed() {
    for (at, mut nodes, records) in each_node_and_form() {
        assert_eq!(nodes.tamper(at, b'C', b"tags", None), records);
        nodes.process(at, Event::Scrub);
        nodes.pass_time(200);
        assert_converged(&nodes);
        for name in ["x", "y"] {
            let cell = nodes.contents(at).cells.get(&(b"tags".to_vec(), CellId::member(name))).cloned();
            assert!(cell.is_some_and(|cell| !cell.live.is_empty()), "{name} at {at}");
        }
        // And it can be removed for good.
        let remove = Write::Remove(CellKind::Member, vec![ByteString::from("x"), ByteString::from("y")]);
        nodes.send(0, request("tags", Operation::Write(remove)));
        nodes.pass_time(100);
        assert!(!nodes.contents(at).cells.keys().any(|(key, _)| key == b"tags"));
    }
}

#[test]
fn undecodable_record_raises_an_alarm_and_is_restored_from_other_owners() {
    let mut nodes = three_nodes();
    assert_eq!(nodes.tamper(1, b'K', b"cart", Some(&[3, 0xff, 0xff])), 1);
    nodes.process(1, Event::Scrub);
    nodes.pass_time(200);
    assert_converged(&nodes);
    assert_eq!(value_at(&nodes, 1, "cart").as_deref(), Some("milk"));
    let alarms = nodes.alarms();
    assert!(alarms.iter().any(|alarm| alarm.contains("the record of key \"cart\" is unreadable")), "{alarms:?}");
}

/// The scrub must not replace an unreadable record by an empty one: the clock covers its value, so that is a removal.
#[test]
fn reads_before_a_damaged_record_is_repaired_do_not_spread_the_damage() {
    for (at, mut nodes, records) in each_node_and_form() {
        assert_eq!(nodes.tamper(at, b'K', b"cart", Some(&[3, 0xff, 0xff])), 1);
        assert_eq!(nodes.tamper(at, b'C', b"tags", Some(&[3, 0xff, 0xff])), records);
        nodes.process(at, Event::Scrub);
        nodes.pass_time(2);
        for entry in 0..3 {
            nodes.send(entry, request("cart", Operation::Read(Read::Cells(vec![CellId::value()]))));
            nodes.send(entry, request("tags", Operation::Read(Read::All)));
        }
        nodes.pass_time(300);
        assert_converged(&nodes);
        assert_eq!(value_at(&nodes, at, "cart").as_deref(), Some("milk"), "damaged at {at}: {:?}", nodes.alarms());
        let tags =
            nodes.contents(at).cells.into_iter().filter(|((key, _), cell)| key == b"tags" && !cell.live.is_empty());
        assert_eq!(tags.count(), 2, "damaged at {at}: {:?}", nodes.alarms());
    }
}

#[test]
fn damaged_block_of_a_list_or_a_set_is_found_and_repaired_and_its_key_can_be_removed() {
    let names = || (0..100).map(|n| ByteString::from(format!("{n:02}")));
    let list = Write::Put(CellKind::Item, names().map(|name| (name, "an element".into())).collect());
    for (at, write) in (0..3).flat_map(|at| [(at, list.clone()), (at, Write::Add(names().collect()))]) {
        let mut nodes = three_nodes();
        nodes.send(0, request("packed", Operation::Write(write)));
        nodes.pass_time(60);
        let cells = |nodes: &Nodes| nodes.contents(at).cells.keys().filter(|(key, _)| key == b"packed").count();
        // It starts as a block does.
        assert!((1..4).contains(&nodes.tamper(at, b'C', b"packed", Some(&[6, 1, 2]))));
        nodes.process(at, Event::Scrub);
        nodes.pass_time(400);
        assert!(nodes.alarms().iter().any(|alarm| alarm.contains("a cell of key \"packed\" is unreadable")));
        assert_converged(&nodes);
        assert_eq!(cells(&nodes), 100, "damaged at {at}");
        nodes.send(0, request("packed", Operation::Write(Write::RemoveKey)));
        nodes.pass_time(60);
        assert_eq!(cells(&nodes), 0, "damaged at {at}");
    }
}

/// The key counts as new, so the member goes into a block, beside the records of the others.
#[test]
fn members_of_a_set_that_has_lost_its_header_survive_an_add() {
    for at in 0..3 {
        let mut nodes = three_nodes_with_blocks_of(0);
        (0..3).for_each(|at| nodes.set_settings(at, Settings { verify_every_ms: 500, ..Settings::default() }));
        assert_eq!(nodes.tamper(at, b'K', b"tags", None), 1);
        nodes.send(at, request("tags", Operation::Write(Write::Add(vec!["z".into()]))));
        nodes.process(at, Event::Scrub);
        nodes.pass_time(300);
        assert_converged(&nodes);
        assert_eq!(nodes.contents(at).cells.keys().filter(|(key, _)| key == b"tags").count(), 3, "lost at {at}");
    }
}

/// A write over an unreadable key record must keep count of the key's other cells, or no removal would find them.
#[test]
fn set_with_a_corrupt_header_keeps_its_members_on_an_add_and_loses_them_all_on_a_delete() {
    for at in 0..3 {
        let mut nodes = three_nodes();
        assert_eq!(nodes.tamper(at, b'K', b"tags", Some(replica::DAMAGED)), 1);
        nodes.send((at + 1) % 3, request("tags", Operation::Write(Write::Add(vec!["z".into()]))));
        let members = |nodes: &Nodes| {
            let cells = nodes.contents(at).cells;
            cells.iter().filter(|((key, _), cell)| key == b"tags" && !cell.live.is_empty()).count()
        };
        assert_eq!(members(&nodes), 3, "damaged at {at}");
        nodes.send((at + 2) % 3, request("tags", Operation::Write(Write::RemoveKey)));
        nodes.pass_time(200);
        assert_eq!(members(&nodes), 0, "damaged at {at}");
        assert_converged(&nodes);
    }
}

/// The cleanup of counter resets must not discard the partition's checksums at a damaged record: healing needs them.
#[test]
fn corrupt_counter_is_repaired_while_it_still_holds_the_tombstone_of_an_earlier_delete() {
    for at in 0..3 {
        let mut nodes = three_nodes();
        let increment = |by| request("hits", Operation::Write(Write::Increment(CellId::value(), by)));
        nodes.up(&[1, 2]);
        nodes.send(1, increment(1));
        nodes.up(&[0, 1, 2]);
        nodes.pass_time(100);
        // The counter is removed on one side and incremented on the other, so its reset is kept.
        nodes.up(&[0]);
        nodes.send(0, request("hits", Operation::Write(Write::RemoveKey)));
        nodes.up(&[1, 2]);
        nodes.send(1, increment(4));
        nodes.up(&[0, 1, 2]);
        nodes.pass_time(100);
        assert_eq!(value_at(&nodes, at, "hits").as_deref(), Some("4"));
        assert_eq!(nodes.tamper(at, b'K', b"hits", Some(replica::DAMAGED)), 1);
        nodes.process(at, Event::Scrub);
        nodes.pass_time(2_000);
        assert_eq!(value_at(&nodes, at, "hits").as_deref(), Some("4"), "damaged at {at}: {:?}", nodes.alarms());
        assert_converged(&nodes);
    }
}

/// A replica whose clock covers the damaged one's has those records' contents, so no rewrite is needed.
#[test]
fn corrupt_record_is_repaired_by_copying_from_a_newer_replica_without_issuing_a_new_write() {
    let mut nodes = three_nodes();
    nodes.up(&[0, 1]);
    nodes.send(0, request("hits", Operation::Write(Write::Increment(CellId::value(), 3))));
    nodes.send(1, request("tags", Operation::Write(Write::Put(CellKind::Field, vec![("f".into(), "v".into())]))));
    assert_eq!(nodes.tamper(2, b'K', b"hits", Some(replica::DAMAGED)), 1);
    nodes.up(&[0, 1, 2]);
    nodes.pass_time(200);
    assert_converged(&nodes);
    assert_eq!(value_at(&nodes, 2, "hits").as_deref(), Some("10"));
    let alarms = nodes.alarms();
    assert!(!alarms.iter().any(|alarm| alarm.contains("were rewritten")), "{alarms:?}");
}

/// Replicas that agree compare once, and then stay silent.
#[test]
fn idle_replicas_send_no_more_messages_once_their_checksums_match() {
    let mut nodes = three_nodes();
    nodes.pass_time(100);
    let before = nodes.sent_count();
    nodes.pass_time(100);
    assert_eq!(nodes.sent_count(), before);
    assert_eq!(partition(), replica::PartitionId::of_slot(48));
}

/// A value that one replica is missing because it was removed there is not treated as lost: the removal's dot in the
/// clock distinguishes the two.
#[test]
fn key_deleted_while_an_owner_was_down_is_not_mistaken_for_data_loss() {
    let mut nodes = three_nodes();
    nodes.up(&[0, 1]);
    nodes.send(0, request("cart", Operation::Write(Write::RemoveKey)));
    nodes.pass_time(100);
    nodes.up(&[0, 1, 2]);
    nodes.pass_time(200);
    assert_eq!(nodes.alarms(), Vec::<String>::new());
    assert_eq!((0..3).find_map(|at| value_at(&nodes, at, "cart")), None);
}

/// A transfer whose source is lost must end if the node has caught up by other means. Otherwise it forwards reads and
/// skips verification for ever.
#[test]
fn up_to_date_replica_serves_reads_again_after_its_full_sync_times_out() {
    let mut three = Nodes::with_batches(3, Settings::default());
    three.send(0, request("k", Operation::Write(Write::Set(b"v".to_vec()))));
    three.pass_time(20);
    let reads_alone = |three: &mut Nodes| {
        let read = request("k", Operation::Read(Read::Cells(vec![CellId::value()])));
        let before = three.sent_count();
        let answers = three.send(0, Request { quorum: Quorum::of(1), ..read });
        assert!(matches!(&answers[..], [(_, Answer::Found(found))] if found.kind.is_some()), "{answers:?}");
        three.sent_count() == before
    };
    assert!(reads_alone(&mut three));
    three.up_undetected(&[0]);
    let source = three.id(1);
    three.process(0, Event::Peer(source, Message::MustStream(partition())));
    three.pass_time(80);
    three.up_undetected(&[0, 1, 2]);
    three.pass_time(20);
    assert!(reads_alone(&mut three));
}

fn stored_bytes(nodes: &mut Nodes, at: usize) -> Option<u64> {
    let answers = nodes.send(at, request("", Operation::Weigh));
    let [(_, Answer::Weighed(bytes))] = &answers[..] else { panic!("{answers:?}") };
    *bytes
}

/// A partition's size is updated by every write, and recounted by every scrub. Both must agree.
#[test]
fn tracked_partition_size_matches_the_size_counted_by_a_scrub() {
    let mut nodes = Nodes::with_procedures(3, Settings::default(), Arc::new(FailsAfterWriting));
    nodes.pass_time(20);
    assert_eq!(stored_bytes(&mut nodes, 0), Some(0));
    let names = |n: usize| vec![format!("m{}", n % 7).as_str().into(), format!("m{}", n % 3).as_str().into()];
    let field = |n: usize| (format!("f{}", n % 5).as_str().into(), vec![b'x'; 13 * n].as_slice().into());
    for n in 0..120 {
        let (key, write) = match n % 9 {
            0 | 1 => (n % 11, Write::Set(vec![b'v'; n * 7])),
            2 | 3 => (20, Write::Add(names(n))),
            4 => (20, Write::Remove(CellKind::Member, names(n / 2))),
            5 => (30, Write::Put(CellKind::Field, vec![field(n)])),
            6 => (30, Write::Remove(CellKind::Field, vec![field(n / 3).0])),
            7 => (40, Write::Increment(CellId::value(), 1 << n.min(60))),
            _ => (n % 13 + 18, Write::RemoveKey),
        };
        nodes.send(n % 3, request(&format!("k{key}"), Operation::Write(write)));
        if n % 20 == 0 {
            let call = Operation::Write(Write::Call(vec![b'c'; n].as_slice().into()));
            nodes.send(n % 3, request("cart", call));
        }
    }
    nodes.pass_time(60);
    let tracked: Vec<_> = (0..3).map(|at| stored_bytes(&mut nodes, at)).collect();
    assert!(tracked.iter().all(|bytes| bytes.is_some_and(|bytes| bytes > 5_000)), "{tracked:?}");
    for at in 0..3 {
        nodes.process(at, Event::Scrub);
    }
    nodes.pass_time(60);
    let counted: Vec<_> = (0..3).map(|at| stored_bytes(&mut nodes, at)).collect();
    assert_eq!(tracked, counted);
    nodes.send(0, request("all", Operation::Write(Write::Clear)));
    nodes.pass_time(200);
    assert_eq!((0..3).map(|at| stored_bytes(&mut nodes, at)).collect::<Vec<_>>(), [Some(0); 3]);
    assert_eq!(nodes.alarms(), Vec::<String>::new());
}

/// A partition must be healed even while it is being written.
#[test]
fn key_missing_from_one_disk_is_repaired_while_other_keys_are_being_written() {
    let mut nodes = three_nodes();
    assert_eq!(nodes.tamper(1, b'K', b"cart", None), 1);
    nodes.process(1, Event::Scrub);
    for n in 0..60 {
        nodes.send(n % 3, request(&format!("k{n}"), Operation::Write(Write::Set(b"w".to_vec()))));
        nodes.pass_time(20);
    }
    assert_eq!(value_at(&nodes, 1, "cart").as_deref(), Some("milk"), "{:?}", nodes.alarms());
    nodes.pass_time(60);
    assert_converged(&nodes);
}

fn write_w1(key: &str, write: Write) -> Request {
    Request { quorum: Quorum::of(1), ..request(key, Operation::Write(write)) }
}

/// A residual that waits for an absent node must not be rewritten every second.
#[test]
fn tombstones_of_writes_not_yet_received_from_a_down_node_cause_no_repeated_disk_writes() {
    let mut nodes = Nodes::with_batches(3, Settings::default());
    nodes.pass_time(50);
    nodes.up(&[0]);
    let fields = |value: &str| {
        let fields = (0..50).map(|n| (format!("f{n}").as_str().into(), value.into())).collect();
        write_w1("h", Write::Put(CellKind::Field, fields))
    };
    nodes.send(0, fields("a"));
    // It returns, but goes down before sending its earlier write.
    nodes.up_undetected(&[0, 1, 2]);
    let from = nodes.id(0);
    for (to, delta) in nodes.handle(0, Event::Client(replica::RequestId(1), fields("b"))) {
        let at = [1, 2].into_iter().find(|at| nodes.id(*at) == to);
        at.into_iter().for_each(|at| drop(nodes.handle(at, Event::Peer(from, delta.clone()))));
    }
    nodes.up(&[1, 2]);
    nodes.pass_time(300);
    let before = nodes.last_batch(1);
    nodes.pass_time(300);
    assert_eq!(nodes.last_batch(1), before);
}
