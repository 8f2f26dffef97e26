//! The coordinator's end of a call: decodes it, executes it as one atomic batch, and encodes the reply. This is the server's side of
//! [`replica::Procedures`].

use std::sync::{Arc, Weak};
use std::time::Duration;

use replica::{
    Answer, ByteString, CellKind, Failure, Found, Keys, Mapped, Namespace, Operation, PartitionId, Procedures, Read,
    Receipt, Request, Write, Written,
};
use tokio::time::Instant;

use crate::access::{Rights, User};
use crate::base::resp::Reply;
use crate::base::telemetry::execution::{self, Report};
use crate::pipeline::arguments::Arguments;
use crate::pipeline::clients::notifications::Notifications;
use crate::pipeline::group::batch::wire::Header;
use crate::pipeline::group::call::{self, Agreement, BorrowedCall, Call};
use crate::pipeline::group::effects::{deferring_effects, publishing_on_commit, without_majority};
use crate::pipeline::group::execute::{execute, watch_digest};
use crate::pipeline::group::{Transaction, Work, stores};
use crate::pipeline::requests::joined;
use crate::pipeline::spec::registry::find;
use crate::pipeline::spec::route::Copies;
use crate::pipeline::spec::{ONE_KEY, effects};
use crate::pipeline::values::within;
use crate::pipeline::{Host, events, timing};

/// The time after which a page of a coverage query ends, once its current key is done. Clients wait meanwhile.
const MAX_PAGE_TIME: Duration = Duration::from_millis(2);

/// The [`Procedures`] that execute a node's commands.
#[derive(Clone)]
pub struct Commands {
    node: Weak<Host>,
    /// Held directly, because every write checks it.
    notifications: Arc<Notifications>,
}

impl Commands {
    /// Creates the procedures of this node.
    #[must_use]
    pub fn of(node: &Arc<Host>) -> Self {
        Self { node: Arc::downgrade(node), notifications: Arc::clone(&node.notifications) }
    }

