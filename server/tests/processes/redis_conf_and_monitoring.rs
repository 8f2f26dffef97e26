//! The flags, files and monitoring commands that people bring from Redis.

use std::os::unix::net::UnixStream;

use crate::support::{Client, Process, Redis, dotted, error_of, in_memory, stdout_of};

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

#[test]
fn user_lines_of_a_redis_conf_apply_or_are_refused() {
    let data = tempfile::tempdir().unwrap();
    let file = data.path().join("redis.conf").display().to_string();
    let start = |settings: &str| {
        std::fs::write(&file, settings).unwrap();
        Process::try_serve(&data.path().join("node"), &["--config", &file, "--in-memory"])
    };
    let node = start("user default off\r\nUSER app on >word ~app:* alldbs -@all +get -@search\r\n").unwrap();
    let replies = node.client().run_all("GET app:1; AUTH app word; GET app:1; GET other");
    assert!(replies.starts_with("NOAUTH") && replies.contains("OK; (nil); NOPERM"), "{replies}");
    let printed = dotted(&["serve", "--config", &file, "--print-config"]);
    assert!(stdout_of(&printed).contains("`user` lines of the file are not shown"));
    stdout_of(&dotted(&["status", "--ready", "--user", "app", "--password", "old", "--node", &node.address]));
    for (settings, why) in [
        ("requirepass new\nuser default on nopass ~* &* +@all", "needs no password"),
        ("requirepass new\nuser default on >old ~* &* +@all", "other passwords"),
        ("aclfile users.acl\nuser app on", "aclfile is set too"),
        ("user app on\nuser app off", "line 2"),
        ("user app on db=1,2", "some databases"),
        ("hide-user-data-from-log yes", "cannot be honoured"),
        ("replica-serve-stale-data no", "strict-quorum"),
    ] {
        let said = start(settings).err().expect(settings);
        assert!(said.contains(why), "{said}");
    }
}

#[test]
fn password_file_is_read_without_the_blanks_around_it() {
    let data = tempfile::tempdir().unwrap();
    let file = data.path().join("password");
    std::fs::write(&file, "\u{feff}\r\n\tpass word  \r\n").unwrap();
    let node = in_memory(&["--requirepass-file", file.to_str().unwrap()]);
    assert_eq!(node.client().call(&["AUTH", "pass word"]), "OK");
}

/// The user has a rule for every command and category of that server.
#[test]
#[ignore = "needs redis-server, redis-server-8 and valkey-server"]
fn users_and_settings_that_other_servers_have_written_are_read() {
    for program in ["redis-server", "redis-server-8", "valkey-server"] {
        let data = tempfile::tempdir().unwrap();
        let file = data.path().join("redis.conf");
        std::fs::write(&file, "").unwrap();
        let server = Redis::start_with_file(program, data.path(), &file);
        let mut client = server.client();
        let categories = client.run("ACL CAT");
        let commands = client.run("COMMAND LIST");
        let rules =
            categories.lines().map(|name| format!("-@{name}")).chain(commands.lines().map(|it| format!("-{it}")));
        let user = format!("ACL SETUSER app on >word ~* +@all {} +get", Vec::from_iter(rules).join(" "));
        assert_eq!(client.run_all(&format!("{user}; CONFIG SET maxmemory 100mb; CONFIG REWRITE")), "OK; OK; OK");
        drop(server);

        let node = Process::serve(&data.path().join("node"), &["--config", file.to_str().unwrap()]);
        let mut client = node.client();
        assert_eq!(client.call(&["AUTH", "pass word"]), "OK", "{program}");
        let replies = client.run_all("CONFIG GET maxmemory; AUTH app word; GET k; SET k v");
        assert!(replies.starts_with("maxmemory 104857600; OK; (nil); NOPERM"), "{program}: {replies}");
    }
}
