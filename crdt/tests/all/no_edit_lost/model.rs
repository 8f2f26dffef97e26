//! The check of one rule: every edit shows in the value that its author edited, or was replaced by an edit that had seen it,
//! or is listed as a conflict, with what was written.
//!
//! Each edit writes a unique *token*, and the model remembers the record that it went to. The model reads only values and
//! conflicts, so it knows nothing of how they merge. The tests of `server` include this file.

use std::collections::{BTreeMap, BTreeSet};

use crdt::prelude::*;
use serde_json::{Value, json};

pub(crate) type Path = Vec<PathSegment>;

/// A document as one writer reads it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct View {
    pub(crate) value: Value,
    /// The id, the place and the values of each conflict.
    pub(crate) conflicts: Vec<(String, Path, Vec<Value>)>,
}

impl View {
    pub(crate) fn of(doc: &Json) -> Self {
        let conflicts = doc.all_conflicts().into_iter().map(|it| (it.id, it.path, it.values)).collect();
        Self { value: doc.to_value(), conflicts }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Step {
    Set(Path, Value),
    Remove(Path),
    /// Inserts before an index. The member `notes` of a record becomes a text.
    Insert(Path, usize, Value),
    Type(Path, usize, String),
    Add(Path, i64),
    Move(Path, Path),
    /// Chooses one of the values of a conflict.
    Resolve(String, usize),
    Undo,
}

fn write(place: &mut Edit<'_, Json>, value: &Value) -> Result<(), EditError> {
    place.set(value.clone())?;
    value["notes"].as_str().map_or(Ok(()), |notes| place.key("notes").set_text(notes))
}

impl Step {
    pub(crate) fn apply(&self, root: &mut Edit<'_, Json>) -> Result<(), EditError> {
        match self {
            Self::Set(path, value) if path.is_empty() => root.set(value.clone()),
            Self::Set(path, value) => root.at(path, |it| write(it, value)),
            Self::Remove(path) => root.remove_at(path),
            Self::Insert(path, index, value) => root.at(path, |it| write(&mut it.array().insert(*index)?, value)),
            Self::Type(path, index, text) => root.at(path, |it| it.text().insert(*index, text)),
            Self::Add(path, amount) => root.at(path, |it| it.add(*amount)),
            Self::Move(from, to) => root.move_value(from, to),
            Self::Resolve(id, choice) => root.resolve(id, *choice).map(|is_found| assert!(is_found)),
            Self::Undo => unreachable!("an undo is no part of an edit"),
        }
    }

    /// Returns the same step as a backend makes it: it changes a copy of the whole document, and sets that.
    fn as_whole_set(&self, mut whole: Value) -> Self {
        fn take(whole: &mut Value, path: &[PathSegment]) -> Value {
            match path.split_last().unwrap() {
                (PathSegment::Index(index), parent) => at(whole, parent).as_array_mut().unwrap().remove(*index),
                (name, parent) => at(whole, parent).as_object_mut().unwrap().remove(&name.to_string()).unwrap(),
            }
        }
        fn put(whole: &mut Value, path: &[PathSegment], value: Value) {
            match path.split_last().unwrap() {
                (PathSegment::Index(index), parent) => at(whole, parent).as_array_mut().unwrap().insert(*index, value),
                _ => *at(whole, path) = value,
            }
        }
        match self {
            Self::Set(path, value) => *at(&mut whole, path) = value.clone(),
            Self::Remove(path) => drop(take(&mut whole, path)),
            Self::Insert(path, index, value) => put(&mut whole, &inside(path, *index), value.clone()),
            Self::Type(path, index, text) => {
                let mut string = at(&mut whole, path).as_str().unwrap().to_owned();
                string.insert_str(*index, text);
                *at(&mut whole, path) = string.into();
            }
            Self::Move(from, to) => {
                // The destination is named as it is before the removal.
                let record = std::mem::replace(at(&mut whole, from), "moved".into());
                put(&mut whole, to, record);
                let mut all = Vec::new();
                visit(&whole, &mut Vec::new(), &mut |path, it| all.extend((it == "moved").then(|| path.clone())));
                take(&mut whole, &all[0]);
            }
            Self::Add(..) | Self::Resolve(..) | Self::Undo => return self.clone(),
        }
        Self::Set(Vec::new(), whole)
    }
}

/// The replicas of one document. The last writers are backends.
pub(crate) trait World {
    const WRITERS: usize;
    const BACKENDS: usize = 1;

    fn read(&mut self, writer: usize) -> View;
    fn edit(&mut self, writer: usize, step: &Step);
    /// Exchanges edits between two writers.
    fn sync(&mut self, one: usize, other: usize);
    /// Restarts, compacts or splits something.
    fn disturb(&mut self, random: &mut fastrand::Rng);
    /// Ends all faults, and syncs everyone.
    fn settle(&mut self);
}

/// Writes the defaults of a version of the app. Each has more than the one before.
pub(crate) fn defaults(version: usize) -> impl Fn(&mut Edit<'_, Json>) -> Result<(), EditError> {
    move |root| {
        root.set(json!({"todo": [], "done": [], "plain": [], "tags": ["t1", "t2"], "count": 0}))?;
        for id in [3, 4, 5].into_iter().take(1 + version) {
            let record = json!({"id": id, "notes": format!("t{id} t{} ", id + 3), "marks": [], "kids": []});
            write(&mut root.key("todo").array().push()?, &record)?;
        }
        if version > 0 { root.key("theme").set("t9") } else { Ok(()) }
    }
}

fn inside(path: &[PathSegment], segment: impl Segment) -> Path {
    [path, &[segment.segment()]].concat()
}

trait Segment {
    fn segment(self) -> PathSegment;
}

impl Segment for usize {
    fn segment(self) -> PathSegment {
        PathSegment::Index(self)
    }
}

impl Segment for &str {
    fn segment(self) -> PathSegment {
        PathSegment::Name(self.to_owned())
    }
}

fn at<'v>(value: &'v mut Value, path: &[PathSegment]) -> &'v mut Value {
    path.iter().fold(value, |value, segment| match segment {
        PathSegment::Index(index) => &mut value[*index],
        name => &mut value[name.to_string()],
    })
}

