//! Session guarantees: read your writes, monotonic reads, writes follow reads.

use std::collections::BTreeSet;

use crdt::Content;

use crate::{Answer, CellId, CellState, Context, Dot, Failure, Operation, Read, Request};

/// How many gone dots a session remembers.
const GONE: usize = 64;

/// A client session that checks its guarantees, with any number of requests in flight.
///
/// Send [`seen`](Self::seen) as [`Request::session`], and pass every answer to [`hear`](Self::hear).
#[derive(Debug, Default)]
pub struct Session {
    seen: Context,
    /// What it has read as alive, by key.
    alive: BTreeSet<(Vec<u8>, CellId, Dot)>,
    /// What it has then read as gone, and what it had seen by then.
    gone: Vec<(Vec<u8>, Dot, Context)>,
}

impl Session {
    /// Returns the session's clock.
    #[must_use]
    pub fn seen(&self) -> &Context {
        &self.seen
    }

    /// Records an answer, and returns a violation if it is older than the clock in the request.
    pub fn hear(&mut self, request: &Request, answer: &Answer) -> Option<String> {
        let asked_with = request.session.as_deref()?;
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
        if !seen.has_all_of(asked_with) {
            return Some(format!("a session had seen {asked_with:?} and was answered with {seen:?}"));
        }
        let Answer::Found(found) = answer else { return None };
        let live = |dot: &Dot| found.cells.iter().any(|(_, state)| values(state).any(|live| live == *dot));
        let back =
            |(key, dot, by): &&(Vec<u8>, Dot, Context)| *key == request.key && asked_with.covers(by) && live(dot);
        if let Some((key, dot, _)) = self.gone.iter().find(back) {
            return Some(format!(
                "a session has read {dot} of {:?} as gone, and then as alive",
                String::from_utf8_lossy(key)
            ));
        }
        let is_read = |cell: &CellId| match &request.operation {
            Operation::Read(Read::Cells(cells)) => cells.contains(cell),
            _ => true,
        };
        let was_read = |(key, cell, dot): &&(Vec<u8>, CellId, Dot)| *key == request.key && is_read(cell) && !live(dot);
        // Only what was answered later than what showed it alive says that it is gone.
        let gone: Vec<_> =
            self.alive.iter().filter(was_read).filter(|(.., dot)| asked_with.contains(dot)).cloned().collect();
        for place in gone {
            self.alive.remove(&place);
            self.gone.push((place.0, place.2, seen.clone()));
        }
        self.gone.drain(..self.gone.len().saturating_sub(GONE));
        for (cell, state) in &found.cells {
            self.alive.extend(values(state).map(|dot| (request.key.clone(), cell.clone(), dot)));
        }
        None
    }
}

/// The dots of live values. Counter resets are left out, as they may be discarded and reappear.
fn values(state: &CellState) -> impl Iterator<Item = Dot> {
    state.live.iter().filter(|(_, entry)| matches!(entry.content, Content::Value { .. })).map(|(dot, _)| *dot)
}
