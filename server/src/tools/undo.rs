//! `dotted undo`: takes back the writes of a time, a user or a pattern, key by key.

use std::io::IsTerminal as _;
use std::time::{Duration, UNIX_EPOCH};

use clap::Args;
use redis_protocol::resp2::types::OwnedFrame;

use crate::base::config::units::SECONDS;
use crate::base::error::Error;
use crate::conflicts::describe::counted;
use crate::conflicts::description::excerpt::name;
use crate::tools::client::{Argv, Client, ServerOptions, argv, items, number, text};
use crate::tools::history_scan::{HistoryScan, Row};
use crate::tools::progress;
use crate::tools::table::print;

const PIPELINE_COMMANDS: usize = 1_000;
const KEY_CHARS: usize = 60;
/// The keys that a plan names without `--list`.
const NAMED_KEYS: usize = 5;

/// The flags of `dotted undo`.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("user", |login| login.long("login")))]
pub(crate) struct UndoOptions {
    /// The writes from this time on: an age such as 10m or 2h, or a time in UTC such as 2027-01-05T14:02:00Z.
    #[arg(long, value_name = "TIME", value_parser = Time::parse)]
    since: Time,
    /// The writes up to this time [default: now].
    #[arg(long, value_name = "TIME", value_parser = Time::parse)]
    until: Option<Time>,
    /// Only in the keys that match this pattern, as in SCAN.
    #[arg(long, alias = "match", value_name = "PATTERN", default_value = "*")]
    matching: String,
    /// Only the writes of this ACL user.
    #[arg(long = "user", value_name = "NAME")]
    writer: Option<String>,
    /// Take back the undos of that time, instead of its writes.
    #[arg(long)]
    undos: bool,
    /// Name every key of the plan.
    #[arg(long)]
    list: bool,
    /// Execute the plan without asking.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    server: ServerOptions,
}

#[derive(Clone, Copy, Debug)]
enum Time {
    AgeMs(u64),
    UnixMs(u64),
}

impl Time {
    fn parse(text: &str) -> Result<Self, String> {
        if let Ok(time) = humantime::parse_rfc3339_weak(text) {
            return Ok(Self::UnixMs(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64));
        }
        // A bare number could be meant as an age or as a Unix time.
        let age_s = SECONDS.parse(text, &(0..=u32::MAX.into())).ok().filter(|_| text.ends_with(char::is_alphabetic));
        let why = "expected an age such as 90s, 10m, 2h or 1d, or a time in UTC such as 2027-01-05T14:02:00Z";
        age_s.map(|seconds| Self::AgeMs(seconds * 1_000)).ok_or_else(|| why.to_owned())
    }

    fn unix_ms(self, now_ms: u64) -> u64 {
        match self {
            Self::AgeMs(ms) => now_ms.saturating_sub(ms),
            Self::UnixMs(ms) => ms,
        }
    }
}

fn time_text(ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
}

/// Plans an undo, and executes it if the user agrees.
///
/// # Errors
/// [`Error::Unreachable`] and [`Error::Answer`]; [`Error::NotWell`] if a part of the plan has failed.
pub(crate) fn undo(options: &UndoOptions) -> Result<(), Error> {
    let mut client = options.server.connect()?;
    client.enable_retries();
    // The history has the times of the cluster's clock.
    let clock: Vec<u64> = items(&client.call_line("TIME")?).iter().filter_map(|it| text(it).parse().ok()).collect();
    let now_ms = clock.first().zip(clock.get(1)).map_or(0, |(seconds, micros)| seconds * 1_000 + micros / 1_000);
    let (since_ms, until_ms) = (options.since.unix_ms(now_ms), options.until.map_or(now_ms, |it| it.unix_ms(now_ms)));
    if since_ms > until_ms {
        let why = format!("{} is after the end, {}", time_text(since_ms), time_text(until_ms));
        return Err(Error::Setting("--since".to_owned(), why));
    }
    let mut choice = vec![since_ms.to_string(), until_ms.to_string()];
    choice.extend(options.writer.iter().flat_map(|user| ["USER".to_owned(), user.clone()]));
    choice.extend(options.undos.then(|| "UNDOS".to_owned()));

    let subject = [&["WRITES".to_owned()], &choice[..]].concat();
    let mut scan = HistoryScan::new(options.server.node.database, &options.matching, &subject);
    let mut plan = Vec::new();
    while let Some(page) = scan.next_page(&mut client)? {
        plan.extend(page);
    }
    plan.sort_by_key(|row| row.database);
    print(format_args!("time: --since {} --until {}\n", time_text(since_ms), time_text(until_ms)));
    if scan.dropped_until_ms >= since_ms.max(1) {
        let until = time_text(scan.dropped_until_ms);
        eprintln!("warning: the history was over its bound, and has dropped some writes up to {until}; those stay");
    }
    if plan.is_empty() {
        let by = options.writer.as_ref().map(|user| format!(" by the user {user}")).unwrap_or_default();
        print(format_args!(
            "nothing to take back{by} in that time; only the buckets with HISTORY keep their writes (DOT.BUCKET LIST)\n"
        ));
        return Ok(());
    }
    print_plan(&plan, options);
    if !options.yes && !is_confirmed() {
        print(format_args!("nothing was changed: add --yes to execute this plan\n"));
        return Ok(());
    }
    execute(&mut client, &plan, &choice, options)
}