pub(crate) fn visit<'v>(value: &'v Value, path: &mut Path, each: &mut impl FnMut(&Path, &'v Value)) {
    each(path, value);
    let members = value.as_object().into_iter().flatten().map(|(key, it)| (key.as_str().segment(), it));
    let elements = value.as_array().into_iter().flatten().enumerate().map(|(index, it)| (index.segment(), it));
    for (segment, inner) in members.chain(elements) {
        path.push(segment);
        visit(inner, path, each);
        path.pop();
    }
}

/// Returns each token of a value with its place. Each bit of a counter is one, and so is each id.
pub(crate) fn tokens(value: &Value, path: &Path) -> Vec<(String, Path)> {
    let mut found = Vec::new();
    visit(value, &mut path.clone(), &mut |path, value| {
        let words: Vec<String> = match (path.last().map(ToString::to_string).as_deref(), value) {
            (Some("id"), _) => vec![format!("r{value}")],
            (Some("currency"), _) => Vec::new(),
            (_, Value::String(words)) => words.replace('t', " t").split_whitespace().map(String::from).collect(),
            (_, Value::Number(sum)) => {
                (0..64).filter(|bit| sum.as_i64().unwrap() >> bit & 1 == 1).map(|bit| format!("b{bit}")).collect()
            }
            _ => Vec::new(),
        };
        found.extend(words.into_iter().map(|word| (word, path.clone())));
    });
    found
}

fn ids_in(value: &Value) -> Vec<u32> {
    let mut ids = Vec::new();
    visit(value, &mut Vec::new(), &mut |_, it| ids.extend(it["id"].as_u64().map(|id| id as u32)));
    ids
}

/// Returns the tokens that show or are listed.
fn known(view: &View) -> BTreeSet<String> {
    let listed = view.conflicts.iter().flat_map(|(_, path, values)| values.iter().flat_map(|it| tokens(it, path)));
    tokens(&view.value, &Vec::new()).into_iter().chain(listed).map(|(token, _)| token).collect()
}

