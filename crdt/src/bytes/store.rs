//! The binary encoding of the basic dot stores, `DotFun` and `DotMap`, and of the simplest payloads.

use causal::{ActorBytes, DecodeError, Dot, DotFun, Reader, Reason};

use crate::bytes::change::{ChangeKind, Changes};
use crate::bytes::item::key_bytes;
use crate::bytes::tagged::{NUMBER, VALUES};
use crate::bytes::undecodable::exact_key;
use crate::bytes::units::{Shown, Units};
use crate::bytes::{ItemBytes, KeyBytes, PayloadBytes, Place, StoreBytes, StoreReader, StoreWriter, Visit, Wanted};
use crate::{DotMap, DotStore};

/// ```text
/// actor << 1:varint, counter:signed, payload                          one dot, of an actor whose number that is
/// n << 1 | 1:varint, (actor:varint, counter:signed, payload) * n      none, or several
/// ```
impl<A: ActorBytes, V: PayloadBytes<A>> StoreBytes for DotFun<A, V> {
    const HAS_TREES: bool = false;

    fn name(out: &mut String) {
        V::name(out);
    }

    fn write(&self, to: &mut StoreWriter<A>) {
        write_place(self, to, V::write);
    }

    fn read(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        read_place(from, V::read)
    }

    fn unload(&self, wanted: Wanted, path: &mut Vec<u8>, visit: &mut Visit<'_>) {
        super::unload_whole(self, wanted, path, visit);
    }

    fn load(&mut self, path: &mut Reader<'_>, record: &[u8]) -> Result<(), DecodeError> {
        super::read_record(path, record).map(|live| *self = live)
    }

    fn write_tagged(&self, to: &mut StoreWriter<A>) {
        if V::IS_NUMBER {
            return to.tagged(NUMBER, self.is_empty(), |to| self.write(to));
        }
        to.fields.undecodable += self.iter().filter(|(_, payload)| payload.is_undecodable()).count();
        let counted = |payload: &V, to: &mut StoreWriter<A>| to.counted(&StoreWriter::record(|to| payload.write(to)));
        to.tagged(VALUES, self.is_empty(), |to| write_place(self, to, counted));
    }

    fn read_tagged(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        if V::IS_NUMBER {
            return from.tagged(NUMBER, Self::read);
        }
        from.tagged(VALUES, |from| read_place(from, |from| from.counted(V::of_record)))
    }

    fn each_unit(&self, walk: &mut Units<A>) {
        walk.whole(if V::IS_NUMBER { Shown::AsSum } else { Shown::AsSiblings }, self);
    }

    fn each_change(&self, effect: [&Self; 2], to: &mut Changes) {
        // A counter's reset is hidden, and changes the value if a concurrent total is live.
        if effect.iter().any(|it| it.shows() || (self.shows() && !it.is_empty())) {
            to.push(ChangeKind::Value);
        }
    }
}

fn write_place<A: ActorBytes, V>(
    live: &DotFun<A, V>,
    to: &mut StoreWriter<A>,
    write: impl Fn(&V, &mut StoreWriter<A>),
) {
    if let Some((dot, payload)) = live.iter().next().filter(|_| live.len() == 1) {
        to.only_dot(&dot.actor, dot.counter);
        return write(payload, to);
    }
    to.varint((live.len() as u64) << 1 | 1);
    for (dot, payload) in live.iter() {
        to.dot(dot);
        write(payload, to);
    }
}

fn read_place<'a, A: ActorBytes, V>(
    from: &mut StoreReader<'a, A>,
    read: impl Fn(&mut StoreReader<'a, A>) -> Result<V, DecodeError>,
) -> Result<DotFun<A, V>, DecodeError> {
    let head = from.varint()?;
    let mut live = DotFun::new();
    if head & 1 == 0 {
        let number = usize::try_from(head >> 1).ok().filter(|number| *number < from.actors.len());
        let dot = from.live_dot(number.ok_or(from.refuse(Reason::NotSeen))?)?;
        live.insert(dot, read(from)?);
        return Ok(live);
    }
    let mut last: Option<Dot<A>> = None;
    for _ in 0..head >> 1 {
        let number = from.number()?;
        let dot = from.live_dot(number)?;
        // Require ascending dots. Otherwise each insertion could shift all earlier ones.
        if last.as_ref().is_some_and(|last| *last >= dot) {
            return Err(from.refuse(Reason::NotCanonical));
        }
        live.insert(dot.clone(), read(from)?);
        last = Some(dot);
    }
    Ok(live)
}

