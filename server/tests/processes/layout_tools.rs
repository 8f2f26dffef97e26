//! `dotted layout`, `join`, `leave`, `replace` and `scrub`, as people run them, on real clusters.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::support::{Process, dotted, dotted_path, error_of, in_memory, stdout_of, three_nodes};

fn run(task: &[&str], node: &Process) -> std::process::Output {
    dotted(&[task, &["--node", &node.address]].concat())
}

/// The cells of a node's row.
fn row<'t>(shown: &'t str, node: &str) -> Vec<&'t str> {
    let rows = shown.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    rows.into_iter().find(|row| row.first() == Some(&node)).unwrap_or_else(|| panic!("{node} in {shown}"))
}

fn plan_of(shown: &str) -> &str {
    shown.lines().find_map(|line| line.strip_prefix("plan ")?.split(':').next()).expect("a plan")
}

/// A node that has joined: each of the two has been told by the other that it is heard.
fn join(data: &Path, name: &str, to: &Process) -> Process {
    let node = Process::serve(&data.join(name), &["--name", name, "--join", &to.peer_address()]);
    let answers = |shown: &str| {
        let of_it = shown.split("node\n").find(|of_one| of_one.starts_with(&format!("{name}\n")));
        of_it.is_some_and(|of_it| of_it.contains("\nalive\n1\n"))
    };
    to.client().until("DOT.LAYOUT SHOW", answers);
    node
}

