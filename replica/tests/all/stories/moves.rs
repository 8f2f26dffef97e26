//! Partitions that move, and move again before everybody has heard: whole nodes, with their membership, driven by hand.
//!
//! The models (`tests/tests/all/models/moves.rs` in the workspace) found these; each has the guard that is missing there.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use replica::{
    Action, Actor, Answer, Cluster, ClusterAction, ClusterId, Contents, Core, Event, Gossip, Incarnation, LayoutChange,
    Member, Members, MemoryStore, Message, NodeId, Now, Operation, PartitionSet, Presence, Quorum, Read, Role,
    Settings, Store, TICK_MS, Ticket, Write,
};

use super::{node, partition, request};

const LOG_BYTES: u64 = 4_000;

enum Packet {
    Core(Box<Message>),
    Gossip(Gossip),
}

struct Machine {
    id: NodeId,
    cluster: Cluster,
    core: Core,
    store: MemoryStore,
    now_ms: u64,
    sent: Vec<(NodeId, Packet)>,
    /// Has a request been answered to whoever passed it on?
    has_answered: bool,
}

impl Machine {
    fn new(n: u128, members: &Members) -> Self {
        Self::started(n, members, Incarnation(1), MemoryStore::new())
    }

    fn started(n: u128, members: &Members, incarnation: Incarnation, store: MemoryStore) -> Self {
        let id = node(n);
        let actor = Actor { node: id, incarnation };
        let settings = Settings { log_bytes: LOG_BYTES, ..Settings::default() };
        let core = Core::new(actor, settings, [partition()].into_iter(), &store);
        let own = Member { incarnation, ..members.nodes[&id].clone() };
        let cluster = Cluster::new(id, own, Some(members.clone()), members.replicas);
        let core = core.expect("its store reads");
        let mut machine = Self { id, cluster, core, store, now_ms: 0, sent: Vec::new(), has_answered: false };
        machine.membership(|cluster, _, out| cluster.start(out));
        machine
    }

    fn core(&mut self, event: Event) {
        let (now, mut out) = (Now { mono_ms: self.now_ms, wall_ms: 1 + self.now_ms }, Vec::new());
        self.core.handle(now, event, &self.store, &mut out);
        for action in out {
            match action {
                Action::Write(batch) => {
                    self.store.apply(&batch);
                    self.core(Event::Flushed(batch.seq));
                }
                Action::Send(_, Message::Forwarded(_, _, Answer::Written(_) | Answer::Found(_))) => {
                    self.has_answered = true;
                }
                Action::Send(to, message) => self.sent.push((to, Packet::Core(Box::new(message)))),
                Action::Filled(it, placement) if self.cluster.view().placement == placement => {
                    self.membership(|c, now, out| c.set_filled(&[it], Presence::In, now, out));
                }
                Action::Dropped(it) => self.membership(|c, now, out| c.set_filled(&[it], Presence::Out, now, out)),
                _ => {}
            }
        }
    }

    fn membership(&mut self, work: impl FnOnce(&mut Cluster, u64, &mut Vec<ClusterAction>)) {
        let mut out = Vec::new();
        work(&mut self.cluster, self.now_ms, &mut out);
        for action in out {
            match action {
                ClusterAction::Send(to, gossip) => self.sent.push((to, Packet::Gossip(gossip))),
                ClusterAction::View(view) => self.core(Event::View(view)),
                ClusterAction::Connect(..)
                | ClusterAction::Reincarnate(_)
                | ClusterAction::Decided(_)
                | ClusterAction::Doubted { .. }
                | ClusterAction::SharedOut(_) => {}
            }
        }
    }

    fn receive(&mut self, from: NodeId, packet: Packet) {
        match packet {
            Packet::Core(message) => {
                self.membership(|cluster, now, out| cluster.heard(from, now, out));
                self.core(Event::Peer(from, *message));
            }
            Packet::Gossip(gossip) => self.membership(|cluster, now, out| cluster.receive(from, gossip, now, out)),
        }
    }

    fn tick(&mut self) {
        self.now_ms += TICK_MS;
        self.membership(|cluster, now, out| cluster.tick(now, out));
        self.core(Event::Tick);
    }

    fn commit(&mut self, changes: &[LayoutChange]) {
        for change in changes {
            self.cluster.stage(change.clone()).expect("it can be staged");
        }
        let id = self.cluster.propose().expect("it can be done").id;
        self.membership(|cluster, now, out| cluster.commit(id, now, out).expect("nothing has changed"));
    }

    fn contents(&self) -> Contents {
        self.core.contents(partition(), &self.store).expect("it reads")
    }

