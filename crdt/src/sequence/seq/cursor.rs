//! Cursors, which keep their place in a sequence while it is edited.

use causal::{Actor, ActorBytes, ActorId, DecodeError, Dot, MAX_COUNTER, Reader, Reason};

use crate::bytes::put_varint;
use crate::sequence::seq::Seq;
use crate::sequence::seq::span::Id;

/// The neighbour that a cursor stays with when something is inserted at its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Bias {
    /// The element before it, or the start: insertions go after the cursor.
    Left,
    /// The element after it, or the end: insertions go before the cursor.
    Right,
}

/// A position between two elements of a text or sequence. It means the same at every replica.
///
/// ```
/// use crdt::prelude::*;
/// let mut note = Durable::<Text, _>::in_memory();
/// note.edit(|note| note.push("the fox"))?;
/// let before_fox = note.cursor(4, Bias::Right).expect("within the text");
/// note.edit(|note| note.insert(4, "quick "))?;
/// assert_eq!(note.index_of(&before_fox), Some(10));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TextCursor<A = ActorId> {
    neighbour: Option<Dot<A>>,
    bias: Bias,
}

impl<A: Actor, T: Clone + PartialEq> Seq<A, T> {
    /// Returns a cursor before the element at `index` or at the end, or `None` past the end. O(log n).
    #[must_use]
    pub fn cursor(&self, index: usize, bias: Bias) -> Option<TextCursor<A>> {
        let neighbour = if bias == Bias::Left { index.checked_sub(1) } else { Some(index) };
        (index <= self.len()).then(|| TextCursor { neighbour: neighbour.and_then(|index| self.dot_at(index)), bias })
    }

    /// Returns the current index of a cursor. If its neighbour was removed, that is where the neighbour was, until an undo
    /// restores it. Returns `None` if the neighbour has not arrived yet, belongs to another sequence, or was compacted.
    /// O(log n).
    #[must_use]
    pub fn index_of(&self, cursor: &TextCursor<A>) -> Option<usize> {
        let Some(neighbour) = &cursor.neighbour else {
            return Some(if cursor.bias == Bias::Left { 0 } else { self.len() });
        };
        let id = Id { actor: self.order.names.number(&neighbour.actor)?, counter: neighbour.counter };
        let latest = std::iter::successors(Some(id), |id| self.restored(*id)).last()?;
        let (index, is_live) = self.position_of(&self.order.names.dot(latest))?;
        Some(index + usize::from(is_live && cursor.bias == Bias::Left))
    }

    /// Returns the dot of the element at an index.
    pub(crate) fn dot_at(&self, index: usize) -> Option<Dot<A>> {
        self.order.find(index).map(|id| self.order.names.dot(id))
    }

    /// Returns the number of visible elements before an element, and whether it is visible itself.
    pub(crate) fn position_of(&self, dot: &Dot<A>) -> Option<(usize, bool)> {
        let piece = self.pieces_of(dot, 1).pop()?;
        Some((self.index_at(piece.place?, piece.offset), piece.span.is_live()))
    }
}

impl<A: ActorBytes> TextCursor<A> {
    /// Encodes the cursor, to show it at another replica.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![0x10 | u8::from(self.bias == Bias::Right)];
        if let Some(dot) = &self.neighbour {
            dot.actor.write(&mut bytes);
            put_varint(dot.counter, &mut bytes);
        }
        bytes
    }

    /// Decodes a cursor.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not those of a cursor.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut from = Reader::new(bytes);
        let bias = match from.array()? {
            [0x10] => Bias::Left,
            [0x11] => Bias::Right,
            [other] => return Err(from.refuse(Reason::UnknownVersion(other))),
        };
        if from.rest().is_empty() {
            return Ok(Self { neighbour: None, bias });
        }
        let dot = Dot { actor: A::read(&mut from)?, counter: from.varint()? };
        let is_valid = from.rest().is_empty() && (1..=MAX_COUNTER).contains(&dot.counter);
        is_valid.then_some(Self { neighbour: Some(dot), bias }).ok_or(from.refuse(Reason::NotCanonical))
    }
}
