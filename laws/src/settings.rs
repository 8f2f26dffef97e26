//! The settings of a search, and the assumptions that narrow it.

use serde::{Deserialize, Serialize};

use crate::engine::REPLICAS;

/// A bound on the size of a replica, in the unit in which it measures itself. It must not depend on the number of edits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bound {
    /// The size that is allowed in any case. It is checked in runs of three replicas.
    pub base: u64,
    /// The further size that is allowed for each number, string or other primitive in the replica's value.
    pub per_element: u64,
}

/// Something that a type relies on. A check then leaves out the runs that break it, and a pass says so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Assumption {
    /// Commands have a few small elements, the keys `x` and `y`, and characters of one UTF-16 code unit.
    UsualValues,
    /// A replica has a gap while it lacks a predecessor of an update that it has received. It then sends no state, and its
    /// edits need not show.
    IdleInGaps,
    /// A replica is read after each of its steps, so a read may do work that the next step needs.
    FrequentReads,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    /// The number of schedules.
    pub(crate) runs: u64,
    /// The seed of the first schedule. The others count up from it.
    pub(crate) seed: u64,
    pub(crate) bound: Option<Bound>,
    /// The most replicas in a run.
    pub(crate) replicas: usize,
    pub(crate) has_wide_values: bool,
    pub(crate) checks_gaps: bool,
    pub(crate) skips_reads: bool,
}

impl Settings {
    /// The settings that assume nothing.
    pub(crate) const STRONGEST: Self = Self {
        runs: 1_000,
        seed: 0,
        bound: None,
        replicas: 8,
        has_wide_values: true,
        checks_gaps: true,
        skips_reads: true,
    };

    /// Three replicas and every assumption, on which an adapter for release 0.6.0 may rely.
    pub(crate) const NARROWEST: Self =
        Self { replicas: REPLICAS, has_wide_values: false, checks_gaps: false, skips_reads: false, ..Self::STRONGEST };

    pub(crate) fn assume(&mut self, assumption: Assumption) {
        match assumption {
            Assumption::UsualValues => self.has_wide_values = false,
            Assumption::IdleInGaps => self.checks_gaps = false,
            Assumption::FrequentReads => self.skips_reads = false,
        }
    }
}
