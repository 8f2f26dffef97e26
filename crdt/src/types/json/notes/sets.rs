//! The notes that a set leaves where it has compared an old value with the new one.

use causal::{Actor, CausalContext, Dot, Hlc};

use crate::types::json::Json;
use crate::types::json::notes::{Kind, Note};

/// A set has replaced some [words](crate::types::json::words) of a text.
#[derive(Clone)]
pub(crate) struct Replacement<A> {
    pub(crate) id: Dot<A>,
    pub(crate) at: Hlc,
    /// Names the set as the cause of a conflict.
    pub(crate) key: u64,
    /// The characters that it has removed, with those of the earlier sets that it has overwritten.
    pub(crate) removed: CausalContext<A>,
    pub(crate) written: CausalContext<A>,
    /// The characters before and after the words.
    pub(crate) neighbours: Option<[Dot<A>; 2]>,
    /// The number of characters that were between those.
    pub(crate) old_len: u64,
}

impl<A: Actor> Replacement<A> {
    pub(crate) fn to_note(&self) -> Note<A> {
        let mut note = Note::new(Kind::Replaced, self.id.clone(), self.at, self.key);
        note.dots = self.removed.clone();
        note.other = self.written.clone();
        note.len = self.old_len;
        if let Some([before, after]) = self.neighbours.clone() {
            note.pairs.push((before, 1, after));
        }
        note
    }
}

/// A set has taken a value for an earlier version of the one that it wrote. The two may be different records.
pub(crate) struct Guess<A> {
    pub(crate) at: Hlc,
    /// Names the set as the cause of a conflict.
    pub(crate) key: u64,
    /// The edits of the old value that the set has seen.
    pub(crate) seen: CausalContext<A>,
}

impl<A: Actor> Guess<A> {
    pub(crate) fn into_note(self, id: Dot<A>) -> Note<A> {
        Note { dots: self.seen, ..Note::new(Kind::Guessed, id, self.at, self.key) }
    }
}

/// Each function returns the notes at this place, with their own dots.
impl<A: Actor> Json<A> {
    pub(crate) fn replacements(&self) -> Vec<(&Dot<A>, Replacement<A>)> {
        let mut all = Vec::new();
        for (dot, Note { id, at, key, len, dots, other, pairs, .. }) in self.notes(&[Kind::Replaced]) {
            let neighbours = pairs.into_iter().next().map(|(before, _, after)| [before, after]);
            all.push((dot, Replacement { id, at, key, removed: dots, written: other, neighbours, old_len: len }));
        }
        all
    }

    pub(crate) fn guesses(&self) -> Vec<(&Dot<A>, Guess<A>)> {
        let mut all = Vec::new();
        for (dot, Note { at, key, dots, .. }) in self.notes(&[Kind::Guessed]) {
            all.push((dot, Guess { at, key, seen: dots }));
        }
        all
    }
}
