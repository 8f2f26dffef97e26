//! JSON documents through Redis commands.

use crate::support::{Client, Process, Restartable, dotted, in_memory, stdout_of, three_nodes, until_synced};

/// Runs lines of `command => reply`. Words end at spaces, and an expected reply that ends in `..` is a prefix.
fn check(client: &mut Client, script: &str) {
    for (command, expected) in script.lines().filter_map(|line| line.trim().split_once(" =>")) {
        let reply = client.call(&command.split(' ').collect::<Vec<_>>()).replace('\n', " ").replace("(nil)", "nil");
        match expected.trim().strip_suffix("..") {
            Some(start) => assert!(reply.starts_with(start), "{command}: {reply}"),
            None => assert_eq!(reply.trim(), expected.trim(), "{command}"),
        }
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn json_commands_reply_like_redis_json() {
    let node = in_memory(&["--max-document-bytes", "20kb"]);
    let script = r#"
        JSON.SET d $.a 1 => ERR new objects must be created at the root
        JSON.SET d $ {} XX => nil
        JSON.SET d $ {"a":1,"b":{"a":2.5,"s":"x"},"l":[1,2,3],"t":true,"my-key":null} NX => OK
        JSON.SET d $ {} NX => nil
        TYPE d => ReJSON-RL
        GET d => WRONGTYPE..
        JSON.GET d => {"a":1,"b":{"a":2.5,"s":"x"},"l":[1,2,3],"my-key":null,"t":true}
        JSON.GET d $..a => [1,2.5]
        JSON.GET d b.a => 2.5
        JSON.GET d .a $.l[-1] => {".a":[1],"$.l[-1]":[3]}
        JSON.GET d $.l[?(@>1)] => [2,3]
        JSON.GET d $["my-key"] => [null]
        JSON.GET d INDENT _ NEWLINE | SPACE ~ .b => {|_"a":~2.5,|_"s":~"x"|}
        JSON.GET d .nothing => ERR Path '$.nothing' does not exist
        JSON.GET d $.l[ => ERR invalid JSONPath..
        JSON.GET d $[?(((((((@))))))) => ERR a path with wildcards or filters is limited..
        JSON.SET d $.x.y 1 => nil
        JSON.SET d $.l[7] 1 => ERR array index out of range
        JSON.SET d $.x { => ERR invalid JSON..
        JSON.TYPE d $.* => integer object array null boolean
        JSON.NUMINCRBY d $..a 2 => [3,4.5]
        JSON.NUMINCRBY d .a 0.5 => 3.5
        JSON.NUMMULTBY d $.b.* 2 => [9.0,null]
        JSON.NUMINCRBY d .t 1 => ERR Path '$.t' does not exist or not a number
        JSON.TOGGLE d $.t => 0
        JSON.TOGGLE d .t => true
        JSON.STRAPPEND d $.b.s "é" => 3
        JSON.TOTEXT d $.b.* => nil 3
        JSON.TOTEXT d .b.s => 3
        JSON.STRLEN d .b.s => 3
        DOT.RESOLVE d PICK 1 => ERR a document is resolved by path..
        JSON.STRLEN d .a => WRONGTYPE wrong type of path value - expected string but found number
        JSON.ARRAPPEND d $.l 4 [5] => 5
        JSON.ARRINSERT d .l -1 "i" => 6
        JSON.ARRINSERT d .l 9 0 => ERR index out of bounds
        JSON.ARRINDEX d .l [5] => 5
        JSON.ARRINDEX d .l 1 1 => -1
        JSON.ARRPOP d .l => [5]
        JSON.ARRPOP d $.l 0 => 1
        JSON.ARRTRIM d .l 1 -2 => 2
        JSON.GET d .l => [3,4]
        JSON.ARRLEN d $.l => 2
        JSON.OBJKEYS d .b => a s
        JSON.OBJLEN d => 5
        JSON.MERGE d $ {"b":{"a":null,"n":{"gone":null,"k":1}},"t":null} => OK
        JSON.GET d .b => {"n":{"k":1},"s":"xé"}
        JSON.CLEAR d $.* => 3
        JSON.GET d => {"a":0,"b":{},"l":[],"my-key":null}
        JSON.SET d $.l [0,1,[2],3] => OK
        JSON.DEL d $.l[0,2,3] => 3
        JSON.GET d .l => [1]
        JSON.SET f $ 0.30000000000000004 => OK
        JSON.MGET d f none . => {"a":0,"b":{},"l":[1],"my-key":null} 0.30000000000000004 nil
        JSON.MSET d $.a 7 none $.a 8 => ERR new objects must be created at the root
        JSON.GET d .a => 0
        JSON.MSET d $.a 7 g $ [] => OK
        EVAL redis.call('JSON.SET','d','.a','8');while(1)do;end 0 => ERR..
        JSON.NUMINCRBY d .a 1 => 8
        PEXPIRE d 100000 => 1
        JSON.SET d $ {"a":1} => OK
        PERSIST d => 1
        COPY d e => 1
        RENAME e h => OK
        JSON.GET h => {"a":1}
        JSON.DEL h => 1
        JSON.DEL h => 0
        JSON.ARRAPPEND h $ 1 => ERR could not perform this operation on a key that doesn't exist
        SET s v => OK
        JSON.SET s $ 1 => WRONGTYPE..
        JSON.DEL s => WRONGTYPE..
        SCAN 0 TYPE ReJSON-RL MATCH d COUNT 100000 => 0 d
    "#;
    let mut client = node.client();
    client.run("CONFIG SET lua-time-limit 20");
    check(&mut client, &script.replace("while(1)do;end", "while(1)do(tostring)(1)end"));
    let (deep, long) = ("[".repeat(102) + &"]".repeat(102), format!("\"{}\"", "x".repeat(15_000)));
    assert!(client.call(&["JSON.SET", "deep", "$", &deep]).starts_with("ERR a document nests at most 100"));
    assert_eq!(client.call(&["JSON.SET", "deepest", "$", &deep[1..203]]), "OK");
    assert!(client.call(&["JSON.SET", "deepest", "$[0][0]", &deep[1..203]]).contains("100 levels"));
    assert_eq!(client.call(&["JSON.SET", "d", "$.one", &long]), "OK");
    assert!(client.call(&["JSON.SET", "d", "$.two", &long]).contains("max-document-bytes"));
    assert_eq!(
        client.run_all("JSON.OBJKEYS d; EXISTS deep; CONFIG SET max-document-bytes 1kb; JSON.DEL d one"),
        "a one; 0; OK; 1"
    );
    // A renamed document has no actor of this node yet, and that costs more than the removal saves.
    client.run("CONFIG SET max-document-bytes 10kb");
    client.call(&["JSON.SET", "e", "$", &format!(r#"{{"k":1,"s":"{}"}}"#, "x".repeat(2_000))]);
    assert_eq!(client.run_all("RENAME e f; CONFIG SET max-document-bytes 1kb; JSON.DEL f k"), "OK; OK; 1");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn many_edits_keep_a_document_small_and_survive_a_restart_and_a_backup() {
    let data = tempfile::tempdir().unwrap();
    let mut node = Process::serve(&data.path().join("a"), &["--durability", "interval"]);
    let mut client = node.client();
    client.call(&["JSON.SET", "d", "$", &format!(r#"{{"n":0,"s":"{}"}}"#, "x".repeat(50_000))]);
    (1..=3_000).for_each(|n| assert_eq!(client.run("JSON.NUMINCRBY d n 1"), n.to_string()));
    assert!(client.run("MEMORY USAGE d").parse::<u32>().unwrap() < 110_000);
    assert!(client.run("DOT.EXPLAIN d").matches("part ").count() < 48);
    client.run("EXPIRE d 1000");
    node.terminate();
    node.wait();
    let (node, other, file) = (Process::serve(&data.path().join("a"), &[]), in_memory(&[]), data.path().join("backup"));
    stdout_of(&dotted(&["backup", "--node", &node.address, file.to_str().unwrap()]));
    stdout_of(&dotted(&["restore", "--node", &other.address, file.to_str().unwrap()]));
    for node in [node, other] {
        assert_eq!(node.client().run_all("JSON.NUMINCRBY d n 1; JSON.STRLEN d s; PERSIST d"), "3001; 50000; 1");
    }
}

#[test]
fn documents_emit_keyspace_notifications_and_expire() {
    let node = in_memory(&["--notify-keyspace-events", "Kdgx"]);
    let (mut client, mut listener) = (node.client(), node.client());
    listener.run("SUBSCRIBE __keyspace@0__:d");
    client.run_all("JSON.SET d $ []; JSON.ARRAPPEND d $ 1; JSON.DEL d $.none; JSON.DEL d; JSON.SET d $ 1; PEXPIRE d 1");
    for event in ["json.set", "json.arrappend", "json.del", "del", "json.set", "expire", "expired"] {
        assert_eq!(listener.receive_text().lines().last(), Some(event));
    }
    assert_eq!(client.run_all("JSON.MERGE d $ {}; JSON.GET d; TTL d"), "OK; {}; -1");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn concurrent_edits_merge_and_conflicts_are_resolved_by_path() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, c] = three_nodes(data.path());
    let (mut left, mut right) = (a.client(), b.client());
    check(&mut left, r#"DOT.WITH W 3 JSON.SET d $ {"n":0,"l":[],"who":"nobody"} => OK"#);
    left.run("DOT.FAULT CUT a");
    left.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 1);
    right.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 2);
    for (client, name) in [(&mut left, "ann"), (&mut right, "bob")] {
        check(
            client,
            &format!("JSON.NUMINCRBY d n 1.5 => 1.5\nJSON.ARRAPPEND d l 1 => 1\nJSON.SET d who \"{name}\" => OK"),
        );
    }
    left.run("DOT.FAULT HEAL");
    until_synced(&[&a, &b, &c]);
    let script = r#"
        JSON.GET d => {"l":[1,1],"n":3,"who":"bob"}
        DOT.GET d => context nil siblings value "bob" path $.who value "ann" path $.who conflicts id ..
        DOT.GET d PATH $.n => context nil siblings value 3 path $.n
        DOT.CONFLICTS 0 COUNT 1000 => 0 d
        DOT.RESOLVE d PICK 3 PATH $.who => ERR PICK takes a number from 1 to 2..
        DOT.RESOLVE d PICK 2 PATH $.who => nil 1
        DOT.GET d PATH who => context nil siblings value "ann" path $.who
    "#;
    check(&mut c.client(), script);
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn edit_of_a_record_that_another_node_has_moved_or_replaced_is_told_apart_after_a_restart() {
    let mut cluster = Restartable::start(&[]);
    let (mut left, mut right) = (cluster.nodes[0].client(), cluster.nodes[1].client());
    for key in ["moved", "replaced"] {
        check(&mut left, &format!(r#"DOT.WITH W 3 JSON.SET {key} $ {{"a":{{"id":1}},"done":[]}} => OK"#));
    }
    left.run("DOT.FAULT CUT a");
    left.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 1);
    right.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 2);
    check(&mut right, r#"JSON.SET moved $ {"done":[{"id":1}]} => OK"#);
    check(&mut right, r#"JSON.SET replaced $.a {"id":2} => OK"#);
    // The edits are later by the clock too.
    std::thread::sleep(std::time::Duration::from_millis(20));
    check(&mut left, "JSON.SET moved $.a.paid true => OK\nJSON.SET replaced $.a.paid true => OK");
    left.run("DOT.FAULT HEAL");
    until_synced(&cluster.nodes.each_ref());
    cluster.restart(0);
    for node in &cluster.nodes {
        check(&mut node.client(), r#"JSON.GET moved => {"done":[{"id":1,"paid":true}]}"#);
        check(&mut node.client(), "DOT.CONFLICTS 0 COUNT 1000 => 0 replaced");
    }
}

#[test]
fn paths_numbers_and_the_last_member_follow_redis_json() {
    let script = r#"
        JSON.SET d $ {"l":[{"s":"Ab","n":2},{"s":"cd","n":9223372036854775807}]} => OK
        JSON.GET d $.l.[?(@.s=~"(?i)^a")].n => [2]
        JSON.GET d $.l[?(@.n>2&&@.s!="x")].s => ["cd"]
        JSON.NUMPOWBY d $.l[0].n 3 => [8]
        JSON.NUMINCRBY d $.l[1].n 1 => ERR..
        JSON.NUMMULTBY d $.l[1].n 1e308 => ERR..
        JSON.RESP d .l[0] => { n 8 s Ab
        JSON.GET d FORMAT EXPAND => ERR FORMAT argument is not supported on RESP2
        JSON.DEL d $.l => 1
        EXISTS d => 0
    "#;
    let node = in_memory(&[]);
    check(&mut node.client(), script);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn document_that_is_set_again_and_again_stays_small() {
    let node = in_memory(&[]);
    let mut client = node.client();
    for round in 0..1_500 {
        let value = format!(r#"{{"tags":[{round},1],"rows":[{{"id":{round}}},{{"id":"x"}}],"k{round}":[1]}}"#);
        assert_eq!(client.call(&["JSON.SET", "d", "$", &value]), "OK");
    }
    let bytes: usize = client.run("MEMORY USAGE d").parse().unwrap();
    assert!(bytes < 20_000, "{bytes}");
}

/// The copy of the disk shows a node without peers, which cannot know that a peer holds its later edits.
#[test]
#[ignore = "long: waits for a join and for anti-entropy"]
fn edits_survive_the_rollback_of_a_disk_to_before_a_join() {
    let data = tempfile::tempdir().unwrap();
    let [first, copy, second] = ["first", "copy", "second"].map(|name| data.path().join(name));
    let stop = |mut node: Process| {
        node.terminate();
        assert!(node.wait().success());
        node.address.clone()
    };
    let a = Process::serve(&first, &[]);
    assert_eq!(a.client().run("JSON.SET d $ {}"), "OK");
    let address = stop(a);
    stdout_of(&std::process::Command::new("cp").arg("-r").args([&first, &copy]).output().unwrap());

    let a = Process::serve(&first, &["--listen", &address]);
    assert_eq!(a.client().run("JSON.SET d $.before 1"), "OK");
    let b = Process::serve(&second, &["--join", &a.peer_address()]);
    until_synced(&[&a, &b]);
    let other_address = stop(b);
    stop(a);

    std::fs::remove_dir_all(&first).unwrap();
    std::fs::rename(&copy, &first).unwrap();
    let a = Process::serve(&first, &["--listen", &address]);
    assert_eq!(a.client().run("JSON.SET d $.after 1"), "OK");
    let b = Process::serve(&second, &["--listen", &other_address]);
    for node in [&a, &b] {
        node.client().until("JSON.GET d", |value| value.contains("\"before\":1") && value.contains("\"after\":1"));
    }
}
