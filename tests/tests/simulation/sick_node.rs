//! One node is sick. The clients of the others are served in time, and its old requests do no harm.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use replica::sim::{Clients, Dice, Plan, Served, Sickness, Visit, run_with_sick_node};
use replica::{
    Answer, CellId, Contents, Failure, Keys, Locality, Operation, Part, PartitionId, Procedures, QuorumKind, Read,
    Request, RequestId, Write,
};

/// A request that is sent this close to the start of a silence can be lost in it. An idle link takes longest to notice.
const FIRST_MOMENTS_MS: u64 = 550;
/// The longest wait for a read or a retryable write, unless its connection has a conditional command.
const RETRY_MS: u64 = 800;
/// The longest wait for the failure detector and a new coordinator.
const TAKEOVER_MS: u64 = 4_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Workload {
    Plain,
    Calls,
    Terms,
    Zones,
}

/// Its call takes the next number of a sequence.
impl Procedures for Workload {
    fn call(&self, _: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        let written = keys.write(b"sequence", &Write::Increment(CellId::value(), 1))?;
        Ok(format!("{:?}", written.number).into_bytes())
    }

    fn needs_term(&self, _: &[u8]) -> bool {
        *self == Workload::Terms
    }
}

/// Sets each key, then overwrites or deletes it once, and reads it.
struct Shoppers {
    workload: Workload,
    set_once: Vec<Vec<u8>>,
    /// The keys whose second write is acknowledged, with their values.
    settled: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
    /// The keys that had other values.
    faults: BTreeMap<Vec<u8>, String>,
}

fn values(cell: &replica::CellState) -> impl Iterator<Item = Vec<u8>> {
    crdt::reading::siblings(&cell.live).into_iter().map(|sibling| sibling.value.to_vec())
}

impl Shoppers {
    fn expect(&mut self, key: &[u8], found: &[Vec<u8>]) {
        // Another zone's second write may not have seen the first.
        if self.workload != Workload::Zones && self.settled[key] != found {
            self.faults
                .insert(key.to_vec(), format!("{} has {found:?}, not {:?}", key.escape_ascii(), self.settled[key]));
        }
    }
}

impl Clients for Shoppers {
    fn next(&mut self, id: RequestId, dice: &mut Dice, partition: PartitionId) -> Request {
        let write = |key: Vec<u8>, write| Request::new(partition, key, Operation::Write(write));
        let new_key = id.0.to_string().into_bytes();
        let mut request = match dice.below(10) {
            0..=1 if matches!(self.workload, Workload::Calls | Workload::Terms) => {
                let mut call = write(b"sequence".to_vec(), Write::Call("next".into()));
                call.quorum.kind =
                    if self.workload == Workload::Terms { QuorumKind::Strict } else { QuorumKind::Sloppy };
                call
            }
            0..=4 if let Some(key) = self.set_once.pop() => {
                write(key, if dice.below(2) == 0 { Write::RemoveKey } else { Write::Set(b"new".to_vec()) })
            }
            5..=6 if let Some(key) = self.settled.keys().nth(dice.below(self.settled.len().max(1))) => {
                Request::new(partition, key.clone(), Operation::Read(Read::All))
            }
            7 => write(new_key, Write::RemoveKey),
            _ => write(new_key, Write::Set(b"old".to_vec())),
        };
        if self.workload == Workload::Zones {
            request.quorum.locality = Locality::Zone;
        }
        request
    }

    fn answered(&mut self, _: RequestId, _: &mut Dice, request: &Request, answer: &Answer) {
        // A node that is cut off answers without the other owners, as one side of a netsplit.
        match (&request.operation, answer) {
            (Operation::Write(write), Answer::Written(written)) if written.receipt.nodes(Part::Owner).count() > 1 => {
                match write {
                    Write::Set(value) if value == b"old" => self.set_once.push(request.key.clone()),
                    Write::Set(value) => drop(self.settled.insert(request.key.clone(), vec![value.clone()])),
                    Write::RemoveKey => drop(self.settled.insert(request.key.clone(), Vec::new())),
                    _ => {}
                }
            }
            (_, Answer::Found(found)) if found.receipt.nodes(Part::Owner).count() > 1 => {
                self.expect(&request.key, &found.cells.iter().flat_map(|(_, cell)| values(cell)).collect::<Vec<_>>());
            }
            _ => {}
        }
    }

    fn judge(&mut self, owners: &[Contents]) -> Option<String> {
        for key in self.settled.clone().into_keys() {
            let cell = owners[0].cells.get(&(key.clone(), CellId::value()));
            self.expect(&key, &cell.into_iter().flat_map(values).collect::<Vec<_>>());
        }
        let note = owners[0].cells.keys().find(|(_, cell)| *cell != CellId::value());
        note.map(|note| format!("a cancellation is left: {note:?}"))
    }

    fn procedures(&self) -> Arc<dyn Procedures> {
        Arc::new(self.workload)
    }
}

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
            for workload in [Workload::Plain, Workload::Calls, Workload::Terms, Workload::Zones] {
                let zones = if workload == Workload::Zones { 2 } else { 1 };
                let plan = Plan {
                    nodes: 3 + seed as usize % 3,
                    zones,
                    troubled_ms: 11_000,
                    calm_ms: 5_000,
                    ..Plan::default()
                };
                let mut shoppers =
                    Shoppers { workload, set_once: Vec::new(), settled: BTreeMap::new(), faults: BTreeMap::new() };
                let served = run_with_sick_node(seed, &plan, sickness, &mut shoppers);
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
