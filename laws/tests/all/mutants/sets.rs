//! Two add-wins sets: a state-based one with dots, and an operation-based one with tags and tombstones.

use std::collections::{BTreeMap, BTreeSet};

use laws::spec::{self, SetCommand};
use laws::{Delivery, Error, Replica};

use super::has;

pub(super) const DOTTED_BUGS: &[&str] =
    &[COMMON_ONLY, GREATEST_DOT, SAME_ELEMENTS, KEEPS_BOTH, EIGHT_SLOTS, FIRST_PAGE];
const COMMON_ONLY: &str = "if both sides share a dot of an element, its other dots are dropped";
const GREATEST_DOT: &str = "an element keeps only its greatest dot";
const SAME_ELEMENTS: &str = "a merge of the same elements joins only the version vectors";
const KEEPS_BOTH: &str = "an element that both sides have keeps the dots of both";
const EIGHT_SLOTS: &str = "the version vector has eight slots";
const FIRST_PAGE: &str = "a merge takes only the first 16 elements";

type Dot = (u8, u32);

#[derive(Clone, Default)]
struct Dotted {
    id: u8,
    seen: BTreeMap<u8, u32>,
    elements: BTreeMap<u32, BTreeSet<Dot>>,
}

impl Replica for Dotted {
    type Spec = spec::AddWinsSet;
    type Update = ();

    fn new(id: u8) -> Self {
        Self { id: if has(EIGHT_SLOTS) { id % 8 } else { id }, ..Self::default() }
    }

    fn edit(&mut self, command: &SetCommand) {
        match *command {
            SetCommand::Add(element) => {
                let count = self.seen.entry(self.id).or_default();
                *count += 1;
                self.elements.insert(element, [(self.id, *count)].into());
            }
            SetCommand::Remove(element) => drop(self.elements.remove(&element)),
            _ => unreachable!(),
        }
    }

    fn read(&self) -> BTreeSet<u32> {
        self.elements.keys().copied().collect()
    }
}

impl Dotted {
    fn merged_dots(&self, other: &Self, element: u32) -> BTreeSet<Dot> {
        let [ours, theirs] = [self, other].map(|it| it.elements.get(&element).cloned().unwrap_or_default());
        let mut dots = &ours & &theirs;
        if has(KEEPS_BOTH) && !ours.is_empty() && !theirs.is_empty() {
            return &ours | &theirs;
        }
        if dots.is_empty() || !has(COMMON_ONLY) {
            dots.extend(ours.iter().filter(|(id, count)| other.seen.get(id) < Some(count)));
            dots.extend(theirs.iter().filter(|(id, count)| self.seen.get(id) < Some(count)));
        }
        if has(GREATEST_DOT) { dots.pop_last().into_iter().collect() } else { dots }
    }

    fn merge(&mut self, other: &Self) {
        if !(has(SAME_ELEMENTS) && self.read() == other.read()) {
            let theirs = other.elements.keys().take(if has(FIRST_PAGE) { 16 } else { usize::MAX });
            let merged = self.elements.keys().chain(theirs).map(|it| (*it, self.merged_dots(other, *it)));
            self.elements = merged.filter(|(_, dots)| !dots.is_empty()).collect();
        }
        for (id, count) in &other.seen {
            let known = self.seen.entry(*id).or_default();
            *known = (*known).max(*count);
        }
    }
}

pub(super) fn run_dotted(seed: u64) -> Result<(), Error> {
    laws::check::<Dotted>().states(Dotted::merge).seed(seed).try_run()
}

pub(super) const TAGGED_BUGS: &[&str] = &[TWO_TAGS, SPENDS_TOMBSTONE, JOINED_TAG, FEW_TOMBSTONES, COUNTS_LIVE];
const TWO_TAGS: &str = "a removal names at most two tags";
const SPENDS_TOMBSTONE: &str = "a tombstone is dropped once it has stopped an addition";
const JOINED_TAG: &str = "a tag is the replica and its count without a separator";
const FEW_TOMBSTONES: &str = "only the last eight tombstones are kept";
const COUNTS_LIVE: &str = "a restart takes the count from the tags that are not removed";

#[derive(Clone, Default)]
struct Tagged {
    last: Dot,
    added: BTreeMap<String, (u32, Dot)>,
    removed: Vec<String>,
}

/// The tags that an edit removes, and the one that it adds.
type Operation = (Vec<String>, Option<(String, (u32, Dot))>);

impl Replica for Tagged {
    type Spec = spec::AddWinsSet;
    type Update = Operation;

    fn new(id: u8) -> Self {
        Self { last: (id, 0), ..Self::default() }
    }

    fn edit(&mut self, command: &SetCommand) -> Operation {
        let (SetCommand::Add(element) | SetCommand::Remove(element)) = *command else { unreachable!() };
        let tags = self.added.iter().filter(|(_, it)| it.0 == element).map(|(tag, _)| tag.clone());
        let mut operation = (tags.take(if has(TWO_TAGS) { 2 } else { usize::MAX }).collect(), None);
        if *command == SetCommand::Add(element) {
            self.last.1 += 1;
            let separator = if has(JOINED_TAG) { "" } else { ":" };
            operation.1 = Some((format!("{}{separator}{}", self.last.0, self.last.1), (element, self.last)));
        }
        self.apply(&operation);
        operation
    }

    fn read(&self) -> BTreeSet<u32> {
        self.added.values().map(|it| it.0).collect()
    }
}

impl Tagged {
    fn apply(&mut self, (removed, added): &Operation) {
        for tag in removed {
            self.added.remove(tag);
            if !self.removed.contains(tag) {
                self.removed.push(tag.clone());
            }
        }
        if has(FEW_TOMBSTONES) {
            self.removed.drain(..self.removed.len().saturating_sub(8));
        }
        let Some((tag, entry)) = added else { return };
        if !self.removed.contains(tag) {
            self.added.insert(tag.clone(), *entry);
        } else if has(SPENDS_TOMBSTONE) {
            self.removed.retain(|it| it != tag);
        }
    }

    fn load(id: u8, mut saved: Self) -> Self {
        if has(COUNTS_LIVE) {
            saved.last = saved.added.values().map(|it| it.1).filter(|dot| dot.0 == id).max().unwrap_or((id, 0));
        }
        saved
    }
}

pub(super) fn run_tagged(seed: u64) -> Result<(), Error> {
    let check = laws::check::<Tagged>().updates(Delivery::AnyOrder, Tagged::apply).saving(Tagged::clone, Tagged::load);
    check.seed(seed).try_run()
}
