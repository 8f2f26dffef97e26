//! Keeps the order of a pipeline's commands while several are in flight.
//!
//! The core executes a connection's requests on a partition in their order, so a command that sends all of them at once needs
//! nothing more. One that may take further rounds *claims* its partitions, and later commands on those wait. One whose partitions
//! are unknown *runs alone*: it waits for all earlier commands, and later ones wait for it.

use replica::Operation;

use crate::cluster::peer::IN_ORDER_BYTES;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::connection::Pipeline;
use crate::pipeline::dispatch::{self, Order, holding};
use crate::pipeline::session::Mode;
use crate::pipeline::step::Step;

impl Pipeline {
    /// Returns whether the scanned command of `len` bytes must wait for commands in flight.
    #[inline]
    pub(super) fn must_wait_for_earlier(&self, len: usize) -> bool {
        // The command may end at once and need no order, so `execute` decides later.
        if self.outbox.in_flight() == 0 {
            return false;
        }
        let arguments = Arguments::new(&self.scanner, &self.input[self.consumed..]);
        self.decide_order(&arguments, len);
        !self.outbox.has_room()
    }

    /// Decides whether a command of `len` bytes runs alone.
    #[inline(never)]
    pub(super) fn decide_order(&self, arguments: &Arguments<'_>, mut len: usize) {
        if self.outbox.has_unrouted.get() && self.outbox.in_flight() == 0 {
            self.outbox.has_unrouted.set(false);
        }
        let order = dispatch::order_of(arguments, &self.session, &self.node);
        let is_in_turn = match order {
            Order::ByPartition | Order::Queued => false,
            Order::Alone => true,
            Order::Transaction { publishes } => {
                len += self.transaction_bytes();
                // Outside a pipeline its coordinator publishes, so the messages do not depend on this node.
                let is_pipelined = self.outbox.in_flight() > 0 || self.session.pipelining.has_later;
                publishes && (!is_pipelined || self.node.notifications.cover_commands())
            }
            // The notification of a later write would pass its message.
            Order::Publication => self.node.notifications.cover_commands(),
            Order::Script => {
                len += self.node.rooms.script_bytes(arguments, &self.node);
                // A new one may have to gather its keys and start again, which it cannot once it is overtaken. Any may publish.
                self.new_script(arguments).is_some() || self.outbox.has_publication.get()
            }
        };
        // Between nodes, a long command could overtake others or be overtaken.
        let is_long = len > IN_ORDER_BYTES;
        // A command that first reads from the owners would be overtaken by later ones.
        let reads_first = self.node.asks_first() || self.session.mode != Mode::Off;
        // An invalidation must follow its reply.
        let is_tracked = self.session.tracking.is_some();
        let runs_alone = is_in_turn || is_long || reads_first || is_tracked || self.may_overtake(order, arguments);
        self.outbox.runs_alone.set(runs_alone);
    }

    /// Returns whether a command could take effect before one in flight.
    #[inline]
    fn may_overtake(&self, order: Order, arguments: &Arguments<'_>) -> bool {
        if self.node.is_standalone() {
            // A call on several slots does not queue behind requests that are on the way to their partitions.
            return self.outbox.has_unrouted.get() && dispatch::may_cross_slots(arguments, &self.node);
        }
        if !self.outbox.has_claims() || matches!(order, Order::Queued | Order::Publication) {
            return false;
        }
        match dispatch::partitions_of(arguments, &self.session, &self.node) {
            Some(partitions) => partitions.into_iter().any(|partition| self.outbox.is_claimed(partition)),
            None => true,
        }
    }

    /// Keeps later commands from passing one that has begun with this step, if it may take more rounds.
    pub(super) fn protect_later_rounds(&self, arguments: &Arguments<'_>, step: &Step) {
        if self.node.is_standalone() || self.outbox.runs_alone.get() {
            return;
        }
        let has_written = step.asks_only(|operation| matches!(operation, Operation::Write(_)));
        if !dispatch::may_take_more_rounds(arguments, has_written, &self.session, &self.node) {
            return;
        }
        match dispatch::partitions_of(arguments, &self.session, &self.node) {
            Some(partitions) => partitions.into_iter().for_each(|partition| self.outbox.claim(partition)),
            None => self.outbox.runs_alone.set(true),
        }
    }

    /// Returns the digest of a script that this connection has not run yet, if it may need keys of other slots. During a
    /// move, any script may.
    pub(super) fn new_script(&self, arguments: &Arguments<'_>) -> Option<u64> {
        if self.node.slots.is_moving() {
            return holding::script_digest(arguments);
        }
        if self.node.is_standalone() || self.node.slots.are_one() {
            return None;
        }
        let digest = holding::script_digest(arguments)?;
        if self.known_scripts.contains(&digest) { None } else { Some(digest) }
    }
}
