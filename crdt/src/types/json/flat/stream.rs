//! Reads and writes a [`Flat`] value in the stored format, without its fields in between.
//!
//! These functions know the one form that an appended sequence has in each encoding. Any other input is left to the decoder of
//! the fields, which also reports all errors.

use causal::{ActorBytes, Dot, Hlc, MAX_COUNTER, Reader};
use smallvec::SmallVec;

use crate::sequence::seq::appended::{Role, read_run_head, write_run_head};
use crate::types::json::Atoms;
use crate::types::json::atom::{Atom, STRING_TAG};
use crate::types::json::flat::Flat;
use crate::types::json::flat::tokens::{Cursor, Head, Kind, MAX_ACTORS, Packer, Token, text};
use crate::{ItemBytes as _, KeyBytes as _, MAX_DEPTH, StoreReader, StoreWriter};

/// The boxes of a place: for increments, and then for each [`Kind`].
const BOXES: usize = 4;

fn box_of(kind: Kind) -> usize {
    1 + kind as usize
}

impl<A: ActorBytes> Flat<A> {
    pub(in crate::types::json) fn write(&self, to: &mut StoreWriter<A>) {
        self.cursor().write_value(to);
    }

    /// Reads the rest of a place whose atoms have been read. If it cannot be flat, the reader stays where it is.
    pub(in crate::types::json) fn read(atoms: &Atoms<A>, from: &mut StoreReader<'_, A>) -> Option<Self> {
        let mut kinds = atoms.iter().map(|(_, atom)| Kind::of(&atom.value));
        let kind = match kinds.next() {
            Some(kind) if atoms.len() <= 2 && kinds.all(|other| other == kind) => Some(kind?),
            None if !from.is_delta() => None,
            _ => return None,
        };
        let position = from.raw().rest().len();
        let is_empty = from.raw().rest().starts_with(&[0; BOXES]);
        if is_empty || from.not_flat.pop_if(|known| *known == position).is_some() {
            return None;
        }
        let (start, stamp, is_live) = (from.raw().clone(), from.stamp, kind.is_some());
        let mut reading = Reading { from, packer: Packer::new(), is_live, counters: SmallVec::new() };
        let markers: SmallVec<[_; 2]> = atoms.iter().map(|(dot, atom)| (dot.clone(), atom.at)).collect();
        if reading.container(kind, &markers, reading.from.depth).is_some() {
            return Some(
                reading.packer.finish(if reading.from.is_delta() { Role::Delta } else { Role::State }, is_live),
            );
        }
        reading.counters.into_iter().for_each(|(number, counter)| from.last[number] = counter);
        (*from.raw(), from.stamp) = (start, stamp);
        from.not_flat.pop();
        None
    }
}

impl<A: ActorBytes> Cursor<'_, A> {
    fn write_value(&mut self, to: &mut StoreWriter<A>) {
        let token = self.token();
        let Token::Container(head) = token else {
            to.only_dot(self.actor(), self.counter);
            to.stamp(self.at);
            match token {
                Token::Scalar(atom) => to.item(&atom, None),
                Token::String(string) => {
                    to.byte(STRING_TAG);
                    to.counted(string);
                }
                _ => unreachable!("a value begins here"),
            }
            return to.raw().extend_from_slice(&[0; BOXES]);
        };
        if head.atoms != 1 {
            to.varint(u64::from(head.atoms) << 1 | 1);
        }
        for _ in 0..head.atoms {
            self.token();
            if head.atoms == 1 {
                to.only_dot(self.actor(), self.counter)
            } else {
                to.dot(&self.dot())
            }
            to.stamp(self.at);
            to.item(head.kind.atom(), None);
        }
        for at in 0..BOXES {
            let has_contents = at == box_of(head.kind) && head.len > 0;
            to.byte(has_contents.into());
            match head.kind {
                _ if !has_contents => {}
                Kind::Text => self.write_text(to),
                Kind::Array => self.write_list(head, to),
                Kind::Object => self.write_members(head, to),
            }
        }
    }

    fn write_text(&mut self, to: &mut StoreWriter<A>) {
        let Token::Characters(len, bytes) = self.token() else { unreachable!("a text has characters") };
        to.begin_appended(self.actor(), 1);
        write_run_head(to, !bytes.is_empty(), [0, self.counter], len);
        if bytes.is_ascii() {
            to.raw().extend_from_slice(bytes);
        } else {
            text(bytes).chars().for_each(|character| to.item(&character, None));
        }
    }

    fn write_slot(&self, to: &mut StoreWriter<A>) {
        self.write_item_id(to);
        self.at.0.write_key(to.raw());
    }

    fn write_item_id(&self, to: &mut StoreWriter<A>) {
        self.actor().write(to.raw());
        to.varint(self.counter - 1);
    }

    fn write_list(&mut self, head: Head, to: &mut StoreWriter<A>) {
        let (start, is_live, mut before) = (self.clone(), head.atoms > 0, 0);
        for at in 0..head.len {
            self.token();
            if at == 0 {
                to.begin_appended(self.actor(), head.len);
            }
            write_run_head(to, is_live, [before, self.counter], 1);
            before = self.counter;
            if is_live && !to.is_snapshot {
                self.write_slot(to);
            }
        }
        let items = if is_live { head.len } else { 0 };
        if to.is_snapshot {
            let mut slots = start.clone();
            for _ in 0..items {
                slots.token();
                slots.write_slot(to);
            }
        }
        to.varint(items as u64);
        let mut slots = start;
        for _ in 0..items {
            slots.token();
            slots.write_item_id(to);
            to.only_dot(slots.actor(), slots.counter - 1);
            self.write_value(to);
        }
    }

    fn write_members(&mut self, head: Head, to: &mut StoreWriter<A>) {
        to.varint(head.len as u64);
        let mut before = None;
        for _ in 0..head.len {
            let key = self.bytes();
            crate::bytes::item::write_after(key, before.replace(key), to.raw());
            self.write_value(to);
        }
    }
}

