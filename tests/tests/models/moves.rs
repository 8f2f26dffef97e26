//! The move of one partition from its owners to others, while writes go on, operators decide again, and news is late.
//!
//! Every node acts by its own *picture*: the layouts it has heard of (a later one replaces those its operator's node
//! knew; two that were committed at once stand side by side) and who has said to be *filled*. From that follow, as in
//! `replica/src/layout.rs`, who serves, who is being filled and who held it before; the rules for saying to be filled,
//! for letting go, and for beginning when nobody serves are those of `replica/src/core/anti_entropy.rs`, the one for owners
//! that return that of `replica/src/core.rs`. Invariants: what was acknowledged is held by somebody; no quorum misses a
//! write that was acknowledged; there is a way to the end from everywhere. (Dynamo, section 4.6.)
//!
//! Left out: disks and crashes (what is held is on disk: `stand_ins` has them), streams (with a clock comes all that a
//! replica lacks of it), stand-ins, nodes that join, are replaced or removed, and cells: a clock is a set of writes. A member
//! list that is under way for long is one that a third node passes on later. Who answers is left open: any owner may be
//! thought away, except where nobody serves. A write is acknowledged by a strict quorum in the picture of its
//! coordinator.
//!
//! What is promised of quorums: however many layouts follow one another, done or not, and however many replicas they
//! move, no node can answer a strict read that misses a strict write acknowledged before, by whatever picture. A read
//! is answered at one instant here.

mod small_clusters;

use stateright::{Model, Property};

/// More than any model here has.
const NODES: usize = 4;
const LAYOUTS: usize = 4;
const WRITES: usize = 2;

/// A set of nodes, layouts or writes: a bit each.
type Set = u8;

/// What is taken out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Guard {
    /// Who is being filled counts once it has what a quorum of the owners had told it, and not what any one had.
    CaughtUpWithAQuorum,
    /// Only the word of an owner that counted the asker among the replicas counts.
    ReportCountsMe,
    /// A quorum is one of each layout that holds.
    QuorumOfEachLayout,
    /// Who is no owner any more lets go when all that serve have what it has.
    AllServingHaveIt,
    /// An owner that had ceased to be one is filled again.
    ReturningOwnerBootstraps,
    /// Where nobody serves, those who are to own it begin.
    StartIfNoneServes,
    /// They begin when they know what all know.
    CaughtUpWithAll,
    /// All of whom have said so while they saw nobody who serves: what one had it may have handed to another since he
    /// spoke.
    AllSeeNoneServing,
    /// A word counts only in the layouts in which it was said.
    ReportFromSameLayouts,
    /// Who has not heard of a layout before it was replaced counts everybody among those who may take themselves for
    /// owners still.
    SkippedLayoutSuspectsAll,
    /// Who had ceased to serve does not serve again unless it is filled: be it to own the partition or in the place of
    /// one that is, and even if nobody else seems to have anything.
    PreviousOwnerBootstraps,
    /// Only the word of one that serves in its own picture counts.
    ReportFromServing,
    /// A write is missing at no more of all who serve, are being filled, or may take themselves for owners still, than
    /// a read by as many owners as a quorum leaves out.
    MissingAtFew,
    /// The replicas of sibling layouts count together for that.
    SiblingsCountTogether,
    /// Who held it before is one of them until it has said, under these layouts, that it does not serve.
    WaitsForPrevious,
    /// That a replica holds a write counts only under the layouts by which it did when it said so.
    AckUnderSameLayouts,
    /// One that does not serve in its own picture is no owner for those who ask it.
    AnswersOnlyIfServing,
    /// That another does not count a node among those before is a word only under the same layouts.
    VouchFromSameLayouts,
    /// A replica bootstraps from the live holders only if fewer nodes are silent than a write has copies.
    FewerSilentThanCopies,
}

#[derive(Clone, Debug)]
struct Moves {
    nodes: usize,
    /// The owners by each layout, in the order in which they are committed.
    layouts: &'static [&'static [usize]],
    /// So many of them hold at the start, side by side.
    initial_layouts: usize,
    /// A node that has not heard yet of the second layout, by which all others live at the start.
    stale_node: Option<usize>,
    /// Where operators are.
    operators: Set,
    writes: usize,
    /// Do nodes tell each other whom they count among those before?
    vouches: bool,
    /// May a replica bootstrap without a quorum of the serving owners (`replica/src/core/ownership/live_holders.rs`)?
    uses_live_holders: bool,
    without: &'static [Guard],
}

