//! Delays a command for the node's sake: for a pause, a slot move, eviction, a checkpoint, blocked clients, or another
//! node's script or cursor.
//!
//! A delayed command has not started. It stays in the input, and is checked again after the wait.

use std::rc::Rc;
use std::sync::Arc;

use crate::base::resp::Reply;
use crate::cluster::slots::Footprint;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::connection::{Pipeline, line};
use crate::pipeline::dispatch::prefetch::prefetch;
use crate::pipeline::dispatch::{self, holding};

/// The refusal of a command that has waited too long for a slot move.
pub(super) struct MoveTimeout {
    /// The number of the client's commands before it.
    commands_before: u64,
    refused: Reply,
}

impl Pipeline {
    /// Returns whether the scanned command of `len` bytes cannot start now. If so, this arranges its wait or refuses it.
    #[inline]
    pub(super) fn must_delay(&mut self, len: usize) -> bool {
        let turn_in_line = self.turn_in_line.take();
        self.session.has_found_key_empty = turn_in_line == Some(true);

        let arguments = Arguments::new(&self.scanner, &self.input[self.consumed..]);
        if let Some(paused) = self.node.pause.holds()
            && dispatch::is_held_up(&arguments, &self.session, paused)
        {
            let node = Arc::clone(&self.node);
            self.wait_for(async move { node.pause.over().await });
            return true;
        }
        if !self.has_prefetched
            && let Some(fetch) = prefetch(&arguments, &self.session, &self.node)
        {
            self.has_prefetched = true;
            self.wait_for(fetch);
            return true;
        }
        if self.node.slots.is_moving() && self.is_held_by_move(len) {
            return true;
        }

        let arguments = Arguments::new(&self.scanner, &self.input[self.consumed..]);
        if self.node.awaits_eviction() && dispatch::may_add_data(&arguments) {
            let node = Arc::clone(&self.node);
            self.wait_for(async move { node.wait_for_eviction().await });
            return true;
        }
        // A command that has waited once goes ahead, so a slow checkpoint slows writes without stopping them.
        if self.node.memory.awaits_checkpoint() && !self.is_delayed.get() && dispatch::may_add_data(&arguments) {
            let node = Arc::clone(&self.node);
            self.wait_for(async move { node.memory.wait_for_checkpoint().await });
            return true;
        }
        self.node.interests.has_pops() && turn_in_line.is_none() && self.waits_in_line(&arguments)
    }

    /// Returns whether the command of `len` bytes cannot start, because its keys are moving between slots. It then waits, or
    /// is refused if it has waited for too long.
    #[cold]
    fn is_held_by_move(&mut self, len: usize) -> bool {
        let arguments = Arguments::new(&self.scanner, &self.input[self.consumed..]);
        let mut footprint = holding::footprint(&arguments, &self.session, &self.node);
        let timed_out = self.move_timeout.take();
        if !self.node.must_wait_for_move(&footprint) {
            return false;
        }
        // A timeout that is left from an earlier command does not count.
        if let Some(MoveTimeout { commands_before, refused }) = timed_out
            && commands_before == self.session.client.commands()
        {
            self.session.replies.begin();
            let reply = [holding::refuse(&arguments, refused, &mut self.session, &self.node)];
            let is_heard = self.session.replies.end();
            self.outbox.fill(self.outbox.open_slot(), self.session.protocol, if is_heard { &reply } else { &[] });
            self.is_delayed.set(false);
            self.has_prefetched = false;
            self.consumed += len;
            return true;
        }
        let timeout_ms = holding::timeout_ms(&arguments, &self.session);
        if let Footprint::Keys(names) | Footprint::AnyKey(names) = &mut footprint {
            names.extend(holding::keys_ahead(&self.input[self.consumed + len..], &self.session, &self.node));
        }
        let node = Arc::clone(&self.node);
        let move_timeout = Rc::clone(&self.move_timeout);
        let commands_before = self.session.client.commands();
        self.wait_for(async move {
            let timed_out = match node.pass(&footprint, timeout_ms).await {
                Ok(_) => None,
                Err(refused) => Some(MoveTimeout { commands_before, refused }),
            };
            move_timeout.set(timed_out);
        });
        true
    }

    /// Returns whether a command waits, because it could see or take elements that belong to blocked clients.
    #[inline(never)]
    fn waits_in_line(&self, arguments: &Arguments<'_>) -> bool {
        let probes = line::probes_of_lines(arguments, &self.session, &self.node);
        if probes.is_empty() {
            return false;
        }
        self.outbox.runs_alone.set(true);
        if self.outbox.in_flight() == 0 {
            let node = Arc::clone(&self.node);
            let turn = Rc::clone(&self.turn_in_line);
            let may_skip =
                self.session.seen.is_none() && probes[0].key == *self.session.database.stored(arguments.get(1));
            self.wait_for(async move {
                let is_empty = line::wait_for_turn(probes, &node).await;
                turn.set(Some(is_empty && may_skip));
            });
        }
        true
    }

    /// Waits before the next command. The input stays buffered and is scanned again then.
    #[cold]
    fn wait_for(&self, event: impl Future<Output = ()> + 'static) {
        self.is_delayed.set(true);
        self.direct.own_copy.note_any_requests();
        // The delay blocks the connection as a command without a reply would.
        let delay = async move {
            event.await;
            None
        };
        self.outbox.wait(self.outbox.open_slot(), self.session.protocol, delay);
    }
}
