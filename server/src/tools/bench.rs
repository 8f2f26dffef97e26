//! `dotted bench`: a load generator. It measures latency at the client, from sending a command to reading its reply.
//!
//! Each client has its own connection, sends `--pipeline` commands at once, and waits for all their replies. All
//! clients share one thread, which competes for a core with a node on the same machine.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use hdrhistogram::Histogram;
use indicatif::ProgressBar;
use redis_protocol::resp2::decode::decode;
use redis_protocol::resp2::types::OwnedFrame;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::runtime::Builder;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::base::cold;
use crate::base::error::Error;
use crate::base::net::tls::Duplex;
use crate::tools::client::{Address, Argv, Client, ServerOptions, argv, argv_of, encode, select};
use crate::tools::progress::bar;
use crate::tools::table::{Table, print};

/// The timeout for a reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of one pipeline.
const PIPELINE_BYTES: u64 = 64 * 1024 * 1024;
/// The prefix of all benchmark keys.
const PREFIX: &str = "dotted-bench";
/// The batch size for writing keys before a run and removing them after it.
const PAGE_KEYS: u64 = 500;
/// The maximum number of members in a set, or fields in a hash.
const MEMBERS: u64 = 1_000;
/// The upper bound of the latency histogram.
const MAX_LATENCY_MICROS: u64 = 3_600_000_000;

/// A command that is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Measured {
    Ping,
    Set,
    Get,
    Incr,
    Lpush,
    Sadd,
    Hset,
    Zadd,
}

/// The flags of `dotted bench`.
#[derive(Args, Clone, Debug)]
pub(crate) struct BenchOptions {
    /// The commands to measure, one after another.
    #[arg(long, value_enum, value_delimiter = ',', default_values = ["set", "get", "incr"])]
    commands: Vec<Measured>,
    /// The number of connections.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    clients: u64,
    /// The number of commands that each client sends at once.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1_024))]
    pipeline: u64,
    /// The time to measure each command for, in seconds.
    #[arg(long, default_value_t = 5, conflicts_with = "requests", value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Send each command this many times, instead of for a fixed time.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    requests: Option<u64>,
    /// Set this timeout on each request (`DOT.WITH TIMEOUT`), and count the replies that arrive later.
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=600_000))]
    timeout_ms: Option<u64>,
    /// The size of each value.
    #[arg(long, default_value_t = 16, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(0..=crate::base::config::MAX_VALUE_BYTES))]
    value_bytes: u64,
    /// The number of keys to choose from at random.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    keys: u64,
    /// Keep the keys instead of removing them at the end.
    #[arg(long)]
    keep: bool,
    /// Print tab-separated values.
    #[arg(long)]
    tsv: bool,
    #[command(flatten)]
    server: ServerOptions,
}

impl Measured {
    fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Returns the key family that the command uses, if it takes a key.
    fn family(self) -> Option<&'static str> {
        match self {
            Measured::Ping => None,
            Measured::Set | Measured::Get => Some("string"),
            Measured::Incr => Some("number"),
            Measured::Lpush => Some("list"),
            Measured::Sadd => Some("set"),
            Measured::Hset => Some("hash"),
            Measured::Zadd => Some("zset"),
        }
    }

    fn write(self, options: &BenchOptions, value: &[u8], out: &mut Vec<u8>) {
        let key = self.family().map(|family| key(family, fastrand::u64(..options.keys))).unwrap_or_default();
        let key = key.as_bytes();
        let member = fastrand::u64(..MEMBERS).to_string();
        let member = member.as_bytes();
        let command = match self {
            Measured::Ping => argv_of("PING"),
            Measured::Set => argv([b"SET", key, value]),
            Measured::Get => argv([b"GET", key]),
            Measured::Incr => argv([b"INCR", key]),
            Measured::Lpush => argv([b"LPUSH", key, value]),
            Measured::Sadd => argv([b"SADD", key, member]),
            Measured::Hset => argv([b"HSET", key, member, value]),
            Measured::Zadd => argv([b"ZADD", key, member, member]),
        };
        let timeout_ms = options.timeout_ms.map(|ms| ms.to_string());
        let with = timeout_ms.iter().flat_map(|ms| argv([&b"DOT.WITH"[..], b"TIMEOUT", ms.as_bytes()]));
        encode(&with.chain(command).collect(), out);
    }
}

