//! Without a fault, the commands of concurrent clients at any nodes are explained by some order on one Redis. That order keeps
//! each connection's, and real time between a write and any other command.
//!
//! The links between the nodes are delayed, so that a command with two steps leaves room for another. In some rounds one node
//! after another stalls, so that reads are hedged.

mod trial;

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use self::trial::{LIBRARY, Script, Slots, Trial, Unit, Words, groups, split};
use super::{connect, sorted};
use crate::support::{Client, Process, Redis, Value, chained_nodes, in_memory, request, until_synced};

const DELAY_MS: u64 = 3;
/// The trials that run at once. Each has its own keys and its own judge.
const LANES: usize = 6;
const STALL: Duration = Duration::from_millis(60);
/// Beyond 32 prefixes, the whole database would be gathered.
const GATHERS: u64 = 20;

/// The commands on keys that no template has, with the reason.
const NOT_DRAWN: &[(&str, &str)] = &[
    ("TTL PTTL HTTL HPTTL XINFO", "the reply depends on the time"),
    ("DUMP RESTORE OBJECT MEMORY JSON.DEBUG JSON.COMPACT JSON.SIBLINGS", "it shows or takes a server's own encoding"),
    ("WATCH FCALL", "the generator adds it"),
    ("EVAL EVALSHA EVAL_RO EVALSHA_RO FCALL_RO", "it takes the route of FCALL"),
    ("SSUBSCRIBE SUNSUBSCRIBE SPUBLISH", "its key is a channel"),
];

/// Commands without keys concern a node or all partitions, and `DOT.*` has no counterpart in Redis.
#[test]
fn every_command_on_keys_has_a_template_or_a_reason() {
    let groups = groups();
    let drawn = groups.iter().flat_map(|group| &group.templates).filter_map(|it| it.text.split(' ').next());
    let known: Vec<&str> = drawn.chain(NOT_DRAWN.iter().flat_map(|(names, _)| names.split(' '))).collect();
    for row in in_memory(&[]).client().call_frame(&["COMMAND"]).items() {
        let [name, _, flags, first_key, ..] = row.items() else { panic!("{row}") };
        let name = name.text().to_uppercase();
        let has_keys = first_key.text() != "0" || flags.text().contains("movablekeys");
        assert!(!has_keys || name.starts_with("DOT.") || known.contains(&name.as_str()), "{name} needs a template");
    }
}

/// Sorts sets and maps, and cuts errors to their codes.
fn normalized(reply: &Value) -> Value {
    match reply {
        Value::Line('-', text) => Value::Line('-', text.split(' ').next().unwrap().to_owned()),
        Value::Aggregate('~' | '%', _) => sorted(reply),
        Value::Aggregate(kind, items) => Value::Aggregate(*kind, items.iter().map(normalized).collect()),
        other => other.clone(),
    }
}

fn send(client: &mut Client, commands: &[Words]) {
    client.send(&commands.iter().flat_map(|words| request(words)).collect::<Vec<u8>>());
}

fn call_all(client: &mut Client, commands: &[Words]) -> Vec<Value> {
    send(client, commands);
    commands.iter().map(|_| normalized(&client.receive())).collect()
}

struct Observed {
    reply: Value,
    sent_at: Instant,
    answered_at: Instant,
}

/// Returns the reply to each unit.
fn play(script: &Script, client: &mut Client) -> Vec<Observed> {
    let mut sent_at = Instant::now();
    if script.is_pipelined {
        send(client, &script.units.iter().flat_map(|unit| unit.commands.clone()).collect::<Vec<_>>());
    }
    let mut replies = Vec::new();
    for unit in &script.units {
        if !script.is_pipelined {
            sent_at = Instant::now();
            send(client, &unit.commands);
        }
        let mut all: Vec<Value> = unit.commands.iter().map(|_| client.receive()).collect();
        replies.push(Observed { reply: normalized(&all.pop().unwrap()), sent_at, answered_at: Instant::now() });
    }
    replies
}

/// Returns whether the judge gives this reply. Inside a transaction its commands do not block.
fn agrees(judge: &mut Client, unit: &Unit, ours: &Value) -> bool {
    let theirs = match &unit.commands[..] {
        [command] if command[0] != "WATCH" => {
            let replies = call_all(judge, &[split("MULTI"), command.clone(), split("EXEC")]);
            assert!(!replies[2].is_error(), "the judge refuses {command:?}: {}", replies[1]);
            replies[2].items()[0].clone()
        }
        commands => call_all(judge, commands).pop().unwrap(),
    };
    if unit.is_unordered { sorted(&theirs) == sorted(ours) } else { theirs == *ours }
}

