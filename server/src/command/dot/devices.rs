//! `DOT.PULL` and `DOT.PUSH`, the commands to which a node turns the messages of a device.

pub(crate) mod checks;

use std::sync::Arc;

use crdt::hub::{Problem, ProblemKind, Request, Review};
use replica::{Keys, QuorumKind, Write};

use crate::acl::Access;
use crate::command::dot::devices::checks::{Check, Verdict, provisional_life};
use crate::command::limits::require_documents;
use crate::command::spec::access::KeyAccess;
use crate::command::spec::events::Events;
use crate::command::spec::{Command, ONE_KEY, READ, WRITE, on_coordinator, read_on_coordinator};
use crate::keyspace::document::{Absence, OpenDocument, absence, creator_elsewhere};
use crate::keyspace::quorums::Quorums;
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::error::{Done, Refused};
use crate::request::session::Session;
use crate::resp::Reply;
use crate::storage::uploads::Usage;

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
    .notifies(Events::Own),
];

/// The most lives that a device may bring to a document.
const MAX_NEW_LIVES: usize = 64;

/// The error of a push that does not fit into the room that it was given.
pub(crate) const OVER_QUOTA: &str = "ERR the upload exceeds a quota";

/// Returns the session on which a node executes the requests of a device.
///
/// A pull confirms edits, also repeated ones that write nothing. So it reads as many replicas as a write needs, and repairs
/// them before it answers. They are owners unless the key's bucket is sloppy.
#[must_use]
pub fn device_session(key: &[u8], is_push: bool, node: &Node) -> Session {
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
fn refusal(request: &Request<'_>, document: &OpenDocument<'_>, keys: &Keys<'_, '_>, node: &Node) -> Option<Vec<u8>> {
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
fn run(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
    let mut request =
        Request::from_bytes(arguments.get(2)).map_err(|why| Reply::error(format!("ERR {}", Problem::from(why))))?;
    let is_provisional = request.remove_life(&provisional_life());
    let document = node.document(arguments.get(1), keys)?;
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

fn pull(request: &Request<'_>, document: &OpenDocument<'_>, is_provisional: bool, node: &Node) -> Vec<u8> {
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
    node: &Arc<Node>,
) -> Result<Pushed, Refused> {
    if document.lives.is_disjoint(request.lives()) {
        return Ok(Pushed::unchanged(Request::deleted()));
    }
    let key = document.key;
    let check =
        Check::of(key, options.claims, node)?.map(|check| (check, Review::of_deletion(document.json().to_value())));
    drop(document);
    // The function reads the document, and may write to it, so it runs first.
    if let Some((check, review)) = check {
        check.run(&review, Some("deleted"), keys, node)?;
    }
    keys.write(key, &Write::RemoveKey)?;
    keys.note(key, "del");
    // The pull that follows confirms it.
    Ok(Pushed { answer: Vec::new(), bytes: Some(0) })
}

fn check_room(document: &OpenDocument<'_>, options: &PushOptions<'_>, node: &Node) -> Result<(), Refused> {
    require_documents(node)?;
    if !document.exists() && options.room.is_some_and(|room| room.documents == 0 || room.bytes == 0) {
        return Err(Reply::error(OVER_QUOTA).into());
    }
    Ok(())
}

/// Answers a creation without a write, because the check has yet to see the contents.
fn postpone_creation(document: &OpenDocument<'_>, options: &PushOptions<'_>, node: &Node) -> Result<Pushed, Refused> {
    check_room(document, options, node)?;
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
    node: &Arc<Node>,
) -> Result<Pushed, Refused> {
    check_room(&document, options, node)?;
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
    mut document: OpenDocument<'_>,
    options: &PushOptions<'_>,
    keys: &mut Keys<'_, '_>,
    node: &Arc<Node>,
) -> Result<Pushed, Refused> {
    check_room(&document, options, node)?;
    let key = document.key;
    let check = Check::of(key, options.claims, node)?;
    let existed = document.exists();
    let had_contents = document.has_contents();
    let events = keys.events();
    let is_near_quota = options.room.is_some_and(|room| document.limit_growth(room.bytes));
    let (answer, review) = match document.push(request, check.is_some(), keys)? {
        Ok(pushed) => pushed,
        Err(problem) if is_near_quota && problem.kind == ProblemKind::TooLarge => {
            return Err(Reply::error(OVER_QUOTA).into());
        }
        Err(problem) => return Ok(Pushed::unchanged(problem.to_answer())),
    };
    let bytes = Some(document.stored_bytes());
    // The function may read the document, which must be back in the cache for that.
    drop(document);
    if keys.events() > events {
        ["new", "json.sync"][usize::from(existed)..].iter().for_each(|it| keys.note(key, it));
    }
    if let (Some(check), Some(review)) = (check, review) {
        check.run(&review, (!had_contents).then_some("created"), keys, node)?;
    }
    Ok(Pushed { answer, bytes })
}
