//! A bank on real processes. Transfers keep its total in every reply, while links fail and nodes restart.
//!
//! `DOTTED_BANK_ROUNDS=N` sets the number of rounds of faults, each of about three seconds.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use fastrand::Rng;

use crate::support::{Client, Process, TIMEOUT, Value, chained_nodes, in_memory, until_synced, values_of};

const TOTAL: i64 = 1_000;
const NAMES: [&str; 3] = ["a", "b", "c"];
const ACCOUNTS: [&str; 3] = ["ann", "bob", "cy"];
/// The accounts are kept twice: as the fields of this hash, and as strings in its slot.
const HASH: &str = "{bank}";
const STRINGS: [&str; 3] = ["{bank}ann", "{bank}bob", "{bank}cy"];

const TRANSFER: &str = "#!lua flags=allow-stale
    redis.call('HINCRBY', KEYS[1], ARGV[1], -ARGV[3])
    redis.call('DECRBY', KEYS[2], ARGV[3])
    redis.call('HINCRBY', KEYS[1], ARGV[2], ARGV[3])
    return redis.call('INCRBY', KEYS[3], ARGV[3])";
const GET_ALL: &str = "return {redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2]), redis.call('GET', KEYS[3])}";

/// Each reads every account once.
const READS: [&[&str]; 3] = [
    &["HGETALL", HASH],
    &["MGET", STRINGS[0], STRINGS[1], STRINGS[2]],
    &["EVAL_RO", GET_ALL, "3", STRINGS[0], STRINGS[1], STRINGS[2]],
];

/// A request whose messages are dropped would hold up its phase for seconds.
const IMPATIENT: &str = "TIMEOUT 800";
/// The pause between two commands of a client, which keeps the test cheap.
const PAUSE: Duration = Duration::from_millis(20);
const PHASE: Duration = Duration::from_millis(350);

struct Transfer {
    from: usize,
    to: usize,
    amount: u32,
    is_script: bool,
}

impl Transfer {
    fn random(rng: &mut Rng) -> Self {
        let from = rng.usize(..ACCOUNTS.len());
        let to = (from + rng.usize(1..ACCOUNTS.len())) % ACCOUNTS.len();
        Self { from, to, amount: rng.u32(1..100), is_script: rng.bool() }
    }

    /// Makes the transfer in the hash and in the strings, as one write.
    fn send(&self, client: &mut Client, options: &str) -> std::io::Result<Value> {
        let Self { from, to, .. } = *self;
        let (amount, debit) = (self.amount.to_string(), format!("-{}", self.amount));
        if self.is_script {
            let script =
                ["EVAL", TRANSFER, "3", HASH, STRINGS[from], STRINGS[to], ACCOUNTS[from], ACCOUNTS[to], &amount];
            return call_with(client, options, &script);
        }
        client.try_call_frame(&["MULTI"])?;
        client.try_call_frame(&["HINCRBY", HASH, ACCOUNTS[from], &debit])?;
        client.try_call_frame(&["DECRBY", STRINGS[from], &amount])?;
        client.try_call_frame(&["HINCRBY", HASH, ACCOUNTS[to], &amount])?;
        client.try_call_frame(&["INCRBY", STRINGS[to], &amount])?;
        call_with(client, options, &["EXEC"])
    }
}

fn call_with(client: &mut Client, options: &str, command: &[&str]) -> std::io::Result<Value> {
    let words: Vec<&str> = ["DOT.WITH"].into_iter().chain(options.split(' ')).chain(command.iter().copied()).collect();
    client.try_call_frame(&words)
}

/// Repeats a request until its reply is no error.
fn until_answered(mut request: impl FnMut() -> std::io::Result<Value>) -> Value {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let reply = request().expect("the node answers");
        if !reply.is_error() {
            return reply;
        }
        assert!(Instant::now() < deadline, "it still says {reply}");
        std::thread::sleep(PAUSE);
    }
}

/// Describes the reply to a read if its total is wrong.
fn wrong_total(node: usize, read: &[&str], reply: &Value) -> Option<String> {
    let total: i64 = reply.text().lines().filter_map(|line| line.parse::<i64>().ok()).sum();
    (total != TOTAL).then(|| format!("{} at {} has a total of {total}: {reply}", read[0], NAMES[node]))
}

