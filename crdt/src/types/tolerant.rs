//! [`Tolerant`], a map that keeps the entries whose keys this version of an app cannot decode.

use std::ops::Deref;

use causal::{DecodeError, Reader};

use crate::bytes::change::{ChangeKind, Changes};
use crate::bytes::defaults::Defaults;
use crate::bytes::item::key_bytes;
use crate::bytes::undecodable::exact_key;
use crate::bytes::units::Units;
use crate::{Boxed, DotMap, DotStore, KeyBytes, StoreBytes, StoreReader, StoreWriter, Visit, Wanted};

/// A map `M` with values `S`. Reads go to the entries that it knows.
#[derive(Clone, Debug)]
pub(crate) struct Tolerant<M, S> {
    pub(crate) known: M,
    undecodable: Boxed<DotMap<Vec<u8>, S>>,
}

impl<M: Default, S> Default for Tolerant<M, S> {
    fn default() -> Self {
        Self { known: M::default(), undecodable: Boxed::default() }
    }
}

impl<M: PartialEq, S: PartialEq> PartialEq for Tolerant<M, S> {
    fn eq(&self, other: &Self) -> bool {
        let [ours, theirs] = [self, other].map(|it| it.undecodable.store().into_iter().flat_map(DotMap::pairs));
        self.known == other.known && ours.eq(theirs)
    }
}

impl<M: Eq, S: Eq> Eq for Tolerant<M, S> {}

impl<M, S> Deref for Tolerant<M, S> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.known
    }
}

impl<M: DotStore, S: DotStore<Actor = M::Actor>> DotStore for Tolerant<M, S> {
    type Actor = M::Actor;

    const HAS_PAYLOADS: bool = M::HAS_PAYLOADS;

    crate::__by_field!(
        { known undecodable }
        agrees join join_delta group visitors shows clear copies renamed repairs removed_by revert
    );
}

/// A map whose tagged encoding is that of a [`DotMap`].
pub(crate) trait Keyed<S: StoreBytes>: StoreBytes<Actor = S::Actor> {
    type Key: KeyBytes;

    /// Returns copies of the entries, with the bytes of their keys.
    fn encoded_entries(&self) -> Vec<(Vec<u8>, S)>;

    fn of_entries(entries: DotMap<Self::Key, S>, from: &StoreReader<'_, S::Actor>) -> Self;
}

impl<K: KeyBytes, S: StoreBytes> Keyed<S> for DotMap<K, S> {
    type Key = K;

    fn encoded_entries(&self) -> Vec<(Vec<u8>, S)> {
        self.iter().map(|(key, store)| (key_bytes(key), store.clone())).collect()
    }

    fn of_entries(entries: Self, _: &StoreReader<'_, S::Actor>) -> Self {
        entries
    }
}

/// Only the tagged encoding can have keys that are undecodable.
impl<M: Keyed<S>, S: StoreBytes> StoreBytes for Tolerant<M, S> {
    const HAS_TREES: bool = M::HAS_TREES;

    fn name(out: &mut String) {
        M::name(out);
    }

    fn write(&self, to: &mut StoreWriter<S::Actor>) {
        self.known.write(to);
    }

    fn read(from: &mut StoreReader<'_, S::Actor>) -> Result<Self, DecodeError> {
        Ok(Self { known: M::read(from)?, undecodable: Boxed::default() })
    }

    fn unload(&self, wanted: Wanted, path: &mut Vec<u8>, visit: &mut Visit<'_>) {
        self.known.unload(wanted, path, visit);
    }

    fn load(&mut self, path: &mut Reader<'_>, record: &[u8]) -> Result<(), DecodeError> {
        self.known.load(path, record)
    }

    fn write_tagged(&self, to: &mut StoreWriter<S::Actor>) {
        let Some(undecodable) = self.undecodable.store() else { return self.known.write_tagged(to) };
        to.fields.undecodable += undecodable.iter().filter(|(_, store)| store.shows()).count();
        let others = undecodable.iter().map(|(key, store)| (key.clone(), store.clone()));
        to.tagged_map(self.known.encoded_entries().into_iter().chain(others), |store, to| store.write_tagged(to));
    }

    fn read_tagged(from: &mut StoreReader<'_, S::Actor>) -> Result<Self, DecodeError> {
        let key_of = |bytes: &[u8]| Ok(exact_key::<M::Key>(bytes).map_err(|_| bytes.to_vec()));
        let (mut known, mut undecodable) = (Vec::new(), Boxed::<DotMap<Vec<u8>, S>>::default());
        for (key, store) in from.tagged_map(key_of, S::read_tagged)? {
            match key {
                Ok(key) => known.push((key, store)),
                Err(bytes) => *undecodable.store_mut().touch(bytes) = store,
            }
        }
        Ok(Self { known: M::of_entries(known.into_iter().collect(), from), undecodable })
    }

    fn each_change(&self, effect: [&Self; 2], to: &mut Changes) {
        if effect.iter().any(|it| it.undecodable.shows()) {
            to.push(ChangeKind::Undecodable);
        }
        self.known.each_change(effect.map(|it| &it.known), to);
    }

    fn each_default(&self, stored: [Option<&Self>; 2], walk: &mut Defaults<'_, S::Actor>) {
        self.known.each_default(stored.map(|it| it.map(|it| &it.known)), walk);
    }

    fn each_unit(&self, walk: &mut Units<S::Actor>) {
        self.known.each_unit(walk);
    }
}
