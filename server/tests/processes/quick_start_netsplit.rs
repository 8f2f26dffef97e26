//! The netsplit of docs/start/quick-start.md, on three real processes over real TCP: writes on both sides of a cut, siblings,
//! the merge, and nothing left of a key that was removed.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use crate::show::stable;
use crate::support::{Client, Process, TIMEOUT, dotted_path, stdout_of, three_free_ports, values_of};

pub(crate) struct Demo {
    process: Child,
    pub(crate) page_url: String,
}

impl Drop for Demo {
    fn drop(&mut self) {
        // The nodes follow: their standard input ends.
        let _ = self.process.kill();
        let _ = self.process.wait();
        std::thread::sleep(std::time::Duration::from_millis(500));
    }
}

pub(crate) fn start(data: &std::path::Path, port: u16, flags: &[&str]) -> Demo {
    let mut command = Command::new(dotted_path());
    command.args(["demo", "--port", &port.to_string(), "--data"]).arg(data).args(flags);
    let mut child = command.stdout(Stdio::piped()).spawn().expect("the binary runs");
    let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
    let mut demo = Demo { process: child, page_url: String::new() };
    for line in lines.map_while(Result::ok) {
        if let Some((url, _)) = line.strip_prefix("Play a netsplit at ").and_then(|rest| rest.split_once(',')) {
            url.clone_into(&mut demo.page_url);
        }
        if line.contains("Ctrl-C stops the nodes") {
            return demo;
        }
    }
    panic!("the demo did not start");
}

#[test]
#[ignore = "needs Chromium, playwright and redis-cli"]
fn demo_page_plays_a_netsplit_and_the_page_of_a_node_follows() {
    let data = tempfile::tempdir().unwrap();
    let port = three_free_ports();
    let demo = start(data.path(), port, &[]);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/page/demo.py");
    stdout_of(
        &Command::new("python3").args([script, &demo.page_url, &port.to_string()]).output().expect("python3 runs"),
    );
}

#[test]
fn log_of_the_demo_names_the_node_that_cannot_start() {
    let data = tempfile::tempdir().unwrap();
    let port = three_free_ports();
    let _taken = std::net::TcpListener::bind(("127.0.0.1", port + 1)).unwrap();
    let mut demo = Command::new(dotted_path());
    let output = demo.args(["demo", "--port", &port.to_string(), "--data"]).arg(data.path()).output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(log.lines().any(|line| line.starts_with("b | dotted: ")), "{log}");
}

#[test]
fn second_demo_on_the_same_ports_exits_and_names_the_port() {
    let data = tempfile::tempdir().unwrap();
    let port = three_free_ports();
    let _first = start(&data.path().join("first"), port, &[]);
    let mut second = Command::new("timeout");
    second.args(["60", dotted_path(), "demo", "--port", &port.to_string(), "--data"]).arg(data.path().join("second"));
    let output = second.output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{log}");
    assert!(log.contains(&format!("port {port}")), "{log}");
}

#[test]
#[ignore = "needs redis-cli"]
fn readme_transcript_of_a_conflict_has_its_output() {
    let data = tempfile::tempdir().unwrap();
    let port = three_free_ports();
    let _demo = start(data.path(), port, &[]);
    let (_, section) = include_str!("../../../README.md").split_once("## See a netsplit").unwrap();
    let transcript = section.split("```").nth(1).unwrap().strip_prefix("console\n$ ").unwrap();
    for step in transcript.split("\n$ ") {
        let (command, shown) = step.split_once('\n').unwrap_or((step, ""));
        let mut command = command.replace("redis-cli", "redis-cli --no-raw");
        for node in 0..3 {
            command = command.replace(&format!("-p {}", 7001 + node), &format!("-p {}", port + node));
        }
        // The README says that either node of a side may coordinate.
        let normal = |text: &str| stable(text).replace("via c", "via b").replace("answer: c, b", "answer: b, c");
        // After the heal, any node may.
        let normal = |text: &str| normal(text).replace("unread via a", "unread via b");
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let printed = stdout_of(&Command::new("sh").args(["-c", &command]).output().expect("sh runs"));
            // A loaded machine may merge later than the transcript waits.
            if normal(&printed) == normal(shown) || !command.contains("DOT.SHOW") || Instant::now() > deadline {
                assert_eq!(normal(&printed), normal(shown), "{command}");
                break;
            }
        }
    }
}

