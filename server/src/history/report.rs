//! `DOT.REPORT`: joins the [records](super::netsplits) of all reachable nodes, and says what each netsplit did.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::{StreamExt as _, stream};
use replica::{ByteString, Cause, Failure, Keys, Namespace, Overlap, PartitionId, Section};
use serde::{Deserialize, Serialize};

use crate::access::{Access, User};
use crate::base::resp::{Protocol, Reply};
use crate::cluster::peer::queries::Query;
use crate::conflicts::describe::counted;
use crate::conflicts::description::excerpt::{pattern_of, unquoted};
use crate::conflicts::find::first_place;
use crate::conflicts::show::{as_verbatim, json_reply, lines_reply};
use crate::history::calls::HistoryCall;
use crate::history::netsplits::{Record, encoded_records};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::session::Session;
use crate::pipeline::step::Step;

const KEY_CHARS: usize = 48;
/// The counters of one pattern that get a line each.
const NAMED_COUNTERS: usize = 5;
const KEYS_PER_CALL: usize = 500;
const CALLS_AT_ONCE: usize = 16;

#[derive(Serialize)]
struct Report {
    /// The latest first.
    netsplits: Vec<Netsplit>,
    /// The members whose records are missing.
    unreachable: Vec<String>,
}

#[derive(Serialize)]
struct Netsplit {
    title: String,
    from_ms: u64,
    /// `None` while it lasts.
    to_ms: Option<u64>,
    sides: Vec<Side>,
    patterns: Vec<Written>,
}

/// The nodes that have missed the same members.
#[derive(Default, Serialize)]
struct Side {
    nodes: Vec<String>,
    writes: u64,
    refused: u64,
    text: String,
}

