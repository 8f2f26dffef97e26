//! [`Boxes`], which tells the type in a box of an unknown field.
//!
//! The name of a box leaves out its contents, which may be recursive. A writer lists the types in the boxes of each field instead.
//! If boxes nest, the list does not say which is where, so the structure of the contents must.

use causal::ActorId;

use crate::bytes::tagged::POSITIONAL;
use crate::types::unknown::Any;
use crate::types::unknown::view::{split, title_of};

/// The most types of one field that are told apart. A faulty writer could list any number.
const MAX_NAMES: usize = 8;

/// The names of the types in the boxes of a field.
#[derive(Clone, Default)]
pub(super) struct Boxes<'n> {
    names: Vec<&'n str>,
}

impl<'n> Boxes<'n> {
    pub(super) fn add(&mut self, name: &'n str) {
        if self.names.len() <= MAX_NAMES && !self.names.contains(&name) {
            self.names.push(name);
        }
    }

    /// Returns the name of the type that has these contents, or an empty one if that is not clear.
    pub(super) fn name_of(&self, contents: &Any<ActorId>) -> &'n str {
        match self.names[..] {
            [only] => return only,
            _ if self.names.len() > MAX_NAMES => return "",
            _ => {}
        }
        let mut fitting = self.names.clone();
        fitting.retain(|name| is_struct_or_box(contents, name));
        if fitting.is_empty() {
            fitting.extend(self.names.iter().filter(|name| !matches!(without_expiry(name), "struct" | "boxed")));
        }
        if let [only] = fitting[..] { only } else { "" }
    }

    /// Returns whether a store of a named type is a derived struct in any wrappers, as
    /// [`DotStore::IS_RECORD`](crate::DotStore) says in an app.
    pub(super) fn is_record(&self, store: &Any<ActorId>, name: &str) -> bool {
        if let Some(value) = expiring_value(name) {
            return self.is_record(store.positional(0).unwrap_or(&Any::default()), value);
        }
        match (name, store.inner.store()) {
            ("struct", _) => true,
            ("boxed" | "", Some(contents)) => self.is_record(contents, self.name_of(contents)),
            // Only an expiry time was written around it.
            ("boxed", None) => self.names.iter().any(|name| without_expiry(name) == "struct"),
            // Of the types of this crate, only `Expiring` can have a struct as its first part.
            ("", None) => has_named_fields(store) || store.positional(0).is_some_and(|it| self.is_record(it, "")),
            _ => false,
        }
    }
}

/// Returns the type of the value, if a name is that of an `Expiring`.
fn expiring_value(name: &str) -> Option<&str> {
    let Some(("expiring", parts)) = title_of(name) else { return None };
    Some(split(parts, ',')[0])
}

fn without_expiry(name: &str) -> &str {
    expiring_value(name).map_or(name, without_expiry)
}

/// Only a derived struct has fields with names.
fn has_named_fields(store: &Any<ActorId>) -> bool {
    store.fields.iter().any(|(id, _)| id.kind != POSITIONAL)
}

/// Returns whether a name is that of a struct or a box, with or without an expiry time, and a store has its structure.
fn is_struct_or_box(store: &Any<ActorId>, name: &str) -> bool {
    match (expiring_value(name), store.positional(0)) {
        (Some(name), Some(value)) => is_struct_or_box(value, name),
        (Some(name), None) => {
            let has_expiry_time = store.positional(1).is_some_and(|times| !times.values.is_empty());
            has_expiry_time && matches!(without_expiry(name), "struct" | "boxed")
        }
        (None, _) => {
            (name == "struct" && has_named_fields(store)) || (name == "boxed" && store.inner.store().is_some())
        }
    }
}
