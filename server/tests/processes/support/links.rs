//! Relays before the peer ports of three nodes, so that a link can go silent in one direction without a reset.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::Process;

#[derive(Default)]
struct Silence {
    ids: [[u8; 16]; 3],
    /// The silent links: the index of the node that dials, and that of the node that it dials.
    links: Vec<(usize, usize)>,
}

type Silent = Arc<Mutex<Silence>>;

pub(crate) struct Links {
    pub(super) addresses: [String; 3],
    silent: Silent,
}

impl Links {
    pub(super) fn before(peer_addresses: [String; 3]) -> Self {
        let silent = Silent::default();
        let addresses = std::array::from_fn(|to| {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
            let address = listener.local_addr().expect("it is bound").to_string();
            let (target, silent) = (peer_addresses[to].clone(), Arc::clone(&silent));
            std::thread::spawn(move || {
                for near in listener.incoming().flatten() {
                    let (target, silent) = (target.clone(), Arc::clone(&silent));
                    std::thread::spawn(move || relay(&near, &target, to, &silent));
                }
            });
            address
        });
        Self { addresses, silent }
    }

    pub(super) fn identify(&self, nodes: &[Process; 3]) {
        let id_of = |node: &Process| u128::from_str_radix(&node.client().info("node_id"), 16).expect("an id in hex");
        let ids = nodes.each_ref().map(|node| id_of(node).to_be_bytes());
        self.silent.lock().expect("no panic").ids = ids;
    }

    /// Holds back all messages on these links, each from one node to another, and lets all others flow.
    pub(crate) fn silence(&self, links: &[(usize, usize)]) {
        self.silent.lock().expect("no panic").links = links.to_vec();
    }
}

fn relay(near: &TcpStream, target: &str, to: usize, silent: &Silent) -> std::io::Result<()> {
    let far = TcpStream::connect(target)?;
    // The handshake names the node that dials, and may arrive in pieces.
    let start = Mutex::new(Vec::<u8>::new());
    let is_silent = || {
        let start = start.lock().expect("no panic");
        let silent = silent.lock().expect("no panic");
        // The cluster's id comes first, and equals that of its first node.
        let from = start.windows(16).rev().find_map(|window| silent.ids.iter().position(|id| id == window));
        from.is_some_and(|from| silent.links.contains(&(from, to)))
    };
    let copy = |mut source: &TcpStream, mut sink: &TcpStream, is_outward: bool| {
        let _ = sink.set_nodelay(true);
        let mut buffer = vec![0; 65_536];
        while let Ok(len @ 1..) = source.read(&mut buffer) {
            if is_outward {
                let mut start = start.lock().expect("no panic");
                let missing = 80 - start.len();
                start.extend(&buffer[..len.min(missing)]);
            }
            while is_silent() {
                std::thread::sleep(Duration::from_millis(10));
            }
            if sink.write_all(&buffer[..len]).is_err() {
                break;
            }
        }
        let _ = sink.shutdown(Shutdown::Write);
    };
    std::thread::scope(|scope| {
        scope.spawn(|| copy(&far, near, false));
        copy(near, &far, true);
    });
    Ok(())
}