/// An attempt to read a value as flat. Each step returns `None` if it is not.
struct Reading<'r, 'a, A> {
    from: &'r mut StoreReader<'a, A>,
    packer: Packer<A>,
    is_live: bool,
    /// The last counter before the attempt, of each actor that it has met.
    counters: SmallVec<[(usize, u64); 2]>,
}

impl<'a, A: ActorBytes> Reading<'_, 'a, A> {
    fn raw(&mut self) -> &mut Reader<'a> {
        self.from.raw()
    }

    fn varint(&mut self) -> Option<u64> {
        self.raw().varint().ok()
    }

    fn expect(&mut self, number: u64) -> Option<()> {
        (self.varint()? == number).then_some(())
    }

    /// Reads the counter of a live dot, whose actor has this number.
    fn dot(&mut self, number: u64) -> Option<Dot<A>> {
        let number = usize::try_from(number).ok()?;
        if self.counters.iter().all(|(known, _)| *known != number) {
            (self.counters.len() < MAX_ACTORS).then_some(())?;
            self.counters.push((number, *self.from.last.get(number)?));
        }
        self.from.live_dot(number).ok()
    }

    fn value(&mut self, depth: u16) -> Option<()> {
        let (mut kind, mut markers) = (None, SmallVec::<[(Dot<A>, Hlc); 2]>::new());
        match (self.varint()?, self.is_live) {
            (1, false) => {}
            (head, true) if head & 1 == 0 => {
                let (dot, at) = (self.dot(head >> 1)?, self.from.stamp().ok()?);
                let token = self.atom()?;
                kind = if let Token::Scalar(atom) = &token { Kind::of(atom) } else { None };
                if kind.is_none() {
                    self.packer.push(&token, &dot.actor, dot.counter, at)?;
                    return (self.raw().take(BOXES).ok()? == [0; BOXES]).then_some(());
                }
                markers.push((dot, at));
            }
            // Two atoms.
            (5, true) => {
                for _ in 0..2 {
                    let number = self.varint()?;
                    markers.push((self.dot(number)?, self.from.stamp().ok()?));
                    let Token::Scalar(atom) = self.atom()? else { return None };
                    kind = Some(Kind::of(&atom).filter(|new| kind.is_none_or(|first| first == *new))?);
                }
                (markers[0].0 < markers[1].0).then_some(())?;
            }
            _ => return None,
        }
        self.container(kind, &markers, depth)
    }

    fn atom(&mut self) -> Option<Token<'a>> {
        if self.raw().rest().first() != Some(&STRING_TAG) {
            return Atom::read_item(None, self.raw()).ok().map(Token::Scalar);
        }
        self.raw().take(1).ok()?;
        let string = self.raw().counted().ok()?;
        str::from_utf8(string).is_ok().then_some(Token::String(string))
    }

    /// Reads the boxes of a container. A removed one has no atom to tell its kind.
    fn container(&mut self, kind: Option<Kind>, markers: &[(Dot<A>, Hlc)], depth: u16) -> Option<()> {
        let position = self.raw().rest().len();
        let outcome = self.boxes(kind, markers, depth);
        if outcome.is_none() {
            // The decoder of the fields comes to these places next, outermost first. A second attempt would be wasted.
            self.from.not_flat.push(position);
        }
        outcome
    }

    fn boxes(&mut self, kind: Option<Kind>, markers: &[(Dot<A>, Hlc)], depth: u16) -> Option<()> {
        let empty_boxes = self.raw().rest().iter().take(BOXES).take_while(|byte| **byte == 0).count();
        self.raw().take(empty_boxes).ok()?;
        if empty_boxes == BOXES {
            return self.begin(kind?, markers, 0);
        }
        let found = [Kind::Text, Kind::Array, Kind::Object].into_iter().find(|it| box_of(*it) == empty_boxes)?;
        if kind.is_some_and(|kind| kind != found) || depth >= MAX_DEPTH {
            return None;
        }
        self.expect(1)?;
        match found {
            Kind::Text => self.text(markers),
            Kind::Array => self.list(markers, depth + 1),
            Kind::Object => self.members(markers, depth + 1),
        }?;
        (empty_boxes + 1..BOXES).try_for_each(|_| self.expect(0))
    }

    fn begin(&mut self, kind: Kind, markers: &[(Dot<A>, Hlc)], len: usize) -> Option<()> {
        self.packer.container(Head { kind, atoms: markers.len() as u8, len });
        markers.iter().try_for_each(|(dot, at)| self.packer.push(&Token::Marker, &dot.actor, dot.counter, *at))
    }

    /// Reads the head of the run after the counter `before`, and returns its first counter and its length.
    fn run(&mut self, actor: &A, before: u64) -> Option<(u64, u64)> {
        let (first, len) = read_run_head(self.from, self.is_live, before)?;
        let last = first.checked_add(len.checked_sub(1)?).filter(|last| *last <= MAX_COUNTER)?;
        self.from.has_seen(actor, first, last).then_some((first, len))
    }

    fn text(&mut self, markers: &[(Dot<A>, Hlc)]) -> Option<()> {
        let (actor, 1) = self.from.begin_appended()? else { return None };
        let (first, len) = self.run(&actor, 0)?;
        let count = usize::try_from(len).ok()?;
        let mut decoded = String::new();
        let bytes = match self.raw().rest().get(..count) {
            _ if !self.is_live => &[],
            Some(bytes) if bytes.is_ascii() => self.raw().take(count).ok()?,
            _ => {
                (0..count).try_for_each(|_| char::read_item(None, self.raw()).map(|it| decoded.push(it))).ok()?;
                decoded.as_bytes()
            }
        };
        self.begin(Kind::Text, markers, 1)?;
        self.packer.push(&Token::Characters(len, bytes), &actor, first, Hlc(0))
    }

    /// Reads the id of an element, which must be the dot before its slot.
    fn item_id(&mut self, actor: &A, slot: u64) -> Option<()> {
        (A::read(self.raw()).ok()? == *actor && slot > 1).then_some(())?;
        self.expect(slot - 1)
    }

    fn slot(&mut self, actor: &A, counter: u64) -> Option<()> {
        let mut at = Hlc(0);
        if self.is_live {
            self.item_id(actor, counter)?;
            at.0 = u64::read_key(self.raw()).ok()?;
        }
        self.packer.push(&Token::Slot, actor, counter, at)
    }

    fn list(&mut self, markers: &[(Dot<A>, Hlc)], depth: u16) -> Option<()> {
        let (actor, len) = self.from.begin_appended()?;
        self.begin(Kind::Array, markers, len)?;
        let mut slots = SmallVec::<[u64; 4]>::new();
        for _ in 0..len {
            let (counter, 1) = self.run(&actor, slots.last().copied().unwrap_or(0))? else { return None };
            slots.push(counter);
            if !self.from.is_snapshot() {
                self.slot(&actor, counter)?;
            }
        }
        if self.from.is_snapshot() {
            slots.iter().try_for_each(|counter| self.slot(&actor, *counter))?;
        }
        if !self.is_live {
            return self.expect(0);
        }
        self.expect(len as u64)?;
        for slot in slots {
            self.item_id(&actor, slot)?;
            let head = self.varint().filter(|head| head & 1 == 0)?;
            self.dot(head >> 1).filter(|present| present.actor == actor && present.counter == slot - 1)?;
            self.value(depth)?;
        }
        Some(())
    }

    fn members(&mut self, markers: &[(Dot<A>, Hlc)], depth: u16) -> Option<()> {
        let len = usize::try_from(self.varint()?).ok().filter(|len| *len > 0)?;
        self.begin(Kind::Object, markers, len)?;
        let mut key = SmallVec::<[u8; 32]>::new();
        for at in 0..len {
            let shared = if at == 0 { 0 } else { usize::try_from(self.varint()?).ok()? };
            let rest = self.raw().counted().ok()?;
            if shared > crate::bytes::item::MAX_SHARED_BYTES || (at > 0 && key.get(shared..)? >= rest) {
                return None;
            }
            key.truncate(shared);
            key.extend_from_slice(rest);
            str::from_utf8(&key).ok()?;
            self.packer.key(&key);
            self.value(depth)?;
        }
        Some(())
    }
}
