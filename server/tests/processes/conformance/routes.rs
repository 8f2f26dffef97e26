//! The direct route, the short route and batches give the replies of the general route, and leave the same data.

use super::{Compared, compare, connect, random, words};
use crate::support::{Client, Process, in_memory, three_nodes_with};

/// The families that the comparisons with Redis leave to their scripts.
const OTHER_COMMANDS: &str = "DEL K; DEL K K; SADD K F F; SSCAN K 0 COUNT 1; HSET K F F; HSCAN K 0; XADD K I F F; XRANGE K - I; \
    GEOADD K D D F; GEOPOS K F; GEODIST K F F; GEOHASH K F; GEOSEARCH K FROMLONLAT 0 0 BYRADIUS 120 km; PFADD K F; \
    PFCOUNT K K; PFMERGE K K; JSON.SET K $ [1,2]; JSON.NUMINCRBY K $[0] 2; JSON.ARRPOP K; JSON.GET K; JSON.TYPE K; \
    OBJECT ENCODING K; DOT.TYPES K; XINFO GROUPS K; EVAL return(redis.pcall('INCR',KEYS[1])) 1 K; \
    EVAL return(redis.pcall('RENAME',KEYS[1],KEYS[2])) 2 K K; EVAL_RO return(redis.pcall('HSCAN',KEYS[1],0)) 1 K";

fn commands(seed: u64) -> Vec<String> {
    let mut commands = vec!["FLUSHALL".to_owned()];
    commands.extend(random::commands(seed).into_iter().map(|(command, _)| command));
    let mut rng = fastrand::Rng::with_seed(seed);
    for templates in [OTHER_COMMANDS, random::NEWER_COMMANDS] {
        for round in 0..40 {
            let some = (0..5).map(|_| random::fill(templates, &mut rng));
            if round % 4 == 0 {
                commands.push("MULTI".to_owned());
                commands.extend(some);
                commands.push("EXEC".to_owned());
            } else {
                commands.extend(some);
            }
        }
    }
    commands
}

/// Connects to a single node. With a quorum of its own, a connection never takes the direct route.
fn general_client(node: &Process, protocol: u8) -> Client {
    let mut client = connect(&node.address, protocol);
    assert_eq!(client.run("DOT.WITH W 1"), "OK");
    client
}

fn assert_same_replies(seed: u64, node: &Process, reference: &Process) {
    let protocol = 2 + (seed / 2 % 2) as u8;
    let mut client = connect(&node.address, protocol);
    let mut general = general_client(reference, protocol);
    for (number, line) in commands(seed).iter().enumerate() {
        let reply = client.call_frame(&words(line));
        let expected = general.call_frame(&words(line));
        let is_same = compare(line, Compared::All, &reply, &expected).is_ok();
        assert!(is_same, "seed {seed}, command {number}: {line} gave {reply}, and {expected} on the general route");
    }
}

/// Returns every key with its type and contents, and whether it expires.
fn data_of(node: &Process) -> Vec<String> {
    let mut client = node.client();
    let mut data = Vec::new();
    for database in 0..2 {
        client.run(&format!("SELECT {database}"));
        for key in client.run("KEYS *").lines() {
            let kind = client.run(&format!("TYPE {key}"));
            let read = match kind.as_str() {
                "string" => "GET K",
                "hash" => "HGETALL K; HPEXPIRETIME K FIELDS 3 a b 7",
                "set" => "SMEMBERS K",
                "zset" => "ZRANGE K 0 -1 WITHSCORES",
                "list" => "LRANGE K 0 -1",
                "stream" => "XRANGE K - +; XINFO GROUPS K",
                _ => "JSON.GET K",
            };
            let expires = client.run(&format!("TTL {key}")) != "-1";
            data.push(format!("{database} {key} {kind} {expires} {}", client.run_all(&read.replace('K', key))));
        }
    }
    data.sort();
    data
}

#[test]
fn direct_route_matches_the_general_one_and_its_log_survives_a_kill() {
    let data = tempfile::tempdir().unwrap();
    let start = || Process::serve(data.path(), &["--workers", "2", "--durability", "always"]);
    let mut direct = start();
    let reference = in_memory(&["--workers", "2"]);
    for seed in seeds::range(12) {
        assert_same_replies(seed, &direct, &reference);
        direct.kill();
        direct = start();
        assert_eq!(data_of(&direct), data_of(&reference), "seed {seed}");
    }
}

#[test]
fn short_route_on_three_nodes_matches_the_general_one() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes_with(data.path(), &["--workers", "2", "--timeout-ms", "15000"]);
    let reference = in_memory(&["--one-slot"]);
    for seed in seeds::range(6) {
        assert_same_replies(seed, &nodes[seed as usize % 3], &reference);
        for node in &nodes {
            assert_eq!(data_of(node), data_of(&reference), "seed {seed}");
        }
    }
}

