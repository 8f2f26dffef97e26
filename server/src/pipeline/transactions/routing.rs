//! Decides where a transaction executes: in place, on one coordinator, after its keys are gathered, or slot by slot.

use std::sync::Arc;

use replica::{ByteString, Namespace};
use tokio::time::Instant;

use crate::base::resp::Reply;
use crate::cluster::slots::needs::Need;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::group::one_slot::Fallback;
use crate::pipeline::group::reach::{lasting_unnamed_keys, unnamed_keys};
use crate::pipeline::group::{Group, Transaction, Work};
use crate::pipeline::limits::check_name;
use crate::pipeline::session::{Session, Watched};
use crate::pipeline::spec::{Command, Handler, KeySpec, ONE_KEY};
use crate::pipeline::step::Step;
use crate::pipeline::transactions::{cross_slot, selected_database};

/// The values of `cross-slot-transactions`, besides 2 for a gather.
const REFUSE: u64 = 0;
const SPLIT: u64 = 1;

/// Sends the commands of a transaction to the coordinator of their slot, or to that of each slot.
pub(crate) fn send(
    commands: Vec<Vec<ByteString>>,
    resolved: &[&Command],
    has_script: bool,
    watched: &Watched,
    session: &mut Session,
    node: &Arc<Host>,
) -> Step {
    let Used { names, need, has_move } = used_keys(&commands, resolved, watched, session.database, node);
    let keys: Vec<&[u8]> = names.iter().map(|name| Namespace::split(name).1).collect();
    let are_together = node.slots.are_stored_together(&names);
    let is_multi_slot = !are_together || !need.is_empty();
    // `WATCH` guards only its own slot, which rules out a split.
    let is_splittable = watched.is_empty() && !has_move;
    let spans_coordinators = is_multi_slot && !node.spans_slots();
    let mut fallback = None;
    if spans_coordinators && is_splittable {
        match plan_across_slots(&need, &names, has_script, session, node) {
            AcrossSlots::Refuse => return Reply::cross_slot().into(),
            AcrossSlots::Gather => {}
            AcrossSlots::GatherOrSplit(spread) => fallback = Some(split_later(commands.clone(), spread, session)),
            AcrossSlots::Split(spread) => {
                if let Some(step) = split(&commands, &spread, session, node) {
                    return step;
                }
            }
        }
    }
    if let Some(refused) = keys.iter().find_map(|key| check_name(node, key).err()) {
        return refused.into();
    }
    let Some(watched) = watched.known() else {
        return Reply::error("EXECABORT Transaction discarded: a watched key could not be read.").into();
    };
    if node.records_needs() {
        let lasting = used_keys_if_spread(&commands, resolved, session.database, node);
        let is_guarded = has_script || !watched.is_empty();
        if must_stay_together(lasting, is_guarded, session, node) {
            node.note_needed_keys(&session.user, names.iter().map(|name| Namespace::split(name)));
        } else if !are_together {
            node.note_cross_slot(&keys);
        }
    }

    let user = session.restricted_user();
    let work = Work::Transaction(Transaction { watched: watched.into(), commands: commands.into(), resolved, user });
    let need = &need;
    Group { work, keys: &keys, names: Some(&names), need, may_write: true, has_script, is_atomic: true, fallback }
        .send(session, node)
}

/// The way in which a transaction runs whose keys have several coordinators, and that could run slot by slot.
enum AcrossSlots {
    Refuse,
    /// Its keys are gathered in one slot, or it fails.
    Gather,
    /// It is split if these keys cannot be gathered.
    GatherOrSplit(Need),
    /// It is split, unless one of its commands needs all its keys in one slot.
    Split(Need),
}

/// Applies the setting `cross-slot`. A script may use any key, so its transaction tries to gather under every policy.
fn plan_across_slots(need: &Need, names: &[Vec<u8>], has_script: bool, session: &Session, node: &Host) -> AcrossSlots {
    let policy = node.config.cross_slot.get();
    if policy == REFUSE && !has_script {
        return AcrossSlots::Refuse;
    }
    if policy != SPLIT {
        return AcrossSlots::Gather;
    }
    let spread = need | &node.need_of(names);
    if has_script && may_gather(&spread, session, node) {
        AcrossSlots::GatherOrSplit(spread)
    } else {
        AcrossSlots::Split(spread)
    }
}

