//! Sloppy quorums: how stand-ins are chosen, counted and retired. Cores are driven manually through the public
//! interface.

use super::support::{Nodes, partition, request};
use crdt::{Content, Hlc, Mark, Tally, reading};
use replica::{
    AckLevel, Actor, Answer, CellId, CellKind, Change, Dot, Entry, Event, Failure, Incarnation, Message, Operation,
    Part, Place, Quorum, QuorumKind, Read, RequestId, Settings, Ticket, Write,
};

const ALL: [usize; 5] = [0, 1, 2, 3, 4];

/// Five nodes, the three owners of the partition first.
fn five_nodes() -> Nodes {
    Nodes::new(5, Settings::default())
}

fn answer(answers: &[(RequestId, Answer)]) -> &Answer {
    let [(_, answer)] = answers else { panic!("one answer, not {answers:?}") };
    answer
}

fn read_value() -> Operation {
    Operation::Read(Read::Cells(vec![CellId::value()]))
}

fn value_at(nodes: &Nodes, at: usize, key: &str) -> Option<String> {
    let contents = nodes.contents(at);
    let state = contents.cells.get(&(key.as_bytes().to_vec(), CellId::value()))?;
    reading::winner(&state.live).map(|value| String::from_utf8_lossy(&value).into_owned())
}

#[test]
fn write_with_no_reachable_owner_is_kept_by_stand_ins_and_handed_off_later() {
    let mut nodes = five_nodes();
    nodes.up(&[3, 4]);
    let write = request("cart", Operation::Write(Write::Set(b"milk".to_vec())));
    let answers = nodes.send(3, write);
    let Answer::Written(written) = answer(&answers) else { panic!("{answers:?}") };
    assert_eq!((written.receipt.nodes(Part::StandIn).count(), written.receipt.nodes(Part::Owner).count()), (2, 0));
    assert_eq!(written.receipt.on_disk(), 2);
    nodes.up(&ALL);
    nodes.pass_time(40);
    for owner in 0..3 {
        assert_eq!(value_at(&nodes, owner, "cart").as_deref(), Some("milk"), "owner {owner}");
    }
    for stand_in in [3, 4] {
        assert_eq!(nodes.contents(stand_in), replica::Contents::default(), "{stand_in} has done its work");
    }
}

/// Old events of partitions in which a node only stood in must not count as missing elsewhere.
#[test]
fn replication_lag_metric_of_a_stand_in_ignores_older_writes_of_the_partition() {
    let mut nodes = five_nodes();
    let write = |value: &str| request("cart", Operation::Write(Write::Set(value.into())));
    nodes.send(0, write("milk"));
    nodes.pass_time(20);
    nodes.up(&[1, 2, 3, 4]);
    nodes.send(3, write("bread"));
    nodes.pass_time(20);
    let stands_in = [3, 4].into_iter().find(|at| nodes.contents(*at) != replica::Contents::default());
    let answers = nodes.send(stands_in.expect("one of them does"), request("cart", Operation::Entropy));
    let Answer::Entropy(peers) = answer(&answers) else { panic!("{answers:?}") };
    assert!(peers.iter().all(|peer| peer.missing_here == 0), "{peers:?}");
}

/// A node that reaches no owner and holds nothing of a key must not reply 0 to `DEL`.
#[test]
fn delete_fails_with_no_quorum_if_no_owner_is_reachable_and_the_stand_in_lacks_the_key() {
    let mut nodes = five_nodes();
    nodes.send(0, request("cart", Operation::Write(Write::Set(b"milk".to_vec()))));
    nodes.pass_time(20);
    nodes.up(&[3, 4]);
    let remove = || request("cart", Operation::Write(Write::RemoveKey));
    let answers = nodes.send(3, remove());
    assert!(
        matches!(answer(&answers), Answer::Failed(Failure::NoQuorum { may_take_effect: false, .. })),
        "{answers:?}"
    );
    // It can remove a value it holds.
    nodes.send(3, request("cart", Operation::Write(Write::Set(b"bread".to_vec()))));
    let answers = nodes.send(3, remove());
    assert!(matches!(answer(&answers), Answer::Written(_)), "{answers:?}");
    nodes.up(&ALL);
    nodes.pass_time(40);
    assert_eq!(value_at(&nodes, 0, "cart").as_deref(), Some("milk"));
}

