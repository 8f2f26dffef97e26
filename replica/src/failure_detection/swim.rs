//! SWIM (Das, Gupta, Motivala 2002), implemented by [foca](https://docs.rs/foca).
//!
//! Each node probes one other per period, and asks three more to probe it if it is silent. Updates are piggybacked on
//! the probes. The cost per node does not grow with the cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

use foca::{
    Config, Foca, Identity, Member, NoCustomBroadcast, Notification, PeriodicParams, PostcardCodec, Runtime, Timer,
};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use serde::{Deserialize, Serialize};

use crate::digest::hash_of;
use crate::failure_detection::{Detector, Opinion, Word};
use crate::id::{Incarnation, NodeId};

/// The probe period.
const PROBE_PERIOD: Duration = Duration::from_millis(500);
/// The timeout of a direct probe, after which indirect probes start.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);
/// The time that a suspected node has to refute the suspicion.
const SUSPICION_TIMEOUT: Duration = Duration::from_millis(1_000);
/// The interval at which updates are gossiped, even without probes.
const GOSSIP_PERIOD: Duration = Duration::from_millis(250);
/// The interval at which dead nodes are contacted again.
const DEAD_RETRY_PERIOD: Duration = Duration::from_millis(2_000);
/// The maximum size of a message.
const PACKET_BYTES: usize = 1_400;
/// The maximum number of pending timers. More indicate invented nodes, and further suspicions are dropped.
const MAX_TIMERS: usize = 16_384;
/// The number of messages accepted between two ticks, plus [`MESSAGES_PER_MEMBER`] per member. Without a limit, two
/// nodes with false information about each other would exchange messages forever.
const MESSAGES_PER_TICK: usize = 32;
const MESSAGES_PER_MEMBER: usize = 4;
/// The maximum number of known processes beyond the members. Above it, messages are ignored until this node restarts.
const MAX_NON_MEMBERS: usize = 1_024;

/// A SWIM identity: an incarnation of a node, and how often it has returned after being declared dead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Process {
    node: NodeId,
    incarnation: Incarnation,
    rejoin_count: u32,
}

impl Identity for Process {
    type Addr = NodeId;

    fn renew(&self) -> Option<Self> {
        Some(Self { rejoin_count: self.rejoin_count.wrapping_add(1), ..self.clone() })
    }

    fn addr(&self) -> NodeId {
        self.node
    }

    fn win_addr_conflict(&self, other: &Self) -> bool {
        (self.incarnation, self.rejoin_count) > (other.incarnation, other.rejoin_count)
    }
}

type SwimMachine = Foca<Process, PostcardCodec, SmallRng, NoCustomBroadcast>;

/// The messages and timers that foca requests.
#[derive(Default)]
struct FocaOutput {
    /// Encoded SWIM messages with their recipients.
    messages: Vec<Word>,
    timers: Vec<(Duration, Timer<Process>)>,
}

impl Runtime<Process> for FocaOutput {
    fn notify(&mut self, _: Notification<'_, Process>) {}

    fn send_to(&mut self, to: Process, data: &[u8]) {
        self.messages.push((to.node, data.to_vec()));
    }

    fn submit_after(&mut self, event: Timer<Process>, after: Duration) {
        self.timers.push((after, event));
    }
}

/// The default failure detector, which uses the SWIM protocol.
pub struct Swim {
    foca: SwimMachine,
    /// A copy of foca's configuration, from which the next is made when the suspicion timeout changes.
    config: Config,
    watched_nodes: BTreeMap<NodeId, Incarnation>,
    /// The known processes that are not alive.
    suspect_or_down: BTreeMap<NodeId, Opinion>,
    /// Keyed by due time, then by order of submission.
    timers: BTreeMap<(u64, u64), Timer<Process>>,
    next_timer_id: u64,
    /// The number of messages received since the last tick, to detect a flood.
    received_since_tick: usize,
    /// The next time to contact dead nodes, if no other member is alive.
    retry_dead_at_ms: u64,
}

impl fmt::Debug for Swim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Swim").field("watched", &self.watched_nodes).finish_non_exhaustive()
    }
}

