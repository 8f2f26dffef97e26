//! A connection's requests execute once and in order, in a few round trips, however the links and nodes are delayed.

use std::collections::{BTreeMap, VecDeque};

use replica::sim::Dice;
use replica::{
    Answer, CellId, Event, Failure, KeyHash, Message, Operation, Quorum, Read, Request, RequestId, Settings, Write,
};

use crate::nodes::support::{Nodes, request};

/// The last is no owner.
const NODES: usize = 4;
const CONNECTION_SHIFT: u32 = 32;

fn get() -> Request {
    request("n", Operation::Read(Read::Cells(vec![CellId::value()])))
}

fn increment() -> Request {
    request("n", Operation::Write(Write::Increment(CellId::value(), 1)))
}

fn number_in(answer: &Answer) -> i64 {
    match answer {
        Answer::Written(written) => written.number.expect("an increment has a result"),
        Answer::Found(found) => {
            found.value(&CellId::value()).map_or(0, |it| String::from_utf8_lossy(&it).parse().expect("a number"))
        }
        other => panic!("{other:?}"),
    }
}

/// Nodes whose links keep their order, and deliver only when they are told to.
struct Network {
    nodes: Nodes,
    links: BTreeMap<(usize, usize), VecDeque<Message>>,
    answers: BTreeMap<RequestId, Answer>,
    requests: u64,
}

impl Network {
    fn new(count: usize, bundle_readers: &[usize]) -> Self {
        let settings = Settings { timeout_ms: 600_000, ..Settings::default() };
        let mut nodes = Nodes::new(count as u128, settings).with_bundles(bundle_readers);
        (0..count).for_each(|at| nodes.core(at).set_connection_mask(u64::MAX << CONNECTION_SHIFT));
        Self { nodes, links: BTreeMap::new(), answers: BTreeMap::new(), requests: 0 }
    }

    fn handle(&mut self, at: usize, event: Event) {
        let mut sent = Vec::new();
        for (id, answer) in self.nodes.answers_to(|nodes| sent = nodes.handle(at, event)) {
            assert_eq!(self.answers.insert(id, answer), None, "a request is answered once");
        }
        for (to, message) in sent {
            let to = (0..NODES).find(|other| self.nodes.id(*other) == to).expect("a known node");
            self.links.entry((at, to)).or_default().push_back(message);
        }
    }

    fn submit(&mut self, at: usize, connection: usize, request: Request) -> RequestId {
        self.requests += 1;
        let id = RequestId((connection as u64) << CONNECTION_SHIFT | self.requests);
        self.handle(at, Event::Client(id, request));
        id
    }

    fn deliver_next(&mut self, from: usize, to: usize) -> bool {
        let Some(message) = self.links.entry((from, to)).or_default().pop_front() else { return false };
        self.handle(to, Event::Peer(self.nodes.id(from), message));
        true
    }

    fn deliver_all(&mut self, from: usize, to: usize) {
        while self.deliver_next(from, to) {}
    }

    /// Delivers the messages that are on their way between these nodes, but not those that they cause.
    fn hop(&mut self, among: &[usize]) {
        let lengths: Vec<_> = self.links.iter().map(|(link, messages)| (*link, messages.len())).collect();
        for ((from, to), length) in lengths {
            if among.contains(&from) && among.contains(&to) {
                (0..length).for_each(|_| _ = self.deliver_next(from, to));
            }
        }
    }

    fn tick(&mut self, among: &[usize]) {
        self.nodes.sleep(50);
        among.iter().for_each(|at| self.handle(*at, Event::Tick));
    }

    fn settle(&mut self, among: &[usize]) {
        for _ in 0..15 {
            self.tick(among);
            (0..6).for_each(|_| self.hop(among));
        }
    }
}

const ALL: [usize; NODES] = [0, 1, 2, 3];