/// Writes must go on while the source of a bootstrap is down.
#[test]
fn bootstrapping_owners_count_in_sloppy_quorums_while_the_only_bootstrapped_owner_is_down() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.send(0, request("old", Operation::Write(Write::Set(b"milk".to_vec()))));
    nodes.set_bootstrapped(&[0]);
    nodes.up(&[1, 2]);
    let answers = nodes.send(1, request("cart", Operation::Write(Write::Set(b"milk".to_vec()))));
    let Answer::Written(written) = answer(&answers) else { panic!("{answers:?}") };
    assert_eq!(written.receipt.nodes(Part::StandIn).count(), 1, "{written:?}");
    for at in [1, 2] {
        let answers = nodes.send(at, request("cart", read_value()));
        let Answer::Found(found) = answer(&answers) else { panic!("{at}: {answers:?}") };
        assert_eq!(found.cell(&CellId::value()).map_or(0, |state| state.live.len()), 1, "node {at}");
        // A missing key is no answer.
        let answers = nodes.send(at, request("unheard", read_value()));
        assert!(matches!(answer(&answers), Answer::Failed(Failure::NoQuorum { .. })), "{answers:?}");
    }
    let strict = Quorum { kind: QuorumKind::Strict, ..Quorum::default() };
    let set = request("cart", Operation::Write(Write::Set(b"bread".to_vec())));
    let answers = nodes.send(1, replica::Request { quorum: strict, ..set });
    assert!(matches!(answer(&answers), Answer::Failed(Failure::NoQuorum { .. })), "{answers:?}");
    nodes.up(&[0, 1, 2]);
    nodes.pass_time(40);
    assert_eq!(value_at(&nodes, 0, "cart").as_deref(), Some("milk"));
}

/// A stand-in that declined while the dead owner counted as alive must be asked again, or the write times out.
#[test]
fn pending_write_counts_a_bootstrapping_owner_as_stand_in_once_an_owner_is_marked_down() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.set_bootstrapped(&[0, 1]);
    nodes.up(&[0, 1, 2]);
    nodes.up_undetected(&[0, 2]);
    assert!(nodes.send(0, request("cart", Operation::Write(Write::Set(b"milk".to_vec())))).is_empty());
    let answers = nodes.answers_to(|nodes| nodes.up(&[0, 2]));
    let Answer::Written(written) = answer(&answers) else { panic!("{answers:?}") };
    assert_eq!(written.receipt.nodes(Part::StandIn).count(), 1, "{written:?}");
}

/// A bootstrapping replica's partial answer must not complete a read quorum.
#[test]
fn bootstrapping_owner_does_not_complete_a_read_quorum_while_another_owner_is_up() {
    let mut nodes = Nodes::new(4, Settings::default());
    nodes.send(0, request("cart", Operation::Write(Write::Set(b"old".to_vec()))));
    nodes.pass_time(20);
    // The first owns it again; the fourth serves while it bootstraps.
    nodes.set_bootstrapped(&[1, 2, 3]);
    nodes.up(&[0, 1, 2, 3]);
    nodes.pass_time(40);
    nodes.up(&[2, 3]);
    nodes.send(2, request("cart", Operation::Write(Write::Set(b"new".to_vec()))));
    nodes.up(&[0, 1, 2]);
    assert_eq!([0, 1, 2].map(|at| value_at(&nodes, at, "cart").unwrap_or_default()), ["old", "old", "new"]);
    let answers = nodes.answers_to(|nodes| {
        let mut sent = nodes.handle(1, Event::Client(RequestId(99), request("cart", read_value())));
        sent.sort_by_key(|(to, _)| *to != nodes.id(0));
        nodes.deliver(1, sent);
    });
    let Answer::Found(found) = answer(&answers) else { panic!("{answers:?}") };
    let live = &found.cell(&CellId::value()).expect("a value").live;
    assert_eq!(reading::winner(live).as_deref(), Some(&b"new"[..]));
}

/// The guard of hinted handoff: a stand-in keeps a write as long as any owner is missing it.
#[test]
fn stand_in_keeps_its_copy_until_every_owner_has_it() {
    let mut nodes = five_nodes();
    nodes.up(&[3, 4]);
    nodes.send(3, request("cart", Operation::Write(Write::Set(b"milk".to_vec()))));
    nodes.up(&[0, 1, 3, 4]);
    nodes.pass_time(40);
    assert_eq!(value_at(&nodes, 0, "cart").as_deref(), Some("milk"));
    assert_eq!(value_at(&nodes, 3, "cart").as_deref(), Some("milk"), "the third owner has not got it");
    nodes.up(&[2, 3]);
    nodes.pass_time(40);
    assert_eq!(value_at(&nodes, 2, "cart").as_deref(), Some("milk"));
}

