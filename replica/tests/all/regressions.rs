//! Regression tests, each the smallest scenario for its bug, driven manually through the public interface.

mod crdt_equivalence;
mod partition_moves;

use std::collections::BTreeMap;
use std::sync::Arc;

use crdt::{Content, Hlc, reading};
use replica::{
    AckLevel, Action, Actor, Answer, CellId, CellState, Change, ClockNote, ClusterId, Contents, Context, Core, Dot,
    Entry, Event, Failure, Incarnation, KeyState, MAX_RUN_EVENTS, Member, Members, Message, MissingKeys, NodeId, Now,
    Observed, Operation, PartitionId, PartitionSet, Place, Read, Request, Seen, Settings, StreamedRange, TICK_MS,
    Ticket, View, Write,
};

use crate::disk::Disk;

fn node(n: u128) -> NodeId {
    NodeId(uuid::Uuid::from_u128(n << 64 | 7))
}

fn partition() -> PartitionId {
    PartitionId::of_slot(48)
}

fn dot(n: u128, counter: u64) -> Dot {
    Dot::new(Actor { node: node(n), incarnation: Incarnation(1) }, counter)
}

/// A view of the cluster `all`, in which `ready` hold every partition.
fn view(me: NodeId, ready: &[u128], all: &[u128]) -> Arc<View> {
    let address = ([127, 0, 0, 1], 1).into();
    let member = |n: &u128| {
        let set = if ready.contains(n) { PartitionSet::all() } else { PartitionSet::none() };
        (node(*n), Member::starting(format!("n{n}"), address, address, Incarnation(1), set))
    };
    let nodes: BTreeMap<NodeId, Member> = all.iter().map(member).collect();
    let alive = nodes.keys().copied().collect();
    let members = Members { cluster: ClusterId(all.first().map(|n| node(*n).0)), ..Members::new(3, nodes) };
    Arc::new(View::new(me, members, alive))
}

struct Replica {
    id: NodeId,
    core: Core,
    disk: Disk,
    now_ms: u64,
    wall_ms: u64,
    has_bootstrapped: bool,
}

impl Replica {
    fn new(n: u128, ready: &[u128], all: &[u128], answer_bytes: usize) -> Self {
        let mut disk = Disk::default();
        let actor = Actor { node: node(n), incarnation: Incarnation(1) };
        let settings = Settings { answer_bytes, stream_bytes_per_s: u64::MAX, ..Settings::default() };
        let mut core = disk.open(actor, settings, &[partition()]);
        core.set_handovers(false);
        let mut replica = Self { id: node(n), core, disk, now_ms: 0, wall_ms: 1, has_bootstrapped: false };
        replica.handle(Event::View(view(node(n), ready, all)));
        replica
    }

    /// Handles an event, flushes at once, and gives what it sends.
    fn handle(&mut self, event: Event) -> Vec<(NodeId, Message)> {
        let (now, mut out) = (Now { mono_ms: self.now_ms, wall_ms: self.wall_ms }, Vec::new());
        self.core.handle(now, event, &self.disk.store, &mut out);
        let mut sent = Vec::new();
        if let Some(batch) = self.disk.append(&mut self.core) {
            sent = self.handle(Event::Flushed(batch));
        }
        for action in out {
            match action {
                Action::Send(to, message) => sent.push((to, message)),
                Action::Filled(..) => self.has_bootstrapped = true,
                _ => {}
            }
        }
        sent
    }

    fn receive(&mut self, from: NodeId, message: Message) -> Vec<Message> {
        self.handle(Event::Peer(from, message)).into_iter().map(|(_, message)| message).collect()
    }

    fn receive_delta(&mut self, change: Change) {
        self.receive(change.dot.actor.node, Message::Delta(Ticket(1), partition(), AckLevel::Memory, vec![change]));
    }

    fn contents(&self) -> Contents {
        self.core.contents(partition(), &self.disk.store).expect("it reads")
    }

