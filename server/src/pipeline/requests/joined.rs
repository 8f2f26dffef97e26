//! Executes the requests of a command with several keys in one partition as a single call. Its reads then see one state,
//! and its writes are one write on every replica.

use std::collections::BTreeMap;

use replica::{
    Answer, ByteString, Exposure, Failure, Found, Keys, Observed, Operation, PARTITIONS, Part, PartitionId, Quorum,
    QuorumKind, Read, Request, Write, Written,
};

use crate::pipeline::Host;
use crate::pipeline::group::call::{self, Call, CrossSlot};
use crate::pipeline::requests::no_owner;
use crate::pipeline::step::Step;

/// The answers inside the reply of a [`Call::Requests`]. A [`Found`] is encoded without its procedure's reply.
type Answers = Vec<(Answer, ByteString)>;

/// Returns the step with its requests [joined](join).
pub(crate) fn join_step(step: Step, node: &Host) -> Step {
    match step {
        Step::Ask(requests, finish) if requests.len() > 1 => {
            let (requests, joined) = join(requests, node);
            Step::Ask(requests, Box::new(move |answers, node| finish(split(answers, joined, node), node)))
        }
        other => other,
    }
}

/// The requests that each of the sent ones stands for.
#[derive(Default)]
pub(crate) struct Joined(Vec<Sent>);

enum Sent {
    /// The request with this index.
    Alone(usize),
    Call(PartitionId, Vec<usize>),
}

/// Replaces the requests of each partition with one call. Pass the answers to [`split`].
pub(crate) fn join(requests: Vec<Request>, node: &Host) -> (Vec<Request>, Joined) {
    join_with(requests, false, node)
}

/// As [`join`], for reads that only a coordinator may answer. A write that follows them goes to a node that has just responded.
pub(crate) fn join_at_coordinators(reads: Vec<Request>, node: &Host) -> (Vec<Request>, Joined) {
    join_with(reads, true, node)
}

fn join_with(requests: Vec<Request>, at_coordinators: bool, node: &Host) -> (Vec<Request>, Joined) {
    let mut is_used = [false; PARTITIONS as usize];
    let is_repeated =
        |request: &Request| std::mem::replace(&mut is_used[usize::from(request.partition.number())], true);
    if !at_coordinators && !requests.iter().any(is_repeated) {
        let joined = Joined((0..requests.len()).map(Sent::Alone).collect());
        return (requests, joined);
    }
    let mut groups: Vec<(Vec<usize>, Vec<Request>)> = Vec::new();
    let mut group_of = foldhash::HashMap::default();
    for (index, request) in requests.into_iter().enumerate() {
        let group = *group_of.entry(request.partition).or_insert(groups.len());
        if group == groups.len() {
            groups.push((Vec::with_capacity(1), Vec::with_capacity(1)));
        }
        groups[group].0.push(index);
        groups[group].1.push(request);
    }
    let (mut sent, mut joined) = (Vec::with_capacity(groups.len()), Joined::default());
    for (indexes, requests) in groups {
        if (requests.len() > 1 || at_coordinators) && can_join(&requests, node) {
            joined.0.push(Sent::Call(requests[0].partition, indexes));
            sent.push(one_call(requests, at_coordinators, node));
        } else {
            joined.0.extend(indexes.into_iter().map(Sent::Alone));
            sent.extend(requests);
        }
    }
    (sent, joined)
}

fn can_join(requests: &[Request], node: &Host) -> bool {
    let fits = |request: &Request| match &request.operation {
        // Without an owner there is no one state, and a stand-in decides key by key whether it can answer.
        Operation::Read(_) => node.sees_owner(request.partition),
        Operation::Write(write) => !write.clears() && !CrossSlot::matches(&request.operation),
        _ => false,
    };
    requests.iter().all(|it| fits(it) && it.session.is_none() && call::joined_keys(&it.operation).is_none())
}

fn one_call(requests: Vec<Request>, at_coordinator: bool, node: &Host) -> Request {
    let Request { partition, timeout_ms, quorum, .. } = requests[0];
    let majority = node.view().replicas(partition).majority();
    let quorum = requests.iter().fold(quorum, |quorum, request| stronger(quorum, request.quorum, majority));
    let shows_events = requests.iter().any(|request| request.tells == Exposure::Events);
    let tells = if shows_events { Exposure::Events } else { Exposure::Values };
    let writes = at_coordinator || requests.iter().any(|it| matches!(it.operation, Operation::Write(_)));
    let author = requests.iter().find_map(|request| request.author);
    let agreement = requests.iter().find_map(call::Agreement::of_request);
    let (keys, operations) = requests.into_iter().map(|request| (ByteString(request.key), request.operation)).unzip();
    let call = Call::Requests(keys, operations).encode();
    let operation = if writes { Operation::Write(Write::Call(call)) } else { Operation::Read(Read::Call(call)) };
    // A call without a key is compared with the other replicas by its partition's clock.
    let mut request = Request { quorum, timeout_ms, tells, author, ..Request::new(partition, "", operation) };
    if let Some(agreement) = agreement {
        agreement.require(&mut request);
    }
    request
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
pub(crate) fn split(answers: Vec<Answer>, joined: Joined, node: &Host) -> Vec<Answer> {
    if joined.0.iter().enumerate().all(|(at, sent)| matches!(sent, Sent::Alone(index) if *index == at)) {
        return answers;
    }
    let mut by_index = BTreeMap::new();
    for (sent, answer) in joined.0.into_iter().zip(answers) {
        match sent {
            Sent::Alone(index) => _ = by_index.insert(index, answer),
            Sent::Call(partition, indexes) => {
                by_index.extend(indexes.iter().copied().zip(split_call(answer, partition, indexes.len(), node)))
            }
        }
    }
    by_index.into_values().collect()
}

fn split_call(answer: Answer, partition: PartitionId, count: usize, node: &Host) -> Vec<Answer> {
    let (said, receipt, own) = match answer {
        Answer::Found(found) => (found.said, found.receipt, Observed::default()),
        Answer::Written(written) => (written.said, written.receipt, written.own),
        other => return vec![other; count],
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
pub(crate) fn execute(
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
    Ok(postcard::to_vec(&answers).unwrap_or_default())
}
