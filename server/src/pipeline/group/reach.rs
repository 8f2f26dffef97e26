//! Checks that a call can reach the keys that its commands use.

use replica::{Failure, Keys, Namespace};

use crate::cluster::slots::Footprint;
use crate::cluster::slots::needs::Need;
use crate::cluster::slots::rules::{KeySet, Rules};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::Refused;
use crate::pipeline::group::cross_slot::{cross_slot_error, needing};
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::route::Uses;
use crate::pipeline::spec::{Command, KeySpec};

/// Checks on the coordinator that a call can use a key.
#[inline]
pub(crate) fn reach_key(database: Namespace, key: &[u8], keys: &Keys<'_, '_>, node: &Host) -> Result<(), Refused> {
    if keys.has_all_partitions() || node.slots.partition_in(database, key) == keys.partition() {
        return Ok(());
    }
    // If the key is in the common slot, the call must go there.
    Err(unmet(&[node.slots.set_for(database, key).unwrap_or_else(|| node.slots.prefix_for(key))].into(), keys, node))
}

/// Rolls a script back if its next command may use keys that are in transit. They are fetched, and its sender tries again.
#[cold]
pub(crate) fn check_arrived(footprint: &Footprint, node: &Host) -> Result<(), Failure> {
    // When a node returns with more keys, senders are not prepared for that, and its writes are concurrent anyway.
    if !node.slots.is_in_transit() || node.slots.known().state.search.is_some() {
        return Ok(());
    }
    let missing: Vec<Vec<u8>> = footprint.names().iter().filter(|name| node.may_be_in_transit(name)).cloned().collect();
    if missing.is_empty() && !matches!(footprint, Footprint::AllAtHome) {
        return Ok(());
    }
    node.transit.arrivals.want(missing);
    Err(needing(&Need::new()))
}

/// Returns the keys that a command uses, as far as it matters during a move.
pub(crate) fn keys_of(command: &Command, arguments: &Arguments<'_>, database: Namespace, node: &Host) -> Footprint {
    let is_sort = command.route.uses == Uses::Patterns;
    if command.has(Flags::ALL_KEYS)
        || (is_sort && arguments.skip(2).any(|pattern| may_match_moving_keys(pattern, database, node)))
    {
        return Footprint::AllAtHome;
    }
    let keys = if command.route.uses == Uses::Channels {
        Default::default()
    } else {
        command.keys_in(arguments).unwrap_or_default()
    };
    let mut names: Vec<Vec<u8>> = keys.iter().map(|key| database.stored(key).into_owned()).collect();
    if command.route.uses == Uses::OtherDatabase
        && let Some(key) = keys.last()
    {
        let others = (2..arguments.len()).filter_map(|at| arguments.database(at).ok());
        names.extend(others.map(|other| other.stored(key).into_owned()));
    }
    if is_sort || command.keys == KeySpec::Scripted { Footprint::AnyKey(names) } else { Footprint::Keys(names) }
}

/// Returns whether an argument of `SORT` may be a pattern of keys that are in transit. Any element can bring a tag into a name.
fn may_match_moving_keys(pattern: &[u8], database: Namespace, node: &Host) -> bool {
    let Some(star) = memchr::memchr(b'*', pattern) else { return false };
    let known = node.slots.known();
    let homes = known.rules().partitions_of_prefix(database, &pattern[..star]);
    homes.len() > 1
        || known.former_rules().iter().any(|former| former.partitions_of_prefix(database, &pattern[..star]) != homes)
}

/// Refuses a command that needs keys of other slots. Its whole call is rolled back, and the sender gathers them if it may.
#[cold]
pub(crate) fn unmet(need: &Need, keys: &Keys<'_, '_>, node: &Host) -> Refused {
    if keys.may_only_look() {
        let objection = node.objection_to(need).unwrap_or("this command cannot wait");
        return cross_slot_error(need, objection).into();
    }
    Refused::Abort(needing(need))
}

/// Returns the keys that a command may use without naming them, outside the slot of those that it names.
#[inline]
pub(crate) fn unnamed_keys(
    command: &Command,
    arguments: &Arguments<'_>,
    database: Namespace,
    node: &Host,
) -> Option<KeySet> {
    unnamed_keys_if(command, database, || leaves_slot(arguments, database, node.slots.known().rules()))
}

/// As [`unnamed_keys`], under the rules that hold once the cluster has grown.
#[inline]
pub(crate) fn lasting_unnamed_keys(
    command: &Command,
    arguments: &Arguments<'_>,
    database: Namespace,
    node: &Host,
) -> Option<KeySet> {
    unnamed_keys_if(command, database, || leaves_slot(arguments, database, node.slots.known().lasting_rules()))
}

#[inline]
fn unnamed_keys_if(command: &Command, database: Namespace, sort_leaves_slot: impl FnOnce() -> bool) -> Option<KeySet> {
    if command.has(Flags::ALL_KEYS) {
        return Some(if command.route.uses == Uses::FlushAll { KeySet::All } else { KeySet::Database(database) });
    }
    (command.route.uses == Uses::Patterns && sort_leaves_slot()).then_some(KeySet::Database(database))
}

/// Returns whether a command is a `SORT` that may read keys outside its own slot.
pub(crate) fn reads_other_slots(
    command: &Command,
    arguments: &Arguments<'_>,
    database: Namespace,
    node: &Host,
) -> bool {
    command.route.uses == Uses::Patterns && leaves_slot(arguments, database, node.slots.known().rules())
}

/// Returns whether a pattern of `SORT` matches keys of other slots. A hash tag before the `*` fixes a pattern's slot.
fn leaves_slot(arguments: &Arguments<'_>, database: Namespace, rules: &Rules) -> bool {
    let is_elsewhere = |pattern: &[u8]| {
        let Some(star) = pattern.iter().position(|byte| *byte == b'*') else { return false };
        let open = pattern[..star].iter().position(|byte| *byte == b'{');
        let has_tag = open.is_some_and(|open| pattern[open + 1..star].iter().position(|byte| *byte == b'}') > Some(0));
        !has_tag || !rules.share_slot([(database, arguments.get(1)), (database, pattern)])
    };
    let indexes =
        (2..arguments.len().saturating_sub(1)).filter(|at| arguments.is(*at, "BY") || arguments.is(*at, "GET"));
    rules.gathering(&KeySet::Database(database)).is_none() && indexes.map(|at| arguments.get(at + 1)).any(is_elsewhere)
}
