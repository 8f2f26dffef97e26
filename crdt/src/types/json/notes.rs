//! Notes: what an edit records at a place for the repairs and conflicts that concurrent edits may cause.
//!
//! A note is a reset in the place's counter whose marks have seen no event. Releases that do not know notes keep them and
//! ignore them. A mark is then a dot and a number:
//!
//! ```text
//! note = (id, kind) (id, time) (id, key) (id, len) part ..
//! part = (first dot, length << 3 | 0)   a run of `dots`
//!      | (first dot, length << 3 | 1)   a run of `other`
//!      | (old dot, length << 3 | 2) (new dot, 0)
//!      | (id, seven bytes << 3 | 3)
//!      | (first dot, length << 3 | 4)   a run of `hidden_dots`, which 0.4.0 ignores
//! ```

pub(super) mod conflicts;
pub(super) mod sets;

use causal::{Actor, CausalContext, Dot, Hlc, MAX_COUNTER};

use crate::kernel::renaming::{Pairs, Renaming};
use crate::kernel::repair::Link;
use crate::kernel::runs::run_of;
use crate::types::json::Json;
use crate::{Counter, Edit, Error, Mark, Seen};

/// The meaning of a note. The type that each kind names has its fields, and says how they are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A move has taken a value from here: [`Departure`](super::moves::notes::Departure).
    Moved = 1,
    /// Concurrent edits have followed that move: likewise.
    Followed,
    /// A move has brought a value here: [`Arrival`](super::moves::notes::Arrival).
    Arrived,
    /// Elements were written again: [`Rewrite`](super::rewrites::Rewrite) or [`Reinsertion`](super::reinsertions::Reinsertion).
    Kept,
    /// A set has replaced words: [`sets::Replacement`].
    Replaced,
    /// A set may have mistaken one record for another: [`sets::Guess`].
    Guessed,
    /// A value does not show as it was written: [`conflicts::ConflictNote`].
    Listed,
    /// A move has lost: [`LostMove`](super::moves::notes::LostMove).
    Overruled,
    /// A conflict is resolved: [`conflicts::ConflictNote`].
    Resolved,
    /// A value was removed while it moved. At a member, the note has the [dots that stay](Json::spared_dots) as a conflict.
    Spared,
}

use Kind::{Arrived, Followed, Guessed, Kept, Listed, Moved, Overruled, Replaced, Resolved, Spared};

impl Kind {
    pub(super) fn of<A>(marks: &[Seen<A>]) -> Option<Self> {
        let number = marks.first().filter(|first| first.mark.upto == 0)?.mark.total.whole();
        let all = [Moved, Followed, Arrived, Kept, Replaced, Guessed, Listed, Overruled, Resolved, Spared];
        all.into_iter().find(|kind| *kind as i64 == number)
    }

    /// Returns whether the note belongs to its place, and not to the value there.
    pub(super) fn stays(self) -> bool {
        matches!(self, Moved | Followed | Arrived | Spared)
    }
}

/// The stored form of all notes.
#[derive(Clone, Debug)]
pub(crate) struct Note<A> {
    pub(super) kind: Kind,
    pub(super) id: Dot<A>,
    pub(super) at: Hlc,
    pub(super) key: u64,
    pub(super) len: u64,
    pub(super) dots: CausalContext<A>,
    pub(super) other: CausalContext<A>,
    pub(super) hidden_dots: CausalContext<A>,
    pub(super) pairs: Pairs<A>,
    pub(super) bytes: Vec<u8>,
}

const PART_BITS: u32 = 3;
const BYTES_PER_MARK: usize = 7;

impl<A: Actor> Note<A> {
    pub(super) fn new(kind: Kind, id: Dot<A>, at: Hlc, key: u64) -> Self {
        let (dots, other, hidden_dots) = Default::default();
        Self { kind, id, at, key, len: 0, dots, other, hidden_dots, pairs: Vec::new(), bytes: Vec::new() }
    }

