//! The binary encoding of the types that are built on dot stores.

use std::collections::BTreeMap;

use causal::{ActorBytes, DecodeError, Dot, DotFun, Hlc, MAX_COUNTER, Reader, Reason};

use crate::bytes::change::{ChangeKind, Changes};
use crate::bytes::item::key_bytes;
use crate::bytes::tagged::BOX;
use crate::bytes::undecodable::exact_key;
use crate::bytes::units::Units;
use crate::bytes::{ItemBytes, KeyBytes, PayloadBytes, Place, StoreBytes, StoreReader, StoreWriter, Visit, Wanted};
use crate::sequence::rope::{PageItem, Rope};
use crate::types::register::{Held, Stamped};
use crate::types::zset::Scored;
use crate::{Boxed, Contribution, Deadline, Decimal, DotMap, DotStore as _, Log, Mark, Num, Scalar, Seen, Tally, ZSet};

impl<A: ActorBytes, V: ItemBytes + Clone + PartialEq> PayloadBytes<A> for Held<V> {
    fn name(out: &mut String) {
        V::write_type_name(out);
    }

    fn write(&self, to: &mut StoreWriter<A>) {
        to.item(&self.0, None);
    }

    fn read(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        from.item(None).map(Held)
    }

    fn is_undecodable(&self) -> bool {
        self.0.is_undecodable()
    }
}

/// The stamp, then the value.
impl<A: ActorBytes, V: ItemBytes + Clone + PartialEq> PayloadBytes<A> for Stamped<V> {
    const IS_STAMPED: bool = true;

    fn is_undecodable(&self) -> bool {
        self.value.is_undecodable()
    }

    fn name(out: &mut String) {
        out.push('@');
        V::write_type_name(out);
    }

    fn write(&self, to: &mut StoreWriter<A>) {
        to.stamp(self.at);
        to.item(&self.value, None);
    }

    fn read(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        Ok(Self { at: from.stamp()?, value: from.item(None)? })
    }
}

/// ```text
/// 0, run:varint, total:signed, mark                 a tally
/// 1, stamp, value:signed, seen                      a set
/// 2, seen                                           a reset
///
/// mark = upto:varint, total:signed                  seen = n:varint, (dot, mark) * n
/// ```
/// If any total has a fraction, the tags are 3 to 5, and each total is followed by its fraction.
impl<A: ActorBytes> PayloadBytes<A> for Contribution<A> {
    const IS_NUMBER: bool = true;

    fn name(out: &mut String) {
        out.push_str("number");
    }

    fn write(&self, to: &mut StoreWriter<A>) {
        let totals = if self.is_whole() { Totals::Whole } else { Totals::Fractional };
        match self {
            Contribution::Tally(Tally { run, total, reset }) => {
                to.byte(totals as u8);
                to.varint(*run);
                totals.write(*total, to);
                totals.write_mark(*reset, to);
            }
            Contribution::Set { at, value, seen } => {
                to.byte(totals as u8 + 1);
                to.stamp(*at);
                to.signed(*value);
                totals.write_seen(seen, to);
            }
            Contribution::Reset(seen) => {
                to.byte(totals as u8 + 2);
                totals.write_seen(seen, to);
            }
        }
    }

    fn read(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        let tag = from.byte()?;
        let totals = if tag < Totals::Fractional as u8 { Totals::Whole } else { Totals::Fractional };
        match tag - totals as u8 {
            0 => {
                // A run is identified by the counter of its first event.
                let run = from.varint()?;
                if !(1..=MAX_COUNTER).contains(&run) {
                    return Err(from.refuse(Reason::Overflow));
                }
                Ok(Contribution::Tally(Tally { run, total: totals.read(from)?, reset: totals.read_mark(from)? }))
            }
            1 => Ok(Contribution::Set { at: from.stamp()?, value: from.signed()?, seen: totals.read_seen(from)? }),
            2 => totals.read_seen(from).map(Contribution::Reset),
            _ => Err(from.refuse(Reason::NotCanonical)),
        }
    }
}

/// The form of the totals in a payload, and the first tag of that form.
#[derive(Clone, Copy, PartialEq)]
enum Totals {
    Whole = 0,
    Fractional = 3,
}

impl Totals {
    fn write<A: ActorBytes>(self, total: Decimal, to: &mut StoreWriter<A>) {
        to.signed(total.whole());
        if self == Self::Fractional {
            to.signed(total.part());
        }
    }

