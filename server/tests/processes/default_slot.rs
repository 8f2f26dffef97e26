//! A new cluster keeps all keys in one slot until an operator spreads them.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::support::{Client, Process, dotted, logged_in, stdout_of, three_nodes, until_synced, values_of};

const MOVE_TO_TOTAL: &str = "redis.call('INCR', KEYS[1]) return redis.call('INCR', 'total:' .. ARGV[1])";

fn join(data: &Path, name: &str, seed: &Process, more: &[&str]) -> Process {
    Process::serve(&data.join(name), &[&["--name", name, "--join", &seed.peer_address()], more].concat())
}

fn tool(node: &Process, words: &str) -> String {
    stdout_of(&dotted(&words.split(' ').chain(["--node", &node.address]).collect::<Vec<_>>()))
}

fn set_keys(client: &mut Client, prefix: &str, count: usize) {
    let commands: Vec<_> = (0..count).map(|n| vec!["SET".to_owned(), format!("{prefix}{n}"), n.to_string()]).collect();
    assert!(client.pipeline(&commands).iter().all(|reply| reply == "OK"));
}

fn rules_version(node: &Process) -> String {
    values_of(&node.client().run("DOT.SLOTS STATUS"), "version")[0].to_owned()
}

fn until_spread(node: &Process) {
    node.client().until("INFO", |info| info.contains("one_slot:0") && info.contains("slot_move_in_progress:0"));
}

#[test]
fn keys_of_the_first_node_are_gathered_before_the_second_serves_and_no_command_moves_any() {
    let data = tempfile::tempdir().unwrap();
    let a = Process::serve(&data.path().join("a"), &["--name", "a", "--workers", "2"]);
    set_keys(&mut a.client(), "user:", 200);
    assert_eq!(a.client().info("one_slot"), "0", "one node uses all its cores");

    let b = join(data.path(), "b", &a, &[]);
    let mut client = b.client();
    assert_eq!(client.info("one_slot"), "1");
    assert_eq!(client.run_all("DBSIZE; GET user:7"), "200; 7");
    assert_eq!(client.call(&["EVAL", MOVE_TO_TOTAL, "1", "user:1", "all"]), "1");
    assert_eq!(client.transaction(&[vec!["GET", "user:1"], vec!["SET", "cart:1", "x"]]), "2\nOK");
    assert_eq!(rules_version(&a), "1");
    let doctor = dotted(&["doctor", "--node", &a.address]);
    assert!(String::from_utf8_lossy(&doctor.stdout).contains("all keys are in one slot, as in one Redis"));
}

#[test]
fn keys_stay_spread_only_with_the_flag_or_without_auto_slots() {
    let cases: [(&[&str], [&str; 2]); 3] = [
        (&["--spread-keys"], ["0", "spread"]),
        (&["--auto-slots", "0"], ["0", "spread"]),
        (&["--auto-slot-max-bytes", "100"], ["1", "default"]),
    ];
    for (flags, expected) in cases {
        let data = tempfile::tempdir().unwrap();
        let a = Process::serve(&data.path().join("a"), flags);
        set_keys(&mut a.client(), "user:", 200);
        a.client().until("INFO", |info| !info.contains("used_memory_dataset:0\r"));
        let b = join(data.path(), "b", &a, &[]);
        assert_eq!([b.client().info("one_slot"), b.client().info("slot_policy")], expected, "{flags:?}");
    }
}

