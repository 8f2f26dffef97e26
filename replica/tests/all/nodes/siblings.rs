//! Many siblings of one cell.

use replica::{Answer, ByteString, CellId, Operation, Quorum, Read, Request, Settings, Write};

use crate::nodes::support::{Nodes, request};

/// How many siblings each node has of the key.
fn sibling_counts(nodes: &mut Nodes) -> Vec<usize> {
    let quorum = Quorum { nodes: Some(1), ..Quorum::default() };
    let read = || Request { quorum, ..request("k", Operation::Read(Read::Cells(vec![CellId::value()]))) };
    let of_one = |at| match &nodes.send(at, read())[..] {
        [(_, Answer::Found(found))] => found.cell(&CellId::value()).map_or(0, |cell| cell.live.len()),
        other => panic!("one answer: {other:?}"),
    };
    (0..3).map(of_one).collect()
}

/// Replicas must apply thousands of siblings of one key together: comparing all pairs for each event takes minutes.
#[test]
#[ignore = "long: many events"]
fn twenty_thousand_siblings_written_at_once_replicate_and_one_overwrite_replaces_them_all() {
    let mut nodes = Nodes::new(3, Settings::default());
    let values = (0..20_000).map(|n| ByteString::from(n.to_string())).collect();
    let write = Write::PutObserved(CellId::value(), values, Box::default());
    nodes.send(0, request("k", Operation::Write(write)));
    assert_eq!(sibling_counts(&mut nodes), [20_000; 3]);
    nodes.send(1, request("k", Operation::Write(Write::Set("one".into()))));
    assert_eq!(sibling_counts(&mut nodes), [1; 3]);
}
