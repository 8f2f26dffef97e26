//! Shows unknown fields as JSON, given the [names](crate::StoreBytes::name) of their types.
//!
//! A name is `key:store` for a map, `title(store,..)` for a type that is built on others, or that of a payload. Values of a
//! type that this crate does not have are shown in hexadecimal.

use causal::{ActorBytes as _, ActorId, Reader};
use ciborium::Value as Cbor;
use serde_json::{Value, json};

use crate::btree::BTreeMap;
use crate::bytes::item::unzigzag;
use crate::bytes::tagged::{IN_BOX, convert};
use crate::bytes::{name_hash, put_varint};
use crate::types::list::conflicts::has_edit;
use crate::types::unknown::boxes::Boxes;
use crate::types::unknown::schema::{self, Schema};
use crate::types::unknown::{Any, Unknown};
use crate::{DotStore as _, DwFlag, ItemBytes, Json, KeyBytes, List, NodeId, Num, PathSegment, Text, Tree};

/// The longest name that is interpreted. It bounds the recursion.
const MAX_NAME_BYTES: usize = 1_024;
/// The most stores inside each other. The types of this crate stay below it.
const MAX_DEPTH: usize = 1_000;
/// The most empty fields that are shown. The structs of a faulty writer could contain each other.
const MAX_EMPTY_FIELDS: usize = 200_000;

/// A place with its concurrent values.
pub(crate) type Siblings = (Vec<PathSegment>, Vec<Value>);

/// Splits a name at each separator that is outside of parentheses.
pub(super) fn split(name: &str, separator: char) -> Vec<&str> {
    let mut depth = 0;
    let is_separator = |character| {
        depth += i32::from(character == '(') - i32::from(character == ')');
        depth == 0 && character == separator
    };
    name.split(is_separator).collect()
}

/// Returns the title of a name, and the text in its parentheses.
pub(super) fn title_of(name: &str) -> Option<(&str, &str)> {
    name.strip_suffix(')')?.split_once('(')
}

fn hexadecimal(bytes: &[u8]) -> Value {
    PathSegment::Bytes(bytes.to_vec()).to_string().into()
}

fn uuid(bytes: [u8; 16]) -> Value {
    let digits = format!("{:032x}", u128::from_be_bytes(bytes));
    [0..8, 8..12, 12..16, 16..20, 20..32].map(|range| &digits[range]).join("-").into()
}

/// Returns a serde value as its JSON would be. CBOR has a UUID as 16 bytes.
fn json_of(cbor: Cbor) -> Value {
    match cbor {
        Cbor::Integer(number) => {
            let unsigned = u64::try_from(number).map(Value::from);
            unsigned
                .or_else(|_| i64::try_from(number).map(Value::from))
                .unwrap_or_else(|_| i128::from(number).to_string().into())
        }
        Cbor::Bytes(bytes) => bytes[..].try_into().map_or_else(|_| bytes[..].into(), uuid),
        Cbor::Float(number) => number.into(),
        Cbor::Text(text) => text.into(),
        Cbor::Bool(flag) => flag.into(),
        Cbor::Tag(_, inner) => json_of(*inner),
        Cbor::Array(all) => all.into_iter().map(json_of).collect(),
        Cbor::Map(all) => all.into_iter().map(|(key, value)| (key_of(json_of(key)), json_of(value))).collect(),
        _ => Value::Null,
    }
}

fn key_of(key: Value) -> String {
    if let Value::String(text) = key { text } else { key.to_string() }
}