/// Makes transfers until the time is over or the node stops. A refused transfer may or may not take effect.
fn write_until(end: Instant, mut client: Client, mut rng: Rng) {
    while Transfer::random(&mut rng).send(&mut client, IMPATIENT).is_ok() && Instant::now() < end {
        std::thread::sleep(2 * PAUSE);
    }
}

/// Reads until the time is over or the node stops, and returns the replies with a wrong total.
fn read_until(end: Instant, node: usize, mut client: Client, mut rng: Rng) -> Vec<String> {
    let mut wrong = Vec::new();
    loop {
        let read = READS[rng.usize(..READS.len())];
        let options = if rng.bool() { format!("{IMPATIENT} R 1") } else { IMPATIENT.to_owned() };
        let Ok(reply) = call_with(&mut client, &options, read) else { return wrong };
        if !reply.is_error() {
            wrong.extend(wrong_total(node, read, &reply));
        }
        if Instant::now() >= end {
            return wrong;
        }
        std::thread::sleep(PAUSE);
    }
}

/// A cluster in which every node owns the bank, so that no reply comes from stand-ins.
struct Bank {
    data: PathBuf,
    flags_of: fn(&str) -> Vec<&str>,
    /// `None` while a node is stopped.
    nodes: Vec<Option<Process>>,
    rng: Rng,
    /// The replies with a wrong total.
    wrong: Vec<String>,
}

impl Bank {
    fn open<const N: usize>(data: &Path, flags_of: fn(&str) -> Vec<&str>) -> Self {
        let nodes = chained_nodes(data, std::array::from_fn::<_, N, _>(|node| NAMES[node]), flags_of);
        let nodes = nodes.into_iter().map(Some).collect();
        let bank = Self { data: data.to_owned(), flags_of, nodes, rng: Rng::with_seed(0), wrong: Vec::new() };
        let (mut client, everywhere) = (bank.client(0), bank.everywhere());
        for ((account, string), balance) in ACCOUNTS.into_iter().zip(STRINGS).zip([TOTAL, 0, 0]) {
            let balance = balance.to_string();
            until_answered(|| call_with(&mut client, &everywhere, &["HSET", HASH, account, &balance]));
            until_answered(|| call_with(&mut client, &everywhere, &["SET", string, &balance]));
        }
        bank.until_synced();
        bank
    }

    /// The options of a write that waits for every node.
    fn everywhere(&self) -> String {
        format!("LOCALITY CLUSTER W {}", self.nodes.len())
    }

    fn running(&self) -> impl Iterator<Item = (usize, &Process)> {
        self.nodes.iter().enumerate().filter_map(|(node, process)| Some((node, process.as_ref()?)))
    }

    fn client(&self, node: usize) -> Client {
        self.nodes[node].as_ref().expect("it runs").client()
    }

    fn until_synced(&self) {
        until_synced(&self.running().map(|(_, process)| process).collect::<Vec<_>>());
    }

    /// Tells every node itself, since a node passes a fault on only to those that it is connected to.
    fn fault(&self, fault: &str) {
        for (_, process) in self.running() {
            let reply = process.client().call_frame(&format!("DOT.FAULT {fault}").split(' ').collect::<Vec<_>>());
            assert!(!reply.is_error(), "{reply}");
        }
    }

    /// Cuts a node off, so that it answers from its own copy, and returns its replies to all reads.
    fn read_alone(&mut self, node: usize) -> [Value; READS.len()] {
        let mut client = self.client(node);
        client.run(&format!("DOT.FAULT CUT {}", NAMES[node]));
        let replies = READS.map(|read| until_answered(|| call_with(&mut client, IMPATIENT, read)));
        self.wrong.extend(READS.iter().zip(&replies).filter_map(|(read, reply)| wrong_total(node, read, reply)));
        self.fault("HEAL");
        replies
    }

    /// The other nodes miss one transfer and receive the next, which is from the same account. Then one is read.
    fn lose_one_transfer(&mut self, is_script: bool) {
        let explained = self.client(0).run(&format!("DOT.WITH LOCALITY CLUSTER DOT.EXPLAIN {HASH}"));
        let first = values_of(&explained, "preference-list")[0];
        let coordinator = NAMES.iter().position(|name| *name == first).expect("it is a member");
        let mut client = self.client(coordinator);
        client.run("DOT.FAULT DROP 100");
        until_answered(|| Transfer { from: 0, to: 1, amount: 500, is_script }.send(&mut client, "W 1"));
        // A delta for another zone waits for its batch.
        std::thread::sleep(PAUSE);
        self.fault("HEAL");
        until_answered(|| Transfer { from: 0, to: 2, amount: 1, is_script }.send(&mut client, &self.everywhere()));
        self.read_alone((coordinator + 1) % self.nodes.len());
    }

