//! Makes each step on real replicas and in the specification, and compares the two.

use crdt::prelude::*;
use crdt::{Conflict, ConflictKind};
use serde_json::{Value, json};

use super::author::{Author, Done};
use super::devices::Devices;
use super::specification::{Array, COLUMNS, Op, Order, Question, RecordId};

/// An index is taken modulo the number of choices.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Action {
    Insert(RecordId, Array, usize),
    /// In the record's own array, it only reorders.
    Move(RecordId, Array, usize),
    Remove(RecordId),
    Title(RecordId),
    Type(RecordId, usize),
    Erase(RecordId, usize),
    Vote(RecordId),
    Restore(usize),
    Dismiss(usize),
    Undo,
    Redo,
    Migrate,
    Restart,
    Sync,
}

/// A device and what it does.
pub(super) type Step = (usize, Action);

pub(super) struct Run {
    devices: Devices,
    pub(super) authors: [Author; 2],
    positions: Order,
    letters: Order,
    typed: u32,
}

fn name(text: &str) -> PathSegment {
    PathSegment::Name(text.to_owned())
}

fn id_of(record: &Value) -> RecordId {
    record["id"].as_u64().map_or(RecordId::MAX, |id| id as RecordId)
}

/// Sorts records by their ids, and the letters of their notes.
fn sorted(value: &Value) -> Value {
    match value {
        Value::Array(records) => {
            let mut records: Vec<Value> = records.iter().map(sorted).collect();
            records.sort_by_key(id_of);
            records.into()
        }
        Value::Object(members) => members.iter().map(|(key, member)| (key, sorted(member))).collect(),
        Value::String(text) => {
            let mut letters: Vec<char> = text.chars().collect();
            letters.sort_unstable();
            String::from_iter(letters).into()
        }
        other => other.clone(),
    }
}

impl Run {
    /// Begins with a synced board that has these records, and no undo history.
    pub(super) fn new(seed: u64, records: &[(RecordId, Array)]) -> Self {
        let author = Author::default();
        let authors = [author.clone(), author];
        let mut run = Self {
            devices: Devices::new(seed, 2),
            authors,
            positions: Order::default(),
            letters: Order::default(),
            typed: 0,
        };
        run.devices.edit(0, &|root| root.set(json!({"todo": [], "doing": [], "done": []})));
        for (record, array) in records {
            run.apply((0, Action::Insert(*record, *array, 0))).unwrap();
        }
        run.apply((0, Action::Restart)).unwrap();
        run.step((0, Action::Sync)).unwrap();
        run
    }

    /// Makes a step and checks its result. Returns whether it was possible.
    pub(super) fn step(&mut self, (who, action): Step) -> Result<bool, String> {
        if !self.apply((who, action))? {
            return Ok(false);
        }
        self.compare(who)?;
        if action == Action::Sync {
            self.compare(1 - who)?;
        }
        Ok(true)
    }

    fn apply(&mut self, (who, action): Step) -> Result<bool, String> {
        match action {
            Action::Sync => self.sync(),
            Action::Migrate => self.migrate(who),
            Action::Restart => {
                self.devices.restart(who);
                self.authors[who].stacks = Default::default();
            }
            Action::Undo | Action::Redo => {
                let expected = self.authors[who].revert(usize::from(action == Action::Redo));
                let got = if action == Action::Undo { self.devices.undo(who) } else { self.devices.redo(who) };
                return if got == expected { Ok(got) } else { Err(format!("{action:?} returns {got}")) };
            }
            _ => {
                let Some(done) = self.edit(who, action) else { return Ok(false) };
                self.authors[who].stacks[0].push(done);
                self.authors[who].stacks[1].clear();
            }
        }
        Ok(true)
    }

    fn sync(&mut self) {
        self.devices.sync([0, 1]);
        let [one, other] = &mut self.authors;
        one.board.writes.append(&mut other.board.writes);
        one.report_all();
        other.board = one.board.clone();
    }

    /// It writes to the records that it is shown. `versions/late_edits.rs` checks which those are.
    fn migrate(&mut self, who: usize) {
        let records = std::cell::RefCell::new(Vec::new());
        self.devices.migrate(who, "priority", &|old, root| {
            let mut arrays = Vec::from(COLUMNS.map(|column| vec![name(column)]));
            while let Some(array) = arrays.pop() {
                for (index, record) in old.at(&array).unwrap().to_value().as_array().unwrap().iter().enumerate() {
                    let path = [array.clone(), vec![PathSegment::Index(index)]].concat();
                    root.at(&path, |record| record.key("priority").set("low"))?;
                    records.borrow_mut().push(id_of(record));
                    arrays.push([path, vec![name("items")]].concat());
                }
            }
            Ok(())
        });
        for record in records.into_inner() {
            self.authors[who].write(record, Op::Migrate, Vec::new());
        }
    }

