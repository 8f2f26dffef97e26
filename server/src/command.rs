//! The commands: their specifications, their handlers, and the dispatcher that runs them.
//!
//! A handler turns arguments into requests to the replicas, and their answers into a reply. Merging is left to the
//! cells.
//!
//! The folder has these layers. A module imports only from the rows below its own.
//!
//! | Modules | Purpose |
//! |---|---|
//! | `dispatch` | Checks a command and starts its handler |
//! | `holding`, `prefetch` | Finds the commands that wait for a slot move, or for another node's script or cursor |
//! | `table` | Lists all commands |
//! | `dot` | The `DOT.*` commands |
//! | `admin` | Connection, pub/sub and server commands |
//! | `transactions` | `MULTI`, `EXEC` and `WATCH` |
//! | `procedures`, `feed_reader` | Executes calls on the coordinator; reads a change feed |
//! | `map_reduce`, `slot_calls`, `snapshot_calls`, `feed_calls` | Jobs over all keys; the coordinator's part of a slot move, snapshot or feed |
//! | `batches` | Consecutive commands of a connection, as one call |
//! | `describe` | Describes keys and merges for people |
//! | `scripting` | Lua scripts and functions |
//! | `data` | The commands of each Redis type |
//! | `one_state`, `monitoring`, `eviction` | Joined requests; output for `MONITOR`; candidates for eviction |
//! | `requests` | Takes a read, write or call to its keys, directly or as a request |
//! | `execute` | Executes a command on the keys of a call |
//! | `authorize`, `reach` | ACL checks; the slots that a call can use |
//! | `direct`, `rounds`, `slot_moves` | Execution without requests, on a single node; windows of requests; moving keys between slots |
//! | `events`, `timing` | Keyspace notifications; the slow log and the causes of delays |
//! | `audit`, `metadata_edits` | Logs who has flushed, or changed the cluster; shares such a change |
//! | `limits` | Size limits |
//! | `spec` | Command specifications and the registry |

pub(crate) mod admin;
mod audit;
pub(crate) mod authorize;
pub(crate) mod batches;
pub(crate) mod conflict;
pub(crate) mod data;
pub(crate) mod describe;
mod direct;
pub(crate) mod dispatch;
pub(crate) mod dot;
mod events;
pub(crate) mod eviction;
mod execute;
pub(crate) mod feed_calls;
pub(crate) mod feed_reader;
pub(crate) mod holding;
pub(crate) mod limits;
pub mod map_reduce;
mod metadata_edits;
mod monitoring;
mod one_state;
pub(crate) mod prefetch;
pub mod procedures;
mod reach;
pub(crate) mod requests;
pub(crate) mod rounds;
pub(crate) mod scripting;
mod slot_calls;
pub(crate) mod slot_moves;
mod snapshot_calls;
pub(crate) mod spec;
pub(crate) mod table;
pub(crate) mod timing;
mod transactions;

pub use dispatch::{ends_with_client, find, is_held_up, is_in_turn};
#[doc(hidden)]
pub use dot::devices::device_session;
#[doc(hidden)]
pub use slot_moves::transfer::{Mover, Transport};
pub use spec::{Command, KeySpec};

#[doc(hidden)]
pub use spec::KeySpec as KeyPlaces;

pub use crate::compat::step::run;
#[doc(hidden)]
pub use crate::compat::step::run_short;
pub use crate::request::arguments::Arguments;
pub use crate::request::session::{Choice as Tracking, Mode};
