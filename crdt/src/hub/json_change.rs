//! The edits that a node's commands make to a JSON document. It is not part of the API.
//!
//! The methods of [`Edit`] are generic. As values, the edits are compiled here and not again in the server.

use causal::ActorId;
use serde_json::Value;

use crate::{Edit, Error, Json, PathSegment};

/// One edit at a place.
#[derive(Debug)]
#[non_exhaustive]
pub enum Change {
    Set(Value),
    SetText(String),
    /// Sets one of the values that the place could have, and resolves all its conflicts.
    Choose(Value),
    /// Resolves the conflict with this id by choosing one of its values.
    Resolve(String, usize),
    Remove,
    /// An amount, and the sum. That is set instead if all increments together would overflow.
    Add(i64, Value),
    /// Adds to a number that is a float afterwards, also if the sum is whole.
    AddFloat {
        amount: f64,
        is_whole: bool,
    },
    /// Appends to a text, into which a plain string is first converted.
    Append(String),
    /// Inserts elements before an index.
    Insert(usize, Vec<Value>),
}

impl Change {
    /// Makes the edit at a path below the root.
    ///
    /// # Errors
    /// Those of the method of [`Edit`] that it stands for.
    pub fn apply(self, path: &[PathSegment], root: &mut Edit<'_, Json>) -> Result<(), Error<ActorId>> {
        match self {
            // A Redis client that sets an array has not seen its removed elements.
            Self::Set(value) => root.at(path, |place| place.or_fail_all(|place| place.write(&value))),
            Self::Choose(value) => root.at(path, |place| place.set_and_resolve(&value, |_| true)),
            Self::Resolve(id, choice) => root.resolve(&id, choice).map(drop),
            Self::SetText(text) => root.at(path, |place| place.set_text(&text)),
            Self::Remove => root.remove_at(path),
            Self::Add(amount, sum) => root.at(path, |place| match place.add(amount) {
                Err(Error::Overflow) => place.set(sum),
                done => done,
            }),
            Self::AddFloat { amount, is_whole: true } => root.at(path, |place| place.add_as_float(amount)),
            Self::AddFloat { amount, is_whole: false } => root.at(path, |place| place.add_float(amount)),
            Self::Append(text) => root.at(path, |place| place.text().push(&text)),
            Self::Insert(first, values) => root.at(path, |place| {
                for (index, value) in (first..).zip(values) {
                    place.array().insert(index)?.set(value)?;
                }
                Ok(())
            }),
        }
    }
}
