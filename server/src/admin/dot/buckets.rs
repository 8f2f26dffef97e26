//! `DOT.BUCKET`: default quorums, the slot, the change feed, the history and the check of uploads for the keys with a common prefix.

use std::sync::Arc;

use futures_util::FutureExt as _;
use replica::{ByteString, Locality, MAX_DECISION_NAME_BYTES, QuorumKind, Undecided};

use crate::access::User;
use crate::admin::settings::change::check_quorum;
use crate::base::cold;
use crate::base::config::units::SECONDS;
use crate::base::config::zones;
use crate::base::resp::Reply;
use crate::cluster::buckets::{
    Bucket, Extras, MAX_BUCKETS, MAX_PREFIX_BYTES, OPTIONS, encode_with, name_of, name_of_check, settings_of,
};
use crate::cluster::quorums::Quorums;
use crate::cluster::slots::rules::{KeySet, Rules};
use crate::feeds::definitions::MAX_FEEDS;
use crate::feeds::reader::started_feed;
use crate::feeds::watching::{edit_started_feeds, set_feed_id};
use crate::moves::change::{self, Edit, Unmoved};
use crate::pipeline::arguments::Arguments;
use crate::pipeline::metadata_edits::{edits_metadata, once_shared};
use crate::pipeline::options::{WithOptions, with_options};
use crate::pipeline::session::Session;
use crate::pipeline::spec::{Command, IN_TURN, NO_KEYS, on_connection, subcommands};
use crate::pipeline::step::Step;
use crate::pipeline::values::named;
use crate::pipeline::{Host, audit};
use crate::{feeds, history};

pub(crate) static COMMANDS: &[Command] = &[on_connection(
    "DOT.BUCKET",
    -2,
    &["admin", IN_TURN],
    NO_KEYS,
    "dot",
    "Manages the default quorums of keys with a prefix, whether they share a slot, their change feed and history, and the function that checks uploads.",
    run,
)
.subcommands(subcommands::DOT_BUCKET)];

/// The longest retention of a feed or of history: ten years.
const MAX_RETENTION_S: u64 = 3_650 * 86_400;

const USAGE: &str = "ERR DOT.BUCKET SET prefix [ONESLOT] [CONDITIONAL|EACHSIDE] [EVICTABLE] [FEED duration] [HISTORY duration] [CHECK function] [R n] [W n] [PR n] [PW n] [DW n] [STRICT|SLOPPY] [MONOTONIC] [LOCALITY ZONE|CLUSTER] [TIMEOUT ms] | \
                     UNSET prefix option .. | GET key | LIST | DEL prefix";

#[derive(Default)]
struct Settings {
    quorums: Quorums,
    extras: Extras,
    check: Check,
}

/// A change of the function that checks uploads. Concurrent settings may have given a bucket several.
#[derive(Default)]
enum Check {
    #[default]
    Keep,
    Set(String),
    Remove,
}

impl Settings {
    /// Returns those of the bucket with exactly this prefix.
    fn current(prefix: &[u8], node: &Host) -> Option<Self> {
        let (quorums, extras) = node.cluster(|cluster| settings_of(cluster.decisions(), prefix))?;
        Some(Self { quorums, extras, check: Check::Keep })
    }

    /// Fills the options that these do not name from the bucket's.
    fn added_to_current(self, prefix: &[u8], node: &Host) -> Self {
        let current = Self::current(prefix, node).unwrap_or_default();
        let extras = Extras {
            is_evictable: self.extras.is_evictable || current.extras.is_evictable,
            is_conditional: self.extras.is_conditional || current.extras.is_conditional,
            lets_each_side_decide: self.extras.lets_each_side_decide || current.extras.lets_each_side_decide,
            feed_s: self.extras.feed_s.or(current.extras.feed_s),
            history_s: self.extras.history_s.or(current.extras.history_s),
        };
        let mut quorums = self.quorums;
        if self.extras.is_conditional {
            // Each zone would grant a lock of its own.
            quorums.locality.get_or_insert(Locality::Cluster);
        }
        Self { quorums: quorums.or(current.quorums), extras, check: self.check }
    }
}

