//! Sends mixed traffic to running nodes, for the profile with which `server/deploy/build-with-profile` optimizes the server.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::thread;

use crate::shell::Outcome;

const REQUESTS: &str = include_str!("training.txt");
/// For each connection, the most requests in one pipeline. With 0 it sends one command at a time.
const DEPTHS: [u64; 8] = [0, 0, 0, 1, 3, 12, 24, 100];
const REQUESTS_PER_CONNECTION: u64 = 12_000;
const USERS: u64 = 30_000;
const PRODUCTS: u64 = 4_000;

/// Runs the traffic, with the connections spread over the nodes at these addresses.
pub(crate) fn train(addresses: &[&str]) -> Outcome {
    let mut setup = Client::connect(addresses[0], 0)?;
    setup.exchange(&["DEL audit".to_owned(), "XGROUP CREATE audit billing 0 MKSTREAM".to_owned()])?;
    let requests = &weighted_requests()?;
    thread::scope(|scope| {
        let mut connections = Vec::new();
        for (index, depth) in DEPTHS.into_iter().enumerate() {
            let mut client = Client::connect(addresses[index % addresses.len()], index as u64)?;
            connections.push(scope.spawn(move || client.run(requests, depth).map_err(|why| why.to_string())));
        }
        for connection in connections {
            connection.join().map_err(|_| "a connection has panicked")??;
        }
        Ok(())
    })
}

/// Returns each request as often as its weight says.
fn weighted_requests() -> Outcome<Vec<&'static str>> {
    let mut requests = Vec::new();
    for line in REQUESTS.lines().filter(|line| !line.starts_with('#')) {
        let (weight, commands) = line.split_once(' ').ok_or("a request has no weight")?;
        requests.extend(std::iter::repeat_n(commands, weight.parse()?));
    }
    Ok(requests)
}

struct Client {
    stream: BufReader<TcpStream>,
    /// The state of a linear congruential generator, so that every build has the same traffic.
    random: u64,
}

impl Client {
    fn connect(address: &str, seed: u64) -> Outcome<Self> {
        let stream = TcpStream::connect(address).map_err(|why| format!("cannot connect to {address}: {why}"))?;
        stream.set_nodelay(true)?;
        Ok(Self { stream: BufReader::new(stream), random: seed })
    }

    fn below(&mut self, end: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % end
    }

    fn run(&mut self, requests: &[&str], depth: u64) -> Outcome {
        let mut sent = 0;
        while sent < REQUESTS_PER_CONNECTION {
            let count = 1 + self.below(depth.max(1));
            // Most pipelines come from a loop over one kind of request.
            let is_loop = self.below(3) > 0;
            let mut request = requests[self.below(requests.len() as u64) as usize];
            let mut commands = Vec::new();
            for _ in 0..count {
                commands.extend(self.fill(request).split("; ").map(str::to_owned));
                if !is_loop {
                    request = requests[self.below(requests.len() as u64) as usize];
                }
            }
            for pipeline in commands.chunks(if depth == 0 { 1 } else { commands.len() }) {
                self.exchange(pipeline)?;
            }
            sent += count;
        }
        Ok(())
    }

    /// Replaces the placeholders of a request.
    fn fill(&mut self, request: &str) -> String {
        let user = self.below(USERS);
        let mut parts = request.split('%');
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (placeholder, rest) = part.split_at(1);
            text += &match placeholder {
                "u" => user.to_string(),
                "p" => self.below(PRODUCTS).to_string(),
                "s" => self.below(10_000).to_string(),
                "v" => {
                    let longest = if self.below(20) == 0 { 4_000 } else { 200 };
                    "x".repeat(1 + self.below(longest) as usize)
                }
                _ => self.below(1 << 30).to_string(),
            };
            text += rest;
        }
        text
    }

    /// Sends a pipeline and reads its replies.
    fn exchange(&mut self, commands: &[String]) -> Outcome {
        let mut bytes = Vec::new();
        for command in commands {
            write!(bytes, "*{}\r\n", command.split(' ').count())?;
            for word in command.split(' ') {
                write!(bytes, "${}\r\n{word}\r\n", word.len())?;
            }
        }
        self.stream.get_mut().write_all(&bytes)?;
        for command in commands {
            self.skip_reply().map_err(|why| format!("{command:.60}: {why}"))?;
        }
        Ok(())
    }

    /// Reads one reply. An error fails the training, which would otherwise profile the wrong code.
    fn skip_reply(&mut self) -> Outcome {
        let mut line = String::new();
        self.stream.read_line(&mut line)?;
        let (kind, rest) = line.trim_end().split_at_checked(1).ok_or("the node has closed the connection")?;
        // A null has the length -1.
        match (kind, rest.parse::<usize>()) {
            ("-", _) => return Err(rest.into()),
            ("$", Ok(len)) => self.stream.read_exact(&mut vec![0; len + 2])?,
            ("*", Ok(count)) => (0..count).try_for_each(|_| self.skip_reply())?,
            _ => {}
        }
        Ok(())
    }
}