fn read_item(name: &str, is_key: bool, from: &mut Reader<'_>) -> Option<Value> {
    fn read<T: KeyBytes>(is_key: bool, from: &mut Reader<'_>) -> Option<T> {
        if is_key { T::read_key(from) } else { T::read_item(None, from) }.ok()
    }
    Some(match (name, title_of(name)) {
        ("u8", _) => read::<u8>(is_key, from)?.into(),
        ("u16", _) => read::<u16>(is_key, from)?.into(),
        ("u32", _) => read::<u32>(is_key, from)?.into(),
        ("u64", _) => read::<u64>(is_key, from)?.into(),
        ("i8", _) => read::<i8>(is_key, from)?.into(),
        ("i16", _) => read::<i16>(is_key, from)?.into(),
        ("i32", _) => read::<i32>(is_key, from)?.into(),
        ("i64", _) => read::<i64>(is_key, from)?.into(),
        ("f32", _) => f32::read_item(None, from).ok()?.to_string().parse::<f64>().ok()?.into(),
        ("f64", _) => f64::read_item(None, from).ok()?.into(),
        ("bool", _) => read::<bool>(is_key, from)?.into(),
        ("char", _) => read::<char>(is_key, from)?.to_string().into(),
        ("text", _) => read::<String>(is_key, from)?.into(),
        ("bytes", _) => hexadecimal(&read::<Vec<u8>>(is_key, from)?),
        ("node-id", _) => read::<NodeId>(is_key, from)?.to_string().into(),
        ("texts", _) => Vec::<String>::read_item(None, from).ok()?.into(),
        ("uuid", _) => uuid(from.array().ok()?),
        ("cbor", _) => json_of(ciborium::from_reader(read::<Vec<u8>>(is_key, from)?.as_slice()).ok()?),
        (_, Some(("option", inner))) if read::<bool>(is_key, from)? => read_item(inner, is_key, from)?,
        (_, Some(("option", _))) => Value::Null,
        (_, Some(("", parts))) => split(parts.strip_suffix(',')?, ',')
            .into_iter()
            .map(|it| read_item(it, is_key, from))
            .collect::<Option<_>>()?,
        _ => return None,
    })
}

fn item(name: &str, is_key: bool, bytes: &[u8]) -> Value {
    let from = &mut Reader::new(bytes);
    // Most keys of an unknown type are strings.
    let name = if name.is_empty() && is_key { "text" } else { name };
    read_item(name, is_key, from).filter(|_| from.rest().is_empty()).unwrap_or_else(|| hexadecimal(bytes))
}

/// Returns the timestamp and the value in the record of a payload.
fn payload(name: &str, record: &[u8]) -> Option<(u64, Value)> {
    let from = &mut Reader::new(record);
    (0..from.varint().ok()?).try_for_each(|_| ActorId::read(from).map(drop)).ok()?;
    let stamp = if name.starts_with('@') { unzigzag(from.varint().ok()?).cast_unsigned() } else { 0 };
    Some((
        stamp,
        if from.rest().is_empty() { true.into() } else { item(name.trim_start_matches('@'), false, from.rest()) },
    ))
}

/// Returns the values of a place, the latest first.
fn values(any: &Any<ActorId>, name: &str) -> Vec<Value> {
    let mut all: Vec<_> = any.values.iter().filter_map(|(_, record)| payload(name, &record.0)).collect();
    all.sort_by_key(|(stamp, _)| *stamp);
    all.into_iter().rev().map(|(_, value)| value).collect()
}

fn compare(one: &Value, other: &Value) -> std::cmp::Ordering {
    let integer = |it: &Value| it.as_i64().map(i128::from).or(it.as_u64().map(i128::from));
    match (one, other) {
        (Value::Array(one), Value::Array(other)) => {
            one.iter().zip(other).fold(std::cmp::Ordering::Equal, |order, (one, other)| order.then(compare(one, other)))
        }
        _ => (one.as_bool(), integer(one), one.as_str()).cmp(&(other.as_bool(), integer(other), other.as_str())),
    }
}

fn set(any: &Any<ActorId>, title: &str, [key, said]: [&str; 2]) -> Value {
    let stays = |any| match title {
        "lww-set" => values(any, said).first() == Some(&json!(true)),
        _ => values(any, said).iter().all(|it| *it == json!(true)),
    };
    any.entries().filter(|(_, any)| stays(any)).map(|(bytes, _)| item(key, true, bytes)).collect()
}

fn sequence(any: &Any<ActorId>, name: &str) -> Value {
    let varints = any.varints.store().into_iter().flat_map(|all| all.iter()).map(|number| {
        let mut bytes = Vec::new();
        put_varint(*number, &mut bytes);
        item(name, false, &bytes)
    });
    let items = any.items.store().into_iter().flat_map(|all| all.iter());
    varints.chain(items.map(|bytes| item(name, false, bytes))).collect()
}

