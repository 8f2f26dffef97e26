//! No node shows a part of a document as the whole, or an existing document as absent. It may refuse the read instead.
//!
//! A document is several cells, so a stand-in, an owner that catches up or bootstraps, and the target of a move each hold a part at times.

use fastrand::Rng;
use replica::Settings;
use serde_json::{Value, json};

use crate::cluster::{Cluster, PAGE_BYTES};
use crate::network::Quality;
use crate::paths::Paths;
use crate::{in_parallel, moves};

const NODES: usize = 5;
const TOTAL: i64 = 1_000;
const ROUND_MS: u64 = 1_200;

struct Run {
    cluster: Cluster,
    rng: Rng,
    log: Vec<String>,
    whole_replies: usize,
}

impl Run {
    fn command(&mut self, node: usize, command: &str) -> String {
        let reply = self.cluster.run(node, command).reply.concat();
        self.log.push(format!("{:>6} ms  {node}: {command:.80} => {reply:.80}", self.cluster.now_ms()));
        reply
    }

    fn write(&mut self) {
        let (node, amount) = (self.rng.usize(..NODES), self.rng.i64(1..100));
        let command = match self.rng.u8(..4) {
            // A large value makes a snapshot, which replaces the other parts.
            0 => format!("JSON.SET {{t}}s0 $.padding {}", json!([amount.to_string().repeat(3_000)])),
            1 => "JSON.COMPACT {t}s0".to_owned(),
            _ => format!("MULTI JSON.NUMINCRBY {{t}}s0 .ann -{amount} | JSON.NUMINCRBY {{t}}s0 .bob {amount}"),
        };
        self.command(node, &command);
    }

    /// Reads at every node, with the default quorum and with that of `READONLY`.
    fn read(&mut self) -> Result<(), ()> {
        for node in 0..NODES {
            let options = self.rng.choice(["", "DOT.WITH R 1 "]).unwrap();
            let reply = self.command(node, &format!("{options}JSON.GET {{t}}s0"));
            if reply == "-NOQUORUM" {
                continue;
            }
            let document: Value = serde_json::from_str(&reply).map_err(drop)?;
            let has_all_members = ["ann", "bob", "padding"].iter().all(|name| document.get(name).is_some());
            if !has_all_members || document["ann"].as_i64().unwrap() + document["bob"].as_i64().unwrap() != TOTAL {
                return Err(());
            }
            self.whole_replies += 1;
        }
        Ok(())
    }

    fn split(&mut self, nodes: &[usize]) {
        self.log.push(format!("cut {nodes:?}"));
        self.cluster.split(nodes);
    }

    /// Reads between the pages of a transfer, and cuts nodes off in the middle of it.
    fn read_between_pages(&mut self) -> Result<(), ()> {
        for _ in 0..6 {
            self.read()?;
            match self.rng.u8(..8) {
                0 => self.cut_anything(),
                1 | 2 => self.split(&[]),
                3 => self.write(),
                _ => {}
            }
            self.cluster.advance_to_next_page(ROUND_MS);
        }
        Ok(())
    }

    /// The first two nodes own nothing, so they stand in when they are cut off.
    fn cut_anything(&mut self) {
        let nodes: Vec<usize> = (0..NODES).filter(|_| self.rng.u8(..3) == 0).collect();
        self.split(&nodes);
    }

    fn settle(&mut self) -> Result<(), ()> {
        self.split(&[]);
        for _ in 0..50 {
            if !self.cluster.is_bootstrapping() && self.cluster.has_converged() {
                return Ok(());
            }
            self.cluster.advance(ROUND_MS);
        }
        self.log.push("the owners do not converge".to_owned());
        Err(())
    }

    fn check(&mut self) -> Result<(), ()> {
        self.command(NODES - 1, &format!("JSON.SET {{t}}s0 $ {}", json!({"ann": TOTAL, "bob": 0, "padding": []})));
        self.settle()?;
        for _ in 0..3 {
            self.cut_anything();
            for _ in 0..self.rng.u8(2..20) {
                self.write();
            }
            self.read()?;
            self.split(&[]);
            self.read_between_pages()?;
            self.settle()?;
            if self.rng.bool() {
                let owner = self.rng.usize(NODES - 3..NODES);
                self.log.push(format!("{owner} bootstraps"));
                self.cluster.replace_disk(owner);
            } else {
                self.log.push("move".to_owned());
                moves::there_and_back(&mut self.cluster, 0);
            }
            self.read_between_pages()?;
            self.settle()?;
        }
        Ok(())
    }
}

fn failure(seed: u64) -> Option<String> {
    let settings = Settings { answer_bytes: PAGE_BYTES[seed as usize % PAGE_BYTES.len()], ..Settings::default() };
    let mut cluster = Cluster::with(&[0; NODES], 1, Paths::of_seed(seed), settings);
    cluster.network.quality = Quality { message_ms: 2, page_ms: 30, ..Quality::default() };
    let mut run = Run { cluster, rng: Rng::with_seed(seed), log: Vec::new(), whole_replies: 0 };
    let holds = run.check().is_ok() && run.whole_replies > 50;
    (!holds).then(|| format!("seed {seed}:\n{}", run.log.join("\n")))
}

#[test]
fn document_is_shown_whole_through_netsplits_bootstraps_and_moves() {
    let failures = in_parallel(seeds::range(40), 1, failure);
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}
