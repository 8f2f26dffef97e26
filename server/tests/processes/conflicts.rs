//! Conflicts of every type are found, read and resolved: by commands, over HTTP and by `dotted conflicts`.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::device_sync::{TIMEOUT, open, until, url};
use crate::support::{
    Client, Http, Process, basic, dotted, error_of, in_memory, logged_in, stdout_of, three_nodes, until_synced,
    values_of,
};

pub(crate) fn until_counted(node: &Process, keys: usize) {
    let deadline = Instant::now() + Duration::from_secs(120);
    let mut client = node.client();
    while client.info("conflict_keys") != keys.to_string() {
        assert!(Instant::now() < deadline, "{} keys are counted, not {keys}", client.info("conflict_keys"));
        std::thread::sleep(Duration::from_millis(200));
    }
}

fn run_all(client: &mut Client, commands: &str) {
    for command in commands.split("; ") {
        let reply = client.run(command);
        assert!(!["ERR", "WRONGTYPE", "NO"].iter().any(|code| reply.starts_with(code)), "{command}: {reply}");
    }
}

fn listed(client: &mut Client) -> Vec<String> {
    let mut keys: Vec<String> = client.run("DOT.CONFLICTS 0 COUNT 1000").lines().skip(1).map(str::to_owned).collect();
    keys.sort();
    keys
}

fn first_id(client: &mut Client, key: &str) -> String {
    values_of(&client.run(&format!("DOT.GET {key}")), "id")[0].to_owned()
}

fn tool(node: &Process, flags: &str) -> std::process::Output {
    dotted(&[&["conflicts", "--node", &node.address], &flags.split_whitespace().collect::<Vec<_>>()[..]].concat())
}

#[test]
fn resolving_by_id_replaces_no_unseen_value() {
    let node = in_memory(&[]);
    let (mut reader, mut writer) = (node.client(), node.client());
    for (conflict, unseen, how) in [
        ("SET k a; DOT.SET k - b", "DOT.SET k - c", "DISMISS"),
        ("DOT.IMPORT k hash f a b", "DOT.SET k - c FIELD f", "RESTORE"),
        ("DOT.IMPORT k zset m 1 2", "ZINCRBY k 5 m", "DISMISS"),
        ("SADD k m; DOT.IMPORT k hash f a", "DOT.IMPORT k hash g b", "DISMISS"),
        ("SADD k m; DOT.IMPORT k hash f a", "SADD k n", "RESTORE"),
    ] {
        run_all(&mut writer, &format!("DEL k; {conflict}"));
        let old = first_id(&mut reader, "k");
        run_all(&mut writer, unseen);
        assert!(reader.run(&format!("DOT.RESOLVE k {how} {old}")).starts_with("ERR no such conflict"), "{conflict}");
        assert_eq!(listed(&mut reader), ["k"]);
        let current = first_id(&mut reader, "k");
        run_all(&mut reader, &format!("DOT.RESOLVE k {how} {current}"));
        assert!(listed(&mut reader).is_empty(), "{conflict}");
    }
}