/// The kinds of edit that a run makes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Edits {
    All,
    /// All kinds, with most records in the object `byId`.
    Keyed,
    /// Each writer has members and words of its own, removes nothing, and only the first and the backend move records.
    Disjoint,
}

/// One turn of a writer.
#[derive(Clone, Debug)]
pub(crate) enum Turn {
    /// An edit, the view in which it was chosen, and whether it may remove what that shows.
    Edit(Step, View, bool),
    Sync(usize),
    Fault(fastrand::Rng),
}

pub(crate) struct Model {
    random: fastrand::Rng,
    edits: Edits,
    next: u32,
    bits: u32,
    /// The record that each token was written to. The root is record 0.
    records: BTreeMap<String, u32>,
    /// The tokens that an edit has seen and replaced.
    replaced: BTreeSet<String>,
    /// The tokens that an edit has written again: an undo, a resolution, or a backend that has replaced their record.
    rewritten: BTreeSet<String>,
    /// The records among the values of conflicts that were resolved, or edited. Two of them may have become one.
    chosen: BTreeSet<u32>,
    /// The removed records that were restored or kept. They may come back with all that was written in them.
    restored: BTreeSet<u32>,
    resolved: BTreeSet<String>,
    /// Whether a user has restored a conflict that had only the edits of a removed record.
    has_restored_fragment: bool,
    /// The records that have moved, and those that were in a record when it was removed. One that is both may stay.
    moved: BTreeSet<u32>,
    orphans: BTreeSet<u32>,
    /// The tokens that any writer has had. A default is no edit, and is left out.
    written: BTreeSet<String>,
    /// Everything that has happened, by writer.
    pub(crate) turns: Vec<(usize, Turn)>,
}

impl Model {
    pub(crate) fn new(seed: u64, edits: Edits) -> Self {
        let mut records: BTreeMap<String, u32> = ["t1", "t2", "t9"].map(|it| (it.to_owned(), 0)).into();
        for id in 3..6 {
            records.extend([format!("r{id}"), format!("t{id}"), format!("t{}", id + 3)].map(|it| (it, id)));
        }
        let (replaced, rewritten, chosen, restored, resolved, moved, orphans) = Default::default();
        Self {
            random: fastrand::Rng::with_seed(seed),
            edits,
            next: 10,
            bits: 0,
            records,
            replaced,
            rewritten,
            chosen,
            restored,
            resolved,
            has_restored_fragment: false,
            moved,
            orphans,
            written: BTreeSet::new(),
            turns: Vec::new(),
        }
    }

    fn token(&mut self, record: u32) -> String {
        self.next += 1;
        self.records.insert(format!("t{}", self.next), record);
        format!("t{}", self.next)
    }

    fn new_record(&mut self, has_id: bool, has_text: bool) -> Value {
        self.next += 1;
        let id = self.next;
        let mut record = json!({"currency": "EUR", "marks": [], "kids": []});
        if has_id {
            self.records.insert(format!("r{id}"), id);
            record["id"] = id.into();
        } else {
            record["name"] = self.token(id).into();
        }
        if has_text {
            record["notes"] = format!("{} {} ", self.token(id), self.token(id)).into();
        }
        record
    }

    /// Returns the hidden identity of an object, unless it is what is left of one.
    pub(crate) fn identity(&self, path: &Path, object: &Value) -> Option<u32> {
        let by_name = || self.records.get(object["name"].as_str()?).copied();
        if path.is_empty() { Some(0) } else { object["id"].as_u64().map(|id| id as u32).or_else(by_name) }
    }

    /// Returns the identities of the records in a document.
    fn records_in(&self, value: &Value) -> BTreeSet<u32> {
        let mut records = BTreeSet::new();
        visit(value, &mut Vec::new(), &mut |path, it| records.extend(self.identity(path, it)));
        records
    }

