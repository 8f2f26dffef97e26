//! The optional paths of a core. The server uses them all, while other shells and clusters of mixed releases may not.

use std::fmt;

#[derive(Clone, Copy)]
pub struct Paths {
    /// A write-ahead log and checkpoints, instead of batches.
    pub log: bool,
    pub bundles: bool,
    /// `Turn::submit` for the commands of the short route.
    pub short: bool,
}

impl Paths {
    pub const ALL: Self = Self { log: true, bundles: true, short: true };

    /// About half of the seeds get all paths.
    pub fn of_seed(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(!seed);
        Self { log: rng.u8(..5) > 0, bundles: rng.u8(..4) > 0, short: rng.u8(..5) > 0 }
    }

    /// Reads the words that [`fmt::Display`] writes.
    pub fn parse(text: &str) -> Self {
        Self {
            log: !text.contains(" no-log"),
            bundles: !text.contains(" no-bundles"),
            short: !text.contains(" no-short"),
        }
    }
}

impl fmt::Display for Paths {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, is_used) in [("log", self.log), ("bundles", self.bundles), ("short", self.short)] {
            if !is_used {
                write!(f, " no-{name}")?;
            }
        }
        Ok(())
    }
}
