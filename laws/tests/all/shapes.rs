//! Bugs that need a run of a certain shape, and adapters that know only the usual runs.

use std::collections::{BTreeMap, BTreeSet};

use laws::spec::{self, ListCommand, MapCommand, RegisterCommand, SetCommand};
use laws::{Check, Delivery, Error, Failure, Replica};

#[track_caller]
fn failure_of<R: Replica>(check: Check<R>) -> Failure {
    let Err(Error::Failed(failure)) = check.try_run() else { panic!("the bug was not found") };
    *failure
}

fn replayed<R: Replica>(check: Check<R>, saved: &str) -> String {
    let replay = std::panic::AssertUnwindSafe(|| check.replay(saved));
    *std::panic::catch_unwind(replay).unwrap_err().downcast().unwrap()
}

/// An add-wins set in which an element that both sides have stays, even if none of its dots does.
#[derive(Clone, Default)]
struct Set {
    id: u8,
    seen: BTreeSet<(u8, usize)>,
    elements: BTreeMap<u32, BTreeSet<(u8, usize)>>,
}

impl Set {
    fn merge(&mut self, other: &Self) {
        for element in &self.read() | &other.read() {
            let ours = self.elements.remove(&element).unwrap_or_default();
            let theirs = other.elements.get(&element).cloned().unwrap_or_default();
            let dots = &(&(&ours & &theirs) | &(&ours - &other.seen)) | &(&theirs - &self.seen);
            if !dots.is_empty() || (!ours.is_empty() && !theirs.is_empty()) {
                self.elements.insert(element, dots);
            }
        }
        self.seen.extend(&other.seen);
    }
}

impl Replica for Set {
    type Spec = spec::AddWinsSet;
    type Update = ();

    fn new(id: u8) -> Self {
        Self { id, ..Self::default() }
    }

    fn edit(&mut self, command: &SetCommand) {
        let (SetCommand::Add(element) | SetCommand::Remove(element)) = *command else { unreachable!() };
        assert!(self.id < 3 && element < 3, "only the usual replicas and elements");
        self.elements.remove(&element);
        if *command == SetCommand::Add(element) {
            let dot = (self.id, self.seen.len());
            self.seen.insert(dot);
            self.elements.insert(element, [dot].into());
        }
    }

    fn read(&self) -> BTreeSet<u32> {
        self.elements.keys().copied().collect()
    }
}

#[test]
fn merge_bug_of_eight_steps_is_found_from_any_seed() {
    for seed in [0, 1_000_000, 2_000_000] {
        let failure = failure_of(Check::new().seed(seed).states(Set::merge));
        assert!(failure.diagram.headline.contains("should read"), "{failure}");
    }
}

/// A last-writer-wins map that stores so many bytes of a key. A removal also takes the keys that start with its key.
#[derive(Clone)]
struct Paths<const BYTES: usize>(u8, BTreeMap<String, (u64, u8, Option<u32>)>);

impl<const BYTES: usize> Paths<BYTES> {
    fn check() -> Check<Self> {
        Check::<Self>::new().runs(200).states(|map, other| {
            for (key, theirs) in &other.1 {
                let ours = map.1.entry(key.clone()).or_insert(*theirs);
                *ours = *theirs.max(ours);
            }
        })
    }
}

impl<const BYTES: usize> Replica for Paths<BYTES> {
    type Spec = spec::LwwMap;
    type Update = ();

    fn new(id: u8) -> Self {
        Self(id, BTreeMap::new())
    }

    fn edit(&mut self, command: &MapCommand) {
        let time = self.1.values().map(|it| it.0 + 1).max().unwrap_or(0);
        match command {
            MapCommand::Set(key, value) => {
                self.1.insert(key[..key.len().min(BYTES)].to_owned(), (time, self.0, Some(*value)));
            }
            MapCommand::Remove(key) => {
                self.1.iter_mut().filter(|it| it.0.starts_with(key)).for_each(|it| *it.1 = (time, self.0, None));
            }
            _ => unreachable!(),
        }
    }

    fn read(&self) -> BTreeMap<String, u32> {
        self.1.iter().filter_map(|(key, entry)| Some((key.clone(), entry.2?))).collect()
    }
}

#[test]
fn narrow_check_has_keys_that_are_prefixes_only_if_the_type_can_hold_them() {
    assert!(failure_of(Paths::<99>::check()).to_string().contains("\"xy\""));
    Paths::<1>::check().run();
    failure_of(Paths::<1>::check().wide_values());
}

/// A register that orders writes by the wall clock, and then by the two low bits of the writer.
struct Register<const IS_HYBRID: bool> {
    id: u8,
    wall: u64,
    last: Option<(u64, u8, u32)>,
}

