//! The detection rate on mutants of small CRDTs. A model wrote them.
//!
//! Do not tune the shapes to these: the figure in the README would then mean nothing.

mod counter;
mod list;
mod map;
mod register;
mod sets;
mod tree;

use std::cell::Cell;

use laws::Error;

thread_local! {
    /// The name of the planted bug. It is not a type parameter, so that the harness is compiled once for each type.
    static BUG: Cell<&'static str> = const { Cell::new("") };
}

fn has(bug: &str) -> bool {
    BUG.get() == bug
}

type Run = fn(u64) -> Result<(), Error>;

const TYPES: [(&str, Run, &[&str]); 7] = [
    ("counter", counter::run, counter::BUGS),
    ("register", register::run, register::BUGS),
    ("dotted set", sets::run_dotted, sets::DOTTED_BUGS),
    ("tagged set", sets::run_tagged, sets::TAGGED_BUGS),
    ("map", map::run, map::BUGS),
    ("list", list::run, list::BUGS),
    ("tree", tree::run, tree::BUGS),
];
const SEEDS: [u64; 5] = [0, 1_000_000, 2_000_000, 3_000_000, 4_000_000];

/// Prints how many seeds find each mutant, and returns the sum.
fn found() -> usize {
    let mut total = 0;
    for (name, run, bugs) in TYPES {
        for bug in bugs {
            BUG.set(bug);
            let found = SEEDS.iter().filter(|seed| matches!(run(**seed), Err(Error::Failed(_)))).count();
            println!("{found} of {}: {name}: {bug}", SEEDS.len());
            total += found;
        }
    }
    BUG.set("");
    println!("{total} in all");
    total
}

#[test]
#[ignore = "exhaustive: many steps"]
fn types_without_their_bugs_pass() {
    for (name, run, _) in TYPES {
        run(0).unwrap_or_else(|why| panic!("{name}: {why}"));
    }
}

#[test]
#[ignore = "exhaustive: many steps"]
fn default_check_finds_mutants_at_the_documented_rate() {
    assert!(found() >= 154);
}
