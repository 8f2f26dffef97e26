//! Decides whether the target equals an idle source.
//!
//! A comparison takes time, and a write during it makes a key seem to differ. So a key counts as different only if it still is
//! once the stream has been applied again.

use crate::base::error::Error;
use crate::tools::copy::ServerSink;
use crate::tools::follow::mirror::{Keys, Mirror};
use crate::tools::table::print;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    CompareAll,
    Confirm,
    Done,
}

/// The progress of a comparison.
#[derive(Default)]
pub(super) struct Verification {
    phase: Phase,
    differences: Keys,
    /// Whether a comparison has ended. Clients may write to the target from then on, so differences are only reported.
    has_finished_once: bool,
}

impl Verification {
    /// Discards the result, after a write to the source.
    pub(super) fn restart(&mut self) {
        if self.phase == Phase::Confirm {
            self.differences.clear();
        }
        self.phase = Phase::CompareAll;
    }

    pub(super) fn is_due(&self) -> bool {
        self.phase != Phase::Done
    }

    /// Returns the keys that differed in the last comparison.
    pub(super) fn differences(&self) -> &Keys {
        &self.differences
    }

    /// Runs the next phase. The caller must apply the stream after each.
    pub(super) fn advance(&mut self, mirror: &mut Mirror<'_>, to: &mut ServerSink) -> Result<(), Error> {
        if self.phase == Phase::Confirm {
            self.differences = mirror.compare(&self.differences, to)?;
            self.phase = Phase::Done;
            self.has_finished_once = true;
            return Ok(());
        }
        let keys = mirror.keys_to_compare()?;
        self.differences = mirror.compare(&keys, to)?;
        self.phase = Phase::Confirm;
        if !self.differences.is_empty() && !self.has_finished_once {
            print(format_args!("{} keys differ: copying them again\n", self.differences.len()));
            mirror.mark_stale(&self.differences);
        }
        Ok(())
    }
}