    pub(super) fn to_marks(&self) -> Vec<Seen<A>> {
        let head = [self.kind as u64, self.at.0, self.key, self.len];
        let mut words = Vec::from(head.map(|number| (self.id.clone(), number)));
        for (part, dots) in [(0, &self.dots), (1, &self.other), (4, &self.hidden_dots)] {
            for (actor, run) in dots.runs() {
                words.push((Dot::new(actor.clone(), run.first), (run.last - run.first + 1) << PART_BITS | part));
            }
        }
        for (old, len, new) in &self.pairs {
            words.extend([(old.clone(), len << PART_BITS | 2), (new.clone(), 0)]);
        }
        for chunk in self.bytes.chunks(BYTES_PER_MARK) {
            let number = chunk.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte));
            words.push((self.id.clone(), number << PART_BITS | 3));
        }
        let mark = |number: u64| Mark { upto: 0, total: number.cast_signed().into() };
        words.into_iter().map(|(run, number)| Seen { run, mark: mark(number) }).collect()
    }

    /// Returns `None` if the marks are no note, or a damaged one.
    pub(super) fn from_marks(marks: &[Seen<A>]) -> Option<Self> {
        let number = |seen: &Seen<A>| seen.mark.total.whole().cast_unsigned();
        let ([first, at, key, len], rest) = marks.split_first_chunk()?;
        let mut note =
            Self { len: number(len), ..Self::new(Kind::of(marks)?, first.run.clone(), Hlc(number(at)), number(key)) };
        let mut rest = rest.iter();
        while let Some(seen) = rest.next() {
            let (part, len) = (number(seen) % (1 << PART_BITS), number(seen) >> PART_BITS);
            let run = |first: &Dot<A>| (len > 0 && first.counter + len <= MAX_COUNTER).then(|| run_of(first, len));
            match part {
                0 => note.dots.insert_run(seen.run.actor.clone(), run(&seen.run)?),
                1 => note.other.insert_run(seen.run.actor.clone(), run(&seen.run)?),
                4 => note.hidden_dots.insert_run(seen.run.actor.clone(), run(&seen.run)?),
                2 => {
                    let new = &rest.next()?.run;
                    run(&seen.run).and(run(new))?;
                    note.pairs.push((seen.run.clone(), len, new.clone()));
                }
                // JSON text has no zero byte.
                _ => note.bytes.extend(len.to_le_bytes().into_iter().take_while(|byte| *byte > 0)),
            }
        }
        Some(note)
    }

    /// Returns the note for a copy of its value.
    pub(super) fn renamed(&self, renaming: &Renaming<A>) -> Self {
        let pairs = renaming.both_sides(&self.pairs);
        // At the copy, the removal of a replaced character may be one that has followed from here, and no edit.
        let hidden_dots = CausalContext::new();
        Self { dots: renaming.dots(&self.dots), other: renaming.dots(&self.other), hidden_dots, pairs, ..self.clone() }
    }
}

impl<A: Actor> Json<A> {
    /// Returns the counter of this place, which also holds its notes.
    pub(super) fn increments(&self) -> Option<&Counter<A>> {
        self.fields.open()?.increments.store()
    }

    fn labels(&self) -> impl Iterator<Item = (&Dot<A>, &[Seen<A>])> {
        self.increments().into_iter().flat_map(Counter::labels)
    }

    /// Iterates over the dots and kinds of the notes at this place.
    pub(super) fn note_kinds(&self) -> impl Iterator<Item = (&Dot<A>, Kind)> {
        self.labels().filter_map(|(dot, it)| Some((dot, Kind::of(it)?)))
    }

    pub(super) fn has_note(&self, wanted: Kind) -> bool {
        self.note_kinds().any(|(_, kind)| kind == wanted)
    }

    /// Returns the notes of some kinds at this place, with their dots.
    pub(super) fn notes(&self, kinds: &[Kind]) -> Vec<(&Dot<A>, Note<A>)> {
        let wanted = self.labels().filter(|(_, marks)| Kind::of(marks).is_some_and(|kind| kinds.contains(&kind)));
        wanted.filter_map(|(dot, marks)| Some((dot, Note::from_marks(marks)?))).collect()
    }

    /// Returns the counter with its notes for a copy of the value.
    pub(super) fn renamed_counter(counter: &Counter<A>, renaming: &Renaming<A>) -> Counter<A> {
        counter.renamed_with(renaming, |marks| {
            Note::from_marks(marks).filter(|note| !note.kind.stays()).map(|note| note.renamed(renaming).to_marks())
        })
    }
}

impl<A: Actor> Edit<'_, Json<A>> {
    pub(super) fn counter(&mut self) -> Edit<'_, Counter<A>> {
        self.field(|it| &it.fields.increments, |it| &mut it.fields.increments).into_inside()
    }

    /// Returns a note with a new id and key, unless the type of actor allows no repairs.
    pub(super) fn new_note(&mut self, kind: Kind) -> Result<Option<Note<A>>, Error<A>> {
        let Some(derivation) = self.session.derivation else { return Ok(None) };
        let id = self.session.mint()?;
        Ok(Some(Note::new(kind, id.clone(), self.now(), (derivation.key)(&id))))
    }

    pub(super) fn put_note(&mut self, note: &Note<A>) -> Result<(), Error<A>> {
        self.counter().add_label(note.to_marks())
    }

    pub(super) fn put_note_at(&mut self, address: &[Link<A>], note: &Note<A>) -> Result<(), Error<A>> {
        self.at_address(address, &mut |place| place.put_note(note))
    }

    pub(super) fn remove_note(&mut self, dot: &Dot<A>) {
        self.counter().remove_label(dot.clone());
    }
}
