//! The long and the exhaustive tier of tests.

use std::fs;
use std::process::{Command, Stdio};

use crate::shell::{Outcome, command, in_root, run, run_tests};
use crate::{USAGE, js, package, releases, tools};

/// The packages and features of the quick tier, so that nothing is built twice.
const TEST: &str = "cargo test --workspace --all-features --no-fail-fast";
const OPTIMIZE: &str = "--config .cargo/optimized.toml";

// Every test program but `processes` and `models` is in one of these lists. A test in `source_rules.rs` checks that.
/// The programs that take longer to run unoptimized than to optimize.
const OPTIMIZED: &str = "--test all --test guarantees --test memory --test parts --test simulation";
const UNOPTIMIZED: &str = "--lib --bins --example leaderboard --test cost --test format --test no_heap";

// The tests of the exhaustive tier, by parts of their names.
const EXHAUSTIVE: &str = "::exhaustive::";
const FINDINGS: &str = "libraries_from_npm";
const OLDER_RELEASES: [&str; 7] = ["_by_0_1", "_by_0_2", "_from_0_1", "_from_0_2", "_of_0_2", "_on_0_1", "_that_0_1"];
const KILLED_MIGRATIONS: &str = "storage_migration_killed";

/// Compiles more forms of each type into the tests of `crdt`. The exhaustive tier sets it whenever it optimizes them, so
/// that they are built once.
const DEEP: &str = "CRDT_TEST_DEEP";

/// The tests of `dotted-laws`. They have timeouts, so they do not run at a low priority.
const LAWS_PROGRAMS: &str = "programs::";

/// The simulator's runs: about a thousand seeds of 60 virtual seconds, and a hundred near the limits of lengths.
const SIMULATIONS: [&str; 11] = [
    "--seeds 184 --seconds 60 --nodes 5",
    "--seeds 184 --seconds 60 --join",
    "--seeds 184 --seconds 60 --rot",
    "--seeds 184 --seconds 60 --copies",
    "--seeds 184 --seconds 60 --nodes 5 --upgrades",
    "--seeds 80 --seconds 60 --nodes 5 --layouts",
    "--seeds 60 --nodes 4 --join --automatic",
    "--seeds 100 --seconds 60 --nodes 4 --zones 2 --replicas 4 --calm 60",
    "--seeds 60 --seconds 60 --nodes 5 --zones 2 --upgrades --calm 60",
    "--seeds 40 --seconds 30 --nodes 6 --zones 3 --automatic --join --calm 60",
    "--seeds 100 --limits --calm 30",
];

/// Builds the npm package and the programs of the last release.
pub(crate) fn prepare() -> Outcome {
    js::build(js::Std::Prebuilt)?;
    releases::build(&releases::LAST)
}

/// Runs every test outside the exhaustive tier, with its full number of seeds.
pub(crate) fn long() -> Outcome {
    tools::install_for_tests()?;
    prepare()?;
    let processes = process_tests()?;
    // The process tests mostly wait, so the others are built and run in the CPU time that they leave.
    let in_background = |programs: &str| tests(&format!("nice -n 15 {TEST} {programs} --"));
    let mut others = in_background(&format!("{OPTIMIZE} {OPTIMIZED}"));
    others.args(["--skip", LAWS_PROGRAMS]);
    let mut small_models = in_background(&format!("{OPTIMIZE} --test models"));
    small_models.args(["causal_order::", "slot_moves::", "terms::"]);
    let unit_tests = tests(&format!("{TEST} {UNOPTIMIZED} --"));
    let laws_programs = tests(&format!("{TEST} --test all -- {LAWS_PROGRAMS}"));
    let failures = std::thread::scope(|scope| {
        let background = scope.spawn(|| run_without_exhaustive([others, small_models]));
        let mut failures = run_without_exhaustive([processes, unit_tests, laws_programs]);
        failures.extend(background.join().expect("running a command does not panic"));
        failures
    });
    if !failures.is_empty() {
        return Err(failures.join("\n").into());
    }
    package::package()
}

/// Runs commands in turn, without the tests of the exhaustive tier. Returns their failures.
fn run_without_exhaustive(commands: impl IntoIterator<Item = Command>) -> Vec<String> {
    let mut failures = Vec::new();
    for mut tests in commands {
        for name in [EXHAUSTIVE, FINDINGS, KILLED_MIGRATIONS].into_iter().chain(OLDER_RELEASES) {
            tests.args(["--skip", name]);
        }
        if let Err(why) = run_tests(&mut tests) {
            failures.push(why.to_string());
        }
    }
    failures
}

/// Installs and builds what the tests with these parts in their names need. Fails if a filter matches none.
fn prepare_for(filters: &[&str]) -> Outcome {
    tools::install_for_tests()?;
    prepare()?;
    let listed = stdout_of(
        command(TEST)
            .args(["--lib", "--bins", "--example", "leaderboard", "--test", "*", "--", "--list"])
            .args(filters),
    )?;
    if let Some(filter) = filters.iter().find(|filter| !listed.contains(**filter)) {
        return Err(format!("no test has `{filter}` in its name").into());
    }
    if OLDER_RELEASES.iter().any(|name| listed.contains(name)) {
        releases::OLDER.iter().try_for_each(releases::build)?;
    }
    Ok(())
}

