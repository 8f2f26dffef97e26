//! Merging and encoding of an [`AwMap`]. It behaves as the [`DotMap`] of all its entries, packed or not.

use causal::{CausalContext, DecodeError, Dot, DoubleSpentDot, Hlc, Reader};

use crate::bytes::change::Changes;
use crate::bytes::defaults::Defaults;
use crate::bytes::item::key_bytes;
use crate::bytes::units::Units;
use crate::kernel::renaming::Renaming;
use crate::kernel::runs::VisitRun;
use crate::kernel::stable::Cut;
use crate::kernel::store::Removal;
use crate::kernel::undo::Renames;
use crate::types::map::packed::Packed;
use crate::types::map::{AwMap, Held};
use crate::types::tolerant::Keyed;
use crate::{DotMap, DotStore, Edit, Error, KeyBytes, StoreBytes, StoreReader, StoreWriter, Visit, Wanted};

impl<K: Ord + Clone, S: DotStore> AwMap<K, S> {
    pub(crate) fn find(&self, key: &K) -> Option<Held<'_, S>> {
        self.entries.get(key).map(Held::Plain).or_else(|| self.packed()?.get(key).map(Held::Unpacked))
    }

    /// Returns the packed entries.
    /// Returns the delta with what `copy` makes of each entry, unless that fails.
    pub(crate) fn copied(&self, copy: impl Fn(&K, &S) -> Option<(K, S)>) -> Option<Self> {
        let copies = self.all().map(|(key, store)| copy(key, &store));
        copies.filter(|it| it.as_ref().is_none_or(|(_, store)| !store.is_bottom())).collect::<Option<_>>().map(Self::of)
    }

    fn hidden(&self) -> impl Iterator<Item = (&K, S)> {
        self.packed().into_iter().flat_map(|packed| packed.iter())
    }

    /// Changes one entry of a state.
    fn change(&mut self, key: &K, change: impl FnOnce(&mut S)) {
        let Self { entries, packed, .. } = self;
        entries.update(key, |store| {
            Packed::take(packed, key).into_iter().for_each(|unpacked| *store = unpacked);
            change(store);
            !store.is_bottom() && !Packed::put(packed, key, store)
        });
    }

    /// Packs all entries of a state that can be packed.
    fn pack(&mut self) {
        self.entries.retain(|key, store| !Packed::put(&mut self.packed, key, store));
    }
}

impl<K: Ord + Clone, S: DotStore> Edit<'_, AwMap<K, S>> {
    pub(crate) fn clear_except(&mut self, is_kept: &dyn Fn(&K) -> bool) -> Result<(), Error<S::Actor>> {
        let mut keys = self.field(|map| &map.entries, |map| &mut map.entries).keys();
        keys.extend(self.base.and_then(AwMap::packed).into_iter().flat_map(|packed| packed.keys()).cloned());
        keys.into_iter().filter(|key| !is_kept(key)).try_for_each(|key| S::clear(&mut self.at(key)))
    }
}

impl<K: Ord + Clone, S: DotStore> DotStore for AwMap<K, S> {
    type Actor = S::Actor;

    const HAS_PAYLOADS: bool = S::HAS_PAYLOADS;

    crate::__by_field!({ entries } group shows repairs);

    fn agrees(&self, other: &Self) -> Result<(), DoubleSpentDot<S::Actor>> {
        if self.packed().is_none() && other.packed().is_none() {
            return self.entries.agrees(&other.entries);
        }
        other.all().try_for_each(|(key, theirs)| self.find(key).map_or(Ok(()), |ours| ours.agrees(&theirs)))
    }

    fn join(&mut self, own: &CausalContext<S::Actor>, other: &Self, theirs: &CausalContext<S::Actor>) {
        if self.packed().is_none() && other.packed().is_none() {
            self.entries.join(own, &other.entries, theirs);
            return self.pack();
        }
        let (ours, nothing) = (std::mem::take(self), S::default());
        let mut join = |key: &K, mut store: S, other: &S| {
            store.join(own, other, theirs);
            self.change(key, |entry| *entry = store);
        };
        let news = other.all().filter(|(key, _)| ours.find(key).is_none());
        news.for_each(|(key, new)| join(key, S::default(), &new));
        let Self { mut entries, packed, .. } = ours;
        entries.retain(|key, store| {
            join(key, std::mem::take(store), other.find(key).as_deref().unwrap_or(&nothing));
            false
        });
        for (key, store) in packed.iter().flat_map(|packed| packed.iter()) {
            join(key, store, other.find(key).as_deref().unwrap_or(&nothing));
        }
    }

    fn join_delta(&mut self, own: &CausalContext<S::Actor>, delta: &Self, theirs: &CausalContext<S::Actor>) {
        delta.entries.iter().for_each(|(key, part)| self.change(key, |store| store.join_delta(own, part, theirs)));
    }

    fn is_bottom(&self) -> bool {
        self.packed().is_none() && self.entries.is_bottom()
    }

    fn each_dot(&self, visit: &mut dyn FnMut(&Dot<S::Actor>)) {
        self.all().for_each(|(_, store)| store.each_dot(visit));
    }

    fn each_waiting(&self, visit: &mut dyn FnMut(&Dot<S::Actor>)) {
        self.entries.each_waiting(visit);
    }

    fn clear(place: &mut Edit<'_, Self>) -> Result<(), Error<S::Actor>> {
        place.clear_except(&|_| false)
    }

