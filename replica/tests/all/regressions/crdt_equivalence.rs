//! In-memory CRDTs and a cluster's cells must read the same after the same operations and deliveries.

use crdt::{AwMap, AwSet, DotStore, Edit, Error, MvRegister, Num, reading};
use replica::{Actor, ByteString, CellId, CellKind, Event, Message, Ticket, Write};

use super::{Replica, exchange, node, pass_time, request};

/// One node's objects in memory.
struct InMemory {
    number: crdt::Replica<Num<Actor>>,
    members: crdt::Replica<AwSet<Actor, String>>,
    fields: crdt::Replica<AwMap<String, Num<Actor>>>,
    text: crdt::Replica<MvRegister<Actor, Vec<u8>>>,
}

fn new<S: DotStore<Actor = Actor>>(at: usize) -> crdt::Replica<S> {
    let actor = Actor { node: node(at as u128 + 1), incarnation: replica::Incarnation(1) };
    crdt::Replica::new(causal::Minter::once(actor))
}

impl InMemory {
    fn new(at: usize) -> Self {
        Self { number: new(at), members: new(at), fields: new(at), text: new(at) }
    }

    /// Has it seen all that the other has?
    fn covers(&self, other: &Self) -> bool {
        self.number.state().context().covers(other.number.state().context())
            && self.members.state().context().covers(other.members.state().context())
            && self.fields.state().context().covers(other.fields.state().context())
            && self.text.state().context().covers(other.text.state().context())
    }
}

/// Both forms on three nodes.
struct Nodes {
    replicas: Vec<Replica>,
    in_memory_crdts: Vec<InMemory>,
    wall_ms: u64,
}

impl Nodes {
    /// Runs an operation at a node in both forms, and delivers it to the `up` nodes.
    fn run<S: DotStore<Actor = Actor>>(
        &mut self,
        (at, up): (usize, &[usize]),
        (key, write): (&str, Write),
        object: impl Fn(&mut InMemory) -> &mut crdt::Replica<S>,
        change: impl FnOnce(&mut Edit<'_, S>) -> Result<(), Error<Actor>>,
    ) {
        self.wall_ms += 1;
        self.replicas.iter_mut().for_each(|cells| cells.wall_ms = self.wall_ms);
        let mut command = request(key, write);
        command.quorum = replica::Quorum::of(1);
        // The receiver coordinates, and never forwards to a newer node.
        command.timeout_ms = Some(0);
        let sent = self.replicas[at].handle(Event::Peer(node(99), Message::Forward(Ticket(7), command)));
        exchange(&mut self.replicas, up, at, sent);
        let delta = object(&mut self.in_memory_crdts[at]).edit_at(self.wall_ms, change).expect("there is a dot");
        for to in up.iter().filter(|to| **to != at) {
            object(&mut self.in_memory_crdts[*to]).apply(&delta).expect("no dot twice");
        }
    }

    /// Fully syncs two nodes.
    fn sync(&mut self, x: usize, y: usize) {
        pass_time(&mut self.replicas, &[x, y], 40);
        for (to, from) in [(x, y), (y, x)] {
            let [to, from] = self.in_memory_crdts.get_disjoint_mut([to, from]).expect("two nodes");
            to.number.merge(from.number.state()).expect("no dot twice");
            to.members.merge(from.members.state()).expect("no dot twice");
            to.fields.merge(from.fields.state()).expect("no dot twice");
            to.text.merge(from.text.state()).expect("no dot twice");
        }
    }

    fn compare(&self, at: usize) {
        let (contents, memory) = (self.replicas[at].contents(), &self.in_memory_crdts[at]);
        let cell = |key: &str, id: CellId| contents.cells.get(&(key.as_bytes().to_vec(), id)).map(|state| &state.live);
        let number = |key: &str, id: CellId| {
            let text = reading::winner(cell(key, id)?)?;
            Some(reading::parse_integer(&text).expect("a number"))
        };
        assert_eq!(number("number", CellId::value()), memory.number.value(), "the number at node {at}");
        for name in NAMES {
            let is_member = cell("members", CellId::member(name)).is_some_and(reading::is_present);
            assert_eq!(is_member, memory.members.contains(name), "member {name} at node {at}");
            let expected = memory.fields.get(name).and_then(Num::value);
            assert_eq!(number("fields", CellId::field(name)), expected, "field {name} at node {at}");
        }
        let mut texts: Vec<Vec<u8>> = cell("text", CellId::value()).into_iter().flat_map(siblings).collect();
        let mut expected: Vec<Vec<u8>> = memory.text.values().cloned().collect();
        texts.sort();
        expected.sort();
        assert_eq!(texts, expected, "the siblings at node {at}");
    }
}

fn siblings(cell: &reading::Cell<Actor>) -> Vec<Vec<u8>> {
    reading::siblings(cell).into_iter().map(|sibling| sibling.value.into_owned()).collect()
}

const NAMES: [&str; 3] = ["x", "y", "z"];

/// A deterministic pseudo-random generator.
struct Rng(u64);

impl Rng {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        ((self.0 >> 33) as usize) % end
    }
}

