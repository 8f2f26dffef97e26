//! When the coordinator fails, no command at the other nodes fails or runs twice.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use crate::support::{Client, Restartable, until_synced};

/// The commands of a client, with `@` for its key, and the command that counts their effects. The last reply is that count too.
const WORKLOADS: [(&[&str], &str); 11] = [
    (&["INCR @"], "GET @"),
    (&["HINCRBY @ f 1"], "HGET @ f"),
    (&["RPUSH @ x"], "LLEN @"),
    (&["BITFIELD @ INCRBY u32 0 1"], "BITFIELD @ GET u32 0"),
    (&["JSON.SET @ $ 0 NX", "JSON.NUMINCRBY @ . 1"], "JSON.GET @"),
    (&["XADD @ * f v", "XLEN @"], "XLEN @"),
    (&["RPUSH @:in x", "LMOVE @:in @ LEFT LEFT", "LLEN @"], "LLEN @"),
    (&["SADD @:in x", "SPOP @:in", "SADD @:in y", "DEL @:in", "INCR @"], "GET @"),
    (&["MULTI", "INCR @", "EXEC"], "GET @"),
    (&["EVAL return(redis.call('INCR',KEYS[1])) 1 @"], "GET @"),
    (&["SET @:other v", "INCR @:n", "DEL @:other", "INCR @"], "GET @"),
];

/// Repeats a workload until the end, and returns how often.
pub(crate) fn repeat(mut client: Client, commands: &[&str], key: &str, is_over: &AtomicBool) -> usize {
    let commands: Vec<String> = commands.iter().map(|command| command.replace('@', key)).collect();
    let commands: Vec<&str> = commands.iter().map(String::as_str).collect();
    let mut count = 0;
    while !is_over.load(Relaxed) {
        count += 1;
        let replies = client.run_pipeline(&commands);
        let is_right = replies.last() == Some(&count.to_string()) && !replies.concat().contains("NOQUORUM");
        assert!(is_right, "round {count} of {commands:?} has got {replies:?}");
    }
    count
}

/// Runs every workload at these nodes during some faults, and checks all replies and the final counts.
fn check_during(cluster: &mut Restartable, nodes: &[usize], faults: impl FnOnce(&mut Restartable)) {
    let is_over = &AtomicBool::new(false);
    let counts: Vec<(String, usize)> = std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for (at, (number, (commands, read))) in
            nodes.iter().flat_map(|at| std::iter::repeat(at).zip((0..).zip(WORKLOADS)))
        {
            let client = cluster.nodes[*at].client();
            let key = format!("key-{at}-{number}");
            threads.push(scope.spawn(move || (read.replace('@', &key), repeat(client, commands, &key, is_over))));
        }
        std::thread::sleep(Duration::from_millis(300));
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| faults(cluster)));
        is_over.store(true, Relaxed);
        outcome.expect("the faults happen");
        threads.into_iter().map(|thread| thread.join().expect("every reply is right")).collect()
    });
    until_synced(&cluster.nodes.each_ref());
    for (read, count) in counts {
        assert_eq!(cluster.nodes[0].client().run(&read), count.to_string(), "{read}");
    }
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn killed_coordinator_fails_and_doubles_no_write_of_the_other_nodes() {
    let mut cluster = Restartable::start(&[]);
    let [first, others @ ..] = cluster.by_rank();
    check_during(&mut cluster, &others, |cluster| {
        for _ in 0..3 {
            cluster.nodes[first].kill();
            std::thread::sleep(Duration::from_millis(300));
            cluster.resume(first);
            std::thread::sleep(Duration::from_secs(2));
        }
    });
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn coordinator_that_shuts_down_fails_and_doubles_no_write_of_the_other_nodes() {
    let mut cluster = Restartable::start(&[]);
    let [first, others @ ..] = cluster.by_rank();
    check_during(&mut cluster, &others, |cluster| {
        for _ in 0..5 {
            cluster.nodes[first].terminate();
            cluster.nodes[first].wait();
            assert!(!cluster.nodes[first].log().contains("have not confirmed the handover"));
            cluster.resume(first);
            std::thread::sleep(Duration::from_secs(2));
        }
    });
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn frozen_coordinator_fails_and_doubles_no_write_of_the_other_nodes() {
    let mut cluster = Restartable::start(&[]);
    let [first, others @ ..] = cluster.by_rank();
    check_during(&mut cluster, &others, |cluster| {
        for frozen_ms in [700, 4_000] {
            cluster.freeze(first, Duration::from_millis(frozen_ms));
            std::thread::sleep(Duration::from_secs(2));
        }
    });
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn node_that_thaws_fails_and_doubles_no_write_of_its_own_clients() {
    for rank in [0, 2] {
        let mut cluster = Restartable::start(&[]);
        let at = cluster.by_rank()[rank];
        check_during(&mut cluster, &[at], |cluster| {
            cluster.freeze(at, Duration::from_secs(4));
            std::thread::sleep(Duration::from_secs(1));
        });
    }
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn retry_gets_the_reply_of_its_first_attempt_and_undoes_nothing_that_has_followed_it() {
    let (mut cluster, links) = Restartable::with_links(&[]);
    let [first, second, third] = cluster.by_rank();
    let mut other = cluster.nodes[first].client();
    other.run_all("SET lock ann; RPUSH jobs one two");
    until_synced(&cluster.nodes.each_ref());
    let mut clients = [(); 3].map(|()| cluster.nodes[second].client());
    links.silence(&[(first, second)]);
    for (client, command) in clients.iter_mut().zip(["DEL lock\r\n", "SET job queued\r\n", "LPOP jobs\r\n"]) {
        client.send(command.as_bytes());
    }
    other.until("SET lock bob NX", |reply| reply == "OK");
    other.until("GET job", |job| job == "queued");
    other.until("LLEN jobs", |length| length == "1");
    assert_eq!(other.run("SET job done"), "OK");
    cluster.nodes[first].kill();
    assert_eq!(clients.each_mut().map(Client::receive_text), ["1", "OK", "one"]);
    assert_eq!(cluster.nodes[third].client().run_all("GET lock; GET job; LLEN jobs"), "bob; done; 1");
}
