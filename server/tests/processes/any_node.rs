//! Behind one address, each command of a client may reach another node.

use std::collections::BTreeSet;

use crate::support::{Client, Process, Restartable, dotted};

fn doctor(node: &Process) -> String {
    String::from_utf8(dotted(&["doctor", "--node", &node.address]).stdout).expect("it is text")
}

/// Returns the members of `users` from a cursor on. Each page goes to the next client, and every other one in a transaction.
fn scan(clients: &mut [Client], mut cursor: String) -> Vec<String> {
    let mut members = Vec::new();
    for page in 0.. {
        let client = &mut clients[page % clients.len()];
        let command = format!("SSCAN users {cursor} COUNT 30");
        let reply = match page % 2 {
            0 => client.run_pipeline(&[&command, "PING"]).remove(0),
            _ => client.run_pipeline(&["MULTI", &command, "EXEC"]).remove(2),
        };
        let mut lines = reply.lines().map(str::to_owned);
        cursor = lines.next().expect("a cursor comes first");
        members.extend(lines.filter(|line| line.starts_with("user")));
        if cursor.parse::<u64>().expect(&reply) == 0 {
            break;
        }
    }
    members
}

#[test]
#[ignore = "long: needs an optimized server"]
fn cursors_and_scripts_work_through_every_node_and_outlive_their_own() {
    let mut cluster = Restartable::start(&[]);
    let mut clients = cluster.nodes.each_ref().map(Process::client);
    let users: Vec<String> = (100..500).map(|number| format!("user{number}")).collect();
    clients[0].run(&format!("SADD users {}", users.join(" ")));
    assert_eq!(scan(&mut clients, "0".to_owned()), users);

    let source = "-- a helper\n".repeat(3_000) + "return redis.call('INCR', KEYS[1])";
    let name = clients[0].call(&["SCRIPT", "LOAD", &source]);
    let call = format!("EVALSHA {name} 1 n");
    assert_eq!(clients.each_mut().map(|client| client.run(&call)), ["1", "2", "3"]);
    // With their sources, the calls would exceed the limit.
    assert_eq!(clients[0].run("CONFIG SET command-memory-bytes 2mb"), "OK");
    let transaction = [&["MULTI"][..], &[call.as_str(); 100], &["EXEC"]].concat();
    assert!(clients[0].run_pipeline(&transaction).pop().unwrap().ends_with("103"));
    assert!(clients[0].call(&["EVAL", &format!("#!pinned {name}"), "1", "n"]).contains("ERR"));

    let cursor = clients[0].run("SSCAN users 0").lines().next().unwrap().to_owned();
    cluster.stop(0);
    assert_eq!(clients[1].run(&call), "104");
    assert!(BTreeSet::from_iter(scan(&mut clients[1..], cursor)).iter().eq(&users));
    cluster.resume(0);
    crate::support::until_synced(&cluster.nodes.each_ref());
    clients[0] = cluster.nodes[0].client();
    for key in 0..20 {
        assert_eq!(clients.each_mut().map(|client| client.run(&format!("{call}{key}"))), ["1", "2", "3"]);
    }
    assert_eq!(clients[2].run("SCRIPT FLUSH"), "OK");
    assert_eq!(clients.each_mut().map(|client| client.run(&format!("SCRIPT EXISTS {name}"))), ["0"; 3]);
    assert!(clients[0].run(&call).contains("NOSCRIPT"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn transaction_gathers_its_keys_or_is_split_on_request_and_doctor_names_the_remedy() {
    let cluster = Restartable::start(&["--spread-keys"]);
    let node = &cluster.nodes[0];
    let mut client = node.client();
    let transfer = |client: &mut Client, prefix: &str| {
        let replies = client.run_pipeline(&["MULTI", &format!("DECR {prefix}:1"), &format!("INCR {prefix}:2"), "EXEC"]);
        assert_eq!(replies[3], "-1\n1");
    };
    transfer(&mut client, "account");
    assert!(client.info("gathered").contains("account:"));
    assert_eq!(client.info("split_transactions"), "0");
    assert!(doctor(node).contains("the same users"));

    client.run("ACL SETUSER teller on nopass +@all ~till:1 ~till:2");
    let mut teller = node.client();
    assert_eq!(teller.run("AUTH teller any"), "OK");
    assert!(teller.run_all("MULTI; DECR till:1; INCR till:2; EXEC").contains("CROSSSLOT"));
    client.run("CONFIG SET cross-slot-transactions 1");
    transfer(&mut teller, "till");
    transfer(&mut client, "batch");
    assert_eq!(client.info("split_transactions"), "2");

    let report = doctor(node);
    let remedy = report.lines().find_map(|line| line.split_once("or run DOT.SLOTS")).expect(&report).1;
    assert!(["till:", "batch:"].iter().all(|prefix| remedy.contains(prefix)), "{remedy}");
    assert_eq!(client.run(&format!("DOT.SLOTS{}", remedy.replace('"', ""))), "OK");
    assert!(!doctor(node).contains("has split"));
}
