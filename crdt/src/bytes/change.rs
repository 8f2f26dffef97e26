//! Change events: what a delta has changed, by path.

use std::fmt;

use causal::DoubleSpentDot;

use crate::bytes::StoreBytes;
use crate::{Delta, State};

/// A change to one place of an object. The events of a delta apply in order.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangeEvent {
    /// The way from the root to the place.
    pub path: Vec<PathSegment>,
    /// The kind of change.
    pub kind: ChangeKind,
    /// Whether an edit, undo or redo at this replica made it.
    pub is_local: bool,
}

/// One step of a path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum PathSegment {
    /// A field of a struct, or a key or set element that is text.
    Name(String),
    /// A key or set element that is an integer.
    Integer(i128),
    /// Any other key or set element, as [`KeyBytes::write_key`](crate::KeyBytes::write_key) encodes it.
    Bytes(Vec<u8>),
    /// An element of a list.
    Index(usize),
}

/// The kind of a [`ChangeEvent`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeKind {
    /// The place was written, or a set gained this element. Read it again.
    Value,
    /// The map or set no longer has this key.
    Removed,
    /// A range of a list or sequence was replaced. A move is a removal and an insertion.
    Splice {
        /// The index of the first element.
        index: usize,
        /// The number of elements removed there.
        removed: usize,
        /// The number of elements inserted there.
        inserted: usize,
    },
    /// A range of a text was replaced.
    Text {
        /// The start of the range.
        at: TextOffset,
        /// The text removed there.
        removed: String,
        /// The text inserted there.
        inserted: String,
    },
}

/// A position in a text, in each unit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TextOffset {
    /// The Unicode scalar values before it.
    pub chars: usize,
    /// The UTF-16 code units before it.
    pub utf16: usize,
    /// The UTF-8 bytes before it.
    pub utf8: usize,
}

impl fmt::Display for PathSegment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => name.fmt(f),
            Self::Integer(number) => number.fmt(f),
            Self::Bytes(bytes) => bytes.iter().try_for_each(|byte| write!(f, "{byte:02x}")),
            Self::Index(index) => index.fmt(f),
        }
    }
}

/// Collects events.
#[derive(Debug)]
pub struct Changes {
    path: Vec<PathSegment>,
    is_local: bool,
    events: Vec<ChangeEvent>,
}

impl Changes {
    /// Returns the events of a delta that was just merged into `store`.
    pub(crate) fn of<S: StoreBytes>(store: &S, effect: &[S; 2], is_local: bool) -> Vec<ChangeEvent> {
        let mut changes = Self { path: Vec::new(), is_local, events: Vec::new() };
        store.each_change(effect.each_ref(), &mut changes);
        changes.events
    }

    pub(crate) fn push(&mut self, kind: ChangeKind) {
        self.events.push(ChangeEvent { path: self.path.clone(), kind, is_local: self.is_local });
    }

    pub(crate) fn under(&mut self, segment: PathSegment, report: impl FnOnce(&mut Self)) {
        self.path.push(segment);
        report(self);
        self.path.pop();
    }

    /// Reports the changes of a field.
    pub fn field<S: StoreBytes>(&mut self, name: &str, field: &S, effect: [&S; 2]) {
        self.under(PathSegment::Name(name.to_owned()), |to| field.each_change(effect, to));
    }
}

impl<S: StoreBytes> State<S> {
    /// Like [`Self::apply`], and returns what has changed. [`Durable::subscribe`](crate::Durable::subscribe) reports
    /// local edits too.
    ///
    /// # Errors
    /// Those of [`Self::apply`].
    pub fn apply_with_events(&mut self, delta: &Delta<S>) -> Result<Vec<ChangeEvent>, DoubleSpentDot<S::Actor>> {
        let effect = self.effect(delta);
        self.apply(delta).map(|()| Changes::of(&**self, &effect, false))
    }
}
