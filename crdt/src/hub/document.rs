//! [`Hub`], a node's replica of a document, and the parts in which it is stored.
//!
//! ```text
//! part = 00 (basis? change) ..  |  01 version snapshot  |  02 counted (version snapshot) version snapshot
//!      | 02 counted (version snapshot) 00 removed records
//! ```
//! A key can be created as JSON and as a typed document at once. Neither is lost: each has its own state, and goes on
//! syncing with its devices. The third form of a part has both, the JSON first.
//!
//! The last form is JSON with its [removed records](crate::types::json::removed_records). Releases up to 0.6.0 read it as the third
//! with an empty typed version, and so skip the records.

use std::sync::OnceLock;

use causal::{ActorId, DecodeError, Reader, Reason};
use serde_json::Value;

use crate::bytes::{put_counted, type_hash};
use crate::durable::minter;
use crate::hub::json_change::CheckedEdit;
use crate::hub::merged::{Author, CHANGES, Horizon, Merged, Part, Parts, Snapshot};
use crate::hub::message::{Lives, Version, read_lives, write_lives};
use crate::hub::problem::{Problem, ProblemKind};
use crate::hub::review::Review;
use crate::hub::stored_change;
use crate::hub::subscription::Request;
use crate::hub::typed::Untyped;
use crate::kernel::stable::Keep;
use crate::types::unknown::view::Siblings;
use crate::{Edit, Error, Json, PathSegment, Replica, State};

const SNAPSHOT: u8 = 1;
const SNAPSHOTS: u8 = 2;
/// In an export, the byte that stands in place of a state's header if two states follow.
const TWO_STATES: u8 = 0;

type BoxedEdit<'e> = Box<dyn FnOnce(&mut Edit<'_, Json>) -> Result<(), Error<ActorId>> + 'e>;

/// A node's replica of a document: the join of its stored parts, and their latest changes.
#[derive(Debug, Default)]
pub struct Hub {
    json: Merged<Json>,
    typed: Merged<Untyped>,
    /// The typed document as JSON, with its siblings, from the first read until the next change.
    view: OnceLock<(Json, Vec<Siblings>)>,
    /// The JSON after the repair that it needs, from the first read until the next change.
    repaired: OnceLock<Option<Json>>,
    /// The dots that a device's edit has written, from its review until the end of its check.
    checked: Option<CheckedEdit>,
}

impl Author {
    /// Continues as an actor that only this process has used on the document, after its author was dropped.
    #[must_use]
    pub fn resume(actor: ActorId, hub: &Hub) -> Self {
        Self(Some((actor, if hub.is_typed() { hub.typed.version() } else { hub.json.version() }.of(&actor))))
    }
}

/// Returns a value as a [`Json`], or as its text if it nests too deeply for one.
fn json_of(value: Value) -> Json {
    let (mut replica, text) = (Replica::<Json>::new(minter::<Json>(ActorId(0), &State::new())), value.to_string());
    let _ = replica.edit(|root| root.set(value)).or_else(|_| replica.edit(|root| root.set(text)));
    Json::clone(&replica)
}

impl Hub {
    /// Returns whether the document holds a type of an app, and no JSON. Only devices can edit it then.
    #[must_use]
    pub fn is_typed(&self) -> bool {
        self.has_typed() && self.json.version().is_empty()
    }

    /// Returns whether the document holds a type of an app.
    #[must_use]
    pub fn has_typed(&self) -> bool {
        !self.typed.version().is_empty()
    }

    /// Returns the fields of the type that the document holds, as JSON.
    #[must_use]
    pub fn fields(&self) -> Option<Value> {
        self.has_typed().then(|| self.view().0.to_value())
    }

    fn forget_views(&mut self) {
        self.view.take();
        self.repaired.take();
    }

    fn view(&self) -> &(Json, Vec<Siblings>) {
        self.view.get_or_init(|| {
            let (value, siblings) = self.typed.state().view();
            (json_of(value), siblings)
        })
    }

