//! Lists the conflicts of a document for `DOT.GET`, and resolves them for `DOT.RESOLVE`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crdt::hub::json_change;
use crdt::hub::json_change::Change;
use crdt::{ConflictKind, Json};
use replica::Keys;
use serde_json::Value;

use crate::base::cold;
use crate::base::resp::Reply;
use crate::conflicts::conflict::policy::Policy;
use crate::conflicts::conflict::{Conflict, NO_SUCH_CONFLICT, SIBLINGS};
use crate::documents::json::path::{Path, text_of};
use crate::documents::json::reads::{read_request, reading};
use crate::documents::json::{Plan, existing, open};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::group::call::decode_reply;
use crate::pipeline::requests::read_then;
use crate::pipeline::session::Scope;
use crate::pipeline::spec::Command;
use crate::pipeline::step::Step;
use crate::types::document::limits::parse_json;
use crate::types::document::{Document, Extent, OpenDocument};

pub(crate) static COMMANDS: &[Command] = &[reading(
    "JSON.SIBLINGS",
    -2,
    "Returns the concurrent values at a path, the winner first; without one, of every place that has several.",
    siblings,
)
.takes("key [path]")];

/// Executes `JSON.SIBLINGS` for `DOT.GET`.
pub(crate) fn read(key: &[u8], path: Option<&[u8]>, scope: Scope, node: &Host) -> Step {
    let words: Vec<&[u8]> = [b"JSON.SIBLINGS", key].into_iter().chain(path).collect();
    read_then(read_request(&words, scope, node), node, |found, _| decode_reply(&found.said.0).into())
}

/// Replies in the shape of `DOT.GET`. A document has no context, because `DOT.RESOLVE` replaces its siblings. A typed one
/// also has its fields, and one with conflicts has those.
pub(crate) fn siblings(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let path = Path::optional(arguments, 0)?;
    let document = open(arguments.get(1), keys, node)?;
    let root = document.json();
    let is_typed = document.hub.has_typed();
    let typed_conflicts: BTreeSet<_> =
        cold::collect(if is_typed { document.hub.paths_with_conflicts() } else { Vec::new() });
    let is_shown =
        |(place, json): &(Vec<_>, &Json)| path.is_singular() || json.has_conflict() || typed_conflicts.contains(place);
    let places = match arguments.len() {
        2 => document.hub.paths_with_conflicts(),
        _ => path.places(root, node)?.into_iter().filter(is_shown).map(|(place, _)| place).collect(),
    };
    let describe = |place: &[_], value: Value| {
        Reply::map([
            (Reply::bulk("value"), Reply::bulk(value.to_string())),
            (Reply::bulk("path"), Reply::bulk(text_of(place))),
        ])
    };
    let meter = path.meter(node);
    let mut values = Vec::new();
    for place in &places {
        for value in document.hub.conflicts(place) {
            let sibling = describe(place, value);
            meter.charge(sibling.size_bytes())?;
            values.push(sibling);
        }
    }
    let fields = document.hub.fields().map(|it| (Reply::bulk("fields"), Reply::bulk(it.to_string())));
    let reply = [(Reply::bulk("context"), Reply::Null), (Reply::bulk("siblings"), Reply::Array(values))];
    let places: BTreeSet<_> = cold::collect(places);
    let conflicts = document
        .hub
        .all_conflicts()
        .into_iter()
        .filter(|it| places.contains(&it.path))
        .map(|it| convert(it).into_reply());
    let conflicts = conflicts.map(|it| meter.charge(it.size_bytes()).map(|()| it)).collect::<Result<Vec<_>, _>>()?;
    let conflicts = (!conflicts.is_empty()).then(|| (Reply::bulk("conflicts"), Reply::Array(conflicts)));
    Ok(Reply::Map(reply.into_iter().chain(fields).chain(conflicts).collect()))
}

/// Executes `DOT.RESOLVE key how [argument] PATH path`, which replaces the siblings at each selected place.
pub(super) fn resolve_at_path(
    arguments: &Arguments<'_>,
    policy: Option<&Policy>,
    keys: &mut Keys<'_, '_>,
    node: &Host,
) -> Done {
    let how = arguments.keyword(2);
    let path = Path::parse(arguments.get(arguments.len() - 1))?;
    let mut document = resolvable(arguments.get(1), keys, node)?;
    let mut plan = Plan::new(node);
    let found = path.find(document.json(), node)?;
    if found.is_empty() {
        return Err(path.missing().into());
    }
    for (place, json) in found.iter().filter(|(_, json)| json.has_conflict() || (path.is_singular() && how == "VALUE"))
    {
        let mut siblings = json.conflicts();
        let chosen = match (policy, how.as_str()) {
            (Some(policy), _) => {
                let index = choose(policy, SIBLINGS, &siblings);
                siblings.swap_remove(index.ok_or_else(|| Reply::error("ERR a document does not record nodes"))?)
            }
            (None, "PICK") => siblings.swap_remove(picked(arguments, siblings.len())?),
            (None, "VALUE") => parse_json(arguments.get(3), node)?,
            _ => return Err(Reply::syntax_error().into()),
        };
        let is_removal = json.is_remnant() && chosen.is_null() && how != "VALUE";
        plan.add(place, if is_removal { Change::Remove } else { Change::Choose(chosen) })?;
    }
    plan.execute(&mut document, keys).map(|()| resolved())
}

