//! The web page in a real browser, and the description of HTTP by a tester that is driven by it.

use std::process::Command;

use crate::device_sync::{TIMEOUT, open, until, url};
use crate::quick_start_netsplit::start;
use crate::support::{Process, in_memory, stdout_of, three_free_ports};

/// Runs a script of `tests/page`.
fn browse(script: &str, address: &str) {
    let script = format!("{}/tests/page/{script}", env!("CARGO_MANIFEST_DIR"));
    stdout_of(&Command::new("python3").args(["-B", &script, address]).output().expect("python3 runs"));
}

fn browse_single_node(script: &str) {
    let node = in_memory(&["--http", "127.0.0.1:0"]);
    browse(script, &format!("http://{}/", node.client().info("http_address")));
}

#[test]
#[ignore = "needs Chromium and playwright"]
fn web_page_keeps_drafts_and_bytes_and_takes_a_double_click_once() {
    browse_single_node("editing.py");
}

#[test]
#[ignore = "needs Chromium and playwright"]
fn web_page_lists_restores_and_erases_history() {
    browse_single_node("history.py");
}

#[test]
#[ignore = "needs Chromium and playwright"]
fn web_page_of_a_cluster_reports_netsplits_finds_all_keys_and_notices_frozen_nodes() {
    let (data, port) = (tempfile::tempdir().unwrap(), three_free_ports());
    let _demo = start(data.path(), port, &[]);
    browse("cluster.py", &port.to_string());
}

#[test]
#[ignore = "needs Chromium and playwright"]
fn demo_page_recovers_from_a_start_over_and_a_killed_node_and_shows_all_keys() {
    let data = tempfile::tempdir().unwrap();
    let demo = start(data.path(), three_free_ports(), &[]);
    browse("demo_faults.py", &demo.page_url);
}

#[test]
#[ignore = "needs Chromium and playwright"]
fn web_page_shows_and_resolves_siblings_and_escapes_html_in_values() {
    let node = in_memory(&["--name", "solo", "--http", "127.0.0.1:0"]);
    let mut client = node.client();
    client.run("DOT.SET cart - milk");
    client.run("DOT.SET cart - <b>bread</b>");
    client.run("HSET profile name Jack");
    client.run("DOT.SET profile - Bergen FIELD city");
    client.run("DOT.SET profile - Paris FIELD city");
    for value in [b"tea".as_slice(), b"cocoa"] {
        client.call(&[b"DOT.SET".as_slice(), b"binary", b"-", value, b"FIELD", b"\xff\0"]);
    }
    client.run("SET brief v EX 3000");
    client.run("XADD visits * event signed-in");
    client.call(&["JSON.SET", "bills", "$", r#"[{"to":"<b>gas</b>"},{"to":"rent"}]"#]);
    let storage = tempfile::tempdir().unwrap();
    let (device, bills) = open(storage.path(), client::Options::new([url(&node)]), "bills");
    bills.wait_synced(TIMEOUT).unwrap();
    device.set_online(false);
    until(|| bills.status() == client::Status::Offline);
    bills.edit(|all| all.index(0)?.key("paid").set(true)).unwrap();
    client.run("JSON.DEL bills $[0]");
    device.set_online(true);
    bills.wait_synced(TIMEOUT).unwrap();
    let page = format!("http://{}/", client.info("http_address"));
    browse("look.py", &page);
    assert_eq!(client.run("GET cart"), "milk and eggs");
    assert_eq!(client.run("HGET profile city"), "Bergen");
    assert_eq!(client.run("HVALS binary"), "tea");
    assert_eq!(client.run("EXISTS brief"), "0");
    until(|| bills.value() == client::json!([{"to": "<b>gas</b>", "paid": true}, {"to": "rent"}]));
}

#[test]
#[ignore = "needs schemathesis"]
fn http_responses_conform_to_the_openapi_description() {
    let data = tempfile::tempdir().unwrap();
    // On disk: a node in memory refuses `dw=1`, as it has to.
    let node = Process::serve(data.path(), &["--http", "127.0.0.1:0"]);
    let description = format!("http://{}/openapi.json", node.client().info("http_address"));
    // A stream without an end is not for it; and what goes together is not all said by types.
    let flags = [
        "run",
        &description,
        "--max-examples",
        "30",
        "--exclude-path",
        "/merges",
        "--exclude-checks",
        "positive_data_acceptance",
        "--phases",
        "examples,coverage,fuzzing",
        "--seed",
        "1",
    ];
    stdout_of(&Command::new("schemathesis").args(flags).current_dir(data.path()).output().expect("schemathesis runs"));
}
