//! `DOT.WITH TIMEOUT`: what its client has given up is not begun.

use std::thread::sleep;
use std::time::Duration;

use crate::support::Process;

/// Under overload, commands must be refused early instead of executed and answered too late.
#[test]
#[ignore = "long: needs an optimized server"]
fn command_queued_past_its_timeout_gets_busy_and_does_not_run() {
    let data = tempfile::tempdir().unwrap();
    let node = Process::serve(data.path(), &[]);
    let (mut hasty, mut patient) = (node.client(), node.client());
    assert_eq!(hasty.run("SET key before"), "OK");
    assert_eq!(patient.run("SET other before"), "OK");
    // Nobody reads what comes.
    node.signal("STOP");
    hasty.send(b"DOT.WITH TIMEOUT 200 SET key after\r\nDOT.WITH TIMEOUT 30000 GET key\r\nPING\r\n");
    patient.send(b"SET other after\r\n");
    sleep(Duration::from_millis(400));
    node.signal("CONT");
    let refused = hasty.receive_text();
    assert!(refused.starts_with("BUSY this node is overloaded: ") && refused.contains(" its 200 ms"), "{refused}");
    assert_eq!([hasty.receive_text(), hasty.receive_text()], ["before", "PONG"]);
    assert_eq!(patient.receive_text(), "OK", "who has set himself no time is answered, however late");
    hasty.until("DOT.WITH TIMEOUT 200 SET key later", |said| said == "OK");
}

/// `EXEC` must not wait for the result of a refused `WATCH`.
#[test]
#[ignore = "long: needs an optimized server"]
fn a_transaction_whose_watch_was_refused_is_discarded() {
    let data = tempfile::tempdir().unwrap();
    let node = Process::serve(data.path(), &[]);
    let mut client = node.client();
    assert_eq!(client.run("DOT.WITH TIMEOUT 200"), "OK");
    node.signal("STOP");
    client.send(b"WATCH key\r\nMULTI\r\nSET key v\r\nEXEC\r\nPING\r\n");
    sleep(Duration::from_millis(400));
    node.signal("CONT");
    assert!(client.receive_text().starts_with("BUSY "));
    assert_eq!([client.receive_text(), client.receive_text()], ["OK", "QUEUED"]);
    let discarded = client.receive_text();
    assert!(discarded.starts_with("EXECABORT "), "{discarded}");
    assert_eq!(client.receive_text(), "PONG");
}

/// Time spent behind a `BLPOP` in the same packet does not count against a command's timeout.
#[test]
#[ignore = "long: needs an optimized server"]
fn timeout_of_a_command_behind_blpop_starts_when_blpop_returns() {
    let data = tempfile::tempdir().unwrap();
    let node = Process::serve(data.path(), &[]);
    let mut client = node.client();
    assert_eq!(client.run("SET key v"), "OK");
    client.send(b"BLPOP list 2\r\nDOT.WITH TIMEOUT 1500 GET key\r\n");
    client.receive();
    assert_eq!(client.receive_text(), "v");
}
