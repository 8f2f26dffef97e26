//! Joins several updates into one, as a sender or a relay does to save messages.

use serde::{Deserialize, Serialize};

/// The order in which pairs are joined. The updates keep their order in each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Nesting {
    /// `((a b) c) d`, as a buffer grows.
    Left,
    /// `a (b (c d))`
    Right,
    /// `(a b) (c d)`, as a relay joins what was joined before.
    Halves,
}

impl Nesting {
    /// Every nesting.
    pub const ALL: [Self; 3] = [Self::Left, Self::Right, Self::Halves];

    /// Returns the join of the updates, or `None` if there are fewer than two.
    ///
    /// # Errors
    /// The first error of `join_pair`.
    pub fn join<U, E>(self, updates: &[&U], join_pair: &mut dyn FnMut(&U, &U) -> Result<U, E>) -> Result<Option<U>, E> {
        if updates.len() < 2 {
            return Ok(None);
        }
        let (earlier, later) = updates.split_at(match self {
            Self::Left => updates.len() - 1,
            Self::Right => 1,
            Self::Halves => updates.len() / 2,
        });
        let first = self.join(earlier, join_pair)?;
        let second = self.join(later, join_pair)?;
        join_pair(first.as_ref().unwrap_or(earlier[0]), second.as_ref().unwrap_or(later[0])).map(Some)
    }
}
