//! The users of the whole cluster: `ACL`, `DOT.ACL`, ACL files and `--requirepass`.

use crate::support::{Process, Restartable, dotted, error_of, in_memory, logged_in, stdout_of, three_nodes, values_of};

/// The SHA-256 of `secret` begins with this.
const HASH: &str = "2bb80d537b1da3e3";

fn may_log_in(node: &Process, user: &str, password: &str) -> bool {
    node.client().call(&["AUTH", user, password]) == "OK"
}

fn source_of(node: &Process, user: &str) -> String {
    let listed = node.client().run("DOT.ACL LIST");
    let at = values_of(&listed, "user").iter().position(|name| *name == user).expect("the user is listed");
    values_of(&listed, "source")[at].to_owned()
}

#[test]
fn cluster_wins_over_an_unchanged_file_also_after_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let file = data.path().join("users.acl");
    std::fs::write(&file, "user shop on >file +get ~*\nuser old on >file\n").unwrap();
    let start = || Process::serve(&data.path().join("a"), &["--aclfile", file.to_str().unwrap()]);
    let node = start();
    let mut client = node.client();
    assert_eq!(client.run_all("DOT.ACL SETUSER shop resetpass >secret; DOT.ACL DELUSER old unknown"), "OK; 1");
    assert_eq!(logged_in(&node, "shop").run("GET k"), "(nil)", "it starts from the file's user");
    assert_eq!(client.run("ACL LOAD"), "OK");
    assert!(!may_log_in(&node, "shop", "file") && !may_log_in(&node, "old", "file"));
    assert_eq!(client.run("ACL SETUSER brief on >secret"), "OK");
    drop(node);
    let node = start();
    assert!(may_log_in(&node, "shop", "secret") && may_log_in(&node, "brief", "secret"));
    assert_eq!([source_of(&node, "shop"), source_of(&node, "old")], ["cluster"; 2]);

    assert_eq!(node.client().run_all("DOT.ACL UNSET shop old; ACL LOAD"), "2; OK");
    assert!(!may_log_in(&node, "brief", "secret"), "as in Redis, ACL LOAD undoes ACL SETUSER");
    assert!(may_log_in(&node, "shop", "file") && may_log_in(&node, "old", "file"));
    assert_eq!(source_of(&node, "shop"), file.to_str().unwrap());
}

#[test]
fn changed_file_applies_to_users_that_commands_have_changed() {
    for way in ["restart", "SIGHUP", "ACL LOAD"] {
        let data = tempfile::tempdir().unwrap();
        let file = data.path().join("users.acl");
        std::fs::write(&file, "user shop on >leaked ~* +get +del\nuser old on >file\n").unwrap();
        let start = || Process::serve(&data.path().join("a"), &["--aclfile", file.to_str().unwrap()]);
        let mut node = start();
        assert_eq!(node.client().run_all("DOT.ACL SETUSER shop -del; DOT.ACL SETUSER old +get"), "OK; OK");
        std::fs::write(&file, "user shop on >secret ~* +get +del\n").unwrap();
        match way {
            "restart" => {
                drop(node);
                node = start();
            }
            "SIGHUP" => {
                node.signal("HUP");
                node.until_logged("reloaded the ACL file");
            }
            _ => assert_eq!(node.client().run(way), "OK"),
        }
        assert!(!may_log_in(&node, "shop", "leaked") && !may_log_in(&node, "old", "file"), "{way}");
        assert!(logged_in(&node, "shop").run("DEL k").starts_with("NOPERM"), "{way}: only the password was new");
    }
}

