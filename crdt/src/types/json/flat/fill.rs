//! Writes a new container in [`Flat`](super::Flat) form, with the dots that writing it value by value would give it.

use causal::{Actor, Dot, Hlc};
use serde_json::Value;

use crate::sequence::seq::appended::Role;
use crate::types::json::Json;
use crate::types::json::atom::Atom;
use crate::types::json::flat::tokens::{Head, Kind, Packer, Token};
use crate::{Edit, Error, MAX_DEPTH};

/// The dots of an element besides those of its value: its id and its slot.
const ELEMENT_DOTS: u64 = 2;

/// Returns the number of dots that a value takes.
fn count_dots(value: &Value) -> u64 {
    match value {
        Value::Array(all) => all.iter().fold(2, |sum, element| sum + ELEMENT_DOTS + count_dots(element)),
        Value::Object(all) => all.values().fold(1, |sum, member| sum + count_dots(member)),
        _ => 1,
    }
}

/// Returns whether a value nests at most so many containers that have contents.
fn fits(value: &Value, levels: u16) -> bool {
    let fits_inside = |inner| levels > 0 && fits(inner, levels - 1);
    match value {
        Value::Array(all) => all.iter().all(fits_inside),
        Value::Object(all) => all.values().all(fits_inside),
        _ => true,
    }
}

struct Filler<A> {
    packer: Packer<A>,
    actor: A,
    at: Hlc,
}

impl<A: Actor> Filler<A> {
    fn push(&mut self, token: &Token<'_>, counter: u64) {
        self.packer.push(token, &self.actor, counter, self.at).expect("there is one actor");
    }

    /// Writes a value whose dots begin with this counter.
    fn value(&mut self, value: &Value, first: u64) {
        match value {
            Value::Array(all) => {
                self.packer.container(Head { kind: Kind::Array, atoms: 2, len: all.len() });
                self.push(&Token::Marker, first);
                self.push(&Token::Marker, first + count_dots(value) - 1);
                let with_ids = all.iter().scan(first + 1, |next, element| {
                    Some((std::mem::replace(next, *next + ELEMENT_DOTS + count_dots(element)), element))
                });
                with_ids.clone().for_each(|(id, _)| self.push(&Token::Slot, id + 1));
                with_ids.for_each(|(id, element)| self.value(element, id + ELEMENT_DOTS));
            }
            Value::Object(all) => {
                self.packer.container(Head { kind: Kind::Object, atoms: 1, len: all.len() });
                self.push(&Token::Marker, first);
                // Dots follow the order of the value's members, which may not be sorted.
                let (mut next, mut members) = (first + 1, Vec::with_capacity(all.len()));
                for (key, member) in all {
                    members.push((key, member, next));
                    next += count_dots(member);
                }
                if !members.is_sorted_by_key(|(key, ..)| *key) {
                    members.sort_unstable_by_key(|(key, ..)| *key);
                }
                for (key, member, first) in members {
                    self.packer.key(key.as_bytes());
                    self.value(member, first);
                }
            }
            Value::String(string) => self.push(&Token::String(string.as_bytes()), first),
            scalar => self.push(&Token::Scalar(Atom::of(scalar)), first),
        }
    }
}

impl<A: Actor> Edit<'_, Json<A>> {
    /// Writes a container to a place that has never held anything. Returns `false`, and writes nothing, if it cannot be flat.
    pub(in crate::types::json) fn fill_flat(&mut self, value: &Value) -> Result<bool, Error<A>> {
        let has_contents = match value {
            Value::Array(all) => !all.is_empty(),
            Value::Object(all) => !all.is_empty(),
            _ => false,
        };
        let is_blank = self.delta.fields.is_blank() && self.base.is_none_or(|base| base.fields.is_blank());
        if !has_contents || !is_blank || !fits(value, MAX_DEPTH.saturating_sub(self.depth)) {
            return Ok(false);
        }
        let Some(Dot { actor, counter }) = self.session.mint_run(count_dots(value))? else { return Ok(false) };
        let mut filler = Filler { packer: Packer::new(), actor, at: self.now() };
        filler.value(value, counter);
        let mut flat = filler.packer.finish(Role::Draft, true);
        flat.is_listed = self.delta.fields.is_listed();
        *self.delta = Json::of_flat(flat);
        Ok(true)
    }
}
