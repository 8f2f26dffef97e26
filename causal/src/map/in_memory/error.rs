//! [`MapError`].

use core::fmt;

use crate::DoubleSpentDot;
use crate::map::Writer;

/// The reason that a map cannot be opened, or cannot receive changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MapError {
    /// The rows are not those that were stored with the header. Restore a backup, or open a new map and sync it.
    RowsDiffer,
    /// The changes answer a clock that this device does not have. Send its clock again.
    OtherClock,
    /// No map has made these changes.
    Malformed,
    /// Two keys have one dot: two starts had the same random number, or a key differs from its stored or sent copy.
    /// [`ReplicatedMap::key_of`](crate::ReplicatedMap::key_of) finds the row. Write its value again, or correct its key in storage.
    DoubleSpent(DoubleSpentDot<Writer>),
    /// The operating system has no random numbers.
    NoRandomNumbers,
}

impl fmt::Display for MapError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RowsDiffer => f.write_str(
                "the rows are not those that were stored with the header: store each batch in one transaction, and load all rows",
            ),
            Self::OtherClock => f.write_str("the changes were made for another clock: send this device's clock again"),
            Self::Malformed => f.write_str("the changes are damaged: a key or a dot comes twice, or a dot is not in their clock"),
            Self::DoubleSpent(DoubleSpentDot(dot)) => write!(
                f,
                "the write {dot} has two keys: two starts had the same random number, or a key was changed in storage or in transit"
            ),
            Self::NoRandomNumbers => f.write_str("the operating system has no random numbers"),
        }
    }
}

impl core::error::Error for MapError {}
