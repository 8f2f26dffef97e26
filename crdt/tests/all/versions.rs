//! Versions of one app that are in use together.
//!
//! The rule: an old version changes nothing for a new one, and reads exactly what it knows. So each run is made twice, once
//! with old versions among the replicas and once with the newest everywhere, and the two are compared.
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

mod late_edits;
mod migrations;
mod ordinary_types;

use std::collections::BTreeMap;

use crdt::causal::{DecodeError, Reader, Reason};
use crdt::hub::{Device, Hub, Status, Typed};
use crdt::prelude::*;
use crdt::{ChangeKind, ItemBytes, KeyBytes, Memory, Options, StoreBytes, SyncSession};
use fastrand::Rng;

use crate::hub::Node;

/// An enum with so many variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Kind<const VARIANTS: u8>(u8);

impl<const VARIANTS: u8> ItemBytes for Kind<VARIANTS> {
    const NAME: &'static str = "kind";

    fn write_item(&self, _: Option<&Self>, out: &mut Vec<u8>) {
        out.push(self.0);
    }

    fn read_item(_: Option<&Self>, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let [byte] = from.array()?;
        if byte < VARIANTS { Ok(Self(byte)) } else { Err(from.refuse(Reason::OtherKind(byte))) }
    }
}

impl<const VARIANTS: u8> KeyBytes for Kind<VARIANTS> {
    fn write_key(&self, out: &mut Vec<u8>) {
        self.write_item(None, out);
    }

    fn read_key(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Self::read_item(None, from)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct First {
    priority: LwwRegister<Kind<2>>,
    stage: MvRegister<Kind<2>>,
    labels: AwSet<Kind<2>>,
    hours: Map<Kind<2>, Counter>,
    steps: List<LwwRegister<Kind<2>>>,
    history: Seq<Kind<2>>,
    notes: Text,
    unknown: Unknown,
}

/// It has one more variant and one more field.
#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Second {
    notes: Text,
    priority: LwwRegister<Kind<3>>,
    stage: MvRegister<Kind<3>>,
    labels: AwSet<Kind<3>>,
    hours: Map<Kind<3>, Counter>,
    steps: List<LwwRegister<Kind<3>>>,
    history: Seq<Kind<3>>,
    owner: LwwRegister<Kind<3>>,
    unknown: Unknown,
}

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Third {
    owner: LwwRegister<Kind<4>>,
    priority: LwwRegister<Kind<4>>,
    stage: MvRegister<Kind<4>>,
    labels: AwSet<Kind<4>>,
    hours: Map<Kind<4>, Counter>,
    steps: List<LwwRegister<Kind<4>>>,
    history: Seq<Kind<4>>,
    notes: Text,
    unknown: Unknown,
}

/// An edit: which one, and its variant.
#[derive(Clone, Copy, Debug)]
struct Step(u8, u8);

const EDITS_OF_HISTORY: std::ops::Range<u8> = 10..12;
const EDIT_OF_OWNER: u8 = 13;

#[derive(Clone, Debug, PartialEq)]
struct View {
    priority: Option<u8>,
    stage: Vec<u8>,
    labels: Vec<u8>,
    hours: BTreeMap<u8, i64>,
    steps: Vec<Option<u8>>,
    history: Vec<u8>,
    notes: String,
    owner: Option<u8>,
}

impl View {
    /// Returns what a version with so many variants must read.
    fn known_to(mut self, variants: u8) -> Self {
        let is_known = |kind: &u8| *kind < variants;
        self.priority = self.priority.filter(is_known);
        self.stage.retain(is_known);
        self.labels.retain(is_known);
        self.hours.retain(|kind, _| is_known(kind));
        self.steps.iter_mut().for_each(|step| *step = step.filter(is_known));
        if !self.history.iter().all(is_known) {
            self.history.clear();
        }
        self.owner = self.owner.filter(|kind| variants > 2 && is_known(kind));
        self
    }
}

trait Schema: StoreBytes<Actor = ActorId> + 'static {
    fn apply(ticket: &mut Edit<'_, Self>, step: Step) -> Result<(), EditError>;
    fn view(&self) -> View;
}

macro_rules! schema {
    ($name:ident $(, $owner:ident)?) => {
        impl Schema for $name {
            fn apply(ticket: &mut Edit<'_, Self>, Step(edit, kind): Step) -> Result<(), EditError> {
                let steps = ticket.steps().len();
                match edit {
                    0 => ticket.priority().set(Kind(kind)),
                    1 => ticket.stage().set(Kind(kind)),
                    2 => ticket.stage().clear(),
                    3 => ticket.labels().add(Kind(kind)),
                    4 => ticket.labels().remove(Kind(kind)),
                    5 => ticket.hours().at(Kind(kind)).add(1),
                    6 => ticket.hours().remove(Kind(kind)),
                    7 => ticket.steps().push()?.set(Kind(kind)),
                    8 if steps > 0 => ticket.steps().remove(0),
                    9 if steps > 0 => ticket.steps().move_to(0, steps - 1),
                    10 => ticket.history().push(Kind(kind)),
                    11 => ticket.history().clear(),
                    $(EDIT_OF_OWNER => ticket.$owner().set(Kind(kind)),)?
                    _ => ticket.notes().push(&kind.to_string()),
                }
            }

            fn view(&self) -> View {
                View {
                    priority: self.priority.value().map(|it| it.0),
                    stage: self.stage.values().map(|it| it.0).collect(),
                    labels: self.labels.iter().map(|it| it.0).collect(),
                    hours: self.hours.iter().map(|(kind, hours)| (kind.0, hours.value())).collect(),
                    steps: self.steps.iter().map(|step| step.value().map(|it| it.0)).collect(),
                    history: self.history.iter().map(|it| it.0).collect(),
                    notes: self.notes.to_string(),
                    owner: None$(.or(self.$owner.value().map(|it| it.0)))?,
                }
            }
        }
    };
}

schema!(First);
schema!(Second, owner);
schema!(Third, owner);

/// One end of a sync, which takes what has arrived and returns what to send.
type Connection<'a> = Box<dyn FnMut(&[u8]) -> Vec<u8> + 'a>;

/// A replica of any version.
trait App {
    /// Returns whether the edit was made.
    fn make(&mut self, step: Step) -> bool;
    /// Returns what it reads, and the number of values that it reports as undecodable.
    fn read(&self) -> (View, usize);
    fn connect(&mut self) -> Connection<'_> {
        unreachable!("a device has no peers")
    }
    fn sync_with(&mut self, _node: &mut Node) {
        unreachable!("a peer has no node")
    }
}