#[test]
#[ignore = "long: needs an optimized server"]
fn a_layout_is_staged_shown_committed_and_waited_for() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, _c] = three_nodes(data.path());
    let shown = stdout_of(&run(&["layout", "show"], &b));
    assert!(
        shown.starts_with("placement automatic: every member has the same capacity; 3 replicas of each partition\n"),
        "{shown}"
    );
    assert_eq!(row(&shown, "b")[1..], ["yes", "default", "1", "1024", "1024", "0", "0"], "{shown}");
    assert!(shown.ends_with("staged here: nothing\n"), "{shown}");

    let staged = stdout_of(&run(&["layout", "stage", "a", "--zone", "cellar", "--capacity", "2"], &a));
    assert!(staged.contains("a ZONE cellar CAPACITY 2\nnothing has changed yet"), "{staged}");
    stdout_of(&run(&["layout", "stage", "--replicas", "2"], &a));
    let planned = stdout_of(&run(&["layout", "plan"], &a));
    assert!(
        planned.contains(" replicas move, ") && planned.contains("; 2 replicas per partition\nNODE  ZONE"),
        "{planned}"
    );
    assert!(planned.contains("BYTES IN  BYTES OUT\n"), "{planned}");
    assert_eq!(row(&planned, "a")[1..6], ["cellar", "2", "1024.0", "1024", "1024"], "{planned}");
    assert_eq!(row(&planned, "b")[5], "512", "{planned}");
    let id = plan_of(&planned).to_owned();
    assert!(planned.ends_with(&format!("commit it: dotted layout commit {id}\n")), "{planned}");

    let other = error_of(&run(&["layout", "commit", "1234"], &a));
    assert!(other.contains("that is not the plan as it is now"), "{other}");
    let committed = stdout_of(&run(&["layout", "commit", &id, "--wait", "--timeout", "20"], &a));
    assert!(committed.starts_with("committed\nall partitions are in place after "), "{committed}");
    let shown = stdout_of(&run(&["layout", "show"], &a));
    assert!(shown.starts_with("placement committed (a."), "{shown}");
    assert_eq!(row(&shown, "c")[1..], ["yes", "default", "1", "512", "512", "0", "0"], "{shown}");

    stdout_of(&run(&["layout", "stage", "a", "--leave"], &a));
    assert_eq!(stdout_of(&run(&["layout", "revert"], &a)), "staged changes discarded\n");
    assert!(stdout_of(&run(&["layout", "show"], &a)).ends_with("staged here: nothing\n"));
    for (wrong, why) in [
        (&["layout", "stage", "nobody", "--leave"][..], "no node is called 'nobody'"),
        (&["layout", "stage", "a"], "specify a change: --zone, --capacity, --leave or --remove"),
        (&["layout", "stage", "a", "--leave", "--zone", "x"], "cannot be used with"),
        (&["layout", "stage"], "required arguments were not provided"),
        (&["layout", "stage", "a", "--remove"], "a answers: stage LEAVE"),
        (&["layout", "commit"], "required arguments were not provided"),
    ] {
        let said = error_of(&run(wrong, &a));
        assert!(said.contains(why), "{said}");
    }
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn a_member_joins_leaves_and_is_removed() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, _c] = three_nodes(data.path());
    for n in 0..50 {
        assert_eq!(a.client().run(&format!("SET key{n} v{n}")), "OK");
    }
    let why = error_of(&run(&["join", "d"], &a));
    assert!(
        why.contains("no member is named d (members: a, b, c): start it with `dotted serve --name d --join"),
        "{why}"
    );
    let mut d = join(data.path(), "d", &a);
    b.until_four_nodes_are_balanced();
    let automatic = stdout_of(&run(&["join", "d"], &b));
    assert!(automatic.starts_with("placement is automatic: d got its share when it joined"), "{automatic}");

    let shown = stdout_of(&run(&["join", "d", "--zone", "attic", "--capacity", "3"], &b));
    assert_eq!(row(&shown, "d")[1..3], ["attic", "3"], "{shown}");
    assert!(shown.ends_with("nothing has changed: add --yes to commit this plan\n"), "{shown}");
    assert!(
        stdout_of(&run(&["layout", "show"], &b)).ends_with("staged here: nothing\n"),
        "nor is it left for another commit"
    );
    stdout_of(&run(&["layout", "stage", "c", "--leave"], &b));
    let why = error_of(&run(&["join", "d", "--capacity", "3", "--yes"], &b));
    assert!(why.contains("other changes are already staged on this node (c LEAVE)"), "{why}");
    stdout_of(&run(&["layout", "revert"], &b));
    assert!(stdout_of(&run(&["layout", "show"], &a)).starts_with("placement automatic"), "nothing is committed");
    let joined = stdout_of(&run(&["join", "d", "--zone", "attic", "--capacity", "3", "--yes"], &b));
    assert!(joined.contains("committed\nall partitions are in place"), "{joined}");
    assert_eq!(row(&stdout_of(&run(&["layout", "show"], &b)), "d")[4..], ["1024", "1024", "0", "0"]);

    let left = stdout_of(&run(&["leave", "d", "--yes"], &b));
    assert!(left.contains("d holds no partitions and can be stopped; then: dotted layout stage d --remove"), "{left}");
    assert_eq!(row(&stdout_of(&run(&["layout", "show"], &b)), "d"), ["d", "yes", "0", "0", "0", "0"]);
    d.terminate();
    assert!(d.wait().success());
    b.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 3);
    let why = error_of(&run(&["leave", "d"], &b));
    assert!(why.contains("d is unreachable and cannot hand off"), "{why}");
    stdout_of(&run(&["layout", "stage", "d", "--remove"], &b));
    stdout_of(&run(&["layout", "commit", "--yes", "--wait"], &b));
    assert_eq!(stdout_of(&run(&["layout", "show"], &b)).lines().count(), 6);
    for n in 0..50 {
        a.client().until(&format!("DOT.WITH R 3 GET key{n}"), |value| value == format!("v{n}"));
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn replace_hands_over_from_a_live_or_dead_member() {
    let data = tempfile::tempdir().unwrap();
    let [a, mut b, c] = three_nodes(data.path());
    assert_eq!(a.client().run("SET k v"), "OK");
    stdout_of(&run(&["layout", "stage", "c", "--zone", "attic", "--capacity", "2"], &a));
    stdout_of(&run(&["layout", "commit", "--yes", "--wait"], &a));
    let _d = join(data.path(), "d", &a);
    a.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 4);
    let why = error_of(&run(&["replace", "c", "c"], &a));
    assert!(why.contains("c cannot replace itself"), "{why}");
    let shown = stdout_of(&run(&["replace", "c", "d", "--yes"], &a));
    assert!(shown.contains("c can be stopped; then: dotted layout stage c --remove"), "{shown}");
    let layout = stdout_of(&run(&["layout", "show"], &a));
    assert_eq!(row(&layout, "d")[2..4], ["attic", "2"], "{layout}");
    assert_eq!(row(&layout, "c")[2..], ["0", "0", "0", "0"], "{layout}");

    b.kill();
    a.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 3);
    let timed = error_of(&run(&["replace", "d", "b"], &a));
    assert!(timed.contains("b is unreachable: start it first"), "{timed}");
    stdout_of(&run(&["replace", "b", "c", "--yes"], &a));
    let layout = stdout_of(&run(&["layout", "show"], &a));
    assert!(!layout.lines().any(|line| line.starts_with("b ")), "{layout}");
    assert_eq!(row(&layout, "c")[4..], ["1024", "1024", "0", "0"], "{layout}");
    c.client().until("DOT.WITH R 3 GET k", |value| value == "v");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn scrub_starts_on_every_member_or_names_the_unreachable_ones() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, mut c] = three_nodes(data.path());
    let shown = stdout_of(&run(&["scrub"], &a));
    assert!(["a", "b", "c"].iter().all(|node| row(&shown, node)[1] == "started"), "{shown}");
    assert_eq!(stdout_of(&run(&["scrub", "--only-this"], &b)).matches("started").count(), 1);
    let waited = stdout_of(&run(&["scrub", "--wait"], &a));
    assert!(waited.contains("scrub finished after "), "{waited}");
    c.kill();
    let why = error_of(&run(&["scrub"], &a));
    assert!(why.contains("could not start a scrub on c"), "{why}");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn with_planned_placement_a_new_node_owns_nothing_until_a_commit() {
    let data = tempfile::tempdir().unwrap();
    let mut first = Process::serve(&data.path().join("a"), &["--name", "a", "--placement", "planned"]);
    first.kill();
    let a = Process::serve(&data.path().join("a"), &["--name", "a"]);
    assert_eq!(a.client().run("SET key value"), "OK");
    let _b = join(data.path(), "b", &a);
    let shown = stdout_of(&run(&["layout", "show"], &a));
    assert!(shown.starts_with("placement committed (a."), "{shown}");
    assert_eq!(row(&shown, "b"), ["b", "yes", "0", "0", "0", "0"], "{shown}");
    let advice = String::from_utf8(run(&["doctor"], &a).stdout).expect("text");
    assert!(
        advice.contains("has 1 of its 3 replicas") && advice.contains("b has no partitions yet: dotted join b"),
        "{advice}"
    );
    let joined = stdout_of(&run(&["join", "b", "--yes"], &a));
    assert!(joined.contains("1024 replicas move") && joined.contains("all partitions are in place"), "{joined}");
    assert_eq!(a.client().run("DOT.WITH R 2 PR 2 GET key"), "value");
}