fn count_text(count: u64, options: &UndoOptions) -> String {
    if options.undos { counted(count, "undo", "undos") } else { counted(count, "write", "writes") }
}

fn print_plan(plan: &[Row], options: &UndoOptions) {
    let detail = |row: &Row, at: usize| row.details.get(at).map_or(0, number).unsigned_abs();
    let writes = count_text(plan.iter().map(|row| detail(row, 0)).sum(), options);
    let mut summary = format!("plan: {writes} to take back in {}", counted(plan.len() as u64, "key", "keys"));
    let overwritten: u64 = plan.iter().map(|row| detail(row, 1)).sum();
    if overwritten > 0 {
        summary +=
            &format!("; {} written again since, and those writes stay", counted(overwritten, "key was", "keys were"));
    }
    print(format_args!("{summary}\n"));
    let named = if options.list { plan.len() } else { NAMED_KEYS.min(plan.len()) };
    for row in &plan[..named] {
        let database = if row.database == 0 { String::new() } else { format!(" in database {}", row.database) };
        let again = if detail(row, 1) > 0 { ", written again since" } else { "" };
        print(format_args!(
            "  {}{database}: {}{again}\n",
            name(&row.key, KEY_CHARS),
            count_text(detail(row, 0), options)
        ));
    }
    if named < plan.len() {
        print(format_args!("  and {} more, which --list names\n", plan.len() - named));
    }
}

fn is_confirmed() -> bool {
    if !std::io::stdin().is_terminal() {
        return false;
    }
    eprint!("execute this plan? [y/N] ");
    let answer = std::io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")
}

fn execute(client: &mut Client, plan: &[Row], choice: &[String], options: &UndoOptions) -> Result<(), Error> {
    let bar = progress::bar(plan.len() as u64, "{pos} of {len} keys, {eta} left");
    let mut taken_back = 0;
    let mut failures = Vec::new();
    for rows in plan.chunk_by(|one, other| one.database == other.database).flat_map(|it| it.chunks(PIPELINE_COMMANDS)) {
        client.select(rows[0].database)?;
        let command =
            |row: &Row| argv([b"DOT.UNDO", &row.key[..]].into_iter().chain(choice.iter().map(String::as_bytes)));
        for (row, reply) in rows.iter().zip(client.pipeline_raw(&rows.iter().map(command).collect::<Vec<Argv>>())?) {
            match reply {
                // The other keys would only wait for the same quorum.
                OwnedFrame::Error(why) if why.starts_with("NOQUORUM") => return Err(client.refused(b"DOT.UNDO", &why)),
                OwnedFrame::Error(why) => failures.push(format!("{}: {why}", name(&row.key, KEY_CHARS))),
                reply => taken_back += number(&reply).unsigned_abs(),
            }
        }
        bar.inc(rows.len() as u64);
    }
    bar.finish_and_clear();
    print(format_args!("taken back: {}\n", count_text(taken_back, options)));
    match failures.first() {
        Some(first) => Err(Error::NotWell(format!("keys that have failed: {}, such as {first}", failures.len()))),
        None => Ok(()),
    }
}
