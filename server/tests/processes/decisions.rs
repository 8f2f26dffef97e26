//! With default flags a decision needs a majority of the owners, and a write that merges does not.

use crate::support::{Client, Process, logged_in, three_nodes, until_synced};

/// The writes without a row: they have no key, or need a context, a document's changes or an export.
const UNTRIED: &str =
    "dot.restore dot.forget dot.undo flushall flushdb swapdb dot.del dot.import dot.push dot.resolve dot.set";

/// Cuts the coordinator off, and waits until both sides know it.
fn cut_off_first(nodes: &[Process; 3]) {
    until_synced(&nodes.each_ref());
    assert_eq!(nodes[0].client().run("DOT.FAULT CUT a"), "OK");
    for (node, alive) in nodes.iter().zip([1, 2, 2]) {
        node.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == alive);
    }
}

fn heal(nodes: &[Process; 3]) {
    nodes.iter().for_each(|node| _ = node.client().run("DOT.FAULT HEAL"));
    until_synced(&nodes.each_ref());
}

/// Returns all that a row's second client could change.
fn state_of(client: &mut Client, key: &str) -> Vec<String> {
    let commands =
        ["DUMP @", "PEXPIRETIME @", "HPEXPIRETIME @ FIELDS 1 f", "DUMP @2", "SELECT 2", "EXISTS @", "SELECT 0"];
    let mut run = |command: &str| client.call_frame(&Vec::from_iter(command.replace('@', key).split(' ')));
    commands.iter().map(|command| format!("{:?}", run(command))).collect()
}

