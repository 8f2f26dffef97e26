//! Builds the `dotted-*` packages, and tries them and the git repository from outside the checkout.
//!
//! The crates' own names are taken on the public registry, and git and path dependencies rely on them. So the packages are
//! made from a copy of the sources with other package names and the same library names.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use crate::shell::{Outcome, command, in_root, run, succeeds};

/// Each crate's folder, its name, and the name of its package.
const CRATES: [(&str, &str, &str); 7] = [
    ("causal", "causal", "dotted-causal"),
    ("crdt/derive", "crdt-derive", "dotted-crdt-derive"),
    ("laws", "laws", "dotted-laws"),
    ("crdt", "crdt", "dotted-crdt"),
    ("client", "client", "dotted-client"),
    ("replica", "replica", "dotted-replica"),
    ("server", "server", "dotted"),
];
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Tests, benchmarks and examples need the other crates of the checkout, so a package has none.
const LEFT_OUT: [&str; 4] = ["dev-dependencies]", "[test]]", "[bench]]", "[example]]"];

/// Creates an empty folder.
pub(crate) fn fresh(folder: PathBuf) -> Outcome<PathBuf> {
    if folder.exists() {
        fs::remove_dir_all(&folder)?;
    }
    fs::create_dir_all(&folder)?;
    Ok(folder)
}

/// Returns a crate's manifest under its package's name.
fn renamed(manifest: &str, name: &str, package: &str) -> String {
    let tables: Vec<&str> =
        manifest.split("\n[").filter(|table| !LEFT_OUT.iter().any(|it| table.starts_with(it))).collect();
    let manifest = tables.join("\n[").replacen(&format!("name = \"{name}\""), &format!("name = \"{package}\""), 1);
    let library = format!("[lib]\nname = \"{}\"\n", name.replace('-', "_"));
    if manifest.contains("[lib]\n") { manifest.replace("[lib]\n", &library) } else { format!("{manifest}\n{library}") }
}

/// Copies the sources to an empty folder, as a workspace of the packages.
fn copy_sources(stage: &Path) -> Outcome {
    let mut workspace = fs::read_to_string(in_root("Cargo.toml"))?;
    let members = workspace.lines().find(|line| line.starts_with("members = ")).ok_or("Cargo.toml has no members")?;
    workspace = workspace.replace(members, &format!("members = {:?}", CRATES.map(|(folder, ..)| folder)));
    for (folder, name, package) in CRATES {
        let (from, to) = (in_root(folder), stage.join(folder));
        fs::create_dir_all(&to)?;
        let own = ["src", "build.rs", "README.md", "FORMAT.md", "TUTORIAL.md", "PROTOCOL.md", "adapters"]
            .map(|file| from.join(file));
        let shared = ["README.md", "LICENSE-MIT", "LICENSE-APACHE"].map(in_root);
        // A crate's own README replaces the project's.
        run(command("cp").args(shared).arg(&to))?;
        run(command("cp -R").args(own.iter().filter(|file| file.exists())).arg(&to))?;
        fs::write(to.join("Cargo.toml"), renamed(&fs::read_to_string(from.join("Cargo.toml"))?, name, package))?;
        let path = format!("{name} = {{ path = \"{folder}\"");
        workspace = workspace.replace(&path, &format!("{path}, package = \"{package}\", version = \"{VERSION}\""));
    }
    // Sources with uncommitted changes are those of no commit.
    if succeeds("git diff --quiet HEAD") {
        fs::write(stage.join("server/commit"), command("git rev-parse --short=7 HEAD").output()?.stdout)?;
    }
    fs::write(stage.join("Cargo.toml"), workspace.replace("publish = false", "publish = true"))?;
    fs::copy(in_root("Cargo.lock"), stage.join("Cargo.lock"))?;
    Ok(())
}

/// Publishes the packages that the registry lacks, each after those that it depends on. `try_packages` is their check.
pub(crate) fn publish() -> Outcome {
    let stage = fresh(in_root("target/published"))?;
    copy_sources(&stage)?;
    // Outside a workspace, cargo asks the registry.
    let outside = outside_folder()?;
    for (_, _, package) in CRATES {
        let mut info = command(&format!("cargo info --quiet {package}@{VERSION}"));
        if info.current_dir(&outside).output()?.status.success() {
            println!("{package} {VERSION} is published already");
        } else {
            publish_one(package, &stage)?;
        }
    }
    Ok(fs::remove_dir_all(outside)?)
}

/// The registry takes five new crates at once, and then one every ten minutes.
fn publish_one(package: &str, stage: &Path) -> Outcome {
    const PAUSE: Duration = Duration::from_mins(10);
    const ATTEMPTS: usize = 3;
    for _ in 0..ATTEMPTS {
        let mut publish = command("cargo publish --no-verify --allow-dirty --target-dir target --package");
        let output = publish.arg(package).current_dir(stage).output()?;
        let log = String::from_utf8_lossy(&output.stderr);
        eprint!("{log}");
        if output.status.success() {
            return Ok(());
        }
        if !log.contains("429 Too Many Requests") {
            break;
        }
        std::thread::sleep(PAUSE);
    }
    Err(format!("{package} was not published: run this again to go on with it").into())
}