    /// Chooses an edit, and says whether it may remove what its author sees.
    fn choose(&mut self, view: &View, writer: usize, is_backend: bool) -> Option<(Step, bool)> {
        let mut records = Vec::new();
        visit(&view.value, &mut Vec::new(), &mut |path, it| {
            records.extend(it.is_object().then(|| Some((path.clone(), it, self.identity(path, it)?))).flatten());
        });
        let (path, record, id) = self.random.choice(&records)?.clone();
        // While a conflict says that an object is two records, an edit of it is one of either.
        for (_, place, values) in view.conflicts.iter().filter(|(.., values)| id > 0 && !values[0].is_null()) {
            if *place == path || *place == inside(&path, "id") {
                let identity = |it: &Value| it.as_u64().map(|id| id as u32).or_else(|| self.identity(place, it));
                let both: Vec<u32> = values.iter().filter_map(identity).collect();
                self.chosen.extend(both);
            }
        }
        let is_disjoint = self.edits == Edits::Disjoint;
        let scalars = if id == 0 { "tags" } else { "marks" };
        let index_in = |random: &mut fastrand::Rng, array: &Value| Some(random.usize(..=array.as_array()?.len()));
        let is_keyed = self.edits == Edits::Keyed;
        Some(match self.random.u8(..if is_disjoint { 12 } else { 22 }) {
            6 | 7 | 16 if is_keyed => {
                let record = self.new_record(true, !is_backend);
                (Step::Set(vec!["byId".segment(), format!("e{}", record["id"]).as_str().segment()], record), false)
            }
            17 | 18 if is_keyed && id > 0 => {
                self.orphans.extend(ids_in(&record["kids"]));
                (Step::Remove(path), true)
            }
            0 | 1 if is_disjoint && record["id"].is_null() && id > 0 => {
                (Step::Set(inside(&path, format!("done by {writer}").as_str()), true.into()), false)
            }
            0 | 1 => {
                let member = format!("m{}", if is_disjoint { writer } else { self.random.usize(..2) });
                (Step::Set(inside(&path, member.as_str()), self.token(id).into()), true)
            }
            2 | 3 => {
                let notes = record["notes"].as_str()?;
                let starts: Vec<usize> =
                    [0].into_iter().chain(notes.match_indices(' ').map(|(at, _)| at + 1)).collect();
                let index = *self.random.choice(&starts)?;
                (Step::Type(inside(&path, "notes"), index, self.token(id) + " "), false)
            }
            4 => {
                let index = index_in(&mut self.random, &record[scalars])?;
                (Step::Insert(inside(&path, scalars), index, self.token(id).into()), false)
            }
            5 if self.bits < 60 && (id == 0 || record["id"].is_number()) => {
                self.records.insert(format!("b{}", self.bits), id);
                self.bits += 1;
                (Step::Add(inside(&path, "count"), 1 << (self.bits - 1)), false)
            }
            6 | 7 => {
                let column = *self.random.choice(&["todo", "done", "plain"])?;
                let index = index_in(&mut self.random, &view.value[column])?;
                let record = self.new_record(column != "plain", !is_backend);
                (Step::Insert(vec![column.segment()], index, record), false)
            }
            8..11 if record["id"].is_number() && (!is_disjoint || writer == 0 || is_backend) => {
                let (parent, target, _) = self.random.choice(&records)?;
                let to = match *self.random.choice(&["todo", "done", "kids", "pinned"])? {
                    "kids" | "pinned" if is_disjoint => return None,
                    _ if is_disjoint && id % 2 != u32::from(is_backend) => return None,
                    "pinned" if view.value.get("pinned").is_some() => return None,
                    "pinned" => vec!["pinned".segment()],
                    "kids" if parent.starts_with(&path) || target["id"].is_null() => return None,
                    "kids" => inside(&inside(parent, "kids"), index_in(&mut self.random, &target["kids"])?),
                    column => vec![column.segment(), index_in(&mut self.random, &view.value[column])?.segment()],
                };
                self.moved.extend(ids_in(record));
                (Step::Move(path, to), false)
            }
            11 | 12 => {
                // A word is replaced: by a new one, or by the one that any other writer would choose too.
                let mut words: Vec<String> = record["notes"].as_str()?.split_whitespace().map(String::from).collect();
                let word = self.random.choice(&mut words)?;
                let number: usize = word.trim_matches(char::is_alphabetic).parse().ok()?;
                *word = match is_disjoint || self.random.bool() {
                    _ if is_disjoint && (number > 9 || number % 3 != writer) => return None,
                    true => self.token(id),
                    false => format!("{word}x"),
                };
                if self.records.insert(word.clone(), id).is_some() && word.ends_with('x') {
                    self.rewritten.insert(word.clone());
                }
                (Step::Set(inside(&path, "notes"), (words.join(" ") + " ").into()), true)
            }
            13 if id > 0 => {
                self.orphans.extend(ids_in(&record["kids"]));
                (Step::Remove(path), true)
            }
            14 => {
                let index = self.random.choice(0..record[scalars].as_array()?.len())?;
                (Step::Remove(inside(&inside(&path, scalars), index)), true)
            }
            15 => {
                let mut all = record[scalars].as_array()?.clone();
                let index = self.random.choice(0..all.len())?;
                all[index] = self.token(id).into();
                (Step::Set(inside(&path, scalars), all.into()), true)
            }
            16 => {
                // One record leaves, and one that is much like it arrives.
                let mut all = view.value["plain"].as_array()?.clone();
                all.remove(self.random.choice(0..all.len())?);
                all.insert(self.random.usize(..=all.len()), self.new_record(false, false));
                (Step::Set(vec!["plain".segment()], all.into()), true)
            }
            17 if record["name"].is_string() => {
                self.rewritten.extend(tokens(record, &path).into_iter().map(|(token, _)| token));
                (Step::Set(inside(&path, "name"), self.token(id).into()), true)
            }
            18 if record.get("theme").is_some() => (Step::Remove(vec!["theme".segment()]), true),
            19 if !is_backend => (Step::Undo, true),
            20 | 21 => {
                let (id, path, values) = self.random.choice(&view.conflicts)?;
                // A move cannot be restored into the record itself, or to a place that is gone.
                let own: String = path.iter().map(|segment| format!("/{segment}")).collect();
                let is_move = values[0].as_str().is_some_and(|it| it.starts_with('/'));
                let is_possible = !is_move || values[1].as_str().is_some_and(|it| !it.starts_with(&own));
                (Step::Resolve(id.clone(), if is_possible { self.random.usize(..values.len()) } else { 0 }), true)
            }
            _ => return None,
        })
    }

