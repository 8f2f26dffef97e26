//! Targets for sequences and text, against collaborative editing libraries. These are in a separate package, [`peers`],
//! so that other builds do not need them. It is built on first use, which takes minutes, and runs as a child process.
//!
//! [`peers`]: ../peers/src/main.rs

use std::process::Command;
use std::time::{Duration, Instant};

use causal::Minter;
use crdt::{ActorId, Durable, Memory, Options, Replica, Seq, State, Storage as _, Text};

use crate::{median, print};

/// Fewer rounds than elsewhere, because some peers take seconds per round.
const ROUNDS: usize = 5;
const SEQ_INSERTS: usize = 20_000;

/// Position, characters deleted there, then text inserted there.
struct Edit {
    at: usize,
    deleted: usize,
    inserted: String,
}

struct TextRun {
    edit: Duration,
    /// Decoding the file and reading the whole text out of it.
    load: Duration,
    bytes: usize,
    text: String,
}

/// Runs the `peers` program and returns its output.
fn peers(arguments: &[&str]) -> String {
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/peers/Cargo.toml");
    let target = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/peers");
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["run", "--quiet", "--release", "--locked", "--manifest-path", manifest, "--target-dir", target, "--"]);
    let output = cargo.args(arguments).stderr(std::process::Stdio::inherit()).output().expect("cargo runs");
    assert!(output.status.success(), "the peers failed at {arguments:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// Runs a peer and returns the median of each output column.
pub(crate) fn medians<const COLUMNS: usize>(target: &str, peer: &str, rounds: usize) -> [f64; COLUMNS] {
    let lines = peers(&[target, peer, &rounds.to_string()]);
    let rows: Vec<Vec<f64>> =
        lines.lines().map(|line| line.split(' ').map(|number| number.parse().expect("a number")).collect()).collect();
    std::array::from_fn(|column| median(rows.iter().map(|row| row[column]).collect()))
}

fn trace() -> Vec<Edit> {
    let parse = |line: &str| {
        let mut parts = line.splitn(3, ' ');
        let mut next = || parts.next().expect("three parts");
        let (at, deleted) = (next().parse().expect("a number"), next().parse().expect("a number"));
        Edit { at, deleted, inserted: next().to_owned() }
    };
    peers(&["trace"]).split_terminator('\0').map(parse).collect()
}

/// Where to insert into a list of 0, 1, 2... elements, by xorshift64.
pub(crate) fn positions(count: usize) -> Vec<usize> {
    let mut state = 0x9E37_79B9_7F4A_7C15_u64;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    (0..count).map(|len| (next() % (len as u64 + 1)) as usize).collect()
}

fn timed<T>(work: impl FnOnce() -> T) -> (Duration, T) {
    let start = Instant::now();
    let result = work();
    (start.elapsed(), result)
}

fn our_seq_insert(positions: &[usize]) -> Duration {
    let mut list = Replica::<Seq<u64, i64>>::new(Minter::once(1));
    let (time, ()) = timed(|| {
        for (value, at) in positions.iter().enumerate() {
            drop(std::hint::black_box(list.edit(|list| list.insert(*at, [value as i64]))));
        }
    });
    assert_eq!(list.len(), positions.len());
    time
}

impl Edit {
    fn make<A: causal::Actor>(&self, text: &mut crdt::Edit<'_, Text<A>>) -> Result<(), crdt::Error<A>> {
        text.splice(crdt::Unit::Char, self.at..self.at + self.deleted, &self.inserted)
    }
}

/// Applies each edit separately, building its delta, and encoding that as an update if `makes_updates`.
fn our_text_edit(edits: &[Edit], makes_updates: bool) -> TextRun {
    let mut text = Replica::<Text<u64>>::new(Minter::once(1));
    let (edit, ()) = timed(|| {
        for edit in edits {
            let delta = text.edit(|text| edit.make(text)).expect("a range within the text");
            drop(std::hint::black_box((makes_updates.then(|| delta.to_bytes()), delta)));
        }
    });
    let file = text.state().save();
    let (load, text) = timed(|| State::<Text<u64>>::load(&file).expect("the file just made").to_string());
    TextRun { edit, load, bytes: file.len(), text }
}

/// 20,000 insertions at random positions. The peers commit once at the end; this crate commits each insertion.
pub(crate) fn seq_insert() {
    let positions = positions(SEQ_INSERTS);
    let each = |time: Duration| time.as_nanos() as f64 / SEQ_INSERTS as f64;
    let ours = median((0..ROUNDS).map(|_| each(our_seq_insert(&positions))).collect());
    for (name, peer, rounds) in
        [("seq-insert", "loro", ROUNDS), ("seq-insert/automerge", "automerge", 1), ("seq-insert/yrs", "yrs", 1)]
    {
        let [peer] = medians("seq-insert", peer, rounds);
        print(name, (ours, peer));
    }
}

/// Replays the trace edit by edit, then measures the file's size and load time (microseconds).
pub(crate) fn text_edit() {
    let edits = trace();
    assert_eq!(edits.len(), 259_778, "unexpected trace length");
    let runs: Vec<TextRun> = (0..ROUNDS).map(|_| our_text_edit(&edits, false)).collect();
    assert!(runs.iter().all(|run| run.text.len() == 104_852), "unexpected final text");
    let each = median(runs.iter().map(|run| run.edit.as_nanos() as f64 / edits.len() as f64).collect());
    let load = median(runs.iter().map(|run| run.load.as_nanos() as f64 / 1_000.0).collect());
    for (suffix, peer, rounds) in
        [("", "diamond-types", ROUNDS), ("/loro", "loro", ROUNDS), ("/automerge", "automerge", 1), ("/yrs", "yrs", 1)]
    {
        let [peer_each, peer_bytes, peer_load] = medians("text-edit", peer, rounds);
        print(&format!("text-edit{suffix}"), (each, peer_each));
        print(&format!("text-file{suffix}"), (runs[0].bytes as f64, peer_bytes));
        print(&format!("text-load-us{suffix}"), (load, peer_load));
    }
}

fn nanoseconds_each(count: usize, mut round: impl FnMut() -> Duration) -> f64 {
    median((0..ROUNDS).map(|_| round().as_nanos() as f64 / count as f64).collect())
}

/// The trace with an encoded update for each edit.
pub(crate) fn text_updates() {
    let edits = trace();
    let [peer] = medians("text-edit", "loro-updates", ROUNDS);
    print("text-updates/loro", (nanoseconds_each(edits.len(), || our_text_edit(&edits, true).edit), peer));
}

/// The trace in a `Durable` in memory, against a `Replica`. The time is that of a burst. The file is the largest in the last
/// thousand edits, which a user types at five a second.
pub(crate) fn durable_text() {
    let edits = trace();
    let burst = || {
        let mut text = Durable::<Text, _>::in_memory();
        timed(|| edits.iter().for_each(|edit| text.edit(|text| edit.make(text)).expect("a range within the text"))).0
    };
    let plain = nanoseconds_each(edits.len(), || our_text_edit(&edits, false).edit);
    print("durable-edit", (nanoseconds_each(edits.len(), burst), plain));

    let (mut storage, mut times_ms) = (Memory::default(), (1_800_000_000_000..).step_by(200));
    let options = Options::new(move || times_ms.next().unwrap_or_default(), ActorId::random);
    let mut text = Durable::<Text, _>::open_with(storage.clone(), options).expect("an empty storage");
    let sizes = edits.iter().enumerate().filter_map(|(at, edit)| {
        text.edit(|text| edit.make(text)).expect("a range within the text");
        (at + 1_000 >= edits.len()).then(|| storage.load().ok().flatten().map(|file| file.bytes.len()))?
    });
    print("durable-file", (sizes.max().unwrap_or_default() as f64, our_text_edit(&edits, false).bytes as f64));
}

/// A keystroke near the end of 300,000 characters with a subscriber, against none.
pub(crate) fn subscribed_text() {
    const KEYS: usize = 10_000;
    let round = |subscribes: bool| {
        let mut text = Durable::<Text, _>::in_memory();
        text.edit(|text| text.push(&"wörd ".repeat(60_000))).and(text.compact(&[])).expect("memory does not fail");
        let events = subscribes.then(|| text.subscribe());
        let press = |at| {
            text.edit(|text| text.insert(290_000 + at, "x")).expect("an index within the text");
            events.iter().for_each(|events| drop(std::hint::black_box(events.try_recv())));
        };
        timed(|| (0..KEYS).for_each(press)).0
    };
    print("text-subscribed", (nanoseconds_each(KEYS, || round(true)), nanoseconds_each(KEYS, || round(false))));
}