impl Swim {
    /// Creates the detector for one incarnation of a node. Its probe order depends only on these arguments.
    #[must_use]
    pub fn new(me: NodeId, incarnation: Incarnation) -> Self {
        let every = |frequency, nodes| Some(PeriodicParams { frequency, num_members: nodes });
        let few = NonZeroUsize::MIN.saturating_add(2);
        let one = NonZeroUsize::MIN;
        let config = Config {
            probe_period: PROBE_PERIOD,
            probe_rtt: PROBE_TIMEOUT,
            num_indirect_probes: few,
            max_transmissions: NonZeroU8::MIN.saturating_add(9),
            suspect_to_down_after: SUSPICION_TIMEOUT,
            // A later incarnation has another identity, and a node that returns renews its own.
            remove_down_after: None,
            max_packet_size: NonZeroUsize::MIN.saturating_add(PACKET_BYTES - 1),
            notify_down_members: true,
            periodic_announce: None,
            periodic_announce_to_down_members: every(DEAD_RETRY_PERIOD, one),
            periodic_gossip: every(GOSSIP_PERIOD, few),
        };
        let seed = hash_of(me.0.as_bytes()) ^ u64::from(incarnation.0);
        let process = Process { node: me, incarnation, rejoin_count: 0 };
        let foca = Foca::new(process, config.clone(), SmallRng::seed_from_u64(seed), PostcardCodec);
        Self {
            foca,
            config,
            watched_nodes: BTreeMap::new(),
            suspect_or_down: BTreeMap::new(),
            timers: BTreeMap::new(),
            next_timer_id: 0,
            received_since_tick: 0,
            retry_dead_at_ms: 0,
        }
    }

    /// Calls foca, then queues the timers and messages that it requests.
    fn run_foca(
        &mut self,
        now_ms: u64,
        out: &mut Vec<Word>,
        work: impl FnOnce(&mut SwimMachine, &mut FocaOutput) -> Result<(), foca::Error>,
    ) {
        let mut output = FocaOutput::default();
        // Undecodable and outdated input is ignored.
        let _ = work(&mut self.foca, &mut output);
        for (after, timer) in output.timers {
            // The periodic timers that drive foca are few, and must not be dropped.
            let may_be_dropped = matches!(timer, Timer::ChangeSuspectToDown { .. } | Timer::RemoveDown(_));
            if !may_be_dropped || self.timers.len() < MAX_TIMERS {
                self.next_timer_id += 1;
                self.timers.insert((now_ms + after.as_millis() as u64, self.next_timer_id), timer);
            }
        }
        let doubted = self.foca.iter_membership_state().filter_map(|member| match member.state() {
            foca::State::Alive => None,
            foca::State::Suspect => Some((member.id().node, Opinion::Doubtful)),
            foca::State::Down => Some((member.id().node, Opinion::Down)),
        });
        self.suspect_or_down = doubted.collect();
        out.extend(output.messages.into_iter().filter(|(to, _)| self.watched_nodes.contains_key(to)));
    }
}

impl Detector for Swim {
    fn watch(&mut self, nodes: &mut dyn Iterator<Item = (NodeId, Incarnation)>, now_ms: u64, out: &mut Vec<Word>) {
        let own = self.foca.identity().clone();
        let mut watched: BTreeMap<_, _> = nodes.collect();
        // This node may have taken a new incarnation.
        let incarnation = watched.remove(&own.node).filter(|listed| *listed > own.incarnation);
        let before = std::mem::replace(&mut self.watched_nodes, watched);
        let joined = self.watched_nodes.iter().filter(|(node, incarnation)| before.get(node) != Some(incarnation));
        let joined = joined.map(|(&node, &incarnation)| Member::alive(Process { node, incarnation, rejoin_count: 0 }));
        let is_gone = |node: &NodeId| before.contains_key(node) && !self.watched_nodes.contains_key(node);
        let known = self.foca.iter_membership_state().map(Member::id);
        let gone = known.filter(|it| is_gone(&it.node)).cloned().map(Member::down);
        let updates: Vec<_> = joined.chain(gone).collect();
        if let Some(incarnation) = incarnation {
            let next = Process { incarnation, rejoin_count: 0, ..own };
            self.run_foca(now_ms, out, |foca, output| foca.change_identity(next, output));
        }
        if !updates.is_empty() || incarnation.is_some() {
            self.run_foca(now_ms, out, |foca, output| foca.apply_many(updates.into_iter(), false, output));
        }
    }