    fn live_dots(&self, key: &str) -> Vec<Dot> {
        let cell = self.contents().cells.get(&(key.as_bytes().to_vec(), CellId::value())).cloned();
        cell.map_or(Vec::new(), |state| state.live.dots().copied().collect())
    }
}

fn set(key: &str, dot: Dot, seen: &[Dot]) -> Change {
    let content = Content::Value { bytes: dot.counter.to_string().into_bytes(), seen: Vec::new() };
    let place = Place::Cell(key.as_bytes().to_vec(), CellId::value());
    Change { place, dot, entry: Some(Entry { at: Hlc(5), content }), seen: seen.iter().copied().collect() }
}

fn request(key: &str, write: Write) -> Request {
    Request::new(partition(), key, Operation::Write(write))
}

/// A key's removal carries its author's whole partition context, which a replica missing some of it keeps as that key's
/// residual. A clear added such residuals to its own context, and so removed a write to another key that its author had
/// never seen.
#[test]
fn clearing_a_partition_keeps_a_concurrent_write_known_only_from_the_context_of_another_delete() {
    let all = [1, 2];
    let (mut first, mut second) = (Replica::new(1, &all, &all, 100), Replica::new(2, &all, &all, 100));
    let deltas = |sent: Vec<(NodeId, Message)>| -> Vec<Message> {
        // As from an earlier release, so that they are applied out of order.
        let plain = |(_, message)| match message {
            Message::OrderedDelta(.., changes) => {
                Some(Message::Delta(Ticket(1), partition(), AckLevel::Memory, changes))
            }
            _ => None,
        };
        sent.into_iter().filter_map(plain).collect()
    };
    // A forward's receiver is the coordinator.
    let forward = |id, request| Event::Peer(node(9), Message::Forward(Ticket(id), request));
    let unseen = deltas(first.handle(forward(1, request("cart", Write::Set(b"milk".to_vec())))));
    let added = deltas(first.handle(forward(2, request("tags", Write::Add(vec!["x".into()])))));
    let removed = deltas(first.handle(forward(3, request("tags", Write::RemoveKey))));
    for message in added.into_iter().chain(removed) {
        second.receive(first.id, message);
    }
    second.handle(forward(4, request("other", Write::Set(b"v".to_vec()))));
    let cleared = deltas(second.handle(forward(5, request("", Write::Clear))));
    for message in unseen {
        second.receive(first.id, message);
    }
    for message in cleared {
        first.receive(second.id, message);
    }
    assert_eq!((first.live_dots("cart").len(), second.live_dots("cart").len()), (1, 1));
}

/// The source received a clear that removed `t` before `t` itself, which arrived mid-stream. The receiver kept only the
/// last range's residual, which no longer named `t`, so a late delta revived it.
#[test]
fn write_deleted_by_clearing_a_partition_stays_deleted_if_it_reaches_the_source_mid_full_sync() {
    let all = [1, 2, 3];
    let (mut source, mut receiver) = (Replica::new(1, &[1, 3], &all, 100), Replica::new(2, &[1, 3], &all, 100));
    let removed = set("t", dot(3, 1), &[]);
    let clear =
        Change { place: Place::Partition, dot: dot(4, 1), entry: None, seen: [dot(3, 1)].into_iter().collect() };
    source.receive_delta(clear);
    for n in 1..=5 {
        source.receive_delta(set(&format!("k{n}"), dot(4, 1 + n), &[]));
    }
    let mut sent = source.receive(receiver.id, Message::Pull(partition(), Context::new()));
    assert!(matches!(sent[0], Message::MustStream(_)));
    sent = receiver.receive(source.id, sent[0].clone());
    let mut ranges = 0;
    while let Some(next_range @ Message::Stream(..)) = sent.pop() {
        let answers = source.receive(receiver.id, next_range);
        ranges += 1;
        if ranges == 1 {
            source.receive_delta(removed.clone());
        }
        let range = answers.into_iter().find(|message| matches!(message, Message::Streamed(..))).expect("a range");
        sent = receiver.receive(source.id, range).into_iter().filter(|m| matches!(m, Message::Stream(..))).collect();
    }
    assert!(ranges > 2);
    receiver.receive_delta(removed);
    assert_eq!(receiver.live_dots("t"), source.live_dots("t"));
    assert!(receiver.live_dots("t").is_empty());
}

