//! Shares this node's [interests](crate::pipeline::clients::interests) with the nodes that it reaches.

use std::sync::atomic::Ordering::Relaxed;

use replica::{CellKind, NodeId};

use crate::cluster::peer::PeerFrame;
use crate::cluster::peer::news::{Interest, InterestNews};
use crate::pipeline::Host;
use crate::pipeline::clients::interests::Table;

/// A peer's table is dropped unless it is confirmed within this time.
const LIFETIME_MS: u64 = 5_000;
/// The most entries in one message.
const PAGE_ENTRIES: usize = 256;

/// The place of a blocked client in the lines of its keys, which it leaves on drop.
pub(crate) struct Place<'n> {
    node: &'n Host,
    interests: Vec<Interest>,
    pub(crate) number: u64,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.node.change_interests(|| self.interests.drain(..).map(|interest| (interest, 0)).collect());
    }
}

impl Host {
    fn tell_peers(&self, news: InterestNews) {
        let frame = PeerFrame::Interests(news);
        for peer in self.view().alive.iter().filter(|peer| **peer != self.id) {
            self.peers.send(*peer, &frame);
        }
    }

    /// Changes are computed and sent under the lock, so that they keep their order.
    pub(crate) fn change_interests(&self, changes: impl FnOnce() -> Vec<(Interest, u32)>) {
        self.interests.edit(|tables| {
            for page in changes().chunks(PAGE_ENTRIES) {
                let before = (!tables.own.clients.is_empty()).then_some(tables.own.version);
                // A random version matches none from before a restart.
                tables.own.version = fastrand::u64(..);
                tables.own.apply(page.iter().cloned());
                if !self.is_standalone() {
                    self.tell_peers(InterestNews::Changes(before, tables.own.version, page.to_vec()));
                }
            }
        });
    }

    /// Confirms this node's table to its peers, and drops the tables that theirs have not confirmed.
    pub(crate) fn announce_interests(&self) {
        let now_ms = self.now_ms();
        self.interests.edit(|tables| {
            tables.peers.retain(|_, table| now_ms < table.updated_ms + LIFETIME_MS);
            if !tables.own.clients.is_empty() {
                self.tell_peers(InterestNews::Changes(Some(tables.own.version), tables.own.version, Vec::new()));
            }
        });
    }

    pub(crate) fn handle_interest_news(&self, from: NodeId, news: InterestNews) {
        let answer = |news| self.peers.send(from, &PeerFrame::Interests(news));
        match news {
            InterestNews::Changes(before, version, changes) => {
                let mut left_keys = Vec::new();
                for (interest, clients) in &changes {
                    if let Interest::Pop(name, _, place) = interest {
                        self.interests.last_place.fetch_max(*place, Relaxed);
                        left_keys.extend((*clients == 0).then(|| name.clone()));
                    }
                }
                self.interests.edit(|tables| {
                    let table = tables.peers.entry(from).or_default();
                    match before {
                        None => *table = Table { version, ..Table::default() },
                        Some(before) if before == table.version => table.version = version,
                        // Only the periodic confirmation asks, so that a gap costs one table.
                        Some(_) if changes.is_empty() => answer(InterestNews::Resend),
                        Some(_) => {}
                    }
                    table.apply(changes);
                    table.updated_ms = self.now_ms();
                });
                self.waiting_clients.wake_keys(left_keys.iter().map(Vec::as_slice), false);
            }
            InterestNews::Resend => {
                let own = &self.interests.tables().own;
                let all: Vec<_> = own.clients.clone().into_iter().collect();
                let pages = all.len().div_ceil(PAGE_ENTRIES) as u64;
                let mut before = None;
                for (page, left) in all.chunks(PAGE_ENTRIES).zip((0..pages).rev()) {
                    let version = own.version.wrapping_sub(left);
                    answer(InterestNews::Changes(before.replace(version), version, page.to_vec()));
                }
            }
            InterestNews::Ping(number) => answer(InterestNews::Pong(number)),
            InterestNews::Pong(number) => self.interests.edit(|tables| {
                let last = tables.pongs.entry(from).or_default();
                *last = number.max(*last);
            }),
            InterestNews::Wake(name) => self.waiting_clients.wake_keys([name.as_slice()].into_iter(), false),
        }
    }

    /// Returns a place behind all that this node knows of. Those of different nodes are in the order of time.
    pub(crate) fn next_place(&self) -> u64 {
        self.interests.last_place.fetch_max(self.clock.now().as_micros() as u64, Relaxed);
        self.interests.last_place.fetch_add(1, Relaxed).wrapping_add(1)
    }

    pub(crate) fn enter_lines(&self, names: &[Vec<u8>], kind: CellKind) -> Place<'_> {
        let number = self.next_place();
        let interests: Vec<_> = names.iter().map(|name| Interest::Pop(name.clone(), kind, number)).collect();
        self.change_interests(|| interests.iter().map(|interest| (interest.clone(), 1)).collect());
        Place { node: self, interests, number }
    }

    /// Returns whether any node's clients wait to pop from a key.
    pub(crate) fn has_line(&self, name: &[u8]) -> bool {
        let tables = self.interests.tables();
        let waits = |table: &Table| {
            [CellKind::Item, CellKind::Score].into_iter().any(|kind| table.places(name, kind).next().is_some())
        };
        waits(&tables.own) || tables.peers.values().any(waits)
    }

    /// Counts the clients of other nodes that are ahead of a place, for a key with elements. It wakes those that cannot see them.
    /// Nobody waits for another zone.
    pub(crate) fn yield_to_peers(&self, name: &[u8], kind: CellKind, place: u64) -> usize {
        if !self.interests.has_pops() || self.is_standalone() {
            return 0;
        }
        let view = self.view();
        let replicas = view.replicas(self.slots.partition_of_stored(name));
        let mut all_ahead = 0;
        for (peer, table) in self
            .interests
            .tables()
            .peers
            .iter()
            .filter(|(peer, _)| view.alive.contains(peer) && !view.is_remote(**peer))
        {
            let ahead = table.places(name, kind).take_while(|other| *other < place).count();
            if ahead > 0 && !replicas.contains(*peer) {
                self.peers.send(*peer, &PeerFrame::Interests(InterestNews::Wake(name.to_vec())));
            }
            all_ahead += ahead;
        }
        all_ahead
    }
}
