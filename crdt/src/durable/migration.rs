//! Migrations: edits that have one effect, however many replicas make them.
//!
//! Each *run* writes [units](crate::bytes::units), and [records] which edits it had seen. That [decides](rivals) between runs
//! that differ. If all have [missed an edit](upkeep), the migration runs again on a [basis].

mod basis;
mod edited;
mod records;
mod rerun;
mod rivals;
mod siblings;
pub(crate) mod upkeep;

use causal::{ActorBytes, ActorId, CausalContext, Dot, Hlc};
use xxhash_rust::xxh3::xxh3_64;

use crate::bytes::change::Changes;
use crate::bytes::units::{Naming, Units};
use crate::durable::defaults::draft;
use crate::durable::migration::records::{
    NOBODY, Numbers, Run, Table, UnitTags, edits_of, number_of_dot, unit_dots, unit_numbers, write_set,
};
use crate::durable::{Durable, Source, minter};
use crate::kernel::renaming::{FIRST_DERIVED, Renaming, new_side};
use crate::kernel::session::{Rename, Session};
use crate::{Delta, Edit, Error, PathSegment, State, Storage, StoreBytes};

/// The time of every migration: after the defaults, and before any edit.
const TIME: Hlc = Hlc(1);

fn id_of(name: &str) -> ActorId {
    ActorId(xxh3_64(format!("migration {name}").as_bytes()))
}

/// Returns the dot that says that a migration has run.
fn marker_of<A: ActorBytes + From<ActorId>>(id: ActorId) -> Dot<A> {
    Dot::new(A::from(id), FIRST_DERIVED)
}

