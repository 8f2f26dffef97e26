//! The data that release 0.3.0 added: a log with events, feeds, slot rules, initial values and typed documents.
//!
//! `tests/released/f53710d.tar.gz` is what [`write_all`] left when that commit's programs ran it.

#[path = "../../released/stuck_device.rs"]
mod stuck_device;
#[path = "../../released/typed_device.rs"]
mod typed_device;

use std::path::Path;
use std::process::Command;

use client::{Client, Options, json};

use self::stuck_device::{Ticket, TicketFields as _};
use super::{Release, current, extract, keep_data, release_0_2, serve};
use crate::device_sync::{HTTP, TIMEOUT, url};
use crate::support::{Process, stdout_of};

const RELEASE: Release = Release::V0_3;

/// Writes the data of the release before, and a killed node with its device and a cursor of its feed.
pub(super) fn write_all(release: Release, data: &Path) {
    release_0_2::write_all(release, data);
    let mut node = serve(&release.program("dotted"), &data.join("feeds"), &HTTP);
    let mut client = node.client();
    client.run("MSET jobs:one 1 jobs:two 2 notes:read v");
    assert!(!client.call_frame(&["DOT.SLOTS", "GATHER", "PREFIX", "jobs:"]).is_error());
    assert_eq!(client.run("DOT.BUCKET SET notes: FEED 3650d"), "OK");
    let listing = client.until("DOT.CHANGES notes: -", |page| page.contains("notes:read"));
    std::fs::write(data.join("cursor"), listing.lines().next().expect("a cursor")).expect("it is written");
    let mut device = Command::new(release.program("typed_device"));
    stdout_of(&device.arg(data.join("typed")).args([&url(&node), "old"]).output().expect("it runs"));
    node.kill();
}

pub(super) fn check_all(data: &Path) {
    release_0_2::check_all(data);
    let node = serve(current(), &data.join("feeds"), &HTTP);
    let mut client = node.client();
    assert_eq!(client.run("MGET jobs:one jobs:two"), "1\n2");
    assert!(client.run("DOT.SLOTS STATUS").contains("jobs:"));
    let cursor = std::fs::read_to_string(data.join("cursor")).expect("it was written");
    let changes = client.run(&format!("DOT.CHANGES notes: {cursor}"));
    assert!(changes.contains("notes:board") && !changes.contains("notes:read"), "{changes}");
    // The credit includes the edit that the release had not uploaded.
    let board = typed_device::edit_board(&data.join("typed"), &url(&node), "new").expect("it syncs");
    assert_eq!(board, json!({"cards": {"new": "é🦀", "old": "é🦀"}, "credit": 120}));
    // The initial values of both releases count once.
    let board = typed_device::edit_board(&data.join("second"), &url(&node), "second").expect("it syncs");
    assert_eq!(board["credit"], 120);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn archived_feeds_slot_rules_and_typed_documents_open_without_loss() {
    let data = tempfile::tempdir().unwrap();
    extract(RELEASE, data.path(), &[]);
    check_all(data.path());
}

#[test]
#[ignore = "releases: needs their builds"]
fn data_freshly_written_by_0_3_opens_without_loss() {
    let data = tempfile::tempdir().unwrap();
    write_all(RELEASE, data.path());
    keep_data(RELEASE, data.path());
    check_all(data.path());
}

#[test]
#[ignore = "releases: needs their builds"]
fn devices_and_nodes_sync_with_those_of_0_3() {
    release_0_2::check_mixed_sync(RELEASE);
}

#[test]
#[ignore = "releases: needs their builds"]
fn keys_that_were_stranded_by_a_restored_node_come_home_after_the_upgrade() {
    let data = tempfile::tempdir().unwrap();
    let start = |program: &Path, name: &str, seed: Option<&Process>| {
        let seed = seed.map(Process::peer_address);
        serve(program, &data.path().join(name), &seed.iter().flat_map(|seed| ["--join", seed]).collect::<Vec<_>>())
    };
    let old = RELEASE.program("dotted");
    let mut a = start(&old, "a", None);
    let mut b = start(&old, "b", Some(&a));
    b.client().until("DOT.STATUS", |status| status.contains("ready\n1"));
    a.client().until("DOT.WITH PW 2 INCR order:n", |reply| reply == "1");
    a.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("serving\n1024").count() == 2);
    b.terminate();
    b.wait();
    stdout_of(&Command::new("cp").current_dir(data.path()).args(["-r", "b", "copy"]).output().unwrap());
    b = start(&old, "b", Some(&a));
    a.client().until("DOT.SLOTS GATHER PREFIX order:", |reply| reply == "OK");
    a.client().until("DOT.SLOTS STATUS", |status| status.contains("state\ndone"));
    for node in [&mut a, &mut b] {
        node.terminate();
        node.wait();
    }

    b = start(&old, "copy", None);
    b.client().until("SET order:1 paid", |reply| reply == "OK");
    assert_eq!(b.client().run("INCRBY order:n 10"), "11");
    a = start(&old, "a", Some(&b));
    b.client().until("MGET order:1 order:n", |values| values == "(nil)\n1");
    a.kill();
    b.kill();

    a = serve(current(), &data.path().join("a"), &["--join", &crate::support::free_address()]);
    let _b = start(current(), "copy", Some(&a));
    a.client().until("MGET order:1 order:n", |values| values == "paid\n11");
}

#[test]
#[ignore = "releases: needs their builds"]
fn copy_that_the_release_could_no_longer_open_after_a_new_variant_opens_and_syncs() {
    let data = tempfile::tempdir().unwrap();
    let node = serve(current(), &data.path().join("node"), &HTTP);
    stdout_of(&Command::new(RELEASE.program("stuck_device")).arg(data.path()).arg(url(&node)).output().unwrap());
    let client = Client::open(data.path().join("old"), Options::new([url(&node)])).unwrap();
    let ticket = client.open::<Ticket<2>>("ticket").unwrap();
    assert_eq!(ticket.read(|it| (it.priority.value().cloned(), crdt::undecodable(it))), (None, 1));
    ticket.edit(|it| it.notes().push("!")).unwrap();
    ticket.wait_synced(TIMEOUT).unwrap();
    assert_eq!(node.client().run("JSON.GET ticket"), r#"{"notes":"work!","priority":"02"}"#);
}
