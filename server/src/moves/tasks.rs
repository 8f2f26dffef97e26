//! The tasks that take part in moves of keys between slots, and that begin those which no command waits for.

mod default_slot;
mod retractions;
mod strays;
mod two_phase;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use replica::Namespace;
use tokio::time::{Instant, sleep, timeout};

use crate::access::User;
use crate::base::resp::Reply;
use crate::base::tasks::{Task, every};
use crate::cluster::slots::protocol::{self, Duty, Proposal, State};
use crate::cluster::slots::rules::Change;
use crate::cluster::slots::transit::roster;
use crate::cluster::slots::{Footprint, move_times};
use crate::moves::change::{gather, hand_over, report_on_slots};
use crate::moves::search::{Searcher, for_each};
use crate::moves::transfer::Mover;
use crate::pipeline::Host;

/// How often progress is announced, and a move that waits is looked at again.
const PERIOD: Duration = Duration::from_millis(500);
/// The time that a driver gets to withdraw its own proposal. If another node does, the driver may still commit it.
const DRIVER_GRACE: Duration = Duration::from_secs(1);
/// The pause after keys could not be gathered in the background.
const GATHER_RETRY_TIME: Duration = Duration::from_secs(60);

fn next_duty(node: &Host) -> Option<Duty> {
    if node.is_yet_to_join() {
        return None;
    }
    let roster = roster(&node.view());
    node.slots.known().state.next_duty(&roster)
}

pub(crate) async fn run(task: Task, node: &Arc<Host>) {
    tokio::join!(
        take_part(&task, node),
        withdraw_overdue(node),
        catch_up(node),
        fetch_wanted(node),
        gather_needs(node),
        default_slot::run(node),
        strays::run(node),
        retractions::run(node),
        two_phase::run(node)
    );
}

