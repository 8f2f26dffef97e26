//! Repeats every write of `rows.txt` on three nodes. With the same live data, it must cost as much later as at first.

use std::sync::LazyLock;

use server::internals;
use server::internals::resp::Reply;

use super::meter::{Cost, Costs};
use super::nodes::Nodes;
use super::{Row, add_shared_data, fixture, rows};

const SIZE: usize = 10;
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// A life has this many periods. The last quarter is compared with the first.
const PERIODS: usize = 36;
static CYCLES_PER_PERIOD: LazyLock<usize> = LazyLock::new(|| (seeds::range(2_000).count() / PERIODS).max(3));

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Life {
    Busy,
    /// In each period a node restarts, and a day passes.
    Restarts,
    NodeDown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cycle {
    /// The write alone.
    Repeat,
    /// Fill the key, write, and delete it.
    Reuse,
    /// Fill a new key each time, write, and delete it.
    Churn,
}

const STORED: &str = "bytes stored";
const LOGGED: &str = "bytes logged";
const EXPORTED: &str = "bytes exported";
/// A document gains an actor with each restart of a node that edits it. Reusing one could lose edits, as the
/// test `nodes_that_share_an_actor_lose_an_edit` of `crdt` shows.
const ACTOR_BYTES: u64 = 60;

/// The name of each figure, and a growth that is too little to count.
const FIGURES: [(&str, u64); 7] = [
    (STORED, 60),
    // The stored bytes of a document rise and fall with its log of changes, which hides a slow growth.
    (EXPORTED, 60),
    ("intervals in the clock", 3),
    ("bytes of context", 100),
    (LOGGED, 200),
    ("records", 20),
    ("bytes allocated", 20_000),
];
type Figures = [u64; FIGURES.len()];

struct Subject<'r> {
    row: &'r Row,
    cycle: Cycle,
    fill: Vec<String>,
    nodes: Nodes,
    count: usize,
}

fn bytes_in(reply: &Reply) -> u64 {
    match reply {
        Reply::Bulk(bytes) => bytes.len() as u64,
        Reply::Array(all) => all.iter().map(bytes_in).sum(),
        Reply::Map(pairs) => pairs.iter().map(|(_, value)| bytes_in(value)).sum(),
        _ => 0,
    }
}

impl Subject<'_> {
    fn attempt(&mut self, command: &str) -> Reply {
        let suffix = if self.cycle == Cycle::Churn { format!("{:05}", self.count) } else { String::new() };
        let word = |word| match word {
            "k" | "d" => format!("{word}{suffix}"),
            "<middle>" => (SIZE / 2).to_string(),
            _ => word.to_owned(),
        };
        self.nodes.attempt(&Vec::from_iter(command.split(' ').map(word)).join(" "))
    }

    fn run_cycle(&mut self) -> Costs {
        self.count += 1;
        let is_fresh = self.attempt("EXISTS k") == Reply::Integer(0);
        for command in self.fill.clone().iter().filter(|_| is_fresh) {
            self.attempt(command);
        }
        Costs::take();
        for command in self.row.command.split("; ") {
            let reply = self.attempt(command);
            assert!(self.cycle == Cycle::Repeat || !reply.is_error(), "{command}: {reply:?}");
        }
        if self.cycle != Cycle::Repeat {
            self.attempt(if self.row.name() == "MOVE" { "FLUSHALL" } else { "DEL k d" });
        }
        let costs = Costs::take();
        if self.row.name() == "DOT.SET" {
            // The deletion has displaced its sibling.
            self.attempt("DOT.FORGET k");
        }
        costs
    }

    fn live_bytes(&mut self) -> u64 {
        bytes_in(&self.attempt("DUMP k")) + bytes_in(&self.attempt("DUMP d"))
    }

    fn context_bytes(&mut self) -> u64 {
        let mut bytes = 0;
        for cell in ["k", "d", "k FIELD m7", "k MEMBER m7"] {
            if let Reply::Map(pairs) = self.attempt(&format!("DOT.GET {cell}"))
                && let Reply::Bulk(context) = &pairs[0].1
            {
                bytes += context.len() as u64;
            }
        }
        bytes
    }

    fn live_through(&mut self, life: Life, period: usize) -> Figures {
        let mut cycles = *CYCLES_PER_PERIOD;
        if life == Life::Restarts {
            self.nodes.stop(period % 3);
            // A node sums its inexact amounts after 16. The second owner must get there in the first quarter.
            for _ in 0..if self.cycle == Cycle::Repeat { 6 } else { 1 } {
                self.run_cycle();
            }
            self.nodes.resume();
            self.nodes.advance_wall_clock(DAY_MS);
            self.nodes.tick(10);
            self.run_cycle();
            self.nodes.tick(50);
            cycles = 3;
        }
        self.nodes.tick(1);
        // The least costs leave out what is amortized.
        let costs = (0..cycles).map(|_| self.run_cycle()).reduce(Costs::min).unwrap();
        let (stored, intervals) = self.nodes.stored();
        [
            stored,
            bytes_in(&self.attempt("DOT.EXPORT k")),
            intervals,
            self.context_bytes(),
            costs.of(Cost::Logged),
            costs.of(Cost::Records),
            costs.of(Cost::Allocated),
        ]
    }
}

