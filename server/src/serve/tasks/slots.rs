//! The tasks that take part in moves of keys between slots, and that gather what the first node needed while it was alone.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use replica::{Namespace, NodeId};
use tokio::time::{Instant, sleep, timeout};

use super::{Task, every};
use crate::acl::User;
use crate::command::slot_moves::{copy, gather};
use crate::keyspace::slots::protocol::{self, Ballot, Duty, Outcome, Progress, Proposal, Stage, Vote};
use crate::node::Node;
use crate::node::slot_moves::roster;
use crate::resp::Reply;

/// How often progress is announced, and a move that waits is looked at again.
const PERIOD: Duration = Duration::from_millis(500);
/// The time that the commands in flight get to end, and that the other nodes get to reach the copy.
const DRAIN_TIME: Duration = Duration::from_secs(30);
/// The pause after keys could not be gathered in the background.
const GATHER_RETRY_TIME: Duration = Duration::from_secs(60);

fn next_duty(node: &Node) -> Option<Duty> {
    node.slots.known().state.next_duty(&roster(&node.view()))
}

pub(super) async fn run(task: Task) {
    tokio::join!(take_part(&task), gather_needs(&task.node));
}

async fn take_part(task: &Task) {
    let node = &task.node;
    let mut changes = node.slot_moves.changes.subscribe();
    // The last sweep that lacked some nodes, and the nodes that it had.
    let mut partial_sweep: Option<(Ballot, BTreeSet<NodeId>)> = None;
    // The last move of this node for which it has waited for the others, and since when.
    let mut waiting: Option<(Ballot, Instant)> = None;
    loop {
        changes.mark_unchanged();
        let alive = roster(&node.view()).alive;
        let is_done = |duty: &Duty| matches!(duty, Duty::Sweep(it) if partial_sweep == Some((*it, alive.clone())));
        let Some(duty) = next_duty(node).filter(|duty| !is_done(duty)).or_else(|| overdue(&mut waiting, node)) else {
            if !node.slots.is_moving() {
                // The sender lives as long as the node.
                let _ = changes.changed().await;
            } else if timeout(PERIOD, changes.changed()).await.is_err() {
                node.refresh_slots();
            }
            continue;
        };
        task.start_round();
        let is_superseded =
            async { while changes.changed().await.is_ok() && next_duty(node).as_ref() == Some(&duty) {} };
        let result = tokio::select! {
            biased;
            result = perform(&duty, node) => result,
            () = is_superseded => Err(None),
        };
        if let (Duty::Sweep(ballot), Ok(())) = (&duty, &result) {
            partial_sweep = Some((*ballot, alive));
        }
        let error = result.err().flatten();
        let has_failed = error.is_some();
        task.finish_round(error);
        if has_failed {
            sleep(PERIOD).await;
        }
    }
}

/// Returns the abort of this node's move, if a reachable node has not let it get to the copy in time.
fn overdue(waiting: &mut Option<(Ballot, Instant)>, node: &Node) -> Option<Duty> {
    let known = node.slots.known();
    let own =
        known.state.votes.get(&node.id).filter(|own| own.ballot.driver == node.id && own.stage < Stage::Prepared)?;
    let since = waiting.filter(|(ballot, _)| *ballot == own.ballot).map_or_else(Instant::now, |(_, since)| since);
    *waiting = Some((own.ballot, since));
    (since.elapsed() > 2 * DRAIN_TIME).then(|| Duty::Vote(abort(own.ballot, "a node has not voted".to_owned())))
}

fn abort(ballot: Ballot, why: String) -> Vote {
    tracing::warn!("a move of keys between slots is aborted, and they stay where they were: {why}");
    Vote { failure: Some(why), ..Vote::new(ballot, Stage::Ended) }
}

/// Fails with the reason, or with none if the duty has become obsolete.
async fn perform(duty: &Duty, node: &Arc<Node>) -> Result<(), Option<String>> {
    let decide = |name, value: Vec<u8>| {
        let mut outcome = Ok(());
        node.with_cluster(|cluster, _, out| outcome = cluster.decide(name, Some(&value), out));
        outcome.map_err(|why| Some(why.to_string()))
    };
    let vote = match duty {
        Duty::Commit(committed) => return decide(protocol::RULES, protocol::encode(committed)),
        Duty::Sweep(ballot) => {
            let has_all = sweep(*ballot, node).await?;
            return if has_all { decide(protocol::SWEPT, protocol::encode(ballot)) } else { Ok(()) };
        }
        Duty::Vote(vote) => with_progress(vote, node),
        Duty::AbortFor(ballot, other) => {
            abort(*ballot, format!("{} is unreachable, or has just joined or left", node.view().name(*other)))
        }
        Duty::Reach(proposal, stage) => match reach(proposal, *stage, node).await {
            Ok(progress) => Vote { progress, ..Vote::new(proposal.ballot, *stage) },
            Err(why) => abort(proposal.ballot, why),
        },
    };
    node.vote(&vote).map_err(|why| Some(why.to_string()))
}

