//! [`Merged`], the state and history that a node has of one kind of document. It checks each upload.

use std::collections::BTreeSet;

use causal::{ActorId, CausalContext, DecodeError, Reader};

use crate::durable::minter;
use crate::hub::content::Synced;
use crate::hub::message::{Change, Down, Lives, Up, Version};
use crate::hub::news::{News, Receiver, may_reveal, names_removed_keys, news_of, patch_for};
use crate::hub::problem::{Problem, ProblemKind};
use crate::hub::review::Review;
use crate::hub::stored_change::{self, StoredChange};
use crate::hub::subscription::Request;
use crate::kernel::renaming::{FIRST_DERIVED, from_counter};
use crate::kernel::stable::Keep;
use crate::kernel::store::Purpose;
use crate::kernel::twins::{Retired, held};
use crate::sync::history::{Advance, Head, History};
use crate::types::json::removed_records::RemovedRecords;
use crate::{Delta, Digest, Edit, Error, Json, Patch, Replica, State, SyncError};

type Dots = CausalContext<ActorId>;

/// The first byte of a part that has changes.
pub(super) const CHANGES: u8 = 0;

/// The data that a write has added to a [`Hub`](super::Hub).
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Part {
    /// Nothing is new.
    None,
    /// Store these bytes beside the other parts.
    Changes(Vec<u8>),
    /// Store a [snapshot](super::Hub::snapshot).
    Snapshot,
}

impl Part {
    /// Returns what to store for this write and a later one.
    #[must_use]
    pub fn and(self, later: Self) -> Self {
        match (self, later) {
            (Self::None, only) | (only, Self::None) => only,
            (Self::Changes(first), Self::Changes(second)) => Self::Changes([&first, &second[1..]].concat()),
            _ => Self::Snapshot,
        }
    }
}

/// The actor as which a node edits one document, and its latest change. It must not be copied or stored.
///
/// A hub goes on as that actor only if it ends in exactly that change. So no dot repeats, whatever was lost or rolled back.
#[derive(Debug, Default)]
pub struct Author(pub(super) Option<(ActorId, Head)>);

/// The removals that a [compaction](super::Hub::compact) may forget.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Horizon<'m> {
    /// All of them. A device whose unsent edits depend on one rebases.
    Now,
    /// Those that had been made at a [mark](super::Hub::mark).
    Mark(&'m [u8]),
}

/// The contents of stored parts. Each change has the index of its part.
#[derive(Default)]
pub(super) struct Parts<'p> {
    pub(super) changes: Vec<(StoredChange, usize)>,
    pub(super) snapshots: Vec<Snapshot<'p>>,
}

/// A snapshot in a stored part.
pub(super) struct Snapshot<'p> {
    version: Version,
    state: &'p [u8],
    /// The encoding of its [`RemovedRecords`], if it has any.
    pub(super) removed: Option<&'p [u8]>,
}

impl<'p> Snapshot<'p> {
    /// Reads what [`Merged::snapshot`] has written.
    pub(super) fn from_bytes(bytes: &'p [u8]) -> Result<Self, DecodeError> {
        let from = &mut Reader::new(bytes);
        Ok(Self { version: Version::read(from)?, state: from.rest(), removed: None })
    }

    /// Returns the bytes in the place of its state if its version is empty. No release decodes those as a state.
    pub(super) fn unused_bytes(&self) -> Option<&'p [u8]> {
        self.version.is_empty().then_some(self.state)
    }
}

#[derive(Debug)]
pub(super) struct Merged<C: Synced> {
    replica: Replica<C>,
    history: History<ActorId>,
    pub(super) removed: RemovedRecords,
    /// While it is there, each merge and repair adds its changes.
    pub(super) review: Option<Review>,
}

impl<C: Synced> Default for Merged<C> {
    fn default() -> Self {
        let replica = Replica::new(minter::<C>(ActorId(0), &State::new()));
        let history = History::new(Version::default(), Vec::new());
        Self { replica, history, removed: RemovedRecords::default(), review: None }
    }
}

impl<C: Synced> Merged<C> {
    pub(super) fn state(&self) -> &State<C> {
        self.replica.state()
    }

    pub(super) fn version(&self) -> &Version {
        &self.history.version
    }

    pub(super) fn history_bytes(&self) -> usize {
        self.history.bytes
    }

