//! A node that is alone does not say again what nobody has heard yet: whatever is asked of it, its answers are those of
//! one that does.

use std::sync::Arc;

use replica::{
    Answer, ByteString, CellId, CellKind, Exposure, Failure, Keys, Observed, Operation, Procedures, Read, Request,
    Settings, Write,
};

use crate::nodes::support::{Nodes, request};

/// What clients may do with one cell that others can tell of.
#[derive(Clone, Copy, Debug)]
enum Deed {
    /// Say what is there, or is to be.
    Say,
    /// Another cell is written.
    SayElsewhere,
    /// Remove it.
    Remove,
    /// Look at its events, and remember them.
    See,
    /// Remove what was seen.
    RemoveSeen,
    /// Start again.
    Restart,
}

const DEEDS: [Deed; 6] = [Deed::Say, Deed::SayElsewhere, Deed::Remove, Deed::See, Deed::RemoveSeen, Deed::Restart];

fn say(kind: CellKind, name: &str) -> Write {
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
    /// What it makes of answers to plain writes.
    tells: Exposure,
}

impl Client {
    fn new(tells: Exposure) -> Self {
        Self { node: Nodes::new(1, Settings::default()), seen: Observed::default(), tells }
    }

    fn write(&mut self, write: Write) {
        let asked = Request { tells: self.tells, ..request("k", Operation::Write(write)) };
        let answers = self.node.ask(0, asked);
        assert!(matches!(&answers[..], [(_, Answer::Written(_))]), "{answers:?}");
    }

    fn do_it(&mut self, deed: Deed, cell: &CellId) {
        match deed {
            Deed::Say => self.write(say(cell.kind, "x")),
            Deed::SayElsewhere => self.write(say(cell.kind, "y")),
            Deed::Remove => self.write(Write::Remove(cell.kind, vec![ByteString(cell.name.clone())])),
            Deed::See => {
                let answers = self.node.ask(0, read(cell));
                let [(_, Answer::Found(found))] = &answers[..] else { panic!("{answers:?}") };
                let dots = found.cell(cell).map(|state| state.live.dots().copied().collect());
                self.seen = Observed { context: dots.unwrap_or_default(), seen: Vec::new() };
            }
            Deed::RemoveSeen => {
                let seen = Box::new(self.seen.clone());
                self.write(Write::RemoveObserved(cell.clone(), seen));
            }
            Deed::Restart => self.node.restart(0),
        }
    }

    fn is_there(&mut self, cell: &CellId) -> bool {
        let asked = Request { tells: self.tells, ..read(cell) };
        let answers = self.node.ask(0, asked);
        matches!(&answers[..], [(_, Answer::Found(found))] if found.of(cell.kind).count() > 0)
    }
}

#[test]
#[ignore = "long: many events"]
fn skipping_redundant_writes_changes_no_answer_in_any_order_of_operations() {
    const THEN: u32 = 4;
    for cell in [CellId::member("x"), CellId::score("x")] {
        for number in 0..DEEDS.len().pow(THEN) {
            let then = (0..THEN).map(|at| DEEDS[number / DEEDS.len().pow(at) % DEEDS.len()]);
            let deeds: Vec<Deed> = std::iter::once(Deed::Say).chain(then).collect();
            let [mut one, mut other] = [Exposure::Values, Exposure::Events].map(Client::new);
            for deed in &deeds {
                one.do_it(*deed, &cell);
                other.do_it(*deed, &cell);
                assert_eq!(one.is_there(&cell), other.is_there(&cell), "{cell:?}, {deeds:?}");
            }
        }
    }
}

#[test]
fn single_node_skips_a_redundant_write_unless_a_client_has_read_its_dot() {
    for kind in [CellKind::Member, CellKind::Score] {
        let mut client = Client::new(Exposure::Values);
        client.write(say(kind, "x"));
        let written = client.node.written(0);
        client.write(say(kind, "x"));
        client.write(Write::Remove(kind, vec![b"nobody".as_slice().into()]));
        assert_eq!(client.node.written(0), written, "{kind:?}");
        client.do_it(Deed::See, &CellId { kind, name: b"x".to_vec() });
        client.write(say(kind, "x"));
        assert!(client.node.written(0) > written, "{kind:?}");
    }
}

/// Adds a member twice, and says how many events that took.
#[derive(Debug)]
struct Twice;

impl Procedures for Twice {
    fn call(&self, _: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        let before = keys.next_dot().counter;
        for _ in 0..2 {
            keys.write(b"k", &say(CellKind::Member, "x"))?;
        }
        Ok(vec![(keys.next_dot().counter - before) as u8])
    }
}

/// Between its writes it may have looked, and tell what it saw.
#[test]
fn redundant_write_inside_a_procedure_is_not_skipped() {
    let mut one = Nodes::with_procedures(1, Settings::default(), Arc::new(Twice));
    let answers = one.ask(0, request("k", Operation::Write(Write::Call(ByteString::default()))));
    assert!(matches!(&answers[..], [(_, Answer::Written(written))] if written.said.0 == [2]), "{answers:?}");
}

/// Others have heard of it: what they remove is what they have heard of.
#[test]
fn redundant_write_is_not_skipped_when_the_node_has_peers() {
    let mut nodes = Nodes::new(2, Settings::default());
    let add = || Request { tells: Exposure::Values, ..request("k", Operation::Write(say(CellKind::Member, "x"))) };
    nodes.ask(0, add());
    let written = nodes.written(0);
    nodes.ask(0, add());
    assert!(nodes.written(0) > written);
}
