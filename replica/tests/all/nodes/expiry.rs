//! Expired keys: hidden at once, removed by one coordinator when all owners are up, and never if a later expiry exists.

use crdt::{Content, Hlc, reading};
use replica::{
    AckLevel, Actor, Answer, CellId, CellKind, Change, Context, Dot, Entry, Event, Found, Incarnation, Message, NEVER,
    Operation, Place, Read, Settings, Ticket, Write,
};

use crate::nodes::support::{Nodes, partition, request};

/// The wall clock time once the nodes have been started.
const START_MS: u64 = 1_767_225_600_000 + 2_000;

fn nodes() -> Nodes {
    Nodes::new(3, Settings::default())
}

fn expire_at(at_ms: u64) -> Write {
    Write::Put(CellKind::Deadline, vec![("".into(), at_ms.to_string().into())])
}

fn write(nodes: &mut Nodes, at: usize, key: &str, write: Write) -> replica::Written {
    let answers = nodes.send(at, request(key, Operation::Write(write)));
    match &answers[0].1 {
        Answer::Written(written) => written.clone(),
        other => panic!("{other:?}"),
    }
}

fn read(nodes: &mut Nodes, at: usize, key: &str, read: Read) -> Found {
    let answers = nodes.send(at, request(key, Operation::Read(read)));
    match &answers[0].1 {
        Answer::Found(found) => found.clone(),
        other => panic!("{other:?}"),
    }
}

fn value(nodes: &mut Nodes, at: usize, key: &str) -> Option<String> {
    let found = read(nodes, at, key, Read::Cells(vec![CellId::value()]));
    let cell = found.cell(&CellId::value())?;
    reading::winner(&cell.live).map(|value| String::from_utf8_lossy(&value).into_owned())
}

#[test]
fn expired_key_is_hidden_and_then_removed_from_every_owner() {
    let mut nodes = nodes();
    write(&mut nodes, 0, "k", Write::Set(b"v".to_vec()));
    write(&mut nodes, 1, "k", expire_at(START_MS + 3_000));
    assert_eq!(value(&mut nodes, 2, "k"), Some("v".to_owned()));
    assert_eq!(read(&mut nodes, 2, "k", Read::Summary).deadline_ms, Some(START_MS + 3_000));
    nodes.pass_time(60);
    assert_eq!(value(&mut nodes, 2, "k"), None);
    let found = read(&mut nodes, 1, "k", Read::All);
    assert_eq!((found.kind, found.cells.len()), (None, 0));
    for at in 0..3 {
        assert!(nodes.contents(at).cells.is_empty(), "node {at} still has {:?}", nodes.contents(at).cells);
    }
}

/// Many keys with one expiry time are removed over several rounds, so that clients do not stall.
#[test]
fn keys_that_expire_together_are_removed_in_small_batches() {
    let mut one = Nodes::new(1, Settings::default());
    for n in 0..100 {
        write(&mut one, 0, &format!("k{n}"), Write::Set(b"v".to_vec()));
        write(&mut one, 0, &format!("k{n}"), expire_at(START_MS + 3_000));
    }
    one.sleep(3_000);
    let keys = |nodes: &Nodes| nodes.contents(0).cells.len() / 2;
    let mut left = vec![keys(&one)];
    while left.len() < 50 && left.last() != Some(&0) {
        one.pass_time(1);
        left.push(keys(&one));
    }
    assert_eq!((left[0], left.last()), (100, Some(&0)), "{left:?}");
    assert!(left.windows(2).all(|two| two[0] - two[1] < 40), "{left:?}");
}

#[test]
#[ignore = "long: 30,000 keys"]
fn burst_of_new_ttls_causes_a_limited_number_of_extra_sweeps() {
    let add_keys = |nodes: &mut Nodes, count: usize, expiry_ms: u64| {
        for n in 0..count {
            let key = format!("{expiry_ms}:{n}");
            write(nodes, 0, &key, Write::Set(b"v".to_vec()));
            write(nodes, 0, &key, expire_at(expiry_ms));
        }
    };
    let mut one = Nodes::new(1, Settings::default());
    add_keys(&mut one, 20_000, START_MS + 100);
    one.pass_time(20);
    assert!(one.core(0).take_ended_keys() > 0, "the sweeps have begun");

    // New TTLs cause extra sweeps. Without a limit, the next tick would remove all expired keys.
    add_keys(&mut one, 10_000, START_MS + 60_000);
    one.pass_time(1);
    let swept = one.core(0).take_ended_keys();
    assert!((10_000..17_000).contains(&swept), "{swept}");
}

#[test]
fn expired_key_that_is_rewritten_just_as_its_expiry_sweep_runs_keeps_the_new_value() {
    let mut one = Nodes::new(1, Settings::default());
    for n in 0..40 {
        write(&mut one, 0, &format!("k{n}"), Write::Set(b"old".to_vec()));
        write(&mut one, 0, &format!("k{n}"), expire_at(START_MS + 3_000 + n));
    }
    one.sleep(4_000);
    while one.contents(0).cells.len() == 80 {
        one.pass_time(1);
    }
    assert!(!one.contents(0).cells.is_empty(), "the next sweep has keys left");
    one.sleep(1);
    write(&mut one, 0, "k39", Write::Set(b"new".to_vec()));
    assert_eq!(value(&mut one, 0, "k39"), Some("new".to_owned()));
}

