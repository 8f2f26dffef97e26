//! The canonical binary encoding of states, deltas and digests, for storage and for the network.
//!
//! ```text
//! header:1 = version << 4 | kind        version 1; kinds: 3 state, 4 delta, 5 lattice, 6 digest
//! type:3                                the type: a hash of its name, such as "aw-set(u64:)"
//! counted context                       states and deltas: the context (causal's canonical bytes)
//! actors:varint, actor ..               actors used but not in the context, by first use
//! store                                 the type's own, by its fields
//! ```
//!
//! A dot is written as its actor's number and the difference from that actor's last counter. A key is written as the
//! difference from the previous key. An element of a set of consecutive integers thus takes three bytes.
//!
//! Equal states have equal bytes. The decoder rejects any other form, by encoding its result again and comparing.
//! FORMAT.md specifies the format.

mod by_field;
pub(crate) mod change;
pub(crate) mod defaults;
pub(crate) mod frame;
pub(crate) mod item;
pub(crate) mod lattice;
pub(crate) mod patch;
mod saved;
mod store;
pub(crate) mod tagged;
pub(crate) mod undecodable;
pub(crate) mod units;
pub(crate) mod values;

use causal::{ActorBytes, CausalContext, DecodeError, Dot, Hlc, MAX_COUNTER, Reader, Reason};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use crate::bytes::change::{ChangeKind, Changes};
use crate::bytes::tagged::{FieldReader, FieldWriter, OPAQUE};
use crate::error::MAX_DEPTH;
use crate::kernel::runs::overlap;
use crate::small_map::SmallMap;
use crate::{Delta, Digest, DotStore, Payload, State};

pub(crate) use item::put_varint;
pub use item::{ItemBytes, KeyBytes};
pub use lattice::LatticeBytes;

const VERSION: u8 = 1;
const STATE: u8 = 3;
const DELTA: u8 = 4;
const LATTICE: u8 = 5;
const DIGEST: u8 = 6;
/// The kind of stored records. Only the context record has a header.
const RECORD: u8 = 7;
const SNAPSHOT: u8 = 8;
/// The kind of a delta's store without its context. It is never stored or sent.
const FRAGMENT: u8 = 9;
/// The first capacity of a buffer, which most deltas and type names fit.
const SHORT_BYTES: usize = 64;

/// Selects the places that [`StoreBytes::unload`] visits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// All places in memory. For a tree: its head, and the nodes that differ from their records.
    Places,
    /// Tree nodes that were needed but are not loaded.
    Missing,
}

/// The contents of a path in a stored object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// A place with live dots, and its record.
    Lives(Vec<u8>),
    /// A place with no live dots.
    Empty,
    /// The head record of a tree, or `None` if the tree is empty. Always `None` in an edit's delta. This path is a
    /// prefix of the paths of the tree's nodes.
    Head(Option<Vec<u8>>),
    /// In an edit's delta: the edit needs every place with this path as a prefix.
    Listed,
    /// A changed tree node: its new record, or `None` if it was removed.
    Node(Option<Vec<u8>>),
    /// A tree node that was needed but is not loaded.
    Missing,
}

/// A callback that receives the path and contents of each place.
pub type Visit<'a> = dyn FnMut(&[u8], Place) + 'a;

/// A dot store with a binary encoding. This crate's dot stores implement it if their contents can be encoded. For your
/// own struct, use [`store_bytes!`](crate::store_bytes).
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be stored",
    note = "a value inside it may have no encoding: wrap any serde type as `Serde<T>` (feature `serde-values`), as in `LwwRegister<Serde<T>>`",
    note = "a struct of replicated types needs `#[derive(Crdt)]`"
)]
pub trait StoreBytes: DotStore<Actor: ActorBytes> {
    /// Whether the store may contain trees: places that span several records and can be partly loaded.
    const HAS_TREES: bool;

    /// Appends the name of the type. Types with different encodings must have different names. The contents of a
    /// [`Boxed`](crate::Boxed) are not named, so the enclosing type must be.
    fn name(out: &mut String);

    /// Encodes the store.
    fn write(&self, to: &mut StoreWriter<Self::Actor>);