/// Keeps this node's progress in its next vote, and logs the end of a committed move.
fn with_progress(vote: &Vote, node: &Node) -> Vote {
    let state = &node.slots.known().state;
    let progress_of = |voter| state.votes.get(voter).filter(|it| it.ballot == vote.ballot).map(|it| it.progress);
    if let Some(proposal) = state.proposal(vote.ballot).filter(|it| state.outcome(it) == Outcome::Committed) {
        let Progress { keys, bytes, .. } = progress_of(&vote.ballot.driver).unwrap_or_default();
        tracing::info!(keys, bytes, "keys have moved between slots: {}", proposal.description);
    }
    Vote { progress: progress_of(&node.id).unwrap_or_default(), ..vote.clone() }
}

/// Does the work of a stage.
async fn reach(proposal: &Proposal, stage: Stage, node: &Arc<Node>) -> Result<Progress, String> {
    let is_driver = proposal.ballot.driver == node.id;
    let progress =
        if stage == Stage::Prepared && is_driver { drive(proposal, node).await? } else { Progress::default() };
    let drained = timeout(DRAIN_TIME, node.drain_commands()).await;
    let clocks =
        drained.map_err(|_| format!("the commands in flight at {} have not ended", node.view().name(node.id)))?;
    if stage == Stage::Closed {
        copy::hand_over(clocks, node).await?;
    }
    Ok(progress)
}

/// Copies the keys, and announces the progress meanwhile.
async fn drive(proposal: &Proposal, node: &Arc<Node>) -> Result<Progress, String> {
    let ballot = proposal.ballot;
    // The writes of a copy before the restart may still be under way.
    let own = node.slot_moves.with_own(|own| own.clone()).filter(|(own, _)| *own == ballot);
    let (_, mut watched) = own.ok_or_else(|| format!("{} has restarted", node.view().name(node.id)))?;
    let progress = Mutex::new(Progress::default());
    let so_far = || progress.lock().map(|progress| *progress).unwrap_or_default();
    let mut copying = pin!(copy::copy(proposal, &progress, node));
    let mut ticks = every(PERIOD);
    ticks.reset();
    loop {
        tokio::select! {
            copied = &mut copying => break copied?,
            _ = ticks.tick() => {
                let vote = Vote { progress: so_far(), ..Vote::new(ballot, Stage::Closed) };
                node.vote(&vote).map_err(|why| why.to_string())?;
            }
        }
    }
    copy::renew_digests(&proposal.change, &mut watched, node).await?;
    node.slot_moves.with_own(|own| *own = Some((ballot, watched)));
    Ok(so_far())
}

/// Removes what the last moves have left behind. Returns whether all members took part.
async fn sweep(ballot: Ballot, node: &Node) -> Result<bool, String> {
    let roster = roster(&node.view());
    let mut partitions = BTreeSet::new();
    {
        let state = &node.slots.known().state;
        for proposal @ Proposal { change, .. } in &state.proposals {
            let is_committed = state.outcome(proposal) == Outcome::Committed;
            partitions.extend(if is_committed { change.sources() } else { change.targets() });
        }
    }
    let has_all = roster.alive == roster.members;
    copy::sweep(ballot, partitions, has_all, node).await.map(|()| has_all)
}

/// Gathers the keys that commands could not wait for, and those that the first node needed before others joined.
async fn gather_needs(node: &Arc<Node>) {
    let mut changes = node.slot_moves.changes.subscribe();
    let mut retry_at = Instant::now();
    while changes.changed().await.is_ok() {
        for (name, wanted) in node.cross_slot.take_wanted() {
            let Some(user) = node.acl.user(&name) else { continue };
            // The next command gets the error.
            let _ = gather(&wanted, &user, Namespace::default(), &mut Vec::new(), node).await;
        }
        let (need, roster) = (node.cross_slot.recorded_need(), roster(&node.view()));
        let is_first_of_all = roster.alive == roster.members && roster.members.first() == Some(&node.id);
        let is_due = is_first_of_all && roster.members.len() > 1 && Instant::now() >= retry_at;
        if is_due && !need.is_empty() && node.objection_to(&need).is_none() {
            match gather(&need, &User::internal(), Namespace::default(), &mut Vec::new(), node).await {
                Ok(()) => node.forget_need(),
                Err(why) => {
                    retry_at = Instant::now() + GATHER_RETRY_TIME;
                    let why = if let Reply::Error(why) = why { why } else { String::new() };
                    tracing::warn!("commands that worked on the single node now fail: {why}");
                }
            }
        }
    }
}
