//! The flags, files and monitoring commands that people bring from Redis.

use std::os::unix::net::UnixStream;

use crate::support::{Client, Process, dotted, error_of, in_memory};

#[test]
#[ignore = "long: needs an optimized server"]
fn a_redis_conf_is_read_and_settings_without_effect_are_named_once() {
    let data = tempfile::tempdir().expect("a directory");
    let [file, socket, password] =
        ["redis.conf", "socket", "password"].map(|name| data.path().join(name).display().to_string());
    let settings = format!(
        "\u{feff}# Cache\r\nmaxmemory 100mb\r\ntimeout 5m\r\nsave 900 1\r\nhz 10\r\nappendfsync everysec\r\nunixsocket \"{socket}\"\r\n"
    );
    std::fs::write(&file, settings).and_then(|()| std::fs::write(&password, "secret\n")).expect("they are written");
    let node = Process::serve(&data.path().join("a"), &["--config", &file, "--requirepass-file", &password]);
    let mut client = node.client();
    assert_eq!(
        client.run_all("AUTH secret; CONFIG GET maxmemory; CONFIG GET timeout; CONFIG GET appendfsync"),
        "OK; maxmemory 104857600; timeout 300; appendfsync everysec"
    );
    assert_eq!(
        client.run_all("CONFIG SET hz 20; CONFIG SET activedefrag yes; CONFIG SET activedefrag no"),
        "OK; OK; OK"
    );
    node.until_logged("activedefrag");
    let times_named = |setting| node.log().matches(&format!("no effect in Dotted: {setting}")).count();
    assert_eq!(["hz", "activedefrag"].map(times_named), [1, 1]);
    assert!(client.run("CONFIG SET appendfsync always").contains("appendfsync cannot be honoured"));
    let mut unix = Client::over(UnixStream::connect(socket).expect("it listens"));
    unix.send(b"GET k\r\n");
    assert!(unix.receive_raw().starts_with("-NOAUTH"));
    std::fs::write(&file, "rename-command FLUSHALL \"\"\n").expect("it is written");
    assert!(error_of(&dotted(&["serve", &file, "--in-memory"])).contains("rename-command cannot be honoured"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn an_idle_client_is_closed_and_a_blocked_one_is_not() {
    let node = in_memory(&["--timeout", "1s"]);
    let (mut idle, mut blocked) = (node.client(), node.client());
    blocked.send(b"BLPOP q 0\r\n");
    assert!(idle.is_closed());
    node.client().run("RPUSH q x");
    assert_eq!(blocked.receive_text(), "q\nx");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn commandstats_count_calls_failures_and_refusals() {
    let node = in_memory(&[]);
    let mut client = node.client();
    client.run_all("SET k v; INCR k; INCR; CLIENT ID");
    client.call(&["EVAL", "return redis.call('set', 'other', 1)", "0"]);
    let stats = client.run("INFO commandstats");
    let line =
        |name: &str| stats.lines().find(|line| line.starts_with(&format!("cmdstat_{name}:"))).expect("it is listed");
    assert!(line("set").contains("calls=2,") && line("client|id").contains("calls=1,"), "{stats}");
    assert!(line("incr").ends_with("rejected_calls=1,failed_calls=1"), "{stats}");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn command_lines_of_redis_start_with_the_settings_that_redis_would_have() {
    let data = tempfile::tempdir().unwrap();
    let file = data.path().join("redis.conf");
    std::fs::write(&file, "requirepass secret\nsave 900 1\nsave 300 10\n").unwrap();
    let cases: [(&[&str], &str, &str); 7] = [
        (&["--config", file.to_str().unwrap(), "--requirepass", ""], "CONFIG GET save", "save 900 1 300 10"),
        (&["--requirepass", "-x1"], "AUTH -x1", "OK"),
        (&["--save 60 1", "--save", "300", "10"], "CONFIG GET save", "save 60 1 300 10"),
        (&["--save", "60 1", "--save \"\""], "CONFIG GET save", "save "),
        (&["--maxmemory 100mb", "--MAXMEMORY", "200mb"], "CONFIG GET maxmemory", "maxmemory 209715200"),
        (&["--appendonly", "no", "--appendonly", "yes"], "CONFIG GET appendfsync", "appendfsync always"),
        (&["--maxmemory-clients", "10%"], "CONFIG GET maxmemory-clients", "maxmemory-clients 10%"),
    ];
    for (at, (flags, command, reply)) in cases.into_iter().enumerate() {
        let node = crate::support::Process::serve(&data.path().join(at.to_string()), flags);
        assert_eq!(node.client().run_all(command).trim_end(), reply.trim_end(), "{flags:?}");
    }
}
