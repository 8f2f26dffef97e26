//! `dotted bench` on real nodes: what it sends, what it prints, and that it leaves nothing behind.

use crate::support::{dotted, dotted_with, error_of, in_memory, stdout_of};

#[test]
#[ignore = "long: needs an optimized server"]
fn bench_sends_the_requested_count_of_each_command_and_removes_its_keys() {
    let node = in_memory(&["--requirepass", "sesame"]);
    let mut client = node.client();
    client.run("AUTH sesame");
    client.run("SET mine v");
    let commands = ["ping", "set", "get", "incr", "lpush", "sadd", "hset", "zadd"];
    let load =
        ["bench", "--node", &node.address, "--requests", "1003", "--clients", "4", "--pipeline", "7", "--keys", "50"];
    let environment = [("DOTTED_REQUIREPASS", "sesame")];
    let shown = stdout_of(&dotted_with(
        &[&load[..], &["--commands", &commands.join(","), "--tsv", "--keep"]].concat(),
        &environment,
    ));
    let rows: Vec<Vec<&str>> = shown.lines().map(|line| line.split('\t').collect()).collect();
    assert_eq!(
        rows[0],
        ["COMMAND", "REQUESTS", "ERRORS", "LATE", "PER SECOND", "P50 MS", "P99 MS", "P99.9 MS", "MAX MS"]
    );
    for (row, command) in rows[1..].iter().zip(commands) {
        assert_eq!(row[..4], [command, "1003", "0", "0"], "{shown}");
        let figures: Vec<f64> = row[4..].iter().map(|figure| figure.parse().unwrap()).collect();
        assert!(figures[0] > 0.0 && figures[1..].is_sorted(), "{shown}");
    }
    let count = |client: &mut crate::support::Client, key: &str, command: &str| -> u64 {
        (0..50).map(|n| client.run(&format!("{command} dotted-bench:{key}:{n}")).parse::<u64>().unwrap_or(0)).sum()
    };
    assert_eq!(count(&mut client, "number", "GET"), 1_003);
    assert_eq!(count(&mut client, "list", "LLEN"), 1_003);
    // Every key is there that GET has asked for; values are as large as they should be.
    assert_eq!(count(&mut client, "string", "STRLEN"), 50 * 16);
    stdout_of(&dotted_with(&[&load[..], &["--commands", &commands.join(",")]].concat(), &environment));
    assert_eq!(client.run("KEYS *"), "mine");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn bench_timeout_ms_is_sent_and_late_replies_are_counted() {
    let node = in_memory(&[]);
    let load = [
        "bench",
        "--node",
        &node.address,
        "--requests",
        "1000",
        "--keep",
        "--tsv",
        "--commands",
        "set",
        "--timeout-ms",
    ];
    node.client().run("CONFIG SET slowlog-log-slower-than 0");
    let shown = stdout_of(&dotted(&[&load[..], &["600000"]].concat()));
    assert!(shown.contains("\nset\t1000\t0\t0\t"), "{shown}");
    assert!(node.client().run("SLOWLOG GET 50").contains("DOT.WITH\nTIMEOUT"));
    // A thousand at once take longer than that: what is not refused is late.
    let hasty = ["1", "--clients", "1", "--pipeline", "1000", "--value-bytes", "10000"];
    let shown = String::from_utf8(dotted(&[&load[..], &hasty].concat()).stdout).unwrap();
    let row: Vec<u32> =
        shown.lines().nth(1).unwrap().split('\t').skip(1).take(3).map(|it| it.parse().unwrap()).collect();
    assert!(row[0] == 1000 && row[1] + row[2] > 0, "{shown}");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn bench_honours_seconds_prints_a_table_and_reports_errors() {
    let node = in_memory(&[]);
    let began = std::time::Instant::now();
    let shown = stdout_of(&dotted(&[
        "bench",
        "--node",
        &node.address,
        "--seconds",
        "1",
        "--commands",
        "set",
        "--value-bytes",
        "100",
    ]));
    let took = began.elapsed();
    assert!(took >= std::time::Duration::from_secs(1) && took < crate::support::TIMEOUT, "{took:?}");
    assert!(
        shown.starts_with("50 clients, pipelines of 1, values of 100 bytes, 10000 keys\nCOMMAND  REQUESTS  ERRORS"),
        "{shown}"
    );
    assert_eq!(node.client().run("DBSIZE"), "0");

    let mut client = node.client();
    client.run("RPUSH dotted-bench:string:0 x");
    let output =
        dotted(&["bench", "--node", &node.address, "--requests", "10", "--keys", "1", "--commands", "incr,sadd"]);
    stdout_of(&output);
    client.run("RPUSH dotted-bench:number:0 x");
    let output = dotted(&["bench", "--node", &node.address, "--requests", "10", "--keys", "1", "--commands", "incr"]);
    assert!(String::from_utf8_lossy(&output.stdout).contains("incr     10        10 "), "{output:?}");
    assert!(error_of(&output).contains("incr failed; the first error was: WRONGTYPE"), "{output:?}");

    for (wrong, why) in [
        (&["--commands", "flushall"][..], "invalid value 'flushall' for '--commands <COMMANDS>'"),
        (&["--clients", "0"], "0 is not in 1..=10000"),
        (&["--seconds", "1", "--requests", "1"], "cannot be used with"),
        (&["--pipeline", "1024", "--value-bytes", "1000000"], "choose a smaller --pipeline or --value-bytes"),
        (&["--node", "127.0.0.1:1"], "no server responds at 127.0.0.1:1"),
    ] {
        let said = error_of(&dotted(&[&["bench"], wrong].concat()));
        assert!(said.contains(why), "{said}");
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn bench_writes_to_the_database_that_its_address_names() {
    let node = in_memory(&[]);
    let address = format!("redis://{}/3", node.address);
    stdout_of(&dotted_with(
        &["bench", "--node", &address, "--requests", "9", "--keys", "1", "--commands", "set", "--keep"],
        &[],
    ));
    assert_eq!(node.client().run_all("DBSIZE; SELECT 3; DBSIZE"), "0; OK; 1");
}
