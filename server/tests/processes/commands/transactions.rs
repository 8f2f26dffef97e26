//! Transactions and scripts: commands that are carried out together.

use std::time::{Duration, Instant};

use super::ThreeNodes;
use crate::support::{Client, Process, in_memory, until_synced};

#[test]
#[ignore = "long: needs an optimized server"]
fn one_slot_cluster_runs_multi_key_commands_on_any_keys_from_any_node() {
    let data = tempfile::tempdir().unwrap();
    let first = Process::serve(&data.path().join("a"), &["--name", "a", "--one-slot"]);
    first.client().run("SET before it-joined");
    let second = Process::serve(&data.path().join("b"), &["--name", "b", "--join", &first.peer_address()]);
    let mut client = second.client();
    assert_eq!(client.run("GET before"), "it-joined");
    assert_eq!(client.run("MSETNX a 1 b 2"), "1");
    assert_eq!(client.run("MSETNX b 1 c 2"), "0");
    client.run("RPUSH from x y");
    assert_eq!(client.run("LMOVE from to LEFT RIGHT"), "x");
    assert_eq!(client.run("BLMOVE from to LEFT RIGHT 1"), "y");
    let said = client.run_pipeline(&["WATCH a", "MULTI", "INCR a", "INCR b", "EXEC"]);
    assert_eq!(said[4], "2\n3");
    let script = "EVAL return(redis.call('SET',KEYS[2],redis.call('GET',KEYS[1]))) 2 a elsewhere";
    assert_eq!((client.run(script), first.client().run("GET elsewhere")), ("OK".to_owned(), "2".to_owned()));
    let said = client.run_pipeline(&["MULTI", "DBSIZE", "SCAN 0 MATCH elsew* COUNT 100", "EXEC"]);
    assert_eq!(said[3], "5\n0\nelsewhere");
    assert_eq!(client.run("EVAL return(redis.call('KEYS','else*')) 0"), "elsewhere");
    assert_eq!(client.run("RENAME a renamed"), "OK");
    assert_eq!(first.client().run("DBSIZE"), "5");
    // A node that is alone shows a decision only if it has heard of the outcome.
    until_synced(&[&first, &second]);
    drop((first, second));
    let again = Process::serve(&data.path().join("a"), &["--name", "a"]);
    again.client().until("MGET renamed b to", |said| said.starts_with("2\n3\n"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn transaction_refuses_keyless_commands_unsafe_cross_slot_use_and_inner_dot_with() {
    let data = tempfile::tempdir().expect("a directory");
    let nodes = crate::support::three_nodes_with(data.path(), &["--auto-slots", "0", "--cross-slot-transactions", "1"]);
    let mut client = nodes[0].client();
    for command in ["SUBSCRIBE ch", "MONITOR", "DOT.SCRUB"] {
        let said = client.run_pipeline(&["MULTI", command, "SET k v", "EXEC"]);
        assert!(
            said[1].contains("has no key, and transactions and scripts run on their keys' coordinator"),
            "{said:?}"
        );
        assert!(said[3].starts_with("EXECABORT"), "{said:?}");
    }
    assert_eq!(client.run("GET k"), "(nil)");
    // What is watched guards its slot only; and whoever wants all or nothing can have it said.
    let said = client.run_pipeline(&["WATCH a", "MULTI", "SET a 1", "SET b 2", "EXEC", "GET a"]);
    assert_eq!((said[4].starts_with("CROSSSLOT"), said[5].as_str()), (true, "(nil)"), "{said:?}");
    let said = client.run_pipeline(&["MULTI", "SET x1 1", "BLPOP a b 0", "SET y1 2", "EXEC", "DEL x1 y1"]);
    assert_eq!((said[4].as_str(), said[5].as_str()), ("OK\n(nil)\nOK", "2"), "within a transaction nothing waits");
    let said = client.run_pipeline(&["MULTI", "SET a 1", "LMOVE l m LEFT LEFT", "EXEC", "GET a"]);
    assert_eq!((said[3].starts_with("CROSSSLOT"), said[4].as_str()), (true, "(nil)"), "{said:?}");
    client.run("CONFIG SET cross-slot-transactions 0");
    let said = client.run_pipeline(&["MULTI", "SET a 1", "SET b 2", "EXEC"]);
    assert!(said[3].starts_with("CROSSSLOT"), "{said:?}");
    // A transaction must not weaken the quorum that a key asks for.
    let said = client.run_pipeline(&["MULTI", "DOT.WITH PW 3 SET k w", "EXEC", "GET k"]);
    let refused = "ERR DOT.WITH applies to a whole transaction: use DOT.WITH .. EXEC";
    assert_eq!((said[1].as_str(), said[2].starts_with("EXECABORT"), said[3].as_str()), (refused, true, "(nil)"));
    let said = client.run_pipeline(&["DOT.WITH PW 4", "MULTI", "SET k w", "EXEC", "DOT.WITH PW 1 GET k"]);
    assert!(said[3].starts_with("ERR") && said[4] == "(nil)", "there are three nodes: {said:?}");
    let node = in_memory(&[]);
    let mut client = node.client();
    let said = client.run_pipeline(&["WATCH k", "MULTI", "SET k w", "INCR {k}", "DOT.WITH RECEIPT EXEC", "DEL k {k}"]);
    assert!(said[4].starts_with("OK\n1\nowners\n127.0.0.1:") && said[5] == "2", "{said:?}");
    let said = client.run_pipeline(&["MULTI", "SET k w", "DOT.WITH PW 2 EXEC", "GET k"]);
    assert!(said[2].starts_with("ERR") && said[3] == "(nil)", "there is one node: {said:?}");
    let said = client.call(&["EVAL", "return redis.call('DOT.WITH', 'PW', '3', 'SET', KEYS[1], 'w')", "1", "k"]);
    assert!(said.starts_with("ERR This Redis command is not allowed from script"), "{said}");
    assert_eq!(client.run("COMMAND GETKEYS DOT.WITH W 1 SET k w"), "k");
}

/// The write was refused after what had ended was removed, half of which stayed: the key was back, for good.
#[test]
#[ignore = "long: needs an optimized server"]
fn refused_write_in_a_transaction_does_not_revive_an_expired_key() {
    let node = in_memory(&[]);
    let mut client = node.client();
    let big = vec![b'x'; 14 * 1024 * 1024];
    client.run("SET k v PX 1");
    std::thread::sleep(Duration::from_millis(20));
    client.run("MULTI");
    let mut set: Vec<&[u8]> = vec![b"DOT.SET", b"k", b"-", &big, b"ALSO", b"3"];
    set.extend([&big[..], &big, &big]);
    client.call(&set);
    let said = client.run("EXEC");
    assert!(said.contains("siblings of this cell would exceed"), "{said}");
    assert_eq!((client.run("GET k"), client.run("EXISTS k")), ("(nil)".to_owned(), "0".to_owned()));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn scripts_stay_within_their_time_memory_and_sandbox_limits() {
    let node = in_memory(&[]);
    let mut client = node.client();
    client.run("CONFIG SET lua-time-limit 200");
    let eval = |client: &mut Client, script: &str| client.call(&["EVAL", script, "0"]);
    for endless in ["while true do end", "while true do pcall(function() while true do end end) end"] {
        let began = Instant::now();
        let said = eval(&mut client, endless);
        assert!(said.contains("took longer than 200 ms") && began.elapsed() < Duration::from_secs(10), "{said}");
    }
    // Nobody looked at the clock while one pattern was matched, or a few thousand long texts were made.
    let long = "local s = ('a'):rep(200000)";
    for endless in ["s:find('a-b')", "s:gsub('(a*)%1b', '')", "s = s:rep(10) while true do s:upper() end"] {
        let began = Instant::now();
        let said = eval(&mut client, &format!("{long} {endless}"));
        assert!(said.contains("took longer than 200 ms") && began.elapsed() < Duration::from_secs(10), "{said}");
    }
    // What follows meets other limits, however slow the machine is.
    client.run("CONFIG SET lua-time-limit 5000");
    let said = eval(&mut client, "local t = {} while true do t[#t + 1] = string.rep('x', 1000000) .. #t end");
    assert!(said.contains("not enough memory"), "{said}");
    // What the server takes as a list takes slots of the interpreter, of which there are some thousands.
    let long = "local t={} for i=1,20000 do t[i]='v'..i end local m={} for i=1,9000 do m['k'..i]='v' end ";
    assert_eq!(
        eval(&mut client, &format!("{long} return #cmsgpack.unpack(cmsgpack.pack(t)) + #cmsgpack.pack(m) % 1")),
        "20000"
    );
    // A hundred at each step: one by one they are copied 24 million times, and that takes longer than a script may.
    let hundred = "'1',".repeat(100);
    for function in ["bit.band", "cmsgpack.pack"] {
        let many = format!(
            "local f={function} local function r(n,...) if n==0 then return f(...) end return r(n-1,{hundred}...) end return r(70)"
        );
        let said = eval(&mut client, &many);
        assert!(said.contains("too many arguments"), "{function}: {said}");
    }
    for liberty in ["return os.time()", "return io", "return loadstring('return 1')()", "string.rep = nil return 1"] {
        eval(&mut client, liberty);
    }
    assert_eq!(eval(&mut client, "return string.rep('x', 3)"), "xxx");
    let said = eval(&mut client, "redis.call('SET', '{a}k', 1) redis.call('SET', '{b}k', 1)");
    assert!(said.starts_with("CROSSSLOT") || said == "(nil)", "{said}");
    let said = eval(&mut client, "return redis.call('CONFIG', 'GET', 'port')");
    assert!(said.contains("not allowed from script"), "{said}");
    let said = eval(&mut client, "return redis.call('EVAL', 'return 5', 0)");
    assert!(said.contains("not allowed from script"), "{said}");
    // Each of these ended the process, or hung it, or left no interpreter that worked.
    let wild = [
        "local t = {} local i = 1 while true do t[i] = {i} i = i + 1 end",
        "return {unpack({}, 0, 2147483647)}",
        "return {unpack({}, -2147483648, 2147483647)}",
        "local function f() return pcall(f) end return f()",
        "local t = {} for i = 1, 7990 do t[i] = i end return #{pcall(unpack, t)}",
        "return #{pcall(string.byte, string.rep('x', 9000), 1, 9000)}",
        "return string.find(string.rep('a', 400), '.-.-.-.-b')",
        "return string.rep('', 2147483647)",
        "local t = {'x'} for i = 1, 40 do t = {t, t} end return cjson.encode(t)",
        "local t = {'x'} for i = 1, 40 do t = {t, t} end return t",
        "return string.dump(function() return 42 end)",
        "local ok, why = pcall(redis.call, 'INCR', 'k', 'a', 'b') return why.err",
        "return cjson.encode({0 / 0})",
    ];
    client.run("CONFIG SET lua-time-limit 200");
    for script in wild {
        let began = Instant::now();
        eval(&mut client, script);
        assert!(began.elapsed() < Duration::from_secs(15), "{script}");
        assert_eq!(eval(&mut client, "return 'well'"), "well", "after {script}");
    }
    client.run("CONFIG SET lua-time-limit 5000");
    let said = client.call(&[b"EVAL".to_vec(), b"\x1bLuaQ\x00\x01\x04\x08\x04\x08\x00".to_vec(), b"0".to_vec()]);
    assert!(said.starts_with("ERR"), "{said}");
    // Long lists are ordinary.
    let many: Vec<String> = (0..9_000).map(|n| n.to_string()).collect();
    let command = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).chain(many.clone()).collect::<Vec<_>>();
    assert_eq!(client.call(&command(&["EVAL", "return #ARGV", "0"])), "9000");
    client.call(&command(&["RPUSH", "{a}long"]));
    assert_eq!(client.call(&["EVAL", "return #redis.call('LRANGE', KEYS[1], 0, -1)", "1", "{a}long"]), "9000");
    let deep = "local t = {} for i = 1, 1000 do t = {t} end return t";
    assert!(eval(&mut client, deep).contains("is nested more than"));
    assert_eq!(eval(&mut client, "error({err = 'MYERR hello'})").split(" script:").next(), Some("MYERR hello"));
    assert_eq!(client.run("PING"), "PONG");
}

/// A library is the cluster's: it outlives FLUSHALL, and a node that starts again.
#[test]
#[ignore = "long: needs an optimized server"]
fn loaded_functions_reach_every_node_and_survive_flushall_and_a_restart() {
    let mut three = ThreeNodes::start();
    let code = "#!lua name=counts\nredis.register_function('twice', function(keys) \
                return redis.call('INCRBY', keys[1], 2) end)";
    assert_eq!(three.client(0).call(&["FUNCTION", "LOAD", code]), "counts");
    for at in 0..3 {
        let mut client = three.client(at);
        client.until("FUNCTION LIST", |said| said.contains("twice"));
        for key in ["a", "b", "c", "d"] {
            assert_eq!(client.call(&["FCALL", "twice", "1", key]), (2 * (at + 1)).to_string());
        }
    }
    assert_eq!(three.client(1).run("FLUSHALL"), "OK");
    three.nodes[2].kill();
    let data = three._data.path().join("c");
    three.nodes[2] = Process::serve(&data, &["--name", "c"]);
    let said = three.client(2).until("FCALL twice 1 a", |said| !said.contains("NOQUORUM"));
    assert_eq!(said, "2");
    assert_eq!(three.client(2).run("FUNCTION DELETE counts"), "OK");
    three.client(0).until("FCALL twice 1 a", |said| said == "ERR Function not found");
}

/// redis-py sends every pipeline as a transaction. An `MSET` that lacks a value must not discard the rest.
#[test]
fn runtime_error_in_a_transaction_does_not_abort_its_other_commands() {
    let node = in_memory(&[]);
    let mut client = node.client();
    for (refused, why) in [("MSET a b c", "ERR wrong number"), ("BITOP NOT a b c", "ERR BITOP")] {
        for (command, reply) in [("MULTI", "OK"), ("SET z 9", "QUEUED"), (refused, "QUEUED"), ("INCR n", "QUEUED")] {
            assert_eq!(client.run(command), reply);
        }
        let said = client.run("EXEC");
        let said: Vec<&str> = said.lines().collect();
        assert!(
            said.len() == 3 && said[0] == "OK" && said[1].contains(why) && said[2].parse::<u8>().is_ok(),
            "{said:?}"
        );
    }
    assert_eq!(client.run("GET n"), "2");
}

/// In a transaction, an unreadable key must not be taken for a missing one and stored as such.
#[test]
#[ignore = "long: needs an optimized server"]
fn sort_by_and_get_read_other_slots_in_a_transaction() {
    let data = tempfile::tempdir().expect("a directory");
    let nodes = crate::support::three_spread_nodes(data.path());
    let mut client = nodes[0].client();
    for command in ["RPUSH ids 3 1 2", "MSET w1 30 w2 20 w3 10", "MULTI", "SORT ids BY w* GET w* GET #", "GET w1"] {
        client.run(command);
    }
    assert_eq!(client.run("EXEC"), "10\n3\n20\n2\n30\n1\n30");
    assert_eq!(client.run("EVAL return(redis.call('SORT',KEYS[1],'BY','w*')) 1 ids"), "3\n2\n1");
}

/// Two of these need more stack slots than the interpreter has, and one a hundred gigabytes.
#[test]
#[ignore = "long: needs an optimized server"]
fn scripts_with_thousands_of_arguments_or_functions_are_refused() {
    let node = in_memory(&[]);
    let mut client = node.client();
    client.run("CONFIG SET lua-time-limit 20000");
    let many = "local t={} for i=1,7990 do t[i]='x'..i end redis.setresp('a','b','c','d','e','f','g','h',unpack(t))";
    assert!(client.call(&["EVAL", many, "0"]).contains("requires one argument"));
    let hundred = "'1',".repeat(100);
    let beyond = format!(
        "local function r(n,...) if n==0 then return redis.pcall(...) end return r(n-1,{hundred}...) end return r(90)"
    );
    assert!(client.call(&["EVAL", &beyond, "0"]).contains("Unknown Redis command"), "more than there are slots");
    let long = "local s,t=('x'):rep(2^24),{} for i=1,7000 do t[i]=s end return redis.call('SADD',KEYS[1],unpack(t))";
    assert!(client.call(&["EVAL", long, "1", "k"]).contains("a script may use 67108864 bytes"));
    let library = "#!lua name=many\nfor i=1,9000 do redis.register_function('f'..i,function() end) end";
    assert!(client.call(&["FUNCTION", "LOAD", library]).contains("at most 1000 functions"));
    assert_eq!(client.run("PING"), "PONG");
}
