//! Scripts in transactions, and scripts that are stopped at a limit.

use crate::support::{Client, in_memory, three_nodes};

const INCREMENT: &str = "return redis.call('incr', KEYS[1])";

fn eval(client: &mut Client, script: &str) -> String {
    client.call(&["EVAL", script, "1", "k"])
}

#[test]
#[ignore = "long: needs an optimized server"]
fn transaction_uses_the_receiving_nodes_script_cache_in_command_order() {
    let data = tempfile::tempdir().unwrap();
    let sha = data_encoding::HEXLOWER.encode(&<sha1::Sha1 as sha1::Digest>::digest(INCREMENT));
    let unknown = "NOSCRIPT No matching script. Please use EVAL.";
    for (at, node) in three_nodes(data.path()).iter().enumerate() {
        let mut client = node.client();
        // The same key from each node: one of them is its coordinator.
        for other in ["{k}2", "in another slot"] {
            client.call(&["DEL", "k", other]);
            let replies = client.transaction(&[
                vec!["SCRIPT", "FLUSH"],
                vec!["EVALSHA", &sha, "1", "k"],
                vec!["EVAL", INCREMENT, "1", "k"],
                vec!["EVALSHA", &sha, "1", "k"],
                vec!["EVALSHA", &sha, "1", other],
                vec!["SCRIPT", "FLUSH"],
                vec!["SCRIPT", "EXISTS", &sha],
                vec!["SCRIPT", "LOAD", INCREMENT],
                vec!["EVALSHA", &sha, "1", "k"],
            ]);
            assert_eq!(replies, format!("OK\n{unknown}\n1\n2\n1\nOK\n0\n{sha}\n3"), "node {at}");
            assert_eq!(client.call(&["EVALSHA", &sha, "1", "k"]), "4");
        }
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn script_stopped_at_a_limit_changes_no_replica_and_publishes_nothing() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes(data.path());
    nodes.iter().for_each(|node| assert_eq!(node.client().run("CONFIG SET lua-time-limit 200"), "OK"));
    let (mut client, mut subscriber) = (nodes[0].client(), nodes[0].client());
    subscriber.run("SUBSCRIBE jobs");
    client.run("SET k 100");
    client.run("ZADD {k}z 1 a");
    let writes = "redis.call('decrby', 'k', 10) redis.call('zadd', '{k}z', 0, 'b') redis.call('rpush', '{k}l', 'x') \
        redis.call('publish', 'jobs', 'rolled back')";
    for stop in ["while true do end", "pcall(function() while true do end end)", "pcall(string.rep, 'x', 1e9)"] {
        let script = format!("{writes} {stop} return 1");
        let alone = eval(&mut client, &script);
        assert!(alone.starts_with("ERR ") && alone.contains("nothing was changed"), "{alone}");
        let within = client.transaction(&[vec!["INCR", "k"], vec!["EVAL", &script, "1", "k"]]);
        assert!(within.starts_with("EXECABORT ") && within.contains("nothing was changed"), "{within}");
    }
    for node in &nodes {
        let shown =
            ["GET k", "ZRANGE {k}z 0 -1", "EXISTS {k}l"].map(|it| node.client().run(&format!("DOT.WITH R 3 {it}")));
        assert_eq!(shown, ["100", "a", "0"]);
    }
    // An error of the script's own keeps the writes before it, as in Redis.
    let raised = eval(&mut client, "redis.call('incr', 'k') redis.call('publish', 'jobs', 'kept') error('mine')");
    assert!(raised.contains("mine") && !raised.contains("nothing was changed"), "{raised}");
    assert_eq!(client.run("DOT.WITH R 3 GET k"), "101");
    assert_eq!(subscriber.receive_text(), "message\njobs\nkept");
}

/// Each of these would run for minutes, or allocate gigabytes, inside one library function.
#[test]
#[ignore = "long: needs an optimized server, and Linux"]
fn lua_library_functions_obey_time_and_memory_limits() {
    let node = in_memory(&["--lua-time-limit", "300"]);
    let mut client = node.client();
    // Only the powers of two are set, and the length is half a billion.
    let powers: Vec<String> = (0..=29).map(|power| format!("[{}] = 1", 1_u32 << power)).collect();
    let sparse = format!("local t = {{{}}} assert(#t > 5e8)", powers.join(", "));
    let long = "local s = string.rep('x', 1e7)";
    for script in [
        "table.insert({}, -2000000000, 1)".to_owned(),
        "table.insert({}, '-2000000000', 1)".to_owned(),
        format!("{sparse} table.insert(t, 1, 1)"),
        format!("{sparse} table.remove(t, 1)"),
        format!("{sparse} table.sort(t, rawequal)"),
        format!("{sparse} table.foreachi(t, math.randomseed)"),
        format!(
            "{long} local a, b, t = s .. 'a', s .. 'b', {{}} for i = 1, 1e5 do t[i] = i % 2 == 0 and a or b end table.sort(t)"
        ),
        format!("{long} while true do local u = s:upper() end"),
        format!("{long} return s:gsub('^.*', string.rep('%0', 1000))"),
        "return cjson.decode('[' .. string.rep('1,', 1e7) .. '1]')".to_owned(),
        "return #cjson.encode(string.rep('\\0', 3e7))".to_owned(),
        format!("{long} local t, n = {{}}, {{big_number = s}} for i = 1, 1000 do t[i] = n end return t"),
    ] {
        let reply = eval(&mut client, &script);
        assert!(reply.contains("it was stopped, and nothing was changed"), "{script}: {reply:.300}");
    }
    assert!(node.peak_mib() < 600, "{} MiB", node.peak_mib());
}

#[test]
#[ignore = "long: needs an optimized server"]
fn table_insert_remove_and_sort_behave_as_in_standard_lua() {
    let node = in_memory(&[]);
    let script = "local t = {} for i = 1, 10000 do t[i] = i end
        table.insert(t, 2, 'a') table.insert(t, 'z') table.insert(t, 0, 'o')
        local removed, short = table.remove(t, 4), {3, 1, 2}
        table.sort(short) table.insert(short, 1, table.remove(short))
        return {t[0], t[1] or 'none', t[2], t[3], t[4], removed, t[#t], table.concat(short)}";
    assert_eq!(eval(&mut node.client(), script), "o\nnone\n1\na\n3\n2\nz\n312");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn commands_in_a_script_obey_the_limits_of_values_and_keys() {
    let node = in_memory(&["--max-value-bytes", "1000"]);
    let mut client = node.client();
    for command in
        ["'rpush', 'k', v", "'hsetnx', 'k', 'f', v", "'setex', 'k', 9, v", "'getset', 'k', v", "'publish', 'c', v"]
    {
        let reply = eval(&mut client, &format!("local v = string.rep('v', 1001) return redis.call({command})"));
        assert!(reply.contains("over the limit of 1000"), "{command}: {reply}");
    }
    client.run("CONFIG SET max-value-bytes 1mb");
    let reply = eval(&mut client, "return redis.call('rpush', '{k}' .. string.rep('k', 70000), 'v')");
    assert!(reply.contains("over the limit of 16384"), "{reply}");
    assert_eq!(client.run("DBSIZE"), "0");
    assert_eq!(client.run("CONFIG GET lua-time-limit"), "lua-time-limit\n5000");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn cjson_settings_shebang_flags_and_error_lines_match_redis() {
    let node = crate::support::in_memory(&[]);
    for (script, expected) in [
        (r#"return #cjson.decode('"\255\254"')"#, "2"),
        (r#"return #cjson.decode('"\\ud83d\\ude00"')"#, "4"),
        ("cjson.encode_number_precision(3) return cjson.encode(3.14159)", "3.14"),
        ("return cjson.encode(3.14159)", "3.14159"),
        (
            "local a = {} a[1] = a return cjson.encode(a)",
            "ERR user_script:1: Cannot serialise, excessive nesting (1001)",
        ),
        (
            "return cjson.decode(string.rep('[', 2000))",
            "ERR user_script:1: Found too many nested data structures (1001)",
        ),
        ("\nreturn missing", "ERR user_script:2: Script attempted to access nonexistent global variable 'missing'"),
        ("#!lua flags=fast\nreturn 1", "ERR Unexpected flag in script shebang: fast"),
        ("return server.call('blpop', 'nothing', 0)", "(nil)"),
    ] {
        let reply = node.client().call(&["EVAL", script, "0"]);
        assert_eq!(
            reply.split(" script: ").next().unwrap_or_default().split(" at character").next(),
            Some(expected),
            "{script}"
        );
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn no_script_affects_the_next() {
    let node = in_memory(&["--workers", "1"]);
    let mut client = node.client();
    let probe = "redis.call('hset', 'k', 'f', 'v') \
        return {string.upper('a'), ('b'):upper(), #KEYS, #ARGV, #redis.call('hgetall', 'k'), cjson.encode(0.123456), \
        math.floor(1.5), table.concat({1, 2}), tostring(pcall(function() return leaked end)), #string, \
        tostring(getmetatable(redis)), tostring(rawget(string, 1)), tostring(redis.register_function), \
        tostring(select(2, pcall(pcall, type, 1)))}";
    let clean = eval(&mut client, probe);
    assert!(clean.starts_with("A\nB\n1\n0\n2\n0.123456\n1\n12\nfalse"), "{clean}");
    for script in [
        "leaked = 1",
        "rawset(getfenv(), 'leaked', 1)",
        "string.upper = string.lower",
        "rawset(string, 'upper', string.lower)",
        "getmetatable('').__index.upper = string.lower",
        "table.insert(string, 'x')",
        "setmetatable(redis, {})",
        "setmetatable(string, nil)",
        "local _, real = pairs(math) real.floor = math.ceil",
        "redis.call = redis.pcall",
        "KEYS[2] = 'x' ARGV[1] = 'y' KEYS = {1, 2}",
        "cjson.encode_number_precision(2)",
        "redis.setresp(3)",
        "local function deep() pcall(deep) error('x') end deep()",
        "for i = 1, 100 do pcall(pcall, error, setmetatable({}, {__index = function() error('x') end})) end",
    ] {
        eval(&mut client, script);
        assert_eq!(eval(&mut client, probe), clean, "after {script}");
    }
    let seeded = eval(&mut client, "math.randomseed(5) return math.random(1e9)");
    eval(&mut client, "math.randomseed(5)");
    assert_ne!(eval(&mut client, "return math.random(1e9)"), seeded);
    let library =
        "#!lua name=counting\nlocal n = 0 redis.register_function('count', function() n = n + 1 return n end)";
    assert_eq!(client.call(&["FUNCTION", "LOAD", library]), "counting");
    // A library keeps its own variables, as in Redis.
    assert_eq!(client.run_pipeline(&["FCALL count 0", "FCALL count 0"]), ["1", "2"]);
    assert_eq!(eval(&mut client, probe), clean);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn read_only_libraries_show_their_functions_to_raw_access() {
    let script = "local n = 0 table.foreach(math, function() n = n + 1 end) \
        return {type(rawget(string, 'len')), type((next(redis))), type(getmetatable(redis)), tostring(n > 0)}";
    assert_eq!(eval(&mut in_memory(&[]).client(), script), "function\nstring\nnil\ntrue");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn compiled_scripts_do_not_count_against_the_memory_limit_of_another() {
    let node = in_memory(&["--workers", "1", "--lua-time-limit", "60000"]);
    let mut client = node.client();
    for number in 0..60 {
        assert_eq!(
            eval(&mut client, &format!("local a = {number} {} return 1", "a = function() end ".repeat(1_000))),
            "1"
        );
    }
    let script = "local t = {} for i = 1, 60 do t[i] = string.rep('x', 1024 * 1024 + i) end return #t";
    assert_eq!(eval(&mut client, script), "60");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn small_replies_count_against_the_memory_limit_of_a_script() {
    let node = in_memory(&["--lua-time-limit", "60000"]);
    let mut client = node.client();
    client.call(&["SET", "k", &"v".repeat(15_000)]);
    // The table needs no further memory, and every reply is a new string.
    let script = "local t = {} for i = 1, 6000 do t[i] = false end \
        for i = 1, 6000 do t[i] = redis.call('getrange', 'k', 0, 8999 + i) end return #t";
    let reply = eval(&mut client, script);
    assert!(reply.contains("not enough memory"), "{reply:.300}");
}

/// The scripts take longer in total than the timeout and the limit of one script together.
#[test]
#[ignore = "long: needs an optimized server"]
fn script_does_not_time_out_behind_the_earlier_scripts_of_its_pipeline() {
    let node = in_memory(&["--lua-time-limit", "2000", "--timeout-ms", "100"]);
    let script = format!("local x = 0 for i = 1, 2e6 do x = x + i end {INCREMENT}");
    let replies = node.client().pipeline(&vec![vec!["EVAL", &script, "1", "k"]; 100]);
    assert_eq!(replies, Vec::from_iter((1..=100).map(|count: u8| count.to_string())));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn coroutine_does_not_escape_the_time_limit() {
    let node = crate::support::in_memory(&["--lua-time-limit", "50"]);
    let script = "redis.call('set', 'k', 1) while true do coroutine.resume(coroutine.create(function() while true do end end)) end";
    assert!(node.client().call(&["EVAL", script, "0"]).contains("took longer than 50 ms"));
    assert_eq!(node.client().run("EXISTS k"), "0");
}

#[test]
#[ignore = "needs redis-server"]
fn function_dump_and_restore_go_to_redis_and_back() {
    let (node, data) = (crate::support::in_memory(&[]), tempfile::tempdir().unwrap());
    let redis = crate::support::Redis::start("redis-server", data.path());
    let [mut ours, mut theirs] = [node.client(), redis.client()];
    let library =
        |name: &str| format!("#!lua name={name}\nredis.register_function('{name}', function() return '{name}' end)");
    ours.call(&["FUNCTION", "LOAD", &library("one")]);
    theirs.call(&["FUNCTION", "LOAD", &library("two")]);
    let [of_ours, of_theirs] = [&mut ours, &mut theirs].map(|client| client.call_frame(&["FUNCTION", "DUMP"]));
    assert_eq!(theirs.call(&[&b"FUNCTION"[..], b"RESTORE", of_ours.bytes()]), "OK");
    assert_eq!(ours.call(&[&b"FUNCTION"[..], b"RESTORE", of_theirs.bytes()]), "OK");
    for (payload, policy) in [
        (of_ours.bytes(), "APPEND"),
        (of_ours.bytes(), "REPLACE"),
        (b"x", "FLUSH"),
        (of_ours.bytes(), "x"),
        (of_ours.bytes(), "FLUSH"),
    ] {
        let [ours, theirs] = [&mut ours, &mut theirs].map(|client| {
            let reply = client.call(&[&b"FUNCTION"[..], b"RESTORE", payload, policy.as_bytes()]);
            (reply.split(' ').next().unwrap().to_owned(), client.run_all("FCALL one 0; FCALL two 0"))
        });
        assert_eq!(ours, theirs, "{policy}");
    }
}