    fn read<A: ActorBytes>(self, from: &mut StoreReader<'_, A>) -> Result<Decimal, DecodeError> {
        let (whole, part) = (from.signed()?, if self == Self::Fractional { from.signed()? } else { 0 });
        Decimal::from_parts(whole, part).ok_or_else(|| from.refuse(Reason::Overflow))
    }

    fn write_mark<A: ActorBytes>(self, mark: Mark, to: &mut StoreWriter<A>) {
        to.varint(mark.upto);
        self.write(mark.total, to);
    }

    fn read_mark<A: ActorBytes>(self, from: &mut StoreReader<'_, A>) -> Result<Mark, DecodeError> {
        Ok(Mark { upto: from.varint()?, total: self.read(from)? })
    }

    fn write_seen<A: ActorBytes>(self, seen: &[Seen<A>], to: &mut StoreWriter<A>) {
        to.varint(seen.len() as u64);
        for Seen { run, mark } in seen {
            to.dot(run);
            self.write_mark(*mark, to);
        }
    }

    fn read_seen<A: ActorBytes>(self, from: &mut StoreReader<'_, A>) -> Result<Vec<Seen<A>>, DecodeError> {
        (0..from.varint()?).map(|_| Ok(Seen { run: from.dot()?, mark: self.read_mark(from)? })).collect()
    }
}

/// 0 for never; 1, then the time.
impl ItemBytes for Deadline {
    const NAME: &'static str = "deadline";

    fn write_item(&self, _: Option<&Self>, out: &mut Vec<u8>) {
        match self {
            Deadline::Never => out.push(0),
            Deadline::At(time) => {
                out.push(1);
                time.write_item(None, out);
            }
        }
    }

    fn read_item(_: Option<&Self>, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match from.array()? {
            [0] => Ok(Deadline::Never),
            [1] => u64::read_item(None, from).map(Deadline::At),
            _ => Err(from.refuse(Reason::NotCanonical)),
        }
    }
}

/// A tag from 0 to 3 for boolean, integer, text or bytes, then the value.
impl ItemBytes for Scalar {
    const NAME: &'static str = "scalar";

    fn write_item(&self, _: Option<&Self>, out: &mut Vec<u8>) {
        match self {
            Scalar::Bool(value) => (out.push(0), value.write_item(None, out)),
            Scalar::Integer(value) => (out.push(1), value.write_item(None, out)),
            Scalar::Text(value) => (out.push(2), value.write_item(None, out)),
            Scalar::Bytes(value) => (out.push(3), value.write_item(None, out)),
        };
    }

    fn read_item(before: Option<&Self>, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let value = match from.array()? {
            [0] => bool::read_item(None, from).map(Scalar::Bool)?,
            [1] => i64::read_item(None, from).map(Scalar::Integer)?,
            [2] => String::read_item(None, from).map(Scalar::Text)?,
            [3] => Vec::read_item(None, from).map(Scalar::Bytes)?,
            _ => return Err(from.refuse(Reason::NotCanonical)),
        };
        if before.is_none_or(|before| *before < value) { Ok(value) } else { Err(from.refuse(Reason::NotCanonical)) }
    }
}

/// The item's tag, then the value as a key.
impl KeyBytes for Scalar {
    fn write_key(&self, out: &mut Vec<u8>) {
        match self {
            Scalar::Bool(value) => out.extend_from_slice(&[0, (*value).into()]),
            Scalar::Integer(value) => {
                out.push(1);
                value.write_key(out);
            }
            Scalar::Text(value) => {
                out.push(2);
                value.write_key(out);
            }
            Scalar::Bytes(value) => {
                out.push(3);
                value.write_key(out);
            }
        }
    }

    fn read_key(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match from.array()? {
            [0] => bool::read_item(None, from).map(Scalar::Bool),
            [1] => i64::read_key(from).map(Scalar::Integer),
            [2] => String::read_key(from).map(Scalar::Text),
            [3] => Vec::read_key(from).map(Scalar::Bytes),
            _ => Err(from.refuse(Reason::NotCanonical)),
        }
    }
}

/// Encodes only the scores, which determine the order. The stored form also keeps the order:
///
/// ```text
/// 0 member      its score
/// 1             sum:4, head of the tree
/// 1 node        (score:signed, member) ..
/// ```
impl<A: ActorBytes, M: KeyBytes> StoreBytes for ZSet<A, M> {
    const HAS_TREES: bool = true;

    fn name(out: &mut String) {
        out.push_str("z-set(");
        DotMap::<M, Num<A>>::name(out);
        out.push(')');
    }

