//! Executes calls on the coordinator of their keys: the server's side of [`replica::Procedures`].
//!
//! Conditional commands (`APPEND`, `SET .. NX`, `LPOP`) and transactions are forwarded to the coordinator, which
//! executes each as one atomic batch and returns the reply.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use replica::{
    Answer, ByteString, CellId, CellKind, Failure, Found, KeyHash, Keys, Mapped, Namespace, Observed, Operation,
    PartitionId, Procedures, Read, Receipt, Request, Sweep, Write, Written,
};

use crate::acl::{Rights, User};
use crate::clients::notifications::Notifications;
use crate::command::data::{geo, key_pages, renames, sorted, stores, streams};
use crate::command::execute::{execute_command, execute_resolved};
use crate::command::map_reduce::{self, Job};
use crate::command::spec::registry::find;
use crate::command::spec::{Command, ONE_KEY};
use crate::command::timing::{self, Stopwatch};
use crate::command::{batches, events, eviction, feed_calls, one_state, slot_calls, slot_moves, snapshot_calls};
use crate::keyspace::dump::Dump;
use crate::keyspace::slots::Footprint;
use crate::node::Node;
use crate::node::publish::publishing_on_commit;
use crate::request::arguments::Arguments;
use crate::request::batch::Header;
use crate::request::call::{self, BorrowedCall, Call, Conditions};
use crate::request::error::{Refused, as_execabort};
use crate::request::values::within;
use crate::resp::Reply;
use crate::telemetry::execution::{self, Report};

/// The time after which a page of a coverage query ends, once its current key is done. Clients wait meanwhile.
const MAX_PAGE_TIME: Duration = Duration::from_millis(2);

/// The keys in each page of the search for a key of a bucket.
const BUCKET_SCAN_PAGE_KEYS: u32 = 1_000;

/// The [`Procedures`] that execute a node's commands.
#[derive(Clone)]
pub struct Commands {
    node: Weak<Node>,
    /// Held directly, because every write checks it.
    notifications: Arc<Notifications>,
}

impl Commands {
    /// Creates the procedures of this node.
    #[must_use]
    pub fn of(node: &Arc<Node>) -> Self {
        Self { node: Arc::downgrade(node), notifications: Arc::clone(&node.notifications) }
    }

    fn node(&self) -> Result<Arc<Node>, Failure> {
        self.node.upgrade().ok_or(Failure::NotUnderstood)
    }
}

impl std::fmt::Debug for Commands {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Commands")
    }
}

impl Procedures for Commands {
    fn call(&self, call: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        let node = self.node()?;
        let began = Instant::now();
        let outcome = publishing_on_commit(&node, || match Header::decode(call) {
            Some((header, text)) => {
                let (database, _) = call::strip_envelopes(call);
                within(Some(database), keys, |keys| batches::execute(header, text, keys, &node))
            }
            None => reply_to(call, keys, &node),
        });
        let report = report_of(call, began, &node);
        let mut reply = outcome?;
        node.count_large_write(keys);
        let first_key = keys.first_written().filter(|_| keys.has_all_partitions()).unwrap_or_default();
        if report.is_some() || execution::is_ambiguous(first_key) {
            report.unwrap_or_default().append_to(&mut reply);
        }
        reply.extend(first_key);
        events::notify(keys, &node);
        Ok(reply)
    }

    fn look(&self, call: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        let node = self.node()?;
        let began = Instant::now();
        let outcome = reply_to(call, keys, &node);
        let report = report_of(call, began, &node);
        let mut reply = outcome?;
        // The replies of several owners are compared, so they must be equal.
        if let Some(report) = report.filter(|_| !self.may_look_on_any_owner(call)) {
            report.append_to(&mut reply);
        }
        Ok(reply)
    }

    /// Documents are left out, because each owner would keep a decoded copy.
    fn may_look_on_any_owner(&self, call: &[u8]) -> bool {
        let command = call::command_name(call).and_then(find).filter(|command| command.keys == ONE_KEY);
        command.is_some_and(|it| matches!(it.group, "bitmap" | "hash" | "list" | "set" | "sorted-set" | "string"))
    }

