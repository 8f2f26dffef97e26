//! Positions in a sequence of characters, in every unit.

use causal::Actor;

use crate::sequence::seq::Seq;
use crate::sequence::seq::draft::Piece;
use crate::sequence::seq::span::Span;
use crate::{Edit, TextOffset, Unit};

impl TextOffset {
    pub(crate) fn of(self, unit: Unit) -> usize {
        match unit {
            Unit::Char => self.chars,
            Unit::Utf16 => self.utf16,
            Unit::Utf8 => self.utf8,
        }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self { chars: self.chars + other.chars, utf16: self.utf16 + other.utf16, utf8: self.utf8 + other.utf8 }
    }

    fn minus(self, other: Self) -> Self {
        Self { chars: self.chars - other.chars, utf16: self.utf16 - other.utf16, utf8: self.utf8 - other.utf8 }
    }
}

/// Advances over characters for as long as they end at or before an index.
fn advance(from: TextOffset, unit: Unit, index: usize, characters: impl Iterator<Item = char>) -> TextOffset {
    let ends = characters.scan(from, |end, character| {
        *end = end.plus(TextOffset { chars: 1, utf16: character.len_utf16(), utf8: character.len_utf8() });
        Some(*end)
    });
    ends.take_while(|end| end.of(unit) <= index).last().unwrap_or(from)
}

fn ascii(len: usize) -> TextOffset {
    TextOffset { chars: len, utf16: len, utf8: len }
}

impl<A: Actor, T: Clone + PartialEq> Seq<A, T> {
    /// Returns the last position between characters that is at or before an index. O(log n) amortised.
    pub(crate) fn offset_at(&self, unit: Unit, index: usize, character: impl Fn(&T) -> char) -> TextOffset {
        let measure = |span: &Span<T>| {
            let characters = span.values.iter().map(&character);
            span.lengths.get_or(span.values.len(), || match characters.clone().fold(0, |all, it| all | u32::from(it)) {
                ..0x80 => ascii(span.values.len()),
                _ => advance(TextOffset::default(), unit, usize::MAX, characters),
            })
        };
        match self.order.placed.seek(unit, index, &measure) {
            (passed, Some(span)) if measure(span).utf8 == span.len => passed.plus(ascii(index - passed.of(unit))),
            (passed, Some(span)) => advance(passed, unit, index, span.values.iter().map(&character)),
            (passed, None) => passed,
        }
    }
}

impl<A: Actor> Edit<'_, Seq<A, char>> {
    /// Like [`Seq::offset_at`], including this edit's changes.
    pub(crate) fn offset_at(&mut self, unit: Unit, index: usize) -> TextOffset {
        let (base, Seq { order, draft, .. }) = (self.base, &mut *self.delta);
        let before = |unit, index| base.map(|base| base.offset_at(unit, index, |it| *it)).unwrap_or_default();
        let Some(overlay) = draft.overlay(base.map_or(0, Seq::len)) else { return before(unit, index) };
        // Returns the last position in a piece that is at most so many units after its start.
        let within = |piece: &Piece, count: usize| match piece {
            Piece::New { id, len } => {
                let characters = (0..*len).filter_map(|at| order.span_of(id.plus(at)));
                advance(TextOffset::default(), unit, count, characters.map(|(span, offset)| span.values[offset]))
            }
            Piece::Before(range) => {
                let [first, last] = [range.start, range.end].map(|index| before(Unit::Char, index));
                let wanted = first.of(unit).saturating_add(count);
                if wanted < last.of(unit) { before(unit, wanted) } else { last }.minus(first)
            }
        };
        match overlay.pieces().seek(unit, index, &|piece| within(piece, usize::MAX)) {
            (passed, Some(piece)) => passed.plus(within(piece, index - passed.of(unit))),
            (passed, None) => passed,
        }
    }
}