    /// Does it answer a read of another owner?
    fn is_read(&mut self) -> bool {
        let fetch = Message::Fetch(Ticket(3), partition(), b"k".to_vec().into(), Read::All, 0);
        self.core(Event::Peer(node(99), fetch));
        let said = self.sent.pop().expect("it says something");
        !matches!(said.1, Packet::Core(it) if matches!(*it, Message::FetchedNothing(..)))
    }

    fn serves(&self, node: NodeId) -> bool {
        self.cluster.view().replicas(partition()).serving.contains(&node)
    }
}

/// A cluster in which each partition has so many replicas, of which the first nodes hold everything.
fn cluster(all: &[u128], filled: &[u128], replicas: u8) -> Vec<Machine> {
    let member = |n: &u128| {
        let address = |port: u16| ([127, 0, 0, 1], port + *n as u16).into();
        let set = if filled.contains(n) { PartitionSet::all() } else { PartitionSet::none() };
        (node(*n), Member::starting(format!("n{n}"), address(1_000), address(2_000), Incarnation(1), set))
    };
    let founder = all.first().map(|n| node(*n).0);
    let members = Members { cluster: ClusterId(founder), ..Members::new(replicas, all.iter().map(member).collect()) };
    all.iter().map(|n| Machine::new(*n, &members)).collect()
}

/// Who sends what to whom.
struct UnderWay<'a> {
    machines: &'a [Machine],
    from: usize,
    to: usize,
    packet: &'a Packet,
}

impl UnderWay<'_> {
    fn is_core(&self) -> bool {
        matches!(self.packet, Packet::Core(_))
    }

    fn is_list(&self) -> bool {
        matches!(self.packet, Packet::Gossip(Gossip::List(_)))
    }
}