    /// Returns the value. For a [typed](Self::is_typed) document it is a view without siblings and empty fields.
    #[must_use]
    pub fn json(&self) -> &Json {
        if self.is_typed() {
            return &self.view().0;
        }
        self.repaired.get_or_init(|| self.json.repaired()).as_ref().unwrap_or(self.json.state())
    }

    /// Returns whether merged edits need a [repair](Self::repair). Reads show its result already, and devices do not.
    #[must_use]
    pub fn needs_repair(&self) -> bool {
        self.json.needs_repair()
    }

    /// Completes the merges of uploads and of loaded parts: edits follow records that have moved, and overlapping ones become
    /// conflicts. Call it after a [push](Self::push). An edit and a compaction begin with it.
    ///
    /// # Errors
    /// [`Error::Lease`] if there are no random numbers.
    pub fn repair(&mut self, author: &mut Author, wall_ms: u64) -> Result<Part, Error<ActorId>> {
        self.repaired.take();
        self.json.repair(author, wall_ms)
    }

    /// Returns the paths of the places that have several values.
    #[must_use]
    pub fn paths_with_conflicts(&self) -> Vec<Vec<PathSegment>> {
        let mut paths = match (self.has_typed(), self.is_typed()) {
            (false, _) => return self.json().paths_with_conflicts(),
            (true, true) => self.view().1.iter().map(|(path, _)| path.clone()).collect(),
            (true, false) => [vec![Vec::new()], self.json().paths_with_conflicts()].concat(),
        };
        paths.sort();
        paths.dedup();
        paths
    }

    /// Returns the conflicts of the JSON. A typed document has [siblings](Self::conflicts) only.
    #[must_use]
    pub fn all_conflicts(&self) -> Vec<crate::Conflict> {
        if self.is_typed() { Vec::new() } else { self.json().all_conflicts() }
    }

    /// Returns the concurrent values at a path, the one that shows first.
    #[must_use]
    pub fn conflicts(&self, path: &[PathSegment]) -> Vec<Value> {
        let typed = self.is_typed().then(|| self.view().1.iter().rfind(|(other, _)| other == path)).flatten();
        let shown = || self.json().at(path).map(Json::conflicts).unwrap_or_default();
        let mut all = typed.map_or_else(shown, |(_, all)| all.clone());
        all.extend((path.is_empty() && !self.is_typed()).then(|| self.fields()).flatten());
        all
    }

    /// Returns the memory that the latest changes take.
    #[must_use]
    pub fn history_bytes(&self) -> usize {
        self.json.history_bytes() + self.typed.history_bytes()
    }

    /// Estimates the memory of its JSON, without the history and a typed document's own state. It grows as parts of the value are
    /// read or edited. O(those parts).
    #[must_use]
    pub fn json_bytes(&self) -> usize {
        let copies = [self.view.get().map(|(json, _)| json), self.repaired.get().and_then(Option::as_ref)];
        let copies_bytes: usize = copies.into_iter().flatten().map(Json::heap_bytes).sum();
        self.json.state().heap_bytes() + copies_bytes + self.json.removed.heap_bytes()
    }

