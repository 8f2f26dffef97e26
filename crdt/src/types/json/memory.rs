//! Estimates the memory of a [`Json`], for a node's cache.

use causal::Actor;

use crate::types::json::Json;
use crate::types::json::atom::Atom;
use crate::types::json::body::Body;
use crate::types::json::store::Fields;
use crate::{AwMap, Counter, List, Text};

/// The average overhead of an allocation.
const ALLOCATION_BYTES: usize = 16;
/// An increment or a note.
const COUNTER_ENTRY_BYTES: usize = 256;

impl<A: Actor> Json<A> {
    /// Estimates the bytes that it takes on the heap. O(places that are not flat).
    pub(crate) fn heap_bytes(&self) -> usize {
        match &self.fields {
            Body::Open(fields) => {
                fields.heap_bytes() + self.text_view().map_or(0, |view| view.text.characters().heap_bytes())
            }
            Body::Flat(flat) => {
                let kept = flat.kept_fields().map_or(0, |fields| size_of::<Fields<A>>() + fields.heap_bytes());
                ALLOCATION_BYTES + flat.len_bytes() + kept
            }
        }
    }
}

impl<A: Actor> Fields<A> {
    fn heap_bytes(&self) -> usize {
        let mut bytes = 0;
        for (_, atom) in self.atoms.iter() {
            if self.atoms.len() > 1 {
                bytes += size_of_val(&self.atoms);
            }
            if let Atom::String(string) = &atom.value {
                bytes += ALLOCATION_BYTES + string.len();
            }
        }
        if let Some(counter) = self.increments.store() {
            bytes += size_of::<Counter<A>>() + counter.entries() * COUNTER_ENTRY_BYTES;
        }
        if let Some(text) = self.text.store() {
            bytes += size_of::<Text<A>>() + text.characters().heap_bytes();
        }
        if let Some(list) = self.array.store() {
            bytes += size_of::<List<Json<A>>>() + list.heap_bytes();
            bytes += list.stored_items().map(|(_, element, _)| element.heap_bytes()).sum::<usize>();
        }
        if let Some(map) = self.object.store() {
            bytes += size_of::<AwMap<String, Json<A>>>() + map.heap_bytes();
            bytes +=
                map.entries().iter().map(|(key, it)| ALLOCATION_BYTES + key.len() + it.heap_bytes()).sum::<usize>();
        }
        bytes
    }
}