    fn hear(&mut self, message: &[u8], now_ms: u64, out: &mut Vec<Word>) {
        self.received_since_tick += 1;
        let is_flood = self.received_since_tick > MESSAGES_PER_TICK + MESSAGES_PER_MEMBER * self.watched_nodes.len();
        if !is_flood && self.foca.iter_membership_state().len() <= self.watched_nodes.len() + MAX_NON_MEMBERS {
            self.run_foca(now_ms, out, |foca, output| foca.handle_data(message, output));
        }
    }

    fn tick(&mut self, now_ms: u64, stretch_percent: u64, out: &mut Vec<Word>) {
        self.received_since_tick = 0;
        let suspicion = SUSPICION_TIMEOUT.mul_f64(stretch_percent as f64 / 100.0);
        if suspicion != self.config.suspect_to_down_after {
            self.config.suspect_to_down_after = suspicion;
            let config = self.config.clone();
            self.run_foca(now_ms, out, |foca, _| foca.set_config(config));
        }
        // With no live member foca stops probing, so two nodes that declared each other dead would never reconnect.
        if self.foca.num_members() == 0 && now_ms >= self.retry_dead_at_ms {
            self.retry_dead_at_ms = now_ms + DEAD_RETRY_PERIOD.as_millis() as u64;
            let known: Vec<_> = self.foca.iter_membership_state().map(|it| it.id().clone()).collect();
            for process in known {
                self.run_foca(now_ms, out, |foca, output| foca.announce(process, output));
            }
        }
        let later = self.timers.split_off(&(now_ms + 1, 0));
        let mut due: Vec<_> = std::mem::replace(&mut self.timers, later).into_values().collect();
        // Timers that are due together must fire in foca's order.
        due.sort();
        for timer in due {
            self.run_foca(now_ms, out, |foca, output| foca.handle_timer(timer, output));
        }
    }

    fn opinion(&self, node: NodeId) -> Opinion {
        let otherwise = if self.watched_nodes.contains_key(&node) { Opinion::Alive } else { Opinion::Doubtful };
        self.suspect_or_down.get(&node).copied().unwrap_or(otherwise)
    }
}

#[cfg(test)]
mod tests {
    use super::Swim;
    use crate::failure_detection::{Detector as _, Opinion, Word};
    use crate::id::{Incarnation, NodeId};
    use quickcheck::quickcheck;

    fn node(n: u128) -> NodeId {
        NodeId(uuid::Uuid::from_u128(n))
    }

    fn three() -> Vec<Swim> {
        (1..=3).map(|n| Swim::new(node(n), Incarnation(1))).collect()
    }

    /// Advances time, delivering messages to the `up` nodes after 25 ms. Returns the number of messages.
    fn run_as(nodes: &mut [Swim], incarnations: [u32; 3], up: &[usize], from_ms: u64, to_ms: u64) -> usize {
        let mut count = 0;
        let mut messages = Vec::<Word>::new();
        for now_ms in (from_ms..to_ms).step_by(25) {
            for (to, message) in std::mem::take(&mut messages) {
                if let Some(at) = up.iter().find(|at| node(**at as u128 + 1) == to) {
                    nodes[*at].hear(&message, now_ms, &mut messages);
                }
            }
            for at in up.iter().filter(|_| now_ms % 50 == 0) {
                let members = (1..=3).zip(incarnations).map(|(n, incarnation)| (node(n), Incarnation(incarnation)));
                nodes[*at].watch(&mut members.into_iter(), now_ms, &mut messages);
                nodes[*at].tick(now_ms, 100, &mut messages);
            }
            count += messages.len();
        }
        count
    }

