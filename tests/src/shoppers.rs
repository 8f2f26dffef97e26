//! The clients of runs with a sick node. They set each key, then overwrite or delete it once, and read it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use replica::sim::{Clients, Dice, Plan, Served, Sickness, run_with_sick_node};
use replica::{
    Answer, CellId, CellState, Contents, Failure, Keys, Locality, NodeId, Operation, Part, PartitionId, Procedures,
    QuorumKind, Read, Receipt, Request, RequestId, Write,
};

const FIRST_VALUE: &[u8] = b"old";

/// The requests that the clients send beside their writes and reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Workload {
    /// No others.
    Plain,
    /// Calls that take the next number of a sequence.
    Calls,
    /// Such calls, in terms.
    Terms,
    /// No others, but each request stays in one of two zones.
    Zones,
}

impl Workload {
    /// Every workload.
    pub const ALL: [Self; 4] = [Self::Plain, Self::Calls, Self::Terms, Self::Zones];
}

impl Procedures for Workload {
    fn call(&self, _: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        let written = keys.write(b"sequence", &Write::Increment(CellId::value(), 1))?;
        Ok(format!("{:?}", written.number).into_bytes())
    }

    fn needs_term(&self, _: &[u8]) -> bool {
        *self == Workload::Terms
    }
}

/// A key whose second write is acknowledged.
#[derive(Clone, Debug)]
struct Settled {
    /// The value of the second write, unless that was a removal.
    value: Option<Vec<u8>>,
    /// The owners that have acknowledged it.
    holders: BTreeSet<NodeId>,
    /// Whether it has seen the first write for certain. In another zone it may not have.
    has_replaced_first: bool,
}

/// The clients, and the wrong values that they have found.
#[derive(Debug)]
pub struct Shoppers {
    workload: Workload,
    other_partitions: u8,
    /// The keys whose first write is acknowledged, and that have no second one yet.
    set_once: Vec<Vec<u8>>,
    first_holders: BTreeMap<Vec<u8>, BTreeSet<NodeId>>,
    settled: BTreeMap<Vec<u8>, Settled>,
    /// The keys that had wrong values, each with a description.
    pub faults: BTreeMap<Vec<u8>, String>,
}

fn values(cell: &CellState) -> impl Iterator<Item = Vec<u8>> {
    crdt::reading::siblings(&cell.live).into_iter().map(|sibling| sibling.value.to_vec())
}

/// Returns the owners in a receipt. `None` if a node has answered without the other owners, as one side of a netsplit.
fn owner_quorum(receipt: &Receipt) -> Option<BTreeSet<NodeId>> {
    Some(receipt.nodes(Part::Owner).collect::<BTreeSet<_>>()).filter(|owners| owners.len() > 1)
}

impl Shoppers {
    /// Creates the clients. See [`Clients::other_partitions`].
    #[must_use]
    pub fn new(workload: Workload, other_partitions: u8) -> Self {
        let (set_once, first_holders, settled, faults) = Default::default();
        Self { workload, other_partitions, set_once, first_holders, settled, faults }
    }

    /// Runs one seed on three to five nodes.
    pub fn run(&mut self, seed: u64, sickness: Sickness) -> Served {
        let zones = if self.workload == Workload::Zones { 2 } else { 1 };
        let plan = Plan { nodes: 3 + seed as usize % 3, zones, troubled_ms: 11_000, calm_ms: 5_000, ..Plan::default() };
        run_with_sick_node(seed, &plan, sickness, self)
    }

    /// Returns whether a request with the later quorum must have seen the earlier write. The quorums of two zones do not overlap.
    fn must_see(&self, earlier: &BTreeSet<NodeId>, later: &BTreeSet<NodeId>) -> bool {
        self.workload != Workload::Zones || !earlier.is_disjoint(later)
    }

    fn settle(&mut self, key: &[u8], value: Option<Vec<u8>>, holders: BTreeSet<NodeId>) {
        let has_replaced_first = self.first_holders.get(key).is_none_or(|first| self.must_see(first, &holders));
        self.settled.insert(key.to_vec(), Settled { value, holders, has_replaced_first });
    }

    /// Checks the values of a copy that has the key's second write.
    fn expect(&mut self, key: &[u8], mut found: Vec<Vec<u8>>) {
        let settled = &self.settled[key];
        if !settled.has_replaced_first {
            found.retain(|value| value != FIRST_VALUE);
        }
        if found != settled.value.as_slice() {
            self.faults.insert(key.to_vec(), format!("{} has {found:?}, not {:?}", key.escape_ascii(), settled.value));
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
            _ => write(new_key, Write::Set(FIRST_VALUE.to_vec())),
        };
        if self.workload == Workload::Zones {
            request.quorum.locality = Locality::Zone;
        }
        request
    }

    fn answered(&mut self, _: RequestId, _: &mut Dice, request: &Request, answer: &Answer) {
        let key = &request.key;
        match (&request.operation, answer) {
            (Operation::Write(write), Answer::Written(written)) => {
                let Some(holders) = owner_quorum(&written.receipt) else { return };
                match write {
                    Write::Set(value) if value == FIRST_VALUE => {
                        self.set_once.push(key.clone());
                        self.first_holders.insert(key.clone(), holders);
                    }
                    Write::Set(value) => self.settle(key, Some(value.clone()), holders),
                    Write::RemoveKey => self.settle(key, None, holders),
                    _ => {}
                }
            }
            (_, Answer::Found(found)) => {
                let Some(readers) = owner_quorum(&found.receipt) else { return };
                if self.must_see(&self.settled[key].holders, &readers) {
                    self.expect(key, found.cells.iter().flat_map(|(_, cell)| values(cell)).collect());
                }
            }
            _ => {}
        }
    }

    fn judge(&mut self, owners: &[Contents]) -> Option<String> {
        for key in self.settled.clone().into_keys() {
            let cell = owners[0].cells.get(&(key.clone(), CellId::value()));
            self.expect(&key, cell.into_iter().flat_map(values).collect());
        }
        let note = owners[0].cells.keys().find(|(_, cell)| *cell != CellId::value());
        note.map(|note| format!("a cancellation is left: {note:?}"))
    }

    fn procedures(&self) -> Arc<dyn Procedures> {
        Arc::new(self.workload)
    }

    fn other_partitions(&self) -> u8 {
        self.other_partitions
    }
}
