//! `DOT.PULL` and `DOT.PUSH`, the commands to which a node turns the messages of a device.

use std::sync::Arc;

use crdt::hub::{Problem, ProblemKind, Request};
use replica::{Keys, QuorumKind, Write};

use crate::acl::Access;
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
    .takes("key request [documents bytes]")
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

/// Parses what a push may add, if that is limited.
fn room_of(arguments: &Arguments<'_>) -> Result<Option<Usage>, Refused> {
    let amount = |at| arguments.integer(at).map(|amount| amount.max(0) as u64);
    match arguments.len() {
        3 => Ok(None),
        5 => Ok(Some(Usage { documents: amount(3)?, bytes: amount(4)? })),
        _ => Err(Reply::wrong_number_of_arguments("dot.push").into()),
    }
}

/// Replies with the answer for the device. To a push with a room, it adds the document's size before and after.
fn run(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
    let request =
        Request::from_bytes(arguments.get(2)).map_err(|why| Reply::error(format!("ERR {}", Problem::from(why))))?;
    let mut document = node.document(arguments.get(1), keys)?;
    let room = room_of(arguments)?;
    let bytes_before = document.stored_bytes();
    let mut bytes_after = bytes_before;
    let answer = Reply::bulk(match refusal(&request, &document, keys, node) {
        Some(refused) => refused,
        None if arguments.is(0, "DOT.PULL") => {
            // A device uploads a document that the cluster has never heard of.
            let lives = &document.lives | request.lives();
            let answer = document.hub.pull(&request, &lives, node.config.max_document_bytes.get());
            // A read cannot write, so the device's node follows it with a push.
            let claim =
                if document.is_unclaimed() || document.hub.needs_repair() { request.unclaimed() } else { Vec::new() };
            answer.map_or_else(|problem| problem.to_answer(), |answer| [answer, claim].concat())
        }
        None if request.claims() => {
            document.claim(keys)?;
            // No reader can see a claim, and every device of a collection would download the document again.
            if !document.repair(keys)? {
                keys.leave_out_of_feeds(arguments.get(1));
            }
            Vec::new()
        }
        None if request.deletes() && document.lives.is_disjoint(request.lives()) => Request::deleted(),
        // The pull that follows confirms it.
        None if request.deletes() => {
            keys.write(arguments.get(1), &Write::RemoveKey)?;
            keys.note(arguments.get(1), "del");
            bytes_after = 0;
            Vec::new()
        }
        None => {
            require_documents(node)?;
            let (existed, events) = (document.exists(), keys.events());
            if !existed && room.is_some_and(|room| room.documents == 0 || room.bytes == 0) {
                return Err(Reply::error(OVER_QUOTA).into());
            }
            let is_near_quota = room.is_some_and(|room| document.limit_growth(room.bytes));
            let answer = match document.push(&request, keys)? {
                Ok(answer) => {
                    bytes_after = document.stored_bytes();
                    answer
                }
                Err(problem) if is_near_quota && problem.kind == ProblemKind::TooLarge => {
                    return Err(Reply::error(OVER_QUOTA).into());
                }
                Err(problem) => problem.to_answer(),
            };
            if keys.events() > events {
                ["new", "json.sync"][usize::from(existed)..].iter().for_each(|it| keys.note(arguments.get(1), it));
            }
            answer
        }
    });
    if room.is_none() {
        return Ok(answer);
    }
    Ok(Reply::Array(vec![answer, Reply::Integer(bytes_before as i64), Reply::Integer(bytes_after as i64)]))
}
