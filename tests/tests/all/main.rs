//! The simulator's runs, the models and the compatibility checks, linked as one program.

mod models;
mod released_bytes;
#[cfg(feature = "released")]
mod released_paths;
mod simulation;
