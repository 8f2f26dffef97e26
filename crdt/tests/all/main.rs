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
