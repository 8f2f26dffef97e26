//! Changes the slot rules: proposes the move of the keys, and waits for its outcome. [`copy`] has the driver's work.

pub(crate) mod copy;

use std::sync::Arc;
use std::time::Duration;

use replica::{Capabilities, Namespace};
use tokio::time::{Instant, sleep};

use crate::acl::{Access, User};
use crate::keyspace::slots::Footprint;
use crate::keyspace::slots::protocol::{self, Ballot, Outcome, State};
use crate::keyspace::slots::rules::{Change, KeySet, MAX_AUTOMATIC_PREFIXES, Origin, Rules};
use crate::node::Node;
use crate::node::cross_slot::{NOT_WRITABLE, Need, may_move};
use crate::node::slot_moves::{Digests, roster};
use crate::request::slot_call::cross_slot_error;
use crate::resp::Reply;

/// The time for which a move waits for an unreachable node, or is tried again after an abort.
const PATIENCE: Duration = Duration::from_secs(5);
const MIN_ATTEMPTS: usize = 3;
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The time for which keys that were too large are not measured again.
const SIZE_VALIDITY: Duration = Duration::from_secs(60);

/// The reason why the rules were not changed.
pub(crate) enum Unmoved {
    TooLarge,
    /// The reply to an operator.
    Failed(Reply),
}

impl Unmoved {
    fn because(code: &str, why: impl std::fmt::Display) -> Self {
        Self::Failed(Reply::error(format!("{code} {why}; nothing was changed")))
    }

    pub(crate) fn into_reply(self) -> Reply {
        match self {
            Self::TooLarge => Reply::error("ERR the keys are larger than auto-slot-max-bytes"),
            Self::Failed(reply) => reply,
        }
    }
}

/// A change of the rules.
pub(crate) struct Edit<'e> {
    pub(crate) apply: &'e dyn Fn(&mut Rules),
    pub(crate) description: String,
    /// The user who asks for it.
    pub(crate) user: &'e User,
    pub(crate) max_bytes: Option<u64>,
}

/// Gathers the keys that a command on this database needs, unless the settings forbid that. Renews the digests of the
/// watched keys that have not changed.
///
/// # Errors
/// The reply to the command.
pub(crate) async fn gather(
    need: &Need,
    user: &User,
    database: Namespace,
    watched: &mut Digests,
    node: &Arc<Node>,
) -> Result<(), Reply> {
    if let Some(objection) = node.objection_for(user, need) {
        return Err(cross_slot_error(need, objection));
    }
    let apply = |rules: &mut Rules| {
        let mut with_prefixes = rules.clone();
        need.iter().for_each(|set| with_prefixes.gather(set, Origin::Automatic));
        let automatic = with_prefixes.gathered.values().filter(|origin| **origin == Origin::Automatic).count();
        let whole = KeySet::Database(database);
        if with_prefixes != *rules && automatic > MAX_AUTOMATIC_PREFIXES && rules.gathering(&whole).is_none() {
            rules.gather(&whole, Origin::Automatic);
        } else {
            *rules = with_prefixes;
        }
    };
    let mut rules = node.slots.known().rules().clone();
    let before = rules.clone();
    apply(&mut rules);
    if rules.gathered.keys().any(|set| before.gathering(set).is_none() && !may_move(user, set)) {
        return Err(cross_slot_error(need, NOT_WRITABLE));
    }
    let description = format!("GATHER {}, for a cross-slot command (auto-slots)", KeySet::arguments(need));
    let edit = Edit { apply: &apply, user, description, max_bytes: Some(node.config.auto_slot_max_bytes.get()) };
    change(&edit, watched, node).await.map_err(|unmoved| match unmoved {
        Unmoved::TooLarge => cross_slot_error(need, "they are larger than auto-slot-max-bytes"),
        Unmoved::Failed(Reply::Error(why)) => {
            cross_slot_error(need, why.split_once(' ').map_or(why.as_str(), |(_, why)| why))
        }
        Unmoved::Failed(other) => other,
    })
}

