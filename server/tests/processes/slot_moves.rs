//! Keys move into one slot and back while they are in use: on request, and for commands that need it.

mod in_transit;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use client::{Options, Status};

use crate::device_sync::{HTTP, TIMEOUT, open, until, url};
use crate::support::{
    Client, Process, Restartable, chained_nodes, dotted, in_memory, request, sibling_values, stdout_of,
    three_nodes_with, three_spread_nodes, until_synced, values_of,
};

const TWO_KEYS: &str = "EVAL redis.call('incr',KEYS[1])return(redis.call('rpush',KEYS[2],1)) 2";

fn slot(client: &mut Client, key: &str) -> String {
    values_of(&client.run(&format!("DOT.EXPLAIN {key}")), "slot")[0].to_owned()
}

fn fill(client: &mut Client, keys: usize) {
    let commands: Vec<_> = (0..keys).map(|n| vec!["SET".to_owned(), format!("k:{n}"), n.to_string()]).collect();
    assert!(client.pipeline(&commands).iter().all(|reply| reply == "OK"));
}

pub(crate) fn cut_off(node: &Process, name: &str, other: &Process) {
    node.client().run(&format!("DOT.FAULT CUT {name}"));
    node.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 1);
    other.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n0").count() == 1);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn every_type_keeps_its_siblings_ttls_and_groups_through_moves_there_and_back() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_spread_nodes(data.path());
    let [mut a, mut b, mut c] = nodes.each_ref().map(Process::client);
    let long: Vec<String> =
        ["RPUSH", "x:list"].map(str::to_owned).into_iter().chain((0..2_500).map(|n| n.to_string())).collect();
    a.call(&long);
    a.run_all(
        "PEXPIREAT x:list 4102444800000; INCRBY x:n 5; SADD x:set a b; ZADD x:zset 1.5 a; PFADD x:hll a b; \
         HSET x:hash f v g w; HPEXPIREAT x:hash 4102444800001 FIELDS 1 f; JSON.SET x:doc $ {\"a\":[1]}; XADD x:log 1-1 f v; \
         XADD x:log 2-1 f v; XGROUP CREATE x:log g 0; XREADGROUP GROUP g c COUNT 1 STREAMS x:log >; \
         XGROUP CREATE x:empty g 0 MKSTREAM; DOT.SET x:both - one; DOT.SET x:both - two; SET y 1; SELECT 1; SET x:n 7; SELECT 0",
    );
    let contents = |client: &mut Client| {
        let read = client.run_all(
            "LRANGE x:list 0 -1; PEXPIRETIME x:list; GET x:n; SORT x:set ALPHA; ZSCORE x:zset a; PFCOUNT x:hll; HGETALL x:hash; \
             HPEXPIRETIME x:hash FIELDS 2 f g; JSON.GET x:doc; XRANGE x:log - +; XPENDING x:log g; XINFO GROUPS x:empty; GET y; \
             DBSIZE; SELECT 1; GET x:n; DBSIZE; SELECT 0",
        );
        (read, sibling_values(&client.run("DOT.GET x:both")).join(" "))
    };
    let (before, first_slot) = (contents(&mut a), slot(&mut a, "x:n"));
    assert_eq!(before.1, "two one");
    let changes =
        ["DOT.SLOTS GATHER PREFIX x:", "DOT.SLOTS GATHER ALL", "DOT.SLOTS SPREAD ALL", "DOT.BUCKET SET x: ONESLOT"];
    for change in
        changes.into_iter().chain(["DOT.SLOTS GATHER DATABASE 0", "DOT.BUCKET DEL x:", "DOT.SLOTS SPREAD DATABASE 0"])
    {
        assert!(["OK", "1"].contains(&b.run(change).as_str()), "{change}");
        assert_eq!(contents(&mut c), before, "{change}");
        assert_eq!(slot(&mut a, "x:n") == slot(&mut a, "x:set"), !change.contains("SPREAD"), "{change}");
    }
    assert_eq!(slot(&mut c, "x:n"), first_slot);
    assert_eq!(a.run_all("XREADGROUP GROUP g c STREAMS x:log >; INCR x:n"), "x:log 2-1 f v; 6");
    let status = b.run("DOT.SLOTS STATUS");
    assert_eq!(["state", "keys"].map(|field| values_of(&status, field)[0]), ["done", "11"], "{status}");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn clients_of_every_node_wait_for_a_move_and_lose_no_write() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_spread_nodes(data.path());
    let is_done = AtomicBool::new(false);
    let mut blocked =
        ["BLPOP q:list 0", "XREAD BLOCK 0 STREAMS q:log 0", "BLMOVE q:{a}1 q:{a}2 LEFT LEFT 0"].map(|command| {
            let mut client = nodes[1].client();
            client.send(&request(&command.split(' ').collect::<Vec<_>>()));
            client
        });
    std::thread::scope(|scope| {
        let write = |(at, node): (usize, &Process)| {
            let (mut client, is_done) = (node.client(), &is_done);
            scope.spawn(move || {
                for n in (1..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    let commands = [format!("INCR q:n{at}"), format!("RPUSH q:l{at} {n}"), format!("GET q:n{at}")];
                    assert_eq!(
                        client.run_pipeline(&commands.each_ref().map(String::as_str)),
                        [n; 3].map(|n| n.to_string())
                    );
                }
            })
        };
        let _writers: Vec<_> = nodes.iter().enumerate().map(write).collect();
        let changes = ["GATHER PREFIX q:", "SPREAD ALL", "GATHER ALL", "SPREAD ALL", "GATHER DATABASE 0"];
        let replies =
            changes.iter().zip(nodes.iter().cycle()).map(|(it, node)| node.client().run(&format!("DOT.SLOTS {it}")));
        let replies: Vec<String> = replies.collect();
        is_done.store(true, Ordering::Relaxed);
        assert_eq!(replies, ["OK"; 5]);
    });
    nodes[2].client().run_all("RPUSH q:list x; XADD q:log 1-1 f v; RPUSH q:{a}1 y");
    assert_eq!(blocked.each_mut().map(|client| client.receive_text()), ["q:list\nx", "q:log\n1-1\nf\nv", "y"]);
}

