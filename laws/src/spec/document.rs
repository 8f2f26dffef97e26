//! JSON documents: whole sets, arrays and texts that are created twice, initial values, remnants, fractions and wrong clocks.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::history::{Edit, History};
use crate::spec::{Spec, Variety, shown};

/// The least number that is pushed. The arrays that are set have smaller ones.
const PUSHED: u32 = 100;

/// A command of a [`Document`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum DocumentCommand {
    /// Supplies the initial values `{"x": 0, "y": 0, "array": [0], "text": "i"}` to an empty replica.
    Initialize,
    /// Sets the member `x` or `y` to a number, which is also the time in seconds. The clock of the first replica may be ahead.
    Write(String, u32),
    /// Like `Write`, as a read-modify-write of the whole document.
    Rewrite(String, u32),
    /// Adds so many sixtieths to the member `total`.
    Add(i64),
    /// Sets the member `array`. It does not only add or remove elements.
    SetArray(Vec<u32>),
    /// Appends to it.
    Push(u32),
    /// Creates a text as the member `text`.
    SetText(String),
    /// Sets the member `record` to `{"edited": 0, "other": 0}`.
    CreateRecord,
    /// Sets its member `edited` to 1.
    EditRecord,
    /// Removes it.
    RemoveRecord,
}

/// The reading of a [`Document`]. Each list has the siblings of a member, the one that shows first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
#[non_exhaustive]
pub struct DocumentValue {
    /// Those of `x` and `y` that exist.
    pub members: BTreeMap<String, Vec<u32>>,
    /// `total` times 60, rounded.
    pub sixtieths: i64,
    /// The member `array`.
    pub arrays: Vec<Vec<u32>>,
    /// The member `text`.
    pub texts: Vec<String>,
    /// The keys of `record`.
    pub record: BTreeSet<String>,
    /// Whether `record` is reported as what an edit has left of a removed value.
    pub is_remnant: bool,
}

/// The merge rules of a JSON document.
#[derive(Clone, Copy, Debug, Default)]
pub struct Document;

use DocumentCommand::{
    Add, CreateRecord, EditRecord, Initialize, Push, RemoveRecord, Rewrite, SetArray, SetText, Write,
};

type Edits<'h> = History<'h, Document>;

/// Checks that the siblings are the values of the latest writes, or without any the initial value.
fn check_siblings<T: Ord + Serialize + std::fmt::Debug>(
    history: &Edits<'_>,
    (name, initial): (&str, T),
    latest: impl Iterator<Item = T>,
    found: impl Iterator<Item = T>,
) -> Result<(), String> {
    let mut expected: BTreeSet<T> = latest.collect();
    if expected.is_empty() && history.iter().any(|edit| edit.command == Initialize) {
        expected.insert(initial);
    }
    let is_right = found.collect::<BTreeSet<T>>() == expected;
    is_right.then_some(()).ok_or_else(|| format!("{name} should have the siblings {}", shown(&expected)))
}

/// A whole set writes only the member that it changes, and a clock that is ahead does not order the writes of others.
fn check_member(history: &Edits<'_>, name: &str, value: &DocumentValue) -> Result<(), String> {
    let written = |command: &DocumentCommand| match command {
        Write(key, number) | Rewrite(key, number) if key == name => Some(*number),
        _ => None,
    };
    let (latest, found) = (history.latest(|it| written(it).is_some()), value.members.get(name));
    let numbers = latest.iter().filter_map(|edit| written(&edit.command));
    check_siblings(history, (name, 0), numbers.clone(), found.into_iter().flatten().copied())?;
    match numbers.max().filter(|_| latest.iter().all(|edit| edit.replica > 0)) {
        Some(last) if found.and_then(|it| it.first()) != Some(&last) => Err(format!("{name} should show {last}")),
        _ => Ok(()),
    }
}

/// Arrays that are set concurrently are siblings, and each has the pushes that no set has seen.
fn check_array(history: &Edits<'_>, value: &DocumentValue) -> Result<(), String> {
    let set_by = |edit: &Edit<Document>| match &edit.command {
        SetArray(array) if edit.before.arrays != [array.clone()] => Some(array.clone()),
        _ => None,
    };
    let is_live = |edit: &&Edit<Document>| !history.iter().any(|later| set_by(later).is_some() && later.saw(edit));
    let without_pushes = |array: &Vec<u32>| array.iter().copied().filter(|it| *it < PUSHED).collect::<Vec<_>>();
    let latest = history.iter().filter(is_live).filter_map(set_by);
    check_siblings(history, ("array", vec![0]), latest, value.arrays.iter().map(without_pushes))?;
    let pushed = history.iter().filter(is_live).filter_map(|it| if let Push(n) = it.command { Some(n) } else { None });
    let mut found: Vec<u32> = value.arrays.iter().take(1).flatten().copied().filter(|it| *it >= PUSHED).collect();
    found.sort_unstable();
    let pushed: Vec<u32> = pushed.collect();
    (found == pushed).then_some(()).ok_or_else(|| format!("array should have the pushes {pushed:?}"))
}

