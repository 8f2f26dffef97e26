//! Read coordination: asks a quorum, merges the answers, and starts read repair. The other nodes receive a digest of
//! this node's state, and answer in full only if theirs differs.

use std::collections::BTreeMap;
use std::sync::Arc;

use crdt::rules::number;

use crate::context::Context;
use crate::core::coordinate::session::WriteBack;
use crate::core::coordinate::{Awaited, Pending, Share, Task};
use crate::core::durability::Until;
use crate::core::{Core, Now, Step};
use crate::error::StoreError;
use crate::id::{Actor, Dot, NodeId, PartitionId};
use crate::message::{KeyState, Ticket};
use crate::model::place::{CellId, CellKind};
use crate::operation::{Answer, ByteString, Exposure, Failure, Found, Operation, Read, Request};
use crate::partition::procedure::Procedures;
use crate::partition::{KeyView, Moment, Partition};
use crate::quorum::{AckLevel, Holder, Need, Part, Receipt, Verdict};
use crate::record::CellState;
use crate::store::{Edits, Store, Txn};

/// A read that waits for other nodes.
#[derive(Debug)]
pub(super) struct Reading {
    pub(super) key: Vec<u8>,
    pub(super) read: Read,
    /// The local result when the read arrived, without its cells if `view` has them.
    found: Found,
    /// The clock at that time, the number of events minted, and whether cells were ahead of the clock.
    clock: Context,
    minted: u64,
    is_ahead: bool,
    pub(super) own_digest: u64,
    differing: BTreeMap<NodeId, u64>,
    /// The local state if the read names its cells; the merged state once a node differs.
    view: Option<Box<KeyView>>,
    /// The nodes that were asked.
    pub(super) asked: Vec<NodeId>,
    /// Whether there are further nodes to hedge to.
    pub(super) may_ask_more: bool,
    started_ms: u64,
}

impl Core {
    /// Answers a read at once if this node is the only owner and there is nothing to wait for. Otherwise returns
    /// `None`, and the caller submits the request as an [`Event::Client`](crate::Event::Client).
    #[must_use]
    pub fn read_alone(&self, now: Now, request: &Request, store: &dyn Store) -> Option<Answer> {
        if self.jobs.has(request.partition) { None } else { self.read_ahead(now, request, store) }
    }

    /// As [`Core::read_alone`], but ahead of a [job](crate::Job) on the partition and the requests that wait for it. Its
    /// client must have no other request in flight.
    #[must_use]
    pub fn read_ahead(&self, now: Now, request: &Request, store: &dyn Store) -> Option<Answer> {
        let Operation::Read(read) = &request.operation else { return None };
        let partition = request.partition;
        let replicas = self.view.as_ref()?.replicas(partition);
        let is_alone = replicas.serving == [self.me.node] && replicas.owners_with_lost() == 1;
        let may_be_read = is_alone && self.can_be_read(partition) && self.waits_for_promise(partition).is_none();
        let says_something = matches!(read, Read::Call(_));
        if !may_be_read || says_something || request.session.is_some() || request.quorum.need(1).greatest() > 1 {
            return None;
        }
        let slot = self.partitions[usize::from(partition.number())].as_ref()?;
        if request.tells == Exposure::Events {
            slot.show();
        }
        let mut txn = Txn::new(store, Edits::new());
        txn.limit(self.settings.job_records);
        let found = slot.read(&txn, &request.key, read, now.wall_ms);
        // A job takes effect as of its start, when the key may not have expired yet.
        let has_expired = || slot.read(&txn, &request.key, read, 0) != found;
        if txn.is_exhausted() || (self.jobs.has(partition) && has_expired()) {
            return None;
        }
        let receipt = Receipt::read_by(self.me.node);
        Some(match found {
            Ok(found) => Answer::Found(Found { receipt, ..found }),
            Err(failure) => Answer::Failed(failure),
        })
    }

