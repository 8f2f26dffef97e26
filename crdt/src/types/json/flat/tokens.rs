//! The bytes of a [`Flat`] value. They exist only in memory.
//!
//! ```text
//! token = head:1, actor:1, counter:signed, time:signed, payload
//! head  = tag | 16 if it has another actor than the token before | 32 if it has another time
//! ```
//! Counters and times are differences from those of the token before. A key and a container have neither.

use std::sync::OnceLock;

use causal::{Actor, Dot, Hlc};
use smallvec::SmallVec;

use crate::bytes::item::{unzigzag, zigzag};
use crate::bytes::{put_counted, put_varint};
use crate::sequence::seq::appended::Role;
use crate::types::json::atom::Atom;
use crate::types::json::flat::Flat;

/// The most actors in one value, so that finding one stays quick.
pub(super) const MAX_ACTORS: usize = 16;

const NULL: u8 = 0;
const FALSE: u8 = 1;
const TRUE: u8 = 2;
const INTEGER: u8 = 3;
const LARGE: u8 = 4;
const FLOAT: u8 = 5;
const STRING: u8 = 6;
const MARKER: u8 = 7;
const SLOT: u8 = 8;
const CHARACTERS: u8 = 9;
const KEY: u8 = 10;
const CONTAINER: u8 = 11;
const TAG_BITS: u8 = 15;
const HAS_ACTOR: u8 = 16;
const HAS_TIME: u8 = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    Array,
    Object,
}

impl Kind {
    pub(super) fn of(atom: &Atom) -> Option<Self> {
        match atom {
            Atom::Text => Some(Self::Text),
            Atom::Array => Some(Self::Array),
            Atom::Object => Some(Self::Object),
            _ => None,
        }
    }

    pub(super) fn atom(self) -> &'static Atom {
        match self {
            Self::Text => &Atom::Text,
            Self::Array => &Atom::Array,
            Self::Object => &Atom::Object,
        }
    }
}

/// The start of a container.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub(super) kind: Kind,
    /// The number of its atoms: one or two, or none if it was removed.
    pub(super) atoms: u8,
    /// The number of its members, slots or runs of characters. A text has at most one run.
    pub(super) len: usize,
}

impl Head {
    /// Returns the number of tokens and values that follow it and are its own.
    fn parts(self) -> usize {
        let has_values = self.kind == Kind::Object || (self.kind == Kind::Array && self.atoms > 0);
        usize::from(self.atoms) + if has_values { 2 * self.len } else { self.len }
    }
}

pub(super) enum Token<'f> {
    /// An atom other than a string or a container's.
    Scalar(Atom),
    String(&'f [u8]),
    Container(Head),
    /// An atom of the container.
    Marker,
    Key(&'f [u8]),
    /// The slot of an element, whose id is the dot before it.
    Slot,
    /// The number of characters, whose first has the dot, and their UTF-8 unless they were removed.
    Characters(u64, &'f [u8]),
}

/// Returns the text of a key, a string or characters.
pub(super) fn text(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).expect("text is checked before it is written")
}

/// Reads tokens, and has the dot and the time of the last.
pub(super) struct Cursor<'f, A> {
    actors: &'f [A],
    rest: &'f [u8],
    actor: u8,
    pub(super) counter: u64,
    pub(super) at: Hlc,
}

impl<A> Clone for Cursor<'_, A> {
    fn clone(&self) -> Self {
        Self { ..*self }
    }
}

impl<'f, A: Actor> Cursor<'f, A> {
    pub(super) fn new(actors: &'f [A], bytes: &'f [u8]) -> Self {
        Self { actors, rest: bytes, actor: 0, counter: 0, at: Hlc(0) }
    }

    pub(super) fn actor(&self) -> &'f A {
        &self.actors[usize::from(self.actor)]
    }

    pub(super) fn dot(&self) -> Dot<A> {
        Dot { actor: self.actor().clone(), counter: self.counter }
    }

    // Most numbers have one byte, and a call costs more than reading it.
    #[inline(always)]
    fn varint(&mut self) -> u64 {
        if let [byte @ ..0x80, rest @ ..] = self.rest {
            self.rest = rest;
            return u64::from(*byte);
        }
        self.long_varint()
    }

    fn long_varint(&mut self) -> u64 {
        let (mut number, mut shift) = (0, 0);
        while let [byte, rest @ ..] = self.rest {
            self.rest = rest;
            number |= u64::from(byte & 0x7f) << shift;
            if *byte < 0x80 {
                break;
            }
            shift += 7;
        }
        number
    }

    fn counted(&mut self) -> &'f [u8] {
        let len = self.varint() as usize;
        let (bytes, rest) = self.rest.split_at(len);
        self.rest = rest;
        bytes
    }

    pub(super) fn next(&mut self) -> Option<Token<'f>> {
        let [head, rest @ ..] = self.rest else { return None };
        self.rest = rest;
        let tag = head & TAG_BITS;
        if tag < KEY {
            if head & HAS_ACTOR > 0 {
                self.actor = self.varint() as u8;
            }
            self.counter = self.counter.wrapping_add_signed(unzigzag(self.varint()));
            if head & HAS_TIME > 0 {
                self.at.0 = self.at.0.wrapping_add_signed(unzigzag(self.varint()));
            }
        }
        Some(match tag {
            NULL => Token::Scalar(Atom::Null),
            FALSE | TRUE => Token::Scalar(Atom::Bool(tag == TRUE)),
            INTEGER => Token::Scalar(Atom::Integer(unzigzag(self.varint()))),
            LARGE => Token::Scalar(Atom::Large(self.varint())),
            FLOAT => Token::Scalar(Atom::Float(f64::from_bits(self.varint().swap_bytes()))),
            STRING => Token::String(self.counted()),
            MARKER => Token::Marker,
            SLOT => Token::Slot,
            CHARACTERS => Token::Characters(self.varint(), self.counted()),
            KEY => Token::Key(self.counted()),
            _ => {
                let kind = [Kind::Text, Kind::Array, Kind::Object][usize::from(tag - CONTAINER)];
                Token::Container(Head { kind, atoms: head >> 4, len: self.varint() as usize })
            }
        })
    }

    /// Reads a token that must be there.
    pub(super) fn token(&mut self) -> Token<'f> {
        self.next().expect("a container has all its parts")
    }

    /// Reads a key, or a run of characters.
    pub(super) fn bytes(&mut self) -> &'f [u8] {
        match self.token() {
            Token::Key(bytes) | Token::Characters(_, bytes) => bytes,
            _ => unreachable!("a member begins with a key, and a text has characters"),
        }
    }

    /// Skips so many tokens. A container counts as one with all its contents.
    pub(super) fn skip(&mut self, mut count: usize) {
        while count > 0 {
            count -= 1;
            if let Token::Container(head) = self.token() {
                count += head.parts();
            }
        }
    }

    /// Copies the container whose head has just been read.
    pub(super) fn copy_container(&mut self, head: Head, role: Role) -> Flat<A> {
        let (mut packer, mut count) = (Packer::new(), head.parts());
        packer.container(head);
        while count > 0 {
            count -= 1;
            match self.token() {
                Token::Container(inner) => {
                    count += inner.parts();
                    packer.container(inner);
                }
                Token::Key(key) => packer.key(key),
                token => packer.push(&token, self.actor(), self.counter, self.at).expect("a part has no more actors"),
            }
        }
        packer.finish(role, head.atoms > 0)
    }
}

