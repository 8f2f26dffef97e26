//! Programs that follow the manual of an earlier release.

use crate::support::{Client, Process, chained_nodes, dotted, in_memory, logged_in, stdout_of, three_spread_nodes};

const INCREMENT: &str = "return redis.call('INCR', KEYS[1])";

/// Sends one-key scripts as redis-py's default pipeline does, and returns the reply to `exec`.
fn pipeline_of_scripts(client: &mut Client, prefix: &str, exec: &str) -> String {
    client.run("MULTI");
    for user in ["ann", "bob", "ann", "cy"] {
        assert_eq!(client.call(&["EVAL", INCREMENT, "1", &format!("{prefix}:user:{user}")]), "QUEUED");
    }
    client.run(&format!("MGET {prefix}:user:ann {prefix}:user:bob"));
    client.run(exec).replace('\n', " ")
}

fn is_gathered(node: &Process, prefix: &str) -> bool {
    node.client().info("gathered").contains(prefix)
}

#[test]
#[ignore = "long: needs an optimized server"]
fn transaction_of_one_key_scripts_runs_slot_by_slot_on_four_nodes() {
    let data = tempfile::tempdir().unwrap();
    let nodes = chained_nodes(data.path(), ["a", "b", "c", "d"], |_| vec!["--spread-keys"]);
    let mut client = nodes[0].client();
    client.run_all("SELECT 3; CONFIG SET cross-slot-transactions 1");
    assert_eq!(pipeline_of_scripts(&mut client, "limit", "EXEC"), "1 1 2 1 2 1");
    assert_eq!(client.run("GET limit:user:ann"), "2");

    client.run_all("MULTI; SET other 1");
    client.call(&["EVAL", "return redis.call('INCR', 'undeclared')", "1", "limit:user:ann"]);
    let replies = client.run("EXEC");
    assert!(replies.starts_with("OK\nCROSSSLOT") && replies.contains("GATHER"), "{replies}");

    client.run("WATCH limit:user:ann");
    assert!(pipeline_of_scripts(&mut client, "limit", "EXEC").starts_with("CROSSSLOT"));
    client.run("CONFIG SET cross-slot-transactions 0");
    assert!(pipeline_of_scripts(&mut client, "limit", "EXEC").starts_with("CROSSSLOT"));
    assert_eq!(client.run("GET limit:user:ann"), "2");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn transaction_of_one_key_scripts_gathers_its_keys_if_it_can_and_runs_in_any_case() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, c] = three_spread_nodes(data.path());
    let mut admin = a.client();
    admin.run("CONFIG SET cross-slot-transactions 1");
    assert_eq!(pipeline_of_scripts(&mut admin, "free", "EXEC"), "1 1 2 1 2 1");
    assert!(is_gathered(&a, "free"));
    let assert_split = |client: &mut Client, prefix: &str| {
        assert_eq!(pipeline_of_scripts(client, prefix, "EXEC"), "1 1 2 1 2 1", "{prefix}");
        assert!(!is_gathered(&a, prefix), "{prefix}");
    };

    admin.run("ACL SETUSER app on >secret ~own:user:* +@all");
    assert_split(&mut logged_in(&a, "app"), "own");
    admin.run("ACL SETUSER app -incr");
    pipeline_of_scripts(&mut logged_in(&a, "app"), "own", "EXEC");
    assert_eq!(admin.run("GET own:user:ann"), "2", "the scripts run as their user");

    admin.run("CONFIG SET auto-slots 0");
    assert_split(&mut admin, "off");
    assert_eq!(admin.run("CONFIG SET auto-slots 1 auto-slot-max-bytes 1000"), "OK");
    admin.call(&["SET", "large:value", &"v".repeat(5_000)]);
    assert_split(&mut admin, "large");

    admin.run("CONFIG SET conditional-quorum 0");
    drop((b, c));
    admin.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 1);
    // A wait for the other nodes would exceed this.
    assert_eq!(admin.run("DOT.WITH TIMEOUT 4000"), "OK");
    assert_split(&mut admin, "minority");
    assert!(pipeline_of_scripts(&mut admin, "strict", "DOT.WITH PW 2 EXEC").starts_with("NOQUORUM"));
}

#[test]
fn user_without_dot_snapshot_gets_a_whole_backup_and_a_warning() {
    let node = in_memory(&["--one-slot"]);
    let mut admin = node.client();
    admin.run_all("DOT.SET cart - milk; DOT.SET cart - bread; SELECT 2; RPUSH jobs a b");
    let commands = "+info +select +dbsize +dot.keys +dot.export +dot.bucket +dot.slots +function";
    assert_eq!(admin.run(&format!("ACL SETUSER backup on >secret ~* {commands}")), "OK");
    let data = tempfile::tempdir().unwrap();
    let url = format!("redis://backup:secret@{}", node.address);
    let file = data.path().join("keys");
    let output = dotted(&["backup", file.to_str().unwrap(), "--node", &url]);
    stdout_of(&output);
    let warning = String::from_utf8_lossy(&output.stderr).to_lowercase();
    assert!(warning.contains("no snapshot") && warning.contains("dot.snapshot"), "{warning}");

    let restored = in_memory(&["--one-slot"]);
    stdout_of(&dotted(&["restore", file.to_str().unwrap(), "--node", &restored.address]));
    let mut client = restored.client();
    assert_eq!(crate::support::sibling_values(&client.run("DOT.GET cart")), ["bread", "milk"]);
    assert_eq!(client.run_all("SELECT 2; LRANGE jobs 0 -1"), "OK; a b");
}