    /// Reads locally, unless a job has `found` the result, and asks other nodes if the quorum needs them.
    ///
    /// # Errors
    /// The failure, with the key and the read so that the caller can forward them.
    pub(super) fn coordinate_read(
        &mut self,
        step: &mut Step<'_>,
        task: Task,
        (key, read): (Vec<u8>, Read),
        found: Option<Found>,
    ) -> Result<(), Box<(Failure, Vec<u8>, Read)>> {
        let Task { origin, partition, keeps_session, .. } = task;
        let (me, now_ms) = (self.me.node, step.now.wall_ms);
        let owns = self.part_of(me, partition) == Part::Owner;
        let own = Holder { node: me, part: self.part_of(me, partition), medium: AckLevel::Memory };
        let can_answer = owns && self.can_be_read(task.route());
        let alone = can_answer.then(|| Receipt { holders: vec![own] }).filter(|own| self.is_enough(task, own));
        let at_once = alone.or_else(|| self.agreed(step, task, own, (&key, &read)).filter(|_| can_answer));
        let may_be_job = match &read {
            Read::Cells(_) => false,
            Read::Call(call) => self.procedures.may_become_job(&call.0),
            _ => true,
        };
        let budget = self.budget(step, partition).filter(|_| can_answer && may_be_job);
        if let Some(receipt) = at_once {
            let looking = self.looking(step, &read);
            let found = self.attempt(step, partition, budget, |p, txn| {
                if let Some(found) = found {
                    return Ok(found);
                }
                let found = p.read(txn, &key, &read, now_ms)?;
                looking.carry_out(p, txn, found)
            });
            let seen = self.seen(partition, keeps_session);
            let answer = match found {
                Ok(found) => Answer::Found(Found { receipt, seen, ..found }),
                Err(failure) => return Err(Box::new((failure, key, read))),
            };
            self.release(step, Until::Promised(self.batch_of(partition)), origin.answer(answer));
            return Ok(());
        }
        let looking = self.looking(step, &read);
        let looked = self.attempt(step, partition, budget, |p, txn| {
            let state = |p: &Partition| (p.clock().clone(), p.minted(), !p.clock().has_all_of(&p.ahead));
            if let Some(found) = found {
                return Ok((p.read_digest(txn, &key, &read)?, found, None, state(p)));
            }
            // For a whole key, a later merge uses the state at that time.
            let (mut found, digest, view) = p.look(txn, &key, &read, now_ms)?;
            // Whether a stand-in holds all of a string shows in its cell.
            let is_summary = matches!(read, Read::Summary | Read::Call(_));
            if !owns && is_summary && found.kind == Some(CellKind::Value) {
                found.cells = p.read(txn, &key, &Read::Cells(vec![CellId::value()]), now_ms)?.cells;
            }
            let found = looking.carry_out(p, txn, found)?;
            Ok::<_, Failure>((digest, found, view, state(p)))
        });
        let (own_digest, found, view, (clock, minted, is_ahead)) = match looked {
            Ok(looked) => looked,
            Err(failure) => return Err(Box::new((failure, key, read))),
        };
        // A stand-in counts only if it has data and no owner is reachable.
        let sees_owner = self.view.as_ref().is_some_and(|view| view.coordinator(partition).is_some());
        let counts = if owns { can_answer } else { own_digest != 0 && !sees_owner };
        let found = Found { seen: self.seen(partition, keeps_session), ..found };
        let (differing, asked, started_ms) = (BTreeMap::new(), Vec::new(), step.now.mono_ms);
        let may_ask_more = false;
        let reading = Reading {
            key,
            read,
            found,
            clock,
            minted,
            is_ahead,
            own_digest,
            differing,
            view,
            asked,
            may_ask_more,
            started_ms,
        };
        let ticket = self.ticket();
        let kept = reading.view.as_ref().map_or(&reading.found.cells, |view| &view.state.cells);
        let kept_bytes: usize = kept.iter().map(|(id, cell)| id.name.len() + cell.payload_bytes()).sum();
        let weight = Some(self.scales.weigh(kept_bytes + reading.found.said.0.len()));
        self.pending.insert(ticket, Pending { weight, ..task.pending(step, Awaited::Read(Box::new(reading))) });
        self.ask_enough(step, task, ticket);
        if counts {
            self.took_part(step, me, ticket, AckLevel::Memory);
        } else if let Some(pending) = self.pending.get_mut(&ticket) {
            pending.declined.push(me);
            self.settle_one(step, ticket);
        }
        Ok(())
    }

    /// Returns a receipt for this node and the forwarding one, if they agree and form a quorum.
    fn agreed(&mut self, step: &mut Step<'_>, task: Task, own: Holder, (key, read): (&[u8], &Read)) -> Option<Receipt> {
        let Some((other, Share::Looked(digest))) = task.shared.filter(|_| !task.need.write_back) else { return None };
        let part = self.part_of(other, task.partition);
        let receipt = Receipt { holders: vec![own, Holder { node: other, part, medium: AckLevel::Memory }] };
        if part != Part::Owner || !self.is_enough(task, &receipt) {
            return None;
        }
        let own_digest = self.quietly(step, task.partition, |p, txn| p.read_digest(txn, key, read));
        (own_digest == Some(digest)).then_some(receipt)
    }

    /// Returns whether these nodes form a quorum.
    fn is_enough(&self, task: Task, receipt: &Receipt) -> bool {
        let Need { nodes, owners, strict, .. } = task.need;
        let held = receipt.holders.len();
        usize::from(nodes) <= held
            && usize::from(owners) <= held
            && self.view.as_ref().is_some_and(|view| {
                let need = Need { nodes, owners, strict, ..Need::ANYBODY };
                view.on(task.route()).verdict(need, receipt, &self.candidates(task.route())) == Verdict::Reached
            })
    }