/// One operation of any type, in both forms.
fn step(nodes: &mut Nodes, rng: &mut Rng) {
    let (at, is_delivered) = (rng.below(3), rng.below(2) == 0);
    // A replica holds a delta that arrives out of order, and an object in memory applies it.
    let clocks: Vec<_> = nodes.replicas.iter().map(|replica| replica.contents().clock).collect();
    let is_current =
        |to: usize| clocks[to].covers(&clocks[at]) && nodes.in_memory_crdts[to].covers(&nodes.in_memory_crdts[at]);
    let may_receive = |to: &usize| *to == at || (is_delivered && is_current(*to));
    let up: Vec<usize> = (0..3).filter(may_receive).collect();
    let (name, amount) = (NAMES[rng.below(3)], rng.below(9) as i64 - 4);
    let (route, bytes) = ((at, up.as_slice()), |text: String| text.into_bytes());
    let (value, names) = (CellId::value(), || vec![ByteString::from(name)]);
    match rng.below(12) {
        0 => {
            nodes.run(route, ("number", Write::Set(bytes(amount.to_string()))), |it| &mut it.number, |n| n.set(amount))
        }
        1 | 2 => nodes.run(route, ("number", Write::Increment(value, amount)), |it| &mut it.number, |n| n.add(amount)),
        3 => nodes.run(route, ("number", Write::RemoveKey), |it| &mut it.number, |n| n.clear()),
        4 => nodes.run(route, ("members", Write::Add(names())), |it| &mut it.members, |set| set.add(name)),
        5 => {
            let remove = Write::Remove(CellKind::Member, names());
            nodes.run(route, ("members", remove), |it| &mut it.members, |set| set.remove(name));
        }
        6 => {
            let put = Write::Put(CellKind::Field, vec![(name.into(), amount.to_string().into())]);
            nodes.run(route, ("fields", put), |it| &mut it.fields, |map| map.at(name).set(amount));
        }
        7 => {
            let add = Write::Increment(CellId::field(name), amount);
            nodes.run(route, ("fields", add), |it| &mut it.fields, |map| map.at(name).add(amount));
        }
        8 => {
            let remove = Write::Remove(CellKind::Field, names());
            nodes.run(route, ("fields", remove), |it| &mut it.fields, |map| map.remove(name));
        }
        9 => nodes.run(route, ("fields", Write::RemoveKey), |it| &mut it.fields, |map| map.clear()),
        10 => {
            let text = bytes(format!("text {}", nodes.wall_ms));
            let set = Write::Set(text.clone());
            nodes.run(route, ("text", set), |it| &mut it.text, |register| register.write(text));
        }
        _ => nodes.run(route, ("text", Write::RemoveKey), |it| &mut it.text, |register| register.clear()),
    }
}

#[test]
fn replicas_hold_the_same_values_as_in_memory_crdts_after_the_same_random_operations() {
    for seed in 1..=seeds::count(200) {
        let mut rng = Rng(seed);
        let all = [1, 2, 3];
        let mut nodes = Nodes {
            replicas: all.iter().map(|n| Replica::new(*n, &all, &all, 1 << 20)).collect(),
            in_memory_crdts: (0..3).map(InMemory::new).collect(),
            wall_ms: 1,
        };
        for _ in 0..60 {
            if rng.below(6) == 0 {
                let x = rng.below(3);
                nodes.sync(x, (x + 1) % 3);
            } else {
                step(&mut nodes, &mut rng);
            }
            (0..3).for_each(|at| nodes.compare(at));
        }
    }
}