fn run(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let step = run_subcommand(arguments, session, node);
    if edits_metadata(arguments) {
        once_shared(audit::record_started(step, arguments, session), session, node)
    } else {
        step
    }
}

fn run_subcommand(arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>) -> Step {
    let reply = match (arguments.keyword(1).as_str(), arguments.len()) {
        ("SET", 4..) => return set(arguments, session, node).unwrap_or_else(Step::Reply),
        ("UNSET", 4..) => return unset(arguments, session, node).unwrap_or_else(Step::Reply),
        ("GET", 3) => Ok(node.buckets.of(arguments.get(2)).map_or(Reply::Null, |bucket| describe(&bucket, node))),
        ("LIST", 2) => {
            let mut all: Vec<Bucket> = node.buckets.all().to_vec();
            cold::sort_by(&mut all, &|one, other| one.prefix.cmp(&other.prefix));
            Ok(Reply::Array(all.iter().map(|bucket| describe(bucket, node)).collect()))
        }
        ("DEL", 3) if node.slots.has_own_slot(arguments.get(2)) => {
            return with_slot(arguments.get(2), Slot::Shared, |_, _| None, session, node)
                .map_reply(|it| if it.is_error() { it } else { Reply::Integer(1) });
        }
        ("DEL", 3) => {
            let prefix = arguments.get(2);
            let exists = node.buckets.all().iter().any(|bucket| bucket.prefix == prefix)
                || node.buckets.own_check(prefix).is_some();
            // Do not gossip the removal of a bucket that does not exist.
            if exists { store(arguments.get(2), None, node).map(|_| Reply::Integer(1)) } else { Ok(Reply::Integer(0)) }
        }
        _ => Err(Reply::error(USAGE)),
    };
    reply.unwrap_or_else(|refused| refused).into()
}

fn set(arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>) -> Result<Step, Reply> {
    // Parse as the options of `DOT.WITH`, with the prefix in place of the command name.
    const SWITCHES: [&str; 4] = ["ONESLOT", "CONDITIONAL", "EACHSIDE", "EVICTABLE"];
    // A function may have the name of an option.
    let check_at = (3..arguments.len()).find(|at| arguments.is(*at, "CHECK"));
    let is_of_check = |at: usize| check_at.is_some_and(|check_at| at == check_at || at == check_at + 1);
    let others = || (3..arguments.len()).filter(|at| !is_of_check(*at));
    let [feed_at, history_at] = ["FEED", "HISTORY"].map(|name| others().find(|at| arguments.is(*at, name)));
    let is_of_retention = |at: usize| [feed_at, history_at].iter().flatten().any(|&it| at == it || at == it + 1);
    let is_option = |at: &usize| !is_of_retention(*at) && !SWITCHES.iter().any(|it| arguments.is(*at, it));
    let options: Vec<ByteString> =
        [2].into_iter().chain(others().filter(is_option)).map(|at| arguments.get(at).into()).collect();
    let [is_one_slot, is_conditional, lets_each_side_decide, is_evictable] =
        SWITCHES.map(|switch| others().any(|at| arguments.is(at, switch)));
    let value_after = |at: usize| if at + 1 < arguments.len() { arguments.get(at + 1) } else { &[] };
    let check = match check_at {
        Some(at) => Check::Set(parse_check(value_after(at))?),
        None => Check::Keep,
    };
    let feed_s = feed_at.map(|at| parse_retention("FEED", value_after(at))).transpose()?;
    let history_s = history_at.map(|at| parse_retention("HISTORY", value_after(at))).transpose()?;
    if history_s.is_some() {
        history::require_current_members(node)?;
    }
    let options = Arguments::kept(&options);
    let WithOptions { quorums, wants_receipt: receipt, inner_index: inner } = with_options(&options)?;
    if receipt || inner < options.len() {
        return Err(Reply::error(USAGE));
    }
    let prefix = arguments.get(2);
    if is_one_slot && prefix.len() > MAX_PREFIX_BYTES {
        return Err(long_prefix(prefix));
    }
    if lets_each_side_decide && (is_conditional || node.buckets.is_conditional(prefix)) {
        return Err(Reply::error(
            "ERR EACHSIDE has no effect on the keys of a CONDITIONAL bucket: UNSET that option first",
        ));
    }
    check_quorum(quorums.largest().into(), node.view().members.replicas())
        .map_err(|why| Reply::error(format!("ERR {why}")))?;
    let all = node.buckets.all();
    if all.len() >= MAX_BUCKETS && !all.iter().any(|bucket| bucket.prefix == prefix) {
        return Err(Reply::error(format!(
            "ERR the limit of {MAX_BUCKETS} buckets is reached: DOT.BUCKET DEL removes one"
        )));
    }
    if feed_s.is_some() {
        let feeds = feeds::state(node).known.borrow();
        if feeds.all.len() >= MAX_FEEDS && feeds.get(prefix).is_none() {
            return Err(Reply::error(format!("ERR the limit of {MAX_FEEDS} feeds is reached")));
        }
    }
    let settings = Settings {
        quorums,
        extras: Extras { is_evictable, is_conditional, lets_each_side_decide, feed_s, history_s },
        check,
    };
    if is_one_slot {
        let settings = move |prefix: &[u8], node: &Host| Some(settings.added_to_current(prefix, node));
        return Ok(with_slot(prefix, Slot::Own, settings, session, node));
    }
    let reply = store(prefix, Some(settings.added_to_current(prefix, node)), node)?;
    let (prefix, node) = (prefix.to_vec(), Arc::clone(node));
    Ok(match feed_s {
        Some(_) => Step::Wait(Box::pin(async move { await_feed(&prefix, &node).map(|()| reply).await })),
        None => reply.into(),
    })
}

