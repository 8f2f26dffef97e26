//! Job queues: the jobs that BullMQ and Sidekiq add and run each second. It needs the libraries of `cargo xtask long`.

use std::path::Path;
use std::process::Command;

use crate::servers::{connect, dotted, redis};
use crate::{Filter, REDIS_PORT};

pub(crate) fn run(chosen: &Filter, directory: &Path) {
    for (name, program, script) in [("jobs-bullmq", "node", "bullmq.js"), ("jobs-sidekiq", "ruby", "sidekiq.rb")] {
        if !chosen.has(name) {
            continue;
        }
        let (_node, port, _) = dotted(&directory.join(name).join("one"), &["--durability", "interval"]);
        let _redis = redis(&directory.join(name), "everysec", REDIS_PORT);
        let pairs = (0..3)
            .map(|_| Ok([jobs_per_second(program, script, port)?, jobs_per_second(program, script, REDIS_PORT)?]));
        match pairs.collect::<Result<Vec<_>, String>>() {
            Ok(mut pairs) => {
                pairs.sort_by(|one, other| (one[0] / one[1]).total_cmp(&(other[0] / other[1])));
                let [ours, theirs] = pairs[1];
                println!("{name}\t{ours:.0}/s\t{theirs:.0}/s\t{:.2}", ours / theirs);
            }
            Err(why) => eprintln!("{name} was not measured: {why}"),
        }
    }
}

fn jobs_per_second(program: &str, script: &str, port: u16) -> Result<f64, String> {
    connect(port).run("FLUSHALL");
    let script = format!("{}/benches/jobs/{script}", env!("CARGO_MANIFEST_DIR"));
    let output =
        Command::new(program).args([script, port.to_string()]).output().map_err(|why| format!("{program}: {why}"))?;
    String::from_utf8_lossy(&output.stdout)
        .trim()
        .parse()
        .map_err(|_| String::from_utf8_lossy(&output.stderr).into_owned())
}
