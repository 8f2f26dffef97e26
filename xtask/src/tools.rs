//! Installs the programs that lints and long tests need. What is there already is left alone; what cannot be had is an
//! error. The versions are pinned here and in `xtask/tools`, except those of Debian's packages.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::shell::{Outcome, command, command_at, in_root, run, succeeds};

/// Installs the linters of the scripts.
pub(crate) fn install_linters() -> Outcome {
    apt(&[("python3 --version", "python3"), ("npm --version", "npm"), ("rubocop --version", "rubocop")])?;
    install_from_conda("actionlint", "1.7.12")?;
    install_packages()
}

/// Installs a program whose package has its name, unless the user has it.
pub(crate) fn install_from_conda(program: &str, version: &str) -> Outcome {
    if succeeds(&format!("{program} --version")) {
        return Ok(());
    }
    let install = format!("micromamba create --quiet --yes --channel conda-forge {program}={version} --prefix");
    run(command(&install).arg(in_root("target/tools").join(program)))
        .map_err(|why| format!("{why}\nInstall micromamba, or put {program} {version} on the PATH.").into())
}

/// Installs what the `#[ignore]` tests need.
pub(crate) fn install_for_tests() -> Outcome {
    if !cfg!(target_os = "linux") {
        return Err("these tests need Linux: they use /proc, network namespaces and GNU tools".into());
    }
    apt(&[
        ("redis-server --version", "redis-server"),
        ("chromium --version", "chromium"),
        ("firefox-esr --version", "firefox-esr"),
        ("nginx -v", "nginx-light"),
        ("ip -V", "iproute2"),
        ("ruby -rsidekiq -e0", "ruby-sidekiq"),
        ("npm --version", "npm"),
    ])?;
    install_packages()?;
    if !succeeds("valkey-server --version") {
        run(command("micromamba create --quiet --yes --channel conda-forge valkey-server=9.1.0 --prefix")
            .arg(in_root("target/tools/valkey")))
        .map_err(|why| format!("{why}\nInstall micromamba, or put valkey-server 9 on the PATH."))?;
    }
    if !succeeds("redis-server-8 --version") {
        run(command("micromamba create --quiet --yes --channel conda-forge redis-server=8.8.0 --prefix")
            .arg(in_root("target/tools/redis")))
        .map_err(|why| format!("{why}\nInstall micromamba, or put Redis 8.8 on the PATH as redis-server-8."))?;
        fs::hard_link(
            in_root("target/tools/redis/bin/redis-server"),
            in_root("target/tools/redis/bin/redis-server-8"),
        )?;
    }
    Ok(())
}

pub(crate) fn install_zig() -> Outcome {
    pip("ziglang==0.15.2")
}

/// Returns the path of a program of the pinned toolchain, whether that is installed or not.
pub(crate) fn pinned_program(name: &str) -> PathBuf {
    let folder = if cfg!(windows) { "target/tools/wasm/Library/bin" } else { "target/tools/wasm/bin" };
    in_root(folder).join(name).with_extension(std::env::consts::EXE_EXTENSION)
}

/// Installs a pinned Rust with its sources, its WebAssembly target and `wasm-opt`. Returns its cargo.
pub(crate) fn pinned_cargo() -> Outcome<Command> {
    if !pinned_program("wasm-opt").exists() {
        let packages = ["rust=1.96.0", "rust-src=1.96.0", "rust-std-wasm32-unknown-unknown=1.96.0", "binaryen=121"];
        let mut install = command("micromamba create --quiet --yes --channel conda-forge --prefix");
        run(install.arg(in_root("target/tools/wasm")).args(packages))
            .map_err(|why| format!("{why}\nInstall micromamba, which fetches the pinned toolchain."))?;
    }
    let mut cargo = command_at(pinned_program("cargo"));
    cargo.env("RUSTC", pinned_program("rustc"));
    Ok(cargo)
}

fn install_packages() -> Outcome {
    fs::create_dir_all(in_root("target/tools"))?;
    for file in ["package.json", "package-lock.json"] {
        fs::copy(in_root("xtask/tools").join(file), in_root("target/tools").join(file))?;
    }
    install_node_modules("target/tools")?;
    pip("--requirement xtask/tools/requirements.txt")
}

/// Installs the packages of a folder's lock file, unless exactly those are installed.
pub(crate) fn install_node_modules(folder: &str) -> Outcome {
    let folder = in_root(folder);
    let wanted = fs::read(folder.join("package-lock.json"))?;
    let installed = folder.join("node_modules/.installed-lock");
    if fs::read(&installed).is_ok_and(|lock| lock == wanted) {
        return Ok(());
    }
    run(command("npm ci --loglevel error --no-audit --no-fund").current_dir(&folder))?;
    Ok(fs::write(installed, wanted)?)
}

/// Installs the Debian packages whose probe fails.
fn apt(probes: &[(&str, &str)]) -> Outcome {
    let missing: Vec<&str> = probes.iter().filter(|(probe, _)| !succeeds(probe)).map(|(_, package)| *package).collect();
    if missing.is_empty() {
        return Ok(());
    }
    run(&mut command("apt-get update -qq"))
        .and_then(|()| run(command("apt-get install -y -qq --no-install-recommends").args(&missing)))
        .map_err(|why| format!("{why}\nInstall these as root, then run this again: {}", missing.join(" ")).into())
}

fn pip(packages: &str) -> Outcome {
    apt(&[("python3 -m ensurepip --version", "python3-venv")])?;
    if !in_root("target/tools/python").exists() {
        run(&mut command("python3 -m venv target/tools/python"))?;
    }
    run(&mut command(&format!("pip install --quiet --no-compile --disable-pip-version-check {packages}")))
}