/// Removes options, and replies with 1 if there is such a bucket.
fn unset(arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>) -> Result<Step, Reply> {
    let prefix = arguments.get(2);
    let options: Vec<String> = (3..arguments.len()).map(|at| arguments.keyword(at).to_string()).collect();
    // Checks the names, before any key moves.
    without(Settings::default(), &options)?;
    if Settings::current(prefix, node).is_none() {
        return Ok(Reply::Integer(0).into());
    }
    let gives_up_slot = options.iter().any(|name| name == "ONESLOT") && node.slots.has_own_slot(prefix);
    let settings = move |prefix: &[u8], node: &Host| without(Settings::current(prefix, node)?, &options).ok();
    let step = if gives_up_slot {
        with_slot(prefix, Slot::Shared, settings, session, node)
    } else {
        store(prefix, settings(prefix, node), node)?.into()
    };
    Ok(step.map_reply(|reply| if reply.is_error() { reply } else { Reply::Integer(1) }))
}

fn without(mut settings: Settings, options: &[String]) -> Result<Settings, Reply> {
    let Settings { quorums, extras, check } = &mut settings;
    for option in options {
        match option.as_str() {
            "R" => quorums.r = None,
            "W" => quorums.w = None,
            "PR" => quorums.pr = None,
            "PW" => quorums.pw = None,
            "DW" => quorums.dw = None,
            "STRICT" => _ = quorums.kind.take_if(|kind| *kind == QuorumKind::Strict),
            "SLOPPY" => _ = quorums.kind.take_if(|kind| *kind == QuorumKind::Sloppy),
            "MONOTONIC" => quorums.write_back = false,
            "TIMEOUT" => quorums.timeout_ms = None,
            "LOCALITY" => quorums.locality = None,
            "CONDITIONAL" => extras.is_conditional = false,
            "EACHSIDE" => extras.lets_each_side_decide = false,
            "EVICTABLE" => extras.is_evictable = false,
            "FEED" => extras.feed_s = None,
            "HISTORY" => extras.history_s = None,
            "CHECK" => *check = Check::Remove,
            // It is one of the slot rules.
            "ONESLOT" => {}
            _ => return Err(Reply::error(format!("ERR DOT.BUCKET UNSET takes only the names of options: {OPTIONS}"))),
        }
    }
    Ok(settings)
}