    #[track_caller]
    fn require(&self, holds: bool, why: impl FnOnce() -> String, view: &View) {
        assert!(holds, "{}\n{}\n{:?}\n{}", why(), view.value, view.conflicts, self.script());
    }

    fn script(&self) -> String {
        let line = |(writer, turn): &(usize, Turn)| match turn {
            Turn::Edit(step, ..) => format!("{writer}: {step:?}\n"),
            Turn::Sync(other) => format!("sync {writer} and {other}\n"),
            Turn::Fault(_) => "a fault\n".to_owned(),
        };
        self.turns.iter().map(line).collect()
    }

    /// Checks that a view accounts for tokens that its writer has had, and has each in its own record.
    fn check(&self, view: &View, had: &BTreeSet<String>) {
        let now = known(view);
        for token in had.iter().filter(|it| self.records.contains_key(*it) && !self.replaced.contains(*it)) {
            self.require(now.contains(token), || format!("{token} is lost"), view);
        }
        // The exception is in the manual, under "Three writers and more".
        let has_undos = self.turns.iter().filter(|(_, turn)| matches!(turn, Turn::Edit(Step::Undo, ..))).count() > 1;
        visit(&view.value, &mut Vec::new(), &mut |_, place| {
            let has_null = place.as_array().is_some_and(|elements| elements.contains(&Value::Null));
            self.require(!has_null || has_undos, || "nobody wrote a null element".into(), view);
        });
        let mut seen = BTreeSet::new();
        for (token, path) in tokens(&view.value, &Vec::new()).into_iter().filter(|it| !Self::is_listed(view, &it.1)) {
            let mut whole = view.value.clone();
            let end = (0..path.len()).rfind(|end| at(&mut whole, &path[..*end]).is_object()).unwrap();
            let record = self.identity(&path[..end].to_vec(), at(&mut whole, &path[..end]));
            let Some(own) = self.records.get(&token) else {
                self.require(!self.resolved.is_empty(), || format!("nobody wrote {token}"), view);
                continue;
            };
            let is_rewritten = self.rewritten.contains(&token);
            let is_in_place = record.is_none_or(|it| it == *own) || self.lists_id(view, &path[..end], *own);
            self.require(
                is_in_place || is_rewritten || self.chosen.contains(own),
                || format!("{token} is misplaced"),
                view,
            );
            self.require(seen.insert(token.clone()) || is_rewritten, || format!("{token} shows twice"), view);
        }
        self.require(self.edits != Edits::Disjoint || view.conflicts.is_empty(), || "a needless conflict".into(), view);
    }