/// One node's picture: which layouts it has heard of, and the version of each node's own entry. An entry has a new
/// version whenever the node says that it is filled, or is not any more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct View {
    layouts: Set,
    versions: [u8; NODES],
}

/// What another node has said last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Peer {
    clock: Set,
    counts_me: bool,
    /// Since the picture changed?
    is_fresh: bool,
    /// Under the layouts that hold here?
    has_same_layouts: bool,
    /// Did it serve in its own picture?
    serves: bool,
    /// Did nobody?
    sees_none_serving: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    view: View,
    clock: Set,
    peers: [Peer; NODES],
    /// Those that were to serve, or did, and have not said under these layouts that they do not.
    previous: Set,
    /// The fewest copies that a write had when it was acknowledged, as far as this node knows.
    fewest_copies: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Write {
    author: usize,
    /// All replicas in its coordinator's picture.
    sent: Set,
    receipt: Set,
    /// Those that hold it and are still being filled.
    bootstrapping: Set,
    is_acknowledged: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct World {
    nodes: [Node; NODES],
    /// Which layouts each one has replaced, as far as it is committed.
    replaced: [Option<Set>; LAYOUTS],
    writes: [Option<Write>; WRITES],
    /// For a property only: somebody let go of something of which it had the only copy.
    lost_only_copy: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Commit {
        layout: usize,
        by: usize,
    },
    /// A member list.
    Gossip {
        from: usize,
        to: usize,
    },
    /// A clock, and all that a replica lacks of it.
    SendClock {
        from: usize,
        to: usize,
    },
    /// Who may take themselves for owners.
    Vouch {
        from: usize,
        to: usize,
    },
    Write {
        by: usize,
    },
    Deliver {
        write: usize,
        to: usize,
    },
    Acknowledge {
        write: usize,
    },
    AnnounceReady {
        node: usize,
    },
    Drop {
        node: usize,
    },
    AnnounceDropped {
        node: usize,
    },
}

/// `replica::layout::Replicas`.
#[derive(Clone, Copy, Debug, Default)]
struct Replicas {
    serving: Set,
    filling: Set,
    former: Set,
    targets: Set,
    quorums: [Option<Set>; LAYOUTS],
    /// Those that are to serve, by each layout.
    planned: [Option<Set>; LAYOUTS],
    /// Is a quorum one of each layout? Otherwise one of any.
    needs_each_layout: bool,
    /// The replicas that count for every layout, among those that may lack a write.
    counted_in_all: Set,
}

fn bit(n: usize) -> Set {
    1 << n
}

fn contains(set: Set, n: usize) -> bool {
    set >> n & 1 == 1
}

fn covers(set: Set, other: Set) -> bool {
    other & !set == 0
}

impl Replicas {
    fn contains(&self, node: usize) -> bool {
        contains(self.serving | self.filling, node)
    }

    fn majority(&self) -> u32 {
        self.quorums.iter().flatten().map(|quorum| quorum.count_ones()).max().unwrap_or(0) / 2 + 1
    }

    /// The smallest majority of any of these sets; 0 if one is empty.
    fn least_majority(sets: &[Option<Set>]) -> u32 {
        sets.iter().flatten().map(|set| set.count_ones()).min().filter(|size| *size > 0).map_or(0, |size| size / 2 + 1)
    }

    /// Are so many in each quorum, or all there are?
    fn reached(&self, nodes: Set) -> bool {
        let needed = self.majority();
        let is_enough = |quorum: &Set| (quorum & nodes).count_ones() >= needed.min(quorum.count_ones()).max(1);
        let mut quorums = self.quorums.iter().flatten();
        if self.needs_each_layout { quorums.all(is_enough) } else { quorums.any(is_enough) }
    }

    /// Do no more lack it of all who are or were to serve than a read of a quorum leaves out?
    fn is_missing_at_few(&self, holders: Set, previous: Set) -> bool {
        let few = |(quorum, targets): (&Set, &Set)| {
            let owners = quorum.count_ones().max(targets.count_ones());
            ((quorum | targets | previous | self.counted_in_all) & !holders).count_ones() <= owners - (owners / 2 + 1)
        };
        self.quorums.iter().flatten().zip(self.planned.iter().flatten()).all(few)
    }
}

impl Moves {
    fn has(&self, guard: Guard) -> bool {
        !self.without.contains(&guard)
    }

    fn bootstrapped(&self, view: &View) -> Set {
        let first = self.layouts[..self.initial_layouts]
            .iter()
            .flat_map(|owners| owners.iter())
            .fold(0, |set, n| set | bit(*n));
        let odd = (0..self.nodes).filter(|n| view.versions[*n] % 2 == 1).fold(0, |set, n| set | bit(n));
        first ^ odd
    }

    fn replicas(&self, world: &World, view: &View) -> Replicas {
        let filled = self.bootstrapped(view);
        let known = |layout: &usize| contains(view.layouts, *layout);
        let gone = (0..LAYOUTS).filter(known).filter_map(|layout| world.replaced[layout]).fold(0, |set, it| set | it);
        let mut replicas = Replicas::default();
        let hold = (0..LAYOUTS).filter(|layout| known(layout) && !contains(gone, *layout));
        for ((quorum, to_come), layout) in replicas.quorums.iter_mut().zip(&mut replicas.planned).zip(hold) {
            let targets = self.layouts[layout].iter().fold(0, |set, n| set | bit(*n));
            let mut serving = targets & filled;
            for other in (0..self.nodes).filter(|n| contains(filled & !targets, *n)) {
                if serving.count_ones() < targets.count_ones() {
                    serving |= bit(other);
                }
            }
            *quorum = Some(serving);
            *to_come = Some(targets);
            replicas.targets |= targets;
        }
        replicas.needs_each_layout = self.has(Guard::QuorumOfEachLayout);
        replicas.serving = replicas.quorums.iter().flatten().fold(0, |set, quorum| set | quorum);
        replicas.filling = replicas.targets & !replicas.serving;
        replicas.former = filled & !replicas.serving;
        if self.has(Guard::SiblingsCountTogether) {
            replicas.counted_in_all = replicas.serving | replicas.filling;
        }
        replicas
    }

    fn replicas_at(&self, world: &World, node: usize) -> Replicas {
        self.replicas(world, &world.nodes[node].view)
    }

    /// Goes on with another picture (`Core::on_view`).
    fn apply_view(&self, world: &mut World, node: usize, view: View) {
        let before = world.nodes[node].view;
        let had_lost = !self.replicas(world, &before).contains(node);
        let replicas = self.replicas(world, &view);
        for peer in &mut world.nodes[node].peers {
            peer.is_fresh = false;
            peer.has_same_layouts &= view.layouts == before.layouts;
        }
        let were = self.replicas(world, &before);
        let new_layouts = view.layouts & !before.layouts;
        let has_skipped = (0..LAYOUTS)
            .filter(|layout| contains(view.layouts, *layout))
            .any(|layout| world.replaced[layout].is_some_and(|replaced| replaced & new_layouts != 0));
        let newly_former = replicas.former & !were.former;
        world.nodes[node].previous |= were.serving | were.filling | newly_former;
        if has_skipped && self.has(Guard::SkippedLayoutSuspectsAll) {
            // Whoever may have owned it since.
            world.nodes[node].previous |= bit(self.nodes) - 1;
        }
        if view.layouts != before.layouts && self.has(Guard::AckUnderSameLayouts) {
            for write in
                world.writes.iter_mut().flatten().filter(|write| write.author == node && !write.is_acknowledged)
            {
                (write.receipt, write.bootstrapping) = (bit(node), 0);
            }
        }
        world.nodes[node].view = view;
        self.normalize(world, node);
        let lost = had_lost && self.has(Guard::ReturningOwnerBootstraps);
        let is_wanted = contains(replicas.targets, node) || self.has(Guard::PreviousOwnerBootstraps);
        let others =
            replicas.serving.count_ones() > 1 || replicas.former != 0 || self.has(Guard::PreviousOwnerBootstraps);
        let is_returning = lost && is_wanted && contains(replicas.serving, node) && others;
        if self.uses_live_holders {
            let fewest = &mut world.nodes[node].fewest_copies;
            *fewest = match () {
                () if contains(replicas.serving, node) && !is_returning => Replicas::least_majority(&replicas.quorums),
                () if has_skipped => 0,
                () => (*fewest).min(Replicas::least_majority(&replicas.planned)),
            };
        }
        if is_returning {
            self.announce(world, node);
        }
    }

    /// Says that it is filled, or is not any more.
    fn announce(&self, world: &mut World, node: usize) {
        let mut view = world.nodes[node].view;
        view.versions[node] += 1;
        self.apply_view(world, node, view);
    }

    fn gossip(&self, world: &mut World, from: usize, to: usize) -> Option<()> {
        let (theirs, before) = (world.nodes[from].view, world.nodes[to].view);
        let mut view = before;
        view.layouts |= theirs.layouts;
        for (own, theirs) in view.versions.iter_mut().zip(theirs.versions) {
            *own = (*own).max(theirs);
        }
        (view != before).then(|| self.apply_view(world, to, view))
    }

    fn send_clock(&self, world: &mut World, from: usize, to: usize) {
        if self.replicas_at(world, to).contains(to) {
            world.nodes[to].clock |= world.nodes[from].clock;
        }
        let sender = world.nodes[from];
        let in_these_layouts = sender.view.layouts == world.nodes[to].view.layouts;
        let serves = contains(self.replicas_at(world, from).serving, from);
        if in_these_layouts && !serves {
            world.nodes[to].previous &= !bit(from);
        }
        if !self.needs_reports(world, to) {
            return self.normalize(world, to);
        }
        let report = Peer {
            clock: sender.clock,
            counts_me: self.replicas_at(world, from).contains(to),
            is_fresh: true,
            has_same_layouts: in_these_layouts,
            serves,
            sees_none_serving: self.replicas_at(world, from).serving == 0,
        };
        world.nodes[to].peers[from] = report;
        self.normalize(world, to);
    }

    /// `Core::on_may_own`.
    fn vouch(&self, world: &mut World, from: usize, to: usize) -> Option<()> {
        let in_these_layouts = world.nodes[from].view.layouts == world.nodes[to].view.layouts;
        (self.vouches && (in_these_layouts || !self.has(Guard::VouchFromSameLayouts))).then_some(())?;
        let (theirs, own) = (self.replicas_at(world, from), self.replicas_at(world, to));
        world.nodes[to].previous &= world.nodes[from].previous | theirs.serving | theirs.filling | own.former;
        Some(())
    }

    /// What is never looked at again makes no difference between states.
    fn normalize(&self, world: &mut World, node: usize) {
        // That a word is fresh matters where nobody serves.
        let replicas = self.replicas_at(world, node);
        let is_served = replicas.serving != 0 && !(self.uses_live_holders && contains(replicas.filling, node));
        let is_full = world.writes[..self.writes].iter().all(Option::is_some);
        let depends_on_it = |write: &Write| (write.author == node || self.vouches) && !write.is_acknowledged;
        let has_writes = !is_full || world.writes.iter().flatten().any(depends_on_it);
        // Where nobody writes any more it is no matter who was before.
        world.nodes[node].previous &= if has_writes { !(replicas.serving | replicas.filling | bit(node)) } else { 0 };
        for peer in &mut world.nodes[node].peers {
            peer.is_fresh &= !is_served;
            let counts = (peer.has_same_layouts || !self.has(Guard::ReportFromSameLayouts))
                && (peer.serves || !self.has(Guard::ReportFromServing));
            if !counts && !peer.is_fresh {
                *peer = Peer::default();
            }
        }
    }

    /// Could this node come to rely on what it is told under the layouts that hold there?
    fn needs_reports(&self, world: &World, node: usize) -> bool {
        let replicas = self.replicas_at(world, node);
        !self.has(Guard::ReportFromSameLayouts) || !contains(replicas.serving & replicas.targets, node)
    }

    fn write(&self, world: &mut World, by: usize) -> Option<()> {
        let replicas = self.replicas_at(world, by);
        contains(replicas.serving, by).then_some(())?;
        let write = world.writes[..self.writes].iter().position(Option::is_none)?;
        let sent = (replicas.serving | replicas.filling) & !bit(by);
        world.writes[write] =
            Some(Write { author: by, sent, receipt: bit(by), bootstrapping: 0, is_acknowledged: false });
        world.nodes[by].clock |= bit(write);
        self.normalize(world, by);
        Some(())
    }

    fn deliver(&self, world: &mut World, write: usize, to: usize) -> Option<()> {
        let Write { author: by, sent: told, is_acknowledged, .. } = world.writes[write]?;
        contains(told, to).then_some(())?;
        world.nodes[to].clock |= bit(write);
        // One that is being filled counts neither as an owner nor for one.
        let is_being_filled = contains(self.replicas_at(world, by).filling, to);
        let in_these_layouts = world.nodes[to].view.layouts == world.nodes[by].view.layouts;
        match world.writes[write].as_mut()? {
            _ if is_acknowledged || (!in_these_layouts && self.has(Guard::AckUnderSameLayouts)) => {}
            write if is_being_filled => write.bootstrapping |= bit(to),
            write => write.receipt |= bit(to),
        }
        Some(())
    }

    fn acknowledge(&self, world: &mut World, write: usize) -> Option<()> {
        let Write { author: by, receipt, bootstrapping: being_filled, is_acknowledged, .. } = world.writes[write]?;
        let replicas = self.replicas_at(world, by);
        let previous = if self.has(Guard::WaitsForPrevious) { world.nodes[by].previous } else { 0 };
        let is_enough = replicas.reached(receipt)
            && (!self.has(Guard::MissingAtFew) || replicas.is_missing_at_few(receipt | being_filled, previous));
        (!is_acknowledged && replicas.serving != 0 && is_enough).then_some(())?;
        let write = world.writes[write].as_mut()?;
        (write.is_acknowledged, write.receipt, write.bootstrapping) = (true, 0, 0);
        self.normalize(world, by);
        Some(())
    }

    /// Can this node answer a read, by a quorum of its picture, of which nobody holds the write?
    fn can_miss(&self, world: &World, node: usize, write: usize) -> bool {
        let replicas = self.replicas_at(world, node);
        let answers = |n: &usize| {
            contains(self.replicas_at(world, *n).serving, *n)
                || (!self.has(Guard::AnswersOnlyIfServing) && contains(self.bootstrapped(&world.nodes[*n].view), *n))
        };
        let answering = (0..self.nodes).filter(answers).fold(0, |set, n| set | bit(n));
        let without_it = replicas.serving & answering & !self.holders(world, write);
        contains(replicas.serving, node) && replicas.reached(without_it)
    }

    /// Has everybody the same picture?
    fn views_agree(&self, world: &World) -> bool {
        world.nodes[..self.nodes].iter().all(|node| node.view == world.nodes[0].view)
    }

    /// `Core::settle_ownership`, where it says so.
    fn announce_ready(&self, world: &mut World, node: usize) -> Option<()> {
        let (replicas, Node { clock, peers, .. }) = (self.replicas_at(world, node), world.nodes[node]);
        contains(replicas.filling, node).then_some(())?;
        let others = (0..self.nodes).filter(|other| *other != node);
        let may_begin = if replicas.serving == 0 {
            let knows_all_of = |other: usize| {
                let peer = &peers[other];
                let is_alike = peer.sees_none_serving || !self.has(Guard::AllSeeNoneServing);
                peer.is_fresh && is_alike && covers(clock, peer.clock)
            };
            self.has(Guard::StartIfNoneServes)
                && (!self.has(Guard::CaughtUpWithAll) || others.into_iter().all(knows_all_of))
        } else {
            let has_caught_up = |other: &usize| {
                let peer = &peers[*other];
                (peer.counts_me || !self.has(Guard::ReportCountsMe))
                    && (peer.has_same_layouts || !self.has(Guard::ReportFromSameLayouts))
                    && (peer.serves || !self.has(Guard::ReportFromServing))
                    && covers(clock, peer.clock)
            };
            let caught_up = others.filter(has_caught_up).fold(0, |set, other| set | bit(other)) & replicas.serving;
            match self.has(Guard::CaughtUpWithAQuorum) {
                true => replicas.reached(caught_up),
                false => caught_up != 0,
            }
        };
        (may_begin || self.has_all_of_live_holders(world, node)).then(|| self.announce(world, node))
    }

    /// `Partition::has_all_of_live_holders`. Any node whose report does not count may be silent.
    fn has_all_of_live_holders(&self, world: &World, node: usize) -> bool {
        let (replicas, Node { clock, peers, fewest_copies, .. }) = (self.replicas_at(world, node), world.nodes[node]);
        let mut layouts = replicas.quorums.iter().flatten().zip(replicas.planned.iter().flatten());
        let has_vacancy = layouts.any(|(quorum, targets)| quorum.count_ones() < targets.count_ones());
        let may_hold = |other: &usize| has_vacancy || replicas.contains(*other) || contains(replicas.former, *other);
        let is_covered = |other: &usize| {
            let peer = &peers[*other];
            let agrees = peer.has_same_layouts && (peer.serves || !contains(replicas.serving, *other));
            peer.is_fresh && peer.counts_me && agrees && covers(clock, peer.clock)
        };
        let others = (0..self.nodes).filter(|other| *other != node);
        let live = others.clone().filter(is_covered).fold(0, |set, other| set | bit(other));
        let silent = others.filter(|other| !contains(live, *other)).filter(may_hold);
        let copies = fewest_copies.max(Replicas::least_majority(&replicas.quorums));
        let allowed = copies + u32::from(!self.has(Guard::FewerSilentThanCopies));
        self.uses_live_holders && !replicas.reached(live) && (silent.count() as u32) < allowed
    }

    /// `Core::settle_ownership`, where it drops what it has.
    fn drop_copy(&self, world: &mut World, node: usize) -> Option<()> {
        let (replicas, Node { clock, peers, .. }) = (self.replicas_at(world, node), world.nodes[node]);
        (!replicas.contains(node) && clock != 0 && replicas.serving != 0).then_some(())?;
        let has_it = |other: &usize| {
            let peer = &peers[*other];
            (peer.has_same_layouts || !self.has(Guard::ReportFromSameLayouts))
                && (peer.serves || !self.has(Guard::ReportFromServing))
                && covers(peer.clock, clock)
        };
        let mut serving = (0..self.nodes).filter(|other| contains(replicas.serving, *other));
        let may_drop = match self.has(Guard::AllServingHaveIt) {
            true => serving.all(|other| has_it(&other)),
            false => serving.any(|other| has_it(&other)),
        };
        // The other rules are safe even if a copy is dropped during a bootstrap, which the code never does.
        (may_drop && (replicas.filling == 0 || !self.uses_live_holders)).then_some(())?;
        let others = world.nodes.iter().enumerate().filter(|(other, _)| *other != node);
        world.lost_only_copy |= !covers(others.fold(0, |set, (_, other)| set | other.clock), clock);
        world.nodes[node].clock = 0;
        Some(())
    }

    fn announce_dropped(&self, world: &mut World, node: usize) -> Option<()> {
        let is_filled = contains(self.bootstrapped(&world.nodes[node].view), node);
        let is_done = !self.replicas_at(world, node).contains(node) && world.nodes[node].clock == 0;
        (is_filled && is_done).then(|| self.announce(world, node))
    }

    fn act(&self, world: &mut World, action: Action) -> Option<()> {
        match action {
            Action::Commit { layout, by } => {
                let mut picture = world.nodes[by].view;
                world.replaced[layout] = Some(picture.layouts);
                picture.layouts |= bit(layout);
                self.apply_view(world, by, picture);
                Some(())
            }
            Action::Gossip { from, to } => self.gossip(world, from, to),
            Action::SendClock { from, to } => {
                self.send_clock(world, from, to);
                Some(())
            }
            Action::Vouch { from, to } => self.vouch(world, from, to),
            Action::Write { by } => self.write(world, by),
            Action::Deliver { write, to } => self.deliver(world, write, to),
            Action::Acknowledge { write } => self.acknowledge(world, write),
            Action::AnnounceReady { node } => self.announce_ready(world, node),
            Action::Drop { node } => self.drop_copy(world, node),
            Action::AnnounceDropped { node } => self.announce_dropped(world, node),
        }
    }

    /// Where this ends if nothing is lost any more, and nobody wants anything.
    fn settled(&self, world: &World) -> World {
        let mut world = *world;
        let pairs: Vec<(usize, usize)> = (0..self.nodes)
            .flat_map(|from| (0..self.nodes).map(move |to| (from, to)))
            .filter(|(from, to)| from != to)
            .collect();
        for _ in 0..12 {
            let before = world;
            for step in [|from, to| Action::Gossip { from, to }, |from, to| Action::SendClock { from, to }] {
                for (from, to) in &pairs {
                    self.act(&mut world, step(*from, *to));
                }
            }
            for node in 0..self.nodes {
                self.act(&mut world, Action::AnnounceReady { node });
                self.act(&mut world, Action::Drop { node });
                self.act(&mut world, Action::AnnounceDropped { node });
            }
            if world == before {
                break;
            }
        }
        world
    }

    /// Do all who are to own it serve it, with the same, and nobody else holds anything?
    fn has_converged(&self, world: &World) -> bool {
        let replicas = self.replicas_at(world, 0);
        let all = world.nodes[..self.nodes].iter().fold(0, |set, node| set | node.clock);
        let expected = |n: usize| if contains(replicas.targets, n) { all } else { 0 };
        self.views_agree(world)
            && replicas.serving == replicas.targets
            && replicas.filling == 0
            && (0..self.nodes).all(|n| world.nodes[n].clock == expected(n))
    }

    fn holders(&self, world: &World, write: usize) -> Set {
        (0..self.nodes).filter(|n| contains(world.nodes[*n].clock, write)).fold(0, |set, n| set | bit(n))
    }
}

fn acknowledged(world: &World) -> impl Iterator<Item = (usize, &Write)> {
    let writes = world.writes.iter().enumerate().filter_map(|(n, write)| Some((n, write.as_ref()?)));
    writes.filter(|(_, write)| write.is_acknowledged)
}

const KEEPS_COPIES: &str = "what was acknowledged keeps as many copies as were needed";
const NO_STALE_READ: &str = "no quorum misses a write that was acknowledged";
const KEEPS_ONLY_COPY: &str = "nobody lets go of the only copy";
const NO_DEAD_END: &str = "from here all who are to own it can come to serve it";

impl Model for Moves {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        let view = View { layouts: bit(self.initial_layouts) - 1, versions: [0; NODES] };
        let mut replaced = [None; LAYOUTS];
        replaced[..self.initial_layouts].fill(Some(0));
        let mut nodes = [Node { view, ..Node::default() }; NODES];
        for owner in self.layouts[0].iter().filter(|_| self.uses_live_holders) {
            nodes[*owner].fewest_copies = self.layouts[0].len() as u32 / 2 + 1;
        }
        if let Some(away) = self.stale_node {
            replaced[1] = Some(bit(0));
            for node in (0..self.nodes).filter(|node| *node != away) {
                nodes[node].view.layouts |= bit(1);
                // They have not heard yet from it that it does not serve.
                nodes[node].previous = bit(away);
                self.layouts[1]
                    .iter()
                    .filter(|n| !self.layouts[0].contains(n))
                    .for_each(|n| nodes[node].view.versions[*n] = 1);
            }
        }
        vec![World { nodes, replaced, writes: [None; WRITES], lost_only_copy: false }]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        let next = world.replaced[..self.layouts.len()].iter().position(Option::is_none);
        for node in 0..self.nodes {
            let next = next.filter(|_| contains(self.operators, node));
            actions.extend(next.map(|layout| Action::Commit { layout, by: node }));
            actions.extend([Action::Write { by: node }, Action::AnnounceReady { node }]);
            actions.extend([Action::Drop { node }, Action::AnnounceDropped { node }]);
            for to in (0..self.nodes).filter(|to| *to != node) {
                let from = node;
                actions.extend([
                    Action::Gossip { from, to },
                    Action::SendClock { from, to },
                    Action::Vouch { from, to },
                ]);
            }
            actions.extend((0..self.writes).map(|write| Action::Deliver { write, to: node }));
        }
        actions.extend((0..self.writes).map(|write| Action::Acknowledge { write }));
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = *before;
        self.act(&mut world, action)?;
        (world != *before).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(KEEPS_COPIES, |moves: &Moves, world: &World| {
                let copies = moves.layouts.iter().map(|owners| owners.len() as u32 / 2 + 1).min();
                acknowledged(world).all(|(write, _)| Some(moves.holders(world, write).count_ones()) >= copies)
            }),
            Property::always(NO_STALE_READ, |moves, world| {
                let mut pairs =
                    acknowledged(world).flat_map(|(write, _)| (0..moves.nodes).map(move |node| (node, write)));
                !pairs.any(|(node, write)| moves.can_miss(world, node, write))
            }),
            Property::always(KEEPS_ONLY_COPY, |_, world: &World| !world.lost_only_copy),
            Property::always(NO_DEAD_END, |moves, world| moves.has_converged(&moves.settled(world))),
            Property::sometimes("all is moved, with a write that was acknowledged", |moves, world: &World| {
                let last = moves.layouts.len() - 1;
                world.replaced[last].is_some() && acknowledged(world).next().is_some() && moves.has_converged(world)
            }),
        ]
    }
}
