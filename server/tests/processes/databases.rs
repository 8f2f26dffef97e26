//! The sixteen databases, on one node and in a cluster.

use crate::support::{Process, dotted, in_memory, stdout_of, three_nodes};

fn check_isolation(node: &Process) {
    let mut client = node.client();
    assert_eq!(
        client.run_all("SET k 0; SET other 0; SELECT 1; GET k; SET k 1 EX 99; DBSIZE; KEYS *; RANDOMKEY"),
        "OK; OK; OK; (nil); OK; 1; k; k"
    );
    assert_eq!(
        client.run_all("MOVE k 0; MOVE k 2; COPY k k DB 3; SELECT 2; COPY k far DB 3; GET k"),
        "0; 1; 0; OK; 1; 1"
    );
    let keyspace = client.run("INFO keyspace");
    assert!(keyspace.contains("db0:keys=2,expires=0") && keyspace.contains("db3:keys=1,expires=1"), "{keyspace}");
    assert!(
        client
            .run_all("MULTI; GET k; SELECT 3; GET far; DBSIZE; CLIENT GETNAME; SELECT 0; GET other; EXEC")
            .ends_with("1 OK 1 1 (nil) OK 0")
    );
    assert_eq!(
        client.run_all("GET k; FLUSHDB; DBSIZE; SELECT 2; GET k; SELECT 16"),
        "0; OK; 0; OK; 1; ERR DB index is out of range"
    );
    let script = "redis.call('select', 5) return redis.call('incr', KEYS[1])";
    assert_eq!(client.call(&["EVAL", script, "1", "k"]), "1");
    assert_eq!(client.run_all("GET k; FLUSHALL; SELECT 5; DBSIZE"), "1; OK; OK; 0");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn databases_are_separate_on_one_node_and_on_three() {
    check_isolation(&in_memory(&[]));
    let data = tempfile::tempdir().expect("a directory");
    check_isolation(&three_nodes(data.path())[1]);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn a_blocked_client_and_a_watch_see_only_their_database() {
    let node = in_memory(&[]);
    let (mut waiter, mut other) = (node.client(), node.client());
    assert_eq!(waiter.run_all("SELECT 1; WATCH w"), "OK; OK");
    waiter.send(b"BLPOP q 0\r\n");
    other.until("INFO clients", |info| info.contains("blocked_clients:1"));
    other.run_all("SET w 0; RPUSH q zero; SELECT 1; RPUSH q one");
    assert_eq!(waiter.receive_text(), "q\none");
    assert_eq!(waiter.run_all("MULTI; PING; EXEC; WATCH w"), "OK; QUEUED; PONG; OK");
    other.run("SET w 1");
    assert_eq!(waiter.run_all("MULTI; SELECT 0; EXEC; GET w"), "OK; QUEUED; (nil); 1");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn a_backup_and_a_restart_keep_databases_field_ttls_and_empty_streams() {
    let data = tempfile::tempdir().expect("a directory");
    let (mut node, copy) = (Process::serve(&data.path().join("a"), &[]), in_memory(&[]));
    node.client().run_all("SET k 0; SELECT 7; HSETEX h PXAT 4102444800000 FIELDS 1 f v; XADD x 5-1 f v; XDEL x 5-1; EXPIREAT x 4102444800");
    node.kill();
    let (node, file) = (Process::serve(&data.path().join("a"), &[]), data.path().join("backup").display().to_string());
    stdout_of(&dotted(&["backup", &file, "--node", &node.address]));
    stdout_of(&dotted(&["restore", &file, "--node", &copy.address]));
    for node in [&node, &copy] {
        let read =
            node.client().run_all("KEYS *; SELECT 7; DBSIZE; HEXPIRETIME h FIELDS 1 f; EXPIRETIME x; XINFO STREAM x");
        assert!(
            read.starts_with("k; OK; 2; 4102444800; 4102444800; length 0")
                && read.contains("max-deleted-entry-id 5-1 entries-added 1"),
            "{read}"
        );
    }
    assert!(
        stdout_of(&dotted(&["restore", &file, "--node", &copy.address, "--replace"]))
            .contains("3 existing keys were overwritten")
    );
}

#[test]
#[ignore = "long: needs an optimized server"]
fn scan_of_a_small_database_skips_the_keys_of_the_others() {
    let node = crate::support::in_memory(&[]);
    let mut client = node.client();
    client.call(&["EVAL", "for i = 1, 20000 do redis.call('set', 'a' .. i, 1) end", "0"]);
    assert_eq!(client.run_all("SELECT 1; SET only 1; SCAN 0; SELECT 2; SCAN 0"), "OK; OK; 0 only; OK; 0");
    client.call(&["EVAL", "for i = 1, 500 do redis.call('set', 'b' .. i, 1) end", "0"]);
    let (mut cursor, mut pages, mut keys) = ("0".to_owned(), 0, Vec::new());
    while pages == 0 || cursor != "0" {
        let page = client.run(&format!("SCAN {cursor}"));
        keys.extend(page.lines().skip(1).map(str::to_owned));
        (cursor, pages) = (page.lines().next().unwrap().to_owned(), pages + 1);
    }
    assert_eq!((keys.len(), keys.iter().collect::<std::collections::BTreeSet<_>>().len()), (500, 500));
    assert!(pages <= 51, "{pages} pages");
}
