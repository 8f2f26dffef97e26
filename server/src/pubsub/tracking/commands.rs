//! Client-side caching: `CLIENT TRACKING`, `CACHING`, `TRACKINGINFO` and `GETREDIR`, and the tracking of reads.

use std::sync::Arc;

use replica::PartitionId;

use crate::base::resp::{Reply, parse_integer};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::session::{Choice, OwnWrites, Session, TrackingMode};
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::find;
use crate::pipeline::spec::{Command, KeyList, KeySpec};
use crate::pipeline::step::Step;
use crate::pubsub;
use crate::pubsub::tracking::MAX_PREFIXES;

/// `TRACKING ON | OFF [REDIRECT id] [PREFIX p ..] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]`
pub(crate) fn set(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Result<(), Reply> {
    // An HTTP client is gone before any invalidation could be sent, and its registration would never be removed.
    if node.clients.find(session.id).is_none() {
        return Err(Reply::error("ERR CLIENT TRACKING needs a connection of its own to receive invalidation messages"));
    }
    let mut redirect = 0;
    let mut prefixes = Vec::new();
    let mut own = OwnWrites::Notified;
    let mut broadcast = false;
    let mut opt_in = false;
    let mut opt_out = false;
    let mut at = 3;
    while at < arguments.len() {
        let has_value = at + 1 < arguments.len();
        match arguments.keyword(at).as_str() {
            "REDIRECT" if has_value => {
                let id = parse_integer(arguments.get(at + 1)).ok_or_else(Reply::not_an_integer)?;
                let known = u64::try_from(id).ok().and_then(|id| node.clients.find(id));
                let missing = || Reply::error("ERR The client ID you want redirect to does not exist");
                redirect = known.ok_or_else(missing)?.id;
                at += 1;
            }
            "PREFIX" if has_value => {
                prefixes.push(arguments.get(at + 1).to_vec());
                at += 1;
            }
            "BCAST" => broadcast = true,
            "OPTIN" => opt_in = true,
            "OPTOUT" => opt_out = true,
            "NOLOOP" => own = OwnWrites::NoLoop,
            _ => return Err(Reply::syntax_error()),
        }
        at += 1;
    }
    match arguments.keyword(2).as_str() {
        "ON" => {}
        "OFF" => {
            disable(session, node);
            return Ok(());
        }
        _ => return Err(Reply::syntax_error()),
    }
    let mode = match (broadcast, opt_in, opt_out) {
        (false, false, false) => TrackingMode::Read,
        (false, true, false) => TrackingMode::OptIn,
        (false, false, true) => TrackingMode::OptOut,
        (true, false, false) => TrackingMode::Broadcast,
        (false, true, true) => return Err(Reply::error("ERR You can't specify both OPTIN mode and OPTOUT mode")),
        (true, ..) => return Err(Reply::error("ERR OPTIN and OPTOUT are not compatible with BCAST")),
    };
    if !prefixes.is_empty() && !broadcast {
        return Err(Reply::error("ERR PREFIX option requires BCAST mode to be enabled"));
    }
    if let Some(before) = &session.tracking {
        check_switch(before.mode, mode)?;
        check_overlap(&prefixes, &before.prefixes, "an existing")?;
    }
    for (at, prefix) in prefixes.iter().enumerate() {
        check_overlap(std::slice::from_ref(prefix), &prefixes[at + 1..], "another provided")?;
    }
    if broadcast {
        check_owns_all(node)?;
        prefixes.extend(session.tracking.iter().flat_map(|before| before.prefixes.iter().cloned()));
        if prefixes.len() > MAX_PREFIXES {
            return Err(Reply::error(format!("ERR a client can track at most {MAX_PREFIXES} prefixes")));
        }
    }
    let inbox = node.clients.find(redirect).unwrap_or_else(|| Arc::clone(&session.client));
    let broadcast_prefixes = broadcast.then(|| if prefixes.is_empty() { vec![Vec::new()] } else { prefixes.clone() });
    session.tracking = Some(Choice { mode, prefixes, redirect, own, has_caching_flag: false });
    session.client.track(Some(redirect));
    pubsub::state(node).tracking.enter(&session.client, inbox, broadcast_prefixes, own);
    Ok(())
}

/// Refuses a change of mode that needs tracking to be turned off in between.
fn check_switch(before: TrackingMode, after: TrackingMode) -> Result<(), Reply> {
    let switched = match (before, after) {
        _ if before == after => return Ok(()),
        (TrackingMode::Broadcast, _) | (_, TrackingMode::Broadcast) => "BCAST mode on/off",
        (TrackingMode::Read, _) | (_, TrackingMode::Read) => return Ok(()),
        _ => "OPTIN/OPTOUT mode",
    };
    Err(Reply::error(format!(
        "ERR You can't switch {switched} before disabling tracking for this client, and then re-enabling it with a \
         different mode."
    )))
}

/// Refuses overlapping prefixes, which would invalidate a key twice.
fn check_overlap(new: &[Vec<u8>], others: &[Vec<u8>], adjective: &str) -> Result<(), Reply> {
    let shown = |prefix: &[u8]| String::from_utf8_lossy(prefix).into_owned();
    for (one, other) in new.iter().flat_map(|one| others.iter().map(move |other| (one, other))) {
        if one.starts_with(other) || other.starts_with(one) {
            return Err(Reply::error(format!(
                "ERR Prefix '{}' overlaps with {adjective} prefix '{}'. Prefixes for a single client must not overlap.",
                shown(one),
                shown(other)
            )));
        }
    }
    Ok(())
}

/// Checks that this node owns every partition, because only then does it see every change.
fn check_owns_all(node: &Host) -> Result<(), Reply> {
    let owned = PartitionId::all().filter(|partition| owns(node, *partition)).count();
    if owned == PartitionId::all().count() {
        return Ok(());
    }
    Err(Reply::error(format!(
        "ERR BCAST needs a node that owns every key, and this one owns {owned} of {} partitions: tracking without BCAST works on \
         every node",
        PartitionId::all().count()
    )))
}

fn owns(node: &Host, partition: PartitionId) -> bool {
    node.view().replicas(partition).serving.contains(&node.id)
}

/// Turns tracking off for the connection.
pub(crate) fn disable(session: &mut Session, node: &Host) {
    if session.tracking.take().is_some() {
        session.client.track(None);
        pubsub::state(node).tracking.leave(session.id);
    }
}

/// `CACHING YES | NO`
pub(crate) fn caching(arguments: &Arguments<'_>, session: &mut Session) -> Reply {
    let is_optional = |mode: TrackingMode| matches!(mode, TrackingMode::OptIn | TrackingMode::OptOut);
    let Some(choice) = session.tracking.as_mut().filter(|choice| is_optional(choice.mode)) else {
        return Reply::error(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        );
    };
    match (arguments.keyword(2).as_str(), choice.mode) {
        ("YES", TrackingMode::OptIn) | ("NO", TrackingMode::OptOut) => {
            choice.has_caching_flag = true;
            Reply::ok()
        }
        ("YES", _) => Reply::error("ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."),
        ("NO", _) => Reply::error("ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."),
        _ => Reply::syntax_error(),
    }
}

pub(crate) fn info(session: &Session) -> Reply {
    let text = |text: &str| Reply::copied(text.as_bytes());
    let mut flags = vec![if session.tracking.is_some() { "on" } else { "off" }];
    if let Some(choice) = &session.tracking {
        let (mode_flag, caching_flag) = match choice.mode {
            TrackingMode::Read => (None, None),
            TrackingMode::OptIn => (Some("optin"), Some("caching-yes")),
            TrackingMode::OptOut => (Some("optout"), Some("caching-no")),
            TrackingMode::Broadcast => (Some("bcast"), None),
        };
        flags.extend(mode_flag.into_iter().chain(caching_flag.filter(|_| choice.has_caching_flag)));
        flags.extend((choice.own == OwnWrites::NoLoop).then_some("noloop"));
    }
    let prefixes = session.tracking.iter().flat_map(|choice| choice.prefixes.iter().cloned());
    Reply::map([
        (text("flags"), Reply::Set(flags.into_iter().map(text).collect())),
        (text("redirect"), redirection(session)),
        (text("prefixes"), Reply::array(prefixes)),
    ])
}

pub(crate) fn redirection(session: &Session) -> Reply {
    Reply::Integer(session.tracking.as_ref().map_or(-1, |choice| choice.redirect as i64))
}

/// Runs a command and tracks the keys that it reads. After the reply, invalidates those that changed meanwhile or that
/// this node does not own.
pub(crate) fn around(
    begin: impl FnOnce(&mut Session) -> Step,
    command: &Command,
    arguments: &Arguments<'_>,
    session: &mut Session,
    node: &Arc<Host>,
) -> Step {
    let keys = match command.name {
        "EXEC" => read_keys_of_transaction(session),
        _ => read_keys(command, arguments),
    };
    let Some(choice) = &mut session.tracking else { return begin(session) };
    let is_tracked = choice.tracks_next() && !keys.is_empty();
    // `CLIENT CACHING` carries over to the commands that `MULTI` queues, and to the one that `DOT.WITH` wraps.
    choice.has_caching_flag &= matches!(command.name, "CLIENT" | "MULTI" | "DOT.WITH");
    let is_noloop = choice.own == OwnWrites::NoLoop;
    let begin = |session: &mut Session| {
        let step = begin(session);
        let id = session.id;
        let node = Arc::clone(node);
        step.map_reply(move |reply| {
            // A failed write may still take effect, and the client cannot tell on which keys.
            if is_noloop && matches!(&reply, Reply::Error(why) if why.starts_with("NOQUORUM")) {
                pubsub::state(&node).tracking.invalidate_all_for(id);
            }
            reply
        })
    };
    if !is_tracked {
        return begin(session);
    }
    let id = session.id;
    let (database, limit) = (session.database, node.config.tracked_keys.get());
    let node = Arc::clone(node);
    keys.iter().for_each(|key| pubsub::state(&node).tracking.track(id, key, limit));
    begin(session).at_the_end(move || {
        for key in keys {
            if !pubsub::state(&node).tracking.is_tracked(id, &key)
                || !owns(&node, node.slots.partition_in(database, &key))
            {
                pubsub::state(&node).tracking.invalidate_for(id, &key);
            }
        }
    })
}

/// Returns the keys that a command reads. All keys of a script count.
fn read_keys(command: &Command, arguments: &Arguments<'_>) -> Vec<Vec<u8>> {
    let reads = command.has(Flags::READ_ONLY) || command.keys == KeySpec::Scripted;
    let key_names = if reads { command.keys.of(arguments).unwrap_or_default() } else { KeyList::new() };
    key_names.into_iter().map(<[u8]>::to_vec).collect()
}

/// The keys that the commands of a transaction read.
fn read_keys_of_transaction(session: &Session) -> Vec<Vec<u8>> {
    let commands = session.transaction.iter().flat_map(|transaction| &transaction.commands);
    let read = commands.filter_map(|words| {
        let arguments = Arguments::kept(words);
        let arguments = crate::pipeline::options::inner(&arguments).unwrap_or(arguments);
        Some(read_keys(find(arguments.get(0))?, &arguments))
    });
    read.flatten().collect()
}