fn key(family: &str, number: u64) -> String {
    format!("{PREFIX}:{family}:{number}")
}

/// The results for one command.
struct Outcome {
    command: Measured,
    latency_micros: RefCell<Histogram<u64>>,
    errors: Cell<u64>,
    first_error: RefCell<Option<String>>,
    /// Successful replies that arrived after `--timeout-ms`.
    late_replies: Cell<u64>,
    late_after: Duration,
    /// The number of requests left to send, with `--requests`.
    requests_left: Cell<u64>,
    ends_at: Instant,
    bar: ProgressBar,
}

impl Outcome {
    /// Claims up to `wanted` requests and returns how many may be sent.
    fn claim(&self, wanted: u64) -> u64 {
        let taken = if Instant::now() < self.ends_at { wanted.min(self.requests_left.get()) } else { 0 };
        self.requests_left.set(self.requests_left.get() - taken);
        taken
    }

    fn record(&self, reply: &OwnedFrame, took: Duration) {
        if let OwnedFrame::Error(why) = reply {
            self.errors.set(self.errors.get() + 1);
            self.first_error.borrow_mut().get_or_insert_with(|| why.clone());
        } else if took > self.late_after {
            self.late_replies.set(self.late_replies.get() + 1);
        }
        self.latency_micros.borrow_mut().saturating_record(took.as_micros() as u64);
    }
}

/// Runs the benchmark and prints the results.
///
/// # Errors
/// [`Error::Unreachable`], [`Error::Answer`]; [`Error::NotWell`] if commands were refused.
pub(crate) fn bench(options: &BenchOptions) -> Result<(), Error> {
    if options.pipeline * options.value_bytes > PIPELINE_BYTES {
        return Err(Error::NotWell(format!(
            "a pipeline of {} commands of {} bytes is more than {PIPELINE_BYTES} bytes: choose a smaller --pipeline \
             or --value-bytes",
            options.pipeline, options.value_bytes
        )));
    }
    let address = options.server.address()?;
    let mut client = Client::connect(&address)?;
    // Fail early on a rejected connection or a missing password. A user who may not run PING can still measure.
    if let Some(why) = client.refusal_of("PING")?.filter(|why| !why.starts_with("NOPERM ")) {
        return Err(client.refused(b"PING", &why));
    }
    drop(client);
    let runtime = Builder::new_current_thread().enable_all().build().map_err(Error::Thread)?;
    let mut table =
        Table::new(["COMMAND", "REQUESTS", "ERRORS", "LATE", "PER SECOND", "P50 MS", "P99 MS", "P99.9 MS", "MAX MS"]);
    let mut refused = None;
    let measured = LocalSet::new().block_on(&runtime, async {
        let mut connection = Connection::connect(&address).await?;
        let mut is_populated = false;
        for command in &options.commands {
            // Reads of missing keys would not be representative.
            if *command == Measured::Get && !is_populated {
                connection.populate(options).await?;
            }
            is_populated |= matches!(command, Measured::Get);
            let began = Instant::now();
            let outcome = measure(*command, options, &address).await?;
            table.row(row(&outcome, began.elapsed()));
            refused = refused.take().or(outcome.first_error.take().map(|why| (command.name(), why)));
        }
        if options.keep { Ok(()) } else { connection.remove(options).await }
    });
    if table.rows() == 0 {
        // The error says why.
    } else if options.tsv {
        print(table.tab_separated());
    } else {
        print(format_args!(
            "{} clients, pipelines of {}, values of {} bytes, {} keys\n{table}",
            options.clients, options.pipeline, options.value_bytes, options.keys
        ));
    }
    measured?;
    let Some((command, why)) = refused else { return Ok(()) };
    Err(Error::NotWell(format!("{command} failed; the first error was: {why}")))
}

