//! Migrations: edits that have one effect, however many replicas make them.

use causal::{ActorBytes, ActorId, CausalContext, Dot, Hlc};
use xxhash_rust::xxh3::xxh3_64;

use crate::bytes::units::Units;
use crate::durable::defaults::draft;
use crate::durable::{Durable, Source, minter};
use crate::kernel::renaming::{FIRST_DERIVED, Renaming, new_side};
use crate::kernel::session::Session;
use crate::{Delta, Edit, Error, State, Storage, StoreBytes};

/// The time of every migration: after the defaults, and before any edit.
const TIME: Hlc = Hlc(1);

impl<A, S, T> Durable<S, T>
where
    A: ActorBytes + From<ActorId> + Send + 'static,
    S: StoreBytes<Actor = A>,
    T: Storage,
{
    /// Runs a migration, unless one with this name has changed the object, here or at another replica. Returns whether it has
    /// changed anything now. Call it at each start. `change` gets the object as it is, and an edit of it.
    ///
    /// It does not run on an object that has only the defaults of this version of the app.
    ///
    /// Replicas that run it concurrently have one effect: what they write equally at a place counts once. If they have read
    /// different values, a register or a JSON value has both results as concurrent writes. Of two results in a text, list or
    /// counter, the one with more elements stays, unless an edit has replaced the other. So keep the old field for as long as
    /// replicas of the old version may edit it.
    ///
    /// A migration loses against a concurrent edit, and cannot be undone. It does not cover what an old version writes later:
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

    /// Like [`Self::migrate`]. A newcomer has not seen the document yet, so its results lose against all others.
    pub(crate) fn migrate_as<E: From<Error<A>>>(
        &mut self,
        name: &str,
        is_newcomer: bool,
        change: impl FnOnce(&S, &mut Edit<'_, S>) -> Result<(), E>,
    ) -> Result<bool, E> {
        if self.state().context().is_empty() || self.has_only_own_defaults() {
            return Ok(false);
        }
        let id = ActorId(xxh3_64(format!("migration {name}").as_bytes()));
        let marker = Dot::new(A::from(id), FIRST_DERIVED);
        if self.state().context().contains(&marker) {
            // Another run may have arrived while the app was closed.
            if !std::mem::replace(&mut self.has_looked_for_rivals, true) {
                self.has_new_units = true;
            }
            self.remove_rivals()?;
            return Ok(false);
        }
        let (base, mut session) = (&**self, Session::new(Box::new(minter::<S>(id, &State::new()))));
        // Notes name dots, and would differ from replica to replica.
        (session.at, session.derivation) = (TIME, None);
        let (touched, done) = crate::kernel::replica::draft(base, &mut session, |root| change(base, root));
        done?;
        if session.context.is_empty() {
            return Ok(false);
        }
        let delta = self.named((&touched, &session.context), id, marker, is_newcomer)?;
        let wall_ms = self.wall_ms();
        self.commit(delta, Source::Edit, wall_ms)?;
        Ok(true)
    }

    /// Returns the delta of a migration under the dots that every replica gives it.
    fn named(
        &self,
        (touched, context): (&S, &CausalContext<A>),
        id: ActorId,
        marker: Dot<A>,
        is_newcomer: bool,
    ) -> Result<Delta<S>, Error<A>> {
        let mut anchors = self.state().context().clone();
        self.defaults.iter().for_each(|defaults| anchors.union(defaults.pending.context()));
        let removed = self.part(&context.intersection(&anchors));
        anchors.union(context);
        let names = Units::names(touched, id.into(), anchors.clone(), is_newcomer);
        let refusal =
            || Error::Records("a migration cannot write to a store with a hand-written `DotStore`".to_owned());
        let copy = touched.renamed(&Renaming::new(&names, None).with_anchors(anchors)).ok_or_else(refusal)?;
        let mut dots = new_side(&names);
        let written = copy.part(&dots);
        dots.insert(marker);
        draft(id, |root| {
            root.erase(&removed)?;
            root.paste(&written, &dots);
            Ok(())
        })
    }

    /// Removes what concurrent runs of a migration have written beside the result that stays. O(n) after one has arrived.
    pub(crate) fn remove_rivals(&mut self) -> Result<(), Error<A>> {
        if self.has_new_units {
            let state = self.state();
            let [losers, marks] = Units::losers(&**state, state.context());
            let delta = draft(self.id, |root| {
                root.paste(&S::default(), &marks);
                root.erase(&state.part(&losers))
            })?;
            let wall_ms = if delta.is_empty() { 0 } else { self.wall_ms() };
            self.commit(delta, Source::Repair, wall_ms)?;
            self.has_new_units = false;
        }
        Ok(())
    }
}
