//! Pipelined commands keep their order when their key's route changes.

use replica::{Answer, CellId, Event, Operation, Read, Request, RequestId, RetryPolicy, Settings, Write};

use crate::nodes::support::{Nodes, request};

const ALL: [usize; 5] = [0, 1, 2, 3, 4];

fn set(value: &str) -> Request {
    request("k", Operation::Write(Write::Set(value.into())))
}

fn get() -> Request {
    request("k", Operation::Read(Read::Cells(vec![CellId::value()])))
}

/// The first answer's value.
fn first_value(answers: &[(RequestId, Answer)]) -> String {
    let [(_, Answer::Found(found)), ..] = answers else { panic!("{answers:?}") };
    let value = found.cell(&CellId::value()).and_then(|cell| crdt::reading::winner(&cell.live));
    String::from_utf8_lossy(&value.expect("there is one")).into_owned()
}

#[test]
fn write_does_not_overtake_an_earlier_write_on_a_longer_route() {
    let mut nodes = Nodes::new(5, Settings::default());
    nodes.set_view(3, &[3, 4]);
    let first = nodes.handle(3, Event::Client(RequestId(98), set("first")));
    nodes.set_view(3, &ALL);
    nodes.send(3, set("second"));
    nodes.deliver(3, first);
    assert_eq!(first_value(&nodes.send(0, get())), "second");
}

#[test]
fn write_does_not_overtake_an_earlier_read_on_a_longer_route() {
    let mut nodes = Nodes::new(5, Settings::default());
    nodes.send(0, set("old"));
    nodes.set_view(3, &[3, 4]);
    let read = nodes.handle(3, Event::Client(RequestId(98), get()));
    nodes.set_view(3, &ALL);
    nodes.send(3, set("new"));
    assert_eq!(first_value(&nodes.answers_to(|nodes| nodes.deliver(3, read))), "old");
    assert_eq!(first_value(&nodes.send(0, get())), "new");
}

#[test]
fn writes_keep_their_order_when_the_route_changes_at_an_intermediate_node() {
    let mut nodes = Nodes::new(5, Settings::default());
    nodes.set_view(3, &[3, 4]);
    nodes.set_view(4, &[1, 2, 3, 4]);
    let (_, forward) = nodes.handle(3, Event::Client(RequestId(98), set("first"))).remove(0);
    let first = nodes.handle(4, Event::Peer(nodes.id(3), forward));
    nodes.set_view(4, &ALL);
    nodes.send(3, set("second"));
    nodes.deliver(4, first);
    assert_eq!(first_value(&nodes.send(0, get())), "second");
}

/// The first write must not be retried after the second, which waited for it.
#[test]
fn retried_write_stays_ahead_of_the_writes_queued_behind_it() {
    let mut nodes = Nodes::new(5, Settings { repeats_writes: RetryPolicy::IfGone, ..Settings::default() });
    nodes.set_view(3, &[1, 2, 3, 4]);
    nodes.up_undetected(&[0, 2, 3, 4]);
    nodes.send(3, set("first"));
    nodes.set_view(3, &ALL);
    nodes.send(3, set("second"));
    let answers = nodes.answers_to(|nodes| {
        nodes.up(&[0, 2, 3, 4]);
        nodes.pass_time(10);
    });
    assert!(matches!(answers[..], [(_, Answer::Written(_)), (_, Answer::Written(_))]), "{answers:?}");
    assert_eq!(first_value(&nodes.send(0, get())), "second");
}

#[test]
fn marking_an_unrelated_node_down_does_not_make_a_request_wait_for_earlier_ones() {
    let mut nodes = Nodes::new(5, Settings::default());
    nodes.handle(3, Event::Client(RequestId(98), set("slow")));
    nodes.set_view(3, &[0, 1, 2, 3]);
    assert_eq!(nodes.send(3, request("other", Operation::Write(Write::RemoveKey))).len(), 1);
}
