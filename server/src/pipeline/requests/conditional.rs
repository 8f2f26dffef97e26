//! Sends conditional requests, whose effect depends on the current values, with the term or the reads that they need.

use std::collections::BTreeSet;

use replica::{
    Answer, CellKind, Failure, Locality, Namespace, Operation, Part, PartitionId, Quorum, QuorumKind, Read, Request,
    Write,
};

use crate::cluster::quorums::Quorums;
use crate::pipeline::Host;
use crate::pipeline::group::call::Agreement;
use crate::pipeline::requests::ask;
use crate::pipeline::spec::{effects, kind};
use crate::pipeline::step::{Finish, Step};

pub(super) fn any_has_conditional_quorum(names: &[Vec<u8>], node: &Host) -> bool {
    names.iter().any(|name| node.has_conditional_quorum(Namespace::split(name).1))
}

/// Makes a call need a majority if it is a decision, or any of the keys with these stored names has a conditional quorum. Returns whether it does.
pub(crate) fn use_term(request: &mut Request, names: &[Vec<u8>], node: &Host) -> bool {
    let is_left_to_sides = |name: &Vec<u8>| node.buckets.lets_each_side_decide(Namespace::split(name).1);
    if any_has_conditional_quorum(names, node) {
        // Only a bucket keeps its decisions within a zone.
        if request.quorum.locality == Locality::Zone
            && !names.iter().any(|name| node.buckets.is_conditional(Namespace::split(name).1))
            && node.can_propose()
            && is_decision(request, node)
        {
            request.quorum.locality = Locality::Cluster;
        }
        // Proposals are among all owners, so the requests of one zone have only its terms.
        let is_in_zone = request.quorum.locality == Locality::Zone && node.view().has_zones();
        let agreement = if node.can_propose() && !is_in_zone { Agreement::Decision } else { Agreement::Term };
        agreement.require(request);
    } else if names.is_empty() || !names.iter().all(is_left_to_sides) {
        require_majority_if_decision(request, node);
    }
    Agreement::of_request(request).is_some()
}

#[inline]
fn is_decision(request: &Request, node: &Host) -> bool {
    matches!(&request.operation, Operation::Write(Write::Call(call)) if kind::is_decision(&call.0, node))
}

#[inline]
pub(super) fn require_majority_if_decision(request: &mut Request, node: &Host) {
    if !node.decides_by_majority() || !is_decision(request, node) {
        return;
    }
    let is_script = matches!(&request.operation, Operation::Write(Write::Call(call)) if kind::is_script(&call.0));
    let may_read_alone = is_script && request.quorum.kind == QuorumKind::Sloppy;
    request.quorum.locality = Locality::Cluster;
    let agreement = if may_read_alone { Agreement::DecisionIfPossible } else { Agreement::Decision };
    agreement.require(request);
}

/// As [`use_term`], for a call on its request's own key.
pub(crate) fn with_term(mut request: Request, node: &Host) -> Request {
    let names = [request.key.clone()];
    use_term(&mut request, &names, node);
    request
}

/// Returns the quorum with which a conditional command first reads its keys, if the client or a bucket chose one.
pub(crate) fn pre_read_quorum(chosen: Quorums, node: &Host, key: &[u8]) -> Option<Quorum> {
    let Quorums { r, pr, kind, write_back, .. } = node.buckets.fill_in(chosen, key);
    let is_needed = pr.is_some() || r.is_some_and(|nodes| nodes > 1) || write_back;
    if !is_needed {
        return None;
    }
    let kind = kind.unwrap_or(QuorumKind::Sloppy);
    Some(Quorum { nodes: r, owners: pr, kind, write_back, ..Quorum::default() })
}

/// A conditional request, whose effect depends on the current values.
pub(crate) struct Conditional {
    pub(crate) request: Request,
    /// The stored names of the keys that it reads.
    pub(crate) keys: Vec<Vec<u8>>,
    /// The quorum for reading them first, if one was chosen.
    pub(crate) read_quorum: Option<Quorum>,
}

/// Sends conditional requests, after any reads that they need.
///
/// Those that merge use the coordinator's copy. Decisions, and all on a key with a conditional quorum, need a majority.
/// If no owner is reachable, a key that is not found may still exist, so they fail.
pub(crate) fn send_conditional(calls: Vec<Conditional>, node: &Host, finish: Finish) -> Step {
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
fn require_seen(request: &mut Request, answer: Answer, node: &Host) -> Option<Answer> {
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
pub(crate) fn no_owner(partition: PartitionId, node: &Host) -> Answer {
    let silent = node.view().replicas(partition).serving.clone();
    Answer::Failed(Failure::NoQuorum { needed: 1, answered: Vec::new(), silent, may_take_effect: false })
}

/// Returns the reads that must precede a conditional request: one for each key, or none.
fn build_pre_reads(request: &mut Request, keys: &[Vec<u8>], reads: Option<Quorum>, node: &Host) -> Vec<Request> {
    let partition = request.partition;
    let locality = request.quorum.locality;
    let chosen_owners = reads.and_then(|reads| reads.nodes.max(reads.owners));
    if use_term(request, keys, node) {
        // The coordinator has caught up with every owner that votes.
        request.quorum.owners = request.quorum.owners.max(chosen_owners);
        return Vec::new();
    }
    // A blind write is right whatever the key holds.
    let is_blind = matches!(&request.operation, Operation::Write(write) if effects::is_blind(write));
    if is_blind || (reads.is_none() && node.sees_owner(partition)) {
        return Vec::new();
    }
    let quorum = Quorum { locality, ..reads.unwrap_or_default() };
    let pre_read = |key: &Vec<u8>| Request {
        timeout_ms: request.timeout_ms,
        quorum,
        session: reads.is_some().then(Box::default),
        ..Request::new(partition, key.as_slice(), Operation::Read(Read::Summary))
    };
    let distinct_keys: BTreeSet<_> = keys.iter().collect();
    distinct_keys.into_iter().map(pre_read).collect()
}
