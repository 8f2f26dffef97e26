//! Keeps other commands behind the clients that are blocked on their keys.
//!
//! Redis serves those in the same step as the push. Here they pop for themselves, so that no element goes to a client of a failed node.

use std::time::Duration;

use replica::{Answer, Operation, Read, Request};
use tokio::time::{Instant, timeout_at};

use crate::base::resp::{Reply, parse_integer};
use crate::cluster::slots::Footprint;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::group::call::names_of;
use crate::pipeline::requests::joined::{self, Joined};
use crate::pipeline::requests::{request, use_term};
use crate::pipeline::session::Session;
use crate::pipeline::session::clock::Seen;
use crate::pipeline::spec::Command;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::resolve;
use crate::pipeline::{Host, options};

/// The longest time for which elements are left to clients that do not take them.
pub(crate) const PATIENCE: Duration = Duration::from_millis(500);

/// Returns a read of each key of a command for which clients are blocked. Pushes, scripts and blocking commands have none.
pub(super) fn probes_of_lines(arguments: &Arguments<'_>, session: &Session, node: &Host) -> Vec<Request> {
    let mut keys = Vec::new();
    let mut add = |arguments: &Arguments<'_>, exempt: Flags| {
        let Ok(command) = resolve(arguments) else { return };
        if sees_elements(command) && !command.has(exempt) {
            let named = command.keys_in(arguments).unwrap_or_default().into_iter();
            keys.extend(named.filter(|key| node.has_line(&session.database.stored(key))).map(<[u8]>::to_vec));
        }
    };
    let arguments = options::inner(arguments).unwrap_or(*arguments);
    match &session.transaction {
        _ if !session.is_authenticated => {}
        Some(queued) if arguments.is(0, "EXEC") => {
            queued.commands.iter().for_each(|words| add(&Arguments::kept(words), Flags::BLIND_WRITE))
        }
        Some(_) => {}
        None => add(&arguments, Flags::BLIND_WRITE.and(Flags::BLOCKING)),
    }
    keys.dedup();
    keys.iter().map(|key| request(session, node, key, Operation::Read(Read::Summary))).collect()
}

fn sees_elements(command: &Command) -> bool {
    matches!(command.group, "list" | "sorted-set" | "generic")
}

/// Returns whether a command on these keys that does not block would have any [probes](probes_of_lines).
pub(crate) fn meets_line(command: &Command, keys: &[&[u8]], session: &Session, node: &Host) -> bool {
    sees_elements(command)
        && !command.has(Flags::BLIND_WRITE)
        && keys.iter().any(|key| node.has_line(&session.database.stored(key)))
}

/// Waits until each key is empty, or the clients that are blocked on it now have left. Returns whether the first is empty.
pub(super) async fn wait_for_turn(probes: Vec<Request>, node: &Host) -> bool {
    let place = node.next_place();
    let deadline = Instant::now() + PATIENCE;
    let footprint = Footprint::Keys(probes.iter().map(|probe| probe.key.clone()).collect());
    let is_owed = |(probe, answer): (&Request, &Answer)| {
        let Answer::Found(replica::Found { kind: Some(kind), .. }) = answer else { return false };
        let is_owed_here =
            node.interests.tables().own.places(&probe.key, *kind).next().is_some_and(|first| first < place);
        if is_owed_here {
            node.waiting_clients.wake_keys([probe.key.as_slice()].into_iter(), false);
        }
        node.yield_to_peers(&probe.key, *kind, place) > 0 || is_owed_here
    };
    loop {
        let changed = node.interests.changed.notified();
        let Ok(pass) = node.pass(&footprint, None).await else { return false };
        let answers = ask_probes(probes.iter().map(|probe| rerouted(probe, node)).collect(), None, node).await;
        drop(pass);
        if !probes.iter().zip(&answers).any(is_owed)
            || Instant::now() >= deadline
            || timeout_at(deadline, changed).await.is_err()
        {
            return matches!(answers.first(), Some(Answer::Found(found)) if found.kind.is_none());
        }
    }
}

/// Returns the reply of a valid pop that has found its key empty. It is not executed, since a new element would be a blocked client's.
pub(crate) fn reply_to_empty(command: &Command, arguments: &Arguments<'_>) -> Option<Reply> {
    let has_count = arguments.len() == 3 && parse_integer(arguments.get(2)) > Some(0);
    let is_end = |at| arguments.is(at, "LEFT") || arguments.is(at, "RIGHT");
    match command.name {
        "LPOP" | "RPOP" if arguments.len() == 2 => Some(Reply::Null),
        "LPOP" | "RPOP" if has_count => Some(Reply::NullArray),
        "ZPOPMIN" | "ZPOPMAX" if arguments.len() == 2 || has_count => Some(Reply::Array(Vec::new())),
        "RPOPLPUSH" => Some(Reply::Null),
        "LMOVE" if is_end(3) && is_end(4) => Some(Reply::Null),
        _ => None,
    }
}

pub(crate) async fn ask_probes(probes: Vec<Request>, seen: Option<&Seen>, node: &Host) -> Vec<Answer> {
    let (requests, joined) = join_probes(probes, node);
    joined::split(
        futures_util::future::join_all(requests.into_iter().map(|request| Seen::ask(seen, node, request))).await,
        joined,
        node,
    )
}

/// Returns the requests for some probes. In a cluster the coordinators answer them, so that no pop goes to a frozen node.
pub(crate) fn join_probes(probes: Vec<Request>, node: &Host) -> (Vec<Request>, Joined) {
    let has_own_quorum = |probe: &Request| probe.quorum.nodes > Some(1) || probe.quorum.owners.is_some();
    if node.is_standalone() || probes.iter().any(has_own_quorum) {
        return joined::join(probes, node);
    }
    let (mut requests, joined) = joined::join_at_coordinators(probes, node);
    if node.uses_conditional_quorum() {
        for request in &mut requests {
            let names: Vec<Vec<u8>> = names_of(request).map(<[u8]>::to_vec).collect();
            use_term(request, &names, node);
        }
    }
    (requests, joined)
}

/// Returns a request of a blocked command, for the partition that its key has now.
pub(crate) fn rerouted(request: &Request, node: &Host) -> Request {
    Request { partition: node.slots.partition_of_stored(&request.key), ..request.clone() }
}
