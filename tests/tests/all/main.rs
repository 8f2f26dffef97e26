//! The simulator's runs, the models, and the checks of compatibility and style, linked as one program.

mod models;
mod released_bytes;
#[cfg(feature = "released")]
mod released_paths;
mod simulated_feed;
mod simulation;
mod source_rules;