    pub(in crate::core) fn on_fetched(
        &mut self,
        step: &mut Step<'_>,
        (from, as_what): (NodeId, Part),
        ticket: Ticket,
        state: Option<(KeyState, Context)>,
    ) {
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        let Awaited::Read(reading) = &mut pending.what else { return };
        if pending.receipt.contains(from) || pending.declined.contains(&from) {
            return;
        }
        let Reading { key, read, own_digest, differing, view, clock: own_clock, minted, is_ahead, .. } = &mut **reading;
        let mut theirs_digest = *own_digest;
        // Ignore this node's own later writes: a read must not see the commands that follow it.
        let (me, then) = (self.me, *minted);
        let now = self.partitions[usize::from(pending.partition.number())].as_ref().map_or(then, |slot| slot.minted());
        let since = own_since(me, then, now);
        let is_news = |state: &KeyState, clock: &Context| {
            let foreign = |theirs: &Context| !since.covers(&own_clock.lacking(theirs));
            let of_cells = |(_, cell): &(CellId, CellState)| {
                foreign(&cell.residual) || cell.live.dots().any(|dot| !own_clock.contains(dot) && !since.contains(dot))
            };
            *is_ahead
                || !clock.has_all_of(own_clock)
                || foreign(clock)
                || foreign(&state.residual)
                || state.cells.iter().any(of_cells)
        };
        if let Some((state, clock)) = state.filter(|(state, clock)| is_news(state, clock)) {
            if view.is_none() {
                let slot = self.partitions[usize::from(pending.partition.number())].as_ref();
                let own =
                    slot.and_then(|p| p.view(&Txn::new(step.store, step.edits.clone()), key, read).ok().flatten());
                // Too large to be compared, or damaged.
                let Some(own) = own else { return self.on_nothing(step, from, ticket) };
                *view = Some(Box::new(own));
            }
            let theirs = KeyView { state, clock };
            theirs_digest = theirs.digest();
            differing.insert(from, theirs_digest);
            if let Some(view) = view {
                view.join(&theirs.state, &theirs.clock);
            }
        }
        let partition = pending.partition;
        // A node that is an owner only in this node's view contributes its data, but does not count.
        let stands_in = self.part_of(from, partition) == Part::StandIn;
        // Nor does a bootstrapping node count while an owner is reachable.
        let is_filling = self.view.as_ref().is_some_and(|view| {
            view.replicas(partition).filling.contains(&from) && view.coordinator(partition).is_some()
        });
        if (theirs_digest == 0 && stands_in) || (as_what == Part::StandIn && !stands_in) || is_filling {
            self.on_nothing(step, from, ticket);
        } else {
            self.took_part(step, from, ticket, AckLevel::Memory);
        }
    }

    /// Answers a read with the merged state. If nodes differed, exchanges clocks with them, so that each pulls its
    /// missing events without waiting for the next round (read repair).
    pub(super) fn finish_read(&mut self, step: &mut Step<'_>, pending: Pending) {
        let Pending { origin, deadline_ms, partition, need, receipt, declined, what, .. } = pending;
        let Awaited::Read(reading) = what else { return };
        let Reading { read, found, own_digest, differing, view, started_ms, asked, .. } = *reading;
        if !asked.is_empty() {
            self.hedges.learn(step.now.mono_ms.saturating_sub(started_ms));
        }
        let view = match view {
            Some(view) if !differing.is_empty() => view,
            own => {
                let found = match own {
                    Some(view) => Found { cells: view.into_cells(), ..found },
                    None => found,
                };
                if is_known_in_part(&read, &found, &receipt) {
                    return step.out.push(origin.fail(self.no_quorum(partition, need, Vec::new(), false)));
                }
                let answer = origin.answer(Answer::Found(Found { receipt, ..found }));
                return self.release(step, Until::Promised(self.batch_of(partition)), answer);
            }
        };
        if let Some(cluster) = self.view.clone() {
            let me = self.me.node;
            for node in receipt.all().into_iter().filter(|node| *node != me) {
                self.tell(step, &cluster, partition, node, true);
            }
        }
        let mut known = view.clock.clone();
        if let Some(own) = self.seen(partition, true) {
            known.union(&own);
        }
        // Store the merged state now, so that a following write replaces all of it. The clock catches up when the
        // events arrive.
        let mut has_all = self.is_replica(partition);
        if has_all && own_digest != view.digest() {
            let joined = self.quietly(step, partition, |p, txn| {
                p.ahead.union(&known);
                p.repair(txn, &view.state, &view.clock)
            });
            has_all = joined.is_some();
            if let (Some(joined), Some(from)) = (joined, differing.keys().next()) {
                self.report(step, *from, joined);
            }
        }
        // The session has now seen the other nodes' clocks too.
        let seen = found.seen.as_ref().map(|_| Box::new(known.clone()));
        let said = self.reply_from_merged(step, partition, &read, &view, has_all);
        // A few cells do not determine the key's type. If the merge did not change them, the local record does.
        let keeps_summary = matches!(read, Read::Cells(_)) && own_digest == view.digest();
        let merged = view.found(step.now.wall_ms);
        let found = if keeps_summary { Found { cells: merged.cells, ..found } } else { merged };
        if is_known_in_part(&read, &found, &receipt) {
            return step.out.push(origin.fail(self.no_quorum(partition, need, Vec::new(), false)));
        }
        let found = match said {
            Ok(said) => Found { seen, said, ..read.pick(found) },
            Err(failure) => return step.out.push(origin.fail(failure)),
        };
        if need.write_back {
            return self.bring(step, WriteBack { origin, deadline_ms, need, partition, found, known, declined });
        }
        let answer = Answer::Found(Found { receipt, ..found });
        self.release(step, Until::Promised(self.batch_of(partition)), origin.answer(answer));
    }

