//! The harness against planted bugs, other people's types, and programs that misbehave.

#![allow(clippy::unwrap_used, reason = "a test may stop at what should not be")]

mod capabilities;
mod crdts_crate;
mod deep_bugs;
mod defaults;
mod garbage;
mod joins_and_streaks;
mod mutants;
mod programs;
mod rare_steps;
mod shapes;