    /// Returns whether a conflict covers a place. One of an array does not cover its records.
    fn is_listed(view: &View, path: &Path) -> bool {
        view.conflicts.iter().any(|(_, place, values)| !values[0].is_null() && path.starts_with(place))
    }

    /// Returns whether a conflict says that the object at a place is this record too. Two objects at one member merge.
    /// A record without an id is known by its name.
    fn lists_id(&self, view: &View, object: &[PathSegment], id: u32) -> bool {
        let is_its_name = |name: &Value| name.as_str().is_some_and(|it| self.records.get(it) == Some(&id));
        view.conflicts.iter().any(|(_, place, values)| {
            (*place == inside(object, "id") && values.contains(&id.into()))
                || (*place == inside(object, "name") && values.iter().any(is_its_name))
        })
    }

    /// Returns the tokens that show at places without a conflict.
    fn unlisted(view: &View) -> BTreeSet<String> {
        let all = tokens(&view.value, &Vec::new()).into_iter();
        all.filter(|(_, path)| !Self::is_listed(view, path)).map(|(token, _)| token).collect()
    }

    fn edit<W: World>(&mut self, world: &mut W, writer: usize, step: Step, before: View, removes: bool) {
        let is_backend = writer >= W::WRITERS - W::BACKENDS;
        world.edit(writer, &if is_backend { step.as_whole_set(before.value.clone()) } else { step.clone() });
        let after = world.read(writer);
        let [old, new] = [&before, &after].map(known);
        let [was, is] = [&before, &after].map(|view| known(&View { value: view.value.clone(), conflicts: Vec::new() }));
        if removes {
            self.replaced.extend(old.difference(&new).chain(was.difference(&is)).cloned());
        }
        if let Step::Resolve(id, choice) = &step {
            let (_, path, values) = before.conflicts.iter().find(|(other, ..)| other == id).unwrap();
            let listed: Vec<String> = values.iter().flat_map(|it| tokens(it, path)).map(|(token, _)| token).collect();
            let is_name = path.last() == Some(&"name".segment());
            let records = values.iter().filter_map(|it| self.identity(path, it));
            let records: Vec<u32> =
                records.chain(listed.iter().filter(|_| is_name).map(|it| self.records[it])).collect();
            self.chosen.extend(records);
            let ids = values.iter().filter_map(Value::as_u64).filter(|_| path.last() == Some(&"id".segment()));
            self.chosen.extend(ids.map(|id| id as u32));
            // The removal wins in an array. A record that has moved to a member wins, and is the first value.
            if !values[*choice].is_null() && values.contains(&Value::Null) {
                self.restored.extend(listed.iter().filter_map(|it| self.records.get(it)));
            }
            if *choice > 0 && values[0].is_null() {
                self.has_restored_fragment |= values[*choice].is_object() && values[*choice]["id"].is_null();
            }
            // Another conflict may list them too, and another writer may resolve that.
            self.replaced.extend(listed.iter().filter(|it| !is.contains(*it)).cloned());
            self.rewritten.extend(listed);
            self.require(after.conflicts.iter().all(|(other, ..)| other != id), || "not resolved".into(), &after);
            self.resolved.insert(id.clone());
        } else if let Step::Undo = step {
            let [was_shown, is_shown] = [&before, &after].map(|view| self.records_in(&view.value));
            self.restored.extend(is_shown.difference(&was_shown));
            self.rewritten.extend(new.difference(&old).chain(is.difference(&was)).cloned());
        }
        // What shows only as a conflict becomes a value again if an edit takes it out of that.
        if let Step::Undo | Step::Move(..) = step {
            let [was, is] = [&before, &after].map(Self::unlisted);
            self.rewritten.extend(is.difference(&was).filter(|it| self.replaced.contains(*it)).cloned());
        }
        self.check(&after, &old);
    }

