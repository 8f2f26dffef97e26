//! The read barrier: a read executes once this node's clock covers those of a read quorum.
//!
//! The clocks are taken after the read has arrived, so one of them has each write that an overlapping quorum had acknowledged by
//! then. They are fixed, so the wait ends under steady writes too. Raft's read index works in the same way.
//!
//! The coordinator asks R - 1 other owners, and pulls what it lacks. Another owner asks the coordinator, whose clock arrives behind
//! its deltas. If that owner still lacks anything, it forwards the read with its own clock.

use smallvec::SmallVec;

use crate::core::Action;
use crate::core::coordinate::pipeline::Unstarted;
use crate::core::coordinate::read::is_of_one_key;
use crate::core::coordinate::{Coordinator, Origin, Task};
use crate::core::local::turn_state::TurnState;
use crate::core::replicate::bundles::MAX_ITEM_BYTES;
use crate::id::{NodeId, PartitionId, Ticket};
use crate::layout::View;
use crate::message::Message;
use crate::operation::{Failure, Operation, Read};
use crate::pack::bundle::ClockReport;
use crate::quorum::{Locality, Nodes, Part};
use crate::vector_clock::Context;

/// The longest wait for a pull, before a read tries another way. It also waits for at most half of its timeout.
const MAX_PULL_WAIT_MS: u64 = 1_000;
/// The time after which a query counts as lost. Its read holds up a pipeline, so it does not just wait for its timeout.
const ASK_AGAIN_MS: u64 = 500;

/// The clocks that a read has asked for.
#[derive(Debug)]
pub(in crate::core::coordinate) struct Barrier {
    pub(in crate::core::coordinate) ticket: Ticket,
    /// Whether a node was slow, so that all others are asked too.
    pub(in crate::core::coordinate) is_hedged: bool,
    asked: SmallVec<[Asked; 1]>,
    pull_began_ms: Option<u64>,
    asked_ms: u64,
    /// The size of this node's clock at that time. A node whose clock is smaller has missed a write.
    own_events: u64,
    /// If the first node was asked as the coordinator: the pipeline's last forwarded request, which its clock follows.
    follows: Option<Ticket>,
    /// The time of its report, if its checksum did not differ.
    coordinator_wall_ms: Option<u64>,
}

#[derive(Debug)]
struct Asked {
    node: NodeId,
    report: Report,
    /// The size of this node's clock when the report showed that the other node had all of it.
    shared_events: Option<u64>,
}

#[derive(Debug, PartialEq, Eq)]
enum Report {
    Awaited,
    Declined,
    /// Its clock has events that this copy lacks.
    Ahead(Box<Context>),
    Covered,
}

/// The state of the barrier of a read that this node coordinates.
pub(in crate::core::coordinate) enum Passage {
    Passed,
    Waiting,
    /// This copy is partial or far behind, so the states of the key must be merged.
    Merge,
    /// This copy is partial, and the read has no single key to merge.
    NeedsWholeCopy,
    Impossible,
}

/// The state of the barrier of a read at an owner that does not coordinate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::core::coordinate) enum CoordinatorClock {
    Unasked,
    Awaited,
    Covered {
        wall_ms: u64,
    },
    /// The read must be forwarded.
    Unusable,
}

impl Barrier {
    #[inline]
    pub(in crate::core::coordinate) fn new(ticket: Ticket) -> Self {
        let asked = SmallVec::new();
        Self {
            ticket,
            is_hedged: false,
            asked,
            pull_began_ms: None,
            asked_ms: 0,
            own_events: 0,
            follows: None,
            coordinator_wall_ms: None,
        }
    }

    /// Adds the clock that an owner has sent along with the read.
    pub(in crate::core::coordinate) fn add_forwarder(&mut self, node: NodeId, clock: Box<Context>) {
        self.asked.push(Asked { node, report: Report::Ahead(clock), shared_events: None });
    }

    #[inline]
    pub(in crate::core::coordinate) fn asked_count(&self) -> usize {
        self.asked.len()
    }

