//! The UTF-16 and UTF-8 lengths of a rope of text. They are computed on demand, and cached for each item and subtree.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::sequence::rope::{Child, Item, Rope};
use crate::{TextOffset, Unit};

/// The cached lengths of some characters: how far each exceeds their number, or all ones if that is unknown.
#[derive(Debug)]
pub(crate) struct Lengths(AtomicU64);

impl Default for Lengths {
    fn default() -> Self {
        Self(AtomicU64::new(u64::MAX))
    }
}

impl Clone for Lengths {
    fn clone(&self) -> Self {
        Self(AtomicU64::new(self.0.load(Relaxed)))
    }
}

impl Lengths {
    #[inline]
    pub(crate) fn get_or(&self, chars: usize, measure: impl FnOnce() -> TextOffset) -> TextOffset {
        let cached = self.0.load(Relaxed);
        if cached != u64::MAX {
            return TextOffset { chars, utf16: chars + (cached >> 32) as usize, utf8: chars + cached as u32 as usize };
        }
        let measured = measure();
        if let Ok(utf8) = u32::try_from(measured.utf8 - chars) {
            self.0.store(((measured.utf16 - chars) as u64) << 32 | u64::from(utf8), Relaxed);
        }
        measured
    }
}

impl<T: Item> Rope<T> {
    /// Returns the lengths of the items that end at or before an index, and the next item. `measure` gives an item's lengths.
    ///
    /// O(log n) amortised, and O(index) in a stored rope, whose other nodes may not be loaded.
    pub(crate) fn seek(
        &self,
        unit: Unit,
        index: usize,
        measure: &impl Fn(&T) -> TextOffset,
    ) -> (TextOffset, Option<&T>) {
        let (mut passed, mut node) = (TextOffset::default(), self.root);
        // No character is shorter than one unit, so the weight can rule a part out without measuring it.
        let mut passes = |weight: usize, lengths: &dyn Fn() -> TextOffset| {
            let end = (passed.of(unit) + weight <= index).then(|| passed.plus(lengths()));
            end.filter(|end| end.of(unit) <= index).map(|end| passed = end).is_some()
        };
        let next = if self.is_in_records() || self.is_empty() {
            self.request_nodes(0..index.saturating_add(1).min(self.weight));
            self.iter().find(|item| !passes(item.weight(), &|| measure(item)))
        } else {
            for below in (0..self.height).rev() {
                let Some((last, others)) = self.branches.at(node).children.split_last() else { break };
                let child = others.iter().find(|it| !passes(it.weight, &|| self.lengths_of(it, below, measure)));
                node = child.unwrap_or(last).node;
            }
            self.items(node).iter().find(|item| !passes(item.weight(), &|| measure(item)))
        };
        (passed, next)
    }

    fn lengths_of(&self, child: &Child<T::Key>, below: u32, measure: &impl Fn(&T) -> TextOffset) -> TextOffset {
        child.lengths.get_or(child.weight, || match below {
            0 => self.items(child.node).iter().map(measure).fold(TextOffset::default(), TextOffset::plus),
            _ => {
                let children = self.branches.at(child.node).children.iter();
                children.map(|it| self.lengths_of(it, below - 1, measure)).fold(TextOffset::default(), TextOffset::plus)
            }
        })
    }
}