/// Values were written and replaced while their partition was streamed. The ranges carried the later values; earlier
/// ones came late as deltas, and became siblings.
#[test]
fn value_overwritten_during_a_full_sync_does_not_become_a_sibling_when_it_arrives_late() {
    let all = [1, 2, 3];
    let (mut source, mut receiver) = (Replica::new(1, &[1, 3], &all, 100), Replica::new(2, &[1, 3], &all, 100));
    let (keys, later) = ([1, 2, 3, 4, 5], |n| dot(3, 10 + n));
    for n in keys {
        source.receive_delta(set(&format!("k{n}"), dot(4, n), &[]));
    }
    let mut sent = receiver.receive(source.id, Message::MustStream(partition()));
    let replaced = |n| set(&format!("k{n}"), dot(3, n), &[dot(4, n)]);
    let mut is_first = true;
    while let Some(next_range @ Message::Stream(..)) = sent.pop() {
        let answers = source.receive(receiver.id, next_range);
        if std::mem::take(&mut is_first) {
            for n in keys {
                source.receive_delta(replaced(n));
                source.receive_delta(set(&format!("k{n}"), later(n), &[dot(3, n)]));
            }
        }
        let range = answers.into_iter().find(|message| matches!(message, Message::Streamed(..))).expect("a range");
        sent = receiver.receive(source.id, range).into_iter().filter(|m| matches!(m, Message::Stream(..))).collect();
    }
    keys.into_iter().for_each(|n| receiver.receive_delta(replaced(n)));
    let dots = keys.map(|n| receiver.live_dots(&format!("k{n}")));
    assert!(keys.iter().zip(&dots).any(|(n, live)| live.contains(&later(*n))), "{dots:?}");
    assert!(dots.iter().all(|live| live.len() == 1), "{dots:?}");
}

/// A node pulled, lost ownership, dropped the partition, and only then got the reply. Its clock then covered an event
/// without the values that the event had replaced, and a third node lost the replacement to it.
#[test]
fn late_anti_entropy_reply_is_ignored_after_the_node_dropped_its_copy_of_the_partition() {
    let others = [1, 3, 8];
    let drops = |n: &u128| {
        let four = [1, 3, 8, *n];
        !view(node(2), &four, &four).replicas(partition()).contains(node(*n))
    };
    let leaving = (10..200).find(drops).expect("some node is not among the first three");
    let (three, four) = ([1, 3, leaving], [1, 3, 8, leaving]);
    let mut owner = Replica::new(1, &three, &three, 100_000);
    let mut late = Replica::new(leaving, &three, &three, 100_000);
    let old = set("k", dot(3, 1), &[]);
    owner.receive_delta(old.clone());
    late.receive_delta(old);
    owner.receive_delta(set("k", dot(8, 1), &[dot(3, 1)]));
    let note = ClockNote { ask: false, counts_you: true, retired: None, placement: 0, serves: true };
    let sent = late.receive(owner.id, Message::Clock(partition(), note, owner.contents().clock));
    let pull = sent.into_iter().find(|message| matches!(message, Message::Pull(..))).expect("it is behind");
    let answer = owner.receive(late.id, pull);
    late.handle(Event::View(view(late.id, &four, &four)));
    let note = ClockNote { placement: view(late.id, &four, &four).placement, ..note };
    for n in others {
        late.receive(node(n), Message::Clock(partition(), note, owner.contents().clock));
    }
    assert_eq!(late.contents(), Contents::default(), "it has dropped everything");
    // When the reply arrives, it owns the partition again and is still empty.
    late.handle(Event::View(view(late.id, &three, &three)));
    for message in answer {
        late.receive(owner.id, message);
    }
    assert_eq!(late.contents(), Contents::default());
}

