//! The data types: counters, registers, flags, sets, maps, logs, trees and documents.

pub(crate) mod boxed;
mod bytes;
pub(crate) mod counter;
pub(crate) mod document;
pub(crate) mod expiry;
pub(crate) mod flag;
pub(crate) mod hll;
#[cfg(feature = "json")]
pub(crate) mod json;
pub(crate) mod lattice;
mod lattice_bytes;
pub(crate) mod list;
pub(crate) mod log;
pub(crate) mod map;
pub(crate) mod register;
pub(crate) mod set;
mod tolerant;
pub(crate) mod tree;
pub(crate) mod unknown;
pub(crate) mod zset;
