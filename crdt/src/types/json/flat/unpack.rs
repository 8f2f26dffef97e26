//! Turns the outermost container of a [`Flat`] value into fields. The containers inside it stay flat.

use causal::Actor;
use smallvec::SmallVec;

use crate::sequence::seq::appended::Role;
use crate::types::json::Json;
use crate::types::json::atom::Atom;
use crate::types::json::flat::Flat;
use crate::types::json::flat::tokens::{Cursor, Head, Kind, Token, text};
use crate::types::json::store::Fields;
use crate::{AwMap, Boxed, DotStore as _, List, Seq, Stamped, Text};

impl<A: Actor> Flat<A> {
    pub(in crate::types::json) fn unpack(&self) -> Fields<A> {
        let mut cursor = self.cursor();
        let Token::Container(head) = cursor.token() else { unreachable!("only containers are flat") };
        let mut fields = cursor.atoms(head);
        match head.kind {
            Kind::Text => fields.text = Boxed::of(cursor.text(self.role)),
            Kind::Array => fields.array = Boxed::of(cursor.list(head, self.role)),
            Kind::Object => {
                let member = |_| (text(cursor.bytes()).to_owned(), cursor.json(self.role));
                fields.object = Boxed::of(AwMap::ascending((0..head.len).map(member)));
            }
        }
        if self.is_listed {
            fields.list();
        }
        fields
    }
}

impl<A: Actor> Cursor<'_, A> {
    /// Reads the atoms of a container, as fields without contents.
    fn atoms(&mut self, head: Head) -> Fields<A> {
        let mut fields = Fields::default();
        for _ in 0..head.atoms {
            self.token();
            fields.atoms.insert(self.dot(), Stamped { at: self.at, value: head.kind.atom().clone() });
        }
        fields
    }

    fn json(&mut self, role: Role) -> Json<A> {
        let value = match self.token() {
            Token::Container(head) if head.len == 0 => return Json::of(self.atoms(head)),
            Token::Container(head) => return Json::of_flat(self.copy_container(head, role)),
            Token::Scalar(atom) => atom,
            Token::String(string) => Atom::String(text(string).to_owned()),
            _ => unreachable!("a value begins here"),
        };
        let mut fields = Fields::default();
        fields.atoms.insert(self.dot(), Stamped { at: self.at, value });
        Json::of(fields)
    }

    fn text(&mut self, role: Role) -> Text<A> {
        let Token::Characters(len, bytes) = self.token() else { unreachable!("a text has characters") };
        let mut characters = SmallVec::with_capacity(if bytes.is_empty() { 0 } else { len as usize });
        characters.extend(text(bytes).chars());
        let mut whole = Text::default();
        let mut run = Some((self.dot(), len as usize, characters));
        *whole.characters_mut() = Seq::appended(&mut || run.take(), role);
        whole
    }

    fn list(&mut self, head: Head, role: Role) -> List<Json<A>> {
        let slots = self.clone();
        self.skip(head.len);
        let slots = (0..head.len).scan(slots, |slots, _| {
            slots.token();
            Some((slots.dot(), slots.at))
        });
        let values = (head.atoms > 0).then_some(|| self.json(role));
        List::appended(slots, values, role)
    }
}
