//! Bugs that show only in joined updates, in a wide container, or after a streak of one kind of command.

use std::collections::{BTreeMap, BTreeSet};

use laws::spec::{self, SetCommand};
use laws::{Check, Delivery, Error, Failure, Replica};

const NO_BUG: u8 = 0;
/// A join drops an addition together with its removal, although a receiver may have the addition already.
const JOIN_CANCELS: u8 = 1;
/// A join expects its second argument to be the update of one edit.
const JOIN_TAKES_ONE: u8 = 2;
/// A removal looks only at the first page of the set.
const FIRST_PAGE_ONLY: u8 = 3;
/// After so many removals in a row, a replica forgets its tombstones.
const EARLY_CLEANUP: u8 = 4;

const PAGE_LEN: usize = 64;
const STREAK_LEN: u32 = 12;

type Tag = (u8, u32);

#[derive(Clone, Default)]
struct Delta {
    added: BTreeMap<Tag, u32>,
    removed: BTreeSet<Tag>,
}

impl Delta {
    fn absorb(&mut self, other: &Self) {
        self.added.extend(&other.added);
        self.removed.extend(&other.removed);
    }
}

/// An observed-remove set.
#[derive(Default)]
struct Set<const BUG: u8> {
    last_tag: Tag,
    state: Delta,
    removals_in_a_row: u32,
}

impl<const BUG: u8> Replica for Set<BUG> {
    type Spec = spec::AddWinsSet;
    type Update = Delta;

    fn new(id: u8) -> Self {
        Self { last_tag: (id, 0), ..Self::default() }
    }

    fn edit(&mut self, command: &SetCommand) -> Delta {
        let mut delta = Delta::default();
        match *command {
            SetCommand::Add(element) => {
                self.last_tag.1 += 1;
                self.removals_in_a_row = 0;
                delta.added.insert(self.last_tag, element);
            }
            SetCommand::Remove(element)
                if BUG != FIRST_PAGE_ONLY || self.read().range(..element).count() < PAGE_LEN =>
            {
                self.removals_in_a_row += 1;
                delta.removed.extend(self.state.added.iter().filter(|(_, it)| **it == element).map(|(tag, _)| *tag));
            }
            _ => {}
        }
        self.apply(&delta);
        if BUG == EARLY_CLEANUP && self.removals_in_a_row == STREAK_LEN {
            self.state.removed.clear();
        }
        delta
    }

    fn read(&self) -> BTreeSet<u32> {
        self.state.added.values().copied().collect()
    }
}

impl<const BUG: u8> Set<BUG> {
    fn apply(&mut self, delta: &Delta) {
        self.state.absorb(delta);
        self.state.added.retain(|tag, _| !self.state.removed.contains(tag));
    }

    fn join(first: &Delta, second: &Delta) -> Delta {
        let mut joined = first.clone();
        joined.absorb(second);
        if BUG == JOIN_CANCELS {
            joined.removed.retain(|tag| joined.added.remove(tag).is_none());
        } else if BUG == JOIN_TAKES_ONE && !second.added.is_empty() {
            joined.removed.clone_from(&first.removed);
        }
        joined
    }

    fn check() -> Check<Self> {
        let check = Check::new().updates(Delivery::AnyOrder, Self::apply);
        check.sent_states(|set| set.state.clone(), Self::apply).wide_values()
    }

    fn failure(seed: u64) -> Failure {
        match Self::check().joined_updates(Self::join).seed(seed).try_run() {
            Err(Error::Failed(failure)) => *failure,
            other => panic!("bug {BUG} from seed {seed}: {other:?}"),
        }
    }
}

#[test]
fn correct_join_passes() {
    Set::<NO_BUG>::check().joined_updates(Set::<NO_BUG>::join).runs(150).run();
}

#[test]
fn wrong_joins_are_found_in_few_steps() {
    for failure in [Set::<JOIN_CANCELS>::failure(0), Set::<JOIN_TAKES_ONE>::failure(0)] {
        assert!(failure.diagram.rows.len() < 9 && failure.to_string().contains("joined"), "{failure}");
        Set::<NO_BUG>::check().joined_updates(Set::<NO_BUG>::join).replay(&failure.saved);
    }
}

#[test]
#[should_panic(expected = "joined")]
fn saved_failure_of_a_join_fails_again() {
    type Faulty = Set<JOIN_CANCELS>;
    Faulty::check().joined_updates(Faulty::join).replay(&Faulty::failure(0).saved);
}

#[test]
#[should_panic(expected = "needs a type that can join updates")]
fn saved_failure_of_a_join_is_refused_without_joins() {
    Set::<JOIN_CANCELS>::check().replay(&Set::<JOIN_CANCELS>::failure(0).saved);
}

#[test]
#[should_panic(expected = "needs a `batching`")]
fn saved_failure_that_has_lost_its_batching_is_refused() {
    Set::<JOIN_CANCELS>::check().replay(&Set::<JOIN_CANCELS>::failure(0).saved.replace("batching", "batchng"));
}

#[test]
#[ignore = "exhaustive: many steps"]
fn bugs_of_wide_sets_and_of_streaks_are_found_from_each_seed() {
    for seed in [0, 1_000_000, 2_000_000, 3_000_000, 4_000_000] {
        assert!(Set::<FIRST_PAGE_ONLY>::failure(seed).diagram.rows.len() > PAGE_LEN);
        assert!(Set::<EARLY_CLEANUP>::failure(seed).diagram.rows.len() > STREAK_LEN as usize);
    }
}
