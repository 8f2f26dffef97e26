//! Real clients against one node and against three, in RESP2 and RESP3: redis-py, ioredis, node-redis and redis-rs. And
//! what is built on them: Sidekiq, Bull, BullMQ, Celery, RQ, dramatiq, huey and limits.
//!
//! The programs are in `tests/clients`. `cargo xtask long` installs their libraries, and sets `PATH` and `NODE_PATH`.

mod redis_rs;
mod sentinel;

use std::process::Command;

use crate::support::{Process, Restartable, stdout_of, three_nodes, three_nodes_with};

fn run_on_one_and_three_nodes(program: &str, script: &str) {
    let data = tempfile::tempdir().expect("a directory");
    let one = Process::serve(&data.path().join("one"), &[]);
    run(program, script, &[port(&one)]);
    let three = three_nodes_with(data.path(), &["--announce-cluster", "1"]);
    run(program, script, &three.each_ref().map(port));
}

fn port(node: &Process) -> &str {
    node.address.rsplit(':').next().unwrap_or_default()
}

fn run(program: &str, script: &str, arguments: &[&str]) {
    let path = format!("{}/tests/clients/{script}", env!("CARGO_MANIFEST_DIR"));
    // One that waits for a lost job fails.
    stdout_of(&Command::new("timeout").args(["300", program, &path]).args(arguments).output().expect("timeout runs"));
}

#[test]
#[ignore = "needs redis-py"]
fn redis_py_works_on_one_node_and_on_three() {
    run_on_one_and_three_nodes("python3", "redis_py.py");
}

#[test]
#[ignore = "needs ioredis"]
fn ioredis_works_on_one_node_and_on_three() {
    run_on_one_and_three_nodes("node", "ioredis.js");
}

#[test]
#[ignore = "needs node-redis"]
fn node_redis_works_on_one_node_and_on_three() {
    run_on_one_and_three_nodes("node", "node_redis.js");
}

#[test]
#[ignore = "needs Celery, RQ, dramatiq, huey and limits"]
fn python_job_queues_and_rate_limiters_work_on_three_nodes() {
    let data = tempfile::tempdir().expect("a directory");
    run("python3", "frameworks.py", &[port(&three_nodes(data.path())[1])]);
}

#[test]
#[ignore = "scenarios: needs Celery, RQ, dramatiq, huey and limits"]
fn python_job_queues_start_on_a_new_cluster_with_a_node_down() {
    let data = tempfile::tempdir().expect("a directory");
    let [first, second, _third] = three_nodes(data.path());
    drop(first);
    second.client().until("DOT.LAYOUT SHOW", |shown| shown.contains("alive\n0"));
    run("python3", "frameworks.py", &[port(&second)]);
}

#[test]
#[ignore = "needs BullMQ"]
fn bullmq_works_on_three_nodes_with_or_without_a_hash_tag() {
    let data = tempfile::tempdir().expect("a directory");
    let three = three_nodes(data.path());
    ["{bull}", "bull"].into_iter().for_each(|prefix| run("node", "bullmq.js", &[port(&three[1]), prefix]));
}

/// Runs five frameworks at a node, and calls `meanwhile` once each has had some jobs.
fn run_steady_jobs<T>(node: &Process, meanwhile: impl FnOnce() -> T) {
    const FRAMEWORKS: [(&str, &str, &str); 5] = [
        ("python3", "steady_jobs.py", "celery"),
        ("python3", "steady_jobs.py", "rq"),
        ("python3", "steady_jobs.py", "channels"),
        ("node", "steady_jobs.js", "bullmq"),
        ("ruby", "steady_jobs.rb", "sidekiq"),
    ];
    std::thread::scope(|scope| {
        let programs =
            FRAMEWORKS.map(|(program, script, name)| scope.spawn(move || run(program, script, &[port(node), name])));
        let mut client = node.client();
        let mut progress =
            || FRAMEWORKS.map(|(.., name)| client.run(&format!("GET progress:{name}")).parse().unwrap_or(0));
        let mut wait_for_jobs = || {
            let before = progress();
            let is_behind = |now: [u32; 5]| now.into_iter().zip(before).any(|(now, before)| now < before + 40);
            while is_behind(progress()) && !programs.iter().any(|program| program.is_finished()) {
                std::thread::sleep(std::time::Duration::from_millis(50));
            }
        };
        wait_for_jobs();
        let _nodes = meanwhile();
        wait_for_jobs();
        node.client().run("SET stop 1");
        programs.into_iter().for_each(|program| program.join().expect("every job runs once"));
    });
}

