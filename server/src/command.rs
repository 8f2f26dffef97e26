//! Commands: what each is called, how many arguments it takes, where its keys stand, and who carries it out.
//!
//! A command turns arguments into requests for the replicas and their answers into a reply. It decides nothing
//! about merging: that is the cells' business.

pub(crate) mod admin;
pub(crate) mod authorize;
pub(crate) mod data;
pub(crate) mod dispatch;
pub(crate) mod dot;
mod events;
mod limits;
pub mod map_reduce;
mod monitoring;
pub mod procedures;
pub(crate) mod requests;
pub(crate) mod rounds;
pub(crate) mod scripting;
pub(crate) mod spec;
pub(crate) mod table;
mod transactions;

pub use dispatch::{ends_with_client, find, is_held_up, is_in_turn, run};
pub use spec::{Command, KeySpec};

#[doc(hidden)]
pub use spec::KeySpec as KeyPlaces;

pub use crate::request::arguments::Arguments;
pub use crate::request::session::{Choice as Tracking, Mode};
