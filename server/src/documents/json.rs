//! The commands of RedisJSON. A command finds the places that its path selects, and plans its edits from their values.

pub(crate) mod arrays;
mod format;
mod meter;
pub(crate) mod numbers;
pub(crate) mod path;
pub(crate) mod reads;
pub(crate) mod writes;

use std::sync::Arc;

use crdt::hub::json_change::Change;
use crdt::{Json, PathSegment};
use replica::{ByteString, Keys};
use serde_json::Value;
use tokio::time::Instant;

use crate::base::resp::{Protocol, Reply};
use crate::documents::json::meter::{Meter, place_bytes, value_bytes};
use crate::documents::json::path::{Path, Place};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::requests::{call, forward_read};
use crate::pipeline::session::Session;
use crate::pipeline::spec::OnCoordinator;
use crate::pipeline::step::Step;
use crate::pipeline::via::Via;
use crate::types::document::limits::check_document;
use crate::types::document::{self, Extent, OpenDocument, document};

/// The last argument with which a connection asks the coordinator for a reply in the shape of RESP3.
const RESP3: &str = "RESP3";

/// Returns the size of what a change writes, given that of a value.
fn change_bytes(change: &Change, of_value: fn(&Value) -> usize) -> usize {
    match change {
        Change::Set(value) | Change::Choose(value) => of_value(value),
        Change::Insert(_, all) => all.iter().map(of_value).sum(),
        Change::Append(text) | Change::SetText(text) => text.len(),
        _ => 0,
    }
}

/// The edits of one command.
pub(crate) struct Plan<'n> {
    changes: Vec<(Place, Change)>,
    bytes: usize,
    /// Whether they set the whole value.
    is_whole: bool,
    meter: Meter,
    node: &'n Host,
}

impl<'n> Plan<'n> {
    pub(crate) fn new(node: &'n Host) -> Self {
        Self { changes: Vec::new(), bytes: 0, is_whole: false, meter: Meter::new(Instant::now(), node), node }
    }

    pub(crate) fn add(&mut self, place: &[PathSegment], change: Change) -> Result<(), Reply> {
        self.bytes += change_bytes(&change, |value| document::measure(value).0);
        self.meter.charge(place_bytes(place) + change_bytes(&change, value_bytes))?;
        self.changes.push((place.to_vec(), change));
        check_document(self.bytes, self.node)
    }

    /// Makes the edits as one. Inner and later places come first, so that no edit moves the place of the next.
    pub(crate) fn execute(mut self, document: &mut OpenDocument<'_>, keys: &mut Keys<'_, '_>) -> Result<(), Refused> {
        if self.changes.is_empty() {
            return Ok(());
        }
        self.changes.sort_by(|(one, _), (other, _)| other.cmp(one));
        let extent = match self.changes.iter().all(|(_, change)| matches!(change, Change::Remove)) {
            true => Extent::Removals,
            false if self.is_whole => Extent::Whole,
            false => Extent::Parts,
        };
        let resolves = self.changes.iter().any(|(_, change)| matches!(change, Change::Choose(_) | Change::Resolve(..)));
        let checked = if resolves { None } else { document.hub.checked() };
        let mut changes = self.changes.into_iter();
        // These edits have seen the whole document.
        keys.without_new_conflicts(document.key, |keys| {
            document.edit(extent, keys, |root| {
                changes.try_for_each(|(place, change)| change.apply(&place, root))?;
                checked.map_or(Ok(()), |checked| checked.complete(root))
            })
        })?;
        Ok(())
    }
}

fn child(place: &[PathSegment], segment: PathSegment) -> Place {
    place.iter().cloned().chain([segment]).collect()
}

/// Opens a document, which may not exist.
pub(crate) fn open<'a>(key: &'a [u8], keys: &Keys<'_, '_>, node: &'a Host) -> Result<OpenDocument<'a>, Refused> {
    Some(document(node, key, keys)?).filter(|it| !it.is_other_type).ok_or_else(|| Reply::wrong_type().into())
}

pub(crate) fn existing<'a>(key: &'a [u8], keys: &Keys<'_, '_>, node: &'a Host) -> Result<OpenDocument<'a>, Refused> {
    Some(open(key, keys, node)?).filter(|it| it.exists()).ok_or_else(|| no_such_key().into())
}

