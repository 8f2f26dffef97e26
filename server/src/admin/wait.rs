//! `WAIT` and `WAITAOF`: count the owners that hold the connection's last write, in memory or on disk.

use std::sync::Arc;
use std::time::Duration;

use replica::{Answer, Context, NodeId, Operation, Part, PartitionId, Request};
use tokio::time::{Instant, sleep};

use crate::base::resp::{Reply, parse_integer};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::requests::{partition_request, request};
use crate::pipeline::session::{Events, LastEvent, Session};
use crate::pipeline::spec::{ANYWHERE, Command, IN_TURN, NO_KEYS, on_connection};
use crate::pipeline::step::Step;
use crate::types::blocking::parse_timeout_ms;

pub(crate) static COMMANDS: &[Command] = &[
    on_connection(
        "WAIT",
        3,
        &["noscript", "blocking", IN_TURN, ANYWHERE],
        NO_KEYS,
        "generic",
        "Waits until a number of other owners hold this connection's last write, and returns how many do.",
        wait,
    )
    .takes("numreplicas ms")
    .categories(&["connection", "slow"]),
    on_connection(
        "WAITAOF",
        4,
        &["noscript", "blocking", IN_TURN, ANYWHERE],
        NO_KEYS,
        "generic",
        "Waits until one owner and a number of others have the last write on disk, and returns both counts.",
        wait_for_disk,
    )
    .takes("numlocal numreplicas ms")
    .categories(&["connection", "slow"]),
];

/// The interval between polls of the owners.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The number of holders of the last write to wait for. One of them counts as Redis' master.
struct WaitTarget {
    operation: Operation,
    holders: usize,
    timeout_ms: u64,
}

fn wait(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let Some(wanted) = parse_integer(arguments.get(1)) else { return Reply::not_an_integer().into() };
    let timeout_ms = match parse_timeout_ms(arguments.get(2)) {
        Ok(timeout_ms) => timeout_ms,
        Err(refused) => return refused.into(),
    };
    let holders = usize::try_from(wanted).map_or(0, |others| others.saturating_add(1));
    let target = WaitTarget { operation: Operation::Explain, holders, timeout_ms };
    target.step(session, node, |holders| Reply::count(holders.saturating_sub(1)))
}

fn wait_for_disk(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let numbers = (1..4).map(|at| parse_integer(arguments.get(at))).collect::<Option<Vec<_>>>();
    let reason = match numbers.as_deref() {
        Some([local, ..]) if !(0..=1).contains(local) => "ERR value is out of range, value must between 0 and 1",
        Some([_, others, _]) if *others < 0 => "ERR value is out of range, must be positive",
        Some([_, _, timeout_ms]) if *timeout_ms < 0 => "ERR timeout is negative",
        Some([1, ..]) if node.options.promises_no_disk() => {
            "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled."
        }
        Some(_) => "",
        None => "ERR value is not an integer or out of range",
    };
    let (true, Some([local, others, timeout_ms])) = (reason.is_empty(), numbers.as_deref()) else {
        return Reply::error(reason).into();
    };
    // Wait for one holder more than `others`, because the first counts as the master.
    let holders = if *others > 0 { others.unsigned_abs() as usize + 1 } else { *local as usize };
    let target = WaitTarget { operation: Operation::ExplainStored, holders, timeout_ms: timeout_ms.unsigned_abs() };
    target.step(session, node, |holders| Reply::array([holders.min(1) as i64, holders.saturating_sub(1) as i64]))
}

impl WaitTarget {
    fn step(self, session: &Session, node: &Arc<Host>, reply: fn(usize) -> Reply) -> Step {
        let by_key = |(key, own): Events| (request(session, node, &key, self.operation.clone()), own);
        let by_partition = |(partition, dot): LastEvent| {
            (
                Request { partition, ..partition_request(session, node, self.operation.clone()) },
                Context::from_iter([dot]),
            )
        };
        let last = &session.last_write;
        let polls = Vec::from_iter(last.get().into_iter().map(by_key).chain(last.direct().map(by_partition)));
        if polls.is_empty() {
            // With no write, every reachable owner counts. For `WAITAOF`, this node counts only if it is durable.
            let view = node.view();
            let has_no_disk = self.operation == Operation::ExplainStored && node.options.promises_no_disk();
            let counts = |other: &&NodeId| view.alive.contains(other) && !(has_no_disk && **other == node.id);
            let alive = |partition| view.replicas(partition).serving.iter().filter(counts).count();
            return reply(PartitionId::all().map(alive).min().unwrap_or(0)).into();
        }
        let deadline = (self.timeout_ms > 0).then(|| Instant::now() + Duration::from_millis(self.timeout_ms));
        let node = Arc::clone(node);
        let can_block = session.has_connection();
        let wanted = self.holders;
        Step::Wait(Box::pin(async move {
            // Keep the highest count: an owner that has confirmed once still holds the write.
            let mut highest = 0;
            loop {
                // An owner that has not confirmed by the timeout is not counted.
                let left_ms = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()).as_millis());
                let in_flight = polls.iter().map(|(request, own)| {
                    let default_ms = request.timeout_ms.map_or(node.config.timeout_ms.get(), u64::from);
                    let limit_ms = left_ms.map_or(default_ms, |left_ms| default_ms.min(left_ms as u64)).max(1);
                    let timeout_ms = u32::try_from(limit_ms).ok();
                    (node.ask(Request { timeout_ms, ..request.clone() }), own)
                });
                // Send all polls before awaiting any.
                let in_flight: Vec<_> = in_flight.collect();
                let mut holders = usize::MAX;
                for (answer, own) in in_flight {
                    holders = holders.min(holders_of(answer.await, own));
                }
                highest = highest.max(holders);
                if highest >= wanted || !can_block || deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                    return reply(highest);
                }
                sleep(POLL_INTERVAL).await;
            }
        }))
    }
}

/// Counts the owners that hold these events.
fn holders_of(answer: Answer, own: &Context) -> usize {
    let Answer::Explained(reports) = answer else { return 0 };
    let owners = reports.iter().filter(|(_, part, _)| *part == Part::Owner);
    owners.filter(|(_, _, report)| report.as_ref().is_some_and(|report| report.clock.covers(own))).count()
}
