//! Conflicts: a key has one exactly if it holds a written value that plain reads hide.

use super::commands::{Reply, STATE, one};
use super::expiry::{key_ttl, value_ttl};
use super::{Side, Type};

fn type_name(of: Type) -> String {
    format!("{of:?}").to_lowercase()
}

/// Only the keys of one family hold HyperLogLogs.
fn is_sketch(key: &str) -> bool {
    key.contains("}p")
}

impl Side<'_> {
    /// The places of the shown type with hidden values. Reads of sets, streams and HyperLogLogs use all values.
    pub(super) fn contested(&self, key: &str) -> Vec<(Type, String)> {
        let Some(&of) = self.types(key).first() else { return Vec::new() };
        if matches!(of, Type::Set | Type::Stream) || is_sketch(key) {
            return Vec::new();
        }
        let names = self.names(key, of).into_iter();
        names.filter(|name| self.siblings(key, of, name).len() > 1).map(|name| (of, name)).collect()
    }

    pub(super) fn has_conflict(&self, key: &str) -> bool {
        self.types(key).len() > 1 || !self.contested(key).is_empty()
    }

    fn path(&self, key: &str, of: Type, name: &str) -> String {
        match of {
            Type::List => self.names(key, of).iter().position(|other| other == name).unwrap().to_string(),
            Type::Stream => name.trim_start_matches('0').to_owned(),
            _ => name.to_owned(),
        }
    }

    /// The path and the values of each conflict, and then of everything in a key with several types.
    pub(super) fn show_conflicts(&self, key: &str) -> Vec<String> {
        let mut types = self.types(key);
        let mut shown = Vec::new();
        if types.len() > 1 {
            shown.push(String::new());
            shown.extend(types.iter().copied().map(type_name));
        } else {
            types.clear();
        }
        for (of, name) in self.contested(key) {
            shown.push(self.path(key, of, &name));
            shown.extend(self.siblings(key, of, &name).into_iter().map(|sibling| sibling.text));
        }
        for of in types.into_iter().rev() {
            for name in self.names(key, of).into_iter().filter(|name| name != STATE) {
                for sibling in self.siblings(key, of, &name) {
                    shown.push(self.path(key, of, &name));
                    match of {
                        Type::Set => shown.push(name.clone()),
                        Type::Stream => shown.extend(["f".to_owned(), sibling.text]),
                        _ => shown.push(sibling.text),
                    }
                }
            }
        }
        shown
    }

    fn keep_type(&mut self, key: &str, kept: Type) {
        let mut others = self.types(key);
        others.retain(|of| *of != kept);
        if others.contains(&Type::Stream) {
            others.push(Type::Group);
        }
        for of in others {
            self.remove(key, of, &self.names(key, of));
        }
    }

    /// Writes a sibling again in place of all, with its own TTL.
    fn keep_sibling(&mut self, key: &str, of: Type, name: &str, index: usize) {
        let kept = self.siblings(key, of, name).remove(index);
        let ttl = match (of, &kept.fact) {
            (Type::Hash, _) => self.field_sibling_ttl(key, name, &kept),
            (_, Some(value)) => value_ttl(&self.live(key), value),
            (_, None) => key_ttl(&self.live(key)).filter(|ms| *ms > self.moment.wall_ms),
        };
        self.put(key, of, name, &kept.text);
        if of == Type::Hash && ttl.is_some() {
            self.set_field_ttl(key, name, ttl);
        } else if of == Type::String && ttl.or(self.ttl(key)).is_some() {
            self.set_ttl_of(key, self.cell(key, of, name)[0].id, ttl);
        }
    }

    /// All that plain reads show of a key.
    fn plain_reads(&self, key: &str) -> String {
        let of = self.types(key)[0];
        let field_ttl = |name| if of == Type::Hash { self.field_ttl(key, name) } else { None };
        let names = self.names(key, of);
        let cells: Vec<_> = names.iter().map(|name| (name, self.winner(key, of, name), field_ttl(name))).collect();
        format!("{of:?} {:?} {cells:?}", self.ttl(key))
    }

    pub(super) fn keep_latest(&mut self, key: &str) -> Reply {
        let shown = *self.types(key).first().ok_or("ERR")?;
        let before = self.plain_reads(key);
        self.keep_type(key, shown);
        for (of, name) in self.contested(key) {
            self.keep_sibling(key, of, &name, 0);
        }
        if self.plain_reads(key) == before && !self.has_conflict(key) { one(1) } else { one("LWW has broken its rule") }
    }

    /// Chooses the second value of the first conflict.
    pub(super) fn restore_first(&mut self, key: &str) -> Reply {
        if let Some(hidden) = self.types(key).get(1) {
            self.keep_type(key, *hidden);
        } else {
            let (of, name) = self.contested(key).into_iter().next().ok_or("ERR")?;
            self.keep_sibling(key, of, &name, 1);
        }
        one(1)
    }
}