    /// Runs a writer and a reader on every node for one phase, and meanwhile `happens`.
    fn under_load(&mut self, happens: impl FnOnce(&mut Self)) {
        let end = Instant::now() + PHASE;
        std::thread::scope(|scope| {
            let mut readers = Vec::new();
            for node in self.running().map(|(node, _)| node).collect::<Vec<_>>() {
                let (writer, rng) = (self.client(node), self.rng.fork());
                scope.spawn(move || write_until(end, writer, rng));
                let (reader, rng) = (self.client(node), self.rng.fork());
                readers.push(scope.spawn(move || read_until(end, node, reader, rng)));
            }
            happens(self);
            self.wrong.extend(readers.into_iter().flat_map(|reader| reader.join().expect("it ends")));
        });
    }

    /// Stops a node cleanly. `kill -9` can lose a write, which is an exception to the guarantee.
    fn stop(&mut self, node: usize) {
        let mut process = self.nodes[node].take().expect("it runs");
        process.terminate();
        assert!(process.wait().success(), "{}", process.log());
    }

    fn start(&mut self, node: usize) {
        let name = NAMES[node];
        let flags = [&["--name", name, "--workers", "1"][..], &(self.flags_of)(name)].concat();
        self.nodes[node] = Some(Process::serve(&self.data.join(name), &flags));
    }

    fn run_round(&mut self) {
        let [flapping, stopping] = [(); 2].map(|()| self.rng.usize(..self.nodes.len()));
        let cut = format!("CUT {}", NAMES[flapping]);
        let healed_for = Duration::from_millis(self.rng.u64(20..150));
        self.under_load(|bank| bank.fault(&cut));
        self.under_load(|bank| {
            bank.fault("HEAL");
            std::thread::sleep(healed_for);
            bank.fault(&cut);
        });
        self.under_load(|bank| {
            bank.fault("HEAL");
            bank.fault("DROP 20");
        });
        self.under_load(|bank| {
            bank.fault("HEAL");
            bank.stop(stopping);
        });
        self.under_load(|bank| bank.start(stopping));
        self.under_load(|_| {});
    }

    fn run(mut self) {
        for is_script in [false, true] {
            self.lose_one_transfer(is_script);
            self.until_synced();
        }
        let wrong_without_load = self.wrong.len();
        let rounds = std::env::var("DOTTED_BANK_ROUNDS").map_or(1, |text| text.parse().expect("a number"));
        for _ in 0..rounds {
            self.run_round();
        }
        self.until_synced();
        let copies: Vec<_> = (0..self.nodes.len()).map(|node| self.read_alone(node)).collect();
        assert!(copies.iter().all(|copy| *copy == copies[0]), "the nodes differ: {copies:?}");
        let (count, examples) = (self.wrong.len(), &self.wrong[..self.wrong.len().min(10)]);
        assert!(count == 0, "{count} wrong totals, {wrong_without_load} before the load:\n{}", examples.join("\n"));
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn bank_on_three_nodes_keeps_its_total_in_every_reply_through_cuts_and_restarts() {
    let data = tempfile::tempdir().unwrap();
    Bank::open::<3>(data.path(), |_| Vec::new()).run();
}

#[test]
#[ignore = "long: needs an optimized server"]
fn bank_in_two_zones_keeps_its_total_in_every_reply_through_cuts_and_restarts() {
    let data = tempfile::tempdir().unwrap();
    Bank::open::<2>(data.path(), |name| vec!["--zone", name, "--locality", "zone", "--replicas-per-zone", "1"]).run();
}

#[test]
#[ignore = "long: needs an optimized server"]
fn command_with_several_keys_in_one_slot_has_a_receipt_for_each() {
    let node = in_memory(&[]);
    let mut client = node.client();
    let receipt_count = |reply: String| reply.matches("owners\n").count();
    assert_eq!(receipt_count(client.run("DOT.WITH RECEIPT MSET {t}a 1 {t}b 2")), 2);
    assert_eq!(receipt_count(client.run("DOT.WITH RECEIPT MGET {t}a {t}b {t}c")), 3);
}
