//! The states of the later rooms, and the pipeline's hooks into them.

use std::any::{Any, TypeId};
use std::sync::Arc;

use futures_util::future::{BoxFuture, LocalBoxFuture};
use replica::wal::Changes;
use replica::{ByteString, CellKind, Core, Failure, Keys, Mapped, MergeReport, Namespace, Operation, StoreError};

use crate::access::User;
use crate::base::resp::Reply;
use crate::cluster::peer::news::Topic;
use crate::cluster::slots::needs::Need;
use crate::cluster::slots::protocol::encode;
use crate::conflicts::{self, modes};
use crate::documents::rooms::sharing::wake_rooms;
use crate::feeds::watching::wake_feeds;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::group::call::Call;
use crate::pipeline::group::one_slot::{OneSlotCall, Sender};
use crate::pipeline::rooms::Rooms;
use crate::pipeline::session::Session;
use crate::pipeline::spec::Command;
use crate::pipeline::step::{Step, Wait};
use crate::pipeline::worker::Worker;
use crate::pipeline::{Host, dispatch};
use crate::pubsub::subscriptions::publish_everywhere;
use crate::types::{self, stream};
use crate::{admin, backup, documents, feeds, history, moves, pubsub, scripts};

pub(super) struct States {
    pub(super) pubsub: pubsub::State,
    pub(super) types: types::State,
    pub(super) scripts: scripts::State,
    pub(super) moves: moves::State,
    pub(super) feeds: feeds::State,
    pub(super) documents: documents::State,
    pub(super) conflicts: conflicts::State,
    pub(super) history: history::State,
    pub(super) backup: backup::State,
    pub(super) admin: admin::State,
}

impl Rooms for States {
    fn state(&self, of: TypeId) -> Option<&dyn Any> {
        let all: [&dyn Any; 10] = [
            &self.pubsub,
            &self.types,
            &self.scripts,
            &self.moves,
            &self.feeds,
            &self.documents,
            &self.conflicts,
            &self.history,
            &self.backup,
            &self.admin,
        ];
        all.into_iter().find(|state| (**state).type_id() == of)
    }

    fn is_monitored(&self) -> bool {
        self.pubsub.monitors.are_there()
    }

    fn show(&self, arguments: &Arguments<'_>, session: &Session, node: &Host) {
        pubsub::monitors::show::show(arguments, session, node);
    }

    fn has_tracking(&self) -> bool {
        self.pubsub.tracking.count() > 0
    }

    fn invalidates_by_key(&self) -> bool {
        self.pubsub.tracking.invalidates_by_key()
    }

    fn start_wrapped(
        &self,
        command: &'static Command,
        arguments: &Arguments<'_>,
        session: &mut Session,
        node: &Arc<Host>,
    ) -> Step {
        let begin = |session: &mut Session| {
            let read = modes::strings_read(command, arguments, session);
            let step = dispatch::start(command, arguments, session, node);
            modes::around(step, read, command, arguments, session, node)
        };
        match session.tracking {
            None => begin(session),
            Some(_) => pubsub::tracking::commands::around(begin, command, arguments, session, node),
        }
    }

    fn notify(&self, event: &str, key: &[u8], node: &Host) {
        pubsub::notify::publish_event(event, key, node);
    }

    fn publish(&self, topic: Topic, channel: &[u8], message: &[u8], node: &Host) {
        publish_everywhere(node, topic, channel, message);
    }

    fn note_changes(&self, all: &[Changes<'_>], writer: Option<u64>, node: &Host) {
        for changes in all.iter().copied() {
            if self.documents.rooms.has_any() {
                wake_rooms(node, changes);
            }
            if self.feeds.watches.has_any() {
                wake_feeds(node, changes);
            }
            if let Some(known) = node.slots.if_ruled() {
                self.moves.strays.note(changes, &known, node);
            }
        }
        self.pubsub.tracking.note_keys(all.iter().copied().flat_map(Changes::keys), writer);
    }

    fn publish_merges(&self, reports: &[MergeReport], worker: &Worker, node: &Host) {
        conflicts::describe::merges::publish_all(reports, worker, node);
    }

    fn describe_copy(&self, key: &[u8], keys: &Keys<'_, '_>, node: &Host) -> Result<ByteString, Failure> {
        Ok(encode(&conflicts::describe::own_copy(key, keys, node)?).into())
    }

    fn tick(&self, worker: usize, core: &mut Core, is_full_second: bool) {
        if is_full_second {
            self.conflicts.counts.set_candidates(worker, core.partitions_with_conflict_candidates().collect());
        }
        self.history.exchange(worker, core, is_full_second);
        core.set_late_nodes(self.moves.strays.late_nodes().iter().copied());
        self.moves.strays.note_retracting(core.take_retracting());
    }

    fn feed_prefixes(&self) -> Vec<Vec<u8>> {
        self.feeds.known.borrow().prefixes()
    }

    fn has_feeds(&self) -> bool {
        !self.feeds.known.borrow().all.is_empty()
    }

    fn has_history(&self) -> bool {
        self.history.sizes.total_bytes() > 0
    }

    fn hidden_values(&self) -> replica::HiddenValues {
        replica::HiddenValues {
            is_merged: types::hyperloglog::is_sketch,
            in_document: types::document::hidden::notes_in,
        }
    }

    fn stream_length(&self, key: &[u8], keys: &Keys<'_, '_>) -> Result<u64, StoreError> {
        Ok(stream::state::Stream::of(&keys.read(key, &stream::state::last_cells())?).length)
    }

    fn prepare_script(&self, words: &mut [ByteString], node: &Arc<Host>) -> Option<Reply> {
        scripts::eval::prepare_for_exec(words, node)
    }

    fn script_bytes(&self, arguments: &Arguments<'_>, node: &Host) -> usize {
        scripts::eval::source_bytes(arguments, node)
    }

    fn for_protocol(&self, arguments: &Arguments<'_>, session: &Session) -> Option<Vec<ByteString>> {
        documents::json::for_resp3(arguments, session)
    }

    fn fetch<'a>(&self, names: &'a [Vec<u8>], node: &'a Host) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(moves::fetch::fetch(names, node))
    }

    fn gather<'a>(
        &self,
        need: &'a Need,
        user: &'a User,
        database: Namespace,
        node: &'a Arc<Host>,
    ) -> LocalBoxFuture<'a, Result<(), Reply>> {
        Box::pin(moves::change::gather(need, user, database, node))
    }

    fn gather_and_send(&self, call: OneSlotCall, need: Need, sender: Sender, node: Arc<Host>) -> Wait {
        Box::pin(async move { moves::gather::send(call, need, &sender, &node).await.unwrap_or_else(|refused| refused) })
    }

    fn can_gather(&self, node: &Host) -> bool {
        moves::change::has_nodes_for_move(node)
    }

    fn count_in_transit(&self, database: Namespace, node: &Host) -> Operation {
        moves::calls::count_operation(database, node)
    }

    fn execute(&self, call: &Call, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Result<Reply, Failure> {
        crate::serve::calls::execute(call, keys, node)
    }

    fn map(
        &self,
        job: &[u8],
        key: &[u8],
        kind: CellKind,
        keys: &mut Keys<'_, '_>,
        node: &Arc<Host>,
    ) -> Result<Mapped, Failure> {
        scripts::map_reduce::map(job, key, kind, keys, node)
    }

    fn reduce(
        &self,
        job: &[u8],
        name: &[u8],
        one: ByteString,
        other: ByteString,
        node: &Arc<Host>,
    ) -> Result<ByteString, Failure> {
        scripts::map_reduce::reduce(job, name, one, other, node)
    }
}
