//! One node is sick. The clients of the others are served in time, and its old requests do no harm.

use std::collections::BTreeSet;

use replica::sim::{Served, Sickness, Visit};
use replica::{Answer, Operation, Write};
use simulator::shoppers::{Shoppers, Workload};

/// A request that is sent this close to the start of a silence can be lost in it. An idle link takes longest to notice.
const FIRST_MOMENTS_MS: u64 = 550;
/// The longest wait for a read or a retryable write, unless its connection has a conditional command.
const RETRY_MS: u64 = 800;
/// The longest wait for the failure detector and a new coordinator.
const TAKEOVER_MS: u64 = 4_000;

fn check(served: &Served, sickness: Sickness, workload: Workload) -> Result<(), String> {
    served.violation.clone().map_or(Ok(()), Err)?;
    let is_silence =
        matches!(sickness, Sickness::Paused | Sickness::Suspended | Sickness::Deaf | Sickness::Mute | Sickness::CutOff);
    let limit_ms = if workload == Workload::Plain { RETRY_MS } else { TAKEOVER_MS };
    let is_replaced = served.sick_ms.end - served.sick_ms.start + FIRST_MOMENTS_MS > replica::SILENCE_MS;
    let mut numbers = BTreeSet::new();
    for Visit { request, sent_ms, answer, .. } in served.visits.iter().filter(|visit| !visit.is_at_sick_node) {
        let is_call = matches!(request.operation, Operation::Write(Write::Call(_)));
        let is_early = is_silence && sent_ms.abs_diff(served.sick_ms.start) < FIRST_MOMENTS_MS;
        let fault = match answer {
            None => "no answer".to_owned(),
            Some((_, Answer::Failed(_))) if is_call && is_early => continue,
            Some((_, Answer::Failed(why))) => format!("{why:?}"),
            Some((at_ms, _)) if at_ms - sent_ms > limit_ms => format!("an answer after {} ms", at_ms - sent_ms),
            // Without terms, each side of a long silence has its own coordinator.
            Some(_) if is_early && workload != Workload::Terms && is_replaced => continue,
            Some((_, Answer::Written(written))) if is_call && !numbers.insert(&written.said) => {
                "a used number".to_owned()
            }
            Some(_) => continue,
        };
        return Err(format!("{:?} at {sent_ms} got {fault}", request.operation));
    }
    Ok(())
}

/// After a long cut, the sick node's own clients are one side of a netsplit until its links have resumed. A peer may still
/// acknowledge their last writes.
fn check_values(served: &Served, sickness: Sickness, mut shoppers: Shoppers) -> Result<(), String> {
    const RESUME_MS: u64 = 100;
    if matches!(sickness, Sickness::Deaf | Sickness::Mute | Sickness::CutOff) {
        let netsplit_ms = served.sick_ms.start + replica::SILENCE_MS..served.sick_ms.end + RESUME_MS;
        for visit in served.visits.iter().filter(|visit| visit.is_at_sick_node && netsplit_ms.contains(&visit.sent_ms))
        {
            if matches!(visit.request.operation, Operation::Write(_)) {
                shoppers.faults.remove(&visit.request.key);
            }
        }
    }
    shoppers.faults.into_values().next().map_or(Ok(()), Err)
}

fn describe(Visit { request, is_at_sick_node, sent_ms, answer, .. }: &Visit) -> String {
    let result = answer.as_ref().map(|(at_ms, answer)| match answer {
        Answer::Written(written) => format!("{at_ms}: {:?} {:?}", written.own.context.dots().next(), written.receipt),
        Answer::Found(found) => format!("{at_ms}: {} cells {:?}", found.cells.len(), found.receipt),
        other => format!("{at_ms}: {other:?}"),
    });
    let node = if *is_at_sick_node { "sick" } else { "healthy" };
    format!(
        "{sent_ms} {node} key {} {:?} -> {}",
        request.key.escape_ascii(),
        request.operation,
        result.unwrap_or_default()
    )
}

fn assert_served(sicknesses: &[Sickness]) {
    let mut faults = Vec::new();
    for seed in seeds::range(40) {
        for &sickness in sicknesses {
            for workload in Workload::ALL {
                let mut shoppers = Shoppers::new(workload, 0);
                let served = shoppers.run(seed, sickness);
                assert!(served.violation.is_some() || served.visits.len() > 50);
                if let Err(why) = check(&served, sickness, workload).and(check_values(&served, sickness, shoppers)) {
                    served.visits.iter().for_each(|visit| println!("{sickness:?} {workload:?} {}", describe(visit)));
                    faults.push(format!("seed {seed}, {sickness:?} in {:?}, {workload:?}: {why}", served.sick_ms));
                }
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn clients_are_served_while_a_node_is_paused() {
    assert_served(&[Sickness::Paused]);
}

/// Another zone has retried a write and then deleted its key. The first attempt still waits at the paused node.
#[test]
fn only_owner_of_a_zone_drops_the_retried_writes_that_it_finds_after_a_pause() {
    for seed in [1, 26] {
        let mut shoppers = Shoppers::new(Workload::Zones, 0);
        let served = shoppers.run(seed, Sickness::Paused);
        assert_eq!(check_values(&served, Sickness::Paused, shoppers), Ok(()), "seed {seed}");
    }
}

#[test]
fn clients_are_served_while_a_node_is_suspended_with_its_clocks() {
    assert_served(&[Sickness::Suspended]);
}

#[test]
fn clients_are_served_while_a_node_is_cut_off() {
    assert_served(&[Sickness::Deaf, Sickness::Mute, Sickness::CutOff]);
}

#[test]
fn clients_are_served_while_a_disk_is_bad() {
    assert_served(&[Sickness::SlowDisk, Sickness::HangingDisk, Sickness::FullDisk]);
}

#[test]
fn clients_are_served_through_a_planned_restart() {
    assert_served(&[Sickness::Restart]);
}
