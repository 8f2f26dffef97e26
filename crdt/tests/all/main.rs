//! The integration tests of `crdt`, linked as one program. Tests that replace the allocator stand beside this folder.

mod bytes;
mod collections;
mod examples;
mod harness;
mod laws;
mod named_specs;
mod rules;
mod sequences;
mod stored;
mod string_rules;
mod tutorial;

/// Whether the laws are also checked one map deeper. Each depth of each type compiles the harness again, so only
/// `cargo xtask exhaustive fuzz` does that.
const IS_DEEP: bool = option_env!("CRDT_TEST_DEEP").is_some();