    /// Becomes the join of parts, and notes in `includes` those with a change that waits for its predecessor.
    pub(super) fn load(&mut self, parts: Parts<'_>, includes: &mut [bool]) -> Result<(), DecodeError> {
        let (Parts { mut changes, snapshots }, mut stored) = (parts, Version::default());
        // An actor's changes keep their order, and every node picks the same side of a fork.
        changes.sort_by_cached_key(|(StoredChange { change, .. }, _)| {
            let head = change.head();
            (head.at_ms, change.actor, head.count, head.hash)
        });
        snapshots.iter().for_each(|snapshot| stored.join(&snapshot.version));
        for (StoredChange { change, .. }, _) in &changes {
            if stored.of(&change.actor) == change.after {
                stored.raise(&change.actor, change.head());
            }
        }
        if !self.history.version.beyond(&stored).is_empty() || stored.agrees(&self.history.version).is_err() {
            *self = Self::default();
        }
        let parts = Parts { changes, snapshots };
        let is_cached = !self.history.version.is_empty();
        let has_edited_removed = self.merge_parts(&parts, includes)?;
        // A repair needs the contents of what was removed. An earlier load or edit has dropped them, but the parts may have them.
        if is_cached && has_edited_removed {
            let mut fresh = Self::default();
            fresh.merge_parts(&parts, includes)?;
            // They may not if a snapshot has the removal. Then only this replica may still know the contents.
            if !self.needs_repair() || fresh.replica.findings.journal.has_removals_of(&self.replica.findings.journal) {
                fresh.replica.findings.add_unseen_edits(std::mem::take(&mut self.replica.findings));
                *self = fresh;
            }
        }
        Ok(())
    }

    /// Merges what it lacks of parts whose changes are sorted. Returns whether a change has written inside a removed value.
    fn merge_parts(&mut self, parts: &Parts<'_>, includes: &mut [bool]) -> Result<bool, DecodeError> {
        for snapshot in &parts.snapshots {
            if !snapshot.version.beyond(&self.history.version).is_empty() {
                self.join(snapshot.version.clone(), State::from_snapshot(snapshot.state)?);
                if let Some(removed) = snapshot.removed {
                    self.removed.read(&mut Reader::new(removed), 0)?;
                }
            }
        }
        let mut has_recalled = false;
        let mut has_edited_removed = false;
        for (StoredChange { change, basis }, at) in &parts.changes {
            let head = self.history.version.of(&change.actor);
            includes[*at] &= change.after.count <= head.count;
            if change.after == head {
                let delta = Delta::<C>::from_own_bytes(&change.delta)?;
                // A device that has sent two nodes different edits under one dot loses one of them.
                if self.replica.state_mut().check(&delta).is_ok() {
                    if let Some((ours, theirs)) = self.jsons(&delta) {
                        has_edited_removed |= ours.has_removed_target_of(theirs);
                        if !has_recalled && self.removed.may_be_edited_by(ours, theirs) {
                            self.recall_removed();
                            has_recalled = true;
                        }
                    }
                    self.replica.findings.basis = basis.as_deref().map(Dots::from_bytes).transpose()?;
                    self.take(Advance::Change(change.clone()), &delta);
                }
            }
        }
        Ok(has_edited_removed)
    }

    /// Gives the journal the removed records, before the merge of a change that may edit one.
    fn recall_removed(&mut self) {
        let mut journal = std::mem::take(&mut self.replica.findings.journal);
        if let Some(json) = self.state().as_json() {
            self.removed.recall(json, &mut journal);
        }
        self.replica.findings.journal = journal;
    }

    /// Keeps the records that a delta is about to remove.
    fn keep_removed(&mut self, delta: &Delta<C>) {
        let state = self.replica.state();
        if let (Some(ours), Some(theirs)) = (state.as_json(), delta.touched().as_json()) {
            self.removed.keep(state, delta, [ours, theirs]);
        }
    }

    /// Returns a copy that has been [repaired](Self::repair), unless that would change nothing. O(n) after a merge that may
    /// need a repair.
    pub(super) fn repaired(&self) -> Option<C> {
        let mut copy = self.replica.findings.is_due.then(|| self.copy())?;
        copy.repair(0).is_ok_and(|deltas| !deltas.is_empty()).then(|| C::clone(&copy))
    }