    fn array_path(&self, who: usize, array: Array) -> Option<Vec<PathSegment>> {
        match array {
            Array::Column(column) => Some(vec![name(COLUMNS[column])]),
            Array::ItemsOf(parent) => Some([self.path(who, parent)?, vec![name("items")]].concat()),
        }
    }

    fn path(&self, who: usize, record: RecordId) -> Option<Vec<PathSegment>> {
        let board = &self.authors[who].board;
        if !board.records().contains(&record) || !board.shows(record) {
            return None;
        }
        Some([self.array_path(who, board.placement(record).array)?, vec![PathSegment::id(record as u64)]].concat())
    }

    fn read(&self, who: usize, path: &[PathSegment]) -> Value {
        self.devices.json(who).at(path).unwrap().to_value()
    }

    fn ids(&self, who: usize, array: &[PathSegment]) -> Vec<RecordId> {
        self.read(who, array).as_array().unwrap().iter().map(id_of).collect()
    }

    fn notes(&self, who: usize, record: &[PathSegment]) -> Vec<char> {
        self.read(who, record)["notes"].as_str().unwrap().chars().collect()
    }

    fn new_letter(&mut self) -> char {
        self.typed += 1;
        char::from_u32(if self.typed <= 26 { 0x60 } else { 0x3f5 } + self.typed).unwrap()
    }

