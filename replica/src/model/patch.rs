//! A change of a string, which names the value that it was computed from.
//!
//! It travels as a value with [`Label::Patch`], in an event that has seen only that value. No cell stores it: each replica stores the result.

use crdt::Content;
use crdt::rules::Label;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::id::{Dot, Entry};

/// Bytes to write at offsets of a string, in order. Zeros fill the gap before an offset beyond its end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Patch(Vec<(usize, ByteBuf)>);

impl Patch {
    /// Creates a patch of one write.
    #[must_use]
    pub fn at(offset: usize, bytes: &[u8]) -> Self {
        Self(vec![(offset, ByteBuf::from(bytes))])
    }

    /// Adds a write.
    pub fn push(&mut self, offset: usize, bytes: &[u8]) {
        self.0.push((offset, ByteBuf::from(bytes)));
    }

    /// Returns whether it has no write.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the least length of its result.
    #[must_use]
    pub fn end(&self) -> usize {
        self.writes().map(|(offset, bytes)| offset.saturating_add(bytes.len())).max().unwrap_or(0)
    }

    pub(crate) fn writes(&self) -> impl Iterator<Item = (usize, &[u8])> {
        self.0.iter().map(|(offset, bytes)| (*offset, bytes.as_slice()))
    }

    /// Applies it to a value.
    pub fn apply(&self, value: &mut Vec<u8>) {
        value.resize(value.len().max(self.end()), 0);
        for (offset, bytes) in self.writes() {
            value[offset..][..bytes.len()].copy_from_slice(bytes);
        }
    }

    /// Puts it in the place of an entry's value.
    pub(crate) fn write_to(&self, dot: &Dot, entry: &mut Entry) {
        if let Content::Value { bytes, .. } = &mut entry.content {
            *bytes = postcard::to_vec(self).expect("writing into memory does not fail");
        }
        Label::Patch.attach(dot, &mut entry.content);
    }

    /// Decodes what [`Patch::write_to`] has written.
    pub(crate) fn read_from(entry: &Entry) -> Option<Self> {
        let Content::Value { bytes, .. } = &entry.content else { return None };
        postcard::from_bytes(bytes).ok()
    }
}
