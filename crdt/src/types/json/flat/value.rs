//! Reads the value of a live [`Flat`] without unpacking it.

use causal::Actor;
use serde_json::Value;

use crate::Decimal;
use crate::types::json::align::ID_NAMES;
use crate::types::json::flat::Flat;
use crate::types::json::flat::tokens::{Cursor, Head, Kind, Token, text};
use crate::types::json::text_form::{write_number, write_string};

impl<A: Actor> Flat<A> {
    pub(in crate::types::json) fn to_value(&self) -> Value {
        self.cursor().value()
    }

    pub(in crate::types::json) fn write_json(&self, out: &mut Vec<u8>) {
        self.cursor().write_json(out);
    }

    pub(in crate::types::json) fn equals(&self, value: &Value) -> bool {
        self.cursor().equals(value)
    }

    /// Returns the value of a member, if it is an object.
    pub(in crate::types::json) fn member(&self, name: &str) -> Option<Value> {
        let (mut cursor, len) = self.members()?;
        for _ in 0..len {
            if cursor.bytes() == name.as_bytes() {
                return Some(cursor.value());
            }
            cursor.skip(1);
        }
        None
    }

    /// Returns whether a value inside it has an id.
    pub(in crate::types::json) fn has_records(&self) -> bool {
        let is_id = |key: &[u8]| ID_NAMES.iter().any(|name| name.as_bytes() == key);
        let (mut cursor, mut ids) = (self.cursor(), 0);
        while let Some(token) = cursor.next() {
            ids += usize::from(matches!(token, Token::Key(key) if is_id(key)));
        }
        let Some((mut cursor, len)) = self.members() else { return ids > 0 };
        for _ in 0..len {
            ids -= usize::from(is_id(cursor.bytes()));
            cursor.skip(1);
        }
        ids > 0
    }

    /// Returns whether it is a text, or has one inside.
    pub(in crate::types::json) fn has_text(&self) -> bool {
        let mut cursor = self.cursor();
        std::iter::from_fn(|| cursor.next()).any(|token| matches!(token, Token::Container(it) if it.kind == Kind::Text))
    }

    /// Returns a cursor at the first key, and the number of members, if it is an object.
    fn members(&self) -> Option<(Cursor<'_, A>, usize)> {
        let mut cursor = self.cursor();
        let Token::Container(head @ Head { kind: Kind::Object, .. }) = cursor.token() else { return None };
        cursor.enter(head);
        Some((cursor, head.len))
    }
}

impl<'f, A: Actor> Cursor<'f, A> {
    /// Skips the atoms and slots of the container whose head has just been read.
    fn enter(&mut self, head: Head) {
        self.skip(usize::from(head.atoms) + if head.kind == Kind::Array { head.len } else { 0 });
    }

    /// Reads the contents of a text that has been entered.
    fn characters(&mut self, head: Head) -> &'f str {
        if head.len == 0 { "" } else { text(self.bytes()) }
    }

    fn value(&mut self) -> Value {
        let head = match self.token() {
            Token::Container(head) => head,
            Token::Scalar(atom) => return atom.to_value(Decimal::default()),
            Token::String(string) => return text(string).into(),
            _ => unreachable!("a value begins here"),
        };
        self.enter(head);
        match head.kind {
            Kind::Text => self.characters(head).into(),
            Kind::Array => (0..head.len).map(|_| self.value()).collect(),
            Kind::Object => (0..head.len).map(|_| (text(self.bytes()).to_owned(), self.value())).collect(),
        }
    }

    fn write_json(&mut self, out: &mut Vec<u8>) {
        let head = match self.token() {
            Token::Container(head) => head,
            Token::Scalar(atom) => return write_number(&atom, out),
            Token::String(string) => return write_string(string, out),
            _ => unreachable!("a value begins here"),
        };
        self.enter(head);
        if head.kind == Kind::Text {
            return write_string(self.characters(head).as_bytes(), out);
        }
        let [open, close] = if head.kind == Kind::Array { *b"[]" } else { *b"{}" };
        out.push(open);
        for at in 0..head.len {
            if at > 0 {
                out.push(b',');
            }
            if head.kind == Kind::Object {
                write_string(self.bytes(), out);
                out.push(b':');
            }
            self.write_json(out);
        }
        out.push(close);
    }

    /// Compares the next value. The cursor is of no use after a difference.
    fn equals(&mut self, value: &Value) -> bool {
        let head = match self.token() {
            Token::Container(head) => head,
            Token::Scalar(atom) => {
                return crate::types::json::assign::is_same(&atom.to_value(Decimal::default()), value);
            }
            Token::String(string) => return value.as_str().is_some_and(|it| it.as_bytes() == string),
            _ => unreachable!("a value begins here"),
        };
        self.enter(head);
        match (head.kind, value) {
            (Kind::Text, Value::String(string)) => self.characters(head) == string,
            (Kind::Array, Value::Array(all)) => all.len() == head.len && all.iter().all(|element| self.equals(element)),
            (Kind::Object, Value::Object(all)) => {
                let is_equal = |_| all.get(text(self.bytes())).is_some_and(|member| self.equals(member));
                all.len() == head.len && (0..head.len).all(is_equal)
            }
            _ => false,
        }
    }
}
