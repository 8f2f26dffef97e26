//! A state-based multi-value register with a version vector for each sibling.

use std::collections::{BTreeMap, BTreeSet};

use laws::spec::{self, RegisterCommand};
use laws::{Error, Replica};

use super::has;

pub(super) const BUGS: &[&str] = &[ONE_PER_VALUE, JOINS_EQUAL_VALUES, THREE_SIBLINGS, TWO_VECTORS];
const ONE_PER_VALUE: &str = "of siblings with the same value only one is kept";
const JOINS_EQUAL_VALUES: &str = "siblings with the same value become one, with the join of their vectors";
const THREE_SIBLINGS: &str = "at most three siblings are kept";
const TWO_VECTORS: &str = "a write takes the vectors of only two siblings";

type Vector = BTreeMap<u8, u32>;

#[derive(Clone)]
struct Register {
    id: u8,
    siblings: BTreeSet<(u32, Vector)>,
}

fn join(ours: &mut Vector, theirs: &Vector) {
    for (id, count) in theirs {
        let known = ours.entry(*id).or_default();
        *known = (*known).max(*count);
    }
}

impl Replica for Register {
    type Spec = spec::MultiValueRegister;
    type Update = ();

    fn new(id: u8) -> Self {
        Self { id, siblings: BTreeSet::new() }
    }

    fn edit(&mut self, command: &RegisterCommand) {
        let mut vector = Vector::new();
        for (_, seen) in self.siblings.iter().take(if has(TWO_VECTORS) { 2 } else { usize::MAX }) {
            join(&mut vector, seen);
        }
        *vector.entry(self.id).or_default() += 1;
        self.siblings = [(command.write, vector)].into();
    }

    fn read(&self) -> BTreeSet<u32> {
        self.siblings.iter().map(|(value, _)| *value).collect()
    }
}

fn merge(ours: &mut Register, theirs: &Register) {
    let all = &ours.siblings | &theirs.siblings;
    let is_before = |old: &Vector, new: &Vector| old != new && old.iter().all(|(id, count)| new.get(id) >= Some(count));
    let mut kept: Vec<(u32, Vector)> = Vec::new();
    for (value, vector) in all.iter().filter(|(_, old)| !all.iter().any(|(_, new)| is_before(old, new))) {
        match kept.last_mut() {
            Some(last) if last.0 == *value && has(ONE_PER_VALUE) => {}
            Some(last) if last.0 == *value && has(JOINS_EQUAL_VALUES) => join(&mut last.1, vector),
            _ => kept.push((*value, vector.clone())),
        }
    }
    if has(THREE_SIBLINGS) {
        kept.truncate(3);
    }
    ours.siblings = kept.into_iter().collect();
}

pub(super) fn run(seed: u64) -> Result<(), Error> {
    laws::check::<Register>().states(merge).seed(seed).try_run()
}
