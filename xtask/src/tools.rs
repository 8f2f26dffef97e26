//! Installs the programs that lints and long tests need. What is there already is left alone; what cannot be had is an
//! error.

use std::path::PathBuf;

use crate::shell::{Outcome, command, in_root, run, succeeds};

/// Installs the linters of the scripts.
pub(crate) fn install_linters() -> Outcome {
    apt(&[("python3 --version", "python3"), ("npm --version", "npm"), ("rubocop --version", "rubocop")])?;
    npm(&["eslint", "@eslint/js", "globals", "typescript-eslint", "typescript@5.9"])?;
    pip("ruff mypy pycrdt==0.14.13")
}

/// Installs what the `#[ignore]` tests need.
pub(crate) fn install_for_tests() -> Outcome {
    apt(&[
        ("redis-server --version", "redis-server"),
        ("chromium --version", "chromium"),
        ("nginx -v", "nginx-light"),
        ("ip -V", "iproute2"),
        ("ruby -rsidekiq -e0", "ruby-sidekiq"),
        ("npm --version", "npm"),
    ])?;
    npm(&["ioredis", "redis", "bull", "bullmq"])?;
    pip("redis celery rq dramatiq huey limits django channels-redis schemathesis playwright pyyaml pycrdt==0.14.13")?;
    if !succeeds("valkey-server --version") {
        run(command("micromamba create --quiet --yes --channel conda-forge valkey-server>=9 --prefix")
            .arg(in_root("target/tools/valkey")))
        .map_err(|why| format!("{why}\nInstall micromamba, or put valkey-server 9 on the PATH."))?;
    }
    if !succeeds("redis-server-8 --version") {
        run(command("micromamba create --quiet --yes --channel conda-forge redis-server=8.8 --prefix")
            .arg(in_root("target/tools/redis")))
        .map_err(|why| format!("{why}\nInstall micromamba, or put Redis 8.8 on the PATH as redis-server-8."))?;
        std::os::unix::fs::symlink("redis-server", in_root("target/tools/redis/bin/redis-server-8"))?;
    }
    Ok(())
}

/// Installs a Rust that builds WebAssembly, and returns the directory of its programs.
pub(crate) fn wasm_toolchain() -> Outcome<PathBuf> {
    let prefix = in_root("target/tools/wasm");
    if !prefix.join("bin/wasm-opt").exists() {
        let packages = ["rust=1.96.0", "rust-src=1.96.0", "rust-std-wasm32-unknown-unknown=1.96.0", "binaryen=121"];
        run(command("micromamba create --quiet --yes --channel conda-forge --prefix").arg(&prefix).args(packages))
            .map_err(|why| format!("{why}\nInstall micromamba, which fetches the WebAssembly toolchain."))?;
    }
    Ok(prefix.join("bin"))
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
    run(&mut command(&format!("pip install --quiet {packages}")))
}

fn npm(packages: &[&str]) -> Outcome {
    let name =
        |package: &str| package.rsplit_once('@').filter(|it| !it.0.is_empty()).map_or(package, |it| it.0).to_owned();
    if packages.iter().all(|package| in_root("target/tools/node_modules").join(name(package)).exists()) {
        return Ok(());
    }
    std::fs::create_dir_all(in_root("target/tools"))?;
    run(command("npm install --silent --no-audit --no-fund --prefix target/tools").args(packages))
}
