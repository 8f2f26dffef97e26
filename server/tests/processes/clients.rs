//! Real clients against one node and against three, in RESP2 and RESP3: redis-py, ioredis, node-redis and redis-rs. And
//! what is built on them: Sidekiq, Bull, BullMQ, Celery, RQ, dramatiq, huey and limits.
//!
//! The programs are in `tests/clients`. `cargo xtask long` installs their libraries, and sets `PATH` and `NODE_PATH`.

mod redis_rs;
use std::process::Command;

use crate::support::{Process, stdout_of, three_nodes};

fn run_on_one_and_three_nodes(program: &str, script: &str) {
    let data = tempfile::tempdir().expect("a directory");
    let one = Process::serve(&data.path().join("one"), &[]);
    run(program, script, &[port(&one)]);
    let three = three_nodes(data.path());
    run(program, script, &three.each_ref().map(port));
}

fn port(node: &Process) -> &str {
    node.address.rsplit(':').next().unwrap_or_default()
}

fn run(program: &str, script: &str, arguments: &[&str]) {
    let path = format!("{}/tests/clients/{script}", env!("CARGO_MANIFEST_DIR"));
    // One that waits for a lost job fails.
    stdout_of(&Command::new("timeout").args(["180", program, &path]).args(arguments).output().expect("timeout runs"));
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

/// Two nodes that keep all keys in one slot.
fn two_nodes_with_one_slot(data: &std::path::Path) -> [Process; 2] {
    let first = Process::serve(&data.join("a"), &["--name", "a", "--one-slot"]);
    let second = Process::serve(&data.join("b"), &["--name", "b", "--join", &first.peer_address()]);
    [first, second]
}

#[test]
#[ignore = "needs Celery, RQ, dramatiq, huey and limits"]
fn python_job_queues_and_rate_limiters_work_on_a_one_slot_cluster() {
    let data = tempfile::tempdir().expect("a directory");
    let [_first, second] = two_nodes_with_one_slot(data.path());
    run("python3", "frameworks.py", &[port(&second)]);
}

#[test]
#[ignore = "needs BullMQ"]
fn bullmq_works_with_one_slot_or_a_hash_tag() {
    let data = tempfile::tempdir().expect("a directory");
    let [_first, second] = two_nodes_with_one_slot(&data.path().join("one"));
    run("node", "bullmq.js", &[port(&second), "bull"]);
    let three = three_nodes(data.path());
    run("node", "bullmq.js", &[port(&three[1]), "{bull}"]);
}

#[test]
#[ignore = "needs Bull and BullMQ"]
fn bull_and_bullmq_run_every_job_of_bulk_adds_flows_and_retries() {
    let data = tempfile::tempdir().expect("a directory");
    let [_first, second] = two_nodes_with_one_slot(&data.path().join("one"));
    run("node", "job_counts.js", &[port(&second), "bull"]);
    run("node", "job_counts.js", &[port(&Process::serve(&data.path().join("alone"), &[])), "bull"]);
    let three = three_nodes(data.path());
    run("node", "job_counts.js", &[port(&three[1]), "{bull}"]);
}

#[test]
#[ignore = "needs Sidekiq"]
fn sidekiq_runs_every_large_scheduled_or_retried_job() {
    let data = tempfile::tempdir().expect("a directory");
    let one = Process::serve(&data.path().join("alone"), &[]);
    run("ruby", "sidekiq_jobs.rb", &[port(&one)]);
    let [_first, second] = two_nodes_with_one_slot(data.path());
    run("ruby", "sidekiq_jobs.rb", &[port(&second)]);
}

#[test]
#[ignore = "needs Django and channels_redis"]
fn django_and_channels_run_with_their_documented_settings() {
    let data = tempfile::tempdir().expect("a directory");
    run("python3", "django_site.py", &[port(&Process::serve(data.path(), &[]))]);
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
