//! Decisions under the simulator's faults: those that take effect, acknowledged or not, have one order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use replica::sim::{Clients, Dice, Fault, Plan, run};
use replica::{
    Answer, CellId, CellKind, Contents, Failure, Keys, Operation, PartitionId, Procedures, Quorum, QuorumKind, Read,
    Request, RequestId, Write,
};

/// The start of a call that merges: it adds a receipt of its own each time that it is executed.
const RECEIPT: &[u8] = b"+";

/// Gives the next seat to its argument, unless that is empty. Replies with the number of that seat.
#[derive(Debug)]
struct Seats {
    are_decisions: bool,
}

impl Procedures for Seats {
    fn call(&self, call: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        if call.starts_with(RECEIPT) {
            let name = format!("{:?}", keys.next_dot());
            keys.write(b"receipts", &Write::Put(CellKind::Field, vec![(name.into(), call.into())]))?;
            return Ok(Vec::new());
        }
        let seat = keys.read(b"seats", &Read::Summary)?.counts.of(CellKind::Field).to_be_bytes();
        if !call.is_empty() {
            keys.write(b"seats", &Write::Put(CellKind::Field, vec![(seat[..].into(), call.into())]))?;
        }
        Ok(seat.to_vec())
    }

    fn needs_term(&self, _: &[u8]) -> bool {
        true
    }

    fn may_be_proposed(&self, call: &[u8], _: &dyn Fn(&[u8]) -> bool) -> bool {
        call.starts_with(RECEIPT)
    }

    fn has_decisions(&self) -> bool {
        self.are_decisions
    }

    fn is_decision(&self, call: &[u8]) -> bool {
        self.are_decisions && !call.starts_with(RECEIPT)
    }
}

#[derive(Default)]
struct Buyers {
    are_decisions: bool,
    /// For each open request, the seats that were known to be taken when it was sent.
    taken_before: BTreeMap<RequestId, u64>,
    taken: u64,
    /// The buyers that know their outcome: a seat, or none.
    told: BTreeMap<Vec<u8>, Option<u64>>,
    violation: Option<String>,
}

impl Clients for Buyers {
    fn next(&mut self, id: RequestId, dice: &mut Dice, partition: PartitionId) -> Request {
        let buyer = match dice.below(11) {
            0 => return Request::new(partition, "other", Operation::Write(Write::Increment(CellId::value(), 1))),
            1 => return Request::new(partition, "other", Operation::Read(Read::All)),
            2 => String::new(),
            3..6 => {
                return Request::new(partition, "receipts", Operation::Write(Write::Call(format!("+{}", id.0).into())));
            }
            _ => id.0.to_string(),
        };
        self.taken_before.insert(id, self.taken);
        let quorum = Quorum { kind: QuorumKind::Strict, ..Quorum::default() };
        Request { quorum, ..Request::new(partition, "seats", Operation::Write(Write::Call(buyer.into()))) }
    }

    fn answered(&mut self, id: RequestId, _: &mut Dice, request: &Request, answer: &Answer) {
        let Operation::Write(Write::Call(buyer)) = &request.operation else { return };
        if buyer.0.starts_with(RECEIPT) {
            return;
        }
        let seat = match answer {
            Answer::Written(written) => Some(u64::from_be_bytes(written.said.0[..].try_into().expect("a seat"))),
            Answer::Failed(Failure::NoQuorum { may_take_effect: true, .. }) => return,
            _ => None,
        };
        if seat.is_some_and(|seat| seat < self.taken_before[&id]) {
            self.violation = Some(format!("{id:?} has missed an acknowledged decision"));
        }
        self.taken = self.taken.max(seat.map_or(0, |seat| seat + u64::from(!buyer.0.is_empty())));
        if !buyer.0.is_empty() {
            self.told.insert(buyer.0.clone(), seat);
        }
    }

    fn judge(&mut self, owners: &[Contents]) -> Option<String> {
        let mut seats = BTreeMap::new();
        for ((_, id), cell) in owners[0].cells.iter().filter(|((key, _), _)| key == b"seats") {
            let seat = u64::from_be_bytes(id.name[..].try_into().expect("a seat"));
            if cell.live.len() > 1 {
                self.violation = Some(format!("seat {seat} is sold twice"));
            }
            for buyer in crdt::reading::siblings(&cell.live) {
                seats.entry(buyer.value.to_vec()).or_insert_with(Vec::new).push(seat);
            }
        }
        let mut receipts = BTreeSet::new();
        for (_, cell) in owners[0].cells.iter().filter(|((key, _), _)| key == b"receipts") {
            for call in crdt::reading::siblings(&cell.live) {
                if !receipts.insert(call.value.to_vec()) {
                    self.violation = Some(format!("{} has taken effect twice", call.value.escape_ascii()));
                }
            }
        }
        if let Some((buyer, own)) = seats.iter().find(|(_, own)| own.len() > 1) {
            self.violation = Some(format!("{} has the seats {own:?}", buyer.escape_ascii()));
        }
        for (buyer, told) in &self.told {
            if told.is_some_and(|seat| !seats.get(buyer).is_some_and(|own| own.contains(&seat))) {
                self.violation = Some(format!("{} has lost seat {told:?}", buyer.escape_ascii()));
            }
            if told.is_none() && seats.contains_key(buyer) {
                self.violation = Some(format!("{} was refused, and has a seat", buyer.escape_ascii()));
            }
        }
        None
    }

    fn procedures(&self) -> Arc<dyn Procedures> {
        Arc::new(Seats { are_decisions: self.are_decisions })
    }
}

/// Returns the clients of a run, unless a disk was restored in it: that owner has forgotten its votes.
fn sell(seed: u64, are_decisions: bool) -> Option<Buyers> {
    let zones = if are_decisions && seed % 5 < 2 { 2 } else { 1 };
    let (nodes, replicas) = match seed % 5 {
        // Each zone has a majority that survives its coordinator.
        0 if zones > 1 => (6, 6),
        _ => (3 + seed as usize % 3, [3, 4, 5, 2, 3, 4, 2][seed as usize % 7]),
    };
    let replicas = replicas.min(nodes as u8);
    let (join, layouts) = (seed % 4 == 1, seed % 4 == 3);
    let plan = Plan { nodes, replicas, join, layouts, zones, once: are_decisions, calm_ms: 60_000, ..Plan::default() };
    let mut buyers = Buyers { are_decisions, ..Buyers::default() };
    let outcome = run(seed, &plan, &mut buyers);
    assert_eq!(outcome.violation, None, "seed {seed}");
    (!outcome.faults.contains_key(&Fault::Restore)).then_some(buyers)
}

#[test]
fn no_seat_is_sold_twice_under_faults_and_layout_changes() {
    let mut sold = 0;
    for seed in seeds::range(120) {
        let Some(buyers) = sell(seed, true) else { continue };
        assert_eq!(buyers.violation, None, "seed {seed}");
        sold += buyers.taken;
    }
    assert!(!seeds::are_full() || sold > 1_000, "only {sold} seats were sold");
}

#[test]
#[ignore = "long: many steps"]
fn terms_alone_sell_a_seat_twice() {
    assert!((0..120).filter_map(|seed| sell(seed, false)).any(|buyers| buyers.violation.is_some()));
}
