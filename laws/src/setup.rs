//! The settings of one run: the number of replicas, the skew of their clocks, whether updates are joined, and the further checks.

use std::ops::Not;

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::engine::{Nesting, REPLICAS};

/// The most replicas in a run. A sync takes the square of this in steps.
pub(crate) const MAX_REPLICAS: usize = 16;

/// The wall clock of a replica. The right one advances by a millisecond with each edit of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Clock {
    Right,
    /// It is ahead by so little that the others soon show the same times.
    SlightlyAhead,
    Ahead,
    Behind,
    Stopped,
    /// It is set back after every fourth edit of the run.
    SetBack,
}

impl Clock {
    const ALL: [Self; 6] = [Self::Right, Self::SlightlyAhead, Self::Ahead, Self::Behind, Self::Stopped, Self::SetBack];

    /// Returns the milliseconds since 1970 after so many edits.
    pub(crate) fn read(self, edits: usize) -> u64 {
        const START: u64 = 1_800_000_000_000;
        const HOUR: u64 = 3_600_000;
        let elapsed = edits as u64;
        match self {
            Self::Right => START + elapsed,
            Self::SlightlyAhead => START + elapsed + 2,
            Self::Ahead => START + elapsed + HOUR,
            Self::Behind => START + elapsed - HOUR,
            Self::Stopped => START,
            Self::SetBack => START + elapsed - elapsed / 4 * 6,
        }
    }
}

/// The way in which a run joins updates. Those for one replica wait until there are enough, or until it takes another step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Batching {
    pub(crate) size: u8,
    pub(crate) nesting: Nesting,
    /// Whether updates arrive again if the type allows that. It makes batches overlap, but repairs what a join has lost.
    pub(crate) repeats: bool,
}

impl Batching {
    pub(crate) fn draw(random: &mut Rng) -> Self {
        let size = [2, 2, 3, 4, 8, 32][random.usize(..6)];
        Self { size, nesting: Nesting::ALL[random.usize(..Nesting::ALL.len())], repeats: random.bool() }
    }
}

/// The replicas of a run. It is saved with a failure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Setup {
    pub(crate) replicas: usize,
    /// The clocks of the first replicas. Those of the others are right.
    pub(crate) clocks: Vec<Clock>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) batching: Option<Batching>,
    /// Whether replicas with gaps send their states, and each edit must show at its replica.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) checks_gaps: bool,
    /// Whether the run is repeated without reads.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) skips_reads: bool,
}

impl Default for Setup {
    fn default() -> Self {
        Self { replicas: REPLICAS, clocks: Vec::new(), batching: None, checks_gaps: false, skips_reads: false }
    }
}

impl Setup {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn clock(&self, at: usize) -> Clock {
        self.clocks.get(at).copied().unwrap_or(Clock::Right)
    }

    pub(crate) fn skew(&mut self, random: &mut Rng) {
        self.clocks = (0..self.replicas).map(|_| Clock::ALL[random.usize(..Clock::ALL.len())]).collect();
    }

    /// Returns the setups to try in its place, for steps that name so many replicas.
    pub(crate) fn simpler(&self, named: usize) -> Vec<Self> {
        let mut simpler = Vec::new();
        if named < self.replicas {
            simpler.push(Self { replicas: named, clocks: self.clocks.iter().copied().take(named).collect(), ..*self });
        }
        if self.batching.is_some() {
            simpler.push(Self { batching: None, ..self.clone() });
        }
        if self.checks_gaps {
            simpler.push(Self { checks_gaps: false, ..self.clone() });
        }
        if self.skips_reads {
            simpler.push(Self { skips_reads: false, ..self.clone() });
        }
        for at in 0..self.clocks.len() {
            let mut other = self.clone();
            other.clocks[at] = Clock::Right;
            while other.clocks.pop_if(|last| *last == Clock::Right).is_some() {}
            if other != *self {
                simpler.push(other);
            }
        }
        simpler
    }
}