impl<S: Schema> App for Durable<S, Memory> {
    fn make(&mut self, step: Step) -> bool {
        self.edit(|ticket| S::apply(ticket, step)).is_ok()
    }

    fn read(&self) -> (View, usize) {
        (self.view(), crdt::undecodable(&**self))
    }

    fn connect(&mut self) -> Connection<'_> {
        let mut session = SyncSession::new();
        Box::new(move |received| {
            session.receive(self, received).unwrap();
            session.poll(self).unwrap()
        })
    }
}

impl<S: Schema> App for Device<Memory, Typed<S>> {
    fn make(&mut self, step: Step) -> bool {
        self.edit(|ticket| S::apply(ticket, step)).is_ok()
    }

    fn read(&self) -> (View, usize) {
        (self.view(), crdt::undecodable(&**self))
    }

    fn sync_with(&mut self, node: &mut Node) {
        node.sync(self);
        assert_eq!(self.status(), Status::Synced);
    }
}

fn open_as<S: Schema>(storage: Memory, mut random: Rng, has_node: bool) -> Box<dyn App> {
    let clock = || 1_800_000_000_000;
    match has_node {
        true => {
            Box::new(Device::<_, Typed<S>>::open_as(storage, clock, move || Ok(random.u128(..).to_le_bytes())).unwrap())
        }
        false => {
            let options = Options::new(clock, move || Ok(ActorId(random.u64(..))));
            Box::new(Durable::<S, _>::open_with(storage, options).unwrap())
        }
    }
}

/// Three replicas.
struct World {
    apps: Vec<Box<dyn App>>,
    storages: [Memory; 3],
    node: Option<Node>,
    random: Rng,
}

impl World {
    fn new(seed: u64, variants: [u8; 3], has_node: bool) -> Self {
        let (node, random) = (has_node.then(Node::default), Rng::with_seed(seed));
        let mut world = Self { apps: Vec::new(), storages: Default::default(), node, random };
        world.apps = (0..3).map(|at| world.open(at, variants[at])).collect();
        world
    }

