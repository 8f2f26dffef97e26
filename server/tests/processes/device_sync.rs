//! The sync endpoint, with the Rust client and with the npm package.

use std::io::Write as _;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use client::{Client, DeviceError, Document, Event, Options, ProblemKind, Status, json};
use tokio_tungstenite::tungstenite::{self, ClientRequestBuilder, Message, WebSocket};

use crate::support::{
    Http, Process, chained_nodes, dotted, dotted_path, in_memory, stdout_of, three_free_ports, three_nodes_with,
};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const HTTP: [&str; 2] = ["--http", "127.0.0.1:0"];

pub(crate) fn url(node: &Process) -> String {
    format!("ws://{}/sync", node.client().info("http_address"))
}

#[track_caller]
pub(crate) fn until(mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds() {
        assert!(Instant::now() < deadline);
        std::thread::sleep(Duration::from_millis(10));
    }
}

pub(crate) fn open(directory: &Path, options: Options, key: &str) -> (Client, Document) {
    let client = Client::open(directory, options).expect("the directory opens");
    let document = client.document(key).expect("the document opens");
    (client, document)
}

#[track_caller]
pub(crate) fn until_failed(document: &Document<impl crdt::hub::Content + 'static>, kind: ProblemKind) {
    until(|| matches!(document.status(), Status::Failed(problem) if problem.kind == kind));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn offline_device_edits_merge_with_json_commands_and_survive_node_failover() {
    let data = tempfile::tempdir().unwrap();
    let [mut a, mut b, c] = chained_nodes(data.path(), ["a", "b", "c"], |_| HTTP.to_vec());
    let (ann, hers) = open(&data.path().join("ann"), Options::new([&a, &b, &c].map(url)).offline(), "list");
    let (bob, his) = open(&data.path().join("bob"), Options::new([url(&c)]).offline(), "list");
    for (document, item) in [(&hers, "milk"), (&his, "tea")] {
        document.edit(|list| list.key(item).set(true).and(list.key("n").add(1))).unwrap();
    }
    drop((bob, his));
    let (_bob, his) = open(&data.path().join("bob"), Options::new([url(&c)]), "list");
    assert_eq!((hers.status(), ann.keys().unwrap()), (Status::Offline, vec!["list".to_owned()]));
    ann.set_online(true);
    [&hers, &his].iter().for_each(|document| document.wait_synced(TIMEOUT).unwrap());
    assert_eq!(c.client().run("JSON.GET list"), r#"{"milk":true,"n":2,"tea":true}"#);
    until(|| hers.value() == his.value());

    let events = hers.subscribe();
    a.kill();
    c.client().until("JSON.SET list $.n 10", |reply| reply == "OK");
    until(|| hers.value()["n"] == 10);
    assert!(
        events
            .try_iter()
            .any(|it| matches!(it, Event::Changed(change) if !change.is_local && change.path[0].to_string() == "n"))
    );

    b.kill();
    his.edit(|list| list.key("n").add(1)).unwrap();
    until_failed(&his, ProblemKind::Unavailable);
    let _b = Process::serve(&data.path().join("b"), &["--join", &c.peer_address()]);
    his.wait_synced(TIMEOUT).unwrap();
    until(|| hers.value()["n"] == 11);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn changes_and_presence_reach_devices_at_nodes_that_do_not_own_the_key() {
    let data = tempfile::tempdir().unwrap();
    let nodes = chained_nodes(data.path(), ["a", "b", "c"], |_| [HTTP, ["--replicas", "1"]].concat());
    let mut devices = Vec::from([0, 1, 2].map(|at| {
        let (client, document) = open(&data.path().join(at.to_string()), Options::new([url(&nodes[at])]), "k");
        document.set_presence(&json!(at)).unwrap();
        document.wait_synced(TIMEOUT).unwrap();
        (client, document)
    }));
    for round in 1..=3 {
        devices[round - 1].1.edit(|count| count.add(1)).unwrap();
        until(|| devices.iter().all(|(_, document)| document.value() == round && document.peers().len() == 2));
    }
    assert_eq!(devices[0].1.set_presence(&json!("x".repeat(3_000))), Err(DeviceError::PresenceTooLarge));
    devices.remove(0).0.close("k");
    until(|| devices[0].1.peers().values().map(|peer| &peer.state).eq([&json!(2)]));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn device_learns_that_its_document_was_deleted_and_a_restore_revives_it() {
    let (data, node) = (tempfile::tempdir().unwrap(), in_memory(&HTTP));
    let (mut redis, backup) = (node.client(), data.path().join("backup"));
    let (client, document) = open(data.path(), Options::new([url(&node)]), "k");
    document.edit(|doc| doc.key("old").set(1)).unwrap();
    document.wait_synced(TIMEOUT).unwrap();
    stdout_of(&dotted(&["backup", "--node", &node.address, backup.to_str().unwrap()]));
    client.set_online(false);
    until(|| document.status() == Status::Offline);
    document.edit(|doc| doc.key("offline").set(1)).unwrap();
    redis.run("DEL k");
    client.set_online(true);
    assert_eq!(document.wait_synced(TIMEOUT), Err(Status::Deleted));
    assert_eq!((document.edit(|doc| doc.set(1)), redis.run("EXISTS k")), (Err(DeviceError::Deleted), "0".to_owned()));

    stdout_of(&dotted(&["restore", "--node", &node.address, backup.to_str().unwrap()]));
    redis.until("JSON.GET k", |value| value == r#"{"offline":1,"old":1}"#);

    redis.run_all("DEL k; JSON.SET k $ [1]");
    until(|| document.status() == Status::Deleted);
    document.reset().unwrap();
    until(|| document.value() == json!([1]));
    redis.run("PEXPIRE k 1");
    until(|| document.status() == Status::Deleted);
    redis.run("SET k text");
    document.reset().unwrap();
    until_failed(&document, ProblemKind::WrongType);
}

#[test]
fn edits_of_closed_documents_and_of_an_earlier_run_are_uploaded() {
    let (data, node) = (tempfile::tempdir().unwrap(), in_memory(&HTTP));
    let client = Client::open(data.path(), Options::new([url(&node)]).offline()).unwrap();
    for key in (0..20).map(|at| format!("k{at}")) {
        client.document(&key).unwrap().edit(|doc| doc.add(1)).unwrap();
        client.close(&key);
    }
    assert_eq!(client.unsent().unwrap().values().sum::<u64>(), 20);
    drop(client);
    let (client, late) = open(data.path(), Options::new([url(&node)]), "late");
    client.close("late");
    late.edit(|doc| doc.set(1)).unwrap();
    until(|| client.unsent().unwrap().is_empty());
    assert_eq!(node.client().run_all("DBSIZE; JSON.GET k19"), "21; 1");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn initial_values_lose_against_edits_and_a_new_cluster_gets_the_document_again() {
    let (data, node) = (tempfile::tempdir().unwrap(), in_memory(&HTTP));
    let start = |name: &str, node: &Process| {
        let (client, document) = open(&data.path().join(name), Options::new([url(node)]), "k");
        document.initialize(|doc| doc.set(json!({"title": "Untitled", "columns": ["todo"]}))).unwrap();
        document.wait_synced(TIMEOUT).unwrap();
        (client, document)
    };
    let (client, document) = start("laptop", &node);
    assert_eq!(node.client().run("JSON.GET k"), r#"{"columns":["todo"],"title":"Untitled"}"#);
    document.edit(|doc| doc.key("title").set(0)).unwrap();
    document.wait_synced(TIMEOUT).unwrap();
    drop((client, document));
    node.client().run("JSON.SET k $.title 1");
    assert_eq!(start("phone", &node).1.value(), json!({"title": 1, "columns": ["todo"]}));
    let empty = in_memory(&HTTP);
    drop(start("phone", &empty));
    assert_eq!(empty.client().run("JSON.GET k"), r#"{"columns":["todo"],"title":1}"#);
}

#[test]
fn texts_stay_texts_when_their_key_is_copied_or_merged() {
    let (data, node) = (tempfile::tempdir().unwrap(), in_memory(&HTTP));
    let mut redis = node.client();
    redis.call(&["JSON.SET", "a", "$", r#"{"l":["hello"],"s":"hello"}"#]);
    redis.run_all(
        "JSON.TOTEXT a $.l[0]; JSON.TOTEXT a $.s; COPY a b; MOVE b 1; SELECT 1; MOVE b 0; SELECT 0; RENAME b c",
    );
    redis.call(&["JSON.MERGE", "c", "$", r#"{"s":"hello!"}"#]);
    redis.call(&["EVAL", "return redis.call('RESTORE', 'k', 0, redis.call('DUMP', 'c'))", "0"]);
    let (_client, document) = open(data.path(), Options::new([url(&node)]), "k");
    document.wait_synced(TIMEOUT).unwrap();
    assert_eq!(
        (document.value(), document.read(|it| it.paths_of_texts().len())),
        (json!({"l": ["hello"], "s": "hello!"}), 2)
    );
}

#[test]
#[ignore = "long: needs an optimized server"]
fn eviction_spares_a_synced_document_unless_its_bucket_is_evictable() {
    let (data, node) = (tempfile::tempdir().unwrap(), in_memory(&HTTP));
    let (client, kept) = open(data.path(), Options::new([url(&node)]), "kept");
    for document in [kept, client.document("cache:1").unwrap()] {
        document.edit(|doc| doc.set(1)).unwrap();
        document.wait_synced(TIMEOUT).unwrap();
    }
    let mut redis = node.client();
    redis.run_all(
        "DOT.BUCKET SET cache: EVICTABLE; JSON.SET plain $ 1; CONFIG SET maxmemory-policy allkeys-lru maxmemory 1",
    );
    until(|| node.client().run_all("SET push 1; EXISTS cache:1 plain").ends_with("; 0"));
    assert_eq!(redis.run("EXISTS kept"), "1");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn a_document_whose_first_edit_was_refused_can_be_set_with_nx() {
    let data = tempfile::tempdir().unwrap();
    let node = in_memory(&[&HTTP[..], &["--max-document-bytes", "10kb"]].concat());
    let (_client, document) = open(data.path(), Options::new([url(&node)]), "k");
    document.edit(|doc| doc.set("x".repeat(20_000))).unwrap();
    until_failed(&document, ProblemKind::TooLarge);
    assert_eq!(node.client().run_all("JSON.SET k $ null NX; JSON.SET k $ 1 NX; JSON.GET k"), "OK; (nil); null");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn oversized_edit_stays_pending_until_another_edit_makes_room() {
    let (data, node) =
        (tempfile::tempdir().unwrap(), in_memory(&[&HTTP[..], &["--max-document-bytes", "10kb"]].concat()));
    let (_client, document) = open(data.path(), Options::new([url(&node)]), "k");
    for (key, bytes) in [("fits", 6_000), ("too much together", 6_000), ("too much alone", 20_000)] {
        document.edit(|doc| doc.key(key).set("x".repeat(bytes))).unwrap();
        if key != "fits" {
            until_failed(&document, ProblemKind::TooLarge);
            assert_eq!(node.client().run("JSON.OBJKEYS k"), "fits");
            document.edit(|doc| doc.remove(key)).unwrap();
        }
        document.wait_synced(TIMEOUT).unwrap();
    }
}

pub(crate) fn connect(url: &str, token: Option<&str>, origin: Option<&str>) -> Result<WebSocket<TcpStream>, String> {
    let mut request = ClientRequestBuilder::new(url.parse().expect("a URL")).with_sub_protocol("dotted.v1");
    request = token.into_iter().fold(request, |it, token| it.with_sub_protocol(format!("bearer.{token}")));
    request = origin.into_iter().fold(request, |it, origin| it.with_header("origin", origin));
    let stream = TcpStream::connect(&url[5..url.len() - 5]).expect("the node listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout is set");
    tungstenite::client(request, stream).map(|(socket, _)| socket).map_err(|why| why.to_string())
}

/// Opens the key `k`, and returns the reason if the node closes the connection instead.
pub(crate) fn close_reason(mut socket: WebSocket<TcpStream>) -> String {
    socket.send(Message::binary(b"\x01\0\0\x01k\0\0".to_vec())).expect("the request is sent");
    if let Message::Close(frame) = socket.read().expect("an answer") {
        frame.expect("a reason").reason.to_string()
    } else {
        String::new()
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn without_sync_keys_only_allowed_origins_sync_and_only_without_a_password() {
    let node = in_memory(&HTTP);
    let at = url(&node);
    for (origin, is_allowed) in
        [("http://localhost:5173", true), ("http://[::1]", true), ("https://localhost.example", false), ("null", false)]
    {
        assert_eq!(
            connect(&at, None, Some(origin)).map(close_reason).map_err(|why| why.contains("403")),
            if is_allowed { Ok(String::new()) } else { Err(true) }
        );
    }
    node.client().run("ACL SETUSER default >secret");
    assert!(close_reason(connect(&at, None, None).unwrap()).contains("--sync-keys"));
    let listed = in_memory(&[&HTTP[..], &["--sync-origins", "https://app.example/"]].concat());
    let allows = |origin| connect(&url(&listed), None, Some(origin)).is_ok();
    assert_eq!(["https://app.example", "http://localhost"].map(allows), [true, false]);
    assert_eq!(Http::of(&listed).send(b"GET /sync HTTP/1.0\r\n\r\n").status, 426);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn invalid_sync_messages_get_errors_and_size_and_rate_limits_hold() {
    let node = in_memory(&[&HTTP[..], &["--max-document-bytes", "1kb", "--sync-rate", "100000"]].concat());
    let mut socket = connect(&url(&node), None, None).unwrap();
    let mut problem = |messages: &[&[u8]]| {
        messages.iter().for_each(|message| socket.send(Message::binary(message.to_vec())).unwrap());
        let is_problem = |it: &Message| it.is_close() || it.clone().into_data().get(2) == Some(&5);
        String::from_utf8_lossy(
            &std::iter::repeat_with(|| socket.read().unwrap()).find(is_problem).unwrap().into_data(),
        )
        .into_owned()
    };
    assert!(problem(&[b"\x01\0\x03"]).contains("not open"));
    assert!(problem(&[b"\x01\0\0\x01k\0\0", b"\x01\0\x04damaged"]).contains("cannot decode"));
    assert!(problem(&[b"\x01\0\x04"]).contains("must create"));
    assert!(problem(&[b"\x01\0\x08{"]).contains("must be JSON"));
    assert!(problem(&[&[b"\x01\0\x08", &[b'1'; 3_000][..]].concat()]).contains("presence is limited"));
    let opens: Vec<Vec<u8>> =
        (1..=1_001_u16).map(|handle| [&handle.to_le_bytes()[..], b"\0\x01k\0\0"].concat()).collect();
    assert!(problem(&opens.iter().map(Vec::as_slice).collect::<Vec<_>>()).contains("1000 documents"));
    assert_eq!(node.client().run("DBSIZE"), "0");

    let mut socket = connect(&url(&node), None, None).unwrap();
    socket.get_mut().write_all(b"\x82\xff\0\0\0\0\x40\0\0\0mask").unwrap();
    assert!(socket.read().unwrap().to_string().contains("a message is limited"));

    // At one message a second, the node cannot have read all of these when it answers the first.
    node.client().run("CONFIG SET sync-rate 1");
    let mut socket = connect(&url(&node), None, None).unwrap();
    (0..100).for_each(|_| socket.send(Message::binary(b"\x01\0\x03".to_vec())).unwrap());
    socket.get_ref().set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    assert!(std::iter::from_fn(|| socket.read().ok()).count() < 50);
}

pub(crate) fn in_package(program: &str) -> Command {
    let mut command = Command::new("timeout");
    command.args(["300", program]).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../js"));
    // The seed of the actors, for `js/test/seed.js`.
    command.env("DOTTED_SEED", seeds::range(10).start.to_string());
    command.env("DOTTED_TIMEOUT_MS", crate::support::LONG_TIMEOUT_MS);
    if program == "node" {
        command.args(["--import", "./test/seed.js"]);
    }
    command
}

#[test]
#[ignore = "needs `cargo xtask js`"]
fn the_npm_package_works_in_node() {
    let node = in_memory(&HTTP);
    let (data, secret) = (tempfile::tempdir().unwrap(), "s".repeat(32));
    let keys = data.path().join("keys");
    std::fs::write(&keys, &secret).unwrap();
    let guarded = in_memory(&[&HTTP[..], &["--sync-keys", keys.to_str().unwrap()]].concat());
    for node in [&node, &guarded] {
        assert_eq!(node.client().run("ACL SETUSER backend on >secret ~* +@all"), "OK");
    }
    let settings = [("DOTTED_SYNC", url(&node)), ("DOTTED_GUARDED_SYNC", url(&guarded)), ("DOTTED_SECRET", secret)];
    stdout_of(
        &in_package("node")
            .args([
                "--test",
                // It repeats the failures at the end.
                "--test-reporter=spec",
                "test/node.js",
                "test/editing.js",
                "test/collections.js",
                "test/saving.js",
                "test/rejected.js",
                "test/merges.js",
                "test/panic.js",
            ])
            .envs(settings)
            .output()
            .unwrap(),
    );
}

#[test]
#[ignore = "needs `cargo xtask js`, Chromium and playwright"]
fn the_example_board_works_in_three_browsers_while_one_is_offline_and_a_node_is_killed() {
    let port = three_free_ports().to_string();
    stdout_of(&in_package("python3").args(["test/board.py", dotted_path(), &port]).output().unwrap());
}

#[test]
#[ignore = "needs `cargo xtask js`, Chromium and playwright"]
fn a_new_user_gets_the_usual_jobs_done_on_the_example_board() {
    let port = three_free_ports().to_string();
    stdout_of(&in_package("python3").args(["test/board_jobs.py", dotted_path(), &port]).output().unwrap());
}

#[test]
#[ignore = "needs `cargo xtask js` and Firefox"]
fn the_example_board_works_in_firefox() {
    let port = three_free_ports().to_string();
    stdout_of(&in_package("node").args(["test/firefox.js", dotted_path(), &port]).output().unwrap());
}

#[test]
#[ignore = "scenarios: needs `cargo xtask js`, Chromium and playwright"]
fn three_browsers_type_into_one_note_while_one_is_offline_and_a_node_is_killed() {
    let port = three_free_ports().to_string();
    stdout_of(&in_package("python3").args(["test/editors.py", dotted_path(), &port]).output().unwrap());
}

#[test]
#[ignore = "needs `cargo xtask js`, Chromium and playwright"]
fn a_page_keeps_its_edits_when_the_browser_closes_or_clears_its_storage() {
    let node = in_memory(&HTTP);
    stdout_of(&in_package("python3").args(["test/storage.py", &url(&node)]).output().unwrap());
}

#[test]
#[ignore = "needs `cargo xtask js`, Chromium and playwright"]
fn edits_of_tabs_that_stall_reload_and_close_reach_the_cluster_once() {
    let node = in_memory(&HTTP);
    for seed in seeds::range(2) {
        stdout_of(&in_package("python3").args(["test/tabs.py", &url(&node), &seed.to_string(), "1"]).output().unwrap());
    }
}

#[test]
#[ignore = "needs `cargo xtask js`, Chromium and playwright"]
fn bound_textarea_follows_its_record_and_a_page_reconnects_when_the_network_returns() {
    let node = in_memory(&HTTP);
    stdout_of(&in_package("python3").args(["test/bindings.py", &url(&node)]).output().unwrap());
}

#[test]
#[ignore = "needs `cargo xtask js`, Chromium and playwright"]
fn the_npm_package_starts_under_vite_with_no_setting() {
    run_with_tarball("test/vite.py", &["8.4.6"]);
}

#[test]
#[ignore = "scenarios: needs `cargo xtask js`, Chromium and playwright"]
fn the_npm_package_starts_under_older_versions_of_vite() {
    run_with_tarball("test/vite.py", &["6.4.6", "7.3.8"]);
}

#[test]
#[ignore = "needs `cargo xtask js`"]
fn the_yjs_provider_loses_no_update() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes_with(data.path(), &HTTP);
    let urls = nodes.each_ref().map(url).join(" ");
    stdout_of(&in_package("node").arg("test/yjs.js").env("DOTTED_NODES", urls).output().unwrap());
}

#[test]
#[ignore = "needs `cargo xtask js`"]
fn the_npm_package_does_not_repeat_an_upload_that_is_too_large() {
    let node = in_memory(&[&HTTP[..], &["--max-document-bytes", "500000"]].concat());
    stdout_of(&in_package("node").arg("test/refusals.js").env("DOTTED_SYNC", url(&node)).output().unwrap());
}

#[test]
#[ignore = "scenarios: needs `cargo xtask js`, Chromium and playwright"]
fn the_tutorial_for_offline_apps_works() {
    stdout_of(&in_package("python3").args(["test/tutorial.py", dotted_path()]).output().unwrap());
}

#[test]
#[ignore = "scenarios: needs `cargo xtask js`, Chromium and playwright"]
fn the_npm_package_works_in_next_and_vue() {
    let node = in_memory(&HTTP);
    run_with_tarball("test/frameworks.py", &["next", &url(&node)]);
    run_with_tarball("test/frameworks.py", &["vue", &url(&node)]);
}

fn run_with_tarball(script: &str, arguments: &[&str]) {
    let package = format!("../target/npm/dotted-client-{}.tgz", env!("CARGO_PKG_VERSION"));
    stdout_of(&in_package("python3").args([script, &package]).args(arguments).output().expect("it runs"));
}
