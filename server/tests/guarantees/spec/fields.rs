//! The TTLs of hash fields. A field expires by the rules of a key that holds a string or a counter.

use super::commands::{Reply, int, one, or_nil};
use super::expiry::{Scope, Ttl, cutoff, has_expired, has_passed, key_ttl, value_ttl};
use super::{Content, Fact, Id, Sibling, Side, Type};

/// The facts of a field, as those of a string key.
pub(super) fn as_key(live: &[Fact], name: &str) -> Vec<Fact> {
    let converted = |fact: &Fact| match &fact.what {
        Content::OfField(what) => Some(Fact { what: (**what).clone(), ..fact.clone() }),
        _ => (fact.of == Type::Hash).then(|| Fact { of: Type::String, ..fact.clone() }),
    };
    live.iter().filter(|fact| fact.name == name).filter_map(converted).collect()
}

/// The earliest time at which a field has something to remove.
pub(super) fn field_due_ms(fact: &Fact) -> Option<u64> {
    match &fact.what {
        Content::OfField(what) => match &**what {
            Content::Ttl(ttl) => ttl.ms,
            // The record of an expiry is dated one tick before its write.
            _ => Some((fact.at + 1) >> 16),
        },
        _ => None,
    }
}

impl Side<'_> {
    fn field(&self, key: &str, name: &str) -> Vec<Fact> {
        as_key(&self.live(key), name)
    }

    /// The expiry time of a field's winning value.
    pub(super) fn field_ttl(&self, key: &str, name: &str) -> Option<u64> {
        self.field_sibling_ttl(key, name, self.siblings(key, Type::Hash, name).first()?)
    }

    pub(super) fn field_sibling_ttl(&self, key: &str, name: &str, sibling: &Sibling) -> Option<u64> {
        match &sibling.fact {
            Some(value) => value_ttl(&self.field(key, name), value),
            None => key_ttl(&self.field(key, name)).filter(|ms| *ms > self.moment.wall_ms),
        }
    }

    pub(super) fn make_field_ttl(&mut self, key: &str, name: &str, ms: Option<u64>, values: Vec<Id>, scope: Scope) {
        self.make(key, Type::Expiry, name, Content::OfField(Box::new(Content::Ttl(Ttl { ms, values, scope }))));
    }

    pub(super) fn replace_field_ttls(&mut self, key: &str, name: &str, which: impl Fn(&Ttl) -> bool) {
        self.replace(self.field(key, name).into_iter().filter(|fact| fact.ttl().is_some_and(&which)));
    }

    /// `HEXPIRE` and `HPERSIST`.
    pub(super) fn set_field_ttl(&mut self, key: &str, name: &str, ms: Option<u64>) {
        self.expire_field(key, name, true);
        self.write(key, |side| {
            let values = side.cell(key, Type::Hash, name).into_iter().filter(|fact| fact.value().is_some());
            let values = values.map(|fact| fact.id).collect();
            side.replace_field_ttls(key, name, |_| true);
            side.make_field_ttl(key, name, ms, values, Scope::Key);
        });
    }

    /// After an increment, a field has the TTL that it showed before.
    pub(super) fn keep_field_ttl(&mut self, key: &str, name: &str, ms: Option<u64>) {
        if self.field_ttl(key, name) != ms {
            self.set_field_ttl(key, name, ms);
        } else if ms.is_some() {
            self.replace_field_ttls(key, name, |ttl| ttl.scope == Scope::Kept && ttl.ms == ms && ttl.values.is_empty());
            self.make_field_ttl(key, name, ms, Vec::new(), Scope::Kept);
        }
    }

    /// Removes what has expired of a field. If it `remembers`, earlier increments that arrive later expire too.
    pub(super) fn expire_field(&mut self, key: &str, name: &str, remembers: bool) {
        let (field, now_ms) = (self.field(key, name), self.moment.wall_ms);
        if !field.iter().filter_map(Fact::ttl).any(|ttl| ttl.ms.is_some_and(|ms| ms <= now_ms))
            && !has_passed(&field, now_ms)
        {
            return;
        }
        self.history.replaced.extend(field.iter().filter(|it| has_expired(it, &field, now_ms)).map(|it| it.id));
        self.replace_field_ttls(key, name, |ttl| ttl.ms.is_some_and(|ms| ms <= now_ms));
        if remembers && key_ttl(&field).is_some_and(|ms| ms <= now_ms) {
            self.replace(field.iter().filter(|fact| matches!(fact.what, Content::Expired(_))).cloned());
            self.make(key, Type::Expiry, name, Content::OfField(Box::new(Content::Expired(cutoff(&field, now_ms)))));
        }
    }

    /// Removes what has expired of every field of a key.
    pub(super) fn expire_fields(&mut self, key: &str, remembers: bool) {
        let names = self.live(key).into_iter().filter(|it| matches!(it.what, Content::OfField(_))).map(|it| it.name);
        for name in names.collect::<std::collections::BTreeSet<_>>() {
            self.expire_field(key, &name, remembers);
        }
    }

    /// Executes a command whose words include `FIELDS 1 name`.
    pub(super) fn fields(&mut self, words: &[&str]) -> Reply {
        let (key, name) = (words[1], words[words.iter().position(|word| *word == "FIELDS").unwrap() + 2]);
        let (value, ttl) = (self.winner(key, Type::Hash, name), self.field_ttl(key, name));
        let now_ms = self.moment.wall_ms;
        let time = |unit: &str, word: &str| match (unit, int(word) as u64) {
            ("HPEXPIREAT" | "PXAT", ms) => ms,
            ("HEXPIREAT", seconds) => seconds * 1_000,
            ("HEXPIRE", seconds) => now_ms + seconds * 1_000,
            (_, ms) => now_ms + ms,
        };
        let expire = |side: &mut Self, ms: u64| match ms <= now_ms {
            true => (side.remove(key, Type::Hash, &[name.to_owned()]), one(2)).1,
            false => (side.set_field_ttl(key, name, Some(ms)), one(1)).1,
        };
        match words[0] {
            "HSETEX" => {
                self.put(key, Type::Hash, name, words[7]);
                expire(self, time(words[2], words[3])).and(one(1))
            }
            "HGETEX" | "HGETDEL" if value.is_none() => one("nil"),
            "HGETEX" => expire(self, time(words[2], words[3])).and(or_nil(value)),
            "HGETDEL" => (self.remove(key, Type::Hash, &[name.to_owned()]), or_nil(value)).1,
            _ if value.is_none() => one(-2),
            "HPEXPIRETIME" | "HPERSIST" if ttl.is_none() => one(-1),
            "HPEXPIRETIME" => or_nil(ttl),
            "HPERSIST" => {
                self.protect(key, Some(name));
                (self.set_field_ttl(key, name, None), one(1)).1
            }
            command => expire(self, time(command, words[2])),
        }
    }
}