fn no_such_key() -> Reply {
    Reply::error("ERR could not perform this operation on a key that doesn't exist")
}

/// Returns the name of a value's type.
fn type_of(json: &Json) -> &'static str {
    match json {
        _ if json.is_object() => "object",
        _ if json.is_array() => "array",
        _ if json.is_text() => "string",
        _ => match json.to_value() {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(number) if number.is_f64() => "number",
            Value::Number(_) => "integer",
            _ => "string",
        },
    }
}

/// Returns a value that is neither an object nor an array.
fn primitive(json: &Json) -> Option<Value> {
    (!json.is_object() && !json.is_array()).then(|| json.to_value())
}

/// Plans and makes an edit at each place that has the `wanted` type, for which `plan` returns a reply.
fn update(
    (key, path, wanted): (&[u8], &Path, &str),
    keys: &mut Keys<'_, '_>,
    node: &Host,
    mut plan: impl FnMut(&[PathSegment], &Json, &mut Plan<'_>) -> Result<Option<Reply>, Reply>,
) -> Done {
    let mut document = existing(key, keys, node)?;
    let mut edits = Plan::new(node);
    let mut replies = Vec::new();
    for (place, json) in path.find(document.json(), node)? {
        let reply = plan(&place, json, &mut edits)?;
        edits.meter.charge(reply.as_ref().map_or(0, Reply::size_bytes))?;
        replies.push(reply);
    }
    edits.execute(&mut document, keys)?;
    match path.is_legacy {
        true => replies.into_iter().flatten().next_back().ok_or_else(|| path.type_mismatch(wanted).into()),
        false => Ok(Reply::Array(replies.into_iter().map(|reply| reply.unwrap_or(Reply::Null)).collect())),
    }
}

/// Returns a command as it is sent to its coordinator, if its reply has another shape in RESP3 and the client speaks that.
pub(crate) fn for_resp3(arguments: &Arguments<'_>, session: &Session) -> Option<Vec<ByteString>> {
    let is_one_of = |names: &[&str]| names.iter().any(|name| arguments.is(0, name));
    let added: &[&str] = match arguments.len() {
        _ if session.protocol != Protocol::Resp3 => return None,
        2 if is_one_of(&["JSON.TYPE"]) => &[".", RESP3],
        3 if is_one_of(&["JSON.TYPE"]) => &[RESP3],
        4 if is_one_of(&["JSON.NUMINCRBY", "JSON.NUMMULTBY", "JSON.NUMPOWBY"]) => &[RESP3],
        4.. if is_one_of(&["JSON.GET", "JSON.ARRPOP"]) && has_format(arguments) => &[RESP3],
        _ => return None,
    };
    Some(arguments.to_kept().into_iter().chain(added.iter().map(|word| ByteString::from(*word))).collect())
}

fn has_format(arguments: &Arguments<'_>) -> bool {
    (2..arguments.len() - 1).any(|at| arguments.is(at, "FORMAT"))
}

/// Returns the number of a command's own arguments, if it has a `FORMAT` and was changed by [`for_resp3`].
fn resp3_len(arguments: &Arguments<'_>) -> Option<usize> {
    Some(arguments.len() - 1).filter(|last| arguments.is(*last, RESP3) && has_format(arguments))
}

/// Returns whether a command with `len` arguments of its own was changed by [`for_resp3`].
fn is_resp3(arguments: &Arguments<'_>, len: usize) -> Result<bool, Reply> {
    match arguments.len().saturating_sub(len) {
        0 => Ok(false),
        1 if arguments.is(len, RESP3) => Ok(true),
        _ => Err(Reply::wrong_number_of_arguments(&arguments.text(0).to_ascii_lowercase())),
    }
}

/// Handles a command whose reply depends on the protocol.
fn by_protocol(run: OnCoordinator, arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let session = match via {
        Via::Session(session) => session,
        Via::Call(call) => return call.run(node, &|keys| run(arguments, keys, node)),
    };
    let words = for_resp3(arguments, session);
    let arguments = &words.as_deref().map_or(*arguments, Arguments::kept);
    match arguments.is(0, "JSON.TYPE") || arguments.is(0, "JSON.GET") {
        true => forward_read(arguments.get(1), arguments, session, node),
        false => call(arguments, session, node),
    }
}
