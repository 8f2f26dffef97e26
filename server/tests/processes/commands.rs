//! Commands on real processes: what a comparison with one redis-server cannot show - several nodes, order, waiting,
//! refusals.

#![allow(clippy::unwrap_used, reason = "a test may stop at what should not be")]

mod connections;
mod keys;
mod replicas;
mod transactions;

use crate::support::{Client, Process, request};

/// Three nodes that hold everything.
struct ThreeNodes {
    nodes: Vec<Process>,
    _data: tempfile::TempDir,
}

impl ThreeNodes {
    fn start() -> Self {
        let data = tempfile::tempdir().unwrap();
        let first = Process::serve(&data.path().join("a"), &["--name", "a"]);
        let peer = first.peer_address();
        let mut nodes = vec![first];
        for name in ["b", "c"] {
            nodes.push(Process::serve(&data.path().join(name), &["--name", name, "--join", &peer]));
        }
        for node in &nodes {
            let is_whole =
                |info: &str| info.contains("\r\nmembers:3\r\n") && info.contains("\r\npartitions_serving:1024\r\n");
            node.client().until("INFO Dotted", is_whole);
        }
        Self { nodes, _data: data }
    }

    fn client(&self, at: usize) -> Client {
        self.nodes[at].client()
    }
}

fn single_node() -> (Process, tempfile::TempDir) {
    let data = tempfile::tempdir().unwrap();
    (Process::serve(data.path(), &["--in-memory"]), data)
}

/// Sends all commands at once, and gives their replies.
fn pipeline(client: &mut Client, commands: &[&str]) -> Vec<String> {
    let bytes: Vec<u8> = commands.iter().flat_map(|command| request(&command.split(' ').collect::<Vec<_>>())).collect();
    client.send(&bytes);
    commands.iter().map(|_| client.receive_text()).collect()
}
