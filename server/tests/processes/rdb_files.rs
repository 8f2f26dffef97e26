//! RDB files that a node writes, and those of a Redis that it finds at its first start.

use std::path::Path;
use std::process::Command;

use crate::migration::{SERVERS, assert_same, write};
use crate::support::{Process, Redis, dotted, dotted_path, error_of, in_memory, stdout_of, three_nodes};

fn text(path: &Path) -> &str {
    path.to_str().expect("a UTF-8 path")
}

/// Saves a node's keys in a new directory, and returns that.
fn saved(node: &Process) -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory");
    stdout_of(&dotted(&[
        "backup",
        text(&directory.path().join("dump.rdb")),
        "--format",
        "rdb",
        "--node",
        &node.address,
    ]));
    directory
}

#[test]
#[ignore = "needs redis-server and valkey-server"]
fn data_goes_from_redis_to_dotted_and_back_equal() {
    let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let source = Redis::start(SERVERS[0], first.path());
    let mut client = source.client();
    write(&mut client, &mut fastrand::Rng::with_seed(3), 6_000);
    client.call(&["FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('f', function() return 7 end)"]);
    client.run_all("SELECT 0; PEXPIREAT l0 4102444800000; PFADD visitors a b; PFCOUNT visitors; XDEL x0 1-1; SAVE");
    let node = Process::serve(first.path(), &[]);
    assert_same(&mut node.client(), &mut client);
    assert_eq!(node.client().run("SAVE"), "OK");
    std::fs::copy(first.path().join("dump.rdb"), second.path().join("dump.rdb")).unwrap();
    for program in SERVERS {
        let back = Redis::start(program, second.path());
        assert_same(&mut back.client(), &mut client);
        let rest = "SELECT 0; FCALL f 0; PFCOUNT visitors; XINFO GROUPS x0; XPENDING x0 g; XADD x0 1-1 f v; XREVRANGE x0 + - COUNT 3";
        assert_eq!(back.client().run_all(rest), client.run_all(rest));
    }
}

