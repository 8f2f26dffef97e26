//! `SLOWLOG` and `LATENCY`: the commands that executed slowly, and the causes of delays.

use std::sync::Arc;

use crate::base::resp::{Reply, parse_integer};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::session::Session;
use crate::pipeline::spec::{Command, NO_KEYS, on_connection, subcommands};
use crate::pipeline::step::Step;

const GROUP: &str = "server";

pub(crate) static COMMANDS: &[Command] = &[
    on_connection("SLOWLOG", -2, &["admin"], NO_KEYS, GROUP, "Reads or clears the log of slow commands.", slowlog)
        .subcommands(subcommands::SLOWLOG),
    on_connection(
        "LATENCY",
        -2,
        &["admin"],
        NO_KEYS,
        GROUP,
        "Returns delays by cause, and latencies by command group.",
        latency,
    )
    .subcommands(subcommands::LATENCY),
];

fn integer(number: u64) -> Reply {
    Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

fn slowlog(arguments: &Arguments<'_>, _: &mut Session, node: &Arc<Host>) -> Step {
    let count = match (arguments.len(), parse_integer(arguments.get(2))) {
        (2, _) => Some(10),
        (3, Some(-1)) => Some(usize::MAX),
        (3, Some(count)) => usize::try_from(count).ok(),
        _ => None,
    };
    let reply = match (arguments.keyword(1).as_str(), count) {
        ("GET", Some(count)) => Reply::Array(node.slow_log.latest(count)),
        ("GET", None) => Reply::error("ERR count should be greater than or equal to -1"),
        ("LEN", _) => Reply::count(node.slow_log.len()),
        ("RESET", _) => {
            node.slow_log.clear();
            Reply::ok()
        }
        _ => subcommands::unknown(arguments),
    };
    reply.into()
}

fn latency(arguments: &Arguments<'_>, _: &mut Session, node: &Arc<Host>) -> Step {
    let reply = match arguments.keyword(1).as_str() {
        "HISTOGRAM" => histograms(arguments, node),
        "LATEST" => latest_delays(node),
        "HISTORY" => delays_of(arguments, node),
        "RESET" => reset_delays(arguments, node),
        "DOCTOR" => Reply::Verbatim(explain_delays(node)),
        _ => subcommands::unknown(arguments),
    };
    reply.into()
}

/// Returns histograms in Redis' format, but per command group (`COMMAND DOCS` has each command's group).
fn histograms(arguments: &Arguments<'_>, node: &Host) -> Reply {
    let is_wanted =
        |family: &str| arguments.len() == 2 || arguments.skip(2).any(|it| it.eq_ignore_ascii_case(family.as_bytes()));
    let all = node.latencies.histograms().into_iter().filter(|(family, ..)| is_wanted(family));
    Reply::map(all.map(|(family, calls, buckets)| {
        let buckets = Reply::map(buckets.into_iter().map(|(micros, count)| (integer(micros), integer(count))));
        let fields = [(Reply::copied(b"calls"), integer(calls)), (Reply::copied(b"histogram_usec"), buckets)];
        (Reply::copied(family.as_bytes()), Reply::map(fields))
    }))
}

fn latest_delays(node: &Host) -> Reply {
    let mut events = Vec::new();
    for (cause, history) in node.disk.delays.histories().iter() {
        let Some(last) = history.samples.back() else { continue };
        events.push(Reply::Array(vec![
            Reply::bulk(cause.name()),
            integer(last.at_s),
            integer(last.ms),
            integer(history.max_ms),
        ]));
    }
    Reply::Array(events)
}

fn delays_of(arguments: &Arguments<'_>, node: &Host) -> Reply {
    let histories = node.disk.delays.histories();
    let history = histories.iter().find(|(cause, _)| cause.name().as_bytes() == arguments.get(2));
    let samples = history.into_iter().flat_map(|(_, history)| &history.samples);
    Reply::Array(samples.map(|sample| Reply::Array(vec![integer(sample.at_s), integer(sample.ms)])).collect())
}

fn reset_delays(arguments: &Arguments<'_>, node: &Host) -> Reply {
    let mut histories = node.disk.delays.histories();
    let before = histories.len();
    histories.retain(|cause, _| arguments.len() > 2 && arguments.skip(2).all(|name| name != cause.name().as_bytes()));
    Reply::count(before - histories.len())
}

fn explain_delays(node: &Host) -> String {
    let threshold_ms = node.config.latency_monitor_threshold.get();
    let histories = node.disk.delays.histories().clone();
    if histories.is_empty() {
        return match threshold_ms {
            0 => "No delays are recorded, because latency-monitor-threshold is 0.\n".to_owned(),
            _ => format!("This node has had no delay of {threshold_ms} ms or more (latency-monitor-threshold).\n"),
        };
    }
    let mut text = String::new();
    for (cause, history) in histories {
        let seconds = history.samples.len();
        text += &format!(
            "{}: up to {} ms, in {seconds} different seconds. {}\n",
            cause.name(),
            history.max_ms,
            cause.advice()
        );
    }
    text
}
