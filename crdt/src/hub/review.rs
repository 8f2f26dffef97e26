//! [`Review`], the changes of an upload as a backend checks them.

mod typed;

use std::collections::BTreeSet;

use causal::{ActorId, CausalContext};
use serde_json::{Map, Value};

use crate::hub::content::Synced;
use crate::hub::message::{Down, Refusal};
use crate::hub::moved_writes::with_moves;
use crate::hub::problem::{Problem, ProblemKind};
use crate::hub::rejected::path_to_json;
use crate::kernel::repair::Address;
use crate::kernel::store::Purpose;
use crate::types::json::writes::{BeforeMerge, TooManyWrites, Write};
use crate::{Delta, State};

/// The limit on the estimated size of the paths of all changes.
const MAX_BYTES: usize = 32 * 1024 * 1024;

/// The changes that an upload has made to a [`Hub`](super::Hub), and the means to refuse some. See
/// [`Hub::push_for_review`](super::Hub::push_for_review).
#[derive(Debug)]
pub struct Review {
    writes: Vec<Write>,
    /// `None` once the writes have exceeded their limit.
    room_bytes: Option<usize>,
    pub(super) is_refill: bool,
    /// The dots of all that was written.
    pub(super) written: CausalContext<ActorId>,
}

/// The part of an edit for which a backend refuses it. A device of 0.6.0 takes back only that part, and later ones the whole edit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target<'t> {
    /// The changes at or inside the place with this JSON pointer. If there are none, the nearest place around it counts that has any.
    Pointer(&'t str),
    /// The change with this index, and those inside it.
    Change(usize),
}

impl Review {
    pub(super) fn new() -> Self {
        Self { writes: Vec::new(), room_bytes: Some(MAX_BYTES), is_refill: false, written: CausalContext::new() }
    }

    /// Returns the review of the deletion of a document with this value.
    #[must_use]
    pub fn of_deletion(value: Value) -> Self {
        Self { writes: vec![Write { old: Some(value), ..Write::default() }], ..Self::new() }
    }

    /// Reads what a delta is about to replace, if the document is JSON.
    pub(super) fn begin<C: Synced>(&mut self, state: &State<C>, delta: &Delta<C>) -> Option<BeforeMerge> {
        self.written.union(&delta.touched().dots().minus(state.context()));
        let json = C::as_json(state)?;
        let effect = state.effect(delta, Purpose::AllDots);
        let before = BeforeMerge::read(json, [effect[0].as_json()?, effect[1].as_json()?], self.room_bytes.as_mut()?);
        before.map_err(|TooManyWrites| self.room_bytes = None).ok()
    }

    /// Adds the writes of the delta that has been merged since [`Self::begin`].
    pub(super) fn end<C: Synced>(&mut self, before: BeforeMerge, state: &State<C>) {
        let (Some(json), Some(room_bytes)) = (C::as_json(state), &mut self.room_bytes) else { return };
        match before.compare(json, room_bytes) {
            Ok(writes) => self.writes.extend(with_moves(writes)),
            Err(TooManyWrites) => self.room_bytes = None,
        }
    }

    pub(super) fn check_size(&self) -> Result<(), Problem> {
        if self.room_bytes.is_some() {
            return Ok(());
        }
        Err(ProblemKind::TooLarge
            .because(format!("the changes of a checked upload are limited to {MAX_BYTES} bytes of paths")))
    }

    /// Returns whether the upload has changed no value.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Returns whether the device has uploaded the edits of others too, because the cluster has lost them.
    #[must_use]
    pub fn is_refill(&self) -> bool {
        self.is_refill
    }

    /// Returns the changes as a JSON array. Each has a `path`. It has `old` unless the place was empty, and `new` unless it is empty now.
    /// `record` is the id of the innermost record around it. `text`, `hidden`, `moved` and `default` are there if they are true.
    #[must_use]
    pub fn changes(&self) -> Value {
        let change = |write: &Write| {
            let mut members = Map::new();
            members.insert("path".to_owned(), path_to_json(&write.path));
            let record = write.record.as_ref().map(|(id, _)| id);
            for (name, value) in [("old", write.old.as_ref()), ("new", write.new.as_ref()), ("record", record)] {
                members.extend(value.map(|value| (name.to_owned(), value.clone())));
            }
            let flags = [
                ("text", write.is_text_edit),
                ("hidden", write.is_hidden),
                ("moved", write.is_moved),
                ("default", write.is_default),
            ];
            members.extend(
                flags.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| (name.to_owned(), true.into())),
            );
            Value::Object(members)
        };
        self.writes.iter().map(change).collect()
    }

    /// Returns the answer that refuses the edit. Store none of its upload, and
    /// [load](super::Hub::load) the stored parts again.
    ///
    /// The edits of others are not the device's to take back, so it waits with a [refill](Self::is_refill) until that is accepted.
    #[must_use]
    pub fn refuse(&self, targets: &[Target<'_>], reason: &str) -> Vec<u8> {
        if self.is_refill {
            let why = format!(
                "the cluster has lost edits that this device has, and the backend does not take them from this user: {reason}"
            );
            return ProblemKind::Forbidden.because(why).to_answer();
        }
        let mut places: BTreeSet<_> = targets.iter().flat_map(|target| self.places_of(*target)).collect();
        if places.is_empty() {
            places.insert(Vec::new());
        }
        Down::answer(&[Down::Refused(Refusal { reason: reason.to_owned(), places: places.into_iter().collect() })])
    }

    fn places_of(&self, target: Target<'_>) -> Vec<Address<ActorId>> {
        let pointer = match target {
            Target::Change(index) => {
                return vec![self.writes.get(index).map(|it| it.address.clone()).unwrap_or_default()];
            }
            Target::Pointer(pointer) => pointer,
        };
        let names: Vec<String> =
            pointer.split('/').skip(1).map(|name| name.replace("~1", "/").replace("~0", "~")).collect();
        let shared_len =
            |write: &Write| write.path.iter().zip(&names).take_while(|(it, name)| it.to_string() == **name).count();
        let depth = self.writes.iter().map(shared_len).max().unwrap_or(0);
        let matching = self.writes.iter().filter(|write| shared_len(write) == depth);
        matching.map(|write| write.address.iter().take(depth).cloned().collect()).collect()
    }
}
