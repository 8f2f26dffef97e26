//! Copies are whole: a backup holds everything, and an import names what it cannot bring.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;

use crate::support::{
    Client, Process, Redis, Value, dotted, error_of, in_memory, sibling_values, stdout_of, until_synced,
};

const KEYS: usize = 150;

/// Commands by type; `K` is the key, `V` a value, `M` one of a few names and `N` one of a few numbers.
const COMMANDS: [&[&str]; 6] = [
    &["SET K V", "SET K HYLLV", "INCRBY K N", "PFADD K V"],
    &["SADD K M", "SREM K M"],
    &["HSET K M V", "HINCRBY K n N", "HDEL K M"],
    &["ZADD K N M", "ZINCRBY K 0.N M", "ZREM K M"],
    &["RPUSH K V", "LPUSH K V", "LSET K 0 V", "RPOP K"],
    &[
        "XADD K N-1 f V",
        "XDEL K N-1",
        "XTRIM K MAXLEN 0",
        "XGROUP CREATE K g 0 MKSTREAM",
        "XGROUP CREATE K M 0 MKSTREAM",
        "XGROUP CREATECONSUMER K g M",
        "XREADGROUP GROUP g M COUNT 1 STREAMS K >",
    ],
];

/// Writes at random. Most commands are of the key's own type.
fn write(client: &mut Client, rng: &mut fastrand::Rng) {
    for key in (0..KEYS).flat_map(|key| [key; 5]) {
        let family = COMMANDS[if rng.u8(..8) == 0 { rng.usize(..6) } else { key % 6 }];
        let command = match rng.u8(..25) {
            0 => "DEL K",
            1 => "PEXPIREAT K 410244480000N",
            _ => family[rng.usize(..family.len())],
        };
        let (name, arguments) = command.split_once(' ').expect("it has a key");
        let argument = |word: &str| match word {
            "K" => format!("key{key}"),
            "M" => format!("m{}", rng.u8(..3)),
            "V" | "HYLLV" => word.replace('V', &rng.u32(..).to_string()),
            _ if word.len() < 5 || word.ends_with("0N") => word.replace('N', &rng.u8(1..6).to_string()),
            _ => word.to_owned(),
        };
        let arguments: Vec<String> = arguments.split(' ').map(argument).collect();
        client.run(&format!("DOT.WITH W 1 {name} {}", arguments.join(" ")));
    }
}

/// What ordinary commands show of a key, without what depends on the time of the read or on dots.
fn read_key(client: &mut Client, key: &str) -> Vec<String> {
    let reads = ["DOT.TYPES K", "PEXPIRETIME K", "GET K", "SMEMBERS K", "HGETALL K", "ZRANGE K 0 -1 WITHSCORES"];
    let reads = reads.iter().chain(&["LRANGE K 0 -1", "XRANGE K - +", "XINFO GROUPS K", "XPENDING K g"]);
    let mut all: Vec<String> = reads.map(|read| client.run(&read.replace(" K", &format!(" {key}")))).collect();
    // A single node reports the lag as Redis does, and a cluster counts it.
    let before_lag = |part: &str| part.split("\nlag\n").next().unwrap_or_default().to_owned();
    all[8] = all[8].split("name\n").map(before_lag).collect();
    for cell in ["", " FIELD m0", " FIELD m1", " FIELD m2", " MEMBER m0"] {
        let reply = client.run(&format!("DOT.GET {key}{cell}"));
        let mut values = sibling_values(&reply);
        // A member of a set is listed once for each concurrent add.
        values.dedup();
        all.push(values.join(","));
    }
    all
}

/// The cells of a key: type, name and values. Positions in lists are left out.
fn cells(client: &mut Client, key: &str) -> Vec<Vec<Vec<u8>>> {
    let exported = client.call_frame(&["DOT.EXPORT", key]);
    let cells = exported.items().last().expect("the cells come last").items();
    let parts = |cell: &Value| cell.items().iter().map(|part| part.bytes().to_vec()).collect::<Vec<_>>();
    let mut cells: Vec<_> = cells.iter().map(parts).collect();
    cells.iter_mut().filter(|cell| cell[0] == b"list").for_each(|cell| cell[1].clear());
    cells
}