#[test]
fn missing_key_on_a_stand_in_does_not_count_as_a_read_answer() {
    let mut nodes = five_nodes();
    nodes.send(0, request("cart", Operation::Write(Write::Set(b"milk".to_vec()))));
    nodes.up(&[3, 4]);
    let answers = nodes.send(3, request("cart", read_value()));
    assert!(matches!(answer(&answers), Answer::Failed(Failure::NoQuorum { .. })), "{answers:?}");
    // A value counts.
    nodes.send(3, request("cart", Operation::Write(Write::Set(b"bread".to_vec()))));
    let answers = nodes.send(4, request("cart", read_value()));
    let Answer::Found(found) = answer(&answers) else { panic!("{answers:?}") };
    assert_eq!(found.receipt.nodes(Part::StandIn).count(), found.receipt.holders.len());
    // One owner is enough to say that there is nothing.
    nodes.up(&[0, 3, 4]);
    let answers = nodes.send(0, request("absent", read_value()));
    let Answer::Found(found) = answer(&answers) else { panic!("{answers:?}") };
    assert_eq!(found.receipt.nodes(Part::Owner).count(), 1);
}

#[test]
fn owner_that_comes_into_reach_during_a_read_does_not_make_a_stand_ins_part_of_a_counter_whole() {
    let add = |amount| request("visits", Operation::Write(Write::Increment(CellId::value(), amount)));
    let mut nodes = five_nodes();
    nodes.up(&[0, 2]);
    nodes.send(0, add(100));
    nodes.restart(0);
    nodes.lose(|_, _, message| matches!(message, Message::Clock(..)));
    nodes.up(&[0, 3, 4]);
    nodes.send(0, add(1));
    assert_eq!(nodes.contents(4).cells.len(), 1);

    // The other stand-in does not answer, so the read goes on to an owner that has neither write.
    nodes.up(&[3, 4]);
    nodes.lose(|from, to, message| (from, to) == (4, 3) || matches!(message, Message::Clock(..)));
    assert!(nodes.send(4, request("visits", read_value())).is_empty());
    let answers = nodes.answers_to(|nodes| {
        nodes.up(&[1, 3, 4]);
        nodes.pass_time(100);
    });
    assert!(matches!(answer(&answers), Answer::Failed(Failure::NoQuorum { .. })), "{answers:?}");
}

/// Stand-in 4 coordinates. Owner 1 has its value, so it answers without a state.
/// Owner 0 has a newer one, and answers first.
#[test]
fn owner_that_comes_into_reach_during_a_read_counts_if_it_has_the_value_of_the_stand_in() {
    let set = |value: &str| request("cart", Operation::Write(Write::Set(value.into())));
    for (returning, required_owners, expected) in [(&[1][..], 1, "milk"), (&[0, 1], 2, "bread")] {
        let mut nodes = Nodes::new(6, Settings::default());
        nodes.lose(|_, to, message| match message {
            Message::Fetch(..) => to > 2,
            message => matches!(message, Message::Clock(..)),
        });
        nodes.up(&[0, 1, 4]);
        nodes.send(0, set("milk"));
        nodes.up(&[0]);
        nodes.send(0, replica::Request { quorum: Quorum::of(1), ..set("bread") });
        assert_eq!(value_at(&nodes, 4, "cart").as_deref(), Some("milk"));

        nodes.up(&[3, 4, 5]);
        let quorum = Quorum::of(1 + required_owners);
        assert!(nodes.send(4, replica::Request { quorum, ..request("cart", read_value()) }).is_empty());
        let answers = nodes.answers_to(|nodes| {
            nodes.up(&[returning, &[3, 4, 5]].concat());
            nodes.pass_time(100);
        });
        let Answer::Found(found) = answer(&answers) else { panic!("{returning:?}: {answers:?}") };
        assert_eq!(found.receipt.nodes(Part::Owner).count(), returning.len());
        let cell = found.cell(&CellId::value()).expect("the key exists");
        assert_eq!(reading::winner(&cell.live).as_deref(), Some(expected.as_bytes()));
    }
}

#[test]
fn owner_that_comes_into_reach_during_a_read_at_a_bootstrapping_node_counts_if_the_key_is_absent() {
    let mut nodes = Nodes::new(6, Settings::default());
    nodes.lose(|_, to, message| match message {
        Message::Fetch(..) => to > 2,
        message => matches!(message, Message::Clock(..)),
    });
    nodes.replace(0, 4);
    nodes.set_bootstrapped(&[1, 2]);
    nodes.up(&[3, 4, 5]);
    assert!(nodes.send(4, request("cart", read_value())).is_empty());
    let answers = nodes.answers_to(|nodes| {
        nodes.up(&[1, 2, 3, 4, 5]);
        nodes.pass_time(100);
    });
    let Answer::Found(found) = answer(&answers) else { panic!("{answers:?}") };
    assert_eq!(found.receipt.nodes(Part::Owner).count(), 2);
    assert_eq!(found.kind, None);
}

