//! Collections change between blocks and records, and lose nothing in a crash.

use std::path::Path;

use fastrand::Rng;

use crate::support::{Client, Process, in_memory};

const READS: [&str; 5] = ["LRANGE l 0 -1", "SORT s ALPHA", "HGETALL h", "ZRANGE z 0 -1 WITHSCORES", "XRANGE x - +"];

fn random_write(number: usize, rng: &mut Rng) -> String {
    let name = format!("n{}", rng.u8(..40));
    let value = "v".repeat([1, 1, 8, 8, 30, 300][rng.usize(..6)]);
    let writes = [
        format!("RPUSH l {value} {name}"),
        format!("LPUSH l {name} {value}"),
        format!("LINSERT l BEFORE {name} {value}"),
        format!("LSET l {} {value}", rng.u8(..20)),
        format!("LREM l 2 {name}"),
        format!("{} l", ["LPOP", "RPOP"][rng.usize(..2)]),
        format!("SADD s {name} {number}"),
        format!("SREM s {name}"),
        format!("HSET h {name} {value}"),
        format!("HDEL h {name}"),
        format!("ZINCRBY z 1 {name}"),
        format!("XADD x MAXLEN 50 {}-0 f {value}", number + 1),
        format!("{} {}", if rng.u8(..5) == 0 { "DEL" } else { "EXISTS" }, ["l", "s", "h", "z"][rng.usize(..4)]),
    ];
    rng.choice(writes).expect("there are writes")
}

fn run_all(client: &mut Client, lines: &[String]) -> Vec<String> {
    client.run_pipeline(&Vec::from_iter(lines.iter().map(String::as_str)))
}

#[test]
#[ignore = "long: restarts nodes"]
fn collections_in_blocks_of_any_size_equal_those_in_records_after_kills_and_restarts() {
    for seed in seeds::range(20) {
        let (rng, data) = (&mut Rng::with_seed(seed), tempfile::tempdir().unwrap());
        let reference = in_memory(&["--block-bytes", "0"]);
        let mut reference = reference.client();
        for life in 0..6 {
            let block_bytes = ["0", "100", "300", "2048"][rng.usize(..4)];
            let mut node = Process::serve(data.path(), &["--block-bytes", block_bytes]);
            let mut client = node.client();
            let writes = (0..300).map(|number| random_write(300 * life + number, rng));
            let lines = Vec::from_iter(READS.map(str::to_owned).into_iter().chain(writes));
            assert_eq!(run_all(&mut client, &lines), run_all(&mut reference, &lines), "seed {seed}, life {life}");
            // A clean end writes a checkpoint, over which the next kill replays.
            if rng.u8(..3) == 0 {
                node.terminate();
                node.wait();
            } else {
                node.kill();
            }
        }
    }
}

/// Release 0.6.0 opens a directory up to version 5.
fn version_of_ledger(data: &Path) -> u8 {
    let ledger = std::fs::read(data.join("records/ledger")).expect("a directory has a ledger");
    ledger[4].max(ledger[4_096 + 4])
}

#[test]
fn earlier_release_can_open_a_directory_until_it_may_have_blocks() {
    let data = tempfile::tempdir().unwrap();
    for (block_bytes, version) in [("0", 5), ("2048", 6), ("0", 6)] {
        let mut node = Process::serve(data.path(), &["--block-bytes", block_bytes]);
        assert_eq!(node.client().run("HMSET h a 1 b 2"), "OK");
        node.kill();
        assert_eq!(version_of_ledger(data.path()), version);
    }
}
