//! Elements that were removed while they moved or were edited.
//!
//! A removal changes only the place of an element, so the contents must outlive it. If the element has moved, its copy has
//! them, and is hidden. Otherwise the [journal](crate::kernel::journal) has them, and a *rescue* moves them to a hidden element.
//! Either is a conflict, and a restore is an ordinary move of it.

use std::sync::Arc;

use causal::Actor;

use crate::btree::BTreeSet;
use crate::kernel::journal::{Journal, Removed};
use crate::kernel::renaming::{FIRST_MIGRATED, Renaming};
use crate::kernel::repair::{Address, Findings, Link};
use crate::kernel::twins::held;
use crate::types::json::copy::Layout;
use crate::types::json::moves::erasures::Passage;
use crate::types::json::moves::follow::Load;
use crate::types::json::moves::graph::{Dots, Move, Moves};
use crate::types::json::moves::notes::Motive;
use crate::types::json::notes::Kind;
use crate::types::json::notes::conflicts::REMOVAL;
use crate::types::json::places::{container_of, is_member};
use crate::types::json::{Json, MIGRATED};
use crate::{Counter, DotStore as _, Edit, Error, List};

impl<A: Actor> Removed<A> {
    pub(crate) fn of(element: Json<A>) -> Self {
        // A number that was only added to has no atom.
        let is_whole =
            element.has_atoms() || (element.shows() && !element.is_remnant() && !element.has_note(Kind::Moved));
        let (outdated, dropped, seen) = Default::default();
        // A node may load the repair that has listed a record before its removal. The increments that it has reset still count.
        let mut omitted = Dots::new();
        for (_, note) in element.conflict_notes(Kind::Listed).iter().filter(|(_, note)| note.is_erased) {
            element.each_open_place(&mut |_, place, _| {
                omitted.extend(place.fields.increments.store().into_iter().flat_map(|it| it.resets_of(&note.edits)));
            });
        }
        let rank = element.last_rank().0;
        Self {
            number: 0,
            is_own: false,
            is_whole,
            has_missed_edits: false,
            rank,
            contents: Box::new(element),
            omitted,
            outdated,
            dropped,
            seen,
        }
    }

    /// Adds the edits of another version, such as those that have come to its place since.
    pub(crate) fn absorb(&mut self, place: &Json<A>) {
        let known = held(&*self.contents);
        // What it had seen and lacks was erased in it.
        let live = place.dots().minus(&known).minus(&self.seen).minus(&place.resets());
        // A tombstone there may be that of a character which has only moved, so it takes no more of them than it needs.
        let news = Layout::of(place).with_anchors(live, |anchor| known.contains(anchor)).minus(&known);
        self.contents.join(&known, &place.part(&news), &news);
    }

    /// Returns it as it would be at the destination of a move.
    pub(crate) fn renamed(&self, renaming: &Renaming<A>) -> Self {
        let contents = Box::new(self.contents.renamed_state(renaming));
        let [omitted, outdated, dropped, seen] =
            [&self.omitted, &self.outdated, &self.dropped, &*self.seen].map(|dots| renaming.dots(dots));
        Self { contents, omitted, outdated, dropped, seen: Arc::new(seen), ..*self }
    }

    /// Returns those dots of another version of the element that were erased in this one.
    pub(crate) fn erased_among(&self, dots: &Dots<A>) -> Dots<A> {
        let missing = dots.intersection(&self.seen).minus(&self.contents.dots());
        // What had moved out of it has left tombstones too.
        missing.minus(&self.contents.hidden_ids()).minus(&self.contents.carried_dots())
    }
}

impl<A: Actor> Edit<'_, Json<A>> {
    /// Returns a removed element with all edits, also those that the removal had not seen.
    pub(crate) fn contents_of(&mut self, removed: &Removed<A>, place: Option<&Json<A>>) -> Result<Json<A>, Error<A>> {
        let mut whole = removed.clone();
        if let Some(place) = place {
            whole.absorb(place);
        }
        // A set of words may have followed a move without its erasures.
        whole.contents.each_open_place(&mut |_, text, _| whole.omitted.union(&text.overwritten_words()));
        let erased = whole.contents.part(&whole.omitted);
        let change = self.apart(&whole.contents, &mut |element| element.erase(&erased))?;
        change.apply_to(&mut whole.contents);
        Ok(*whole.contents)
    }
}

