//! Builds the npm package in `js/dist`.

use std::process::Command;

use crate::shell::{Outcome, command, in_root, run};
use crate::{tools, wasm_order};

const TARGET: &str = "wasm32-unknown-unknown";
/// The gzipped package must not grow past this.
const PACKAGE_BYTES: u64 = 332_000;
/// Building the standard library for size takes a fifth off the module. The flags are unstable, and the toolchain is pinned.
const SMALL_STD: [&str; 2] = ["-Zbuild-std=std,panic_abort", "-Zbuild-std-features=optimize_for_size"];
/// These leave out the texts of panics, the code for stored objects, and unrolled loops.
const SMALL_CODE: &str =
    r#"-Zunstable-options -Cpanic=immediate-abort --cfg=crdt_small_code --cfg=sha2_backend_soft="compact""#;
const OPTIMIZE: &str = "-Oz -ocimfs 0 --reorder-functions-by-name --strip-debug --strip-producers";
const REORDER: &str = "--reorder-functions-by-name --strip-debug";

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
pub(crate) fn build() -> Outcome {
    compile("--project js --pretty")?;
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
    cargo.args(SMALL_STD).env("RUSTC_BOOTSTRAP", "1").env("RUSTFLAGS", SMALL_CODE);
    run(cargo.env("RUSTC", bin.join("rustc")).current_dir(in_root("")))?;
    let module = in_root(&format!("target/js/{TARGET}/wasm/dotted_wasm.wasm"));
    let optimized = in_root("js/dist/dotted.wasm");
    run(Command::new(bin.join("wasm-opt")).args(OPTIMIZE.split(' ')).arg(module).arg("-o").arg(&optimized))?;
    let named = wasm_order::with_ordered_names(&std::fs::read(&optimized)?).ok_or("cannot read the module")?;
    std::fs::write(&optimized, named)?;
    run(Command::new(bin.join("wasm-opt")).args(REORDER.split(' ')).arg(&optimized).arg("-o").arg(&optimized))?;
    let mut minify = Command::new(in_root("js/node_modules/.bin/esbuild"));
    minify.args(["dist/*.js", "--minify", "--allow-overwrite", "--outdir=dist", "--log-level=warning"]);
    run(minify.current_dir(in_root("js")))?;
    std::fs::create_dir_all(&packed)?;
    run(command("npm pack --silent --pack-destination").arg(&packed).current_dir(in_root("js")))?;
    let file = packed.join(format!("dotted-client-{}.tgz", env!("CARGO_PKG_VERSION")));
    // Level 11 saves another twentieth.
    let archive = file.with_extension("tar");
    run(Command::new(bin.join("pigz")).args(["--decompress", "--force"]).arg(&file))?;
    run(Command::new(bin.join("pigz")).args(["-11", "--blocksize", "1024", "--no-name"]).arg(&archive))?;
    std::fs::rename(archive.with_extension("tar.gz"), &file)?;
    let bytes = std::fs::metadata(&file)?.len();
    println!("{}: {bytes} bytes", file.display());
    if bytes > PACKAGE_BYTES { Err(format!("the package exceeds {PACKAGE_BYTES} bytes").into()) } else { Ok(()) }
}
