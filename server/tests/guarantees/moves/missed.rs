//! A netsplit with a move ends as the same netsplit without one. This covers the writes that name other entries: TTLs and consumer groups.

use std::cell::RefCell;
use std::sync::Arc;

use fastrand::Rng;
use futures_util::FutureExt as _;
use server::internals::Mover;

use super::{Leg, Sender, there_and_back};
use crate::cluster::{Cluster, START_MS};
use crate::in_parallel;
use crate::scenario::SETTLE_MS;

const MAJORITY: usize = 0;
const CUT_OFF: usize = 2;

/// Choices are separated by commas. `@n` is a time in seconds: `@7` passes during the netsplit, after all writes.
struct Family {
    setups: &'static str,
    writes: &'static str,
    reads: &'static str,
}

const FAMILIES: [Family; 4] = [
    Family {
        setups: "SET K 1, SET K 1 PXAT @7, SET K 1 PXAT @500, INCR K, INCRBYFLOAT K 0.5; PEXPIREAT K @7, INCR K; PEXPIREAT K @500",
        writes: "GET K, PEXPIREAT K @6, PEXPIREAT K @300, PEXPIREAT K @900, PERSIST K, SET K 2, SET K 3 PXAT @700, SET K 4 KEEPTTL, APPEND K 5, INCR K, DEL K",
        reads: "GET K; PEXPIRETIME K",
    },
    Family {
        setups: "SADD K a, SADD K a; PEXPIREAT K @7, SADD K a b; PEXPIREAT K @500",
        writes: "SCARD K, PEXPIREAT K @6, PEXPIREAT K @300, PEXPIREAT K @900, PERSIST K, SADD K c, SREM K a, DEL K",
        reads: "SMEMBERS K; PEXPIRETIME K",
    },
    Family {
        setups: "HSET K p 1 q 1, HSET K p 1; HPEXPIREAT K @7 FIELDS 1 p, HSET K p 1; HPEXPIREAT K @500 FIELDS 1 p, HINCRBY K p 1; HPEXPIREAT K @500 FIELDS 1 p",
        writes: "HLEN K, HPEXPIREAT K @6 FIELDS 1 p, HPEXPIREAT K @300 FIELDS 1 p, HPEXPIREAT K @900 FIELDS 1 p, HPERSIST K FIELDS 1 p, HSET K p 2, HINCRBY K p 1, HDEL K p",
        reads: "HGETALL K; HPEXPIRETIME K FIELDS 1 p",
    },
    Family {
        setups: "XADD K 1 f v, XADD K 1 f v; XGROUP CREATE K g $, XADD K 1 f v; XADD K 2 f v; XADD K 3 f v; XGROUP CREATE K g 0; XREADGROUP GROUP g x COUNT 1 STREAMS K >",
        writes: "XLEN K, XADD K * f v, XADD K * f v; XREADGROUP GROUP g y STREAMS K >, XREADGROUP GROUP g x COUNT 1 NOACK STREAMS K >, XACK K g 1, \
                 XGROUP CREATE K g 0, XGROUP CREATE K g $, XGROUP SETID K g 0, XGROUP DESTROY K g, XGROUP DELCONSUMER K g x, XDEL K 2, DEL K",
        reads: "EXISTS K; XLEN K; XPENDING K g; XREADGROUP GROUP g z STREAMS K >",
    },
];

#[derive(Clone, Copy, Debug)]
enum Missed {
    Nothing,
    Move,
    MoveAndReturn,
}

fn run(cluster: &mut Cluster, node: usize, commands: &str) -> Vec<String> {
    let entry_id = cluster.now_ms();
    let expand = |word: &str| match word.strip_prefix('@') {
        Some(seconds) => (START_MS + 1_000 * seconds.parse::<u64>().unwrap()).to_string(),
        None if word == "K" => "{t}s0".to_owned(),
        None if word == "*" => entry_id.to_string(),
        None => word.to_owned(),
    };
    let mut replies = Vec::new();
    for command in commands.split("; ") {
        replies.push(cluster.run(node, &Vec::from_iter(command.split(' ').map(expand)).join(" ")).reply.join(" "));
        cluster.advance(10);
    }
    replies
}

fn move_and_return(cluster: &mut Cluster, seed: u64) {
    let server = Arc::clone(&cluster.node);
    let mut leg = Leg {
        source: cluster.partition,
        target: cluster.spare,
        cluster: RefCell::new(cluster),
        rng: Rng::with_seed(seed).into(),
        faults: 0.into(),
    };
    leg.transfer(MAJORITY).unwrap();
    std::mem::swap(&mut leg.source, &mut leg.target);
    leg.transfer(MAJORITY).unwrap();
    leg.cluster.get_mut().set_late(&[CUT_OFF]);
    leg.cluster.get_mut().split(&[]);
    leg.cluster.get_mut().advance(2 * SETTLE_MS);
    Mover::new(&server, Sender(&leg, MAJORITY))
        .end_retractions(leg.target, |_| true, |_| true)
        .now_or_never()
        .unwrap()
        .unwrap();
    leg.cluster.get_mut().set_late(&[]);
}

fn outcome(setup: &str, writes: &[(usize, &str)], reads: &str, missed: Missed, seed: u64) -> Vec<String> {
    let mut cluster = Cluster::new(&[0; 3], 1);
    run(&mut cluster, MAJORITY, setup);
    cluster.advance(SETTLE_MS);
    cluster.split(&[CUT_OFF]);
    for (node, write) in writes {
        run(&mut cluster, *node, write);
    }
    // The time also chooses the size of a batch.
    cluster.advance(7_100 + seed % 100 - cluster.now_ms());
    match missed {
        Missed::Nothing => cluster.split(&[]),
        Missed::Move => there_and_back(&mut cluster, 0),
        Missed::MoveAndReturn => move_and_return(&mut cluster, seed),
    }
    cluster.advance(SETTLE_MS);
    run(&mut cluster, MAJORITY, reads)
}

#[test]
fn ttls_and_groups_merge_as_without_the_move() {
    let failures = in_parallel(seeds::range(400), 8, |seed| {
        let mut rng = Rng::with_seed(seed);
        let family = &FAMILIES[rng.usize(..FAMILIES.len())];
        let mut pick = |choices: &'static str| rng.choice(Vec::from_iter(choices.split(", "))).unwrap();
        let setup = pick(family.setups);
        let mut writes = [CUT_OFF, MAJORITY, CUT_OFF].map(|node| (node, pick(family.writes))).to_vec();
        writes.truncate(rng.usize(2..=3));
        rng.shuffle(&mut writes);
        let missed = if rng.bool() { Missed::Move } else { Missed::MoveAndReturn };
        let [expected, given] =
            [Missed::Nothing, missed].map(|missed| outcome(setup, &writes, family.reads, missed, seed));
        (given != expected).then(|| format!("{setup}; {writes:?}; {missed:?} gives {given:?}, not {expected:?}"))
    });
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}
