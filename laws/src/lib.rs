#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

mod check;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli;
mod diagram;
#[doc(hidden)]
pub mod engine;
mod failure;
mod history;
mod pass;
mod plan;
mod replica;
mod search;
mod settings;
mod setup;
pub mod spec;
mod subject;
mod trace;
mod world;

pub use check::{Check, check};
pub use diagram::{Diagram, Row};
pub use failure::Failure;
pub use fastrand::Rng;
pub use history::{Edit, History};
pub use replica::{Command, Replica, Testable, Value};
pub use search::Error;
pub use settings::{Assumption, Bound};
pub use spec::Spec;
pub use subject::Delivery;