#[test]
#[ignore = "needs redis-cli"]
fn quick_start_goes_on_when_any_node_is_killed() {
    let data = tempfile::tempdir().unwrap();
    let port = three_free_ports();
    let _demo = start(data.path(), port, &[]);
    let (_, section) = include_str!("../../../docs/start/quick-start.md").split_once("## Kill a node").unwrap();
    let transcript = section.split("```").nth(1).unwrap().strip_prefix("console\n$ ").unwrap();
    // The first step only finds the coordinator, which differs from one cluster to the next.
    for step in transcript.split("\n$ ").skip(1) {
        let (command, shown) = step.split_once('\n').unwrap_or((step, ""));
        let mut command = command.replace("redis-cli", "redis-cli --no-raw");
        for node in 0..3 {
            command = command.replace(&format!("-p {}", 7001 + node), &format!("-p {}", port + node));
        }
        let printed = stdout_of(&Command::new("sh").args(["-c", &command]).output().expect("sh runs"));
        assert_eq!(printed.trim(), shown.trim(), "{command}");
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn quick_start_netsplit_accepts_writes_on_both_sides_and_loses_none() {
    let data = tempfile::tempdir().unwrap();
    let port = three_free_ports();
    let demo = start(data.path(), port, &[]);
    let connect = |n: u16| Client::connect(&format!("127.0.0.1:{}", port + n));
    let (mut a, mut b, mut c) = (connect(0), connect(1), connect(2));

    assert_eq!(b.run("SADD tags old"), "1");
    assert_eq!(a.run("DOT.FAULT CUT a"), "OK");
    assert_eq!(a.run("SET cart milk"), "OK");
    assert_eq!(b.run("SET cart bread"), "OK");
    assert_eq!(a.run("INCR visits"), "1");
    assert_eq!(b.run("INCR visits"), "1");
    assert_eq!(a.run("SADD tags x"), "1");
    assert_eq!(b.run("SADD tags y"), "1");
    assert_eq!(b.run("SREM tags old"), "1");
    assert_eq!(a.run("GET cart"), "milk");
    assert_eq!(a.run("DOT.WITH RECEIPT SET note x"), "OK\nowners\na\nstand-ins\non-disk\na");
    assert_eq!(a.run("DOT.WITH RECEIPT SADD tags z"), "1\nowners\na\nstand-ins\non-disk\na");
    assert_eq!(a.run("SREM tags z"), "1");
    let refused = a.run("DOT.WITH STRICT SET cart eggs");
    assert!(refused.starts_with("NOQUORUM 1/2 owners answered: a"), "{refused}");

    let mut merges = connect(2);
    assert_eq!(merges.run("SUBSCRIBE __dot__:merges"), "subscribe\n__dot__:merges\n1");
    assert_eq!(b.run("DOT.FAULT HEAL"), "OK");

    let siblings = c.until("DOT.GET cart", |reply| reply.contains("milk") && reply.contains("bread"));
    assert_eq!(values_of(&siblings, "context").len(), 1, "one context for both: {siblings}");
    let mut nodes = values_of(&siblings, "node");
    nodes.sort_unstable();
    assert_eq!(nodes[0], "a");
    let shown = c.run("GET cart");
    assert!(shown == "milk" || shown == "bread");
    for node in [&mut a, &mut b] {
        assert_eq!(node.until("GET cart", |reply| reply == shown), shown);
    }
    assert_eq!(c.until("GET visits", |reply| reply == "2"), "2");
    assert_eq!(c.until("SMEMBERS tags", |reply| reply == "x\ny"), "x\ny");
    // A scan is of what this node has by itself: that is there a moment later than what it reads together with others.
    assert_eq!(c.until("DOT.CONFLICTS 0", |reply| reply != "0"), "0\ncart");

    let mut seen = Vec::new();
    while !["cart", "visits", "tags"]
        .iter()
        .all(|key| seen.iter().any(|m: &String| m.contains(&format!("\"key\":\"{key}\""))))
    {
        let message = merges.receive();
        let payload = message.items().last().expect("a message has a payload").bytes();
        seen.push(String::from_utf8(payload.to_vec()).expect("it is text"));
    }

    let context = values_of(&siblings, "context")[0].to_owned();
    let replaced = c.run(&format!("DOT.SET cart {context} milk,bread"));
    assert!(replaced.ends_with("\n1"), "one sibling is left: {replaced}");
    for node in [&mut a, &mut b, &mut c] {
        assert_eq!(node.until("GET cart", |reply| reply == "milk,bread"), "milk,bread");
    }
    let now = c.run("DOT.GET cart");
    assert_eq!(values_of(&now, "value"), ["milk,bread"]);
    let context = values_of(&now, "context")[0].to_owned();
    assert!(b.run(&format!("DOT.DEL cart {context}")).ends_with("\n0"));
    assert_eq!(a.until("GET cart", |reply| reply == "(nil)"), "(nil)");
    let gone = |reply: &str| {
        let zero = |word| values_of(reply, word).iter().all(|value| *value == "0") && values_of(reply, word).len() == 3;
        zero("cells-total") && zero("metadata-bytes") && zero("log-entries") && zero("missing-dots")
    };
    a.until("DOT.EXPLAIN cart", gone);

    // The same command starts the nodes again, with their data, also after a fourth has joined.
    let join = format!("127.0.0.1:{}", port + 10_000);
    let fourth = Process::serve(&data.path().join("d"), &["--join", &join, "--name", "d"]);
    fourth
        .client()
        .until("INFO dotted", |info| info.contains("partitions_filling:0") && !info.contains("partitions_serving:0"));
    drop((demo, fourth));
    let deadline = Instant::now() + TIMEOUT;
    for name in ["a", "b", "c"] {
        let lock = std::fs::File::open(data.path().join(name).join("lock")).unwrap();
        while lock.try_lock().is_err() {
            assert!(Instant::now() < deadline, "{name} outlives the demo");
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        lock.unlock().unwrap();
    }
    let _demo = start(data.path(), port, &[]);
    assert_eq!(connect(2).until("GET visits", |reply| reply == "2"), "2");
}