/// A node restored from an old disk sees dots of its own that it does not know. It must not mint until it has a new
/// incarnation, or one dot would name two writes.
#[test]
fn node_shown_its_own_dot_that_it_never_issued_refuses_writes_until_it_takes_a_new_incarnation() {
    let all = [1, 2, 3];
    let note = ClockNote { ask: false, counts_you: true, retired: None, placement: 0, serves: true };
    let messages = [
        Message::Clock(partition(), note, [dot(1, 7)].into_iter().collect()),
        Message::Delta(Ticket(1), partition(), AckLevel::Memory, vec![set("k", dot(1, 7), &[])]),
    ];
    for message in messages {
        let mut copy = Replica::new(1, &all, &all, 100_000);
        let write = || Message::Forward(Ticket(7), request("k", Write::Set(b"v".to_vec())));
        let (now, mut out) = (Now { mono_ms: 0, wall_ms: 1 }, Vec::new());
        copy.core.handle(now, Event::Peer(node(2), message), &copy.disk.store, &mut out);
        assert_eq!(out, [Action::Amnesia(Some(node(2)))]);
        let refused = copy.receive(node(2), write());
        assert!(matches!(refused[..], [Message::Forwarded(_, _, Answer::Failed(Failure::NotAnOwner))]), "{refused:?}");
        copy.handle(Event::Reincarnate(Incarnation(2)));
        let sent = copy.receive(node(2), write());
        let minted = sent.iter().find_map(|message| match message {
            Message::OrderedDelta(.., changes) => changes.first().map(|change| change.dot),
            _ => None,
        });
        let reborn = Actor { node: node(1), incarnation: Incarnation(2) };
        assert_eq!(minted, Some(Dot::new(reborn, 1)));
    }
}

/// A peer sent a write whose context had dots that this node had not minted yet. The next local write got such a dot,
/// was acknowledged, and vanished.
#[test]
fn node_reports_data_loss_and_stores_nothing_if_any_message_has_its_own_dot_that_it_never_issued() {
    let all = [1, 2, 3];
    let (unminted, theirs) = (dot(1, 1), dot(2, 1));
    let seen: Context = [unminted].into_iter().collect();
    let value = |seen| Write::PutObserved(CellId::value(), vec!["v".into()], Box::new(seen));
    let observed = |context: &Context| Observed { context: context.clone(), seen: Vec::new() };
    let key = |residual: &Context, live: &[Dot], events: &[Dot]| {
        let entry = |dot: &Dot| (*dot, set("k", *dot, &[]).entry.expect("it says something"));
        let cell = CellState { live: live.iter().map(entry).collect(), residual: residual.clone().into() };
        let place = Place::Cell(b"k".to_vec(), CellId::value());
        let events = events.iter().map(|dot| (*dot, place.clone())).collect();
        KeyState {
            key: "k".into(),
            residual: Context::new().into(),
            cells: vec![(CellId::value(), cell)],
            whole: true,
            events,
        }
    };
    let nothing = Context::new;
    let missing = |key, clock, residual| {
        let missing = MissingKeys { keys: vec![key], clock, residual, more: false, asked_with: nothing() };
        Message::Missing(partition(), Box::new(missing))
    };
    let streamed = |key, residual, noted| {
        let range = StreamedRange { after: None, upto: None, keys: vec![key], clock: nothing(), residual, noted };
        Message::Streamed(partition(), Box::new(range))
    };
    let reset = Change {
        entry: Some(Entry {
            at: Hlc(5),
            content: Content::Reset {
                seen: vec![Seen { run: unminted, mark: crdt::Mark { upto: 7, total: crdt::Decimal::from(7) } }],
            },
        }),
        ..set("k", theirs, &[])
    };
    let delta = |change| Message::Delta(Ticket(1), partition(), AckLevel::Memory, vec![change]);
    let lies = [
        delta(set("k", theirs, &[unminted])),
        delta(reset),
        missing(key(&seen, &[theirs], &[theirs]), nothing(), nothing()),
        missing(key(&nothing(), &[unminted], &[theirs]), nothing(), nothing()),
        missing(key(&nothing(), &[theirs], &[theirs]), seen.clone(), nothing()),
        missing(key(&nothing(), &[theirs], &[theirs]), nothing(), seen.clone()),
        streamed(key(&seen, &[theirs], &[]), nothing(), vec![]),
        streamed(key(&nothing(), &[theirs], &[]), seen.clone(), vec![]),
        streamed(key(&nothing(), &[theirs], &[]), nothing(), vec![(Place::Key(b"k".to_vec()), seen.clone())]),
        Message::FetchedState(Ticket(1), partition(), Box::new(key(&seen, &[theirs], &[])), nothing()),
        Message::Pull(partition(), seen.clone()),
        Message::Forward(Ticket(7), request("k", value(observed(&seen)))),
    ];
    for lie in lies {
        let mut receiver = Replica::new(1, &all, &all, 1 << 20);
        let (now, mut out) = (Now { mono_ms: 0, wall_ms: 1 }, Vec::new());
        receiver.core.handle(now, Event::Peer(node(2), lie.clone()), &receiver.disk.store, &mut out);
        assert_eq!(out.first(), Some(&Action::Amnesia(Some(node(2)))), "{lie:?}");
        assert_eq!(receiver.disk.append(&mut receiver.core), None, "{lie:?}");
        receiver.handle(Event::Reincarnate(Incarnation(2)));
        receiver.receive(node(2), Message::Forward(Ticket(8), request("k", Write::Set(b"v".to_vec()))));
        assert_eq!(receiver.live_dots("k").len(), 1, "{lie:?}");
    }
}