impl<A, S, T> Durable<S, T>
where
    A: ActorBytes + From<ActorId> + Send + 'static,
    S: StoreBytes<Actor = A>,
    T: Storage,
{
    /// Runs a migration, unless one with this name has changed the object, here or at another replica. Returns whether it has
    /// changed anything now. Call it at each start. `change` gets the object before the migration, and an edit.
    ///
    /// Replicas that run it concurrently have one effect: what they write equally at a place counts once, and of different
    /// results that of the replica which had seen more stays. If the runs have missed an edit from before the migration,
    /// [`Self::unmigrated`] lists it, and [`Self::migrate_or_rerun`] migrates it.
    ///
    /// It does not run on an object that has only the defaults of this version of the app. It loses against a concurrent write
    /// to the same place, and cannot be undone. It does not cover what an old version writes after it has received the migration:
    /// to migrate each record when it arrives, put the record's key into the name.
    ///
    /// ```
    /// use crdt::prelude::*;
    ///
    /// #[derive(Clone, Debug, Default, PartialEq, Crdt)]
    /// struct Note {
    ///     title: LwwRegister<String>,
    ///     heading: Text,
    ///     unknown: Unknown,
    /// }
    ///
    /// let [mut a, mut b] = [(); 2].map(|()| Durable::<Note, _>::in_memory());
    /// a.edit(|note| note.title().set("Trip"))?;
    /// sync(&mut a, &mut b)?;
    /// for replica in [&mut a, &mut b] {
    ///     replica.migrate("heading", |old, note| match old.title.value() {
    ///         Some(title) => note.heading().push(title),
    ///         None => Ok(()),
    ///     })?;
    /// }
    /// sync(&mut a, &mut b)?;
    /// assert_eq!(a.heading.to_string(), "Trip");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Those of [`Self::edit`]. [`Error::Records`] if it writes to a store with a hand-written `DotStore`.
    pub fn migrate<E: From<Error<A>>>(
        &mut self,
        name: &str,
        change: impl FnOnce(&S, &mut Edit<'_, S>) -> Result<(), E>,
    ) -> Result<bool, E> {
        self.migrate_as(name, false, change)
    }

    /// Like [`Self::migrate`], and runs the migration again if it has missed an edit. Call it at each start, and after a sync.
    ///
    /// `change` then gets the object as it was before the migration, with that edit. So it must read only its argument.
    ///
    /// # Errors
    /// Those of [`Self::migrate`].
    pub fn migrate_or_rerun<E: From<Error<A>>>(
        &mut self,
        name: &str,
        change: impl FnOnce(&S, &mut Edit<'_, S>) -> Result<(), E>,
    ) -> Result<bool, E> {
        if self.is_migrated(name) { self.migrate_again(id_of(name), change) } else { self.migrate(name, change) }
    }

    /// Returns the places of the edits that were made before their authors had a migration, and that it has missed. O(n) if
    /// there are any. The empty path stands for edits that have no place, such as removals.
    ///
    /// A call of [`Self::migrate_or_rerun`] usually migrates them. It cannot if this replica no longer has the object from before the
    /// migration, if its `change` fails on that, or if a new result would bring back what has been deleted from a migrated `Text` or `List`.
    #[must_use]
    pub fn unmigrated(&self, name: &str) -> Vec<Vec<PathSegment>> {
        let missed = self.migration(id_of(name)).missed();
        if missed.is_empty() {
            return Vec::new();
        }
        let dots = self.state().dots().dots().filter(|dot| missed.contains(&number_of_dot(dot))).collect();
        let events = Changes::of(&**self, &[self.part(&dots), S::default()], false);
        let mut paths: Vec<_> = events.into_iter().map(|event| event.path).collect();
        paths.dedup();
        if paths.is_empty() { vec![Vec::new()] } else { paths }
    }

    /// Like [`Self::migrate`]. A newcomer has not seen the document yet, so its results lose against all others.
    pub(crate) fn migrate_as<E: From<Error<A>>>(
        &mut self,
        name: &str,
        is_newcomer: bool,
        change: impl FnOnce(&S, &mut Edit<'_, S>) -> Result<(), E>,
    ) -> Result<bool, E> {
        let id = id_of(name);
        if self.is_migrated(name) {
            self.judge_runs()?;
            return Ok(false);
        }
        self.migrations.idle.insert(id);
        if self.state().context().is_empty() || self.has_only_own_defaults() {
            return Ok(false);
        }
        let (drafted, renames) = Self::draft_run(id, self.shown_state(), None, change)?;
        if drafted.is_empty() {
            return Ok(false);
        }
        let seen = edits_of(self.state().context(), &self.history.version, &|_| true);
        let mut run = Run { seen, is_newcomer, ..Run::default() };
        let (mut delta, _) = self.named(id, self.shown_state(), &drafted, &mut run)?;
        self.keep_basis(id);
        let wall_ms = self.wall_ms();
        if !renames.is_empty() {
            self.add_renames(&mut delta, &renames, wall_ms)?;
        }
        self.commit(delta, Source::Edit, wall_ms)?;
        Ok(true)
    }

    /// Adds moves to the delta of a run. They are one change, so that no crash leaves a migration without them.
    ///
    /// A move gives what it takes the dots of this replica, and [`rivals`] could not recognize a unit by those. So the moves are
    /// concurrent with the run. Its units follow them in a repair, which keeps their counters.
    fn add_renames(&mut self, run: &mut Delta<S>, renames: &[Rename<A>], wall_ms: u64) -> Result<(), Error<A>> {
        let mut state = self.shown_state().clone();
        let rename_all = |root: &mut Edit<'_, S>| renames.iter().try_for_each(|rename| S::make_rename(root, rename));
        let (moves, ()) = self.replica.prepare_on(Some(&*state), wall_ms, rename_all)?;
        state.take(run);
        let repairs = self.replica.prepare_merge(state, &moves, wall_ms)?;
        run.group(&moves)?;
        Ok(run.group(&repairs)?)
    }

    /// Compares the runs that have arrived while the app was closed.
    fn judge_runs(&mut self) -> Result<(), Error<A>> {
        if self.settle_migrations()? { self.repair() } else { Ok(()) }
    }

    pub(crate) fn is_migrated(&self, name: &str) -> bool {
        self.state().context().contains(&marker_of(id_of(name)))
    }

    /// Returns the draft of a run, and the moves that must follow it. A rerun passes the `present` object.
    fn draft_run<E: From<Error<A>>>(
        id: ActorId,
        old: &S,
        present: Option<&S>,
        change: impl FnOnce(&S, &mut Edit<'_, S>) -> Result<(), E>,
    ) -> Result<(Delta<S>, Vec<Rename<A>>), E> {
        let mut session = Session::new(Box::new(minter::<S>(id, &State::new())));
        session.at = TIME;
        // Notes name dots, and would differ from replica to replica.
        session.derivation = None;
        let (touched, done) = crate::kernel::replica::draft(old, &mut session, |root| {
            change(old, root)?;
            Ok(S::postpone_renames(root, present)?)
        });
        done.map(|renames| (Delta::new(touched, session.context), renames))
    }

    /// Returns the delta of a run under the dots that every replica gives it, and the units that it writes. Completes its record.
    fn named(
        &self,
        id: ActorId,
        old: &State<S>,
        drafted: &Delta<S>,
        run: &mut Run,
    ) -> Result<(Delta<S>, Numbers), Error<A>> {
        let removed = old.part(&drafted.context().intersection(old.context()));
        let mut anchors = old.context().clone();
        anchors.union(drafted.context());
        let lost = unit_dots(&id.into(), &self.migration(id).lost);
        let naming = Units::names(
            drafted.touched(),
            Naming::new(id.into(), anchors.clone(), lost.clone(), Units::input(&**old).tags, run.is_newcomer),
        );
        let refusal =
            || Error::Records("a migration cannot write to a store with a hand-written `DotStore`".to_owned());
        let copy =
            drafted.touched().renamed(&Renaming::new(&naming.names, None).with_anchors(anchors)).ok_or_else(refusal)?;
        let units = new_side(&naming.names);
        let mut own_units = Numbers::new();
        for (_, unit) in units.minus(&new_side(&naming.permanent)).runs() {
            own_units.union(&unit_numbers(unit));
        }
        run.units.union(&own_units);
        let records = naming.tags.values().map(|tag| Dot::new(NOBODY, *tag)).collect();
        run.describe_input(&old.dots(), &removed.dots(), records, &UnitTags::read(old.context()));

        let mut dots: CausalContext<A> = units.minus(self.state().context());
        let written = copy.part(&dots);
        dots.insert(marker_of(id));
        run.change = self.next_change();
        run.write(id, &mut dots);
        for (first, tag) in naming.tagged {
            UnitTags::write(first, tag, &mut dots);
        }
        if !lost.is_empty() || run.units != own_units {
            Table::Renamed.add(write_set(&run.units, &mut dots), &mut dots);
        }
        Table::Upkeep.add(self.next_change(), &mut dots);
        let delta = draft(id, |root| {
            root.erase(&removed)?;
            root.paste(&written, &dots);
            Ok::<(), Error<A>>(())
        })?;
        Ok((delta, own_units))
    }
}