    /// Decodes a store.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes do not encode a store of this type.
    fn read(from: &mut StoreReader<'_, Self::Actor>) -> Result<Self, DecodeError>;

    /// Visits places with their paths. Paths sort like the keys they are made of. Except in trees, no path is a prefix
    /// of another.
    fn unload(&self, wanted: Wanted, path: &mut Vec<u8>, visit: &mut Visit<'_>);

    /// Loads a place from its record.
    ///
    /// # Errors
    /// [`DecodeError`] if the path or the record is invalid.
    fn load(&mut self, path: &mut Reader<'_>, record: &[u8]) -> Result<(), DecodeError>;

    /// Encodes the store so that a replica can merge it without knowing its type: a node, or an app that lacks a field. The
    /// default is the plain encoding, which such a replica refuses.
    ///
    /// The macros implement it. In an implementation by hand, call it on the [`DotFun`](causal::DotFun) or
    /// [`DotMap`](crate::DotMap) that holds the dots. The store must merge exactly as that does.
    fn write_tagged(&self, to: &mut StoreWriter<Self::Actor>) {
        to.fields.opaque = Some(Self::name);
        to.byte(OPAQUE);
        self.write(to);
    }

    /// Decodes what [`Self::write_tagged`] has written.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes do not encode a store of this type.
    fn read_tagged(from: &mut StoreReader<'_, Self::Actor>) -> Result<Self, DecodeError> {
        from.tagged(OPAQUE, Self::read)
    }

    /// Reports the changes of a delta that was just merged, given what it added and what it removed.
    #[doc(hidden)]
    fn each_change(&self, effect: [&Self; 2], to: &mut Changes) {
        if !effect.into_iter().all(Self::is_bottom) {
            to.push(ChangeKind::Value);
        }
    }

    /// Visits the places of default values, each with the same place of the stored object: under the dots of these
    /// defaults, and under those that 0.3.0 gave them.
    #[doc(hidden)]
    fn each_default(&self, stored: [Option<&Self>; 2], walk: &mut defaults::Defaults<'_, Self::Actor>) {
        walk.leaf(self, stored);
    }

    /// Returns a hash of the id of a JSON record.
    #[doc(hidden)]
    fn record_id(&self) -> Option<u64> {
        None
    }

    /// Visits the places at which a migration has written.
    #[doc(hidden)]
    fn each_unit(&self, walk: &mut units::Units<Self::Actor>) {
        walk.whole(units::Shown::SideBySide, self);
    }

    /// Returns whether an actor may have written to the empty object. A device that rebases has not.
    #[doc(hidden)]
    fn may_begin_with(&self, _actor: &Self::Actor) -> bool {
        true
    }

    /// Adds the store to the last event, as one of its values.
    #[doc(hidden)]
    fn carry(&self, to: &mut Changes) {
        to.carry_store(self);
    }
}

/// A payload with a binary encoding.
pub trait PayloadBytes<A>: Payload<A> {
    /// Whether it is the payload of counters, which every app knows.
    #[doc(hidden)]
    const IS_NUMBER: bool = false;

    /// Whether its encoding begins with its timestamp.
    #[doc(hidden)]
    const IS_STAMPED: bool = false;

    /// Appends the name of the payload's type.
    fn name(out: &mut String);

    /// Encodes the payload.
    fn write(&self, to: &mut StoreWriter<A>);

    /// Decodes a payload.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes do not encode a payload of this type.
    fn read(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError>;

    /// Decodes a payload from its own record.
    #[doc(hidden)]
    fn of_record(record: &[u8]) -> Result<Self, DecodeError>
    where
        A: ActorBytes,
    {
        undecodable::exact_payload(record)
    }

    /// Returns whether it holds only the bytes of another version's value.
    #[doc(hidden)]
    fn is_undecodable(&self) -> bool {
        false
    }
}

/// The encoder that a store writes itself to.
#[derive(Debug)]
pub struct StoreWriter<A> {
    out: Vec<u8>,
    numbers: SmallMap<A, u32>,
    /// Actors that were written but are not in the context.
    others: Vec<A>,
    /// The last counter written, by actor.
    last: SmallVec<[u64; 2]>,
    stamp: u64,
    pub(crate) fields: FieldWriter,
    pub(crate) is_snapshot: bool,
    /// For a checksum: whether sequences write only the dots and values of their elements.
    pub(crate) omits_anchors: bool,
}

impl<A: ActorBytes> StoreWriter<A> {
    fn new(context: &CausalContext<A>) -> Self {
        let mut numbers = SmallMap::None;
        context.iter().zip(0..).for_each(|((actor, _), number)| numbers.insert(actor.clone(), number));
        let (out, last) = (Vec::with_capacity(SHORT_BYTES), SmallVec::from_elem(0, numbers.len()));
        Self {
            out,
            last,
            numbers,
            others: Vec::new(),
            stamp: 0,
            fields: FieldWriter::default(),
            is_snapshot: false,
            omits_anchors: false,
        }
    }

    /// Writes a byte.
    pub fn byte(&mut self, byte: u8) {
        self.out.push(byte);
    }

    /// Writes an unsigned varint. Values below 128 take one byte.
    pub fn varint(&mut self, number: u64) {
        item::put_varint(number, &mut self.out);
    }

    /// Writes a signed varint. Values from -64 to 63 take one byte.
    pub fn signed(&mut self, number: i64) {
        self.varint(item::zigzag(number));
    }

    /// Writes a timestamp as the difference from the previous one.
    pub fn stamp(&mut self, at: Hlc) {
        self.signed(at.0.wrapping_sub(self.stamp) as i64);
        self.stamp = at.0;
    }

    /// Writes a key, element or value. In an ascending series, `before` is the previous item.
    pub fn item<T: ItemBytes>(&mut self, item: &T, before: Option<&T>) {
        item.write_item(before, &mut self.out);
    }

    /// The number of an actor.
    fn number(&mut self, actor: &A) -> u32 {
        if let Some(number) = self.numbers.get(actor) {
            return *number;
        }
        let number = self.last.len() as u32;
        self.numbers.insert(actor.clone(), number);
        self.others.push(actor.clone());
        self.last.push(0);
        number
    }

    /// Writes an actor.
    pub fn actor(&mut self, actor: &A) {
        let number = self.number(actor);
        self.varint(number.into());
    }

    /// The counter of a dot whose actor is known to the reader.
    fn counter(&mut self, number: u32, counter: u64) {
        let last = std::mem::replace(&mut self.last[number as usize], counter);
        self.signed(counter.wrapping_sub(last) as i64);
    }

    /// Writes a dot.
    pub fn dot(&mut self, dot: &Dot<A>) {
        let number = self.number(&dot.actor);
        self.varint(number.into());
        self.counter(number, dot.counter);
    }

    /// Writes the dot of a place that has only one.
    pub(crate) fn only_dot(&mut self, actor: &A, counter: u64) {
        let number = self.number(actor);
        self.varint(u64::from(number) << 1);
        self.counter(number, counter);
    }

    #[cfg(feature = "json")]
    pub(crate) fn raw(&mut self) -> &mut Vec<u8> {
        &mut self.out
    }

    /// Encodes the output of `write` as a self-contained record.
    pub(crate) fn record(write: impl FnOnce(&mut Self)) -> Vec<u8> {
        let mut writer = Self::new(&CausalContext::new());
        write(&mut writer);
        let mut record = Vec::with_capacity(writer.out.len() + 10);
        writer.append_to(&mut record);
        record
    }

    fn append_to(&self, out: &mut Vec<u8>) {
        item::put_varint(self.others.len() as u64, out);
        self.others.iter().for_each(|actor| actor.write(out));
        out.extend_from_slice(&self.out);
    }

    fn finish(self, kind: u8, name: &str, context: &CausalContext<A>) -> Vec<u8> {
        let context = context.to_bytes();
        let mut out = Vec::with_capacity(6 + context.len() + self.out.len());
        out.extend_from_slice(&header_bytes(kind, name));
        put_counted(&context, &mut out);
        self.append_to(&mut out);
        out
    }
}

/// The decoder that a store reads itself from.
#[derive(Debug)]
pub struct StoreReader<'a, A> {
    from: Reader<'a>,
    context: CausalContext<A>,
    actors: Vec<A>,
    pub(crate) last: SmallVec<[u64; 8]>,
    pub(crate) stamp: u64,
    /// The kind being read. A record is one place of a state whose context is stored separately.
    kind: u8,
    pub(crate) depth: u16,
    fields: FieldReader,
    /// The JSON values ahead that are known not to be flat, the nearest last. Each is given as the number of bytes after its atoms.
    #[cfg(feature = "json")]
    pub(crate) not_flat: Vec<usize>,
}

impl<'a, A: ActorBytes> StoreReader<'a, A> {
    fn new(bytes: &'a [u8], kind: u8, name: &str) -> Result<Self, DecodeError> {
        let mut from = Reader::new(bytes);
        read_header(&mut from, kind, name)?;
        let context = CausalContext::<A>::from_bytes(from.counted()?).map_err(|why| from.refuse(why.reason))?;
        Self::after_context(from, context, kind)
    }

    /// Starts reading a self-contained record.
    pub(crate) fn record(record: &'a [u8]) -> Result<Self, DecodeError> {
        Self::after_context(Reader::new(record), CausalContext::new(), RECORD)
    }

    fn after_context(mut from: Reader<'a>, context: CausalContext<A>, kind: u8) -> Result<Self, DecodeError> {
        let mut actors: Vec<A> = context.iter().map(|(actor, _)| actor.clone()).collect();
        for _ in 0..from.varint()? {
            actors.push(A::read(&mut from)?);
        }
        let last = SmallVec::from_elem(0, actors.len());
        Ok(Self {
            from,
            context,
            actors,
            last,
            stamp: 0,
            kind,
            depth: 0,
            fields: FieldReader::default(),
            #[cfg(feature = "json")]
            not_flat: Vec::new(),
        })
    }

    /// Returns an error that rejects the last value read for `reason`.
    #[must_use]
    pub fn refuse(&self, reason: Reason) -> DecodeError {
        self.from.refuse(reason)
    }

    /// Reads a byte.
    ///
    /// # Errors
    /// [`DecodeError`] if the input has ended.
    pub fn byte(&mut self) -> Result<u8, DecodeError> {
        self.from.array().map(|[byte]| byte)
    }

    /// Reads an unsigned varint.
    ///
    /// # Errors
    /// [`DecodeError`] if the varint is truncated or invalid.
    pub fn varint(&mut self) -> Result<u64, DecodeError> {
        self.from.varint()
    }

    /// Reads a signed varint.
    ///
    /// # Errors
    /// [`DecodeError`] if the varint is truncated or invalid.
    pub fn signed(&mut self) -> Result<i64, DecodeError> {
        self.varint().map(item::unzigzag)
    }

    /// Reads a timestamp.
    ///
    /// # Errors
    /// [`DecodeError`] if its varint is truncated or invalid.
    pub fn stamp(&mut self) -> Result<Hlc, DecodeError> {
        self.stamp = self.stamp.wrapping_add(self.signed()? as u64);
        Ok(Hlc(self.stamp))
    }

    /// Reads a key, element or value.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes do not encode an item of this type.
    pub fn item<T: ItemBytes>(&mut self, before: Option<&T>) -> Result<T, DecodeError> {
        T::read_item(before, &mut self.from)
    }

    /// Reads a number of items, which is not trusted.
    pub(crate) fn items<T: ItemBytes>(&mut self, count: usize) -> Result<SmallVec<[T; 1]>, DecodeError> {
        let ascii = self.from.rest().get(..count).filter(|bytes| count > 1 && bytes.is_ascii());
        if let Some(items) = ascii.and_then(T::from_ascii) {
            return self.from.take(count).map(|_| SmallVec::from_vec(items));
        }
        let mut items = SmallVec::with_capacity(count.min(1_024));
        (0..count).try_for_each(|_| self.item(None).map(|item| items.push(item)))?;
        Ok(items)
    }

    fn number(&mut self) -> Result<usize, DecodeError> {
        let number = self.varint()?;
        let number = usize::try_from(number).ok().filter(|number| *number < self.actors.len());
        number.ok_or(self.refuse(Reason::NotSeen))
    }

    /// Reads an actor.
    ///
    /// # Errors
    /// [`DecodeError`] if its number is not in the actor table.
    pub fn actor(&mut self) -> Result<A, DecodeError> {
        self.number().map(|number| self.actors[number].clone())
    }

    fn counter(&mut self, number: usize) -> Result<u64, DecodeError> {
        let counter = self.last[number].wrapping_add(self.signed()? as u64);
        if counter == 0 || counter > MAX_COUNTER {
            return Err(self.refuse(Reason::Overflow));
        }
        self.last[number] = counter;
        Ok(counter)
    }

    /// Reads a dot.
    ///
    /// # Errors
    /// [`DecodeError`] if its actor is not in the actor table, or its counter is out of range.
    pub fn dot(&mut self) -> Result<Dot<A>, DecodeError> {
        let number = self.number()?;
        Ok(Dot { counter: self.counter(number)?, actor: self.actors[number].clone() })
    }

    /// Returns whether the input is a delta.
    pub(crate) fn is_delta(&self) -> bool {
        matches!(self.kind, DELTA | FRAGMENT)
    }

    pub(crate) fn is_snapshot(&self) -> bool {
        self.kind == SNAPSHOT
    }

    #[cfg(feature = "json")]
    pub(crate) fn raw(&mut self) -> &mut Reader<'a> {
        &mut self.from
    }

    /// Returns whether the context holds all these counters of an actor.
    pub(crate) fn has_seen(&self, actor: &A, first: u64, last: u64) -> bool {
        matches!(self.kind, RECORD | FRAGMENT) || overlap(&self.context, actor, causal::Run { first, last }).0
    }

    /// Reads a live dot, which must be in the context.
    pub(crate) fn live_dot(&mut self, number: usize) -> Result<Dot<A>, DecodeError> {
        let dot = Dot { counter: self.counter(number)?, actor: self.actors[number].clone() };
        if matches!(self.kind, RECORD | FRAGMENT) || self.context.contains(&dot) {
            Ok(dot)
        } else {
            Err(self.refuse(Reason::NotSeen))
        }
    }

    /// Runs `read` one nesting level deeper.
    pub(crate) fn deeper<R>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<R, DecodeError>,
    ) -> Result<R, DecodeError> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(self.refuse(Reason::Overflow));
        }
        let outcome = read(self);
        self.depth -= 1;
        outcome
    }
}