/// Builds the packages in `target/packages`.
pub(crate) fn package() -> Outcome {
    let packages = fresh(in_root("target/packages"))?;
    let stage = fresh(packages.join("source"))?;
    copy_sources(&stage)?;
    run(command("cargo package --quiet --workspace --no-verify --allow-dirty --target-dir target").current_dir(&stage))?;
    for (_, _, package) in CRATES {
        let file = format!("{package}-{VERSION}.crate");
        fs::rename(stage.join("target/package").join(&file), packages.join(&file))?;
        println!("{}", packages.join(file).display());
    }
    Ok(fs::remove_dir_all(stage)?)
}

/// Creates an empty folder outside the checkout.
pub(crate) fn outside_folder() -> Outcome<PathBuf> {
    fresh(std::env::temp_dir().join(format!("dotted-outside-{}", std::process::id())))
}

/// Builds the packages. From those it builds and runs an app, and installs and runs the server.
pub(crate) fn try_packages() -> Outcome {
    package()?;
    let outside = outside_folder()?;
    let mut patches = "[patch.crates-io]\n".to_owned();
    for (_, _, package) in CRATES {
        run(command("tar -xzf")
            .arg(in_root(&format!("target/packages/{package}-{VERSION}.crate")))
            .current_dir(&outside))?;
        let unpacked = outside.join(format!("{package}-{VERSION}"));
        if let Some(missing) =
            ["README.md", "LICENSE-MIT", "LICENSE-APACHE"].iter().find(|it| !unpacked.join(it).exists())
        {
            return Err(format!("{package} lacks {missing}").into());
        }
        patches += &format!("{package} = {{ path = {unpacked:?} }}\n");
    }
    // The patches stand in for the registry.
    let config = outside.join("patches.toml").display().to_string();
    fs::write(&config, patches)?;
    let server = outside.join(format!("dotted-{VERSION}")).display().to_string();
    let dependencies = format!("dotted-crdt = \"{VERSION}\"\ndotted-replica = \"{VERSION}\"");
    try_source(&outside.join("app"), &dependencies, &["--config", &config], &["--path", &server])?;
    Ok(fs::remove_dir_all(outside)?)
}

/// Like [`try_packages`], from a git URL of the last commit.
pub(crate) fn try_git() -> Outcome {
    let outside = outside_folder()?;
    let url = format!("file://{}", in_root("").display());
    let dependencies = format!("crdt = {{ git = {url:?} }}\nreplica = {{ git = {url:?} }}");
    try_source(&outside, &dependencies, &[], &["--locked", "--git", &url, "server"])?;
    Ok(fs::remove_dir_all(outside)?)
}

/// Runs the first example of `crdt`'s README with these dependencies, and the server from this source.
fn try_source(folder: &Path, dependencies: &str, flags: &[&str], server: &[&str]) -> Outcome {
    let cargo = |line: &str| {
        let mut cargo = command(line);
        // All builds share their dependencies, without optimization.
        let settings = [("CARGO_PROFILE_DEV_OPT_LEVEL", "0"), ("CARGO_PROFILE_DEV_DEBUG", "false")];
        cargo.args(flags).envs(settings).env("CARGO_TARGET_DIR", in_root("target/outside")).current_dir(folder);
        cargo
    };
    let readme = fs::read_to_string(in_root("crdt/README.md"))?;
    let example =
        readme.split("```").nth(1).and_then(|it| it.strip_prefix("rust")).ok_or("the README has no example")?;
    fs::create_dir_all(folder.join("src"))?;
    fs::write(folder.join("src/main.rs"), format!("{example}\nconst _: u64 = replica::TICK_MS;\n"))?;
    let manifest =
        format!("[package]\nname = \"app\"\nedition = \"2024\"\n[dependencies]\ntempfile = \"3\"\n{dependencies}\n");
    fs::write(folder.join("Cargo.toml"), manifest)?;
    run(&mut cargo("cargo run --quiet"))?;
    run(cargo("cargo install --quiet --debug --root .").args(server))?;
    with_server(folder, |_| Ok(()))
}

/// Starts the installed server, checks it with its own `status` tool, and calls `check` with its URL for devices.
pub(crate) fn with_server(folder: &Path, check: impl FnOnce(&str) -> Outcome) -> Outcome {
    let free = [TcpListener::bind("127.0.0.1:0")?, TcpListener::bind("127.0.0.1:0")?];
    let address = free[0].local_addr()?.to_string();
    let http = free[1].local_addr()?.to_string();
    drop(free);
    let dotted = || std::process::Command::new(folder.join("bin/dotted"));
    let mut serve = dotted();
    serve.args(["serve", "--listen", &address, "--peer-listen", "127.0.0.1:0", "--data"]).arg(folder.join("data"));
    let mut server = serve.args(["--http", &http]).stderr(Stdio::null()).spawn()?;
    let is_up = (0..150).any(|_| {
        std::thread::sleep(Duration::from_millis(200));
        dotted().args(["status", "--node", &address]).output().is_ok_and(|output| output.status.success())
    });
    let outcome = if is_up {
        check(&format!("ws://{http}/sync"))
    } else {
        Err(format!("the server installed in {} does not answer", folder.display()).into())
    };
    server.kill().and_then(|()| server.wait())?;
    outcome
}
