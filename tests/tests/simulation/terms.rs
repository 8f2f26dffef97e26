//! Calls in terms under the simulator's faults: of two that are acknowledged, one has seen the other.

use std::collections::BTreeSet;
use std::sync::Arc;

use replica::sim::{Clients, Dice, Fault, Plan, run};
use replica::{
    Answer, Contents, Context, Dot, Failure, Keys, Operation, PartitionId, Procedures, Quorum, QuorumKind, Request,
    RequestId, Write,
};

/// Writes its argument, unless that is empty. Replies with the clock that it found, and the dot of its write.
#[derive(Debug)]
struct Calls {
    are_in_terms: bool,
}

impl Procedures for Calls {
    fn call(&self, call: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        let reply = (keys.clock().clone(), (!call.is_empty()).then(|| keys.next_dot()));
        if !call.is_empty() {
            keys.write(b"lock", &Write::Set(call.to_vec()))?;
        }
        Ok(postcard::to_vec(&reply).expect("it encodes"))
    }

    fn needs_term(&self, _: &[u8]) -> bool {
        self.are_in_terms
    }
}

struct Rivals {
    are_in_terms: bool,
    acknowledged: Vec<(Context, Option<Dot>)>,
}

impl Rivals {
    /// Returns whether the acknowledged calls have one order, in which each has seen the acknowledged writes before it.
    fn are_ordered(&self) -> bool {
        let writes: Vec<Dot> = self.acknowledged.iter().filter_map(|(_, dot)| *dot).collect();
        let mut pasts: Vec<BTreeSet<&Dot>> = Vec::new();
        for (clock, own) in &self.acknowledged {
            pasts.push(writes.iter().filter(|dot| clock.contains(dot)).chain(own).collect());
        }
        pasts.sort_by_key(BTreeSet::len);
        pasts.windows(2).all(|pair| pair[0].is_subset(&pair[1]))
    }
}

impl Clients for Rivals {
    fn next(&mut self, id: RequestId, dice: &mut Dice, partition: PartitionId) -> Request {
        let value = if dice.below(4) == 0 { String::new() } else { id.0.to_string() };
        let quorum = Quorum { kind: QuorumKind::Strict, ..Quorum::default() };
        Request { quorum, ..Request::new(partition, "lock", Operation::Write(Write::Call(value.into()))) }
    }

    fn answered(&mut self, _: RequestId, _: &mut Dice, _: &Request, answer: &Answer) {
        if let Answer::Written(written) = answer {
            self.acknowledged.push(postcard::from_bytes(&written.said.0).expect("the procedure's reply"));
        }
    }

    fn judge(&mut self, _: &[Contents]) -> Option<String> {
        None
    }

    fn procedures(&self) -> Arc<dyn Procedures> {
        Arc::new(Calls { are_in_terms: self.are_in_terms })
    }
}

/// Returns the clients of a run, unless a disk was restored in it: that owner has forgotten its votes.
fn compete(seed: u64, are_in_terms: bool) -> Option<Rivals> {
    let plan = Plan {
        nodes: 3 + seed as usize % 3,
        join: seed % 4 == 1,
        layouts: seed % 4 == 3,
        calm_ms: 60_000,
        ..Plan::default()
    };
    let mut rivals = Rivals { are_in_terms, acknowledged: Vec::new() };
    let outcome = run(seed, &plan, &mut rivals);
    assert_eq!(outcome.violation, None, "seed {seed}");
    (!outcome.faults.contains_key(&Fault::Restore)).then_some(rivals)
}

#[test]
fn acknowledged_calls_are_ordered_under_faults_and_layout_changes() {
    let mut acknowledged = 0;
    for seed in seeds::range(120) {
        let Some(rivals) = compete(seed, true) else { continue };
        assert!(rivals.are_ordered(), "seed {seed}");
        acknowledged += rivals.acknowledged.len();
    }
    assert!(!seeds::are_full() || acknowledged > 1_000, "only {acknowledged} calls were acknowledged");
}

#[test]
#[ignore = "long: many steps"]
fn strict_majorities_alone_do_not_order_calls() {
    assert!((0..120).filter_map(|seed| compete(seed, false)).any(|rivals| !rivals.are_ordered()));
}