/// Counters beyond an incarnation's range crashed the node, or were stored and could not be read again.
#[test]
fn delta_with_an_out_of_range_dot_counter_raises_an_alarm_and_changes_nothing() {
    let all = [1, 3, 8];
    let mut replica = Replica::new(1, &all, &all, 1 << 20);
    for counter in [0, MAX_RUN_EVENTS + 1, 1 << 61] {
        let mut change = set("k", dot(3, 1), &[]);
        change.dot.counter = counter;
        let (now, mut out) = (Now { mono_ms: 0, wall_ms: 1 }, Vec::new());
        let delta = Message::Delta(Ticket(1), partition(), AckLevel::Memory, vec![change]);
        replica.core.handle(now, Event::Peer(node(3), delta), &replica.disk.store, &mut out);
        assert!(matches!(&out[..], [Action::Alarm(_)]), "{out:?}");
    }
    assert_eq!(replica.contents(), Contents::default());
}

/// Delivers messages among the replicas that are up until none are left.
fn exchange(replicas: &mut [Replica], up: &[usize], from: usize, sent: Vec<(NodeId, Message)>) {
    let mut queue: Vec<_> = sent.into_iter().map(|(to, message)| (replicas[from].id, to, message)).collect();
    while !queue.is_empty() {
        let (from, to, message) = queue.remove(0);
        if let Some(at) = up.iter().copied().find(|at| replicas[*at].id == to) {
            let replies = replicas[at].handle(Event::Peer(from, message));
            queue.extend(replies.into_iter().map(|(next, message)| (to, next, message)));
        }
    }
}

fn pass_time(replicas: &mut [Replica], up: &[usize], ticks: usize) {
    for at in (0..ticks).flat_map(|_| up.to_vec()) {
        replicas[at].now_ms += TICK_MS;
        let sent = replicas[at].handle(Event::Tick);
        exchange(replicas, up, at, sent);
    }
}

fn write(replicas: &mut [Replica], up: &[usize], at: usize, write: Write) {
    let sent = replicas[at].handle(Event::Peer(node(99), Message::Forward(Ticket(7), request("n", write))));
    exchange(replicas, up, at, sent);
}

