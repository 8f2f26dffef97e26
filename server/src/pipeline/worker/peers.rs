//! A worker's messages from and to other nodes.

use std::sync::Arc;

use replica::{Answer, Bundle, Event, Failure, Message, Namespace, NodeId, Operation, Request};
use tokio::time::Instant;

use crate::base::resp::Reply;
use crate::cluster::mailbox::{FrameArrival, FromPeer};
use crate::cluster::peer::PeerFrame;
use crate::cluster::peer::transit::TransitDelay;
use crate::pipeline::group::call::names_of;
use crate::pipeline::spec::effects;
use crate::pipeline::worker::{Deferred, TURN_MESSAGES, Worker};
use crate::storage::losses::LOSS_NOT_ACCEPTED;

/// A message with more changes or cells takes over 10 ms to encode.
const LARGE_PARTS: usize = 32_768;

impl Worker {
    /// Tells the core which nodes are connected. It sends them bundles.
    pub(super) fn update_bundle_readers(&mut self) {
        let readers = self.node.peers.connected();
        self.in_turn(self.now_at(Instant::now()), None, |turn| turn.use_bundles(&readers));
    }

    /// Queues a message until the end of the turn. A large one is encoded on another thread.
    pub(crate) fn send(&mut self, to: NodeId, message: Message) {
        if message.parts() > LARGE_PARTS {
            let node = Arc::clone(&self.node);
            tokio::task::spawn_blocking(move || node.peers.send(to, &PeerFrame::Core(Box::new(message))));
        } else if let Some((_, messages)) = self.outgoing.iter_mut().find(|(node, _)| *node == to) {
            messages.push(message);
        } else {
            self.outgoing.push((to, vec![message]));
        }
    }

    /// Sends this turn's messages.
    pub(crate) fn send_turn(&mut self) {
        self.shards.lock(self.index).core.send_bundles(&mut self.actions);
        self.perform_actions();
        for (to, messages) in self.outgoing.iter_mut().filter(|(_, messages)| !messages.is_empty()) {
            self.shared.used_keys.borrow_mut().send_to(*to, &self.node);
            self.node.peers.send_turn(*to, messages);
            self.node.activity.note_use();
            messages.clear();
            messages.shrink_to(TURN_MESSAGES);
        }
    }

    /// Fails a forwarded request for the wrong slot. Fails a forwarded write, changing nothing, if the disk backlog or the
    /// keys are over their limit, or its client may already have been told that it failed. After a stall, executing such a
    /// write would overwrite what clients have written since.
    fn refuse_forwarded(&self, from: NodeId, message: &Message, delay: TransitDelay) -> bool {
        let (Message::Forward(ticket, request)
        | Message::ForwardWrite(ticket, request)
        | Message::Detour(ticket, request)
        | Message::ForwardAgain(ticket, request, _)
        | Message::ForwardWithClock(ticket, request, _)
        | Message::ForwardOnce(ticket, request, _)) = message
        else {
            return false;
        };
        if self.node.tracks_access() {
            self.node.touch(names_of(request).map(|name| Namespace::split(name).1));
        }
        let Request { partition, operation, .. } = request;
        let failure = match self.excess_backlog() {
            _ if self.node.slots.refuses(request, names_of) => Failure::NotAnOwner,
            _ if self.node.storage.losses.awaits_operator()
                && matches!(operation, Operation::Read(_) | Operation::Write(_)) =>
            {
                Failure::Application(LOSS_NOT_ACCEPTED.into())
            }
            _ if !matches!(operation, Operation::Write(_)) => return false,
            _ if delay.may_have_timed_out => {
                self.node.peers.counters.dropped_late.add(1);
                let silent = vec![self.node.id];
                Failure::NoQuorum { needed: 1, answered: Vec::new(), silent, may_take_effect: false }
            }
            Some(backlog_bytes) => Failure::Busy { backlog_bytes },
            None => match self.node.out_of_memory().filter(|_| effects::adds_data(operation)) {
                Some(Reply::Error(why)) => Failure::Application(why.as_bytes().into()),
                _ => return false,
            },
        };
        let reply = Message::Forwarded(*ticket, *partition, Answer::Failed(failure));
        self.node.peers.send(from, &PeerFrame::Core(Box::new(reply)));
        true
    }

    pub(crate) fn handle_frame(&mut self, frame: FromPeer) {
        let FromPeer { from, messages, credit_guard, arrival } = frame;
        let mut at = Instant::now();
        if messages.iter().any(|it| matches!(it, Message::Bundle(_)) || (it.is_request() && !it.can_wait())) {
            self.throttle.note_frame(arrival.age(at));
        }
        // A slot move ends with queries to every worker, so no confirmation outlasts it.
        self.shards.lock(self.index).core.set_rules_version(self.node.slots.version());
        for message in messages {
            match message {
                Message::Bundle(bundle) => self.handle_bundle(from, &bundle, &mut at, arrival),
                message => self.handle_message(from, message, &mut at, arrival),
            }
        }
        // Also for deferred requests: the replies that free memory here use the same credit.
        self.credit_guards.push(credit_guard);
    }

    /// Handles a message. `at` is a recent time.
    fn handle_message(&mut self, from: NodeId, message: Message, at: &mut Instant, arrival: FrameArrival) {
        if !message.is_request() {
            self.handle_at(self.now_at(*at), Event::Peer(from, message), None);
        } else if self.must_defer() {
            self.deferred.push_back(Deferred::Forwarded(from, Box::new(message), arrival));
        } else {
            self.handle_request(from, message, *at, arrival);
            // It may have taken long.
            *at = Instant::now();
        }
    }

    /// Handles a bundle. The core executes those of its requests that nothing refuses or defers.
    fn handle_bundle(&mut self, from: NodeId, bundle: &Bundle, at: &mut Instant, arrival: FrameArrival) {
        let node = Arc::clone(&self.node);
        let mut items = bundle.items();
        loop {
            let admits_reads = !self.must_defer() && !node.storage.losses.awaits_operator();
            let large_writes = node.large_writes(self.index);
            let admits_writes =
                !arrival.delay.may_have_timed_out && self.excess_backlog().is_none() && node.out_of_memory().is_none();
            let tracks_access = node.tracks_access();
            let mut admits = |partition, stored: &[u8], is_write: bool| {
                let key = Namespace::split(stored).1;
                let is_admitted = admits_reads
                    && (admits_writes || !is_write)
                    && !large_writes.are_too_many()
                    && !node.slots.refuses_key(partition, stored);
                if is_admitted && tracks_access {
                    node.touch([key]);
                }
                is_admitted
            };
            let waited_ms = arrival.waited_ms(*at, &node);
            let received =
                self.in_turn(self.now_at(*at), None, |turn| turn.receive(from, &mut items, waited_ms, &mut admits));
            let Some(message) = received.flatten() else { return };
            self.handle_message(from, message, at, arrival);
        }
    }

    /// Handles a peer's request.
    pub(super) fn handle_request(&mut self, from: NodeId, message: Message, at: Instant, arrival: FrameArrival) {
        // The caller may have given up by now.
        match message.after(arrival.waited_ms(at, &self.node)) {
            Some(message) if self.refuse_forwarded(from, &message, arrival.delay) => {}
            Some(message) => self.handle_at(self.now_at(at), Event::Peer(from, message), None),
            None => self.node.peers.counters.dropped_late.add(1),
        }
    }
}
