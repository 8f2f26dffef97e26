//! Finds the edits that the runs of migrations have missed, and removes the results that lose.
//!
//! Only an edit whose author had seen no run is sure to use the old schema. A replica knows that of all that it has when the
//! first run arrives, and of all that a node or a peer without a run has.

use causal::{ActorBytes, ActorId, CausalContext};

use crate::btree::{BTreeMap, BTreeSet};
use crate::bytes::units::{mark_of, migrated_runs};
use crate::durable::defaults::draft;
use crate::durable::migration::basis::{Basis, merged};
use crate::durable::migration::edited::Edited;
use crate::durable::migration::records::{
    Migration, Numbers, Table, edits_of, number_of_change, number_of_dot, write_set,
};
use crate::durable::migration::{marker_of, rivals};
use crate::durable::{Durable, Source};
use crate::sync::history::Version;
use crate::{Delta, Error, Patch, Storage, StoreBytes};

/// Each basis is as large as the saved object, and holds what has been deleted since.
const MAX_BASES: usize = 8;
pub(crate) const BASIS_LIFETIME_MS: u64 = 30 * 24 * 3_600 * 1_000;

#[derive(Default)]
pub(in crate::durable) struct Upkeep {
    /// Whether nothing of a migration has arrived since the last upkeep.
    pub(super) is_done: bool,
    /// For each migration: the earlier edits that are not recorded yet.
    earlier: BTreeMap<ActorId, Numbers>,
    /// The migrations that the app has called with nothing to do. Its edits use their schema.
    pub(super) idle: BTreeSet<ActorId>,
}

impl Upkeep {
    pub(in crate::durable) fn observe<A: ActorBytes + From<ActorId>>(&mut self, delta: &CausalContext<A>) {
        self.is_done &= migrated_runs(delta).next().is_none() && Table::Upkeep.read(delta).is_empty();
    }
}

/// Returns whether a delta is the run of a migration, or its upkeep.
#[cfg(all(feature = "hub", any(unix, windows)))]
pub(crate) fn is_of_migration<S: StoreBytes<Actor = ActorId>>(delta: &Delta<S>) -> bool {
    !Migration::ids(delta.context()).is_empty() || !Table::Upkeep.read(delta.context()).is_empty()
}