/// Describes the first figure that has grown.
fn fault(row: &Row, cycle: Cycle, life: Life) -> Option<String> {
    let fill = if row.fixture == "sketch" { vec!["PFADD k m1".to_owned()] } else { fixture(row.fixture, SIZE).0 };
    let nodes = Nodes::new(3);
    let mut subject = Subject { row, cycle, fill, nodes, count: 0 };
    add_shared_data(&mut subject.nodes);
    if life == Life::NodeDown {
        subject.nodes.stop(2);
    }
    subject.run_cycle();
    let live_bytes = subject.live_bytes();
    let mut history = Vec::new();
    for period in 0..PERIODS {
        history.push(subject.live_through(life, period));
        // A write that adds data, such as a push, is checked by the other cycles. A number gains a few digits.
        if subject.live_bytes() > live_bytes + 20 {
            assert_eq!(cycle, Cycle::Repeat);
            return None;
        }
    }
    // Many figures rise and fall, as a log does that is compacted.
    FIGURES.iter().enumerate().find_map(|(at, (name, slack))| {
        let early = history[..PERIODS / 4].iter().map(|figures| figures[at]).max()?;
        let late = history[PERIODS * 3 / 4..].iter().map(|figures| figures[at]).min()?;
        let copies_of_actors = match *name {
            _ if life != Life::Restarts || row.fixture != "json" => 0,
            STORED | EXPORTED => 1,
            // Each node logs the whole document.
            LOGGED if row.name() == "JSON.COMPACT" => 3,
            _ => 0,
        };
        // The three cores share one cache of documents, so each restart counts.
        let actors_bytes = copies_of_actors * ACTOR_BYTES * (PERIODS / 2 + 1) as u64;
        (late > early + early / 8 + slack + actors_bytes)
            .then(|| format!("{} on a {}, {cycle:?}: {late} {name}, from {early}", row.command, row.fixture))
    })
}

fn check(life: Life, cycles: &[Cycle]) {
    let mut rows = rows();
    rows.retain(|row| internals::find(row.name().as_bytes()).unwrap().flags.contains(&"write"));
    // An upload cannot be repeated.
    rows.retain(|row| row.name() != "DOT.PUSH");
    // These add to the history, which only the sweep of a real node bounds.
    rows.retain(|row| !["DOT.RESTORE", "DOT.UNDO"].contains(&row.name()));
    assert!(rows.len() > 120, "{}", rows.len());
    // Its row gives no context.
    let adds_sibling = |row: &Row, cycle| row.name() == "DOT.SET" && cycle == Cycle::Repeat;
    let mut faults = Vec::new();
    for row in &rows {
        faults.extend(cycles.iter().filter(|it| !adds_sibling(row, **it)).filter_map(|it| fault(row, *it, life)));
    }
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
#[ignore = "long: needs an optimized build"]
fn no_write_gets_dearer_with_use() {
    check(Life::Busy, &[Cycle::Repeat, Cycle::Reuse]);
}

#[test]
#[ignore = "long: needs an optimized build"]
fn no_write_gets_dearer_with_restarts() {
    check(Life::Restarts, &[Cycle::Repeat, Cycle::Reuse]);
}

#[test]
#[ignore = "long: needs an optimized build"]
fn no_write_leaves_anything_behind_while_a_node_is_down() {
    check(Life::NodeDown, &[Cycle::Repeat, Cycle::Churn]);
}