    fn open(&mut self, at: usize, variants: u8) -> Box<dyn App> {
        let open = [open_as::<First>, open_as::<Second>, open_as::<Third>][usize::from(variants) - 2];
        open(self.storages[at].clone(), self.random.fork(), self.node.is_some())
    }

    fn sync(&mut self, one: usize, other: usize) {
        if let Some(node) = &mut self.node {
            return [one, other, one].into_iter().for_each(|at| self.apps[at].sync_with(node));
        }
        let [one, other] = self.apps.get_disjoint_mut([one, other]).unwrap();
        exchange_all(&mut **one, &mut **other);
    }
}

fn exchange_all(one: &mut dyn App, other: &mut dyn App) {
    let (mut ours, mut theirs, mut back) = (one.connect(), other.connect(), Vec::new());
    for _ in 0..5 {
        back = theirs(&ours(&back));
    }
}

fn check_pair(seed: u64, [old, new]: [u8; 2], has_node: bool) {
    let (mut random, mut variants) = (Rng::with_seed(seed), [old, old, new]);
    let [mut mixed, mut newest] = [variants, [4; 3]].map(|variants| World::new(seed, variants, has_node));
    for _ in 0..60 {
        let at = random.usize(..3);
        match random.u8(..20) {
            0..12 => {
                let edits = EDIT_OF_OWNER + u8::from(variants[at] > 2);
                let step = Step(random.u8(..edits), random.u8(..variants[at]));
                let is_readable = newest.apps[at].read().0.history.iter().all(|kind| *kind < variants[at]);
                let is_made = mixed.apps[at].make(step);
                assert_eq!(is_made, is_readable || !EDITS_OF_HISTORY.contains(&step.0), "seed {seed}: {step:?}");
                assert!(!is_made || newest.apps[at].make(step));
            }
            12..17 => {
                let other = (at + random.usize(1..3)) % 3;
                [&mut mixed, &mut newest].into_iter().for_each(|world| world.sync(at, other));
            }
            17 => mixed.node.iter_mut().for_each(|node| {
                node.hub = Hub::default();
                node.load();
            }),
            _ => {
                // The app restarts, and may have been updated or rolled back.
                variants[at] = if random.u8(..3) == 0 { old + new - variants[at] } else { variants[at] };
                mixed.apps[at] = mixed.open(at, variants[at]);
                newest.apps[at] = newest.open(at, 4);
            }
        }
        for (at, variants) in variants.into_iter().enumerate() {
            let ((view, undecodable), (mut whole, _)) = (mixed.apps[at].read(), newest.apps[at].read());
            assert_eq!(view, whole.clone().known_to(variants), "seed {seed}: replica {at} with {variants} variants");
            // A field that a version lacks is unknown to it, and not undecodable.
            whole.owner = whole.owner.filter(|_| variants > 2);
            assert!(undecodable > 0 || view == whole, "seed {seed}: {whole:?} is not reported");
            assert!(undecodable == 0 || variants < 4, "seed {seed}");
        }
    }
}

#[test]
fn old_version_reads_what_it_knows_and_changes_nothing_for_a_new_one() {
    for (seed, has_node) in seeds::range(12).flat_map(|seed| [(seed, false), (seed, true)]) {
        [[2, 3], [2, 4], [3, 4]].into_iter().for_each(|pair| check_pair(seed, pair, has_node));
    }
}

#[test]
fn undecodable_value_is_announced_and_a_field_that_holds_one_refuses_edits_by_name() {
    let [mut old, mut new]: [Box<dyn App>; 2] =
        [open_as::<First>, open_as::<Second>].map(|open| open(Memory::default(), Rng::new(), false));
    new.make(Step(0, 2));
    new.make(Step(10, 2));
    let mut app = Durable::<First, _>::in_memory();
    let events = app.subscribe();
    // The value arrives through another replica of the old version.
    exchange_all(&mut *new, &mut *old);
    exchange_all(&mut *old, &mut app);
    assert!(events.try_iter().any(|event| event.kind == ChangeKind::Undecodable));
    assert_eq!((crdt::undecodable(&*app), Vec::from_iter(app.unknown.undecodable())), (2, vec!["history".to_owned()]));
    let refusal = app.edit(|ticket| ticket.history().push(Kind(0))).unwrap_err().to_string();
    assert!(refusal.contains("`history` holds a value of another version"), "{refusal}");
}
