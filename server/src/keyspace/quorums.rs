//! The quorum options of a connection, a command or a bucket.

use replica::{Locality, QuorumKind};
use serde::{Deserialize, Serialize};

/// The quorum options that a connection or a command has set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quorums {
    /// The number of nodes that must answer a read.
    pub r: Option<u8>,
    /// The number of nodes that must hold a write.
    pub w: Option<u8>,
    /// The number of owners that must answer a read.
    pub pr: Option<u8>,
    /// The number of owners that must hold a write.
    pub pw: Option<u8>,
    /// The number of nodes that must hold a write on disk.
    pub dw: Option<u8>,
    /// Whether stand-ins may replace owners.
    pub kind: Option<QuorumKind>,
    /// Whether a read writes its result back to a read quorum before it replies.
    pub write_back: bool,
    /// The request timeout.
    pub timeout_ms: Option<u32>,
    /// The owners that coordinate and form the quorums. A bucket encodes it after the other options.
    #[serde(skip)]
    pub locality: Option<Locality>,
}

impl Quorums {
    /// Returns the greatest number of nodes that any option asks for.
    pub(crate) fn largest(&self) -> u8 {
        [self.r, self.w, self.pr, self.pw, self.dw].into_iter().flatten().max().unwrap_or(0)
    }

    /// Fills the unset options from `other`.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self {
            r: self.r.or(other.r),
            w: self.w.or(other.w),
            pr: self.pr.or(other.pr),
            pw: self.pw.or(other.pw),
            dw: self.dw.or(other.dw),
            kind: self.kind.or(other.kind),
            write_back: self.write_back || other.write_back,
            timeout_ms: self.timeout_ms.or(other.timeout_ms),
            locality: self.locality.or(other.locality),
        }
    }
}
