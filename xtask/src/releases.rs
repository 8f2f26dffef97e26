//! Builds the programs of earlier releases, which the tests of compatibility run.

use std::fs;
use std::path::PathBuf;

use crate::shell::{Outcome, command, in_root, run};

struct Release {
    commit: &'static str,
    /// The programs in `server/tests/released` that are built against it.
    devices: &'static [&'static str],
}

/// The releases whose data and devices the tests use, and the one from which nodes upgrade.
const ALL: [Release; 6] = [
    Release { commit: "617f1f0", devices: &[] },
    Release { commit: "9bbccc8", devices: &["device"] },
    Release { commit: "f53710d", devices: &["device", "typed_device", "stuck_device"] },
    Release { commit: "e7cbd601", devices: &["device", "typed_device", "moving_device"] },
    Release { commit: "e7b97625", devices: &["device", "typed_device", "moving_device"] },
    Release { commit: "24a699dd", devices: &["device", "typed_device", "moving_device"] },
];

/// The folder of the programs, whose names end in their commits.
pub(crate) fn folder() -> PathBuf {
    in_root("target/tools")
}

pub(crate) fn build_all() -> Outcome {
    ALL.iter().try_for_each(build)
}

/// Builds the programs of a release, unless they are there.
fn build(release: &Release) -> Outcome {
    let commit = release.commit;
    let program = format!("dotted-{commit}");
    let is_built = |name: &&str| folder().join(format!("{name}-{commit}")).exists();
    if ["dotted"].iter().chain(release.devices).all(is_built) {
        return Ok(());
    }
    let source = folder().join(format!("source-{commit}"));
    fs::create_dir_all(source.join("server/examples"))?;
    run(command("git archive --output").arg(source.join("source.tar")).arg(commit))?;
    // With the commit's file times, cargo would take the crates of another release for these.
    run(command("tar -xmf source.tar").current_dir(&source))?;

    // With the profiles of this checkout instead of its own, most dependencies are built already.
    let manifest = fs::read_to_string(source.join("Cargo.toml"))?;
    fs::write(source.join("Cargo.toml"), manifest.split("[profile.").next().unwrap_or_default())?;
    // Under its own name, the program would replace the one that running tests start.
    let server = source.join("server/Cargo.toml");
    fs::write(&server, fs::read_to_string(&server)?.replace("name = \"dotted\"", &format!("name = \"{program}\"")))?;
    let mut cargo = command(&format!("cargo build --quiet --locked --workspace --all-features --bin {program}"));
    cargo.arg("--config").arg(in_root("Cargo.toml")).arg("--target-dir").arg(in_root("target"));
    for device in release.devices {
        let file = format!("{device}.rs");
        fs::copy(in_root("server/tests/released").join(&file), source.join("server/examples").join(&file))?;
        cargo.args(["--example", device]);
    }
    run(cargo.env("CARGO_INCREMENTAL", "0").current_dir(&source))?;
    for device in release.devices {
        fs::rename(in_root("target/debug/examples").join(device), folder().join(format!("{device}-{commit}")))?;
    }
    fs::rename(in_root("target/debug").join(&program), folder().join(&program))?;
    Ok(fs::remove_dir_all(source)?)
}
