//! The items that the program `dotted` and the project's own tests need beyond the API. They change freely.

pub use crate::base::config::help::with_headings;
pub use crate::base::os::clock::simulate_time;
pub use crate::base::os::memory::{ON_WORKER_START, SET_ALLOCATOR_FRUGAL};
pub use crate::cli::main;
pub use crate::documents::commands::device_session;
pub use crate::moves::transfer::{Mover, Transport};
pub use crate::pipeline::Host;
pub use crate::pipeline::arguments::Arguments;
pub use crate::pipeline::dispatch::begin;
pub use crate::pipeline::group::coordinator::Commands;
pub use crate::pipeline::group::dump::{Contents, Dump};
pub use crate::pipeline::session::Session;
pub use crate::pipeline::spec::{Command, KeySpec};
pub use crate::pipeline::step::Step;
pub use crate::serve::start::simulated::{Frame, SimulatedNode, Thread};
pub use crate::tools::client::Address;

/// The storage engines.
pub mod engine {
    pub use crate::base::config::storage::EngineKind;
    pub use crate::storage::engine::{EVERYTHING, Engine, EngineError, KeyRange, Sync, mend, open};
}

/// The protocol between nodes.
pub mod peer {
    pub use crate::cluster::peer::fault::Faults;
    pub use crate::cluster::peer::news::Topic;
    pub use crate::cluster::peer::{Hello, Lane, PeerFrame, Reply, Versions, Welcome};
}

/// The Redis protocol.
pub mod resp {
    pub use crate::base::resp::{
        Access, DoubleText, IntegerText, Limits, Protocol, ProtocolError, Reply, Scan, Scanner, parse_integer,
    };
}

/// Finds a command by name, also before any node has started.
#[must_use]
pub fn find(name: &[u8]) -> Option<&'static Command> {
    crate::serve::table::install();
    crate::pipeline::spec::registry::find(name)
}

/// Returns the part of a node that commands run on.
#[must_use]
pub fn host(node: &crate::Node) -> std::sync::Arc<Host> {
    std::sync::Arc::clone(&node.host)
}

/// Forgets what a restart would of documents, for a simulator that restarts its own replica cores.
pub fn forget_documents(node: &Host) {
    crate::types::state(node).documents.reset();
}

/// Returns the partition of a key in database 0.
#[must_use]
pub fn partition_of(key: &[u8], node: &Host) -> replica::PartitionId {
    node.slots.partition_of(key)
}

/// Makes a core keep history as those of a node do.
pub fn keep_history(core: &mut replica::Core, node: &Host) {
    core.set_history(&node.buckets.history_rules, node.rooms.hidden_values());
}

/// Makes the node's cores keep every write of the keys with these prefixes, as in buckets with `HISTORY`.
pub fn keep_writes_of(prefixes: Vec<Vec<u8>>, node: &Host) {
    node.buckets.history_rules.set_prefixes(prefixes);
}
