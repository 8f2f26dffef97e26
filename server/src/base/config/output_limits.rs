//! `client-output-buffer-limit`: how far a client may fall behind before it is disconnected.

use std::fmt;
use std::str::FromStr;

use crate::base::config::units::Unit;

pub(crate) const NAME: &str = "client-output-buffer-limit";

/// The limits of one class of clients, in bytes and seconds. 0 is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OutputLimit {
    pub(crate) hard_bytes: u64,
    /// A client may be above this for `soft_s` in a row.
    pub(crate) soft_bytes: u64,
    pub(crate) soft_s: u64,
}

/// The limits of the classes that a value names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputLimits {
    normal: Option<OutputLimit>,
    /// No client is a replica, so this is only shown.
    replica: Option<OutputLimit>,
    pubsub: Option<OutputLimit>,
}

impl OutputLimits {
    pub(crate) fn normal(&self) -> OutputLimit {
        self.normal.unwrap_or_default()
    }

    fn replica(&self) -> OutputLimit {
        self.replica.unwrap_or(OutputLimit { hard_bytes: 256 << 20, soft_bytes: 64 << 20, soft_s: 60 })
    }

    pub(crate) fn pubsub(&self) -> OutputLimit {
        self.pubsub.unwrap_or(OutputLimit { hard_bytes: 32 << 20, soft_bytes: 8 << 20, soft_s: 60 })
    }

    /// Fills the classes that this does not name from `other`.
    pub(crate) fn or(self, other: Self) -> Self {
        Self {
            normal: self.normal.or(other.normal),
            replica: self.replica.or(other.replica),
            pubsub: self.pubsub.or(other.pubsub),
        }
    }
}

impl FromStr for OutputLimits {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let (classes, []) = words.as_chunks() else {
            return Err("it takes a class, a hard limit, a soft limit and seconds, as in pubsub 32mb 8mb 60".to_owned());
        };
        let mut limits = Self::default();
        for [class, hard, soft, seconds] in classes {
            let limit = match class.to_ascii_lowercase().as_str() {
                "normal" => &mut limits.normal,
                "replica" | "slave" => &mut limits.replica,
                "pubsub" => &mut limits.pubsub,
                _ => return Err("the class is normal, replica or pubsub".to_owned()),
            };
            let range = 0..=i64::MAX as u64;
            *limit = Some(OutputLimit {
                hard_bytes: Unit::Bytes.parse(hard, &range)?,
                soft_bytes: Unit::Bytes.parse(soft, &range)?,
                soft_s: Unit::Count.parse(seconds, &range)?,
            });
        }
        Ok(limits)
    }
}

impl fmt::Display for OutputLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let classes = [("normal", self.normal()), ("slave", self.replica()), ("pubsub", self.pubsub())];
        let texts = classes.map(|(class, it)| format!("{class} {} {} {}", it.hard_bytes, it.soft_bytes, it.soft_s));
        f.write_str(&texts.join(" "))
    }
}