/// The keys of one pattern that both sides have written.
#[derive(Default, Serialize)]
struct Written {
    pattern: String,
    merged: u64,
    deleted_and_added: u64,
    answered_twice: Vec<(String, i64, i64)>,
    /// The keys that had a conflict, by what has become of it.
    conflicts: BTreeMap<Fate, u64>,
    /// A lower bound on the keys beyond those that the nodes have named.
    further: u64,
    /// The same in sentences.
    lines: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Fate {
    Siblings,
    InHistory,
    Deleted,
    Resolved,
    /// Its partition has not answered.
    Unknown,
}

/// Executes [`HistoryCall::Fates`] for one key.
pub(super) fn fate_of(name: &[u8], since_ms: u64, keys: &Keys<'_, '_>, node: &Host) -> Result<Fate, Failure> {
    let entries = keys.history(name, Section::Unread, &mut |_, next| {
        if next.at.millis() < since_ms { ControlFlow::Break(()) } else { ControlFlow::Continue(true) }
    })?;
    Ok(if first_place(name, &[], keys, node)?.is_some() {
        Fate::Siblings
    } else if entries.iter().any(|kept| kept.entry.cause != Cause::Deleted) {
        Fate::InHistory
    } else if entries.is_empty() {
        Fate::Resolved
    } else {
        Fate::Deleted
    })
}

pub(super) fn report(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let is_json = arguments.len() == 2 && arguments.is(1, "JSON");
    if arguments.len() > 1 && !is_json {
        return Reply::syntax_error().into();
    }
    let (user, protocol, node) = (Arc::clone(&session.user), session.protocol, Arc::clone(node));
    Step::Wait(Box::pin(async move {
        let report = gather(&user, &node).await;
        match (is_json, protocol) {
            (true, _) => json_reply(&report),
            (false, Protocol::Resp3) => as_verbatim(lines_reply(report.lines())),
            (false, _) => lines_reply(report.lines()),
        }
    }))
}

async fn gather(user: &User, node: &Host) -> Report {
    let mut answers = vec![encoded_records(node)];
    if node.buckets.history_rules.is_on() {
        answers.extend(node.query_peers(Query::Netsplits).all_values().await);
    }
    let view = node.view();
    let mut unreachable: BTreeSet<String> = view.members.current().map(|(member, _)| view.name(*member)).collect();
    let mut records = Vec::new();
    for (name, own) in answers.iter().filter_map(|it| postcard::from_bytes::<(String, Vec<Record>)>(&it.0).ok()) {
        unreachable.remove(&name);
        records.extend(own.into_iter().map(|record| (name.clone(), record)));
    }
    records.sort_by_key(|(_, record)| record.span().0);
    // Records that overlap in time are of one netsplit.
    let mut groups: Vec<Vec<(String, Record)>> = Vec::new();
    for (name, record) in records {
        let overlaps = |(_, earlier): &(String, Record)| earlier.is_open || earlier.span().overlaps(record.span());
        match groups.last_mut().filter(|group| group.iter().any(overlaps)) {
            Some(group) => group.push((name, record)),
            None => groups.push(vec![(name, record)]),
        }
    }
    let mut netsplits = Vec::new();
    for group in groups.iter().rev() {
        netsplits.push(describe(group, user, node).await);
    }
    Report { netsplits, unreachable: unreachable.into_iter().collect() }
}

fn time(ms: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
}

async fn describe(records: &[(String, Record)], user: &User, node: &Host) -> Netsplit {
    let from_ms = records[0].1.from_ms;
    let to_ms = records.iter().try_fold(0, |to_ms, (_, record)| (!record.is_open).then_some(record.to_ms.max(to_ms)));
    let mut sides = BTreeMap::<Vec<&String>, Side>::new();
    for (name, record) in records.iter().filter(|(_, record)| !record.absent.is_empty()) {
        let side = sides.entry(record.absent.keys().collect()).or_default();
        side.nodes.extend((!side.nodes.contains(name)).then(|| name.clone()));
        side.writes += record.writes;
        side.refused += record.refused;
    }
    let absent: BTreeSet<&str> = sides.keys().flatten().map(|name| name.as_str()).collect();
    // Nodes that restart in turn also miss each other, but never at the same time.
    let is_mutual = |(name, own): &(String, Record), (other, theirs): &(String, Record)| {
        own.absent.get(other).zip(theirs.absent.get(name)).is_some_and(|(own, theirs)| own.overlaps(*theirs))
    };
    let is_split = records.iter().any(|one| records.iter().any(|other| is_mutual(one, other)));
    let mut sides: Vec<Side> = sides.into_values().collect();
    for side in &mut sides {
        side.nodes.sort();
        side.text = format!("{} took {}", side.nodes.join(" "), counted(side.writes, "write", "writes"));
        if side.refused > 0 {
            side.text +=
                &format!(", and refused {} for want of a quorum", counted(side.refused, "command", "commands"));
        }
    }
    sides.sort_by(|one, other| one.nodes.cmp(&other.nodes));
    let when = to_ms
        .map_or_else(|| format!("since {}", time(from_ms)), |to_ms| format!("{} to {}", time(from_ms), time(to_ms)));
    let title = match sides.len() {
        0 => format!("concurrent writes from {} on, while all members were reachable", time(from_ms)),
        _ if !is_split => format!("outage {when}, {} unreachable", Vec::from_iter(absent).join(" ")),
        _ => format!("netsplit {when}, {}", Vec::from_iter(sides.iter().map(|side| side.nodes.join(" "))).join(" | ")),
    };
    Netsplit { title, from_ms, to_ms, sides, patterns: by_pattern(records, user, node).await }
}

fn key_text(name: &[u8]) -> String {
    match Namespace::split(name) {
        (database, key) if database == Namespace::default() => unquoted(key, KEY_CHARS),
        (database, key) => format!("{} in database {}", unquoted(key, KEY_CHARS), database.index()),
    }
}

async fn by_pattern(records: &[(String, Record)], user: &User, node: &Host) -> Vec<Written> {
    let may_read = |name: &ByteString| user.may_access(Namespace::split(&name.0).1, Access::READ);
    // Either side may be the one that merges a key, and both may.
    let mut keys = BTreeMap::<&ByteString, Overlap>::new();
    for (name, overlap) in records.iter().flat_map(|(_, record)| &record.keys).filter(|(name, _)| may_read(name)) {
        keys.entry(name).and_modify(|known| *known = (*known).max(*overlap)).or_insert(*overlap);
    }
    // A merge of cells does not see the conflicts inside a document.
    let may_conflict = keys.iter().filter(|(_, overlap)| matches!(overlap, Overlap::Conflict | Overlap::Merged));
    let fates = fates(may_conflict.map(|(name, _)| *name), records[0].1.from_ms, node).await;

    let mut patterns = BTreeMap::<Vec<u8>, Written>::new();
    for (name, overlap) in keys {
        let (database, key) = Namespace::split(&name.0);
        let written = patterns.entry(database.stored(&pattern_of(key)).into_owned()).or_default();
        let fate = *fates.get(name).unwrap_or(&Fate::Unknown);
        match overlap {
            Overlap::Merged if matches!(fate, Fate::Resolved | Fate::Unknown) => written.merged += 1,
            Overlap::DeletedAndAdded => written.deleted_and_added += 1,
            Overlap::AnsweredTwice(first, last) => written.answered_twice.push((key_text(&name.0), first, last)),
            Overlap::Merged | Overlap::Conflict => *written.conflicts.entry(fate).or_default() += 1,
        }
    }
    for (pattern, count) in records.iter().flat_map(|(_, record)| &record.further).filter(|(it, _)| may_read(it)) {
        let written = patterns.entry(pattern.0.clone()).or_default();
        written.further = written.further.max(*count);
    }
    let finish = |(pattern, written): (Vec<u8>, Written)| Written {
        pattern: key_text(&pattern),
        lines: written.sentences(),
        ..written
    };
    patterns.into_iter().map(finish).collect()
}

async fn fates(names: impl Iterator<Item = &ByteString>, from_ms: u64, node: &Host) -> BTreeMap<ByteString, Fate> {
    /// A node may have been cut off for so long before it noticed, or another's clock may be behind.
    const SLACK_MS: u64 = 5_000;
    let mut by_partition = BTreeMap::<PartitionId, Vec<ByteString>>::new();
    names.for_each(|name| by_partition.entry(node.slots.partition_of_stored(&name.0)).or_default().push(name.clone()));
    let calls =
        by_partition.iter().flat_map(|(id, names)| names.chunks(KEYS_PER_CALL).map(|names| (*id, names.to_vec())));
    let ask = async |(partition, names): (PartitionId, Vec<ByteString>)| {
        let call = HistoryCall::Fates(names.clone(), from_ms.saturating_sub(SLACK_MS));
        stream::iter(names.into_iter().zip(call.send::<Vec<Fate>>(partition, node).await.unwrap_or_default()))
    };
    stream::iter(calls).map(ask).buffer_unordered(CALLS_AT_ONCE).flatten().collect().await
}

impl Written {
    fn sentences(&self) -> Vec<String> {
        let keys = |count: u64| counted(count, "key", "keys");
        let mut lines = Vec::new();
        if !self.conflicts.is_empty() {
            let fate = |(fate, count): (&Fate, &u64)| match fate {
                Fate::Siblings => format!("{count} with siblings still"),
                Fate::InHistory => format!("{count} overwritten since, with the hidden value in history"),
                Fate::Deleted => format!("{count} deleted or expired since"),
                Fate::Resolved => format!("{count} resolved, or without history by now"),
                Fate::Unknown => format!("{count} not reachable now"),
            };
            let fates = Vec::from_iter(self.conflicts.iter().map(fate)).join("; ");
            lines.push(format!("{} in conflict: {fates}", keys(self.conflicts.values().sum())));
        }
        for (key, first, last) in self.answered_twice.iter().take(NAMED_COUNTERS) {
            let numbers =
                if first == last { format!("number {first} was") } else { format!("numbers {first} to {last} were") };
            lines.push(format!("{key} was incremented on both sides: the {numbers} given twice"));
        }
        let counts = [
            (self.answered_twice.len().saturating_sub(NAMED_COUNTERS) as u64, "more incremented on both sides"),
            (self.deleted_and_added, "deleted on one side and added to on the other"),
            (self.merged, "written on both sides and merged"),
            (self.further, "or more also written on both sides, beyond those that a node records by name"),
        ];
        lines.extend(
            counts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{} {what}", keys(*count))),
        );
        lines
    }
}

impl Report {
    fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for netsplit in &self.netsplits {
            lines.push(netsplit.title.clone());
            lines.extend(netsplit.sides.iter().map(|side| format!("  {}", side.text)));
            let width = netsplit.patterns.iter().map(|it| it.pattern.chars().count()).max().unwrap_or(0);
            for written in &netsplit.patterns {
                lines.extend(written.lines.iter().map(|line| format!("  {:width$}  {line}", written.pattern)));
            }
        }
        if lines.is_empty() {
            lines.push("no netsplit is on record".to_owned());
        }
        if !self.unreachable.is_empty() {
            lines.push(format!("no answer from {}, so that side is missing", self.unreachable.join(" ")));
        }
        lines
    }
}
