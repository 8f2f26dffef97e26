//! Tells the program its commit, for `--version`, and whether it is an optimized build, for `dotted demo`.
//!
//! It does not ask git. The answer would either go stale, or make every commit compile the server again.

/// Returns the commit in the variable `BUILD_COMMIT`, or in the file `commit` of a package.
fn commit() -> Option<String> {
    match std::env::var("BUILD_COMMIT") {
        Ok(commit) if !commit.is_empty() => Some(commit),
        _ => std::fs::read_to_string("commit").ok(),
    }
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=BUILD_COMMIT");
    println!("cargo::rustc-env=BUILD_OPT_LEVEL={}", std::env::var("OPT_LEVEL").unwrap_or_default());
    println!("cargo::rustc-env=BUILD_COMMIT={}", commit().as_deref().map_or("unknown", str::trim));
}