/// A trial with the cluster's replies.
struct History<'t> {
    trial: &'t Trial,
    replies: Vec<Vec<Observed>>,
    data: Vec<Value>,
}

impl History<'_> {
    /// Returns whether an order that begins with the units of these clients gives the same replies and data.
    fn is_explained(&self, order: &[usize], judge: &mut [Client]) -> bool {
        judge.iter_mut().for_each(|client| _ = client.call_frame(&["UNWATCH"]));
        call_all(&mut judge[0], &[&[split("FLUSHALL")], &self.trial.setup[..]].concat());
        let mut done = vec![0; self.replies.len()];
        for &client in order {
            let unit = &self.trial.clients[client].units[done[client]];
            if !agrees(&mut judge[client], unit, &self.replies[client][done[client]].reply) {
                return false;
            }
            done[client] += 1;
        }
        let mut next: Vec<usize> =
            (0..done.len()).filter(|client| done[*client] < self.replies[*client].len()).collect();
        if next.is_empty() {
            return call_all(&mut judge[0], &self.trial.reads) == self.data;
        }
        next.retain(|client| self.may_be_next(*client, &done));
        next.sort_by_key(|client| self.replies[*client][done[*client]].answered_at);
        next.into_iter().any(|client| self.is_explained(&[order, &[client]].concat(), judge))
    }

    /// Returns whether real time lets a client's next unit precede all others that are left. Two reads have no such order, because a
    /// hedged one may miss a write that is not acknowledged yet.
    fn may_be_next(&self, client: usize, done: &[usize]) -> bool {
        let has_written = |client: usize, index: usize| {
            self.trial.clients[client].units[index].is_plain_write && !self.replies[client][index].reply.is_error()
        };
        let sent_at = self.replies[client][done[client]].sent_at;
        for (other, replies) in self.replies.iter().enumerate() {
            for (index, earlier) in replies.iter().enumerate().skip(done[other]) {
                if earlier.answered_at < sent_at && (has_written(other, index) || has_written(client, done[client])) {
                    return false;
                }
            }
        }
        true
    }

    fn describe(&self) -> String {
        let line = |commands: &[Words]| commands.iter().map(|words| words.join(" ")).collect::<Vec<_>>().join("; ");
        let mut text = format!("after {}\n", line(&self.trial.setup));
        for (client, (script, replies)) in self.trial.clients.iter().zip(&self.replies).enumerate() {
            for (unit, Observed { reply, .. }) in script.units.iter().zip(replies) {
                let how = if script.is_pipelined { ", pipelined" } else { "" };
                writeln!(text, "  client {client}{how}: {} => {reply}", line(&unit.commands)).unwrap();
            }
        }
        text + "  leaves " + &self.data.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    }
}

fn run<'t>(trial: &'t Trial, nodes: &[Process], rng: &mut fastrand::Rng) -> History<'t> {
    let mut clients: Vec<Client> =
        trial.clients.iter().map(|_| connect(&rng.choice(nodes).unwrap().address, 3)).collect();
    call_all(&mut clients[0], &trial.setup);
    let replies = std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for (script, client) in trial.clients.iter().zip(&mut clients) {
            let wait = Duration::from_micros(rng.u64(..3_000 * DELAY_MS));
            threads.push(scope.spawn(move || {
                std::thread::sleep(wait);
                play(script, client)
            }));
        }
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    History { trial, replies, data: call_all(&mut clients[0], &trial.reads) }
}

/// Runs trials, each with whether it needs JSON. Returns the histories that no order explains.
fn unexplained(trials: &[(Trial, bool)], nodes: &[Process]) -> Vec<String> {
    let data = tempfile::tempdir().unwrap();
    let (redis, single) = (Redis::start_with_password("redis-server-8", data.path(), None), in_memory(&[]));
    let mut judges = [&redis.address, &single.address].map(|address| [(); 3].map(|()| connect(address, 3)));
    judges.iter_mut().for_each(|judge| _ = judge[0].call_frame(&["FUNCTION", "LOAD", LIBRARY]));
    let mut rng = fastrand::Rng::with_seed(0);
    let mut found = Vec::new();
    for (trial, needs_json) in trials {
        let history = run(trial, nodes, &mut rng);
        if !history.is_explained(&[], &mut judges[usize::from(*needs_json)]) {
            found.push(history.describe());
        }
    }
    found
}

