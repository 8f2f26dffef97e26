//! Changes the slot rules: checks and proposes a change, and waits for its keys. [`transfer`] moves them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use replica::{Answer, Context, Namespace, Operation, PartitionId, Quorum, Read, Request};
use tokio::time::{Instant, sleep, timeout};

use crate::access::{Access, User};
use crate::base::resp::Reply;
use crate::cluster::slots::Footprint;
use crate::cluster::slots::needs::{NOT_WRITABLE, Need, may_move};
use crate::cluster::slots::protocol::{self, Report, State};
use crate::cluster::slots::rules::{Change, KeySet, MAX_AUTOMATIC_PREFIXES, Origin, Rules};
use crate::cluster::slots::transit::roster;
use crate::moves::transfer::{REQUEST_TIMEOUT_MS, reachable_owners, text_of};
use crate::moves::{self, survey};
use crate::pipeline::Host;
use crate::pipeline::error::refusal;
use crate::pipeline::group::cross_slot::cross_slot_error;

/// The time for which a change waits for a majority.
const PATIENCE: Duration = Duration::from_secs(5);
/// The time for which the first proposal may hold commands, and the last. It doubles in between, so that a long command delays the move
/// rather than other commands.
const FIRST_HOLD_MS: u32 = 50;
const LAST_HOLD_MS: u32 = 15_000;
/// The time for which a command waits for all keys of the move that it has caused. After that it fetches its own.
const GATHER_WAIT: Duration = Duration::from_secs(1);
const HAND_OVERS_AT_ONCE: usize = 64;
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The time for which keys that were too large are not measured again.
const SIZE_VALIDITY: Duration = Duration::from_secs(60);

/// The reason why the rules were not changed.
pub(crate) enum Unmoved {
    TooLarge,
    /// Nodes that it needs do not answer, for this reason.
    Unreachable(String),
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
            Self::Unreachable(why) => Self::because("NOQUORUM", why).into_reply(),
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

/// Gathers the keys that a command on this database needs, unless the settings forbid that.
///
/// # Errors
/// The reply to the command.
pub(crate) async fn gather(need: &Need, user: &User, database: Namespace, node: &Arc<Host>) -> Result<(), Reply> {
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
    commit(&edit, node).await.map_err(|unmoved| match unmoved {
        Unmoved::TooLarge => cross_slot_error(need, "they are larger than auto-slot-max-bytes"),
        Unmoved::Failed(Reply::Error(why)) => {
            cross_slot_error(need, why.split_once(' ').map_or(why.as_str(), |(_, why)| why))
        }
        Unmoved::Unreachable(why) => cross_slot_error(need, &why),
        Unmoved::Failed(other) => other,
    })?;
    // A script would otherwise start again for each key that it has not declared.
    let _ = timeout(GATHER_WAIT, node.pass(&Footprint::AllAtHome, None)).await;
    Ok(())
}

/// Changes the rules, and returns once all keys are in their new slots. If the future is dropped, a move that has begun goes on.
pub(crate) async fn change(edit: &Edit<'_>, node: &Arc<Host>) -> Result<(), Unmoved> {
    commit(edit, node).await?;
    if node.pass(&Footprint::AllAtHome, None).await.is_err() {
        let why = "NOQUORUM the rules have changed, and the remaining keys move when more nodes are reachable (DOT.SLOTS STATUS)";
        return Err(Unmoved::Failed(Reply::error(why)));
    }
    if edit.change(node).is_some() {
        return Err(Unmoved::Failed(Reply::error("TRYAGAIN another change of the slot rules has undone this one")));
    }
    Ok(())
}

impl Edit<'_> {
    /// Returns what it changes in the rules that are in force.
    fn change(&self, node: &Host) -> Option<Change> {
        let from = node.slots.known().rules().clone();
        let mut to = from.clone();
        (self.apply)(&mut to);
        (to != from).then_some(Change { from, to })
    }
}

/// Returns once the changed rules are in force.
async fn commit(edit: &Edit<'_>, node: &Arc<Host>) -> Result<(), Unmoved> {
    let mut too_large = moves::state(node).proposer.lock().await;
    let mut failing_since = None;
    let mut checked = None;
    let mut hold_ms = FIRST_HOLD_MS;
    loop {
        // Proposals hold commands, so this also waits for the outcome of the last one.
        drop(node.pass(&Footprint::AnyKey(Vec::new()), None).await.map_err(Unmoved::Failed)?);
        let Some(change) = edit.change(node) else { return Ok(()) };
        let mut outcome = check_nodes(node);
        if outcome.is_ok() && checked.as_ref() != Some(&change) {
            outcome = check_keys(&change, edit, &mut too_large, node).await;
        }
        match outcome {
            Err(Unmoved::Unreachable(_)) if failing_since.get_or_insert_with(Instant::now).elapsed() < PATIENCE => {
                sleep(RETRY_DELAY).await;
                continue;
            }
            outcome => outcome?,
        }
        if checked.replace(change.clone()).as_ref() == Some(&change) {
            if hold_ms > LAST_HOLD_MS {
                return Err(Unmoved::because("TRYAGAIN", "the commands in flight at a node have not ended"));
            }
            sleep(Duration::from_millis(fastrand::u32(hold_ms..2 * hold_ms).into())).await;
            hold_ms *= 2;
        }
        propose(change, &edit.description, hold_ms, node)?;
    }
}

