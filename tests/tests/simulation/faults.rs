//! Some hundred seeds of the simulator, and the proof that its oracle sees what it should: with a guard taken out
//! some seed must fail. More seeds: `cargo run --release -p dotted-tests --bin simulate -- --seeds 10000`.

use simulator::{Fault, Plan, Sabotage, Scene, run, run_counting, run_last_writer_wins, run_patching};

fn assert_safe(plan: &Plan, seed_count: u64) {
    let (mut acknowledged, mut jobs) = (0, 0);
    for seed in seeds::range(seed_count) {
        let outcome = run(seed, plan);
        let join = if plan.join { " --join" } else { "" };
        let automatic = if plan.automatic { " --automatic" } else { "" };
        let layouts = if plan.layouts { " --layouts" } else { "" };
        let copies = if plan.copies { " --copies" } else { "" };
        let upgrades = if plan.upgrades { " --upgrades" } else { "" };
        let limits = if plan.limits { " --limits --calm 30" } else { "" };
        let rot = if plan.rot { " --rot" } else { "" };
        let scene = plan.scene.map(|scene| format!(" --scene {scene:?}").to_lowercase()).unwrap_or_default();
        let nodes = plan.nodes;
        assert_eq!(
            outcome.violation, None,
            "seed {seed}; replay: simulate --seeds 1 --from {seed} --nodes {nodes}{join}{automatic}{layouts}{copies}{upgrades}{limits}{rot}{scene}"
        );
        acknowledged += outcome.acknowledged;
        jobs += outcome.jobs;
    }
    if seeds::are_full() {
        assert!(acknowledged > 1_000, "a run in which nothing was acknowledged proves nothing");
        assert!(jobs > 0, "no request ran as a job");
    }
}

fn assert_caught(sabotage: Sabotage, plan: Plan) {
    let plan = Plan { sabotage: Some(sabotage), ..plan };
    assert!((0..300).any(|seed| run(seed, &plan).violation.is_some()), "{sabotage:?} went unnoticed");
}

#[test]
fn three_nodes_lose_no_acknowledged_write_and_revive_no_removed_value() {
    assert_safe(&Plan::default(), 60);
}

#[test]
fn no_write_is_lost_in_a_cluster_of_mixed_releases() {
    assert_safe(&Plan { upgrades: true, nodes: 5, ..Plan::default() }, 30);
}

#[test]
fn no_write_is_lost_during_automatic_layout_commits() {
    assert_safe(&Plan { nodes: 4, join: true, automatic: true, ..Plan::default() }, 20);
}

#[test]
fn no_write_is_lost_while_a_fourth_node_joins_and_replaces_an_owner() {
    assert_safe(&Plan { join: true, ..Plan::default() }, 40);
}

#[test]
fn no_increment_is_lost_when_a_netsplit_interrupts_handoff() {
    let plan = Plan { scene: Some(Scene::Relapse), nodes: 5, troubled_ms: 20_000, ..Plan::default() };
    let mut stood_in = 0;
    for seed in seeds::range(20) {
        let outcome = run_counting(seed, &plan);
        assert_eq!(outcome.violation, None, "seed {seed}");
        stood_in += outcome.stood_in;
    }
    if seeds::are_full() {
        assert!(stood_in > 20, "too few writes went to stand-ins");
    }
}

#[test]
fn patches_of_a_large_string_give_the_same_value_on_every_owner() {
    for seed in seeds::range(60) {
        assert_eq!(
            run_patching(seed, &Plan::default()).0.violation,
            None,
            "replay: simulate --seeds 1 --from {seed} --patches"
        );
    }
}

#[test]
fn simulated_nodes_use_copy_reads_patches_splices_and_retractions() {
    let uses_all = |seed| {
        let (_, used) = run_patching(seed, &Plan::default());
        used.copy_reads > 0 && used.confirmed_reads > 0 && used.patches > 0 && used.splices > 0 && used.retractions > 0
    };
    assert!((0..40).any(uses_all));
}

#[test]
fn record_lost_from_one_disk_is_repaired_on_all_owners() {
    assert_safe(&Plan { rot: true, ..Plan::default() }, 30);
}

#[test]
fn no_write_is_lost_when_owners_lose_power_right_after_handoff() {
    assert_safe(&Plan { scene: Some(Scene::Handover), nodes: 5, ..Plan::default() }, 20);
}

#[test]
fn late_reply_to_an_owner_that_left_and_returned_revives_no_removed_value() {
    assert_safe(&Plan { scene: Some(Scene::Bridge), ..Plan::default() }, 30);
}

#[test]
fn a_seed_replays_exactly() {
    let plan = Plan { join: true, ..Plan::default() };
    assert_eq!(run(4711, &plan), run(4711, &plan));
    assert_ne!(run(4711, &plan).trace, run(4712, &plan).trace);
}

#[test]
fn oracle_catches_a_restart_under_the_old_incarnation() {
    assert_caught(Sabotage::SameIncarnation, Plan::default());
}

