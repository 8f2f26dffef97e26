//! The settings of RDB files: Redis' `save` and `dbfilename`.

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
