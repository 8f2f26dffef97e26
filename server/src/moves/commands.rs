//! `DOT.SLOTS`: gathers keys in one slot, spreads them again, and shows the rules.

use std::sync::Arc;

use replica::{Answer, Operation, PartitionId, Request};

use crate::access::User;
use crate::base::resp::Reply;
use crate::cluster::buckets::MAX_PREFIX_BYTES;
use crate::cluster::slots::Known;
use crate::cluster::slots::default_slot::Policy;
use crate::cluster::slots::needs::{NOT_WRITABLE, Need, may_move};
use crate::cluster::slots::protocol::{Ballot, Progress};
use crate::cluster::slots::rules::{KeySet, Origin, Rules};
use crate::cluster::slots::transit::roster;
use crate::cluster::slots::two_phase::{self, Outcome};
use crate::moves::change::{self, Edit};
use crate::pipeline::arguments::Arguments;
use crate::pipeline::session::Session;
use crate::pipeline::spec::{Command, IN_TURN, NO_KEYS, on_connection, subcommands};
use crate::pipeline::step::Step;
use crate::pipeline::values::{named, text};
use crate::pipeline::{Host, audit};

pub(crate) static COMMANDS: &[Command] =
    &[on_connection("DOT.SLOTS", -2, &["admin", IN_TURN], NO_KEYS, "dot", "Moves keys into one slot or back.", run)
        .subcommands(subcommands::DOT_SLOTS)];

const USAGE: &str = "ERR DOT.SLOTS GATHER | SPREAD [ALL] [DATABASE n] [PREFIX p ..], DEFAULT, STATUS or SIZES";

/// Every request searches the rules for its key.
const MAX_RULES: usize = 256;

fn run(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let step = match (arguments.keyword(1).as_str(), arguments.len()) {
        ("STATUS", 2) => return status(node).into(),
        ("SIZES", 2) => return sizes(node),
        ("DEFAULT", 2) => use_default_slot(session, node),
        ("GATHER", 4..) if arguments.is(2, "AUTOMATIC") => {
            sets(arguments, 3).and_then(|sets| gather(sets, Origin::Automatic, session, node))
        }
        ("GATHER", 3..) => sets(arguments, 2).and_then(|sets| gather(sets, Origin::Operator, session, node)),
        ("SPREAD", 2) => spread_default_slot(session, node),
        ("SPREAD", 3..) => sets(arguments, 2).and_then(|sets| spread(sets, session, node)),
        _ => Err(Reply::error(USAGE)),
    };
    audit::record_started(step.unwrap_or_else(Step::Reply), arguments, session)
}

