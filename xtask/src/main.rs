//! The project's chores. Run them with `cargo xtask`.

mod js;
mod package;
mod releases;
mod shell;
mod tools;
mod wasm_order;

use std::process::{Command, ExitCode, Stdio};

use shell::{Outcome, command, run};

const USAGE: &str = "usage: cargo xtask TASK

  lint           check the format, the lints and the documentation
  install        install what lint and long need
  prepare        build what long needs: the npm package and the programs of the last release
  js             build the npm package in js/dist, and pack it into target/npm
  package        build the dotted-* packages in target/packages, without publishing them
  outside        build an app and install the server outside the checkout, from those packages and from git
  long [FILTER]  run the long tier of tests, or the #[ignore] tests whose names contain FILTER
  exhaustive [models|simulator|fuzz|findings|0.1.0]
                 run the exhaustive tier, or one part of it";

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

// The `#[ignore]` tests of the exhaustive tier, by parts of their names.
const MODELS: &[&str] = &["models::"];
const MANY_SEEDS: &[&str] = &["simulation::"];
const FINDINGS: &[&str] = &["libraries_from_npm"];
const FIRST_RELEASE: &[&str] = &["_0_1", "storage_migration_killed"];

/// The flags of the quick tier, so that nothing is built twice.
const TEST: &str = "cargo test --workspace --all-features --no-fail-fast --tests --";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let outcome = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["lint"] => lint(),
        ["install"] => install(),
        ["prepare"] => prepare(),
        ["js"] => js::build(),
        ["package"] => package::package(),
        ["outside"] => package::try_outside(),
        ["long"] => long(),
        ["long", filter] if !filter.starts_with('-') => ignored_tests(&[filter]),
        ["exhaustive"] => ["models", "simulator", "fuzz", "findings", "0.1.0"].into_iter().try_for_each(exhaustive),
        ["exhaustive", part] => exhaustive(part),
        _ => Err(USAGE.into()),
    };
    outcome.inspect_err(|why| eprintln!("{why}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn install() -> Outcome {
    tools::install_linters()?;
    tools::install_for_tests()?;
    tools::wasm_toolchain()?;
    js::install()
}

fn prepare() -> Outcome {
    js::build()?;
    releases::build(releases::LAST)
}

fn lint() -> Outcome {
    tools::install_linters()?;
    run(&mut command("cargo fmt --all --check"))?;
    run(&mut command("cargo clippy --workspace --all-targets --all-features -- -D warnings"))?;
    run(&mut command("cargo check -p causal --no-default-features"))?;
    run(&mut command("cargo check -p crdt --no-default-features"))?;
    run(&mut command("cargo check -p laws --no-default-features"))?;
    run(&mut command("cargo build --manifest-path causal/tests/no_std/Cargo.toml --target-dir target/no_std"))?;
    // With the examples, the dependencies have the features with which clippy has checked them.
    run(command("cargo doc --workspace --no-deps --all-features --lib --bins --examples")
        .env("RUSTDOCFLAGS", "-D warnings"))?;
    run(&mut command("python3 causal/format/reference.py --check"))?;
    run(&mut command("ruff check --no-cache ."))?;
    run(&mut command("mypy --strict --cache-dir target/mypy laws/adapters/laws.py laws/foreign/pycrdt_map.py"))?;
    js::compile("--project js/tsconfig.check.json")?;
    run(&mut command("eslint --max-warnings 0 --config xtask/eslint.config.js ."))?;
    run(&mut command("rubocop --lint --disable-pending-cops server/tests server/benches"))
}

fn long() -> Outcome {
    tools::install_for_tests()?;
    prepare()?;
    let skipped = [MODELS, MANY_SEEDS, FINDINGS, FIRST_RELEASE].concat().into_iter().flat_map(|name| ["--skip", name]);
    run(command(TEST).arg("--ignored").args(skipped).env("DOTTED_RELEASES", releases::folder()))?;
    package::package()
}

/// Runs the `#[ignore]` tests whose names contain one of the filters, with all that any of them needs.
fn ignored_tests(filters: &[&str]) -> Outcome {
    tools::install_for_tests()?;
    prepare()?;
    releases::build(releases::FIRST)?;
    run(tests_named(filters)?.arg("--ignored").env("DOTTED_RELEASES", releases::folder()))
}

/// Returns the command that runs the tests whose names contain one of the filters. Fails if a filter matches none.
fn tests_named(filters: &[&str]) -> Outcome<Command> {
    let listed = command(TEST).arg("--list").stderr(Stdio::inherit()).output()?.stdout;
    if let Some(filter) = filters.iter().find(|filter| !String::from_utf8_lossy(&listed).contains(**filter)) {
        return Err(format!("no test has `{filter}` in its name").into());
    }
    let mut tests = command(TEST);
    tests.args(filters);
    Ok(tests)
}

fn exhaustive(part: &str) -> Outcome {
    match part {
        "models" => run(tests_named(MODELS)?.arg("--ignored")),
        "simulator" => run(tests_named(MANY_SEEDS)?.arg("--ignored")).and_then(|()| simulate()),
        "fuzz" => fuzz(),
        "findings" => ignored_tests(FINDINGS),
        "0.1.0" => ignored_tests(FIRST_RELEASE),
        _ => Err(USAGE.into()),
    }
}

fn simulate() -> Outcome {
    let simulate = "cargo run --quiet --release -p dotted-tests --bin simulate --";
    SIMULATIONS.iter().try_for_each(|flags| run(&mut command(&format!("{simulate} {flags}"))))
}

/// Runs the randomized tests of the quick tier for longer.
fn fuzz() -> Outcome {
    let tests = ["mutated_", "bit_flip_in_", "random_scenarios_reply", "random_edits_of_honest", "del_removes_exactly"];
    let settings =
        [("DOTTED_SEEDS", "10000"), ("DOTTED_FUZZ_SECONDS", "30"), ("DOTTED_FLIPS", "1000"), ("DOTTED_STEPS", "5")];
    run(tests_named(&tests)?.envs(settings))?;
    let settings = [("CRDT_LAWS_STEPS", "4"), ("CRDT_TEST_DEEP", "1")];
    run(command("cargo test -p crdt --all-features --tests -- --include-ignored").envs(settings))
}