    fn run_for(nodes: &mut [Swim], up: &[usize], from_ms: u64, to_ms: u64) -> usize {
        run_as(nodes, [1; 3], up, from_ms, to_ms)
    }

    #[test]
    fn silent_node_is_declared_down_and_is_alive_again_after_it_returns() {
        let mut nodes = three();
        run_for(&mut nodes, &[0, 1, 2], 0, 5_000);
        assert!((2..=3).all(|n| nodes[0].opinion(node(n)) == Opinion::Alive));
        run_for(&mut nodes, &[0, 1], 5_000, 8_000);
        assert_eq!([2, 3].map(|n| nodes[0].opinion(node(n))), [Opinion::Alive, Opinion::Down]);
        run_for(&mut nodes, &[0, 1, 2], 8_000, 16_000);
        assert!((1..=3).all(|n| (0..3).all(|at| at == n - 1 || nodes[at].opinion(node(n as u128)) == Opinion::Alive)));
    }

    /// A node that takes a new incarnation must announce that one. Otherwise it and the detectors refute each other
    /// without end.
    #[test]
    fn node_with_a_new_incarnation_stays_alive_without_a_message_flood() {
        let mut nodes = three();
        let usual = run_for(&mut nodes, &[0, 1, 2], 0, 10_000);
        let after = run_as(&mut nodes, [7, 1, 1], &[0, 1, 2], 10_000, 20_000);
        assert!(after < 2 * usual, "{after} words, {usual} before");
        assert!((1..3).all(|at| nodes[at].opinion(node(1)) == Opinion::Alive));
    }

    /// One message must not cause an endless exchange.
    #[test]
    fn forged_incarnation_of_a_member_causes_no_message_flood() {
        let mut nodes = three();
        let usual = run_for(&mut nodes, &[0, 1, 2], 0, 10_000);
        let mut liar = Swim::new(node(1), Incarnation(u32::MAX));
        let mut lies = Vec::new();
        liar.watch(&mut [(node(2), Incarnation(1))].into_iter(), 0, &mut lies);
        (0..3_000).step_by(100).for_each(|now_ms| liar.tick(now_ms, 100, &mut lies));
        nodes[1].hear(&lies.first().expect("it asks").1, 10_000, &mut Vec::new());
        let after = run_for(&mut nodes, &[0, 1, 2], 10_000, 20_000);
        assert!(after < 50 * usual, "{after} words, {usual} before");
    }

    /// Probing must resume after a total outage. Otherwise a single stalled link makes a node count as dead.
    #[test]
    fn nodes_that_all_declared_each_other_down_resume_probing_after_the_netsplit() {
        let mut nodes = three();
        let usual = run_for(&mut nodes, &[0, 1, 2], 0, 10_000);
        for alone in 0..3 {
            run_for(&mut nodes, &[alone], 10_000, 20_000);
        }
        run_for(&mut nodes, &[0, 1, 2], 20_000, 26_000);
        let after = run_for(&mut nodes, &[0, 1, 2], 26_000, 36_000);
        assert!(after > usual / 2, "{after} words, {usual} before");
        assert!((1..=3).all(|n| (0..3).all(|at| at == n - 1 || nodes[at].opinion(node(n as u128)) == Opinion::Alive)));
    }

    #[test]
    fn probes_from_a_non_member_get_no_reply() {
        let mut nodes = three();
        let mut stranger = Swim::new(node(9), Incarnation(1));
        let mut messages = Vec::new();
        stranger.watch(&mut [(node(1), Incarnation(1))].into_iter(), 0, &mut messages);
        for now_ms in (0..3_000).step_by(100) {
            stranger.tick(now_ms, 100, &mut messages);
        }
        assert!(!messages.is_empty());
        let mut answers = Vec::new();
        messages.iter().for_each(|(_, message)| nodes[0].hear(message, 3_000, &mut answers));
        assert_eq!(answers, []);
    }

    quickcheck! {
        fn random_bytes_cause_no_reply_and_no_panic(message: Vec<u8>) -> bool {
            let mut nodes = three();
            let mut out = Vec::new();
            nodes[0].hear(&message, 0, &mut out);
            out.is_empty()
        }
    }
}