/// Hands over what was sent, and what comes of it, but for what is lost.
fn exchange(machines: &mut [Machine], is_lost: &impl Fn(&UnderWay<'_>) -> bool) {
    while let Some(from) = machines.iter().position(|machine| !machine.sent.is_empty()) {
        let (to, packet) = machines[from].sent.remove(0);
        let (id, to) = (machines[from].id, machines.iter().position(|machine| machine.id == to));
        if let Some(to) = to.filter(|to| !is_lost(&UnderWay { machines, from, to: *to, packet: &packet })) {
            machines[to].receive(id, packet);
        }
    }
}

fn nothing_is_lost(_: &UnderWay<'_>) -> bool {
    false
}

fn pass_time(machines: &mut [Machine], ticks: usize, is_lost: &impl Fn(&UnderWay<'_>) -> bool) {
    for _ in 0..ticks {
        for at in 0..machines.len() {
            machines[at].tick();
            exchange(machines, is_lost);
        }
    }
}

fn write(machines: &mut [Machine], at: usize, value: &str, owners: u8) {
    write_to(machines, at, value, Quorum::strict(owners));
}

fn write_to(machines: &mut [Machine], at: usize, value: &str, quorum: Quorum) {
    let mut asked = request("k", Write::Set(value.as_bytes().to_vec()));
    asked.quorum = quorum;
    machines[at].core(Event::Peer(node(99), Message::Forward(Ticket(7), asked)));
}

fn bears(n: u128) -> LayoutChange {
    LayoutChange::Role(node(n), Role::default())
}

/// The first id from `from` on that ranks behind all these for the partition, where nobody has decided anything.
fn ranking_after(before: &[u128], from: u128) -> u128 {
    let is_behind = |n: &u128| {
        let all: Vec<u128> = before.iter().copied().chain([*n]).collect();
        !cluster(&all, &all, before.len() as u8)[0].serves(node(*n))
    };
    (from..from + 100).find(is_behind).expect("one in two does")
}

/// A node owned the partition when there was nothing in it, and was told so. Long after, it is to own it again, and
/// counts at once: by those words it has everything.
#[test]
fn bootstrap_ignores_clock_reports_from_an_earlier_layout() {
    let second = ranking_after(&[1], 10);
    let mut machines = cluster(&[second, 1], &[second], 1);
    pass_time(&mut machines, 40, &nothing_is_lost);
    assert!(machines[0].serves(node(1)), "the one that ranks first is filled");
    machines[0].commit(&[LayoutChange::Leave(node(1))]);
    pass_time(&mut machines, 40, &nothing_is_lost);
    write(&mut machines, 0, "v", 1);
    pass_time(&mut machines, 100, &nothing_is_lost);
    assert!(machines[0].serves(node(second)) && machines[0].has_answered);
    machines[0].commit(&[LayoutChange::Leave(node(second)), bears(1)]);
    pass_time(&mut machines, 4, &|it| it.is_core());
    assert!(!machines[1].serves(node(1)), "it serves, and has heard nothing of what is there now");
    pass_time(&mut machines, 40, &nothing_is_lost);
    assert!(machines[1].serves(node(1)));
}

/// The second node has been filled, and the first let go of what it had: by the second one's word from when it was
/// being filled. Before that one heard of it, an operator there gave everything back to the first: by its last word the
/// first still had it, and so the second let go as well.
#[test]
fn old_owner_does_not_drop_its_copy_on_a_clock_report_from_an_earlier_layout() {
    let mut machines = cluster(&[1, 2], &[1], 1);
    pass_time(&mut machines, 20, &nothing_is_lost);
    machines[0].commit(&[LayoutChange::Leave(node(2))]);
    pass_time(&mut machines, 20, &nothing_is_lost);
    write(&mut machines, 0, "v", 1);
    pass_time(&mut machines, 20, &nothing_is_lost);
    assert!(machines[0].serves(node(1)) && !machines[0].contents().cells.is_empty());

    machines[0].commit(&[LayoutChange::Leave(node(1)), bears(2)]);
    let first_is_silent = |it: &UnderWay<'_>| it.from == 0 && !it.machines[0].serves(node(1));
    pass_time(&mut machines, 20, &first_is_silent);
    assert!(machines[1].serves(node(2)) && !machines[1].contents().cells.is_empty(), "it was handed over");

    machines[1].commit(&[bears(1), LayoutChange::Leave(node(2))]);
    pass_time(&mut machines, 1, &first_is_silent);
    pass_time(&mut machines, 100, &nothing_is_lost);
    let holders = machines.iter().filter(|machine| !machine.contents().cells.is_empty()).count();
    assert!(holders > 0, "what was acknowledged is held by nobody");
}

/// An owner was away while another took its place, and while a write was acknowledged by that one and a third. When the
/// layout that gives the place back reaches it, it has never heard that it had lost it, and was read at once.
#[test]
fn owner_that_missed_being_replaced_and_restored_answers_reads_only_after_catching_up() {
    let mut machines = cluster(&[1, 2, 3, 4], &[1, 2, 3], 3);
    pass_time(&mut machines, 20, &nothing_is_lost);
    machines[0].commit(&[LayoutChange::Leave(node(4))]);
    pass_time(&mut machines, 20, &nothing_is_lost);
    let third_is_away = |it: &UnderWay<'_>| it.from == 2 || it.to == 2;
    machines[0].commit(&[LayoutChange::Leave(node(3)), bears(4)]);
    pass_time(&mut machines, 60, &third_is_away);
    assert!(machines[0].serves(node(4)) && !machines[0].serves(node(3)));

    write_to(&mut machines, 0, "v", Quorum::of(2));
    exchange(&mut machines, &|it| third_is_away(it) || (it.is_core() && (it.from == 1 || it.to == 1)));
    assert!(machines[0].has_answered && !machines[3].contents().cells.is_empty());
    machines[0].commit(&[bears(3), LayoutChange::Leave(node(4))]);
    pass_time(&mut machines, 4, &|it| it.is_core());
    assert!(machines[0].serves(node(3)) && machines[2].contents().cells.is_empty());
    assert!(!machines[2].is_read(), "it lacks what was acknowledged");
    pass_time(&mut machines, 20, &nothing_is_lost);
    assert!(machines[2].is_read() && !machines[2].contents().cells.is_empty());
}

/// Layouts followed each other within a moment, and owners heard only of the last. They said that they had to be
/// filled, as they might have lost the partition in between, and the one that had heard of both was left: a quorum by
/// itself, which lacked what the others had acknowledged.
#[test]
fn owners_that_skipped_a_layout_keep_serving() {
    let (mut machines, fourth) = three_and_one("old");
    write(&mut machines, 0, "v", 2);
    exchange(&mut machines, &|it| it.is_core() && (it.from == 2 || it.to == 2));
    assert!(machines[0].has_answered && machines[2].contents() != machines[0].contents());
    machines[2].commit(&[bears(fourth), LayoutChange::Leave(node(1))]);
    machines[2].commit(&[bears(1), LayoutChange::Leave(node(fourth))]);
    machines[2].sent.retain(|(_, packet)| !matches!(packet, Packet::Gossip(Gossip::List(_))));
    pass_time(&mut machines, 4, &|it| it.is_core());
    assert!((1..=3).all(|n| machines[2].serves(node(n))));
}

/// Two nodes own the partition by a layout that has been replaced, and have not heard of that. A strict write by one
/// that has heard of the last layout only was acknowledged without them, and they went on answering strict reads.
#[test]
fn strict_write_waits_for_possible_owners_of_a_skipped_layout() {
    let all = [1, 2, 3, 4, 5];
    let mut machines = cluster(&all, &all[..3], 3);
    pass_time(&mut machines, 20, &nothing_is_lost);
    machines[0].commit(&[LayoutChange::Leave(node(4)), LayoutChange::Leave(node(5))]);
    pass_time(&mut machines, 20, &nothing_is_lost);
    machines[2].commit(&[LayoutChange::Leave(node(1)), LayoutChange::Leave(node(2)), bears(4), bears(5)]);
    // The first is away, and that they are filled the two new ones tell only each other.
    let tell_each_other = |it: &UnderWay<'_>| it.from == 0 || it.to == 0 || (it.is_list() && it.from > 2 && it.to < 3);
    pass_time(&mut machines, 60, &tell_each_other);
    assert!(machines[3].serves(node(4)) && machines[3].serves(node(5)) && !machines[2].serves(node(5)));
    machines[2].commit(&[LayoutChange::Leave(node(4)), LayoutChange::Leave(node(5)), bears(1), bears(2)]);
    let hear_nothing = |it: &UnderWay<'_>| it.from > 2 || it.to > 2;
    exchange(&mut machines, &|it| hear_nothing(it) || it.to == 0);
    pass_time(&mut machines, 10, &hear_nothing);
    // It starts again, and has to remember whom it waits for.
    let (members, store) = (machines[0].cluster.view().members.clone(), machines[0].store.clone());
    machines[0] = Machine::started(1, &members, Incarnation(2), store);
    pass_time(&mut machines, 80, &hear_nothing);
    // The others count them, too; and a word by other layouts is none.
    machines[0].core(Event::Peer(node(2), Message::MayOwn(partition(), 0, Vec::new())));
    write(&mut machines, 0, "v", 2);
    pass_time(&mut machines, 2, &hear_nothing);
    assert!((1..=3).all(|n| machines[0].serves(node(n))) && machines[3].serves(node(5)));
    assert!(!machines[0].has_answered, "the other two would answer a strict read without it");
    pass_time(&mut machines, 40, &nothing_is_lost);
    write(&mut machines, 0, "w", 2);
    pass_time(&mut machines, 4, &nothing_is_lost);
    assert!(machines[0].has_answered, "all have said what they are");
}

/// An owner that missed a layout suspects every member of being a former owner. A dead member must not then fail all
/// strict writes.
#[test]
fn dead_node_that_never_owned_the_partition_does_not_block_strict_writes() {
    for owners in [1, 3] {
        let all = [1, 2, 3, 4, 5];
        let mut machines = cluster(&all, &all[..owners], owners as u8);
        pass_time(&mut machines, 20, &nothing_is_lost);
        let leave: Vec<_> = all[owners..].iter().map(|n| LayoutChange::Leave(node(*n))).collect();
        machines[0].commit(&leave);
        pass_time(&mut machines, 60, &nothing_is_lost);
        drop(machines.pop());
        for _ in 0..2 {
            machines[3].commit(&[]);
            exchange(&mut machines, &|it| it.to < owners);
        }
        pass_time(&mut machines, 120, &nothing_is_lost);
        write(&mut machines, 0, "v", owners as u8);
        pass_time(&mut machines, 2, &nothing_is_lost);
        assert!(machines[0].has_answered, "of {owners}");
    }
}

/// The only owner by the first layout. Two others were to be owners before it, have not heard of it, and are silent.
fn one_who_waits_for_two() -> Vec<Machine> {
    let mut machines = cluster(&[1, 2, 3], &[1], 3);
    machines.truncate(1);
    machines[0].commit(&[LayoutChange::Leave(node(2)), LayoutChange::Leave(node(3)), LayoutChange::Replicas(1)]);
    machines
}

fn is_strict_write_acknowledged(machines: &mut [Machine]) -> bool {
    pass_time(machines, 120, &nothing_is_lost);
    assert!(machines[0].serves(node(1)) && machines[0].cluster.view().alive.len() == machines.len());
    write(machines, 0, "v", 1);
    pass_time(machines, 2, &nothing_is_lost);
    machines[0].has_answered
}

/// A node that has missed no layout may still not know the former owners. Strict reads that trusted it would miss
/// acknowledged writes.
#[test]
fn strict_write_still_waits_for_previous_owners_unknown_to_a_newly_joined_node() {
    let mut machines = one_who_waits_for_two();
    let own = cluster(&[4], &[], 3)[0].cluster.view().members.clone();
    machines.push(Machine::new(4, &Members { cluster: ClusterId::default(), ..own }));
    machines[1].membership(|cluster, now, out| cluster.linked(node(1), now, out));
    assert!(!is_strict_write_acknowledged(&mut machines));
}

/// Removed nodes must not be waited for as former owners.
#[test]
fn strict_write_does_not_wait_for_removed_owners() {
    let mut machines = cluster(&[1, 2, 3], &[1, 2, 3], 3);
    machines.truncate(1);
    pass_time(&mut machines, 120, &nothing_is_lost);
    machines[0].commit(&[LayoutChange::Remove(node(2)), LayoutChange::Remove(node(3))]);
    assert!(is_strict_write_acknowledged(&mut machines));
}

/// The member list and the formers are not written in one batch.
#[test]
fn strict_write_waits_for_all_members_after_a_restart_without_stored_previous_owners() {
    let members = one_who_waits_for_two()[0].cluster.view().members.clone();
    let mut machines = [Machine::started(1, &members, Incarnation(2), MemoryStore::new())];
    assert!(!is_strict_write_acknowledged(&mut machines));
}

#[test]
fn strict_write_does_not_wait_again_after_restart_for_a_confirmed_previous_owner() {
    let mut machines = cluster(&[1, 2], &[1], 1);
    for _ in 0..2 {
        machines[0].commit(&[LayoutChange::Leave(node(2))]);
        pass_time(&mut machines, 40, &nothing_is_lost);
    }
    let (members, store) = (machines[0].cluster.view().members.clone(), machines[0].store.clone());
    assert!(is_strict_write_acknowledged(&mut [Machine::started(1, &members, Incarnation(2), store)]));
}

/// A former owner that had not let go yet comes to serve in the place of one that is being filled, before the one that
/// served last, which alone has what was acknowledged since.
#[test]
fn stale_previous_owner_does_not_serve_in_place_of_a_bootstrapping_owner() {
    let (second, third) = (ranking_after(&[1], 10), ranking_after(&[1], 50));
    let mut machines = cluster(&[1, second, third], &[1], 1);
    pass_time(&mut machines, 20, &nothing_is_lost);
    machines[0].commit(&[LayoutChange::Leave(node(second)), LayoutChange::Leave(node(third))]);
    pass_time(&mut machines, 20, &nothing_is_lost);
    write(&mut machines, 0, "old", 1);
    machines[0].commit(&[LayoutChange::Leave(node(1)), bears(second)]);
    let keeps_its_clock =
        |it: &UnderWay<'_>| it.from == 1 && matches!(it.packet, Packet::Core(it) if matches!(**it, Message::Clock(..)));
    pass_time(&mut machines, 40, &keeps_its_clock);
    assert!(machines[0].serves(node(second)) && !machines[0].contents().cells.is_empty());

    write(&mut machines, 1, "new", 1);
    exchange(&mut machines, &|it| it.is_core());
    machines[1].commit(&[LayoutChange::Leave(node(second)), bears(third)]);
    pass_time(&mut machines, 4, &|it| it.is_core());
    let newest = machines[1].contents().cells;
    for machine in machines.iter().filter(|machine| machines[0].serves(machine.id)) {
        assert_eq!(machine.contents().cells, newest, "{:?} serves, and lacks what was acknowledged", machine.id);
    }
}

/// A node that is being filled was told the clocks of two owners; a write was acknowledged by these two; then it was
/// told the third one's clock, and counted. With that third one it was a quorum that had never heard of the write.
#[test]
fn write_acknowledged_during_a_move_is_in_every_quorum_after_the_move() {
    let fourth = ranking_after(&[1, 2, 3], 10);
    let mut machines = cluster(&[1, 2, 3, fourth], &[1, 2, 3], 3);
    pass_time(&mut machines, 20, &nothing_is_lost);
    machines[0].commit(&[LayoutChange::Leave(node(fourth))]);
    pass_time(&mut machines, 20, &nothing_is_lost);
    machines[0].commit(&[LayoutChange::Leave(node(3)), bears(fourth)]);
    pass_time(&mut machines, 20, &|it| it.is_core() && it.from == 1);
    assert!(!machines[0].serves(node(fourth)), "it waits for the second owner's word");
    write(&mut machines, 0, "v", 2);
    let between = |it: &UnderWay<'_>, pairs: &[(usize, usize)]| {
        it.is_core() && !pairs.contains(&(it.from, it.to)) && !pairs.contains(&(it.to, it.from))
    };
    exchange(&mut machines, &|it| between(it, &[(0, 2)]));
    assert!(!machines[0].has_answered, "the second and the fourth are a quorum soon, and have not heard of it");
    write(&mut machines, 0, "w", 2);
    exchange(&mut machines, &|it| between(it, &[(0, 2), (0, 3)]));
    assert!(machines[0].has_answered, "the one that is being filled has it");
    pass_time(&mut machines, 20, &|it| between(it, &[(1, 3)]));
    let serving = machines.iter().filter(|machine| machines[0].serves(machine.id));
    let lacking = serving.filter(|machine| machine.contents().cells.is_empty()).count();
    assert!(lacking < 2, "two of three that serve lack what was acknowledged");
}

/// The one owner of a partition was away while two layouts followed each other, and had to ask when it was back what
/// was written meanwhile. Nobody else owned or held anything, so nobody told it so, and it asked nobody: what it had
/// was out of reach for ever.
#[test]
fn sole_owner_that_skipped_a_layout_answers_reads_again_after_exchanging_clocks() {
    let mut machines = cluster(&[1, 2, 3], &[1], 1);
    pass_time(&mut machines, 20, &nothing_is_lost);
    machines[0].commit(&[LayoutChange::Leave(node(2)), LayoutChange::Leave(node(3))]);
    pass_time(&mut machines, 20, &nothing_is_lost);
    write(&mut machines, 0, "v", 1);
    pass_time(&mut machines, 20, &nothing_is_lost);
    let is_away = |it: &UnderWay<'_>| it.from == 0 || it.to == 0;
    machines[1].commit(&[LayoutChange::Leave(node(1)), bears(2)]);
    pass_time(&mut machines, 20, &is_away);
    machines[1].commit(&[bears(1), LayoutChange::Leave(node(2))]);
    pass_time(&mut machines, 20, &is_away);
    pass_time(&mut machines, 4, &|it| it.is_core());
    assert!(machines[1].serves(node(1)));
    pass_time(&mut machines, 60, &nothing_is_lost);
    assert!(machines[0].is_read() && !machines[0].contents().cells.is_empty());
}

/// Three owners that have this, and a fourth node that bears nothing and ranks behind them.
fn three_and_one(value: &str) -> (Vec<Machine>, u128) {
    let fourth = ranking_after(&[1, 2, 3], 10);
    let mut machines = cluster(&[1, 2, 3, fourth], &[1, 2, 3], 3);
    pass_time(&mut machines, 20, &nothing_is_lost);
    machines[0].commit(&[LayoutChange::Leave(node(fourth))]);
    write(&mut machines, 0, value, 3);
    pass_time(&mut machines, 20, &nothing_is_lost);
    (machines, fourth)
}

/// The fourth takes the place of the third, and has been filled. The second has not heard of that, nor has the third:
/// by their picture they are two of three.
fn two_have_not_heard() -> Vec<Machine> {
    let (mut machines, fourth) = three_and_one("old");
    machines[0].commit(&[LayoutChange::Leave(node(3)), bears(fourth)]);
    let is_news = |it: &UnderWay<'_>| {
        let of_the_fourth = it.machines[it.from].serves(node(fourth));
        // The third does not let go before it has the second one's word.
        (of_the_fourth && (1..3).contains(&it.to) && it.is_list()) || (it.is_core() && (it.from, it.to) == (1, 2))
    };
    pass_time(&mut machines, 20, &is_news);
    let hears = [0, 1, 2, 3].map(|at: usize| machines[at].serves(node(fourth)));
    assert_eq!(hears, [true, false, false, true]);
    machines.iter_mut().for_each(|machine| machine.has_answered = false);
    machines
}

