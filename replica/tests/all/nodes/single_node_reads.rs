//! Reads on a single node: answered at once, and never with unflushed data.

use replica::{Answer, CellId, CellKind, Operation, QuorumKind, Read, Settings, Write};

use crate::nodes::support::{Nodes, request};

fn read() -> replica::Request {
    request("k", Operation::Read(Read::Cells(vec![CellId::value()])))
}

fn write(value: &str) -> replica::Request {
    let value = (String::new().as_bytes().into(), value.as_bytes().into());
    request("k", Operation::Write(Write::Put(CellKind::Value, vec![value])))
}

#[test]
fn single_node_read_fast_path_returns_the_same_answer_as_the_normal_path() {
    let mut one = Nodes::new(1, Settings::default());
    one.send(0, write("v"));
    let immediate = one.read_alone(0, &read()).expect("nobody else need be asked");
    assert!(matches!(&immediate, Answer::Found(found) if found.kind == Some(CellKind::Value)));
    let [(_, normal)] = &one.send(0, read())[..] else { panic!("one answer") };
    assert_eq!(immediate, *normal);
}

/// A value that was read must survive a power loss.
#[test]
fn single_node_read_fast_path_is_not_used_while_an_earlier_write_is_unflushed() {
    let mut one = Nodes::new(1, Settings::default());
    one.hold_flushes();
    assert!(one.send(0, write("v")).is_empty());
    assert_eq!(one.read_alone(0, &read()), None);
    one.flush(0);
    assert!(one.read_alone(0, &read()).is_some());
}

#[test]
fn single_node_read_fast_path_is_not_used_for_writes_several_owners_or_a_quorum_above_one() {
    let mut two = Nodes::new(2, Settings::default());
    two.send(0, write("v"));
    assert_eq!(two.read_alone(0, &read()), None);
    two.up(&[0]);
    assert_eq!(two.read_alone(0, &read()), None, "an owner that is away is one all the same");
    let one = Nodes::new(1, Settings::default());
    let mut needs_two = read();
    (needs_two.quorum.nodes, needs_two.quorum.kind) = (Some(2), QuorumKind::Strict);
    assert_eq!(one.read_alone(0, &needs_two), None);
    assert_eq!(one.read_alone(0, &write("v")), None, "a write is none");
}