/// Returns whether the named keys of a transaction must stay in one slot when the keys spread, and notes the unnamed ones that must.
/// `is_guarded` says that it has a script or watches keys.
fn must_stay_together(lasting: Used, is_guarded: bool, session: &Session, node: &Arc<Host>) -> bool {
    let cannot_split = lasting.has_move || is_guarded || node.config.cross_slot.get() != SPLIT;
    if cannot_split {
        for set in lasting.need {
            node.note_need(&session.user, set);
        }
    }
    cannot_split
}

/// Returns whether a gather of these keys can succeed. Otherwise each transaction would wait for its failure.
fn may_gather(spread: &Need, session: &Session, node: &Host) -> bool {
    if spread.is_empty() || !session.has_connection() {
        return false;
    }
    // A receipt describes the requests that a command sends at once.
    if session.coverage.is_some() {
        return false;
    }
    let is_allowed =
        node.objection_for(&session.user, spread).is_none() && !node.splits.is_refused(session.user.name(), spread);
    is_allowed && node.rooms.can_gather(node)
}

/// Executes a transaction slot by slot. Returns `None` if one of its commands needs all its keys in one slot.
fn split(commands: &[Vec<ByteString>], spread: &Need, session: &mut Session, node: &Arc<Host>) -> Option<Step> {
    match cross_slot::exec(commands, session, node) {
        Ok(step) => {
            node.splits.note(spread);
            Some(step)
        }
        Err(refused) if refused == Reply::cross_slot() => None,
        Err(refused) => Some(refused.into()),
    }
}

/// Returns the fallback that splits a transaction, with the connection's present options.
fn split_later(commands: Vec<Vec<ByteString>>, spread: Need, session: &Session) -> Fallback {
    let mut copy = Session::without_connection();
    copy.user = Arc::clone(&session.user);
    copy.protocol = session.protocol;
    copy.quorums = session.quorums;
    copy.database = session.database;
    copy.touches_keys = session.touches_keys;
    copy.last_write = session.last_write.clone();
    let began = Instant::now();
    Box::new(move |node| {
        node.splits.note_refusal(copy.user.name(), spread.clone(), began.elapsed());
        split(&commands, &spread, &mut copy, node)
    })
}

/// The keys of a transaction.
#[derive(Default)]
struct Used {
    /// The stored names of those that it names.
    names: Vec<Vec<u8>>,
    /// The others, unless they are in the slot of those.
    need: Need,
    /// Whether a command runs only if its own keys are in one slot, and they are not.
    has_move: bool,
}

fn used_keys(
    commands: &[Vec<ByteString>],
    resolved: &[&Command],
    watched: &Watched,
    mut database: Namespace,
    node: &Host,
) -> Used {
    let mut used = Used { names: watched.keys(), ..Used::default() };
    for (words, command) in commands.iter().zip(resolved) {
        let arguments = Arguments::kept(words);
        database = selected_database(command, &arguments).unwrap_or(database);
        if !node.slots.are_one() {
            used.need.extend(unnamed_keys(command, &arguments, database, node));
        }
        // The command itself reports bad arguments.
        let keys = command.keys_in(&arguments).unwrap_or_default();
        used.has_move |=
            is_one_call(command) && keys.len() > 1 && !node.slots.are_together_in(database, keys.iter().copied());
        for name in keys.into_iter().map(|key| database.stored(key)) {
            if used.names.last().is_none_or(|last| **last != *name) {
                used.names.push(name.into_owned());
            }
        }
    }
    used
}

/// As [`used_keys`] without the names, under the rules that hold once the cluster has grown.
fn used_keys_if_spread(
    commands: &[Vec<ByteString>],
    resolved: &[&Command],
    mut database: Namespace,
    node: &Host,
) -> Used {
    let mut used = Used::default();
    for (words, command) in commands.iter().zip(resolved) {
        let arguments = Arguments::kept(words);
        database = selected_database(command, &arguments).unwrap_or(database);
        used.need.extend(lasting_unnamed_keys(command, &arguments, database, node));
        if is_one_call(command) && command.keys != ONE_KEY {
            let keys = command.keys_in(&arguments).unwrap_or_default();
            used.has_move |= !node.slots.known().lasting_rules().share_slot(keys.iter().map(|key| (database, *key)));
        }
    }
    used
}

/// Returns whether a command runs only if its keys are in one slot.
fn is_one_call(command: &Command) -> bool {
    matches!(command.handler, Handler::OnCoordinator(_)) || command.keys == KeySpec::Scripted
}
