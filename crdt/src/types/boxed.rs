//! [`Boxed`], a store that allocates only when it has contents.

use std::borrow::Cow;

use causal::{CausalContext, Dot, DoubleSpentDot, Hlc};

use crate::kernel::renaming::Renaming;
use crate::kernel::repair::{Findings, Merge, Repair};
#[cfg(feature = "hub")]
use crate::kernel::replay::{Dependent, Sides};
use crate::kernel::runs::VisitRun;
use crate::kernel::stable::Cut;
use crate::kernel::store::Removal;
use crate::kernel::undo::Renames;
use crate::{DotStore, Edit, Error};

/// A heap-allocated store, created on first use, which merges as the type inside it. Use it for fields that are usually
/// empty, and for recursive types.
///
/// ```
/// use crdt::prelude::*;
///
/// #[derive(Clone, Debug, Default, PartialEq, Crdt)]
/// struct Folder {
///     opened: Counter,
///     folders: Boxed<Map<String, Folder>>,
///     unknown: Unknown,
/// }
///
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<Folder, _>::in_memory());
/// a.edit(|root| root.folders().inside().at("photos").opened().add(1))?;
/// b.edit(|root| root.folders().inside().at("photos").opened().add(2))?;
/// sync(&mut a, &mut b)?;
/// let photos = a.folders.get().and_then(|folders| folders.get("photos"));
/// assert_eq!(photos.map(|photos| photos.opened.value()), Some(3));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// Boxes nest up to [`MAX_DEPTH`](crate::MAX_DEPTH) deep; a deeper edit fails with [`Error::TooDeep`].
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `inside()` | descends into the inner store |
#[derive(Clone, Debug)]
pub struct Boxed<S> {
    store: Option<Box<S>>,
    /// In an edit's delta: whether the edit needs all of the contents.
    is_listed: bool,
}

impl<S> Default for Boxed<S> {
    fn default() -> Self {
        Self { store: None, is_listed: false }
    }
}

/// An empty store and none are the same.
impl<S: DotStore> PartialEq for Boxed<S> {
    fn eq(&self, other: &Self) -> bool {
        match (&self.store, &other.store) {
            (Some(store), Some(other)) => store == other,
            (Some(store), None) | (None, Some(store)) => **store == S::default(),
            (None, None) => true,
        }
    }
}

impl<S: DotStore> Eq for Boxed<S> where S: Eq {}

impl<S> Boxed<S> {
    pub(crate) fn store(&self) -> Option<&S> {
        self.store.as_deref()
    }
}

impl<S: DotStore> Boxed<S> {
    /// Returns the inner store, if it has visible contents.
    #[must_use]
    pub fn get(&self) -> Option<&S> {
        self.store().filter(|store| store.shows())
    }

    pub(crate) fn or_empty(&self) -> Cow<'_, S> {
        self.store().map_or_else(|| Cow::Owned(S::default()), Cow::Borrowed)
    }

    pub(crate) fn is_listed(&self) -> bool {
        self.is_listed
    }

    pub(crate) fn store_mut(&mut self) -> &mut S {
        self.store.get_or_insert_default()
    }

    pub(crate) fn of(store: S) -> Self {
        Self { store: Some(Box::new(store)), is_listed: false }
    }

    /// Returns the delta that `rebased` makes of the contents of our box and theirs.
    #[cfg(feature = "hub")]
    pub(crate) fn rebased([ours, theirs]: [&Self; 2], rebased: impl FnOnce(&S, &S) -> S) -> Self {
        let delta = ours.store().map(|ours| rebased(ours, &theirs.or_empty()));
        delta.filter(|delta| !delta.is_bottom()).map(Self::of).unwrap_or_default()
    }

    /// Returns what `replayed` makes of the contents of an edit's box, if the withdrawn edits have touched that too.
    #[cfg(feature = "hub")]
    pub(crate) fn replayed(
        [edit, withdrawn, now]: Sides<'_, Self>,
        replayed: impl FnOnce(Sides<'_, S>) -> Result<S, Dependent>,
    ) -> Result<Self, Dependent> {
        let Some((inside, withdrawn)) = edit.store().zip(withdrawn.store()) else { return Ok(edit.clone()) };
        replayed([inside, withdrawn, &now.or_empty()]).map(Self::of)
    }

    pub(crate) fn joined(&mut self, join: impl FnOnce(&mut S)) {
        join(self.store.get_or_insert_default());
        if self.is_bottom() {
            self.store = None;
        }
    }
}

