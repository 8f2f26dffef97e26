//! Session guarantees: read your writes, monotonic reads, writes follow reads.

use std::collections::BTreeSet;

use crdt::Content;

use crate::{Answer, CellId, CellState, Context, Dot, Failure, Operation, Read, Request};

/// The most removed dots that a session keeps.
const MAX_REMOVED_DOTS: usize = 64;

/// A client session that checks its guarantees, with any number of requests in flight.
///
/// Send [`seen`](Self::seen) as [`Request::session`], and pass every answer to [`hear`](Self::hear).
#[derive(Debug, Default)]
pub struct Session {
    seen: Context,
    /// The dots read as live, by key.
    dots_read_as_live: BTreeSet<(Vec<u8>, CellId, Dot)>,
    /// The key and dot of each value that was later read as removed, with the clock of that answer.
    dots_read_as_removed: Vec<(Vec<u8>, Dot, Context)>,
}

impl Session {
    /// Returns the session's clock.
    #[must_use]
    pub fn seen(&self) -> &Context {
        &self.seen
    }

    /// Records an answer, and returns a violation if it is older than the clock in the request.
    pub fn hear(&mut self, request: &Request, answer: &Answer) -> Option<String> {
        let sent_clock = request.session.as_deref()?;
        let seen = match answer {
            Answer::Found(found) => found.seen.as_deref()?,
            Answer::Written(written) => written.seen.as_deref()?,
            // The session's events were lost with a disk or are unreachable, so it starts over.
            Answer::Failed(Failure::Behind { .. }) => {
                *self = Self::default();
                return None;
            }
            _ => return None,
        };
        self.seen.union(seen);
        if !seen.has_all_of(sent_clock) {
            return Some(format!("a session had seen {sent_clock:?} and was answered with {seen:?}"));
        }
        let Answer::Found(found) = answer else { return None };
        let live = |dot: &Dot| found.cells.iter().any(|(_, state)| values(state).any(|live| live == *dot));
        let reappeared =
            |(key, dot, by): &&(Vec<u8>, Dot, Context)| *key == request.key && sent_clock.covers(by) && live(dot);
        if let Some((key, dot, _)) = self.dots_read_as_removed.iter().find(reappeared) {
            let key = String::from_utf8_lossy(key);
            return Some(format!("a session has read {dot} of {key:?} as gone, and then as alive"));
        }
        let is_read = |cell: &CellId| match &request.operation {
            Operation::Read(Read::Cells(cells)) => cells.contains(cell),
            _ => true,
        };
        let was_read = |(key, cell, dot): &&(Vec<u8>, CellId, Dot)| *key == request.key && is_read(cell) && !live(dot);
        // Only a read sent after the one that showed a dot live proves its removal.
        let removed: Vec<_> = self
            .dots_read_as_live
            .iter()
            .filter(was_read)
            .filter(|(.., dot)| sent_clock.contains(dot))
            .cloned()
            .collect();
        for place in removed {
            self.dots_read_as_live.remove(&place);
            self.dots_read_as_removed.push((place.0, place.2, seen.clone()));
        }
        self.dots_read_as_removed.drain(..self.dots_read_as_removed.len().saturating_sub(MAX_REMOVED_DOTS));
        for (cell, state) in &found.cells {
            self.dots_read_as_live.extend(values(state).map(|dot| (request.key.clone(), cell.clone(), dot)));
        }
        None
    }
}

/// The dots of live values. Counter resets are left out, as they may be discarded and reappear.
fn values(state: &CellState) -> impl Iterator<Item = Dot> {
    state.live.iter().filter(|(_, entry)| matches!(entry.content, Content::Value { .. })).map(|(dot, _)| *dot)
}
