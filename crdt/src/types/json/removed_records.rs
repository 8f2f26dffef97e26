//! [`RemovedRecords`], the contents that a node keeps of removed elements and records while another node may still edit them.
//!
//! A concurrent edit makes a removed record a conflict, which must have the whole record. A device that edits has that. A node
//! stores only its change, and the remover's snapshot replaces the parts that had the rest. So that snapshot keeps the contents.
//! They are no part of the state, so no device or export has them. They go to the [journal](crate::kernel::journal) when such an
//! edit arrives, and a repair then lists them.
//!
//! ```text
//! place = counted (snapshot of the record, or nothing)  n:varint  (link, place) * n
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use causal::{ActorId, DecodeError, Reader, Reason};

use crate::bytes::{put_counted, put_varint};
use crate::kernel::journal::{Journal, Removed};
use crate::kernel::repair::{Address, Link};
use crate::kernel::twins::held;
use crate::types::json::Json;
use crate::types::json::moves::graph::{Dots, overlaps};
use crate::types::json::notes::Kind;
use crate::types::json::places::is_member;
use crate::{Delta, DotStore, State};

/// The removed records at a place and inside it. As a tree, it has each name once.
#[derive(Debug, Default)]
pub(crate) struct RemovedRecords {
    record: Option<Record>,
    /// None of these is empty.
    inside: BTreeMap<Link<ActorId>, Self>,
}

#[derive(Debug)]
struct Record {
    snapshot: Vec<u8>,
    /// Whether it was here at the last [ageing](RemovedRecords::age).
    is_old: bool,
}

/// A delta that is about to be merged.
struct Removal {
    /// The dots that it removes.
    gone: Dots<ActorId>,
    /// The dots that it takes elsewhere, by a move or by a repair that follows one.
    carried: Dots<ActorId>,
    is_named: bool,
}

impl RemovedRecords {
    pub(crate) fn is_empty(&self) -> bool {
        self.record.is_none() && self.inside.is_empty()
    }

    /// Keeps what a delta is about to remove from a state. `json` has the stores of the two. O(the places that the delta names),
    /// or O(n) if it names none.
    pub(crate) fn keep<S: DotStore<Actor = ActorId>>(&mut self, state: &State<S>, delta: &Delta<S>, json: [&Json; 2]) {
        let [ours, theirs] = json;
        let known = delta.context().intersection(state.context());
        if known.is_empty() {
            return;
        }
        // A record that lives on elsewhere must not be kept. The journal would take it for removed, and a repair would erase it there.
        let carried = theirs.carried_dots();
        let gone = known.minus(&theirs.dots()).minus(&carried);
        if !gone.is_empty() {
            self.keep_inside(ours, theirs, &Removal { gone, carried, is_named: delta.is_named() });
        }
    }

    fn keep_inside(&mut self, ours: &Json, theirs: &Json, removal: &Removal) {
        let nothing = Json::default();
        for (link, ..) in if removal.is_named { theirs } else { ours }.places() {
            let Some((own, _)) = ours.place(&link) else { continue };
            if own.fields.flat().is_some_and(|flat| flat.is_outside(&removal.gone)) {
                continue;
            }
            let other = theirs.place(&link).map_or(&nothing, |(inner, _)| inner);
            let mut place = self.inside.remove(&link).unwrap_or_default();
            // A member may get another value. The edits that come after that are not those of its old record.
            if own.has_atoms() {
                place.record = None;
            }
            if removal.removes_record(ours, &link, [own, other]) {
                // If the same delta has moved something out of it, a restore would show that twice.
                if !overlaps(&own.dots(), &removal.carried) {
                    let snapshot = State::from_parts(own.clone(), held(own)).to_snapshot();
                    place.record = Some(Record { snapshot, is_old: false });
                }
            } else if !own.is_scalar() && !removal.removes_moved(&link, own) {
                place.keep_inside(own, other, removal);
            }
            if !place.is_empty() {
                self.inside.insert(link, place);
            }
        }
    }

    /// Returns whether a delta may edit one of the records: at its place, or at one from which it has moved.
    pub(crate) fn may_be_edited_by(&self, state: &Json, delta: &Json) -> bool {
        !self.is_empty() && Self::is_named(Some(self), Some(state), delta)
    }

    fn is_named(kept: Option<&Self>, ours: Option<&Json>, theirs: &Json) -> bool {
        if kept.is_some_and(|it| it.record.is_some()) || ours.is_some_and(|it| it.has_note(Kind::Moved)) {
            return true;
        }
        // A flat value is new as a whole.
        if theirs.fields.flat().is_some() {
            return false;
        }
        theirs.places().any(|(link, inner, _)| {
            let ours = ours.and_then(|it| it.place(&link)).map(|(inner, _)| inner);
            Self::is_named(kept.and_then(|it| it.inside.get(&link)), ours, inner)
        })
    }

