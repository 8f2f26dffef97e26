//! No hidden value vanishes unnoticed: a command that displaces one has seen it, or has put it into the key's history.

use std::collections::BTreeSet;

use replica::{Cause, HistoryEntry};

use super::{Id, Side, Type};

/// The commands whose client has seen the hidden values, and those that erase the history too.
const INFORMED: &str = "DOT.SET DOT.DEL DOT.RESOLVE DOT.IMPORT FLUSHDB FLUSHALL";
/// The commands that may delete. Of a hidden value that they remove, only the fact is kept.
const DELETING: &str = "DEL UNLINK GETDEL DELEX DELIFEQ HDEL HGETDEL HPEXPIRE HPEXPIREAT HEXPIREAT PEXPIREAT EXPIREAT ZREM ZPOPMIN \
                        ZPOPMAX BZPOPMIN BZPOPMAX ZMPOP BZMPOP ZREMRANGEBYRANK ZREMRANGEBYSCORE ZREMRANGEBYLEX LPOP RPOP BLPOP BRPOP \
                        LMPOP BLMPOP LMOVE BLMOVE RPOPLPUSH BRPOPLPUSH LREM LTRIM";

/// A written value that plain reads hide.
pub struct Hidden {
    fact: Id,
    key: String,
    of: Type,
    name: String,
    /// `None` if its whole type is hidden.
    text: Option<String>,
}

impl Side<'_> {
    pub fn hidden_values(&self) -> Vec<Hidden> {
        let keys: BTreeSet<&String> = self.history.facts.values().map(|fact| &fact.key).collect();
        let mut all = Vec::new();
        for key in keys {
            // Reads use all sketches, and the scenarios of one test keep theirs in the key `p`.
            for (of, name) in self.contested(key).into_iter().filter(|_| key != "p") {
                for sibling in self.siblings(key, of, &name).into_iter().skip(1) {
                    let (key, name, text) = (key.clone(), name.clone(), Some(sibling.text));
                    all.extend(sibling.fact.map(|fact| Hidden { fact: fact.id, key, of, name, text }));
                }
            }
            let hidden_types = self.types(key).into_iter().skip(1).collect::<Vec<_>>();
            for fact in self.visible(key).into_iter().filter(|it| hidden_types.contains(&it.of) && !it.is_increment()) {
                all.push(Hidden { fact: fact.id, key: fact.key, of: fact.of, name: fact.name, text: None });
            }
        }
        all
    }

    /// Returns a value that was hidden before a command, and is now neither live nor in one of the entries that it has added.
    pub fn unaccounted(&self, before: &[Hidden], command: &str, kept: &[&HistoryEntry]) -> Option<String> {
        let has_any = |names: &str| command.split(' ').any(|word| names.split_whitespace().any(|name| name == word));
        let is_accounted = |hidden: &&Hidden| {
            let Hidden { fact, key, of, name, text } = hidden;
            let has_value = |entry: &&HistoryEntry| match text {
                None => entry.is_whole,
                Some(text) => entry.cells.iter().filter_map(|cell| crdt::reading::winner(&cell.live)).any(|value| {
                    let value = String::from_utf8_lossy(&value);
                    value == *text
                        || super::number(&value).zip(super::number(text)).is_some_and(|(x, y)| (x - y).abs() < 1e-9)
                }),
            };
            !self.history.replaced.contains(fact)
                || self.siblings(key, *of, name).iter().any(|live| Some(&live.text) == text.as_ref())
                || kept.iter().any(|entry| entry.cause != Cause::Deleted && has_value(entry))
                || (has_any(DELETING) && !kept.is_empty())
        };
        let lost = before.iter().find(|hidden| !has_any(INFORMED) && !is_accounted(hidden))?;
        Some(format!("{:?} {} {} {:?}", lost.of, lost.key, lost.name, lost.text))
    }
}