#[test]
fn random_pipelines_keep_their_order_and_see_every_acknowledged_write() {
    let mut hedged = 0;
    for seed in seeds::range(300) {
        let mut dice = Dice::new(seed);
        let mut network = Network::new(NODES, if seed % 4 == 0 { &[] } else { &ALL });
        let mut acknowledged_before = BTreeMap::new();
        let mut slow_links = Vec::new();
        for step in 0..1_500 {
            if step % 300 == 0 {
                let slow = dice.below(NODES);
                slow_links = ALL.into_iter().filter(|_| dice.percent(70)).map(|to| (slow, to)).collect();
            }
            match dice.below(100) {
                0..3 => {
                    let connection = dice.below(2 * NODES);
                    let write_percent = [0, 0, 30, 100][dice.below(4)];
                    for _ in 0..=dice.below(6) {
                        let quorum = if dice.percent(10) { Quorum::strict(2) } else { Quorum::default() };
                        let request =
                            Request { quorum, ..if dice.percent(write_percent) { increment() } else { get() } };
                        let writes = network.answers.values().filter(|answer| matches!(answer, Answer::Written(_)));
                        let least = writes.map(number_in).max().unwrap_or(0);
                        acknowledged_before.insert(network.submit(connection % NODES, connection, request), least);
                    }
                }
                3 => network.tick(&ALL),
                _ => {
                    let link = (dice.below(NODES), dice.below(NODES));
                    for _ in 0..if slow_links.contains(&link) { 0 } else { dice.below(5) } {
                        network.deliver_next(link.0, link.1);
                    }
                }
            }
        }
        network.settle(&ALL);
        let mut last_seen = BTreeMap::new();
        for (id, least) in acknowledged_before {
            let answer = &network.answers[&id];
            let before = last_seen.insert(id.0 >> CONNECTION_SHIFT, number_in(answer)).unwrap_or(0);
            let found = number_in(answer) - i64::from(matches!(answer, Answer::Written(_)));
            assert!(
                found >= before.max(least),
                "seed {seed}: {:x} found {found} after {before}, with {least} acknowledged",
                id.0
            );
        }
        hedged += ALL.map(|at| network.nodes.take_hedges(at).hedged).iter().sum::<u64>();
    }
    assert!(hedged > 0);
}

#[test]
fn round_trips_of_a_pipeline_do_not_depend_on_its_length() {
    for (pattern, most) in
        [("r", [1, 1, 2]), ("w", [1, 1, 2]), ("rw", [2, 2, 5]), ("wr", [2, 2, 5]), ("rrwwr", [2, 2, 5])]
    {
        for (at, most) in [0, 2, 3].into_iter().zip(most) {
            let mut network = Network::new(NODES, &ALL);
            for letter in pattern.chars().cycle().take(200) {
                network.submit(at, 0, if letter == 'r' { get() } else { increment() });
            }
            (0..2 * most).for_each(|_| network.hop(&ALL));
            assert_eq!(network.answers.len(), 200, "{pattern} through node {at}");
        }
    }
}

#[test]
fn write_waits_only_for_the_reads_of_its_own_connection() {
    let mut network = Network::new(3, &ALL[..3]);
    let read = network.submit(0, 1, Request { quorum: Quorum::of(3), ..get() });
    let [own, other] = [1, 2].map(|connection| network.submit(0, connection, increment()));
    network.settle(&[0, 1]);
    assert!(network.answers.keys().eq([&other]));
    network.settle(&[0, 1, 2]);
    assert_eq!([other, read, own].map(|id| number_in(&network.answers[&id])), [1, 1, 2]);
}

/// The coordinator dies after its deltas have reached the third owner, and before its answers have left.
#[test]
fn retried_read_never_sees_a_later_write_of_its_connection() {
    for at in [1, 3] {
        for hops in 0..8 {
            let mut network = Network::new(NODES, &ALL);
            let ids = [get(), increment(), get(), increment()].map(|request| network.submit(at, 0, request));
            (0..hops).for_each(|_| network.hop(&ALL));
            network.deliver_all(0, 2);
            for other in 1..NODES {
                network.handle(other, Event::View(network.nodes.view(other, &ALL[1..])));
            }
            network.settle(&ALL[1..]);
            assert_eq!(number_in(&network.answers[&ids[0]]), 0, "the first read is always retried");
            let second = &network.answers[&ids[2]];
            let has_failed = matches!(second, Answer::Failed(Failure::NoQuorum { .. }));
            // The increment before it is not retried, and may be lost.
            let least = i64::from(matches!(network.answers.get(&ids[1]), Some(Answer::Written(_))));
            assert!(
                has_failed || (least..=1).contains(&number_in(second)),
                "{second:?} through {at} after {hops} hops"
            );
        }
    }
}