/// The function need not be loaded yet: a restore or a deployment may bring it later.
fn parse_check(name: &[u8]) -> Result<String, Reply> {
    if name.is_empty() || !name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_') {
        return Err(Reply::error(
            "ERR CHECK needs the name of a function, which has only letters, numbers and underscores",
        ));
    }
    Ok(String::from_utf8_lossy(name).into())
}

fn parse_retention(option: &str, text: &[u8]) -> Result<u64, Reply> {
    let seconds = SECONDS.parse(&String::from_utf8_lossy(text), &(1..=MAX_RETENTION_S));
    seconds.map_err(|why| Reply::error(format!("ERR {option} {why}")))
}

/// Gives a bucket's new feed some time to start, so that the client's next command can read it.
async fn await_feed(prefix: &[u8], node: &Host) {
    let id = feeds::state(node).known.borrow().get(prefix).and_then(|feed| feed.id);
    if id.is_some() {
        // A reader gets the reason if it has not.
        let _ = started_feed(prefix, id, node).await;
    }
}

/// Whether a bucket has `ONESLOT`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Slot {
    Own,
    Shared,
}

/// Moves a bucket's keys, and then stores the settings that it has by then. It is completed even if the client disconnects.
fn with_slot(
    prefix: &[u8],
    slot: Slot,
    settings: impl FnOnce(&[u8], &Host) -> Option<Settings> + 'static,
    session: &Session,
    node: &Arc<Host>,
) -> Step {
    let user = Arc::clone(&session.user);
    let prefix = prefix.to_vec();
    let node = Arc::clone(node);
    let change = async move {
        set_slot(&prefix, slot == Slot::Own, &user, &node).await?;
        let reply = store(&prefix, settings(&prefix, &node), &node)?;
        await_feed(&prefix, &node).await;
        Ok(reply)
    };
    Step::Wait(Box::pin(async {
        let changed = tokio::task::spawn_local(change).await;
        changed.unwrap_or_else(|why| Err(Reply::error(format!("ERR {why}")))).unwrap_or_else(|refused| refused)
    }))
}

async fn set_slot(prefix: &[u8], is_one: bool, user: &User, node: &Arc<Host>) -> Result<(), Reply> {
    let apply = |rules: &mut Rules| {
        _ = if is_one { rules.buckets.insert(prefix.to_vec()) } else { rules.buckets.remove(prefix) }
    };
    let name = KeySet::Prefix(prefix.into());
    let description = format!("the bucket with the {name} {} its own slot", if is_one { "gets" } else { "gives up" });
    let edit = Edit { apply: &apply, user, description, max_bytes: None };
    change::change(&edit, node).await.map_err(Unmoved::into_reply)
}

/// Sets or removes a bucket. On return the change is on this node's disk, and on its way to every reachable node.
fn store(prefix: &[u8], settings: Option<Settings>, node: &Arc<Host>) -> Result<Reply, Reply> {
    let has_feed = settings.as_ref().is_some_and(|settings| settings.extras.feed_s.is_some());
    let old_feed = feeds::state(node).known.borrow().get(prefix).cloned();
    if name_of(prefix).len() > MAX_DECISION_NAME_BYTES {
        return Err(long_prefix(prefix));
    }
    let refused = |why: Undecided| Reply::error(format!("ERR {why}"));
    if has_feed && old_feed.is_none() {
        set_feed_id(node, prefix, true).map_err(refused)?;
    }
    let check = settings.as_ref().map_or(&Check::Remove, |settings| &settings.check);
    // The check comes first and goes last, so that a failure in between leaves no upload unchecked.
    if let Check::Set(function) = check {
        store_metadata((&name_of_check(prefix), prefix), Some(function.as_bytes()), node)?;
    }
    let value = settings.as_ref().map(|settings| encode_with(&settings.quorums, settings.extras));
    store_metadata((&name_of(prefix), prefix), value.as_deref(), node)?;
    if matches!(check, Check::Remove) && node.buckets.own_check(prefix).is_some() {
        store_metadata((&name_of_check(prefix), prefix), None, node)?;
    }
    if let Some(feed) = old_feed.filter(|_| !has_feed) {
        set_feed_id(node, prefix, false).map_err(refused)?;
        // The entries of a feed that has never started must be removed too.
        edit_started_feeds(node, |started| started.extend(feed.id)).map_err(refused)?;
        node.save_decisions();
    }
    Ok(Reply::ok())
}

