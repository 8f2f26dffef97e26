//! Locks, pops and numbers are handed out once while nodes fail.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::support::{Client, Process, Restartable, TIMEOUT, logged_in, three_nodes, three_nodes_with, until_synced};

const WORKLOADS: [&str; 7] = ["SET", "WATCH", "EVAL", "INCR", "LPOP", "BLPOP", "XREADGROUP"];

/// Returns the lock, number or element that one attempt was given.
fn attempt(client: &mut Client, workload: &str, round: usize) -> std::io::Result<Option<String>> {
    let mut run = |line: &str| {
        let reply = client.try_call_frame(&line.split(' ').collect::<Vec<_>>())?;
        std::io::Result::Ok((!reply.is_error()).then(|| reply.text()))
    };
    let given = match workload {
        "SET" => run(&format!("SET c:lock{round} mine NX"))?.filter(|reply| reply == "OK").map(|_| round.to_string()),
        "WATCH" => {
            run("UNWATCH")?;
            let (Some(_), Some(number)) = (run("WATCH c:watched")?, run("STRLEN c:watched")?) else { return Ok(None) };
            run("MULTI")?;
            run("APPEND c:watched x")?;
            run("EXEC")?.filter(|reply| reply.parse::<u64>().is_ok()).map(|_| number)
        }
        "EVAL" => run("EVAL return(redis.call('APPEND',KEYS[1],'x')) 1 c:scripted")?,
        "INCR" => run("INCR c:number")?,
        "LPOP" => run("LPOP c:list")?,
        "BLPOP" => run("BLPOP c:blocking 1")?,
        _ => run("XREADGROUP GROUP g c COUNT 1 STREAMS c:stream >")?,
    };
    Ok(given.filter(|text| text.ends_with(|last: char| last.is_ascii_digit())))
}

/// Lets clients of all nodes compete during the faults.
fn assert_nothing_is_given_twice(addresses: &[String; 3], faults: impl FnOnce()) {
    let fill = "for n = ARGV[1] * 100, ARGV[1] * 100 + 99 do redis.call(ARGV[2], KEYS[1], unpack(ARGV[3] and {'*', 'n', n} or {n})) end";
    let mut client = Client::connect(&addresses[0]).panicking_on_errors();
    for hundred in (0..10).map(|hundred| hundred.to_string()) {
        for (key, arguments) in
            [("c:list", &["RPUSH"][..]), ("c:blocking", &["RPUSH"]), ("c:stream", &["XADD", "fields"])]
        {
            client.call(&[&["DOT.WITH", "TIMEOUT", "15000", "EVAL", fill, "1", key, &hundred], arguments].concat());
        }
    }
    client.run("XGROUP CREATE c:stream g 0");
    let (is_over, start) = (AtomicBool::new(false), Instant::now());
    let work = |address: &str, workload| {
        let mut given = Vec::new();
        while !is_over.load(Relaxed) && start.elapsed() < 6 * TIMEOUT {
            // All ask at the same moments.
            std::thread::sleep(Duration::from_millis(100 - start.elapsed().as_millis() as u64 % 100));
            let round = start.elapsed().as_millis() as usize / 100;
            given.extend(
                Client::try_connect(address).and_then(|mut it| attempt(&mut it, workload, round)).ok().flatten(),
            );
        }
        given
    };
    std::thread::scope(|scope| {
        let work = &work;
        let threads =
            WORKLOADS.map(|workload| addresses.each_ref().map(|address| scope.spawn(move || work(address, workload))));
        faults();
        is_over.store(true, Relaxed);
        for (workload, threads) in WORKLOADS.into_iter().zip(threads) {
            let mut seen = BTreeSet::new();
            for given in threads.into_iter().flat_map(|thread| thread.join().expect("a client ends")) {
                assert!(seen.insert(given.clone()), "{workload} gave {given} twice");
            }
            assert!(seen.len() > 3, "{workload} made no progress");
        }
    });
}

fn with_conditional_bucket(nodes: &[Process; 3]) {
    assert_eq!(nodes[0].client().run("DOT.BUCKET SET c: CONDITIONAL"), "OK");
    for node in nodes {
        node.client().until("DOT.BUCKET GET c:lock", |bucket| bucket.contains("CONDITIONAL"));
    }
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn conditional_bucket_gives_nothing_twice_under_cuts_pauses_and_restarts() {
    let mut cluster = Restartable::start(&[]);
    with_conditional_bucket(&cluster.nodes);
    assert_nothing_is_given_twice(&cluster.addresses(), || {
        for (at, name) in ["a", "b", "c"].into_iter().enumerate() {
            cluster.nodes[at].client().call(&["DOT.FAULT", "CUT", name]);
            std::thread::sleep(Duration::from_secs(2));
            cluster.nodes.iter().for_each(|node| _ = node.client().run("DOT.FAULT HEAL"));
            cluster.freeze(at, Duration::from_secs(2));
            cluster.restart(at);
        }
    });
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn rolling_restart_leaves_one_coordinator_by_default() {
    let mut cluster = Restartable::start(&[]);
    assert_nothing_is_given_twice(&cluster.addresses(), || (0..3).for_each(|at| cluster.restart(at)));
}

#[test]
fn restricted_holder_renews_and_releases_after_a_rival_has_failed() {
    let data = tempfile::tempdir().expect("a directory");
    let nodes = three_nodes_with(data.path(), &["--conditional-quorum", "0"]);
    with_conditional_bucket(&nodes);
    assert_eq!(nodes[1].client().run("ACL SETUSER app on >secret ~c:* +@all"), "OK");
    let (mut rival, mut holder) = (nodes[0].client(), logged_in(&nodes[1], "app"));
    rival.run("DOT.FAULT CUT a");
    holder.until("SET c:lock holder NX GET EX 900", |reply| reply == "holder");
    assert!(rival.run("SET c:lock rival NX EX 900").contains("NOQUORUM"));
    rival.until("SET outside rival NX GET", |reply| reply == "rival");
    nodes.iter().for_each(|node| _ = node.client().run("DOT.FAULT HEAL"));
    until_synced(&nodes.each_ref());
    holder.until("SET c:lock holder IFEQ holder EX 900", |reply| reply == "OK");
    assert!(holder.run("DELEX outside").contains("NOPERM"));
    nodes.iter().for_each(|node| _ = node.client().run("CONFIG SET maxmemory 1"));
    assert_eq!(holder.run("DELEX c:lock IFEQ holder"), "1", "a full node lets a holder release");
}

#[test]
fn close_on_noquorum_closes_the_connection_after_the_earlier_replies() {
    let data = tempfile::tempdir().expect("a directory");
    let [a, b, c] = three_nodes(data.path());
    drop((b, c));
    let mut client = a.client();
    assert!(client.run("DOT.WITH STRICT INCR n").contains("NOQUORUM"));
    client.send(b"CONFIG SET close-on-noquorum 1\r\nDOT.WITH STRICT INCR n\r\nPING\r\n");
    assert_eq!(client.receive_text(), "OK");
    assert!(client.is_closed());
}
