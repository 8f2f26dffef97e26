//! One partition at one node: the cells under one clock (design: "a partition is a map of keys under one clock").
//!
//! State: the clock `K` (every event whose whole effect is incorporated), residual contexts `X` (dots removed
//! here without being in `K`) on three levels, and the cells' live dots `L`. A cell's logical context is
//! `K + X_partition + X_key + X_cell`, and its own live dots.
//!
//! Invariants: clock and cells change in one atomic batch; `K` advances only by own writes, received changes and
//! completed sync batches or streams; whoever has a dot in `K` has removed everything the dot's author had seen.
//!
//! (Gonçalves, Almeida, Baquero, Fonte: *Concise Server-Wide Causality Management for Eventually Consistent Data
//! Stores*, 2015; *DottedDB*, 2017 - here with deltas, removals that mint, and streams.)

mod actor_table_recovery;
mod bounds_cache;
mod cells;
mod damaged;
mod expiry;
mod expiry_index;
mod increment;
pub(crate) mod inspect;
mod keys;
mod lag;
mod log;
mod lost;
mod map;
mod merge;
mod meter;
mod noted;
pub(crate) mod procedure;
mod rank_index;
pub(crate) mod reduced;
mod retire;
mod stability;
mod stream;
mod sync;
mod ttl;
mod verify;
mod write;
mod write_elision;

pub use actor_table_recovery::introduce_anew;
pub(crate) use cells::{OpenCell, OpenKey};
pub(crate) use inspect::KeyView;
pub use keys::{Keys, Start, VisitCell};
pub(crate) use merge::Joined;
pub use merge::MergeNote;
pub use noted::{Noted, WriteNote};
pub(crate) use rank_index::Budget;
pub(crate) use sync::Backlog;
pub(crate) use write::{Moment, Order, Sweep};

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use crate::context::Context;
use crate::error::StoreError;
use crate::id::{Actor, Dot, Incarnation, NodeId, PartitionId};
use crate::message::claims::Roster;
use crate::message::{ClockNote, LastEvent};
use crate::model::place::Place;
use crate::pack::{Names, key};
use crate::partition::bounds_cache::Ends;
use crate::partition::expiry::Verdicts;
use crate::partition::expiry_index::Census;
use crate::partition::lag::Lately;
use crate::partition::log::Log;
use crate::partition::lost::Lost;
use crate::partition::rank_index::Orders;
use crate::partition::stability::Stability;
use crate::partition::stream::Inbound;
use crate::partition::verify::Sums;
use crate::partition::write_elision::Shown;
use crate::record::{self, DotTable, Meta};
use crate::store::{BatchSeq, Store, Txn};

pub(crate) use verify::NO_QUESTION;

/// What another replica has said of itself.
#[derive(Clone, Debug, Default)]
pub(crate) struct Peer {
    /// The last clock it told: durable there.
    pub(crate) clock: Context,
    /// Has it said so since the picture of the cluster last changed?
    pub(crate) is_fresh: bool,
    /// When it said so, by this machine's clock.
    pub(crate) heard_ms: u64,
    /// Did it count this node among the replicas by then?
    pub(crate) counts_me: bool,
    /// Which decisions it lived by then, and did it serve by them?
    pub(crate) placement: u64,
    pub(crate) serves: bool,
    /// The last clock it was told, and by which decisions.
    pub(crate) told: Option<(u64, Context)>,
    /// If it held nothing by then: how many events it had minted here in that run.
    retired: Option<u64>,
}

impl Peer {
    /// May others rely on that it holds what it has told: did it serve the partition by the decisions that hold here?
    pub(crate) fn serves_by(&self, placement: u64) -> bool {
        self.serves && self.placement == placement
    }
}

/// What the picture of the cluster says of a partition.
pub(crate) struct Picture {
    /// The other replicas.
    pub(crate) others: Vec<NodeId>,
    /// Former owners, this node not among them.
    pub(crate) former: Vec<NodeId>,
    /// Is this node a replica?
    pub(crate) is_replica: bool,
    /// Who there is.
    pub(crate) roster: Arc<Roster>,
}

