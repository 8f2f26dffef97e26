//! The rank index of a large key: kept in step with its cells, and queried in place on the merged state of a read
//! quorum.

use std::ops::Bound;
use std::sync::Arc;

use crdt::reading;
use replica::{
    Answer, ByteString, CellId, CellKind, Event, Failure, Found, Keys, Operation, Procedures, Quorum, Read, Request,
    Settings, Write,
};

use crate::nodes::support::{Nodes, request};

/// Enough cells to keep an index.
const MANY: usize = 300;

/// Queries scores: all in order, one member's rank, or the count in a range. A writing call writes and then fails, or
/// pushes.
#[derive(Debug)]
struct Scores;

impl Procedures for Scores {
    fn call(&self, call: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        if call == b"push" {
            let name = format!("{:08}", keys.next_dot().counter).into_bytes();
            return keys.put_new(b"l", CellKind::Item, name, b"v").map(|()| Vec::new());
        }
        keys.write(b"z", &Write::Put(CellKind::Score, vec![("m1".into(), "-7".into()), ("new".into(), "7".into())]))?;
        keys.at_places(b"z", CellKind::Score, 0..1)?;
        Err(Failure::NotCurrent)
    }

    fn look(&self, call: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        let text = |number: u64| number.to_string().into_bytes();
        Ok(match call {
            b"all" => {
                let all = keys.at_places(b"z", CellKind::Score, 0..u64::MAX)?;
                let shown = all.iter().map(|(name, score)| format!("{}={score} ", String::from_utf8_lossy(name)));
                shown.collect::<String>().into_bytes()
            }
            b"many" => {
                let places = keys.places_between(b"z", Bound::Included(10.0), Bound::Excluded(50.0))?;
                text(places.end - places.start)
            }
            b"items" => {
                let all = keys.at_places(b"l", CellKind::Item, 0..u64::MAX)?;
                all.iter()
                    .map(|(name, _)| format!("{} ", String::from_utf8_lossy(name)))
                    .collect::<String>()
                    .into_bytes()
            }
            b"write" => return keys.write(b"z", &Write::RemoveKey).map(|_| Vec::new()),
            name => match keys.place(b"z", &CellId::score(name))? {
                Some(place) => text(place),
                None => b"nowhere".to_vec(),
            },
        })
    }
}

fn nodes(count: u128) -> Nodes {
    Nodes::with_procedures(count, Settings::default(), Arc::new(Scores))
}

fn found(nodes: &mut Nodes, at: usize, read: Read) -> Found {
    match nodes.send(at, request("z", Operation::Read(read))).pop() {
        Some((_, Answer::Found(found))) => found,
        other => panic!("{other:?}"),
    }
}

fn query(nodes: &mut Nodes, at: usize, call: &str) -> String {
    String::from_utf8_lossy(&found(nodes, at, Read::Call(call.into())).said.0).into_owned()
}

fn write(nodes: &mut Nodes, at: usize, write: Write) -> Option<Answer> {
    let command = Request { quorum: Quorum::of(1), ..request("z", Operation::Write(write)) };
    nodes.send(at, command).pop().map(|(_, answer)| answer)
}

fn put(nodes: &mut Nodes, at: usize, member: usize, score: i64) {
    let cells = vec![(ByteString(format!("m{member}").into_bytes()), ByteString(score.to_string().into_bytes()))];
    write(nodes, at, Write::Put(CellKind::Score, cells));
}

fn populated(count: u128) -> Nodes {
    let mut nodes = nodes(count);
    for member in 0..MANY {
        put(&mut nodes, 0, member, (member as i64 * 37) % 101);
    }
    nodes
}

/// Queries must agree with the cells.
fn assert_index_matches(nodes: &mut Nodes, at: usize) {
    let found = found(nodes, at, Read::All);
    let mut all: Vec<(f64, String)> = found
        .of(CellKind::Score)
        .filter_map(|(name, cell)| Some((reading::number(&cell.live)?, String::from_utf8_lossy(name).into_owned())))
        .collect();
    all.sort_by(|x, y| x.0.total_cmp(&y.0).then_with(|| x.1.cmp(&y.1)));
    let shown: String = all.iter().map(|(score, name)| format!("{name}={score} ")).collect();
    assert_eq!(query(nodes, at, "all"), shown);
    let between = all.iter().filter(|(score, _)| (10.0..50.0).contains(score)).count();
    assert_eq!(query(nodes, at, "many"), between.to_string());
    let place = all.iter().position(|(_, name)| name == "m7").map_or("nowhere".to_owned(), |at| at.to_string());
    assert_eq!(query(nodes, at, "m7"), place);
}