#[test]
fn batches_on_three_nodes_match_the_general_route() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes_with(data.path(), &["--workers", "2", "--timeout-ms", "15000", "--http", "127.0.0.1:0"]);
    let reference = in_memory(&["--one-slot"]);
    crate::batches::until_all_send_batches(&nodes);
    for seed in seeds::range(6) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let protocol = 2 + (seed / 2 % 2) as u8;
        let mut client = connect(&nodes[seed as usize % 3].address, protocol);
        let mut general = general_client(&reference, protocol);
        let all = commands(seed);
        let mut rest = &all[..];
        while !rest.is_empty() {
            let some;
            (some, rest) = rest.split_at(rng.usize(1..9).min(rest.len()));
            // The read has the pipeline confirmed. A write of either kind then begins a batch that the next commands can join.
            let mut lines = vec!["GET first", rng.choice(["SET first 1", "INCR first"]).unwrap()];
            lines.extend(some.iter().map(String::as_str));
            client.send(&lines.iter().flat_map(|line| crate::support::request(&words(line))).collect::<Vec<_>>());
            for line in &lines {
                let (reply, expected) = (client.receive(), general.call_frame(&words(line)));
                let is_same = compare(line, Compared::All, &reply, &expected).is_ok();
                assert!(is_same, "seed {seed}: {line} in {lines:?} gave {reply}, and {expected} on the general route");
            }
        }
        for node in &nodes {
            assert_eq!(data_of(node), data_of(&reference), "seed {seed}");
        }
    }
    assert!(nodes.iter().map(|node| crate::quotas::metric(node, "batched_commands_total")).sum::<u64>() > 50);
}

#[test]
fn command_on_several_slots_keeps_its_place_in_a_transaction_and_in_a_pipeline() {
    let many: String = (0..40).map(|number| format!(" {number}")).collect();
    let families = [
        (
            "SET a ab; SET b bc".to_owned(),
            "MGET a b; EXISTS a b; TOUCH a b; LCS a b; BITOP AND d a b; COPY a d; RENAME a d; RENAMENX a d; MSET a 1 d 2",
        ),
        ("PFADD a 1 2; PFADD b 2 3".to_owned(), "PFCOUNT a b; PFMERGE d a b"),
        (
            format!("SADD a 1 99; SADD b{many}"),
            "SINTERSTORE a a b; SDIFFSTORE b a b; SINTER a b; SDIFF a b; SUNION a b; SINTERCARD 2 a b; SINTERSTORE d a b; SDIFFSTORE d a b; SUNIONSTORE d a b; SORT a STORE d",
        ),
        (
            format!("ZADD a 1 1 2 99; ZADD b{many}"),
            "ZINTER 2 a b; ZDIFF 2 a b; ZUNION 2 a b; ZINTERCARD 2 a b; ZINTERSTORE d 2 a b; ZDIFFSTORE d 2 a b; ZUNIONSTORE d 2 a b; \
             ZRANGESTORE d a 0 -1; ZMPOP 2 d a MIN",
        ),
        (
            "GEOADD a 1 1 x".to_owned(),
            "GEOSEARCHSTORE d a FROMMEMBER x BYRADIUS 1 km; GEORADIUSBYMEMBER a x 1 km STORE d",
        ),
        ("RPUSH a 1".to_owned(), "LMPOP 2 d a LEFT; BLPOP d a 1"),
        ("XADD a 1 f v; XADD b 1 f v".to_owned(), "XREAD STREAMS a b 0 0"),
        ("JSON.SET a $ 1; JSON.SET b $ 2".to_owned(), "JSON.MGET a b $"),
    ];
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes_with(
        data.path(),
        &["--auto-slots", "0", "--cross-slot-transactions", "1", "--timeout-ms", "15000"],
    );
    let single = in_memory(&["--workers", "2"]);
    for mut client in [nodes[0].client(), single.client()] {
        for (setup, command) in
            families.iter().flat_map(|(setup, all)| all.split("; ").map(move |command| (setup, command)))
        {
            let setup = format!("DEL a b d; {setup}");
            let lines = [command, "DEL a", "DEL b", "EXISTS d"];
            client.run_all(&setup);
            let expected = lines.map(|line| client.run(line));

            client.run_all(&format!("{setup}; MULTI; {}", lines.join("; ")));
            assert_eq!(client.run("EXEC"), expected.join("\n"), "{command} in a transaction");

            client.run_all(&setup);
            client.send(&lines.map(|line| crate::support::request(&words(line))).concat());
            assert_eq!(lines.map(|_| client.receive_text()), expected, "{command} in a pipeline");
        }
    }
}
