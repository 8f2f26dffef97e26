//! Reads the operands of an operation on sets or sorted sets.
//!
//! An intersection has only members of its smallest operand, and a difference only those of its first. That operand is the *pivot*. Of much larger
//! ones, only the pivot's members are read.

use std::sync::Arc;

use replica::{Answer, CellId, CellKind, Found, Operation, PartitionId, Read, Request};

use crate::pipeline::Host;
use crate::pipeline::requests::joined::join_step;
use crate::pipeline::requests::{request, try_ask};
use crate::pipeline::session::Session;
use crate::pipeline::step::Step;
use crate::types::sets::SetOp;

/// Looking a member up costs as much as reading this many in a row.
pub(super) const LOOKUP_COST: u64 = 4;
/// The lookups are repeated while the pivot gains members. After this many rounds, all operands are read whole.
const MAX_LOOKUP_ROUNDS: usize = 3;

type Then = Box<dyn FnOnce(Vec<Found>, &Arc<Host>) -> Step>;

struct Operands {
    /// A request for each key.
    requests: Vec<Request>,
    /// Whether the command runs in a call, where the keys of a partition do not change between rounds.
    is_in_call: bool,
    then: Then,
}

/// Reads keys, and continues with all their members that can affect the result. The keys of a partition are read in one state. `destination` is
/// the key that gets the result, if any does.
pub(crate) fn read(
    keys: &[&[u8]],
    op: SetOp,
    destination: Option<&[u8]>,
    session: &Session,
    node: &Host,
    then: impl FnOnce(Vec<Found>, &Arc<Host>) -> Step + 'static,
) -> Step {
    let requests: Vec<_> = keys.iter().map(|key| request(session, node, key, Operation::Read(Read::Summary))).collect();
    let has_owners = requests.iter().all(|request| node.sees_owner(request.partition));
    let operands = Operands { requests, is_in_call: session.is_in_call, then: Box::new(then) };
    // A single node lets a connection's later writes pass between the rounds of a read.
    let is_unordered = node.is_standalone() && !session.is_in_call && destination.is_none();
    let may_be_passed = is_unordered || session.reads_in_one_round;
    // The dispatcher joins the requests of the first round.
    if op == SetOp::Union || keys.len() < 2 || !has_owners || may_be_passed {
        return ask_found(operands.reads(|_| Read::All), operands.then);
    }
    let destination = destination.map(|key| node.slots.partition_in(session.database, key));
    ask_found(operands.requests.clone(), move |summaries, node| operands.read_pivot(&summaries, op, destination, node))
}

fn ask_found(requests: Vec<Request>, then: impl FnOnce(Vec<Found>, &Arc<Host>) -> Step + 'static) -> Step {
    let found_in = |answer| if let Answer::Found(found) = answer { Some(found) } else { None };
    try_ask(requests, move |answers, node| then(answers.into_iter().filter_map(found_in).collect(), node))
}

fn size_of(found: &Found) -> u64 {
    found.kind.map_or(0, |kind| found.counts.of(kind))
}

/// Iterates over the members in name order.
pub(super) fn members_of(found: &Found) -> impl Iterator<Item = &[u8]> {
    found.of(found.kind.unwrap_or(CellKind::Member)).map(|(name, _)| name)
}

impl Operands {
    fn reads(&self, read_of: impl Fn(usize) -> Read) -> Vec<Request> {
        let to_read =
            |(at, request): (usize, &Request)| Request { operation: Operation::Read(read_of(at)), ..request.clone() };
        self.requests.iter().enumerate().map(to_read).collect()
    }

    fn ask(
        self,
        reads: Vec<Request>,
        node: &Host,
        then: impl FnOnce(Self, Vec<Found>, &Arc<Host>) -> Step + 'static,
    ) -> Step {
        let is_in_call = self.is_in_call;
        let step = ask_found(reads, move |found, node| then(self, found, node));
        if is_in_call { step } else { join_step(step, node) }
    }

    fn read_all(self, node: &Host) -> Step {
        let reads = self.reads(|_| Read::All);
        self.ask(reads, node, |this, found, node| (this.then)(found, node))
    }

    fn read_pivot(self, summaries: &[Found], op: SetOp, destination: Option<PartitionId>, node: &Host) -> Step {
        let sizes: Vec<u64> = summaries.iter().map(size_of).collect();
        let smallest = (0..sizes.len()).min_by_key(|at| sizes[*at]);
        let pivot = smallest.filter(|_| op == SetOp::Intersection).unwrap_or(0);
        let partition = self.requests[pivot].partition;
        let mut looked_up_kinds = Vec::new();
        for ((summary, size), request) in summaries.iter().zip(&sizes).zip(&self.requests) {
            // The destination's coordinator would ask for other lookups each time that a client has changed the pivot.
            let may_starve = destination == Some(partition) && request.partition != partition && !node.is_standalone();
            looked_up_kinds.push(summary.kind.filter(|_| *size > LOOKUP_COST * sizes[pivot] && !may_starve));
        }
        if looked_up_kinds.iter().all(Option::is_none) {
            return self.read_all(node);
        }
        let read = Request { operation: Operation::Read(Read::All), ..self.requests[pivot].clone() };
        self.ask(vec![read], node, move |this, mut found, node| {
            Lookups { pivot, of_pivot: found.pop().unwrap_or_default(), kinds: looked_up_kinds, round: 1 }
                .send(this, node)
        })
    }
}

struct Lookups {
    pivot: usize,
    of_pivot: Found,
    /// For each operand in which members are looked up, its type.
    kinds: Vec<Option<CellKind>>,
    round: usize,
}

impl Lookups {
    fn send(self, operands: Operands, node: &Host) -> Step {
        let partition = operands.requests[self.pivot].partition;
        let shares_partition = operands.requests.iter().filter(|request| request.partition == partition).count() > 1;
        let rereads_pivot = shares_partition && !operands.is_in_call;
        let mut reads = operands.reads(|at| match self.kinds[at] {
            Some(kind) => {
                Read::Cells(members_of(&self.of_pivot).map(|name| CellId { kind, name: name.to_vec() }).collect())
            }
            None => Read::All,
        });
        if !rereads_pivot {
            reads.remove(self.pivot);
        }
        operands.ask(reads, node, move |operands, mut found, node| {
            let mut has_gained = false;
            if rereads_pivot {
                let known: Vec<_> = members_of(&self.of_pivot).collect();
                has_gained = members_of(&found[self.pivot]).any(|member| known.binary_search(&member).is_err());
            } else {
                found.insert(self.pivot, self.of_pivot);
            }
            let has_new_type = found
                .iter()
                .zip(&self.kinds)
                .any(|(found, kind)| found.kind.zip(*kind).is_some_and(|(new, old)| new != old));
            if has_new_type || (has_gained && self.round == MAX_LOOKUP_ROUNDS) {
                operands.read_all(node)
            } else if has_gained {
                Self { of_pivot: found.swap_remove(self.pivot), round: self.round + 1, ..self }.send(operands, node)
            } else {
                (operands.then)(found, node)
            }
        })
    }
}
