//! Short commands with large writes wait for the disk and the replicas, and do not fail.

use crate::support::{Process, three_nodes};

const COMMANDS: usize = 30;

fn pipeline(node: &Process, command: &str) -> Vec<String> {
    let commands: Vec<String> = (0..COMMANDS).map(|n| command.replace('#', &n.to_string())).collect();
    node.client().run_pipeline(&Vec::from_iter(commands.iter().map(String::as_str)))
}

#[test]
#[ignore = "long: writes a gigabyte"]
fn pipelined_setbits_and_copies_succeed_in_bounded_memory() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes(data.path());
    // One of the two forwards.
    assert_eq!(pipeline(&nodes[0], "SETBIT a:# 80000000 1"), ["0"; COMMANDS]);
    assert_eq!(pipeline(&nodes[1], "COPY a:0 b:#"), ["1"; COMMANDS]);
    for node in &nodes {
        assert!(node.peak_mib() < 1_200, "{} MiB", node.peak_mib());
    }
}
