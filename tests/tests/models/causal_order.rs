//! Whole writes in causal order: deltas and pages carry the dots that they need, and wait until those are there.
//!
//! One partition with two cells. A write has a dot in one cell or in both, and a cell's state is the set of dots whose
//! effect it contains. A delta arrives at any time, repeatedly or never. A page brings any of the missing dots of a
//! cell, and the cell's current state. Invariant: a readable owner shows only whole writes, each with all that its
//! coordinator had applied, except for dots that were lost: at some moment no member had applied or held them.
//!
//! Left out: values (so the order within an atomic apply is immaterial), pages in flight (a transfer may close late instead),
//! releases that overlap, and the delay with which a restart or a change of members or owners becomes known.

mod checks;

use std::mem::take;

use stateright::{Model, Property};

const NODES: usize = 3;
const WRITES: usize = 4;

/// A set of dots. Write `n` has bit `2 * n` in the first cell and bit `2 * n + 1` in the second.
type Set = u8;

const CELLS: [Set; 2] = [0b0101_0101, 0b1010_1010];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Guard {
    DeltaNeedsPrevious,
    DeltaNeedsOthers,
    FirstDeltaNeedsClock,
    /// A stand-in that has dropped its previous write needs it again with its next one.
    AuthorRemembersNeeds,
    PageNeedsClock,
    PageNeedsSendersNeeds,
    /// The rest of an atomic apply counts as part of the sender's clock.
    PageNeedsRestOfStep,
    EmptyPage,
    HoldsDeltas,
    HeldDeltasOnDisk,
    PullIgnoresOtherTransfers,
    DiscardsTransferOfLostSource,
    FormerOwnerDiscardsTransfers,
    /// A sender that needs nothing vouches for the held deltas within its clock.
    SenderVouches,
    /// Redundant, as the transfer waits for what the sender needs anyway.
    NeedySenderDoesNotVouch,
    /// Released dots do not cover the sender's clock: the sender can supply those.
    SendersClockIsFetched,
    StepBlocksReads,
    StepOnDisk,
    RemembersNeeds,
    NeedsBlockReads,
    NeedsBlockServing,
    DropWaitsForOwners,
    DropWaitsForHeldDeltas,
    DropForgetsReleased,
    Releases,
    /// Only dots that were wanted before the question are released.
    Ticket,
    SecondRound,
    ChangeRestartsRelease,
    ReleaseNeedsClocks,
    AnswerIncludesHeldDeltas,
    /// A member sends the wanted deltas that it holds.
    SendsHeldDeltas,
    /// A released dot whose effect a page has already brought enters the clock, so that others fetch it.
    AdoptsReleased,
    StrictAckWhenApplied,
    NoReadRepair,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Role {
    Owner,
    Bootstrapping,
    /// A former owner is one too.
    StandIn,
    #[default]
    Removed,
}

#[derive(Clone, Copy, Debug)]
struct CausalOrder {
    roles: [Role; NODES],
    /// In the order of minting: the author, and a bit for each cell.
    writes: &'static [(usize, Set)],
    /// What has happened before the exploration starts.
    prelude: &'static [Action],
    /// Each happens at most once, at any time.
    faults: &'static [Action],
    /// Whether other events can come between an arrival, the atomic apply that it closes, and the pieces of that apply.
    has_slow_steps: bool,
    without: &'static [Guard],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Write {
    dots: Set,
    dependencies: Set,
    /// What its coordinator had applied. Only the properties read this.
    past: Set,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Transfer {
    dots: Set,
    state: Set,
    /// The dependencies that the sender has in its clock, and the others.
    clock: Set,
    dependencies: Set,
    vouched: Set,
}

/// What remains to be applied of a closed set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Step {
    deltas: Set,
    dots: Set,
    state: Set,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    role: Role,
    clock: Set,
    /// The state of the cells, which can be ahead of the clock.
    shown: Set,
    dependencies: Set,
    released: Set,
    held: Set,
    /// By source. The node's own place has its release, whose dots are the released ones.
    transfers: [Transfer; NODES],
    step: Step,
    /// The last dot of this incarnation, and the clock just after it.
    previous: Set,
    told: Set,
    /// Own writes at the end of the log, which a crash may lose.
    unflushed: Set,
    /// Acknowledged and not yet in the clock, for a sloppy quorum and for a strict one.
    acked_sloppy: Set,
    acked_strict: Set,
}

/// A release whose answers are being collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Inquiry {
    asker: u8,
    wanted: Set,
    reported: Set,
    /// A bit for each member.
    answered: u8,
    is_last_round: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    writes: [Write; WRITES],
    minted: u8,
    nodes: [Node; NODES],
    inquiry: Option<Inquiry>,
    /// A bit for each fault that has happened.
    faults: u8,
    lost: Set,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Write,
    Deliver { write: usize, to: usize },
    Page { dots: Set, from: usize, to: usize },
    Repair { cell: Set, from: usize, to: usize },
    Close(usize),
    ApplyPiece(usize),
    Ask(usize),
    Answer(usize),
    Serve(usize),
    Drop(usize),
    Crash { node: usize, loses: Set },
    Wipe(usize),
    Remove(usize),
    Join(usize),
    Leave(usize),
}

