//! A state-based counter: the increments and the decrements of each replica.

use std::collections::BTreeMap;

use laws::spec::{self, CounterCommand};
use laws::{Error, Replica};

use super::has;

pub(super) const BUGS: &[&str] = &[SAVES_32_BITS, SKIPS_EQUAL_VALUE];
const SAVES_32_BITS: &str = "totals are saved in 32 bits";
const SKIPS_EQUAL_VALUE: &str = "a merge ignores a state with the same value and the same replicas";

#[derive(Clone)]
struct Counter {
    id: u8,
    totals: BTreeMap<u8, (i64, i64)>,
}

impl Replica for Counter {
    type Spec = spec::Counter;
    type Update = ();

    fn new(id: u8) -> Self {
        Self { id, totals: BTreeMap::new() }
    }

    fn edit(&mut self, command: &CounterCommand) {
        let (up, down) = self.totals.entry(self.id).or_default();
        *if command.add > 0 { up } else { down } += command.add.abs();
    }

    fn read(&self) -> i64 {
        self.totals.values().map(|(up, down)| up - down).sum()
    }
}

fn merge(ours: &mut Counter, theirs: &Counter) {
    if has(SKIPS_EQUAL_VALUE) && ours.read() == theirs.read() && ours.totals.keys().eq(theirs.totals.keys()) {
        return;
    }
    for (id, (up, down)) in &theirs.totals {
        let known = ours.totals.entry(*id).or_default();
        *known = (known.0.max(*up), known.1.max(*down));
    }
}

fn load(_: u8, mut saved: Counter) -> Counter {
    if has(SAVES_32_BITS) {
        saved.totals.values_mut().for_each(|it| *it = (i64::from(it.0 as u32), i64::from(it.1 as u32)));
    }
    saved
}

pub(super) fn run(seed: u64) -> Result<(), Error> {
    laws::check::<Counter>().states(merge).saving(Counter::clone, load).seed(seed).try_run()
}