#[test]
fn hedged_read_shows_no_less_than_the_coordinator_has_shown() {
    let mut network = Network::new(NODES, &ALL);
    let of_one = |request| Request { quorum: Quorum::of(1), ..request };
    network.submit(0, 1, of_one(increment()));
    let first = network.submit(3, 0, of_one(get()));
    (0..2).for_each(|_| network.hop(&[0, 3]));
    let second = network.submit(3, 0, get());
    network.settle(&ALL[1..]);
    network.settle(&ALL);
    assert_eq!([first, second].map(|id| number_in(&network.answers[&id])), [1, 1]);
}

#[test]
fn listings_show_the_writes_that_their_coordinator_has_missed() {
    let scan = Operation::Scan { from: KeyHash(0), count_keys: 10, conflicts_only: false };
    for has_restarted in [false, true] {
        for at in ALL {
            for operation in [Operation::Count, scan.clone()] {
                let mut nodes = Nodes::new(NODES as u128, Settings::default());
                nodes.up(&ALL[1..]);
                nodes.send(1, increment());
                if has_restarted {
                    nodes.reopen(0);
                }
                nodes.up(&ALL);
                match &nodes.send(at, request("", operation))[..] {
                    [(_, Answer::Count(1, _))] => {}
                    [(_, Answer::Page(keys, ..))] if keys.len() == 1 => {}
                    other => panic!("{other:?} through {at}"),
                }
            }
        }
    }
}

#[test]
fn value_that_has_vanished_from_a_busy_partition_is_not_missed_and_is_restored() {
    let mut network = Network::new(3, &ALL[..3]);
    network.nodes.set_settings(0, Settings { verify_every_ms: 500, ..Settings::default() });
    network.nodes.send(0, request("cart", Operation::Write(Write::Set(b"7".to_vec()))));
    assert_eq!(network.nodes.tamper(1, b'K', b"cart", None), 1);
    network.nodes.process(1, Event::Scrub);
    network.nodes.pass_time(1);
    assert_eq!(number_in(&network.nodes.send(1, Request { key: "cart".into(), ..get() })[0].1), 7);
    for _ in 0..100 {
        network.submit(0, 0, increment());
        network.tick(&ALL[..3]);
        network.hop(&ALL[..3]);
    }
    assert!(network.nodes.contents(1).cells.contains_key(&(b"cart".to_vec(), CellId::value())));
    let repairs: Vec<_> = network.nodes.alarms().into_iter().filter(|alarm| alarm.contains("differ in keys")).collect();
    assert!(matches!(&repairs[..], [only] if only.contains(r#"keys "cart";"#)), "{repairs:?}");
}

#[test]
fn owner_of_a_large_partition_receives_about_what_it_has_missed_under_steady_writes() {
    let set = |key: usize| request(&format!("k{key}"), Operation::Write(Write::Set(vec![key as u8; 500])));
    for hot_keys in [1, 5] {
        let mut network = Network::new(3, &ALL[..3]);
        (0..3).for_each(|at| network.nodes.set_settings(at, Settings { answer_bytes: 8_192, ..Settings::default() }));
        (0..1_000).for_each(|key| drop(network.nodes.send(0, set(key))));
        network.nodes.pass_time(30);
        network.nodes.up(&[0, 1]);
        (0..2_000).for_each(|write| drop(network.nodes.send(0, set(write % hot_keys))));
        network.nodes.up(&[0, 1, 2]);
        let mut bytes = 0;
        for _ in 0..100 {
            network.submit(0, 0, set(0));
            network.tick(&ALL[..3]);
            let pages = network.links.values().flatten().filter(|message| message.is_bulk());
            bytes += pages.map(|page| postcard::to_vec(page).unwrap().len()).sum::<usize>();
            network.hop(&ALL[..3]);
        }
        assert!(network.nodes.contents(2).cells == network.nodes.contents(0).cells);
        assert!(bytes < 100_000, "{bytes} bytes for {hot_keys} keys of 500,000 bytes");
    }
}