fn header_bytes(kind: u8, name: &str) -> [u8; 4] {
    let [.., x, y, z] = xxh3_64(name.as_bytes()).to_be_bytes();
    [VERSION << 4 | kind, x, y, z]
}

fn header(kind: u8, name: &str) -> Vec<u8> {
    header_bytes(kind, name).to_vec()
}

fn read_header(from: &mut Reader<'_>, kind: u8, name: &str) -> Result<(), DecodeError> {
    let [version] = from.array()?;
    if version >> 4 != VERSION {
        return Err(from.refuse(Reason::UnknownVersion(version)));
    }
    let of_type: [u8; 3] = from.array()?;
    if header_bytes(kind, name) == [version, of_type[0], of_type[1], of_type[2]] {
        Ok(())
    } else {
        Err(DecodeError { offset: 0, reason: Reason::OtherKind(version) })
    }
}

fn name_of<S: StoreBytes>() -> String {
    let mut name = String::with_capacity(SHORT_BYTES);
    S::name(&mut name);
    name
}

/// Returns `value` if encoding it again gives the same bytes.
fn canonical<T>(bytes: &[u8], value: T, write: impl FnOnce(&T) -> Vec<u8>) -> Result<T, DecodeError> {
    let again = write(&value);
    if again == bytes {
        return Ok(value);
    }
    let offset = again.iter().zip(bytes).take_while(|(x, y)| x == y).count();
    Err(DecodeError { offset, reason: Reason::NotCanonical })
}

