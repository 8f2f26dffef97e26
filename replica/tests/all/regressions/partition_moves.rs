//! Partitions that move again before all nodes have seen the first move: cores with membership, driven manually.
//!
//! The models (`tests/tests/models/moves.rs` in the workspace) found these; each has the guard that is missing there.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use replica::{
    Action, Actor, Answer, Cluster, ClusterAction, ClusterId, Contents, Core, Event, Gossip, Incarnation, LayoutChange,
    Member, Members, Message, NodeId, Now, Operation, PartitionSet, Presence, Quorum, Read, Role, Settings, Store,
    TICK_MS, Ticket, Write,
};

use super::{node, partition, request};
use crate::disk::Disk;

const LOG_BYTES: u64 = 4_000;

enum Packet {
    Core(Box<Message>),
    Gossip(Gossip),
}

struct Machine {
    id: NodeId,
    cluster: Cluster,
    core: Core,
    disk: Disk,
    now_ms: u64,
    sent: Vec<(NodeId, Packet)>,
    /// Has a forwarded request been answered successfully?
    has_answered: bool,
}

impl Machine {
    fn new(n: u128, members: &Members) -> Self {
        Self::with_disk(n, members, Incarnation(1), Disk::default())
    }

    fn with_disk(n: u128, members: &Members, incarnation: Incarnation, mut disk: Disk) -> Self {
        let id = node(n);
        let actor = Actor { node: id, incarnation };
        let settings = Settings { log_bytes: LOG_BYTES, ..Settings::default() };
        let mut core = disk.open(actor, settings, &[partition()]);
        core.set_handovers(false);
        let own = Member { incarnation, ..members.nodes[&id].clone() };
        let cluster = Cluster::new(id, own, Some(members.clone()), members.replicas);
        let mut machine = Self { id, cluster, core, disk, now_ms: 0, sent: Vec::new(), has_answered: false };
        machine.membership(|cluster, _, out| cluster.start(out));
        machine
    }

    fn handle(&mut self, event: Event) {
        let (now, mut out) = (Now { mono_ms: self.now_ms, wall_ms: 1 + self.now_ms }, Vec::new());
        self.core.handle(now, event, &self.disk.store, &mut out);
        if let Some(batch) = self.disk.append(&mut self.core) {
            self.handle(Event::Flushed(batch));
        }
        for action in out {
            match action {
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
                ClusterAction::View(view) => self.handle(Event::View(view)),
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
                self.handle(Event::Peer(from, *message));
            }
            Packet::Gossip(gossip) => self.membership(|cluster, now, out| cluster.receive(from, gossip, now, out)),
        }
    }

    fn tick(&mut self) {
        self.now_ms += TICK_MS;
        self.membership(|cluster, now, out| cluster.tick(now, out));
        self.handle(Event::Tick);
    }

    fn commit(&mut self, changes: &[LayoutChange]) {
        for change in changes {
            self.cluster.stage(change.clone()).expect("it can be staged");
        }
        let id = self.cluster.propose().expect("it can be done").id;
        self.membership(|cluster, now, out| cluster.commit(id, now, out).expect("nothing has changed"));
    }

    fn contents(&self) -> Contents {
        self.core.contents(partition(), &self.disk.store).expect("it reads")
    }

    /// Does it answer a read of another owner?
    fn answers_reads(&mut self) -> bool {
        let fetch = Message::Fetch(Ticket(3), partition(), b"k".to_vec().into(), Read::All, 0);
        self.handle(Event::Peer(node(99), fetch));
        let reply = self.sent.pop().expect("it says something");
        !matches!(reply.1, Packet::Core(it) if matches!(*it, Message::FetchedNothing(..)))
    }

    fn serves(&self, node: NodeId) -> bool {
        self.cluster.view().replicas(partition()).serving.contains(&node)
    }
}

/// A cluster with `replicas` replicas per partition, in which the nodes in `ready` hold everything.
fn cluster(all: &[u128], ready: &[u128], replicas: u8) -> Vec<Machine> {
    let member = |n: &u128| {
        let address = |port: u16| ([127, 0, 0, 1], port + *n as u16).into();
        let set = if ready.contains(n) { PartitionSet::all() } else { PartitionSet::none() };
        (node(*n), Member::starting(format!("n{n}"), address(1_000), address(2_000), Incarnation(1), set))
    };
    let founder = all.first().map(|n| node(*n).0);
    let members = Members { cluster: ClusterId(founder), ..Members::new(replicas, all.iter().map(member).collect()) };
    all.iter().map(|n| Machine::new(*n, &members)).collect()
}

