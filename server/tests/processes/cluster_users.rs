//! `DOT.ACL`: the users of the whole cluster.

use crate::support::{Process, Restartable, dotted, in_memory, logged_in, stdout_of, three_nodes, values_of};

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
fn own_commands_win_over_the_cluster_and_that_over_the_file() {
    let data = tempfile::tempdir().unwrap();
    let file = data.path().join("users.acl");
    std::fs::write(&file, "user shop on >file +get ~*\nuser old on >file\n").unwrap();
    let start = || Process::serve(&data.path().join("a"), &["--aclfile", file.to_str().unwrap()]);
    let node = start();
    let mut client = node.client();
    assert_eq!(client.run_all("DOT.ACL SETUSER shop resetpass >secret; DOT.ACL DELUSER old unknown"), "OK; 1");
    assert_eq!(logged_in(&node, "shop").run("GET k"), "(nil)", "it starts from the file's user");
    assert_eq!(client.run_all("ACL SAVE; ACL LOAD"), "OK; OK");
    assert!(!may_log_in(&node, "shop", "file") && !may_log_in(&node, "old", "file"));
    assert!(!std::fs::read_to_string(&file).unwrap().contains(HASH), "the file keeps only the node's own users");

    assert_eq!(client.run("ACL SETUSER shop off"), "OK");
    assert!(!may_log_in(&node, "shop", "secret"));
    assert_eq!(source_of(&node, "shop"), "ACL SETUSER");
    drop(node);
    let node = start();
    assert!(may_log_in(&node, "shop", "secret"));
    assert_eq!([source_of(&node, "shop"), source_of(&node, "old")], ["cluster"; 2]);

    node.client().run_all("DOT.ACL SETUSER brief on >secret; ACL SETUSER brief +ping; ACL SAVE");
    assert_eq!(node.client().run("DOT.ACL UNSET shop old brief"), "3");
    node.client().run("ACL LOAD");
    assert!(!may_log_in(&node, "brief", "secret"));
    assert!(may_log_in(&node, "shop", "file") && may_log_in(&node, "old", "file"));
    assert_eq!(source_of(&node, "shop"), file.to_str().unwrap());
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
    let open = in_memory(&[]);
    let protected = in_memory(&["--join", &open.peer_address(), "--requirepass", "secret"]);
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
