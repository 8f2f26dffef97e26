//! `DOT.PULL` and `DOT.PUSH`, the commands to which a node turns the messages of a device.

pub(crate) mod checks;

use std::sync::Arc;
use std::time::Duration;

use crdt::hub::{Problem, ProblemKind, Request, Review};
use replica::{Cause, CellKind, Failure, HistoryEntry, Keys, OldCell, QuorumKind, Read, Write};
use tokio::time::Instant;

use crate::access::Access;
use crate::base::resp::Reply;
use crate::cluster::peer::news::Usage;
use crate::cluster::quorums::Quorums;
use crate::documents::commands::checks::{Check, Verdict, provisional_life};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::session::Session;
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::events::Events;
use crate::pipeline::spec::route::{Route, Uses};
use crate::pipeline::spec::{Command, ONE_KEY, READ, WRITE, on_coordinator, read_on_coordinator};
use crate::types;
use crate::types::document::{Absence, OpenDocument, absence, creator_elsewhere, document};

pub(crate) static COMMANDS: &[Command] = &[
    read_on_coordinator(
        "DOT.PULL",
        3,
        READ,
        ONE_KEY,
        "dot",
        "Returns what a device lacks of a document. The sync endpoint uses it.",
        run,
    )
    .takes("key request"),
    on_coordinator(
        "DOT.PUSH",
        -3,
        WRITE,
        ONE_KEY,
        "dot",
        "Merges the edits of a device into a document, within what is left of its quotas. The sync endpoint uses it.",
        run,
    )
    .takes("key request [documents bytes] [CLAIMS json | CREATE json]")
    .access(KeyAccess::All(Access::BOTH))
    .categories(&["dot", "write", "dangerous", "slow"])
    .notifies(Events::Own)
    .route(Route::OWN.uses(Uses::Check)),
];

/// The most lives that a device may bring to a document.
const MAX_NEW_LIVES: usize = 64;

/// The time after which a checked upload ends with its current edit, because its partition waits. The device uploads the rest again.
const CHECKING_TIME: Duration = Duration::from_millis(50);

/// The error of a push that does not fit into the room that it was given.
pub(crate) const OVER_QUOTA: &str = "ERR the upload exceeds a quota";

/// Returns the session on which a node executes the requests of a device.
///
/// A pull confirms edits, also repeated ones that write nothing. So it reads as many replicas as a write needs, and repairs
/// them before it answers. They are owners unless the key's bucket is sloppy.
#[must_use]
pub fn device_session(key: &[u8], is_push: bool, node: &Host) -> Session {
    let bucket = node.buckets.fill_in(Quorums::default(), key);
    let view = node.view();
    let replicas =
        view.replicas_for(node.slots.partition_of(key), bucket.locality.unwrap_or_else(|| node.config.locality()));
    let configured = u8::try_from(node.config.write_quorum.get()).ok().filter(|nodes| *nodes > 0);
    let r = Some(bucket.w.or(configured).unwrap_or(replicas.majority())).max(bucket.pw).max(bucket.dw);
    let kind = bucket.kind.or(Some(QuorumKind::Strict));
    let pull = Quorums { r, pr: bucket.pw.max(Some(1)), write_back: true, ..Quorums::default() };
    Session {
        quorums: Quorums { kind, ..if is_push { Quorums::default() } else { pull } },
        ..Session::without_connection()
    }
}

/// Returns the answer to a device whose document is not the one that the key holds.
fn refusal(request: &Request<'_>, document: &OpenDocument<'_>, keys: &Keys<'_, '_>, node: &Host) -> Option<Vec<u8>> {
    let absent = request.lives().difference(&document.lives);
    let view = node.view();
    // A node that has missed a slot move may still have the document in its former partition.
    let is_unsearched = |creator| {
        view.members.current().any(|(member, _)| *member == creator)
            && node.slots.known().state.has_unsearched(&[creator].into())
    };
    let reason = |life: &Vec<u8>| {
        if creator_elsewhere(life, keys).is_some_and(is_unsearched) {
            Absence::Pending
        } else {
            absence(life, keys, &view)
        }
    };
    let absent: Vec<Absence> = absent.map(reason).collect();
    if absent.contains(&Absence::Deleted) {
        Some(Request::deleted())
    } else if absent.len() > MAX_NEW_LIVES {
        Some(ProblemKind::TooLarge.because(format!("a device can bring {MAX_NEW_LIVES} unknown creations")).to_answer())
    } else if absent.contains(&Absence::Pending) {
        Some(ProblemKind::Unavailable.because("the document has not reached its coordinator yet").to_answer())
    } else {
        document
            .is_other_type
            .then(|| ProblemKind::WrongType.because("the key holds another type than a document").to_answer())
    }
}

/// The arguments of a push after its request.
#[derive(Default)]
struct PushOptions<'a> {
    /// What it may add, if that is limited.
    room: Option<Usage>,
    /// The claims of the device's token, if its node knows that the key is checked.
    claims: Option<&'a [u8]>,
    /// Whether the check has accepted this upload for a document that does not exist yet.
    may_create: bool,
}

