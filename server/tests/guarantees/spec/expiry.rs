//! When facts expire, and which TTL a write keeps.

use super::fields::{as_key, field_due_ms};
use super::{Content, Fact, Id, Side, Type};

#[derive(Clone)]
pub(super) struct Ttl {
    /// `None` is `PERSIST`.
    pub(super) ms: Option<u64>,
    /// The siblings of a string that it is for.
    pub(super) values: Vec<Id>,
    pub(super) scope: Scope,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// Only its siblings.
    Values,
    /// Also all of the key that is no value of a string.
    Key,
    /// The same, as the TTL under which something was written. It counts only if no `EXPIRE` or `PERSIST` is left.
    Kept,
}

impl Fact {
    pub(super) fn ttl(&self) -> Option<&Ttl> {
        if let Content::Ttl(ttl) = &self.what { Some(ttl) } else { None }
    }

    fn is_string_value(&self) -> bool {
        self.of == Type::String && self.value().is_some()
    }

    /// The facts whose TTLs hold for a value.
    fn names(&self) -> Vec<Id> {
        self.origin.into_iter().chain([self.id]).collect()
    }

    fn is_key_ttl(&self) -> bool {
        self.ttl().is_some_and(|ttl| ttl.scope != Scope::Values)
    }
}

/// The longest holds, and `PERSIST` beats all.
fn longest<'t>(ttls: impl Iterator<Item = &'t Ttl>) -> Option<u64> {
    ttls.map(|ttl| ttl.ms).collect::<Option<Vec<u64>>>()?.into_iter().max()
}

fn ttl_named(live: &[Fact], names: &[Id]) -> Option<u64> {
    longest(live.iter().filter_map(Fact::ttl).filter(|ttl| ttl.values.iter().any(|id| names.contains(id))))
}

pub(super) fn value_ttl(live: &[Fact], value: &Fact) -> Option<u64> {
    ttl_named(live, &value.names())
}

fn is_unused(ttl: &Ttl, live: &[Fact]) -> bool {
    ttl.scope == Scope::Values && live.iter().flat_map(Fact::names).all(|id| !ttl.values.contains(&id))
}

pub(super) fn key_ttl(live: &[Fact]) -> Option<u64> {
    let of = |scope| live.iter().filter_map(Fact::ttl).filter(move |ttl| ttl.scope == scope);
    longest(of(if of(Scope::Key).next().is_some() { Scope::Key } else { Scope::Kept }))
}

/// What was written before this time has expired: before the expiry time, or no later than its TTL was written.
pub(super) fn cutoff(live: &[Fact], now_ms: u64) -> u64 {
    let passed = key_ttl(live).filter(|ms| *ms <= now_ms);
    let each = live.iter().filter_map(|fact| match &fact.what {
        Content::Expired(at) => Some(*at),
        Content::Ttl(ttl) if fact.is_key_ttl() && ttl.ms == passed => passed.map(|ms| (ms << 16).max(fact.at + 1)),
        _ => None,
    });
    each.max().unwrap_or(0)
}

fn value_ttls(live: &[Fact]) -> impl Iterator<Item = Option<u64>> {
    live.iter().filter_map(Fact::ttl).flat_map(|ttl| &ttl.values).map(|id| ttl_named(live, &[*id]))
}

/// Has any expiry time of the key passed?
pub(super) fn has_passed(live: &[Fact], now_ms: u64) -> bool {
    cutoff(live, now_ms) > 0 || value_ttls(live).flatten().any(|ms| ms <= now_ms)
}

pub(super) fn has_expired(fact: &Fact, live: &[Fact], now_ms: u64) -> bool {
    let is_living_base = |it: &Fact| it.is_string_value() && it.is_base() && !has_expired(it, live, now_ms);
    match fact.of {
        Type::Expiry => false,
        Type::String if fact.is_string_value() => value_ttl(live, fact).is_some_and(|ms| ms <= now_ms),
        Type::String if live.iter().any(is_living_base) => false,
        _ => fact.at < cutoff(live, now_ms),
    }
}

