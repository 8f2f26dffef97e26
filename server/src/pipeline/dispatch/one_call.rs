//! Makes one group of a command whose handler would send several requests, where its keys allow that.

use std::sync::Arc;

use crate::base::resp::Reply;
use crate::cluster::slots::needs::Need;
use crate::cluster::slots::rules::KeySet;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::group::reach::reads_other_slots;
use crate::pipeline::group::{Group, Work};
use crate::pipeline::limits::check_name;
use crate::pipeline::session::Session;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::route::{Rounds, Uses};
use crate::pipeline::spec::{Command, Handler, KeySpec};
use crate::pipeline::step::Step;

/// Returns the group of a command, which also uses the keys of `need`.
fn group_of<'g>(
    command: &'g Command,
    arguments: &Arguments<'g>,
    keys: &'g [&'g [u8]],
    need: &'g Need,
    session: &'g Session,
) -> Group<'g> {
    let work = Work::Command(Some(command), arguments.on_behalf_of(session.restricted_user()));
    Group { may_write: command.has(Flags::WRITE), need, ..Group::new(work, keys) }
}

/// Returns the need of a command. `uses_database` says that it may use keys of any slot of the session's database.
fn need_of(uses_database: bool, session: &Session) -> Need {
    if uses_database { [KeySet::Database(session.database)].into() } else { Need::new() }
}

/// In a cluster, executes a read on this node's copy, unless its handler takes the direct route itself.
#[inline(never)]
pub(super) fn on_own_copy(
    command: &Command,
    arguments: &Arguments<'_>,
    session: &Session,
    node: &Arc<Host>,
) -> Option<Reply> {
    if !command.has_several_keys() && !matches!(command.handler, Handler::OnConnection(_)) {
        return None;
    }
    let keys = command.keys_in(arguments).ok()?;
    if let Err(refused) = keys.iter().try_for_each(|key| check_name(node, key)) {
        return Some(refused);
    }
    let uses_database = keys.is_empty() && !node.slots.are_one_in(session.database);
    group_of(command, arguments, &keys, &need_of(uses_database, session), session).run_in_place(session, node)
}

/// On a single node, executes a command with several keys atomically. With `RECEIPT` each key keeps a request of its own.
#[inline(never)]
pub(super) fn on_single_node(
    command: &Command,
    arguments: &Arguments<'_>,
    session: &Session,
    node: &Arc<Host>,
) -> Option<Step> {
    if !node.is_standalone() || session.coverage.is_some() {
        return None;
    }
    // These handlers need the connection, and make any such call themselves.
    if command.has(Flags::NO_SCRIPT.and(Flags::BLOCKING)) || command.route.uses == Uses::Channels {
        return None;
    }
    let keys = command.keys_in(arguments).ok()?;
    let are_together = node.slots.are_together_in(session.database, keys.iter().copied());
    let uses_database = node.spans_slots() && reads_other_slots(command, arguments, session.database, node);
    let leaves_slot = !are_together || uses_database;
    let is_one_round = matches!(command.handler, Handler::OnKeys(_))
        && !command.has(Flags::IN_TURN)
        && command.route.rounds != Rounds::SizesFirst;
    let is_read = command.has(Flags::READ_ONLY) && !keys.is_empty() && command.keys != KeySpec::Inner;
    if !leaves_slot && !is_one_round && !is_read {
        return None;
    }

    if let Err(refused) = keys.iter().try_for_each(|key| check_name(node, key)) {
        return Some(refused.into());
    }
    if !are_together {
        node.note_cross_slot(&keys);
    }
    let need = need_of(uses_database, session);
    let group = group_of(command, arguments, &keys, &need, session);
    if let Some(reply) = group.run_in_place(session, node) {
        return Some(reply.into());
    }
    // A read of several rounds travels as one call, so that a later command cannot pass between them.
    (leaves_slot || !is_one_round).then(|| group.send_request(session, node))
}

/// Sends a command that reads keys which it does not name as one call, if one partition or this node has them all.
#[inline(never)]
pub(super) fn with_unnamed_keys(
    command: &Command,
    arguments: &Arguments<'_>,
    session: &Session,
    node: &Arc<Host>,
) -> Option<Step> {
    // During a move, a listing follows the keys from partition to partition.
    if session.coverage.is_some() || node.slots.is_in_transit() {
        return None;
    }
    let database = session.database;
    let keys = command.keys_in(arguments).ok()?;
    let is_one_call = match command.route.uses {
        Uses::Patterns => {
            arguments.has_pattern()
                && node.slots.are_together_in(database, keys.iter().copied())
                && !reads_other_slots(command, arguments, database, node)
        }
        _ if node.spans_slots() => {
            return Some(
                group_of(command, arguments, &[], &need_of(true, session), session).send_request(session, node),
            );
        }
        // Without an owner, the listing says which nodes are missing.
        Uses::Listing => node.slots.are_one_in(database) && node.sees_owner(node.slots.partition_in(database, b"")),
        _ => false,
    };
    if !is_one_call || keys.iter().any(|key| check_name(node, key).is_err()) {
        return None;
    }
    let may_write = command.stored_key(arguments).is_some();
    Some(Group { may_write, ..group_of(command, arguments, &keys, &Need::new(), session) }.send_request(session, node))
}