impl<A, S, T> Durable<S, T>
where
    A: ActorBytes + From<ActorId> + Send + 'static,
    S: StoreBytes<Actor = A>,
    T: Storage,
{
    pub(super) fn basis(&self, id: ActorId) -> Option<Basis<'_, A>> {
        Basis::decode(self.log.bases.get(&id)?).ok()
    }

    fn ids_of_bases(&self) -> Vec<ActorId> {
        self.log.bases.keys().copied().collect()
    }

    pub(super) fn migration(&self, id: ActorId) -> Migration {
        let mut migration = Migration::read(id, self.state().context());
        if let Some(earlier) = self.migrations.earlier.get(&id) {
            migration.earlier.union(earlier);
        }
        migration
    }

    /// Keeps the object as the basis of a migration that it lacks.
    pub(super) fn keep_basis(&mut self, id: ActorId) {
        if self.log.bases.len() >= MAX_BASES {
            self.drop_bases(BASIS_LIFETIME_MS);
        }
        if self.log.bases.len() < MAX_BASES {
            let wall_ms = (self.options.clock)();
            self.log.set_basis(id, Basis::encode(self.shown_state(), &self.history.version, wall_ms));
        }
    }

    /// Drops the bases of this age. One whose migration is about to run again stays twice as long.
    pub(crate) fn drop_bases(&mut self, age_ms: u64) {
        for id in self.ids_of_bases() {
            let wall_ms = (self.options.clock)();
            let is_needed = |basis: Basis<'_, A>| {
                let own_age_ms = wall_ms.saturating_sub(basis.made_ms);
                own_age_ms < age_ms || (own_age_ms < 2 * age_ms && basis.improves(&self.migration(id)))
            };
            if !self.basis(id).is_some_and(is_needed) {
                self.log.drop_basis(id);
            }
        }
    }

    fn note_earlier(&mut self, id: ActorId, edits: &Numbers) {
        self.migrations.earlier.entry(id).or_default().union(edits);
        self.migrations.is_done = false;
    }

    /// Lists the edits of the results that are about to lose by these marks. Another replica may have judged without them.
    fn note_edited_losers(&mut self, marks: &CausalContext<A>) {
        let edited = Edited::of(&**self.state(), &Migration::all(self.state().context()));
        for (actor, unit) in edited.siblings.runs().filter(|(actor, unit)| marks.contains(&mark_of(*actor, unit.first)))
        {
            self.replica.findings.edited_losers.insert_run(actor.clone(), unit);
        }
        for (id, first) in edited.others {
            if marks.contains(&mark_of(&first.actor, first.counter)) {
                self.note_earlier(id, &Numbers::new().with(number_of_dot(&first)));
            }
        }
    }

    /// Notes this replica's edits before it merges the first run of a migration, or the verdict on some.
    pub(in crate::durable) fn observe_migrations(&mut self, delta: &Delta<S>) {
        let upkeep = Table::Upkeep.read(delta.context());
        if !upkeep.is_empty() && !Table::Upkeep.read(self.state().context()).covers(&upkeep) {
            self.note_edited_losers(delta.context());
        }
        for id in Migration::ids(delta.context()) {
            let context = self.state().context();
            if context.contains(&marker_of(id)) || self.migrations.idle.contains(&id) {
                continue;
            }
            let edits = edits_of(context, &self.history.version, &|_| true);
            if !edits.is_empty() && !Migration::read(id, delta.context()).runs.iter().any(|run| run.seen.covers(&edits))
            {
                self.note_earlier(id, &edits);
                self.keep_basis(id);
            }
        }
    }

    /// Gives a patch to the bases of the migrations that its sender lacks, before the object merges it.
    pub(in crate::durable) fn observe_patch(&mut self, version: &Version<A>, patch: &Patch<S>) {
        for id in self.ids_of_bases() {
            if patch.senders_context().contains(&marker_of(id)) {
                continue;
            }
            self.note_earlier(id, &edits_of(patch.senders_context(), version, &|_| true));
            self.update_basis(id);
            let Some(mut basis) = self.basis(id) else { continue };
            // The patch leaves out what the object has, so the basis must have that too.
            let omitted = patch.senders_context().intersection(self.state().context());
            if let Some(state) = basis.state::<S>().filter(|state| state.context().covers(&omitted))
                && let Ok(state) = merged(state, std::slice::from_ref(&patch.delta), &CausalContext::new())
            {
                basis.version.join(version);
                self.log.set_basis(id, Basis::encode(&state, &basis.version, basis.made_ms));
            }
        }
    }

    /// Notes the edits that a node holds, for the migrations of which it holds no run. No upload may be under way.
    #[cfg(feature = "hub")]
    pub(crate) fn observe_node(&mut self, stored: &Version<A>) {
        for id in self.ids_of_bases() {
            let context = self.state().context();
            if Table::Runs(id).read(context).intersection(&super::records::changes_of(stored)).is_empty() {
                let is_stored =
                    |actor: &A| (1..=stored.of(actor).count).contains(&self.history.version.of(actor).count);
                self.note_earlier(
                    id,
                    &edits_of(context, &self.history.version, &is_stored).minus(&Table::Renamed.read(context)),
                );
            }
        }
    }

    /// Returns whether this replica has runs that a node lacks, and the node has another run of each of their migrations.
    #[cfg(feature = "hub")]
    pub(crate) fn has_only_repeated_runs(&self, stored: &Version<A>) -> bool {
        let context = self.state().context();
        let at_node = super::records::changes_of(stored);
        let mut unsent: Vec<Numbers> =
            Migration::ids(context).into_iter().map(|id| Table::Runs(id).read(context)).collect();
        unsent.retain(|runs| !at_node.covers(runs));
        !unsent.is_empty() && unsent.iter().all(|runs| !runs.intersection(&at_node).is_empty())
    }

    /// Returns the migrations that had run before a basis was taken.
    pub(super) fn migrations_in(&self, basis: &Basis<'_, A>) -> Vec<ActorId> {
        let context = self.state().context();
        let mut ids = Migration::ids(context);
        ids.retain(|id| !Table::Runs(*id).read(context).intersection(&basis.upkeep).is_empty());
        ids
    }

    /// Merges the earlier edits into a basis, as far as the history has them, and the further runs of the migrations in it.
    fn update_basis(&mut self, id: ActorId) {
        let Some(mut basis) = self.basis(id) else { return };
        let context = self.state().context();
        let earlier = self.migration(id).earlier;
        let upkeep = Table::Upkeep.read(context);
        let mut runs = Numbers::new();
        for other in self.migrations_in(&basis) {
            runs.union(&Table::Runs(other).read(context).minus(&basis.upkeep));
        }
        let mut deltas = Vec::new();
        for change in &self.history.recent {
            let number = |count| number_of_change(&change.actor, count);
            let count = change.after.count + 1;
            let is_next = basis.version.of(&change.actor).count + 1 == count;
            // A change that is no edit is earlier if its actor's next edit is.
            let mut later = (count..=self.history.version.of(&change.actor).count).map(number);
            if is_next
                && (change.head().at_ms == 0
                    || later.find(|it| !upkeep.contains(it)).is_some_and(|it| earlier.contains(&it)))
            {
                basis.version.raise(&change.actor, change.head());
            } else if !runs.contains(&number(count)) {
                continue;
            }
            let Ok(delta) = Delta::<S>::from_own_bytes(&change.delta) else { return };
            deltas.push(delta);
        }
        if !deltas.is_empty()
            && let Some(state) = basis.state::<S>()
            && let Ok(state) = merged(state, &deltas, &CausalContext::new())
            && !state.context().contains(&marker_of(id))
        {
            self.log.set_basis(id, Basis::encode(&state, &basis.version, basis.made_ms));
        }
    }

    /// Records the earlier edits, and removes the results that lose. Returns whether it has written anything.
    pub(crate) fn settle_migrations(&mut self) -> Result<bool, Error<A>> {
        if self.migrations.is_done {
            return Ok(false);
        }
        for id in self.ids_of_bases() {
            self.update_basis(id);
        }
        let mut verdict = rivals::judge(&**self.state(), self.state().context());
        if !verdict.losers.is_empty() {
            self.note_edited_losers(&verdict.records);
        }
        let state = self.state();
        for (id, edits) in &self.migrations.earlier {
            let migration = Migration::read(*id, state.context());
            let news = edits.minus(&migration.earlier);
            if !news.is_empty() && !migration.runs.is_empty() {
                Table::Earlier(*id).add(write_set(&news, &mut verdict.records), &mut verdict.records);
            }
        }
        let has_news = !verdict.records.is_empty();
        if has_news {
            Table::Upkeep.add(self.next_change(), &mut verdict.records);
            let delta = draft(self.id, |root| {
                root.paste(&S::default(), &verdict.records);
                root.erase(&state.part(&verdict.losers))
            })?;
            let wall_ms = self.wall_ms();
            self.commit(delta, Source::Repair, wall_ms)?;
            self.replica.findings.remove_copies_of(&verdict.losers);
        }
        self.migrations.earlier.clear();
        self.migrations.is_done = true;
        Ok(has_news)
    }

    pub(super) fn next_change(&self) -> u64 {
        number_of_change(self.actor(), self.history.version.of(self.actor()).count + 1).counter
    }
}