    fn node(&self) -> Result<Arc<Host>, Failure> {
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
        let outcome = publishing_on_commit(&node, || match Agreement::of(call) {
            Some(Agreement::NoWrites) => without_majority(|| reply_to(call, keys, &node)),
            _ => reply_to(call, keys, &node),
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

    fn may_look_on_any_owner(&self, call: &[u8]) -> bool {
        call::command_name(call)
            .and_then(find)
            .is_some_and(|it| it.keys == ONE_KEY && it.route.copies == Copies::Comparable)
    }

    fn has_one_key(&self, call: &[u8]) -> bool {
        call::command_name(call).and_then(find).is_some_and(|command| command.keys == ONE_KEY)
    }

    fn may_be_repeated(&self, call: &[u8]) -> bool {
        match Header::of(call) {
            Some(batch) => batch.is_retryable,
            None => effects::is_idempotent(call),
        }
    }

    fn has_reads(&self, call: &[u8]) -> bool {
        Header::of(call).is_some_and(|batch| batch.has_reads && batch.is_retryable)
    }

    fn mark_retry(&self, call: &mut ByteString, follows_own_writes: bool) {
        Header::mark_retry(call, follows_own_writes);
    }

    fn is_harmless_twice(&self, call: &[u8]) -> bool {
        Call::decode_inner(call).is_some_and(|inner| inner.is_harmless_twice(self.needs_term(call)))
    }

    /// A removal that executes twice could free a lock that another client took in between.
    fn forbids_retry(&self, request: &Request) -> bool {
        Agreement::of_request(request).is_some()
            || self.node().is_ok_and(|node| {
                call::names_of(request).any(|name| node.has_conditional_quorum(Namespace::split(name).1))
            })
    }

    fn needs_term(&self, call: &[u8]) -> bool {
        Agreement::of(call) == Some(Agreement::Term)
    }

    fn is_decision(&self, call: &[u8]) -> bool {
        matches!(Agreement::of(call), Some(Agreement::Decision | Agreement::DecisionIfPossible))
    }

    fn may_be_proposed(&self, call: &[u8], is_short: &dyn Fn(&[u8]) -> bool) -> bool {
        Agreement::of(call).is_none() && effects::may_be_proposed(call, is_short)
    }

    fn has_decisions(&self) -> bool {
        self.node()
            .is_ok_and(|node| node.decides_by_majority() || (node.can_propose() && node.uses_conditional_quorum()))
    }

    fn forbid_writes(&self, call: &mut ByteString) -> bool {
        let is_script = Agreement::of(&call.0) == Some(Agreement::DecisionIfPossible);
        if is_script {
            call.0[0] = Agreement::NoWrites as u8;
        }
        is_script
    }

    fn hold_effects(&self, execute: &mut dyn FnMut()) -> Option<Box<dyn FnOnce() + Send>> {
        let ((), effects) = deferring_effects(execute);
        if effects.is_empty() {
            return None;
        }
        let node = self.node().ok()?;
        Some(Box::new(move || effects.into_iter().for_each(|effect| effect(&node))))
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
        let node = self.node()?;
        let written = events::around_write(key, write, keys, &node)?;
        events::notify(keys, &node);
        Ok(written)
    }

    fn map(&self, job: &[u8], key: &[u8], kind: CellKind, keys: &mut Keys<'_, '_>) -> Result<Mapped, Failure> {
        let node = self.node()?;
        node.rooms.map(job, key, kind, keys, &node)
    }

    fn page_is_long(&self) -> Box<dyn Fn() -> bool> {
        let started = Instant::now();
        Box::new(move || started.elapsed() > MAX_PAGE_TIME)
    }

    fn reduce(&self, job: &[u8], name: &[u8], one: ByteString, other: ByteString) -> Result<ByteString, Failure> {
        let node = self.node()?;
        node.rooms.reduce(job, name, one, other, &node)
    }
}

/// Takes the report of a call that has ended, if the client's node needs one.
#[inline]
fn report_of(call: &[u8], began: Instant, node: &Host) -> Option<Box<Report>> {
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
    use Call::{Conflicts, Feed, Own, Rename, Sample, Slots, Snapshot, Transfer};
    Header::of(call).is_none()
        && matches!(
            Call::decode_inner(call),
            Some(Conflicts(..) | Feed(_) | Own(_) | Rename(_) | Sample(..) | Slots(_) | Snapshot(_) | Transfer(_))
        )
}

/// Executes an encoded call, and encodes its reply.
fn reply_to(call: &[u8], keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Result<Vec<u8>, Failure> {
    let (database, inner) = call::strip_envelopes(call);
    if let Some((header, text)) = Header::decode(call) {
        return match within(Some(database), keys, |keys| execute(&Work::Batch(header, text), keys, node))? {
            Reply::Bulk(result) => Ok(result.into()),
            _ => Err(Failure::NotUnderstood),
        };
    }
    let reply = match postcard::from_bytes(inner) {
        Ok(BorrowedCall::Command(words)) => within(Some(database), keys, |keys| {
            execute(&Work::Command(None, Arguments::from_call(&words)), keys, node)
        })?,
        Err(_) => match postcard::from_bytes(inner).map_err(|_| Failure::NotUnderstood)? {
            Call::Requests(names, operations) => {
                return joined::execute((names, operations), keys, |request, keys| answer_joined(request, keys, node));
            }
            call => within(Some(database), keys, |keys| execute_call(&call, None, keys, node))?,
        },
    };
    Ok(postcard::to_vec(&reply).unwrap_or_default())
}

/// Answers one of several joined requests. A write notifies as it would alone.
fn answer_joined(request: &Request, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Result<Answer, Failure> {
    within(None, keys, |keys| match &request.operation {
        Operation::Write(write) if node.notifications.are_wanted() && !matches!(write, Write::Call(_)) => {
            events::around_write(&request.key, write, keys, node).map(Answer::Written).or_else(as_answer)
        }
        _ => answer_stored(request, keys, node),
    })
}

/// Returns the answer for a failed request. A failure of the store stays one, so that the batch is rolled back.
fn as_answer(failure: Failure) -> Result<Answer, Failure> {
    if matches!(failure, Failure::Store(_)) { Err(failure) } else { Ok(Answer::Failed(failure)) }
}

fn execute_call(
    call: &Call,
    caller: Option<&Arc<User>>,
    keys: &mut Keys<'_, '_>,
    node: &Arc<Host>,
) -> Result<Reply, Failure> {
    match call {
        Call::OnBehalfOf { user, rights, call } => {
            // A call is made on behalf of at most one user, so nesting is refused.
            let rights = Rights::parse(&rights.0).filter(|_| caller.is_none()).ok_or(Failure::NotUnderstood)?;
            let call = postcard::from_bytes(&call.0).map_err(|_| Failure::NotUnderstood)?;
            execute_call(&call, Some(&User::with_rights(user, rights)), keys, node)
        }
        Call::Own(call) if keys.may_only_look() => {
            within(None, keys, |keys| node.application.look(&call.0, keys)).map(Reply::bulk)
        }
        Call::Own(call) => within(None, keys, |keys| node.application.call(&call.0, keys)).map(Reply::bulk),
        Call::Command(command) => {
            execute(&Work::Command(None, Arguments::kept(command).on_behalf_of(caller)), keys, node)
        }
        Call::Transaction { watched, commands } => {
            let transaction =
                Transaction { watched: watched.into(), commands: commands.into(), resolved: &[], user: caller };
            execute(&Work::Transaction(transaction), keys, node)
        }
        Call::Watch(key) => {
            within(None, keys, |keys| keys.watch(&key.0))?;
            let digest = watch_digest(&key.0, keys, node)?;
            Ok(Reply::Integer(digest.unwrap_or_else(|| node.absent_watches.watch(&key.0, node.now_ms())) as i64))
        }
        Call::Flush(database) => flush(*database, keys),
        Call::WithSources(command, sources) => stores::execute(&Arguments::kept(command), &sources.0, keys, node),
        other => node.rooms.execute(other, keys, node),
    }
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

/// Answers a request from the local keys, for a command inside a transaction or script.
///
/// # Errors
/// [`Failure::Store`]: the batch must be rolled back.
pub(crate) fn answer(request: &Request, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Result<Answer, Failure> {
    if !keys.enter(request.partition)? {
        return Ok(Answer::Failed(Failure::NotOfOneKey));
    }
    within(None, keys, |keys| answer_stored(request, keys, node))
}

/// Like [`answer`], given keys that take stored names, as a request has them.
fn answer_stored(request: &Request, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Result<Answer, Failure> {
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
