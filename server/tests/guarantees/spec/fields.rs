//! The TTLs of hash fields. A TTL is for the values that its writer has seen, and the longest holds.
//!
//! Generated TTLs are either 0 or longer than a scenario.

use super::commands::{Reply, int, one, or_nil};
use super::{Side, Type, What};

impl Side<'_> {
    /// The expiry time of a field's winning value.
    pub(super) fn field_ttl(&self, key: &str, name: &str) -> Option<u64> {
        let winner = self.siblings(key, Type::Hash, name).into_iter().next()?.fact?.id;
        let ttls = self.live(key).into_iter().filter_map(|fact| match fact.what {
            What::FieldTtl(ms, values) if values.contains(&winner) => Some(ms),
            _ => None,
        });
        ttls.collect::<Option<Vec<u64>>>()?.into_iter().max()
    }

    pub(super) fn set_field_ttl(&mut self, key: &str, name: &str, ms: Option<u64>) {
        self.write(key, |side| {
            let values = side.cell(key, Type::Hash, name).iter().map(|fact| fact.id).collect();
            side.replace(side.cell(key, Type::Group, name));
            side.make(key, Type::Group, name, What::FieldTtl(ms, values));
        });
    }

    /// Executes a command whose words include `FIELDS 1 name`.
    pub(super) fn fields(&mut self, words: &[&str]) -> Reply {
        let (key, name) = (words[1], words[words.iter().position(|word| *word == "FIELDS").unwrap() + 2]);
        let (value, ttl) = (self.winner(key, Type::Hash, name), self.field_ttl(key, name));
        let mut expire = |ms: i64| self.set_field_ttl(key, name, Some(ms as u64));
        match words[0] {
            "HSETEX" => {
                self.put(key, Type::Hash, name, words[7]);
                (self.set_field_ttl(key, name, Some(int(words[3]) as u64)), one(1)).1
            }
            "HGETEX" | "HGETDEL" if value.is_none() => one("nil"),
            "HGETEX" => (expire(int(words[3])), or_nil(value)).1,
            "HGETDEL" => (self.remove(key, Type::Hash, &[name.to_owned()]), or_nil(value)).1,
            _ if value.is_none() => one(-2),
            "HPEXPIRETIME" | "HPERSIST" if ttl.is_none() => one(-1),
            "HPEXPIRETIME" => or_nil(ttl),
            "HPERSIST" => (self.set_field_ttl(key, name, None), one(1)).1,
            "HPEXPIRE" => (self.remove(key, Type::Hash, &[name.to_owned()]), one(2)).1,
            "HPEXPIREAT" => (expire(int(words[2])), one(1)).1,
            "HEXPIREAT" => (expire(int(words[2]) * 1_000), one(1)).1,
            _ => (self.set_field_ttl(key, name, Some(self.moment.wall_ms + int(words[2]) as u64 * 1_000)), one(1)).1,
        }
    }
}
