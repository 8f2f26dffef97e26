//! Replicated text, with indexes in characters, UTF-16 code units or UTF-8 bytes.

use std::ops::{Range, RangeBounds};

use causal::{Actor, ActorBytes, ActorId};

use crate::sequence::seq::Seq;
use crate::sequence::seq::cursor::{Bias, TextCursor};
use crate::{Edit, Error, dot_store, store_bytes};

/// The unit of an index into a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unit {
    /// Unicode scalar values, Rust's `char`.
    Char,
    /// UTF-16 code units, as in JavaScript, Java and Swift's `NSString`.
    Utf16,
    /// UTF-8 bytes, as in Rust's `str`.
    Utf8,
}

/// Replicated text: a [`Seq`] of characters. Each stays between the neighbours it was typed between, and runs that are
/// typed concurrently at one position do not interleave.
///
/// ```
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<Text, _>::in_memory());
/// a.edit(|text| text.push("Hello!"))?;
/// sync(&mut a, &mut b)?;
/// a.edit(|text| text.insert(5, " World"))?;
/// b.edit(|text| text.insert(5, " there"))?;
/// sync(&mut a, &mut b)?;
/// let merged = a.to_string();
/// assert!(merged == "Hello World there!" || merged == "Hello there World!");
/// assert_eq!(b.to_string(), merged);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// Indexes count Unicode scalar values, unless a [`Unit`] is given.
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `push(text)` | appends text |
/// | `insert(index, text)` | inserts text before the character at `index`, or at the end |
/// | `remove(indexes)` | removes the characters in a range |
/// | `splice(unit, range, text)` | replaces a range, given in any unit; O(log n + characters) amortised |
/// | `slice(indexes)` | returns the characters in a range, including this edit's changes |
/// | `len()`, `is_empty()` | count the characters, including this edit's changes |
#[derive(Clone, Debug, PartialEq)]
pub struct Text<A: Actor = ActorId> {
    characters: Seq<A, char>,
}

impl<A: Actor> Default for Text<A> {
    fn default() -> Self {
        Self { characters: Seq::default() }
    }
}

dot_store!(Text<A: Actor> by A { characters: Seq<A, char> });
store_bytes!(Text<A: ActorBytes> by A, "text" { characters: Seq<A, char> });

impl<A: Actor> std::fmt::Display for Text<A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut bytes = Vec::with_capacity(self.len());
        for run in self.characters.slices() {
            if run.iter().fold(0, |all, character| all | u32::from(*character)) < 0x80 {
                bytes.extend(run.iter().map(|character| *character as u8));
            } else {
                run.iter().for_each(|character| bytes.extend(character.encode_utf8(&mut [0; 4]).bytes()));
            }
        }
        f.write_str(str::from_utf8(&bytes).map_err(|_| std::fmt::Error)?)
    }
}

impl<A: Actor> Text<A> {
    /// Returns the number of characters.
    #[must_use]
    pub fn len(&self) -> usize {
        self.characters.len()
    }

    /// Returns whether the text is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.characters.is_empty()
    }

    /// Returns the characters in a range of indexes, clamped to the text. O(log n + characters).
    #[must_use]
    pub fn slice(&self, indexes: impl RangeBounds<usize>) -> String {
        self.characters.range(indexes).collect()
    }

    /// Returns the length in a unit. O(log n) amortised.
    #[must_use]
    pub fn len_in(&self, unit: Unit) -> usize {
        self.characters.offset_at(Unit::Char, self.len(), |it| *it).of(unit)
    }

    /// Converts an index from one unit to another, or returns `None` if it is inside a character or past the end.
    /// O(log n) amortised.
    #[must_use]
    pub fn convert(&self, index: usize, from: Unit, to: Unit) -> Option<usize> {
        let offset = self.characters.offset_at(from, index, |it| *it);
        (offset.of(from) == index).then(|| offset.of(to))
    }

    /// Returns a cursor at an index. See [`Seq::cursor`].
    #[must_use]
    pub fn cursor(&self, index: usize, bias: Bias) -> Option<TextCursor<A>> {
        self.characters.cursor(index, bias)
    }

    /// Returns the current index of a cursor. See [`Seq::index_of`].
    #[must_use]
    pub fn index_of(&self, cursor: &TextCursor<A>) -> Option<usize> {
        self.characters.index_of(cursor)
    }

    /// Returns the underlying sequence.
    #[must_use]
    pub fn characters(&self) -> &Seq<A, char> {
        &self.characters
    }

    #[cfg(feature = "json")]
    pub(crate) fn characters_mut(&mut self) -> &mut Seq<A, char> {
        &mut self.characters
    }
}