impl<'a> PushOptions<'a> {
    fn parse(arguments: &'a Arguments<'_>) -> Result<Self, Refused> {
        let mut options = Self::default();
        let mut len = arguments.len();
        if has_claims(arguments) {
            options.claims = Some(arguments.get(len - 1));
            options.may_create = arguments.is(len - 2, "CREATE");
            len -= 2;
        }
        let amount = |at| arguments.integer(at).map(|amount| amount.max(0) as u64);
        match len {
            3 => {}
            5 => options.room = Some(Usage { documents: amount(3)?, bytes: amount(4)? }),
            _ => return Err(Reply::wrong_number_of_arguments("dot.push").into()),
        }
        Ok(options)
    }
}

fn has_claims(arguments: &Arguments<'_>) -> bool {
    arguments.len() >= 5 && ["CLAIMS", "CREATE"].iter().any(|word| arguments.is(arguments.len() - 2, word))
}

/// The outcome of a push.
struct Pushed {
    answer: Vec<u8>,
    /// The document's size afterwards, if it has been written.
    bytes: Option<u64>,
}

impl Pushed {
    fn unchanged(answer: Vec<u8>) -> Self {
        Self { answer, bytes: None }
    }
}

/// Replies with the answer for the device. To a push with a room, it adds the document's size before and after.
fn run(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let mut request =
        Request::from_bytes(arguments.get(2)).map_err(|why| Reply::error(format!("ERR {}", Problem::from(why))))?;
    let is_provisional = request.remove_life(&provisional_life());
    let document = document(node, arguments.get(1), keys)?;
    let options = PushOptions::parse(arguments)?;
    let bytes_before = document.stored_bytes();
    let pushed = match refusal(&request, &document, keys, node) {
        Some(refused) => Pushed::unchanged(refused),
        None if arguments.is(0, "DOT.PULL") => Pushed::unchanged(pull(&request, &document, is_provisional, node)),
        None if request.claims() => claim(document, keys)?,
        None if request.deletes() => delete(&request, document, &options, keys, node)?,
        None if request.creates() && options.claims.is_some() => postpone_creation(&document, &options, node)?,
        None if request.lives().is_empty() && !request.creates() && !is_provisional => Pushed::unchanged(
            ProblemKind::Invalid.because("a device must create a document before it uploads").to_answer(),
        ),
        None if request.lives().is_empty() && !request.creates() => create(&request, document, &options, keys, node)?,
        None => upload(&request, document, &options, keys, node)?,
    };
    let answer = Reply::bulk(pushed.answer);
    // A size of 0 afterwards stands for a deletion.
    if options.room.is_none() || (options.claims.is_some() && pushed.bytes.is_none()) {
        return Ok(answer);
    }
    let bytes_after = pushed.bytes.unwrap_or(bytes_before);
    Ok(Reply::Array(vec![answer, Reply::Integer(bytes_before as i64), Reply::Integer(bytes_after as i64)]))
}

fn pull(request: &Request<'_>, document: &OpenDocument<'_>, is_provisional: bool, node: &Host) -> Vec<u8> {
    // A device uploads a document that the cluster has never heard of.
    let mut lives = &document.lives | request.lives();
    if lives.is_empty() && is_provisional {
        lives.insert(provisional_life());
    }
    let answer = document.hub.pull(request, &lives, node.config.max_document_bytes.get());
    // A read cannot write, so the device's node follows it with a push.
    let claim = if document.is_unclaimed() || document.hub.needs_repair() { request.unclaimed() } else { Vec::new() };
    answer.map_or_else(|problem| problem.to_answer(), |answer| [answer, claim].concat())
}

fn claim(mut document: OpenDocument<'_>, keys: &mut Keys<'_, '_>) -> Result<Pushed, Refused> {
    document.claim(keys)?;
    // No reader can see a claim, and every device of a collection would download the document again.
    if !document.repair(keys)? {
        keys.leave_out_of_feeds(document.key);
    }
    Ok(Pushed::unchanged(Vec::new()))
}

fn delete(
    request: &Request<'_>,
    document: OpenDocument<'_>,
    options: &PushOptions<'_>,
    keys: &mut Keys<'_, '_>,
    node: &Arc<Host>,
) -> Result<Pushed, Refused> {
    if document.lives.is_disjoint(request.lives()) {
        return Ok(Pushed::unchanged(Request::deleted()));
    }
    let key = document.key;
    let check =
        Check::of(key, options.claims, node)?.map(|check| (check, Review::of_deletion(document.json().to_value())));
    let has_unseen_edits = document.hub.has_edits_unseen_by(request);
    drop(document);
    // The function reads the document, and may write to it, so it runs first.
    if let Some((check, review)) = check {
        check.run(&review, Some("deleted"), keys, node)?;
    }
    if has_unseen_edits {
        let cells = keys.read(key, &Read::All)?.cells.into_iter().map(|(id, cell)| OldCell::new(id, cell.live));
        let cells = cells.filter(|cell| matches!(cell.id.kind, CellKind::Note | CellKind::Document)).collect();
        keys.add_to_history(key, HistoryEntry { is_whole: true, cells, ..keys.new_history_entry(Cause::UnseenEdit) })?;
    }
    keys.write(key, &Write::RemoveKey)?;
    keys.note(key, "del");
    // The pull that follows confirms it.
    Ok(Pushed { answer: Vec::new(), bytes: Some(0) })
}