/// TTLs use the wall clock. The hybrid clock follows other nodes, and a fast one would expire keys early.
#[test]
fn fast_clock_on_a_peer_does_not_expire_keys_early() {
    let mut nodes = nodes();
    write(&mut nodes, 0, "k", Write::Increment(CellId::value(), 5));
    write(&mut nodes, 0, "k", expire_at(START_MS + 40_000));
    let ahead = Entry {
        at: Hlc((START_MS + 50_000) << 16),
        content: Content::Value { bytes: b"v".to_vec(), seen: Vec::new() },
    };
    let other = replica::NodeId(uuid::Uuid::from_u128(99));
    let dot = Dot::new(Actor { node: other, incarnation: Incarnation(1) }, 1);
    let place = Place::Cell(b"other".to_vec(), CellId::value());
    let change = Change { place, dot, entry: Some(ahead), seen: Context::new() };
    let delta = Message::Delta(Ticket(1), partition(), AckLevel::Memory, vec![change]);
    (0..3).for_each(|at| nodes.process(at, Event::Peer(other, delta.clone())));
    assert_eq!(write(&mut nodes, 0, "k", Write::Increment(CellId::value(), 1)).number, Some(6));
}

/// An absent owner's client has extended the TTL. Removing the key meanwhile would have lost it.
#[test]
fn expired_key_is_kept_while_an_absent_owner_may_have_extended_its_ttl() {
    let mut nodes = nodes();
    write(&mut nodes, 0, "k", Write::Set(b"v".to_vec()));
    write(&mut nodes, 0, "k", expire_at(START_MS + 3_000));
    nodes.up(&[2]);
    write(&mut nodes, 2, "k", expire_at(START_MS + 3_600_000));
    nodes.up(&[0, 1]);
    nodes.pass_time(60);
    assert_eq!(value(&mut nodes, 0, "k"), None, "it is hidden all the same");
    nodes.up(&[0, 1, 2]);
    nodes.pass_time(60);
    assert_eq!(value(&mut nodes, 0, "k"), Some("v".to_owned()));
    assert_eq!(read(&mut nodes, 1, "k", Read::Summary).deadline_ms, Some(START_MS + 3_600_000));
}

#[test]
fn with_an_owner_down_expired_keys_are_removed_only_by_a_majority_and_if_a_grace_period_is_set() {
    for (owners, expiry_grace_ms, is_removed) in [(3, 1_000, true), (3, 0, false), (2, 1_000, false)] {
        let mut nodes = Nodes::new(owners, Settings { expiry_grace_ms, ..Settings::default() });
        write(&mut nodes, 0, "k", Write::Set(b"v".to_vec()));
        write(&mut nodes, 0, "k", expire_at(START_MS + 3_000));
        nodes.up(&(0..owners as usize - 1).collect::<Vec<_>>());
        nodes.pass_time(100);
        assert_eq!(nodes.contents(0).cells.is_empty(), is_removed, "{owners} owners, {expiry_grace_ms} ms");
    }
}

#[test]
fn persist_wins_over_a_concurrent_expire() {
    let mut nodes = nodes();
    write(&mut nodes, 0, "k", Write::Set(b"v".to_vec()));
    write(&mut nodes, 0, "k", expire_at(START_MS + 60_000));
    nodes.up(&[2]);
    write(&mut nodes, 2, "k", expire_at(START_MS + 3_600_000));
    nodes.up(&[0, 1]);
    write(&mut nodes, 0, "k", Write::Put(CellKind::Deadline, vec![("".into(), NEVER.into())]));
    nodes.up(&[0, 1, 2]);
    nodes.pass_time(60);
    for at in 0..3 {
        let found = read(&mut nodes, at, "k", Read::Summary);
        assert_eq!((found.kind, found.deadline_ms), (Some(CellKind::Value), None));
    }
}

#[test]
fn write_to_an_expired_but_unremoved_key_starts_from_empty_without_a_ttl() {
    let mut nodes = nodes();
    write(&mut nodes, 0, "n", Write::Increment(CellId::value(), 41));
    write(&mut nodes, 0, "n", expire_at(START_MS + 1_000));
    nodes.up(&[0, 1]);
    nodes.pass_time(60);
    assert_eq!(write(&mut nodes, 0, "n", Write::Increment(CellId::value(), 1)).number, Some(1));
    assert_eq!(read(&mut nodes, 0, "n", Read::Summary).deadline_ms, None);
    nodes.up(&[0, 1, 2]);
    nodes.pass_time(60);
    assert_eq!(value(&mut nodes, 2, "n"), Some("1".to_owned()));
}

#[test]
fn removing_the_last_set_member_drops_the_ttl_and_expire_on_a_missing_key_stores_nothing() {
    let mut nodes = nodes();
    write(&mut nodes, 0, "s", expire_at(START_MS + 60_000));
    assert!(nodes.contents(0).cells.is_empty());
    write(&mut nodes, 0, "s", Write::Add(vec!["m".into()]));
    write(&mut nodes, 0, "s", expire_at(START_MS + 60_000));
    write(&mut nodes, 0, "s", Write::Remove(CellKind::Member, vec!["m".into()]));
    write(&mut nodes, 0, "s", Write::Add(vec!["n".into()]));
    assert_eq!(read(&mut nodes, 1, "s", Read::Summary).deadline_ms, None);
}

#[test]
fn scan_omits_expired_keys() {
    let mut nodes = nodes();
    write(&mut nodes, 0, "stays", Write::Set(b"v".to_vec()));
    write(&mut nodes, 0, "ends", Write::Set(b"v".to_vec()));
    write(&mut nodes, 0, "ends", expire_at(START_MS + 1_000));
    nodes.up(&[0, 1]);
    nodes.pass_time(60);
    let scan = Operation::Scan { from: replica::KeyHash(0), count_keys: 100, conflicts_only: false };
    let answers = nodes.send(0, request("", scan));
    let Answer::Page(keys, None, _) = &answers[0].1 else { panic!("{answers:?}") };
    assert_eq!(keys.iter().map(|(key, _)| key.0.as_slice()).collect::<Vec<_>>(), [b"stays"]);
}
