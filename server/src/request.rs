//! The vocabulary of a request: sessions, arguments, steps and calls.

pub(crate) mod arguments;
pub(crate) mod error;
pub mod session;
pub mod session_clock;
pub(crate) mod values;