impl<const IS_HYBRID: bool> Register<IS_HYBRID> {
    fn check() -> Check<Self> {
        Check::<Self>::new().runs(200).updates(Delivery::AnyOrder, |it, write| {
            if it.last.is_none_or(|last| (write.0, write.1) > (last.0, last.1)) {
                it.last = Some(*write);
            }
        })
    }

    fn with_clocks() -> Check<Self> {
        Self::check().skewed_clocks(|it, time| it.wall = time)
    }
}

impl<const IS_HYBRID: bool> Replica for Register<IS_HYBRID> {
    type Spec = spec::LwwRegister;
    type Update = (u64, u8, u32);

    fn new(id: u8) -> Self {
        Self { id: id % 4, wall: 0, last: None }
    }

    fn edit(&mut self, command: &RegisterCommand) -> Self::Update {
        let earliest = self.last.filter(|_| IS_HYBRID).map_or(0, |last| last.0 + 1);
        *self.last.insert((self.wall.max(earliest), self.id, command.write))
    }

    fn read(&self) -> Option<u32> {
        self.last.map(|last| last.2)
    }
}

#[test]
fn skewed_clocks_fail_a_wall_clock_and_pass_a_hybrid_one_and_are_saved() {
    Register::<true>::with_clocks().run();
    let failure = failure_of(Register::<false>::with_clocks());
    assert!(failure.diagram.rows.len() <= 6 && failure.to_string().contains(" ms"), "{failure}");
    assert!(replayed(Register::<false>::with_clocks(), &failure.saved).starts_with(&failure.to_string()));
    Register::<true>::with_clocks().replay(&failure.saved);
    assert!(replayed(Register::<true>::check(), &failure.saved).contains("whose clock can be set"));
}

#[test]
fn bug_of_a_fifth_replica_is_found_with_more_replicas_and_replays_without_the_option() {
    Register::<true>::check().replicas(4).run();
    let failure = failure_of(Register::<true>::check().replicas(8).runs(1_000));
    assert!(failure.diagram.replicas() > 4, "{failure}");
    assert!(replayed(Register::<true>::check(), &failure.saved).starts_with(&failure.to_string()));
    let too_many = failure.saved.replace("\"replicas\":", "\"replicas\":9");
    assert!(replayed(Register::<true>::check(), &too_many).contains("3 to 16 replicas"));
    for replicas in [2, 17] {
        assert!(matches!(Register::<true>::check().replicas(replicas).try_run(), Err(Error::Unusable(_))));
    }
}

/// A text of one writer, which takes its indexes for UTF-16 code units.
struct Text(u8, Vec<u16>);

impl Replica for Text {
    type Spec = spec::List;
    type Update = Vec<u16>;

    fn new(id: u8) -> Self {
        Self(id, Vec::new())
    }

    fn accepts(&self, _: &ListCommand) -> bool {
        self.0 == 0
    }

    fn edit(&mut self, command: &ListCommand) -> Vec<u16> {
        match *command {
            ListCommand::Insert(index, it) => drop(self.1.splice(index..index, it.encode_utf16(&mut [0; 2]).to_vec())),
            ListCommand::Remove(index) => drop(self.1.remove(index)),
            _ => unreachable!(),
        }
        self.1.clone()
    }

    fn read(&self) -> Vec<char> {
        String::from_utf16_lossy(&self.1).chars().collect()
    }
}

#[test]
fn index_in_code_units_is_found_only_with_wide_values() {
    let check = || Check::<Text>::new().updates(Delivery::Causal, |it, units| it.1.clone_from(units));
    check().runs(60).run();
    assert_eq!(failure_of(check().wide_values()).diagram.rows.len(), 2);
}

#[cfg(feature = "quickcheck")]
#[test]
fn arbitrary_commands_follow_from_the_seed_and_shrink() {
    struct Last(u8);

    impl Replica for Last {
        type Spec = spec::FromArbitrary<u8, u8>;
        type Update = u8;

        fn new(_: u8) -> Self {
            Self(0)
        }

        fn edit(&mut self, command: &u8) -> u8 {
            self.0 = *command;
            *command
        }

        fn read(&self) -> u8 {
            self.0
        }
    }

    let [first, second] =
        [(); 2].map(|()| failure_of(Check::<Last>::new().updates(Delivery::Causal, |it, new| it.0 = *new)));
    assert_eq!((first.seed, &first.saved), (second.seed, &second.saved));
    assert!(first.diagram.rows.iter().flat_map(|row| &row.values).all(|it| it == "0" || it == "1"), "{first}");
}
