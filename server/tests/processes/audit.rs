//! The audit trail names the user and address behind each flush and change.

use serde_json::json;

use crate::support::{Http, Process, in_memory, logged_in, three_nodes, values_of};

const SCRIPT: &str = "EVAL return(redis.call('FLUSHDB')) 0";

/// Runs commands as a new user, and checks that each of `lines` is logged with its name and address.
fn check_trail(node: &Process, user: &str, commands: &str, lines: &[&str]) {
    node.client().run(&format!("ACL SETUSER {user} on >secret ~* &* +@all"));
    let mut client = logged_in(node, user);
    let info = client.run("CLIENT INFO");
    let address = info.split(' ').find_map(|field| field.strip_prefix("addr=")).expect("it has an address");
    client.run_all(commands);
    for line in lines {
        node.until_logged(&format!("audit: {line} user=\"{user}\" address=\"{address}\""));
    }
}

fn check_flushes(node: &Process) {
    check_trail(node, "direct", "FLUSHALL; SELECT 3; FLUSHDB", &["FLUSHALL", "FLUSHDB of database 3"]);
    check_trail(node, "queued", "MULTI; SET k v; FLUSHALL; EXEC", &["FLUSHALL in a script or transaction"]);
    check_trail(node, "scripted", SCRIPT, &["FLUSHDB of database 0 in a script or transaction"]);
}

#[test]
fn single_node_logs_flushes_and_changes_without_passwords() {
    let node = in_memory(&["--http", "127.0.0.1:0"]);
    check_flushes(&node);
    let changes = [
        "CONFIG SET timeout 9",
        "DOT.CONFIG SET timeout 8",
        "DOT.ACL DELUSER x",
        "DOT.BUCKET SET b R 1",
        "FUNCTION FLUSH",
    ];
    check_trail(&node, "admin", &changes.join("; "), &changes);
    check_trail(&node, "owner", "DOT.ACL SETUSER x on >hunter2", &["DOT.ACL SETUSER x on (redacted)"]);
    assert!(!node.log().contains("hunter2") && !node.log().contains(">secret"));

    Http::of(&node).post("/command", &json!(["EVAL", "return redis.call('FLUSHALL')", "0"]));
    node.until_logged("audit: FLUSHALL in a script or transaction user=\"default\" address=\"127.0.0.1:");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn node_of_the_client_logs_what_another_coordinates() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes(data.path());
    nodes.iter().for_each(check_flushes);

    let mut client = nodes[0].client();
    assert_eq!(client.run("DOT.LAYOUT STAGE b CAPACITY 2"), "OK");
    let plan = values_of(&client.run("DOT.LAYOUT PLAN"), "plan")[0].to_owned();
    let line =
        format!("an operator committed layout plan {}: \"b ZONE default CAPACITY 2\"", plan.trim_start_matches('0'));
    check_trail(&nodes[0], "planner", &format!("DOT.LAYOUT COMMIT {plan}"), &[&line]);
    nodes[0].until_logged("automatic placement has ended");
}