/// A stand-in reads a set while no owner is in reach. Then an owner returns that has missed the set's last two writes.
#[derive(Debug)]
struct ReadWithReturningOwner {
    /// The members that all owners have, one letter each.
    old_members: &'static str,
    /// It follows the addition of `m`, which no reachable node has.
    last_write: Write,
    /// The only stand-in that receives the last write.
    receiver: usize,
    arrives_during_read: bool,
    /// The stand-in that keeps the read waiting.
    silent: usize,
}

impl ReadWithReturningOwner {
    /// Returns the members that the read shows, or `None` if it fails.
    fn members(&self, read: Read) -> Option<String> {
        let add = |member: u8| request("tags", Operation::Write(Write::Add(vec![vec![member].into()])));
        let mut nodes = Nodes::new(6, Settings::default());
        for member in self.old_members.bytes() {
            nodes.send(0, add(member));
        }
        nodes.up(&[0]);
        nodes.send(0, add(b'm'));
        nodes.lose(|_, _, message| matches!(message, Message::Clock(..)));
        nodes.up(&[0, self.receiver]);
        let last_write = request("tags", Operation::Write(self.last_write.clone()));
        let mut deltas = nodes.handle(0, Event::Client(RequestId(100), last_write));
        assert!(!deltas.is_empty());

        let silent = self.silent;
        nodes.up(&[3, 4, 5]);
        nodes.lose(move |_, to, message| match message {
            Message::Fetch(..) => to == silent,
            message => matches!(message, Message::Clock(..)),
        });
        if !self.arrives_during_read {
            nodes.deliver(0, std::mem::take(&mut deltas));
        }
        let mut answers = nodes.send(3, request("tags", Operation::Read(read)));
        nodes.deliver(0, deltas);
        answers.extend(nodes.answers_to(|nodes| {
            nodes.up(&[1, 3, 4, 5]);
            nodes.pass_time(100);
        }));
        let Answer::Found(found) = answer(&answers) else { return None };
        let live = found.cells.iter().filter(|(_, state)| reading::is_present(&state.live));
        Some(live.map(|(cell, _)| char::from(cell.name[0])).collect())
    }
}

