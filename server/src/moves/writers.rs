//! Names the node that has written a value, also after its key has moved to another slot.
//!
//! A move gives each value a new dot. The values of a conflict take a label with their writer along. Labelling all would make
//! every moved string larger and slower, so the others are only known to have moved, by [their time](crate::cluster::slots::move_times).

use std::sync::Arc;

use crdt::rules::{Label, number};
use replica::{Cargo, CellKind, Dot, Entry, NodeId, PartitionId, View};

use crate::cluster::slots::move_times::MoveTime;
use crate::pipeline::Host;

/// The name of a writer that is not known.
const UNKNOWN_NAME: &str = "?";
/// Its number in a label.
const UNKNOWN_NUMBER: u64 = 0;

/// Returns the number that stands for a node in a label.
fn number_of(node: NodeId) -> u64 {
    let (high, low) = node.0.as_u64_pair();
    ((high ^ low) & i64::MAX.unsigned_abs()).max(1)
}

fn labelled_writer(dot: &Dot, entry: &Entry) -> Option<u64> {
    Label::all(dot, entry).find_map(|label| if let Label::Writer(number) = label { Some(number) } else { None })
}

/// The writers of the values that one key has in one partition.
pub(crate) struct Writers {
    view: Arc<View>,
    /// The last move that has taken the key there.
    arrival: Option<MoveTime>,
}

impl Writers {
    pub(crate) fn name(&self, dot: &Dot, entry: &Entry) -> String {
        self.known_name(dot, entry).unwrap_or_else(|| UNKNOWN_NAME.to_owned())
    }

    pub(crate) fn known_name(&self, dot: &Dot, entry: &Entry) -> Option<String> {
        let writer = match labelled_writer(dot, entry) {
            Some(number) => self.view.members.nodes.keys().copied().find(|node| number_of(*node) == number),
            None if self.may_have_moved(dot, entry) => None,
            None => Some(dot.actor.node),
        };
        writer.map(|node| self.view.name(node))
    }

    /// Returns whether an entry without a label may have come with a move.
    fn may_have_moved(&self, dot: &Dot, entry: &Entry) -> bool {
        let Some(arrival) = self.arrival else { return false };
        // A newer value would have got a label. Members and increments get none.
        let until_ms = if number::value(dot, entry).is_some() { arrival.committed_ms } else { arrival.searched_ms };
        entry.at.millis() < until_ms
    }
}

/// Returns the writers of the key with this stored name.
pub(crate) fn writers_of(node: &Host, name: &[u8]) -> Writers {
    writers_in(node, name, node.slots.partition_of_stored(name))
}

fn writers_in(node: &Host, name: &[u8], partition: PartitionId) -> Writers {
    let arrival = node.slots.known().move_times.of_arrival(name, partition);
    Writers { view: node.view(), arrival }
}

/// Labels those values of a key that is leaving `source` which are in a conflict, or would get a wrong writer.
pub(crate) fn label_writers(node: &Host, name: &[u8], source: PartitionId, page: &mut Cargo, has_type_conflict: bool) {
    let before = writers_in(node, name, source);
    let after = writers_of(node, name);
    let is_alone = before.view.members.nodes.len() == 1;
    for cell in page.cells.iter_mut().filter(|cell| cell.id.kind != CellKind::Deadline) {
        let live = &mut cell.state.live;
        let values: Vec<Dot> =
            live.iter().filter(|(dot, entry)| number::value(dot, entry).is_some()).map(|(dot, _)| *dot).collect();
        let is_in_conflict = values.len() > 1 || has_type_conflict;
        for dot in values {
            let Some(entry) = live.get(&dot).filter(|entry| labelled_writer(&dot, entry).is_none()) else {
                continue;
            };
            let is_unknown = before.may_have_moved(&dot, entry);
            let needs_label = if after.may_have_moved(&dot, entry) {
                is_in_conflict && !is_unknown
            } else {
                // The only node gives it a dot of its own again.
                is_unknown || !is_alone || dot.actor.node != node.id
            };
            if needs_label {
                let mut entry = entry.clone();
                let writer = if is_unknown { UNKNOWN_NUMBER } else { number_of(dot.actor.node) };
                Label::Writer(writer).attach(&dot, &mut entry.content);
                live.insert(dot, entry);
            }
        }
    }
}
