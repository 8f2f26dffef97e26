//! The data that the releases from 0.4.0 on added: terms, moves of keys and records, trees, migrations, folded counters, the default
//! slot, the cluster's users and settings, checks and rejected edits.
//!
//! The archive of each in `tests/released` is what [`write_all`] left when that commit's programs ran it.

use std::path::Path;
use std::process::Command;

use client::crdt::prelude::*;
use client::{Client, Options, json};

use super::release_0_2::{check_mixed_sync, run_released_device};
use super::{Release, cluster, current, extract, keep_data, release_0_3, reopened_cluster, serve, stop};
use crate::device_sync::{HTTP, TIMEOUT, url};
use crate::support::{Process, logged_in, stdout_of, until_synced};

const RELEASES: [Release; 3] = [Release::V0_4, Release::V0_5, Release::V0_6];
const RULES: &str = "#!lua name=rules\nredis.register_function('refuse', function() return 'Nobody may.' end)";
/// Each start of a node is a new author of the counter, whose old tallies are folded.
const STARTS: usize = 4;

fn write_all(release: Release, data: &Path) {
    release_0_3::write_all(release, data);
    write_cluster(release, &data.join("cluster"));
    let start = || serve(&release.program("dotted"), &data.join("documents"), &HTTP);
    for _ in 0..STARTS {
        let mut node = start();
        node.client().run("INCR starts");
        stop(&mut node);
    }
    let mut node = start();
    let mut device = Command::new(release.program("moving_device"));
    stdout_of(&device.arg(data).arg(url(&node)).output().expect("it runs"));
    if release == Release::V0_6 {
        node.client().call(&["FUNCTION", "LOAD", RULES]);
        assert_eq!(node.client().run("DOT.BUCKET SET list CHECK refuse"), "OK");
        run_released_device(release, &data.join("refused"), &node, "old");
    }
    node.kill();
}

fn write_cluster(release: Release, data: &Path) {
    let mut nodes = cluster(&release.program("dotted"), data);
    let mut client = nodes[0].client();
    assert_eq!(client.run_all("MSET jobs:one 1 jobs:two 2; DOT.BUCKET SET lock: CONDITIONAL"), "OK; OK");
    client.until("DOT.SLOTS GATHER PREFIX jobs:", |reply| reply == "OK");
    client.until("SET lock:door ann NX", |reply| reply == "OK");
    if release == Release::V0_6 {
        let settings = "DOT.ACL SETUSER app on >secret ~jobs:* +@all; DOT.CONFIG SET max-value-bytes 5000000";
        assert_eq!(client.run_all(settings), "OK; OK");
    }
    until_synced(&nodes.each_ref());
    nodes.iter_mut().for_each(Process::kill);
}

#[expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]
fn check_all(release: Release, data: &Path) {
    release_0_3::check_all(data);
    check_cluster(release, &data.join("cluster"));
    let node = serve(current(), &data.join("documents"), &HTTP);
    assert_eq!(node.client().run("GET starts"), STARTS.to_string());

    let editor = Client::open(data.join("editor"), Options::new([url(&node)])).unwrap();
    let plan = editor.document("plan").unwrap();
    plan.migrate("v2", |_, plan| plan.key("runs").add(1)).unwrap();
    plan.wait_synced(TIMEOUT).unwrap();
    let expected = json!({"todo": [], "done": [{"id": 7, "owner": "Ann"}], "runs": 1});
    node.client().until("JSON.GET plan", |value| serde_json::from_str::<client::Value>(value).unwrap() == expected);

    let tree = Durable::<Tree<Text>>::open(data.join("tree")).unwrap();
    assert_eq!((tree.is_empty(), tree.conflicts()[0].value.to_string()), (true, "Home".to_owned()));
    if release == Release::V0_6 {
        assert!(node.client().run("DOT.BUCKET GET list").contains("CHECK\nrefuse"));
        let device = Client::open(data.join("refused/client"), Options::new([url(&node)])).unwrap();
        let list = device.document("list").unwrap();
        list.wait_synced(TIMEOUT).unwrap();
        // The second is the edit that the release had not uploaded.
        assert_eq!(Vec::from_iter(list.rejected().into_iter().map(|edit| edit.reason)), ["Nobody may."; 2]);
    }
}

fn check_cluster(release: Release, data: &Path) {
    let nodes = reopened_cluster(data);
    for node in &nodes {
        let mut client = node.client();
        client.until("SET lock:door bob NX", |reply| reply == "(nil)");
        assert_eq!(client.run("MGET jobs:one jobs:two lock:door"), "1\n2\nann");
        assert!(client.run("DOT.BUCKET GET lock:door").contains("CONDITIONAL"));
        if release == Release::V0_6 {
            assert_eq!(logged_in(node, "app").run("GET jobs:one"), "1");
            assert_eq!(client.run("CONFIG GET max-value-bytes"), "max-value-bytes\n5000000");
            assert_eq!(client.info("one_slot"), "1");
        }
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn archived_data_of_0_4_to_0_6_opens_without_loss() {
    for release in RELEASES {
        let data = tempfile::tempdir().unwrap();
        extract(release, data.path(), &[]);
        check_all(release, data.path());
    }
}

#[test]
#[ignore = "releases: needs their builds"]
fn data_freshly_written_by_0_4_to_0_6_opens_without_loss() {
    for release in RELEASES {
        let data = tempfile::tempdir().unwrap();
        write_all(release, data.path());
        keep_data(release, data.path());
        check_all(release, data.path());
    }
}

#[test]
#[ignore = "releases: needs their builds"]
fn devices_and_nodes_sync_with_those_of_0_4_to_0_6() {
    RELEASES.into_iter().for_each(check_mixed_sync);
}