/// In a netsplit each side's client would get the first reply. That claims one thing twice if it hands out a stored value which the
/// second client in a row does not get, or if the second one's own value is refused.
#[test]
#[ignore = "long: needs an optimized server"]
fn minority_refuses_exactly_the_writes_whose_replies_could_claim_one_thing_twice() {
    let lines = include_str!("decisions/writes.txt").lines().filter(|line| !line.starts_with('#'));
    let rows: Vec<_> = lines.map(|line| line.split_once("| ").unwrap()).collect();
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes(data.path());
    let mut minority = nodes[0].client();
    let mut majority = nodes[1].client();
    for name in majority.run("COMMAND LIST FILTERBY ACLCAT write").lines() {
        let has_row = rows.iter().any(|(_, write)| write.split(' ').next().unwrap().eq_ignore_ascii_case(name));
        assert!(has_row || name.contains('|') || UNTRIED.split(' ').any(|it| it == name), "{name} needs a row");
    }
    majority.run("SET payload old");
    let payload = majority.call_frame(&["DUMP", "payload"]).bytes().to_vec();
    let run = |client: &mut Client, command: &str, key: &str, own: &str| {
        let command = command.replace('@', key).replace('$', own);
        let words = command.split_whitespace().map(|word| if word == "payload" { &payload } else { word.as_bytes() });
        client.call_frame(&Vec::from_iter(words))
    };
    let key_of = |row: usize| format!("k{row}:");
    for (row, (setup, _)) in rows.iter().enumerate() {
        for command in setup.split(';').filter(|command| !command.is_empty()) {
            assert!(!run(&mut majority, command, &key_of(row), "").is_error(), "{command}");
        }
    }
    cut_off_first(&nodes);

    let mut wrong = Vec::new();
    for (row, (_, write)) in rows.iter().enumerate() {
        let key = key_of(row);
        let first = run(&mut majority, write, &key, "1");
        assert!(!first.is_error(), "{write}: {first}");
        let before = state_of(&mut majority, &key);
        let second = run(&mut majority, write, &key, "2");
        let takes_value = first.text().contains("old") && !second.text().contains("old");
        let has_condition = write.contains('$') && state_of(&mut majority, &key) == before;
        let alone = run(&mut minority, write, &key, "2");
        let is_refused = alone.text().starts_with("NOQUORUM") && alone.text().contains("nothing was changed");
        if is_refused != (takes_value || has_condition) || alone.is_error() != is_refused {
            wrong.push(format!("{write}: {first}, then {second}; alone: {alone}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn minority_goes_on_with_all_that_decides_nothing() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes(data.path());
    assert_eq!(nodes[0].client().run("ACL SETUSER app on >secret ~* +@all -set"), "OK");
    let mut client = nodes[0].client();
    let library = "#!lua name=limits\nredis.register_function{function_name='count', flags={'allow-stale'}, callback=function(keys) return redis.call('INCR', keys[1]) end}";
    assert_eq!(client.call(&["FUNCTION", "LOAD", library]), "limits");
    assert_eq!(client.run_all("SET k v; RPUSH jobs one"), "OK; 1");
    cut_off_first(&nodes);

    assert_eq!(client.call(&["EVAL", "return redis.call('GET', 'k')", "0"]), "v");
    assert_eq!(client.call(&["EVAL", "#!lua flags=allow-stale\nreturn redis.call('INCR', 'n')", "0"]), "1");
    assert_eq!(client.run("FCALL count 1 n"), "2");
    let writing = "redis.call('GET', 'k') return redis.call('INCR', 'n')";
    for mut client in [nodes[0].client(), logged_in(&nodes[0], "app")] {
        assert!(client.call(&["EVAL", writing, "0"]).starts_with("NOQUORUM"));
    }
    assert!(client.run("WATCH k").starts_with("NOQUORUM"));
    assert_eq!(client.run_all("UNWATCH; MULTI; INCR n; SADD s m; EXEC"), "OK; OK; QUEUED; QUEUED; 3 1");
    assert!(client.run_all("MULTI; INCR n; LPOP jobs; EXEC").contains("NOQUORUM"));
    let replies = client.run_pipeline(&["INCR n", "LPOP jobs", "INCR n", "LLEN jobs"]);
    assert_eq!(replies.iter().map(|it| it.split(' ').next().unwrap()).collect::<Vec<_>>(), ["4", "NOQUORUM", "5", "1"]);

    client.send(b"BLPOP jobs 0\r\n");
    heal(&nodes);
    assert_eq!(client.receive_text(), "jobs\none");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn old_holder_on_the_minority_neither_revives_its_lock_nor_removes_the_new_one() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes(data.path());
    let mut old = nodes[0].client();
    let mut new = nodes[1].client();
    let commands = ["PEXPIRE renewed 900000", "GETEX fetched PX 900000", "PERSIST kept", "DEL released"];
    let locks = commands.map(|command| command.split(' ').nth(1).unwrap());
    for lock in locks {
        assert_eq!(old.run(&format!("SET {lock} old NX PX 800000")), "OK");
    }
    cut_off_first(&nodes);
    for lock in locks {
        new.run(&format!("PEXPIRE {lock} 1"));
        new.until(&format!("SET {lock} new NX PX 700000"), |reply| reply == "OK");
    }
    commands.iter().for_each(|command| _ = old.run(command));
    heal(&nodes);
    for lock in locks {
        assert_eq!(old.run(&format!("GET {lock}")), "new", "{lock}");
        assert!((1..=700_000).contains(&old.run(&format!("PTTL {lock}")).parse::<i64>().unwrap()), "{lock}");
    }
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn two_nodes_decide_through_a_rolling_restart_and_only_one_of_them_decides_alone() {
    let data = tempfile::tempdir().unwrap();
    let addresses = [(); 2].map(|()| crate::support::free_address());
    let start = |at: usize, seed: &[&str]| {
        let name = ["a", "b"][at];
        let flags = [&["--name", name, "--listen", &addresses[at], "--faults"], seed].concat();
        Process::serve(&data.path().join(name), &flags)
    };
    let first = start(0, &[]);
    let second = start(1, &["--join", &first.peer_address()]);
    let mut nodes = [first, second];
    for node in &nodes {
        node.client().until("DOT.WITH PW 2 SET warm v NX GET", |reply| reply == "v");
    }
    for at in [0, 1, 0] {
        until_synced(&nodes.each_ref());
        nodes[at].terminate();
        nodes[at].wait();
        assert_eq!(nodes[1 - at].client().run("GETSET warm v"), "v", "after node {at} has stopped");
        assert_eq!(
            nodes[1 - at].client().run_all("WATCH warm; GET warm; MULTI; SET warm v; EXEC"),
            "OK; v; OK; QUEUED; OK"
        );
        nodes[at] = start(at, &[]);
        nodes[at].client().until("DOT.WITH PW 2 GETSET warm v", |reply| reply == "v");
    }

    nodes[0].client().run("DOT.FAULT CUT a");
    let replies = nodes.each_ref().map(|node| {
        node.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 1);
        node.client().run("SET lock mine NX")
    });
    assert_eq!(replies.iter().filter(|reply| *reply == "OK").count(), 1, "{replies:?}");
}