#[test]
#[ignore = "needs redis-server and redis-cli"]
fn hyperloglogs_and_groups_go_back_to_redis_and_unite_with_its_own() {
    let (node, data) = (in_memory(&[]), tempfile::tempdir().unwrap());
    let redis = Redis::start_with_password(SERVERS[0], data.path(), None);
    let add = |key: &str, elements: std::ops::Range<u32>| {
        ["PFADD".to_owned(), key.to_owned()].into_iter().chain(elements.map(|n| n.to_string())).collect::<Vec<_>>()
    };
    for (key, elements) in [("few", 0..50), ("many", 0..5_000), ("many", 4_000..9_000)] {
        node.client().call(&add(key, elements.clone()));
        redis.client().call(&add(&format!("own-{key}"), elements));
    }
    node.client().run_all("XADD s 1-1 f v; XGROUP CREATE s g 0; XREADGROUP GROUP g c STREAMS s >");
    let file = data.path().join("backup");
    stdout_of(&dotted(&["backup", text(&file), "--node", &node.address]));
    let port = redis.address.rsplit(':').next().unwrap();
    stdout_of(
        &Command::new("redis-cli")
            .args(["-p", port, "--pipe"])
            .stdin(std::fs::File::open(&file).unwrap())
            .output()
            .unwrap(),
    );
    let counts = node.client().run_all("PFCOUNT few; PFCOUNT many; XPENDING s g");
    assert_eq!(redis.client().run_all("PFCOUNT few own-few; PFCOUNT many own-many; XPENDING s g"), counts);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn bgsave_writes_the_keys_of_the_cluster_and_names_what_redis_cannot_hold() {
    let (data, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let nodes = three_nodes(data.path());
    let mut client = nodes[1].client();
    client.run_all(
        "DOT.SET cart - one; DOT.SET cart - two; JSON.SET doc $ [1]; HSET h f v; HPEXPIREAT h 4102444800000 FIELDS 1 f; \
         SELECT 5; SET k v PXAT 4102444800001",
    );
    assert_eq!(client.run("BGSAVE"), "Background saving started");
    client.until("INFO persistence", |info| info.contains("rdb_saves:1") && info.contains("rdb_last_bgsave_status:ok"));
    let losses = client.info("rdb_last_save_losses");
    assert_eq!(
        losses,
        "JSON documents saved as strings: doc; keys saved without their siblings, as Redis holds one value: cart"
    );
    std::fs::copy(data.path().join("b/dump.rdb"), copy.path().join("dump.rdb")).unwrap();
    let read = "MGET cart doc; HPEXPIRETIME h FIELDS 1 f; SELECT 5; PEXPIRETIME k";
    assert_eq!(Process::serve(copy.path(), &[]).client().run_all(read), "two [1]; 4102444800000; OK; 4102444800001");
    let file = copy.path().join("old.rdb");
    let backup = dotted(&["backup", text(&file), "--rdb-version", "10", "--node", &nodes[0].address]);
    assert!(error_of(&backup).contains("(RDB version 12) or Valkey 9: h") && file.exists());
    assert!(
        error_of(&dotted(&["restore", text(&file), "--node", &nodes[0].address])).contains("`dotted import` loads")
    );
}

#[test]
#[ignore = "long: needs an optimized server"]
fn save_that_cannot_write_its_file_fails_and_lastsave_stays() {
    assert!(in_memory(&[]).client().run("BGSAVE").contains("no data directory"));
    let data = tempfile::tempdir().unwrap();
    let mut node = Process::serve(data.path(), &["--save 1 2", "--dbfilename", "keys.rdb"]);
    let (mut client, file) = (node.client(), data.path().join("keys.rdb"));
    std::fs::write(&file, "some other file").unwrap();
    let before = client.run("LASTSAVE");
    assert!(client.run("SAVE").contains("it is not an RDB file"));
    assert!(client.run("SHUTDOWN SAVE").starts_with("ERR Errors trying to SHUTDOWN"));
    assert_eq!((client.run("LASTSAVE"), client.info("rdb_last_bgsave_status")), (before.clone(), "err".to_owned()));
    assert!(client.run("CONFIG SET dbfilename node").contains("must end in .rdb"));
    assert!(client.run("CONFIG SET dbfilename ../x.rdb").contains("can't be a path"));
    std::fs::remove_file(&file).unwrap();
    client.run_all("SET a 1; SET b 2");
    client.until("LASTSAVE", |at| at != before);
    assert_eq!(client.run_all("CONFIG SET dbfilename last.rdb; SET c 3"), "OK; OK");
    client.send(b"SHUTDOWN SAVE\r\n");
    assert!(client.is_closed() && node.wait().success() && file.exists());
    let copy = tempfile::tempdir().unwrap();
    std::fs::copy(data.path().join("last.rdb"), copy.path().join("dump.rdb")).unwrap();
    assert_eq!(Process::serve(copy.path(), &[]).client().run("MGET a b c"), "1\n2\n3");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn new_node_loads_a_dump_once_or_refuses_with_the_command_to_run() {
    let source = in_memory(&[]);
    source.client().run_all("RPUSH l a b; SET gone 1");
    let data = saved(&source);
    let (dump, log) = (data.path().join("dump.rdb"), data.path().join("appendonlydir"));
    let refusal = |flags: &[&str]| Process::try_serve(data.path(), flags).err().expect("it is refused");
    assert!(refusal(&["--join", &source.peer_address()]).contains(&format!("`dotted import '{}'`", text(&dump))));
    std::fs::create_dir(&log).unwrap();
    assert!(refusal(&[]).contains(&format!("`dotted import '{}'`", text(&log))));
    std::fs::remove_dir(&log).unwrap();
    let whole = std::fs::read(&dump).unwrap();
    std::fs::write(&dump, &whole[..whole.len() - 3]).unwrap();
    assert!(refusal(&[]).contains("it is truncated"));
    std::fs::write(&dump, whole).unwrap();
    // The list is loaded before or after the key that is too long, and must not be loaded twice.
    assert!(refusal(&["--max-key-bytes", "3"]).contains("the load has failed"));
    let mut node = Process::serve(data.path(), &[]);
    assert_eq!(node.client().run_all("LRANGE l 0 -1; DEL gone; DBSIZE"), "a b; 1; 1");
    node.kill();
    assert_eq!(Process::serve(data.path(), &[]).client().run("DBSIZE"), "1");

    let beside = saved(&source);
    let mut command = Command::new(dotted_path());
    command.args(["serve", "--listen", "127.0.0.1:0"]).current_dir(beside.path());
    assert_eq!(Process::run(command).unwrap().client().run("GET gone"), "1");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn dump_that_the_node_has_not_loaded_is_kept_by_a_save() {
    let source = in_memory(&[]);
    source.client().run("SET foreign 1");
    let (foreign, data) =
        (std::fs::read(saved(&source).path().join("dump.rdb")).unwrap(), tempfile::tempdir().unwrap());
    let node = Process::serve(data.path(), &[]);
    std::fs::write(data.path().join("dump.rdb"), &foreign).unwrap();
    assert_eq!(node.client().run_all("SET own 1; SAVE; SET own 2; SAVE"), "OK; OK; OK; OK");
    let paths = std::fs::read_dir(data.path()).unwrap().map(|entry| entry.unwrap().path());
    let kept: Vec<_> = paths.filter(|path| text(path).contains("dump.rdb.before-")).collect();
    assert_eq!(kept.iter().map(|path| std::fs::read(path).unwrap()).collect::<Vec<_>>(), [foreign]);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn load_that_evicts_keys_is_refused() {
    let source = in_memory(&[]);
    let mut client = source.client();
    (0..40).for_each(|at| drop(client.run(&format!("SETRANGE k{at} 100000 x"))));
    let flags = ["--maxmemory", "3mb", "--maxmemory-policy", "allkeys-lru"];
    let refusal = Process::try_serve(saved(&source).path(), &flags).err().expect("it is refused");
    assert!(refusal.contains("it is too low for all keys"), "{refusal}");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn node_without_a_majority_keeps_its_last_save() {
    let data = tempfile::tempdir().unwrap();
    let mut nodes = three_nodes(data.path());
    let mut client = nodes[0].client();
    assert_eq!(client.run_all("SET a 1; SAVE"), "OK; OK");
    nodes[1..].iter_mut().for_each(Process::kill);
    client.until("SAVE", |reply| reply.contains("2 of 3 members are unreachable"));
    assert!(data.path().join("a/dump.rdb").exists());
}

#[test]
#[ignore = "long: needs an optimized server"]
fn keys_of_redis_json_are_loaded_and_imported() {
    let data = tempfile::tempdir().unwrap();
    // A module's value: its id, one string and the end. A checksum of zero is not checked.
    let value = b"\x07\x01d\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x09{\"a\":[1]}\x00";
    let file = data.path().join("dump.rdb");
    std::fs::write(&file, [&b"REDIS0010\xfe\x00"[..], value, b"\xff", &[0; 8]].concat()).unwrap();
    let target = in_memory(&[]);
    stdout_of(&dotted(&["import", text(&file), "--node", &target.address]));
    for node in [target, Process::serve(data.path(), &[])] {
        assert_eq!(node.client().run("JSON.GET d $.a"), "[[1]]");
    }
}
