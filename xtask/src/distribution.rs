//! Builds all files of a release in `target/distribution`, and runs each outside the checkout. It publishes nothing.

use std::env::consts::{ARCH, OS};
use std::fs;
use std::path::{Path, PathBuf};

use crate::js;
use crate::package::{self, VERSION, fresh, with_server};
use crate::shell::{Outcome, command, command_at, in_root, run, stdout_of, succeeds};

/// One device edits a document, and another gets it through the node.
const APP: &str = r#"
import { Client, inMemory } from "dotted-client";

async function open() {
  const client = await Client.open({ nodes: [process.argv[2]], storage: inMemory() });
  return client.document("note");
}

const written = await open();
await written.edit((draft) => draft.set(["title"], "Milk"));
await written.synced(AbortSignal.timeout(30_000));
const read = await open();
await read.synced(AbortSignal.timeout(30_000));
process.exit(read.value.title === "Milk" ? 0 : 1);
"#;

/// `profile` is the server's.
pub(crate) fn build(profile: &str) -> Outcome {
    if !succeeds("git diff --quiet HEAD") {
        return Err("commit your changes first: the files of a release name their commit".into());
    }
    let folder = fresh(in_root("target/distribution"))?;
    let archive = build_archive(profile, &folder)?;

    js::build(js::Build::Smallest)?;
    let npm_package = format!("dotted-client-{VERSION}.tgz");
    fs::copy(in_root("target/npm").join(&npm_package), folder.join(&npm_package))
        .map_err(|why| format!("cannot copy {npm_package}: {why}. Does js/package.json have that version?"))?;
    try_together(&archive, &folder.join(npm_package))?;

    package::try_packages()?;
    run(command("cp -R target/packages/.").arg(&folder))?;
    run(command("sh -c").arg("sha256sum dotted* > SHA256SUMS && cat SHA256SUMS").current_dir(&folder))
}

/// Builds the server, and returns its path. For a real release it is optimized with a profile.
fn build_server(profile: &str) -> Outcome<PathBuf> {
    let commit = stdout_of(&mut command("git rev-parse --short=7 HEAD"))?;
    if profile == "dist" {
        let mut script = command_at(in_root("server/deploy/build-with-profile"));
        let path = stdout_of(script.env("BUILD_COMMIT", commit.trim()))?;
        return Ok(path.trim().into());
    }
    run(command("cargo build --quiet --locked --profile").arg(profile).env("BUILD_COMMIT", commit.trim()))?;
    Ok(in_root("target").join(profile).join("dotted"))
}

fn build_archive(profile: &str, folder: &Path) -> Outcome<PathBuf> {
    let server = build_server(profile)?;
    let name = format!("dotted-{VERSION}-{ARCH}-{OS}");
    let contents = folder.join(&name);
    fs::create_dir_all(contents.join("bin"))?;
    fs::copy(server, contents.join("bin/dotted"))?;
    let files = "README.md CHANGELOG.md SECURITY.md LICENSE-APACHE LICENSE-MIT docs server/deploy/dotted.service";
    run(command(&format!("cp -R {files}")).arg(&contents))?;
    let archive = folder.join(format!("{name}.tar.gz"));
    run(command("tar -czf").arg(&archive).arg(&name).current_dir(folder))?;
    fs::remove_dir_all(contents)?;
    Ok(archive)
}

/// Installs the npm package in a new app, and syncs it through the server of the archive.
fn try_together(archive: &Path, npm_package: &Path) -> Outcome {
    let outside = package::outside_folder()?;
    run(command("tar --strip-components 1 -xzf").arg(archive).current_dir(&outside))?;
    fs::write(outside.join("package.json"), r#"{ "type": "module" }"#)?;
    fs::write(outside.join("app.js"), APP)?;
    run(command("npm install --silent --no-audit --no-fund").arg(npm_package).current_dir(&outside))?;
    with_server(&outside, |url| run(command("node app.js").arg(url).env_remove("NODE_PATH").current_dir(&outside)))?;
    Ok(fs::remove_dir_all(outside)?)
}