    /// Makes the hub the join of these parts, and merges only what it lacks. Returns for each part whether the hub now
    /// includes it. It does not if a change in it waits for its predecessor.
    ///
    /// # Errors
    /// [`DecodeError`] if a part is damaged.
    pub fn load(&mut self, parts: &[&[u8]]) -> Result<Vec<bool>, DecodeError> {
        let (mut json, mut typed, typed_hash) = (Parts::default(), Parts::default(), type_hash::<Untyped>());
        for (at, part) in parts.iter().enumerate() {
            let from = &mut Reader::new(part);
            match from.array()? {
                [CHANGES] => {
                    while !from.rest().is_empty() {
                        let stored = stored_change::read(from)?;
                        let is_typed = stored.change.delta.get(1..4) == Some(&typed_hash);
                        if is_typed { &mut typed } else { &mut json }.changes.push((stored, at));
                    }
                }
                [SNAPSHOT] => json.snapshots.push(Snapshot::from_bytes(from.rest())?),
                [SNAPSHOTS] => {
                    let mut first = Snapshot::from_bytes(from.counted()?)?;
                    let second = Snapshot::from_bytes(from.rest())?;
                    first.removed = second.unused_bytes();
                    json.snapshots.push(first);
                    typed.snapshots.push(second);
                }
                [other] => return Err(from.refuse(Reason::UnknownVersion(other))),
            }
        }
        let mut includes = vec![true; parts.len()];
        self.forget_views();
        self.end_check();
        self.json.load(json, &mut includes)?;
        self.json.review_findings();
        self.typed.load(typed, &mut includes).map(|()| includes)
    }

    /// Encodes everything as one part, which replaces those that the hub includes. It has the
    /// [removed records](Self::has_removed_records) too, unless the document is also typed.
    ///
    /// [Repair](Self::repair) first. A snapshot does not have what the hub knows about a repair that is due.
    #[must_use]
    pub fn snapshot(&self) -> Vec<u8> {
        if !self.has_typed() && !self.has_removed_records() {
            return [vec![SNAPSHOT], self.json.snapshot()].concat();
        }
        let mut part = vec![SNAPSHOTS];
        put_counted(&self.json.snapshot(), &mut part);
        if self.has_typed() {
            return [part, self.typed.snapshot()].concat();
        }
        Version::default().write(&mut part);
        self.json.removed.write(&mut part);
        part
    }

    /// Returns whether it keeps the contents of removed elements and records. If another node has edited one meanwhile, the
    /// conflict then has it whole. No device is sent them otherwise, and no export has them.
    ///
    /// They stay until they have [aged](Self::age_removed_records), are [forgotten](Self::forget_removed_records), or a
    /// compaction has [`Horizon::Now`].
    #[must_use]
    pub fn has_removed_records(&self) -> bool {
        !self.json.removed.is_empty()
    }

    /// Forgets the removed records that it had at the last call. Call it once it has loaded all edits that are concurrent with the
    /// parts of that time.
    pub fn age_removed_records(&mut self) {
        self.json.removed.age();
    }

    /// Forgets all removed records.
    pub fn forget_removed_records(&mut self) {
        std::mem::take(&mut self.json.removed);
    }

