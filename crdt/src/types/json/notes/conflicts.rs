//! The notes that open and resolve conflicts.

use causal::{Actor, CausalContext, Dot, Hlc};
use serde_json::Value;

use crate::types::json::notes::{Kind, Note};
use crate::types::json::{Json, align};

/// A value that does not show as it was written, a move that has lost, or the resolution of either.
#[derive(Clone)]
pub(crate) struct ConflictNote<A> {
    /// For a move: its id.
    pub(crate) id: Dot<A>,
    pub(crate) at: Hlc,
    /// The key of the set or the move that has caused the conflict, or [`REMOVAL`] or [`SUCCESSOR`].
    pub(crate) cause: u64,
    /// The edits that the cause had not seen.
    pub(crate) edits: CausalContext<A>,
    /// Whether a repair has erased those edits, so that only the note has them. They are then stored apart, since earlier
    /// releases ignore a note whose edits are gone.
    pub(crate) is_erased: bool,
    /// The [encoded](crate::types::json::conflicts::listed) value, as a replica had it before it merged the cause.
    pub(crate) value: Vec<u8>,
    /// See [`LostMove::agrees`](crate::types::json::moves::notes::LostMove::agrees).
    pub(crate) agrees: bool,
}

/// The cause of a conflict whose value was removed or written anew.
pub(crate) const REMOVAL: u64 = 0;
/// The cause of one whose record has left a member, which then got another.
pub(crate) const SUCCESSOR: u64 = 1;

impl<A: Actor> ConflictNote<A> {
    pub(crate) fn into_note(self, kind: Kind) -> Note<A> {
        let note = Note { bytes: self.value, len: self.agrees.into(), ..Note::new(kind, self.id, self.at, self.cause) };
        if self.is_erased { Note { other: self.edits, ..note } } else { Note { dots: self.edits, ..note } }
    }

    /// Returns whether it lists the words of a set that has lost against another.
    pub(crate) fn is_of_lost_set(&self) -> bool {
        self.is_erased && self.cause != REMOVAL
    }

    /// Returns whether it is about the same cause as another, and about all its edits.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        self.cause == other.cause && self.edits.covers(&other.edits)
    }

    /// Returns whether the value of a note that this one includes may have edits that its own lacks. A note claims each erased edit that its
    /// replica had seen, also one of another record or copy that has had the same member.
    pub(crate) fn may_lack_edits_of(&self, edits: &CausalContext<A>, value: &[u8]) -> bool {
        let parse = |listed: &[u8]| Some(serde_json::from_slice::<Value>(listed).ok()?.get_mut(0)?.take());
        let Some((own, other)) = self.is_erased.then(|| parse(&self.value).zip(parse(value))).flatten() else {
            return false;
        };
        match align::id_of(&own).zip(align::id_of(&other)) {
            Some((id, other_id)) => id != other_id || (edits.covers(&self.edits) && !contains(&own, &other)),
            None => self.is_of_lost_set() && own != other,
        }
    }
}

/// Returns whether a value has all members, elements and characters of another, in their order.
fn contains(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        (Value::Object(_), Value::Object(members)) => members.iter().all(|(key, member)| contains(&whole[key], member)),
        (Value::Array(all), Value::Array(elements)) => {
            let mut rest = all.iter();
            elements.iter().all(|element| rest.any(|it| contains(it, element)))
        }
        (Value::String(all), Value::String(text)) => {
            let mut rest = all.chars();
            text.chars().all(|character| rest.any(|it| it == character))
        }
        _ => whole == part,
    }
}

impl<A: Actor> Json<A> {
    /// Returns the notes of one of the kinds `Listed`, `Overruled` and `Resolved` at this place, with their own dots.
    pub(crate) fn conflict_notes(&self, kind: Kind) -> Vec<(&Dot<A>, ConflictNote<A>)> {
        let mut all = Vec::new();
        for (dot, Note { id, at, key, len, dots, other, bytes, .. }) in self.notes(&[kind]) {
            let is_erased = dots.is_empty() && !other.is_empty();
            let edits = if is_erased { other } else { dots };
            all.push((dot, ConflictNote { id, at, cause: key, edits, is_erased, value: bytes, agrees: len > 0 }));
        }
        all
    }
}
