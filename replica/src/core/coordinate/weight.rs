//! How much the values weigh that wait for other nodes: nobody knows how large one is before it was looked at, and a
//! thousand reads of large ones are begun in a moment.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::operation::Answer;

/// What the reads hold together that wait for other nodes: those of one core, or of all that share these scales.
#[derive(Clone, Debug, Default)]
pub struct Scales(Arc<AtomicUsize>);

impl Scales {
    /// About how many bytes of values that is. A read that is answered at once holds none: whoever has many to begin
    /// looks at this in between.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Counts the values of an answer, as long as it is on its way to whoever has asked.
    #[must_use]
    pub fn weigh_answer(&self, answer: &Answer) -> Weight {
        self.weigh(match answer {
            Answer::Found(found) => {
                found.cells.iter().map(|(_, cell)| cell.payload_bytes()).sum::<usize>() + found.said.0.len()
            }
            Answer::Written(written) => written.said.0.len(),
            _ => 0,
        })
    }

    pub(super) fn weigh(&self, bytes: usize) -> Weight {
        self.0.fetch_add(bytes, Ordering::Relaxed);
        Weight { scales: self.clone(), bytes }
    }
}

/// What a read holds on the [`Scales`], until this is dropped.
#[derive(Debug)]
pub struct Weight {
    scales: Scales,
    bytes: usize,
}

impl Drop for Weight {
    fn drop(&mut self) {
        self.scales.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
