//! What release 0.2.0 added: the write-ahead log, databases, field TTLs, documents, devices and durable replicas.
//!
//! `tests/released/9bbccc8.tar.gz` is what [`write_all`] left when that commit's programs ran it.

#[path = "../../released/device.rs"]
mod device;

use std::path::Path;
use std::process::Command;

use client::crdt::prelude::*;
use client::json;

use super::{Release, check, cluster, current, extract, keep_data, serve, stop, write};
use crate::device_sync::{HTTP, url};
use crate::support::{Client, Process, dotted, in_memory, stdout_of, until_synced};

const WRITES: &str = "HSET session token t user ann; HEXPIREAT session 4102444800 FIELDS 1 token; HINCRBY session hits 2; \
                      HEXPIREAT session 4102444801 FIELDS 1 hits; JSON.SET settings $ {\"theme\":[1,\"dark\"]}; \
                      XADD emptied 7-1 f v; XDEL emptied 7-1; SELECT 5; SET text five; SELECT 0";
const READS: &str = "HEXPIRETIME session FIELDS 3 token hits user; JSON.GET settings; TYPE emptied; \
                     SELECT 5; GET text; SELECT 0";
const REPLIES: &str = "4102444800 4102444801 -1; {\"theme\":[1,\"dark\"]}; stream; OK; five; OK";

fn write_both(client: &mut Client) {
    write(client);
    assert!(!client.run_all(WRITES).contains("ERR"));
}

fn check_both(client: &mut Client) {
    check(client);
    assert_eq!(client.run_all(READS), REPLIES);
}

/// Runs the device as the release built it, and returns its document.
pub(super) fn run_released_device(release: Release, directory: &Path, node: &Process, name: &str) -> client::Value {
    let output = Command::new(release.program("device")).arg(directory).args([&url(node), name]).output();
    serde_json::from_str(&stdout_of(&output.expect("it runs"))).expect("it prints JSON")
}

/// Writes a directory of each engine that ends in a log, a device's directory, those of a cluster, and a backup.
pub(super) fn write_all(release: Release, data: &Path) {
    let binary = release.program("dotted");
    for engine in ["fjall", "redb"] {
        let start = || serve(&binary, &data.join(engine), &[&HTTP[..], &["--engine", engine]].concat());
        let mut node = start();
        write_both(&mut node.client());
        stop(&mut node);
        let mut node = start();
        if engine == "fjall" {
            run_released_device(release, &data.join("device"), &node, "old");
        }
        node.client().run("SET last word");
        node.kill();
    }
    let mut nodes = cluster(&binary, data);
    write_both(&mut nodes[1].client());
    until_synced(&nodes.each_ref());
    let mut backup = Command::new(&binary);
    stdout_of(
        &backup.args(["backup", "--node", &nodes[2].address]).arg(data.join("backup")).output().expect("it runs"),
    );
    nodes.iter_mut().for_each(Process::kill);
}

pub(super) fn check_all(data: &Path) {
    for engine in ["fjall", "redb"] {
        let node = serve(current(), &data.join(engine), &[&HTTP[..], &["--engine", engine]].concat());
        check_both(&mut node.client());
        assert_eq!(node.client().run_all("GET last; DOT.LOSS LIST"), "word; ");
        if engine == "fjall" {
            // The count includes the edit that the release had not uploaded.
            let document = device::edit_document(&data.join("device"), &url(&node), "new").expect("it syncs");
            assert_eq!(document, json!({"count": 22, "new": "é🦀", "old": "é🦀"}));
            assert_eq!(node.client().run("JSON.GET list count"), "12");
        }
    }
    check_replicas(&data.join("device"));
    check_both(&mut super::reopened_cluster(data)[0].client());
    let restored = in_memory(&[]);
    stdout_of(&dotted(&["restore", data.join("backup").to_str().expect("a path"), "--node", &restored.address]));
    check_both(&mut restored.client());
}

fn check_replicas(directory: &Path) {
    let names = |tags: &device::Tags| tags.iter().map(|(key, set)| (key.clone(), set.len())).collect::<Vec<_>>();
    let expected = |counts: [usize; 3]| ["laptop", "phone", "unsynced"].map(str::to_owned).into_iter().zip(counts);
    let saved = std::fs::read(directory.join("saved")).expect("the state was saved");
    let saved = client::crdt::State::<device::Tags>::load(&saved).expect("it loads");
    assert_eq!(Durable::<device::Tags>::open(directory.join("phone")).expect("it opens").state(), &saved);
    device::edit_replicas(directory, "new").expect("they sync");
    let laptop = Durable::<device::Tags>::open(directory.join("laptop")).expect("it opens");
    assert!(names(&laptop).into_iter().eq(expected([2, 2, 1])));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn archived_data_of_nodes_devices_and_durable_replicas_opens_without_loss() {
    let data = tempfile::tempdir().unwrap();
    extract(Release::V0_2, data.path(), &[]);
    check_all(data.path());
}

#[test]
#[ignore = "releases: needs their builds"]
fn data_freshly_written_by_0_2_opens_without_loss() {
    let data = tempfile::tempdir().unwrap();
    write_all(Release::V0_2, data.path());
    keep_data(Release::V0_2, data.path());
    check_all(data.path());
}

#[test]
#[ignore = "releases: needs their builds"]
fn devices_and_nodes_sync_with_those_of_0_2() {
    check_mixed_sync(Release::V0_2);
}

#[expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]
pub(super) fn check_mixed_sync(release: Release) {
    for binary in [current(), &release.program("dotted")] {
        let data = tempfile::tempdir().unwrap();
        let node = serve(binary, &data.path().join("node"), &HTTP);
        let [old, new] = ["old", "new"].map(|name| data.path().join(name));
        run_released_device(release, &old, &node, "first");
        device::edit_document(&new, &url(&node), "second").unwrap();
        let document = run_released_device(release, &old, &node, "third");
        assert_eq!(document, json!({"count": 23, "first": "é🦀", "second": "é🦀", "third": "é🦀"}));
    }
}