/// What two owners of the new picture had taken was missed by two of the old one, until they had heard that it was old.
#[test]
fn strict_write_after_a_move_waits_while_a_quorum_of_old_owners_has_a_stale_view() {
    let mut machines = two_have_not_heard();
    write(&mut machines, 0, "v", 2);
    exchange(&mut machines, &|it| it.is_list() || (it.is_core() && (it.from == 1 || it.to == 1)));
    let cells = |at: usize| machines[at].contents().cells;
    assert!(cells(3) == cells(0) && cells(2) != cells(0));
    assert!(!machines[0].has_answered, "the second and the third take themselves for two of three");
    pass_time(&mut machines, 4, &|it| it.is_core() && (it.from == 1 || it.to == 1));
    assert!(machines[0].has_answered, "the third has said that it is none");
}

/// One that knows that it is no owner any more was counted as one by those who did not.
#[test]
fn previous_owner_does_not_count_in_the_strict_read_of_a_stale_coordinator() {
    let mut machines = two_have_not_heard();
    pass_time(&mut machines, 4, &|it| it.is_core() || (it.to == 1 && it.is_list()));
    assert!(!machines[2].serves(node(3)) && machines[1].serves(node(3)));
    let mut asked = request("k", Write::RemoveKey);
    asked.operation = Operation::Read(Read::All);
    asked.quorum = Quorum::strict(2);
    machines[1].core(Event::Peer(node(99), Message::Forward(Ticket(7), asked.clone())));
    let only_these_two = |it: &UnderWay<'_>| it.is_list() || (it.is_core() && it.from + it.to != 3);
    pass_time(&mut machines, 4, &only_these_two);
    assert!(!machines[1].has_answered, "one of three by its picture, and one that is none");
    machines[1].core(Event::Peer(node(99), Message::Forward(Ticket(8), asked)));
    exchange(&mut machines, &|it| !it.is_core());
    assert!(machines[1].has_answered, "the first is an owner by any picture");
}