#[test]
#[ignore = "long: needs an optimized server"]
fn backup_and_import_preserve_random_data_with_siblings() {
    let (data, mut rng) = (tempfile::tempdir().unwrap(), fastrand::Rng::with_seed(36));
    let nodes = crate::support::three_nodes_with(data.path(), &["--conditional-quorum", "0"]);
    let [mut a, mut b, _] = nodes.each_ref().map(Process::client);
    write(&mut a, &mut rng);
    until_synced(&nodes.each_ref());
    a.run("DOT.FAULT CUT a");
    a.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 1);
    b.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 2);
    write(&mut a, &mut rng);
    write(&mut b, &mut rng);
    // Chance alone seldom gives both sides the same entry and the same group.
    for (client, side) in [(&mut a, "a"), (&mut b, "b")] {
        for command in ["XADD key150 1-1 side %", "XGROUP CREATE key150 g 0", "XREADGROUP GROUP g % STREAMS key150 >"] {
            client.run(&format!("DOT.WITH W 1 {}", command.replace('%', side)));
        }
    }
    b.run("SET dotted-import:unfinished mine");
    b.run("DOT.FAULT HEAL");
    until_synced(&nodes.each_ref());

    let file = data.path().join("backup").to_str().unwrap().to_owned();
    let (restored, imported) = (in_memory(&[]), in_memory(&[]));
    stdout_of(&dotted(&["backup", &file, "--node", &nodes[2].address]));
    stdout_of(&dotted(&["import", &nodes[2].address, "--node", &imported.address]));
    // The second restore replaces what the first has written.
    for _ in 0..2 {
        stdout_of(&dotted(&["restore", &file, "--node", &restored.address, "--replace"]));
    }
    assert_eq!(restored.client().run("GET dotted-import:unfinished"), "mine");
    let (mut copies, mut covered) = ([restored.client(), imported.client()], BTreeMap::<String, usize>::new());
    for key in (0..=KEYS).map(|key| format!("key{key}")) {
        let (expected, expected_cells) = (read_key(&mut a, &key), cells(&mut a, &key));
        for copy in &mut copies {
            // Groups that have outlived their stream come back with an empty one.
            if expected[0].is_empty() && !expected_cells.is_empty() {
                assert_eq!(read_key(copy, &key)[7..], expected[7..], "{key}");
                continue;
            }
            assert_eq!(read_key(copy, &key), expected, "{key}");
            assert_eq!(cells(copy, &key), expected_cells, "{key}");
        }
        let siblings =
            expected_cells.iter().filter(|cell| cell.len() > 3).map(|cell| cell[0].escape_ascii().to_string());
        let types = (expected[0].lines().count() > 1).then(|| "types".to_owned());
        let empty = (expected[0] == "stream" && expected[7].is_empty()).then(|| "empty stream".to_owned());
        siblings.chain(types).chain(empty).for_each(|what| *covered.entry(what).or_default() += 1);
    }
    let kinds: Vec<&str> = covered.keys().map(String::as_str).collect();
    assert_eq!(
        kinds,
        ["empty stream", "groups", "hash", "list", "stream", "string", "ttls", "types", "zset"],
        "{covered:?}"
    );
}