#[test]
#[ignore = "scenarios: needs Celery, RQ, channels_redis, BullMQ and Sidekiq"]
fn five_frameworks_run_every_job_once_on_three_nodes_and_on_one_that_grows_to_three() {
    let data = tempfile::tempdir().expect("a directory");
    let join = |first: &Process, place: &str| {
        let nodes = ["b", "c"]
            .map(|name| Process::serve(&data.path().join(place).join(name), &["--join", &first.peer_address()]));
        let has_all = |shown: &str, what: &str| shown.matches(what).count() == 3;
        first.client().until("DOT.LAYOUT SHOW", |it| has_all(it, "alive\n1") && has_all(it, "serving\n1024"));
        nodes
    };
    let first = Process::serve(&data.path().join("growing/a"), &[]);
    run_steady_jobs(&first, || join(&first, "growing"));
    let first = Process::serve(&data.path().join("three/a"), &[]);
    run_steady_jobs(&join(&first, "three")[0], || ());
}

#[test]
#[ignore = "scenarios: needs Bull and BullMQ"]
fn bull_and_bullmq_run_every_job_of_bulk_adds_flows_and_retries() {
    let data = tempfile::tempdir().expect("a directory");
    run("node", "job_counts.js", &[port(&Process::serve(&data.path().join("alone"), &[])), "bull"]);
    let three = three_nodes(data.path());
    ["{bull}", "bull"].into_iter().for_each(|prefix| run("node", "job_counts.js", &[port(&three[1]), prefix]));
}

#[test]
#[ignore = "needs Sidekiq"]
fn sidekiq_runs_every_large_scheduled_or_retried_job() {
    let data = tempfile::tempdir().expect("a directory");
    let one = Process::serve(&data.path().join("alone"), &[]);
    run("ruby", "sidekiq_jobs.rb", &[port(&one)]);
    run("ruby", "sidekiq_jobs.rb", &[port(&three_nodes(data.path())[1])]);
}

#[test]
#[ignore = "needs Django and channels_redis"]
fn django_and_channels_run_with_their_documented_settings() {
    let data = tempfile::tempdir().expect("a directory");
    run("python3", "django_site.py", &[port(&Process::serve(&data.path().join("alone"), &[]))]);
    run("python3", "django_site.py", &[port(&three_nodes(data.path())[1])]);
}

#[test]
#[ignore = "needs redis-py"]
fn redis_py_json_commands_work() {
    run_on_one_and_three_nodes("python3", "redis_py_json.py");
}

#[test]
#[ignore = "needs node-redis"]
fn node_redis_json_commands_work() {
    run_on_one_and_three_nodes("node", "node_redis_json.js");
}

#[test]
#[ignore = "scenarios: needs Celery, RQ, BullMQ and redis-py"]
fn queues_and_a_lock_outlive_a_frozen_node_and_a_rolling_restart() {
    const PROGRAMS: [(&str, &str, &str); 4] = [
        ("python3", "jobs_under_faults.py", "celery"),
        ("python3", "jobs_under_faults.py", "rq"),
        ("python3", "jobs_under_faults.py", "lock"),
        ("node", "jobs_under_faults.js", "bullmq"),
    ];
    let mut cluster = Restartable::start(&["--close-on-noquorum", "1"]);
    assert_eq!(cluster.nodes[0].client().run("DOT.SLOTS GATHER ALL"), "OK");
    let signals = tempfile::tempdir().expect("a directory");
    let directory = signals.path().to_str().expect("a name in UTF-8");
    let port = &port(&cluster.nodes[0]).to_owned();
    std::thread::scope(|scope| {
        let programs =
            PROGRAMS.map(|(program, script, name)| scope.spawn(move || run(program, script, &[port, directory, name])));
        let wait_for_jobs = || {
            for (.., name) in PROGRAMS {
                let done = || std::fs::read_to_string(signals.path().join(name)).unwrap_or_default().lines().count();
                let before = done();
                while done() < before + 3 && !programs.iter().any(|program| program.is_finished()) {
                    std::thread::sleep(std::time::Duration::from_millis(50));
                }
            }
        };
        for at in 0..3 {
            wait_for_jobs();
            cluster.freeze(at, std::time::Duration::from_secs(4));
        }
        for at in 0..3 {
            wait_for_jobs();
            cluster.restart(at);
        }
        wait_for_jobs();
        std::fs::write(signals.path().join("stop"), "").expect("it writes");
    });
}

