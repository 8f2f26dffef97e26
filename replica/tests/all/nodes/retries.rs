//! The first attempt of a retried write does no harm, and neither does its cancellation.

use replica::{Answer, CellId, Event, Operation, Quorum, Read, Request, RequestId, Settings, Write};

use super::support::{Nodes, request};

fn write(write: Write) -> Request {
    request("k", Operation::Write(write))
}

#[test]
fn first_attempt_revives_no_key_whenever_it_runs() {
    for runs_early in [true, false] {
        for first in [Write::Set(vec![b'v'; 100_000]), Write::Add(vec!["member".into()])] {
            for removal in [Write::RemoveKey, Write::Clear] {
                let mut nodes = Nodes::new(3, Settings::default());
                let mut forwarded = nodes.handle(2, Event::Client(RequestId(7), write(first.clone())));
                if runs_early {
                    let _lost = nodes.handle(0, Event::Peer(nodes.id(2), forwarded.remove(0).1));
                }
                assert!(matches!(nodes.answers_to(|nodes| nodes.up(&[1, 2]))[..], [(_, Answer::Written(_))]));
                nodes.send(2, write(removal));
                nodes.reopen(1);
                nodes.up(&[0, 1, 2]);
                nodes.pass_time(30);
                nodes.deliver(2, forwarded);
                assert!((0..3).all(|at| nodes.contents(at).cells.is_empty()), "{:?}", nodes.contents(0).cells.keys());
            }
        }
    }
}

#[test]
fn cancellation_spares_the_same_value_that_a_client_of_the_lost_node_writes_later() {
    let add = || write(Write::Add(vec!["member".into()]));
    for skew_ms in [0, 5_000] {
        let mut nodes = Nodes::new(3, Settings::default());
        (0..3).for_each(|at| nodes.set_clock_skew(at, skew_ms));
        nodes.pass_time(20);
        nodes.set_clock_skew(0, 0);
        nodes.pass_time(20);
        let _lost = nodes.handle(2, Event::Client(RequestId(7), add()));
        nodes.up(&[1, 2]);
        nodes.send(2, write(Write::RemoveKey));
        nodes.pass_time(1);
        nodes.up(&[0]);
        assert!(matches!(nodes.send(0, add())[..], [(_, Answer::Written(_))]));
        nodes.up(&[0, 1, 2]);
        nodes.pass_time(30);
        assert!((0..3).all(|at| nodes.contents(at).cells.keys().map(|(key, _)| &key[..]).eq([b"k"])));
    }
}

fn set(value: &str) -> Request {
    write(Write::Set(value.into()))
}

/// Returns the values of the key once all nodes have met again.
fn healed_values(nodes: &mut Nodes) -> Vec<Vec<u8>> {
    nodes.up(&[0, 1, 2]);
    nodes.pass_time(30);
    let contents = nodes.contents(1);
    let siblings = contents.cells.values().flat_map(|cell| crdt::reading::siblings(&cell.live));
    siblings.map(|sibling| sibling.value.to_vec()).collect()
}

#[test]
fn cancellation_spares_other_values_and_the_writes_of_other_nodes() {
    for (author, value) in [(0, "other"), (1, "retried")] {
        let mut nodes = Nodes::new(3, Settings::default());
        let _lost = nodes.handle(2, Event::Client(RequestId(7), set("retried")));
        nodes.up(&[author]);
        nodes.send(author, set(value));
        nodes.sleep(10);
        nodes.up(&[2]);
        nodes.send(2, write(Write::RemoveKey));
        nodes.up(&[1, 2]);
        nodes.pass_time(30);
        assert_eq!(healed_values(&mut nodes), [value.as_bytes()]);
    }
}

#[test]
fn first_attempt_of_a_node_whose_clock_is_ahead_revives_no_key() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.set_clock_skew(0, 5_000);
    nodes.pass_time(20);
    let (_, forwarded) = nodes.handle(2, Event::Client(RequestId(7), set("old"))).remove(0);
    let _lost = nodes.handle(0, Event::Peer(nodes.id(2), forwarded));
    nodes.up(&[1, 2]);
    nodes.send(2, write(Write::RemoveKey));
    assert!(healed_values(&mut nodes).is_empty());
}

#[test]
fn late_write_changes_no_later_one_whether_it_was_retried_or_failed() {
    for first in [set("1"), write(Write::Increment(CellId::value(), 1))] {
        let mut nodes = Nodes::new(3, Settings::default());
        let late = nodes.handle(2, Event::Client(RequestId(7), first));
        nodes.up(&[1, 2]);
        nodes.pass_time(30);
        nodes.send(2, set("5"));
        assert_eq!(healed_values(&mut nodes), [b"5"]);
        let before = nodes.contents(0).cells;
        nodes.deliver(2, late);
        assert_eq!(nodes.contents(0).cells, before);
    }
}

#[test]
fn retry_does_not_undo_a_later_write_of_its_connection() {
    let mut nodes = Nodes::new(3, Settings::default());
    let _lost = nodes.handle(2, Event::Client(RequestId(7), set("first")));
    nodes.send(2, set("second"));
    nodes.up(&[1, 2]);
    assert_eq!(healed_values(&mut nodes), [b"second"]);
}

fn read() -> Request {
    request("k", Operation::Read(Read::All))
}

#[test]
fn retried_read_does_not_see_a_later_write_of_its_connection() {
    let mut nodes = Nodes::new(4, Settings::default());
    let other_write = request("other", Operation::Write(Write::Set(Vec::new())));
    let mut unsent = Vec::new();
    // The answer to the first read releases the rest at once.
    for (id, request) in (1..).zip([read(), other_write, read(), set("later")]) {
        unsent.extend(nodes.handle(3, Event::Client(RequestId(id), request)));
    }
    let mut has_answered = false;
    nodes.lose(move |_, to, _| to == 3 && std::mem::replace(&mut has_answered, true));
    nodes.deliver(3, unsent);
    assert_eq!(nodes.contents(1).cells.len(), 2);
    nodes.lose(|_, _, _| false);
    let answers = nodes.answers_to(|nodes| {
        nodes.up(&[1, 2, 3]);
        nodes.pass_time(30);
    });
    assert_eq!(answers.len(), 3);
    assert!(!answers.iter().any(|(_, answer)| matches!(answer, Answer::Found(found) if !found.cells.is_empty())));
}

#[test]
fn answer_waits_until_some_owner_has_its_writes_on_disk() {
    let mut nodes = Nodes::new(4, Settings::default());
    nodes.send(0, set("removed"));
    nodes.pass_time(30);
    nodes.hold_flushes();
    nodes.lose(|from, to, _| from == 0 && to != 3);
    nodes.send(0, write(Write::RemoveKey));
    // This changes nothing, and its answer shows the first removal.
    assert!(nodes.send(3, Request { quorum: Quorum::of(1), ..write(Write::RemoveKey) }).is_empty());
    assert!(nodes.answers_to(|nodes| nodes.pass_time(5)).is_empty());
    assert_eq!(nodes.flush(0).len(), 1);
}
