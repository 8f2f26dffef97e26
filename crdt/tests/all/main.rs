//! The integration tests of `crdt`, linked as one program. Tests that replace the allocator stand beside this folder.

mod app;
mod bytes;
mod collections;
mod compositions;
mod documents;
mod every_type;
mod examples;
mod harness;
mod hub;
mod laws;
mod named_specs;
mod no_edit_lost;
mod records;
mod rules;
mod sequences;
mod stored;
mod string_rules;
mod tested;
mod tree;
mod tutorial;
mod versions;

use causal::Minter;
use crdt::laws::Site;

/// Whether the laws are checked on every type in every form, and on more schedules. Each form of a type is compiled
/// separately, so only `cargo xtask exhaustive fuzz` does that.
const IS_DEEP: bool = option_env!("CRDT_TEST_DEEP").is_some();

/// Random schedules for each type, mode and depth.
const RUNS: u64 = if IS_DEEP { 600 } else { 150 };

/// Each type is compiled again for each type of actor, so the tests use only `Site` and `ActorId`.
fn minter(replica: u8) -> Minter<Site, causal::Once<Site>> {
    Minter::once(Site { replica, life: 0 })
}
