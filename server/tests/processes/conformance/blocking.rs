//! Blocked commands whose keys are removed, or change their type.

use crate::support::{Client, Redis, in_memory, request};

/// Commands that block, each after those that prepare its key.
const BLOCKED: [(&str, &str); 9] = [
    ("PING", "BLPOP k 0"),
    ("PING", "BLMPOP 0 2 k other LEFT"),
    ("PING", "BZPOPMIN k 0"),
    ("PING", "BLMOVE k to LEFT LEFT 0"),
    ("SET to text", "BLMOVE k to LEFT LEFT 0"),
    ("PING", "XREAD BLOCK 0 STREAMS k $"),
    ("XADD k 1-1 f v", "XREAD BLOCK 0 STREAMS k $"),
    ("XGROUP CREATE k g $ MKSTREAM", "XREADGROUP GROUP g c BLOCK 0 STREAMS k >"),
    (
        "XGROUP CREATE k g $ MKSTREAM; XGROUP CREATE other g $ MKSTREAM",
        "XREADGROUP GROUP g c BLOCK 0 STREAMS other k > >",
    ),
];

const CHANGES: [&str; 8] = [
    "SET k text",
    "DEL k; SADD k member",
    "DEL k; RPUSH k element",
    "DEL k; ZADD k 1 member",
    "DEL k; XADD k 2-1 f v",
    "SET source text; RENAME source k",
    "XGROUP DESTROY k g",
    "FLUSHALL",
];

/// Makes a change, and then gives the key data of each type in turn, until the command `has_ended` after so many steps. Returns
/// their number and its reply.
fn outcome(
    connect: impl Fn() -> Client,
    ((prepare, command), change): ((&str, &str), &str),
    has_ended: impl Fn(usize, &mut Client) -> bool,
) -> Option<(usize, String)> {
    let [mut blocked, mut other] = [connect(), connect()];
    other.until("INFO clients", |info| info.contains("blocked_clients:0"));
    other.run_all(&format!("FLUSHALL; {prepare}"));
    blocked.send(&request(&command.split(' ').collect::<Vec<_>>()));
    other.until("INFO clients", |info| info.contains("blocked_clients:1"));
    let mut steps =
        [change, "DEL k; RPUSH k late", "DEL k; ZADD k 1 late", "DEL k; XADD k 9-1 late v"].into_iter().enumerate();
    let (step, _) = steps.find(|(step, commands)| {
        other.run_all(&format!("MULTI; {commands}; EXEC"));
        has_ended(*step, &mut other)
    })?;
    let reply = blocked.try_receive().unwrap_or_else(|_| panic!("{command} stays blocked after {change}, step {step}"));
    Some((step, if reply.is_error() { reply.text().split(' ').take(2).collect() } else { reply.text() }))
}

#[test]
#[ignore = "needs valkey-server"]
fn blocked_commands_end_as_on_a_real_server_when_their_key_changes_its_type() {
    let (node, data) = (in_memory(&[]), tempfile::tempdir().unwrap());
    let real = Redis::start("valkey-server", data.path());
    for case in BLOCKED.into_iter().flat_map(|blocked| CHANGES.map(|change| (blocked, change))) {
        let theirs = outcome(|| real.client(), case, |_, client| client.info("blocked_clients") == "0");
        // Dotted wakes a client after the write has been answered.
        let has_ended = |step, _: &mut Client| {
            std::thread::sleep(std::time::Duration::from_millis(10));
            theirs.as_ref().is_some_and(|(last, _)| *last == step)
        };
        assert_eq!(outcome(|| node.client(), case, has_ended), theirs, "{case:?}");
    }
}
