//! Replies while replicas catch up: each must show whole writes only, and with a write all that came before it.
//!
//! Which writes a reply shows is left open here. The [`Rule`]s hold for every causally closed set of whole writes,
//! whichever nodes coordinated them. No write is ever lost, as a restart keeps the store.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use replica::Settings;

use crate::cluster::{Cluster, Outcome, PAGE_BYTES};
use crate::in_parallel;
use crate::network::{Link, Quality};
use crate::paths::Paths;

const TOTAL: i64 = 1_000;
const ACCOUNTS: [&str; 4] = ["ann", "bob", "cy", "di"];
/// The number of members in one `SADD`.
const BATCH: usize = 6;
const BATCH_KEYS: [&str; 3] = ["{t}batch", "{t}done", "{t}spare"];
const TOKENS: [&str; 3] = ["p", "q", "r"];
/// The first sorts before all other keys and the last after them, so that they travel in different pages.
const NOTE_KEYS: [&str; 3] = ["{t}0notes", "{t}notes", "{t}znotes"];
/// Longer than a round of anti-entropy.
const ROUND_MS: u64 = 1_200;
const CONVERGENCE_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rule {
    /// Transfers between the fields of a hash keep their total.
    HashKeepsTotal,
    /// Transfers between strings keep their total.
    StringsKeepTotal,
    /// A set has all members of an `SADD` or none, also after `RENAME` and `COPY`.
    BatchIsWhole,
    /// A member that `SMOVE` takes from one set to another is in at least one of them.
    MovedMemberStays,
    /// Two keys that transactions and scripts set and delete together exist together.
    PairOfTransactionIsWhole,
    /// The same for `MSET` and `DEL`.
    PairOfCommandIsWhole,
    /// A note is shown with the earlier notes of its coordinator.
    NoteFollowsItsCoordinator,
    /// A note is shown with the notes that its script or transaction has read.
    NoteFollowsWhatItRead,
    /// A node that reaches an owner answers, with the exceptions in [`Run::run`].
    Answers,
    /// After the heal, all owners have the same data, with every write in it.
    Converges,
}

/// A member that is added to one of [`NOTE_KEYS`] and never removed. Its name is its index among the notes.
struct AddedMember {
    key: &'static str,
    /// `None` if no node made the write.
    coordinator: Option<usize>,
    has_read: Vec<usize>,
}

/// What a seed has done, and the rules that it has broken.
struct Report {
    seed: u64,
    log: Vec<String>,
    broken: BTreeSet<Rule>,
}

impl Drop for Report {
    fn drop(&mut self) {
        if std::thread::panicking() && self.broken.is_empty() {
            eprintln!("seed {} panicked after:\n{}", self.seed, self.log.join("\n"));
        }
    }
}

struct Run {
    cluster: Cluster,
    rng: Rng,
    nodes: usize,
    batches: usize,
    restarts: usize,
    notes: Vec<AddedMember>,
    /// The balances after all transfers that were made, in the hash and in the strings.
    balances: [[i64; ACCOUNTS.len()]; 2],
    report: Report,
}

fn name(node: usize) -> char {
    char::from(b'a' + node as u8)
}

fn account_keys() -> [String; ACCOUNTS.len()] {
    ACCOUNTS.map(|account| format!("{{t}}{account}"))
}

/// The same command for each key, as the body of a transaction or script.
fn for_each(command: &str, keys: &[impl AsRef<str>]) -> String {
    keys.iter().map(|key| format!("{command} {}", key.as_ref())).collect::<Vec<_>>().join(" | ")
}

fn numbers<T: std::str::FromStr>(reply: &[String]) -> Vec<T> {
    reply.iter().filter_map(|word| word.parse().ok()).collect()
}

/// The node that made a command's events, if it had any. No key here has a TTL, so no batch is a sweep.
fn coordinator(outcome: &Outcome) -> Option<usize> {
    outcome.batches.first().map(|batch| batch.node)
}

