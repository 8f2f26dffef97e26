//! Drives servers with redis-benchmark.

use std::process::Command;
use std::time::Instant;

use futures_util::future::try_join_all;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::resp_client::request;
use crate::servers::{Server, cpu_seconds};

/// Server processes, and the ports that share the clients.
pub(crate) type Side<'a> = (&'a [&'a Server], &'a [u16]);

/// The parameters of a redis-benchmark run.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    pub(crate) command: &'static str,
    pub(crate) pipeline: u32,
    pub(crate) value_bytes: u32,
    pub(crate) keys: u32,
    pub(crate) clients: u32,
    pub(crate) requests: u32,
    /// With `Some`, our own clients send the writes, and wait for a replica after every so many of them, or with 0 never.
    pub(crate) wait_every: Option<(u32, Wait)>,
}

#[derive(Clone, Copy)]
pub(crate) enum Wait {
    Received,
    Synced,
}

/// The result of a run.
#[derive(Clone, Copy, Default)]
pub(crate) struct Measured {
    pub(crate) per_second: f64,
    pub(crate) p99_ms: f64,
}

impl Load {
    pub(crate) fn new(command: &'static str, pipeline: u32) -> Self {
        let requests = if pipeline == 1 { 60_000 } else { 360_000 };
        Self { command, pipeline, value_bytes: 100, keys: 100_000, clients: 51, requests, wait_every: None }
    }

    /// Writes the keys that this load reads.
    pub(crate) fn fill(self, ports: [u16; 2]) {
        for port in ports.into_iter().filter(|_| self.command == "get") {
            Self { command: "set", pipeline: 16, requests: 4 * self.keys, ..self }.run(port);
        }
    }

    /// Runs both sides in turns, as a shared machine's speed drifts, and prints the pair with the median ratio.
    pub(crate) fn compare(self, name: &str, ours: Side<'_>, theirs: Side<'_>) {
        // A reply of ours has waited for a second node already.
        let our_load = Self { wait_every: self.wait_every.map(|(_, wait)| (0, wait)), ..self };
        let mut pairs = [(); 3].map(|()| [our_load.shared_by(ours), self.shared_by(theirs)]);
        let ratio = |[(ours, _), (theirs, _)]: &[(Measured, f64); 2]| ours.per_second / theirs.per_second;
        pairs.sort_by(|one, other| ratio(one).total_cmp(&ratio(other)));
        let [(ours, our_cpu), (theirs, their_cpu)] = pairs[1];
        println!("{name}\t{:.0}/s\t{:.0}/s\t{:.2}", ours.per_second, theirs.per_second, ratio(&pairs[1]));
        println!("p99-{name}\t{:.1} ms\t{:.1} ms\t{:.2}", ours.p99_ms, theirs.p99_ms, ours.p99_ms / theirs.p99_ms);
        println!("cpu-{name}\t{our_cpu:.2} us\t{their_cpu:.2} us\t{:.2}", our_cpu / their_cpu);
    }

    /// Returns the total rate with the worst p99, and the servers' microseconds of CPU per command.
    fn shared_by(self, (servers, ports): Side<'_>) -> (Measured, f64) {
        let cpu = || servers.iter().map(|server| cpu_seconds(server.0.id())).sum::<f64>();
        let (before, parts) = (cpu(), ports.len() as u32);
        let share = Self { clients: self.clients / parts, requests: self.requests / parts, ..self };
        let total = std::thread::scope(|scope| {
            let running: Vec<_> = ports.iter().map(|port| scope.spawn(move || share.run(*port))).collect();
            let results = running.into_iter().map(|run| run.join().expect("redis-benchmark runs"));
            results.fold(Measured::default(), |sum, one| Measured {
                per_second: sum.per_second + one.per_second,
                p99_ms: sum.p99_ms.max(one.p99_ms),
            })
        });
        (total, (cpu() - before) * 1e6 / f64::from(self.requests))
    }

    pub(crate) fn run(self, port: u16) -> Measured {
        if let Some((every, wait)) = self.wait_every {
            return self.run_with_waits(port, every, wait);
        }
        let numbers = [
            ("-p", u32::from(port)),
            ("-c", self.clients),
            ("-P", self.pipeline),
            ("-n", self.requests),
            ("-d", self.value_bytes),
            ("-r", self.keys),
        ];
        let mut command = Command::new("redis-benchmark");
        for (flag, number) in numbers {
            command.args([flag, &number.to_string()]);
        }
        let output = command.args(["-t", self.command, "--csv"]).output().expect("redis-benchmark is installed");
        let text = String::from_utf8_lossy(&output.stdout).replace('"', "");
        let column = |name: &str| {
            let mut columns = text.lines().next()?.split(',').zip(text.lines().last()?.split(','));
            columns.find(|(heading, _)| *heading == name)?.1.parse().ok()
        };
        let figure = |name: &str| column(name).unwrap_or_else(|| panic!("redis-benchmark printed {text}"));
        Measured { per_second: figure("rps"), p99_ms: figure("p99_latency_ms") }
    }

    /// Sends writes with waits between them, which redis-benchmark cannot. The p99 is that of whole pipelines.
    fn run_with_waits(self, port: u16, every: u32, wait: Wait) -> Measured {
        let value = "x".repeat(self.value_bytes as usize);
        let (wait, lines_of_wait) = match wait {
            Wait::Received => (request(&["WAIT", "1", "0"]), 1),
            Wait::Synced => (request(&["WAITAOF", "1", "1", "0"]), 3),
        };
        let client = async || {
            let mut stream = BufReader::new(TcpStream::connect(("127.0.0.1", port)).await?);
            let (mut times, mut line) = (Vec::new(), Vec::new());
            for _ in 0..self.requests / self.clients / self.pipeline {
                let (mut commands, mut replies) = (Vec::<u8>::new(), self.pipeline);
                for number in 1..=self.pipeline {
                    let key = format!("{}:{:012}", self.command, fastrand::u32(..self.keys));
                    commands.extend(match self.command {
                        "incr" => request(&["INCR", &key]),
                        "set-nx" => request(&["SET", &key, &value, "NX"]),
                        _ => request(&["SET", &key, &value]),
                    });
                    if number.is_multiple_of(every) {
                        commands.extend(&wait);
                        replies += lines_of_wait;
                    }
                }
                let sent = Instant::now();
                AsyncWriteExt::write_all(&mut stream, &commands).await?;
                for _ in 0..replies {
                    line.clear();
                    stream.read_until(b'\n', &mut line).await?;
                    assert!(matches!(line.first(), Some(b'+' | b':' | b'*' | b'$')), "{}", line.escape_ascii());
                }
                times.push(sent.elapsed());
            }
            std::io::Result::Ok(times)
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().expect("a runtime starts");
        let began = Instant::now();
        let times = runtime.block_on(try_join_all((0..self.clients).map(|_| client())));
        let (took, mut times) = (began.elapsed(), times.expect("the server answers").concat());
        times.sort();
        let per_second = times.len() as f64 * f64::from(self.pipeline) / took.as_secs_f64();
        Measured { per_second, p99_ms: times[times.len() * 99 / 100].as_secs_f64() * 1e3 }
    }
}