    /// Forgets the findings of merges if they need no repair.
    pub(super) fn review_findings(&mut self) {
        if self.replica.findings.is_due {
            let findings = self.replica.findings.clone();
            self.replica.set_minter(minter(ActorId(0), self.replica.state()));
            if let Ok(Some(_)) = self.replica.prepare_repair(0, 0) {
                self.replica.discard_draft();
                self.replica.findings = findings;
            }
        } else {
            self.replica.findings.finish();
        }
    }

    pub(super) fn needs_repair(&self) -> bool {
        self.replica.findings.is_due
    }

    fn copy(&self) -> Replica<C> {
        let (state, minter) = (self.state().clone(), minter(ActorId(0), self.state()));
        let mut copy = Replica::recover(state, minter).unwrap_or_else(|_| unreachable!("the lease covers the state"));
        copy.findings = self.replica.findings.clone();
        copy
    }

    /// Makes the edits that complete the merges since the last call.
    pub(super) fn repair(&mut self, author: &mut Author, wall_ms: u64) -> Result<Part, Error<ActorId>> {
        if !self.needs_repair() {
            self.replica.findings.finish();
            return Ok(Part::None);
        }
        self.begin(author, wall_ms)?;
        // A repair reads the whole document anyway.
        let unrepaired = self.review.is_some().then(|| self.state().clone());
        let deltas = self.replica.repair(wall_ms)?;
        if let (Some(review), Some(mut state)) = (&mut self.review, unrepaired) {
            for delta in &deltas {
                let before = review.begin(&state, delta);
                state.take(delta);
                before.into_iter().for_each(|before| review.end(before, &state));
            }
        }
        Ok(deltas.iter().fold(Part::None, |part, delta| part.and(self.record(author, wall_ms, delta, &Dots::new()))))
    }

    /// Merges a snapshot, without the actors of which the two sides hold different edits.
    pub(super) fn join(&mut self, mut version: Version, mut state: State<C>) {
        if self.replica.state().context().is_empty() {
            let minter = minter(ActorId(0), &state);
            self.replica =
                Replica::recover(state, minter).unwrap_or_else(|_| unreachable!("the lease covers the state"));
            self.history.record(Advance::Jump(version));
            return;
        }
        while let Err(twice) = self.replica.state_mut().check(&state.to_delta()) {
            let others = without(state.context(), &[twice.0.actor].into());
            if others == *state.context() {
                return;
            }
            (version, state) =
                (version.only(|it| *it != twice.0.actor), State::from_parts(state.part(&others), others));
        }
        let mut findings = std::mem::take(&mut self.replica.findings);
        findings.observe_state(self.replica.state(), &state);
        findings.observe_state(&state, self.replica.state());
        self.take(Advance::Jump(version), &state.to_delta());
        self.replica.findings = findings;
    }

    fn take(&mut self, mut step: Advance<ActorId>, delta: &Delta<C>) {
        if let Advance::Change(change) = &mut step {
            change.names_removed_keys = names_removed_keys(delta, self.replica.state_mut());
            self.replica.findings.change_ms = Some(change.head().at_ms);
        }
        let before = self.review.as_mut().and_then(|review| review.begin(self.replica.state(), delta));
        self.keep_removed(delta);
        self.replica.take_checked(delta);
        if let (Some(review), Some(before)) = (&mut self.review, before) {
            review.end(before, self.replica.state());
        }
        self.history.record(step);
    }

    pub(super) fn snapshot(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.history.version.write(&mut out);
        [out, self.state().to_snapshot()].concat()
    }