#[test]
fn oracle_catches_a_clock_stored_without_its_cells() {
    assert_caught(Sabotage::ClockWithoutCells, Plan::default());
}

#[test]
fn oracle_catches_a_delta_without_its_causal_context() {
    assert_caught(Sabotage::DeltaWithoutPast, Plan::default());
}

#[test]
fn oracle_catches_an_acknowledgement_before_the_flush() {
    assert_caught(Sabotage::AnswerUnflushed, Plan::default());
}

#[test]
#[ignore = "long: many steps"]
fn oracle_catches_a_copy_dropped_before_other_owners_have_it() {
    assert_caught(Sabotage::LyingClocks, Plan { join: true, ..Plan::default() });
}

#[test]
fn oracle_catches_last_writer_wins_losing_acknowledged_writes() {
    let verdict = (0..20).find_map(run_last_writer_wins).expect("it loses writes");
    assert!(verdict.contains("lost"), "{verdict}");
}

#[test]
fn zones_keep_every_invariant_with_local_requests() {
    for (nodes, zones, replicas) in [(3, 3, 3), (4, 2, 4), (5, 2, 3)] {
        let plan = Plan { nodes, zones, replicas, calm_ms: 40_000, ..Plan::default() };
        for seed in seeds::range(8) {
            assert_eq!(simulator::run(seed, &plan).violation, None, "seed {seed} of {plan:?}");
        }
    }
}

/// Only `cargo xtask exhaustive` runs these.
mod exhaustive {
    use super::*;

    #[test]
    #[ignore = "exhaustive: many seeds"]
    fn no_write_held_only_by_stand_ins_is_lost_and_handoff_empties_them() {
        let plan = Plan { nodes: 5, ..Plan::default() };
        assert_safe(&plan, 40);
        assert!((0..20).map(|seed| run(seed, &plan).stood_in).sum::<u64>() > 20, "nobody stood in for anybody");
    }

    #[test]
    #[ignore = "exhaustive: many seeds"]
    fn no_write_is_lost_while_a_cloned_node_runs_beside_its_original() {
        assert_safe(&Plan { copies: true, ..Plan::default() }, 60);
    }

    /// The limits are a thousandth of what they are: values, cells, keys' states and messages come near them.
    #[test]
    #[ignore = "exhaustive: many seeds"]
    fn no_write_is_lost_near_the_size_limits() {
        assert_safe(&Plan { limits: true, calm_ms: 30_000, ..Plan::default() }, 15);
    }

    #[test]
    #[ignore = "exhaustive: many seeds"]
    fn no_write_is_lost_when_layouts_are_committed_on_both_sides_of_a_netsplit() {
        assert_safe(&Plan { layouts: true, nodes: 5, ..Plan::default() }, 30);
    }

    /// A fault that never strikes tests nothing.
    #[test]
    #[ignore = "exhaustive: many seeds"]
    fn simulator_injects_every_fault_and_checks_majority_reads() {
        let (mut injected, mut compared) = (std::collections::BTreeMap::<Fault, u64>::new(), 0);
        let plans = [
            Plan { rot: true, ..Plan::default() },
            Plan { layouts: true, ..Plan::default() },
            Plan { copies: true, ..Plan::default() },
            Plan { upgrades: true, nodes: 5, zones: 2, ..Plan::default() },
        ];
        for (seed, plan) in plans.iter().flat_map(|plan| (0..20).map(move |seed| (seed, plan))) {
            let outcome = run(seed, plan);
            outcome.faults.into_iter().for_each(|(fault, times)| *injected.entry(fault).or_default() += times);
            compared += outcome.compared;
        }
        for fault in Fault::ALL {
            assert!(injected.contains_key(&fault), "{fault:?} never struck: {injected:?}");
        }
        assert!(compared > 50, "{compared} reads were held against what majorities had taken");
    }

    #[test]
    #[ignore = "exhaustive: a hundred nodes"]
    fn idle_node_in_a_cluster_of_100_gossips_only_with_neighbours_and_detects_failures() {
        let mut cluster = simulator::traffic::Idle::new(100);
        let traffic = cluster.measure(5);
        // Four heartbeats a second to each and to two more, and the failure detector's probes.
        assert!(
            traffic.sharers < 50.0 && traffic.gossip_messages < 4.0 * (traffic.sharers + 2.0) + 10.0,
            "{traffic:?}"
        );
        let noticed_ms = cluster.stop_and_continue();
        assert!(noticed_ms.iter().all(|ms| ms.is_some_and(|ms| ms < 6_000)), "{noticed_ms:?}");
    }
}

#[test]
#[ignore = "long: every configuration, twice"]
fn every_configuration_is_safe_with_several_partitions_and_replays_its_trace() {
    for seed in seeds::range(3) {
        let first = simulator::traces::run_all(seed);
        assert_eq!(first.iter().find(|run| run.violation.is_some()), None, "seed {seed}");
        assert_eq!(first, simulator::traces::run_all(seed), "seed {seed}");
    }
}
