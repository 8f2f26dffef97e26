//! Builds and runs the tests that need more than `cargo test`.
//!
//! The reason of a test's `#[ignore]` gives its tier. One that begins with a mark, such as `releases:`, belongs to the
//! [exhaustive tier](crate::exhaustive), and any other to the long tier.

use std::process::Command;

use crate::shell::{Outcome, command, in_root, run, run_tests, stdout_of};
use crate::{js, releases, tools};

/// The packages and features of the quick tier, so that nothing is built twice.
const TEST: &str = "cargo test --workspace --all-features --no-fail-fast";

// Every test program is in one of these lists. A test in `source_rules.rs` checks that.
pub(crate) const PROCESSES: &str = "--test processes";
pub(crate) const MODELS: &str = "--test models";
/// With all their seeds, these take longer to run unoptimized than to optimize.
pub(crate) const LARGE: &str = "--test all --test guarantees --test memory --test parts --test simulation";
pub(crate) const SMALL: &str =
    "--lib --bins --example leaderboard --example seats --test cost --test format --test no_heap --test source_rules";

pub(crate) const EXHAUSTIVE: &str = "exhaustive:";
pub(crate) const FINDINGS: &str = "findings:";
pub(crate) const RELEASES: &str = "releases:";
pub(crate) const SCENARIOS: &str = "scenarios:";

/// The process tests mostly wait, so this many run for each core.
const PROCESS_TESTS_PER_CORE: usize = 2;

/// Runs the tests that the quick tier ignores, with a tenth of their seeds unless the environment says otherwise.
pub(crate) fn long() -> Outcome {
    prepare(js::Build::ForTests)?;
    let scale = std::env::var_os("DOTTED_SEED_SCALE").unwrap_or("0.1".into());
    let mut failures = Vec::new();
    for mut tests in [tests(&format!("{SMALL} {LARGE}")), process_tests()] {
        tests.arg("--ignored").env("DOTTED_SEED_SCALE", &scale);
        skip_marked(&mut tests, &[EXHAUSTIVE, FINDINGS, RELEASES, SCENARIOS])?;
        if let Err(why) = run_tests(&mut tests) {
            failures.push(why.to_string());
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n").into()) }
}

/// Runs the tests of any tier whose names contain the filter, with all their seeds.
pub(crate) fn matching(filter: &str) -> Outcome {
    prepare(js::Build::ForTests)?;
    let programs = format!("{SMALL} {LARGE} {PROCESSES} {MODELS}");
    let listed = stdout_of(tests(&programs).args(["--list", filter]))?;
    if !listed.contains(": test") {
        return Err(format!("no test has `{filter}` in its name").into());
    }
    if marked(RELEASES)?.iter().any(|name| listed.contains(name)) {
        releases::build_all()?;
    }
    run_tests(in_full(tests(&programs)).arg(filter))
}

/// Installs and builds all that the tests need, so that no compiler runs beside their nodes.
pub(crate) fn prepare(package: js::Build) -> Outcome {
    tools::install_for_tests()?;
    js::build(package)?;
    run(&mut cargo_test("--no-run"))
}

fn cargo_test(flags: &str) -> Command {
    let mut cargo = command(&format!("{TEST} {flags}"));
    cargo.env("RUSTC_WORKSPACE_WRAPPER", in_root(".cargo/optimize-libraries"));
    cargo.env("DOTTED_RELEASES", releases::folder());
    cargo
}

/// Returns the command that runs test programs on optimized libraries. Further arguments go to the programs.
pub(crate) fn tests(programs: &str) -> Command {
    cargo_test(&format!("{programs} --"))
}

pub(crate) fn process_tests() -> Command {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut tests = tests(PROCESSES);
    tests.arg(format!("--test-threads={}", PROCESS_TESTS_PER_CORE * cores));
    tests
}

/// Returns a `cargo test` that optimizes the test programs too.
pub(crate) fn optimized_cargo_test(flags: &str) -> Command {
    command(&format!("{TEST} --config .cargo/optimized.toml {flags}"))
}

/// Makes test programs run their `#[ignore]` tests too, and all their seeds.
pub(crate) fn in_full(mut tests: Command) -> Command {
    tests.arg("--include-ignored");
    tests.env("DOTTED_SEED_SCALE", std::env::var_os("DOTTED_SEED_SCALE").unwrap_or("1".into()));
    tests
}

pub(crate) fn skip_marked(tests: &mut Command, marks: &[&str]) -> Outcome {
    for mark in marks {
        for name in marked(mark)? {
            tests.args(["--skip", &name]);
        }
    }
    Ok(())
}

/// Returns the names of the tests with a mark. A test program does not list the reasons, so they are read from the sources.
pub(crate) fn marked(mark: &str) -> Outcome<Vec<String>> {
    let attribute = format!("#[ignore = \"{mark}");
    let found = stdout_of(command("git grep --untracked --no-color -h -A3 -F").args([&attribute, "--", "*.rs"]))?;
    let mut names = Vec::new();
    for test in found.split(&attribute).skip(1) {
        let signature = test.split_once("fn ").and_then(|(_, rest)| rest.split_once('('));
        let (name, _) = signature.ok_or(format!("no function follows {attribute}{test}"))?;
        names.push(name.to_owned());
    }
    Ok(names)
}