/// Runs the tests of any tier whose names contain one of the filters.
pub(crate) fn matching(filters: &[&str]) -> Outcome {
    prepare_for(filters)?;
    run(process_tests()?.args(filters))?;
    run(tests(&format!("{TEST} {UNOPTIMIZED} --")).args(filters))?;
    run(optimized_tests(&format!("{OPTIMIZED} --test models")).args(filters))
}

pub(crate) fn exhaustive(part: &str) -> Outcome {
    match part {
        "models" => {
            run(optimized_tests("--test all").arg(EXHAUSTIVE).env(DEEP, "1"))?;
            run(&mut optimized_tests("--test models"))
        }
        "simulator" => {
            run(optimized_tests("--test simulation").arg(EXHAUSTIVE))?;
            let simulate = "cargo run --quiet --release -p dotted-tests --bin simulate --";
            SIMULATIONS.iter().try_for_each(|flags| run(&mut command(&format!("{simulate} {flags}"))))
        }
        "fuzz" => fuzz(),
        "findings" => {
            prepare_for(&[FINDINGS])?;
            run(&mut tests(&format!("{TEST} --test all -- {FINDINGS}")))
        }
        "releases" => {
            let filters = [&OLDER_RELEASES[..], &[KILLED_MIGRATIONS]].concat();
            prepare_for(&filters)?;
            run(process_tests()?.args(filters))
        }
        _ => Err(USAGE.into()),
    }
}

/// Runs the randomized tests for longer, and the laws on more forms of each type.
fn fuzz() -> Outcome {
    let names = ["mutated_", "bit_flip_in_", "random_scenarios_reply", "random_edits_of_honest", "del_removes_exactly"];
    let settings = [("DOTTED_SEED_SCALE", "17"), ("DOTTED_FUZZ_SECONDS", "30")];
    run(optimized_tests(&format!("{OPTIMIZED} --test format")).args(names).envs(settings).env(DEEP, "1"))?;
    run(tests(&format!("{TEST} --lib --")).args(names).envs(settings))?;
    let mut laws = test_program(command(&format!("{TEST} {OPTIMIZE} --test all")).env(DEEP, "1"), "crdt", "all")?;
    // These two take long, and would run exactly as in the long tier.
    run(laws.args(["--skip", "hub::", "--skip", "no_edit_lost::"]).env("CRDT_LAWS_STEPS", "4"))
}

/// Completes a command that runs test programs: with their `#[ignore]` tests, and their full number of seeds.
fn tests(line: &str) -> Command {
    with_all_tests(command(line))
}

fn with_all_tests(mut tests: Command) -> Command {
    tests.arg("--include-ignored").env("CRDT_LAWS_STEPS", "3");
    tests.env("DOTTED_SEED_SCALE", std::env::var_os("DOTTED_SEED_SCALE").unwrap_or("1".into()));
    tests
}

fn optimized_tests(programs: &str) -> Command {
    tests(&format!("{TEST} {OPTIMIZE} {programs} --"))
}

/// Returns the command that runs the unoptimized process tests on an optimized server.
fn process_tests() -> Outcome<Command> {
    // Building any test program of `server` builds `dotted` with the features of the tests.
    run(&mut command(&format!("{TEST} {OPTIMIZE} --test parts --no-run")))?;
    // Both builds put the program in the same place.
    let server = in_root("target/optimized/dotted");
    fs::create_dir_all(in_root("target/optimized"))?;
    fs::copy(in_root("target/debug/dotted"), &server)?;

    let mut tests = test_program(&mut command(TEST), "server", "processes")?;
    tests.env("TESTED_PROGRAM", server).env("DOTTED_RELEASES", releases::folder());
    Ok(tests)
}

/// Builds the programs of a `cargo test`, and returns the command that runs one of them.
///
/// That does not go through cargo, which would wait for the lock of any other build.
fn test_program(cargo: &mut Command, package: &str, name: &str) -> Outcome<Command> {
    let messages = stdout_of(cargo.args(["--no-run", "--message-format", "json-render-diagnostics"]))?;
    let source = format!("/{package}/tests/{name}/main.rs");
    let message = messages.lines().find(|message| message.contains(&source)).unwrap_or_default();
    let (_, rest) = message.split_once("\"executable\":\"").ok_or(format!("cargo has not built {source}"))?;
    let mut tests = command("env");
    tests.args(rest.split('"').next()).current_dir(in_root(package));
    Ok(with_all_tests(tests))
}

fn stdout_of(cargo: &mut Command) -> Outcome<String> {
    let output = cargo.stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(format!("cargo failed: {}", output.status).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
