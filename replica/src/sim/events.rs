//! The queue of events in virtual time, and their dispatch.

use std::ops::Range;

use crate::sim::network::{Link, Packet};
use crate::sim::{Boot, CONVERGENCE_MS, Fault, World, unjoined_members};
use crate::{BatchSeq, Cluster, Event, HEARTBEAT_MS, JobResult, Request, RequestId, TICK_MS};

/// An event in the queue. Nodes are given by their indexes. The trace depends on the order of the variants.
#[derive(Debug)]
pub(super) enum SimEvent {
    Arrive(Link, Packet),
    Tick(Boot),
    Heartbeat(Boot),
    /// The batches up to this one are synced.
    Sync(Boot, BatchSeq),
    /// A job's thread is done.
    JobDone(Boot, Box<JobResult>),
    /// A client's request, and the number of further ones in its pipeline. They have the next ids.
    Request(usize, RequestId, u64),
    /// A slow node has handled one event.
    Wake(usize),
    Restart(usize),
    /// A joining node looks for a member of the cluster.
    Discover(Boot),
    Client,
    Fault,
    ClearFaults(usize),
    /// The scenario continues at this step.
    Scene(usize),
    Heal,
    Join,
    Layout,
    Rot,
    Copy,
    StopTwin,
    Upgrade,
    SetMetadata,
    /// Work of a node's core is due between two ticks.
    Due(Boot),
    Ping(Boot),
    Sicken,
    Recover,
    /// The time for a request to one of the [other partitions](super::other_partitions).
    OtherClient,
    OtherRequest(usize, RequestId, Box<Request>),
}

impl SimEvent {
    /// The node that handles this event, if any.
    fn node(&self) -> Option<usize> {
        match self {
            Self::Arrive((_, node), _) | Self::Request(node, ..) | Self::OtherRequest(node, ..) => Some(*node),
            Self::Tick(boot)
            | Self::Due(boot)
            | Self::Ping(boot)
            | Self::Heartbeat(boot)
            | Self::Sync(boot, _)
            | Self::JobDone(boot, _) => Some(boot.node),
            _ => None,
        }
    }
}

impl World<'_> {
    pub(super) fn schedule(&mut self, time_ms: u64, event: SimEvent) {
        self.last_event_seq += 1;
        self.event_queue.insert((time_ms, self.last_event_seq), event);
    }

    /// Schedules an event after a random delay.
    pub(super) fn schedule_in(&mut self, delay_ms: Range<u64>, event: SimEvent) {
        let time_ms = self.now_ms + self.rng.between(delay_ms.start, delay_ms.end);
        self.schedule(time_ms, event);
    }

    pub(super) fn run_events(&mut self) {
        let end = self.plan.troubled_ms + self.plan.calm_ms;
        while let Some(((time, _), event)) = self.event_queue.pop_first() {
            // A key that expires near the end causes an event, which also needs time to become stable. So does the end of a
            // transfer, which the nodes' retractions make longer than the clients' cells alone would.
            let quiet_at = (self.last_progress_ms + CONVERGENCE_MS).min(end + self.plan.calm_ms);
            if time > end.max(quiet_at) || self.violation.is_some() {
                break;
            }
            self.now_ms = time;
            self.trace.add_event(time, &event);
            self.dispatch(event);
        }
    }

    /// Handles an event, or queues it if its node is busy.
    fn dispatch(&mut self, event: SimEvent) {
        match event.node() {
            Some(node) if self.is_busy(node) => self.nodes[node].queued_events.push_back(event),
            Some(node) => {
                self.handle(event);
                self.simulate_slowness(node);
            }
            None => self.handle(event),
        }
    }

    fn is_busy(&self, n: usize) -> bool {
        self.nodes[n].busy_until_ms > self.now_ms || !self.nodes[n].queued_events.is_empty()
    }

    /// A slow node does nothing else for a while.
    fn simulate_slowness(&mut self, n: usize) {
        let step_ms = self.nodes[n].faults.event_delay_ms;
        if step_ms > 0 && self.nodes[n].process.is_some() {
            let until = self.now_ms + self.rng.between(step_ms / 2, step_ms * 2).max(1);
            self.nodes[n].busy_until_ms = until;
            self.count(Fault::SlowStep);
            self.schedule(until, SimEvent::Wake(n));
        }
    }

    fn wake(&mut self, n: usize) {
        while self.nodes[n].busy_until_ms <= self.now_ms
            && let Some(event) = self.nodes[n].queued_events.pop_front()
        {
            self.handle(event);
            self.simulate_slowness(n);
        }
    }

    fn handle(&mut self, event: SimEvent) {
        match event {
            SimEvent::Arrive((from, to), packet) => self.arrive(from, to, packet),
            SimEvent::Tick(boot)
            | SimEvent::Due(boot)
            | SimEvent::Ping(boot)
            | SimEvent::Heartbeat(boot)
            | SimEvent::Sync(boot, _)
            | SimEvent::JobDone(boot, _)
                if self.nodes[boot.node].boot_id != boot.id => {}
            SimEvent::Tick(boot) => {
                self.core_event(boot.node, Event::Tick);
                if self.rng.percent(60) {
                    self.advance_checkpoint(boot.node);
                }
                self.schedule(self.now_ms + TICK_MS, SimEvent::Tick(boot));
            }
            SimEvent::Due(boot) => {
                self.nodes[boot.node].is_due_scheduled = false;
                self.core_event(boot.node, Event::Due);
            }
            SimEvent::Heartbeat(boot) => {
                self.on_cluster(boot.node, Cluster::tick);
                self.schedule(self.now_ms + HEARTBEAT_MS, SimEvent::Heartbeat(boot));
            }
            SimEvent::Ping(boot) => self.ping(boot),
            SimEvent::Sicken => self.sicken(),
            SimEvent::Recover => self.recover(),
            SimEvent::Sync(boot, upto) => self.sync(boot.node, upto),
            SimEvent::JobDone(boot, result) => self.finish_job(boot.node, *result),
            SimEvent::Wake(node) => self.wake(node),
            SimEvent::Request(node, first, more) => self.handle_pipeline(node, first, more),
            SimEvent::Restart(node) => self.start(node),
            SimEvent::Discover(boot) => self.discover(boot),
            SimEvent::Client => self.send_request(),
            SimEvent::OtherClient => self.send_other_request(),
            SimEvent::OtherRequest(node, id, request) => self.core_event(node, Event::Client(id, *request)),
            SimEvent::Fault => self.inject_fault(),
            SimEvent::ClearFaults(node) => self.nodes[node].clear_faults(),
            SimEvent::Scene(step) => self.run_scenario(step),
            SimEvent::Heal => self.heal(),
            SimEvent::Layout => self.change_layout(),
            SimEvent::Rot => self.corrupt_record(),
            SimEvent::Copy => self.copy_node(),
            SimEvent::Upgrade => self.upgrade(),
            SimEvent::SetMetadata => self.set_metadata(),
            SimEvent::StopTwin => self.stop_twin(),
            SimEvent::Join => self.add_node(self.nodes.len(), unjoined_members()),
        }
    }
}
