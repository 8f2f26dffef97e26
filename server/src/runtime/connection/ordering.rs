//! Keeps the order of a pipeline's commands while several are in flight.
//!
//! Most commands start at once. One that could overtake another, or be overtaken, *runs alone*: it waits for all earlier
//! commands, and later ones wait for it. A write of one key that only has to follow a read is
//! [held](crate::runtime::held_writes) instead, so that commands on other partitions go on.

use crate::command::dispatch::{self, SimpleCommand};
use crate::command::spec::KeyList;
use crate::command::{holding, scripting};
use crate::peer::IN_ORDER_BYTES;
use crate::request::arguments::Arguments;
use crate::request::session::Mode;
use crate::runtime::connection::Connection;

impl Connection {
    /// Returns whether the scanned command of `len` bytes must wait for commands in flight.
    #[inline]
    pub(super) fn must_wait_for_earlier(&self, len: usize) -> bool {
        self.held_in.set(None);
        // The command may end at once and need no order, so `execute` decides later.
        if self.outbox.in_flight() == 0 {
            return false;
        }
        let arguments = Arguments::new(&self.scanner, &self.input[self.consumed..]);
        self.decide_order(&arguments, len);
        !self.outbox.has_room()
    }

    /// Decides whether a command of `len` bytes runs alone, is held, or waits for the held writes to start.
    pub(super) fn decide_order(&self, arguments: &Arguments<'_>, mut len: usize) {
        if self.outbox.has_unrouted.get() && self.outbox.in_flight() == 0 {
            self.outbox.has_unrouted.set(false);
        }

        let mut simple = dispatch::simple_command(arguments);
        let mut queued_keys = None;
        if self.session.transaction.is_some() && !self.node.is_standalone() && arguments.is(0, "EXEC") {
            // A transaction that travels as one request is ordered like one write of all its keys.
            queued_keys = dispatch::keys_of_one_request(&self.session, &self.node);
            if queued_keys.is_some() {
                simple = Some(SimpleCommand { writes: true, is_in_turn: false });
            }
            len += self.transaction_bytes();
        }
        let may_overtake = self.may_overtake(arguments, simple, queued_keys);
        let runs_alone = self.must_run_alone(arguments, simple, len);

        let held = &self.outbox.held_writes;
        let mut partition = None;
        if (may_overtake || held.len() > 0) && !runs_alone {
            partition = dispatch::only_partition(arguments, &self.session, &self.node);
        }
        // Only a command that is known to be on another partition may pass a held write.
        if held.len() > 0 && partition.is_none_or(|partition| held.has(partition)) {
            held.blocks_next.set(true);
        }
        // A command that may overtake is held in its partition. Without one, it has to run alone.
        self.held_in.set(if may_overtake { partition } else { None });
        self.outbox.runs_alone.set(runs_alone || (may_overtake && partition.is_none()));
    }

    /// Returns whether a command could take effect before one in flight. `queued_keys` are those of its transaction.
    #[inline]
    fn may_overtake<'k>(
        &self,
        arguments: &Arguments<'k>,
        simple: Option<SimpleCommand>,
        queued_keys: Option<KeyList<'k>>,
    ) -> bool {
        if self.node.is_standalone() {
            // A call on several slots does not queue behind requests that are on the way to their partitions.
            return self.outbox.has_unrouted.get() && dispatch::may_cross_slots(arguments, &self.node);
        }
        if let Some(command) = simple
            && !command.writes
            && self.outbox.in_flight() > 0
        {
            return false;
        }
        // A read that meets differing replicas reads again, and must not see a later write then.
        self.outbox.is_reading(|| match queued_keys {
            Some(keys) => Some(keys),
            None => dispatch::written_keys(arguments),
        })
    }

    /// Returns whether no other command may be in flight beside this one of `len` bytes.
    #[inline]
    fn must_run_alone(&self, arguments: &Arguments<'_>, simple: Option<SimpleCommand>, mut len: usize) -> bool {
        let is_in_turn;
        if let Some(command) = simple {
            is_in_turn = command.is_in_turn;
        } else {
            // A script may have to gather its keys and start again, which it cannot once it is overtaken.
            let may_gather = self.new_script(arguments).is_some();
            is_in_turn = may_gather || dispatch::is_in_turn(arguments);
            len += scripting::source_bytes(arguments, &self.node);
        }
        // Between nodes, a long command could overtake others or be overtaken.
        let is_long = len > IN_ORDER_BYTES;
        // A command that first reads from the owners would be overtaken by later ones.
        let reads_first = self.node.asks_first() || self.session.mode != Mode::Off;
        // An invalidation must follow its reply.
        let is_tracked = self.session.tracking.is_some();
        // Two reads of a key that are both in flight may see its states in either order.
        let follows_monotonic_read =
            self.outbox.has_monotonic_read.get() && self.outbox.is_reading(|| dispatch::keys_of(arguments));
        is_in_turn || is_long || reads_first || is_tracked || follows_monotonic_read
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
