//! Builds the content of a new dot, with the marks that keep replaced increments from counting again.

use crdt::{Content, Tallies};

use crate::id::{Actor, Dot, Entry, Seen};
use crate::partition::Partition;
use crate::partition::records::open::OpenCell;
use crate::partition::write::pending::Put;
use crate::partition::write::remove_by_prefix::is_counter_content;
use crate::vector_clock::Context;

impl Partition {
    /// Builds the content of the new dot. It keeps the marks of replaced counter runs that a live tally still needs, or
    /// that an event not yet known everywhere might need.
    pub(in crate::partition) fn content(
        &self,
        cell: &OpenCell,
        seen: &Context,
        put: &Put<'_>,
        observed: &[Seen],
    ) -> Option<Content<Actor>> {
        let mut marks = Vec::new();
        if cell.state.live.iter().any(|(_, entry)| is_counter_content(&entry.content)) || !observed.is_empty() {
            marks = self.marks(cell, seen, observed, !matches!(put, Put::Expired));
        }
        match put {
            Put::Value(bytes) => Some(Content::Value { bytes: bytes.to_vec(), seen: marks }),
            Put::Member => Some(Content::Member),
            Put::Evicted => None,
            Put::Nothing | Put::Expired if marks.is_empty() => None,
            Put::Nothing | Put::Expired => Some(Content::Reset { seen: marks }),
        }
    }

    /// Returns the marks of an event that replaces the dots `seen`. If it `cancels`, it resets their tallies too.
    fn marks(&self, cell: &OpenCell, seen: &Context, observed: &[Seen], cancels: bool) -> Vec<Seen> {
        let live = &cell.state.live;
        let replaced = || live.iter().filter(|(dot, _)| seen.contains(dot));
        let tallies_of = |(dot, entry): (&'_ Dot, &'_ Entry)| match &entry.content {
            Content::Tally(tally) => Some((*dot, *tally)),
            _ => None,
        };

        let gone: Vec<_> = if cancels { replaced().filter_map(tallies_of).collect() } else { Vec::new() };
        // The marks of replaced entries are carried on while an increment that has not seen them can still arrive.
        let open_marks = replaced()
            .flat_map(|(dot, entry)| entry.content.seen().iter().filter(move |mark| !self.is_mark_obsolete(dot, mark)));
        let wanted = Tallies::new(gone.iter().map(|(dot, tally)| (dot, tally)), open_marks.chain(observed)).reset();

        let rest: Vec<_> = live.iter().filter(|(dot, _)| !seen.contains(dot)).filter_map(tallies_of).collect();
        let rest = Tallies::new(rest.iter().map(|(dot, tally)| (dot, tally)), []);
        let held = replaced().flat_map(|(_, entry)| entry.content.seen()).filter(|mark| rest.needs(mark));
        let is_needed = |mark: &&Seen| rest.needs(mark) || !self.has_whole_run(&mark.run, &wanted);
        let mut marks: Vec<Seen> = wanted.iter().filter(is_needed).cloned().collect();
        // Even an obsolete mark is kept while a tally that stays needs it.
        for mark in held {
            if !marks.iter().any(|kept| kept.run == mark.run) {
                marks.push(mark.clone());
            }
        }
        marks
    }
}