fn is_error(word: &str) -> bool {
    word.starts_with('-') && word.parse::<i64>().is_err()
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let nodes = if rng.bool() { 3 } else { 5 };
        let zones = rng.usize(1..=3);
        let skews_ms: Vec<u64> = (0..nodes).map(|_| rng.u64(..400)).collect();
        let answer_bytes = PAGE_BYTES[seed as usize % PAGE_BYTES.len()];
        // Without a log, whatever is missing is streamed.
        let log_bytes = if rng.u8(..4) == 0 { 0 } else { Settings::default().log_bytes };
        let paths = Paths::of_seed(seed);
        let mut cluster =
            Cluster::with(&skews_ms, zones, paths, Settings { answer_bytes, log_bytes, ..Settings::default() });
        cluster.network.rng = rng.fork();
        cluster.is_due_work_slow = true;
        let head =
            format!("{nodes} nodes, {zones} zones, pages of {answer_bytes} bytes, logs of {log_bytes} bytes{paths}");
        let report = Report { seed, log: vec![head], broken: BTreeSet::new() };
        let balances = [[TOTAL, 0, 0, 0]; 2];
        Self { cluster, rng, nodes, batches: 0, restarts: 0, notes: Vec::new(), balances, report }
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.rng.usize(..all.len())]
    }

    /// Two different numbers below `end`.
    fn two_below(&mut self, end: usize) -> (usize, usize) {
        let one = self.rng.usize(..end);
        (one, (one + self.rng.usize(1..end)) % end)
    }

    fn any_node(&mut self) -> usize {
        self.rng.usize(..self.nodes)
    }

    fn any_owner(&mut self) -> usize {
        self.rng.usize(self.nodes - 3..self.nodes)
    }

    fn reaches_owner(&self, node: usize) -> bool {
        !self.cluster.owners(node).is_empty()
    }

    /// The log ends with the first broken rule.
    fn log(&mut self, line: String) {
        if self.report.broken.is_empty() {
            self.report.log.push(format!("{:>6} ms  {line}", self.cluster.now_ms()));
        }
    }

    fn check(&mut self, rule: Rule, holds: bool) {
        if !holds {
            self.log(format!("^ breaks {rule:?}"));
            self.report.broken.insert(rule);
        }
    }

    /// Runs a command, and checks that it is answered. With zones, a few commands count the owners of all of them.
    fn run(&mut self, node: usize, options: &str, command: &str) -> Outcome {
        let is_global = self.cluster.zones > 1 && self.rng.u8(..6) == 0;
        let options = format!("{options}{}", if is_global { "LOCALITY CLUSTER " } else { "" });
        let whole = if options.is_empty() { command.to_owned() } else { format!("DOT.WITH {options}{command}") };
        let lost_before = self.cluster.network.lost_deltas;
        let outcome = self.cluster.run(node, &whole);
        self.log(format!("{}: {whole} => {}", name(node), outcome.reply.join(" ")));
        // A write may miss its quorum if its own delta is lost. The loss of an earlier delta or of a page is no excuse.
        let has_lost_delta = coordinator(&outcome).is_some() && self.cluster.network.lost_deltas > lost_before;
        let is_expected = |error: &String| match error.as_str() {
            "-NOQUORUM" => !self.reaches_owner(node) || has_lost_delta,
            // There may be nothing to rename.
            "-ERR" => command.starts_with("RENAME"),
            _ => false,
        };
        self.check(Rule::Answers, outcome.reply.iter().filter(|word| is_error(word)).all(is_expected));
        outcome
    }

    fn write(&mut self, node: usize, command: &str) -> Outcome {
        self.run(node, "", command)
    }

    /// Runs a read, with the default quorum or with one node, and gives the reply unless it is an error.
    fn read(&mut self, node: usize, command: &str) -> Option<Vec<String>> {
        let options = self.pick(&["", "R 1 "]);
        let reply = self.run(node, options, command).reply;
        Some(reply).filter(|reply| !reply.iter().any(|word| is_error(word)))
    }

    // Writes

    fn open(&mut self) {
        let owner = self.any_owner();
        self.write(owner, &format!("HSET {{t}}bank ann {TOTAL} bob 0 cy 0 di 0"));
        self.write(owner, &format!("MSET {{t}}ann {TOTAL} {{t}}bob 0 {{t}}cy 0 {{t}}di 0"));
        self.write(owner, &format!("SADD {{t}}left {}", TOKENS.join(" ")));
        self.cluster.advance(ROUND_MS);
    }

    fn write_anything(&mut self) {
        let node = self.any_node();
        // A stand-in may hold a part of a write, so it is given only writes that do not depend on what it holds.
        let kinds = if self.reaches_owner(node) { 12 } else { 5 };
        match self.rng.u8(..kinds) {
            0..4 => self.transfer(node),
            4 => self.add_batch(node),
            5 => self.move_batches(node),
            6 => self.move_token(node),
            7 => self.write_pair(node),
            _ => self.add_note(node),
        }
    }

    fn transfer(&mut self, node: usize) {
        let (from, to) = self.two_below(ACCOUNTS.len());
        let amount = self.rng.i64(1..100);
        let bank = self.rng.usize(..2);
        let add = ["HINCRBY {t}bank ", "INCRBY {t}"][bank];
        let form = self.pick(&["MULTI", "EVAL"]);
        let command = format!("{form} {add}{} -{amount} | {add}{} {amount}", ACCOUNTS[from], ACCOUNTS[to]);
        if coordinator(&self.write(node, &command)).is_some() {
            self.balances[bank][from] -= amount;
            self.balances[bank][to] += amount;
        }
    }

    /// The members of different batches alternate in the order of the set.
    fn add_batch(&mut self, node: usize) {
        self.batches += 1;
        let members: Vec<String> = (0..BATCH).map(|member| format!("{member}/{}", self.batches)).collect();
        self.write(node, &format!("SADD {} {}", BATCH_KEYS[0], members.join(" ")));
    }

    fn move_batches(&mut self, node: usize) {
        let from = self.pick(&[BATCH_KEYS[0], BATCH_KEYS[0], BATCH_KEYS[1]]);
        let to = if from == BATCH_KEYS[0] { BATCH_KEYS[1] } else { BATCH_KEYS[2] };
        let command = if self.rng.bool() { format!("RENAME {from} {to}") } else { format!("COPY {from} {to} REPLACE") };
        self.write(node, &command);
    }

    fn move_token(&mut self, node: usize) {
        let keys = self.pick(&["{t}left {t}right", "{t}left {t}right", "{t}right {t}left"]);
        let token = self.pick(&TOKENS);
        self.write(node, &format!("SMOVE {keys} {token}"));
    }

    fn write_pair(&mut self, node: usize) {
        let command = self.pick(&[
            "MULTI SET {t}1pair v | SET {t}pair v",
            "EVAL SET {t}1pair v | SET {t}pair v",
            "MULTI DEL {t}1pair | DEL {t}pair",
            "MSET {t}2twin v {t}twin v",
            "MSET {t}2twin v {t}twin v",
            "DEL {t}2twin {t}twin",
        ]);
        self.write(node, command);
    }

    fn add_note(&mut self, node: usize) {
        let key = self.pick(&NOTE_KEYS);
        let add = format!("SADD {key} {}", self.notes.len());
        let command = match self.pick(&[None, None, Some("EVAL"), Some("MULTI")]) {
            Some(form) => format!("{form} {} | {add}", for_each("SMEMBERS", &NOTE_KEYS)),
            None => add,
        };
        let outcome = self.write(node, &command);
        let has_read = numbers(&outcome.reply[..outcome.reply.len() - 1]);
        self.notes.push(AddedMember { key, coordinator: coordinator(&outcome), has_read });
    }

    // Reads

    /// Replies of a node that reaches no owner are outside the guarantee.
    fn read_anything(&mut self, node: usize) {
        if !self.reaches_owner(node) {
            return;
        }
        match self.rng.u8(..10) {
            0..2 => self.read_hash(node),
            2..4 => self.read_strings(node),
            4..6 => self.read_batches(node),
            6 => self.read_tokens(node),
            7 => self.read_pair(node),
            _ => self.read_notes(node),
        }
    }

    /// Reads several keys with one command, or one by one in a transaction or script.
    fn read_keys(&mut self, node: usize, all: &str, each: &str, keys: &[impl AsRef<str>]) -> Option<Vec<String>> {
        let command = match self.pick(&[None, None, None, Some("MULTI"), Some("EVAL"), Some("EVAL_RO")]) {
            Some(form) => format!("{form} {}", for_each(each, keys)),
            None => format!("{all} {}", keys.iter().map(AsRef::as_ref).collect::<Vec<_>>().join(" ")),
        };
        self.read(node, &command)
    }

    fn read_hash(&mut self, node: usize) {
        let command = self.pick(&[
            "HGETALL {t}bank",
            "HVALS {t}bank",
            "HMGET {t}bank ann bob cy di",
            "EVAL_RO HGETALL {t}bank",
            "MULTI HMGET {t}bank ann bob | HMGET {t}bank cy di",
        ]);
        let Some(reply) = self.read(node, command) else { return };
        self.check(Rule::HashKeepsTotal, numbers::<i64>(&reply).iter().sum::<i64>() == TOTAL);
    }

    fn read_strings(&mut self, node: usize) {
        let Some(reply) = self.read_keys(node, "MGET", "GET", &account_keys()) else { return };
        self.check(Rule::StringsKeepTotal, numbers::<i64>(&reply).iter().sum::<i64>() == TOTAL);
    }

    fn read_batches(&mut self, node: usize) {
        let key = self.pick(&[BATCH_KEYS[0], BATCH_KEYS[0], BATCH_KEYS[1], BATCH_KEYS[2]]);
        let command = self.pick(&["SMEMBERS", "SMEMBERS", "SCARD", "EVAL_RO SMEMBERS", "SINTER {t}batch"]);
        let Some(reply) = self.read(node, &format!("{command} {key}")) else { return };
        self.check_batches(&reply);
    }

    /// Checks the members of a set, or their number.
    fn check_batches(&mut self, reply: &[String]) {
        let mut sizes = BTreeMap::<&str, usize>::new();
        for (_, batch) in reply.iter().filter_map(|member| member.split_once('/')) {
            *sizes.entry(batch).or_default() += 1;
        }
        let mut sizes = sizes.into_values().chain(numbers(reply));
        self.check(Rule::BatchIsWhole, sizes.all(|size| size.is_multiple_of(BATCH)));
    }

    fn read_tokens(&mut self, node: usize) {
        let Some(reply) = self.read_keys(node, "SUNION", "SMEMBERS", &["{t}left", "{t}right"]) else { return };
        self.check(Rule::MovedMemberStays, TOKENS.iter().all(|token| reply.iter().any(|member| member == token)));
    }

    fn read_pair(&mut self, node: usize) {
        let (rule, keys) = self.pick(&[
            (Rule::PairOfTransactionIsWhole, ["{t}1pair", "{t}pair"]),
            (Rule::PairOfCommandIsWhole, ["{t}2twin", "{t}twin"]),
        ]);
        let Some(reply) = self.read_keys(node, "EXISTS", "EXISTS", &keys) else { return };
        self.check(rule, numbers::<u8>(&reply).iter().sum::<u8>() != 1);
    }

    fn read_notes(&mut self, node: usize) {
        let one = [self.pick(&NOTE_KEYS)];
        let keys = if self.rng.u8(..4) == 0 { &one[..] } else { &NOTE_KEYS[..] };
        let Some(reply) = self.read_keys(node, "SUNION", "SMEMBERS", keys) else { return };
        let shown: Vec<usize> = numbers(&reply);
        let notes = &self.notes;
        let is_missing = |note: usize| keys.contains(&notes[note].key) && !shown.contains(&note);
        let lacks_earlier =
            |note: &usize| (0..*note).any(|it| notes[it].coordinator == notes[*note].coordinator && is_missing(it));
        let follows_coordinator = !shown.iter().any(lacks_earlier);
        let follows_reads = !shown.iter().flat_map(|note| &notes[*note].has_read).any(|read| is_missing(*read));
        self.check(Rule::NoteFollowsItsCoordinator, follows_coordinator);
        self.check(Rule::NoteFollowsWhatItRead, follows_reads);
    }

    // Faults

    fn change_quality(&mut self) {
        let quality = Quality {
            message_ms: self.pick(&[0, 0, 2, 10]),
            page_ms: self.pick(&[5, 30, 80]),
            late_percent: self.pick(&[0, 10, 30]),
            lost_percent: self.pick(&[0, 0, 10, 25]),
        };
        self.log(format!("{quality:?}"));
        self.cluster.network.quality = quality;
    }

    fn isolate(&mut self, nodes: &[usize]) {
        self.log(format!("cut {}", nodes.iter().map(|node| name(*node)).collect::<String>()));
        self.cluster.split(nodes);
    }

    fn cut_link(&mut self, one: usize, other: usize) {
        self.log(format!("cut the link between {} and {}", name(one), name(other)));
        self.cluster.cut_link(one, other);
    }

    fn heal(&mut self) {
        self.log("heal".to_owned());
        self.cluster.network.heal();
        self.cluster.split(&[]);
    }

    fn restart(&mut self, node: usize) {
        if self.restarts < Cluster::MAX_RESTARTS {
            self.restarts += 1;
            self.log(format!("restart {}", name(node)));
            self.cluster.restart(node);
        }
    }

    /// Cuts some links, or leaves the replicas to fall behind by lost and late deltas alone.
    fn cut_anything(&mut self) {
        let (owner, node) = (self.any_owner(), self.any_node());
        let (one, other) = self.two_below(3);
        match self.rng.u8(..8) {
            0..3 => self.isolate(&[owner]),
            3 => self.isolate(&[owner, node]),
            4 => self.isolate(&[node]),
            5..7 => self.cut_link(self.nodes - 1 - one, self.nodes - 1 - other),
            _ => {}
        }
    }

    /// Disturbs the transfer to which a page belongs, or lets it go on.
    fn interrupt(&mut self, Link { from, to }: Link) {
        match self.rng.u8(..16) {
            0..2 => self.isolate(&[to]),
            2..4 => self.cut_link(from, to),
            4 => self.restart(to),
            5 => {
                self.isolate(&[to]);
                self.restart(to);
            }
            6 => self.restart(from),
            _ => {}
        }
    }

    // Phases

    fn diverge(&mut self) {
        self.change_quality();
        self.cut_anything();
        for _ in 0..self.rng.u8(4..14) {
            self.write_anything();
            if self.rng.u8(..3) == 0 {
                let node = self.any_node();
                self.read_anything(node);
            }
        }
        let pause_ms = self.pick(&[0, 0, 100, ROUND_MS]);
        self.cluster.advance(pause_ms);
    }

    /// Reads and writes between the pages of the transfers that follow a heal.
    fn catch_up(&mut self) {
        self.heal();
        // These deltas arrive ahead of those that were missed.
        for _ in 0..self.rng.u8(..3) {
            self.write_anything();
        }
        if self.rng.u8(..4) == 0 {
            self.cut_anything();
        }
        for _ in 0..self.rng.u8(2..7) {
            let pages = self.rng.u8(1..4);
            let page = (0..pages).map_while(|_| self.cluster.advance_to_next_page(ROUND_MS)).last();
            if let Some(link) = page {
                self.log(format!("{} has received a page from {}", name(link.to), name(link.from)));
                // Its receiver may be in the middle of applying it.
                self.cluster.advance(self.rng.u64(..3));
                self.interrupt(link);
            }
            let receiver = page.map_or_else(|| self.any_owner(), |link| link.to);
            for node in [receiver, receiver, self.any_node()] {
                self.read_anything(node);
            }
            match self.rng.u8(..8) {
                0 => self.move_batches_if_reachable(receiver),
                1..4 => self.write_anything(),
                4 => self.heal(),
                _ => {}
            }
            if page.is_none() {
                break;
            }
        }
    }

    fn move_batches_if_reachable(&mut self, node: usize) {
        if self.reaches_owner(node) {
            self.move_batches(node);
        }
    }

    fn converge(&mut self) {
        self.heal();
        self.cluster.network.quality = Quality::default();
        let deadline_ms = self.cluster.now_ms() + CONVERGENCE_MS;
        while !self.cluster.has_converged() && self.cluster.now_ms() < deadline_ms {
            self.cluster.advance(ROUND_MS);
        }
        self.log("the owners are compared".to_owned());
        self.check(Rule::Converges, self.cluster.has_converged());
        let node = self.any_node();
        let balances = format!("MULTI HMGET {{t}}bank {} | MGET {}", ACCOUNTS.join(" "), account_keys().join(" "));
        if let Some(reply) = self.read(node, &balances) {
            self.check(Rule::Converges, numbers::<i64>(&reply) == self.balances.concat());
        }
        if let Some(reply) = self.read_keys(node, "SUNION", "SMEMBERS", &NOTE_KEYS) {
            let written = self.notes.iter().filter(|note| note.coordinator.is_some()).count();
            self.check(Rule::Converges, reply.len() == written);
        }
        for key in BATCH_KEYS {
            let reply = self.read(node, &format!("SMEMBERS {key}")).unwrap_or_default();
            self.check_batches(&reply);
        }
    }
}

/// Runs a seed, and reports it if it breaks a rule.
fn failure(seed: u64) -> Option<Report> {
    let mut run = Run::new(seed);
    run.open();
    for _ in 0..3 {
        run.diverge();
        run.catch_up();
    }
    run.converge();
    Some(run.report).filter(|report| !report.broken.is_empty())
}

#[test]
fn replies_during_catch_up_show_whole_writes_in_causal_order() {
    let failures = in_parallel(seeds::range(50), usize::MAX, failure);
    let Some(shortest) = failures.iter().min_by_key(|report| (report.log.len(), report.seed)) else { return };
    let mut by_rule = BTreeMap::<Rule, BTreeSet<u64>>::new();
    for report in &failures {
        for rule in &report.broken {
            by_rule.entry(*rule).or_default().insert(report.seed);
        }
    }
    let line = |(rule, seeds): (&Rule, &BTreeSet<u64>)| {
        format!("{rule:?}: {} seeds, such as {:?}\n", seeds.len(), seeds.iter().take(5).collect::<Vec<_>>())
    };
    let summary: String = by_rule.iter().map(line).collect();
    panic!("{} seeds fail.\n{summary}\nSeed {}: {}", failures.len(), shortest.seed, shortest.log.join("\n"));
}