/// While an owner was away every write was remembered for it, without end.
#[test]
fn log_stays_bounded_while_an_owner_is_down_and_the_owner_catches_up_by_stream() {
    log_while_away(&[2]);
}

/// Two that had told the same clock were never given up: what both had was cut off the log, and was not in it.
#[test]
fn log_stays_bounded_while_two_owners_with_equal_clocks_are_down() {
    log_while_away(&[1, 2]);
}

fn log_while_away(away: &[usize]) {
    let mut machines = cluster(&[1, 2, 3], &[1, 2, 3], 3);
    pass_time(&mut machines, 20, &nothing_is_lost);
    write(&mut machines, 0, "first", 3);
    pass_time(&mut machines, 60, &nothing_is_lost);
    let are_away = |it: &UnderWay<'_>| away.contains(&it.from) || away.contains(&it.to);
    let logged = |machine: &Machine| {
        let mut bytes = 0;
        let all = machine.store.scan(b"L", b"L", &mut |path, place| {
            bytes += (path.len() + place.len()) as u64;
            ControlFlow::Continue(())
        });
        all.map(|()| bytes).expect("it reads")
    };
    let mut most = 0;
    for n in 0..400 {
        write_to(&mut machines, 0, &n.to_string(), Quorum::of(1));
        pass_time(&mut machines, 1, &are_away);
        most = most.max(logged(&machines[0]));
    }
    let alive = |machine: &Machine| machine.cluster.view().alive.len();
    assert_eq!(alive(&machines[0]), 3 - away.len());
    assert!(most > LOG_BYTES && most < 2 * LOG_BYTES, "{most} bytes");
    assert!(logged(&machines[0]) <= LOG_BYTES);
    let streams = Cell::new(0);
    pass_time(&mut machines, 60, &|it| {
        let is_stream = matches!(it.packet, Packet::Core(it) if matches!(**it, Message::Streamed(..)));
        streams.set(streams.get() + u32::from(is_stream));
        false
    });
    assert!(streams.get() > 0, "it is streamed the partition");
    assert!(away.iter().all(|at| machines[*at].contents() == machines[0].contents()));
    write(&mut machines, 0, "last", 3);
    pass_time(&mut machines, 60, &nothing_is_lost);
    assert!(machines.iter().all(|machine| logged(machine) == 0));
}

