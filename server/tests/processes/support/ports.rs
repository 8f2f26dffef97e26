//! Ports for servers that cannot be told to take any free one.
//!
//! A test program has 40 groups of five ports, below those that the system assigns (from 32,768 on). The first three of
//! a group are for nodes, and the last is for Redis. Each use has its own counter: a port looks free while its node
//! restarts, so the many starts of Redis must not make the ports of nodes come round again.

use std::net::TcpListener;
use std::sync::atomic::{AtomicU16, Ordering};

const GROUPS: u16 = 40;
const GROUP_PORTS: u16 = 5;

/// The first of three consecutive free ports, whose peer ports are free as well.
pub(crate) fn three_free_ports() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let are_free = |first: &u16| (*first..first + 3).all(|port| is_free(port) && is_free(port + 10_000));
    groups(&NEXT).find(are_free).expect("three free ports")
}

pub(super) fn free_redis_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    groups(&NEXT).map(|first| first + GROUP_PORTS - 1).find(|port| is_free(*port)).expect("a free port")
}

/// The first port of each group, from where the counter stands.
fn groups(next: &'static AtomicU16) -> impl Iterator<Item = u16> {
    let first = 10_240 + (std::process::id() % 60) as u16 * GROUPS * GROUP_PORTS;
    (0..GROUPS).map(move |_| first + next.fetch_add(1, Ordering::Relaxed) % GROUPS * GROUP_PORTS)
}

fn is_free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok()
}