#[test]
#[ignore = "scenarios: needs an optimized server"]
fn move_that_loses_its_driver_or_another_node_leaves_every_key_once_and_can_be_repeated() {
    const KEYS: usize = 6_000;
    let data = tempfile::tempdir().unwrap();
    let mut nodes = three_spread_nodes(data.path());
    fill(&mut nodes[0].client(), KEYS);
    for (victim, name, change) in [(0, "a", "GATHER"), (2, "c", "SPREAD")] {
        let mut driver = nodes[0].client();
        driver.send(&request(&["DOT.SLOTS", change, "ALL"]));
        nodes[1].client().until("DOT.SLOTS STATUS", |status| status.contains(change) && !status.contains("draining"));
        nodes[victim].kill();
        // The others go on without it.
        nodes[1].client().until(&format!("DOT.SLOTS {change} ALL"), |reply| reply == "OK");
        assert_eq!(nodes[1].client().run("GET k:7"), "7");
        nodes[victim] = Process::serve(&data.path().join(name), &["--join", &nodes[1].peer_address()]);
        assert_eq!(
            nodes[1].client().until("DEL k:0", |reply| reply.len() == 1).parse::<u8>().unwrap() > 0,
            victim == 0
        );
        nodes[1].client().until(&format!("DOT.SLOTS {change} ALL"), |reply| reply == "OK");
        for node in &nodes {
            let mut client = node.client();
            client.until("DBSIZE", |count| count == (KEYS - 1).to_string());
            assert_eq!(client.run_all("GET k:0; DOT.WITH R 1 GET k:5999"), "(nil); 5999");
            assert_eq!(client.info("one_slot"), if victim == 0 { "1" } else { "0" });
        }
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn majority_moves_keys_and_the_writes_of_a_netsplit_follow() {
    let data = tempfile::tempdir().unwrap();
    let nodes = chained_nodes(data.path(), ["a", "b", "c", "d"], |_| vec!["--spread-keys", "--faults"]);
    let [mut a, mut b] = [nodes[0].client(), nodes[1].client()];
    cut_off(&nodes[0], "a", &nodes[1]);
    // It owns three quarters of these, and stands in for the others.
    (0..40).for_each(|n| assert_eq!(a.run(&format!("DOT.WITH W 1 SET k:{n} {n}")), "OK"));
    assert!(a.run("DOT.SLOTS GATHER ALL").contains("keys move only while most nodes are up"));
    assert_eq!(b.run_all("INCRBY n 5; DOT.SLOTS GATHER ALL; INCR n"), "5; OK; 6");
    assert_eq!(a.run("DOT.WITH W 1 INCRBY n 10"), "10");
    let status = String::from_utf8(dotted(&["status", "--node", &nodes[1].address]).stdout).unwrap();
    assert!(
        status.contains("moved between slots without a,") && status.contains("are kept in one slot on"),
        "{status}"
    );
    a.run("DOT.FAULT HEAL");
    (0..40).for_each(|n| drop(b.until(&format!("GET k:{n}"), |value| value == n.to_string())));
    b.until("GET n", |value| value == "16");
    b.until("DBSIZE", |count| count == "41");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn writes_of_a_node_that_is_restored_from_before_a_move_follow() {
    let mut cluster = Restartable::start(&["--spread-keys"]);
    let data = cluster.data_of(2);
    let copy = data.with_extension("copy");
    cluster.stop(2);
    stdout_of(&std::process::Command::new("cp").arg("-r").args([&data, &copy]).output().unwrap());
    cluster.resume(2);
    until_synced(&cluster.nodes.each_ref());
    assert_eq!(cluster.nodes[0].client().run("DOT.SLOTS GATHER PREFIX k:"), "OK");
    (0..3).for_each(|at| cluster.stop(at));
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&copy, &data).unwrap();
    cluster.resume(2);
    let mut restored = cluster.nodes[2].client();
    (0..40).for_each(|n| drop(restored.until(&format!("DOT.WITH W 1 SET k:{n} {n}"), |reply| reply == "OK")));
    (0..2).for_each(|at| cluster.resume(at));
    let mut other = cluster.nodes[0].client();
    (0..40).for_each(|n| drop(other.until(&format!("GET k:{n}"), |value| value == n.to_string())));
    other.until("DBSIZE", |count| count == "40");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn removals_of_a_node_that_misses_two_moves_follow_after_its_restart() {
    let mut cluster = Restartable::start(&["--spread-keys", "--faults", "--conditional-quorum", "0"]);
    let [mut a, mut b, _] = cluster.nodes.each_ref().map(Process::client);
    let each = |command: &str| (0..12).map(|n| command.replace('#', &n.to_string())).collect::<Vec<_>>().join("; ");
    a.run_all(&each("SET k:early:# v; SET k:gone:# v; RPUSH k:jobs:# 1 2; INCRBY k:n:# 5"));
    until_synced(&cluster.nodes.each_ref());
    let early: Vec<_> = (0..12).map(|n| (format!("k:early:{n}"), cluster.nodes[0].client())).collect();
    // It executes some of these before it notices the netsplit.
    a.run("DOT.FAULT CUT a");
    let deleted: Vec<String> = std::thread::scope(|scope| {
        let delete = |(key, mut client): (String, Client)| {
            scope.spawn(move || (client.run(&format!("DEL {key}")) == "1").then_some(key))
        };
        Vec::from_iter(early.into_iter().map(delete)).into_iter().filter_map(|thread| thread.join().unwrap()).collect()
    });
    assert!(!deleted.is_empty());
    cut_off(&cluster.nodes[0], "a", &cluster.nodes[1]);
    assert_eq!(a.run_all(&each("DEL k:gone:#; LPOP k:jobs:#; DEL k:n:#")), each("1; 1; 1"));
    cluster.stop(0);
    b.run_all(&each("INCRBY k:n:# 10"));
    assert_eq!(b.run_all("DOT.SLOTS GATHER PREFIX k:; DOT.SLOTS GATHER ALL"), "OK; OK");
    b.run("DOT.FAULT HEAL");
    cluster.resume(0);
    b.until(&format!("EXISTS {}", deleted.join(" ")), |count| count == "0");
    for n in 0..12 {
        b.until(&format!("EXISTS k:gone:{n}"), |count| count == "0");
        b.until(&format!("LRANGE k:jobs:{n} 0 -1"), |jobs| jobs == "2");
        b.until(&format!("GET k:n:{n}"), |count| count == "10");
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn late_increment_expires_with_its_counter() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_spread_nodes(data.path());
    let [mut a, mut b, _] = nodes.each_ref().map(Process::client);
    a.run("DOT.WITH W 3 INCR n");
    cut_off(&nodes[0], "a", &nodes[1]);
    assert_eq!(a.run("INCR n"), "2");
    assert_eq!(b.run_all("DOT.SLOTS GATHER ALL; EXPIRE n 5"), "OK; 1");
    a.run("DOT.FAULT HEAL");
    b.until("GET n", |value| value == "(nil)");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn keys_are_listed_and_counted_while_a_node_that_missed_their_move_returns() {
    let mut cluster = Restartable::start(&["--spread-keys"]);
    let mut client = cluster.nodes[1].client();
    assert_eq!(client.run("DOT.SLOTS GATHER PREFIX k:"), "OK");
    fill(&mut client, 500);
    until_synced(&cluster.nodes.each_ref());
    cluster.stop(2);
    assert_eq!(client.run("DOT.SLOTS SPREAD ALL"), "OK");
    cluster.resume(2);
    client.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 3);
    for _ in 0..5 {
        assert_eq!(client.run("DBSIZE"), "500");
        assert_eq!(client.run("KEYS *").lines().count(), 500);
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn scripts_moves_and_watched_transactions_gather_their_keys_and_run_once() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_spread_nodes(data.path());
    let [mut a, mut b, _] = nodes.each_ref().map(Process::client);
    a.run_all("SET other:1 1; RPUSH waiting job; SET stock:1 5; RPUSH from:1 x; SELECT 2; SET only 1; SELECT 0");
    assert_eq!(b.run(&format!("{TWO_KEYS} bull:id bull:wait")), "1");
    let undeclared =
        "EVAL redis.call('incr',KEYS[1])redis.call('incr','hid:'..1)return(redis.call('incr','den:1')) 1 seen";
    assert_eq!(b.run_pipeline(&[undeclared, undeclared, "MGET seen hid:1"]), ["1", "2", "2\n2"]);
    assert_eq!(b.run_all("LMOVE waiting active LEFT LEFT; BLMOVE from:1 to:1 LEFT LEFT 0"), "job; x");
    let watched = "WATCH stock:1 lock:1; MULTI; DECR stock:1; RPUSH orders:1 x; EXEC";
    assert_eq!(b.run_all(watched), "OK; OK; QUEUED; QUEUED; 4 1");
    b.run("WATCH price:1");
    a.run("SET price:1 9");
    assert_eq!(b.run_all("MULTI; SET bill:1 x; SET price:1 x; EXEC; GET price:1"), "OK; QUEUED; QUEUED; (nil); 9");
    assert_eq!(
        b.run_all("SELECT 2; EVAL return(redis.call('keys','*')) 0; MOVE only 3; SELECT 3; GET only"),
        "OK; only; 1; OK; 1"
    );
    assert!(a.info("gathered").starts_with("DATABASE 2 PREFIX active bill: bull: den: "), "{}", a.info("gathered"));
    assert_ne!(slot(&mut a, "other:1"), "0");
    nodes[2].until_logged("GATHER PREFIX bull:, for a cross-slot command");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn crossslot_names_the_command_that_fixes_it_and_why_it_was_not_run() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes_with(data.path(), &["--spread-keys", "--auto-slot-max-bytes", "10kb"]);
    let mut client = nodes[0].client();
    fill(&mut client, 1_000);
    let script = format!("{TWO_KEYS} k:1 queue:1");
    let hint = "run DOT.SLOTS GATHER PREFIX k: queue: (not done automatically: ";
    assert!(client.run(&script).contains(&format!("{hint}they are larger than auto-slot-max-bytes)")));
    client.run("CONFIG SET auto-slots no auto-slot-max-bytes 1gb");
    assert!(client.run(&script).contains(&format!("{hint}auto-slots is off)")));
    client.run("CONFIG SET auto-slots yes");
    let fourth = Process::serve(&data.path().join("d"), &["--name", "d", "--join", &nodes[0].peer_address()]);
    fourth.until_four_nodes_are_balanced();
    assert!(client.run(&script).contains(&format!("{hint}the cluster has more nodes than replicas")));
    assert_eq!(client.run_all(&format!("DOT.SLOTS GATHER PREFIX k: queue:; {script}; GET k:1")), "OK; 1; 2");
    assert!(client.run("DOT.SLOTS SPREAD PREFIX k:1").contains("as part of PREFIX k:"));
    client.run("DOT.LAYOUT STAGE d CAPACITY 2");
    let plan = stdout_of(&dotted(&["layout", "plan", "--node", &nodes[0].address]));
    assert!(plan.contains("KiB of keys are kept in single slots"), "{plan}");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn keys_that_a_single_node_used_together_stay_gathered_when_they_spread() {
    let data = tempfile::tempdir().unwrap();
    let first = Process::serve(&data.path().join("a"), &["--name", "a", "--replicas", "1"]);
    assert_eq!(first.client().run_all(&format!("{TWO_KEYS} bull:id bull:wait; MSET one:1 1 two:1 2")), "1; OK");
    let second = Process::serve(&data.path().join("b"), &["--name", "b", "--join", &first.peer_address()]);
    assert_eq!(first.client().run("DOT.SLOTS SPREAD"), "OK");
    assert_eq!(second.client().run(&format!("{TWO_KEYS} bull:id bull:wait")), "2");
    assert!(second.client().run(&format!("{TWO_KEYS} one:1 two:2")).starts_with("CROSSSLOT"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn tokens_and_cursors_from_before_a_move_never_pass_for_current_ones() {
    let node = in_memory(&["--workers", "2"]);
    let [mut client, mut watcher] = [node.client(), node.client()];
    fill(&mut client, 300);
    watcher.run("WATCH k:1");
    client.run_all("SET k:1 changed; XADD k:log 1-1 f v");
    let context = values_of(&client.run("DOT.GET k:2"), "context")[0].to_owned();
    let position = values_of(&client.run("DOT.XREAD k:log -"), "cursor")[0].to_owned();
    let (mut page, backup_page) = (client.run("SCAN 0 COUNT 100"), client.run("DOT.KEYS 0 COUNT 100"));
    assert_eq!(client.run("DOT.SLOTS GATHER DATABASE 0"), "OK");
    assert_eq!(watcher.run_all("MULTI; SET k:1 lost; EXEC"), "OK; QUEUED; (nil)");
    for stale in [format!("DOT.SET k:2 {context} x"), format!("DOT.XREAD k:log {position}")] {
        assert!(client.run(&stale).contains("moved to another slot"), "{stale}");
    }
    let context = values_of(&client.run("DOT.GET k:2"), "context")[0].to_owned();
    assert!(client.run(&format!("DOT.SET k:2 {context} x")).ends_with("\n1"));
    assert!(client.run(&format!("DOT.KEYS {}", backup_page.lines().next().unwrap())).starts_with("TRYAGAIN"));
    let mut keys = BTreeSet::new();
    loop {
        keys.extend(page.lines().skip(1).map(str::to_owned));
        match page.lines().next().unwrap() {
            "0" => break,
            cursor => page = client.run(&format!("SCAN {cursor} COUNT 1")),
        }
    }
    assert_eq!(keys.len(), 301);
    // A single node spans the slots of databases with different rules.
    let script = "EVAL redis.call('select',1)return(redis.call('incr','k:9')) 0";
    assert_eq!(
        client.run_all(&format!("MOVE k:9 1; COPY k:8 c DB 1; {script}; SELECT 1; MGET k:9 c")),
        "1; 1; 10; OK; 10 8"
    );
}

#[test]
#[ignore = "long: needs an optimized server"]
fn rules_survive_a_restart_and_a_backup() {
    let data = tempfile::tempdir().unwrap();
    let mut node = Process::serve(&data.path().join("a"), &["--one-slot"]);
    assert_eq!(
        node.client().run_all("MSET a:1 1 b:1 2; DOT.SLOTS SPREAD ALL; DOT.SLOTS GATHER AUTOMATIC PREFIX a:"),
        "OK; OK; OK"
    );
    node.kill();
    let node = Process::serve(&data.path().join("a"), &["--one-slot"]);
    let (file, restored) = (data.path().join("backup").display().to_string(), in_memory(&[]));
    stdout_of(&dotted(&["backup", &file, "--node", &node.address]));
    stdout_of(&dotted(&["restore", &file, "--node", &restored.address]));
    for mut client in [node.client(), restored.client()] {
        assert_eq!(values_of(&client.run("DOT.SLOTS STATUS"), "automatic"), ["1"]);
        client.run("DOT.SLOTS GATHER PREFIX a:");
        assert_eq!(values_of(&client.run("DOT.SLOTS STATUS"), "automatic"), ["0"]);
        assert_eq!((client.run("MGET a:1 b:1"), client.info("gathered")), ("1\n2".to_owned(), "PREFIX a:".to_owned()));
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn devices_go_on_syncing_a_document_that_moves() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes_with(data.path(), &[&HTTP[..], &["--spread-keys"]].concat());
    let (ann, hers) = open(&data.path().join("ann"), Options::new([url(&nodes[0])]), "list");
    let (_bob, his) = open(&data.path().join("bob"), Options::new([url(&nodes[2])]), "list");
    for (round, change) in ["GATHER ALL", "SPREAD ALL"].into_iter().enumerate() {
        hers.edit(|list| list.key("n").add(1)).unwrap();
        hers.wait_synced(TIMEOUT).unwrap();
        ann.set_online(false);
        hers.edit(|list| list.key("n").add(10)).unwrap();
        assert_eq!(nodes[1].client().run(&format!("DOT.SLOTS {change}")), "OK");
        ann.set_online(true);
        until(|| his.value()["n"] == 11 * (round + 1));
    }
    until_synced(&nodes.each_ref());
    assert_eq!(nodes[1].client().run_all("JSON.GET list; DEL list"), "{\"n\":22}; 1");
    until(|| his.status() == Status::Deleted);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn script_or_transaction_that_meets_crossslot_changes_nothing() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes_with(data.path(), &["--spread-keys", "--auto-slots", "0"]);
    let mut client = nodes[1].client();
    let scripts = ["redis.call('INCR', 'payee')", "return redis.call('INCR', 'payee')"];
    for credit in scripts {
        let reply = client.call(&["EVAL", &format!("redis.call('DECR', KEYS[1]) {credit}"), "1", "payer"]);
        assert!(reply.contains("CROSSSLOT"), "{reply}");
    }
    let transfer = [vec!["DECR", "payer"], vec!["INCR", "payee"]];
    assert!(client.transaction(&transfer).contains("CROSSSLOT"));
    assert_eq!(client.run_all("DBSIZE; CONFIG SET cross-slot-transactions 1"), "0; OK");
    assert_eq!(client.transaction(&transfer), "-1\n1");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn keys_that_expire_during_a_move_have_one_event_each() {
    const KEYS: usize = 4_000;
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes_with(data.path(), &["--notify-keyspace-events", "Ex"]);
    let mut subscriber = nodes[1].client();
    subscriber.run("SUBSCRIBE __keyevent@0__:expired");
    let mut client = nodes[0].client();
    let set =
        |n: usize| vec!["SET".to_owned(), format!("k:{n}"), String::new(), "PX".to_owned(), (500 + n).to_string()];
    client.pipeline(&Vec::from_iter((0..KEYS).map(set)));
    assert_eq!(client.run("DOT.SLOTS SPREAD ALL"), "OK");
    let mut events = BTreeSet::new();
    while events.len() < KEYS {
        let event = subscriber.receive_text();
        assert!(events.insert(event.clone()), "{event}");
    }
}