/// A node was replaced during a netsplit, and kept incrementing under its old view. By the time its increment arrived,
/// the others had settled a removal of the counter and forgotten the total that it had seen.
#[test]
fn late_increment_from_a_previous_owner_does_not_restore_a_deleted_counters_total() {
    let outside = |n: &u128| {
        let four = [1, 3, 8, *n];
        !view(node(2), &four, &four).replicas(partition()).contains(node(*n))
    };
    let former = (10..200).find(outside).expect("some node is not among the first three");
    let (all, old) = ([1, 3, 8, former], [1, 3, former]);
    let mut replicas: Vec<_> = all.iter().map(|n| Replica::new(*n, &old, &all, 1 << 20)).collect();
    let (all_nodes, three, alone) = ([0, 1, 2, 3], [0, 1, 2], [3]);
    pass_time(&mut replicas, &all_nodes, 40);
    write(&mut replicas, &all_nodes, 3, Write::Increment(CellId::value(), 5));
    pass_time(&mut replicas, &all_nodes, 40);
    for at in three {
        let id = replicas[at].id;
        replicas[at].handle(Event::View(view(id, &all, &all)));
    }
    write(&mut replicas, &alone, 3, Write::Increment(CellId::value(), 1));
    write(&mut replicas, &three, 0, Write::RemoveKey);
    pass_time(&mut replicas, &three, 100);
    let id = replicas[3].id;
    replicas[3].handle(Event::View(view(id, &all, &all)));
    pass_time(&mut replicas, &all_nodes, 100);
    for at in three {
        let cell = replicas[at].contents().cells.get(&(b"n".to_vec(), CellId::value())).cloned().unwrap_or_default();
        assert_eq!(
            reading::winner(&cell.live).as_deref(),
            Some(b"1".as_slice()),
            "replica {at}: only the unseen increment is left"
        );
    }
}

/// A previous owner had missed writes or dropped its copy, yet counted in quorums as soon as it owned the partition
/// again.
#[test]
fn node_that_regains_a_partition_serves_no_reads_until_bootstrapped_again() {
    let outside = |n: &u128| {
        let four = [1, 3, 8, *n];
        !view(node(2), &four, &four).replicas(partition()).contains(node(*n))
    };
    let n = (10..200).find(outside).expect("some node is not among the first three");
    let (with, without) = ([1, 3, n], [1, 3, 8, n]);
    let mut returning = Replica::new(n, &with, &with, 1 << 20);
    returning.handle(Event::View(view(node(n), &without, &without)));
    let (now, mut out) = (Now { mono_ms: 0, wall_ms: 1 }, Vec::new());
    returning.core.handle(now, Event::View(view(node(n), &with, &with)), &returning.disk.store, &mut out);
    assert!(out.contains(&Action::Dropped(partition())), "{out:?}");
    let fetch = Message::Fetch(Ticket(3), partition(), b"k".to_vec().into(), Read::All, 0);
    assert!(matches!(returning.receive(node(1), fetch)[..], [Message::FetchedNothing(..)]));
    // Now it has announced missing data, and is bootstrapping.
    returning.handle(Event::View(view(node(n), &[1, 3], &with)));
    assert_eq!(view(node(n), &[1, 3], &with).replicas(partition()).filling, [node(n)]);
}