/// Returns the JSON of a field, and its places that have several values. `names` are those of the document's types, and `kind` is
/// the hash of the field's.
pub(crate) fn view(fields: &Unknown, name: &str, kind: Option<[u8; 3]>, names: &[&str]) -> (Value, Vec<Siblings>) {
    let mut schema = Schema::default();
    names.iter().filter(|name| schema::is_entry(name)).for_each(|entry| schema.add(entry));
    let mut viewer = Viewer::new(names.iter().copied(), &schema);
    (viewer.field(fields, name.as_bytes(), kind), viewer.siblings)
}

/// Builds the JSON of unknown fields.
struct Viewer<'n> {
    names: BTreeMap<[u8; 3], &'n str>,
    /// The types in the boxes of all fields with a name.
    boxes: BTreeMap<&'n [u8], Boxes<'n>>,
    /// Those of the field that is being shown.
    in_box: Boxes<'n>,
    schema: &'n Schema,
    /// The titles of the struct that is being shown, or of those in the field that is.
    titles: Vec<&'n str>,
    empty_fields: usize,
    depth: usize,
    path: Vec<PathSegment>,
    /// The places that have several values.
    siblings: Vec<Siblings>,
    /// Whether the value of a conflict is being shown. The conflicts inside it are not listed, so it includes their edits.
    is_in_conflict: bool,
}

