//! Cores as a driver outside this project runs them: with batches, and with no hidden call.

use std::collections::VecDeque;
use std::sync::Arc;

use replica::driver::{
    Action, Actor, Core, Event, Incarnation, MemoryStore, Message, NodeId, Now, PartitionId, RequestId, Settings,
};
use replica::service::{Answer, CellId, Failure, Keys, Operation, Procedures, Read, Request, Write};

use super::support::{Nodes, partition, request, unbundled};

/// Writes the key `here`, and then uses the key that the call names. It ignores errors.
#[derive(Debug)]
struct Careless;

impl Procedures for Careless {
    fn call(&self, key: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        keys.write(b"here", &Write::Set(b"called".to_vec()))?;
        let _ = keys.write(key, &Write::Set(b"called".to_vec()));
        Ok(Vec::new())
    }

    fn look(&self, key: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        let _ = keys.read(key, &Read::All);
        Ok(Vec::new())
    }
}

fn partition_of(key: &[u8]) -> PartitionId {
    if key.starts_with(b"here") {
        partition()
    } else {
        PartitionId::all().find(|it| *it != partition()).expect("another partition")
    }
}

struct Driven {
    ids: Vec<NodeId>,
    nodes: Vec<(Core, MemoryStore)>,
    now_ms: u64,
    sent: Vec<Message>,
}

impl Driven {
    fn new(configure: fn(Core) -> Core) -> Self {
        let layout = Nodes::new(3, Settings::default());
        let ids: Vec<NodeId> = (0..3).map(|at| layout.id(at)).collect();
        let node = |id: &NodeId| {
            let (actor, store) = (Actor { node: *id, incarnation: Incarnation(1) }, MemoryStore::new());
            let core =
                Core::new(actor, Settings::default(), [partition()].into_iter(), &store).expect("an empty store reads");
            (configure(core.with_procedures(Arc::new(Careless))), store)
        };
        let mut driven = Self { nodes: ids.iter().map(node).collect(), ids, now_ms: 0, sent: Vec::new() };
        for at in 0..3 {
            driven.handle(at, Event::View(layout.view(at, &[0, 1, 2])));
        }
        for tick in 0..60 {
            driven.now_ms += replica::driver::TICK_MS;
            driven.handle(tick % 3, Event::Tick);
        }
        driven
    }

    /// Handles an event and all that it causes. Returns the answers.
    fn handle(&mut self, at: usize, event: Event) -> Vec<Answer> {
        let now = Now { mono_ms: self.now_ms, wall_ms: 1_800_000_000_000 + self.now_ms };
        let (mut events, mut answers) = (VecDeque::from([(at, event)]), Vec::new());
        while let Some((at, event)) = events.pop_front() {
            let ((core, store), mut actions) = (&mut self.nodes[at], Vec::new());
            core.handle(now, event, store, &mut actions);
            for action in actions {
                match action {
                    Action::Write(batch) => {
                        store.apply(&batch);
                        events.push_back((at, Event::Flushed(batch.seq)));
                    }
                    Action::Send(to, message) => {
                        self.sent.extend(unbundled(self.ids[at], &message));
                        let to = self.ids.iter().position(|id| *id == to).expect("a member");
                        events.push_back((to, Event::Peer(self.ids[at], message)));
                    }
                    Action::Answer(_, answer) => answers.push(answer),
                    _ => {}
                }
            }
        }
        answers
    }

    fn ask(&mut self, at: usize, request: Request) -> Answer {
        self.now_ms += 1;
        let mut answers = self.handle(at, Event::Client(RequestId(self.now_ms), request));
        assert_eq!(answers.len(), 1);
        answers.remove(0)
    }

    fn has(&mut self, at: usize, key: &str) -> bool {
        let answer = self.ask(at, request(key, Operation::Read(Read::Cells(vec![CellId::value()]))));
        let Answer::Found(found) = answer else { panic!("{answer:?}") };
        found.cells.iter().any(|(_, cell)| !cell.live.is_empty())
    }
}

#[test]
fn key_of_another_partition_is_refused_by_name_and_nothing_is_written() {
    let mut nodes = Driven::new(|core| core.with_handovers().refusing_foreign_keys(partition_of));
    let uses = [
        request("there", Operation::Write(Write::Set(b"v".to_vec()))),
        request("there", Operation::Read(Read::All)),
        request("here", Operation::Write(Write::Call("there".into()))),
        request("here", Operation::Read(Read::Call("there".into()))),
    ];
    for at in 0..3 {
        for request in &uses {
            let answer = nodes.ask(at, request.clone());
            let Answer::Failed(Failure::Application(why)) = answer else { panic!("{request:?}: {answer:?}") };
            assert!(why.0.starts_with(b"the key \"there\" belongs to partition"));
        }
        assert!(!nodes.has(at, "here"));
    }
    let call = request("here", Operation::Write(Write::Call("here too".into())));
    assert!(matches!(nodes.ask(1, call), Answer::Written(_)));
    assert!(nodes.has(2, "here too"));
}

#[test]
fn core_without_the_guard_takes_any_key_as_before() {
    let call = request("here", Operation::Write(Write::Call("there".into())));
    assert!(matches!(Driven::new(|core| core).ask(0, call), Answer::Written(_)));
}

#[test]
fn with_handovers_an_owner_reads_its_own_copy_behind_a_barrier() {
    let forwards_reads = |configure| {
        let mut nodes = Driven::new(configure);
        nodes.ask(0, request("here", Operation::Write(Write::Set(b"v".to_vec()))));
        nodes.sent.clear();
        assert!(nodes.has(1, "here"));
        nodes.sent.iter().any(|message| format!("{message:?}").starts_with("Forward"))
    };
    assert!(forwards_reads(|core| core));
    assert!(!forwards_reads(Core::with_handovers));
}
