//! `DOT.ENTROPY` and `DOT.SCRUB`: replication lag between nodes, and the check for damaged data.

use std::collections::BTreeMap;
use std::sync::Arc;

use replica::{Answer, NodeId, Operation};

use crate::command::requests::everywhere;
use crate::command::spec::{Command, NO_KEYS, on_connection};
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::session::Session;
use crate::request::step::Step;
use crate::resp::Reply;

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
pub(crate) struct Lack {
    /// Events that the peer lacks, according to its last report.
    pub(crate) there: u64,
    /// Events that the peer has and this node lacks.
    pub(crate) here: u64,
    partitions: u64,
}

/// Sums the answers of all partitions for each peer.
pub(crate) fn lacks(answers: &[Answer]) -> BTreeMap<NodeId, Lack> {
    let mut sums: BTreeMap<NodeId, Lack> = BTreeMap::new();
    for answer in answers {
        let Answer::Entropy(peers) = answer else { continue };
        for peer in peers {
            let lack = sums.entry(peer.node).or_default();
            lack.there = lack.there.saturating_add(peer.missing_there);
            lack.here = lack.here.saturating_add(peer.missing_here);
            lack.partitions += u64::from(peer.missing_there > 0 || peer.missing_here > 0);
        }
    }
    sums
}

fn entropy(_: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    Step::ask_all(everywhere(session, node, &Operation::Entropy), |answers, node| {
        let view = node.view();
        let described = lacks(&answers).into_iter().map(|(other, Lack { there, here, partitions })| {
            Reply::map([
                (Reply::copied(b"node"), Reply::bulk(view.name(other))),
                (Reply::copied(b"missing-there"), Reply::Integer(there as i64)),
                (Reply::copied(b"missing-here"), Reply::Integer(here as i64)),
                (Reply::copied(b"partitions-differing"), Reply::Integer(partitions as i64)),
            ])
        });
        Reply::Array(described.collect())
    })
}

fn scrub(_: &Arguments<'_>, _: &mut Session, node: &Arc<Node>) -> Step {
    node.scrubs.begin();
    node.tell_all(&replica::Event::Scrub);
    Reply::ok().into()
}
