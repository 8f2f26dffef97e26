//! Sentinel's protocol describes one cluster, and real clients follow it through a failover.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};

use redis::Commands as _;
use redis::sentinel::{SentinelClient, SentinelServerType};

use super::port;
use crate::device_sync::until;
use crate::support::{Client, Process, Restartable, chained_nodes, free_address, in_memory, values_of};
use crate::test_ca::Authority;

const NAMES: [&str; 3] = ["a", "b", "c"];

fn index_of(name: &str) -> usize {
    NAMES.iter().position(|it| *it == name).expect("it is one of the names")
}

fn master_at(client: &mut Client) -> String {
    client.run("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").replace('\n', ":")
}

fn until_all_name(master: &Process, nodes: &[&Process]) {
    for node in nodes {
        node.client().until("SENTINEL GET-MASTER-ADDR-BY-NAME any", |it| it.replace('\n', ":") == master.address);
    }
}

#[test]
fn single_node_is_the_master_under_each_name() {
    let node = in_memory(&["--sentinel-master", "cache, jobs"]);
    let mut client = node.client();
    assert_eq!(values_of(&client.run("SENTINEL MASTERS"), "name"), ["cache", "jobs"]);
    assert_eq!(master_at(&mut client), node.address);
    assert!(client.run("ROLE").starts_with("master"));
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn all_nodes_name_the_coordinator_and_announce_each_change_once() {
    let mut cluster = Restartable::start(&[]);
    let ranks = cluster.by_rank();
    let [first, second, third] = ranks.map(|at| &cluster.nodes[at]);
    until_all_name(first, &[first, second, third]);
    for node in [first, second, third] {
        let mut client = node.client();
        let replicas = client.until("SENTINEL REPLICAS mymaster", |it| values_of(it, "flags") == ["slave", "slave"]);
        assert!([second, third].iter().all(|it| values_of(&replicas, "port").contains(&port(it))), "{replicas}");
        let role = if node.address == first.address { "master" } else { "slave" };
        assert_eq!(client.run("ROLE").lines().next(), Some(role));
        // A client that is given this node alone must take it for one that it can write to.
        assert_eq!(client.info("role"), "master");
    }

    let mut subscriber = third.client();
    subscriber.run("SUBSCRIBE +switch-master end");
    subscriber.receive_text();
    let [old, new] = [first, second].map(|node| node.address.replace(':', " "));
    let mut expect_switch = |from: &str, to: &str| {
        for name in ["any", "mymaster"] {
            assert_eq!(subscriber.receive_text(), format!("message\n+switch-master\n{name} {from} {to}"));
        }
    };
    first.signal("STOP");
    expect_switch(&old, &new);
    until_all_name(second, &[second, third]);
    first.signal("CONT");
    expect_switch(&new, &old);

    // The loss of a replica is no failover.
    cluster.stop(ranks[1]);
    let mut client = cluster.nodes[ranks[2]].client();
    client.until("SENTINEL REPLICAS mymaster", |it| values_of(it, "flags") == ["slave"]);
    client.run("PUBLISH end now");
    assert_eq!(subscriber.receive_text(), "message\nend\nnow");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn client_with_tls_is_given_the_ports_for_tls_also_in_a_failover() {
    let data = tempfile::tempdir().unwrap();
    let authority = Authority::new(data.path());
    authority.certify("own", "localhost");
    let [cert, key] = ["own.pem", "own.key"].map(|file| authority.path(file));
    let [addresses, sentinels] = [(); 2].map(|()| NAMES.map(|_| free_address()));
    let mut nodes = chained_nodes(data.path(), NAMES, |name| {
        let [tls, sentinel] = [&addresses, &sentinels].map(|all| &all[index_of(name)]);
        vec!["--tls-listen", tls, "--sentinel-listen", sentinel, "--tls-cert", &cert, "--tls-key", &key]
    });
    let master = nodes.iter().position(|node| node.address == master_at(&mut nodes[0].client())).unwrap();
    for address in addresses.iter().chain(&sentinels) {
        let mut client = Client::over(authority.connect(address, None).unwrap());
        client.until("SENTINEL GET-MASTER-ADDR-BY-NAME any", |it| it.replace('\n', ":") == addresses[master]);
    }

    let other = (master + 1) % 3;
    let mut plain = nodes[other].client();
    let mut secure = Client::over(authority.connect(&addresses[other], None).unwrap());
    plain.run("SUBSCRIBE +switch-master");
    secure.run("SUBSCRIBE +switch-master");
    nodes[master].kill();
    let plain_addresses = nodes.each_ref().map(|it| it.address.clone());
    for (message, all) in [(plain.receive_text(), plain_addresses), (secure.receive_text(), addresses)] {
        let switch = |new: &String| format!("any {} {new}", all[master]).replace(':', " ");
        assert!(all.iter().any(|new| message.ends_with(&switch(new))), "{message}");
    }
}

#[test]
fn node_is_a_sentinel_only_at_the_port_for_that() {
    let address = free_address();
    let node = in_memory(&["--sentinel-listen", &address, "--requirepass", "secret"]);
    let [mut sentinel, mut client] = [&address, &node.address].map(|it| Client::connect(it));
    assert!(sentinel.run("ROLE").contains("NOAUTH"));
    assert_eq!(sentinel.run_all("AUTH secret; ROLE"), "OK; sentinel mymaster");
    assert_eq!(master_at(&mut sentinel), node.address);
    assert_eq!(values_of(&sentinel.run("HELLO"), "mode"), ["sentinel"]);
    assert_eq!(sentinel.info("redis_mode"), "sentinel");
    assert!(client.run_all("AUTH secret; ROLE").starts_with("OK; master"));
    assert_eq!(client.info("redis_mode"), "standalone");
}

#[test]
#[ignore = "long: waits for a failover"]
fn redis_rs_writes_to_the_master_and_reads_from_replicas_after_the_coordinator_is_killed() {
    let data = tempfile::tempdir().unwrap();
    let sentinels = NAMES.map(|_| free_address());
    let mut nodes = chained_nodes(data.path(), NAMES, |name| vec!["--sentinel-listen", &sentinels[index_of(name)]]);
    let mut others: Vec<_> = sentinels[1..].iter().map(|it| it.rsplit(':').next().unwrap()).collect();
    others.sort_unstable();
    Client::connect(&sentinels[0]).until("SENTINEL SENTINELS mymaster", |reply| {
        let mut ports = values_of(reply, "port");
        ports.sort_unstable();
        ports == others
    });

    let [mut master, mut replica] = [SentinelServerType::Master, SentinelServerType::Replica].map(|role| {
        let urls = Vec::from_iter(sentinels.iter().map(|it| format!("redis://{it}")));
        SentinelClient::build(urls, "mymaster".to_owned(), None, role).unwrap()
    });
    for word in ["before", "after"] {
        until(|| master.get_connection().and_then(|mut it| it.set::<_, _, ()>("k", word)).is_ok());
        until(|| replica.get_connection().and_then(|mut it| it.get("k")).is_ok_and(|value: String| value == word));
        if word == "before" {
            let address = master_at(&mut nodes[0].client());
            nodes.iter_mut().find(|node| node.address == address).unwrap().kill();
        }
    }
}

/// A script that writes each line of its input through the master, and prints it as a replica has it.
struct Program {
    process: Child,
    output: BufReader<ChildStdout>,
}

impl Program {
    fn start(program: &str, script: &str, nodes: &[Process; 3]) -> Self {
        let mut command = Command::new("timeout");
        command.args(["120", program, &format!("{}/tests/clients/{script}", env!("CARGO_MANIFEST_DIR"))]);
        command.args(nodes.each_ref().map(port)).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().expect("timeout runs");
        let output = BufReader::new(process.stdout.take().expect("it is piped"));
        Self { process, output }
    }

    fn echo(&mut self, word: &str) -> String {
        writeln!(self.process.stdin.as_ref().expect("it is piped"), "{word}").expect("it runs");
        let mut line = String::new();
        self.output.read_line(&mut line).expect("it prints text");
        line.trim().to_owned()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // Its input ends.
        let _ = self.process.wait();
    }
}

#[test]
#[ignore = "needs redis-py, ioredis, node-redis and redis-rb"]
fn clients_write_to_the_master_and_read_from_replicas_after_the_coordinator_is_killed() {
    let mut cluster = Restartable::start(&[]);
    let coordinator = cluster.by_rank()[0];
    until_all_name(&cluster.nodes[coordinator], &cluster.nodes.each_ref());
    // Each prints one word for each of its clients.
    let scripts = [("python3", "sentinel.py", 1), ("node", "sentinel.js", 2), ("ruby", "sentinel.rb", 1)];
    let mut programs = scripts.map(|(program, script, _)| Program::start(program, script, &cluster.nodes));
    for word in ["before", "after"] {
        for (program, (_, script, clients)) in programs.iter_mut().zip(scripts) {
            assert_eq!(program.echo(word), vec![word; clients].join(" "), "{script}");
        }
        if word == "before" {
            cluster.nodes[coordinator].kill();
        }
    }
}