/// A bootstrapping node reports completion only when it has caught up with the reachable owners.
#[test]
fn bootstrap_completes_only_after_catching_up_with_the_serving_owners() {
    let (ready, all) = ([1, 2], [1, 2, 3]);
    let mut filling = Replica::new(3, &ready, &all, 1 << 20);
    let note = ClockNote {
        ask: false,
        counts_you: true,
        retired: None,
        placement: view(node(3), &ready, &all).placement,
        serves: true,
    };
    let clock: Context = [dot(1, 1)].into_iter().collect();
    let mut reports_ready = |event| {
        let (now, mut out) = (Now { mono_ms: 0, wall_ms: 1 }, Vec::new());
        filling.core.handle(now, event, &filling.disk.store, &mut out);
        out.iter().any(|action| matches!(action, Action::Filled(..)))
    };
    for n in ready {
        assert!(!reports_ready(Event::Peer(node(n), Message::Clock(partition(), note, clock.clone()))));
    }
    assert!((0..20).all(|_| !reports_ready(Event::Tick)));
    let delta = Message::Delta(Ticket(1), partition(), AckLevel::Memory, vec![set("k", dot(1, 1), &[])]);
    reports_ready(Event::Peer(node(1), delta));
    assert!((0..20).any(|_| reports_ready(Event::Tick) || reports_ready(Event::Flushed(replica::BatchSeq(1)))));
}

/// Two layouts in quick succession: the returning owners had to bootstrap, and the previous owners had dropped their
/// copies on earlier reports from them. All data existed, but no node ever served it.
#[test]
fn with_no_serving_owner_bootstrap_completes_after_catching_up_with_all_members() {
    let all = [1, 3, 8, 12];
    let owners = view(node(1), &all, &all).replicas(partition()).serving.clone();
    let order = all.iter().copied().filter(|n| owners.contains(&node(*n)));
    let order: Vec<u128> = order.chain(all.iter().copied().filter(|n| !owners.contains(&node(*n)))).collect();
    let mut replicas: Vec<_> = order.iter().map(|n| Replica::new(*n, &all, &all, 1 << 20)).collect();
    let (owners, all_nodes) = ([0, 1, 2], [0, 1, 2, 3]);
    pass_time(&mut replicas, &all_nodes, 20);
    write(&mut replicas, &[0, 1], 0, Write::Set(b"v".to_vec()));
    for (at, n) in order.iter().enumerate() {
        replicas[at].handle(Event::View(view(node(*n), &[], &all)));
        replicas[at].has_bootstrapped = false;
    }
    pass_time(&mut replicas, &[2], 50);
    pass_time(&mut replicas, &[0, 1, 2], 50);
    let bootstrapped = |replicas: &[Replica]| owners.map(|at| replicas[at].has_bootstrapped);
    assert_eq!(bootstrapped(&replicas), [false; 3], "the fourth answers, and has not said yet that it has no more");
    pass_time(&mut replicas, &all_nodes, 50);
    assert_eq!(bootstrapped(&replicas), [true; 3]);
    assert!(replicas[2].contents() == replicas[0].contents() && !replicas[2].contents().cells.is_empty());
    assert!(!replicas[3].has_bootstrapped);
}

/// A member's clock was a day ahead: its writes won over concurrent ones, and no warning said why.
#[test]
fn peer_with_far_future_timestamps_is_reported_once_a_minute() {
    let all = [1, 2, 3];
    let mut replica = Replica::new(1, &all, &all, 100);
    let mut warnings = |mono_ms, counter, dated_ms| {
        let mut change = set("k", dot(2, counter), &[]);
        change.entry.iter_mut().for_each(|entry| entry.at = Hlc(0).next(dated_ms));
        let delta = Message::Delta(Ticket(1), partition(), AckLevel::Memory, vec![change]);
        let (now, mut out) = (Now { mono_ms, wall_ms: 1_000 }, Vec::new());
        replica.core.handle(now, Event::Peer(node(2), delta), &replica.disk.store, &mut out);
        out.into_iter().filter(|action| matches!(action, Action::ClockAhead(..))).collect::<Vec<_>>()
    };
    assert_eq!(warnings(0, 1, 50_000), []);
    let day = 86_400_000;
    assert_eq!(warnings(1, 2, 1_000 + day), [Action::ClockAhead(node(2), day)]);
    assert_eq!(warnings(60_000, 3, 1_000 + day), []);
    assert_eq!(warnings(60_001, 4, 1_000 + day), [Action::ClockAhead(node(2), day)]);
}
