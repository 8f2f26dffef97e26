//! Transfers: pages wait in the store until their dependencies are met, and are then applied atomically.
//!
//! A page needs its source's clock, and whatever that copy needs itself. Held deltas count towards both, so a transfer
//! ends although its source keeps writing. An atomic apply depends on no other node, and goes on after a restart.

use std::collections::BTreeSet;

use crate::error::StoreError;
use crate::id::NodeId;
use crate::message::{MissingKeys, Page, StreamedRange};
use crate::partition::Partition;
use crate::partition::causal_order::merge::Merged;
use crate::partition::causal_order::waiting::{InboundStream, Piece, Transfer};
use crate::record;
use crate::store::Txn;
use crate::vector_clock::Context;

impl Partition {
    /// Returns the events that need not be pulled from this source.
    pub(crate) fn known_for(&self, source: NodeId) -> Context {
        let mut known = self.stored_dots();
        self.waiting.transfers.get(&source).iter().for_each(|transfer| known.union(&transfer.dots));
        known
    }

    /// Returns whether a pull from a replica with this clock would help. Without a transfer, even one that brings only
    /// the replica's clock does: it shows which held deltas can be applied together.
    pub(crate) fn is_behind(&self, source: NodeId, clock: &Context) -> bool {
        match self.waiting.transfers.contains_key(&source) {
            true => !self.known_for(source).has_all_of(clock),
            false => !self.meta.clock.has_all_of(clock),
        }
    }

    /// Returns whether no pull, stream or atomic apply is under way.
    pub(crate) fn can_pull(&self) -> bool {
        self.inbound().is_none() && self.catch_up.pending_pull.is_none() && !self.is_applying_atomically()
    }

    /// Returns whether a transfer of more than one page is being received or applied.
    pub(crate) fn is_far_behind(&self) -> bool {
        let has_pages = |(source, _)| self.waiting.transfers.get(&source).is_some_and(|it| it.pages.end > 1);
        self.inbound().is_some() || self.is_applying_atomically() || self.catch_up.pending_pull.is_some_and(has_pages)
    }

    /// Returns whether all these events have arrived, and those that are not applied wait for some that no pull brings.
    pub(crate) fn is_blocked_on(&self, events: &Context) -> bool {
        self.can_pull() && !self.waiting.transfers.is_empty() && self.received_dots().has_all_of(events)
    }

    pub(crate) fn has_transfer_from(&self, source: NodeId) -> bool {
        self.waiting.transfers.contains_key(&source)
    }

    fn is_applying_transfer_of(&self, source: NodeId) -> bool {
        self.is_applying_atomically()
            && self.waiting.transfers.get(&source).is_some_and(|transfer| transfer.is_admitted)
    }

    /// Stores an answer to a pull, and returns whether it was expected. A late answer from before the partition was
    /// dropped, or its transfer discarded, assumes state that is gone.
    pub(crate) fn receive_missing(
        &mut self,
        txn: &mut Txn<'_>,
        source: NodeId,
        missing: Box<MissingKeys>,
        dependencies: &Context,
    ) -> bool {
        if !self.is_pulling_from(source) || !self.known_for(source).covers(&missing.asked_with) {
            return false;
        }
        self.finish_pull(source);
        if self.is_applying_transfer_of(source) || self.waiting.transfers.get(&source).is_some_and(|it| it.is_streaming)
        {
            return false;
        }
        let dots = missing.keys.iter().flat_map(|key| &key.events).map(|(dot, _)| *dot).collect();
        self.add_page(txn, source, &Page::Missing(missing), dependencies).dots.union(&dots);
        true
    }

    /// Starts receiving a stream, which replaces the source's earlier pages. Returns whether it has started.
    pub(crate) fn begin_stream(&mut self, txn: &mut Txn<'_>, source: NodeId, now_ms: u64) -> bool {
        if self.is_applying_transfer_of(source) {
            return false;
        }
        self.discard_transfer(txn, source);
        let stream = InboundStream { source, start_clock: Context::new(), cursor: None, last_progress_ms: now_ms };
        self.catch_up.inbound_stream = Some(stream);
        true
    }

    pub(crate) fn inbound(&self) -> Option<&InboundStream> {
        self.catch_up.inbound_stream.as_ref()
    }

    /// Stops requesting ranges. Those that have arrived are discarded with the next piece.
    pub(crate) fn abandon_stream(&mut self) {
        self.catch_up.inbound_stream = None;
    }

