//! The specification: what a key shows, as a function of the commands that are visible. It shares no code with the server.
//!
//! A command makes facts, and replaces some of those that it has seen. A merge is the union of both sets. This file says
//! what facts mean, `spec/expiry.rs` when they expire, and `spec/commands.rs` which each command makes and replaces.

mod commands;
mod conflicts;
mod eviction;
mod expiry;
mod fields;
mod sketches;
mod unread;

use std::collections::{BTreeMap, BTreeSet};

/// Types, in the order in which a key that has several shows them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Type {
    String,
    Set,
    Hash,
    Zset,
    List,
    Stream,
    /// The state of a consumer group or of a sketch, and TTLs. Neither is a type.
    Group,
    Expiry,
}

/// How a value was written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteMode {
    Plain,
    Blind,
    Greatest,
    Least,
}

#[derive(Clone)]
enum Content {
    Value(String, WriteMode),
    /// The increments that one actor has made in a row.
    Increments(Option<replica::Actor>, Vec<(Id, f64)>),
    /// A group has come to this id, and has read or skipped these entries.
    Progress(String, BTreeSet<Id>),
    Ttl(expiry::Ttl),
    /// The key has expired: what was written before this time stays gone.
    Expired(u64),
    /// One of the last two, for a hash field.
    OfField(Box<Content>),
}

type Id = u32;

#[derive(Clone)]
struct Fact {
    id: Id,
    key: String,
    of: Type,
    /// The member, field, position or entry id.
    name: String,
    /// By the hybrid clock.
    at: u64,
    /// The value with a TTL that this one was computed from, in one or more steps.
    origin: Option<Id>,
    what: Content,
}

/// What one side of a netsplit knows.
#[derive(Clone, Default)]
pub struct History {
    facts: BTreeMap<Id, Fact>,
    replaced: BTreeSet<Id>,
    /// Increments that a removal or an overwrite has seen.
    cancelled: BTreeSet<Id>,
}

impl History {
    pub fn merge(&mut self, other: Self) {
        self.facts.extend(other.facts);
        self.replaced.extend(other.replaced);
        self.cancelled.extend(other.cancelled);
    }

    /// Exchanges databases 0 and 1. Commands are specified for database 0.
    fn swap_databases(&mut self) {
        self.facts.values_mut().for_each(|fact| fact.key = in_other_database(&fact.key));
    }
}

/// The start of the names under which the replicas know the keys of database 1.
fn database_prefix() -> String {
    String::from_utf8_lossy(&replica::Namespace::new(1).unwrap().stored(b"")).into_owned()
}

/// The stored name of the same key in the other database.
pub fn in_other_database(key: &str) -> String {
    key.strip_prefix(&database_prefix()).map_or_else(|| database_prefix() + key, str::to_owned)
}

/// When and where a command runs.
pub struct Moment {
    pub wall_ms: u64,
    /// The hybrid clock, for each key that it writes.
    pub stamps: BTreeMap<String, u64>,
    pub actor: Option<replica::Actor>,
    /// Is no owner in reach?
    pub is_blind: bool,
    pub lacks_an_owner: bool,
    /// Do nodes evict only keys with a TTL?
    pub is_volatile: bool,
}

pub struct Side<'s> {
    pub history: &'s mut History,
    pub facts: &'s mut Id,
    pub moment: Moment,
}

/// One of the concurrent values of a cell. A counter that no value began has no fact.
struct Sibling {
    text: String,
    fact: Option<Fact>,
}

fn number(text: &str) -> Option<f64> {
    text.parse().ok().filter(|number: &f64| number.is_finite())
}

impl Fact {
    fn value(&self) -> Option<(&str, WriteMode)> {
        if let Content::Value(text, how) = &self.what { Some((text, *how)) } else { None }
    }

    /// Do increments add to it?
    fn is_base(&self) -> bool {
        self.value().is_some_and(|(text, how)| how != WriteMode::Blind && number(text).is_some())
    }

    fn is_increment(&self) -> bool {
        matches!(self.what, Content::Increments(..))
    }
}

