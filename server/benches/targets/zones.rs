//! Three zones with and without 60 ms of round trip between them: local latency, visibility, and the loss of a zone.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::resp_client::Client;
use crate::servers::{Server, connect, dotted, wait_for, words};
use crate::{Filter, verdict};

const ONE_WAY: Duration = Duration::from_millis(30);
/// Target ratio of local latency with the delay to that without.
const LATENCY_RATIO: f64 = 1.5;
/// Target time, beyond the one-way delay, until a write is visible in another zone.
const VISIBLE_TIME: Duration = Duration::from_millis(20);
const COMMANDS: [&str; 3] = ["SET key:{} value", "GET key:{}", "INCR counter:{}"];

/// Starts a node for each letter, in the zone of that name.
fn cluster(directory: &Path, zones: &str, delay: Duration) -> Vec<(Server, u16)> {
    let (mut nodes, mut seed, delay) = (Vec::new(), String::new(), delay.as_millis().to_string());
    for at in 0..zones.len() {
        let mut flags = vec!["--durability", "interval", "--locality", "zone", "--replicas-per-zone", "2", "--faults"];
        flags.extend(["--zone", &zones[at..=at], "--zone-delay-ms", &delay]);
        flags.extend(["--join", &seed].into_iter().filter(|_| at > 0));
        let (node, port, peer) = dotted(&directory.join(format!("{zones}-{delay}-{at}")), &flags);
        nodes.push((node, port));
        seed = peer;
    }
    nodes.iter().for_each(|(_, port)| wait_for(*port, "\r\npartitions_serving:1024\r\n"));
    nodes
}

/// Returns the median and the p99.
fn quantiles(mut times: Vec<Duration>) -> [Duration; 2] {
    times.sort_unstable();
    [50, 99].map(|percent| times[times.len() * percent / 100])
}

fn time(client: &mut Client, command: &str, key: usize) -> Duration {
    let (command, began) = (words(&command.replace("{}", &key.to_string())), Instant::now());
    client.call(&command);
    began.elapsed()
}

pub(crate) fn run(chosen: &Filter, directory: &Path) {
    for (name, zones) in [("zones-3x1", "abc"), ("zones-2x2", "aabb")].into_iter().filter(|(name, _)| chosen.has(name))
    {
        let (mut far, near) = (cluster(directory, zones, ONE_WAY), cluster(directory, zones, Duration::ZERO));
        let mut clients = [&far, &near].map(|nodes| connect(nodes[0].1));
        for command in COMMANDS {
            // The clusters take turns, with a pause in which each finishes replicating.
            let mut times = [Vec::new(), Vec::new()];
            for round in 0..20 {
                let (client, times) = (&mut clients[round % 2], &mut times[round % 2]);
                times.extend((0..3_000).map(|key| time(client, command, key)));
                std::thread::sleep(4 * ONE_WAY);
            }
            let [far, near] = times.map(quantiles);
            for (quantile, (far, near)) in ["p50", "p99"].into_iter().zip(far.into_iter().zip(near)) {
                let (ratio, command) = (far.div_duration_f64(near), command[..4].trim().to_lowercase());
                println!(
                    "{name}-{command}-{quantile}\t{far:.1?}\t{near:.1?}\t{ratio:.2} {}",
                    verdict(ratio <= LATENCY_RATIO)
                );
            }
        }
        let mut other = connect(far[zones.len() - 1].1);
        let visible = (0..200).map(|key| {
            let began = Instant::now();
            clients[0].run(&format!("SET new:{key} v"));
            while other.run(&format!("EXISTS new:{key}")) != "1" {
                std::thread::sleep(Duration::from_micros(200));
            }
            began.elapsed()
        });
        let ([median, _], target) = (quantiles(visible.collect()), ONE_WAY + VISIBLE_TIME);
        println!("{name}-visible-p50\t{median:.1?}\ttarget {target:?}\t{}", verdict(median <= target));
        // An error reply ends the benchmark.
        far.truncate(2);
        let (began, mut times) = (Instant::now(), Vec::new());
        while began.elapsed() < Duration::from_secs(5) {
            times.push(time(&mut clients[0], COMMANDS[times.len() % 3], times.len() % 3_000));
        }
        println!("{name}-zone-lost\t{} commands, p99 {:.1?}\ttarget no error\tmet", times.len(), quantiles(times)[1]);
    }
}
