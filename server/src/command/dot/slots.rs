//! `DOT.SLOTS`: gathers keys in one slot, spreads them again, and shows the rules.

use std::sync::Arc;

use crate::command::dot::buckets::MAX_PREFIX_BYTES;
use crate::command::dot::{named, text};
use crate::command::slot_moves::{self, Edit};
use crate::command::spec::subcommands;
use crate::command::spec::{Command, IN_TURN, NO_KEYS, on_connection};
use crate::keyspace::slots::Known;
use crate::keyspace::slots::protocol::{Outcome, Progress, Proposal, Stage};
use crate::keyspace::slots::rules::{KeySet, Origin, Rules};
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::flow::Step;
use crate::request::session::Session;
use crate::resp::Reply;

pub(crate) static COMMANDS: &[Command] = &[on_connection(
    "DOT.SLOTS",
    -2,
    &["admin", IN_TURN],
    NO_KEYS,
    "dot",
    "GATHER | SPREAD [ALL] [DATABASE n] [PREFIX p ..]; STATUS: moves existing keys into one slot or back, or shows the rules and the last move.",
    run,
)
.subcommands(subcommands::DOT_SLOTS)];

const USAGE: &str = "ERR DOT.SLOTS GATHER | SPREAD [ALL] [DATABASE n] [PREFIX p ..], or STATUS";

/// Every request searches the rules for its key.
const MAX_RULES: usize = 256;

fn run(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    match (arguments.keyword(1).as_str(), arguments.len()) {
        ("STATUS", 2) => Ok(status(node).into()),
        ("GATHER", 3..) => sets(arguments, node).and_then(|sets| gather(sets, session, node)),
        ("SPREAD", 3..) => sets(arguments, node).and_then(|sets| spread(sets, session, node)),
        _ => Err(Reply::error(USAGE)),
    }
    .unwrap_or_else(Step::Reply)
}

fn sets(arguments: &Arguments<'_>, node: &Node) -> Result<Vec<KeySet>, Reply> {
    let (mut sets, mut at) = (Vec::new(), 2);
    while at < arguments.len() {
        match (arguments.keyword(at).as_str(), arguments.len() - at) {
            ("ALL", _) => sets.push(KeySet::All),
            ("DATABASE", 2..) => {
                at += 1;
                sets.push(KeySet::Database(arguments.database(at, node)?));
            }
            ("PREFIX", 2..) if arguments.skip(at + 1).all(|prefix| (1..=MAX_PREFIX_BYTES).contains(&prefix.len())) => {
                sets.extend(arguments.skip(at + 1).map(|prefix| KeySet::Prefix(prefix.into())));
                break;
            }
            ("PREFIX", 2..) => return Err(Reply::error(format!("ERR a prefix has 1 to {MAX_PREFIX_BYTES} bytes"))),
            _ => return Err(Reply::error(USAGE)),
        }
        at += 1;
    }
    Ok(sets)
}

fn gather(sets: Vec<KeySet>, session: &Session, node: &Arc<Node>) -> Result<Step, Reply> {
    let is_wide = sets.iter().all(|set| !matches!(set, KeySet::Prefix(_)));
    if !is_wide && node.slots.known().rules().gathered.len() + sets.len() > MAX_RULES {
        return Err(Reply::error(format!("ERR at most {MAX_RULES} prefixes can be gathered: use shorter ones")));
    }
    let description = format!("GATHER {}", KeySet::arguments(&sets));
    Ok(change(description, session, node, move |rules| sets.iter().for_each(|set| rules.gather(set, Origin::Operator))))
}

fn spread(sets: Vec<KeySet>, session: &Session, node: &Arc<Node>) -> Result<Step, Reply> {
    let description = format!("SPREAD {}", KeySet::arguments(&sets));
    let mut after = node.slots.known().rules().clone();
    let remove =
        |sets: &[KeySet], rules: &mut Rules| rules.gathered.retain(|it, _| !sets.iter().any(|set| set.includes(it)));
    remove(&sets, &mut after);
    if let Some((set, wider)) = sets.iter().find_map(|set| Some((set, after.gathering(set)?))) {
        return Err(Reply::error(format!("ERR {set} is gathered as part of {wider}: spread that")));
    }
    Ok(change(description, session, node, move |rules| remove(&sets, rules)))
}

fn change(description: String, session: &Session, node: &Arc<Node>, apply: impl Fn(&mut Rules) + 'static) -> Step {
    let node = Arc::clone(node);
    let user = Arc::clone(&session.user);
    Step::Wait(Box::pin(async move {
        let changed = slot_moves::change(
            &Edit { apply: &apply, user: &user, description, max_bytes: None },
            &mut Vec::new(),
            &node,
        )
        .await;
        changed.map_or_else(slot_moves::Unmoved::into_reply, |()| Reply::ok())
    }))
}

fn status(node: &Node) -> Reply {
    let known = node.slots.known();
    let gathered = known.rules().gathered.iter().map(|(set, origin)| {
        let (kind, name) = match set {
            KeySet::All => ("ALL", Reply::Null),
            KeySet::Database(database) => ("DATABASE", text(database.to_string())),
            KeySet::Prefix(prefix) => ("PREFIX", Reply::copied(&prefix.0)),
        };
        let automatic = Reply::Integer((*origin == Origin::Automatic).into());
        named([("keys", text(kind)), ("name", name), ("automatic", automatic)])
    });
    named([
        ("version", Reply::Integer(known.state.version() as i64)),
        ("gathered", Reply::Array(gathered.collect())),
        ("buckets", Reply::array(known.rules().buckets.iter().cloned())),
        ("move", known.state.proposals.last().map_or(Reply::Null, |last| describe_move(last, &known, node))),
    ])
}

fn describe_move(proposal: &Proposal, known: &Known, node: &Node) -> Reply {
    let (state, ballot) = (&known.state, proposal.ballot);
    let stage = match (state.outcome(proposal), state.common_stage(proposal)) {
        (Outcome::Aborted, _) => "aborted",
        (Outcome::Committed, _) if state.unswept().is_some() => "removing old copies",
        (Outcome::Committed, _) => "done",
        _ if state.is_copied(proposal) => "committing",
        (_, None | Some(Stage::Drained)) => "draining",
        _ => "copying",
    };
    let driver = state.votes.get(&ballot.driver).filter(|vote| vote.ballot == ballot);
    let Progress { partitions, keys, bytes } = driver.map(|vote| vote.progress).unwrap_or_default();
    let view = node.view();
    named([
        ("change", text(proposal.description.as_str())),
        ("driver", text(view.name(ballot.driver))),
        ("state", text(stage)),
        ("partitions", Reply::count(proposal.change.sources().len())),
        ("partitions-done", Reply::Integer(partitions as i64)),
        ("keys", Reply::Integer(keys as i64)),
        ("bytes", Reply::Integer(bytes as i64)),
        ("waits-for", known.awaited.map_or(Reply::Null, |other| text(view.name(other)))),
        ("failure", state.votes_on(ballot).find_map(|vote| vote.failure.clone()).map_or(Reply::Null, text)),
    ])
}
