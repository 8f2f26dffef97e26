//! The commands that a script has called. They are reported when it commits, because it may be run again from the start.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use replica::Namespace;
use smallvec::SmallVec;

use crate::acl::User;
use crate::keyspace::slots::rules::KeySet;
use crate::node::Node;
use crate::node::cross_slot::Need;
use crate::node::publish::on_commit;

/// The most keys of other slots that one script reports.
const MAX_REPORTED_KEYS: usize = 32;

/// A command and whether it failed, with the number and total time of those calls.
type Calls = ((u16, bool), u32, Duration);

#[derive(Default)]
pub(super) struct CallStats {
    calls: SmallVec<[Calls; 8]>,
    /// The keys that the script could not use together in a cluster, and whether it needs all keys of some databases.
    cross_slot_keys: BTreeSet<(Namespace, Vec<u8>)>,
    need: Need,
}

impl CallStats {
    pub(super) fn record(&mut self, command: u16, took: Duration, has_failed: bool) {
        match self.calls.iter_mut().find(|(of, ..)| *of == (command, has_failed)) {
            Some((_, count, time)) => (*count, *time) = (*count + 1, *time + took),
            None => self.calls.push(((command, has_failed), 1, took)),
        }
    }

    /// Records those of a command's keys that are not in the slot of the script's first.
    pub(super) fn record_keys(&mut self, first: Option<&[u8]>, (database, used): (Namespace, &[&[u8]]), node: &Node) {
        let is_apart = |key: &&&[u8]| {
            first != Some(key) && !node.slots.are_together_in(database, [first.unwrap_or_default(), key])
        };
        for key in used.iter().filter(is_apart) {
            if self.cross_slot_keys.len() < MAX_REPORTED_KEYS {
                self.cross_slot_keys.extend(first.into_iter().chain([*key]).map(|key| (database, key.to_vec())));
            }
        }
    }

    pub(super) fn record_need(&mut self, set: KeySet) {
        self.need.insert(set);
    }

    pub(super) fn report_on_commit(&mut self, caller: Option<Arc<User>>, node: &Arc<Node>) {
        let (called, owned_node) = (std::mem::take(self), Arc::clone(node));
        on_commit(node, move |_| called.report(caller, &owned_node));
    }

    fn report(self, caller: Option<Arc<User>>, node: &Arc<Node>) {
        for ((command, has_failed), count, time) in self.calls {
            (0..count).for_each(|_| node.stats.calls.record(Some(command), time / count, has_failed));
        }
        if !self.need.is_empty() || !self.cross_slot_keys.is_empty() {
            let user = caller.unwrap_or_else(User::internal);
            self.need.into_iter().for_each(|set| node.note_need(&user, set));
            node.note_needed_keys(
                &user,
                self.cross_slot_keys.iter().map(|(database, key)| (*database, key.as_slice())),
            );
        }
    }
}