    /// Prepares the read's procedure call, if it has one.
    pub(super) fn looking(&mut self, step: &Step<'_>, read: &Read) -> Looking {
        let Read::Call(call) = read else { return Looking(None) };
        Looking(Some((call.clone(), Arc::clone(&self.procedures), self.moment(step.now))))
    }

    /// Runs the read's procedure on the merged state. If that state is not stored here, as on a stand-in, it is applied
    /// temporarily and rolled back.
    fn reply_from_merged(
        &mut self,
        step: &mut Step<'_>,
        partition: PartitionId,
        read: &Read,
        view: &KeyView,
        has_all: bool,
    ) -> Result<ByteString, Failure> {
        let looking = self.looking(step, read);
        if looking.0.is_none() {
            return Ok(ByteString::default());
        }
        let said = self.on_partition(step, partition, |p, txn| {
            if !has_all {
                p.repair(txn, &view.state, &view.clock)?;
            }
            let said = looking.carry_out(p, txn, Found::default())?.said;
            if has_all { Ok(said) } else { Err(Undone::Said(said)) }
        });
        match said {
            Ok(said) | Err(Undone::Said(said)) => Ok(said),
            Err(Undone::Failed(failure)) => Err(failure),
        }
    }
}

/// Returns whether only stand-ins answered, with a possibly partial value. They hold the whole of an overwritten cell,
/// but only those additions to a collection or counter that were made during the netsplit.
fn is_known_in_part(read: &Read, found: &Found, receipt: &Receipt) -> bool {
    if receipt.nodes(Part::Owner).next().is_some() {
        return false;
    }
    let cells = found.by_id();
    let is_whole = |id: &CellId| {
        let cell = cells.get(id).map(|cell| &cell.live).filter(|live| crdt::reading::is_present(live));
        cell.is_some_and(|live| !live.iter().any(|(dot, entry)| number::is_increment(dot, entry)))
    };
    match read {
        Read::Cells(asked) if asked.iter().any(|id| found.kind == Some(id.kind)) => {
            !asked.iter().filter(|id| found.kind == Some(id.kind)).all(is_whole)
        }
        _ => !is_whole(&CellId::value()),
    }
}

/// Returns the dots that an actor minted between two counter values.
fn own_since(me: Actor, then: u64, now: u64) -> Context {
    let mut since = Context::new();
    since.insert_stretch(&Dot { actor: me, counter: then + 1 }, &Dot { actor: me, counter: now });
    since
}

/// A read-only procedure call and its time.
pub(super) struct Looking(Option<(ByteString, Arc<dyn Procedures>, Moment)>);

impl Looking {
    pub(super) fn carry_out(
        &self,
        partition: &mut Partition,
        txn: &mut Txn<'_>,
        found: Found,
    ) -> Result<Found, Failure> {
        let Some((call, procedures, moment)) = &self.0 else { return Ok(found) };
        Ok(Found { said: partition.say(txn, call, procedures.as_ref(), *moment)?, ..found })
    }
}

/// An outcome passed as an error, so that the temporary merge is rolled back.
enum Undone {
    Said(ByteString),
    Failed(Failure),
}

impl From<Failure> for Undone {
    fn from(failure: Failure) -> Self {
        Undone::Failed(failure)
    }
}

impl From<StoreError> for Undone {
    fn from(error: StoreError) -> Self {
        Undone::Failed(error.into())
    }
}