    fn has_one_key(&self, call: &[u8]) -> bool {
        call::command_name(call).and_then(find).is_some_and(|command| command.keys == ONE_KEY)
    }

    fn may_be_repeated(&self, call: &[u8]) -> bool {
        match Header::of(call) {
            Some(batch) => batch.is_retryable,
            None => Call::decode_inner(call).is_some_and(|call| call.is_idempotent()),
        }
    }

    fn has_reads(&self, call: &[u8]) -> bool {
        Header::of(call).is_some_and(|batch| batch.has_reads && batch.is_retryable)
    }

    fn mark_retry(&self, call: &mut ByteString, follows_own_writes: bool) {
        Header::mark_retry(call, follows_own_writes);
    }

    fn is_harmless_twice(&self, call: &[u8]) -> bool {
        Call::decode_inner(call).is_some_and(|inner| inner.is_harmless_twice(call::is_in_term(call)))
    }

    /// A removal that executes twice could free a lock that another client took in between.
    fn forbids_retry(&self, request: &Request) -> bool {
        let is_in_term = matches!(&request.operation, Operation::Write(Write::Call(call)) if call::is_in_term(&call.0));
        is_in_term
            || self.node().is_ok_and(|node| {
                call::names_of(request).any(|name| node.has_conditional_quorum(Namespace::split(name).1))
            })
    }

    fn needs_term(&self, call: &[u8]) -> bool {
        call::is_in_term(call)
    }

    fn is_blind(&self, call: &[u8]) -> bool {
        match Header::of(call) {
            Some(batch) => batch.is_blind,
            None => Call::decode_inner(call).is_some_and(|call| call.is_blind()),
        }
    }

    fn may_become_job(&self, call: &[u8]) -> bool {
        !Call::is_application(call)
    }

    fn locates_stored_names(&self) -> bool {
        true
    }

    fn is_watched(&self) -> bool {
        self.notifications.are_wanted()
    }

    fn write(&self, key: &[u8], write: &Write, keys: &mut Keys<'_, '_>) -> Result<Written, Failure> {
        let written = events::around_write(key, write, keys)?;
        events::notify(keys, &*self.node()?);
        Ok(written)
    }

    fn map(&self, job: &[u8], key: &[u8], kind: CellKind, keys: &mut Keys<'_, '_>) -> Result<Mapped, Failure> {
        map_reduce::map(job, key, kind, keys, &self.node()?)
    }

    fn page_is_long(&self) -> Box<dyn Fn() -> bool> {
        let started = Instant::now();
        Box::new(move || started.elapsed() > MAX_PAGE_TIME)
    }

    fn reduce(&self, job: &[u8], name: &[u8], one: ByteString, other: ByteString) -> Result<ByteString, Failure> {
        map_reduce::reduce(job, name, one, other, &self.node()?)
    }
}

/// Takes the report of a call that has ended, if the client's node needs one.
#[inline]
fn report_of(call: &[u8], began: Instant, node: &Node) -> Option<Box<Report>> {
    let executed = began.elapsed();
    let mut report = execution::take();
    if (report.is_none() && !timing::is_reported(executed, node)) || is_background_call(call) {
        return None;
    }
    report.get_or_insert_default().executed = executed;
    report
}

/// Returns whether a call may come from a task of the node, so that no command would take its report.
#[cold]
fn is_background_call(call: &[u8]) -> bool {
    use Call::{ConfirmBucket, Conflicts, Feed, Own, Rename, Sample, Slots, Snapshot, Transfer};
    Header::of(call).is_none()
        && matches!(
            Call::decode_inner(call),
            Some(
                ConfirmBucket(..)
                    | Conflicts(..)
                    | Feed(_)
                    | Own(_)
                    | Rename(_)
                    | Sample(..)
                    | Slots(_)
                    | Snapshot(_)
                    | Transfer(_)
            )
        )
}

