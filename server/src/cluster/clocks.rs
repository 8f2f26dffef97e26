//! Compares the node's [clock](crate::cluster::peer::clock) with those of its peers.

use replica::NodeId;

use crate::cluster::ClusterState;
use crate::cluster::peer::PeerFrame;
use crate::cluster::peer::clock::ClockNews;

impl ClusterState {
    /// Asks the peers that get heartbeats for their clocks. The other links stay quiet.
    pub(crate) fn compare_clocks(&self) {
        self.clock.review(self.is_standalone() && !self.is_yet_to_join());
        for peer in &self.view().alive {
            if *peer != self.id && self.cluster(|cluster| cluster.is_neighbour(*peer)) {
                self.peers.send(*peer, &PeerFrame::Clock(ClockNews::Ask(self.clock.monotonic_ms())));
            }
        }
    }

    pub(crate) fn handle_clock_news(&self, from: NodeId, news: &ClockNews) {
        match *news {
            ClockNews::Ask(asked_ms) => {
                self.peers.send(from, &PeerFrame::Clock(ClockNews::Answer(asked_ms, self.clock.reading())))
            }
            ClockNews::Answer(asked_ms, reading) => self.clock.hear(from, asked_ms, reading),
        }
    }

    /// Describes a wrong clock, this node's own first.
    pub(crate) fn clock_problem(&self) -> Option<String> {
        let (node, ahead_ms) = match self.clock.error_ms() {
            0 => self.clock.wrong_peer()?,
            ahead_ms => (self.id, ahead_ms),
        };
        let seconds = (ahead_ms.unsigned_abs() + 500) / 1_000;
        let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
        Some(format!(
            "the clock of {} is {seconds} s {direction} the cluster's time: synchronize it (NTP)",
            self.view().name(node)
        ))
    }
}

impl ClusterState {
    /// Returns the time of logins and of changes of users.
    pub(crate) fn now_micros(&self) -> u64 {
        self.clock.now().as_micros() as u64
    }
}
