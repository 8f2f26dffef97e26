//! The `DOT.*` commands: siblings, quorums and cluster administration.

pub(crate) mod anti_entropy;
pub(super) mod buckets;
pub(super) mod causal;
pub(super) mod changes;
pub(super) mod config;
pub(super) mod coverage;
pub(crate) mod devices;
mod explain;
pub(crate) mod export;
pub(super) mod faults;
pub(super) mod layout;
pub(super) mod loss;
pub(crate) mod modes;
pub(super) mod show;
mod slot_buckets;
pub(super) mod slots;
pub(crate) mod snapshot;
pub(super) mod status;
pub(super) mod users;
pub(crate) mod with;

use crate::resp::Reply;

fn text(text: impl Into<String>) -> Reply {
    Reply::bulk(text.into())
}

/// Builds a map of named fields.
fn named<const N: usize>(fields: [(&'static str, Reply); N]) -> Reply {
    Reply::map(fields.map(|(name, value)| (Reply::bulk(name), value)))
}
