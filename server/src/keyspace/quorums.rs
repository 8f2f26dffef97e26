//! The quorum options of a connection, a command or a bucket.

use replica::QuorumKind;
use serde::{Deserialize, Serialize};

/// What a connection, or one command, has chosen of quorums.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quorums {
    /// How many nodes must answer a read.
    pub r: Option<u8>,
    /// How many nodes must hold a write.
    pub w: Option<u8>,
    /// How many owners must answer a read.
    pub pr: Option<u8>,
    /// How many owners must hold a write.
    pub pw: Option<u8>,
    /// How many nodes must hold a write on disk.
    pub dw: Option<u8>,
    /// May others stand in for owners?
    pub kind: Option<QuorumKind>,
    /// Is what a read has found brought to as many as must answer, before it is answered?
    pub write_back: bool,
    /// After how long a request fails.
    pub timeout_ms: Option<u32>,
}

impl Quorums {
    /// These choices where there are any, else the others.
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
        }
    }
}
