//! A node without a certificate joins only if it proves the password, or the cluster's secret.

use std::path::Path;

use crate::support::{Process, free_address, logged_in};

const PASSWORD: [&str; 2] = ["--requirepass", "secret"];

fn peer_address(node: &Process) -> String {
    logged_in(node, "default").info("peer_address")
}

fn join(data: &Path, name: &str, seed: &str, flags: &[&str]) -> Result<Process, String> {
    Process::try_serve(&data.join(name), &[&["--name", name, "--join", seed], flags].concat())
}

#[test]
fn node_without_the_password_is_kept_out_even_with_unprotected() {
    let data = tempfile::tempdir().unwrap();
    let a = Process::serve(&data.path().join("a"), &["--requirepass", "secret", "--unprotected"]);
    let seed = peer_address(&a);
    let mut client = logged_in(&a, "default");
    assert_eq!(client.run_all("SET k v; ACL SETUSER app on >weak ~* +get"), "OK; OK");
    let strangers: [&[&str]; 4] =
        [&[], &["--unprotected"], &["--requirepass", "other"], &["--requirepass", "weak", "--unprotected"]];
    for flags in strangers {
        let why = join(data.path(), "stranger", &seed, flags).err().expect("it is refused");
        assert!(why.contains("the cluster's current password"), "{why}");
    }
    assert_eq!(client.info("members"), "1");
    let b = join(data.path(), "b", &seed, &PASSWORD).unwrap();
    assert_eq!(logged_in(&b, "default").run("GET k"), "v");
}

#[test]
fn node_with_a_password_joins_no_seed_without_it() {
    let data = tempfile::tempdir().unwrap();
    let open = Process::serve(&data.path().join("open"), &[]);
    let why = join(data.path(), "b", &open.peer_address(), &PASSWORD).err().expect("it refuses");
    assert!(why.contains("the cluster's current password"), "{why}");
}

#[test]
fn cluster_secret_takes_the_place_of_the_password() {
    let data = tempfile::tempdir().unwrap();
    let a = Process::serve(&data.path().join("a"), &["--requirepass", "secret", "--cluster-secret", "ours"]);
    let seed = peer_address(&a);
    assert!(join(data.path(), "b", &seed, &PASSWORD).is_err());
    assert!(join(data.path(), "b", &seed, &["--cluster-secret", "theirs"]).is_err());
    let _b = join(data.path(), "b", &seed, &["--requirepass", "other", "--cluster-secret", "ours"]).unwrap();
    logged_in(&a, "default").until("INFO", |info| info.contains("\r\nmembers:2\r\n"));
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn member_that_has_missed_a_new_password_rejoins_and_the_old_one_admits_no_node() {
    let data = tempfile::tempdir().unwrap();
    let a = Process::serve(&data.path().join("a"), &PASSWORD);
    let (seed, listen) = (peer_address(&a), free_address());
    let flags = ["--requirepass", "secret", "--listen", &listen];
    let mut b = join(data.path(), "b", &seed, &flags).unwrap();
    b.terminate();
    b.wait();
    assert_eq!(logged_in(&a, "default").run_all("ACL SETUSER default resetpass >new; SET k v"), "OK; OK");

    let b = join(data.path(), "b", &seed, &flags).unwrap();
    assert_eq!(b.client().run_all("AUTH new; GET k"), "OK; v");
    assert!(join(data.path(), "c", &seed, &PASSWORD).is_err());
    assert!(join(data.path(), "c", &seed, &["--requirepass", "new"]).is_ok());
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn member_starts_without_its_password_only_if_a_file_says_so() {
    let data = tempfile::tempdir().unwrap();
    let a = Process::serve(&data.path().join("a"), &PASSWORD);
    let seed = peer_address(&a);
    let mut b = join(data.path(), "b", &seed, &PASSWORD).unwrap();
    logged_in(&b, "default");
    b.terminate();
    b.wait();
    for _ in 0..2 {
        assert!(join(data.path(), "b", &seed, &[]).err().unwrap().contains("had a password at its last start"));
    }
    let file = data.path().join("users.acl");
    std::fs::write(&file, "user default on nopass ~* &* +@all\n").unwrap();
    let b = join(data.path(), "b", &seed, &["--aclfile", file.to_str().unwrap()]).unwrap();
    assert_eq!(b.client().run("PING"), "PONG");
}
