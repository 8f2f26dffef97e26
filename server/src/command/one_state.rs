//! Executes the requests of a command with several keys in one partition as a single call. Its reads then see one state,
//! and its writes are one write on every replica.

use replica::{
    Answer, ByteString, Capabilities, Exposure, Failure, Found, Keys, Observed, Operation, Part, PartitionId, Quorum,
    QuorumKind, Read, Request, Write, Written,
};

use crate::command::requests::no_owner;
use crate::node::Node;
use crate::request::call::{self, Call, CrossSlot};
use crate::request::flow::Step;

/// The answers inside the reply of a [`Call::Requests`]. A [`Found`] is encoded without its procedure's reply.
type Answers = Vec<(Answer, ByteString)>;

/// Returns the step with its requests [joined](join).
pub(super) fn join_step(step: Step, node: &Node) -> Step {
    let Step::Ask(requests, finish) = step else { return step };
    match join(requests, node) {
        (requests, None) => Step::Ask(requests, finish),
        (call, joined) => Step::Ask(call, Box::new(move |answers, node| finish(split(answers, joined, node), node))),
    }
}

/// The requests that a call stands for.
#[derive(Clone, Copy)]
pub(super) struct Joined {
    partition: PartitionId,
    count: usize,
}

/// Replaces several requests with one call, if they are all reads or all writes of one partition. Pass their answers to
/// [`split`].
pub(super) fn join(requests: Vec<Request>, node: &Node) -> (Vec<Request>, Option<Joined>) {
    let Some(first) = requests.first().filter(|_| requests.len() > 1) else { return (requests, None) };
    let partition = first.partition;
    // Without an owner there is no one state, and a stand-in decides key by key whether it can answer.
    let is_read = |request: &Request| matches!(request.operation, Operation::Read(_));
    let are_reads = || requests.iter().all(is_read) && node.sees_owner(partition);
    let are_writes = requests.iter().all(|it| matches!(&it.operation, Operation::Write(write) if !write.clears()));
    if requests.iter().any(|it| it.partition != partition || it.session.is_some() || CrossSlot::matches(&it.operation))
        || !(are_writes || are_reads())
        || !node.peers.all_have(Capabilities::CAUSAL_ORDER)
    {
        return (requests, None);
    }
    let joined = Joined { partition, count: requests.len() };
    let majority = node.view().replicas(partition).majority();
    let quorum = requests.iter().fold(first.quorum, |quorum, request| stronger(quorum, request.quorum, majority));
    let shows_events = requests.iter().any(|request| request.tells == Exposure::Events);
    let tells = if shows_events { Exposure::Events } else { Exposure::Values };
    let timeout_ms = first.timeout_ms;
    let (keys, operations) = requests.into_iter().map(|request| (ByteString(request.key), request.operation)).unzip();
    let call = Call::Requests(keys, operations).encode();
    let operation = if are_writes { Operation::Write(Write::Call(call)) } else { Operation::Read(Read::Call(call)) };
    // A call without a key is compared with the other replicas by its partition's clock.
    (vec![Request { quorum, timeout_ms, tells, ..Request::new(partition, "", operation) }], Some(joined))
}

/// Returns a quorum that satisfies both, in the locality of the first. They differ if the keys are in different buckets.
fn stronger(one: Quorum, other: Quorum, majority: u8) -> Quorum {
    let nodes = one.nodes.unwrap_or(majority).max(other.nodes.unwrap_or(majority));
    Quorum {
        nodes: if one.nodes == other.nodes { one.nodes } else { Some(nodes) },
        owners: one.owners.max(other.owners),
        on_disk: one.on_disk.max(other.on_disk),
        kind: if one.kind == other.kind { one.kind } else { QuorumKind::Strict },
        write_back: one.write_back || other.write_back,
        locality: one.locality,
    }
}

/// Returns the answers to the requests that were joined, each with the receipt of the call.
pub(super) fn split(mut answers: Vec<Answer>, joined: Option<Joined>, node: &Node) -> Vec<Answer> {
    let Some(Joined { partition, count }) = joined else { return answers };
    let (said, receipt, own) = match answers.pop() {
        Some(Answer::Found(found)) => (found.said, found.receipt, Observed::default()),
        Some(Answer::Written(written)) => (written.said, written.receipt, written.own),
        other => return vec![other.unwrap_or(Answer::Failed(Failure::NotUnderstood)); count],
    };
    let is_blind = receipt.nodes(Part::Owner).next().is_none();
    let restore = |(answer, said)| match answer {
        Answer::Found(found) => Answer::Found(Found { said, receipt: receipt.clone(), ..found }),
        // An inner call does not know its own events.
        Answer::Written(written) if !written.said.0.is_empty() => {
            Answer::Written(Written { own: own.clone(), receipt: receipt.clone(), ..written })
        }
        // A stand-in cannot know that there was nothing to change.
        Answer::Written(written) if is_blind && written.own.context.is_empty() => no_owner(partition, node),
        Answer::Written(written) => Answer::Written(Written { receipt: receipt.clone(), ..written }),
        failed => failed,
    };
    match postcard::from_bytes::<Answers>(&said.0) {
        Ok(answers) if answers.len() == count => answers.into_iter().map(restore).collect(),
        _ => vec![Answer::Failed(Failure::NotUnderstood); count],
    }
}

/// Executes joined requests on the coordinator, and returns the encoded answers.
pub(super) fn execute(
    (names, operations): (Vec<ByteString>, Vec<Operation>),
    keys: &mut Keys<'_, '_>,
    mut answer: impl FnMut(&Request, &mut Keys<'_, '_>) -> Result<Answer, Failure>,
) -> Result<Vec<u8>, Failure> {
    let mut answers = Answers::with_capacity(names.len());
    for (name, operation) in names.into_iter().zip(operations) {
        // Joined calls do not nest, so that decoding cannot recurse without bound.
        if call::joined_keys(&operation).is_some() {
            return Err(Failure::NotUnderstood);
        }
        let mut answer = answer(&Request::new(keys.partition(), name.0, operation), keys)?;
        let said = if let Answer::Found(found) = &mut answer {
            std::mem::take(&mut found.said)
        } else {
            ByteString::default()
        };
        answers.push((answer, said));
    }
    Ok(postcard::to_allocvec(&answers).unwrap_or_default())
}