#[derive(Debug)]
pub(crate) struct Partition {
    pub(crate) id: PartitionId,
    me: Actor,
    /// About how much one answer to a pull or a stream carries.
    pub(crate) answer_bytes: usize,
    pub(crate) cell_bytes: u64,
    pub(crate) state_bytes: usize,
    pub(crate) request_bytes: usize,
    meta: Meta,
    /// Who the numbers in its records are.
    names: Names,
    /// The other replicas: owners, and those that are being filled.
    others: Vec<NodeId>,
    /// Former owners that have not dropped their data yet, and may still bring events.
    former: Vec<NodeId>,
    /// Is this node a replica? Otherwise what it has it keeps for those that are.
    is_replica: bool,
    pub(crate) roster: Arc<Roster>,
    pub(crate) peers: BTreeMap<NodeId, Peer>,
    stability: Stability,
    lately: Lately,
    log: Log,
    lost: Lost,
    shown: Shown,
    sums: Sums,
    inbound: Option<Inbound>,
    /// The paths of records that the scrub could not read.
    pub(crate) unreadable: BTreeSet<Vec<u8>>,
    /// Who could not read what it was to stream here, last.
    pub(crate) unreadable_at: Option<NodeId>,
    /// Has a stream begun since it was last known to be complete? Then it must not count in reads.
    incomplete: bool,
    /// May others have owned it in between, and taken writes for it of which it has not heard? Then it asks before it
    /// is read.
    pub(crate) is_behind: bool,
    /// Has this node heard too few of the others, or nobody since it started, and not caught up with them since? Until it
    /// has, it coordinates nothing that another can: it would decide by what was there before.
    pub(crate) was_away: bool,
    /// What was joined into cells without being counted in: some of it may be ahead of the clock.
    pub(crate) ahead: Context,
    /// How often it was looked for what is left here of that, in vain.
    looks_for_uncounted: u32,
    /// Whom it has asked for what it lacks, and when.
    asked: Option<(NodeId, u64)>,
    /// What was before a run up to this one is over for so long that nobody speaks for it any more.
    pub(crate) long_ago: Incarnation,
    /// Could there be records here although nothing is held: what a stream or a repair brought before this node ceased
    /// to own?
    debris: bool,
    /// May there be residuals that the clock has caught up with?
    strip_due: bool,
    /// No key ends before this.
    next_ending_ms: Option<u64>,
    /// Which keys have expired and are still stored.
    census: RefCell<Census>,
    /// How much of some large keys has expired.
    verdicts: RefCell<Verdicts>,
    /// Where lists begin and end.
    ends: RefCell<Ends>,
    /// Who stands where in large keys.
    orders: RefCell<Orders>,
    /// The last batch that changed anything here: what reads depend on.
    pub(crate) last_batch: BatchSeq,
    dirty: bool,
    nothing: Context,
}

impl Partition {
    pub(crate) fn load(id: PartitionId, me: Actor, store: &dyn Store) -> Result<Self, StoreError> {
        let (names, meta) = Self::load_meta(id, &Txn::new(store, BTreeMap::new()))?;
        // An earlier run minted that.
        let meta = Meta { minted: 0, ..meta };
        Ok(Self {
            id,
            me,
            answer_bytes: usize::MAX,
            cell_bytes: u64::MAX,
            state_bytes: usize::MAX,
            request_bytes: usize::MAX,
            meta,
            names,
            others: Vec::new(),
            peers: BTreeMap::new(),
            stability: Stability::default(),
            lately: Lately::default(),
            log: Log::default(),
            lost: Lost::default(),
            shown: Shown::default(),
            sums: Sums::default(),
            inbound: None,
            unreadable_at: None,
            asked: None,
            incomplete: false,
            unreadable: BTreeSet::new(),
            is_behind: false,
            was_away: false,
            ahead: Context::new(),
            looks_for_uncounted: 0,
            former: Vec::new(),
            is_replica: true,
            roster: Arc::default(),
            strip_due: true,
            next_ending_ms: Some(0),
            census: RefCell::default(),
            verdicts: RefCell::default(),
            ends: RefCell::default(),
            orders: RefCell::default(),
            debris: true,
            long_ago: Incarnation(0),
            last_batch: BatchSeq::default(),
            dirty: false,
            nothing: Context::new(),
        })
    }