    #[inline]
    pub(in crate::core::coordinate) fn has_reports(&self) -> bool {
        self.asked.iter().any(|asked| asked.report != Report::Awaited)
    }

    /// Iterates over the nodes that have not answered.
    pub(in crate::core::coordinate) fn awaited(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.asked.iter().filter(|asked| asked.report == Report::Awaited).map(|asked| asked.node)
    }

    /// Returns this node and those whose clocks it covers, with the coordinator first.
    pub(super) fn covered(&self, me: NodeId) -> Nodes {
        let mut nodes = self.nodes_with(me, |report| *report == Report::Covered);
        if self.coordinator_wall_ms.is_some() && nodes.len() > 1 {
            nodes.swap(0, 1);
        }
        nodes
    }

    pub(super) fn declined(&self) -> Nodes {
        self.asked.iter().filter(|asked| asked.report == Report::Declined).map(|asked| asked.node).collect()
    }

    /// Returns the other nodes that are known to have all of this node's clock.
    pub(super) fn sharing(&self, clock: &Context) -> Nodes {
        self.asked.iter().filter(|asked| asked.shared_events == Some(clock.len())).map(|asked| asked.node).collect()
    }

    fn has_live_node_ahead(&self, view: &View) -> bool {
        self.asked.iter().any(|asked| matches!(asked.report, Report::Ahead(_)) && view.alive.contains(&asked.node))
    }

    /// Has the nodes asked again whose answers are long overdue.
    fn forget_lost_queries(&mut self, now_ms: u64) {
        if now_ms >= self.asked_ms + ASK_AGAIN_MS && self.awaited().next().is_some() {
            self.asked.retain(|asked| asked.report != Report::Awaited);
            self.follows = None;
        }
    }

    #[inline]
    fn nodes_with(&self, me: NodeId, accepts: impl Fn(&Report) -> bool) -> Nodes {
        let mut nodes = Nodes::new();
        nodes.push(me);
        nodes.extend(self.asked.iter().filter(|asked| accepts(&asked.report)).map(|asked| asked.node));
        nodes
    }

    #[inline]
    fn report_of(&self, node: NodeId) -> Option<&Report> {
        self.asked.iter().find(|asked| asked.node == node).map(|asked| &asked.report)
    }

    /// `last_forwarded` is the last request that the read's pipeline has sent.
    #[inline]
    pub(in crate::core::coordinate) fn coordinator_clock(
        &self,
        coordinator: NodeId,
        last_forwarded: Ticket,
    ) -> CoordinatorClock {
        let Some(first) = self.asked.first() else { return CoordinatorClock::Unasked };
        // A clock from before an earlier request could lack what that request has written or shown.
        if first.node != coordinator || self.follows != Some(last_forwarded) {
            return CoordinatorClock::Unusable;
        }
        match (&first.report, self.coordinator_wall_ms) {
            (Report::Awaited, _) => CoordinatorClock::Awaited,
            (Report::Covered, Some(wall_ms)) => CoordinatorClock::Covered { wall_ms },
            _ => CoordinatorClock::Unusable,
        }
    }
}