fn row(outcome: &Outcome, took: Duration) -> [String; 9] {
    let micros = outcome.latency_micros.borrow();
    let ms = |micros: u64| format!("{:.3}", micros as f64 / 1_000.0);
    let quantile = |at: f64| ms(micros.value_at_quantile(at));
    [
        outcome.command.name(),
        micros.len().to_string(),
        outcome.errors.get().to_string(),
        outcome.late_replies.get().to_string(),
        format!("{:.0}", micros.len() as f64 / took.as_secs_f64()),
        quantile(0.5),
        quantile(0.99),
        quantile(0.999),
        ms(micros.max()),
    ]
}

async fn measure(command: Measured, options: &BenchOptions, address: &Address) -> Result<Rc<Outcome>, Error> {
    // Connect all clients before any starts.
    let mut connections = Vec::new();
    for _ in 0..options.clients {
        connections.push(Connection::connect(address).await?);
    }
    let (length, unit, time_limit) = match options.requests {
        Some(requests) => (requests, "{pos}/{len} requests", REPLY_TIMEOUT * 1_440),
        None => (options.seconds * 1_000, "{elapsed}", Duration::from_secs(options.seconds)),
    };
    let micros = Histogram::new_with_bounds(1, MAX_LATENCY_MICROS, 3);
    let micros = micros.map_err(|why| Error::NotWell(format!("cannot create the latency histogram: {why}")))?;
    let outcome = Rc::new(Outcome {
        command,
        latency_micros: RefCell::new(micros),
        errors: Cell::new(0),
        first_error: RefCell::default(),
        late_replies: Cell::new(0),
        late_after: options.timeout_ms.map_or(Duration::MAX, Duration::from_millis),
        requests_left: Cell::new(options.requests.unwrap_or(u64::MAX)),
        ends_at: Instant::now() + time_limit,
        bar: bar(length, &format!("{} {unit} {{msg}}", command.name())),
    });
    let mut clients = JoinSet::new();
    for connection in connections {
        clients.spawn_local(run(options.clone(), connection, Rc::clone(&outcome)));
    }
    while let Some(ended) = clients.join_next().await {
        ended.unwrap_or_else(|why| Err(Error::NotWell(format!("a client failed: {why}"))))?;
    }
    outcome.bar.finish_and_clear();
    Ok(outcome)
}

async fn run(options: BenchOptions, mut connection: Connection, outcome: Rc<Outcome>) -> Result<(), Error> {
    let value: Vec<u8> = (0..options.value_bytes).map(|_| fastrand::alphanumeric() as u8).collect();
    let mut out = Vec::new();
    let began = Instant::now();
    loop {
        let count = outcome.claim(options.pipeline);
        if count == 0 {
            return Ok(());
        }
        out.clear();
        (0..count).for_each(|_| outcome.command.write(&options, &value, &mut out));
        let sent = Instant::now();
        connection.send(&out, count, |reply| outcome.record(reply, sent.elapsed())).await?;
        if options.requests.is_some() {
            outcome.bar.inc(count);
        } else {
            outcome.bar.set_position(began.elapsed().as_millis() as u64);
        }
    }
}

struct Connection {
    stream: Box<dyn Duplex>,
    unread: Vec<u8>,
    address: String,
}

impl Connection {
    async fn connect(address: &Address) -> Result<Self, Error> {
        let failed = |why| Error::Unreachable(address.to_string(), why);
        let stream = TcpStream::connect(address.endpoint()).await.map_err(failed)?;
        stream.set_nodelay(true).map_err(failed)?;
        let stream: Box<dyn Duplex> = match address.tls()? {
            Some((config, name)) => Box::new(TlsConnector::from(config).connect(name, stream).await.map_err(failed)?),
            None => Box::new(stream),
        };
        let mut connection = Self { stream, unread: Vec::new(), address: address.to_string() };
        if let Some(login) = address.auth_command() {
            connection.execute(&[login]).await?;
        }
        if let Some(database) = address.database.filter(|database| *database > 0) {
            connection.execute(&[select(database)]).await?;
        }
        Ok(connection)
    }

