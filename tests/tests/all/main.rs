//! The checks of compatibility and style, linked as one program.

mod released_bytes;
#[cfg(feature = "released")]
mod released_paths;
mod source_rules;
