//! Sends conditional requests, whose effect depends on the current values, with the term or the reads that they need.

use std::collections::BTreeSet;

use replica::{
    Answer, Capabilities, CellKind, Failure, Namespace, Operation, Part, PartitionId, Quorum, QuorumKind, Read, Request,
};

use crate::command::requests::ask;
use crate::command::spec::effects;
use crate::keyspace::quorums::Quorums;
use crate::node::Node;
use crate::request::call;
use crate::request::flow::{Finish, Step};

pub(super) fn any_has_conditional_quorum(names: &[Vec<u8>], node: &Node) -> bool {
    names.iter().any(|name| node.has_conditional_quorum(Namespace::split(name).1))
}

/// Makes a call run in a term if any of the keys with these stored names has a conditional quorum. Returns whether it did.
pub(in crate::command) fn use_term(request: &mut Request, names: &[Vec<u8>], node: &Node) -> bool {
    let is_used = any_has_conditional_quorum(names, node) && node.peers.all_have(Capabilities::TERMS);
    if is_used {
        call::put_in_term(request);
    }
    is_used
}

/// As [`use_term`], for a call on its request's own key.
pub(in crate::command) fn with_term(mut request: Request, node: &Node) -> Request {
    let names = [request.key.clone()];
    use_term(&mut request, &names, node);
    request
}

/// Returns the quorum with which a conditional command first reads its keys, if the client or a bucket chose one.
pub(in crate::command) fn pre_read_quorum(chosen: Quorums, node: &Node, key: &[u8]) -> Option<Quorum> {
    let Quorums { r, pr, kind, write_back, .. } = node.buckets.fill_in(chosen, key);
    let is_needed = pr.is_some() || r.is_some_and(|nodes| nodes > 1) || write_back;
    if !is_needed {
        return None;
    }
    let kind = kind.unwrap_or(QuorumKind::Sloppy);
    Some(Quorum { nodes: r, owners: pr, kind, write_back, ..Quorum::default() })
}

/// A conditional request, whose effect depends on the current values.
pub(in crate::command) struct Conditional {
    pub(in crate::command) request: Request,
    /// The stored names of the keys that it reads.
    pub(in crate::command) keys: Vec<Vec<u8>>,
    /// The quorum for reading them first, if one was chosen.
    pub(in crate::command) read_quorum: Option<Quorum>,
}

/// Sends conditional requests, after any reads that they need.
///
/// By default they use the coordinator's copy. With a conditional quorum they run in a term, or beside a node without terms
/// first read from a majority of the owners. If no owner is reachable, a key that is not found may still exist, so they fail.
pub(in crate::command) fn send_conditional(calls: Vec<Conditional>, node: &Node, finish: Finish) -> Step {
    let mut requests = Vec::with_capacity(calls.len());
    let mut pre_reads = Vec::new();
    // For each read, the index of the request that needs it.
    let mut indexes = Vec::new();
    for (index, Conditional { mut request, keys, read_quorum }) in calls.into_iter().enumerate() {
        pre_reads.extend(build_pre_reads(&mut request, &keys, read_quorum, node));
        indexes.resize(pre_reads.len(), index);
        requests.push(request);
    }
    if pre_reads.is_empty() {
        return Step::Ask(requests, finish);
    }
    ask(pre_reads, move |found, node| {
        for (index, answer) in indexes.into_iter().zip(found) {
            if let Some(refused) = require_seen(&mut requests[index], answer, node) {
                return finish(vec![refused; requests.len()], node);
            }
        }
        Step::Ask(requests, finish)
    })
}

/// Requires the request's coordinator, which may change meanwhile, to have all events that the read found. Returns a
/// failure if the request cannot proceed: stand-ins hold only the parts of a collection that were written to them.
fn require_seen(request: &mut Request, answer: Answer, node: &Node) -> Option<Answer> {
    let Answer::Found(found) = answer else { return Some(answer) };
    let has_owner = found.receipt.nodes(Part::Owner).next().is_some();
    if !has_owner && found.kind != Some(CellKind::Value) {
        return Some(no_owner(request.partition, node));
    }
    if let Some(seen) = &found.seen {
        request.session.get_or_insert_default().union(seen);
    }
    None
}

/// Returns the answer to a request that needs an owner of the partition when none is reachable.
pub(in crate::command) fn no_owner(partition: PartitionId, node: &Node) -> Answer {
    let silent = node.view().replicas(partition).serving.clone();
    Answer::Failed(Failure::NoQuorum { needed: 1, answered: Vec::new(), silent, may_take_effect: false })
}

/// Returns the reads that must precede a conditional request: one for each key, or none.
fn build_pre_reads(request: &mut Request, keys: &[Vec<u8>], reads: Option<Quorum>, node: &Node) -> Vec<Request> {
    let partition = request.partition;
    let locality = request.quorum.locality;
    let chosen_owners = reads.and_then(|reads| reads.nodes.max(reads.owners));
    if use_term(request, keys, node) {
        // The coordinator has caught up with every owner that votes.
        request.quorum.owners = request.quorum.owners.max(chosen_owners);
        return Vec::new();
    }
    let needs_majority = any_has_conditional_quorum(keys, node);
    let quorum = if needs_majority {
        // The write quorum must be at least a majority of owners, or the next conditional read could miss it.
        request.quorum.owners = request.quorum.owners.max(request.quorum.nodes.take());
        request.quorum.kind = QuorumKind::Strict;
        let write_back = reads.is_some_and(|reads| reads.write_back);
        Quorum { nodes: None, owners: chosen_owners, on_disk: None, kind: QuorumKind::Strict, write_back, locality }
    } else {
        // A blind write is right whatever the key holds.
        let is_blind = matches!(&request.operation, Operation::Write(write) if effects::is_blind(write));
        if is_blind || (reads.is_none() && node.sees_owner(partition)) {
            return Vec::new();
        }
        Quorum { locality, ..reads.unwrap_or_default() }
    };
    let pre_read = |key: &Vec<u8>| Request {
        timeout_ms: request.timeout_ms,
        quorum,
        session: if needs_majority || reads.is_some() { Some(Box::default()) } else { None },
        ..Request::new(partition, key.as_slice(), Operation::Read(Read::Summary))
    };
    let distinct_keys: BTreeSet<_> = keys.iter().collect();
    distinct_keys.into_iter().map(pre_read).collect()
}
