#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

mod check;
mod diagram;
#[doc(hidden)]
pub mod engine;
mod failure;
mod history;
mod plan;
mod program;
mod search;
mod setup;
pub mod spec;
mod subject;
mod trace;
mod world;

pub use check::{Check, Command, Replica, Value};
pub use diagram::{Diagram, Row};
pub use failure::Failure;
pub use fastrand::Rng;
pub use history::{Edit, History};
pub use program::Program;
pub use search::{Bound, Error, Settings};
pub use spec::Spec;
pub use subject::Delivery;