fn covers(have: Set, dependencies: Set) -> bool {
    dependencies & !have == 0
}

fn union(sets: impl IntoIterator<Item = Set>) -> Set {
    sets.into_iter().fold(0, |all, set| all | set)
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

impl Node {
    fn is_replica(&self) -> bool {
        matches!(self.role, Role::Owner | Role::Bootstrapping)
    }

    fn is_in_step(&self) -> bool {
        self.step != Step::default()
    }

    fn is_waiting(&self) -> bool {
        self.held | self.dependencies != 0 || self.is_in_step() || self.transfers != [Transfer::default(); NODES]
    }

    fn apply(&mut self, dots: Set, state: Set) {
        self.clock |= dots;
        self.shown |= state;
    }

    /// Forgets what the clock has made redundant, so that equivalent states are equal.
    fn strip(&mut self) {
        let (missing, hidden) = (!self.clock, !self.shown);
        self.released &= missing;
        self.dependencies &= missing & !self.released;
        self.acked_sloppy &= missing;
        self.acked_strict &= missing;
        for Transfer { dots, state, clock, dependencies, vouched } in &mut self.transfers {
            (*dots, *clock, *vouched) = (*dots & missing, *clock & missing, *vouched & missing);
            (*state, *dependencies) = (*state & hidden, *dependencies & missing & !self.released);
        }
    }
}

impl World {
    fn deltas(&self, dots: Set) -> impl Iterator<Item = &Write> {
        self.writes.iter().filter(move |write| write.dots & dots != 0)
    }

    /// The dependencies that no waiting piece supplies.
    fn wanted(&self, at: usize) -> Set {
        let node = &self.nodes[at];
        let of_deltas = union(self.deltas(node.held).map(|delta| delta.dependencies));
        let of_transfers = union(node.transfers.iter().map(|transfer| transfer.clock | transfer.dependencies));
        let waiting = node.held | node.step.deltas | node.step.dots | union(node.transfers.iter().map(|it| it.dots));
        (node.dependencies | of_deltas | of_transfers) & !(node.clock | node.released | waiting)
    }
}

impl CausalOrder {
    fn has(&self, guard: Guard) -> bool {
        !self.without.contains(&guard)
    }

    fn under(&self, guard: Guard, set: Set) -> Set {
        if self.has(guard) { set } else { 0 }
    }

    fn is_readable(&self, node: &Node) -> bool {
        node.role == Role::Owner
            && !(node.is_in_step() && self.has(Guard::StepBlocksReads))
            && self.under(Guard::NeedsBlockReads, node.dependencies) == 0
    }

    fn write(&self, world: &mut World) -> Option<()> {
        let number = usize::from(world.minted);
        let (author, cells) = *self.writes.get(number)?;
        let earlier = union(world.deltas(world.nodes[author].previous).map(|write| write.dots | write.past));
        let node = &mut world.nodes[author];
        require(self.is_readable(node) || node.role == Role::StandIn && !node.is_in_step())?;
        let dots = cells << (2 * number);
        let dependencies = self.under(Guard::DeltaNeedsPrevious, node.previous)
            | self.under(Guard::DeltaNeedsOthers, node.clock & !node.told);
        world.writes[number] = Write { dots, dependencies, past: node.shown | earlier };
        world.minted += 1;
        node.apply(dots, dots);
        node.dependencies |= self.under(Guard::AuthorRemembersNeeds, dependencies);
        (node.previous, node.told) = (1 << dots.ilog2(), node.clock);
        let is_at_risk = self.faults.iter().any(|it| matches!(it, Action::Crash { loses, .. } if loses & dots != 0));
        node.unflushed = if is_at_risk { node.unflushed | dots } else { 0 };
        Some(())
    }

    fn deliver(&self, node: &mut Node, delta: Write) -> Option<()> {
        require(node.role != Role::Removed && !covers(node.clock, delta.dots))?;
        if node.role != Role::Owner {
            node.apply(delta.dots, delta.dots);
            node.dependencies |= self.under(Guard::RemembersNeeds, delta.dependencies);
        } else if covers(node.clock | node.released, self.under(Guard::HoldsDeltas, delta.dependencies)) {
            node.apply(delta.dots, delta.dots);
        } else {
            node.held |= delta.dots;
            node.acked_sloppy |= delta.dots;
            node.acked_strict |= delta.dots & !self.under(Guard::StrictAckWhenApplied, delta.dots);
        }
        Some(())
    }

    /// What a pull finds missing, if there can be one.
    fn missing(&self, world: &World, from: usize, to: usize) -> Option<Set> {
        let (sender, node) = (&world.nodes[from], &world.nodes[to]);
        require(from != to && sender.role != Role::Removed && node.is_replica())?;
        let collected = match self.has(Guard::PullIgnoresOtherTransfers) {
            true => node.transfers[from].dots,
            false => union((0..NODES).filter(|source| *source != to).map(|source| node.transfers[source].dots)),
        };
        Some(sender.clock & !(node.clock | node.held | collected))
    }

    fn page(&self, world: &mut World, dots: Set, from: usize, to: usize) -> Option<()> {
        let missing = self.missing(world, from, to)?;
        require(if dots == 0 { missing == 0 && self.has(Guard::EmptyPage) } else { covers(missing, dots) })?;
        let (sender, node) = (world.nodes[from], &mut world.nodes[to]);
        let state = sender.shown & union(CELLS.into_iter().filter(|cell| cell & dots != 0));
        let rest = self.under(Guard::PageNeedsRestOfStep, sender.step.deltas | sender.step.dots);
        let clock = self.under(Guard::PageNeedsClock, sender.clock) | rest;
        let dependencies = self.under(Guard::PageNeedsSendersNeeds, sender.dependencies);
        if node.role == Role::Owner {
            let transfer = &mut node.transfers[from];
            transfer.dots |= dots;
            transfer.state |= state;
            transfer.clock |= clock;
            transfer.dependencies |= dependencies;
            if self.under(Guard::NeedySenderDoesNotVouch, sender.dependencies | rest) == 0 {
                transfer.vouched |= self.under(Guard::SenderVouches, sender.clock);
            }
        } else {
            node.apply(dots, state);
            node.dependencies |= self.under(Guard::RemembersNeeds, clock | dependencies);
        }
        Some(())
    }

    /// Makes an atomic apply of the largest set of waiting pieces that covers its own dependencies.
    fn close(&self, world: &mut World, at: usize) -> Option<()> {
        let mut node = world.nodes[at];
        require(node.is_waiting() && !node.is_in_step())?;
        if node.role != Role::Owner {
            // A former owner no longer pulls, so it applies the deltas that it held like any others.
            let held = take(&mut node.held);
            world.deltas(held).for_each(|delta| _ = self.deliver(&mut node, *delta));
            world.nodes[at] = node;
            return Some(());
        }
        let (mut deltas, mut closed) = (node.held, node.transfers);
        loop {
            let paged = union((0..NODES).filter(|source| *source != at).map(|source| closed[source].dots));
            let applied = node.clock | deltas | paged;
            let met = applied | node.released | closed[at].dots;
            let fetched = if self.has(Guard::SendersClockIsFetched) { applied } else { met };
            let vouched = node.clock | union(closed.iter().map(|transfer| transfer.vouched));
            let before = (deltas, closed);
            let is_closed = |delta: &&Write| covers(met, delta.dependencies) || covers(vouched, delta.dots);
            deltas = union(world.deltas(deltas).filter(is_closed).map(|delta| delta.dots));
            for transfer in closed.iter_mut().filter(|it| !covers(met, it.dependencies) || !covers(fetched, it.clock)) {
                *transfer = Transfer::default();
            }
            if before == (deltas, closed) {
                node.step = Step { deltas, dots: paged, state: union(closed.iter().map(|transfer| transfer.state)) };
                break;
            }
        }
        node.held &= !deltas;
        node.released |= closed[at].dots;
        for (transfer, _) in node.transfers.iter_mut().zip(closed).filter(|(transfer, closed)| *transfer == closed) {
            *transfer = Transfer::default();
        }
        world.nodes[at] = node;
        Some(())
    }

    fn apply_piece(world: &mut World, at: usize) -> Option<()> {
        let Step { deltas, dots, state } = world.nodes[at].step;
        let delta = world.deltas(deltas).next().map(|delta| delta.dots);
        let node = &mut world.nodes[at];
        if let Some(delta) = delta {
            node.apply(delta, delta);
            node.step.deltas &= !delta;
        } else {
            let cell = CELLS.into_iter().find(|cell| cell & (dots | state) != 0)?;
            node.apply(dots & cell, state & cell);
            node.step = Step { deltas, dots: dots & !cell, state: state & !cell };
        }
        Some(())
    }

    fn ask(&self, world: &mut World, asker: usize) -> Option<()> {
        require(self.has(Guard::Releases) && world.inquiry.is_none() && world.nodes[asker].is_replica())?;
        let (wanted, is_last_round) = (world.wanted(asker), !self.has(Guard::SecondRound));
        require(wanted != 0 || !self.has(Guard::Ticket))?;
        world.inquiry = Some(Inquiry { asker: asker as u8, wanted, reported: 0, answered: 0, is_last_round });
        self.answer(world, asker)
    }

    fn answer(&self, world: &mut World, member: usize) -> Option<()> {
        let mut inquiry = world.inquiry?;
        require(inquiry.answered >> member & 1 == 0 && world.nodes[member].role != Role::Removed)?;
        inquiry.answered |= 1 << member;
        let node = world.nodes[member];
        inquiry.reported |=
            node.clock | node.step.dots | self.under(Guard::AnswerIncludesHeldDeltas, node.held | node.step.deltas);
        let asker = usize::from(inquiry.asker);
        let sent = self.under(Guard::SendsHeldDeltas, node.held & inquiry.wanted);
        for delta in world.writes.into_iter().filter(|delta| delta.dots & sent != 0) {
            self.deliver(&mut world.nodes[asker], delta);
        }
        let dots = if self.has(Guard::Ticket) { inquiry.wanted } else { !0 } & !inquiry.reported;
        if dots == 0 {
            world.inquiry = None;
        } else if (0..NODES).any(|at| inquiry.answered >> at & 1 == 0 && world.nodes[at].role != Role::Removed) {
            world.inquiry = Some(inquiry);
        } else if !inquiry.is_last_round {
            world.inquiry = Some(Inquiry { answered: 0, is_last_round: true, ..inquiry });
            self.answer(world, asker)?;
        } else {
            world.inquiry = None;
            let dots = if self.has(Guard::Ticket) { dots } else { dots & world.wanted(asker) };
            let (node, dependencies) =
                (&mut world.nodes[asker], self.under(Guard::ReleaseNeedsClocks, inquiry.reported));
            if node.role == Role::Owner {
                node.transfers[asker].dots |= dots;
                node.transfers[asker].dependencies |= dependencies;
            } else {
                node.released |= dots;
                node.dependencies |= dependencies;
            }
        }
        Some(())
    }

    fn drop_copy(&self, world: &mut World, at: usize) -> Option<()> {
        let node = world.nodes[at];
        require(node.role == Role::StandIn && !node.is_in_step())?;
        require(self.under(Guard::DropWaitsForHeldDeltas, node.held) == 0)?;
        let copy = self.under(Guard::DropWaitsForOwners, node.clock);
        require(world.nodes.iter().all(|other| other.role != Role::Owner || covers(other.clock, copy)))?;
        let released = node.released & !self.under(Guard::DropForgetsReleased, node.released);
        world.nodes[at] = Node { clock: 0, shown: 0, dependencies: 0, held: 0, told: 0, released, ..node };
        Some(())
    }

    /// A change of members, incarnations or owners.
    fn change(&self, world: &mut World, at: usize, action: Action) -> Option<()> {
        let has_other_owner = (0..NODES).any(|other| other != at && world.nodes[other].role == Role::Owner);
        let node = &mut world.nodes[at];
        match (action, node.role) {
            (_, Role::Removed) => return None,
            (Action::Serve(_), Role::Bootstrapping) if self.under(Guard::NeedsBlockServing, node.dependencies) == 0 => {
                node.role = Role::Owner;
            }
            (Action::Join(_), Role::StandIn) if node.held == 0 => node.role = Role::Bootstrapping,
            (Action::Leave(_), Role::Owner) if has_other_owner => {
                node.role = Role::StandIn;
                if self.has(Guard::FormerOwnerDiscardsTransfers) {
                    node.transfers = Default::default();
                }
            }
            (Action::Crash { loses, .. }, _) if covers(node.unflushed, loses) => {
                // A log loses only its end.
                require(loses == 0 || node.unflushed & !loses < 1 << loses.trailing_zeros())?;
                (node.clock, node.shown) = (node.clock & !loses, node.shown & !loses);
                (node.previous, node.told) = (0, node.clock & !self.under(Guard::FirstDeltaNeedsClock, node.clock));
                node.held = self.under(Guard::HeldDeltasOnDisk, node.held);
                node.step = if self.has(Guard::StepOnDisk) { node.step } else { Step::default() };
            }
            (Action::Wipe(_), role) => *node = Node { role, ..Node::default() },
            (Action::Remove(_), _) if has_other_owner => *node = Node::default(),
            _ => return None,
        }
        let is_gone = matches!(action, Action::Crash { .. } | Action::Wipe(_) | Action::Remove(_));
        if is_gone && self.has(Guard::DiscardsTransferOfLostSource) {
            (0..NODES).filter(|to| *to != at).for_each(|to| world.nodes[to].transfers[at] = Transfer::default());
        }
        world.inquiry.take_if(|inquiry| self.has(Guard::ChangeRestartsRelease) || usize::from(inquiry.asker) == at);
        Some(())
    }

    /// Leaves the world as it is if the action is impossible.
    fn act(&self, world: &mut World, action: Action) -> Option<()> {
        let (at, done) = match action {
            Action::Write => return self.write(world).map(|()| world.nodes.iter_mut().for_each(Node::strip)),
            Action::Deliver { write, to } => (to, self.deliver(&mut world.nodes[to], world.writes[write])),
            Action::Page { dots, from, to } => (to, self.page(world, dots, from, to)),
            Action::Repair { cell, from, to } => {
                world.nodes[to].shown |= world.nodes[from].shown & cell;
                (to, Some(()))
            }
            Action::Close(at) => (at, self.close(world, at)),
            Action::ApplyPiece(at) => (at, Self::apply_piece(world, at)),
            Action::Ask(at) => (at, self.ask(world, at)),
            Action::Answer(member) => (usize::from(world.inquiry?.asker), self.answer(world, member)),
            Action::Drop(at) => (at, self.drop_copy(world, at)),
            Action::Crash { node: at, .. }
            | Action::Serve(at)
            | Action::Wipe(at)
            | Action::Remove(at)
            | Action::Join(at)
            | Action::Leave(at) => (at, self.change(world, at, action)),
        };
        done?;
        let node = &mut world.nodes[at];
        node.clock |= self.under(Guard::AdoptsReleased, node.shown & node.released);
        node.unflushed = 0;
        node.strip();
        let clock = node.clock;
        world.nodes[at].held = union(world.deltas(world.nodes[at].held & !clock).map(|delta| delta.dots));
        let minted = union(world.writes.iter().map(|write| write.dots));
        world.lost |=
            minted & !union(world.nodes.iter().map(|node| node.clock | node.held | node.step.deltas | node.step.dots));
        Some(())
    }

    fn finish_steps(&self, world: &mut World, at: usize) {
        if world.nodes[at].is_waiting() {
            while self.act(world, Action::ApplyPiece(at)).is_some() {}
            self.act(world, Action::Close(at));
            while self.act(world, Action::ApplyPiece(at)).is_some() {}
        }
    }
}

impl Model for CausalOrder {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        let mut world = World { nodes: self.roles.map(|role| Node { role, ..Node::default() }), ..World::default() };
        for action in self.prelude {
            assert!(self.act(&mut world, *action).is_some(), "{action:?} is impossible in the prelude");
        }
        vec![world]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        actions.push(Action::Write);
        actions.extend((0..self.faults.len()).filter(|at| world.faults >> at & 1 == 0).map(|at| self.faults[at]));
        for to in 0..NODES {
            actions.extend((0..usize::from(world.minted)).map(|write| Action::Deliver { write, to }));
            actions.extend([Action::Close(to), Action::ApplyPiece(to), Action::Ask(to), Action::Answer(to)]);
            actions.extend([Action::Serve(to), Action::Drop(to)]);
            for from in 0..NODES {
                let Some(missing) = self.missing(world, from, to) else { continue };
                actions.push(Action::Page { dots: 0, from, to });
                for cell in CELLS {
                    let subsets = (1..=missing & cell).filter(|dots| covers(missing & cell, *dots));
                    actions.extend(subsets.map(|dots| Action::Page { dots, from, to }));
                    actions.extend((!self.has(Guard::NoReadRepair)).then_some(Action::Repair { cell, from, to }));
                }
            }
        }
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = *before;
        self.act(&mut world, action)?;
        if !self.has_slow_steps {
            (0..NODES).for_each(|at| self.finish_steps(&mut world, at));
        }
        world.faults |= self.faults.iter().position(|fault| *fault == action).map_or(0, |at| 1 << at);
        (world != *before).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        checks::properties()
    }
}