/// A packet in transit.
struct InFlight<'a> {
    machines: &'a [Machine],
    from: usize,
    to: usize,
    packet: &'a Packet,
}

impl InFlight<'_> {
    fn is_core(&self) -> bool {
        matches!(self.packet, Packet::Core(_))
    }

    fn is_member_list(&self) -> bool {
        matches!(self.packet, Packet::Gossip(Gossip::List(_)))
    }
}

/// Delivers packets and all that they cause, except the lost ones.
fn exchange(machines: &mut [Machine], is_lost: &impl Fn(&InFlight<'_>) -> bool) {
    while let Some(from) = machines.iter().position(|machine| !machine.sent.is_empty()) {
        let (to, packet) = machines[from].sent.remove(0);
        let (id, to) = (machines[from].id, machines.iter().position(|machine| machine.id == to));
        if let Some(to) = to.filter(|to| !is_lost(&InFlight { machines, from, to: *to, packet: &packet })) {
            machines[to].receive(id, packet);
        }
    }
}

fn no_loss(_: &InFlight<'_>) -> bool {
    false
}

fn pass_time(machines: &mut [Machine], ticks: usize, is_lost: &impl Fn(&InFlight<'_>) -> bool) {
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
    let mut set = request("k", Write::Set(value.as_bytes().to_vec()));
    set.quorum = quorum;
    machines[at].handle(Event::Peer(node(99), Message::Forward(Ticket(7), set)));
}

fn join(n: u128) -> LayoutChange {
    LayoutChange::Role(node(n), Role::default())
}

/// The first id from `from` on that ranks after all of `before` for the partition, with no layout committed.
fn id_ranked_after(before: &[u128], from: u128) -> u128 {
    let is_behind = |n: &u128| {
        let all: Vec<u128> = before.iter().copied().chain([*n]).collect();
        !cluster(&all, &all, before.len() as u8)[0].serves(node(*n))
    };
    (from..from + 100).find(is_behind).expect("one in two does")
}

/// A node owned the partition while it was empty, and got reports saying so. Owning it again much later, it counted at
/// once: by those reports it was up to date.
#[test]
fn new_owner_does_not_finish_bootstrap_on_version_vectors_received_under_an_earlier_layout() {
    let second = id_ranked_after(&[1], 10);
    let mut machines = cluster(&[second, 1], &[second], 1);
    pass_time(&mut machines, 40, &no_loss);
    assert!(machines[0].serves(node(1)), "the one that ranks first is filled");
    machines[0].commit(&[LayoutChange::Leave(node(1))]);
    pass_time(&mut machines, 40, &no_loss);
    write(&mut machines, 0, "v", 1);
    pass_time(&mut machines, 100, &no_loss);
    assert!(machines[0].serves(node(second)) && machines[0].has_answered);
    machines[0].commit(&[LayoutChange::Leave(node(second)), join(1)]);
    pass_time(&mut machines, 4, &|it| it.is_core());
    assert!(!machines[1].serves(node(1)), "it serves, and has heard nothing of what is there now");
    pass_time(&mut machines, 40, &no_loss);
    assert!(machines[1].serves(node(1)));
}

/// The second node bootstrapped, and the first dropped its copy on the report that the second sent meanwhile. Before
/// the second learnt of that, its operator moved everything back. By the first's last report it still had the data, so
/// the second dropped its copy too.
#[test]
fn old_owner_does_not_drop_its_copy_based_on_a_version_vector_received_under_an_earlier_layout() {
    let mut machines = cluster(&[1, 2], &[1], 1);
    pass_time(&mut machines, 20, &no_loss);
    machines[0].commit(&[LayoutChange::Leave(node(2))]);
    pass_time(&mut machines, 20, &no_loss);
    write(&mut machines, 0, "v", 1);
    pass_time(&mut machines, 20, &no_loss);
    assert!(machines[0].serves(node(1)) && !machines[0].contents().cells.is_empty());

    machines[0].commit(&[LayoutChange::Leave(node(1)), join(2)]);
    let first_is_silent = |it: &InFlight<'_>| it.from == 0 && !it.machines[0].serves(node(1));
    pass_time(&mut machines, 20, &first_is_silent);
    assert!(machines[1].serves(node(2)) && !machines[1].contents().cells.is_empty(), "it was handed over");

    machines[1].commit(&[join(1), LayoutChange::Leave(node(2))]);
    pass_time(&mut machines, 1, &first_is_silent);
    pass_time(&mut machines, 100, &no_loss);
    let holders = machines.iter().filter(|machine| !machine.contents().cells.is_empty()).count();
    assert!(holders > 0, "what was acknowledged is held by nobody");
}

/// While an owner was down it was replaced, and the new owner and a third acknowledged a write. It then received only
/// the layout that restored it, never knew that it had lost ownership, and answered reads at once.
#[test]
fn owner_removed_and_re_added_while_unreachable_answers_reads_only_after_catching_up() {
    let mut machines = cluster(&[1, 2, 3, 4], &[1, 2, 3], 3);
    pass_time(&mut machines, 20, &no_loss);
    machines[0].commit(&[LayoutChange::Leave(node(4))]);
    pass_time(&mut machines, 20, &no_loss);
    let third_is_away = |it: &InFlight<'_>| it.from == 2 || it.to == 2;
    machines[0].commit(&[LayoutChange::Leave(node(3)), join(4)]);
    pass_time(&mut machines, 60, &third_is_away);
    assert!(machines[0].serves(node(4)) && !machines[0].serves(node(3)));

    write_to(&mut machines, 0, "v", Quorum::of(2));
    exchange(&mut machines, &|it| third_is_away(it) || (it.is_core() && (it.from == 1 || it.to == 1)));
    assert!(machines[0].has_answered && !machines[3].contents().cells.is_empty());
    machines[0].commit(&[join(3), LayoutChange::Leave(node(4))]);
    pass_time(&mut machines, 4, &|it| it.is_core());
    assert!(machines[0].serves(node(3)) && machines[2].contents().cells.is_empty());
    assert!(!machines[2].answers_reads(), "it lacks what was acknowledged");
    pass_time(&mut machines, 20, &no_loss);
    assert!(machines[2].answers_reads() && !machines[2].contents().cells.is_empty());
}

/// Layouts were committed in quick succession, and two owners received only the last. They began to bootstrap, as they
/// might have lost the partition in between. The owner that saw both was left as a quorum by itself, without writes
/// that the others had acknowledged.
#[test]
fn owners_that_skipped_a_layout_keep_serving() {
    let (mut machines, fourth) = three_owners_and_spare("old");
    write(&mut machines, 0, "v", 2);
    exchange(&mut machines, &|it| it.is_core() && (it.from == 2 || it.to == 2));
    assert!(machines[0].has_answered && machines[2].contents() != machines[0].contents());
    machines[2].commit(&[join(fourth), LayoutChange::Leave(node(1))]);
    machines[2].commit(&[join(1), LayoutChange::Leave(node(fourth))]);
    machines[2].sent.retain(|(_, packet)| !matches!(packet, Packet::Gossip(Gossip::List(_))));
    pass_time(&mut machines, 4, &|it| it.is_core());
    assert!((1..=3).all(|n| machines[2].serves(node(n))));
}

/// Two nodes own the partition under a replaced layout, and do not know that. A node that had seen only the last layout
/// acknowledged a strict write without them, and they went on answering strict reads.
#[test]
fn strict_quorum_write_waits_for_nodes_that_may_be_owners_in_a_layout_the_coordinator_missed() {
    let all = [1, 2, 3, 4, 5];
    let mut machines = cluster(&all, &all[..3], 3);
    pass_time(&mut machines, 20, &no_loss);
    machines[0].commit(&[LayoutChange::Leave(node(4)), LayoutChange::Leave(node(5))]);
    pass_time(&mut machines, 20, &no_loss);
    machines[2].commit(&[LayoutChange::Leave(node(1)), LayoutChange::Leave(node(2)), join(4), join(5)]);
    // The first is down, and the new owners announce readiness only to each other.
    let is_lost = |it: &InFlight<'_>| it.from == 0 || it.to == 0 || (it.is_member_list() && it.from > 2 && it.to < 3);
    pass_time(&mut machines, 60, &is_lost);
    assert!(machines[3].serves(node(4)) && machines[3].serves(node(5)) && !machines[2].serves(node(5)));
    machines[2].commit(&[LayoutChange::Leave(node(4)), LayoutChange::Leave(node(5)), join(1), join(2)]);
    let netsplit = |it: &InFlight<'_>| it.from > 2 || it.to > 2;
    exchange(&mut machines, &|it| netsplit(it) || it.to == 0);
    pass_time(&mut machines, 10, &netsplit);
    // It restarts, and must remember the previous owners.
    let (members, disk) = (machines[0].cluster.view().members.clone(), machines[0].disk.clone());
    machines[0] = Machine::with_disk(1, &members, Incarnation(2), disk);
    pass_time(&mut machines, 80, &netsplit);
    // Peers list them too; a list from other layouts is ignored.
    machines[0].handle(Event::Peer(node(2), Message::MayOwn(partition(), 0, Vec::new())));
    write(&mut machines, 0, "v", 2);
    pass_time(&mut machines, 2, &netsplit);
    assert!((1..=3).all(|n| machines[0].serves(node(n))) && machines[3].serves(node(5)));
    assert!(!machines[0].has_answered, "the other two would answer a strict read without it");
    pass_time(&mut machines, 40, &no_loss);
    write(&mut machines, 0, "w", 2);
    pass_time(&mut machines, 4, &no_loss);
    assert!(machines[0].has_answered, "all have said what they are");
}

/// An owner that missed a layout suspects every member of being a former owner. A dead member must not then fail all
/// strict writes.
#[test]
fn dead_node_that_never_owned_the_partition_does_not_block_strict_quorum_writes() {
    for owners in [1, 3] {
        let all = [1, 2, 3, 4, 5];
        let mut machines = cluster(&all, &all[..owners], owners as u8);
        pass_time(&mut machines, 20, &no_loss);
        let leave: Vec<_> = all[owners..].iter().map(|n| LayoutChange::Leave(node(*n))).collect();
        machines[0].commit(&leave);
        pass_time(&mut machines, 60, &no_loss);
        drop(machines.pop());
        for _ in 0..2 {
            machines[3].commit(&[]);
            exchange(&mut machines, &|it| it.to < owners);
        }
        pass_time(&mut machines, 120, &no_loss);
        write(&mut machines, 0, "v", owners as u8);
        pass_time(&mut machines, 2, &no_loss);
        assert!(machines[0].has_answered, "of {owners}");
    }
}

/// The sole owner under the first layout. Two previous owners have not seen that layout, and are silent.
fn owner_with_two_silent_previous_owners() -> Vec<Machine> {
    let mut machines = cluster(&[1, 2, 3], &[1], 3);
    machines.truncate(1);
    machines[0].commit(&[LayoutChange::Leave(node(2)), LayoutChange::Leave(node(3)), LayoutChange::Replicas(1)]);
    machines
}

fn is_strict_write_acknowledged(machines: &mut [Machine]) -> bool {
    pass_time(machines, 120, &no_loss);
    assert!(machines[0].serves(node(1)) && machines[0].cluster.view().alive.len() == machines.len());
    write(machines, 0, "v", 1);
    pass_time(machines, 2, &no_loss);
    machines[0].has_answered
}

/// A node that has missed no layout may still not know the former owners. Strict reads that trusted it would miss
/// acknowledged writes.
#[test]
fn strict_quorum_write_still_waits_for_previous_owners_that_a_newly_joined_node_never_knew() {
    let mut machines = owner_with_two_silent_previous_owners();
    let own = cluster(&[4], &[], 3)[0].cluster.view().members.clone();
    machines.push(Machine::new(4, &Members { cluster: ClusterId::default(), ..own }));
    machines[1].membership(|cluster, now, out| cluster.linked(node(1), now, out));
    assert!(!is_strict_write_acknowledged(&mut machines));
}

/// Removed nodes must not be waited for as former owners.
#[test]
fn strict_quorum_write_does_not_wait_for_owners_removed_from_the_cluster() {
    let mut machines = cluster(&[1, 2, 3], &[1, 2, 3], 3);
    machines.truncate(1);
    pass_time(&mut machines, 120, &no_loss);
    machines[0].commit(&[LayoutChange::Remove(node(2)), LayoutChange::Remove(node(3))]);
    assert!(is_strict_write_acknowledged(&mut machines));
}

/// The member list and previous owners are separate batches.
#[test]
fn strict_quorum_write_waits_for_all_nodes_if_a_restart_lost_the_list_of_previous_owners() {
    let members = owner_with_two_silent_previous_owners()[0].cluster.view().members.clone();
    let mut machines = [Machine::with_disk(1, &members, Incarnation(2), Disk::default())];
    assert!(!is_strict_write_acknowledged(&mut machines));
}

#[test]
fn strict_quorum_write_after_a_restart_does_not_wait_for_an_old_owner_known_to_have_handed_off() {
    let mut machines = cluster(&[1, 2], &[1], 1);
    for _ in 0..2 {
        machines[0].commit(&[LayoutChange::Leave(node(2))]);
        pass_time(&mut machines, 40, &no_loss);
    }
    let (members, disk) = (machines[0].cluster.view().members.clone(), machines[0].disk.clone());
    assert!(is_strict_write_acknowledged(&mut [Machine::with_disk(1, &members, Incarnation(2), disk)]));
}

/// A previous owner that still had its copy served in place of a bootstrapping one, ahead of the latest serving owner,
/// which alone had the writes acknowledged since.
#[test]
fn outdated_copy_on_an_old_owner_is_not_served_while_the_new_owner_bootstraps() {
    let (second, third) = (id_ranked_after(&[1], 10), id_ranked_after(&[1], 50));
    let mut machines = cluster(&[1, second, third], &[1], 1);
    pass_time(&mut machines, 20, &no_loss);
    machines[0].commit(&[LayoutChange::Leave(node(second)), LayoutChange::Leave(node(third))]);
    pass_time(&mut machines, 20, &no_loss);
    write(&mut machines, 0, "old", 1);
    machines[0].commit(&[LayoutChange::Leave(node(1)), join(second)]);
    let drops_clocks =
        |it: &InFlight<'_>| it.from == 1 && matches!(it.packet, Packet::Core(it) if matches!(**it, Message::Clock(..)));
    pass_time(&mut machines, 40, &drops_clocks);
    assert!(machines[0].serves(node(second)) && !machines[0].contents().cells.is_empty());

    write(&mut machines, 1, "new", 1);
    exchange(&mut machines, &|it| it.is_core());
    machines[1].commit(&[LayoutChange::Leave(node(second)), join(third)]);
    pass_time(&mut machines, 4, &|it| it.is_core());
    let newest = machines[1].contents().cells;
    for machine in machines.iter().filter(|machine| machines[0].serves(machine.id)) {
        assert_eq!(machine.contents().cells, newest, "{:?} serves, and lacks what was acknowledged", machine.id);
    }
}

/// A bootstrapping node got the clocks of two owners, which then acknowledged a write. It then got the third owner's
/// clock, and began to serve. Together with the third it was a quorum without that write.
#[test]
fn write_acknowledged_during_a_move_is_in_every_quorum_after_the_move() {
    let fourth = id_ranked_after(&[1, 2, 3], 10);
    let mut machines = cluster(&[1, 2, 3, fourth], &[1, 2, 3], 3);
    pass_time(&mut machines, 20, &no_loss);
    machines[0].commit(&[LayoutChange::Leave(node(fourth))]);
    pass_time(&mut machines, 20, &no_loss);
    machines[0].commit(&[LayoutChange::Leave(node(3)), join(fourth)]);
    pass_time(&mut machines, 20, &|it| it.is_core() && it.from == 1);
    assert!(!machines[0].serves(node(fourth)), "it waits for the second owner's word");
    write(&mut machines, 0, "v", 2);
    let between = |it: &InFlight<'_>, pairs: &[(usize, usize)]| {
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

/// A partition's sole owner was down during two layout changes, and on its return had to check for missed writes. No
/// other node owned or held anything, so none reported to it, and it contacted none: its data stayed unavailable for
/// ever.
#[test]
fn sole_owner_that_missed_layout_changes_resumes_reads_without_a_peer_to_catch_up_from() {
    let mut machines = cluster(&[1, 2, 3], &[1], 1);
    pass_time(&mut machines, 20, &no_loss);
    machines[0].commit(&[LayoutChange::Leave(node(2)), LayoutChange::Leave(node(3))]);
    pass_time(&mut machines, 20, &no_loss);
    write(&mut machines, 0, "v", 1);
    pass_time(&mut machines, 20, &no_loss);
    let is_away = |it: &InFlight<'_>| it.from == 0 || it.to == 0;
    machines[1].commit(&[LayoutChange::Leave(node(1)), join(2)]);
    pass_time(&mut machines, 20, &is_away);
    machines[1].commit(&[join(1), LayoutChange::Leave(node(2))]);
    pass_time(&mut machines, 20, &is_away);
    pass_time(&mut machines, 4, &|it| it.is_core());
    assert!(machines[1].serves(node(1)));
    pass_time(&mut machines, 60, &no_loss);
    assert!(machines[0].answers_reads() && !machines[0].contents().cells.is_empty());
}

/// Three owners with this value, and a fourth node without capacity, ranked last.
fn three_owners_and_spare(value: &str) -> (Vec<Machine>, u128) {
    let fourth = id_ranked_after(&[1, 2, 3], 10);
    let mut machines = cluster(&[1, 2, 3, fourth], &[1, 2, 3], 3);
    pass_time(&mut machines, 20, &no_loss);
    machines[0].commit(&[LayoutChange::Leave(node(fourth))]);
    write(&mut machines, 0, value, 3);
    pass_time(&mut machines, 20, &no_loss);
    (machines, fourth)
}

/// The fourth has replaced the third and bootstrapped. The second and third have not seen that: in their views they are
/// two of three owners.
fn move_with_two_stale_views() -> Vec<Machine> {
    let (mut machines, fourth) = three_owners_and_spare("old");
    machines[0].commit(&[LayoutChange::Leave(node(3)), join(fourth)]);
    let is_lost = |it: &InFlight<'_>| {
        let of_the_fourth = it.machines[it.from].serves(node(fourth));
        // The third keeps its copy until it has the second one's report.
        (of_the_fourth && (1..3).contains(&it.to) && it.is_member_list())
            || (it.is_core() && (it.from, it.to) == (1, 2))
    };
    pass_time(&mut machines, 20, &is_lost);
    let sees_move = [0, 1, 2, 3].map(|at: usize| machines[at].serves(node(fourth)));
    assert_eq!(sees_move, [true, false, false, true]);
    machines.iter_mut().for_each(|machine| machine.has_answered = false);
    machines
}

/// A write held by two owners of the new view was missed by two of the old view, until they got the new one.
#[test]
fn strict_quorum_write_waits_while_a_quorum_of_old_owners_is_unaware_that_the_partition_moved() {
    let mut machines = move_with_two_stale_views();
    write(&mut machines, 0, "v", 2);
    exchange(&mut machines, &|it| it.is_member_list() || (it.is_core() && (it.from == 1 || it.to == 1)));
    let cells = |at: usize| machines[at].contents().cells;
    assert!(cells(3) == cells(0) && cells(2) != cells(0));
    assert!(!machines[0].has_answered, "the second and the third take themselves for two of three");
    pass_time(&mut machines, 4, &|it| it.is_core() && (it.from == 1 || it.to == 1));
    assert!(machines[0].has_answered, "the third has said that it is none");
}

/// Nodes with a stale view counted a node that knew it was no longer an owner.
#[test]
fn strict_quorum_read_does_not_count_an_old_owner_even_if_the_coordinator_missed_the_move() {
    let mut machines = move_with_two_stale_views();
    pass_time(&mut machines, 4, &|it| it.is_core() || (it.to == 1 && it.is_member_list()));
    assert!(!machines[2].serves(node(3)) && machines[1].serves(node(3)));
    let mut read = request("k", Write::RemoveKey);
    read.operation = Operation::Read(Read::All);
    read.quorum = Quorum::strict(2);
    machines[1].handle(Event::Peer(node(99), Message::Forward(Ticket(7), read)));
    let only_these_two = |it: &InFlight<'_>| it.is_member_list() || (it.is_core() && it.from + it.to != 3);
    pass_time(&mut machines, 4, &only_these_two);
    assert!(!machines[1].has_answered, "one of three by its picture, and one that is none");
    pass_time(&mut machines, 4, &|it| !it.is_core());
    assert!(machines[1].has_answered, "the first is an owner by any picture");
}

/// While an owner was down, the log kept for it grew without bound.
#[test]
fn replication_log_stays_bounded_while_an_owner_is_down_and_the_owner_catches_up_by_full_sync() {
    check_log_limit(&[2]);
}

/// Two owners with equal clocks were never given up on: the events both had were already trimmed from the log.
#[test]
fn replication_log_stays_bounded_while_two_owners_with_equal_version_vectors_are_down() {
    check_log_limit(&[1, 2]);
}

fn check_log_limit(away: &[usize]) {
    let mut machines = cluster(&[1, 2, 3], &[1, 2, 3], 3);
    pass_time(&mut machines, 20, &no_loss);
    write(&mut machines, 0, "first", 3);
    pass_time(&mut machines, 60, &no_loss);
    let are_away = |it: &InFlight<'_>| away.contains(&it.from) || away.contains(&it.to);
    let log_bytes = |machine: &mut Machine| {
        machine.disk.checkpoint(&mut machine.core);
        let mut bytes = 0;
        let all = machine.disk.store.scan(b"L", b"L", &mut |path, place| {
            bytes += (path.len() + place.len()) as u64;
            ControlFlow::Continue(())
        });
        all.map(|()| bytes).expect("it reads")
    };
    let mut most = 0;
    for n in 0..400 {
        write_to(&mut machines, 0, &n.to_string(), Quorum::of(1));
        pass_time(&mut machines, 1, &are_away);
        most = most.max(log_bytes(&mut machines[0]));
    }
    let alive = |machine: &Machine| machine.cluster.view().alive.len();
    assert_eq!(alive(&machines[0]), 3 - away.len());
    assert!(most > LOG_BYTES && most < 2 * LOG_BYTES, "{most} bytes");
    assert!(log_bytes(&mut machines[0]) <= LOG_BYTES);
    let streams = Cell::new(0);
    pass_time(&mut machines, 60, &|it| {
        let is_stream = matches!(it.packet, Packet::Core(it) if matches!(**it, Message::Streamed(..)));
        streams.set(streams.get() + u32::from(is_stream));
        false
    });
    assert!(streams.get() > 0, "it is streamed the partition");
    assert!(away.iter().all(|at| machines[*at].contents() == machines[0].contents()));
    write(&mut machines, 0, "last", 3);
    pass_time(&mut machines, 60, &no_loss);
    assert!(machines.iter_mut().all(|machine| log_bytes(machine) == 0));
}

/// A sole owner acknowledged writes by itself, while the previous owner had not seen the move and still answered reads.
#[test]
fn strict_quorum_write_at_a_sole_owner_waits_until_the_previous_owner_stops_serving() {
    let mut machines = cluster(&[1, 2], &[1], 1);
    pass_time(&mut machines, 20, &no_loss);
    machines[0].commit(&[LayoutChange::Leave(node(2))]);
    pass_time(&mut machines, 20, &no_loss);
    machines[0].commit(&[LayoutChange::Leave(node(1)), join(2)]);
    pass_time(&mut machines, 20, &|it| it.is_member_list() && it.from == 1);
    assert!(machines[0].serves(node(1)) && machines[1].serves(node(2)));
    write(&mut machines, 1, "v", 1);
    pass_time(&mut machines, 4, &|it| it.is_member_list());
    assert!(!machines[1].has_answered, "the first would be read still");
    pass_time(&mut machines, 12, &no_loss);
    assert!(machines[1].has_answered && !machines[0].serves(node(1)));
}

/// The fourth replaces the first, which no longer counts, and the second bootstraps again. The first dropped its extra
/// copy once the few serving owners had the data. A write could then be lost with fewer disks than had acknowledged it.
#[test]
fn old_owner_keeps_its_copy_while_any_replica_is_bootstrapping() {
    let (mut machines, fourth) = three_owners_and_spare("v");
    let second_is_silent = |it: &InFlight<'_>| it.is_core() && (it.from == 1 || it.to == 1);
    machines[0].commit(&[LayoutChange::Leave(node(1)), join(fourth)]);
    for machine in &mut machines[..2] {
        machine.membership(|c, now, out| c.set_filled(&[partition()], Presence::Out, now, out));
    }
    pass_time(&mut machines, 60, &second_is_silent);
    assert!(machines[0].serves(node(fourth)) && !machines[0].serves(node(1)) && !machines[0].serves(node(2)));
    assert!(!machines[0].contents().cells.is_empty(), "two of three have it, and it is asked for no more");
    pass_time(&mut machines, 60, &no_loss);
    assert!(machines[0].serves(node(2)) && machines[0].contents().cells.is_empty(), "all three have it");
}

/// The first waited only for the third one's report. Meanwhile the second restarted with an empty disk, which
/// invalidated its earlier report.
#[test]
fn old_owner_does_not_drop_its_copy_based_on_a_version_vector_a_peer_sent_before_it_restarted() {
    let (mut machines, fourth) = three_owners_and_spare("v");
    machines[0].commit(&[LayoutChange::Leave(node(1)), join(fourth)]);
    let third_to_first = |it: &InFlight<'_>| it.is_core() && (it.from, it.to) == (2, 0);
    pass_time(&mut machines, 60, &third_to_first);
    assert!(machines[0].serves(node(fourth)) && !machines[0].contents().cells.is_empty(), "it waits for one word");

    let members = machines[1].cluster.view().members.clone();
    machines[1] = Machine::with_disk(2, &members, Incarnation(2), Disk::default());
    let second_is_silent = |it: &InFlight<'_>| it.is_core() && (it.from == 1 || it.to == 1);
    pass_time(&mut machines, 20, &second_is_silent);
    assert!(machines[0].serves(node(2)), "nobody knows yet that it has lost everything");
    assert!(!machines[0].contents().cells.is_empty(), "it lets go by what the second had said");
    pass_time(&mut machines, 100, &no_loss);
    assert!(machines[0].contents().cells.is_empty() && machines[0].serves(node(2)), "it has been filled again");
}

/// Until it reached a peer, a joining node considered itself the only node, with all the data. It then joined as a
/// serving owner, although it was empty.
#[test]
fn joining_node_does_not_serve_until_it_reaches_the_cluster_and_bootstraps() {
    let both = cluster(&[1, 2], &[1], 2)[0].cluster.view().members.clone();
    let alone = |n: u128, cluster: ClusterId| {
        let own = BTreeMap::from([(node(n), both.nodes[&node(n)].clone())]);
        Machine::new(n, &Members { cluster, ..Members::new(2, own) })
    };
    let mut machines = vec![alone(1, ClusterId(Some(node(1).0))), alone(2, ClusterId::default())];
    pass_time(&mut machines, 40, &no_loss);
    write(&mut machines, 0, "v", 1);
    assert!(!machines[1].serves(node(2)), "it has nothing, and knows of nobody who has");
    machines[1].membership(|cluster, now, out| cluster.linked(node(1), now, out));
    exchange(&mut machines, &|it| it.is_core());
    assert!(machines[0].serves(node(1)) && !machines[0].serves(node(2)), "it has yet to be filled");
    pass_time(&mut machines, 40, &no_loss);
    assert!(machines[0].serves(node(2)) && !machines[1].contents().cells.is_empty());
}

/// One owner is dead. Another has handed its place to a fourth node, and the operator calls that off. Until the returning
/// owner has bootstrapped, the only serving owners are the dead one and one more.
#[test]
fn returning_owner_bootstraps_from_live_replicas_while_another_owner_is_dead() {
    let mut machines = cluster(&[1, 2, 3, 4], &[1, 2, 3], 3);
    pass_time(&mut machines, 20, &no_loss);
    machines[0].commit(&[LayoutChange::Leave(node(4))]);
    pass_time(&mut machines, 40, &no_loss);
    let second_is_dead = |it: &InFlight<'_>| it.from == 1 || it.to == 1;
    pass_time(&mut machines, 40, &second_is_dead);
    machines[0].commit(&[LayoutChange::Leave(node(3)), join(4)]);
    pass_time(&mut machines, 60, &second_is_dead);
    assert!(machines[0].serves(node(4)));
    write(&mut machines, 0, "v", 2);
    pass_time(&mut machines, 4, &second_is_dead);

    machines[0].commit(&[LayoutChange::Leave(node(1)), join(3)]);
    machines[0].commit(&[LayoutChange::Leave(node(4)), join(1)]);
    pass_time(&mut machines, 100, &second_is_dead);
    assert!(machines[0].serves(node(1)) && machines[0].serves(node(3)));
    assert!(!machines[2].contents().cells.is_empty());
}