#[test]
fn new_requirepass_applies_or_is_refused_and_an_old_one_undoes_no_command() {
    let data = tempfile::tempdir().unwrap();
    let start = |flags: &[&str]| Process::try_serve(&data.path().join("a"), flags);
    let node = start(&["--requirepass", "secret"]).unwrap();
    assert_eq!(logged_in(&node, "default").run("ACL SETUSER default resetpass >second"), "OK");
    drop(node);
    let node = start(&["--requirepass", "secret"]).unwrap();
    assert!(may_log_in(&node, "default", "second") && !may_log_in(&node, "default", "secret"));
    drop(node);
    let node = start(&["--requirepass", "third"]).unwrap();
    assert!(may_log_in(&node, "default", "third") && !may_log_in(&node, "default", "second"));
    drop(node);
    assert!(start(&[]).unwrap().client().run("PING").starts_with("NOAUTH"), "a missing flag opens nothing");

    let file = data.path().join("users.acl");
    std::fs::write(&file, "user default on >file ~* &* +@all\n").unwrap();
    let why = start(&["--requirepass", "fourth", "--aclfile", file.to_str().unwrap()]).err().unwrap();
    assert!(why.contains("gives the user default other passwords"), "{why}");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn concurrent_changes_at_different_nodes_all_hold_on_every_node_also_with_one_down() {
    let mut cluster = Restartable::start(&[]);
    for round in 0..20 {
        if round == 10 {
            cluster.nodes[2].kill();
        }
        let user = format!("shop{round}");
        let mut clients = [0, 1, 0].map(|at| cluster.nodes[at].client());
        assert_eq!(clients[0].run(&format!("ACL SETUSER {user} on ~*")), "OK");
        let changes = [
            format!("ACL SETUSER {user} >secret; DOT.BUCKET SET {user} EVICTABLE"),
            format!("DOT.ACL SETUSER {user} +get; DOT.BUCKET SET {user} R 1"),
            format!("MULTI; ACL SETUSER {user} +set; EXEC"),
        ];
        std::thread::scope(|scope| {
            for (client, change) in clients.iter_mut().zip(&changes) {
                scope.spawn(move || assert!(client.run_all(change).ends_with("OK")));
            }
        });
        for node in &cluster.nodes[..2] {
            assert_eq!(logged_in(node, &user).run_all("SET k v; GET k"), "OK; v");
            let bucket = node.client().run(&format!("DOT.BUCKET GET {user}"));
            assert!(bucket.contains("R\n1\nEVICTABLE"), "{bucket}");
        }
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn login_with_a_replaced_password_at_a_node_that_was_cut_off_ends_and_an_earlier_one_lasts() {
    let data = tempfile::tempdir().unwrap();
    let [a, _b, c] = three_nodes(data.path());
    let mut admin = a.client();
    assert_eq!(admin.run("ACL SETUSER app on >secret +ping"), "OK");
    let mut earlier = logged_in(&c, "app");
    assert_eq!(admin.run_all("DOT.FAULT CUT c; ACL SETUSER app resetpass >new"), "OK; OK");
    let mut later = logged_in(&c, "app");
    assert_eq!(admin.run("DOT.FAULT HEAL"), "OK");
    assert!(later.is_closed());
    assert_eq!(earlier.run("PING"), "PONG");
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn thawed_node_accepts_no_replaced_password() {
    let cluster = Restartable::start(&[]);
    let [a, _, c] = &cluster.nodes;
    assert_eq!(a.client().run("ACL SETUSER app on >secret +ping"), "OK");
    let mut client = c.client();
    c.signal("STOP");
    a.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 2);
    assert_eq!(a.client().run("ACL SETUSER app resetpass >new"), "OK");
    client.send(b"AUTH app secret\r\n");
    c.signal("CONT");
    assert!(client.receive_text().starts_with("WRONGPASS"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn names_of_removed_users_do_not_run_out_and_a_removed_user_of_the_file_stays_removed() {
    let data = tempfile::tempdir().unwrap();
    let file = data.path().join("users.acl");
    std::fs::write(&file, "user old on >secret\n").unwrap();
    let node = in_memory(&["--aclfile", file.to_str().unwrap()]);
    let mut client = node.client();
    assert_eq!(client.run("ACL DELUSER old"), "1");
    for lease in 0..1_100 {
        assert_eq!(client.run_all(&format!("ACL SETUSER lease{lease} on >secret; ACL DELUSER lease{lease}")), "OK; 1");
    }
    assert_eq!(client.run("ACL USERS"), "default");
}

#[test]
fn user_without_the_commands_for_one_node_cannot_change_the_cluster() {
    let node = in_memory(&[]);
    node.client().run("ACL SETUSER app on >secret ~* +@dot +@read");
    let mut app = logged_in(&node, "app");
    for command in [
        "ACL SETUSER app +@all",
        "ACL DELUSER app",
        "ACL UNSET app",
        "ACL LIST",
        "CONFIG SET timeout 1",
        "CONFIG GET *",
    ] {
        for wrapper in ["", "DOT.WITH R 1 "] {
            let reply = app.run(&format!("{wrapper}DOT.{command}"));
            assert!(reply.starts_with("NOPERM"), "{command}: {reply}");
        }
    }
    let reply = node.client().call(&["EVAL", "return redis.call('DOT.ACL', 'LIST')", "0"]);
    assert!(reply.starts_with("ERR"), "{reply}");
}

#[test]
fn cluster_cannot_open_a_node_that_has_a_password() {
    let open = in_memory(&["--cluster-secret", "shared"]);
    let protected =
        in_memory(&["--join", &open.peer_address(), "--cluster-secret", "shared", "--requirepass", "secret"]);
    let mut admin = logged_in(&protected, "default");
    assert!(admin.run("DOT.ACL SETUSER default nopass").contains("cannot undo that"));
    open.client()
        .until("INFO dotted", |info| info.lines().any(|line| line.starts_with("alive:") && line.contains(',')));
    assert_eq!(open.client().run("DOT.ACL SETUSER default -flushall"), "OK");
    admin.until("ACL DRYRUN default FLUSHALL", |reply| reply != "OK");
    assert!(protected.client().run("PING").starts_with("NOAUTH"));
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn changes_reach_nodes_that_are_up_down_or_new_before_they_serve() {
    let mut cluster = Restartable::start(&[]);
    assert_eq!(cluster.nodes[0].client().run("DOT.ACL SETUSER gone on >secret +@all &*"), "OK");
    let mut connected = logged_in(&cluster.nodes[1], "gone");
    cluster.stop(2);
    assert_eq!(cluster.nodes[0].client().run_all("DOT.ACL SETUSER shop on >secret; DOT.ACL DELUSER gone"), "OK; 1");
    assert!(connected.is_closed());
    cluster.resume(2);
    let new = in_memory(&["--join", &cluster.nodes[2].peer_address()]);
    for node in cluster.nodes.iter().chain([&new]) {
        assert!(may_log_in(node, "shop", "secret") && !may_log_in(node, "gone", "secret"));
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn after_a_netsplit_a_removed_user_stays_removed_and_nobody_has_new_rights() {
    let data = tempfile::tempdir().unwrap();
    let [a, _b, c] = three_nodes(data.path());
    let (mut one, mut other) = (a.client(), c.client());
    for user in ["gone", "again", "both"] {
        assert_eq!(one.run(&format!("DOT.ACL SETUSER {user} on >secret ~a* +get")), "OK");
    }
    let mut of_old_user = logged_in(&c, "again");
    assert_eq!(one.run("DOT.FAULT CUT c"), "OK");
    one.run_all("DOT.ACL DELUSER gone again; DOT.ACL SETUSER again on >new +get; DOT.ACL SETUSER both +set");
    other.run_all("DOT.ACL SETUSER gone +set; DOT.ACL SETUSER both ~b*; DOT.ACL SETUSER late on >secret");
    assert_eq!(one.run("DOT.FAULT HEAL"), "OK");

    for client in [&mut one, &mut other] {
        client.until("ACL USERS", |users| users == "again\nboth\ndefault\nlate");
        assert_eq!(client.run("ACL DRYRUN both GET a"), "OK");
        assert_ne!(client.run("ACL DRYRUN both SET b 1"), "OK", "one side gave the command, and the other the key");
    }
    assert!(of_old_user.is_closed());
}

#[test]
fn backup_has_users_only_if_asked_and_a_restore_revives_no_removed_user_without_replace() {
    let data = tempfile::tempdir().unwrap();
    let (source, target) = (in_memory(&[]), in_memory(&[]));
    source
        .client()
        .run_all("DOT.ACL SETUSER shop on >secret ~a* +get (~b +set); DOT.ACL SETUSER gone on >secret; SET a 1");
    let file = data.path().join("backup").display().to_string();
    stdout_of(&dotted(&["backup", &file, "--node", &source.address]));
    assert!(!String::from_utf8_lossy(&std::fs::read(&file).unwrap()).contains(HASH));
    assert_eq!(source.client().run("KEYS *"), "a");

    stdout_of(&dotted(&["backup", &file, "--users", "--node", &source.address]));
    target.client().run("DOT.ACL DELUSER gone");
    stdout_of(&dotted(&["restore", &file, "--node", &target.address]));
    assert!(may_log_in(&target, "shop", "secret") && !may_log_in(&target, "gone", "secret"));
    target.client().run("DOT.ACL SETUSER shop >other ~c &d +del (~e +get)");
    stdout_of(&dotted(&["restore", &file, "--replace", "--node", &target.address]));
    assert_eq!(target.client().run("ACL LIST"), source.client().run("ACL LIST"));
}

#[test]
fn load_at_one_node_undoes_only_what_no_node_has_saved() {
    let data = tempfile::tempdir().unwrap();
    let start = |name: &str, more: &[&str]| {
        let file = data.path().join(format!("{name}.acl"));
        std::fs::write(&file, "").unwrap();
        Process::serve(&data.path().join(name), &[&["--aclfile", file.to_str().unwrap()], more].concat())
    };
    let a = start("a", &[]);
    let b = start("b", &["--join", &a.peer_address()]);
    let [mut at_a, mut at_b] = [a.client(), b.client()];
    assert_eq!(at_b.run("PING"), "PONG", "it has joined");
    let changes = "ACL SETUSER shop on >secret; ACL SETUSER default >secret; ACL SAVE; ACL SETUSER brief on >secret";
    assert_eq!(at_a.run_all(changes), "OK; OK; OK; OK");
    assert_eq!(at_b.run("ACL LOAD"), "OK");
    assert!(may_log_in(&a, "shop", "secret") && !may_log_in(&a, "brief", "secret"));
    assert!(b.client().run("GET k").starts_with("NOAUTH"));
    assert_eq!(at_a.run_all("ACL SETUSER shop off; ACL LOAD"), "OK; OK");
    assert!(may_log_in(&b, "shop", "secret"));
}

#[test]
fn requirepass_that_a_command_has_revoked_meanwhile_is_refused() {
    let data = tempfile::tempdir().unwrap();
    let node = Process::serve(data.path(), &["--requirepass", "secret"]);
    let changes = "ACL SETUSER default >second; ACL SETUSER default resetpass >third";
    assert_eq!(logged_in(&node, "default").run_all(changes), "OK; OK");
    let address = node.address.clone();
    drop(node);
    let folder = data.path().to_str().unwrap();
    let refused = dotted(&["serve", "--data", folder, "--listen", &address, "--requirepass", "second"]);
    let why = error_of(&refused);
    assert!(why.contains("a command has revoked that password"), "{why}");
    assert!(may_log_in(&Process::serve(data.path(), &["--requirepass", "third"]), "default", "third"));
}
