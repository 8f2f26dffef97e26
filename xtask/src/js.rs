//! Builds the npm package in `js/dist`.

use std::process::Command;

use crate::shell::{Outcome, command, in_root, run};
use crate::tools;

const TARGET: &str = "wasm32-unknown-unknown";
/// A gzipped module must not grow past this.
const MODULE_BYTES: usize = 650_000;
/// Leaves out the code for stored objects and packed maps, which is 8 % of the module.
const SMALL_CODE: &str = "--cfg=crdt_small_code";
/// The flags are unstable, and the toolchain is pinned.
const SMALL_STD: [&str; 2] = ["-Zbuild-std=std,panic_abort", "-Zbuild-std-features=optimize_for_size"];

/// The standard library in the module.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Std {
    Prebuilt,
    /// Compiled for size, which takes longer.
    Smallest,
}

/// Installs the package's dependencies.
pub(crate) fn install() -> Outcome {
    let modified = |path| std::fs::metadata(in_root(path)).and_then(|file| file.modified()).ok();
    if modified("js/node_modules/.package-lock.json").or(modified("js/node_modules")) >= modified("js/package.json") {
        return Ok(());
    }
    run(command("npm install --silent --no-audit --no-fund --no-package-lock").current_dir(in_root("js")))
}

/// Runs the TypeScript compiler with these flags.
pub(crate) fn compile(flags: &str) -> Outcome {
    install()?;
    run(&mut command(&format!("node js/node_modules/typescript/bin/tsc {flags}")))
}

/// Builds the package, and packs it into `target/npm`.
pub(crate) fn build(library: Std) -> Outcome {
    compile("--project js --pretty")?;
    build_module(library, "dotted.wasm", "")?;
    build_module(library, "dotted-typed.wasm", "typed")?;
    let mut minify = Command::new(in_root("js/node_modules/.bin/esbuild"));
    minify.args(["dist/**/*.js", "--minify", "--allow-overwrite", "--outdir=dist", "--log-level=warning"]);
    run(minify.current_dir(in_root("js")))?;
    let packed = in_root("target/npm");
    std::fs::create_dir_all(&packed)?;
    run(command("npm pack --silent --pack-destination").arg(&packed).current_dir(in_root("js")))
}

fn build_module(library: Std, name: &str, features: &str) -> Outcome {
    let bin = tools::wasm_toolchain()?;
    let mut cargo = Command::new(bin.join("cargo"));
    cargo.args("build --quiet -p dotted-wasm --profile wasm --target-dir target/js --target".split(' ')).arg(TARGET);
    cargo.args(["--features", features]);
    if library == Std::Smallest {
        cargo.args(SMALL_STD).env("RUSTC_BOOTSTRAP", "1");
    }
    run(cargo.env("RUSTFLAGS", SMALL_CODE).env("RUSTC", bin.join("rustc")).current_dir(in_root("")))?;
    let built = in_root(&format!("target/js/{TARGET}/wasm/dotted_wasm.wasm"));
    let module = in_root("js/dist").join(name);
    let mut optimize = Command::new(bin.join("wasm-opt"));
    run(optimize.args(["-Os", "--strip-debug", "--strip-producers"]).arg(built).arg("-o").arg(&module))?;
    let gzip = command("gzip --best --stdout").arg(&module).output()?;
    if !gzip.status.success() {
        return Err(format!("gzip failed: {}", gzip.status).into());
    }
    let bytes = gzip.stdout.len();
    println!("{}: {bytes} bytes gzipped", module.display());
    if bytes > MODULE_BYTES {
        return Err(format!("the gzipped module exceeds {MODULE_BYTES} bytes").into());
    }
    Ok(())
}