    /// Writes the records to the journal of a state, as if that had just merged their removals.
    pub(crate) fn recall(&self, state: &Json, journal: &mut Journal<ActorId>) {
        let number = journal.new_number();
        self.each(&mut Vec::new(), &mut |address, record| {
            let place = state.place_at(address);
            let (entries, key) = if is_member(address) {
                let is_removed = place.is_none_or(|it| it.object_atoms().is_empty());
                (&mut journal.records, state.journal_key(address).filter(|_| is_removed))
            } else {
                // One that was rescued is whole in its conflict.
                let is_removed = state.is_discarded(address) && !place.is_some_and(|it| it.has_note(Kind::Moved));
                (&mut journal.removed, is_removed.then(|| address.to_vec()))
            };
            let Some(key) = key.filter(|key| !entries.get(key).is_some_and(|it| it.is_whole)) else { return };
            // The document can be read without it, so a damaged one only leaves its conflict with the edits alone.
            let Ok(contents) = State::<Json>::from_snapshot(&record.snapshot) else { return };
            let mut removed = Removed::of(Json::clone(&contents));
            removed.number = number;
            if let Some(Link::Item(id)) = address.last() {
                removed.dropped = contents.dots().with(*id);
            }
            // The state's context would also have the edits that came after the removal. They would count as erased in the record.
            // Its own has the tombstones of any earlier record at its member, whose listed edits nobody has replaced.
            let listed = place.into_iter().flat_map(|it| it.conflict_notes(Kind::Listed));
            removed.seen = Arc::new(listed.fold(contents.context().clone(), |seen, (_, note)| seen.minus(&note.edits)));
            entries.insert(key, removed);
        });
    }

    fn each(&self, address: &mut Address<ActorId>, visit: &mut dyn FnMut(&[Link<ActorId>], &Record)) {
        if let Some(record) = &self.record {
            visit(address, record);
        }
        for (link, place) in &self.inside {
            address.push(link.clone());
            place.each(address, visit);
            address.pop();
        }
    }

    /// Forgets the records that were here at the last call.
    pub(crate) fn age(&mut self) {
        self.record.take_if(|record| std::mem::replace(&mut record.is_old, true));
        self.inside.retain(|_, place| {
            place.age();
            !place.is_empty()
        });
    }

    /// Estimates the bytes that it takes on the heap.
    pub(crate) fn heap_bytes(&self) -> usize {
        let inside = self.inside.values().map(|place| size_of::<(Link<ActorId>, Self)>() + place.heap_bytes());
        self.record.as_ref().map_or(0, |record| record.snapshot.len()) + inside.sum::<usize>()
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        put_counted(self.record.as_ref().map_or(&[], |record| &record.snapshot), out);
        put_varint(self.inside.len() as u64, out);
        for (link, place) in &self.inside {
            link.write(out);
            place.write(out);
        }
    }

    /// Adds the records that [`Self::write`] has encoded. `depth` is that of this place.
    pub(crate) fn read(&mut self, from: &mut Reader<'_>, depth: u16) -> Result<(), DecodeError> {
        if depth > crate::MAX_DEPTH {
            return Err(from.refuse(Reason::Overflow));
        }
        let snapshot = from.counted()?;
        if !snapshot.is_empty() {
            self.record = Some(Record { snapshot: snapshot.to_vec(), is_old: false });
        }
        for _ in 0..from.varint()? {
            let link = Link::read(from)?;
            let mut place = self.inside.remove(&link).unwrap_or_default();
            place.read(from, depth + 1)?;
            if !place.is_empty() {
                self.inside.insert(link, place);
            }
        }
        Ok(())
    }
}

impl Removal {
    /// Returns whether it removes an element that has moved away. What waits there to follow goes with that element.
    fn removes_moved(&self, link: &Link<ActorId>, ours: &Json) -> bool {
        !ours.has_atoms() && matches!(link, Link::Item(id) if self.gone.contains(id))
    }

    /// Returns whether it removes an element that can be edited inside, or a member that is a record with an id.
    fn removes_record(&self, container: &Json, link: &Link<ActorId>, [ours, theirs]: [&Json; 2]) -> bool {
        if !ours.has_atoms() || ours.is_scalar() || !self.gone.covers(&ours.atom_dots()) {
            return false;
        }
        match link {
            // Once another record has had its place, nothing tells whose the edits are that come there.
            Link::Key(_) if !theirs.object_atoms().is_empty() => false,
            Link::Key(_) => ours.is_object() && ours.id().is_some() && self.gone.covers(&ours.id_dots()),
            Link::Item(id) => {
                let mut presence = container.fields.array.store().into_iter().flat_map(|list| list.presence_of(id));
                !theirs.has_atoms() && presence.all(|dot| self.gone.contains(dot))
            }
        }
    }
}