impl<'n> Viewer<'n> {
    fn new(names: impl Iterator<Item = &'n str>, schema: &'n Schema) -> Self {
        let (mut by_hash, mut boxes) = (BTreeMap::new(), BTreeMap::<_, Boxes<'_>>::new());
        for name in names.filter(|name| name.len() <= MAX_NAME_BYTES) {
            match name.split_once(IN_BOX) {
                Some((field, inner)) => boxes.entry(field.as_bytes()).or_default().add(inner),
                None => _ = by_hash.insert(name_hash(name), name),
            }
        }
        let (titles, path, siblings) = (vec![""], Vec::new(), Vec::new());
        Self {
            names: by_hash,
            boxes,
            in_box: Boxes::default(),
            schema,
            titles,
            empty_fields: 0,
            depth: 0,
            path,
            siblings,
            is_in_conflict: false,
        }
    }

    /// Shows the field with a name. If it has had several types, their values are siblings. If it is empty, it has the
    /// empty value of the type with the hash `kind`.
    fn field(&mut self, fields: &Unknown, name: &[u8], kind: Option<[u8; 3]>) -> Value {
        let outer = std::mem::replace(&mut self.in_box, self.boxes.get(name).cloned().unwrap_or_default());
        let titles = self.schema.titles_in(&self.titles, &String::from_utf8_lossy(name));
        let titles = if matches!(name, [..32]) { self.titles.clone() } else { titles };
        let (outer_titles, nothing) = (std::mem::replace(&mut self.titles, titles), Any::default());
        let versions = fields.iter().filter(|(id, any)| *id.name == *name && any.shows());
        let mut versions: Vec<_> = versions.map(|(id, any)| (id.kind, any)).collect();
        if versions.is_empty() {
            versions.extend(kind.map(|kind| (kind, &nothing)));
        }
        let show = |(kind, any)| self.store(any, self.names.get(&kind).copied().unwrap_or_default());
        let all = versions.into_iter().map(show).collect();
        (self.in_box, self.titles) = (outer, outer_titles);
        self.first_of(all)
    }

    /// Shows the fields of a struct that have contents, and if it is derived those that its versions declare.
    fn fields(&mut self, fields: &Unknown, is_derived: bool) -> Value {
        let mut kinds = BTreeMap::<&[u8], _>::new();
        let room = if is_derived { MAX_EMPTY_FIELDS - self.empty_fields } else { 0 };
        let declared = self.schema.fields_of(&self.titles).take(room).filter(|(name, _)| name.len() <= MAX_NAME_BYTES);
        kinds.extend(declared.map(|(name, kind)| (name.as_bytes(), Some(kind))));
        let written: Vec<_> = fields.iter().filter(|(_, any)| any.shows()).map(|(id, _)| (&*id.name, None)).collect();
        kinds.extend(written);
        self.empty_fields += kinds.values().flatten().count();
        let field = |(name, kind): (&[u8], _)| {
            let key = if let [at @ ..32] = name { at.to_string() } else { String::from_utf8_lossy(name).into() };
            (key.clone(), self.under(PathSegment::Name(key), |it| it.field(fields, name, kind)))
        };
        Value::Object(kinds.into_iter().map(field).collect())
    }

    fn first_of(&mut self, all: Vec<Value>) -> Value {
        let mut seen = crate::btree::BTreeSet::new();
        let distinct: Vec<Value> = all.into_iter().filter(|value| seen.insert(value.to_string())).collect();
        let first = distinct.first().cloned().unwrap_or_default();
        if distinct.len() > 1 {
            self.siblings.push((self.path.clone(), distinct));
        }
        first
    }

    fn under(&mut self, segment: PathSegment, show: impl FnOnce(&mut Self) -> Value) -> Value {
        self.path.push(segment);
        let value = show(self);
        self.path.pop();
        value
    }

    fn store(&mut self, any: &Any<ActorId>, name: &str) -> Value {
        // Names and stores both nest, and a faulty writer could multiply the two depths.
        self.depth += 1;
        let value = if self.depth > MAX_DEPTH { Value::Null } else { self.by_name(any, name) };
        self.depth -= 1;
        value
    }

    fn by_name(&mut self, any: &Any<ActorId>, name: &str) -> Value {
        if let [key, inner] = split(name, ':')[..] {
            return self.map(any, key, inner);
        }
        let Some((title, inner)) = title_of(name) else { return self.by_structure(any, name) };
        let shown = match (title, &split(inner, ',')[..]) {
            ("json", _) => convert(any, false).map(|json| self.json(&json)),
            ("counter", _) => Some(any.counter().value().into()),
            ("ew-flag", _) => Some(any.shows().into()),
            ("dw-flag", _) => convert(any, false).map(|flag: DwFlag| flag.is_enabled().into()),
            ("text", _) => convert(any, false).map(|text: Text| text.to_string().into()),
            ("lww-register", _) => Some(values(any, inner).into_iter().next().into()),
            ("max-register", _) => Some(values(any, inner).into_iter().max_by(compare).into()),
            ("min-register", _) => Some(values(any, inner).into_iter().min_by(compare).into()),
            ("aw-set" | "rw-set" | "lww-set", _) => split(inner, ':').try_into().ok().map(|it| set(any, title, it)),
            ("seq", _) => Some(sequence(any, inner)),
            ("log", _) => {
                let places = any.entries().flat_map(|(_, actors)| actors.entries());
                Some(places.flat_map(|(_, place)| values(place, &format!("@{inner}")).into_iter().rev()).collect())
            }
            ("list", _) => convert(any, false).map(|list: List<Any<ActorId>>| {
                let element = |(index, any)| self.under(PathSegment::Index(index), |it| it.store(any, inner));
                let shown: Vec<Value> = list.iter().enumerate().map(element).collect();
                let removed = self.unlisted(|it| list.conflicts().map(|(_, any)| it.store(any, inner)).collect());
                self.with_removed(shown, removed)
            }),
            ("tree", _) => convert(any, false).map(|tree| self.tree(&tree, inner)),
            ("member", [_, value]) => Some(self.part(any, 1, value)),
            ("expiring", [value, _]) => Some(self.part(any, 0, value)),
            ("option" | "", _) => None,
            (_, [only]) => Some(self.store(any, only)),
            (_, parts) => {
                let part =
                    |(at, name): (u8, &&str)| self.under(PathSegment::Index(at.into()), |it| it.part(any, at, name));
                Some((0..u8::MAX).zip(parts).map(part).collect())
            }
        };
        shown.unwrap_or_else(|| self.by_structure(any, name))
    }

    /// Shows a field that is named by its position.
    fn part(&mut self, any: &Any<ActorId>, at: u8, name: &str) -> Value {
        let nothing = Any::default();
        self.store(any.fields.iter().find(|(id, _)| *id.name == [at]).map_or(&nothing, |(_, part)| part), name)
    }

    /// Shows the nodes depth first. The list is flat, because a tree may be deeper than a JSON parser allows.
    fn tree(&mut self, tree: &Tree<Any<ActorId>>, name: &str) -> Value {
        let row = |(index, (id, any)): (usize, (NodeId, _))| {
            let show = |it: &mut Self| it.under(PathSegment::Name("value".to_owned()), |it| it.store(any, name));
            let value = self.under(PathSegment::Index(index), show);
            json!({"id": id.to_string(), "parent": tree.parent(id).map(|it| it.to_string()), "value": value})
        };
        let shown: Vec<Value> = tree.iter().enumerate().map(row).collect();
        let mut hidden = Vec::new();
        for conflict in tree.conflicts().into_iter().filter(|it| !tree.contains(it.node)) {
            hidden.push((conflict.node, conflict.value));
            hidden.extend(conflict.descendants);
        }
        let hidden = self.unlisted(|it| {
            let row =
                |(id, any): &(NodeId, _)| json!({"id": id.to_string(), "parent": null, "value": it.store(any, name)});
            hidden.iter().map(row).collect()
        });
        self.with_removed(shown, hidden)
    }

    /// Runs `show` without listing the siblings that it meets.
    fn unlisted(&mut self, show: impl FnOnce(&mut Self) -> Vec<Value>) -> Vec<Value> {
        let siblings = std::mem::take(&mut self.siblings);
        let was_in_conflict = std::mem::replace(&mut self.is_in_conflict, true);
        let values = show(self);
        self.is_in_conflict = was_in_conflict;
        self.siblings = siblings;
        values
    }

    /// Returns an array. Each of its siblings has one more element, which was removed while it was edited.
    fn with_removed(&mut self, mut shown: Vec<Value>, removed: Vec<Value>) -> Value {
        if removed.is_empty() || self.is_in_conflict {
            shown.extend(removed);
            return shown.into();
        }
        let with = |element: Value| Value::from([shown.clone(), vec![element]].concat());
        self.first_of([shown.clone().into()].into_iter().chain(removed.into_iter().map(with)).collect())
    }

    fn json(&mut self, json: &Json) -> Value {
        for path in json.paths_with_conflicts() {
            let all = json.at(&path).map(Json::conflicts).unwrap_or_default();
            self.siblings.push(([&self.path[..], &path].concat(), all));
        }
        json.to_value()
    }

    /// Returns an object. A record that was removed while it was edited is left out, and is a sibling of `null` at its key.
    fn map(&mut self, any: &Any<ActorId>, key: &str, inner: &str) -> Value {
        let mut members = serde_json::Map::new();
        for (bytes, entry) in any.entries().filter(|(_, entry)| entry.shows()) {
            let key = key_of(item(key, true, bytes));
            self.path.push(PathSegment::Name(key.clone()));
            match self.removed_record(entry, inner) {
                Some(record) if !has_edit(record) => {}
                Some(_) if !self.is_in_conflict => {
                    let siblings = self.unlisted(|it| vec![Value::Null, it.store(entry, inner)]);
                    self.siblings.push((self.path.clone(), siblings));
                }
                _ => _ = members.insert(key, self.store(entry, inner)),
            }
            self.path.pop();
        }
        Value::Object(members)
    }

    /// Returns the record of an entry whose type has this name, if that is a member of a `Map` and was removed.
    fn removed_record<'a>(&self, entry: &'a Any<ActorId>, name: &str) -> Option<&'a Any<ActorId>> {
        let Some(("member", parts)) = title_of(name) else { return None };
        if entry.positional(0).is_some_and(Any::shows) {
            return None;
        }
        entry.positional(1).filter(|value| self.in_box.is_record(value, parts.trim_start_matches(',')))
    }

    /// Shows a struct, a box, or a place whose payloads have this name.
    fn by_structure(&mut self, any: &Any<ActorId>, name: &str) -> Value {
        if let Some(inner) = any.inner.store() {
            self.store(inner, self.in_box.name_of(inner))
        } else if name == "struct" || any.fields.shows() {
            self.fields(&any.fields, name == "struct")
        } else if any.map.shows() {
            self.map(any, "", "")
        } else if any.varints.shows() || any.items.shows() {
            sequence(any, "")
        } else if any.number.shows() {
            convert(any, false).and_then(|number: Num| number.value()).into()
        } else {
            self.first_of(values(any, name))
        }
    }
}