/// Decodes the record of a place whose path has been fully consumed.
#[doc(hidden)]
pub fn read_record<S: StoreBytes>(path: &Reader<'_>, record: &[u8]) -> Result<S, DecodeError> {
    if !path.rest().is_empty() {
        return Err(path.refuse(Reason::NotCanonical));
    }
    let store = S::read(&mut StoreReader::record(record)?)?;
    canonical(record, store, |store| StoreWriter::record(|to| store.write(to)))
}

impl<S: StoreBytes> State<S> {
    /// Encodes the state canonically: equal states have equal bytes. O(n).
    ///
    /// The bytes have no checksum. For a file, use [`Self::save`].
    ///
    /// ```
    /// use causal::Minter;
    /// use crdt::{AwSet, Counter, Replica, State};
    /// let mut set = Replica::<AwSet<u64, u64>>::new(Minter::once(1));
    /// for element in 0..1_000u64 {
    ///     let _ = set.edit(|set| set.add(element))?;
    /// }
    /// let bytes = set.state().to_bytes();
    /// assert!(bytes.len() < 3_050);
    /// assert_eq!(State::from_bytes(&bytes)?, *set.state());
    /// assert!(State::<Counter<u64>>::from_bytes(&bytes).is_err());
    /// # Ok::<(), crdt::Error<u64>>(())
    /// ```
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut writer = StoreWriter::new(self.context());
        (**self).write(&mut writer);
        writer.finish(STATE, &name_of::<S>(), self.context())
    }

    /// Decodes a state. Allocation is proportional to the input, whatever lengths it declares.
    ///
    /// # Errors
    /// [`DecodeError`] for anything but the canonical bytes of a state of this type.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = StoreReader::new(bytes, STATE, &name_of::<S>())?;
        canonical(bytes, Self::from_parts(S::read(&mut reader)?, reader.context), Self::to_bytes)
    }

    /// Encodes the state as a snapshot, which has its sequences in order and so loads faster.
    pub(crate) fn to_snapshot(&self) -> Vec<u8> {
        let mut writer = StoreWriter { is_snapshot: true, ..StoreWriter::new(self.context()) };
        (**self).write(&mut writer);
        writer.finish(SNAPSHOT, &name_of::<S>(), self.context())
    }

    /// Decodes a snapshot that a checksum has verified.
    pub(crate) fn from_snapshot(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = StoreReader::new(bytes, SNAPSHOT, &name_of::<S>())?;
        Ok(Self::from_parts(S::read(&mut reader)?, reader.context))
    }
}