/// An only owner asked nobody before it acknowledged a write: the one before it had not heard yet that it was none, and
/// was read.
#[test]
fn strict_write_at_a_sole_owner_waits_until_the_previous_owner_stops_serving() {
    let mut machines = cluster(&[1, 2], &[1], 1);
    pass_time(&mut machines, 20, &nothing_is_lost);
    machines[0].commit(&[LayoutChange::Leave(node(2))]);
    pass_time(&mut machines, 20, &nothing_is_lost);
    machines[0].commit(&[LayoutChange::Leave(node(1)), bears(2)]);
    pass_time(&mut machines, 20, &|it| it.is_list() && it.from == 1);
    assert!(machines[0].serves(node(1)) && machines[1].serves(node(2)));
    write(&mut machines, 1, "v", 1);
    pass_time(&mut machines, 4, &|it| it.is_list());
    assert!(!machines[1].has_answered, "the first would be read still");
    pass_time(&mut machines, 12, &nothing_is_lost);
    assert!(machines[1].has_answered && !machines[0].serves(node(1)));
}

/// The fourth takes the place of the first, which does not count any more, and the second is filled anew. What the
/// first has it has beside those that serve: it let go when these few had it, and then fewer lost disks lose a write
/// than had acknowledged it.
#[test]
fn old_owner_keeps_its_copy_while_any_replica_is_bootstrapping() {
    let (mut machines, fourth) = three_and_one("v");
    let second_is_silent = |it: &UnderWay<'_>| it.is_core() && (it.from == 1 || it.to == 1);
    machines[0].commit(&[LayoutChange::Leave(node(1)), bears(fourth)]);
    for machine in &mut machines[..2] {
        machine.membership(|c, now, out| c.set_filled(&[partition()], Presence::Out, now, out));
    }
    pass_time(&mut machines, 60, &second_is_silent);
    assert!(machines[0].serves(node(fourth)) && !machines[0].serves(node(1)) && !machines[0].serves(node(2)));
    assert!(!machines[0].contents().cells.is_empty(), "two of three have it, and it is asked for no more");
    pass_time(&mut machines, 60, &nothing_is_lost);
    assert!(machines[0].serves(node(2)) && machines[0].contents().cells.is_empty(), "all three have it");
}