    pub(super) fn edit(
        &mut self,
        author: &mut Author,
        wall_ms: u64,
        change: impl FnOnce(&mut Edit<'_, C>) -> Result<(), Error<ActorId>>,
    ) -> Result<Part, Error<ActorId>> {
        // The paths of the change are those of the repaired value.
        let before = self.needs_repair().then(|| (self.copy(), self.history.clone(), author.0));
        let repair = self.repair(author, wall_ms)?;
        let edited = self.begin(author, wall_ms).and_then(|()| self.replica.prepare(wall_ms, change));
        if let Some(before) = before.filter(|_| edited.is_err()) {
            (self.replica, self.history, author.0) = before;
        }
        let (delta, ()) = edited?;
        self.keep_removed(&delta);
        self.replica.take(&delta);
        let basis = self.basis_of(&delta);
        Ok(repair.and(self.record(author, wall_ms, &delta, &basis)))
    }

    fn begin(&mut self, author: &Author, wall_ms: u64) -> Result<(), Error<ActorId>> {
        self.replica.set_minter(minter(self.actor_of(author)?, self.replica.state()));
        self.replica.limit_clock(wall_ms);
        Ok(())
    }

    /// Records a delta that the replica has just made.
    fn record(&mut self, author: &mut Author, wall_ms: u64, delta: &Delta<C>, basis: &Dots) -> Part {
        if delta.is_empty() {
            return Part::None;
        }
        let actor = *self.replica.actor();
        let wall_ms = self.history.time_after_all(&actor, wall_ms);
        let (change, mut part) = (self.history.next(&actor, wall_ms, delta.to_bytes()), vec![CHANGES]);
        stored_change::write(&change, basis, &mut part);
        author.0 = Some((actor, change.head()));
        self.history.record(Advance::Change(change));
        Part::Changes(part)
    }

    /// Returns the [basis](crate::types::json::observe::basis) of the delta that the replica has merged last.
    fn basis_of(&self, delta: &Delta<C>) -> Dots {
        self.jsons(delta).map(|(ours, theirs)| ours.basis_of(theirs)).unwrap_or_default()
    }

    /// Returns the stores of the state and of a delta, unless the document is typed.
    fn jsons<'j>(&'j self, delta: &'j Delta<C>) -> Option<(&'j Json, &'j Json)> {
        self.state().as_json().zip(delta.touched().as_json())
    }

    fn actor_of(&self, author: &Author) -> Result<ActorId, Error<ActorId>> {
        match author.0 {
            Some((actor, head)) if self.history.version.of(&actor) == head => Ok(actor),
            _ => ActorId::random().map_err(|why| Error::Lease(why.to_string())),
        }
    }

    pub(super) fn compact(
        &mut self,
        author: &mut Author,
        wall_ms: u64,
        horizon: Horizon<'_>,
        keep: Keep,
    ) -> Result<(), Error<ActorId>> {
        self.repair(author, wall_ms)?;
        let actor = self.actor_of(author)?;
        let others = match horizon {
            Horizon::Now => Some(Vec::new()),
            Horizon::Mark(mark) => Digest::from_bytes(mark).ok().map(|digest| vec![digest]),
        };
        let delta = others.and_then(|others| self.replica.state().compaction(&others, keep).ok()).unwrap_or_default();
        // No history has the change, so other nodes and devices catch up by a patch, and drop theirs.
        let (head, mut version) =
            (self.history.next(&actor, wall_ms, delta.to_bytes()).head(), self.history.version.clone());
        version.raise(&actor, head);
        author.0 = Some((actor, head));
        self.history.forget(&version);
        // The conflicts that a compaction drops are no removals to keep.
        let removed = std::mem::take(&mut self.removed);
        self.take(Advance::Jump(version), &delta);
        self.removed = if matches!(horizon, Horizon::Now) { RemovedRecords::default() } else { removed };
        Ok(())
    }

    pub(super) fn pull(&self, request: &Request<'_>, lives: &Lives, limit_bytes: u64) -> Result<Vec<u8>, Problem> {
        let (state, version) = (self.replica.state(), &self.history.version);
        version.agrees(&request.version)?;
        let theirs = Some(request.body).filter(|body| !body.is_empty()).map(Digest::from_bytes).transpose()?;
        let missing = self.history.missing(&request.version);
        let patch = |digest: &Digest<C>| vec![News::Patch(version.clone(), patch_for(state, digest).to_bytes())];
        let news = match (theirs, missing) {
            (Some(digest), _) => Some(patch(&digest)),
            (None, Some(_)) if request.may_lack_withheld() && state.has_tree_removals() => None,
            (None, Some(missing)) if !C::IS_TYPED && matches!(missing[..], [only] if !only.names_removed_keys) => {
                Some(vec![News::Changes(vec![missing[0].clone()])])
            }
            (None, Some(missing)) => {
                let news = news_of(state, &missing, Receiver::of(request, &self.history, &missing));
                news.or_else(|| request.version.is_empty().then(|| patch(&State::<C>::new().digest())))
            }
            (None, None) => None,
        };
        let mut answer = vec![Down::Opened(limit_bytes, lives.clone())];
        let mut parts = news.unwrap_or_else(|| {
            answer.push(Down::AskDigest);
            Vec::new()
        });
        for part in &mut parts {
            answer.push(match part {
                News::Changes(changes) => Down::Changes(std::mem::take(changes)),
                News::Patch(heads, patch) => Down::Patch(heads.clone(), patch),
            });
        }
        let ours = request.wants_digest.then(|| state.digest().to_bytes());
        answer.push(Down::Have(version.clone()));
        answer.extend(ours.as_deref().map(Down::Digest));
        Ok(Down::answer(&answer))
    }

