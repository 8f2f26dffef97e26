//! `DOT.WITH` and `DOT.SESSION`: quorums and receipts for a command, and causal sessions.

use std::sync::Arc;

use replica::{AckLevel, Answer, Operation, Part, Read, Receipt, Request, View};

use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::group::call::joined_keys;
use crate::pipeline::options::{WithOptions, with_options};
use crate::pipeline::session::{Continuation, Coverage, Session};
use crate::pipeline::spec::{Command, IN_TURN, KeySpec, NO_KEYS, on_connection};
use crate::pipeline::step::Step;
use crate::pipeline::values::named;

pub(crate) static COMMANDS: &[Command] = &[
    on_connection(
        "DOT.WITH",
        -2,
        &["movablekeys", "noscript"],
        KeySpec::Inner,
        "dot",
        "Runs a command with these quorums; without a command, sets them for this connection.",
        with,
    ).takes("(R n | W n | PR n | PW n | DW n | STRICT | SLOPPY | MONOTONIC | LOCALITY (ZONE | CLUSTER) | TIMEOUT ms | RECEIPT) .. [command [argument ..]]"),
    on_connection(
        "DOT.SESSION",
        -1,
        &["fast", IN_TURN],
        NO_KEYS,
        "dot",
        "Starts, resumes or ends a causal session, whose replies are never older than what it has seen.",
        keep_session,
    ).takes("[OFF | token]"),
];

pub(crate) fn with(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let WithOptions { quorums, wants_receipt: receipt, inner_index: inner } = match with_options(arguments) {
        Ok(with) => with,
        Err(refused) => return refused.into(),
    };
    if inner >= arguments.len() {
        if receipt {
            return Reply::error("ERR RECEIPT applies to a single command: DOT.WITH RECEIPT command ..").into();
        }
        session.quorums = quorums.or(session.quorums);
        return Reply::ok().into();
    }
    if arguments.is(inner, "DOT.WITH") {
        return Reply::error("ERR DOT.WITH does not nest").into();
    }
    let before = session.quorums;
    session.quorums = quorums.or(before);
    session.coverage = receipt.then(Coverage::default);
    let coverage = session.coverage.clone();
    let step = crate::pipeline::dispatch::run_inner(&arguments.after(inner), session, node);
    session.quorums = before;
    session.coverage = None;
    match coverage {
        Some(coverage) => {
            session.continuation = session.continuation.take().map(before_receipts);
            Receipts { per_key: Vec::new(), coverage, node: Arc::clone(node) }.wrap(step)
        }
        None => step,
    }
}

/// Applies the rest of a command to the first half of a reply with receipts.
fn before_receipts(rest: Continuation) -> Continuation {
    Box::new(move |reply, session, node| {
        let Reply::Array(mut pair) = reply else { return rest(reply, session, node) };
        rest(pair.remove(0), session, node).map_reply(|reply| Reply::Array([reply].into_iter().chain(pair).collect()))
    })
}

/// Starts, resumes or ends the connection's session. The returned token lets another connection continue it.
fn keep_session(arguments: &Arguments<'_>, session: &mut Session, _: &Arc<Host>) -> Step {
    if arguments.len() > 2 {
        return Reply::wrong_number_of_arguments("dot.session").into();
    }
    if arguments.is(1, "OFF") {
        session.seen = None;
        return Reply::ok().into();
    }
    let seen = session.seen.clone().unwrap_or_default();
    if arguments.len() == 2
        && let Err(why) = seen.join_text(arguments.get(1))
    {
        return Reply::error(format!("BADCONTEXT {why}")).into();
    }
    let text = seen.to_text();
    session.seen = Some(seen);
    match text {
        Ok(text) => Reply::bulk(text).into(),
        Err(why) => Reply::error(format!("ERR {why}")).into(),
    }
}

/// The receipts of one command's requests so far.
struct Receipts {
    per_key: Vec<Receipt>,
    coverage: Coverage,
    node: Arc<Host>,
}

impl Receipts {
    /// Wraps a step so that its reply includes a receipt for each request. Requests that a blocking command makes while
    /// it waits are left out.
    fn wrap(mut self, step: Step) -> Step {
        match step {
            Step::Short(..) => self.wrap(step.expanded()),
            Step::Ask(requests, finish) => {
                let are_pre_reads = requests.iter().all(|it| matches!(it.operation, Operation::Read(Read::Summary)));
                // Joined requests share one answer.
                let count = |request: &Request| joined_keys(&request.operation).map_or(1, |keys| keys.len());
                let counts: Vec<usize> = requests.iter().map(count).collect();
                let recording = move |answers: Vec<Answer>, node: &Arc<Host>| {
                    let before = self.per_key.len();
                    let each =
                        answers.iter().zip(counts).flat_map(|(answer, count)| std::iter::repeat_n(answer, count));
                    each.for_each(|answer| self.record(answer));
                    let next = finish(answers, node);
                    // Drop the receipts of reads that only prepared a conditional write.
                    if are_pre_reads && matches!(next, Step::Ask(..)) {
                        self.per_key.truncate(before);
                    }
                    self.wrap(next)
                };
                Step::Ask(requests, Box::new(recording))
            }
            Step::Compute(..) => step.map_next(|next, _| self.wrap(next)),
            last => last.map_reply(|reply| self.attach_to(reply)),
        }
    }

    fn record(&mut self, answer: &Answer) {
        match answer {
            Answer::Written(written) => self.per_key.push(written.receipt.clone()),
            Answer::Found(found) => self.per_key.push(found.receipt.clone()),
            other => other.covered_by().into_iter().for_each(|receipt| self.coverage.borrow_mut().add(receipt)),
        }
    }

    /// Pairs the reply with the receipts. An error is returned alone, because clients would take an array for success.
    fn attach_to(self, reply: Reply) -> Reply {
        if matches!(reply, Reply::Error(_)) {
            return reply;
        }
        let view = self.node.view();
        let coverage = Some(self.coverage.take()).filter(|it| !it.holders.is_empty());
        let receipts = self.per_key.iter().chain(&coverage).map(|receipt| describe_receipt(receipt, &view));
        Reply::Array(vec![reply, Reply::Array(receipts.collect())])
    }
}

fn describe_receipt(receipt: &Receipt, view: &View) -> Reply {
    let names = |nodes: &mut dyn Iterator<Item = replica::NodeId>| {
        Reply::Array(nodes.map(|node| Reply::bulk(view.name(node))).collect())
    };
    let on_disk = receipt.holders.iter().filter(|holder| holder.medium == AckLevel::Disk).map(|holder| holder.node);
    named([
        ("owners", names(&mut receipt.nodes(Part::Owner))),
        ("stand-ins", names(&mut receipt.nodes(Part::StandIn))),
        ("on-disk", names(&mut on_disk.into_iter())),
    ])
}
