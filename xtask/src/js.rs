//! Builds the npm package in `js/dist`.

use std::process::Command;

use crate::shell::{Outcome, command, in_root, run};
use crate::tools;

const TARGET: &str = "wasm32-unknown-unknown";
/// The gzipped package must not grow past this.
const PACKAGE_BYTES: u64 = 340_000;
/// Building the standard library for size takes a fifth off the module. The flags are unstable, and the toolchain is pinned.
const SMALL_STD: [&str; 2] = ["-Zbuild-std=std,panic_abort", "-Zbuild-std-features=optimize_for_size"];
const NO_PANIC_TEXTS: &str = "-Zunstable-options -Cpanic=immediate-abort";

/// Installs the package's dependencies.
pub(crate) fn install() -> Outcome {
    if in_root("js/node_modules/typescript").exists() {
        return Ok(());
    }
    run(command("npm install --silent --no-audit --no-fund --no-package-lock").current_dir(in_root("js")))
}

/// Runs the TypeScript compiler with these flags.
pub(crate) fn compile(flags: &str) -> Outcome {
    install()?;
    run(&mut command(&format!("node js/node_modules/typescript/bin/tsc --project js {flags}")))
}

/// Builds the package, and packs it into `target/npm`.
pub(crate) fn build() -> Outcome {
    compile("--pretty")?;
    let (bin, packed) = (tools::wasm_toolchain()?, in_root("target/npm"));
    let mut cargo = Command::new(bin.join("cargo"));
    cargo.args([
        "build",
        "--quiet",
        "-p",
        "dotted-wasm",
        "--profile",
        "wasm",
        "--target",
        TARGET,
        "--target-dir",
        "target/js",
    ]);
    cargo.args(SMALL_STD).env("RUSTC_BOOTSTRAP", "1").env("RUSTFLAGS", NO_PANIC_TEXTS);
    run(cargo.env("RUSTC", bin.join("rustc")).current_dir(in_root("")))?;
    let module = in_root(&format!("target/js/{TARGET}/wasm/dotted_wasm.wasm"));
    std::fs::copy(module, in_root("js/dist/dotted.wasm"))?;
    std::fs::create_dir_all(&packed)?;
    run(command("npm pack --silent --pack-destination").arg(&packed).current_dir(in_root("js")))?;
    let file = packed.join(format!("dotted-client-{}.tgz", env!("CARGO_PKG_VERSION")));
    let bytes = std::fs::metadata(&file)?.len();
    println!("{}: {bytes} bytes", file.display());
    if bytes > PACKAGE_BYTES { Err(format!("the package exceeds {PACKAGE_BYTES} bytes").into()) } else { Ok(()) }
}