    fn edit(&mut self, who: usize, action: Action) -> Option<(RecordId, Done)> {
        Some(match action {
            Action::Insert(record, array, index) => (record, self.insert(who, record, array, index)?),
            Action::Move(record, array, index) => (record, self.shift(who, record, array, index)?),
            Action::Remove(record) => {
                let path = self.path(who, record)?;
                self.devices.edit(who, &|root| root.remove_at(&path));
                (record, self.authors[who].remove(record))
            }
            Action::Title(record) => {
                let path = self.path(who, record)?;
                let title = self.authors[who].clock.get();
                self.devices.edit(who, &|root| root.at(&path, |it| it.key("title").set(title)));
                (record, self.authors[who].title(record, title))
            }
            Action::Type(record, index) => {
                let path = self.path(who, record)?;
                let at = index % (self.notes(who, &path).len() + 1);
                let letter = self.new_letter();
                self.devices
                    .edit(who, &|root| root.at(&path, |it| it.key("notes").text().insert(at, &letter.to_string())));
                assert_eq!(self.notes(who, &path)[at], letter);
                (record, self.authors[who].type_letter(record, letter))
            }
            Action::Erase(record, index) => {
                let path = self.path(who, record)?;
                let notes = self.notes(who, &path);
                let at = index.checked_rem(notes.len())?;
                self.devices.edit(who, &|root| root.at(&path, |it| it.key("notes").text().remove(at..at + 1)));
                (record, self.authors[who].erase(record, notes[at]))
            }
            Action::Vote(record) => {
                let path = self.path(who, record)?;
                let amount = self.authors[who].clock.get() as i64;
                // An increment that is undone may leave no write, so the voter also signs.
                let vote = |it: &mut Edit<'_, Json>| {
                    it.key("votes").add(amount).and(it.key("voters").key(who.to_string()).set(true))
                };
                self.devices.edit(who, &|root| root.at(&path, vote));
                (record, self.authors[who].vote(record, amount))
            }
            Action::Restore(index) => self.resolve(who, index, 1)?,
            Action::Dismiss(index) => self.resolve(who, index, 0)?,
            _ => unreachable!("it is no edit"),
        })
    }

    fn insert(&mut self, who: usize, record: RecordId, array: Array, index: usize) -> Option<Done> {
        let path = self.array_path(who, array)?;
        let at = index % (self.ids(who, &path).len() + 1);
        let letters = String::from_iter([self.new_letter(), self.new_letter()]);
        let fill = |new: &mut Edit<'_, Json>| {
            new.set(json!({"id": record, "title": 0, "votes": 0, "voters": {"0": true, "1": true}, "items": []}))?;
            new.key("votes").add(1)?;
            new.key("notes").set_text(&letters)
        };
        self.devices.edit(who, &|root| root.at(&path, |it| fill(&mut it.array().insert(at)?)));
        assert_eq!(self.ids(who, &path)[at], record);
        Some(self.authors[who].insert(record, array, &letters))
    }

    fn shift(&mut self, who: usize, record: RecordId, array: Array, index: usize) -> Option<Done> {
        let source = self.path(who, record)?;
        let target = self.array_path(who, array)?;
        let ids = self.ids(who, &target);
        let from = ids.iter().position(|id| *id == record);
        let at = index % (ids.len() + usize::from(from.is_none()));
        let done = match from {
            Some(from) if from == at => return None,
            Some(from) => {
                self.devices.edit(who, &|root| root.at(&target, |it| it.array().move_to(from, at)));
                self.authors[who].reorder(record, None)
            }
            None => {
                let to = [target.clone(), vec![PathSegment::Index(at)]].concat();
                self.devices.edit(who, &|root| root.move_value(&source, &to));
                self.authors[who].place(record, array, None)
            }
        };
        assert_eq!(self.ids(who, &target)[at], record);
        Some(done)
    }

    fn resolve(&mut self, who: usize, index: usize, choice: usize) -> Option<(RecordId, Done)> {
        let mut open = self.conflicts(who);
        open.retain(|(question, _)| matches!(question, Question::Removed(..) | Question::Moved(_, Some(_))));
        let (question, conflict) = open.get(index.checked_rem(open.len())?)?;
        self.devices.edit(who, &|root| root.resolve(&conflict.id, choice).map(|is_known| assert!(is_known)));
        let author = &mut self.authors[who];
        Some(match (question.clone(), choice) {
            (Question::Removed(record, _), 0) => (record, author.remove(record)),
            (Question::Removed(record, _), _) => {
                (record, author.place(record, author.board.placement(record).array, None))
            }
            (Question::Moved(record, Some(array)), 0) => {
                let lost = author.board.lost_moves(record).into_iter().filter(|(_, to)| *to == array);
                (record, author.dismiss_moves(record, lost.map(|(id, _)| id).collect()))
            }
            (Question::Moved(record, Some(array)), _) => (record, author.place(record, array, None)),
            _ => unreachable!("it was filtered out"),
        })
    }

    /// Returns the conflicts of a replica in the terms of the specification, sorted.
    fn conflicts(&self, who: usize) -> Vec<(Question, Conflict)> {
        let json = self.devices.json(who);
        let array_at = |pointer: &str| match pointer.strip_suffix("/items") {
            Some(parent) => Array::ItemsOf(id_of(json.to_value().pointer(parent).unwrap())),
            None => Array::Column(COLUMNS.iter().position(|name| pointer[1..] == **name).unwrap()),
        };
        let mut all = Vec::new();
        for conflict in json.all_conflicts() {
            let record = id_of(&json!({"id": conflict.record}));
            let titles: Option<_> = conflict.values.iter().map(|it| Some(it.as_u64()? as usize)).collect();
            let question = match (conflict.kind, &conflict.values[..], titles) {
                (ConflictKind::RemovedElement, [_, value], _) => Question::Removed(record, sorted(value).to_string()),
                (ConflictKind::Move, [_, lost], _) => Question::Moved(record, lost.as_str().map(array_at)),
                (ConflictKind::Siblings, _, Some(titles)) => Question::Titles(record, titles),
                _ => Question::Removed(record, format!("{conflict:?}")),
            };
            all.push((question, conflict));
        }
        all.sort_by_key(|(question, _)| question.clone());
        all
    }

    fn compare(&mut self, who: usize) -> Result<(), String> {
        let board = &self.authors[who].board;
        let value = self.devices.json(who).to_value();
        if sorted(&value) != board.value() {
            return Err(format!("the value is\n{}, not\n{}", sorted(&value), board.value()));
        }
        let (questions, conflicts): (Vec<_>, Vec<_>) = self.conflicts(who).into_iter().unzip();
        if questions != board.questions() {
            return Err(format!("the conflicts are\n{questions:?}, not\n{:?}", board.questions()));
        }
        for column in COLUMNS {
            self.compare_order(who, value[column].as_array().unwrap())?;
        }
        for removed in conflicts.iter().filter(|it| it.kind == ConflictKind::RemovedElement) {
            self.compare_order(who, &removed.values[1..])?;
        }
        Ok(())
    }

    fn compare_order(&mut self, who: usize, records: &[Value]) -> Result<(), String> {
        let positions: Vec<_> = records.iter().map(|record| self.authors[who].board.position(id_of(record))).collect();
        if !self.positions.admits(&positions) {
            return Err(format!("the order of records has changed: {:?}", Vec::from_iter(records.iter().map(id_of))));
        }
        for record in records {
            let notes = record["notes"].as_str().unwrap();
            if !self.letters.admits(&Vec::from_iter(notes.chars().map(|letter| letter as usize))) {
                return Err(format!("the order of letters has changed: {notes}"));
            }
            self.compare_order(who, record["items"].as_array().unwrap())?;
        }
        Ok(())
    }
}