    fn write(&self, to: &mut StoreWriter<A>) {
        self.scores().write(to);
    }

    fn read(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        let (scores, is_delta) = (DotMap::read(from)?, from.is_delta());
        Ok(if is_delta { Self::touching(scores) } else { Self::sorted(scores) })
    }

    fn unload(&self, wanted: Wanted, path: &mut Vec<u8>, visit: &mut Visit<'_>) {
        path.push(0);
        self.scores().unload(wanted, path, visit);
        path.pop();
        path.push(1);
        if self.scores().is_listed() {
            visit(path, Place::Listed);
        }
        let order = self.order();
        if wanted == Wanted::Places {
            visit(path, Place::Head((!order.is_empty()).then(|| order.head_record())));
        }
        order.unload(wanted, path, visit);
        path.pop();
    }

    fn load(&mut self, path: &mut Reader<'_>, record: &[u8]) -> Result<(), DecodeError> {
        match path.array()? {
            [0] => self.scores_mut().load(path, record),
            [1] if path.rest().is_empty() => Rope::from_head_record(record).map(|order| *self.order_mut() = order),
            [1] => self.order_mut().load(path, record),
            _ => Err(path.refuse(Reason::NotCanonical)),
        }
    }

    fn write_tagged(&self, to: &mut StoreWriter<A>) {
        self.scores().write_tagged(to);
    }

    fn read_tagged(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        DotMap::read_tagged(from).map(if from.is_delta() { Self::touching } else { Self::sorted })
    }

    fn each_change(&self, effect: [&Self; 2], to: &mut Changes) {
        self.scores().each_change(effect.map(Self::scores), to);
    }

    fn each_unit(&self, walk: &mut Units<A>) {
        self.scores().each_unit(walk);
    }
}

impl<M: KeyBytes> PageItem for Scored<M> {
    fn write(&self, out: &mut Vec<u8>) {
        self.score.write_item(None, out);
        self.member.write_item(None, out);
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { score: i64::read_item(None, from)?, member: M::read_item(None, from)? })
    }

    fn write_key(key: &Self, out: &mut Vec<u8>) {
        key.write(out);
    }

    fn read_key(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Self::read(from)
    }
}

/// 0 if empty; otherwise 1 and the contents.
impl<S: StoreBytes> StoreBytes for Boxed<S> {
    /// Always true: asking the inner type would recurse forever for a recursive type.
    const HAS_TREES: bool = true;

    /// Omits the inner type, which may be recursive. The enclosing type's name identifies it.
    fn name(out: &mut String) {
        out.push_str("boxed");
    }

    fn write(&self, to: &mut StoreWriter<S::Actor>) {
        match self.store() {
            None => to.byte(0),
            Some(store) => {
                to.byte(1);
                store.write(to);
            }
        }
    }

    fn read(from: &mut StoreReader<'_, S::Actor>) -> Result<Self, DecodeError> {
        match from.byte()? {
            0 => Ok(Self::default()),
            1 => read_box(from, S::read),
            _ => Err(from.refuse(Reason::NotCanonical)),
        }
    }

    fn unload(&self, wanted: Wanted, path: &mut Vec<u8>, visit: &mut Visit<'_>) {
        if self.is_listed() {
            visit(path, Place::Listed);
        }
        if let Some(store) = self.store() {
            store.unload(wanted, path, visit);
        }
    }

    fn load(&mut self, path: &mut Reader<'_>, record: &[u8]) -> Result<(), DecodeError> {
        self.store_mut().load(path, record)
    }

    fn each_default(&self, stored: [Option<&Self>; 2], walk: &mut crate::internal::Defaults<'_, S::Actor>) {
        self.store().into_iter().for_each(|store| store.each_default(stored.map(|it| it?.store()), walk));
    }

    fn each_unit(&self, walk: &mut Units<S::Actor>) {
        self.store().into_iter().for_each(|store| store.each_unit(walk));
    }

    fn write_tagged(&self, to: &mut StoreWriter<S::Actor>) {
        to.tagged(BOX, self.store().is_none(), |to| {
            to.note_box::<S>();
            self.store().into_iter().for_each(|it| it.write_tagged(to));
        });
    }

    fn read_tagged(from: &mut StoreReader<'_, S::Actor>) -> Result<Self, DecodeError> {
        from.tagged(BOX, |from| read_box(from, S::read_tagged))
    }