impl<A: Actor> Edit<'_, Text<A>> {
    /// Inserts text before the character at `index`, or at the end. See [`Edit::<Seq<A, T>>::insert`].
    ///
    /// # Errors
    /// Those of a sequence's insert.
    pub fn insert(&mut self, index: usize, text: &str) -> Result<(), Error<A>> {
        self.characters().insert(index, text.chars())
    }

    /// Appends text.
    ///
    /// # Errors
    /// Those of [`Self::insert`].
    pub fn push(&mut self, text: &str) -> Result<(), Error<A>> {
        let end = self.characters().len();
        self.insert(end, text)
    }

    /// Removes the characters in a range of indexes.
    ///
    /// # Errors
    /// [`Error::OutOfRange`] or [`Error::Stale`], as for a sequence.
    pub fn remove(&mut self, indexes: Range<usize>) -> Result<(), Error<A>> {
        self.characters().remove(indexes)
    }

    /// Replaces a range, given in any unit, with other text. O(log n + characters) amortised.
    ///
    /// ```
    /// use crdt::prelude::*;
    /// let mut note = Durable::<Text, _>::in_memory();
    /// note.edit(|note| note.push("a 🦀 walks"))?;
    /// note.edit(|note| note.splice(Unit::Utf16, 5..10, "runs"))?;
    /// assert_eq!(note.to_string(), "a 🦀 runs");
    /// assert!(note.edit(|note| note.splice(Unit::Utf16, 3..3, "half")).is_err());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Error::OutOfRange`] if an end of the range is inside a character, and those of [`Self::insert`] and
    /// [`Self::remove`].
    pub fn splice(&mut self, unit: Unit, range: Range<usize>, text: &str) -> Result<(), Error<A>> {
        let range = if unit == Unit::Char { range } else { self.in_characters(unit, range)? };
        let start = range.start;
        self.remove(range)?;
        if text.is_empty() { Ok(()) } else { self.or_fail_all(|it| it.insert(start, text)) }
    }

    fn in_characters(&mut self, unit: Unit, range: Range<usize>) -> Result<Range<usize>, Error<A>> {
        let mut characters = self.characters();
        let mut convert = |index: usize| match characters.offset_at(unit, index) {
            offset if offset.of(unit) == index => Ok(offset.chars),
            _ => Err(Error::OutOfRange { index, len: characters.offset_at(unit, usize::MAX).of(unit) }),
        };
        let start = convert(range.start)?;
        Ok(start..if range.end == range.start { start } else { convert(range.end)? })
    }

    /// Returns the current characters in a range of indexes, clamped to the text.
    pub fn slice(&mut self, indexes: impl RangeBounds<usize>) -> String {
        self.characters().values(indexes).into_iter().collect()
    }

    /// Returns the number of characters, including this edit's changes.
    pub fn len(&mut self) -> usize {
        self.characters().len()
    }

    /// Returns whether it is empty.
    pub fn is_empty(&mut self) -> bool {
        self.len() == 0
    }

    pub(crate) fn characters(&mut self) -> Edit<'_, Seq<A, char>> {
        self.field(|text| &text.characters, |text| &mut text.characters)
    }
}