impl<S: StoreBytes> Delta<S> {
    /// Encodes the delta.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut writer = StoreWriter::new(self.context());
        writer.byte(self.is_named().into());
        self.touched().write(&mut writer);
        writer.finish(DELTA, &name_of::<S>(), self.context())
    }

    /// Decodes a delta. Allocation is proportional to the input, whatever lengths it declares.
    ///
    /// # Errors
    /// [`DecodeError`] for anything but the bytes of a delta of this type.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        canonical(bytes, Self::from_own_bytes(bytes)?, Self::to_bytes)
    }

    /// Decodes bytes that a checksum has verified, without checking that they are canonical.
    pub(crate) fn from_own_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = StoreReader::new(bytes, DELTA, &name_of::<S>())?;
        let is_named = reader.byte()? == 1;
        Ok(Self::from_parts(S::read(&mut reader)?, reader.context, is_named))
    }
}

impl<S: StoreBytes> Digest<S> {
    /// Encodes the digest canonically.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let (context, live) = self.parts();
        let mut out = header(DIGEST, &name_of::<S>());
        [context, live].iter().for_each(|part| put_counted(&part.to_bytes(), &mut out));
        out
    }

    /// Decodes a digest. Allocation is proportional to the input, whatever lengths it declares.
    ///
    /// # Errors
    /// [`DecodeError`] for anything but the canonical bytes of a digest of this type.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut from = Reader::new(bytes);
        read_header(&mut from, DIGEST, &name_of::<S>())?;
        let mut next = || CausalContext::from_bytes(from.counted()?).map_err(|why| from.refuse(why.reason));
        let (context, live) = (next()?, next()?);
        canonical(bytes, Self::from_parts(context, live), Self::to_bytes)
    }
}