/// Resolves a conflict by its id. `index_among` chooses one of so many values.
pub(super) fn resolve_by_id(
    key: &[u8],
    id: &[u8],
    index_among: &dyn Fn(usize) -> Result<usize, Refused>,
    keys: &mut Keys<'_, '_>,
    node: &Host,
) -> Done {
    let mut document = resolvable(key, keys, node)?;
    let conflict = document.hub.all_conflicts().into_iter().find(|it| it.id.as_bytes() == id);
    let conflict = conflict.ok_or_else(|| Reply::error(NO_SUCH_CONFLICT))?;
    let mut plan = Plan::new(node);
    plan.add(&[], Change::Resolve(conflict.id, index_among(conflict.values.len())?))?;
    plan.execute(&mut document, keys).map(|()| resolved())
}

/// Resolves the conflicts with these ids, each to the value with this index. Returns how many of them there were.
pub(super) fn resolve_by_ids(
    key: &[u8],
    mut choices: BTreeMap<String, usize>,
    keys: &mut Keys<'_, '_>,
    node: &Host,
) -> Result<usize, Refused> {
    let mut document = resolvable(key, keys, node)?;
    let mut in_place = BTreeMap::new();
    let mut insertions = Vec::new();
    for conflict in document.hub.all_conflicts() {
        let Some(index) = choices.remove(&conflict.id) else { continue };
        if index >= conflict.values.len() {
            return Err(pick_out_of_range(conflict.values.len()).into());
        }
        // These insert at an index, which another insertion of the same edit would shift.
        if index > 0 && matches!(conflict.kind, ConflictKind::RemovedElement | ConflictKind::Move) {
            insertions.push((conflict.id, index));
        } else {
            in_place.insert(conflict.id, index);
        }
    }
    let mut resolved = resolve_each(&mut document, in_place, keys)?;
    for insertion in insertions {
        resolved += resolve_each(&mut document, [insertion].into(), keys)?;
    }
    Ok(resolved)
}

/// Resolves many conflicts in one edit, which searches the document once for all of them.
fn resolve_each(
    document: &mut OpenDocument<'_>,
    choices: BTreeMap<String, usize>,
    keys: &mut Keys<'_, '_>,
) -> Result<usize, Refused> {
    if choices.is_empty() {
        return Ok(0);
    }
    let mut resolved = 0;
    keys.without_new_conflicts(document.key, |keys| {
        document.edit(Extent::Parts, keys, |root| {
            resolved = json_change::resolve_each(root, choices)?;
            Ok(())
        })
    })?;
    Ok(resolved)
}

/// Resolves each conflict that the policy applies to. Returns the most values that any place still has.
pub(super) fn resolve_all(key: &[u8], policy: &Policy, keys: &mut Keys<'_, '_>, node: &Host) -> Result<usize, Refused> {
    /// Resolving a conflict can change the id of one around it, which is then left for the next round.
    const MAX_ROUNDS: usize = 16;
    let mut document = match policy {
        // A document records no nodes, so nothing is written.
        Policy::Nodes(_) => existing(key, keys, node)?,
        _ => resolvable(key, keys, node)?,
    };
    for _ in 0..MAX_ROUNDS {
        let mut choices = BTreeMap::new();
        for conflict in document.hub.all_conflicts() {
            if let Some(index) = choose(policy, conflict.kind.name(), &conflict.values) {
                choices.insert(conflict.id, index);
            }
        }
        if resolve_each(&mut document, choices, keys)? == 0 {
            break;
        }
    }
    Ok(all(&document).iter().map(|conflict| conflict.values.len()).max().unwrap_or(1))
}

fn choose(policy: &Policy, kind: &str, values: &[Value]) -> Option<usize> {
    let texts: Vec<String> = values.iter().map(Value::to_string).collect();
    let index = policy.choose(kind, &texts.iter().map(String::as_bytes).collect::<Vec<_>>(), &[]);
    index.filter(|index| *index < values.len())
}

fn resolvable<'a>(key: &'a [u8], keys: &Keys<'_, '_>, node: &'a Host) -> Result<OpenDocument<'a>, Refused> {
    let why = "WRONGTYPE the document holds a type of an app, and only its devices can resolve it";
    Some(existing(key, keys, node)?).filter(|it| !it.hub.has_typed()).ok_or_else(|| Reply::error(why).into())
}

/// Returns the index that `PICK n` chooses among so many values.
pub(super) fn picked(arguments: &Arguments<'_>, count: usize) -> Result<usize, Refused> {
    let number = usize::try_from(arguments.integer(3)?).ok().filter(|number| (1..=count).contains(number));
    Ok(number.ok_or_else(|| pick_out_of_range(count))? - 1)
}

fn pick_out_of_range(count: usize) -> Reply {
    Reply::error(format!("ERR PICK takes a number from 1 to {count}, as DOT.GET lists them"))
}

/// The reply of `DOT.RESOLVE`: no context, and one value left.
pub(crate) fn resolved() -> Reply {
    Reply::Array(vec![Reply::Null, Reply::Integer(1)])
}

fn replies(values: &[Value]) -> Vec<Reply> {
    values.iter().map(|value| Reply::bulk(value.to_string())).collect()
}

fn convert(conflict: crdt::Conflict) -> Conflict {
    let path = text_of(&conflict.path).into();
    let values = replies(&conflict.values);
    Conflict { id: Some(conflict.id), kind: conflict.kind.name(), path, values, writers: Vec::new() }
}

/// Returns the conflicts of a document. Those of a typed one have no ids.
pub(crate) fn all(document: &Document) -> Vec<Conflict> {
    let hub = &document.hub;
    if !hub.has_typed() {
        return hub.all_conflicts().into_iter().map(convert).collect();
    }
    let at_place = |place: Vec<_>| {
        let values = replies(&hub.conflicts(&place));
        Conflict { id: None, kind: SIBLINGS, path: text_of(&place).into(), values, writers: Vec::new() }
    };
    hub.paths_with_conflicts().into_iter().map(at_place).collect()
}
