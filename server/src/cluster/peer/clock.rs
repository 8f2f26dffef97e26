//! The time by which a node expires keys and dates writes: that of its system, unless the other nodes outvote it.
//!
//! Every clock is kept as an *offset* from this process's monotonic clock. So a node notices at once when its system's clock
//! is set, and it keeps the old time until its peers confirm the new one. Nodes vote with their systems' clocks and not with
//! the times that they use, so that a cluster follows when most of its clocks are corrected.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use replica::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::base::cold;
use crate::base::os::clock::wall;

/// Clocks that differ by no more than this agree.
const TOLERANCE_MS: u64 = 2_000;
/// A reading is uncertain by half of its round trip, so a slower one is ignored.
const MAX_ROUND_TRIP_MS: i64 = 1_000;
/// The time for which a peer's reading counts.
const READING_LIFETIME_MS: i64 = 10_000;

/// A message between nodes about their clocks.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ClockNews {
    /// Asks for a reading, at this monotonic time of the sender.
    Ask(i64),
    /// The time of the question, and the answer.
    Answer(i64, Reading),
}

/// A node's clocks: in a message as Unix times, and at its receiver as offsets.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Reading {
    system_ms: i64,
    used_ms: i64,
    /// Whether it has served alone or agreed with a peer since its start.
    is_established: bool,
}

impl Reading {
    fn shifted(self, by_ms: i64) -> Self {
        Self { system_ms: self.system_ms.saturating_add(by_ms), used_ms: self.used_ms.saturating_add(by_ms), ..self }
    }
}

fn agree(one_ms: i64, other_ms: i64) -> bool {
    one_ms.abs_diff(other_ms) <= TOLERANCE_MS
}

#[derive(Debug)]
struct State {
    own: Reading,
    /// Each peer's last reading, with the monotonic time of its arrival.
    peers: BTreeMap<NodeId, (Reading, i64)>,
    /// Whether it is in a cluster that can confirm a new time.
    has_voters: bool,
}

impl State {
    fn new(system_ms: i64) -> Self {
        Self {
            own: Reading { system_ms, used_ms: system_ms, is_established: false },
            peers: BTreeMap::new(),
            has_voters: false,
        }
    }

    fn uses_system(&self) -> bool {
        self.own.used_ms == self.own.system_ms
    }

    /// Takes the current offset of the system's clock.
    fn observe(&mut self, system_ms: i64) {
        if !self.has_voters || (self.uses_system() && agree(system_ms, self.own.system_ms)) {
            self.own.used_ms = system_ms;
        }
        self.own.system_ms = system_ms;
    }

    /// Returns the median of the largest group of agreeing clocks, unless another group is as large.
    fn majority_ms(&self) -> Option<i64> {
        let mut all: Vec<i64> =
            self.peers.values().map(|(peer, _)| peer.system_ms).chain([self.own.system_ms]).collect();
        cold::sort(&mut all);
        let groups = || all.chunk_by(|one, next| agree(*one, *next));
        let largest = groups().max_by_key(|group| group.len())?;
        let is_tie = groups().filter(|group| group.len() == largest.len()).count() > 1;
        if is_tie || largest.len() < 2 {
            return None;
        }
        Some(if largest.contains(&self.own.system_ms) { self.own.system_ms } else { largest[largest.len() / 2] })
    }

    /// Chooses the time to use.
    fn vote(&mut self) {
        let peers = || self.peers.values().map(|(peer, _)| peer);
        let chosen_ms = if let Some(majority_ms) = self.majority_ms() {
            self.own.is_established = true;
            majority_ms
        } else if self.own.is_established {
            self.own.used_ms
        } else if let Some(established) = peers().find(|peer| peer.is_established) {
            self.own.is_established = true;
            established.used_ms
        } else {
            // All have just started, and nothing shows which is right. The earliest time expires no stored key too soon.
            peers().map(|peer| peer.system_ms).fold(self.own.used_ms, i64::min)
        };
        // Both margins keep the time from going back and forth with the errors of the readings.
        if chosen_ms.abs_diff(self.own.system_ms) <= TOLERANCE_MS / 2 {
            self.own.used_ms = self.own.system_ms;
        } else if chosen_ms.abs_diff(self.own.used_ms) > TOLERANCE_MS / 4 {
            self.own.used_ms = chosen_ms;
        }
    }
}

/// The clock of a node.
#[derive(Debug)]
pub(crate) struct Clock {
    started_at: Instant,
    state: Mutex<State>,
}

impl Default for Clock {
    fn default() -> Self {
        Self { started_at: Instant::now(), state: Mutex::new(State::new(wall().as_millis() as i64)) }
    }
}

impl Clock {
    pub(crate) fn monotonic_ms(&self) -> i64 {
        self.started_at.elapsed().as_millis() as i64
    }

