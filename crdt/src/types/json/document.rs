//! Converts a [`Document`] to [`Json`].
#![expect(deprecated, reason = "`Document` stays supported")]

use causal::Actor;
use serde_json::Value;

use crate::types::json::atom::Atom;
use crate::{Document, Edit, Error, Json, Scalar};

fn value_of(scalar: &Scalar) -> Value {
    match scalar {
        Scalar::Bool(value) => (*value).into(),
        Scalar::Integer(number) => (*number).into(),
        Scalar::Text(text) => text.as_str().into(),
        Scalar::Bytes(bytes) => bytes.as_slice().into(),
    }
}

impl<A: Actor> Edit<'_, Json<A>> {
    /// Replaces the value with the contents of a [`Document`]. It is a new write, so only one replica should make it.
    ///
    /// Sets, lists and byte strings become arrays, and a text stays a text. Siblings, and the types of a place that has
    /// several, become [conflicts](Json::conflicts).
    ///
    /// # Errors
    /// Those of [`Self::set`].
    pub fn set_document<B: Actor>(&mut self, document: &Document<B>) -> Result<(), Error<A>> {
        self.or_fail_all(|place| place.clear().and_then(|()| place.fill_from(document)))
    }

    fn fill_from<B: Actor>(&mut self, document: &Document<B>) -> Result<(), Error<A>> {
        let siblings = document.register().into_iter().flat_map(|register| register.values().map(value_of));
        let counter = document.counter().map(|counter| counter.value().into());
        let set = document.set().map(|set| set.iter().map(value_of).collect());
        let list = document.list().map(|list| list.iter().map(value_of).collect());
        siblings.chain(counter).chain(set).chain(list).try_for_each(|value: Value| self.fill(&value, None))?;
        if let Some(text) = document.text() {
            self.fill_text(&text.to_string())?;
        }
        if let Some(map) = document.map() {
            self.put(Atom::Object)?;
            map.iter().try_for_each(|(key, member)| self.key(key).fill_from(member))?;
        }
        Ok(())
    }
}