#[test]
fn pages_show_each_value_once_while_earlier_ones_are_resolved() {
    let node = in_memory(&["--http", "127.0.0.1:0"]);
    let http = Http::of(&node);
    for n in 10..35 {
        run_all(&mut node.client(), &format!("DOT.IMPORT k hash f{n} old new; DOT.IMPORT k zset m{n} {n}"));
    }
    assert_eq!(http.get("/kv/k").status, 409);
    let (mut cursor, mut conflicts, mut contents) = ("0".to_owned(), 0, 0);
    loop {
        let page = http.get(&format!("/conflicts/k?count=4&cursor={cursor}")).json();
        contents += page["contents"].as_array().unwrap().len();
        for conflict in page["conflicts"].as_array().unwrap().iter().filter(|it| it["kind"] == "siblings") {
            conflicts += 1;
            let body = json!({"id": conflict["id"], "pick": 2});
            assert_eq!([(); 2].map(|()| http.post("/conflicts/k", &body).status), [200, 409]);
        }
        cursor = page["cursor"].as_str().unwrap().to_owned();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!((conflicts, contents), (25, 75));
    assert_eq!(http.post("/conflicts/k", &json!({"keep": "least"})).json()["conflicts"][0]["kind"], "types");
    assert_eq!(http.post("/conflicts/k", &json!({"keep": "latest"})).json()["conflicts"], json!([]));
    assert_eq!(node.client().run("HGET k f34"), "old");
    assert_eq!(http.post("/conflicts/k", &json!({"keep": "all"})).status, 400);
    assert_eq!([http.get("/conflicts/k?cursor=1").status, http.get("/conflicts/none").status], [400, 404]);
}

#[test]
fn conflicts_of_devices_are_counted_apart_and_resolved_in_one_command() {
    let node = in_memory(&["--http", "127.0.0.1:0"]);
    let mut client = node.client();
    run_all(&mut client, r#"DOT.IMPORT other hash f a b; JSON.SET doc $ {"a":0,"b":0,"c":0}"#);
    let storage = tempfile::tempdir().unwrap();
    let (device, document) = open(storage.path(), client::Options::new([url(&node)]), "doc");
    document.wait_synced(TIMEOUT).unwrap();
    device.set_online(false);
    until(|| document.status() == client::Status::Offline);
    document.edit(|all| all.set(json!({"a": 1, "b": 1, "c": 1}))).unwrap();
    // The picks below rely on the order of the siblings, which a tie of their times would leave to the actors.
    std::thread::sleep(Duration::from_millis(5));
    run_all(&mut client, r#"JSON.SET doc $ {"a":2,"b":2,"c":2}"#);
    device.set_online(true);
    document.wait_synced(TIMEOUT).unwrap();

    until_counted(&node, 2);
    assert!(Http::of(&node).get("/metrics").text().contains("\ndotted_device_conflict_keys 1\n"));
    let plan = stdout_of(&tool(&node, "--keep least"));
    assert!(
        plan.contains("conflicts to resolve: 4") && plan.contains("whose users would no longer be asked: 3"),
        "{plan}"
    );

    let id = first_id(&mut client, "doc");
    for refused in [format!("doc PICKS 3 {id}"), format!("doc PICKS 0 {id}"), format!("other PICKS 1 {id}")] {
        assert!(
            client.call_frame(&format!("DOT.RESOLVE {refused}").split(' ').collect::<Vec<_>>()).is_error(),
            "{refused}"
        );
    }
    assert_eq!(client.run(&format!("DOT.RESOLVE doc PICKS 2 {id} 1 unknown")), "1");
    client.run("CONFIG RESETSTAT");
    assert!(stdout_of(&tool(&node, "--matching doc --keep least --yes")).contains("conflicts resolved: 2\n"));
    assert!(client.run("INFO commandstats").contains("cmdstat_dot.resolve:calls=1,"));
    until(|| document.value() == json!({"a": 1, "b": 1, "c": 1}));

    run_all(&mut client, r#"JSON.SET doc $ [{"n":0},{"n":1},{"n":2},{"n":3}]"#);
    until(|| document.value().is_array());
    device.set_online(false);
    until(|| document.status() == client::Status::Offline);
    document.edit(|all| (0..3).try_for_each(|at| all.index(at)?.key("done").set(true))).unwrap();
    run_all(&mut client, "JSON.DEL doc $[0:3]");
    device.set_online(true);
    document.wait_synced(TIMEOUT).unwrap();
    assert!(client.run("DOT.SHOW doc").contains("(removed)"));
    let conflicts = client.run("DOT.GET doc CURSOR 0");
    assert_eq!(client.run(&format!("DOT.RESOLVE doc PICKS 2 {}", values_of(&conflicts, "id").join(" 2 "))), "3");
    assert_eq!(client.run("JSON.GET doc $[*].n"), "[0,1,2,3]");
}

#[test]
fn full_node_resolves_unless_that_adds_a_value() {
    let node = in_memory(&[]);
    let mut client = node.client();
    run_all(&mut client, "DOT.IMPORT k hash f a b; DOT.IMPORT k zset m 1; CONFIG SET maxmemory 1");
    client.until("SET other v", |reply| reply.starts_with("OOM"));
    assert!(client.run("DOT.RESOLVE k VALUE c FIELD f").starts_with("OOM"));
    client.run("DOT.RESOLVE k LWW");
    assert!(listed(&mut client).is_empty());
}

#[test]
fn user_sees_and_resolves_only_its_own_keys() {
    let node = in_memory(&["--http", "127.0.0.1:0"]);
    let mut admin = node.client();
    run_all(&mut admin, "ACL SETUSER app on >secret +@all -info ~own %R~shared");
    for key in ["own", "shared", "secret"] {
        run_all(&mut admin, &format!("DOT.IMPORT {key} hash f a b"));
    }
    let mut user = logged_in(&node, "app");
    assert_eq!(listed(&mut user), ["own", "shared"]);
    run_all(&mut user, "MULTI");
    user.run("DOT.CONFLICTS 0");
    assert!(!user.run("EXEC").contains("secret"));
    assert!(!user.call(&["EVAL", "return redis.call('DOT.CONFLICTS', 0)", "0"]).contains("secret"));
    assert_eq!(Http::of(&node).call("GET", "/conflicts/secret", &[("Authorization", &basic("app"))], b"").status, 403);
    assert!(error_of(&tool(&node, "--user app --password secret --keep latest --yes")).contains("\"shared\": NOPERM"));
    assert_eq!(listed(&mut admin), ["secret", "shared"]);
}

#[test]
fn tool_changes_nothing_without_yes_or_if_it_cannot_save() {
    let node = in_memory(&[]);
    let mut client = node.client();
    run_all(&mut client, "SELECT 3; SET k \x1b[2J; DOT.SET k - 2");
    let file = tempfile::NamedTempFile::new().unwrap();
    assert!(!stdout_of(&tool(&node, "--keep least --list")).contains('\x1b'));
    assert!(error_of(&tool(&node, &format!("--keep least --yes --save {}", file.path().display()))).contains("exists"));
    assert!(error_of(&tool(&node, "--keep-node other --yes")).contains("no node is called \"other\""));
    let padded = format!(" {} ", client.info("node"));
    let output = dotted(&["conflicts", "--node", &node.address, "--keep-node", &padded, "--yes"]);
    assert!(stdout_of(&output).contains("which stay: 1"));
    let line: Value = serde_json::from_slice(&tool(&node, "--json").stdout).unwrap();
    assert_eq!((&line["db"], &line["values"]), (&json!(3), &json!(["2", "\x1b[2J"])));
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn conflicts_are_found_after_a_restart_and_resolved_with_a_node_down() {
    let data = tempfile::tempdir().unwrap();
    let [mut a, mut b, c] = three_nodes(data.path());
    run_all(&mut c.client(), "RPUSH list x y; JSON.SET doc $ {}; JSON.SET calm $ {}");
    until_synced(&[&a, &b, &c]);
    run_all(&mut a.client(), "DOT.FAULT CUT a; JSON.SET types $ 1");
    for (node, n) in [(&a, 1), (&b, 2)] {
        let conflicting =
            format!("SET text {n}; HSET hash f {n}; ZADD zset {n} m; LSET list 1 {n}; JSON.SET doc $.n {n}");
        run_all(&mut node.client(), &format!("{conflicting}; PFADD sketch {n}; XADD stream 1-1 f {n}; INCR count"));
    }
    run_all(&mut b.client(), "SADD types m; DOT.FAULT HEAL");
    until_counted(&c, 6);
    until_synced(&[&a, &b, &c]);
    b.kill();
    b = Process::serve(&data.path().join("b"), &["--name", "b", "--join", &c.peer_address()]);
    until_synced(&[&a, &b, &c]);
    a.kill();
    until_counted(&b, 6);
    let mut client = b.client();
    assert_eq!(listed(&mut client), ["doc", "hash", "list", "text", "types", "zset"]);

    run_all(&mut client, "DOT.RESOLVE sketch LWW; DOT.RESOLVE sketch MAX; DOT.RESOLVE stream LWW");
    assert_eq!(client.run("PFCOUNT sketch"), "2");
    assert_eq!(client.run("XRANGE stream - +").matches("1-1").count(), 2);
    let output = tool(&b, "--keep-node a --yes");
    stdout_of(&output);
    assert!(String::from_utf8_lossy(&output.stderr).contains("warning: this node cannot reach a."));
    assert_eq!(listed(&mut client), ["doc"]);
    run_all(&mut client, "DOT.IMPORT doc set m");
    assert_eq!(values_of(&client.run("DOT.GET doc"), "value"), [r#"{"n":2}"#, "1", "m"]);
    run_all(&mut client, "DOT.RESOLVE doc TYPE ReJSON-RL");
    stdout_of(&tool(&b, "--keep least --yes"));
    for read in ["GET text", "HGET hash f", "ZSCORE zset m", "LINDEX list 1", "JSON.GET doc .n", "JSON.GET types"] {
        assert_eq!(client.run(read), "1", "{read}");
    }
    until_counted(&c, 0);
}
