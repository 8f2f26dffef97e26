//! The vocabulary of a request: sessions, arguments, steps and calls.

pub(crate) mod arguments;
pub(crate) mod batch;
pub mod call;
pub(crate) mod direct;
pub(crate) mod error;
pub(crate) mod excerpt;
pub(crate) mod flow;
pub(crate) mod options;
pub(crate) mod redaction;
pub mod session;
pub mod session_clock;
pub(crate) mod short;
pub(crate) mod slot_call;
pub(crate) mod snapshot;
pub(crate) mod values;
pub(crate) mod via;

/// The steps of a command, for programs that drive commands themselves.
pub mod step {
    pub use crate::compat::step::{Finish, Step, Wait};
}
