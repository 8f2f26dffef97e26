//! The hooks by which the pipeline calls later rooms.

use std::any::{Any, TypeId};
use std::sync::Arc;

use futures_util::future::{BoxFuture, LocalBoxFuture};
use replica::wal::Changes;
use replica::{ByteString, CellKind, Core, Failure, Keys, Mapped, MergeReport, Namespace, Operation, StoreError};

use crate::access::User;
use crate::base::resp::Reply;
use crate::cluster::peer::news::Topic;
use crate::cluster::slots::needs::Need;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::group::call::Call;
use crate::pipeline::group::one_slot::{OneSlotCall, Sender};
use crate::pipeline::session::Session;
use crate::pipeline::spec::Command;
use crate::pipeline::step::{Step, Wait};
use crate::pipeline::worker::Worker;

/// The later rooms of a node. `serve` implements it.
pub(crate) trait Rooms: Send + Sync {
    /// Returns the state of this type.
    fn state(&self, of: TypeId) -> Option<&dyn Any>;

    /// Returns whether any client runs `MONITOR`.
    fn is_monitored(&self) -> bool;

    /// Shows a command that is about to begin to those clients.
    fn show(&self, arguments: &Arguments<'_>, session: &Session, node: &Host);

    /// Returns whether any client tracks keys.
    fn has_tracking(&self) -> bool;

    /// Returns whether those clients need an invalidation for each key that changes.
    fn invalidates_by_key(&self) -> bool;

    /// Starts a command of a session that has a mode, or tracks keys.
    fn start_wrapped(
        &self,
        command: &'static Command,
        arguments: &Arguments<'_>,
        session: &mut Session,
        node: &Arc<Host>,
    ) -> Step;

    /// Publishes a keyspace event on the key with this stored name, if its class is enabled.
    fn notify(&self, event: &str, key: &[u8], node: &Host);

    /// Publishes a message to the subscribers of all nodes.
    fn publish(&self, topic: Topic, channel: &[u8], message: &[u8], node: &Host);

    /// Tells those who follow keys of the changes of one write or merge. `writer` is the client that has caused them.
    fn note_changes(&self, all: &[Changes<'_>], writer: Option<u64>, node: &Host);

    /// Publishes the merges of a worker's turn.
    fn publish_merges(&self, reports: &[MergeReport], worker: &Worker, node: &Host);

    /// Returns the encoded description of this node's copy of a key.
    fn describe_copy(&self, key: &[u8], keys: &Keys<'_, '_>, node: &Host) -> Result<ByteString, Failure>;

    /// Exchanges state with a worker's core, at each of its ticks. `is_full_second` is set for every tenth.
    fn tick(&self, worker: usize, core: &mut Core, is_full_second: bool);

    /// Returns the prefixes of the change feeds.
    fn feed_prefixes(&self) -> Vec<Vec<u8>>;

    /// Returns whether there is any change feed.
    fn has_feeds(&self) -> bool;

    /// Returns whether the node may have history that it can drop.
    fn has_history(&self) -> bool;

    /// Returns the functions that tell which values a read hides.
    fn hidden_values(&self) -> replica::HiddenValues;

    /// Returns the number of entries of a stream.
    fn stream_length(&self, key: &[u8], keys: &Keys<'_, '_>) -> Result<u64, StoreError>;

    /// Makes a scripting command independent of its coordinator's cache. Returns the reply if that is all that the command does.
    fn prepare_script(&self, words: &mut [ByteString], node: &Arc<Host>) -> Option<Reply>;

    /// Returns a bound on the length of the source that is sent with a script's call.
    fn script_bytes(&self, arguments: &Arguments<'_>, node: &Host) -> usize;

    /// Returns a command as it is sent to its coordinator, if its reply has another shape in the client's protocol.
    fn for_protocol(&self, arguments: &Arguments<'_>, session: &Session) -> Option<Vec<ByteString>>;

    /// Fetches those of some keys that are in transit.
    fn fetch<'a>(&self, names: &'a [Vec<u8>], node: &'a Host) -> BoxFuture<'a, Result<(), String>>;

    /// Gathers keys in one slot, unless the settings forbid that.
    fn gather<'a>(
        &self,
        need: &'a Need,
        user: &'a User,
        database: Namespace,
        node: &'a Arc<Host>,
    ) -> LocalBoxFuture<'a, Result<(), Reply>>;

    /// Gathers the keys of a call and `need`, and sends the call then.
    fn gather_and_send(&self, call: OneSlotCall, need: Need, sender: Sender, node: Arc<Host>) -> Wait;

    /// Returns whether the nodes that a gather needs are reachable.
    fn can_gather(&self, node: &Host) -> bool;

    /// Returns the operation whose integer replies from all partitions add up to the size of a database in transit.
    fn count_in_transit(&self, database: Namespace, node: &Host) -> Operation;

    /// Executes a call that a later room has sent.
    fn execute(&self, call: &Call, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Result<Reply, Failure>;

    /// See [`replica::Procedures::map`].
    fn map(
        &self,
        job: &[u8],
        key: &[u8],
        kind: CellKind,
        keys: &mut Keys<'_, '_>,
        node: &Arc<Host>,
    ) -> Result<Mapped, Failure>;

    /// See [`replica::Procedures::reduce`].
    fn reduce(
        &self,
        job: &[u8],
        name: &[u8],
        one: ByteString,
        other: ByteString,
        node: &Arc<Host>,
    ) -> Result<ByteString, Failure>;
}
