//! The binary encoding of the basic dot stores, `DotFun` and `DotMap`, and of the simplest payloads.

use causal::{ActorBytes, DecodeError, Dot, DotFun, Reader, Reason};

use crate::DotMap;
use crate::bytes::{ItemBytes, KeyBytes, PayloadBytes, Place, StoreBytes, StoreReader, StoreWriter, Visit, Wanted};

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
        let only = self.iter().next().filter(|_| self.len() == 1);
        if let Some((dot, payload)) = only {
            let number = to.number(&dot.actor);
            to.varint(u64::from(number) << 1);
            to.counter(number, dot.counter);
            return payload.write(to);
        }
        to.varint((self.len() as u64) << 1 | 1);
        for (dot, payload) in self.iter() {
            to.dot(dot);
            payload.write(to);
        }
    }

    fn read(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        let head = from.varint()?;
        let mut live = Self::new();
        if head & 1 == 0 {
            let number = usize::try_from(head >> 1).ok().filter(|number| *number < from.actors.len());
            let dot = from.live_dot(number.ok_or(from.refuse(Reason::NotSeen))?)?;
            live.insert(dot, V::read(from)?);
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
            live.insert(dot.clone(), V::read(from)?);
            last = Some(dot);
        }
        Ok(live)
    }

    fn unload(&self, wanted: Wanted, path: &mut Vec<u8>, visit: &mut Visit<'_>) {
        if wanted == Wanted::Places {
            let is_empty = self.is_empty();
            visit(path, if is_empty { Place::Empty } else { Place::Lives(StoreWriter::record(|to| self.write(to))) });
        }
    }

    fn load(&mut self, path: &mut Reader<'_>, record: &[u8]) -> Result<(), DecodeError> {
        super::read_record(path, record).map(|live| *self = live)
    }
}

/// ```text
/// n:varint, (key, store) * n        keys ascending
/// ```
impl<K: KeyBytes, S: StoreBytes> StoreBytes for DotMap<K, S> {
    const HAS_TREES: bool = S::HAS_TREES;

    fn name(out: &mut String) {
        out.push_str(K::NAME);
        out.push(':');
        S::name(out);
    }

    fn write(&self, to: &mut StoreWriter<S::Actor>) {
        to.varint(self.len() as u64);
        let mut before = None;
        for (key, store) in self.iter() {
            to.item(key, before);
            store.write(to);
            before = Some(key);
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