fn check_room(document: &OpenDocument<'_>, options: &PushOptions<'_>) -> Result<(), Refused> {
    if !document.exists() && options.room.is_some_and(|room| room.documents == 0 || room.bytes == 0) {
        return Err(Reply::error(OVER_QUOTA).into());
    }
    Ok(())
}

/// Answers a creation without a write, because the check has yet to see the contents.
fn postpone_creation(document: &OpenDocument<'_>, options: &PushOptions<'_>, node: &Host) -> Result<Pushed, Refused> {
    check_room(document, options)?;
    let lives = if document.exists() { document.lives.clone() } else { [provisional_life()].into() };
    Ok(Pushed::unchanged(Request::repeat_with(&lives, node.config.max_document_bytes.get())))
}

/// Takes the first upload after a [postponed](postpone_creation) creation. It stores none of the edits: the device must know the
/// document's life first, or it could undo a deletion.
fn create(
    request: &Request<'_>,
    mut document: OpenDocument<'_>,
    options: &PushOptions<'_>,
    keys: &mut Keys<'_, '_>,
    node: &Arc<Host>,
) -> Result<Pushed, Refused> {
    check_room(&document, options)?;
    let existed = document.exists();
    if !existed && !options.may_create && Check::of(document.key, options.claims, node)?.is_some() {
        let trial = upload(request, document, options, keys, node)?;
        return if trial.bytes.is_some() { Err(Verdict::MayCreate.roll_back()) } else { Ok(trial) };
    }
    if !existed {
        document.create_empty(keys)?;
        keys.note(document.key, "new");
    }
    let answer = Request::repeat_with(&document.lives, node.config.max_document_bytes.get());
    Ok(Pushed { answer, bytes: Some(document.stored_bytes()) })
}

fn upload(
    request: &Request<'_>,
    document: OpenDocument<'_>,
    options: &PushOptions<'_>,
    keys: &mut Keys<'_, '_>,
    node: &Arc<Host>,
) -> Result<Pushed, Refused> {
    check_room(&document, options)?;
    let key = document.key;
    let existed = document.exists();
    let max_bytes = options.room.map(|room| room.bytes.saturating_add(document.bytes() as u64));
    let events = keys.events();
    let pushed = match Check::of(key, options.claims, node)? {
        Some(check) => {
            drop(document);
            merge_checked(request, &check, max_bytes, keys, node)?
        }
        None => merge(request, document, max_bytes, false, keys)?.0,
    };
    if pushed.bytes.is_some() && keys.events() > events {
        ["new", "json.sync"][usize::from(existed)..].iter().for_each(|it| keys.note(key, it));
    }
    Ok(pushed)
}

/// Merges and checks the edits of an upload one by one. A refusal of any rolls back all.
fn merge_checked(
    request: &Request<'_>,
    check: &Check<'_>,
    max_bytes: Option<u64>,
    keys: &mut Keys<'_, '_>,
    node: &Arc<Host>,
) -> Result<Pushed, Refused> {
    let began = Instant::now();
    let mut all = Pushed::unchanged(Vec::new());
    for edit in request.edits() {
        // The function may read the document, which must be back in the cache for that.
        let document = document(node, check.key, keys)?;
        let event = (!document.has_contents()).then_some("created");
        let (pushed, review) = merge(&request.of_edit(&edit), document, max_bytes, true, keys)?;
        all.answer.extend(pushed.answer);
        let Some(review) = review else { break };
        all.bytes = pushed.bytes;
        let verdict = check.run(&review, event, keys, node);
        types::state(node).documents.end_check(check.key, keys);
        verdict?;
        if began.elapsed() > CHECKING_TIME {
            break;
        }
    }
    Ok(all)
}

/// Merges an upload, which may let the document grow to `max_bytes`. If it `is_checked` and has no problem, it has a review.
fn merge(
    request: &Request<'_>,
    mut document: OpenDocument<'_>,
    max_bytes: Option<u64>,
    is_checked: bool,
    keys: &mut Keys<'_, '_>,
) -> Result<(Pushed, Option<Review>), Refused> {
    let is_near_quota = max_bytes.is_some_and(|bytes| document.limit_size(bytes));
    match document.push(request, is_checked, keys)? {
        Ok((answer, review)) => Ok((Pushed { answer, bytes: Some(document.stored_bytes()) }, review)),
        Err(problem) if is_near_quota && problem.kind == ProblemKind::TooLarge => Err(over_quota(is_checked)),
        Err(problem) => Ok((Pushed::unchanged(problem.to_answer()), None)),
    }
}

/// The earlier edits of a checked upload are stored already, and its node would not count them.
fn over_quota(must_roll_back: bool) -> Refused {
    if must_roll_back {
        Refused::Abort(Failure::Application(OVER_QUOTA.into()))
    } else {
        Reply::error(OVER_QUOTA).into()
    }
}