    fn load_meta(id: PartitionId, txn: &Txn<'_>) -> Result<(Names, Meta), StoreError> {
        let (prefix, mut actors, mut damaged) = (record::names(id), Vec::new(), None);
        txn.scan(&prefix, &prefix, &mut |path, actor| {
            let expected = record::name(id, actors.len() as u32);
            match record::decode::<Actor>(actor) {
                Ok(actor) if path == expected => actors.push(actor),
                Ok(_) => damaged = Some(StoreError(format!("partition {id}: actor {} is missing", actors.len()))),
                Err(error) => damaged = Some(error),
            }
            if damaged.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        let names = damaged.map_or(Ok(Names::known(actors)), Err)?;
        let meta = txn.get(&record::meta(id))?;
        let meta = meta.map_or(Ok(Meta::default()), |bytes| key::unpack_meta(&bytes, &names))?;
        Ok((names, meta))
    }

    /// Keeps orders of large keys within what is left of a budget.
    pub(crate) fn keep_orders_within(&mut self, budget: Budget) {
        self.orders.get_mut().within(budget);
    }

    /// The event that is being handled has changed nothing after all: orders may have.
    pub(crate) fn forget_touched_orders(&mut self) {
        self.orders.get_mut().forget_touched();
    }

    /// A round has passed.
    pub(crate) fn age(&mut self, now_ms: u64) {
        self.orders.get_mut().age();
        self.lately.note(&self.meta.clock, now_ms);
    }

    /// What it has had for so long that it cannot be on its way to a replica that answers any more.
    pub(crate) fn due(&self) -> Context {
        self.lately.due_of(&self.meta.clock)
    }

    /// Mints under a new incarnation from now on.
    pub(crate) fn become_actor(&mut self, me: Actor) {
        self.me = me;
        self.meta.minted = 0;
    }

    pub(crate) fn set_picture(&mut self, picture: Picture) {
        let Picture { others, former, is_replica, roster } = picture;
        self.peers.retain(|node, _| roster.runs.contains_key(node));
        for (node, peer) in &mut self.peers {
            peer.is_fresh = false;
            // What an earlier run had minted says nothing of this one.
            peer.retired = peer.retired.filter(|_| roster.runs.get(node) == self.roster.runs.get(node));
        }
        (self.others, self.former, self.is_replica, self.roster) = (others, former, is_replica, roster);
        // Those who were there have seen what there was, and who is there now has not spoken yet of what is over.
        self.show();
        self.forget_words();
        // Who is back was not sent what was written meanwhile.
        self.lately = Lately::all_of(&self.meta.clock);
    }

    /// Notes that it holds so much for owners that did not answer.
    pub(crate) fn count_standing(&mut self, bytes: u64) {
        self.meta.standing_bytes += bytes;
        self.dirty = true;
    }

    /// How much it holds, about, for owners that did not answer.
    pub(crate) fn standing_bytes(&self) -> u64 {
        if self.is_replica { 0 } else { self.meta.standing_bytes }
    }

    /// Nodes that are no replicas, and by their last word hold something for those that are.
    pub(crate) fn visitors(&self) -> impl Iterator<Item = NodeId> + '_ {
        let holds = |(node, peer): &(&NodeId, &Peer)| !self.others.contains(node) && !peer.clock.is_empty();
        self.peers.iter().filter(holds).map(|(node, _)| *node)
    }

    /// What it tells with its clock if it holds nothing.
    pub(crate) fn retired(&self) -> Option<u64> {
        (!self.holds_anything()).then(|| self.minted())
    }

    pub(crate) fn clock(&self) -> &Context {
        &self.meta.clock
    }

    pub(crate) fn live_keys(&self) -> u64 {
        self.meta.live_keys
    }

    /// Nobody else has or will have this data: no event can arrive from elsewhere.
    fn is_alone(&self) -> bool {
        self.others.is_empty() && self.roster.runs.len() < 2
    }

    /// Does this node own it, or will it? Otherwise what it has it keeps for those that do.
    pub(crate) fn is_replica(&self) -> bool {
        self.is_replica
    }

    pub(crate) fn is_filling(&self) -> bool {
        self.incomplete
    }

    pub(crate) fn holds_anything(&self) -> bool {
        !self.meta.clock.is_empty() || !self.meta.residual.is_empty()
    }

    /// How many events this actor has minted here.
    pub(crate) fn minted(&self) -> u64 {
        self.meta.minted.max(self.meta.clock.max(&self.me))
    }

    /// The last event that this actor has minted here; its counter is 0 if there is none.
    pub(crate) fn last_event(&self) -> LastEvent {
        LastEvent(Dot { actor: self.me, counter: self.minted() })
    }

    fn mint(&self) -> Dot {
        Dot::new(self.me, self.minted() + 1)
    }

    /// Takes note of a clock another replica has told.
    pub(crate) fn hear(&mut self, from: NodeId, clock: Context, note: ClockNote, wall_ms: u64) {
        let peer = self.peers.entry(from).or_default();
        (peer.clock, peer.is_fresh, peer.heard_ms) = (clock, true, wall_ms);
        (peer.counts_me, peer.retired) = (note.counts_you, note.retired);
        (peer.placement, peer.serves) = (note.placement, note.serves);
    }

    /// Is there something to drop when this node is no replica?
    pub(crate) fn has_debris(&self) -> bool {
        self.debris
    }

    /// Could some residual be behind the clock by now? While a stream comes in, the clock has yet to follow.
    pub(crate) fn may_strip(&self) -> bool {
        self.strip_due && self.inbound.is_none()
    }

    pub(crate) fn residual(&self) -> &Context {
        &self.meta.residual
    }

    /// Notes that `node` was asked for what is missing here.
    pub(crate) fn ask(&mut self, node: NodeId, now_ms: u64) {
        self.asked = Some((node, now_ms));
    }

    pub(crate) fn answered(&mut self, by: NodeId) {
        self.asked = self.asked.filter(|(node, _)| *node != by);
    }

    pub(crate) fn is_asking_anybody(&self) -> bool {
        self.asked.is_some()
    }

    pub(crate) fn is_asking(&self, node: NodeId) -> bool {
        self.asked.is_some_and(|(asked, _)| asked == node)
    }

    /// Has caught up with another owner: it counts in reads again.
    pub(crate) fn is_complete(&mut self) {
        self.incomplete = false;
    }

    pub(crate) fn expire_questions(&mut self, now_ms: u64, after_ms: u64) {
        self.asked = self.asked.filter(|(_, at_ms)| now_ms.saturating_sub(*at_ms) < after_ms);
    }

    /// Has the event being handled changed anything yet?
    pub(crate) fn is_dirty(&self) -> bool {
        self.dirty
    }

    /// Goes back to what the store has, after an event that failed half-way.
    pub(crate) fn forget_changes(&mut self, txn: &Txn<'_>) -> Result<(), StoreError> {
        // What the disk says of that may be an earlier run's.
        let minted = self.meta.minted;
        (self.names, self.meta) = Self::load_meta(self.id, txn)?;
        self.meta.minted = minted;
        (self.stability, self.log, self.lost) = (Stability::default(), Log::default(), Lost::default());
        (self.inbound, self.asked, self.dirty) = (None, None, false);
        self.sums.forget();
        self.ends.get_mut().clear();
        self.orders.get_mut().forget_touched();
        self.next_ending_ms = Some(0);
        self.census.take();
        Ok(())
    }

    /// Does it know, by a word of since the picture last changed, whatever that replica knows?
    pub(crate) fn knows_all_of(&self, node: &NodeId) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.is_fresh && self.meta.clock.has_all_of(&peer.clock))
    }

    /// Counts the event as incorporated, and remembers what it touched until every replica has it.
    fn count_in(&mut self, txn: &mut Txn<'_>, dot: Dot, place: &Place) {
        self.meta.clock.insert(dot);
        self.dirty = true;
        if !self.is_alone() {
            self.log(txn, dot, place);
        }
    }

    /// Puts the partition's own record beside whatever the event changed: clock and cells in one batch.
    pub(crate) fn seal(&mut self, txn: &mut Txn<'_>) {
        self.orders.get_mut().settle();
        if std::mem::take(&mut self.dirty) {
            self.meta.residual = self.meta.residual.minus(&self.meta.clock);
            txn.put(record::meta(self.id), key::pack_meta(&self.meta, &mut self.names));
            for (number, actor) in self.names.take_fresh() {
                txn.put(record::name(self.id, number), record::encode(&actor));
            }
        }
    }

    /// Removes every record, keeping only how much was minted: a later life here goes on from there.
    pub(crate) fn drop_all(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        let tables = [record::keys(self.id), record::cells_of_all(self.id), record::residuals(self.id)];
        let tables = tables.into_iter().chain([record::names(self.id), record::expiry_index(self.id)]);
        for prefix in tables.chain([DotTable::Log.all(self.id), DotTable::Resets.all(self.id)]) {
            let mut paths = Vec::new();
            txn.scan(&prefix, &prefix, &mut |path, _| {
                paths.push(path.to_vec());
                ControlFlow::Continue(())
            })?;
            self.dirty |= !paths.is_empty();
            paths.into_iter().for_each(|path| txn.remove(path));
        }
        self.dirty |= self.holds_anything();
        (self.names, self.meta) = (Names::default(), Meta { minted: self.minted(), ..Meta::default() });
        (self.stability, self.log, self.lost) = (Stability::default(), Log::default(), Lost::default());
        (self.inbound, self.asked) = (None, None);
        self.sums = Sums::default();
        self.census.take();
        self.ends.get_mut().clear();
        self.orders.get_mut().clear();
        (self.debris, self.incomplete, self.ahead) = (false, false, Context::new());
        Ok(())
    }
}