    pub(super) fn push(&mut self, request: &Request<'_>) -> Result<(Part, Vec<u8>), Problem> {
        let (mut uploaded, mut part) = (Version::default(), vec![CHANGES]);
        let mut is_jump = false;
        let mut reveals = false;
        match Up::from_bytes(request.body)? {
            Up::Create => {}
            Up::Changes(changes) => {
                for change in &changes {
                    uploaded.raise(&change.actor, change.head());
                    if change.end_of_run.is_some() {
                        is_jump |= self.accept_run(change, &request.actors)?;
                    } else {
                        is_jump |= self.accept(change.clone(), &request.actors, &mut part)?;
                    }
                }
                reveals = changes.iter().any(|change| may_reveal(self.replica.state(), change));
            }
            Up::Patch([base, _], _) | Up::Refill([base, _], _) if !base.beyond(&self.history.version).is_empty() => {
                return Err(
                    ProblemKind::Missing.because("the node lacks edits that the device has left out of its patch")
                );
            }
            Up::Patch([_, version], patch) => {
                uploaded = version.only(|actor| request.actors.contains(actor));
                is_jump = self.accept_patch(&uploaded, patch, &request.actors)?;
            }
            Up::Refill([_, version], patch) => {
                let actors = version.beyond(&self.history.version).actors().copied().collect();
                is_jump = self.accept_patch(&version, patch, &actors)?;
                uploaded = version;
            }
            _ => return Err(ProblemKind::Invalid.because("a push must hold an upload")),
        }
        let part = match part.len() {
            _ if is_jump => Part::Snapshot,
            1 => Part::None,
            _ => Part::Changes(part),
        };
        let mut answer = vec![Down::Done(uploaded)];
        if reveals || (is_jump && C::IS_TYPED) {
            answer.push(Down::AskDigest);
        }
        Ok((part, Down::answer(&answer)))
    }

    /// Merges a patch that writes as these actors, and returns whether the hub lacked it.
    fn accept_patch(&mut self, version: &Version, patch: &[u8], actors: &BTreeSet<ActorId>) -> Result<bool, Problem> {
        self.history.version.agrees(version)?;
        let is_new = !version.beyond(&self.history.version).is_empty();
        if is_new {
            let patch = Patch::read(patch)?;
            patch.verify(self.replica.state())?;
            self.check(&patch.delta, actors)?;
            self.take(Advance::Jump(version.clone()), &patch.delta);
        }
        Ok(is_new)
    }

    /// Merges a run of a device's changes, and returns whether the hub lacked any. It may have the first ones.
    fn accept_run(&mut self, run: &Change, actors: &BTreeSet<ActorId>) -> Result<bool, Problem> {
        let ours = self.history.version.of(&run.actor);
        let [mut before, mut after] = [Version::default(), Version::default()];
        before.raise(&run.actor, run.after);
        after.raise(&run.actor, run.head());
        if !actors.contains(&run.actor) {
            return Err(not_own());
        }
        if ours.count < run.after.count {
            return Err(lacks_earlier());
        }
        self.history.version.agrees(&before).and(self.history.version.agrees(&after))?;
        let is_new = ours.count < run.count();
        if is_new {
            let (delta, _) = self.checked_delta(run, actors)?;
            self.take(Advance::Jump(after), &delta);
        }
        Ok(is_new)
    }

    fn checked_delta(&mut self, change: &Change, actors: &BTreeSet<ActorId>) -> Result<(Delta<C>, Fit), Problem> {
        let delta = Delta::from_bytes(&change.delta)?;
        if !delta.is_named() {
            return Err(ProblemKind::Invalid.because("a change must name the places that it edits"));
        }
        self.check(&delta, actors).map(|fit| (delta, fit))
    }