/// Executes an encoded call, and encodes its reply.
fn reply_to(call: &[u8], keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Result<Vec<u8>, Failure> {
    let (database, call) = call::strip_envelopes(call);
    let reply = match postcard::from_bytes(call) {
        Ok(BorrowedCall::Command(words)) => {
            within(Some(database), keys, |keys| execute_command(&Arguments::from_call(&words), keys, node))?
        }
        Err(_) => match postcard::from_bytes(call).map_err(|_| Failure::NotUnderstood)? {
            Call::Requests(names, operations) => {
                return one_state::execute((names, operations), keys, |request, keys| {
                    answer_joined(request, keys, node)
                });
            }
            call => within(Some(database), keys, |keys| execute(&call, None, keys, node))?,
        },
    };
    Ok(postcard::to_allocvec(&reply).unwrap_or_default())
}

/// Answers one of several joined requests. A write notifies as it would alone.
fn answer_joined(request: &Request, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Result<Answer, Failure> {
    within(None, keys, |keys| match &request.operation {
        Operation::Write(write) if node.notifications.are_wanted() && !matches!(write, Write::Call(_)) => {
            events::around_write(&request.key, write, keys).map(Answer::Written).or_else(as_answer)
        }
        _ => answer_stored(request, keys, node),
    })
}

/// Returns the answer for a failed request. A failure of the store stays one, so that the batch is rolled back.
fn as_answer(failure: Failure) -> Result<Answer, Failure> {
    if matches!(failure, Failure::Store(_)) { Err(failure) } else { Ok(Answer::Failed(failure)) }
}

fn execute(
    call: &Call,
    caller: Option<&Arc<User>>,
    keys: &mut Keys<'_, '_>,
    node: &Arc<Node>,
) -> Result<Reply, Failure> {
    match call {
        Call::OnBehalfOf { user, rights, call } => {
            // A call is made on behalf of at most one user, so nesting is refused.
            let rights = Rights::parse(&rights.0).filter(|_| caller.is_none()).ok_or(Failure::NotUnderstood)?;
            let call = postcard::from_bytes(&call.0).map_err(|_| Failure::NotUnderstood)?;
            execute(&call, Some(&User::with_rights(user, rights)), keys, node)
        }
        Call::Own(call) if keys.may_only_look() => {
            within(None, keys, |keys| node.application.look(&call.0, keys)).map(Reply::bulk)
        }
        Call::Own(call) => within(None, keys, |keys| node.application.call(&call.0, keys)).map(Reply::bulk),
        Call::Command(command) => execute_command(&Arguments::kept(command).on_behalf_of(caller), keys, node),
        Call::Transaction { watched, commands } => transact((watched, commands), &[], caller, keys, node),
        Call::Watch(key) => {
            within(None, keys, |keys| keys.watch(&key.0))?;
            let digest = watch_digest(&key.0, keys, node)?;
            Ok(Reply::Integer(digest.unwrap_or_else(|| node.absent_watches.watch(&key.0, node.now_ms())) as i64))
        }
        // An error rolls the call back, so that no key is left with a part of a page.
        Call::Slots(call) => within(None, keys, |keys| slot_calls::execute(&call.0, keys, node)).map_err(as_failure),
        Call::Feed(call) => within(None, keys, |keys| feed_calls::execute(&call.0, keys, node)).map_err(as_failure),
        Call::Store(key, dump, conditions) => store(&key.0, dump, *conditions, keys, node),
        Call::Forget(key, cells) => remove(&key.0, cells, keys),
        Call::StoreAs(event, key, dump, conditions) => {
            events::around_call(event, &key.0, keys, |keys| store(&key.0, dump, *conditions, keys, node))
        }
        Call::Conflicts(from, count) => {
            within(None, keys, |keys| key_pages::page_of_conflicts(*from, *count, keys, node))
        }
        Call::AllKeys(from, count) => key_pages::page_of_all_keys(*from, *count, keys),
        Call::Ranged(command) => sorted::members(&Arguments::kept(command), keys).or_else(|it| it.into_reply(node)),
        Call::ForgetAs(event, key, cells) => events::around_call(event, &key.0, keys, |it| remove(&key.0, cells, it)),
        Call::Sample(count, policy) => within(None, keys, |keys| eviction::sample(*count, policy, keys, node)),
        Call::Flush(database) => flush(*database, keys),
        Call::ConfirmBucket(prefix, bits) => confirm_bucket(&prefix.0, *bits, keys, node),
        Call::WithSources(command, sources) => stores::execute(&Arguments::kept(command), &sources.0, keys, node),
        Call::Rename(call) => within(None, keys, |keys| renames::execute(&call.0, keys, node)).map_err(as_failure),
        Call::HasUnread(key, group) => {
            Ok(Reply::Integer(streams::groups::has_unread(&key.0, &group.0, keys, node)?.into()))
        }
        Call::Transfer(call) => within(None, keys, |keys| slot_moves::calls::execute(&call.0, keys, node)),
        Call::Snapshot(call) => snapshot_calls::execute(&call.0, keys, node),
        Call::Nearby(key, query) => {
            geo::nearby::execute(&key.0, &query.0, keys).or_else(|refused| refused.into_reply(node))
        }
        Call::Requests(..) => Err(Failure::NotUnderstood),
    }
}

fn as_failure(refused: Refused) -> Failure {
    match refused {
        Refused::Reply(Reply::Error(why)) => Failure::Application(why.into()),
        Refused::Reply(_) => Failure::NotUnderstood,
        Refused::Failure(failure) | Refused::Abort(failure) => failure,
    }
}

/// Returns the digest of the key with this stored name, unless it is absent.
fn watch_digest(name: &[u8], keys: &mut Keys<'_, '_>, node: &Node) -> Result<Option<u64>, Failure> {
    let digest = within(None, keys, |keys| keys.version(name))?;
    let moved_to = node.slots.if_moved(name, keys.partition()).map_or(0, |partition| u64::from(partition.number()) + 1);
    Ok((digest != 0).then_some(digest ^ moved_to))
}

/// Executes the commands of a transaction, unless a watched key has changed. `resolved` has their descriptions if this node has queued them.
pub(super) fn transact(
    (watched, commands): (&[(ByteString, u64)], &[Vec<ByteString>]),
    resolved: &[&Command],
    caller: Option<&Arc<User>>,
    keys: &mut Keys<'_, '_>,
    node: &Arc<Node>,
) -> Result<Reply, Failure> {
    for (key, digest) in watched {
        let current = watch_digest(&key.0, keys, node)?;
        if !current.map_or_else(|| node.absent_watches.is_unchanged(&key.0, *digest), |current| current == *digest) {
            return Ok(Reply::NullArray);
        }
    }
    let mut replies = Vec::with_capacity(commands.len());
    let mut stopwatch = Stopwatch::start();
    for (index, words) in commands.iter().enumerate() {
        let arguments = Arguments::kept(words).on_behalf_of(caller);
        // A user's permissions may have changed since the command was queued.
        let reply = match resolved.get(index) {
            Some(command) if caller.is_none() => execute_resolved(command, &arguments, keys, node),
            _ => execute_command(&arguments, keys, node),
        };
        stopwatch.lap(&arguments, node);
        replies.push(reply.map_err(as_execabort)?);
    }
    Ok(Reply::Array(replies))
}

fn flush(database: Option<Namespace>, keys: &mut Keys<'_, '_>) -> Result<Reply, Failure> {
    for partition in PartitionId::all() {
        if !keys.enter(partition)? {
            return Err(Failure::NotOfOneKey);
        }
        keys.clear(database)?;
    }
    Ok(Reply::ok())
}

fn confirm_bucket(prefix: &[u8], bits: u8, keys: &Keys<'_, '_>, node: &Node) -> Result<Reply, Failure> {
    let bucket = node.slots.bucket(prefix);
    let mut next = (bucket.bits() == bits && bucket.is_closed).then_some(KeyHash(0));
    while let Some(from) = next {
        let page;
        (page, next) = keys.page_with_notes(from, BUCKET_SCAN_PAGE_KEYS)?;
        if let Some(key) = page.iter().map(|(key, _)| Namespace::split(&key.0).1).find(|key| key.starts_with(prefix)) {
            return Ok(Reply::error(format!(
                "ERR until all nodes are upgraded, a bucket can change its slot only while it has no keys, and it has '{}'; nothing was changed",
                key[..key.len().min(64)].escape_ascii()
            )));
        }
    }
    Ok(Reply::Integer((bucket.bits() == bits).into()))
}

fn store(
    key: &[u8],
    dump: &Dump,
    conditions: Conditions,
    keys: &mut Keys<'_, '_>,
    node: &Node,
) -> Result<Reply, Failure> {
    if conditions.absent_only && keys.read(key, &Read::Summary)?.kind.is_some() {
        return Ok(Reply::Integer(0));
    }
    if let Err(refused) = dump.check(key, node) {
        return Ok(refused);
    }
    dump.restore(key, keys)?;
    Ok(Reply::Integer(1))
}

fn remove(key: &[u8], cells: &[(CellId, Observed)], keys: &mut Keys<'_, '_>) -> Result<Reply, Failure> {
    for (cell, observed) in cells {
        keys.write(key, &Write::RemoveObserved(cell.clone(), Box::new(observed.clone())))?;
    }
    Ok(Reply::Integer(1))
}

/// Answers a request from the local keys, for a command inside a transaction or script.
///
/// # Errors
/// [`Failure::Store`]: the batch must be rolled back.
pub(crate) fn answer(request: &Request, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Result<Answer, Failure> {
    if !keys.enter(request.partition)? {
        return Ok(Answer::Failed(Failure::NotOfOneKey));
    }
    within(None, keys, |keys| answer_stored(request, keys, node))
}

/// Like [`answer`], given keys that take stored names, as a request has them.
fn answer_stored(request: &Request, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Result<Answer, Failure> {
    let answer = match &request.operation {
        Operation::Read(Read::Call(call)) => {
            let said = ByteString(reply_to(&call.0, keys, node)?);
            Ok(Answer::Found(Found { said, ..Found::default() }))
        }
        Operation::Read(read) => keys.read(&request.key, read).map(Answer::Found).map_err(Failure::Store),
        Operation::Write(Write::Call(call)) => {
            let said = ByteString(reply_to(&call.0, keys, node)?);
            Ok(Answer::Written(Written { said, ..Written::default() }))
        }
        Operation::Write(Write::Clear) => keys.clear(None).map(Answer::Written),
        Operation::Write(Write::ClearNamespace(database)) => keys.clear(Some(*database)).map(Answer::Written),
        Operation::Write(write) => keys.write(&request.key, write).map(Answer::Written),
        Operation::Scan { from, count_keys, conflicts_only } => {
            let page = keys.page(*from, *count_keys, *conflicts_only);
            page.map(|(keys, next)| Answer::Page(keys, next, Receipt::default())).map_err(Failure::Store)
        }
        Operation::Count => Ok(Answer::Count(keys.count(), Receipt::default())),
        Operation::Census { with_ttls } => Ok(Answer::of_census(keys.census(*with_ttls)?, Receipt::default())),
        _ => Err(Failure::NotOfOneKey),
    };
    answer.or_else(as_answer)
}

impl Node {
    /// Runs a job on every key of a database.
    pub(crate) async fn run_job(
        self: &Arc<Self>,
        job: &Job,
        database: Namespace,
        mut on_progress: impl FnMut(&Sweep),
    ) -> Result<Sweep, Failure> {
        let start = || (Sweep::new(job.encode_for(database), PartitionId::all()), self.slots.version());
        let (mut sweep, mut version) = start();
        let commands = Commands::of(self);
        let mut in_flight = FuturesUnordered::new();
        loop {
            while let Some((id, request)) = sweep.next_request() {
                let answer = self.ask(request);
                in_flight.push(async move { (id, answer.await) });
            }
            let Some((id, answer)) = in_flight.next().await else { break };
            // Keys that have changed their partition may have been missed, or visited twice.
            let is_held = self.slots.known().holds(&Footprint::AllAtHome);
            if is_held || self.slots.version() != version {
                self.pass(&Footprint::AllAtHome, None).await.map_err(|_| Failure::NotAnOwner)?;
                in_flight.clear();
                (sweep, version) = start();
                continue;
            }
            sweep.answered(id, answer, &commands)?;
            on_progress(&sweep);
        }
        Ok(sweep)
    }
}