/// The first waited for the third one's word only. Meanwhile the second started again with an empty disk: what it had
/// said before was true no more.
#[test]
fn old_owner_does_not_drop_its_copy_on_a_clock_report_from_before_a_peer_restart() {
    let (mut machines, fourth) = three_and_one("v");
    machines[0].commit(&[LayoutChange::Leave(node(1)), bears(fourth)]);
    let third_keeps_it_from_the_first = |it: &UnderWay<'_>| it.is_core() && (it.from, it.to) == (2, 0);
    pass_time(&mut machines, 60, &third_keeps_it_from_the_first);
    assert!(machines[0].serves(node(fourth)) && !machines[0].contents().cells.is_empty(), "it waits for one word");

    let members = machines[1].cluster.view().members.clone();
    machines[1] = Machine::started(2, &members, Incarnation(2), MemoryStore::new());
    let second_says_nothing_of_it = |it: &UnderWay<'_>| it.is_core() && (it.from == 1 || it.to == 1);
    pass_time(&mut machines, 20, &second_says_nothing_of_it);
    assert!(machines[0].serves(node(2)), "nobody knows yet that it has lost everything");
    assert!(!machines[0].contents().cells.is_empty(), "it lets go by what the second had said");
    pass_time(&mut machines, 100, &nothing_is_lost);
    assert!(machines[0].contents().cells.is_empty() && machines[0].serves(node(2)), "it has been filled again");
}

