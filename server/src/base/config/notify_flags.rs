//! The flags of `notify-keyspace-events`.

use std::fmt;
use std::str::FromStr;

/// A flag of `notify-keyspace-events`: its letter, and its bit.
pub(crate) type Flag = (char, u16);

pub(crate) const KEYSPACE: Flag = ('K', 1);

pub(crate) const KEYEVENT: Flag = ('E', 1 << 1);

pub(crate) const GENERIC: Flag = ('g', 1 << 2);

pub(crate) const STRING: Flag = ('$', 1 << 3);

pub(crate) const LIST: Flag = ('l', 1 << 4);

pub(crate) const SET: Flag = ('s', 1 << 5);

pub(crate) const HASH: Flag = ('h', 1 << 6);

pub(crate) const SORTED: Flag = ('z', 1 << 7);

pub(crate) const EXPIRED: Flag = ('x', 1 << 8);

pub(crate) const EVICTED: Flag = ('e', 1 << 9);

pub(crate) const STREAM: Flag = ('t', 1 << 10);

/// Types of modules in Redis, and so documents.
pub(crate) const MODULE: Flag = ('d', 1 << 11);

pub(crate) const NEW: Flag = ('n', 1 << 12);

pub(crate) const MISS: Flag = ('m', 1 << 13);

/// Dotted's own class: siblings and merges. It is not part of `A`, so that `A` yields the same events as in Redis.
pub(crate) const CONCURRENCY: Flag = ('D', 1 << 14);

/// Dotted's own modifier: also sends events to subscribers on other nodes. Each node publishes its own `D` events.
pub(crate) const EVERYWHERE: Flag = ('C', 1 << 15);

/// The classes that `A` stands for, in the order in which Redis lists them.
const ALL: [Flag; 10] = [GENERIC, STRING, LIST, SET, HASH, SORTED, EXPIRED, EVICTED, STREAM, MODULE];

/// The remaining flags, also in Redis's order.
const OTHERS: [Flag; 6] = [NEW, KEYSPACE, KEYEVENT, MISS, CONCURRENCY, EVERYWHERE];

/// A set of `notify-keyspace-events` flags, such as `KEA`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(pub(crate) u16);

impl Flags {
    pub(crate) fn has(self, (_, bit): Flag) -> bool {
        self.0 & bit > 0
    }
}

impl FromStr for Flags {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut bits = 0;
        for letter in text.chars() {
            let flag = ALL.into_iter().chain(OTHERS).find(|(known, _)| *known == letter);
            match flag {
                Some((_, bit)) => bits |= bit,
                None if letter == 'A' => bits |= ALL.iter().fold(0, |all, (_, bit)| all | bit),
                None => return Err("Invalid event class character. Use 'Ag$lshzxeKEtmdnDC'.".to_owned()),
            }
        }
        Ok(Self(bits))
    }
}

impl fmt::Display for Flags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_all = ALL.into_iter().all(|flag| self.has(flag));
        if is_all {
            f.write_str("A")?;
        }
        let listed = ALL.into_iter().filter(|_| !is_all).chain(OTHERS).filter(|flag| self.has(*flag));
        listed.map(|(letter, _)| letter).try_for_each(|letter| write!(f, "{letter}"))
    }
}

/// The settings that can change and are not numbers.
pub(crate) const NOTIFY: &str = "notify-keyspace-events";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_formatted_in_the_same_order_as_redis() {
        let shown = |text: &str| text.parse().map(|flags: Flags| flags.to_string());
        assert_eq!(shown("KEA"), Ok("AKE".to_owned()));
        assert_eq!(shown("Elg"), Ok("glE".to_owned()));
        assert_eq!(shown("CKD$"), Ok("$KDC".to_owned()));
        assert_eq!(shown(""), Ok(String::new()));
        assert!(shown("Kq").is_err());
    }
}