/// Proposes a change, unless another node has just done so.
fn propose(change: Change, description: &str, hold_ms: u32, node: &Arc<Host>) -> Result<(), Unmoved> {
    let mut outcome = Ok(());
    node.with_cluster(|cluster, _, out| {
        let state = State::of(cluster.decisions());
        if state.open_proposal().is_none() && *node.slots.known().rules() == change.from {
            let proposal = state.propose(node.id, change, description.to_owned(), hold_ms);
            outcome = cluster.decide(protocol::PROPOSAL, Some(&protocol::encode(&proposal)), out);
        }
    });
    outcome.map_err(|why| Unmoved::because("ERR", why))
}

/// Returns whether the nodes that a move needs are reachable now.
pub(crate) fn has_nodes_for_move(node: &Host) -> bool {
    check_nodes(node).is_ok()
}

fn check_nodes(node: &Host) -> Result<(), Unmoved> {
    let view = node.view();
    let roster = roster(&view);
    let need = if !roster.has_majority() {
        "keys move only while most nodes are up"
    } else if PartitionId::all().any(|partition| reachable_owners(partition, &view) == 0) {
        "some keys have no other owner"
    } else if node.slots.known().two_phase.unswept().is_some() {
        "a move from before the upgrade has not ended"
    } else {
        return Ok(());
    };
    Err(Unmoved::Unreachable(match roster.members.difference(&roster.alive).next() {
        Some(absent) => format!("{} is unreachable, and {need}", view.name(*absent)),
        None => need.to_owned(),
    }))
}

/// `too_large` has the last rules that exceeded a size limit, that limit, and the time.
async fn check_keys(
    change: &Change,
    edit: &Edit<'_>,
    too_large: &mut Option<(Rules, u64, Instant)>,
    node: &Host,
) -> Result<(), Unmoved> {
    check_rights(change, edit.user, node).await?;
    check_room(change, node).await?;
    let Some(max_bytes) = edit.max_bytes else { return Ok(()) };
    if too_large
        .as_ref()
        .is_some_and(|(rules, limit, at)| (rules, *limit) == (&change.to, max_bytes) && at.elapsed() < SIZE_VALIDITY)
    {
        return Err(Unmoved::TooLarge);
    }
    if survey::is_larger(change, max_bytes, node).await.map_err(Unmoved::Unreachable)? {
        tracing::warn!("not done, as the keys are larger than auto-slot-max-bytes: {}", edit.description);
        *too_large = Some((change.to.clone(), max_bytes, Instant::now()));
        return Err(Unmoved::TooLarge);
    }
    Ok(())
}

/// Refuses to gather more keys than the owners of one slot have room for, if they are as full as this node.
async fn check_room(change: &Change, node: &Host) -> Result<(), Unmoved> {
    let view = node.view();
    let members = view.members.current().count() as u64;
    let other_members = members.saturating_sub(view.members.replicas().into());
    let gathers = !change.to.common_partitions_beyond(&change.from).is_empty();
    let Some(free_bytes) = node.free_bytes().filter(|_| gathers && other_members > 0) else { return Ok(()) };
    // An owner has its share of them already.
    let max_bytes = (free_bytes / other_members).saturating_mul(members);
    if survey::is_larger(change, max_bytes, node).await.map_err(Unmoved::Unreachable)? {
        return Err(Unmoved::because(
            "OOM",
            "the owners of one slot have no room for these keys within maxmemory or maxdisk",
        ));
    }
    Ok(())
}

/// Has the coordinators fetch the writes that this node holds for them.
pub(crate) async fn hand_over(clocks: Vec<(PartitionId, Context)>, node: &Host) -> Result<(), String> {
    let demand = async |(partition, clock)| {
        let request = Request::new(partition, "", Operation::Read(Read::Summary));
        let request = Request {
            quorum: Quorum::strict(1),
            session: Some(Box::new(clock)),
            timeout_ms: Some(REQUEST_TIMEOUT_MS),
            ..request
        };
        match node.ask(request).await {
            Answer::Found(_) => Ok(()),
            other => Err(text_of(refusal(&other, node))),
        }
    };
    stream::iter(clocks).map(Ok).try_for_each_concurrent(HAND_OVERS_AT_ONCE, &demand).await
}

/// Refuses a change that moves a key which the user may not write. A prefix also takes the keys that have it in their tag.
async fn check_rights(change: &Change, user: &User, node: &Host) -> Result<(), Unmoved> {
    if may_move(user, &KeySet::All) {
        return Ok(());
    }
    match survey::moves_any(change, &|key| !user.may_access(key, Access::WRITE), node).await {
        Ok(false) => Ok(()),
        Ok(true) => Err(Unmoved::because("NOPERM", NOT_WRITABLE)),
        Err(why) => Err(Unmoved::Unreachable(why)),
    }
}

/// Updates this node's report, and gossips it if it has changed.
pub(super) fn report_on_slots(node: &Arc<Host>, update: impl FnOnce(&mut Report)) -> Result<(), String> {
    let mut outcome = Ok(());
    node.with_cluster(|cluster, _, out| {
        let state = State::of(cluster.decisions());
        let last = state.reports.get(&node.id).cloned().unwrap_or_default();
        let progress = node.transit.progress(state.ballot(), |_| {});
        let mut report = Report { applied: state.ballot(), progress, ..last.clone() };
        update(&mut report);
        if report != last {
            outcome = cluster.declare(protocol::REPORTS, Some(&protocol::encode(&report)), out);
        }
    });
    outcome.map_err(|why| why.to_string())
}
