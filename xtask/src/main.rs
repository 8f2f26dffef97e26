//! The project's chores. Run them with `cargo xtask`.

mod book;
mod distribution;
mod exhaustive;
mod js;
mod package;
mod releases;
mod shell;
mod systems;
mod tiers;
mod tools;
mod training;

use std::process::ExitCode;

use shell::{Outcome, command, run};

const USAGE: &str = "usage: cargo xtask TASK

  lint [source|rust|scripts]
                 check the format and the source rules, then the Rust code, then the scripts and the manual; or one of those
  book           build the manual as a site in target/book, and check its links
  install        install what lint and long need
  prepare        build what long needs
  js [quick|smallest]
                 build the npm package in js/dist, and pack it into target/npm; quick is for tests, smallest for a release
  package        build the dotted-* packages in target/packages, without publishing them
  publish        publish those packages, with the token in CARGO_REGISTRY_TOKEN
  outside        build an app and install the server outside the checkout, from those packages and from git
  release [--profile release|demo]
                 build the crates, the npm package and a server archive in target/distribution, and run each outside the checkout
  train ADDRESS..
                 send the traffic on which a packaged server is profiled to running nodes
  long [FILTER]  run the long tier of tests, or those of any tier whose names contain FILTER
  exhaustive [packages|systems|scenarios|releases|findings|seeds|models|simulator|fuzz|mutants]
                 run the exhaustive tier, or one part of it";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let outcome = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["lint"] => lint_source().and_then(|()| lint_rust()).and_then(|()| lint_scripts()),
        ["lint", "source"] => lint_source(),
        ["lint", "rust"] => lint_rust(),
        ["lint", "scripts"] => lint_scripts(),
        ["book"] => book::build(),
        ["install"] => install(),
        ["prepare"] => tiers::prepare(js::Build::ForTests),
        ["js"] => js::build(js::Build::Optimized),
        ["js", "quick"] => js::build(js::Build::ForTests),
        ["js", "smallest"] => js::build(js::Build::Smallest),
        ["package"] => package::package(),
        ["publish"] => package::publish(),
        ["outside"] => package::try_packages().and_then(|()| package::try_git()),
        ["release"] => distribution::build("dist"),
        ["release", "--profile", profile @ ("release" | "demo")] => distribution::build(profile),
        ["train", ref addresses @ ..] if !addresses.is_empty() => training::train(addresses),
        ["long"] => tiers::long(),
        ["long", filter] if !filter.starts_with('-') => tiers::matching(filter),
        ["exhaustive"] => exhaustive::PARTS.into_iter().try_for_each(exhaustive::run_part),
        ["exhaustive", part] => exhaustive::run_part(part),
        _ => Err(USAGE.into()),
    };
    outcome.inspect_err(|why| eprintln!("{why}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn install() -> Outcome {
    tools::install_linters()?;
    tools::install_for_tests()?;
    js::cargo_for(js::Build::ForTests)?;
    js::install()
}

fn lint_source() -> Outcome {
    run(&mut command("cargo fmt --all --check"))?;
    run(&mut command("cargo test --quiet -p xtask --test source_rules"))
}

/// The features that an app may choose alone. The workspace is always built with all of them.
const FEATURES: [(&str, &[&str]); 3] = [
    ("causal", &["serde", "std", "uuid", "token", "hmac", "sqlite"]),
    ("crdt", &["json", "hub", "laws", "serde", "serde-values", "token", "uuid"]),
    ("laws", &["quickcheck"]),
];

fn lint_rust() -> Outcome {
    run(&mut command("cargo clippy --workspace --all-targets --all-features -- -D warnings"))?;
    run(&mut command("cargo clippy --workspace --all-features --test models -- -D warnings"))?;
    for (package, features) in FEATURES {
        for feature in [""].iter().chain(features) {
            run(command("cargo check --no-default-features").args(["-p", package, "--features", feature]))?;
        }
    }
    run(&mut command("cargo build --manifest-path causal/tests/no_std/Cargo.toml --target-dir target/no_std"))
}

fn lint_scripts() -> Outcome {
    tools::install_linters()?;
    run(&mut command("python3 causal/format/reference.py --check"))?;
    run(&mut command("ruff check --no-cache ."))?;
    run(&mut command("mypy --strict --cache-dir target/mypy laws/adapters/laws.py laws/foreign/pycrdt_map.py"))?;
    run(&mut command("mypy --strict --cache-dir target/mypy benches"))?;
    js::compile("--project js/tsconfig.check.json")?;
    js::compile("--project server/src/http/page/tsconfig.json")?;
    run(&mut command("eslint --max-warnings 0 --config xtask/eslint.config.js ."))?;
    run(&mut command("rubocop --lint --disable-pending-cops server/tests server/benches"))?;
    run(&mut command("actionlint"))?;
    book::build()
}