    pub(crate) fn take_turn<W: World>(&mut self, world: &mut W, writer: usize, turn: Turn) {
        self.turns.push((writer, turn.clone()));
        match turn {
            Turn::Edit(step, before, removes) => self.edit(world, writer, step, before, removes),
            Turn::Sync(other) => {
                let had = [writer, other].map(|writer| (writer, known(&world.read(writer))));
                world.sync(writer, other);
                had.iter().for_each(|(writer, had)| self.check(&world.read(*writer), had));
            }
            Turn::Fault(random) => {
                self.random = random;
                world.disturb(&mut self.random);
            }
        }
        let is_edit = |token: &String| token.starts_with('b') || token[1..].parse::<u32>().map_or(true, |it| it > 9);
        self.written.extend(known(&world.read(writer)).into_iter().filter(is_edit));
    }

    pub(crate) fn run<W: World>(&mut self, world: &mut W) {
        for _ in 0..self.random.usize(10..80) {
            let (one, other) = (self.random.usize(..W::WRITERS), self.random.usize(..W::WRITERS));
            let turn = match self.random.u8(..20) {
                0..15 => {
                    let view = world.read(one);
                    let Some((step, removes)) = self.choose(&view, one, one >= W::WRITERS - W::BACKENDS) else {
                        continue;
                    };
                    Turn::Edit(step, view, removes)
                }
                15..19 if one != other => Turn::Sync(other),
                _ => Turn::Fault(self.random.clone()),
            };
            self.take_turn(world, one, turn);
        }
        self.finish(world);
    }

    /// Returns a model that has chosen the same edits, and has made none of them.
    #[allow(dead_code, reason = "the tests of `server` shrink no runs")]
    pub(crate) fn for_replay(&self) -> Self {
        let (records, rewritten) = (self.records.clone(), self.rewritten.clone());
        let (chosen, moved, orphans) = (self.chosen.clone(), self.moved.clone(), self.orphans.clone());
        Self { records, rewritten, chosen, moved, orphans, ..Self::new(0, self.edits) }
    }

    /// Syncs everyone, and checks the result.
    pub(crate) fn finish<W: World>(&mut self, world: &mut W) {
        world.settle();
        let backend = world.read(W::WRITERS - 1);
        for writer in 0..W::WRITERS {
            let view = world.read(writer);
            self.check(&view, &self.written);
            let mut records = Vec::new();
            if !self.has_restored_fragment {
                records.extend(view.value["byId"].as_object().into_iter().flat_map(|by_id| by_id.values()));
            }
            // A user may restore the edits of a record that nobody has had whole at its last place.
            if self.resolved.is_empty() {
                records.extend(view.value.get("pinned"));
            }
            for record in records {
                self.require(record["id"].is_number(), || format!("{record} is a fragment"), &view);
            }
            for (token, path) in tokens(&view.value, &Vec::new()) {
                let is_restored = self.records.get(&token).is_some_and(|it| {
                    self.restored.contains(it) || (self.moved.contains(it) && self.orphans.contains(it))
                });
                let is_back = self.replaced.contains(&token) && !self.rewritten.contains(&token) && !is_restored;
                self.require(!is_back || Self::is_listed(&view, &path), || format!("{token} has come back"), &view);
            }
            self.require(view.conflicts.len() == backend.conflicts.len(), || format!("{backend:?} differs"), &view);
        }
        self.resolve_all(world);
    }

    /// Dismisses every conflict, and checks that none returns.
    fn resolve_all<W: World>(&mut self, world: &mut W) {
        for _ in 0..100 {
            let Some((id, ..)) = world.read(0).conflicts.pop() else { break };
            world.edit(0, &Step::Resolve(id, 0));
        }
        world.settle();
        for view in (0..W::WRITERS).map(|writer| world.read(writer)) {
            self.require(view.conflicts.is_empty(), || "a conflict stays".into(), &view);
        }
    }
}