/// Returns whether a set may be written as inserts or removals, and not as a replacement.
fn only_adds_or_removes(siblings: &[Vec<u32>], new: &[u32]) -> bool {
    let has_all = |all: &[u32], part: &[u32]| part.iter().all(|it| all.contains(it));
    matches!(siblings, [old] if old != new && (has_all(old, new) || has_all(new, old)))
}

/// An edit beside a removal survives, and half a record says that it is one.
fn check_record(history: &Edits<'_>, value: &DocumentValue) -> Result<(), String> {
    let survives = |command: DocumentCommand| {
        let is_removed = |edit| history.iter().any(|later| later.command == RemoveRecord && later.saw(edit));
        history.iter().any(|edit| edit.command == command && !is_removed(edit))
    };
    match (survives(CreateRecord), survives(EditRecord)) {
        (true, _) if value.record.len() != 2 || value.is_remnant => Err("record should be whole".to_owned()),
        (false, true) if value.record.len() != 1 || !value.is_remnant => Err("record should be a remnant".to_owned()),
        (false, false) if !value.record.is_empty() => Err("record should be gone".to_owned()),
        _ => Ok(()),
    }
}

impl Spec for Document {
    type Command = DocumentCommand;
    type Value = DocumentValue;

    const NAME: &'static str = "document";

    fn generate(&self, random: &mut Rng) -> DocumentCommand {
        let (key, pick) = (["x", "y"][random.usize(..2)].to_owned(), random.usize(..3));
        match random.u8(..13) {
            0 | 1 => Initialize,
            2 => Write(key, 0),
            3 | 4 => Rewrite(key, 0),
            5 => Add(random.i64(1..60)),
            6 | 7 => SetArray([&[1, 2][..], &[3], &[]][pick].to_vec()),
            8 => Push(0),
            9 => SetText(["ab", "c", "i"][pick].to_owned()),
            10 => CreateRecord,
            11 => EditRecord,
            _ => RemoveRecord,
        }
    }

    fn generate_varied(&self, random: &mut Rng, variety: Variety) -> DocumentCommand {
        match (variety, self.generate(random)) {
            (Variety::Few, Write(..)) => Write("x".to_owned(), 0),
            (Variety::Few, Rewrite(..)) => Rewrite("x".to_owned(), 0),
            (Variety::Unusual, SetText(text)) => SetText(format!("\u{1f600}{text}")),
            (_, usual) => usual,
        }
    }

    fn fit(&self, command: &DocumentCommand, before: &DocumentValue, number: usize) -> Option<DocumentCommand> {
        let number = number as u32 + 1;
        match command {
            // Removals come later, so a replica that reads as empty has never held anything.
            Initialize => (*before == DocumentValue::default() && number <= 3).then_some(Initialize),
            Write(key, _) => Some(Write(key.clone(), number)),
            Rewrite(key, _) => Some(Rewrite(key.clone(), number)),
            SetArray(array) => (!only_adds_or_removes(&before.arrays, array)).then(|| command.clone()),
            Push(_) => (!before.arrays.is_empty()).then_some(Push(PUSHED + number)),
            CreateRecord => before.record.is_empty().then_some(CreateRecord),
            EditRecord | RemoveRecord => (!before.record.is_empty() && number > 3).then(|| command.clone()),
            _ => Some(command.clone()),
        }
    }

    fn check(&self, history: &Edits<'_>, value: &DocumentValue) -> Result<(), String> {
        ["x", "y"].into_iter().try_for_each(|name| check_member(history, name, value))?;
        let sum: i64 = history.iter().map(|edit| if let Add(amount) = edit.command { amount } else { 0 }).sum();
        if value.sixtieths != sum {
            return Err(format!("total should be {sum} sixtieths"));
        }
        let text_of = |command: &DocumentCommand| if let SetText(text) = command { Some(text.clone()) } else { None };
        let texts = history.latest(|it| text_of(it).is_some()).into_iter().filter_map(|edit| text_of(&edit.command));
        check_siblings(history, ("text", "i".to_owned()), texts, value.texts.iter().cloned())?;
        check_array(history, value)?;
        check_record(history, value)
    }

    fn check_edit(
        &self,
        command: &DocumentCommand,
        before: &DocumentValue,
        after: &DocumentValue,
    ) -> Result<(), String> {
        let is_shown = match command {
            Initialize => *after != DocumentValue::default(),
            Write(key, number) | Rewrite(key, number) => after.members.get(key).is_some_and(|all| *all == [*number]),
            Add(amount) => after.sixtieths == before.sixtieths + amount,
            SetArray(array) => after.arrays.first() == Some(array),
            Push(number) => after.arrays.first().is_some_and(|array| array.contains(number)),
            SetText(text) => after.texts.first() == Some(text),
            CreateRecord | EditRecord => after.record.contains("edited"),
            RemoveRecord => after.record.is_empty(),
        };
        if is_shown { Ok(()) } else { Err("should show it".to_owned()) }
    }
}
