//! The merge rule of consumer groups under `crdt::laws`.

use std::collections::{BTreeMap, BTreeSet};

use causal::{DotFun, Siblings};
use crdt::laws::{Arbitrary, Gen, Mode, Site, Subject, Visible, check};
use crdt::{Content, Hlc};
use replica::{Actor, CellState, Dot, Entry, Incarnation, NodeId};

use crate::types::stream::EntryId;
use crate::types::stream::progress::{Mark, Marks, note};

#[derive(Clone, Copy, Debug)]
enum Command {
    Add(u8),
    /// Delivers every unread entry up to this id.
    Read(u8),
}

impl Arbitrary for Command {
    fn arbitrary(g: &mut Gen) -> Self {
        (if bool::arbitrary(g) { Self::Add } else { Self::Read })(u8::arbitrary(g) % 5)
    }
}

#[derive(Clone, Default, PartialEq)]
struct State {
    entries: BTreeMap<Dot, u8>,
    note: Siblings<Actor, Entry>,
}

#[derive(Clone)]
struct Stream {
    actor: Actor,
    state: State,
}

fn actor(site: Site) -> Actor {
    let node = NodeId(uuid::Uuid::from_u128(site.replica.into()));
    Actor { node, incarnation: Incarnation(u32::from(site.life) + 1) }
}

fn id(number: u8) -> EntryId {
    EntryId { ms: number.into(), seq: 1 }
}

fn cell(live: DotFun<Actor, Entry>) -> CellState {
    CellState { live, ..CellState::default() }
}

impl Stream {
    fn marks(&self) -> Option<Marks> {
        Marks::of(&cell(self.state.note.live().clone()))
    }
}

impl Subject for Stream {
    type Command = Command;
    /// The ids of the unread entries.
    type Value = BTreeSet<u8>;
    type Delta = State;

    fn start(site: Site) -> Self {
        Self { actor: actor(site), state: State::default() }
    }

    fn run(&mut self, _: u64, command: &Command) -> Option<(State, Hlc)> {
        let mut delta = State::default();
        let known = self.state.note.context();
        match *command {
            Command::Add(number) => {
                let made = self.state.entries.keys().filter(|dot| dot.actor == self.actor).count();
                delta.entries.insert(Dot::new(self.actor, made as u64 + 1), number);
            }
            Command::Read(number) => {
                let seen = Some((self.actor, self.state.entries.keys().copied().collect()));
                let mark = Mark { last: id(number), seen, unread: Vec::new() };
                let bytes = match self.marks() {
                    Some(marks) => marks.note_with(mark).0,
                    None => note(mark.last, &[mark], super::EntriesRead::Derived).0,
                };
                let entry = Entry { at: Hlc(0), content: Content::Value { bytes, seen: Vec::new() } };
                let dot = Dot::new(self.actor, known.max(&self.actor) + 1);
                delta.note = Siblings::from_parts(DotFun::from_iter([(dot, entry)]), known.clone());
            }
        }
        self.apply(&delta);
        Some((delta, Hlc(0)))
    }

    fn apply(&mut self, delta: &State) {
        self.state.entries.extend(&delta.entries);
        self.state.note.sync(&delta.note).expect("no dot is used twice");
    }

    fn merge(&mut self, other: &Self) {
        self.apply(&other.state);
    }

    fn value(&self) -> BTreeSet<u8> {
        let marks = self.marks();
        let entry = Entry { at: Hlc(0), content: Content::Member };
        let is_unread = |(dot, number): &(&Dot, &u8)| {
            let stored = cell(DotFun::from_iter([(**dot, entry.clone())]));
            marks.as_ref().is_none_or(|marks| marks.is_unread(id(**number), &stored))
        };
        self.state.entries.iter().filter(is_unread).map(|(_, number)| *number).collect()
    }

    fn same(&self, other: &Self) -> bool {
        self.state == other.state
    }

    fn renew(&mut self, site: Site) {
        self.actor = actor(site);
    }

    fn spec(visible: &Visible<'_, Command>) -> Option<BTreeSet<u8>> {
        let unread = visible.iter().filter_map(|event| match event.command {
            Command::Add(number) => {
                (!visible.is_seen(event, |by| matches!(by, Command::Read(last) if *last >= number))).then_some(number)
            }
            Command::Read(_) => None,
        });
        Some(unread.collect())
    }
}

#[test]
fn entry_stays_unread_across_merges_until_a_group_read_has_seen_it() {
    [Mode::Causal, Mode::States].into_iter().for_each(|mode| check::<Stream>(mode, seeds::count(300)));
}