impl<A: Actor> Moves<'_, A> {
    /// Returns whether the source of a move was removed too, by itself or with a container.
    pub(super) fn is_emptied(&self, it: &Move<A>, findings: &Findings<A>) -> bool {
        let [source, target] = [Some(&it.source), self.destination(it.id())].map(|at| self.state.place_at(at?));
        let erased = self.renaming(it).dots(&findings.removed.intersection(&it.carried));
        source.is_some_and(Json::has_note_of_removal)
            || target.is_some_and(|target| target.has_atoms() && erased.covers(&target.atom_dots()))
            || findings.emptied.iter().chain(&findings.removed_elements).any(|address| *address == it.source)
            || (self.at(&it.source).is_empty() && self.state.is_discarded(&it.source))
    }

    /// Hides the copies of removed elements.
    pub(super) fn take_removals_along(
        &self,
        root: &mut Edit<'_, Json<A>>,
        findings: &mut Findings<A>,
    ) -> Result<bool, Error<A>> {
        let mut is_changed = false;
        let mut members = Dots::new();
        let mut visited = BTreeSet::new();
        for removed in findings.removed_elements.iter().chain(self.removed_before_revivals(&findings.journal)) {
            if let Some(first) = self.at(removed).first()
                && self.state.place_at(removed).is_some_and(|source| !source.has_note_of_removal())
                && !visited.contains(removed)
            {
                // A later move from there must not take what the removal has dropped for erased.
                root.put_note_at(removed, &first.stamp().to_note(Kind::Spared))?;
                is_changed = true;
            }
            for address in self.trail(removed) {
                if !visited.insert(address.clone()) {
                    break;
                }
                match self.at(&address).iter().find(|it| it.has_vacated) {
                    Some(next) if self.outlives_removal(next) => break,
                    Some(next) if self.destination(next.id()).is_some_and(|target| is_member(target)) => {
                        members.union(&self.renaming(next).dots(&next.note.taken));
                        break;
                    }
                    None if address != *removed && self.state.is_present(&address) => {
                        root.hide(&address)?;
                        is_changed = true;
                    }
                    _ => {}
                }
            }
        }
        // A member has no presence that could end.
        Ok(is_changed || self.remove_members(root, members)?)
    }

    /// Returns the removed elements that had moved into a container, which has come back from the journal with them.
    fn removed_before_revivals(&self, journal: &Journal<A>) -> Vec<&Address<A>> {
        let is_in_revived = |address: &Address<A>| {
            let next = self.next_move(address).filter(|next| next.source != *address);
            next.is_some_and(|next| next.note.is_of_removed && journal.removed.contains_key(&next.source))
        };
        let mut sources = Vec::new();
        for it in self.all.iter().filter(|it| it.has_vacated && !journal.removed.is_empty()) {
            let was_removed = self.state.place_at(&it.source).is_some_and(|source| source.has_note(Kind::Spared));
            if was_removed && self.trail(&it.source).iter().any(is_in_revived) {
                sources.push(&it.source);
            }
        }
        sources
    }

    /// Returns whether a move is a revival, or comes after one that a removal of its source has not seen.
    pub(super) fn outlives_removal(&self, it: &Move<A>) -> bool {
        let before = self.state.place_at(&it.source).map(Json::arrival_rank).unwrap_or_default();
        let is_revival = self.arrival_if_original(it).is_some_and(|arrival| arrival.motive == Motive::Revival);
        is_revival || it.stamp().rank.revivals() > before.revivals()
    }

    /// Returns whether an element was removed with its contents, and is not just in a container that has moved.
    pub(super) fn is_discarded(&self, address: &Address<A>) -> bool {
        self.trail(address).iter().all(|place| self.state.is_discarded(place))
    }

    /// Keeps a losing copy in the journal if the winning one is gone. This replica may never have had that one.
    pub(super) fn remember_if_target_is_removed(&self, redirected: &Move<A>, findings: &mut Findings<A>) {
        if let Some(copy) = self.state.place_at(&redirected.source).filter(|copy| copy.has_atoms())
            && self.destination(redirected.id()).is_some_and(|target| self.is_discarded(target))
        {
            findings.journal.remember(&redirected.source, copy, Arc::default());
        }
    }

    /// Takes the removed elements in the journal along their moves, as far as the state has no copies of them.
    /// Returns the dots that have gone through each move in this way.
    pub(super) fn update_journal(&self, journal: &mut Journal<A>) -> Vec<Passage<'_, A>> {
        let mut passages = Vec::new();
        let starts: Vec<Address<A>> = journal.removed.keys().cloned().collect();
        for start in starts {
            for hop in self.trail(&start).windows(2) {
                let [address, image] = [&hop[0], &hop[1]];
                let Some(next) = self.next_move(address) else { break };
                let is_own_move = next.source == *address;
                if is_own_move {
                    for rival in self.at(address) {
                        journal.note_erased(address, &journal.removed[address].erased_among(&rival.carried));
                    }
                    self.compare_with_revivals(address, journal, &mut passages);
                    if !self.is_removed_by_itself(image, journal) {
                        break;
                    }
                }
                let removed = &journal.removed[address];
                let mut moved = removed.renamed(&self.renaming(next));
                let mut dots = removed.contents.dots();
                if let (Some(Link::Item(id)), false) = (address.last(), is_own_move) {
                    dots.insert(id.clone());
                }
                passages.push(Passage { through: next, dots });
                if is_own_move {
                    moved.dropped = Dots::new();
                    moved.outdated = self.renaming(next).dots(&next.note.taken);
                } else {
                    // Another copy of the container may still have them.
                    journal.dropped.union(&moved.dropped);
                }
                // A copy that has moved on has left behind what was erased in it.
                if let Some(onward) = self.next_move(image)
                    && (onward.source == *image
                        || matches!(image.last(), Some(Link::Item(id)) if onward.carried.contains(id)))
                    && !journal.removed.get(image).is_some_and(|known| known.is_whole)
                {
                    let waiting = self.state.place_at(image).map(Json::dots).unwrap_or_default();
                    let mut erased =
                        moved.contents.dots().intersection(self.seen).minus(&waiting).minus(&onward.carried);
                    for other in self.around(image) {
                        erased = erased.minus(&other.carried);
                    }
                    if let Some(known) = journal.removed.get(image) {
                        erased = erased.minus(&known.contents.dots());
                    }
                    moved.omitted.union(&erased);
                }
                journal.merge(image, moved);
            }
        }
        passages
    }

    /// Notes what was erased in a removed element, if another replica has brought it back in a copy of its container.
    fn compare_with_revivals<'m>(
        &'m self,
        start: &Address<A>,
        journal: &mut Journal<A>,
        passages: &mut Vec<Passage<'m, A>>,
    ) {
        let mut address = start.clone();
        let mut moved: Option<Removed<A>> = None;
        for _ in &self.all {
            let Some(outer) = self.around(container_of(&address)).into_iter().find(|it| it.has_vacated) else { break };
            let Some(image) = self.image(&address, outer).filter(|image| image.len() <= crate::MAX_DEPTH.into()) else {
                break;
            };
            let removed = moved.as_ref().unwrap_or(&journal.removed[start]);
            if let Some(Link::Item(id)) = address.last() {
                passages.push(Passage { through: outer, dots: removed.contents.dots().with(id.clone()) });
            }
            let renamed = removed.renamed(&self.renaming(outer));
            for revival in
                self.at(&image).iter().filter(|it| it.note.is_of_removed && self.arrival_if_original(it).is_some())
            {
                journal.note_erased(&image, &renamed.erased_among(&revival.carried));
            }
            address = image;
            moved = Some(renamed);
        }
    }

    /// Takes along the edits that were removed with an element before they could follow its move.
    pub(super) fn take_removed_edits_along(
        &self,
        root: &mut Edit<'_, Json<A>>,
        findings: &mut Findings<A>,
    ) -> Result<bool, Error<A>> {
        for it in self.all.iter().filter(|it| it.has_vacated) {
            let Some(removed) = findings.journal.removed.get(&it.source) else { continue };
            let mut edits = removed.contents.cargo().minus(&removed.omitted);
            // The author of a revival knows better what was erased before the removal.
            if it.note.is_of_removed {
                edits = edits.minus(&removed.outdated);
            }
            // What another move has copied comes from that copy, where it may have been erased since.
            for rival in self.around(&it.source) {
                edits = edits.minus(&rival.carried);
            }
            // What has moved out of the element follows its own move.
            for inner in self.inside(&it.source) {
                let address = &inner.source[it.source.len()..];
                edits = edits.minus(&removed.contents.element_dots(address));
                edits = edits.minus(&removed.contents.place_at(address).map(Json::dots).unwrap_or_default());
            }
            if !edits.is_empty() && self.must_keep(it, &edits, findings) {
                let contents = root.contents_of(removed, self.state.place_at(&it.source))?;
                let mut load = Load::following(it, Some(&contents), &edits);
                load.note.is_of_removed = true;
                self.carry(root, it, load, findings)?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether edits that were removed at the source of a move belong at its destination, as a value or as a conflict.
    fn must_keep(&self, it: &Move<A>, edits: &Dots<A>, findings: &Findings<A>) -> bool {
        let (Some(way), Some(target)) = (self.way(it, findings), self.destination(it.id())) else { return false };
        // A cycle is broken first, or the value would follow into itself.
        if !self.has_room(it, &way) || way.end_of_cycle(it).is_some() {
            return false;
        }
        if is_member(&way.now) {
            return self.state.is_present(&way.now);
        }
        if !self.is_discarded(target) {
            return true;
        }
        // Both sides have removed it. They agree only if they have removed the same element, and not two around each other.
        let journal = &findings.journal;
        let has_edits =
            |address: &[Link<A>]| journal.removed.get(address).is_some_and(|it| it.contents.dots().covers(edits));
        let container = (1..it.source.len()).map(|len| &it.source[..len]).find(|address| has_edits(address));
        match (container, self.is_removed_by_itself(target, journal)) {
            (Some(container), true) => !self.is_discarded(&container.to_vec()),
            (Some(container), false) => !target.starts_with(container),
            (None, true) => false,
            (None, false) => self.outlives_removal(it),
        }
    }

    /// Returns whether an element is discarded, and would not come back with its container.
    pub(super) fn is_removed_by_itself(&self, address: &Address<A>, journal: &Journal<A>) -> bool {
        let is_in_container = |address: &Address<A>| {
            let has_it =
                |len| journal.removed.get(&address[..len]).is_some_and(|it| it.contents.is_present(&address[len..]));
            (1..address.len()).any(has_it)
        };
        // It is at the first place from which no move has taken it.
        let stays = |place: &Address<A>| {
            let takes = |it: &&Move<A>| {
                it.source == *place || matches!(place.last(), Some(Link::Item(id)) if it.carried.contains(id))
            };
            !self.around(place).iter().any(takes)
        };
        let trail = self.trail(address);
        self.is_discarded(address)
            && !trail.iter().find(|place| stays(place)).into_iter().chain(trail.last()).any(is_in_container)
    }

    /// Drops the rescued elements that a migration has read whole. It had only removed them to write them elsewhere.
    pub(super) fn dismiss_migrated(&self, root: &mut Edit<'_, Json<A>>, migrated: &Dots<A>) -> Result<bool, Error<A>> {
        if migrated.is_empty() {
            return Ok(false);
        }
        let mut is_changed = false;
        for it in self.all.iter().filter(|it| it.has_vacated) {
            let Some((address, arrival)) = self.arrivals.get(it.id()) else { continue };
            let Some(copy) = self.state.place_at(address).filter(|copy| copy.has_atoms()) else { continue };
            let read = self.renaming(it).dots(&it.carried.intersection(migrated));
            if arrival.motive == Motive::Rescue && read.covers(&copy.edits_among(&copy.cargo())) {
                root.discard_element(address)?;
                is_changed = true;
            }
        }
        for (address, place) in &self.contested {
            for (dot, note) in place.conflict_notes(Kind::Listed) {
                if note.is_erased && migrated.covers(&note.edits) {
                    root.at_address(address, &mut |member| member.resolve_note(dot, note.clone()))?;
                    is_changed = true;
                }
            }
        }
        Ok(is_changed)
    }

    /// Moves each removed element to a hidden one, if an edit or a move has come to its place.
    pub(super) fn rescue(&self, root: &mut Edit<'_, Json<A>>, journal: &Journal<A>) -> Result<bool, Error<A>> {
        let mut is_changed = false;
        for (address, removed) in journal.removed.iter().filter(|(_, removed)| removed.is_whole) {
            if !self.state.place_at(address).is_some_and(|place| place.has_edits() && !place.is_listed_whole()) {
                continue;
            }
            // A removed container goes first, and takes the edits along.
            if self.state.is_discarded(address)
                && !self.state.is_discarded_within(container_of(address))
                && self.trail(address).len() == 1
                && !self.state.is_in_removed_record(address, journal)
            {
                let parcel = root.take_dropped(address, removed, Motive::Rescue)?;
                root.arrive_hidden(address, parcel)?;
                is_changed = true;
            }
        }
        Ok(is_changed)
    }
}

impl<A: Actor> Json<A> {
    /// Returns whether a note says that this element was removed, and not only moved away.
    pub(crate) fn has_note_of_removal(&self) -> bool {
        self.has_note(Kind::Spared) || self.departures().iter().any(|(_, note)| note.is_of_removed)
    }

    /// Returns whether 0.4.0 has listed this removed element with all its edits. A rescue would give its conflict another id.
    fn is_listed_whole(&self) -> bool {
        let notes = self.conflict_notes(Kind::Listed);
        !self.is_text()
            && notes.iter().any(|(_, note)| note.cause == REMOVAL && note.edits.covers(&self.edits_among(&self.dots())))
    }

    /// Returns whether anybody has written or moved anything inside. Defaults and migrations do not count.
    pub(crate) fn has_edits(&self) -> bool {
        let mut increments = self.increments().into_iter().flat_map(Counter::increments);
        self.fields.atoms.iter().any(|(_, atom)| atom.at > MIGRATED)
            || increments.any(|dot| dot.counter < FIRST_MIGRATED)
            || self.fields.text.dots().runs().any(|(_, run)| run.first < FIRST_MIGRATED)
            || !self.lost_moves().is_empty()
            || self.places().any(|(_, inner, _)| inner.has_edits())
    }

    /// Returns the ids of the elements inside that are kept as conflicts. A move lists them, so that a dismissal can follow.
    pub(crate) fn hidden_ids(&self) -> Dots<A> {
        let mut ids = Dots::new();
        self.each_open_place(&mut |_, place, _| {
            let items = place.fields.array.store().into_iter().flat_map(List::stored_items);
            ids.extend(
                items.filter(|(_, value, is_present)| !is_present && value.has_atoms()).map(|(id, ..)| id.clone()),
            );
        });
        ids
    }

    /// Returns the dots of the resets in the discarded elements inside.
    pub(crate) fn resets_in_elements(&self) -> Dots<A> {
        let mut dots = Dots::new();
        self.each_open_place(&mut |_, place, _| {
            if let Some(list) = place.fields.array.store() {
                list.each_value(|element| {
                    if !element.has_atoms() {
                        dots.union(&element.resets())
                    }
                });
            }
        });
        dots
    }

    /// Returns the dots of the resets that removals have left inside. That of a set has its number beside it.
    pub(crate) fn resets(&self) -> Dots<A> {
        let mut dots = Dots::new();
        let Some(fields) = self.fields.open() else { return dots };
        if fields.atoms.is_empty()
            && let Some(counter) = fields.increments.store()
        {
            dots.extend(counter.resets_of_totals().cloned());
        }
        if let Some(list) = fields.array.store() {
            list.each_value(|element| dots.union(&element.resets()));
        }
        if let Some(map) = fields.object.store() {
            map.each_value(|member| dots.union(&member.resets()));
        }
        dots
    }
}
