//! Eviction, and what survives it.

use std::collections::BTreeSet;

use super::expiry::{Scope, has_expired};
use super::{Content, Fact, Id, Side, Type, WriteMode};

impl Side<'_> {
    /// Removes a key as an owner does that is out of memory. No increment is cancelled. Under a volatile policy, a key of
    /// which anything has no TTL loses only what has expired.
    pub fn evict(&mut self, key: &str) {
        let live = self.live(key);
        let mut data = live.iter().filter(|fact| fact.of < Type::Group).peekable();
        let has_ttl = data.peek().is_some() && data.all(|fact| has_expired(fact, &live, u64::MAX - 1));
        let is_empty = self.types(key).is_empty() && live.iter().all(|fact| fact.of != Type::Group);
        if !self.moment.is_volatile || has_ttl || is_empty {
            self.history.replaced.extend(live.iter().map(|fact| fact.id));
        } else {
            self.remove_due(key, true);
        }
    }

    /// Has a write cancelled increments of this key? What a concurrent increment shows after its eviction is left open.
    pub fn has_cancelled_increments(&self, key: &str) -> bool {
        let is_cancelled = |(id, _): &(Id, f64)| self.history.cancelled.contains(id);
        let mut facts = self.history.facts.values().filter(|fact| fact.key == key);
        facts.any(|fact| matches!(&fact.what, Content::Increments(_, parts) if parts.iter().any(is_cancelled)))
    }

    /// Under a volatile policy, `PERSIST` writes a key again, and `HPERSIST` a field.
    pub(super) fn protect(&mut self, key: &str, field: Option<&str>) {
        if !self.moment.is_volatile {
            return;
        }
        field.into_iter().for_each(|name| self.expire_field(key, name, true));
        self.write(key, |side| {
            let (progress, unread) = (side.progress(key), side.unread(key));
            let is_meant = |it: &Fact| it.of != Type::Expiry && field.is_none_or(|name| it.name == name);
            let cells =
                side.visible(key).into_iter().filter(is_meant).filter(|it| !matches!(it.what, Content::Progress(..)));
            for (of, name) in cells.map(|fact| (fact.of, fact.name)).collect::<BTreeSet<_>>() {
                side.rewrite(key, of, &name);
            }
            if let Some((last, _)) = progress {
                let is_read = |it: &Fact| it.of == Type::Stream && unread.iter().all(|other| other.name != it.name);
                let read = side.visible(key).into_iter().filter(is_read).map(|fact| fact.id).collect();
                side.advance(key, last, read);
            }
        });
    }

    /// Replaces a cell with its siblings. Each keeps its time and its TTL. The increments of other actors become part of the
    /// value, and those of this actor are written again.
    fn rewrite(&mut self, key: &str, of: Type, name: &str) {
        let is_own = |fact: &Fact| matches!(fact.what, Content::Increments(by, _) if by == self.moment.actor);
        let (own, ttl) = (self.cell(key, of, name).into_iter().find(is_own), self.field_ttl(key, name));
        self.history.replaced.extend(own.iter().map(|fact| fact.id));
        if !self.cell(key, of, name).is_empty() {
            self.rewrite_values(key, of, name);
        }
        if let Some(Fact { what, at, .. }) = own {
            let id = self.make(key, of, name, what);
            self.history.facts.get_mut(&id).unwrap().at = at;
            if of == Type::Hash && ttl.is_some() {
                self.keep_field_ttl(key, name, ttl);
            }
        }
    }

    fn rewrite_values(&mut self, key: &str, of: Type, name: &str) {
        let siblings = self.siblings(key, of, name);
        let counted_at = self.cell(key, of, name).iter().filter(|it| it.is_increment()).map(|it| it.at).max();
        let ttls: Vec<_> = siblings.iter().map(|it| self.field_sibling_ttl(key, name, it)).collect();
        self.replace(self.live(key).into_iter().filter(|fact| fact.of == of && fact.name == name));
        if of == Type::Hash {
            self.replace_field_ttls(key, name, |_| true);
        }
        for (sibling, ttl) in siblings.into_iter().zip(ttls).rev() {
            let how = sibling.fact.as_ref().and_then(Fact::value).map_or(WriteMode::Plain, |it| it.1);
            let counted_at = counted_at.filter(|_| sibling.fact.as_ref().is_none_or(Fact::is_base));
            let id = self.make(key, of, name, Content::Value(sibling.text, how));
            self.history.facts.get_mut(&id).unwrap().at = sibling.fact.map(|it| it.at).max(counted_at).unwrap();
            if of == Type::Hash && ttl.is_some() {
                self.make_field_ttl(key, name, ttl, vec![id], Scope::Kept);
            }
        }
    }
}
