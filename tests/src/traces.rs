//! Every configuration of the simulator, with several partitions. A change that keeps their traces has changed no behaviour.

use replica::sim::{Plan, Scene, Sickness};

use crate::shoppers::{self, Shoppers};
use crate::workload::{Mix, Workload};

const OTHER_PARTITIONS: u8 = 2;

const SICKNESSES: [Sickness; 9] = [
    Sickness::Paused,
    Sickness::Suspended,
    Sickness::Deaf,
    Sickness::Mute,
    Sickness::CutOff,
    Sickness::SlowDisk,
    Sickness::HangingDisk,
    Sickness::FullDisk,
    Sickness::Restart,
];

/// The result of one configuration under one seed.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Traced {
    /// The name of the configuration.
    pub name: String,
    /// See [`Outcome::trace`](crate::Outcome::trace).
    pub trace: u64,
    /// The violated invariant, if any.
    pub violation: Option<String>,
}

fn configurations() -> [(&'static str, Mix, Plan); 16] {
    let three = || Plan { calm_ms: 30_000, ..Plan::default() };
    let five = || Plan { nodes: 5, ..three() };
    let two_zones = || Plan { zones: 2, calm_ms: 60_000, ..five() };
    [
        ("three", Mix::Everything, three()),
        ("five", Mix::Everything, five()),
        ("join", Mix::Everything, Plan { join: true, ..three() }),
        ("automatic", Mix::Everything, Plan { nodes: 4, join: true, automatic: true, ..three() }),
        ("layouts", Mix::Everything, Plan { layouts: true, ..five() }),
        ("zones", Mix::Everything, Plan { nodes: 4, replicas: 4, ..two_zones() }),
        ("zones-upgrades", Mix::Everything, Plan { upgrades: true, ..two_zones() }),
        ("upgrades", Mix::Everything, Plan { upgrades: true, ..five() }),
        ("copies", Mix::Everything, Plan { copies: true, ..three() }),
        ("rot", Mix::Everything, Plan { rot: true, ..three() }),
        ("limits", Mix::Large, Plan { limits: true, ..three() }),
        ("counters", Mix::Counters, three()),
        ("patches", Mix::HotString, three()),
        ("handover", Mix::Everything, Plan { scene: Some(Scene::Handover), ..five() }),
        ("bridge", Mix::Everything, Plan { scene: Some(Scene::Bridge), ..three() }),
        ("relapse", Mix::Counters, Plan { scene: Some(Scene::Relapse), ..five() }),
    ]
}

/// Runs every configuration, and every sickness under every workload, with one seed.
#[must_use]
pub fn run_all(seed: u64) -> Vec<Traced> {
    let mut all = Vec::new();
    for (name, mix, plan) in configurations() {
        let mut clients = Workload::new(mix).with_other_partitions(OTHER_PARTITIONS);
        let outcome = replica::sim::run(seed, &plan, &mut clients);
        all.push(Traced { name: name.to_owned(), trace: outcome.trace, violation: outcome.violation });
    }
    for sickness in SICKNESSES {
        for workload in shoppers::Workload::ALL {
            let served = Shoppers::new(workload, OTHER_PARTITIONS).run(seed, sickness);
            let name = format!("{sickness:?}-{workload:?}");
            all.push(Traced { name, trace: served.trace, violation: served.violation });
        }
    }
    all
}