#[test]
#[ignore = "long: needs an optimized server"]
fn dot_import_refuses_malformed_cells() {
    let node = in_memory(&[]);
    let mut client = node.client();
    for cell in ["json n v", "string name v", "set m v", "hash f", "zset m nan", "stream 1-1 v", "groups x v"] {
        let reply = client.run(&format!("DOT.IMPORT k {cell}"));
        assert!(reply.starts_with("ERR "), "{cell}: {reply}");
    }
    assert_eq!(client.run("DOT.KEYS 0"), "0");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn data_directories_and_backups_are_readable_only_by_their_owner() {
    let data = tempfile::tempdir().unwrap();
    let mode = |path: &std::path::Path| path.metadata().unwrap().permissions().mode() & 0o777;
    let [nested, empty, file] = ["new/data", "empty", "backup"].map(|name| data.path().join(name));
    std::fs::create_dir(&empty).unwrap();
    let nodes = [&nested, &empty].map(|directory| Process::serve(directory, &[]));
    // A bare number is a port on this machine.
    stdout_of(&dotted(&["backup", file.to_str().unwrap(), "--node", nodes[0].address.rsplit(':').next().unwrap()]));
    assert_eq!([mode(&nested), mode(&empty), mode(&file)], [0o700, 0o700, 0o600]);
}

#[test]
#[ignore = "needs valkey-server 9"]
fn import_from_valkey_converts_all_types() {
    let data = tempfile::tempdir().unwrap();
    let (source, node) = (Redis::start("valkey-server", data.path()), in_memory(&[]));
    let (mut from, mut to) = (source.client(), node.client());
    let import =
        |more: &[&str]| dotted(&[&["import", &source.url(), "--node", &node.address, "--replace"], more].concat());
    for command in [
        "SET surname HYLLAND PXAT 4102444800123",
        "XADD jobs 1-1 f v",
        "XADD jobs 2-1 f v",
        "XGROUP CREATE jobs g 0",
        "XREADGROUP GROUP g ann STREAMS jobs >",
        "XGROUP CREATECONSUMER jobs g idle",
        "XDEL jobs 1-1",
        "XGROUP CREATE waiting g $ MKSTREAM",
    ] {
        from.run(command);
    }
    assert_eq!(stdout_of(&import(&[])), "3 keys imported\n");
    for read in [
        "GET surname",
        "PEXPIRETIME surname",
        "XPENDING jobs g",
        "XGROUP CREATECONSUMER jobs g idle",
        "XGROUP DESTROY waiting g",
    ] {
        assert_eq!(to.run(read), from.run(read), "{read}");
    }

    let add = |key: &str, range: std::ops::Range<u32>| {
        ["PFADD".to_owned(), key.to_owned()]
            .into_iter()
            .chain(range.map(|n| format!("visitor {n}")))
            .collect::<Vec<_>>()
    };
    from.call(&add("sparse", 0..200));
    from.call(&add("dense", 0..50_000));
    for command in [
        "HSET h f v",
        "HEXPIRE h 900 FIELDS 1 f",
        "XADD cut 1-1 f v",
        "XADD cut 2-1 f v",
        "XDEL cut 2-1",
        "SELECT 2",
        "SET k v",
        "SELECT 0",
    ] {
        from.run(command);
    }
    assert!(stdout_of(&import(&[])).starts_with("8 keys imported"));
    let reads = "HGET h f; HPEXPIRETIME h FIELDS 1 f; XADD cut 2-1 f v; XINFO STREAM cut; SELECT 2; GET k; SELECT 0";
    assert_eq!(to.run_all(reads), from.run_all(reads));
    let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
    for command in [
        add("dense", 0..50_000),
        add("sparse", 100..60_000),
        words("PFMERGE all sparse dense"),
        words("PFCOUNT all"),
        words("PFCOUNT dense"),
        words("PFADD native x"),
        words("PFCOUNT native dense"),
        words("PFMERGE native dense"),
        words("PFCOUNT native"),
    ] {
        assert_eq!(to.call(&command), from.call(&command), "{:?}", &command[..2]);
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn import_reports_every_refused_key_and_does_not_overwrite_an_empty_stream() {
    let (source, target) = (in_memory(&[]), in_memory(&["--max-value-bytes", "65536"]));
    let (mut from, mut to) = (source.client(), target.client());
    for key in ["long1", "long2"] {
        from.call(&["SET", key, &"v".repeat(70_000)]);
    }
    from.run("XGROUP CREATE jobs theirs $ MKSTREAM");
    to.run("XGROUP CREATE jobs mine $ MKSTREAM");
    let import = ["import", &source.address, "--node", &target.address, "--accept-losses"];
    let why = error_of(&dotted(&import[..4]));
    assert!(why.contains("long1") && why.contains("long2"), "{why}");
    stdout_of(&dotted(&import));
    assert!(!to.run("XINFO GROUPS jobs").contains("theirs"));
}