/// Sets or removes the entry of a prefix in the cluster metadata.
fn store_metadata((name, prefix): (&[u8], &[u8]), value: Option<&[u8]>, node: &Arc<Host>) -> Result<(), Reply> {
    let mut outcome = Ok(());
    node.with_cluster(|cluster, _, out| outcome = cluster.decide(name, value, out));
    outcome.map_err(|why| match why {
        Undecided::Name(_) => long_prefix(prefix),
        Undecided::Value(_) | Undecided::TooMany | Undecided::TooMuch => Reply::error(format!("ERR {why}")),
    })?;
    node.save_decisions();
    Ok(())
}

fn long_prefix(prefix: &[u8]) -> Reply {
    Reply::error(format!("ERR a prefix of {} bytes is too long: at most {MAX_PREFIX_BYTES}", prefix.len()))
}

fn describe(bucket: &Bucket, node: &Host) -> Reply {
    let Quorums { r, w, pr, pw, dw, kind, write_back, timeout_ms, locality } = bucket.quorums;
    let text = |text: &str| Reply::copied(text.as_bytes());
    let mut settings = Vec::new();
    for (name, nodes) in [("R", r), ("W", w), ("PR", pr), ("PW", pw), ("DW", dw)] {
        settings.extend(nodes.map(|nodes| (text(name), Reply::Integer(nodes.into()))));
    }
    settings.extend(timeout_ms.map(|ms| (text("TIMEOUT"), Reply::Integer(ms.into()))));
    let kind = kind.map(|kind| match kind {
        QuorumKind::Strict => "STRICT",
        QuorumKind::Sloppy => "SLOPPY",
    });
    settings.extend(kind.map(|kind| (text(kind), Reply::Integer(1))));
    settings.extend(write_back.then(|| (text("MONOTONIC"), Reply::Integer(1))));
    settings.extend(locality.map(|it| (text("LOCALITY"), text(zones::name_of(it)))));
    settings.extend(node.slots.has_own_slot(&bucket.prefix).then(|| (text("ONESLOT"), Reply::Integer(1))));
    settings.extend(node.buckets.is_evictable(&bucket.prefix).then(|| (text("EVICTABLE"), Reply::Integer(1))));
    settings.extend(node.buckets.is_conditional(&bucket.prefix).then(|| (text("CONDITIONAL"), Reply::Integer(1))));
    settings.extend(node.buckets.lets_each_side_decide(&bucket.prefix).then(|| (text("EACHSIDE"), Reply::Integer(1))));
    let retention_s = feeds::state(node).known.borrow().get(&bucket.prefix).map(|feed| feed.retention_s);
    settings.extend(retention_s.map(|seconds| (text("FEED"), Reply::Integer(seconds as i64))));
    let history = node.buckets.history_retentions().into_iter().find(|(prefix, _)| *prefix == bucket.prefix);
    settings.extend(history.map(|(_, seconds)| (text("HISTORY"), Reply::Integer(seconds as i64))));
    settings.extend(node.buckets.own_check(&bucket.prefix).map(|function| (text("CHECK"), text(&function))));
    named([
        ("prefix", Reply::copied(&bucket.prefix)),
        ("settings", Reply::Map(settings)),
        ("siblings", Reply::count(bucket.siblings)),
    ])
}