/// Writes tokens.
pub(super) struct Packer<A> {
    actors: SmallVec<[A; 1]>,
    out: Vec<u8>,
    actor: usize,
    counter: u64,
    at: Hlc,
    latest: Hlc,
}

impl<A: Actor> Packer<A> {
    pub(super) fn new() -> Self {
        /// Enough for a small record.
        const FIRST_BYTES: usize = 128;
        Self {
            actors: SmallVec::new(),
            out: Vec::with_capacity(FIRST_BYTES),
            latest: Hlc(0),
            actor: 0,
            counter: 0,
            at: Hlc(0),
        }
    }

    pub(super) fn container(&mut self, head: Head) {
        self.out.push((CONTAINER + head.kind as u8) | head.atoms << 4);
        put_varint(head.len as u64, &mut self.out);
    }

    pub(super) fn key(&mut self, key: &[u8]) {
        self.out.push(KEY);
        put_counted(key, &mut self.out);
    }

    /// Writes a token that has a dot. Fails if the value has too many actors.
    pub(super) fn push(&mut self, token: &Token<'_>, actor: &A, counter: u64, at: Hlc) -> Option<()> {
        let number = self.number_of(actor)?;
        // A float with few digits ends in zeros.
        let (tag, payload, bytes) = match token {
            Token::Scalar(Atom::Bool(value)) => (if *value { TRUE } else { FALSE }, None, None),
            Token::Scalar(Atom::Integer(number)) => (INTEGER, Some(zigzag(*number)), None),
            Token::Scalar(Atom::Large(number)) => (LARGE, Some(*number), None),
            Token::Scalar(Atom::Float(number)) => (FLOAT, Some(number.to_bits().swap_bytes()), None),
            Token::Scalar(Atom::String(string)) => (STRING, None, Some(string.as_bytes())),
            Token::Scalar(_) => (NULL, None, None),
            Token::String(string) => (STRING, None, Some(*string)),
            Token::Marker => (MARKER, None, None),
            Token::Slot => (SLOT, None, None),
            Token::Characters(len, characters) => (CHARACTERS, Some(*len), Some(*characters)),
            Token::Container(_) | Token::Key(_) => unreachable!("they have no dot"),
        };
        // Equal values must have equal bytes, so a token without a time of its own never writes one.
        let at = if tag == CHARACTERS { self.at } else { at };
        let (has_actor, has_time) = (number != self.actor, at != self.at);
        self.out.push(tag | if has_actor { HAS_ACTOR } else { 0 } | if has_time { HAS_TIME } else { 0 });
        if has_actor {
            self.out.push(number as u8);
        }
        put_varint(zigzag(counter.wrapping_sub(self.counter).cast_signed()), &mut self.out);
        if has_time {
            put_varint(zigzag(at.0.wrapping_sub(self.at.0).cast_signed()), &mut self.out);
        }
        if let Some(payload) = payload {
            put_varint(payload, &mut self.out);
        }
        if let Some(bytes) = bytes {
            put_counted(bytes, &mut self.out);
        }
        if tag <= MARKER {
            self.latest = self.latest.max(at);
        }
        (self.actor, self.counter, self.at) = (number, counter, at);
        Some(())
    }

    fn number_of(&mut self, actor: &A) -> Option<usize> {
        if let Some(number) = self.actors.iter().position(|known| known == actor) {
            return Some(number);
        }
        self.actors.push(actor.clone());
        (self.actors.len() <= MAX_ACTORS).then(|| self.actors.len() - 1)
    }

    pub(super) fn finish(self, role: Role, is_live: bool) -> Flat<A> {
        let (actors, bytes) = (self.actors, self.out.into_boxed_slice());
        Flat { actors, bytes, role, latest: self.latest, is_live, is_listed: false, unpacked: OnceLock::new() }
    }
}