    /// Stores a range, and returns whether it was expected. One that does not start at the cursor is a late duplicate.
    pub(crate) fn receive_range(
        &mut self,
        txn: &mut Txn<'_>,
        source: NodeId,
        range: Box<StreamedRange>,
        dependencies: &Context,
        now_ms: u64,
    ) -> bool {
        let is_next = |stream: &&mut InboundStream| stream.source == source && stream.cursor == range.after;
        let Some(stream) = self.catch_up.inbound_stream.as_mut().filter(is_next) else { return false };
        if stream.cursor.is_none() {
            stream.start_clock = range.clock.clone();
        }
        if !range.clock.covers(&stream.start_clock) {
            // The source has lost events of its starting clock.
            return self.begin_stream(txn, source, now_ms);
        }
        stream.cursor.clone_from(&range.upto);
        stream.last_progress_ms = now_ms;
        let complete = self.catch_up.inbound_stream.take_if(|_| range.upto.is_none());
        let transfer = self.add_page(txn, source, &Page::Range(range), dependencies);
        transfer.is_streaming = complete.is_none();
        complete.iter().for_each(|stream| transfer.dots.union(&stream.start_clock));
        true
    }

    fn add_page(&mut self, txn: &mut Txn<'_>, source: NodeId, page: &Page, dependencies: &Context) -> &mut Transfer {
        let id = self.id;
        let incarnation = self.cluster.roster.incarnations.get(&source).copied();
        self.cleanup.may_have_garbage = true;
        self.catch_up.may_close_transfer = true;
        let transfers = &mut self.waiting_mut().transfers;
        let transfer = transfers.entry(source).or_insert_with(|| Transfer { incarnation, ..Transfer::default() });
        transfer.clock.union(page.clock());
        transfer.dependencies.union(dependencies);
        // A copy that applies on arrival takes the new dependencies before it applies the page.
        transfer.is_admitted = false;
        if matches!(page, Page::Range(_)) || !page.keys().is_empty() {
            let record = record::encode(page);
            transfer.bytes += record.len() as u64;
            txn.put(&record::page(id, source, transfer.pages.end), &record);
            transfer.pages.end += 1;
        }
        transfer
    }

    fn discard_transfer(&mut self, txn: &mut Txn<'_>, source: NodeId) {
        if self.waiting.transfers.contains_key(&source) {
            let waiting = self.waiting_mut();
            waiting.floor.take_if(|floor| floor.source == source);
            let pages = waiting.transfers.remove(&source).map_or(0..0, |transfer| transfer.pages);
            pages.for_each(|number| txn.remove(&record::page(self.id, source, number)));
        }
        self.catch_up.inbound_stream.take_if(|stream| stream.source == source);
    }

    /// Discards all pages after a piece was found damaged, since they may rely on it. An unfinished atomic apply leaves its goal
    /// to be pulled.
    pub(crate) fn abandon_transfers(&mut self, txn: &mut Txn<'_>) {
        if let Some(goal) = self.waiting_mut().apply_goal.take() {
            self.add_dependencies(&goal);
        }
        let sources: Vec<NodeId> = self.waiting.transfers.keys().copied().collect();
        sources.into_iter().for_each(|source| self.discard_transfer(txn, source));
    }

    /// Discards the transfers that cannot go on. Their sources still have the events, or have lost them.
    fn discard_obsolete_transfers(&mut self, txn: &mut Txn<'_>) {
        let is_obsolete = |(source, transfer): &(&NodeId, &Transfer)| {
            // Before the first view, no member is known.
            let has_view = !self.cluster.roster.incarnations.is_empty();
            if !has_view || self.is_applying_transfer_of(**source) {
                return false;
            }
            let is_abandoned = transfer.is_streaming && self.inbound().is_none_or(|stream| stream.source != **source);
            let has_restarted = self.cluster.roster.incarnations.get(source) != transfer.incarnation.as_ref();
            is_abandoned || has_restarted || !self.cluster.is_replica
        };
        let obsolete: Vec<NodeId> = self.waiting.transfers.iter().filter(is_obsolete).map(|(it, _)| *it).collect();
        obsolete.into_iter().for_each(|source| self.discard_transfer(txn, source));
    }

    /// Returns the next piece to apply. Begins and ends atomic applies, and adds the sources of finished transfers to `finished`.
    pub(crate) fn next_piece(
        &mut self,
        txn: &mut Txn<'_>,
        finished: &mut Vec<NodeId>,
    ) -> Result<Option<Piece>, StoreError> {
        self.discard_obsolete_transfers(txn);
        loop {
            // Deltas go first: a page leaves out their events, so it would not stop them from adding what it has replaced.
            if let Some(first) = self.next_held(txn)? {
                return Ok(Some(Piece::Delta(first)));
            }
            let floor_source = self.waiting.floor.as_ref().map(|floor| floor.source);
            let is_next = |(source, transfer): &(&NodeId, &Transfer)| {
                transfer.is_admitted && !transfer.pages.is_empty() && floor_source.is_none_or(|it| it == **source)
            };
            if let Some((source, _)) = self.waiting.transfers.iter().find(is_next) {
                return Ok(Some(Piece::Page(*source)));
            }
            self.end_finished_transfers(finished);
            let sources = match () {
                () if self.applies_on_arrival() => {
                    self.waiting.transfers.iter().filter(|(_, it)| !it.is_admitted).map(|(it, _)| *it).collect()
                }
                () if std::mem::take(&mut self.catch_up.may_close_transfer) => self.closed_transfers(txn)?,
                () => BTreeSet::new(),
            };
            if sources.is_empty() {
                return Ok(None);
            }
            self.admit(txn, sources);
        }
    }

