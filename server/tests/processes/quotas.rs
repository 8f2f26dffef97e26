//! The quotas of a token's subject stop that subject and nobody else.
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

use std::io::Write as _;
use std::net::TcpStream;
use std::path::Path;

use client::{Client, Document, Options, ProblemKind, Status};
use tokio_tungstenite::tungstenite::{Message, WebSocket};

use crate::device_sync::{HTTP, TIMEOUT, close_reason, connect, until, url};
use crate::support::{Http, Process, basic, chained_nodes};
use crate::sync_tokens::{SECRET, serve_with_keys, token};

fn token_of(data: &Path, user: &str) -> String {
    token(&data.join("keys"), &["--user", user, "--write", ""])
}

fn device(data: &Path, node: &Process, user: &str) -> Client {
    let token = token_of(data, user);
    Client::open(
        data.join(format!("device-{}", fastrand::u64(..))),
        Options::new([url(node)]).token(move || Ok(token.clone())),
    )
    .unwrap()
}

fn sockets(data: &Path, node: &Process, user: &str, count: usize) -> Vec<WebSocket<TcpStream>> {
    let token = token_of(data, user);
    (0..count).map(|_| connect(&url(node), Some(&token), None).unwrap()).collect()
}

fn random_text(bytes: usize) -> String {
    (0..bytes).map(|_| fastrand::alphanumeric()).collect()
}

fn write(device: &Client, key: &str, bytes: usize) -> Document {
    let document = device.document(key).unwrap();
    document.edit(|it| it.set(random_text(bytes))).unwrap();
    document
}

#[track_caller]
fn until_refused(document: &Document, setting: &str) {
    until(
        || matches!(document.status(), Status::Failed(it) if it.kind == ProblemKind::TooLarge && it.message.contains(setting)),
    );
}

fn assert_others_are_served(data: &Path, node: &Process) {
    write(&device(data, node, "bob"), "bob", 1_000).wait_synced(TIMEOUT).unwrap();
    assert_eq!(node.client().run("SET backend 1"), "OK");
}

pub(crate) fn metric(node: &Process, name: &str) -> u64 {
    node.client().run("ACL SETUSER prometheus on >secret +@all ~*");
    String::from_utf8(Http::of(node).call("GET", "/metrics", &[("Authorization", &basic("prometheus"))], b"").body)
        .unwrap()
        .lines()
        .find_map(|line| line.strip_prefix(&format!("dotted_{name} ")))
        .map_or(0, |it| it.parse().unwrap())
}

fn opening(handle: u16, key: &str) -> Message {
    Message::binary([&handle.to_le_bytes()[..], &[0, key.len() as u8], key.as_bytes(), &[0, 0]].concat())
}

