//! The edits that a node's commands make to a JSON document. It is not part of the API.
//!
//! The methods of [`Edit`] are generic. As values, the edits are compiled here and not again in the server.

use std::collections::BTreeMap;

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
    /// Resolves the conflict with this id by choosing one of its values. Fails with [`Error::Stale`] if there is none.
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

/// Resolves the conflicts with these ids, each to the value with this index. Returns how many it has found. Restoring a removed
/// element or a lost move must be the only choice of its edit.
///
/// # Errors
/// Those of [`Edit::resolve`].
pub fn resolve_each(root: &mut Edit<'_, Json>, choices: BTreeMap<String, usize>) -> Result<usize, Error<ActorId>> {
    root.resolve_each(choices)
}

/// The edit of a device that a bucket's function is checking.
#[cfg(any(unix, windows))]
#[derive(Clone, Debug)]
pub struct CheckedEdit(pub(super) causal::CausalContext<ActorId>);

#[cfg(any(unix, windows))]
impl CheckedEdit {
    /// Ends an edit of that function, so that it erases no write of a device that it has not read.
    ///
    /// # Errors
    /// If no dot can be minted.
    pub fn complete(&self, root: &mut Edit<'_, Json>) -> Result<(), Error<ActorId>> {
        root.complete_check(&self.0)
    }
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
            Self::Resolve(id, choice) => {
                let is_found = root.resolve(&id, choice)?;
                if is_found { Ok(()) } else { Err(Error::Stale) }
            }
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

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use serde_json::json;

    use super::resolve_each;
    use crate::prelude::{Durable, sync};
    use crate::{Edit, Json, PathSegment};

    fn random_edit(root: &mut Edit<'_, Json>, rng: &mut fastrand::Rng) {
        let mut place = |depth: usize| {
            let list = PathSegment::Name(["x", "y"][rng.usize(..2)].into());
            let member = PathSegment::Name(["a", "b"][rng.usize(..2)].into());
            [list, PathSegment::Index(rng.usize(..3)), member][..depth].to_vec()
        };
        let (list, element, other, member) = (place(1), place(2), place(2), place(3));
        // An edit of a place that is gone fails, and changes nothing.
        let _outcome = match rng.u8(..12) {
            0 => root.remove_at(&list),
            1 | 2 => root.remove_at(&element),
            3 => root.remove_at(&member),
            4..=6 => root.move_value(&element, &other),
            _ => root.at(&member, |place| place.set(rng.u32(..))),
        };
    }

    #[test]
    fn resolving_in_one_edit_equals_resolving_one_by_one() {
        let mut kinds = BTreeSet::new();
        for seed in 0..seeds::count(300) {
            let rng = &mut fastrand::Rng::with_seed(seed);
            let [mut a, mut b] = [(); 2].map(|()| Durable::<Json, _>::in_memory());
            let list =
                |name: &str| (0..4).map(|at| json!({"id": format!("{name}{at}"), "a": 0, "b": 0})).collect::<Vec<_>>();
            a.edit(|root| root.set(json!({"x": list("x"), "y": list("y")}))).unwrap();
            sync(&mut a, &mut b).unwrap();
            for replica in [&mut a, &mut b] {
                for _ in 0..6 {
                    let _outcome = replica.edit(|root| {
                        random_edit(root, rng);
                        Ok(())
                    });
                }
            }
            sync(&mut a, &mut b).unwrap();
            sync(&mut a, &mut b).unwrap();

            let conflicts = a.all_conflicts();
            kinds.extend(conflicts.iter().map(|conflict| conflict.kind.name()));
            let choice = |it: &crate::Conflict| match it.kind {
                crate::ConflictKind::Move | crate::ConflictKind::RemovedElement => 0,
                _ => seed as usize % 2,
            };
            let choices: BTreeMap<_, _> = conflicts.iter().map(|it| (it.id.clone(), choice(it))).collect();
            let together = a.edit(|root| resolve_each(root, choices)).unwrap();
            let singly = conflicts.iter().filter(|it| b.edit(|root| root.resolve(&it.id, choice(it))).unwrap()).count();
            assert_eq!((together, a.to_value()), (singly, b.to_value()), "seed {seed}");
            assert_eq!(a.all_conflicts().len(), b.all_conflicts().len(), "seed {seed}");
        }
        // The fourth kind is too rare for a part of the seeds.
        assert!(kinds.len() >= if seeds::count(300) < 300 { 3 } else { 4 }, "{kinds:?}");
    }
}