/// The frameworks of [`jobs_through_a_netsplit`], each with its program and its script.
const SPLIT_FRAMEWORKS: [(&str, &str, &str); 4] = [
    ("bullmq", "node", "split_jobs.js"),
    ("redlock", "node", "split_jobs.js"),
    ("celery", "python3", "split_jobs.py"),
    ("sidekiq", "ruby", "split_jobs.rb"),
];

/// Has workers on both sides of a netsplit, and offers jobs before it, on each side and after it. Returns for each framework the jobs that
/// were acknowledged and those that have run, in order. A seat of Redlock runs when it is granted, and is offered on every side.
fn jobs_through_a_netsplit(flags: &[&str]) -> [(Vec<String>, Vec<String>); 4] {
    let data = tempfile::tempdir().expect("a directory");
    let nodes = three_nodes_with(data.path(), flags);
    let directory = data.path().to_str().expect("a name in UTF-8");
    let lines = |name: &str, file: &str| {
        let text = std::fs::read_to_string(data.path().join(format!("{name}.{file}"))).unwrap_or_default();
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    let run_all = |node: &Process, task: &str| {
        std::thread::scope(|scope| {
            for (name, program, script) in SPLIT_FRAMEWORKS {
                scope.spawn(move || run(program, script, &[port(node), directory, name, task]));
            }
        });
    };
    let await_jobs = || {
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(40);
        let is_behind = |name: &str| lines(name, "ran").len() < lines(name, "acknowledged").len();
        while SPLIT_FRAMEWORKS.iter().any(|(name, ..)| is_behind(name)) && std::time::Instant::now() < deadline {
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
        // A job whose end is not recorded before the netsplit may run again.
        std::thread::sleep(std::time::Duration::from_secs(1));
    };
    std::thread::scope(|scope| {
        for node in &nodes[..2] {
            scope.spawn(move || run_all(node, "work"));
        }
        run_all(&nodes[0], "before");
        await_jobs();
        assert_eq!(nodes[0].client().run("DOT.FAULT CUT a"), "OK");
        nodes[0].client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 1);
        run_all(&nodes[0], "minority");
        run_all(&nodes[1], "majority");
        nodes.iter().for_each(|node| _ = node.client().run("DOT.FAULT HEAL"));
        crate::support::until_synced(&nodes.each_ref());
        run_all(&nodes[0], "after");
        await_jobs();
        std::fs::write(data.path().join("stop"), "").expect("it writes");
    });
    SPLIT_FRAMEWORKS.map(|(name, ..)| (lines(name, "acknowledged"), lines(name, "ran")))
}

#[test]
#[ignore = "needs BullMQ, Redlock, Celery and Sidekiq"]
fn every_acknowledged_job_runs_once_and_no_lock_has_two_holders_through_a_netsplit() {
    for ((name, ..), (acknowledged, ran)) in SPLIT_FRAMEWORKS.into_iter().zip(jobs_through_a_netsplit(&[])) {
        assert_eq!(ran, acknowledged, "{name}");
        assert!(ran.is_sorted_by(|one, next| one < next), "{name} has run one twice: {ran:?}");
        assert!(ran.len() >= if name == "redlock" { 20 } else { 30 }, "{name} has only {ran:?}");
    }
}

#[test]
#[ignore = "scenarios: needs BullMQ, Redlock, Celery and Sidekiq"]
fn redlock_has_two_holders_in_a_netsplit_if_each_side_decides() {
    let [_, (granted, _), ..] = jobs_through_a_netsplit(&["--conditional-quorum", "0"]);
    assert!(granted.windows(2).any(|pair| pair[0] == pair[1]));
}

#[test]
#[ignore = "needs redis-py"]
fn redis_py_caches_on_the_client() {
    run_on_one_and_three_nodes("python3", "redis_py_cache.py");
}