#[test]
#[ignore = "long: needs an optimized server"]
fn subject_gets_a_quarter_of_the_connections_and_its_name_stays_text() {
    let data = tempfile::tempdir().unwrap();
    let node = serve_with_keys(data.path(), SECRET, &["--maxclients", "40"]);
    let name = "a\"}\n";
    let mut all = sockets(data.path(), &node, name, 50);
    assert!(close_reason(all.pop().unwrap()).contains("sync-user-connections"));
    assert_others_are_served(data.path(), &node);
    assert_eq!(metric(&node, r#"user_connections{user="a\"}\n"}"#), 9);
    assert!(!crate::dashboard::scrape(&node).contains("user_connections"), "a stranger learns no subject");
    let status = Http::of(&node).call("GET", "/status", &[("Authorization", &basic("prometheus"))], b"");
    assert_eq!(status.json()["heaviest_users"][1]["user"], name);
    drop(all);
    until(|| close_reason(sockets(data.path(), &node, name, 1).remove(0)).is_empty());
}

#[test]
#[ignore = "long: needs an optimized server"]
fn stored_quotas_outlast_a_restart_and_refused_edits_sync_once_there_is_room() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    let keys = data.join("keys");
    std::fs::write(&keys, SECRET).unwrap();
    let flags = [
        HTTP,
        ["--sync-keys", keys.to_str().unwrap()],
        ["--sync-user-bytes", "100000"],
        ["--sync-user-documents", "3"],
    ]
    .concat();
    let mut node = Process::serve(&data.join("node"), &flags);
    for key in ["one", "two"] {
        write(&device(data, &node, "ann"), key, 40_000).wait_synced(TIMEOUT).unwrap();
    }
    node.terminate();
    node.wait();

    let node = Process::serve(&data.join("node"), &flags);
    let ann = device(data, &node, "ann");
    let three = write(&ann, "three", 40_000);
    until_refused(&three, "sync-user-bytes");
    let four = write(&ann, "four", 1);
    until_refused(&four, "sync-user-documents");
    assert_others_are_served(data, &node);

    node.client().run("DEL one");
    until(|| [&three, &four].iter().all(|it| it.status() == Status::Synced));
    assert_eq!(node.client().run("JSON.STRLEN three"), "40000");

    // Over its quota, a subject can still shrink and delete.
    node.client().run("CONFIG SET sync-user-bytes 1");
    three.edit(|it| it.set(1)).unwrap();
    three.wait_synced(TIMEOUT).unwrap();
    four.delete().unwrap();
    until(|| metric(&node, r#"user_documents{user="ann"}"#) == 2);
    assert!(metric(&node, r#"user_stored_bytes{user="ann"}"#) < 45_000);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn stored_quota_counts_uploads_through_all_nodes_while_one_is_down() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    let keys = data.join("keys");
    std::fs::write(&keys, SECRET).unwrap();
    let flags = [HTTP, ["--sync-keys", keys.to_str().unwrap()], ["--sync-user-bytes", "100000"]].concat();
    let [a, b, mut c] = chained_nodes(data, ["a", "b", "c"], |_| flags.clone());
    write(&device(data, &a, "ann"), "one", 60_000).wait_synced(TIMEOUT).unwrap();
    c.kill();
    b.until_logged("c is unreachable");
    let ann = device(data, &b, "ann");
    let two = write(&ann, "two", 60_000);
    until_refused(&two, "sync-user-bytes");
    assert_others_are_served(data, &b);
    b.client().run_all("JSON.SET one $ 1; JSON.COMPACT one");
    until(|| two.status() == Status::Synced);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn slow_downloads_unfinished_uploads_and_open_documents_keep_to_their_buffers() {
    const QUOTA: u64 = 2 << 20;
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    let node = serve_with_keys(data, SECRET, &["--maxmemory-clients", "16mb", "--max-document-bytes", "1mb"]);
    node.client().run(&format!("JSON.SET large $ \"{}\"", random_text(900_000)));
    let download_slowly = |user: &str, connections| {
        let mut all = sockets(data, &node, user, connections);
        for socket in &mut all {
            for handle in 0..30 {
                // An evicted connection takes no more.
                let _ = socket.send(opening(handle, "large"));
                let _ = socket.send(Message::binary(vec![handle as u8, 0, 9]));
            }
        }
        all
    };
    let slow = download_slowly("ann", 10);
    until(|| metric(&node, "device_buffer_bytes") >= QUOTA);
    assert_others_are_served(data, &node);
    assert!(metric(&node, "device_buffer_bytes") <= 2 * QUOTA);
    assert_eq!(metric(&node, "devices_over_quota_total"), 0);

    let crowd: Vec<_> = (0..12).map(|user| download_slowly(&user.to_string(), 1)).collect();
    until(|| metric(&node, "devices_over_quota_total") > 0 && metric(&node, "device_buffer_bytes") <= 16 << 20);
    drop((slow, crowd));
    until(|| metric(&node, "devices") == 0 && metric(&node, "device_buffer_bytes") == 0);

    let mut uploads = sockets(data, &node, "ann", 10);
    for socket in &mut uploads {
        let unfinished = [&[0x82, 0xff][..], &1_000_000_u64.to_be_bytes(), &vec![0; 900_000]].concat();
        socket.get_mut().write_all(&unfinished).unwrap();
    }
    until(|| metric(&node, "devices") <= 3);
    assert_others_are_served(data, &node);

    let mut socket = sockets(data, &node, "cy", 1).remove(0);
    (0..600).for_each(|handle| socket.send(opening(handle, "none")).unwrap());
    assert!(
        (0..1_200)
            .any(|_| String::from_utf8_lossy(&socket.read().unwrap().into_data()).contains("sync-user-buffer-bytes"))
    );
}

#[test]
#[ignore = "long: needs an optimized server"]
fn subject_at_its_quota_does_not_displace_the_offline_edits_of_another() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    let node = serve_with_keys(data, SECRET, &["--sync-user-bytes", "100000"]);
    let [ann, bob] = ["ann", "bob"].map(|user| device(data, &node, user));
    write(&ann, "own", 90_000).wait_synced(TIMEOUT).unwrap();
    let his = bob.document("shared").unwrap();
    his.edit(|it| it.key("text").set_text("ac")).unwrap();
    for _ in 0..50 {
        his.edit(|it| it.key("text").text().insert(2, "xy").and_then(|()| it.key("text").text().remove(3..4))).unwrap();
    }
    his.wait_synced(TIMEOUT).unwrap();
    bob.set_online(false);
    until(|| his.status() == Status::Offline);
    his.edit(|it| it.key("text").text().insert(1, "b")).unwrap();

    node.client().run("CONFIG SET sync-user-bytes 80000");
    let hers = ann.document("shared").unwrap();
    hers.wait_synced(TIMEOUT).unwrap();
    for number in 0.. {
        hers.edit(|it| it.key(number.to_string()).set(random_text(100))).unwrap();
        until(|| hers.unsent() == 0 || matches!(hers.status(), Status::Failed(_)));
        if hers.unsent() > 0 {
            break;
        }
    }
    bob.set_online(true);
    his.wait_synced(TIMEOUT).unwrap();
    assert!(node.client().run("JSON.GET shared .text").starts_with("\"abcx"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn deletions_count_while_a_feed_keeps_them() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    let node = serve_with_keys(data, SECRET, &["--sync-user-bytes", "10000"]);
    node.client().run("DOT.BUCKET SET k FEED 1h");
    let ann = device(data, &node, "ann");
    let refused = (0..20).find_map(|number| {
        let document = write(&ann, &format!("k{number:0300}"), 1);
        until(|| matches!(document.status(), Status::Failed(_)) || document.unsent() == 0);
        if document.unsent() > 0 {
            return Some(document);
        }
        document.delete().unwrap();
        until(|| document.status() == Status::Deleted);
        None
    });
    let refused = refused.expect("the deletions fill the quota");
    until_refused(&refused, "sync-user-bytes");
    node.client().run("DOT.BUCKET SET k FEED 1s");
    until(|| refused.status() == Status::Synced);
}
