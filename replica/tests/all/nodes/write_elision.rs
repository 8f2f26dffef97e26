//! A single node skips a redundant write if no client has seen the existing dot. It must answer like a node that never
//! skips.

use std::sync::Arc;

use replica::{
    Answer, ByteString, CellId, CellKind, Exposure, Failure, Keys, Observed, Operation, Procedures, Read, Request,
    Settings, Write,
};

use crate::nodes::support::{Nodes, request};

/// Client operations on one cell with observable effects.
#[derive(Clone, Copy, Debug)]
enum Op {
    /// Write the cell, present or not.
    Write,
    /// Another cell is written.
    WriteOther,
    /// Remove it.
    Remove,
    /// Read its dots, and remember them.
    Read,
    /// Remove the dots read.
    RemoveSeen,
    /// Start again.
    Restart,
}

const OPS: [Op; 6] = [Op::Write, Op::WriteOther, Op::Remove, Op::Read, Op::RemoveSeen, Op::Restart];

fn put(kind: CellKind, name: &str) -> Write {
    match kind {
        CellKind::Member => Write::Add(vec![name.as_bytes().into()]),
        _ => Write::Put(kind, vec![(name.as_bytes().into(), b"1".as_slice().into())]),
    }
}

fn read(cell: &CellId) -> Request {
    request("k", Operation::Read(Read::Cells(vec![cell.clone()])))
}

/// A client of a node, and what it has seen.
struct Client {
    node: Nodes,
    seen: Observed,
    /// Whether its answers expose dots.
    exposure: Exposure,
}

impl Client {
    fn new(exposure: Exposure) -> Self {
        Self { node: Nodes::new(1, Settings::default()), seen: Observed::default(), exposure }
    }

    fn write(&mut self, write: Write) {
        let command = Request { tells: self.exposure, ..request("k", Operation::Write(write)) };
        let answers = self.node.send(0, command);
        assert!(matches!(&answers[..], [(_, Answer::Written(_))]), "{answers:?}");
    }

    fn perform(&mut self, op: Op, cell: &CellId) {
        match op {
            Op::Write => self.write(put(cell.kind, "x")),
            Op::WriteOther => self.write(put(cell.kind, "y")),
            Op::Remove => self.write(Write::Remove(cell.kind, vec![ByteString(cell.name.clone())])),
            Op::Read => {
                let answers = self.node.send(0, read(cell));
                let [(_, Answer::Found(found))] = &answers[..] else { panic!("{answers:?}") };
                let dots = found.cell(cell).map(|state| state.live.dots().copied().collect());
                self.seen = Observed { context: dots.unwrap_or_default(), seen: Vec::new() };
            }
            Op::RemoveSeen => {
                let seen = Box::new(self.seen.clone());
                self.write(Write::RemoveObserved(cell.clone(), seen));
            }
            Op::Restart => self.node.restart(0),
        }
    }

    fn exists(&mut self, cell: &CellId) -> bool {
        let command = Request { tells: self.exposure, ..read(cell) };
        let answers = self.node.send(0, command);
        matches!(&answers[..], [(_, Answer::Found(found))] if found.of(cell.kind).count() > 0)
    }
}

#[test]
#[ignore = "long: many events"]
fn skipping_re_adds_of_an_existing_set_member_changes_no_result_in_any_order_of_operations() {
    const STEPS: u32 = 4;
    for cell in [CellId::member("x"), CellId::score("x")] {
        for number in 0..OPS.len().pow(STEPS) {
            let rest = (0..STEPS).map(|at| OPS[number / OPS.len().pow(at) % OPS.len()]);
            let ops: Vec<Op> = std::iter::once(Op::Write).chain(rest).collect();
            let [mut one, mut other] = [Exposure::Values, Exposure::Events].map(Client::new);
            for op in &ops {
                one.perform(*op, &cell);
                other.perform(*op, &cell);
                assert_eq!(one.exists(&cell), other.exists(&cell), "{cell:?}, {ops:?}");
            }
        }
    }
}

#[test]
fn single_node_writes_nothing_on_re_adding_a_set_member_unless_a_client_has_read_its_dot() {
    for kind in [CellKind::Member, CellKind::Score] {
        let mut client = Client::new(Exposure::Values);
        client.write(put(kind, "x"));
        let written = client.node.last_batch(0);
        client.write(put(kind, "x"));
        client.write(Write::Remove(kind, vec![b"nobody".as_slice().into()]));
        assert_eq!(client.node.last_batch(0), written, "{kind:?}");
        client.perform(Op::Read, &CellId { kind, name: b"x".to_vec() });
        client.write(put(kind, "x"));
        assert!(client.node.last_batch(0) > written, "{kind:?}");
    }
}

/// Adds a member twice, and returns the number of events.
#[derive(Debug)]
struct Twice;

impl Procedures for Twice {
    fn call(&self, _: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        let before = keys.next_dot().counter;
        for _ in 0..2 {
            keys.write(b"k", &put(CellKind::Member, "x"))?;
        }
        Ok(vec![(keys.next_dot().counter - before) as u8])
    }
}

/// It may read dots between its writes, and return them.
#[test]
fn re_adding_an_existing_set_member_inside_a_stored_procedure_is_still_written() {
    let mut one = Nodes::with_procedures(1, Settings::default(), Arc::new(Twice));
    let answers = one.send(0, request("k", Operation::Write(Write::Call(ByteString::default()))));
    assert!(matches!(&answers[..], [(_, Answer::Written(written))] if written.said.0 == [2]), "{answers:?}");
}

/// Peers have the existing dot, and their removals remove just that.
#[test]
fn re_adding_an_existing_set_member_is_still_written_when_the_node_has_peers() {
    let mut nodes = Nodes::new(2, Settings::default());
    let add = || Request { tells: Exposure::Values, ..request("k", Operation::Write(put(CellKind::Member, "x"))) };
    nodes.send(0, add());
    let written = nodes.last_batch(0);
    nodes.send(0, add());
    assert!(nodes.last_batch(0) > written);
}