    fn part(&self, dots: &CausalContext<S::Actor>) -> Self {
        let parts = self.all().map(|(key, store)| (key, store.part(dots))).filter(|(_, part)| !part.is_bottom());
        Self::of(parts.map(|(key, part)| (key.clone(), part)).collect())
    }

    fn latest(&self) -> Hlc {
        self.entries.latest()
    }

    fn list(&mut self) {
        self.entries.list();
    }

    fn each_stray(&self, other: &Self, visit: &mut VisitRun<'_, S::Actor>) {
        let nothing = S::default();
        self.all().for_each(|(key, store)| store.each_stray(other.find(key).as_deref().unwrap_or(&nothing), visit));
    }

    fn each_garbage(&self, cut: &Cut<S::Actor>, visit: &mut VisitRun<'_, S::Actor>) {
        self.all().for_each(|(_, store)| store.each_garbage(cut, visit));
    }

    fn renamed(&self, renaming: &Renaming<S::Actor>) -> Option<Self> {
        self.copied(|key, store| Some((key.clone(), store.renamed(renaming)?)))
    }

    fn removed_by(&self, delta: &Self, removal: &Removal<S::Actor>) -> Self {
        if removal.includes_hidden() && !removal.is_named {
            return self.part(&removal.dots);
        }
        let mut removed = self.entries.removed_by(&delta.entries, removal);
        if removal.includes_hidden()
            && let Some(packed) = self.packed()
        {
            for (key, part) in delta.entries.iter() {
                packed.get(key).into_iter().for_each(|it| *removed.touch(key.clone()) = it.removed_by(part, removal));
            }
        }
        Self::of(removed)
    }

    fn revert(
        place: &mut Edit<'_, Self>,
        [added, removed]: [&Self; 2],
        renames: &mut Renames<S::Actor>,
    ) -> Result<(), Error<S::Actor>> {
        let nothing = S::default();
        added.entries.keys_with(&removed.entries).into_iter().try_for_each(|key| {
            let step = [added, removed].map(|it| it.entries.get(key).unwrap_or(&nothing));
            S::revert(&mut place.at(key.clone()), step, renames)
        })
    }
}

impl<K: KeyBytes, S: StoreBytes> AwMap<K, S> {
    fn packed_if_state(entries: DotMap<K, S>, from: &StoreReader<'_, S::Actor>) -> Self {
        let mut map = Self::of(entries);
        if !from.is_delta() {
            map.pack();
        }
        map
    }
}

impl<K: KeyBytes, S: StoreBytes> StoreBytes for AwMap<K, S> {
    const HAS_TREES: bool = S::HAS_TREES;

    fn name(out: &mut String) {
        out.push_str("aw-map(");
        DotMap::<K, S>::name(out);
        out.push(')');
    }

    fn write(&self, to: &mut StoreWriter<S::Actor>) {
        to.varint((self.entries.len() + self.packed().map_or(0, |packed| packed.keys().count())) as u64);
        let mut before = None;
        for (key, store) in self.all() {
            to.item(key, before.replace(key));
            store.write(to);
        }
    }

    fn read(from: &mut StoreReader<'_, S::Actor>) -> Result<Self, DecodeError> {
        DotMap::read(from).map(|entries| Self::packed_if_state(entries, from))
    }

    fn unload(&self, wanted: Wanted, path: &mut Vec<u8>, visit: &mut Visit<'_>) {
        path.push(0);
        let start = path.len();
        self.entries.unload(wanted, path, visit);
        for (key, store) in self.hidden().take_while(|_| wanted == Wanted::Places) {
            key.write_key(path);
            store.unload(wanted, path, visit);
            path.truncate(start);
        }
        path.pop();
    }

    fn load(&mut self, path: &mut Reader<'_>, record: &[u8]) -> Result<(), DecodeError> {
        let [0] = path.array()? else { return Err(path.refuse(causal::Reason::NotCanonical)) };
        self.entries.load(path, record)
    }

    fn write_tagged(&self, to: &mut StoreWriter<S::Actor>) {
        to.fields.undecodable += self.entries.iter().filter(|(key, it)| key.is_undecodable() && it.shows()).count();
        to.tagged_map(self.all().map(|(key, store)| (key_bytes(key), store)), |store, to| store.write_tagged(to));
    }

    fn read_tagged(from: &mut StoreReader<'_, S::Actor>) -> Result<Self, DecodeError> {
        DotMap::read_tagged(from).map(|entries| Self::packed_if_state(entries, from))
    }

    fn each_default(&self, stored: [Option<&Self>; 2], walk: &mut Defaults<'_, S::Actor>) {
        for (key, store) in self.all() {
            let stored = stored.map(|map| map?.find(key));
            walk.entry(&key_bytes(key), &*store, stored.each_ref().map(Option::as_deref));
        }
    }

    fn each_unit(&self, walk: &mut Units<S::Actor>) {
        self.all().for_each(|(key, store)| walk.inside(&key_bytes(key), &*store));
    }

    fn each_change(&self, effect: [&Self; 2], to: &mut Changes) {
        self.entries.each_change(effect.map(|it| &it.entries), to);
    }
}

impl<K: KeyBytes, S: StoreBytes> Keyed<S> for AwMap<K, S> {
    type Key = K;

    fn encoded_entries(&self) -> Vec<(Vec<u8>, S)> {
        self.all().map(|(key, store)| (key_bytes(key), S::clone(&store))).collect()
    }

    fn of_entries(entries: DotMap<K, S>, from: &StoreReader<'_, S::Actor>) -> Self {
        Self::packed_if_state(entries, from)
    }
}
