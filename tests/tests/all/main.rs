//! The simulator's runs, the models and the compatibility checks, linked as one program.

mod models;
mod simulation;