/// Appends a length and that many bytes.
pub(crate) fn put_counted(bytes: &[u8], out: &mut Vec<u8>) {
    put_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

/// Returns the hash of a type's name, as headers have it.
pub(crate) fn type_hash<S: StoreBytes>() -> [u8; 3] {
    name_hash(&name_of::<S>())
}

pub(crate) fn name_hash(name: &str) -> [u8; 3] {
    let [.., x, y, z] = xxh3_64(name.as_bytes()).to_be_bytes();
    [x, y, z]
}

/// Implements `unload` for a store that is kept as one record.
#[doc(hidden)]
pub fn unload_whole<S: StoreBytes>(store: &S, wanted: Wanted, path: &[u8], visit: &mut Visit<'_>) {
    if wanted == Wanted::Places {
        let record = || Place::Lives(StoreWriter::record(|to| store.write(to)));
        visit(path, if store.is_bottom() { Place::Empty } else { record() });
    }
}

/// The header of the records of an object of this type.
pub(crate) fn records_header<S: StoreBytes>() -> Vec<u8> {
    header(RECORD, &name_of::<S>())
}

/// The header of the records of a lattice of this type.
pub(crate) fn lattice_records_header<L: LatticeBytes>() -> Vec<u8> {
    header(RECORD, &L::name())
}
