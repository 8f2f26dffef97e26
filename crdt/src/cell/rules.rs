//! Merge rules for the types that a server stores in [cells](crate::cell::rules::reading::Cell), one module per rule.
//!
//! The types at the root of this crate live under a causal context of their own and suit applications that hold them in
//! memory. A server shares one context among all keys of a partition and reads each cell separately. These rules are
//! functions of a cell's live entries, so replicas with the same entries agree.
//! [`reading::siblings`](crate::cell::rules::reading::siblings) orders the concurrent values of strings, fields and
//! scores.

mod label;
pub mod number;
pub mod rank;
pub mod reading;
mod ttl;

pub use label::Label;
pub use ttl::{NEVER, Ttls};
