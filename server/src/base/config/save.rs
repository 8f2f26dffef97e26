//! The settings of RDB files: Redis' `save` and `dbfilename`, and `rdb-target`.

use std::fmt;
use std::str::FromStr;

/// The schedule of saves: after so many seconds, if there were at least so many writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavePoints(Vec<[u64; 2]>);

impl SavePoints {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn is_due(&self, elapsed_s: u64, writes: u64) -> bool {
        self.0.iter().any(|[seconds, least]| elapsed_s >= *seconds && writes >= *least)
    }
}

impl FromStr for SavePoints {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let numbers: Option<Vec<u64>> = text.split_whitespace().map(|number| number.parse().ok()).collect();
        match numbers.as_deref().map(<[u64]>::as_chunks) {
            Some((points, [])) if points.iter().all(|[seconds, _]| *seconds > 0) => Ok(Self(points.to_vec())),
            _ => Err("Invalid save parameters: it takes pairs of seconds and writes, such as \"3600 1\"".to_owned()),
        }
    }
}

impl fmt::Display for SavePoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().flatten().map(u64::to_string).collect::<Vec<_>>().join(" "))
    }
}

/// Adds the value of a further `save` line to that of the earlier ones. An empty one clears them.
pub(super) fn accumulate(earlier: Option<&str>, value: &str) -> String {
    earlier.filter(|_| !value.is_empty()).map_or_else(|| value.to_owned(), |earlier| format!("{earlier} {value}"))
}

pub(crate) fn file_name(text: &str) -> Result<String, String> {
    let is_name = !text.contains(['/', '\0']) && !["", ".", ".."].contains(&text);
    is_name.then(|| text.to_owned()).ok_or_else(|| "dbfilename can't be a path, just a filename".to_owned())
}

/// The server that will load an RDB file: `redis` or `valkey`, and its version unless it is current, as in `redis-7.2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RdbTarget {
    pub(crate) is_valkey: bool,
    version: Option<(u16, u16)>,
}

impl RdbTarget {
    /// Returns whether it is at least this version of Redis, or this one of Valkey.
    pub(crate) fn is_at_least(self, redis: (u16, u16), valkey: (u16, u16)) -> bool {
        self.version.is_none_or(|version| version >= if self.is_valkey { valkey } else { redis })
    }
}

impl FromStr for RdbTarget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || {
            "expected redis or valkey, alone or with a major and a minor version from 5.0 on, as in redis-7.2"
                .to_owned()
        };
        let text = text.trim().to_ascii_lowercase();
        let mut parts = text.split(['-', '.']);
        let server = parts.next().filter(|server| ["redis", "valkey"].contains(server)).ok_or_else(invalid)?;
        let numbers: Vec<u16> = parts.map(str::parse).collect::<Result<_, _>>().map_err(|_| invalid())?;
        let version = match numbers[..] {
            [] => None,
            // Minor versions have changed the format, so a major version alone says too little.
            [major @ (5..), minor] | [major @ (5..), minor, _] => Some((major, minor)),
            _ => return Err(invalid()),
        };
        Ok(Self { is_valkey: server == "valkey", version })
    }
}

impl fmt::Display for RdbTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_valkey { "valkey" } else { "redis" })?;
        self.version.map_or(Ok(()), |(major, minor)| write!(f, "-{major}.{minor}"))
    }
}