    /// Passes the current state to `work`, with the system's time that it has just observed.
    fn with<T>(&self, work: impl FnOnce(&mut State, Duration) -> T) -> T {
        let mut state = self.state.lock();
        let system = wall();
        state.observe(system.as_millis() as i64 - self.monotonic_ms());
        work(&mut state, system)
    }

    /// Returns the time since the Unix epoch.
    pub(crate) fn now(&self) -> Duration {
        self.with(|state, system| match state.uses_system() {
            true => system,
            false => self.started_at.elapsed() + Duration::from_millis(state.own.used_ms.max(0) as u64),
        })
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.now().as_millis() as u64
    }

    pub(crate) fn reading(&self) -> Reading {
        self.with(|state, _| state.own.shifted(self.monotonic_ms()))
    }

    /// Takes a peer's answer to a question of this monotonic time.
    pub(crate) fn hear(&self, peer: NodeId, asked_ms: i64, reading: Reading) {
        let now_ms = self.monotonic_ms();
        if !(now_ms - MAX_ROUND_TRIP_MS..=now_ms).contains(&asked_ms) {
            return;
        }
        self.with(|state, _| {
            state.peers.insert(peer, (reading.shifted(-asked_ms.midpoint(now_ms)), now_ms));
            state.has_voters = true;
            state.vote();
        });
    }

    /// Takes the reading of a peer that has dialled this node, which may count it as reachable before it has dialled back. The
    /// age of such a reading is unknown, so only a node that has just started and has heard no other takes it.
    pub(crate) fn hear_first(&self, peer: NodeId, reading: Reading) {
        if self.with(|state, _| !state.own.is_established && !state.has_voters) {
            self.hear(peer, self.monotonic_ms(), reading);
        }
    }

    /// Forgets old readings, and votes again.
    pub(crate) fn review(&self, is_standalone: bool) {
        let oldest_ms = self.monotonic_ms() - READING_LIFETIME_MS;
        self.with(|state, _| {
            state.peers.retain(|_, (_, heard_ms)| *heard_ms >= oldest_ms);
            if is_standalone {
                state.has_voters = false;
                state.own.is_established = true;
            } else {
                state.vote();
            }
        });
    }

    /// Returns how far the system's clock is ahead of the time in use; 0 while that is the system's.
    pub(crate) fn error_ms(&self) -> i64 {
        self.with(|state, _| state.own.system_ms.saturating_sub(state.own.used_ms))
    }

    /// Returns a peer whose system's clock disagrees with the time in use, and how far it is ahead.
    pub(crate) fn wrong_peer(&self) -> Option<(NodeId, i64)> {
        self.with(|state, _| {
            let (node, (peer, _)) =
                state.peers.iter().find(|(_, (peer, _))| !agree(peer.system_ms, state.own.used_ms))?;
            Some((*node, peer.system_ms.saturating_sub(state.own.used_ms)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    fn hear(nodes: &mut [State], to: usize, from: usize) {
        if to != from {
            let reading = nodes[from].own;
            nodes[to].peers.insert(NodeId(uuid::Uuid::from_u128(from as u128)), (reading, 0));
            nodes[to].has_voters = true;
            nodes[to].vote();
        }
    }

    fn all_hear_all(nodes: &mut [State]) {
        let len = nodes.len();
        (0..len * len).for_each(|pair| hear(nodes, pair / len, pair % len));
    }

    #[test]
    fn no_node_uses_one_wrong_clock_through_jumps_restarts_and_lost_links() {
        for seed in seeds::range(2_000) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let len = rng.usize(2..6);
            let mut nodes: Vec<State> = (0..len).map(|_| State::new(rng.i64(-100..100))).collect();
            all_hear_all(&mut nodes);
            for _ in 0..100 {
                let node = rng.usize(..len);
                let other = (node + rng.usize(1..len)) % len;
                match rng.u8(..6) {
                    0 => nodes[0].observe(rng.i64(-2..3) * HOUR_MS),
                    1 => nodes[node].peers.clear(),
                    2 => {
                        nodes[node] = State::new(nodes[node].own.system_ms);
                        hear(&mut nodes, node, other);
                    }
                    3 => nodes[node].vote(),
                    _ => hear(&mut nodes, node, other),
                }
                assert!(nodes.iter().all(|node| node.own.used_ms.abs() <= 100), "seed {seed}: {nodes:?}");
            }
        }
    }

    #[test]
    fn cluster_follows_when_most_of_its_clocks_are_set() {
        let mut nodes = [0, 0, 0].map(State::new);
        all_hear_all(&mut nodes);
        nodes[..2].iter_mut().for_each(|node| node.observe(HOUR_MS));
        all_hear_all(&mut nodes);
        assert_eq!(nodes.map(|node| node.own.used_ms), [HOUR_MS; 3]);
    }

    #[test]
    fn nodes_that_start_together_and_disagree_use_the_earlier_time() {
        let mut nodes = [HOUR_MS, 0].map(State::new);
        all_hear_all(&mut nodes);
        assert_eq!(nodes.map(|node| node.own.used_ms), [0, 0]);
    }
}
