//! Tells the program its commit, for `--version`, and whether it is an optimized build, for `dotted demo`.

use std::path::Path;
use std::process::Command;

/// Runs git on the checkout that this crate is part of. A copy of the sources may lie within an unrelated one.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Path::new("../.git").exists().then(|| Command::new("git").args(arguments).output())?.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Returns the commit: from the variable `BUILD_COMMIT`, from the file `commit` of a package, or from git.
fn commit() -> Option<String> {
    println!("cargo::rerun-if-env-changed=BUILD_COMMIT");
    if let Some(given) = std::env::var("BUILD_COMMIT").ok().filter(|commit| !commit.is_empty()) {
        return Some(given);
    }
    // The log of HEAD changes with every commit and checkout.
    for name in ["HEAD", "logs/HEAD"] {
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    std::fs::read_to_string("commit").ok().or_else(|| git(&["rev-parse", "--short=7", "HEAD"]))
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-env=BUILD_OPT_LEVEL={}", std::env::var("OPT_LEVEL").unwrap_or_default());
    println!("cargo::rustc-env=BUILD_COMMIT={}", commit().as_deref().map_or("unknown", str::trim));
}