impl Coordinator<'_> {
    /// Returns whether a client's read may use this node's copy behind the coordinator's clock, instead of being forwarded.
    #[inline]
    pub(in crate::core::coordinate) fn may_read_copy(&self, coordinator: NodeId, read: &Unstarted) -> bool {
        let request = &*read.request;
        let runs_on_any_owner = match &request.operation {
            // A read that has asked its coordinator has passed this test.
            Operation::Read(Read::Call(call)) if read.barrier.follows.is_none() => {
                self.local.procedures.may_look_on_any_owner(&call.0)
            }
            Operation::Read(_) => true,
            _ => false,
        };
        if !runs_on_any_owner || !matches!(read.caller.origin(), Origin::Client(_)) {
            return false;
        }
        let fits_in_bundle = request.key.len() <= MAX_ITEM_BYTES;
        if !fits_in_bundle {
            return false;
        }
        // Without checksums, a record that this copy has lost would go unnoticed.
        let has_checksums = self.local.partitions.get(request.partition).is_some_and(|copy| copy.tree().is_some());
        has_checksums && self.is_quorum_with(coordinator, request)
    }

    /// Asks the coordinator for its clock. `last_forwarded` is the last request that the read's pipeline has sent.
    #[inline]
    pub(in crate::core::coordinate) fn ask_coordinator(
        &mut self,
        turn: &mut TurnState<'_>,
        coordinator: NodeId,
        read: &mut Unstarted,
        last_forwarded: Ticket,
    ) {
        let Unstarted { request, barrier, .. } = read;
        barrier.follows = Some(last_forwarded);
        barrier.asked_ms = turn.now.mono_ms;
        barrier.asked.push(Asked { node: coordinator, report: Report::Awaited, shared_events: None });
        let member = self.replication.bundles.index_of(coordinator).expect("the partition uses bundles");
        self.replication.bundles.add(member, request.partition, |bundle, _| {
            bundle.add_clock_query(request.partition, barrier.ticket, Some(&request.key));
        });
        self.replication.bundles.send_if_full(turn.out);
        self.state.hedges.start(request.partition, barrier.ticket, turn.now.mono_ms);
    }

    /// Returns the nodes that have answered a read or still can. Stand-ins are among them only if the owners are too few.
    fn possible_nodes(&self, view: &View, task: Task, barrier: &Barrier) -> Nodes {
        let replicas = view.replicas_on(task.route());
        let may_shrink = task.required_quorum.owners <= 1;
        let is_possible = |node: &NodeId| match barrier.report_of(*node) {
            Some(Report::Declined) => false,
            Some(Report::Covered | Report::Ahead(_)) => true,
            Some(Report::Awaited) | None => view.alive.contains(node) && !(may_shrink && view.is_impaired(*node)),
        };
        let mut possible: Nodes = replicas.serving.iter().copied().filter(is_possible).collect();
        if !possible.contains(&self.local.me.node) {
            possible.push(self.local.me.node);
        }
        if possible.len() < usize::from(task.required_quorum.nodes) {
            let stand_ins = view.stand_ins_on(task.route()).into_iter();
            possible.extend(stand_ins.filter(|node| is_possible(node) && !replicas.filling.contains(node)));
        }
        possible
    }

    /// Asks as many further nodes for their clocks as the quorum needs, slow ones last. Returns the possible nodes.
    pub(in crate::core::coordinate) fn ask_quorum(
        &mut self,
        turn: &mut TurnState<'_>,
        view: &View,
        task: Task,
        barrier: &mut Barrier,
    ) -> Nodes {
        let replicas = view.replicas_on(task.route());
        let possible = self.possible_nodes(view, task, barrier);
        let mut expected = barrier.nodes_with(self.local.me.node, |_| true);
        expected.retain(|node| possible.contains(node));
        let asked_before = barrier.asked.len();
        loop {
            let is_enough = replicas.is_quorum(task.required_quorum, &expected, &possible);
            if is_enough && (!barrier.is_hedged || expected.len() == 1) {
                break;
            }
            let unasked = possible.iter().filter(|node| !expected.contains(node));
            let Some(&node) = unasked.min_by_key(|node| self.is_slow(**node)) else { break };
            self.ask_for_clock(turn, task, node, barrier);
            expected.push(node);
        }
        if barrier.asked.len() > asked_before && expected.len() < possible.len() {
            self.state.hedges.start(task.partition, barrier.ticket, turn.now.mono_ms);
        }
        possible
    }

    #[inline]
    fn ask_for_clock(&mut self, turn: &mut TurnState<'_>, task: Task, node: NodeId, barrier: &mut Barrier) {
        let partition = task.partition;
        if barrier.awaited().next().is_none() {
            barrier.asked_ms = turn.now.mono_ms;
            barrier.own_events = self.local.clock(partition).map_or(0, Context::len);
        }
        barrier.asked.push(Asked { node, report: Report::Awaited, shared_events: None });
        // A clock in a bundle does not wait for a flush, so it cannot show that a result is durable on its node.
        let is_ordinary_read = !task.required_quorum.write_back && task.required_quorum.locality == Locality::Cluster;
        let bundles = &self.replication.bundles;
        let may_use_bundle = is_ordinary_read && bundles.owners(partition).is_some();
        if may_use_bundle && let Some(member) = self.replication.bundles.index_of(node) {
            self.replication
                .bundles
                .add(member, partition, |bundle, _| bundle.add_clock_query(partition, barrier.ticket, None));
            self.replication.bundles.send_if_full(turn.out);
        } else {
            self.replication.bundles.send_before(partition, turn.out);
            turn.out.push(Action::Send(node, Message::clock_query(barrier.ticket, task.route())));
        }
    }

    /// Returns whether a read that this node coordinates may execute. Asks for the clocks and the events that it lacks.
    #[inline]
    pub(in crate::core::coordinate) fn try_pass_barrier(
        &mut self,
        turn: &mut TurnState<'_>,
        view: &View,
        task: Task,
        read: &mut Unstarted,
    ) -> Passage {
        let can_merge = is_of_one_key(&read.request);
        let (true, Some(copy)) =
            (self.local.is_readable_owner(task.partition), self.local.partitions.get(task.partition))
        else {
            return if can_merge { Passage::Merge } else { Passage::NeedsWholeCopy };
        };
        let barrier = &mut read.barrier;
        for asked in &mut barrier.asked {
            if matches!(&asked.report, Report::Ahead(clock) if copy.clock().has_all_of(clock)) {
                asked.report = Report::Covered;
            }
        }
        let replicas = view.replicas_on(task.route());
        let need = task.required_quorum;
        let mut covered = barrier.nodes_with(self.local.me.node, |report| *report == Report::Covered);
        let is_behind = barrier.asked.iter().any(|asked| matches!(asked.report, Report::Ahead(_)));
        if !is_behind && replicas.has_enough_owners(need, &covered) {
            return Passage::Passed;
        }

        let mut has_given_up_pull = false;
        if is_behind {
            let is_far_behind = copy.is_far_behind();
            let expects_events = self.pull_for_barrier(turn, view, task.partition, barrier);
            let pull_began_ms = *barrier.pull_began_ms.get_or_insert(turn.now.mono_ms);
            let wait_ms = (task.timeout_ms / 2).min(MAX_PULL_WAIT_MS);
            if expects_events && turn.now.mono_ms < pull_began_ms + wait_ms {
                self.ask_quorum(turn, view, task, barrier);
                return Passage::Waiting;
            }
            if can_merge {
                return Passage::Merge;
            }
            // Another quorum may have nothing that this copy lacks, as the same side of a netsplit that has just healed.
            barrier.is_hedged = true;
            let is_long_pull = is_far_behind && barrier.has_live_node_ahead(view);
            let can_pull_finish = expects_events || is_long_pull;
            // Only a listing goes on waiting for a pull that has stalled or is long, because its client cannot tell that keys are missing.
            has_given_up_pull = !(read.request.is_listing() && can_pull_finish);
        } else {
            barrier.forget_lost_queries(turn.now.mono_ms);
        }

        let possible = self.ask_quorum(turn, view, task, barrier);
        covered.retain(|node| possible.contains(node));
        if replicas.is_quorum(need, &covered, &possible) {
            return Passage::Passed;
        }
        if !replicas.is_quorum(need, &possible, &possible) {
            return Passage::Impossible;
        }
        // A sloppy quorum settles for the nodes that it can use, once no other can answer.
        let may_shrink = has_given_up_pull && need.owners <= 1;
        let expects_answer = barrier.awaited().any(|node| possible.contains(&node));
        if may_shrink && !expects_answer { Passage::Passed } else { Passage::Waiting }
    }

    /// Pulls from the nodes that are ahead. Returns whether their events can be expected soon.
    fn pull_for_barrier(
        &mut self,
        turn: &mut TurnState<'_>,
        view: &View,
        partition: PartitionId,
        barrier: &Barrier,
    ) -> bool {
        let mut expects_events = true;
        for asked in &barrier.asked {
            let (Report::Ahead(clock), Some(copy)) = (&asked.report, self.local.partitions.get(partition)) else {
                continue;
            };
            if !view.alive.contains(&asked.node) || copy.is_far_behind() || copy.is_blocked_on(clock) {
                expects_events = false;
            } else if copy.is_behind(asked.node, clock) {
                self.pull_if_lacking(turn, partition, asked.node, clock);
            }
        }
        expects_events
    }

    /// Takes a clock from a bundle. Returns `false` if it has events that this copy lacks, which need the checks of a message.
    #[inline]
    pub(in crate::core) fn on_bundled_clock(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        partition: PartitionId,
        ticket: Ticket,
        report: &ClockReport,
    ) -> bool {
        let Some(copy) = self.local.partitions.get(partition) else { return false };
        let is_equal = *copy.clock() == report.clock;
        if !is_equal && !copy.clock().has_all_of(&report.clock) {
            return false;
        }
        let Some(barrier) = self.state.pipelines.barrier_mut(partition, ticket) else { return true };
        let Some(index) = barrier.asked.iter().position(|it| it.node == from && it.report == Report::Awaited) else {
            return true;
        };
        barrier.asked[index].report = Report::Covered;
        if index == 0 && barrier.follows.is_some() {
            // Equal clocks mean equal data, unless one copy is damaged. The coordinator's then answers.
            let differs = is_equal && report.checksum.is_some() && report.checksum != copy.checksum();
            barrier.coordinator_wall_ms = if differs { None } else { Some(report.wall_ms) };
        }
        let has_missed_write = !is_equal && report.clock.len() < barrier.own_events;
        self.state.hedges.record_latency(turn.now.mono_ms.saturating_sub(barrier.asked_ms));
        self.state.pipelines.wake(partition);
        if has_missed_write {
            self.start_read_repair(turn, partition, from);
        }
        true
    }

    /// Takes a node's clock, or with `None` its refusal. Returns whether a barrier has this ticket.
    pub(super) fn on_barrier_clock(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        partition: PartitionId,
        ticket: Ticket,
        clock: Option<&Context>,
    ) -> bool {
        let is_owner = self.local.role_of(from, partition) == Part::Owner;
        let (Some(copy), Some(barrier)) =
            (self.local.partitions.get(partition), self.state.pipelines.barrier_mut(partition, ticket))
        else {
            return false;
        };
        let Some(asked) = barrier.asked.iter_mut().find(|it| it.node == from && it.report == Report::Awaited) else {
            return true;
        };
        let Some(clock) = clock else {
            asked.report = Report::Declined;
            return true;
        };
        let is_covered = copy.clock().has_all_of(clock);
        asked.report = if is_covered { Report::Covered } else { Report::Ahead(Box::new(clock.clone())) };
        let has_all = clock.has_all_of(copy.clock());
        if has_all {
            asked.shared_events = Some(copy.clock().len());
        }
        // A coordinator pulls for itself when the read's turn comes.
        let needs_repair = match is_covered {
            true => !has_all && clock.len() < barrier.own_events,
            false => !has_all || barrier.follows.is_some(),
        };
        self.state.hedges.record_latency(turn.now.mono_ms.saturating_sub(barrier.asked_ms));
        if needs_repair && is_owner {
            self.start_read_repair(turn, partition, from);
        }
        true
    }

    pub(in crate::core::coordinate) fn failure_of_barrier(&self, task: Task, barrier: &Barrier) -> Failure {
        self.no_quorum(task.partition, task.required_quorum, barrier.covered(self.local.me.node).into_vec(), false)
    }
}
