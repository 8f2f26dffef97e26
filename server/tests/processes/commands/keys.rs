//! Keys: how they end, are drawn, walked, counted and restored.

use std::time::Duration;

use crate::support::{Process, in_memory, request};

/// One that had ended counted still, and was chosen: there was no key then.
#[test]
fn randomkey_skips_expired_keys() {
    let node = in_memory(&[]);
    let mut client = node.client();
    (0..50).for_each(|n| drop(client.run(&format!("SET ended{n} v PX 1"))));
    client.run("SET k v");
    std::thread::sleep(Duration::from_millis(5));
    (0..20).for_each(|_| assert_eq!(client.run("RANDOMKEY"), "k"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn flushall_is_atomic_on_a_single_node() {
    let data = tempfile::tempdir().unwrap();
    let node = Process::serve(data.path(), &["--durability", "interval", "--workers", "1"]);
    let (mut client, mut other) = (node.client(), node.client());
    for from in (0..30_000).step_by(1_000) {
        let pairs = (from..from + 1_000).flat_map(|n| [format!("k{n}"), "v".to_owned()]);
        assert_eq!(client.call(&["MSET".to_owned()].into_iter().chain(pairs).collect::<Vec<_>>()), "OK");
    }
    client.send(&request(&["FLUSHALL"]));
    let left = std::iter::repeat_with(|| other.run("DBSIZE")).find(|keys| keys != "30000");
    assert_eq!(left.as_deref(), Some("0"));
    assert_eq!((client.receive_text().as_str(), other.run("DBSIZE").as_str()), ("OK", "0"));
}

#[test]
fn expired_keys_stat_counts_expiries_until_resetstat() {
    let node = in_memory(&[]);
    let mut client = node.client();
    (0..3).for_each(|n| drop(client.run(&format!("SET ended{n} v PX 1"))));
    client.until("INFO stats", |stats| stats.contains("\r\nexpired_keys:3\r\n"));
    assert_eq!(client.run("CONFIG RESETSTAT"), "OK");
    assert!(client.run("INFO stats").contains("\r\nexpired_keys:0\r\n"));
}

#[test]
fn reads_are_counted_as_hits_and_misses() {
    let node = in_memory(&[]);
    let mut client = node.client();
    client.run_pipeline(&["SET k v", "GET k", "GET nothing", "MGET k k nothing"]);
    let stats = client.run("INFO stats");
    assert!(stats.contains("\r\nkeyspace_hits:3\r\nkeyspace_misses:2\r\n"), "{stats}");
}

/// Some clients take a cursor for a number with a floating point: rounded, SSCAN began anew for ever, and SCAN left keys
/// out.
#[test]
fn scan_cursors_fit_exactly_in_a_double() {
    let node = in_memory(&[]);
    let mut client = node.client();
    for n in 0..300 {
        client.run_pipeline(&[&format!("SET {{t}}{n} v"), &format!("HSET h field{n} v")]);
    }
    for (command, wanted) in [("SCAN", 301), ("HSCAN h", 600)] {
        let (mut cursor, mut found) = ("0".to_owned(), std::collections::BTreeSet::new());
        let mut lines = 0;
        while lines == 0 || cursor != "0" {
            let exact: f64 = cursor.parse().unwrap();
            let page = client.run(&format!("{command} {exact:.0} COUNT 7"));
            let mut page = page.lines().map(str::to_owned);
            cursor = page.next().unwrap();
            assert!(cursor.parse::<u64>().unwrap() < 1 << 53, "{cursor}");
            let before = found.len();
            let page: Vec<String> = page.collect();
            lines += page.len();
            found.extend(page);
            assert!(lines <= wanted, "it goes round: {} after {before}", found.len());
        }
        assert_eq!(lines, wanted);
    }
}

/// Commands that are carried out where their key is said nothing of one that had ended, and were answered with an
/// error.
#[test]
fn expired_collections_read_as_empty() {
    let node = in_memory(&[]);
    let mut client = node.client();
    for command in
        ["ZADD z 1 a", "SADD s a", "HSET h f v", "ZADD kept 1 a", "PEXPIRE z 1", "PEXPIRE s 1", "PEXPIRE h 1"]
    {
        client.run(command);
    }
    std::thread::sleep(Duration::from_millis(20));
    let looks = ["ZRANGE z 0 -1", "ZREVRANGEBYSCORE z 9 0", "ZRANDMEMBER z 2", "SRANDMEMBER s 2", "HRANDFIELD h 2"];
    for look in looks {
        assert_eq!(client.run(look), "", "{look}");
    }
    for (look, said) in [("ZCOUNT z -inf +inf", "0"), ("ZRANK z a", "(nil)"), ("ZRANGESTORE kept z 0 -1", "0")] {
        assert_eq!(client.run(look), said, "{look}");
    }
    assert_eq!(client.run("EXISTS kept"), "0");
}

/// One long name among many made draws give far fewer than there were; and each draw made the whole order anew.
#[test]
#[ignore = "long: needs an optimized server"]
fn srandmember_and_spop_return_the_requested_count_despite_a_long_member() {
    let node = in_memory(&[]);
    let mut client = node.client();
    let names: Vec<String> = (0..2_000).map(|n| format!("m{n}")).chain(["x".repeat(16_000)]).collect();
    let words: Vec<&str> = ["SADD", "s"].into_iter().chain(names.iter().map(String::as_str)).collect();
    assert_eq!(client.call(&words), "2001");
    for (count, drawn) in [("5000", 2_001), ("1500", 1_500), ("200", 200), ("-5000", 5_000), ("0", 0)] {
        let said = client.run(&format!("SRANDMEMBER s {count}"));
        let mut all: Vec<&str> = said.lines().collect();
        assert_eq!(all.len(), drawn, "{count}");
        all.sort_unstable();
        all.dedup();
        assert!(count.starts_with('-') || all.len() == drawn, "{count}: each once");
    }
    assert_eq!(client.run("SPOP s 2001").lines().count(), 2_001);
    assert_eq!(client.run("EXISTS s"), "0");
}

/// A forged dump with a name longer than the storage takes ended the process.
#[test]
#[ignore = "long: needs an optimized server"]
fn restore_and_sunionstore_enforce_size_limits() {
    let data = tempfile::tempdir().unwrap();
    let node = Process::serve(data.path(), &["--max-value-bytes", "65536"]);
    let mut client = node.client();
    let mut body = vec![1, 1];
    // One member of 70,000 bytes, and no deadline: as the format has it.
    let mut len = 70_000_u32;
    while len >= 0x80 {
        body.push(len as u8 | 0x80);
        len >>= 7;
    }
    body.push(len as u8);
    body.extend(vec![b'm'; 70_000]);
    body.push(0);
    let dump = [&b"DOT1"[..], &crc32fast::hash(&body).to_le_bytes(), &body].concat();
    let said = client.call(&[&b"RESTORE"[..], b"k", b"0", &dump]);
    assert!(said.contains("bytes is over the limit of 65536"), "{said}");
    let mut long = vec![b'k'; 16_000];
    long.push(b'!');
    client.call(
        &[&b"SADD"[..], b"s"]
            .into_iter()
            .map(<[u8]>::to_vec)
            .chain((0..5_000).map(|n| format!("{n}").into_bytes()))
            .collect::<Vec<_>>(),
    );
    let said = client.call(&[&b"SUNIONSTORE"[..], &long, b"s"]);
    assert!(said.contains("are too many for one command"), "{said}");
    client.run("HSET h f 1");
    let dumped = client.call_frame(&["DUMP", "h"]);
    assert_eq!(client.call(&[&b"RESTORE"[..], b"h2", b"0", dumped.bytes()]), "OK");
    assert_eq!(client.run("HGET h2 f"), "1");
}

#[test]
fn regressions_of_lmove_ttl_negative_zero_slowlog_auth_hrandfield_and_sort() {
    let node = in_memory(&[]);
    let mut client = node.client();
    client.run("RPUSH l a");
    client.run("EXPIRE l 100");
    client.run("LMOVE l l LEFT RIGHT");
    assert!((90..=100).contains(&client.run("TTL l").parse::<i64>().unwrap()));
    client.run("ZADD z -0 m");
    assert_eq!(client.run("ZINCRBY z 1 m"), "1");
    client.run("CONFIG SET slowlog-log-slower-than 0");
    client.run("AUTH default secretpw");
    assert!(!client.run("SLOWLOG GET").contains("secretpw"));
    client.run("HSET h f 1");
    assert_eq!(client.run("HRANDFIELD h -5 WITHVALUES").lines().count(), 10);
    assert_eq!(client.run("SORT nothing BY x LIMIT 0 1"), "");
}

#[test]
fn small_collections_are_in_the_order_of_redis() {
    let node = in_memory(&[]);
    let mut client = node.client();
    client.run_all("ZADD z 3 ann 1 cyd 1 bob -inf eve; SADD ids 10 9 -1 100; SADD more 9 10 2; SADD mixed 10 9 01");
    assert_eq!(client.run("ZSCAN z 0 COUNT 2 NOSCORES"), "0\neve\nbob\ncyd\nann");
    for read in ["SMEMBERS ids", "SUNION ids ids", "EVAL return(redis.call('SMEMBERS','ids')) 1 ids"] {
        assert_eq!(client.run(read), "-1\n9\n10\n100", "{read}");
    }
    assert_eq!(client.run_all("SINTER ids more; SSCAN ids 0 COUNT 1"), "9 10; 0 -1 9 10 100");
    assert_eq!(client.run("SMEMBERS mixed"), "01\n10\n9");

    let numbers: Vec<String> = (0..512).map(|number| number.to_string()).collect();
    client.run(&format!("SADD full {}", numbers.join(" ")));
    assert_eq!(client.run("SSCAN full 0"), format!("0\n{}", numbers.join("\n")));
    client.run("SADD full 512");
    assert_eq!(client.run("SSCAN full 0").lines().count(), 1 + 10);
}

#[test]
fn bit_beyond_the_largest_value_names_the_limit() {
    let node = in_memory(&["--max-value-bytes", "1048576"]);
    let mut client = node.client();
    assert_eq!(client.run("SETBIT k 8388607 1"), "0");
    for write in ["SETBIT k 8388608 1", "BITFIELD k SET u8 8388601 1"] {
        assert!(
            client.run(write).ends_with("1048576 bytes (max-value-bytes), so the last offset is 8388607"),
            "{write}"
        );
    }
}