/// `dotted leave` ended with "nothing: it closed the connection" when the node that it asked was killed, though the cluster
/// had carried on and was done soon.
#[test]
#[ignore = "long: needs an optimized server"]
fn commit_wait_reports_that_moves_continue_when_its_node_is_killed() {
    let data = tempfile::tempdir().unwrap();
    let [mut a, _b, mut c] = three_nodes(data.path());
    stdout_of(&run(&["layout", "stage", "--replicas", "2"], &a));
    c.signal("STOP"); // what it is to give away it keeps
    let mut waiting = Command::new(dotted_path())
        .args(["layout", "commit", "--yes", "--wait", "--node", &a.address])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(waiting.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap() == "committed"));
    a.kill();
    let refused = error_of(&waiting.wait_with_output().unwrap());
    assert!(refused.contains("the moves continue") && refused.contains("layout show"), "{refused}");
    c.kill();
}

/// Relays one connection to a node, and replaces the plan id of its first `stale` commits. Returns the relay's address.
#[expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]
fn with_stale_commits(node: &Process, mut stale: u32) -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut to_node = std::net::TcpStream::connect(&node.address).unwrap();
    std::thread::spawn(move || {
        let (mut from_tool, _) = listener.accept().unwrap();
        let (mut from_node, mut to_tool) = (to_node.try_clone().unwrap(), from_tool.try_clone().unwrap());
        std::thread::spawn(move || std::io::copy(&mut from_node, &mut to_tool));
        let mut buffer = [0; 4096];
        while let Ok(len @ 1..) = from_tool.read(&mut buffer) {
            let request = &mut buffer[..len];
            if stale > 0 && String::from_utf8_lossy(request).contains("COMMIT") {
                stale -= 1;
                request[len - 18..len - 2].fill(b'0');
            }
            to_node.write_all(request).unwrap();
        }
    });
    address
}

#[test]
#[ignore = "long: needs an optimized server"]
fn stale_plan_is_made_again_and_a_refused_commit_leaves_nothing_staged() {
    let node = in_memory(&["--name", "a"]);
    let join = |stale| dotted(&["join", "a", "--capacity", "2", "--yes", "--node", &with_stale_commits(&node, stale)]);
    assert!(String::from_utf8_lossy(&join(3).stderr).contains("not the plan as it is now"));
    let printed = stdout_of(&join(1));
    assert!(printed.contains("planning again") && printed.contains("committed"), "{printed}");
}