#[test]
#[ignore = "long: many clusters"]
fn owner_that_comes_into_reach_during_a_read_never_shows_a_write_without_an_earlier_one() {
    let add = Write::Add(vec![b"z".to_vec().into()]);
    let remove = Write::Remove(CellKind::Member, vec![b"a".to_vec().into()]);
    let named = Read::Cells(b"abmz".map(|name| CellId { kind: CellKind::Member, name: vec![name] }).to_vec());
    let cases =
        [("", &add, &Read::All), ("ab", &add, &Read::All), ("ab", &remove, &Read::All), ("ab", &remove, &named)];
    let mut wrong = Vec::new();
    let mut successes = 0;
    for (old_members, last_write, read) in cases {
        for (receiver, silent) in [(3, 5), (4, 3), (4, 5), (5, 3)] {
            for arrives_during_read in [false, true] {
                let last_write = last_write.clone();
                let case = ReadWithReturningOwner { old_members, last_write, receiver, arrives_during_read, silent };
                match case.members(read.clone()) {
                    Some(members) if members == old_members => successes += 1,
                    Some(members) => wrong.push(format!("{read:?} shows {members} in {case:?}")),
                    None => {}
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(successes > 0, "the owner has answered no read");
}

#[test]
fn delete_held_only_by_a_stand_in_hides_the_value_from_reads() {
    let mut nodes = five_nodes();
    nodes.up(&[0, 1, 3, 4]);
    nodes.send(0, request("cart", Operation::Write(Write::Set(b"milk".to_vec()))));
    let stood_in = if value_at(&nodes, 3, "cart").is_some() { 3 } else { 4 };
    nodes.up(&[stood_in]);
    let answers = nodes.send(stood_in, request("cart", Operation::Write(Write::RemoveKey)));
    assert!(matches!(answer(&answers), Answer::Written(written) if written.changed == 1), "{answers:?}");
    nodes.up(&[0, stood_in]);
    let answers = nodes.send(0, request("cart", read_value()));
    let Answer::Found(found) = answer(&answers) else { panic!("{answers:?}") };
    let live = found.cell(&CellId::value()).map_or(0, |state| state.live.len());
    assert_eq!((live, found.receipt.holders.len()), (0, 2), "{found:?}");
}

#[test]
fn stand_ins_do_not_count_towards_a_strict_quorum_or_a_required_number_of_owners() {
    let mut nodes = five_nodes();
    nodes.up(&[0, 3, 4]);
    let set = || Operation::Write(Write::Set(b"v".to_vec()));
    let with = |quorum| replica::Request { quorum, ..request("k", set()) };
    let strict = Quorum { kind: QuorumKind::Strict, ..Quorum::default() };
    for quorum in [strict, Quorum::strict(2), Quorum { owners: Some(2), ..Quorum::default() }] {
        let answers = nodes.send(0, with(quorum));
        let Answer::Failed(Failure::NoQuorum { needed, answered, silent, may_take_effect }) = answer(&answers) else {
            panic!("{answers:?}")
        };
        assert_eq!((*needed, answered.len(), silent.len(), *may_take_effect), (2, 1, 2, false));
    }
    let answers = nodes.send(0, with(Quorum { nodes: Some(3), owners: Some(1), ..Quorum::default() }));
    let Answer::Written(written) = answer(&answers) else { panic!("{answers:?}") };
    assert_eq!((written.receipt.nodes(Part::Owner).count(), written.receipt.nodes(Part::StandIn).count()), (1, 2));
    let answers = nodes.send(0, with(Quorum::of(4)));
    assert_eq!(*answer(&answers), Answer::Failed(Failure::TooManyOwners { owners: 3 }));
}

#[test]
fn in_memory_nodes_never_report_a_write_as_on_disk() {
    let mut nodes = Nodes::new(3, Settings { durability: replica::Durability::Volatile, ..Settings::default() });
    let set = |quorum| replica::Request { quorum, ..request("k", Operation::Write(Write::Set(b"v".to_vec()))) };
    let answers = nodes.send(0, set(Quorum::of(3)));
    let Answer::Written(written) = answer(&answers) else { panic!("{answers:?}") };
    assert_eq!((written.receipt.holders.len(), written.receipt.on_disk()), (3, 0));
    // Peers reveal this only in their replies, so a write that could have had two disks may take effect.
    for (on_disk, could_be) in [(1, true), (2, true), (3, false)] {
        let answers = nodes.send(0, set(Quorum { on_disk: Some(on_disk), ..Quorum::default() }));
        let Answer::Failed(Failure::NoQuorum { may_take_effect, .. }) = answer(&answers) else {
            panic!("{on_disk}: {answers:?}")
        };
        assert_eq!(*may_take_effect, could_be, "{on_disk}");
    }
    for (operation, has_it) in [(Operation::Explain, true), (Operation::ExplainStored, false)] {
        let answers = nodes.send(0, request("k", operation));
        let Answer::Explained(reports) = answer(&answers) else { panic!("{answers:?}") };
        assert_eq!(reports.len(), 3);
        for (_, _, report) in reports {
            let report = report.as_ref().expect("everybody answers");
            assert_eq!(report.clock.covers(&written.own.context), has_it, "{report:?}");
        }
    }
}

#[test]
fn write_with_an_on_disk_quorum_waits_for_that_many_flushes() {
    let settings = Settings { durability: replica::Durability::Applied, ..Settings::default() };
    let mut nodes = Nodes::new(3, settings);
    nodes.hold_flushes();
    let set = || Operation::Write(Write::Set(b"v".to_vec()));
    let answers = nodes.send(0, request("k", set()));
    let Answer::Written(written) = answer(&answers) else { panic!("{answers:?}") };
    assert!(written.receipt.holders.iter().all(|holder| holder.medium == AckLevel::Memory));
    let quorum = Quorum { on_disk: Some(2), ..Quorum::default() };
    assert_eq!(nodes.send(0, replica::Request { quorum, ..request("k", set()) }), []);
    assert_eq!(nodes.flush(0), [], "one disk is not two");
    let answers = nodes.flush(1);
    let Answer::Written(written) = answer(&answers) else { panic!("{answers:?}") };
    assert_eq!(written.receipt.on_disk(), 2);
}

#[test]
fn stand_in_refuses_writes_beyond_its_byte_limit_until_handoff() {
    let mut nodes = Nodes::new(5, Settings { stand_in_bytes: 1_500, ..Settings::default() });
    let set = |key: &str| request(key, Operation::Write(Write::Set(vec![b'v'; 600])));
    nodes.up(&[3]);
    assert!(matches!(answer(&nodes.send(3, set("a"))), Answer::Written(_)));
    assert!(matches!(answer(&nodes.send(3, set("b"))), Answer::Written(_)));
    assert_eq!(*answer(&nodes.send(3, set("c"))), Answer::Failed(Failure::StandInFull { limit_bytes: 1_500 }));
    nodes.up(&[0, 3]);
    let quorum = Quorum::of(2);
    let answers = nodes.send(0, replica::Request { quorum, ..set("d") });
    let Answer::Written(written) = answer(&answers) else { panic!("{answers:?}") };
    assert_eq!(written.receipt.nodes(Part::StandIn).count(), 0, "it has refused; one owner is all there is");
    // After handoff it can stand in again.
    nodes.up(&ALL);
    nodes.pass_time(40);
    assert_eq!(value_at(&nodes, 2, "b").map(|value| value.len()), Some(600));
    nodes.up(&[3]);
    assert!(matches!(answer(&nodes.send(3, set("e"))), Answer::Written(_)));
}

/// If the first stand-in is full, the write goes to one that has room.
#[test]
fn write_goes_to_the_next_stand_in_when_the_first_is_full() {
    let mut nodes = Nodes::new(5, Settings { stand_in_bytes: 1_500, ..Settings::default() });
    let set = |key: &str| request(key, Operation::Write(Write::Set(vec![b'v'; 600])));
    nodes.up(&[4]);
    ["a", "b"].into_iter().for_each(|key| drop(nodes.send(4, set(key))));
    nodes.up(&[3, 4]);
    for (at, key) in [(3, "c"), (4, "d")] {
        assert!(matches!(answer(&nodes.send(at, set(key))), Answer::Written(_)), "asked at {at}");
        assert_eq!([3, 4].map(|at| value_at(&nodes, at, key).is_some()), [true, false]);
    }
    assert_eq!(*answer(&nodes.send(4, set("e"))), Answer::Failed(Failure::StandInFull { limit_bytes: 1_500 }));
}

#[test]
fn full_stand_in_accepts_writes_again_after_handoff_or_a_raised_limit() {
    let set = |key: &str| request(key, Operation::Write(Write::Set(vec![b'v'; 1_000])));
    let hands_over = |nodes: &mut Nodes| {
        nodes.up(&ALL);
        nodes.pass_time(40);
        nodes.up(&[3, 4]);
    };
    let may_keep_more = |nodes: &mut Nodes| nodes.set_settings(4, Settings::default());
    for makes_room in [hands_over, may_keep_more] {
        let mut nodes = Nodes::new(5, Settings { stand_in_bytes: 1_500, ..Settings::default() });
        nodes.up(&[3, 4]);
        nodes.send(4, set("a"));
        assert!(matches!(answer(&nodes.send(4, set("b"))), Answer::Failed(Failure::StandInFull { .. })));
        makes_room(&mut nodes);
        let answers = nodes.send(4, set("b"));
        let Answer::Written(written) = answer(&answers) else { panic!("{answers:?}") };
        assert!(written.own.context.dots().all(|dot| dot.actor.node == nodes.id(4)), "{written:?}");
    }
}

/// If a value went to the next stand-in for lack of room, its removal must go there too.
#[test]
fn key_written_to_a_second_stand_in_because_the_first_was_full_stays_deleted_after_handoff() {
    let mut nodes = Nodes::new(5, Settings { stand_in_bytes: 1_500, ..Settings::default() });
    let set = |key: &str, bytes: usize| request(key, Operation::Write(Write::Set(vec![b'v'; bytes])));
    nodes.up(&[4]);
    nodes.send(4, set("other", 1_000));
    nodes.up(&[3, 4]);
    for write in [set("k", 1), set("k", 600), request("k", Operation::Write(Write::RemoveKey))] {
        assert!(matches!(answer(&nodes.send(4, write)), Answer::Written(_)));
    }
    nodes.up(&ALL);
    nodes.pass_time(40);
    assert_eq!(value_at(&nodes, 0, "k"), None);
}

/// A stand-in's increment to a tally that a removal has seen must not revive the removed amount, however long ago the
/// owners settled the removal.
#[test]
fn increment_at_a_stand_in_that_missed_a_counters_delete_does_not_restore_the_old_total() {
    let mut nodes = five_nodes();
    let increment = |by| request("n", Operation::Write(Write::Increment(CellId::value(), by)));
    nodes.up(&[3]);
    nodes.send(3, increment(5));
    // Two owners learn of it; the third is away, so that the stand-in stays.
    nodes.up(&[0, 1, 3]);
    nodes.pass_time(40);
    nodes.up(&[0, 1, 2]);
    nodes.pass_time(40);
    nodes.send(0, request("n", Operation::Write(Write::RemoveKey)));
    nodes.pass_time(200);
    nodes.up(&[3]);
    nodes.send(3, increment(1));
    nodes.up(&ALL);
    nodes.pass_time(100);
    for owner in 0..3 {
        assert_eq!(
            value_at(&nodes, owner, "n").as_deref(),
            Some("1"),
            "owner {owner}: only the unseen increment is left"
        );
    }
    // And once it has retired, nothing is left of the removal either.
    nodes.send(0, request("n", Operation::Write(Write::RemoveKey)));
    nodes.pass_time(200);
    for owner in 0..3 {
        assert!(nodes.contents(owner).cells.is_empty(), "owner {owner}: {:?}", nodes.contents(owner).cells);
    }
}

/// An owner's last increment reached only a stand-in, and was lost with the owner's page cache. The others settled a
/// removal of the earlier increments and forgot their total. Handoff of the increment then revived the whole tally.
#[test]
fn handoff_of_an_increment_made_before_a_restart_does_not_restore_a_deleted_counters_total() {
    let mut nodes = five_nodes();
    let key = b"n".to_vec();
    nodes.send(0, request("n", Operation::Write(Write::Increment(CellId::value(), 5))));
    let author = Actor { node: nodes.id(0), incarnation: Incarnation(1) };
    let tally = Content::Tally(Tally { run: 1, total: 6.into(), reset: Mark::default() });
    let last = Change {
        place: Place::Cell(key.clone(), CellId::value()),
        dot: Dot::new(author, 2),
        entry: Some(Entry { at: Hlc(7), content: tally }),
        seen: [Dot::new(author, 1)].into_iter().collect(),
    };
    let delta = || Message::Delta(Ticket(7), partition(), AckLevel::Memory, vec![last.clone()]);
    nodes.handle(3, Event::Peer(author.node, delta()));
    nodes.up(&[0, 1, 2, 4]);
    nodes.restart(0);
    nodes.send(1, request("n", Operation::Write(Write::RemoveKey)));
    nodes.pass_time(300);
    nodes.up(&ALL);
    // A late delta from the old incarnation is rejected by every node that knows of the new one.
    assert_eq!(nodes.handle(2, Event::Peer(author.node, delta())), []);
    nodes.pass_time(100);
    for owner in 0..3 {
        assert_eq!(
            value_at(&nodes, owner, "n").as_deref(),
            Some("1"),
            "owner {owner}: only the unseen increment is left"
        );
    }
    nodes.send(0, request("n", Operation::Write(Write::RemoveKey)));
    nodes.pass_time(300);
    for owner in 0..3 {
        assert!(nodes.contents(owner).cells.is_empty(), "owner {owner}: {:?}", nodes.contents(owner).cells);
    }
}

/// One round is a second: each owner sends out its clock.
#[test]
fn deleted_key_is_fully_purged_two_anti_entropy_rounds_after_the_last_owner_returns() {
    let cell = CellId { kind: replica::CellKind::Member, name: b"m".to_vec() };
    let kinds = [
        (Write::Set(b"v".to_vec()), "value"),
        (Write::Put(cell.kind, vec![(cell.name.clone().into(), b"".as_slice().into())]), "set"),
        (Write::Increment(CellId::value(), 5), "counter"),
    ];
    for (write, kind) in kinds {
        let mut nodes = Nodes::new(3, Settings::default());
        nodes.send(0, request("k", Operation::Write(write)));
        nodes.pass_time(40);
        nodes.up(&[0, 1]);
        nodes.send(0, request("k", Operation::Write(Write::RemoveKey)));
        nodes.pass_time(100);
        nodes.up(&[0, 1, 2]);
        let left = |nodes: &Nodes| (0..3).map(|owner| nodes.contents(owner).cells.len()).sum::<usize>();
        assert!(left(&nodes) > 0, "{kind}: the one that was away has it still");
        let ticks = (0..400)
            .take_while(|_| {
                left(&nodes) > 0 && {
                    nodes.pass_time(1);
                    true
                }
            })
            .count();
        assert!(ticks <= 20, "{kind}: {ticks} ticks");
    }
}

/// A retiring stand-in drops its writes with the partition, but keeps its dot counter, or one dot would name two
/// writes.
#[test]
fn stand_in_does_not_reuse_dots_after_dropping_its_copy() {
    let mut nodes = five_nodes();
    let mut minted = Vec::new();
    for key in ["first", "second"] {
        nodes.up(&[3]);
        let answers = nodes.send(3, request(key, Operation::Write(Write::Set(key.as_bytes().to_vec()))));
        let Answer::Written(written) = answer(&answers) else { panic!("{answers:?}") };
        minted.extend(written.own.context.dots());
        nodes.up(&ALL);
        nodes.pass_time(40);
        assert_eq!(nodes.contents(3), replica::Contents::default(), "it has retired");
    }
    assert_eq!(minted.len(), 2);
    assert_ne!(minted[0], minted[1]);
    for key in ["first", "second"] {
        assert_eq!(value_at(&nodes, 2, key).as_deref(), Some(key));
    }
}

/// Peers trim and retire by a node's reported clock, so it must not cover writes a crash could lose.
#[test]
fn clock_is_sent_to_peers_only_after_its_writes_are_on_disk() {
    let mut nodes = Nodes::new(3, Settings { durability: replica::Durability::Applied, ..Settings::default() });
    nodes.hold_flushes();
    let answers = nodes.send(0, request("k", Operation::Write(Write::Set(b"v".to_vec()))));
    let Answer::Written(written) = answer(&answers) else { panic!("{answers:?}") };
    let own = written.own.context.clone();
    let sends_clock = |sent: &[(replica::NodeId, Message)]| {
        sent.iter().any(|(_, message)| matches!(message, Message::Clock(_, _, clock) if clock.covers(&own)))
    };
    for _ in 0..30 {
        assert!(!sends_clock(&nodes.handle(0, Event::Tick)), "told before it was on disk");
    }
    let upto = nodes.last_batch(0);
    assert!(sends_clock(&nodes.handle(0, Event::Flushed(upto))), "and told once it is");
}

/// A neighbour that is asked to stand in, but can reach an owner, must forward the request instead of refusing it.
#[test]
fn stand_in_that_can_reach_an_owner_forwards_the_request_to_it() {
    let mut nodes = five_nodes();
    nodes.set_view(3, &[3, 4]);
    let answers = nodes.send(3, request("cart", Operation::Write(Write::Set(b"milk".to_vec()))));
    let Answer::Written(written) = answer(&answers) else { panic!("{answers:?}") };
    assert_eq!((written.receipt.nodes(Part::Owner).count(), written.receipt.nodes(Part::StandIn).count()), (2, 0));
    assert_eq!([0, 3, 4].map(|at| value_at(&nodes, at, "cart").is_some()), [true, false, false]);
    let answers = nodes.send(3, request("cart", read_value()));
    let Answer::Found(found) = answer(&answers) else { panic!("{answers:?}") };
    assert!(found.cell(&CellId::value()).is_some());
}

#[test]
fn stand_in_refuses_to_forward_a_request_back_to_its_sender_or_after_its_timeout() {
    let mut nodes = five_nodes();
    for (from, timeout_ms) in [(nodes.id(0), None), (nodes.id(4), Some(0))] {
        let remove = replica::Request { timeout_ms, ..request("k", Operation::Write(Write::RemoveKey)) };
        let refused = Message::Forwarded(Ticket(7), partition(), Answer::Failed(Failure::NotAnOwner));
        assert_eq!(nodes.handle(3, Event::Peer(from, Message::Forward(Ticket(7), remove))), [(from, refused)]);
    }
}

/// A read's coordinator was marked dead before it answered, and the read failed, although two other owners were up.
#[test]
fn forwarded_read_is_retried_at_another_owner_when_the_coordinator_is_marked_down() {
    let mut nodes = Nodes::new(4, Settings::default());
    nodes.send(0, request("k", Operation::Write(Write::Set(b"v".to_vec()))));
    let read = request("k", Operation::Read(Read::Cells(vec![CellId::value()])));
    // The fourth node is no owner and forwards to the first, which is down but undetected.
    nodes.up_undetected(&[1, 2, 3]);
    assert!(nodes.send(3, read).is_empty());
    let answers = nodes.answers_to(|nodes| nodes.up(&[1, 2, 3]));
    let Answer::Found(found) = &answers[0].1 else { panic!("{answers:?}") };
    assert!(found.cell(&CellId::value()).is_some());
}

#[test]
fn stand_in_refuses_a_forwarded_request_to_count_the_keys_of_a_partition() {
    let mut nodes = five_nodes();
    nodes.up(&[3, 4]);
    let count = Message::Forward(Ticket(1), request("", Operation::Count));
    let refused = Message::Forwarded(Ticket(1), partition(), Answer::Failed(Failure::NotAnOwner));
    assert_eq!(nodes.handle(3, Event::Peer(nodes.id(4), count)), [(nodes.id(4), refused)]);
}
