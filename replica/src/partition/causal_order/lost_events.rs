//! Releases needs that no member can meet, so that no write waits for ever.
//!
//! An event is lost if its author crashed before storing or sending it, lost its disk, or was removed. A replica that
//! waits for such an event asks every member for the events that it has. It asks twice, because a handoff can move an
//! event to a member that has already answered. Each round has its own ticket, because an older answer could be from
//! before the event.
//!
//! A member has an event if its clock, its current atomic apply or a held delta contains it. No pull brings a held delta, and two
//! members may each hold one that the other needs. So a member answers with the wanted deltas that it holds.
//!
//! A seal (`crate::context`) does not count: it covers the lost events of earlier incarnations too, and no pull brings those.

use std::collections::BTreeSet;

use crate::error::StoreError;
use crate::id::{NodeId, Ticket};
use crate::message::{Change, SurveyAnswer};
use crate::partition::Partition;
use crate::partition::causal_order::waiting::Transfer;
use crate::store::Txn;
use crate::vector_clock::Context;

/// The time for which a need is unmet before the members are asked, and the pause before they are asked again.
const PAUSE_MS: u64 = 1_000;

/// The search for events that no known clock has.
#[derive(Clone, Debug)]
pub(in crate::partition) struct Survey {
    ticket: Ticket,
    /// The time at which the round begins.
    start_ms: u64,
    is_second_round: bool,
    /// The members that have answered in this round.
    answered: BTreeSet<NodeId>,
    /// The events that are searched for.
    wanted: Context,
    /// The union of all answers.
    reported: Context,
}

/// Returns what a pull can bring of a clock. A need for filled gaps includes their seals, which are released with them.
fn without_seals(clock: &Context) -> Context {
    Context::new().lacking(clock)
}

impl Partition {
    /// Returns the dependencies that no piece here meets, and that no peer has reported.
    fn unsupplied_dependencies(&self) -> Context {
        let mut dependencies = self.known_dependencies_of_held();
        dependencies.union(&self.waiting.dependencies);
        self.waiting.transfers.values().for_each(|transfer| dependencies.union(&transfer.dependencies));
        let mut supplied = self.waiting.released.clone();
        if let Some(release) = self.waiting.transfers.get(&self.me.node) {
            supplied.union(&release.dots);
        }
        for peer in self.peers.values().filter(|peer| peer.has_fresh_report) {
            supplied.union(&without_seals(&peer.clock));
        }
        self.received_dots().lacking(&dependencies).minus(&supplied)
    }

    /// Starts or continues the search. Returns its ticket and the members to ask. `new_ticket` is for a new round.
    pub(crate) fn survey_members(&mut self, new_ticket: Ticket, now_ms: u64) -> Option<(Ticket, Vec<NodeId>)> {
        let unsupplied = self.unsupplied_dependencies();
        self.survey.take_if(|survey| survey.wanted.intersection(&unsupplied).is_empty());
        if unsupplied.is_empty() {
            return None;
        }
        let survey = self.survey.get_or_insert_with(|| {
            Box::new(Survey {
                ticket: new_ticket,
                start_ms: now_ms + PAUSE_MS,
                is_second_round: false,
                answered: BTreeSet::new(),
                wanted: unsupplied,
                reported: Context::new(),
            })
        });
        let silent = self.cluster.roster.incarnations.keys().filter(|node| !survey.answered.contains(node));
        (survey.start_ms <= now_ms).then(|| (survey.ticket, silent.copied().collect()))
    }

    /// Returns the events that are still searched for.
    pub(crate) fn wanted_dots(&self) -> Context {
        self.survey.as_ref().map(|survey| survey.wanted.clone()).unwrap_or_default()
    }

    pub(crate) fn answer_survey(
        &self,
        txn: &Txn<'_>,
        wanted: &Context,
        max_bytes: usize,
    ) -> Result<SurveyAnswer, StoreError> {
        let deltas = self.read_held(txn, wanted, max_bytes)?;
        if !deltas.is_empty() {
            return Ok(SurveyAnswer::Deltas(deltas));
        }
        // A wanted delta that is held and was not read is damaged, so the asker must not wait for it.
        let damaged = self.meta.clock.lacking(&self.held.dots.intersection(wanted));
        Ok(SurveyAnswer::Stored(self.kept_dots().minus(&damaged)))
    }

    /// Holds those of a member's deltas that are still searched for. Returns whether there were any.
    pub(crate) fn hold_wanted(&mut self, txn: &mut Txn<'_>, ticket: Ticket, deltas: &[(Context, Vec<Change>)]) -> bool {
        let is_replica = self.cluster.is_replica;
        let Some(mut survey) = self.survey.take_if(|survey| is_replica && survey.ticket == ticket) else {
            return false;
        };
        let mut found = Context::new();
        for (dependencies, changes) in deltas {
            if changes.iter().any(|change| survey.wanted.contains(&change.dot)) {
                self.hold(txn, dependencies, changes);
                found.extend(changes.iter().map(|change| change.dot));
            }
        }
        survey.wanted = survey.wanted.minus(&found);
        survey.reported.union(&found);
        self.survey = Some(survey);
        !found.is_empty()
    }

    /// Records a member's answer. After the last one, releases the events that no member had. Returns whether it did.
    pub(crate) fn record_survey_answer(
        &mut self,
        from: NodeId,
        ticket: Ticket,
        stored: &Context,
        new_ticket: Ticket,
        now_ms: u64,
    ) -> bool {
        let Some(survey) = self.survey.as_mut().filter(|survey| survey.ticket == ticket) else { return false };
        survey.answered.insert(from);
        survey.reported.union(stored);
        if !self.cluster.roster.incarnations.keys().all(|node| survey.answered.contains(node)) {
            return false;
        }
        if !survey.is_second_round {
            survey.ticket = new_ticket;
            survey.start_ms = now_ms + PAUSE_MS;
            survey.is_second_round = true;
            survey.answered.clear();
            return false;
        }
        let lost = survey.wanted.minus(&without_seals(&survey.reported));
        let reported = std::mem::take(&mut survey.reported);
        self.survey = None;
        if lost.is_empty() || self.is_applying_atomically() {
            return false;
        }
        // The dependencies of a lost event are lost with it, so everything that any member has takes their place.
        let me = self.me.node;
        let incarnation = self.cluster.roster.incarnations.get(&me).copied();
        let empty = Transfer { incarnation, ..Transfer::default() };
        let release = self.waiting_mut().transfers.entry(me).or_insert(empty);
        release.dots.union(&lost);
        release.dependencies.union(&reported);
        self.catch_up.may_close_transfer = true;
        true
    }
}
