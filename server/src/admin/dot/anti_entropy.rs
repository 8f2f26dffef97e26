//! `DOT.ENTROPY` and `DOT.SCRUB`: replication lag between nodes, and the check for damaged data.

use std::collections::BTreeMap;
use std::sync::Arc;

use replica::{Answer, NodeId, Operation};

use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::requests::per_partition;
use crate::pipeline::session::Session;
use crate::pipeline::spec::{Command, NO_KEYS, on_connection};
use crate::pipeline::step::Step;
use crate::pipeline::values::named;

pub(crate) static COMMANDS: &[Command] = &[
    on_connection(
        "DOT.ENTROPY",
        1,
        &["readonly", "admin"],
        NO_KEYS,
        "dot",
        "Returns, for each peer, how many events it lacks and how many this node lacks.",
        entropy,
    ),
    on_connection(
        "DOT.SCRUB",
        1,
        &["admin"],
        NO_KEYS,
        "dot",
        "Starts a background check of all data on this node, which repairs any damage.",
        scrub,
    ),
];

/// A reachable node that lacks this many events counts as behind, whatever the write rate.
pub(crate) const BEHIND_EVENTS: u64 = 10_000;

/// The events that a peer and this node lack from each other, summed over all partitions.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lag {
    /// Events that the peer lacks, according to its last report.
    pub(crate) missing_there: u64,
    /// Events that the peer has and this node lacks.
    pub(crate) missing_here: u64,
    differing: u64,
}

/// Sums the answers of all partitions for each peer.
pub(crate) fn lags(answers: &[Answer]) -> BTreeMap<NodeId, Lag> {
    let mut sums: BTreeMap<NodeId, Lag> = BTreeMap::new();
    for answer in answers {
        let Answer::Entropy(peers) = answer else { continue };
        for peer in peers {
            let lag = sums.entry(peer.node).or_default();
            lag.missing_there = lag.missing_there.saturating_add(peer.missing_there);
            lag.missing_here = lag.missing_here.saturating_add(peer.missing_here);
            lag.differing += u64::from(peer.missing_there > 0 || peer.missing_here > 0);
        }
    }
    sums
}

fn entropy(_: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    Step::ask_all(per_partition(session, node, &Operation::Entropy), |answers, node| {
        let view = node.view();
        let described = lags(&answers).into_iter().map(|(other, Lag { missing_there, missing_here, differing })| {
            named([
                ("node", Reply::bulk(view.name(other))),
                ("missing-there", Reply::Integer(missing_there as i64)),
                ("missing-here", Reply::Integer(missing_here as i64)),
                ("partitions-differing", Reply::Integer(differing as i64)),
            ])
        });
        Reply::Array(described.collect())
    })
}

fn scrub(_: &Arguments<'_>, _: &mut Session, node: &Arc<Host>) -> Step {
    node.storage.scrubs.start();
    node.send_to_workers(&replica::Event::Scrub);
    Reply::ok().into()
}