#[test]
#[ignore = "long: starts four nodes"]
fn growth_moves_no_key_and_a_spread_moves_all_except_those_that_were_used_together_before_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let [a, mut b, c] = three_nodes(data.path());
    let mut client = a.client();
    set_keys(&mut client, "plain:", 300);
    assert_eq!(client.run("ACL SETUSER app on >secret ~visits:* ~total:a* +@all"), "OK");
    assert_eq!(logged_in(&a, "app").call(&["EVAL", MOVE_TO_TOTAL, "1", "visits:1", "all"]), "1");
    let work = |client: &mut Client| {
        assert!(client.call(&["EVAL", MOVE_TO_TOTAL, "1", "visits:1", "all"]).parse::<u64>().is_ok());
        assert_eq!(client.run("WATCH seat:1"), "OK");
        assert_eq!(client.transaction(&[vec!["SET", "ticket:1", "x"]]), "OK");
        assert_eq!(client.run_all("RPUSH todo job; LMOVE todo done LEFT LEFT"), "1; job");
        assert_eq!(client.transaction(&[vec!["GET", "saldo:1"], vec!["GET", "saldo:2"]]), "(nil)\n(nil)");
        // These need no common slot.
        assert_eq!(client.run("MGET plain:1 plain:2"), "1\n2");
        assert_eq!(client.transaction(&[vec!["SET", "{tag}a", "1"], vec!["SET", "{tag}b", "1"]]), "OK\nOK");
    };
    work(&mut b.client());
    let together = "PREFIX done saldo: seat: ticket: todo total: visits:";
    b.client().until("DOT.SLOTS STATUS", |status| status.contains("total:") && status.contains("done"));
    let address = b.address.clone();
    b.terminate();
    b.wait();
    let b = Process::serve(&data.path().join("b"), &["--listen", &address]);
    until_synced(&[&a, &b, &c]);

    // After an operator's layout, a new node waits for its plan.
    tool(&a, "join a --capacity 1 --yes");
    let d = join(data.path(), "d", &a, &[]);
    b.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 4);
    let plan = tool(&b, "join d --yes");
    assert!(plan.contains("DOT.SLOTS SPREAD") && plan.contains(together), "{plan}");
    d.until_logged("DOT.SLOTS SPREAD");
    for tool in ["status", "doctor"] {
        let shown = String::from_utf8_lossy(&dotted(&[tool, "--node", &a.address]).stdout).into_owned();
        assert!(shown.contains("d has no keys yet") && shown.contains("DOT.SLOTS SPREAD"), "{shown}");
    }
    assert_eq!([rules_version(&d), d.client().info("used_memory_dataset")], ["1", "0"]);
    std::thread::scope(|scope| {
        let spread = scope.spawn(|| d.client().run("DOT.SLOTS SPREAD"));
        while !spread.is_finished() {
            work(&mut client);
        }
        assert_eq!(spread.join().unwrap(), "OK");
    });
    until_spread(&a);
    assert_eq!(d.client().info("gathered"), together);
    work(&mut d.client());
    let held: Vec<u64> =
        values_of(&client.run("DOT.SLOTS SIZES"), "keys").iter().map(|it| it.parse().unwrap()).collect();
    assert!(held[0] < 10, "{held:?}");
    assert_eq!(client.run("GET plain:299"), "299");
}

#[test]
#[ignore = "long: starts five nodes"]
fn five_nodes_that_start_at_once_lose_no_write_and_keep_one_slot() {
    let data = tempfile::tempdir().unwrap();
    let a = Process::serve(&data.path().join("a"), &["--name", "a"]);
    let is_over = AtomicBool::new(false);
    let (count, others) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut client = a.client().panicking_on_errors();
            let mut count = 0;
            while !is_over.load(Relaxed) && count < 100_000 {
                count += 1;
                assert_eq!(client.run_all(&format!("SET key:{count} x; INCR count")), format!("OK; {count}"));
            }
            count
        });
        let data = data.path();
        let a = &a;
        let others = ["b", "c", "d", "e"].map(|name| scope.spawn(move || join(data, name, a, &[])));
        let others = others.map(|node| node.join().unwrap());
        a.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("filling\n0\ngiving-away\n0").count() == 5);
        is_over.store(true, Relaxed);
        (writer.join().unwrap(), others)
    });
    assert_eq!([rules_version(&others[3]), others[3].client().info("one_slot")], ["1", "1"]);
    others[3].client().until("DBSIZE", |size| size == (count + 1).to_string());
    assert_eq!(others[3].client().run("GET count"), count.to_string());
}

