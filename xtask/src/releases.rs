//! Builds the programs of earlier releases, which the tests of compatibility run.

use std::fs;
use std::path::PathBuf;

use crate::shell::{Outcome, command, in_root, run};

/// The commits of releases 0.1.0 and 0.2.0.
pub(crate) const FIRST: &str = "617f1f0";
pub(crate) const LAST: &str = "9bbccc8";
/// A device that is built against each release that has the crate `client`.
const DEVICE: &str = "server/tests/released/device.rs";
/// The workspace's crates in the dev profile. A release runs for seconds, so its own crates are not optimized.
const OWN_CRATES: [&str; 5] = ["causal.", "crdt.", "replica.", "server.", "dotted-tests."];

/// The folder of the programs, whose names end in their commits.
pub(crate) fn folder() -> PathBuf {
    in_root("target/tools")
}

/// Builds the programs of a release, unless they are there.
pub(crate) fn build(commit: &str) -> Outcome {
    let program = format!("dotted-{commit}");
    if folder().join(&program).exists() {
        return Ok(());
    }
    let source = folder().join(format!("source-{commit}"));
    fs::create_dir_all(&source)?;
    run(command("git archive --output").arg(source.join("source.tar")).arg(commit))?;
    // With the commit's file times, cargo would take the crates of the other release for these.
    run(command("tar -xmf source.tar").current_dir(&source))?;

    // With this checkout's profile and target folder, most dependencies are built already.
    let own = fs::read_to_string(in_root("Cargo.toml"))?;
    let profile = own.split_once("[profile.dev]").ok_or("Cargo.toml has no dev profile")?.1.lines();
    let profile: Vec<&str> = profile.filter(|line| !OWN_CRATES.iter().any(|it| line.starts_with(it))).collect();
    let manifest = fs::read_to_string(source.join("Cargo.toml"))?;
    let manifest = manifest.split("[profile.").next().unwrap_or_default();
    fs::write(source.join("Cargo.toml"), format!("{manifest}[profile.dev]{}\n", profile.join("\n")))?;
    // Under its own name, the program would replace the one that running tests start.
    let server = source.join("server/Cargo.toml");
    fs::write(&server, fs::read_to_string(&server)?.replace("name = \"dotted\"", &format!("name = \"{program}\"")))?;
    let mut cargo = command(&format!("cargo build --quiet --locked --workspace --all-features --bin {program}"));
    cargo.arg("--target-dir").arg(in_root("target")).env("CARGO_INCREMENTAL", "0").current_dir(&source);
    let has_device = source.join("client").exists();
    if has_device {
        fs::create_dir_all(source.join("server/examples"))?;
        fs::copy(in_root(DEVICE), source.join("server/examples/device.rs"))?;
        cargo.args(["--example", "device"]);
    }
    run(&mut cargo)?;
    if has_device {
        fs::rename(in_root("target/debug/examples/device"), folder().join(format!("device-{commit}")))?;
    }
    fs::rename(in_root("target/debug").join(&program), folder().join(&program))?;
    Ok(fs::remove_dir_all(source)?)
}