    fn each_change(&self, effect: [&Self; 2], to: &mut Changes) {
        if effect.iter().any(|it| it.store().is_some()) {
            self.or_empty().each_change(effect.map(Self::or_empty).each_ref().map(|it| &**it), to);
        }
    }

    fn carry(&self, to: &mut Changes) {
        self.or_empty().carry(to);
    }
}

/// Reads the contents of a box.
pub(crate) fn read_box<'a, S: crate::DotStore<Actor: ActorBytes>>(
    from: &mut StoreReader<'a, S::Actor>,
    read: impl FnOnce(&mut StoreReader<'a, S::Actor>) -> Result<S, DecodeError>,
) -> Result<Boxed<S>, DecodeError> {
    let store = from.deeper(read)?;
    if !from.is_delta() && store.is_bottom() { Err(from.refuse(Reason::NotCanonical)) } else { Ok(Boxed::of(store)) }
}

/// ```text
/// n:varint, (stamp:varint, m:varint, (actor:varint, store) * m) * n       stamps ascending, as items
/// ```
impl<A: ActorBytes, V: ItemBytes + Clone + PartialEq> StoreBytes for Log<A, V> {
    const HAS_TREES: bool = false;

    fn name(out: &mut String) {
        out.push_str("log(");
        V::write_type_name(out);
        out.push(')');
    }

    fn write(&self, to: &mut StoreWriter<A>) {
        to.varint(self.entries().len() as u64);
        let mut before = None;
        for (at, actors) in self.entries().iter() {
            to.item(&at.0, before);
            to.varint(actors.len() as u64);
            for (actor, live) in actors.iter() {
                to.actor(actor);
                live.write(to);
            }
            before = Some(&at.0);
        }
    }

    fn read(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        let (mut entries, mut before) = (BTreeMap::new(), None);
        for _ in 0..from.varint()? {
            let at: u64 = from.item(before.as_ref())?;
            let mut actors = BTreeMap::new();
            for _ in 0..from.varint()? {
                let actor = from.actor()?;
                let live: DotFun<A, Stamped<V>> = DotFun::read(from)?;
                let is_in_place = |(dot, stamped): (&Dot<A>, &Stamped<V>)| dot.actor == actor && stamped.at == Hlc(at);
                if !live.iter().all(is_in_place) || (live.is_empty() && !from.is_delta()) {
                    return Err(from.refuse(Reason::NotCanonical));
                }
                actors.insert(actor, live);
            }
            if actors.is_empty() && !from.is_delta() {
                return Err(from.refuse(Reason::NotCanonical));
            }
            entries.insert(Hlc(at), actors.into_iter().collect());
            before = Some(at);
        }
        Ok(Self::of(entries.into_iter().collect()))
    }

    fn unload(&self, wanted: Wanted, path: &mut Vec<u8>, visit: &mut Visit<'_>) {
        if self.entries().is_listed() {
            visit(path, Place::Listed);
        }
        let before = path.len();
        for (at, actors) in self.entries().iter() {
            for (actor, live) in actors.iter() {
                at.0.write_key(path);
                actor.write(path);
                live.unload(wanted, path, visit);
                path.truncate(before);
            }
        }
    }

    fn load(&mut self, path: &mut Reader<'_>, record: &[u8]) -> Result<(), DecodeError> {
        let (at, actor) = (Hlc(u64::read_key(path)?), A::read(path)?);
        self.entries_mut().touch(at).touch(actor).load(path, record)
    }

    fn write_tagged(&self, to: &mut StoreWriter<A>) {
        let bytes_of = |actor: &A| {
            let mut bytes = Vec::new();
            actor.write(&mut bytes);
            bytes
        };
        to.tagged_map(self.entries().iter().map(|(at, actors)| (key_bytes(&at.0), actors)), |actors, to| {
            to.tagged_map(actors.iter().map(|(actor, live)| (bytes_of(actor), live)), DotFun::write_tagged);
        });
    }

    /// An entry may be under another actor than its dot's, if an app that does not know the log has restored it.
    fn read_tagged(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        let actors = |from: &mut StoreReader<'_, A>| {
            from.tagged_map(|key| A::read(&mut Reader::new(key)), DotFun::read_tagged).map(DotMap::from_iter)
        };
        from.tagged_map(|key| exact_key(key).map(Hlc), actors).map(|all| Self::of(all.into_iter().collect()))
    }

    fn each_change(&self, effect: [&Self; 2], to: &mut Changes) {
        if effect.into_iter().any(Self::shows) {
            to.push(ChangeKind::Value);
        }
    }
}