#[test]
#[ignore = "long: starts four nodes"]
fn replacement_moves_no_key_and_fails_no_command() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, mut c] = three_nodes(data.path());
    let mut client = a.client().panicking_on_errors();
    set_keys(&mut client, "user:", 500);
    c.kill();
    client.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 2);
    let f = join(data.path(), "f", &a, &[]);
    let waiting = client.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 3);
    assert_eq!(client.call(&["EVAL", MOVE_TO_TOTAL, "1", "new:1", "all"]), "1", "{waiting}");
    client.until("DOT.LAYOUT SHOW", |shown| shown.matches("owns\n1024").count() == 3 && shown.contains("capacity\n0"));
    std::thread::scope(|scope| {
        let replacing = scope.spawn(|| tool(&a, "replace c f --yes"));
        while !replacing.is_finished() {
            client.run_all("INCR user:1; GET user:2");
        }
    });
    until_synced(&[&a, &b, &f]);
    assert_eq!([rules_version(&f), f.client().info("one_slot"), f.client().run("DBSIZE")], ["1", "1", "502"]);
}

#[test]
#[ignore = "long: moves keys twice"]
fn moved_siblings_keep_their_writers_and_a_lone_value_names_no_wrong_one() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, c] = three_nodes(data.path());
    let keys: Vec<String> = (0..12).map(|n| format!("cart:{n}")).collect();
    set_keys(&mut a.client(), "lone:", 12);
    let lone_writer = values_of(&a.client().run("DOT.GET lone:0"), "node")[0].to_owned();
    assert_eq!(a.client().run("DOT.FAULT CUT a"), "OK");
    a.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 1);
    b.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 2);
    for key in &keys {
        assert_eq!(a.client().call(&["SET", key, "milk"]), "OK");
        assert_eq!(b.client().call(&["SET", key, "bread"]), "OK");
    }
    assert_eq!(b.client().run("DOT.FAULT HEAL"), "OK");
    until_synced(&[&a, &b, &c]);
    let mut client = c.client();
    let writers = |client: &mut Client| -> Vec<String> {
        let replies = keys.iter().map(|key| client.call(&["DOT.GET", key]));
        replies.map(|reply| format!("{:?} {:?}", values_of(&reply, "node"), values_of(&reply, "at"))).collect()
    };
    let before = writers(&mut client);
    assert!(before[0].contains("\"a\""), "{before:?}");
    for change in ["DOT.SLOTS SPREAD ALL", "DOT.SLOTS DEFAULT"] {
        assert_eq!(client.run(change), "OK");
        assert_eq!(writers(&mut client), before, "{change}");
        for n in 0..12 {
            let reply = client.run(&format!("DOT.GET lone:{n}"));
            assert!(["?", &lone_writer].contains(&values_of(&reply, "node")[0]), "{reply}");
        }
    }
    assert_eq!(client.run("SET lone:0 new"), "OK");
    assert_eq!(values_of(&client.run("DOT.GET lone:0"), "node"), [lone_writer]);
}

#[test]
fn node_with_spread_keys_brings_them_into_a_cluster_with_the_default_slot() {
    let data = tempfile::tempdir().unwrap();
    let a = Process::serve(&data.path().join("a"), &["--name", "a"]);
    let b = join(data.path(), "b", &a, &[]);
    assert_eq!(b.client().run("SET ours 1"), "OK");
    let mut c = Process::serve(&data.path().join("c"), &["--name", "c"]);
    set_keys(&mut c.client(), "brought:", 50);
    c.terminate();
    c.wait();
    let _c = join(data.path(), "c", &a, &["--bring-keys"]);
    b.client().until("DBSIZE", |size| size == "51");
    assert_eq!(a.client().run("GET brought:49"), "49");
}

#[test]
#[ignore = "long: takes several backups"]
fn backup_is_one_instant_and_carries_what_must_stay_together() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, _c] = three_nodes(data.path());
    set_keys(&mut a.client(), "filler:", 3_000);
    let file = data.path().join("backup").display().to_string();
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut client = b.client().panicking_on_errors();
            for n in (0..100_000).take_while(|_| !is_over.load(Relaxed)) {
                client.transaction(&[
                    vec!["INCR", &format!("left:{}", n % 10)],
                    vec!["INCR", &format!("right:{}", n % 7)],
                ]);
            }
        });
        a.client().until("DOT.SLOTS STATUS", |status| status.contains("right:"));
        tool(&a, &format!("backup {file}"));
        is_over.store(true, Relaxed);
        writer.join().unwrap();
    });
    let restored = Process::serve(&data.path().join("restored"), &[]);
    tool(&restored, &format!("restore {file}"));
    let mut client = restored.client();
    let mut sum = |prefix: &str| {
        (0..10).filter_map(|n| client.run(&format!("GET {prefix}:{n}")).parse::<u64>().ok()).sum::<u64>()
    };
    assert_eq!(sum("left"), sum("right"));
    assert_eq!(client.info("gathered"), "PREFIX left: right:");
}

