//! `dotted doctor` on real clusters: what is well, what is not, what to do, and whether it fails.

use crate::support::{Process, dotted, error_of, stdout_of, three_nodes};

/// The lines of a verdict.
fn lines<'t>(shown: &'t str, verdict: &str) -> Vec<&'t str> {
    shown.lines().filter(|line| line.starts_with(verdict)).collect()
}

#[test]
#[ignore = "long: needs an optimized server"]
fn healthy_cluster_passes_with_a_warning_about_fault_injection() {
    let data = tempfile::tempdir().unwrap();
    let [a, _b, _c] = three_nodes(data.path());
    a.client().until("INFO Dotted", |info| {
        info.lines().any(|line| line.starts_with("alive:") && line.matches(',').count() == 2)
    });
    let shown = stdout_of(&dotted(&["doctor", "--node", &a.address]));
    assert!(lines(&shown, "FAIL").is_empty(), "{shown}");
    for expected in [
        "OK    a responds at 127.0.0.1:",
        "OK    all 3 members can reach each other",
        "OK    every reachable member runs dotted ",
        "OK    placement is automatic",
        "OK    every partition has its 3 replicas",
        "OK    b accepts local clients only",
        "WARN  c lets clients cut its links (--faults)",
        "OK    c acknowledges writes once they are on disk",
    ] {
        assert!(shown.lines().any(|line| line.starts_with(expected)), "{expected} in {shown}");
    }
    // Whatever this machine's disk is like, it was looked at.
    for expected in [" may open ", " GiB free, ", "a synced write of 4096 bytes in "] {
        assert_eq!(shown.matches(expected).count(), 3, "{expected} in {shown}");
    }
    assert!(
        std::fs::read_dir(data.path().join("a"))
            .unwrap()
            .all(|it| { !it.unwrap().file_name().to_string_lossy().starts_with("doctor") })
    );
    assert!(shown.trim_end().ends_with(" 0 failures"), "{shown}");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn dead_member_fails_the_check_with_advice() {
    let data = tempfile::tempdir().unwrap();
    let [a, _b, mut c] = three_nodes(data.path());
    c.kill();
    a.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 2);
    let output = dotted(&["doctor", "--node", &a.address]);
    let shown = String::from_utf8_lossy(&output.stdout).into_owned();
    let failed = lines(&shown, "FAIL");
    assert!(
        failed[0].starts_with("FAIL  c does not respond at 127.0.0.1:") && failed[0].contains("dotted replace c NEW"),
        "{shown}"
    );
    assert!(failed[1].contains("a cannot reach c"), "{shown}");
    assert!(error_of(&output).contains("2 checks failed: see FAIL above"));
    let other = tempfile::tempdir().unwrap();
    let _other = Process::serve(other.path(), &["--listen", &c.address, "--peer-listen", "127.0.0.1:0", "--name", "x"]);
    let shown = String::from_utf8_lossy(&dotted(&["doctor", "--node", &a.address]).stdout).into_owned();
    assert!(lines(&shown, "FAIL")[0].contains("x responds at") && shown.contains(" instead of c:"), "{shown}");
    let nobody = error_of(&dotted(&["doctor", "--node", "127.0.0.1:1"]));
    assert!(nobody.contains("no server responds at 127.0.0.1:1"), "{nobody}");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn unsafe_durability_and_access_settings_are_reported() {
    let data = tempfile::tempdir().unwrap();
    let open = Process::serve(data.path(), &["--in-memory", "--unprotected", "--listen", "0.0.0.0:0"]);
    let address = open.address.replace("0.0.0.0", "127.0.0.1");
    let output = dotted(&["doctor", "--node", &address]);
    let shown = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(!output.status.success(), "{shown}");
    assert!(
        lines(&shown, "FAIL")[0]
            .contains("accepts commands from any host (--unprotected, no password): set --requirepass"),
        "{shown}"
    );
    for expected in [
        "each partition has 1 of its 3 replicas: add nodes",
        "keeps nothing on disk",
        "to other nodes: set --advertise",
    ] {
        assert!(lines(&shown, "WARN").iter().any(|line| line.contains(expected)), "{expected} in {shown}");
    }

    let closed = Process::serve(
        data.path(),
        &[
            "--durability",
            "interval",
            "--requirepass",
            "sesame",
            "--listen",
            "0.0.0.0:0",
            "--peer-listen",
            "127.0.0.1:0",
        ],
    );
    let address = closed.address.replace("0.0.0.0", "127.0.0.1");
    let shown = stdout_of(&dotted(&["doctor", "--node", &address, "--password", "sesame"]));
    assert!(lines(&shown, "OK").iter().any(|line| line.contains("requires a password")), "{shown}");
    assert!(
        lines(&shown, "WARN").iter().any(|line| line.contains("before they are on disk (--durability interval)")),
        "{shown}"
    );
    assert!(error_of(&dotted(&["doctor", "--node", &address])).contains("NOAUTH"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn netsplit_and_concurrent_layouts_are_reported() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, _c] = three_nodes(data.path());
    let (mut at_a, mut at_b) = (a.client(), b.client());
    assert_eq!(at_a.run("DOT.FAULT CUT a"), "OK");
    at_a.until("INFO Dotted", |info| info.contains("alive:a\r\n"));
    let output = dotted(&["doctor", "--node", &b.address]);
    let shown = String::from_utf8_lossy(&output.stdout).into_owned();
    let failed = lines(&shown, "FAIL");
    assert!(
        failed.iter().any(|line| line.contains("a cannot reach b, c; b cannot reach a; c cannot reach a")),
        "{shown}"
    );
    for (client, zone) in [(&mut at_a, "x"), (&mut at_b, "y")] {
        assert_eq!(client.run(&format!("DOT.LAYOUT STAGE a ZONE {zone}")), "OK");
        let plan = client.run("DOT.LAYOUT PLAN");
        assert_eq!(client.run(&format!("DOT.LAYOUT COMMIT {}", plan.lines().nth(1).unwrap())), "OK");
    }
    assert_eq!(at_a.run("DOT.FAULT HEAL"), "OK");
    at_a.until("DOT.LAYOUT SHOW", |shown| shown.contains("several layouts"));
    let output = dotted(&["doctor", "--node", &a.address]);
    let shown = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(lines(&shown, "WARN").iter().any(|line| line.contains("2 layouts were committed concurrently")), "{shown}");
}