fn sets(arguments: &Arguments<'_>, mut at: usize) -> Result<Vec<KeySet>, Reply> {
    let mut sets = Vec::new();
    while at < arguments.len() {
        match (arguments.keyword(at).as_str(), arguments.len() - at) {
            ("ALL", _) => sets.push(KeySet::All),
            ("DATABASE", 2..) => {
                at += 1;
                sets.push(KeySet::Database(arguments.database(at)?));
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

fn gather(sets: Vec<KeySet>, origin: Origin, session: &Session, node: &Arc<Host>) -> Result<Step, Reply> {
    let is_wide = sets.iter().all(|set| !matches!(set, KeySet::Prefix(_)));
    if !is_wide && node.slots.known().rules().gathered.len() + sets.len() > MAX_RULES {
        return Err(Reply::error(format!("ERR at most {MAX_RULES} prefixes can be gathered: use shorter ones")));
    }
    if node.slots.policy() == Policy::Default {
        check_may_move(&sets, &session.user)?;
    }
    let description = format!("GATHER {}", KeySet::arguments(&sets));
    let mut choice = Choice::of(node);
    if origin == Origin::Automatic && sets.contains(&KeySet::All) && choice.policy == Policy::Default {
        // Otherwise the rule would be taken for that of the default slot, and end with it.
        choice.need.insert(KeySet::All);
    }
    change(description, choice, session, node, move |rules| sets.iter().for_each(|set| rules.gather(set, origin)))
}

fn spread(sets: Vec<KeySet>, session: &Session, node: &Arc<Host>) -> Result<Step, Reply> {
    let description = format!("SPREAD {}", KeySet::arguments(&sets));
    // Beneath the default slot, it only says what a later `SPREAD` may move.
    let mut after = node.slots.known().lasting_rules().clone();
    let is_spread = |sets: &[KeySet], gathered: &KeySet| sets.iter().any(|set| set.includes(gathered));
    after.gathered.retain(|gathered, _| !is_spread(&sets, gathered));
    if let Some((set, wider)) = sets.iter().find_map(|set| Some((set, after.gathering(set)?))) {
        return Err(Reply::error(format!("ERR {set} is gathered as part of {wider}: spread that")));
    }
    let mut choice = Choice::of(node);
    if choice.policy == Policy::Default {
        check_may_move(&sets, &session.user)?;
    }
    // They would be gathered again.
    choice.need.retain(|needed| !is_spread(&sets, needed) || !may_move(&session.user, needed));
    if sets.contains(&KeySet::All) && may_move(&session.user, &KeySet::All) {
        choice.policy = Policy::Spread;
    }
    change(description, choice, session, node, move |rules| rules.gathered.retain(|it, _| !is_spread(&sets, it)))
}

/// Ends the default slot. What scripts and transactions have used together stays gathered.
fn spread_default_slot(session: &Session, node: &Arc<Host>) -> Result<Step, Reply> {
    check_may_move(&[KeySet::All], &session.user)?;
    let rules = node.slots.known().rules().clone();
    if node.spread_rules(&rules).gathering(&KeySet::All).is_some() {
        return Err(Reply::error(
            "ERR a script, a transaction or an operator needs all keys in one slot: DOT.SLOTS SPREAD ALL spreads them all the same",
        ));
    }
    let choice = Choice { policy: Policy::Spread, ..Choice::of(node) };
    let own = Arc::clone(node);
    change("SPREAD".to_owned(), choice, session, node, move |rules| {
        if rules.gather_all_automatically() {
            *rules = own.spread_rules(rules);
        }
    })
}

/// Gathers all keys, and records from then on which are used together.
fn use_default_slot(session: &Session, node: &Arc<Host>) -> Result<Step, Reply> {
    check_may_move(&[KeySet::All], &session.user)?;
    // A task of its own stores the policy even if the client leaves.
    let task = tokio::task::spawn_local(gather_as_default(Arc::clone(&session.user), Arc::clone(node)));
    Ok(Step::Wait(Box::pin(async { task.await.unwrap_or_else(|why| Reply::error(format!("ERR {why}"))) })))
}

/// Stores the policy last, so that a gather that fails changes nothing.
async fn gather_as_default(user: Arc<User>, node: Arc<Host>) -> Reply {
    let apply = |rules: &mut Rules| {
        rules.gathered.insert(KeySet::All, Origin::Automatic);
    };
    let edit = Edit { apply: &apply, user: &user, description: "DEFAULT".to_owned(), max_bytes: None };
    if let Err(unmoved) = change::change(&edit, &node).await {
        return unmoved.into_reply();
    }
    match node.set_slot_policy(Policy::Default) {
        Ok(()) => Reply::ok(),
        Err(why) => Reply::error(format!("ERR {why}; the keys are gathered, but their use together is not recorded")),
    }
}

/// Refuses a user who may not write all keys of these sets. In the default slot a change moves no key at once, so the check
/// of the keys that move would let any user decide where those of others go later.
fn check_may_move(sets: &[KeySet], user: &User) -> Result<(), Reply> {
    if sets.iter().all(|set| may_move(user, set)) {
        return Ok(());
    }
    Err(Reply::error(format!("NOPERM {NOT_WRITABLE}; nothing was changed")))
}

/// That which makes nodes change the rules by themselves.
#[derive(Clone, PartialEq)]
struct Choice {
    policy: Policy,
    need: Need,
}

impl Choice {
    fn of(node: &Host) -> Self {
        Self { policy: node.slots.policy(), need: node.cross_slot.recorded_need() }
    }

    /// Stores what differs from an earlier choice. Needs that commands have added since then stay.
    fn replace(&self, before: &Self, node: &Arc<Host>) -> Result<(), String> {
        node.edit_need(|need| {
            need.retain(|set| self.need.contains(set) || !before.need.contains(set));
            need.extend(self.need.difference(&before.need).cloned());
        });
        if self.policy == before.policy { Ok(()) } else { node.set_slot_policy(self.policy) }
    }
}

/// Stores a choice and changes the rules. The choice comes first, or a node would undo the change.
fn change(
    description: String,
    choice: Choice,
    session: &Session,
    node: &Arc<Host>,
    apply: impl Fn(&mut Rules) + 'static,
) -> Result<Step, Reply> {
    let node = Arc::clone(node);
    let user = Arc::clone(&session.user);
    let before = Choice::of(&node);
    let version = node.slots.version();
    choice.replace(&before, &node).map_err(|why| Reply::error(format!("ERR {why}; nothing was changed")))?;
    Ok(Step::Wait(Box::pin(async move {
        let edit = Edit { apply: &apply, user: &user, description, max_bytes: None };
        let Err(unmoved) = change::change(&edit, &node).await else { return Reply::ok() };
        if node.slots.version() == version {
            // It has fitted into the metadata before.
            let _ = before.replace(&choice, &node);
        }
        unmoved.into_reply()
    })))
}

/// Describes the partitions that hold gathered keys and one-slot buckets. A size that is not known is nil.
fn sizes(node: &Host) -> Step {
    let partitions = node.slots.known().rules().common_partitions();
    let ask = |partition: &PartitionId| {
        [Operation::Count, Operation::Weigh].map(|operation| Request::new(*partition, "", operation))
    };
    Step::ask_all(partitions.iter().flat_map(ask).collect(), move |answers, node| {
        let view = node.view();
        let size = |answer: &Answer| match answer {
            Answer::Count(size, _) | Answer::Weighed(Some(size)) => Reply::Integer(*size as i64),
            _ => Reply::Null,
        };
        let describe = |(partition, [keys, bytes]): (PartitionId, &[Answer; 2])| {
            let owners = view.replicas(partition).serving.iter().map(|owner| text(view.name(*owner)));
            named([
                ("partition", Reply::Integer(partition.number().into())),
                ("keys", size(keys)),
                ("bytes", size(bytes)),
                ("owners", Reply::Array(owners.collect())),
            ])
        };
        Reply::Array(partitions.into_iter().zip(answers.as_chunks().0).map(describe).collect())
    })
}

fn describe_set(set: &KeySet, origin: Origin) -> Reply {
    let (kind, name) = match set {
        KeySet::All => ("ALL", Reply::Null),
        KeySet::Database(database) => ("DATABASE", text(database.to_string())),
        KeySet::Prefix(prefix) => ("PREFIX", Reply::copied(&prefix.0)),
    };
    let automatic = Reply::Integer((origin == Origin::Automatic).into());
    named([("keys", text(kind)), ("name", name), ("automatic", automatic)])
}

fn describe_rules(rules: &Rules) -> Reply {
    Reply::Array(rules.gathered.iter().map(|(set, origin)| describe_set(set, *origin)).collect())
}

fn status(node: &Host) -> Reply {
    let rules = node.slots.known().rules().clone();
    let together = if node.slots.has_default_slot() { describe_rules(&node.spread_rules(&rules)) } else { Reply::Null };
    let due = node.must_gather_for_joiner().then_some("gather");
    let without_keys = node.members_without_keys();
    let known = node.slots.known();
    named([
        ("version", Reply::Integer(known.state.version() as i64)),
        ("gathered", describe_rules(known.rules())),
        ("buckets", Reply::array(known.rules().buckets.iter().cloned())),
        ("move", describe_move(&known, node).unwrap_or(Reply::Null)),
        ("policy", text(known.policy.name())),
        ("due", due.map_or(Reply::Null, text)),
        ("stays-together", together),
        ("without-keys", without_keys.map_or(Reply::Null, text)),
    ])
}

fn describe_move(known: &Known, node: &Host) -> Option<Reply> {
    let state = &known.state;
    let view = node.view();
    let roster = roster(&view);
    let shown = match state.proposal().filter(|proposal| !proposal.is_withdrawn || !known.is_in_transit) {
        Some(proposal) => {
            let stage = if proposal.is_withdrawn { "aborted" } else { "draining" };
            let failure = proposal
                .is_withdrawn
                .then(|| "a node was unreachable, or its commands in flight have not ended in time".to_owned());
            Move {
                failure,
                ..Move::new(&proposal.description, proposal.ballot, stage, proposal.change.sources().len())
            }
        }
        None if state.history.former.is_empty() => earlier_move(&known.two_phase)?,
        None => {
            let stage = match state.lagging(&roster) {
                _ if !known.is_in_transit => "done",
                Some(_) => "committing",
                None => "copying",
            };
            let searcher = roster.alive.first().and_then(|searcher| state.reports.get(searcher));
            let failure = searcher.filter(|_| known.is_in_transit).and_then(|report| report.failure.clone());
            Move {
                progress: state.progress(),
                failure,
                ..Move::new(&state.history.description, state.ballot()?, stage, known.sources().len())
            }
        }
    };
    let absent = state.search.iter().flat_map(|search| search.absent.intersection(&roster.members));
    Some(named([
        ("change", text(shown.change)),
        ("driver", text(view.name(shown.ballot.driver))),
        ("state", text(shown.stage)),
        ("partitions", Reply::count(shown.partitions)),
        ("partitions-done", Reply::Integer(shown.progress.partitions as i64)),
        ("keys", Reply::Integer(shown.progress.keys as i64)),
        ("bytes", Reply::Integer(shown.progress.bytes as i64)),
        ("waits-for", known.awaited.map_or(Reply::Null, |other| text(view.name(other)))),
        ("failure", shown.failure.map_or(Reply::Null, text)),
        ("missed-by", Reply::Array(absent.map(|other| text(view.name(*other))).collect())),
    ]))
}

struct Move<'k> {
    change: &'k str,
    ballot: Ballot,
    stage: &'static str,
    partitions: usize,
    progress: Progress,
    failure: Option<String>,
}

impl<'k> Move<'k> {
    fn new(change: &'k str, ballot: Ballot, stage: &'static str, partitions: usize) -> Self {
        Self { change, ballot, stage, partitions, progress: Progress::default(), failure: None }
    }
}

/// Describes the last move of release 0.3.0.
fn earlier_move(state: &two_phase::State) -> Option<Move<'_>> {
    let proposal = state.proposals.last()?;
    let stage = match state.outcome(proposal) {
        Outcome::Aborted => "aborted",
        Outcome::Committed if state.unswept().is_some() => "removing old copies",
        Outcome::Committed => "done",
        Outcome::Open | Outcome::Agreed => "committing",
    };
    Some(Move {
        progress: state.votes.get(&proposal.ballot.driver).map(|vote| vote.progress).unwrap_or_default(),
        failure: state.votes_on(proposal.ballot).find_map(|vote| vote.failure.clone()),
        ..Move::new(&proposal.description, proposal.ballot, stage, proposal.change.sources().len())
    })
}