    /// Sends `count` encoded commands, and passes each reply to `on_reply` in turn.
    async fn send(&mut self, commands: &[u8], count: u64, mut on_reply: impl FnMut(&OwnedFrame)) -> Result<(), Error> {
        let address = self.address.clone();
        let failed = |why| Error::Unreachable(address.clone(), why);
        let timed_out = |_| failed(std::io::ErrorKind::TimedOut.into());
        timeout(REPLY_TIMEOUT, self.stream.write_all(commands)).await.map_err(timed_out)?.map_err(failed)?;
        timeout(REPLY_TIMEOUT, self.stream.flush()).await.map_err(timed_out)?.map_err(failed)?;
        let mut missing = count;
        let mut consumed = 0;
        while missing > 0 {
            match decode(&self.unread[consumed..]) {
                Ok(Some((reply, used))) => {
                    consumed += used;
                    missing -= 1;
                    on_reply(&reply);
                    continue;
                }
                Ok(None) => {}
                Err(why) => return Err(failed(std::io::Error::other(format!("its reply is not valid RESP ({why})")))),
            }
            self.unread.drain(..consumed);
            consumed = 0;
            let read = timeout(REPLY_TIMEOUT, self.stream.read_buf(&mut self.unread)).await.map_err(timed_out)?;
            if read.map_err(failed)? == 0 {
                return Err(failed(std::io::ErrorKind::UnexpectedEof.into()));
            }
        }
        self.unread.drain(..consumed);
        Ok(())
    }

    async fn execute(&mut self, commands: &[Argv]) -> Result<(), Error> {
        let mut out = Vec::new();
        commands.iter().for_each(|command| encode(command, &mut out));
        let mut refused = None;
        let on_reply = |reply: &OwnedFrame| {
            if let OwnedFrame::Error(why) = reply {
                refused.get_or_insert_with(|| why.clone());
            }
        };
        self.send(&out, commands.len() as u64, on_reply).await?;
        let Some(why) = refused else { return Ok(()) };
        let command = String::from_utf8_lossy(&commands[0][0]).into_owned();
        Err(Error::Answer { address: self.address.clone(), command, why })
    }

    /// Writes every key that GET may read.
    async fn populate(&mut self, options: &BenchOptions) -> Result<(), Error> {
        let value = vec![b'x'; options.value_bytes as usize];
        let batch_keys = (PIPELINE_BYTES / options.value_bytes.max(1)).clamp(1, PAGE_KEYS);
        let set = |number| argv([b"SET", key("string", number).as_bytes(), &value]);
        self.run_in_batches(options.keys, batch_keys, "keys written", set).await
    }

    /// Removes every key of every family that was measured.
    async fn remove(&mut self, options: &BenchOptions) -> Result<(), Error> {
        let mut families: Vec<&str> = options.commands.iter().filter_map(|command| command.family()).collect();
        cold::sort(&mut families);
        families.dedup();
        for family in families {
            let unlink = |number| argv([b"UNLINK", key(family, number).as_bytes()]);
            self.run_in_batches(options.keys, PAGE_KEYS, "keys removed", unlink).await?;
        }
        Ok(())
    }

    async fn run_in_batches(
        &mut self,
        keys: u64,
        batch_keys: u64,
        label: &str,
        command: impl Fn(u64) -> Argv,
    ) -> Result<(), Error> {
        let bar = bar(keys, &format!("{{pos}}/{{len}} {label}"));
        for first in (0..keys).step_by(batch_keys as usize) {
            let last = keys.min(first + batch_keys);
            self.execute(&(first..last).map(&command).collect::<Vec<_>>()).await?;
            bar.inc(last - first);
        }
        bar.finish_and_clear();
        Ok(())
    }
}