async fn take_part(task: &Task, node: &Arc<Host>) {
    let mut changes = node.transit.changes.subscribe();
    loop {
        changes.mark_unchanged();
        let Some(duty) = next_duty(node) else {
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
        let error = tokio::select! {
            biased;
            () = is_superseded => None,
            result = perform(&duty, node) => result.err(),
        };
        let has_failed = error.is_some();
        task.finish_round(error);
        if has_failed {
            sleep(PERIOD / 25).await;
        }
    }
}

/// Stores a value in the metadata, if a condition still holds under its lock.
fn decide_if(holds: impl FnOnce(&State) -> bool, name: &[u8], value: &[u8], node: &Arc<Host>) -> Result<(), String> {
    let mut outcome = Ok(());
    node.with_cluster(|cluster, _, out| {
        if holds(&State::of(cluster.decisions())) {
            outcome = cluster.decide(name, Some(value), out);
        }
    });
    outcome.map_err(|why| why.to_string())
}

async fn perform(duty: &Duty, node: &Arc<Host>) -> Result<(), String> {
    let is_due = |state: &State| state.next_duty(&roster(&node.view())).as_ref() == Some(duty);
    match duty {
        Duty::ReportRules => report_on_slots(node, |report| report.failure = None),
        Duty::Drain(ballot) => {
            // Writes that cannot be handed over now come home later.
            let _ = hand_over(node.drain_commands().await, node).await;
            report_on_slots(node, |report| report.drained = Some(*ballot))
        }
        Duty::Commit(committed, history) => {
            // The time comes first, because values get their labels by it.
            if node.view().members.nodes.len() > 1 {
                let change = Change { from: node.slots.known().rules().clone(), to: committed.rules.clone() };
                let times = node.slots.known().move_times.clone().with_commit(change, now_ms(node));
                // If the metadata is full, every moved value gets a label.
                let _ = decide_if(is_due, move_times::NAME, &times, node);
            }
            decide_if(is_due, protocol::RULES, &protocol::encode(&(committed, history)), node)
        }
        Duty::Withdraw(proposal) => withdraw(proposal, node),
        Duty::Search(search) => {
            let outcome = search_all(node).await;
            report_on_slots(node, |report| report.failure = outcome.clone().err())?;
            if outcome.is_err() {
                sleep(PERIOD / 2).await;
                return outcome;
            }
            let times = node.slots.known().move_times.clone().with_search(now_ms(node));
            // It takes no more room than before.
            let _ = decide_if(is_due, move_times::NAME, &times, node);
            decide_if(is_due, protocol::SEARCH, &protocol::encode(search), node)
        }
    }
}

fn now_ms(node: &Host) -> u64 {
    node.clock.now().as_millis() as u64
}

/// Brings all keys home, and announces the progress meanwhile.
async fn search_all(node: &Arc<Host>) -> Result<(), String> {
    let searcher = Searcher::new(node);
    let mut searching = pin!(searcher.search_all());
    let mut ticks = every(PERIOD);
    ticks.reset();
    loop {
        tokio::select! {
            outcome = &mut searching => return outcome,
            _ = ticks.tick() => report_on_slots(node, |report| report.failure = None)?,
        }
    }
}

fn withdraw(proposal: &Proposal, node: &Arc<Host>) -> Result<(), String> {
    let mut withdrawn = proposal.clone();
    withdrawn.is_withdrawn = true;
    decide_if(|state| state.open_proposal() == Some(proposal), protocol::PROPOSAL, &protocol::encode(&withdrawn), node)
}

/// Withdraws each proposal that has held commands for as long as it may.
async fn withdraw_overdue(node: &Arc<Host>) {
    let mut changes = node.transit.changes.subscribe();
    let open = || node.slots.known().state.open_proposal().cloned();
    loop {
        let Some(proposal) = open() else {
            // The sender lives as long as the node.
            let _ = changes.changed().await;
            continue;
        };
        let grace = if proposal.ballot.driver == node.id { Duration::ZERO } else { DRIVER_GRACE };
        let has_ended = async { while changes.changed().await.is_ok() && open().as_ref() == Some(&proposal) {} };
        if timeout(Duration::from_millis(proposal.hold_ms.into()) + grace, has_ended).await.is_err() {
            // It takes no more room than the proposal.
            let _ = withdraw(&proposal, node);
        }
    }
}

/// Catches up with the partitions that have received keys in this node's absence.
async fn catch_up(node: &Host) {
    let mut changes = node.transit.changes.subscribe();
    loop {
        let behind = Vec::from_iter(node.slots.known().behind.clone());
        if behind.is_empty() {
            // The sender lives as long as the node.
            let _ = changes.changed().await;
            continue;
        }
        let mover = Mover::new(node, node);
        match for_each(behind, &async |partition| mover.catch_up(partition).await).await {
            Ok(()) => node.refresh_slots(),
            Err(_) => sleep(PERIOD / 5).await,
        }
    }
}

/// Fetches the keys that scripts have met without declaring them.
async fn fetch_wanted(node: &Host) {
    loop {
        let names = node.transit.arrivals.next_wanted().await;
        // After a failure the script asks again.
        let _ = node.pass(&Footprint::Keys(names), None).await;
    }
}

/// Gathers the keys that commands could not wait for, and those that they needed while any keys could be used together.
async fn gather_needs(node: &Arc<Host>) {
    let mut changes = node.transit.changes.subscribe();
    let mut retry_at = Instant::now();
    while changes.changed().await.is_ok() {
        for (name, wanted) in node.cross_slot.take_wanted() {
            let Some(user) = node.acl.user(&name) else { continue };
            // The next command gets the error.
            let _ = gather(&wanted, &user, Namespace::default(), node).await;
        }
        let (need, roster) = (node.cross_slot.recorded_need(), roster(&node.view()));
        let is_first_of_all = roster.has_majority() && roster.alive.first() == Some(&node.id);
        let is_due = is_first_of_all && roster.members.len() > 1 && Instant::now() >= retry_at;
        // The record must last until the keys spread.
        let is_kept = node.slots.are_one();
        let has_keys_to_gather = !is_kept && !need.is_empty();
        if is_due && has_keys_to_gather && node.objection_to(&need).is_none() {
            match gather(&need, &User::internal(), Namespace::default(), node).await {
                Ok(()) => node.forget_need(),
                Err(why) => {
                    retry_at = Instant::now() + GATHER_RETRY_TIME;
                    let why = if let Reply::Error(why) = why { why } else { String::new() };
                    tracing::warn!("commands that worked on the single node now fail, or are not atomic: {why}");
                }
            }
        }
    }
}