impl<S: DotStore> DotStore for Boxed<S> {
    type Actor = S::Actor;

    /// Always true: asking the inner type would recurse forever for a recursive type.
    const HAS_PAYLOADS: bool = true;
    const IS_RECORD: bool = S::IS_RECORD;

    fn agrees(&self, other: &Self) -> Result<(), DoubleSpentDot<S::Actor>> {
        match (&self.store, &other.store) {
            (Some(store), Some(other)) => store.agrees(other),
            _ => Ok(()),
        }
    }

    fn join(&mut self, own: &CausalContext<S::Actor>, other: &Self, theirs: &CausalContext<S::Actor>) {
        match (&self.store, &other.store) {
            (None, None) => {}
            (_, Some(other)) => self.joined(|store| store.join(own, other, theirs)),
            (Some(_), None) => self.joined(|store| store.join(own, &S::default(), theirs)),
        }
    }

    fn join_delta(&mut self, own: &CausalContext<S::Actor>, delta: &Self, theirs: &CausalContext<S::Actor>) {
        if let Some(delta) = &delta.store {
            self.joined(|store| store.join_delta(own, delta, theirs));
        }
    }

    fn group(&mut self, own: &CausalContext<S::Actor>, other: &Self, theirs: &CausalContext<S::Actor>) {
        match (&mut self.store, &other.store) {
            (None, None) => {}
            (_, Some(other)) => self.store.get_or_insert_default().group(own, other, theirs),
            (Some(store), None) => store.group(own, &S::default(), theirs),
        }
    }

    fn is_bottom(&self) -> bool {
        self.store.as_ref().is_none_or(|store| store.is_bottom())
    }

    fn each_dot(&self, visit: &mut dyn FnMut(&Dot<S::Actor>)) {
        if let Some(store) = &self.store {
            store.each_dot(visit);
        }
    }

    fn each_waiting(&self, visit: &mut dyn FnMut(&Dot<S::Actor>)) {
        if let Some(store) = &self.store {
            store.each_waiting(visit);
        }
    }

    fn shows(&self) -> bool {
        self.store.as_ref().is_some_and(|store| store.shows())
    }

    fn clear(place: &mut Edit<'_, Self>) -> Result<(), Error<S::Actor>> {
        let (base, delta, _) = place.open();
        delta.is_listed = true;
        if base.is_none_or(|base| base.store.is_none()) && delta.store.is_none() {
            return Ok(());
        }
        place.inside().clear()
    }

    fn part(&self, dots: &CausalContext<S::Actor>) -> Self {
        let part = self.store.as_ref().map(|store| store.part(dots));
        Self { store: part.filter(|part| !part.is_bottom()).map(Box::new), is_listed: false }
    }

    fn latest(&self) -> Hlc {
        self.store.as_ref().map_or(Hlc(0), |store| store.latest())
    }

    fn list(&mut self) {
        self.is_listed = true;
    }

    fn each_stray(&self, other: &Self, visit: &mut VisitRun<'_, S::Actor>) {
        if let Some(store) = self.store() {
            store.each_stray(&other.or_empty(), visit);
        }
    }

    fn each_garbage(&self, cut: &Cut<S::Actor>, visit: &mut VisitRun<'_, S::Actor>) {
        self.store().into_iter().for_each(|store| store.each_garbage(cut, visit));
    }