/// Whoever joined took itself for the only node as long as it had reached nobody, and for one that has all there is. It
/// came to the others as an owner like them, and had nothing.
#[test]
fn joining_node_does_not_serve_until_it_reaches_the_cluster_and_bootstraps() {
    let both = cluster(&[1, 2], &[1], 2)[0].cluster.view().members.clone();
    let alone = |n: u128, cluster: ClusterId| {
        let own = BTreeMap::from([(node(n), both.nodes[&node(n)].clone())]);
        Machine::new(n, &Members { cluster, ..Members::new(2, own) })
    };
    let mut machines = vec![alone(1, ClusterId(Some(node(1).0))), alone(2, ClusterId::default())];
    pass_time(&mut machines, 40, &nothing_is_lost);
    write(&mut machines, 0, "v", 1);
    assert!(!machines[1].serves(node(2)), "it has nothing, and knows of nobody who has");
    machines[1].membership(|cluster, now, out| cluster.linked(node(1), now, out));
    exchange(&mut machines, &|it| it.is_core());
    assert!(machines[0].serves(node(1)) && !machines[0].serves(node(2)), "it has yet to be filled");
    pass_time(&mut machines, 40, &nothing_is_lost);
    assert!(machines[0].serves(node(2)) && !machines[1].contents().cells.is_empty());
}

/// One owner is dead. Another has handed its place to a fourth node, and the operator calls that off. Until the returning
/// owner has bootstrapped, the only serving owners are the dead one and one more.
#[test]
fn returning_owner_bootstraps_from_live_replicas_while_another_owner_is_dead() {
    let mut machines = cluster(&[1, 2, 3, 4], &[1, 2, 3], 3);
    pass_time(&mut machines, 20, &nothing_is_lost);
    machines[0].commit(&[LayoutChange::Leave(node(4))]);
    pass_time(&mut machines, 40, &nothing_is_lost);
    let second_is_dead = |it: &UnderWay<'_>| it.from == 1 || it.to == 1;
    pass_time(&mut machines, 40, &second_is_dead);
    machines[0].commit(&[LayoutChange::Leave(node(3)), bears(4)]);
    pass_time(&mut machines, 60, &second_is_dead);
    assert!(machines[0].serves(node(4)));
    write(&mut machines, 0, "v", 2);
    pass_time(&mut machines, 4, &second_is_dead);

    machines[0].commit(&[LayoutChange::Leave(node(1)), bears(3)]);
    machines[0].commit(&[LayoutChange::Leave(node(4)), bears(1)]);
    pass_time(&mut machines, 100, &second_is_dead);
    assert!(machines[0].serves(node(1)) && machines[0].serves(node(3)));
    assert!(!machines[2].contents().cells.is_empty());
}