#[test]
fn rank_index_matches_the_stored_sorted_set_after_every_kind_of_write() {
    let mut nodes = populated(3);
    assert_index_matches(&mut nodes, 0);
    for n in 0..60 {
        let name = || ByteString(format!("m{}", (n * 11) % MANY).into_bytes());
        match n % 6 {
            0 => put(&mut nodes, 0, n, 50 - n as i64),
            1 => drop(write(&mut nodes, 1, Write::Remove(CellKind::Score, vec![name()]))),
            2 => drop(write(&mut nodes, 2, Write::Increment(CellId::score(name().0), -3))),
            3 => drop(write(&mut nodes, 0, Write::Put(CellKind::Score, vec![(name(), "no number".into())]))),
            4 => assert!(matches!(write(&mut nodes, 0, Write::Call("".into())), Some(Answer::Failed(_)))),
            _ => put(&mut nodes, 0, 1_000 + n, 33),
        }
        assert_index_matches(&mut nodes, 0);
    }
    write(&mut nodes, 0, Write::RemoveKey);
    assert_eq!(query(&mut nodes, 0, "all"), "");
    put(&mut nodes, 0, 7, 1);
    assert_index_matches(&mut nodes, 0);
    write(&mut nodes, 0, Write::Clear);
    assert_eq!(query(&mut nodes, 1, "m7"), "nowhere");
}

/// An index built from the writes of a call that then fails must not be kept.
#[test]
fn rank_index_built_inside_a_failed_procedure_call_is_discarded() {
    let mut nodes = populated(3);
    assert!(matches!(write(&mut nodes, 0, Write::Call("".into())), Some(Answer::Failed(_))));
    assert_index_matches(&mut nodes, 0);
}

/// A damaged cell's old position is unknown.
#[test]
fn rank_index_is_rebuilt_when_a_damaged_sorted_set_member_is_overwritten() {
    let mut nodes = populated(3);
    nodes.up(&[1, 2]);
    assert_index_matches(&mut nodes, 1);
    assert!(nodes.tamper(1, b'C', b"m7", Some(&[3, 0xff, 0xff])) > 0);
    nodes.up(&[0, 1, 2]);
    for member in (0..MANY).filter(|member| member.to_string().starts_with('7')) {
        put(&mut nodes, 0, member, 1_000);
    }
    nodes.up(&[1, 2]);
    assert_index_matches(&mut nodes, 1);
}

/// A cell lost on one disk kept its old index entry after being repaired with another score.
#[test]
fn rank_index_is_rebuilt_when_a_member_missing_from_one_disk_is_repaired() {
    let mut nodes = populated(3);
    assert_index_matches(&mut nodes, 0);
    assert!(nodes.tamper(0, b'C', b"m7", None) > 0);
    for member in (0..MANY).filter(|member| member.to_string().starts_with('7')) {
        put(&mut nodes, 0, member, 1_000);
    }
    nodes.process(0, Event::Scrub);
    nodes.pass_time(300);
    assert_index_matches(&mut nodes, 0);
}

#[test]
fn rank_queries_include_writes_from_both_sides_of_a_healed_netsplit() {
    let mut nodes = populated(3);
    assert_index_matches(&mut nodes, 0);
    nodes.up(&[0]);
    put(&mut nodes, 0, 7, 1_000);
    put(&mut nodes, 0, 2_000, 20);
    nodes.up(&[1, 2]);
    put(&mut nodes, 1, 8, -5);
    write(&mut nodes, 1, Write::Remove(CellKind::Score, vec!["m9".into()]));
    nodes.up(&[0, 1, 2]);
    let all = query(&mut nodes, 0, "all");
    assert!(
        all.starts_with("m8=-5 ") && all.ends_with("m7=1000 ") && !all.contains("m9=") && all.contains("m2000=20 ")
    );
    for at in 0..3 {
        assert_index_matches(&mut nodes, at);
    }
    nodes.pass_time(60);
    for at in 0..3 {
        assert_index_matches(&mut nodes, at);
    }
}

