//! The part of a key that a write changes. It decides the type check, and which expired fields are removed first.

use crate::history::Intent;
use crate::model::place::{CellId, CellKind};
use crate::operation::Write;

/// The part of a key that a write changes.
#[derive(Clone, Copy)]
pub(in crate::partition) enum Target<'t> {
    /// The cells that a write names.
    Write(&'t Write),
    /// One cell, of a key that must be of its type.
    Cell(&'t CellId),
    /// One cell, whatever type the key shows.
    AnyType(&'t CellId),
}

impl<'t> Target<'t> {
    /// Returns the type that an existing key must have.
    pub(in crate::partition) fn kind(self) -> Option<CellKind> {
        match self {
            Target::Write(Write::Put(kind, _) | Write::Remove(kind, _)) => Some(*kind),
            Target::Write(Write::Add(_)) => Some(CellKind::Member),
            // A removal of exactly what was read must work on every side of a type conflict.
            Target::Write(Write::RemoveObserved(..)) | Target::AnyType(_) => None,
            _ => self.cell().map(|id| id.kind),
        }
    }

    /// Returns whether the write replaces or removes the whole key.
    pub(in crate::partition) fn is_whole_key(self) -> bool {
        matches!(self, Target::Write(Write::Set(_) | Write::RemoveKey))
    }

    /// Returns whether the write sets or removes the key's TTL.
    pub(in crate::partition) fn is_ttl(self) -> bool {
        self.kind().or(self.cell().map(|id| id.kind)) == Some(CellKind::Deadline)
    }

    /// Returns what the form of a client's write says of its purpose.
    pub(in crate::partition) fn intent(self, of_call: Intent) -> Intent {
        match (of_call, self) {
            (Intent::Write, Target::Write(Write::Set(_))) => Intent::Replace,
            (Intent::Write, Target::Write(write)) if write.observed().is_some() => Intent::Resolve,
            _ => of_call,
        }
    }

    /// Returns the names of the hash fields that the write changes.
    pub(in crate::partition) fn fields(self) -> Vec<Vec<u8>> {
        match self {
            Target::Write(Write::Put(CellKind::Field, cells)) => cells.iter().map(|(name, _)| name.0.clone()).collect(),
            Target::Write(Write::Remove(CellKind::Field, names)) => names.iter().map(|name| name.0.clone()).collect(),
            _ => self.cell().filter(|id| id.kind == CellKind::Field).map(|id| id.name.clone()).into_iter().collect(),
        }
    }

    fn cell(self) -> Option<&'t CellId> {
        match self {
            Target::Cell(id)
            | Target::AnyType(id)
            | Target::Write(
                Write::Increment(id, _)
                | Write::IncrementBy(id, _)
                | Write::PutObserved(id, ..)
                | Write::PutIfCurrent(id, ..)
                | Write::RemoveObserved(id, _),
            ) => Some(id),
            Target::Write(_) => None,
        }
    }
}
