//! Clusters of `dotted` processes.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::Links;
use super::process::{Process, dotted};
use crate::resp_client::TIMEOUT;

/// Three nodes `a`, `b`, `c` that each hold everything.
pub(crate) fn three_nodes(data: &Path) -> [Process; 3] {
    three_nodes_with(data, &[])
}

/// [`three_nodes`] whose keys are spread over all slots, as those of a larger cluster are.
pub(crate) fn three_spread_nodes(data: &Path) -> [Process; 3] {
    three_nodes_with(data, &["--spread-keys"])
}

/// [`three_nodes`], each with these flags.
pub(crate) fn three_nodes_with(data: &Path, flags: &[&str]) -> [Process; 3] {
    let a = Process::serve(&data.join("a"), &[&["--name", "a"], flags].concat());
    let join = a.peer_address();
    let serve = |name: &str| Process::serve(&data.join(name), &[&["--name", name, "--join", &join], flags].concat());
    let [b, c] = ["b", "c"].map(serve);
    for node in [&a, &b, &c] {
        node.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("serving\n1024").count() == 3);
    }
    [a, b, c]
}

/// Starts a node with one worker for each name, which joins the one before it. Waits until no partition moves.
pub(crate) fn chained_nodes<'f, const N: usize>(
    data: &Path,
    names: [&'f str; N],
    flags_of: impl Fn(&'f str) -> Vec<&'f str>,
) -> [Process; N] {
    let mut seed = String::new();
    let nodes = names.map(|name| {
        let join = if seed.is_empty() { vec![] } else { vec!["--join", &seed] };
        let own = ["--name", name, "--workers", "1"];
        let node = Process::serve(&data.join(name), &[&own[..], &flags_of(name)[..], &join[..]].concat());
        seed = node.peer_address();
        node
    });
    for node in &nodes {
        let has = |shown: &str, what: &str| shown.matches(what).count() == N;
        node.client().until("DOT.LAYOUT SHOW", |it| has(it, "alive\n1") && has(it, "filling\n0\ngiving-away\n0"));
    }
    nodes
}

/// Waits until every node hears all the others, and none lacks an event.
pub(crate) fn until_synced(nodes: &[&Process]) {
    let deadline = Instant::now() + 3 * TIMEOUT;
    for node in nodes {
        loop {
            let status = dotted(&["status", "--node", &node.address]);
            let shown = String::from_utf8_lossy(&status.stdout);
            // The row of another member ends with what it lacks and what it has more.
            let others = shown.lines().filter(|row| row.starts_with("   ") && row.contains(" yes "));
            let in_step = others.filter(|row| row.split_whitespace().rev().take(2).all(|count| count == "0")).count();
            if status.status.success() && in_step == nodes.len() - 1 {
                break;
            }
            assert!(Instant::now() < deadline, "{shown}{}", String::from_utf8_lossy(&status.stderr));
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

/// Three nodes `a`, `b`, `c` that keep their addresses across restarts.
pub(crate) struct Restartable {
    pub(crate) nodes: [Process; 3],
    flags: &'static [&'static str],
    /// The address at which the others reach each node, if that is a relay.
    relays: Option<[String; 3]>,
    data: tempfile::TempDir,
}

impl Restartable {
    const NAMES: [&str; 3] = ["a", "b", "c"];

    pub(crate) fn start(flags: &'static [&'static str]) -> Self {
        Self::start_at(super::three_free_ports(), &[], flags, None)
    }

    /// Starts nodes whose links can go silent.
    pub(crate) fn with_links(flags: &'static [&'static str]) -> (Self, Links) {
        Self::with_links_in_zones(&[], flags)
    }

    pub(crate) fn with_links_in_zones(zones: &[&'static str], flags: &'static [&'static str]) -> (Self, Links) {
        let first = super::three_free_ports();
        let links = Links::before([0, 1, 2].map(|at| format!("127.0.0.1:{}", first + at + 10_000)));
        let cluster = Self::start_at(first, zones, flags, Some(links.addresses.clone()));
        links.identify(&cluster.nodes);
        (cluster, links)
    }

    fn start_at(
        first: u16,
        zones: &[&'static str],
        flags: &'static [&'static str],
        relays: Option<[String; 3]>,
    ) -> Self {
        let data = tempfile::tempdir().expect("a directory");
        let addresses = [0, 1, 2].map(|at| format!("127.0.0.1:{}", first + at));
        let nodes = chained_nodes(data.path(), Self::NAMES, |name| {
            let at = Self::NAMES.iter().position(|it| *it == name).expect("one of the names");
            let mut all = [&["--listen", &addresses[at]], flags].concat();
            all.extend(relays.iter().flat_map(|relays| ["--peer-advertise", &relays[at]]));
            all.extend(zones.get(at).into_iter().flat_map(|zone| ["--zone", zone]));
            all
        });
        until_synced(&nodes.each_ref());
        Self { nodes, flags, relays, data }
    }

    /// Returns the indexes of the nodes in the order of the default slot's preference list, whose first is the coordinator.
    pub(crate) fn by_rank(&self) -> [usize; 3] {
        let explained = self.nodes[0].client().run("DOT.EXPLAIN k");
        let mut ranked = [0, 1, 2];
        ranked.sort_by_key(|at| explained.lines().position(|line| line == Self::NAMES[*at]).expect("it is an owner"));
        ranked
    }

    pub(crate) fn addresses(&self) -> [String; 3] {
        self.nodes.each_ref().map(|node| node.address.clone())
    }

    pub(crate) fn freeze(&self, at: usize, time: Duration) {
        self.nodes[at].signal("STOP");
        std::thread::sleep(time);
        self.nodes[at].signal("CONT");
        self.until_all_are_alive();
    }

    pub(crate) fn restart(&mut self, at: usize) {
        self.stop(at);
        self.resume(at);
        self.until_all_are_alive();
    }

    pub(crate) fn data_of(&self, at: usize) -> PathBuf {
        self.data.path().join(Self::NAMES[at])
    }

    pub(crate) fn stop(&mut self, at: usize) {
        self.nodes[at].terminate();
        assert!(self.nodes[at].wait().success());
    }

    pub(crate) fn resume(&mut self, at: usize) {
        let mut own = vec!["--name", Self::NAMES[at], "--workers", "1", "--listen", &self.nodes[at].address];
        own.extend(self.relays.iter().flat_map(|relays| ["--peer-advertise", &relays[at]]));
        self.nodes[at] = Process::serve(&self.data_of(at), &[&own, self.flags].concat());
    }

    fn until_all_are_alive(&self) {
        for node in &self.nodes {
            node.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 3);
        }
        // Clients get some work done between two faults.
        std::thread::sleep(Duration::from_secs(1));
    }
}