impl Side<'_> {
    pub(super) fn visible(&self, key: &str) -> Vec<Fact> {
        let live = self.live(key);
        let now_ms = self.moment.wall_ms;
        let is_expired_field = |fact: &Fact| {
            fact.of == Type::Hash
                && has_expired(&Fact { of: Type::String, ..fact.clone() }, &as_key(&live, &fact.name), now_ms)
        };
        live.iter().filter(|fact| !has_expired(fact, &live, now_ms) && !is_expired_field(fact)).cloned().collect()
    }

    /// The expiry time that a key shows: of a string, the winner's.
    pub(super) fn ttl(&self, key: &str) -> Option<u64> {
        match self.siblings(key, Type::String, "").first() {
            Some(super::Sibling { fact: Some(winner), .. }) => value_ttl(&self.live(key), winner),
            _ => key_ttl(&self.live(key)).filter(|ms| *ms > self.moment.wall_ms),
        }
    }

    fn make_ttl(&mut self, key: &str, ms: Option<u64>, values: Vec<Id>, scope: Scope) {
        self.make(key, Type::Expiry, "", Content::Ttl(Ttl { ms, values, scope }));
    }

    fn replace_ttls(&mut self, key: &str, which: impl Fn(&Ttl) -> bool) {
        self.replace(self.live(key).into_iter().filter(|fact| fact.ttl().is_some_and(&which)));
    }

    /// `EXPIRE` and `PERSIST`.
    pub(super) fn set_ttl(&mut self, key: &str, ms: Option<u64>) {
        self.expire(key, true);
        let (values, rest): (Vec<_>, Vec<_>) = self.live(key).into_iter().partition(Fact::is_string_value);
        let scope = if rest.iter().any(|fact| fact.of < Type::Group) { Scope::Key } else { Scope::Values };
        self.replace_ttls(key, |_| true);
        self.make_ttl(key, ms, values.iter().flat_map(Fact::names).collect(), scope);
    }

    /// The TTL of one sibling that was just written.
    pub(super) fn set_ttl_of(&mut self, key: &str, value: Id, ms: Option<u64>) {
        self.replace_ttls(key, |ttl| ttl.values == [value]);
        self.make_ttl(key, ms, vec![value], Scope::Values);
    }

    /// A write first removes what has expired. A new value keeps the longest TTL of those it replaces, and
    /// all else the TTL that the key showed.
    pub(super) fn write(&mut self, key: &str, change: impl FnOnce(&mut Self)) {
        self.expire(key, true);
        let (existed, ttl, before) =
            (!self.types(key).is_empty(), self.ttl(key), (*self.facts, self.history.replaced.len()));
        let earlier = self.live(key);
        change(self);
        if before == (*self.facts, self.history.replaced.len()) {
            return;
        }
        if !existed || self.types(key).is_empty() {
            return self.replace_ttls(key, |_| true);
        }
        let live = self.live(key);
        let (values, others): (Vec<_>, Vec<_>) =
            live.iter().filter(|it| it.id > before.0).partition(|it| it.is_string_value());
        self.replace_ttls(key, |ttl| is_unused(ttl, &live));
        let replaced = earlier.iter().filter(|it| it.is_string_value() && self.history.replaced.contains(&it.id));
        let longest = replaced.map(|it| value_ttl(&earlier, it)).reduce(|x, y| Some(x?.max(y?))).unwrap_or(ttl);
        if longest.is_some() && !values.is_empty() {
            self.make_ttl(key, longest, values.iter().map(|fact| fact.id).collect(), Scope::Values);
        }
        // The TTL of a field is no data that could survive a removal.
        if others.iter().any(|it| !matches!(it.what, Content::OfField(_))) {
            self.keep_ttl(key, ttl);
        }
    }

    /// Records the TTL under which something other than the value of a string was written.
    fn keep_ttl(&mut self, key: &str, ms: Option<u64>) {
        let live = self.live(key);
        if key_ttl(&live) == ms {
            self.replace_ttls(key, |ttl| ttl.scope == Scope::Kept && ms.is_some());
        } else {
            self.end_key_ttls(key);
        }
        if ms.is_some() {
            self.make_ttl(key, ms, Vec::new(), Scope::Kept);
        }
    }

    /// Replaces the TTLs of the key, and leaves those of its siblings as they are.
    fn end_key_ttls(&mut self, key: &str) {
        for fact in self.live(key).into_iter().filter(Fact::is_key_ttl) {
            let Ttl { ms, values, .. } = fact.ttl().unwrap().clone();
            self.replace([fact]);
            if !values.is_empty() {
                self.make_ttl(key, ms, values, Scope::Values);
            }
        }
    }

    /// Removes what has expired, as a `DEL` would. If it `remembers`, earlier writes that arrive later expire too.
    fn expire(&mut self, key: &str, remembers: bool) {
        let (live, now_ms) = (self.live(key), self.moment.wall_ms);
        if !has_passed(&live, now_ms) {
            return;
        }
        self.history.replaced.extend(live.iter().filter(|it| has_expired(it, &live, now_ms)).map(|it| it.id));
        // A key that is removed as a whole takes the TTLs of its fields along.
        let mut data = live.iter().filter(|fact| fact.of < Type::Group).peekable();
        if data.peek().is_some() && data.all(|it| has_expired(it, &live, now_ms)) && remembered_ms(&live).is_none() {
            self.replace(live.iter().filter(|fact| matches!(fact.what, Content::OfField(_))).cloned());
            if live.iter().any(|fact| fact.of == Type::String) {
                self.replace(live.iter().filter(|fact| fact.of == Type::Group).cloned());
            }
        }
        if key_ttl(&live).is_some_and(|ms| ms <= now_ms) {
            self.end_key_ttls(key);
            if remembers {
                self.replace(live.iter().filter(|fact| matches!(fact.what, Content::Expired(_))).cloned());
                self.make(key, Type::Expiry, "", Content::Expired(cutoff(&live, now_ms)));
            }
            if self
                .live(key)
                .iter()
                .any(|it| it.of == Type::String && it.is_increment() && it.at < cutoff(&live, now_ms))
            {
                self.keep_ttl(key, self.ttl(key));
            }
        }
        self.replace_ttls(key, |ttl| ttl.scope != Scope::Kept && ttl.ms.is_some_and(|ms| ms <= now_ms));
        let left = self.live(key);
        self.replace_ttls(key, |ttl| is_unused(ttl, &left));
    }

    /// A node has removed what expired first of a key. Was that due by `until_ms`?
    pub fn sweep(&mut self, key: &str, until_ms: u64, all_were_heard: bool, only_forgets: bool) -> bool {
        let live = self.live(key);
        let due_ms =
            value_ttls(&live).chain([key_ttl(&live), remembered_ms(&live)]).chain(live.iter().map(field_due_ms));
        let Some(due_ms) = due_ms.flatten().min().filter(|due_ms| *due_ms <= until_ms) else {
            // A node that removes a whole key writes its memory of an expiry again, which can outlast the original.
            return only_forgets && remembered_ms(&live).is_none();
        };
        self.moment.wall_ms = due_ms;
        self.remove_due(key, all_were_heard);
        true
    }

    /// Removes what has expired of a key and its fields, and forgets earlier expiries.
    pub(super) fn remove_due(&mut self, key: &str, all_were_heard: bool) {
        let (live, now_ms) = (self.live(key), self.moment.wall_ms);
        self.expire_fields(key, !all_were_heard);
        self.expire(key, !all_were_heard);
        let is_due = |fact: &Fact| match fact.what {
            Content::Expired(_) => remembered_ms(&live) <= Some(now_ms),
            _ => field_due_ms(fact).is_some_and(|ms| ms <= now_ms),
        };
        self.replace(live.iter().filter(|fact| is_due(fact)).cloned());
    }
}

/// When the last memory of an expiry was written.
fn remembered_ms(live: &[Fact]) -> Option<u64> {
    live.iter().filter(|fact| matches!(fact.what, Content::Expired(_))).map(|fact| fact.at >> 16).max()
}