/// Changes the rules, and returns once the keys are served in their new slots. If the future is dropped, a move that has
/// begun goes on.
pub(crate) async fn change(edit: &Edit<'_>, watched: &mut Digests, node: &Arc<Node>) -> Result<(), Unmoved> {
    let mut deadline = Instant::now() + PATIENCE;
    let mut too_large = node.slot_moves.proposer.lock().await;
    let mut attempts = 0;
    loop {
        drop(node.pass(&Footprint::AnyKey, None).await.map_err(Unmoved::Failed)?);
        let from = node.slots.known().rules().clone();
        let mut to = from.clone();
        (edit.apply)(&mut to);
        if to == from {
            return Ok(());
        }
        node.require(Capabilities::SLOT_MOVES, "cannot move keys between slots").map_err(Unmoved::Failed)?;
        let view = node.view();
        let roster = roster(&view);
        let absent = roster.members.difference(&roster.alive).next();
        if let Some(absent) = absent.filter(|_| Instant::now() > deadline) {
            let why = format!("{} is unreachable, and keys move only while all nodes are up", view.name(*absent));
            return Err(Unmoved::because("NOQUORUM", why));
        }
        if absent.is_some() || node.slots.known().state.unswept().is_some() {
            sleep(RETRY_DELAY / 10).await;
            continue;
        }
        let change = Change { from, to };
        check_rights(&change, edit.user, node).await?;
        if let Some(max_bytes) = edit.max_bytes {
            if too_large.as_ref().is_some_and(|(rules, limit, at)| {
                (rules, *limit) == (&change.to, max_bytes) && at.elapsed() < SIZE_VALIDITY
            }) {
                return Err(Unmoved::TooLarge);
            }
            match copy::is_larger(&change, max_bytes, node).await {
                Ok(true) => {
                    tracing::warn!("not done, as the keys are larger than auto-slot-max-bytes: {}", edit.description);
                    *too_large = Some((change.to, max_bytes, Instant::now()));
                    return Err(Unmoved::TooLarge);
                }
                Ok(false) => {}
                Err(why) if Instant::now() > deadline => return Err(Unmoved::because("TRYAGAIN", why)),
                Err(_) => {
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            }
        }
        let Some(ballot) = propose(change, &edit.description, watched, node)? else { continue };
        let began = Instant::now();
        let Err(why) = outcome(ballot, node).await else {
            *watched = node.slot_moves.with_own(Option::take).map(|(_, renewed)| renewed).unwrap_or_default();
            return node.pass(&Footprint::AnyKey, None).await.map(drop).map_err(Unmoved::Failed);
        };
        attempts += 1;
        if attempts >= MIN_ATTEMPTS && Instant::now() > deadline {
            return Err(Unmoved::because("TRYAGAIN", format!("the move was aborted: {why}")));
        }
        deadline += began.elapsed().saturating_sub(RETRY_DELAY * 10);
        sleep(RETRY_DELAY + RETRY_DELAY.mul_f64(fastrand::f64())).await;
    }
}

/// Proposes a change, unless another node has just done so.
fn propose(change: Change, description: &str, watched: &Digests, node: &Arc<Node>) -> Result<Option<Ballot>, Unmoved> {
    let mut proposed = Ok(None);
    node.with_cluster(|cluster, _, out| {
        let state = State::of(cluster.decisions());
        if state.unswept().is_none() && *node.slots.known().rules() == change.from {
            let proposal = state.propose(&roster(cluster.view()), change, description.to_owned());
            node.slot_moves.with_own(|own| *own = Some((proposal.ballot, watched.clone())));
            let decided = cluster.decide(protocol::PROPOSAL, Some(&protocol::encode(&proposal)), out);
            proposed = decided.map(|()| Some(proposal.ballot)).map_err(|why| Unmoved::because("ERR", why));
        }
    });
    proposed
}

/// Waits until a move is committed.
///
/// # Errors
/// Why it was aborted, or that it waits for an unreachable node.
async fn outcome(ballot: Ballot, node: &Node) -> Result<(), String> {
    let mut changes = node.slot_moves.changes.subscribe();
    loop {
        {
            let known = node.slots.known();
            let state = &known.state;
            if state.committed.as_ref().is_some_and(|committed| committed.ballot == ballot) {
                return Ok(());
            }
            if known.awaited.is_some() || state.proposal(ballot).is_none_or(|it| state.outcome(it) == Outcome::Aborted)
            {
                let failure = state.votes_on(ballot).find_map(|vote| vote.failure.clone());
                return Err(failure.unwrap_or_else(|| "a node is unreachable, or has proposed another".to_owned()));
            }
        }
        // The sender lives as long as the node.
        let _ = changes.changed().await;
    }
}

/// Refuses a change that moves a key which the user may not write. A prefix also takes the keys that have it in their tag.
async fn check_rights(change: &Change, user: &User, node: &Node) -> Result<(), Unmoved> {
    if may_move(user, &KeySet::All) {
        return Ok(());
    }
    match copy::moves_any(change, &|key| !user.may_access(key, Access::WRITE), node).await {
        Ok(false) => Ok(()),
        Ok(true) => Err(Unmoved::because("NOPERM", NOT_WRITABLE)),
        Err(why) => Err(Unmoved::because("TRYAGAIN", why)),
    }
}