    /// Merges a device's change and appends it to `part`, unless the hub has it. Returns whether it is left out of the history instead.
    fn accept(&mut self, change: Change, actors: &BTreeSet<ActorId>, part: &mut Vec<u8>) -> Result<bool, Problem> {
        let (ours, head) = (self.history.version.of(&change.actor), change.head());
        if !actors.contains(&change.actor) {
            Err(not_own())
        } else if ours == change.after && head.count <= causal::MAX_COUNTER {
            let (delta, fit) = self.checked_delta(&change, actors)?;
            // A merge would take such a dot for one that was removed.
            if !minted(&delta.touched().dots()).intersection(self.replica.state().context()).is_empty() {
                return Err(SyncError::ActorReused.into());
            }
            if fit == Fit::ForStateOnly {
                let mut version = Version::default();
                version.raise(&change.actor, head);
                self.take(Advance::Jump(version), &delta);
                return Ok(true);
            }
            self.take(Advance::Change(change.clone()), &delta);
            // Otherwise the device has edited a value that this state no longer has, and the basis would not be its own.
            let is_current = self.jsons(&delta).is_some_and(|(ours, theirs)| ours.has_values_edited_by(theirs));
            let basis = if is_current { self.basis_of(&delta) } else { Dots::new() };
            stored_change::write(&change, &basis, part);
            Ok(false)
        } else if ours.count < change.after.count {
            Err(lacks_earlier())
        } else if ours == head || ours.count > head.count {
            Ok(false)
        } else {
            Err(SyncError::ActorReused.into())
        }
    }

    /// Checks that a delta writes only as these actors, builds only on what exists, and could come from an edit. Replicas
    /// might merge any other differently.
    fn check(&mut self, delta: &Delta<C>, actors: &BTreeSet<ActorId>) -> Result<Fit, Problem> {
        let state = self.replica.state();
        if !state.has_type_of(delta.touched()) {
            let why = "the device has edits of another type than the document's: reset its copy to discard them";
            return Err(ProblemKind::WrongType.because(why));
        }
        if !without(&minted(&delta.context().minus(state.context())), actors).is_empty() {
            return Err(
                ProblemKind::Missing.because("the edit builds on edits of others that the cluster does not have")
            );
        }
        if !state.has_anchors_of(delta.touched(), state.context()) {
            let why = "the edit builds on elements that the cluster lacks or has compacted; if this lasts, upgrade the client";
            return Err(ProblemKind::Missing.because(why));
        }
        if !without(&minted(&delta.touched().dots()), actors).is_empty() {
            return Err(ProblemKind::Forbidden.because("a device cannot write as another actor"));
        }
        let Some(fit) = fit_of(self.replica.state_mut(), delta) else {
            return Err(
                ProblemKind::Invalid.because("the delta has a dot at two places, or removes one that it does not name")
            );
        };
        self.replica.state_mut().check(delta).map_err(|_| SyncError::ActorReused)?;
        Ok(fit)
    }
}

fn not_own() -> Problem {
    ProblemKind::Forbidden.because("a device can upload only its own edits")
}

fn lacks_earlier() -> Problem {
    ProblemKind::Missing.because("the node lacks an earlier edit of this device")
}

/// Whether a sound delta may enter the history, from which other devices are sent it.
#[derive(Clone, Copy, PartialEq)]
enum Fit {
    ForHistory,
    ForStateOnly,
}

/// Returns `None` unless a delta holds each dot once, and the state will hold none of the others in its context.
fn fit_of<C: Synced>(state: &mut State<C>, delta: &Delta<C>) -> Option<Fit> {
    let (inside, mut count) = (held(delta.touched()), 0_u64);
    delta.touched().each_stray(&C::default(), &mut |_, run| count = count.saturating_add(run.last - run.first + 1));
    let removed = state.removed_by(delta, Purpose::AllDots);
    let others = delta.context().intersection(state.context()).minus(&inside).minus(&removed.dots());
    if state.retired.first_unknown(&others).is_some() {
        state.retired = Retired::of(&**state, state.context());
    }
    let is_sound = count == inside.len() && state.retired.first_unknown(&others).is_none();
    // A change that takes back the removal of a tree's node lacks the values that come back.
    is_sound.then(|| if removed.has_tree_removals() { Fit::ForStateOnly } else { Fit::ForHistory })
}

/// Returns the dots that belong to one writer. Any writer may use a derived one, also after another has.
fn minted(dots: &CausalContext<ActorId>) -> CausalContext<ActorId> {
    dots.minus(&from_counter(dots, FIRST_DERIVED))
}

fn without(context: &CausalContext<ActorId>, actors: &BTreeSet<ActorId>) -> CausalContext<ActorId> {
    let mut others = CausalContext::new();
    context.runs().filter(|(actor, _)| !actors.contains(actor)).for_each(|(actor, run)| others.insert_run(*actor, run));
    others
}
