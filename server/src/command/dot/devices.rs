//! `DOT.PULL` and `DOT.PUSH`, the commands to which a node turns the messages of a device.

use std::sync::Arc;

use crdt::hub::{Problem, ProblemKind, Request};
use replica::{Keys, QuorumKind};

use crate::acl::Access;
use crate::command::limits::require_documents;
use crate::command::requests::read_on_coordinator;
use crate::command::spec::access::KeyAccess;
use crate::command::spec::events::Events;
use crate::command::spec::{Command, ONE_KEY, READ, WRITE, on_coordinator};
use crate::keyspace::document::{OpenDocument, is_deleted};
use crate::keyspace::quorums::Quorums;
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::error::Done;
use crate::request::session::Session;
use crate::resp::Reply;

pub(crate) static COMMANDS: &[Command] = &[
    read_on_coordinator(
        "DOT.PULL",
        3,
        READ,
        ONE_KEY,
        "dot",
        "key request: returns what a device lacks of a document. The sync endpoint uses it.",
        run,
    ),
    on_coordinator(
        "DOT.PUSH",
        3,
        WRITE,
        ONE_KEY,
        "dot",
        "key request: merges the edits of a device into a document. The sync endpoint uses it.",
        run,
    )
    .access(KeyAccess::All(Access::BOTH))
    .categories(&["dot", "write", "dangerous", "slow"])
    .notifies(Events::IfWritten("json.sync")),
];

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
    let absent: Vec<&Vec<u8>> = request.lives().difference(&document.lives).collect();
    if absent.iter().any(|life| is_deleted(life, keys, &node.view())) {
        Some(Request::deleted())
    } else if !absent.is_empty() {
        Some(ProblemKind::Unavailable.because("the document has not reached its coordinator yet").to_answer())
    } else {
        document
            .is_other_type
            .then(|| ProblemKind::WrongType.because("the key holds another type than a document").to_answer())
    }
}

fn run(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
    let request =
        Request::from_bytes(arguments.get(2)).map_err(|why| Reply::error(format!("ERR {}", Problem::from(why))))?;
    let mut document = node.document(arguments.get(1), keys)?;
    Ok(Reply::bulk(match refusal(&request, &document, keys, node) {
        Some(refused) => refused,
        None if arguments.is(0, "DOT.PULL") => {
            let limit_bytes = node.config.max_document_bytes.get();
            document.hub.pull(&request, &document.lives, limit_bytes).unwrap_or_else(|problem| problem.to_answer())
        }
        None => {
            require_documents(node)?;
            document.push(&request, keys)?
        }
    }))
}