    fn end_finished_transfers(&mut self, finished: &mut Vec<NodeId>) {
        let is_finished =
            |transfer: &Transfer| transfer.is_admitted && transfer.pages.is_empty() && !transfer.is_streaming;
        if self.is_applying_atomically() || self.waiting.transfers.values().any(is_finished) {
            let waiting = self.waiting_mut();
            finished.extend(waiting.transfers.extract_if(.., |_, it| is_finished(it)).map(|(source, _)| source));
            if let Some(goal) = waiting.apply_goal.take() {
                debug_assert!(self.unmet(&goal).is_empty(), "an atomic apply meets its own dependencies");
                self.add_dependencies(&goal);
            }
            self.catch_up.may_close_transfer = true;
        }
    }

    /// Starts applying transfers: on arrival, or else atomically.
    fn admit(&mut self, txn: &mut Txn<'_>, sources: BTreeSet<NodeId>) {
        let me = self.me.node;
        let applies_on_arrival = self.applies_on_arrival();
        let mut goal = Context::new();
        for source in sources {
            let waiting = self.waiting_mut();
            let Some(transfer) = waiting.transfers.get_mut(&source) else { continue };
            transfer.is_admitted = true;
            goal.union(&transfer.clock);
            goal.union(&transfer.dependencies);
            if source == me {
                waiting.released.union(&transfer.dots);
            }
            if !applies_on_arrival && transfer.is_streaming {
                // Deltas have brought all that the stream was to bring.
                self.discard_transfer(txn, source);
            }
        }
        if applies_on_arrival { self.add_dependencies(&goal) } else { self.waiting_mut().apply_goal = Some(goal) }
    }

    /// Returns the sources of the largest set of transfers whose dependencies are met by the clock, held deltas and each other.
    fn closed_transfers(&mut self, txn: &Txn<'_>) -> Result<BTreeSet<NodeId>, StoreError> {
        let mut sources: BTreeSet<NodeId> = self.waiting.transfers.keys().copied().collect();
        while !sources.is_empty() {
            let mut known = self.stored_dots();
            // Released events stay out of `known`. They may span incarnations, and would then pass for a seal.
            let mut releasing = Context::new();
            for source in &sources {
                let delivered = if *source == self.me.node { &mut releasing } else { &mut known };
                delivered.union(&self.waiting.transfers[source].dots);
            }
            let missing = |events: &Context| known.lacking(events).minus(&releasing);
            let is_open = |source: &&NodeId| {
                let transfer = &self.waiting.transfers[*source];
                !missing(&transfer.clock).is_empty() || !self.waiting.released.covers(&missing(&transfer.dependencies))
            };
            if let Some(source) = sources.iter().find(is_open).copied() {
                sources.remove(&source);
            } else if !self.extend_dependencies(txn, &sources)? {
                break;
            }
        }
        Ok(sources)
    }

    /// Adds to each transfer's dependencies those of the held deltas that it relies on, and returns whether any has grown. A node
    /// of an earlier release may have applied a delta without what that needs.
    fn extend_dependencies(&mut self, txn: &Txn<'_>, sources: &BTreeSet<NodeId>) -> Result<bool, StoreError> {
        let mut has_grown = false;
        for source in sources {
            let Some(transfer) = self.waiting.transfers.get(source) else { continue };
            let mut relied_on = transfer.clock.minus(&transfer.dots);
            relied_on.union(&transfer.dependencies);
            let more = self.unmet(&self.dependencies_of_held(txn, &relied_on)?);
            if !transfer.dependencies.covers(&more) {
                has_grown = true;
                self.waiting_mut().transfers.entry(*source).and_modify(|transfer| transfer.dependencies.union(&more));
            }
        }
        Ok(has_grown)
    }

    /// Applies and deletes the next page from a source, and returns its size too. A damaged one ends all transfers.
    pub(crate) fn apply_page(
        &mut self,
        txn: &mut Txn<'_>,
        source: NodeId,
    ) -> Result<(Option<Merged>, usize), StoreError> {
        let id = self.id;
        let Some(transfer) = self.waiting_mut().transfers.get_mut(&source) else { return Ok((None, 0)) };
        let path = record::page(id, source, transfer.pages.start);
        let record = txn.get(&path)?.unwrap_or_default();
        transfer.pages.start += 1;
        transfer.bytes = transfer.bytes.saturating_sub(record.len() as u64);
        txn.remove(&path);
        let merged = match record::decode(&record) {
            Ok(Page::Missing(missing)) => Some(self.apply_missing(txn, &missing)?),
            Ok(Page::Range(range)) => Some(self.apply_range(txn, source, &range)?),
            Err(_) => {
                self.abandon_transfers(txn);
                None
            }
        };
        Ok((merged, record.len()))
    }
}