/// ```text
/// n:varint, (key, store) * n        keys ascending
/// ```
impl<K: KeyBytes, S: StoreBytes> StoreBytes for DotMap<K, S> {
    const HAS_TREES: bool = S::HAS_TREES;

    fn each_default(&self, stored: [Option<&Self>; 2], walk: &mut super::defaults::Defaults<'_, S::Actor>) {
        for (key, store) in self.iter() {
            walk.entry(&super::item::key_bytes(key), store, stored.map(|map| map?.get(key)));
        }
    }

    fn each_unit(&self, walk: &mut Units<S::Actor>) {
        self.iter().for_each(|(key, store)| walk.inside(&key_bytes(key), store));
    }

    fn name(out: &mut String) {
        K::write_type_name(out);
        out.push(':');
        S::name(out);
    }

    fn write(&self, to: &mut StoreWriter<S::Actor>) {
        to.varint(self.len() as u64);
        let mut before = None;
        for (key, store) in self.iter() {
            to.item(key, before.replace(key));
            store.write(to);
        }
    }

    fn read(from: &mut StoreReader<'_, S::Actor>) -> Result<Self, DecodeError> {
        let mut entries: Vec<(K, S)> = Vec::new();
        for _ in 0..from.varint()? {
            let key = from.item(entries.last().map(|(key, _)| key))?;
            let store = S::read(from)?;
            if !from.is_delta() && store.is_bottom() {
                return Err(from.refuse(Reason::NotCanonical));
            }
            entries.push((key, store));
        }
        Ok(entries.into_iter().collect())
    }

    fn unload(&self, wanted: Wanted, path: &mut Vec<u8>, visit: &mut Visit<'_>) {
        if self.is_listed() {
            visit(path, Place::Listed);
        }
        if wanted == Wanted::Missing && !S::HAS_TREES {
            return;
        }
        let before = path.len();
        for (key, store) in self.iter() {
            key.write_key(path);
            store.unload(wanted, path, visit);
            path.truncate(before);
        }
    }

    fn load(&mut self, path: &mut Reader<'_>, record: &[u8]) -> Result<(), DecodeError> {
        self.touch(K::read_key(path)?).load(path, record)
    }

    fn write_tagged(&self, to: &mut StoreWriter<S::Actor>) {
        to.fields.undecodable += self.iter().filter(|(key, _)| key.is_undecodable()).count();
        to.tagged_map(self.iter().map(|(key, store)| (key_bytes(key), store)), S::write_tagged);
    }

    fn read_tagged(from: &mut StoreReader<'_, S::Actor>) -> Result<Self, DecodeError> {
        from.tagged_map(exact_key::<K>, S::read_tagged).map(Self::from_iter)
    }

    fn each_change(&self, [added, removed]: [&Self; 2], to: &mut Changes) {
        let nothing = S::default();
        for key in added.keys_with(removed) {
            let effect = [added, removed].map(|it| it.get(key).unwrap_or(&nothing));
            let store = self.get(key).filter(|store| store.shows());
            if store.is_some() || effect[1].shows() {
                to.under(key.path_segment(), store, effect);
            }
        }
    }
}

impl<A> PayloadBytes<A> for () {
    fn name(_: &mut String) {}

    fn write(&self, _: &mut StoreWriter<A>) {}

    fn read(_: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        Ok(())
    }
}

impl<A: ActorBytes> PayloadBytes<A> for bool {
    fn name(out: &mut String) {
        out.push_str(<bool as ItemBytes>::NAME);
    }

    fn write(&self, to: &mut StoreWriter<A>) {
        to.item(self, None);
    }

    fn read(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        from.item(None)
    }
}