    /// Joins parts that are [`Part::Changes`] into one.
    pub fn fold<'p>(parts: impl IntoIterator<Item = &'p [u8]>) -> Vec<u8> {
        [CHANGES].into_iter().chain(parts.into_iter().flat_map(|part| part.iter().skip(1).copied())).collect()
    }

    /// Encodes the document with its lives, for a backup.
    #[must_use]
    pub fn export(&self, lives: &Lives) -> Vec<u8> {
        let (mut out, json) = (Vec::new(), self.json.state().to_bytes());
        write_lives(lives, &mut out);
        self.json.version().write(&mut out);
        if !self.has_typed() {
            return [out, json].concat();
        }
        out.push(TWO_STATES);
        put_counted(&json, &mut out);
        self.typed.version().write(&mut out);
        [out, self.typed.state().to_bytes()].concat()
    }

    /// Merges what [`Self::export`] has made, and returns its lives.
    ///
    /// # Errors
    /// [`DecodeError`]. Nothing is changed then.
    pub fn import(&mut self, bytes: &[u8]) -> Result<Lives, DecodeError> {
        let from = &mut Reader::new(bytes);
        let (lives, version) = (read_lives(from)?, Version::read(from)?);
        if let [TWO_STATES, rest @ ..] = from.rest() {
            let from = &mut Reader::new(rest);
            let json = State::from_bytes(from.counted()?)?;
            self.typed.join(Version::read(from)?, State::from_bytes(from.rest())?);
            self.json.join(version, json);
        } else {
            self.json.join(version, State::from_bytes(from.rest())?);
        }
        self.forget_views();
        Ok(lives)
    }

    /// Edits the JSON of the document as the node.
    ///
    /// # Errors
    /// The error of `change`, or [`Error::Lease`] if there are no random numbers. Nothing is changed then.
    pub fn edit(
        &mut self,
        author: &mut Author,
        wall_ms: u64,
        change: impl FnOnce(&mut Edit<'_, Json>) -> Result<(), Error<ActorId>>,
    ) -> Result<Part, Error<ActorId>> {
        self.edit_boxed(author, wall_ms, Box::new(change))
    }

    /// It is not generic, so that the merge is compiled here and not in each caller.
    fn edit_boxed(&mut self, author: &mut Author, wall_ms: u64, change: BoxedEdit<'_>) -> Result<Part, Error<ActorId>> {
        self.repaired.take();
        self.json.edit(author, wall_ms, change)
    }

    /// Returns a summary of what has been removed so far, for a later [`Horizon::Mark`].
    #[must_use]
    pub fn mark(&self) -> Vec<u8> {
        if self.is_typed() { self.typed.state().digest().to_bytes() } else { self.json.state().digest().to_bytes() }
    }

    /// Drops the bookkeeping of removals and the history of changes. Store a [snapshot](Self::snapshot) afterwards. A mark
    /// of another document drops only the history. O(n).
    ///
    /// # Errors
    /// [`Error::Lease`] if there are no random numbers.
    pub fn compact(&mut self, author: &mut Author, wall_ms: u64, horizon: Horizon<'_>) -> Result<(), Error<ActorId>> {
        self.compact_keeping(author, wall_ms, horizon, Keep::Nothing)
    }

    /// Like [`Self::compact`], for a time before the horizon has passed: edits that are listed as conflicts stay. So do the
    /// records of moves if devices may be away, whose edits must follow them.
    ///
    /// # Errors
    /// Those of [`Self::compact`].
    pub fn compact_early(
        &mut self,
        author: &mut Author,
        wall_ms: u64,
        horizon: Horizon<'_>,
        has_devices: bool,
    ) -> Result<(), Error<ActorId>> {
        let keep = if has_devices { Keep::ConflictsAndMoves } else { Keep::Conflicts };
        self.compact_keeping(author, wall_ms, horizon, keep)
    }

    fn compact_keeping(
        &mut self,
        author: &mut Author,
        wall_ms: u64,
        horizon: Horizon<'_>,
        keep: Keep,
    ) -> Result<(), Error<ActorId>> {
        self.forget_views();
        match self.is_typed() {
            true => self.typed.compact(author, wall_ms, horizon, keep),
            false if self.has_typed() && matches!(horizon, Horizon::Now) => {
                self.typed.compact(&mut Author::default(), wall_ms, horizon, keep)?;
                self.json.compact(author, wall_ms, horizon, keep)
            }
            false => self.json.compact(author, wall_ms, horizon, keep),
        }
    }

    /// Writes the JSON arrays and texts again whose tombstones outweigh their contents, so that a later compaction can drop
    /// all of those. An insertion that is concurrent with this loses its place. O(n).
    ///
    /// # Errors
    /// Those of [`Self::edit`].
    pub fn rewrite_sequences(&mut self, author: &mut Author, wall_ms: u64) -> Result<Part, Error<ActorId>> {
        self.edit(author, wall_ms, |root| root.rewrite_sequences())
    }

    /// Refuses a device of one kind if the document is only of the other.
    fn check_kind(&self, request: &Request<'_>) -> Result<(), Problem> {
        let why = match request.is_typed {
            true if !self.has_typed() && !self.json.version().is_empty() => "the key holds JSON, and no typed document",
            false if self.is_typed() => "the key holds a typed document, and no JSON",
            _ => return Ok(()),
        };
        Err(ProblemKind::WrongType.because(why))
    }

    /// Answers a pull. `limit_bytes` is the longest upload that the node accepts.
    ///
    /// # Errors
    /// If the document is of the other kind, the device holds other edits of some actor than the hub, or its digest is
    /// damaged.
    pub fn pull(&self, request: &Request<'_>, lives: &Lives, limit_bytes: u64) -> Result<Vec<u8>, Problem> {
        self.check_kind(request)?;
        match request.is_typed {
            true => self.typed.pull(request, lives, limit_bytes),
            false => self.json.pull(request, lives, limit_bytes),
        }
    }

    /// Returns whether a push that [deletes](Request::deletes) would remove edits that its device had not seen. The repairs and
    /// compactions of nodes count as edits. A device of 0.6.0 does not say what it has seen, so that counts as nothing.
    #[must_use]
    pub fn has_edits_unseen_by(&self, request: &Request<'_>) -> bool {
        for version in [self.json.version(), self.typed.version()] {
            // After a rollback, the device has other edits under the same numbers.
            if !version.beyond(&request.version).is_empty() || version.agrees(&request.version).is_err() {
                return true;
            }
        }
        false
    }

    /// Merges the upload of a push. Returns what to store, and the answer once that is done. A repeated upload adds nothing.
    ///
    /// # Errors
    /// If the upload is damaged, writes as another actor, or builds on what the hub lacks. The hub may then hold a first
    /// part of it: [load](Self::load) the stored parts again.
    pub fn push(&mut self, request: &Request<'_>) -> Result<(Part, Vec<u8>), Problem> {
        self.check_kind(request)?;
        self.forget_views();
        if request.is_typed { self.typed.push(request) } else { self.json.push(request) }
    }

    /// Like [`Self::push`] with the [repair](Self::repair) that follows it, and lists what they have changed. For JSON that costs
    /// what the upload does. For a typed document it is O(n).
    ///
    /// Pass it [one edit](Request::edits) at a time, and call [`Self::end_check`] once that is accepted.
    ///
    /// # Errors
    /// Those of [`Self::push`] and [`Self::repair`], and if the list would be too large.
    pub fn push_for_review(
        &mut self,
        request: &Request<'_>,
        author: &mut Author,
        wall_ms: u64,
    ) -> Result<(Part, Vec<u8>, Review), Problem> {
        let failed = |why: Error<ActorId>| ProblemKind::Unavailable.because(why.to_string());
        // This one is due to earlier merges, so its changes are not the device's.
        let earlier_repair = self.repair(author, wall_ms).map_err(failed)?;
        let typed_before = request.is_typed.then(|| self.typed.state().view());
        self.json.review = Some(Review::new());
        self.typed.review = Some(Review::new());
        let pushed = self.push(request).and_then(|(part, answer)| {
            let repair = self.repair(author, wall_ms).map_err(failed)?;
            Ok((earlier_repair.and(part).and(repair), answer))
        });
        let [json, typed] = [self.json.review.take(), self.typed.review.take()];
        let mut review = if request.is_typed { typed } else { json }.unwrap_or_else(Review::new);
        let (part, answer) = pushed?;
        if let Some(before) = typed_before {
            review.add_typed(before, self.typed.state());
        }
        review.is_refill = request.refills();
        review.check_size()?;
        self.checked = Some(CheckedEdit(review.written.clone()));
        Ok((part, answer, review))
    }

    /// Returns the edit whose check is running, if any. An edit of the node is then one of that check.
    #[doc(hidden)]
    #[must_use]
    pub fn checked(&self) -> Option<CheckedEdit> {
        self.checked.clone()
    }

    /// Notes that the check of the last [reviewed](Self::push_for_review) edit is over.
    pub fn end_check(&mut self) {
        self.checked = None;
    }
}