    fn renumbered(&self, number: &mut dyn FnMut(u64) -> u64) -> Option<Self> {
        self.store().map_or_else(|| Some(Self::default()), |store| store.renumbered(number).map(Self::of))
    }

    fn renamed(&self, renaming: &Renaming<S::Actor>) -> Option<Self> {
        let Some(store) = self.store() else { return Some(Self::default()) };
        store.renamed(renaming).map(|copy| if copy.is_bottom() { Self::default() } else { Self::of(copy) })
    }

    fn observe(&self, delta: &Self, merge: &Merge<'_, S::Actor>, findings: &mut Findings<S::Actor>) {
        if delta.store.is_some() || (self.store.is_some() && !merge.is_named) {
            self.or_empty().observe(&delta.or_empty(), merge, findings);
        }
    }

    fn repair(&self, repair: &mut Repair<'_, S::Actor>) -> Option<Self> {
        self.store()?.repair(repair).map(Self::of)
    }

    fn removed_by(&self, delta: &Self, removal: &Removal<S::Actor>) -> Self {
        let touched = self.store().filter(|_| delta.store.is_some() || !removal.is_named);
        let removed = touched.map(|store| store.removed_by(&delta.or_empty(), removal));
        removed.filter(|it| !it.is_bottom() || delta.store.is_some()).map_or_else(Self::default, Self::of)
    }

    fn revert(
        place: &mut Edit<'_, Self>,
        step: [&Self; 2],
        renames: &mut Renames<S::Actor>,
    ) -> Result<(), Error<S::Actor>> {
        if step.iter().all(|it| it.store.is_none()) {
            return Ok(());
        }
        S::revert(&mut place.inside(), step.map(Self::or_empty).each_ref().map(|it| &**it), renames)
    }
}

impl<'e, S: DotStore> Edit<'e, Boxed<S>> {
    /// Descends into the inner store.
    pub fn inside(&mut self) -> Edit<'_, S> {
        self.reborrow().into_inside()
    }

    /// Like [`Self::inside`], but consumes the handle and keeps its lifetime.
    pub(crate) fn into_inside(self) -> Edit<'e, S> {
        self.into_box(|base| base.store.as_deref(), |delta| delta.store.get_or_insert_default())
    }
}

#[cfg(test)]
#[expect(deprecated, reason = "`Document` stays supported")]
mod tests {
    use causal::{Minter, Reason};

    use crate::{Document, Edit, Error, MAX_DEPTH, Replica, State};

    /// A box within a box, so many deep, and a number in the innermost.
    fn nest(place: &mut Edit<'_, Document<u64>>, depth: u16) -> Result<(), Error<u64>> {
        if depth == 1 { place.counter().add(1) } else { nest(&mut place.map().at("a"), depth - 1) }
    }

    #[test]
    fn nesting_beyond_max_depth_is_refused() {
        let mut document = Replica::<Document<u64>>::new(Minter::once(1));
        let _ = document.edit(|place| nest(place, MAX_DEPTH)).unwrap();
        let bytes = document.state().to_bytes();
        assert_eq!(State::from_bytes(&bytes).as_ref(), Ok(document.state()));
        assert_eq!(document.edit(|place| nest(place, MAX_DEPTH + 1)), Err(Error::TooDeep));
        assert_eq!(document.state().to_bytes(), bytes);
    }

    /// Each level takes nine bytes, and the stack that reads it many more.
    #[test]
    fn decoding_refuses_too_deep_nesting_before_reading_all_input() {
        let mut bytes = State::<Document<u64>>::new().to_bytes();
        bytes.truncate(bytes.len() - 6); // without the six empty boxes
        for _ in 0..10_000 {
            bytes.extend([0, 0, 0, 0, 0, 1, 1, 1, b'a']);
        }
        assert_eq!(State::<Document<u64>>::from_bytes(&bytes).unwrap_err().reason, Reason::Overflow);
    }
}
