//! The commands that a script has called. They are reported when it commits, because it may be run again from the start.

use std::sync::Arc;
use std::time::Duration;

use replica::Namespace;
use smallvec::SmallVec;

use crate::access::User;
use crate::cluster::slots::needs::Need;
use crate::cluster::slots::rules::{KeySet, MAX_AUTOMATIC_PREFIXES};
use crate::pipeline::Host;
use crate::pipeline::group::effects::on_commit;

/// A command and whether it failed, with the number and total time of those calls.
type Calls = ((u16, bool), u32, Duration);

#[derive(Default)]
pub(super) struct CallStats {
    calls: SmallVec<[Calls; 8]>,
    /// The key sets that must stay in one slot for the script to work once the keys are spread.
    need: Need,
}

impl CallStats {
    pub(crate) fn record(&mut self, command: u16, took: Duration, has_failed: bool) {
        match self.calls.iter_mut().find(|(of, ..)| *of == (command, has_failed)) {
            Some((_, count, time)) => (*count, *time) = (*count + 1, *time + took),
            None => self.calls.push(((command, has_failed), 1, took)),
        }
    }

    /// Records what keeps a command's keys in the slot of the script's first key.
    pub(super) fn record_keys(&mut self, first: (Namespace, &[u8]), database: Namespace, used: &[&[u8]], node: &Host) {
        let keys = used.iter().map(|key| (database, *key)).chain([first]);
        for set in node.unrecorded_need(keys) {
            if self.need.len() >= MAX_AUTOMATIC_PREFIXES && !self.need.contains(&set) {
                self.need.insert(KeySet::Database(database));
            } else {
                self.need.insert(set);
            }
        }
    }

    pub(crate) fn record_need(&mut self, set: KeySet) {
        self.need.insert(set);
    }

    pub(super) fn report_on_commit(&mut self, caller: Option<Arc<User>>, node: &Arc<Host>) {
        let (called, owned_node) = (std::mem::take(self), Arc::clone(node));
        on_commit(node, move |_| called.report(caller, &owned_node));
    }

    fn report(self, caller: Option<Arc<User>>, node: &Arc<Host>) {
        for ((command, has_failed), count, time) in self.calls {
            (0..count).for_each(|_| node.stats.calls.record(Some(command), time / count, has_failed));
        }
        if !self.need.is_empty() {
            let user = caller.unwrap_or_else(User::internal);
            for set in self.need {
                node.note_need(&user, set);
            }
        }
    }
}