impl Side<'_> {
    /// The facts of a key that nothing has replaced.
    fn live(&self, key: &str) -> Vec<Fact> {
        let is_live = |fact: &&Fact| fact.key == key && !self.history.replaced.contains(&fact.id);
        self.history.facts.values().filter(is_live).cloned().collect()
    }

    fn cell(&self, key: &str, of: Type, name: &str) -> Vec<Fact> {
        self.visible(key).into_iter().filter(|fact| fact.of == of && fact.name == name).collect()
    }

    fn names(&self, key: &str, of: Type) -> Vec<String> {
        let names: BTreeSet<_> = self.visible(key).into_iter().filter(|it| it.of == of).map(|it| it.name).collect();
        names.into_iter().collect()
    }

    /// The types of a key, the one that it shows first.
    fn types(&self, key: &str) -> Vec<Type> {
        let types: BTreeSet<_> = self.visible(key).iter().map(|fact| fact.of).collect();
        types.into_iter().filter(|of| *of < Type::Group).collect()
    }

    /// The values of a cell, the winner first.
    fn siblings(&self, key: &str, of: Type, name: &str) -> Vec<Sibling> {
        let (increments, mut values): (Vec<_>, Vec<_>) =
            self.cell(key, of, name).into_iter().partition(Fact::is_increment);
        let parts = increments
            .iter()
            .flat_map(|it| if let Content::Increments(_, parts) = &it.what { &parts[..] } else { &[] });
        let sum =
            parts.filter(|(id, _)| !self.history.cancelled.contains(id)).fold(0.0, |sum, (_, amount)| sum + amount);
        let counted_at = increments.iter().map(|fact| fact.at).max();
        // The later shows, but a GT or LT that is beaten by one of its kind comes last.
        values.sort_by_key(|fact| std::cmp::Reverse((fact.at, fact.id)));
        let is_beaten = |fact: &Fact| {
            let (text, how) = fact.value().unwrap();
            values.iter().filter_map(Fact::value).any(|(other, its)| match how {
                WriteMode::Greatest => its == how && number(other) > number(text),
                WriteMode::Least => its == how && number(other) < number(text),
                _ => false,
            })
        };
        let mut ranked = values.clone();
        ranked.sort_by_key(is_beaten);
        let (blind, sighted): (Vec<_>, Vec<_>) =
            ranked.into_iter().partition(|it| it.value().unwrap().1 == WriteMode::Blind);
        // Increments add to every number that knew of them, and are otherwise a value of their own.
        let shown = |fact: Fact| match (fact.value().unwrap().0, counted_at.filter(|_| fact.is_base())) {
            (text, Some(at)) => (at.max(fact.at), (number(text).unwrap() + sum).to_string(), Some(fact.clone())),
            (text, None) => (fact.at, text.to_owned(), Some(fact.clone())),
        };
        let total = counted_at.filter(|_| !values.iter().any(Fact::is_base)).map(|at| (at, sum.to_string(), None));
        let mut all: Vec<_> = sighted.into_iter().map(shown).chain(total).collect();
        for one in blind.into_iter().map(shown) {
            all.insert(all.iter().position(|other| other.0 < one.0).unwrap_or(all.len()), one);
        }
        let mut texts = BTreeSet::new();
        all.into_iter().filter(|it| texts.insert(it.1.clone())).map(|(_, text, fact)| Sibling { text, fact }).collect()
    }

    fn winner(&self, key: &str, of: Type, name: &str) -> Option<String> {
        self.siblings(key, of, name).into_iter().next().map(|sibling| sibling.text)
    }

    /// The greatest of the concurrent values of a cell, word by word.
    fn greatest<const N: usize>(&self, key: &str, of: Type, name: &str) -> [String; N] {
        let cell = self.cell(key, of, name);
        let word =
            |at| cell.iter().filter_map(|it| it.value()?.0.split(' ').nth(at)).max().unwrap_or_default().to_owned();
        std::array::from_fn(word)
    }

    fn make(&mut self, key: &str, of: Type, name: &str, what: Content) -> Id {
        *self.facts += 1;
        let (id, at) = (*self.facts, self.moment.stamps.get(key).copied().unwrap_or(self.moment.wall_ms << 16));
        self.history
            .facts
            .insert(id, Fact { id, key: key.to_owned(), of, name: name.to_owned(), at, origin: None, what });
        id
    }

    fn replace(&mut self, facts: impl IntoIterator<Item = Fact>) {
        for fact in facts {
            self.history.replaced.insert(fact.id);
            if let Content::Increments(_, parts) = fact.what {
                self.history.cancelled.extend(parts.iter().map(|(id, _)| id));
            }
        }
    }

    /// Replaces what is seen in a cell, and its TTLs if it is a hash field.
    fn clear_cell(&mut self, key: &str, of: Type, name: &str) {
        let cell = self.cell(key, of, name);
        if of == Type::Hash {
            self.replace_field_ttls(key, name, |_| true);
        }
        self.replace(cell);
    }

    /// A write to one cell. Of a hash, it removes what has expired of this field and leaves the others alone.
    fn write_cell(&mut self, (key, of, name): (&str, Type, &str), change: impl FnOnce(&mut Self)) {
        if of == Type::Hash {
            self.expire_field(key, name, true);
        }
        self.write(key, change);
    }

    fn overwrite(&mut self, key: &str, of: Type, name: &str, text: &str, how: WriteMode) {
        let is_blind =
            self.moment.is_blind && how == WriteMode::Plain && matches!(of, Type::String | Type::Hash | Type::Zset);
        self.clear_cell(key, of, name);
        self.make(key, of, name, Content::Value(text.to_owned(), if is_blind { WriteMode::Blind } else { how }));
    }

    /// Writes a cell in place of all that is seen there.
    fn put(&mut self, key: &str, of: Type, name: &str, text: &str) {
        self.write_cell((key, of, name), |side| side.overwrite(key, of, name, text, WriteMode::Plain));
    }

    fn remove(&mut self, key: &str, of: Type, names: &[String]) -> usize {
        let present: Vec<_> = names.iter().filter(|name| !self.cell(key, of, name).is_empty()).collect();
        names.iter().filter(|_| of == Type::Hash).for_each(|name| self.expire_field(key, name, true));
        self.write(key, |side| present.iter().for_each(|name| side.clear_cell(key, of, name)));
        present.len()
    }

    fn delete(&mut self, key: &str) {
        self.expire_fields(key, true);
        self.write(key, |side| {
            side.replace(side.live(key).into_iter().filter(|it| !matches!(it.what, Content::Expired(_))))
        });
    }

    /// Writes a string in place of the winner and its equals, or of all siblings if it `joins` them.
    fn edit(&mut self, key: &str, text: &str, joins: bool) {
        self.write(key, |side| {
            let winner = side.siblings(key, Type::String, "").into_iter().next();
            let (old, fact) = winner.map_or((None, None), |it| (Some(it.text), it.fact));
            let is_blind = fact.as_ref().is_some_and(|fact| fact.value().unwrap().1 == WriteMode::Blind);
            let is_counter = fact.as_ref().is_none_or(Fact::is_base);
            let origin = fact.as_ref().filter(|_| side.ttl(key).is_some()).map(|it| it.origin.unwrap_or(it.id));
            let base = fact.as_ref().and_then(Fact::value).map(|it| it.0);
            let is_replaced = |other: &Fact| match other.value() {
                Some((text, _)) => Some(text) == base || !other.is_base() && Some(text) == old.as_deref(),
                None => is_counter,
            };
            side.replace(side.cell(key, Type::String, "").into_iter().filter(|it| joins || is_replaced(it)));
            let how = if is_blind || side.moment.is_blind { WriteMode::Blind } else { WriteMode::Plain };
            let id = side.make(key, Type::String, "", Content::Value(text.to_owned(), how));
            side.history.facts.get_mut(&id).unwrap().origin = origin;
        });
    }

    fn increment(&mut self, key: &str, of: Type, name: &str, amount: f64) {
        self.write_cell((key, of, name), |side| {
            let ttl = side.field_ttl(key, name);
            side.add_to_cell(key, of, name, amount);
            if of == Type::Hash {
                side.keep_field_ttl(key, name, ttl);
            }
        });
    }

    fn add_to_cell(&mut self, key: &str, of: Type, name: &str, amount: f64) {
        // A blind value has not seen the counter, so the count starts over from it.
        if let Some(Sibling { text, fact: Some(fact) }) = self.siblings(key, of, name).into_iter().next()
            && fact.value().unwrap().1 == WriteMode::Blind
        {
            if self.moment.is_blind {
                return self.overwrite(key, of, name, &(number(&text).unwrap() + amount).to_string(), WriteMode::Plain);
            }
            self.overwrite(key, of, name, &text, WriteMode::Plain);
        }
        // An amount that is no decimal stands by itself.
        let actor = self.moment.actor.filter(|_| amount.abs() > 1e-3);
        let mut parts = vec![(*self.facts + 1, amount)];
        for fact in self.cell(key, of, name) {
            if let Content::Increments(by @ Some(_), earlier) = fact.what
                && by == actor
            {
                parts.extend(earlier);
                self.history.replaced.insert(fact.id);
            }
        }
        self.make(key, of, name, Content::Increments(actor, parts));
    }
}
