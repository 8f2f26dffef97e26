//! [`Body`], the contents of a [`Json`](super::Json) in either of their two forms.
//!
//! It dereferences to [`Fields`], so code that follows a path need not know the form. That unpacks one level and keeps it. Code
//! that visits a whole document must use [`Body::flat`] or [`Body::peek`] instead, or it would leave everything unpacked.

use std::borrow::Cow;
use std::fmt;
use std::ops::{Deref, DerefMut};

use causal::Actor;

use crate::types::json::flat::Flat;
use crate::types::json::store::Fields;

#[derive(Clone)]
pub(super) enum Body<A: Actor> {
    Open(Fields<A>),
    Flat(Flat<A>),
}

impl<A: Actor> Body<A> {
    pub(super) fn flat(&self) -> Option<&Flat<A>> {
        if let Self::Flat(flat) = self { Some(flat) } else { None }
    }

    /// Returns the flat form, if it is a value that shows.
    pub(super) fn shown_flat(&self) -> Option<&Flat<A>> {
        self.flat().filter(|flat| flat.is_live() && flat.is_in_state())
    }

    /// Returns the fields, unless it is flat. Only such a place has notes, counters, conflicts and removed elements.
    pub(super) fn open(&self) -> Option<&Fields<A>> {
        if let Self::Open(fields) = self { Some(fields) } else { None }
    }

    /// Returns the fields, and does not keep them.
    pub(super) fn peek(&self) -> Cow<'_, Fields<A>> {
        match self {
            Self::Open(fields) => Cow::Borrowed(fields),
            Self::Flat(flat) => flat.kept_fields().map_or_else(|| Cow::Owned(flat.unpack()), Cow::Borrowed),
        }
    }

    /// Returns whether it has no atom and no box, not even an empty one.
    pub(super) fn is_blank(&self) -> bool {
        self.open().is_some_and(|it| {
            let has_container = it.text.store().is_some() || it.array.store().is_some() || it.object.store().is_some();
            it.atoms.is_empty() && it.increments.store().is_none() && !has_container
        })
    }

    /// In an edit's delta: returns whether the edit needs everything under this place.
    pub(super) fn is_listed(&self) -> bool {
        self.object.is_listed()
    }

    /// Returns whether both are flat, with the same dots and values.
    pub(super) fn is_same_flat(&self, other: &Self) -> bool {
        self.flat().zip(other.flat()).is_some_and(|(flat, other)| flat.is_same(other))
    }
}

impl<A: Actor> Deref for Body<A> {
    type Target = Fields<A>;

    fn deref(&self) -> &Fields<A> {
        match self {
            Self::Open(fields) => fields,
            Self::Flat(flat) => flat.fields(),
        }
    }
}

impl<A: Actor> DerefMut for Body<A> {
    fn deref_mut(&mut self) -> &mut Fields<A> {
        if let Self::Flat(flat) = self {
            *self = Self::Open(flat.take_fields());
        }
        match self {
            Self::Open(fields) => fields,
            Self::Flat(_) => unreachable!("it has just been opened"),
        }
    }
}

impl<A: Actor> PartialEq for Body<A> {
    fn eq(&self, other: &Self) -> bool {
        let has_same_role = self.flat().map(Flat::is_in_state) == other.flat().map(Flat::is_in_state);
        (has_same_role && self.is_same_flat(other)) || self.peek() == other.peek()
    }
}

impl<A: Actor + fmt::Debug> fmt::Debug for Body<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.peek().fmt(f)
    }
}
