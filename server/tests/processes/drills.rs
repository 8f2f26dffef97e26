//! Copies of volumes cannot harm their original's cluster.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::{Process, Restartable, free_address, in_memory, stdout_of, until_synced};

/// Copies a node's directory while it is stopped, and leaves it stopped.
fn copy_of(cluster: &mut Restartable, at: usize, to: &Path) -> PathBuf {
    cluster.stop(at);
    let copy = to.join(at.to_string());
    stdout_of(&Command::new("cp").arg("-a").arg(cluster.data_of(at)).arg(&copy).output().expect("cp runs"));
    copy
}

fn production() -> Restartable {
    let cluster = Restartable::start(&[]);
    assert_eq!(cluster.nodes[0].client().run("DOT.WITH W 3 SET k v"), "OK");
    cluster
}

fn assert_unharmed(mut cluster: Restartable, stopped: &[usize]) {
    stopped.iter().for_each(|at| cluster.resume(*at));
    until_synced(&cluster.nodes.each_ref());
    assert_eq!(cluster.nodes[2].client().run("DOT.WITH R 3 GET k"), "v");
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn copy_with_other_seeds_does_not_start_while_its_old_cluster_answers() {
    let (mut cluster, data) = (production(), tempfile::tempdir().unwrap());
    let copy = copy_of(&mut cluster, 2, data.path());
    let other = in_memory(&[]);
    let own = free_address();
    for (seed, cause) in [
        (other.peer_address(), "is in another cluster"),
        (free_address(), "which runs at"),
        (own.clone(), "which runs at"),
    ] {
        let refused =
            Process::try_serve(&copy, &["--peer-listen", &own, "--join", &seed]).err().expect("it is refused");
        assert!(refused.contains(cause) && refused.contains("--fork-cluster"), "{refused}");
    }

    let alone = Process::serve(&copy, &["--alone"]);
    assert_eq!(alone.client().run_pipeline(&["GET k", "FLUSHALL"]), ["v", "OK"]);
    assert_unharmed(cluster, &[2]);
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn copies_that_started_while_their_old_cluster_was_down_stay_away_from_it() {
    let (mut cluster, data) = (production(), tempfile::tempdir().unwrap());
    let folders = [0, 1, 2].map(|at| copy_of(&mut cluster, at, data.path()));
    let addresses = [(); 2].map(|()| free_address());
    let seeds = addresses.join(",");
    let start = |at: usize| {
        Process::serve(&folders[at], &["--peer-listen", &addresses[at], "--join", &seeds, "--ready-alone", "1"])
    };
    let mut copies = [0, 1].map(start);
    assert_eq!(copies[1].client().run("FLUSHALL"), "OK");
    cluster.resume(2);
    for at in [0, 1] {
        copies[at].kill();
        copies[at] = start(at);
    }
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert_eq!(cluster.nodes[2].client().info("alive"), "c");
    drop(copies);
    assert_unharmed(cluster, &[0, 1]);
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn member_with_a_new_address_rejoins_all_through_a_seed_that_has_moved() {
    let mut cluster = production();
    cluster.stop(1);
    cluster.stop(2);
    let b = Process::serve(&cluster.data_of(1), &["--join", &cluster.nodes[0].peer_address()]);
    let c = Process::serve(&cluster.data_of(2), &["--join", &b.peer_address()]);
    until_synced(&[&cluster.nodes[0], &b, &c]);
}

#[test]
fn fork_of_an_empty_directory_is_refused() {
    let (data, member) = (tempfile::tempdir().unwrap(), in_memory(&[]));
    let refused = Process::try_serve(data.path(), &["--fork-cluster", "drill", "--join", &member.peer_address()]);
    assert!(refused.err().expect("it is refused").contains("is no copy of a member"));
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn forked_copies_form_a_cluster_of_their_own() {
    let (mut cluster, data) = (production(), tempfile::tempdir().unwrap());
    let copies = [0, 1, 2].map(|at| copy_of(&mut cluster, at, data.path()));
    cluster.resume(0);
    cluster.resume(1);
    let addresses = [(); 3].map(|()| free_address());
    let seeds = addresses.join(",");
    let fork = |at: usize| {
        Process::serve(&copies[at], &["--fork-cluster", "drill", "--peer-listen", &addresses[at], "--join", &seeds])
    };
    let forks =
        std::thread::scope(|scope| [0, 1, 2].map(|at| scope.spawn(move || fork(at))).map(|it| it.join().unwrap()));
    until_synced(&forks.each_ref());
    assert_eq!(forks[2].client().run_pipeline(&["DOT.WITH R 3 GET k", "FLUSHALL", "DBSIZE"]), ["v", "OK", "0"]);
    assert_eq!(cluster.nodes[0].client().info("peers_refused"), "0");
    assert_unharmed(cluster, &[2]);
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn copy_joins_neither_without_seeds_nor_after_it_has_run_alone() {
    let (mut cluster, data) = (production(), tempfile::tempdir().unwrap());
    let copy = copy_of(&mut cluster, 2, data.path());
    for _ in 0..2 {
        assert!(Process::try_serve(&copy, &[]).err().unwrap().contains("has no seeds"));
    }
    let mut drill = Process::serve(&copy, &["--alone"]);
    assert_eq!(drill.client().run("FLUSHALL"), "OK");
    drill.terminate();
    drill.wait();
    let why = Process::try_serve(&copy, &["--join", &cluster.nodes[0].peer_address()]).err().unwrap();
    assert!(why.contains("--bring-keys"), "{why}");
    assert_unharmed(cluster, &[2]);
}