/// Each stand-in is missing the other's writes, and merges them only to answer a query.
#[test]
fn sorted_set_query_fails_with_no_quorum_when_only_stand_ins_with_partial_copies_are_up() {
    let mut nodes = nodes(5);
    nodes.up(&[3]);
    put(&mut nodes, 3, 1, 10);
    nodes.up(&[4]);
    put(&mut nodes, 4, 2, 20);
    nodes.up(&[3, 4]);
    let before = nodes.contents(3);
    let answer = nodes.send(3, request("z", Operation::Read(Read::Call("all".into())))).pop().map(|(_, answer)| answer);
    assert!(matches!(answer, Some(Answer::Failed(replica::Failure::NoQuorum { .. }))), "{answer:?}");
    assert_eq!(nodes.contents(3), before);
    nodes.up(&[0, 1, 2, 3, 4]);
    nodes.pass_time(60);
    assert_eq!(query(&mut nodes, 0, "all"), "m1=10 m2=20 ");
}

/// The call's reply was lost if the key had expired.
#[test]
fn read_only_procedure_call_on_an_expired_key_still_returns_its_reply() {
    let mut nodes = populated(3);
    let deadline = vec![(ByteString(Vec::new()), ByteString(b"5".to_vec()))];
    write(&mut nodes, 0, Write::Put(CellKind::Deadline, deadline));
    nodes.sleep(1_000);
    assert!(found(&mut nodes, 0, Read::Summary).kind.is_none(), "it has ended");
    assert_eq!(query(&mut nodes, 0, "nobody"), "nowhere");
}

/// New elements are inserted without a prior look-up.
#[test]
fn rank_index_includes_newly_pushed_list_elements() {
    let mut nodes = nodes(3);
    for _ in 0..MANY + 10 {
        assert!(matches!(write(&mut nodes, 0, Write::Call("push".into())), Some(Answer::Written(_))));
    }
    let all = query(&mut nodes, 0, "items");
    assert_eq!(all.split(' ').count(), MANY + 11);
    write(&mut nodes, 0, Write::Call("push".into()));
    assert!(query(&mut nodes, 0, "items").starts_with(&all));
}

#[test]
fn read_only_procedure_call_that_writes_is_refused_and_changes_nothing() {
    let mut nodes = populated(3);
    let before = nodes.contents(0);
    let answers = nodes.send(0, request("z", Operation::Read(Read::Call("write".into()))));
    assert!(matches!(answers[..], [(_, Answer::Failed(Failure::LooksOnly))]), "{answers:?}");
    assert_eq!(nodes.contents(0), before);
}

/// Elements of a list far from both ends were walked to, one by one.
#[test]
fn slice_from_the_middle_of_a_long_list_is_the_same_at_every_node() {
    let mut nodes = nodes(3);
    let name = |n: usize| ByteString(format!("{n:05}").into_bytes());
    let items = (0..2_000).map(|n| (name(n), name(n))).collect();
    write(&mut nodes, 0, Write::Put(CellKind::Item, items));
    let slice = |from: i64, to: i64| Read::Slice { kind: CellKind::Item, from, to };
    for at in 0..3 {
        for (from, to) in [(999, 1_001), (-1_001, -999), (600, 600)] {
            let names: Vec<String> = found(&mut nodes, at, slice(from, to))
                .of(CellKind::Item)
                .map(|(name, _)| String::from_utf8_lossy(name).into_owned())
                .collect();
            let first = if from < 0 { 2_000 + from } else { from };
            let expected: Vec<String> = (first..=first + to - from).map(|n| format!("{n:05}")).collect();
            assert_eq!(names, expected);
        }
        write(&mut nodes, 0, Write::Put(CellKind::Item, vec![(name(1_000), "another".into())]));
    }
}
