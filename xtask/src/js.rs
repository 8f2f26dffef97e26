//! Builds the npm package in `js/dist`.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::shell::{Outcome, command, command_at, in_root, run, stdout_of, succeeds};
use crate::tools;

const TARGET: &str = "wasm32-unknown-unknown";
/// A gzipped module of the pinned toolchain must not grow past this.
const MODULE_BYTES: usize = 650_000;
/// Leaves out the code for stored objects and packed maps, and replaces the standard B-trees and SHA-256 by smaller code.
const SMALL_CODE: &str = r#"--cfg=crdt_small_code --cfg=sha2_backend_soft="compact""#;
/// Between that of the optimization levels "s" and "z".
const LESS_INLINING: &str = "-Cllvm-args=-inline-threshold=30";
/// The flags are unstable, and the toolchain is pinned.
const SMALL_STD: [&str; 2] = ["-Zbuild-std=std,panic_abort", "-Zbuild-std-features=optimize_for_size"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Build {
    /// Large modules that are quick to build.
    ForTests,
    /// With the user's own toolchain if it has the target, and otherwise as `Smallest`.
    Optimized,
    /// With the pinned toolchain, and a standard library that is compiled for size.
    Smallest,
}

/// Installs the package's dependencies.
pub(crate) fn install() -> Outcome {
    tools::install_node_modules("js")
}

/// Runs the TypeScript compiler with these flags.
pub(crate) fn compile(flags: &str) -> Outcome {
    install()?;
    run(&mut command(&format!("node js/node_modules/typescript/bin/tsc {flags}")))
}

/// Builds the package, and packs it into `target/npm`.
pub(crate) fn build(build: Build) -> Outcome {
    compile("--project js --pretty")?;
    build_module(build, "dotted.wasm", "")?;
    build_module(build, "dotted-typed.wasm", "typed")?;
    let mut minify = command("npm exec --no -- esbuild");
    minify.args(["dist/**/*.js", "--minify", "--allow-overwrite", "--outdir=dist", "--log-level=warning"]);
    run(minify.current_dir(in_root("js")))?;
    let packed = in_root("target/npm");
    std::fs::create_dir_all(&packed)?;
    run(command("npm pack --silent --pack-destination").arg(&packed).current_dir(in_root("js")))
}

/// Returns whether the user's own Rust builds the modules. It does if it has the target, as after `rustup target add`.
fn uses_own_toolchain(build: Build) -> bool {
    let folder = stdout_of(command("rustc --print target-libdir --target").arg(TARGET));
    build != Build::Smallest && folder.is_ok_and(|folder| Path::new(folder.trim()).exists())
}

/// Returns a cargo that builds WebAssembly, and installs one if there is none.
pub(crate) fn cargo_for(build: Build) -> Outcome<Command> {
    if uses_own_toolchain(build) {
        return Ok(command("cargo"));
    }
    match tools::pinned_cargo() {
        Err(why) if build != Build::Smallest => Err(format!("{why} Or run `rustup target add {TARGET}`.").into()),
        outcome => outcome,
    }
}

/// Returns the pinned `wasm-opt` if it is installed, or else the user's.
fn find_wasm_opt() -> Option<PathBuf> {
    let pinned = tools::pinned_program("wasm-opt");
    if pinned.exists() {
        return Some(pinned);
    }
    succeeds("wasm-opt --version").then(|| "wasm-opt".into())
}

fn build_module(build: Build, name: &str, features: &str) -> Outcome {
    let profile = if build == Build::ForTests { "wasm-test" } else { "wasm" };
    let mut cargo = cargo_for(build)?;
    cargo.args("build --quiet -p dotted-wasm --target-dir target/js".split(' '));
    cargo.args(["--target", TARGET, "--profile", profile, "--features", features]);
    if build != Build::ForTests && !uses_own_toolchain(build) {
        cargo.args(SMALL_STD).env("RUSTC_BOOTSTRAP", "1");
    }
    let wasm_opt = if build == Build::ForTests { None } else { find_wasm_opt() };
    if wasm_opt.is_none() {
        // Stripping also removes the list of features, which `wasm-opt` needs.
        cargo.env("CARGO_PROFILE_WASM_STRIP", "symbols");
    }
    let flags = if build == Build::ForTests { SMALL_CODE.to_owned() } else { format!("{SMALL_CODE} {LESS_INLINING}") };
    run(cargo.env("RUSTFLAGS", flags).env_remove("RUSTC_WORKSPACE_WRAPPER"))?;

    let built = in_root(&format!("target/js/{TARGET}/{profile}/dotted_wasm.wasm"));
    let module = in_root("js/dist").join(name);
    let Some(wasm_opt) = wasm_opt else {
        std::fs::copy(built, &module)?;
        if build == Build::Optimized {
            println!("{name} would be smaller with Binaryen's wasm-opt on the PATH");
        }
        return Ok(());
    };
    // Sorted by name, the copies of a generic function lie together, where they compress well.
    let passes = ["-Os", "--reorder-functions-by-name", "--strip-debug", "--strip-producers"];
    // Inlining a large function saves no time, and makes those copies differ.
    let inlining = "--one-caller-inline-max-function-size=30";
    run(command_at(wasm_opt).args(passes).arg(inlining).arg(built).arg("-o").arg(&module))?;
    if uses_own_toolchain(build) { Ok(()) } else { check_size(&module) }
}

fn check_size(module: &Path) -> Outcome {
    let script = "String(zlib.gzipSync(fs.readFileSync(process.argv[1]), { level: 9 }).length)";
    let bytes: usize = stdout_of(command("node --print").arg(script).arg(module))?.trim().parse()?;
    println!("{}: {bytes} bytes gzipped", module.display());
    if bytes > MODULE_BYTES {
        return Err(format!("the gzipped module exceeds {MODULE_BYTES} bytes").into());
    }
    Ok(())
}
