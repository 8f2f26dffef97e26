//! The exhaustive tier, which is the check of a release. Each part can also run alone.

use std::process::Command;

use crate::shell::{Outcome, command, in_root, run, run_tests, stdout_of};
use crate::tiers::{
    EXHAUSTIVE, FINDINGS, LARGE, MODELS, RELEASES, SMALL, in_full, marked, optimized_cargo_test, prepare,
    process_tests, skip_marked, tests,
};
use crate::{USAGE, js, package, releases, systems, tools};

pub(crate) const PARTS: [&str; 10] =
    ["packages", "systems", "scenarios", "releases", "findings", "seeds", "models", "simulator", "fuzz", "mutants"];

/// Compiles more forms of each type into the tests of `crdt`. It is set whenever they are optimized, so that they are built once.
const DEEP: &str = "CRDT_TEST_DEEP";

/// The simulator's runs: about a thousand seeds of 60 virtual seconds, and a hundred near the limits of lengths.
const SIMULATIONS: [&str; 12] = [
    "--seeds 184 --seconds 60 --nodes 5",
    "--seeds 184 --seconds 60 --join",
    "--seeds 184 --seconds 60 --rot",
    "--seeds 184 --seconds 60 --copies",
    "--seeds 184 --seconds 60 --nodes 5 --upgrades",
    "--seeds 80 --seconds 60 --nodes 5 --layouts",
    "--seeds 60 --nodes 4 --join --automatic",
    "--seeds 100 --seconds 60 --nodes 4 --zones 2 --replicas 4",
    "--seeds 60 --seconds 60 --nodes 5 --zones 2 --upgrades",
    "--seeds 40 --seconds 30 --nodes 6 --zones 3 --automatic --join --calm 60",
    "--seeds 184 --seconds 60 --patches",
    "--seeds 100 --limits --calm 30",
];

pub(crate) fn run_part(part: &str) -> Outcome {
    match part {
        "packages" => {
            // With the examples, the dependencies have the features with which clippy has checked them.
            let mut rustdoc = command("cargo doc --workspace --no-deps --all-features --lib --bins --examples");
            run(rustdoc.env("RUSTDOCFLAGS", "-D warnings"))?;
            package::package()
        }
        "systems" => systems::check(),
        "scenarios" => {
            prepare(js::Build::Optimized)?;
            run_without_other_parts(in_full(process_tests()))
        }
        "releases" => {
            releases::build_all()?;
            run_tests(in_full(process_tests()).args(marked(RELEASES)?))
        }
        "findings" => {
            tools::install_for_tests()?;
            run_tests(in_full(tests("--test all")).args(marked(FINDINGS)?))
        }
        "seeds" => {
            tools::install_for_tests()?;
            build_examples()?;
            run_without_other_parts(in_full(tests(SMALL)))?;
            run_without_other_parts(optimized_tests(LARGE))
        }
        "models" => {
            run(optimized_tests("--test all").args(marked(EXHAUSTIVE)?))?;
            run(&mut optimized_tests(MODELS))
        }
        "simulator" => {
            run(optimized_tests("--test simulation").args(marked(EXHAUSTIVE)?))?;
            let simulate = "cargo run --quiet --release -p dotted-tests --bin simulate --";
            SIMULATIONS.iter().try_for_each(|flags| run(&mut command(&format!("{simulate} {flags}"))))
        }
        "fuzz" => fuzz(),
        "mutants" => {
            tools::install_for_tests()?;
            run(&mut command("cargo run --quiet --release -p dotted-tests --bin mutants"))
        }
        _ => Err(USAGE.into()),
    }
}

/// The tests of `causal` and `crdt` run their examples, which cargo does not build when test programs are chosen by name.
fn build_examples() -> Outcome {
    run(&mut command("cargo build --quiet -p causal -p crdt --all-features --examples"))
}

fn run_without_other_parts(mut tests: Command) -> Outcome {
    skip_marked(&mut tests, &[EXHAUSTIVE, FINDINGS, RELEASES])?;
    run_tests(&mut tests)
}

fn optimized_tests(programs: &str) -> Command {
    let mut tests = in_full(optimized_cargo_test(&format!("{programs} --")));
    tests.env(DEEP, "1");
    tests
}

/// Runs the randomized tests for longer, and the laws on more forms of each type.
fn fuzz() -> Outcome {
    let names = ["mutated_", "bit_flip_in_", "random_scenarios_reply", "random_edits_of_honest", "del_removes_exactly"];
    let settings = [("DOTTED_SEED_SCALE", "17"), ("DOTTED_FUZZ_SECONDS", "30")];
    run(optimized_tests(&format!("{LARGE} --test format")).args(names).envs(settings))?;
    run(in_full(tests("--lib")).args(names).envs(settings))?;
    build_examples()?;
    // These take long, and would run exactly as in the part `seeds`.
    let skipped = ["--skip", "hub::", "--skip", "no_edit_lost::", "--skip", "records::every_history"];
    run(tests_of_crdt()?.args(skipped))
}

/// Returns the command that runs the program `all` of `crdt` alone. Cargo would build it again, with fewer features.
fn tests_of_crdt() -> Outcome<Command> {
    let mut cargo = optimized_cargo_test("--test all --no-run --message-format json-render-diagnostics");
    let messages = stdout_of(cargo.env(DEEP, "1"))?;
    let message = messages.lines().find(|message| message.contains("/crdt/tests/all/main.rs")).unwrap_or_default();
    let (_, rest) = message.split_once("\"executable\":\"").ok_or("cargo has not built the tests of crdt")?;
    let mut tests = command("env");
    tests.args(rest.split('"').next()).current_dir(in_root("crdt"));
    Ok(in_full(tests))
}
