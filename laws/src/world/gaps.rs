//! Replicas with gaps: those that have an update, but lack one that its author had seen.
//!
//! A type may hold such an update back, or show a part of it, and its state may or may not carry it. So the receiver of that
//! state is not judged until it has got the update in another way.

use super::World;
use crate::history::View;
use crate::spec::Spec;
use crate::subject::{Delivery, Subject};

/// The events in a state that was sent or backed up.
#[derive(Clone, Copy)]
pub(super) struct Contents {
    pub(super) certain: View,
    /// Further events that it may have.
    pub(super) possible: View,
}

impl<S: Spec, T: Subject<S>> World<'_, S, T> {
    /// Returns whether the events of a replica are known, and include the past of each.
    pub(super) fn has_no_gap(&self, at: usize) -> bool {
        let site = &self.sites[at];
        site.view.covers(site.possible) && self.before_gaps(site.view) == site.view
    }

    /// Returns those of the events that have their whole past among them.
    fn before_gaps(&self, view: View) -> View {
        let mut closed = View::default();
        for (number, event) in self.events.iter().enumerate() {
            if view.has(number) && closed.covers(event.past) {
                closed = closed.with(number);
            }
        }
        closed
    }

    /// Returns the events in a replica's state, or `None` if it must not send one now.
    pub(super) fn sendable(&self, at: usize) -> Option<Contents> {
        // The receiver gets the updates beyond a gap again, which only this delivery allows.
        let sends_with_gaps = self.setup.checks_gaps && self.abilities.delivery == Some(Delivery::AnyOrder);
        if !sends_with_gaps && !self.sites[at].is_gapless {
            return None;
        }
        let site = &self.sites[at];
        let certain = if site.is_gapless { site.view } else { self.before_gaps(site.view) };
        Some(Contents { certain, possible: site.view.union(site.possible) })
    }
}

impl Contents {
    /// Returns the remark for the row of a diagram.
    pub(super) fn remark(self) -> &'static str {
        if self.certain.covers(self.possible) { "" } else { ", with a gap" }
    }
}
