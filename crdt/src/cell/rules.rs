//! The merge rules of the types that a server stores in [cells](crate::cell::rules::reading::Cell), one module for each.
//!
//! The types in the root of this crate keep a causal context of their own and suit an application that holds them in memory.
//! A server shares one context among all keys of a partition, and reads each cell by itself. These rules are functions of a
//! cell's live entries, so replicas with the same entries agree. [`reading::siblings`](crate::cell::rules::reading::siblings) orders the
//! concurrent values of strings, fields and scores.

mod label;
pub mod number;
pub mod rank;
pub mod reading;
mod ttl;

pub use label::Label;
pub use ttl::{NEVER, Ttls};
