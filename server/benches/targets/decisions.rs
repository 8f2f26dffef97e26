//! Three nodes with default flags beside the Redis with the nearest promise: two replicas, a sync for each write, and `WAITAOF 1 1` after it.

use std::path::Path;

use crate::load::{Load, Wait};
use crate::servers::{connect, dotted, peer, wait_for};
use crate::{Filter, REDIS_PORT};

pub(crate) fn run(chosen: &Filter, directory: &Path) {
    let mut loads = Vec::new();
    for command in ["set", "incr", "set-nx"] {
        for clients in [3, 51] {
            // Nearly every `SET .. NX` finds its key absent.
            let keys = if command == "set-nx" { u32::MAX } else { 100_000 };
            let load = Load {
                clients,
                keys,
                requests: 300 * clients.max(20),
                wait_every: Some((1, Wait::Synced)),
                ..Load::new(command, 1)
            };
            loads.push((format!("waitaof-c{clients}-{command}"), load));
        }
    }
    loads.retain(|(name, _)| chosen.has(name));
    if loads.is_empty() {
        return;
    }

    let (a, port_a, seed) = dotted(&directory.join("a"), &["--name", "a"]);
    let join = |name: &str| dotted(&directory.join(name), &["--name", name, "--join", &seed]);
    let [(b, port_b, _), (c, port_c, _)] = ["b", "c"].map(join);
    let ports = [port_a, port_b, port_c];
    for port in ports {
        wait_for(port, "\r\nmembers:3\r\n");
        wait_for(port, "\r\npartitions_serving:1024\r\n");
    }
    let start = |port: u16| peer("redis-server-8", &directory.join(port.to_string()), "always", port);
    let [primary, first, second] = [REDIS_PORT, REDIS_PORT + 1, REDIS_PORT + 2].map(start);
    for port in [REDIS_PORT + 1, REDIS_PORT + 2] {
        connect(port).run(&format!("REPLICAOF 127.0.0.1 {REDIS_PORT}"));
        wait_for(port, "master_link_status:up");
    }
    for (name, load) in loads {
        load.compare(&name, (&[&a, &b, &c], &ports), (&[&primary, &first, &second], &[REDIS_PORT; 3]));
    }
}