/// Draws the trials of a round, each with whether it needs JSON.
fn draw_trials(slots: Slots, seed: &mut u64) -> Vec<(Trial, bool)> {
    let groups = groups();
    let all = groups.iter().flat_map(|group| group.templates.iter().map(move |template| (group, *template)));
    let mut chosen = Vec::new();
    if slots == Slots::Gathered {
        let (gathering, others): (Vec<_>, Vec<_>) =
            all.filter(|(_, it)| it.links_keys()).partition(|(_, it)| it.gathers);
        chosen.extend(gathering);
        chosen.extend(seeds::range(GATHERS).map(|seed| others[fastrand::Rng::with_seed(seed).usize(..others.len())]));
    } else {
        for (group, template) in all.filter(|(_, template)| template.suits(slots)) {
            let repeats = seeds::range(if template.text.matches(" K").count() > 1 { 8 } else { 1 });
            chosen.extend(repeats.map(|_| (group, template)));
        }
    }
    let mut trials = Vec::new();
    for (group, template) in chosen {
        *seed += 1;
        trials.push((Trial::new(*seed, group, template, slots), group.fill.starts_with("JSON")));
    }
    trials
}

fn check<const N: usize>(names: [&str; N], flags: &[&str], rounds: &[Slots]) {
    let data = tempfile::tempdir().unwrap();
    let flags = [&["--durability", "interval", "--timeout-ms", "10000"], flags].concat();
    let nodes = chained_nodes(data.path(), names, |_| flags.clone());
    until_synced(&nodes.each_ref());
    nodes[0].client().call(&["FUNCTION", "LOAD", LIBRARY]);
    nodes.iter().for_each(|node| _ = node.client().until("FUNCTION LIST", |list| list.contains("trial")));
    nodes[0].client().run(&format!("DOT.FAULT DELAY {DELAY_MS}"));
    let (mut seed, mut found) = (N as u64 * 1_000_000, Vec::new());
    for &slots in rounds {
        for node in &nodes {
            node.client().run(if slots == Slots::Batches {
                "CONFIG SET cross-slot-transactions 1"
            } else {
                "CONFIG SET cross-slot-transactions 2"
            });
        }
        let trials = draw_trials(slots, &mut seed);
        let lanes = if slots == Slots::Gathered { 1 } else { LANES };
        std::thread::scope(|scope| {
            let threads: Vec<_> = trials
                .chunks(trials.len().div_ceil(lanes))
                .map(|lane| scope.spawn(|| unexplained(lane, &nodes)))
                .collect();
            let mut slow_nodes = nodes.iter().cycle();
            while matches!(slots, Slots::One | Slots::Any) && !threads.iter().all(|thread| thread.is_finished()) {
                let slow = slow_nodes.next().unwrap();
                slow.signal("STOP");
                std::thread::sleep(STALL);
                slow.signal("CONT");
                std::thread::sleep(3 * STALL);
            }
            found.extend(threads.into_iter().flat_map(|thread| thread.join().unwrap()));
        });
        assert!(
            matches!(slots, Slots::Gathered | Slots::Any) || nodes[0].client().info("gathered").is_empty(),
            "a plain command has moved keys"
        );
    }
    assert!(found.is_empty(), "{} histories have no order:\n{}", found.len(), found.join("\n"));
}

#[test]
#[ignore = "needs redis-server-8"]
fn three_nodes_with_spread_keys_answer_as_one_redis() {
    check(["a", "b", "c"], &["--spread-keys"], &[Slots::One, Slots::Several, Slots::Batches, Slots::Gathered]);
}

#[test]
#[ignore = "scenarios: needs redis-server-8"]
fn five_nodes_answer_as_one_redis() {
    check(["a", "b", "c", "d", "e"], &["--spread-keys"], &[Slots::One, Slots::Several, Slots::Batches]);
}

#[test]
#[ignore = "scenarios: needs redis-server-8"]
fn four_nodes_with_terms_answer_as_one_redis() {
    check(
        ["a", "b", "c", "d"],
        &["--spread-keys", "--conditional-quorum", "1"],
        &[Slots::One, Slots::Several, Slots::Batches],
    );
}

#[test]
#[ignore = "needs redis-server-8"]
fn three_nodes_order_all_keys_as_one_redis() {
    check(["a", "b", "c"], &[], &[Slots::Any]);
}