#[test]
#[ignore = "long: starts three nodes"]
fn operator_spreads_for_good_and_returns_to_the_default() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, _c] = three_nodes(data.path());
    let mut client = a.client();
    assert_eq!(client.call(&["EVAL", MOVE_TO_TOTAL, "1", "visits:1", "all"]), "1");
    client.until("DOT.SLOTS STATUS", |status| status.contains("total:"));
    assert!(tool(&a, "status").contains("these stay together after DOT.SLOTS SPREAD: PREFIX total:"));
    assert_eq!(client.run("DOT.SLOTS SPREAD PREFIX total:"), "OK");
    assert!(!client.run("DOT.SLOTS STATUS").contains("total:\n"));
    assert_eq!(client.info("one_slot"), "1");

    assert_eq!(client.run("ACL SETUSER few on >secret ~few:* +@all"), "OK");
    let before = client.run("DOT.SLOTS STATUS");
    for change in ["SPREAD ALL", "SPREAD PREFIX visits:", "GATHER ALL", "GATHER AUTOMATIC ALL", "DEFAULT"] {
        assert!(logged_in(&a, "few").run(&format!("DOT.SLOTS {change}")).starts_with("NOPERM"), "{change}");
    }
    assert_eq!(client.run("DOT.SLOTS STATUS"), before);

    assert_eq!(client.run_all("DOT.SLOTS GATHER ALL; DOT.SLOTS DEFAULT"), "OK; OK");
    assert!(client.run("DOT.SLOTS STATUS").contains("visits:\n"), "the record outlasts an operator's rule");
    assert_eq!(client.call(&["EVAL", "return redis.call('DBSIZE')", "0"]), "2");

    assert_eq!(client.run("DOT.SLOTS SPREAD ALL"), "OK");
    until_spread(&b);
    assert_eq!([b.client().info("slot_policy"), b.client().info("gathered")], ["spread", ""]);
    assert_eq!(client.run("DOT.SLOTS DEFAULT"), "OK");
    assert_eq!(
        [client.info("slot_policy"), client.info("gathered"), client.run("GET total:all")],
        ["default", "ALL", "1"]
    );
}

#[test]
#[ignore = "long: waits for a majority"]
fn change_that_fails_leaves_the_policy_and_the_record() {
    let data = tempfile::tempdir().unwrap();
    let [a, mut b, mut c] = three_nodes(data.path());
    let mut client = a.client();
    assert_eq!(client.run("SMOVE from:1 to:1 member"), "0");
    b.kill();
    c.kill();
    client.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 1);
    assert!(client.run("DOT.SLOTS SPREAD ALL").ends_with("nothing was changed"));
    assert_eq!(client.info("slot_policy"), "default");
    assert!(client.run("DOT.SLOTS STATUS").contains("from:\n"));
}

#[test]
fn script_that_uses_one_name_in_two_databases_is_recorded() {
    let data = tempfile::tempdir().unwrap();
    let a = Process::serve(&data.path().join("a"), &[]);
    let b = join(data.path(), "b", &a, &[]);
    let script = "redis.call('INCR', KEYS[1]) redis.call('SELECT', 1) return redis.call('INCR', KEYS[1])";
    assert_eq!(b.client().call(&["EVAL", script, "1", "both:1"]), "1");
    a.client().until("DOT.SLOTS STATUS", |status| status.contains("both:\n"));
}

#[test]
#[ignore = "long: starts four nodes"]
fn replacement_of_a_member_that_is_up_moves_no_key_between_slots() {
    let data = tempfile::tempdir().unwrap();
    let [a, _b, _c] = three_nodes(data.path());
    set_keys(&mut a.client(), "user:", 100);
    let d = join(data.path(), "d", &a, &[]);
    a.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 4);
    tool(&a, "replace c d --yes");
    assert_eq!([rules_version(&d), d.client().info("slot_move_in_progress")], ["1", "0"]);
}
