//! Parses the command line of `dotted`, then runs a node or a tool.

use std::ffi::OsString;
use std::io::{Read as _, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use crate::admin;
use crate::base::config::ServeOptions;
use crate::base::config::help::with_headings;
use crate::base::config::redis::{self, Translated};
use crate::base::config::sources::{self, File};
use crate::base::error::Error;
use crate::base::os::logging::{self, LogFormat};
use crate::base::os::signals::{Hangups, Signals};
use crate::base::os::systemd;
use crate::serve::node::Node;
use crate::tools::demo::{self, DemoOptions};
use crate::tools::{
    self, BackupOptions, BenchOptions, ConflictsOptions, DoctorOptions, ImportOptions, JoinOptions, LayoutOptions,
    LeaveOptions, ReplaceOptions, ReportOptions, RestoreOptions, ScrubOptions, StatusOptions, TokenOptions,
    UndoOptions,
};

const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_COMMIT"), ")");

/// A Dynamo-style store that speaks the Redis protocol and keeps concurrent writes.
#[derive(Parser)]
#[command(name = "dotted", version = VERSION, arg_required_else_help = true)]
struct Arguments {
    #[command(subcommand)]
    task: Task,
}

const SERVE: &str = "-h shows the usual flags. --help also shows those for TLS, quorums, zones, devices and limits.
A node's peer port is its client port + 10000.

Each flag can also be set in a file (--config FILE; listen = \"0.0.0.0:6379\") or in the environment
(DOTTED_LISTEN). Flags override the environment, which overrides the file. --print-config shows each
effective setting and its source. CONFIG SET changes quorums, limits and timeouts while the node runs.

Examples:
  dotted serve                                        one node on 127.0.0.1:6379, data in ./dotted-data
  dotted serve --listen 10.0.0.2:6379 --requirepass SECRET --join 10.0.0.1:16379
                                                      join a cluster on a trusted network (otherwise use TLS)
  dotted serve --config /etc/dotted.toml --print-config
  dotted serve /etc/redis/redis.conf --port 6380      with the settings of a Redis";
const LAYOUT: &str = "Examples:
  dotted layout show
  dotted layout stage d --zone attic --capacity 2
  dotted layout plan
  dotted layout commit 53d449d2faedd88d --wait";
const JOIN: &str = "Examples:
  dotted serve --listen 10.0.0.4:6379 --name d --join 10.0.0.1:16379      first, on the new machine
  dotted join d --zone attic --capacity 2                                 show the plan
  dotted join d --zone attic --capacity 2 --yes                           commit it and wait for d to bootstrap";
const LEAVE: &str = "Examples:
  dotted leave d                                      show the plan
  dotted leave d --yes                                commit it and wait until d holds no partitions";
const REPLACE: &str = "Examples:
  dotted serve --listen 10.0.0.5:6379 --name e --join 10.0.0.1:16379      first, on the new machine
  dotted replace d e --yes                            e gets the zone and capacity of d; d leaves, or is
                                                      removed if it is unreachable";
const CONFLICTS: &str = "It covers all databases, unless the address names one: redis://HOST:PORT/2.

Examples:
  dotted conflicts                                            sum them up by prefix and type
  dotted conflicts --matching 'cart:*' --list                 print their values
  dotted conflicts --matching 'score:*' --keep greatest       show the plan
  dotted conflicts --keep latest --save discarded.jsonl --yes";
const UNDO: &str =
    "It prints a plan and asks. It covers all databases, unless the address names one: redis://HOST:PORT/2.
It can be interrupted and run again, and takes no write back twice.

Examples:
  redis-cli DOT.BUCKET SET price: HISTORY 7d                  first, before the mistake
  dotted undo --matching 'price:*' --since 10m --user deploy
  dotted undo --since 2027-01-05T14:02:00Z --until 2027-01-05T14:03:00Z --yes
  dotted undo --since 5m --undos                              take an undo back";
const DOCTOR: &str =
    "Prints one line per check: OK, WARN or FAIL, with a suggested fix. Exits with an error if any check fails.
Disks and limits are checked only for nodes on this machine, so run it on each machine.

Examples:
  dotted doctor
  dotted doctor --node 10.0.0.1:6379 --password SECRET";
const BENCH: &str =
    "Keys have the prefix dotted-bench: and are removed at the end. Latency is the time from sending a command's
pipeline to reading its reply. All clients share one thread.

Examples:
  dotted bench                                        set, get and incr, five seconds each, 50 clients
  dotted bench --commands set,get --pipeline 16 --seconds 10 --value-bytes 100 --keys 100000
  dotted bench --commands incr --requests 100000 --tsv > incr.tsv";

#[derive(Subcommand)]
enum Task {
    /// Run one node, standalone or as a member of a cluster (--join).
    #[command(after_help = SERVE)]
    Serve(Box<ServeOptions>),
    /// Run a local three-node cluster for trying netsplits and merges with redis-cli.
    Demo(DemoOptions),
    /// Show the members, their partitions and replication lag. Fails if the cluster is unhealthy.
    Status(StatusOptions),
    /// Manage partition placement: show, stage, plan, commit, revert.
    #[command(after_help = LAYOUT)]
    Layout(LayoutOptions),
    /// Assign a zone and capacity to a node that has joined with `serve --join`.
    #[command(after_help = JOIN)]
    Join(JoinOptions),
    /// Move all partitions off a member, so that it can be shut down permanently.
    #[command(after_help = LEAVE)]
    Leave(LeaveOptions),
    /// Replace a live or dead member with another member.
    #[command(after_help = REPLACE)]
    Replace(ReplaceOptions),
    /// Show the concurrent writes that plain reads hide, and resolve them.
    #[command(after_help = CONFLICTS)]
    Conflicts(ConflictsOptions),
    /// Say what each netsplit did: who was cut off, what was refused, and what merged, conflicted or was answered twice.
    Report(ReportOptions),
    /// Take back the writes of a time, a user or a pattern, in buckets with HISTORY. All other writes stay.
    #[command(after_help = UNDO)]
    Undo(UndoOptions),
    /// Start a background scrub on every member to find and repair damaged data.
    Scrub(ScrubOptions),
    /// Check the cluster and this machine for problems, and suggest fixes. Fails if a check fails.
    #[command(after_help = DOCTOR)]
    Doctor(DoctorOptions),
    /// Measure a node's throughput and latency.
    #[command(after_help = BENCH)]
    Bench(BenchOptions),
    /// Import keys from a running Redis, its RDB or AOF files, or another Dotted cluster.
    Import(Box<ImportOptions>),
    /// Write the keys of a running cluster to a backup file.
    Backup(BackupOptions),
    /// Load a backup file into a cluster.
    Restore(RestoreOptions),
    /// Sign a token that lets a device sync the documents under some key prefixes.
    Token(TokenOptions),
}

/// Runs the program.
pub fn main() -> ExitCode {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |why| {
        if !crate::storage::engine::bears_panic() {
            default_hook(why);
            // The threads depend on each other, so one panic aborts the process.
            std::process::abort();
        }
    }));
    // `dotted import` looks up the keys of commands too.
    crate::serve::table::install();
    match parse().and_then(run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            logging::say_last(&error.with_causes());
            ExitCode::FAILURE
        }
    }
}

/// Parses the subcommand and its options from flags, the environment and the configuration file.
fn parse() -> Result<Task, Error> {
    let command = Arguments::command().mut_subcommand("serve", |serve| with_headings(sources::with_environment(serve)));
    let mut given = std::env::args_os();
    let leading: Vec<OsString> = given.by_ref().take(2).collect();
    if leading.get(1).is_none_or(|task| task != "serve") {
        return Ok(Arguments::from_arg_matches(&command.get_matches()).unwrap_or_else(|why| why.exit()).task);
    }
    let serve = command.find_subcommand("serve").cloned().unwrap_or_default();
    sources::check_environment(&serve)?;
    let Translated { flags: given, ignored, unset, .. } = redis::translate(given, &serve)?;
    // The first pass ignores errors, as the file may supply a flag that another flag requires.
    let lenient = command.clone().ignore_errors(true).try_get_matches_from(leading.iter().chain(&given));
    let first_pass = lenient.as_ref().ok().and_then(|matches| matches.subcommand_matches("serve"));
    let Some(first_pass) = first_pass else {
        let matches = command.get_matches_from(leading.into_iter().chain(given));
        return Ok(Arguments::from_arg_matches(&matches).unwrap_or_else(|why| why.exit()).task);
    };
    let file = match first_pass.get_one::<PathBuf>("config") {
        Some(path) => File::read(path, &serve)?.without(&unset),
        None => File::default(),
    };
    let flags = file.as_flags(&serve, first_pass).into_iter().map(OsString::from);
    let matches = command.get_matches_from(leading.into_iter().chain(flags).chain(given));
    let mut task = Arguments::from_arg_matches(&matches).unwrap_or_else(|why| why.exit()).task;
    if let (Task::Serve(options), Some((_, matches))) = (&mut task, matches.subcommand()) {
        options.in_force = sources::in_force(&serve, matches, first_pass, &file);
        options.user_lines = file.user_lines().to_vec();
        options.ignored = [file.ignored(), &ignored].concat();
    }
    Ok(task)
}

fn run(task: Task) -> Result<(), Error> {
    match &task {
        Task::Serve(options) => logging::start(options.log_level.as_deref(), options.log_format),
        _ => logging::start(None, LogFormat::Text),
    }
    match task {
        Task::Serve(options) if options.print_config => {
            let mut shown = sources::show(&options.in_force);
            if !options.user_lines.is_empty() {
                shown += "# The `user` lines of the file are not shown. To keep them, move them to an ACL file, and set aclfile.\n";
            }
            // Standard output may be closed.
            let _ = std::io::stdout().write_all(shown.as_bytes());
            Ok(())
        }
        Task::Serve(options) => serve(*options),
        Task::Demo(options) => demo::run(&options),
        Task::Status(options) => tools::status(&options),
        Task::Layout(options) => tools::layout(&options),
        Task::Join(options) => tools::join(&options),
        Task::Leave(options) => tools::leave(&options),
        Task::Replace(options) => tools::replace(&options),
        Task::Conflicts(options) => tools::conflicts(&options),
        Task::Report(options) => tools::report(&options),
        Task::Undo(options) => tools::undo(&options),
        Task::Scrub(options) => tools::scrub(&options),
        Task::Doctor(options) => tools::doctor(&options),
        Task::Bench(options) => tools::bench(&options),
        Task::Import(options) => tools::import(&options),
        Task::Backup(options) => tools::backup(&options),
        Task::Restore(options) => tools::restore(&options),
        Task::Token(options) => tools::token(&options),
    }
}

fn serve(options: ServeOptions) -> Result<(), Error> {
    let stops_with_parent = options.stop_with_parent;
    let hangups = Hangups::caught()?;
    let (runtime, mut signals) = Signals::caught()?;
    let running = signals.exit_during(&runtime, || Node::start(options))?;
    hangups.reload(Arc::clone(&running.node.host))?;
    let node = &running.node.host;
    let plain = admin::state(node).http_address.map(|at| ("http", at));
    let tls = admin::state(node).https_address.map(|at| ("https", at));
    for (scheme, address) in plain.into_iter().chain(tls) {
        tracing::info!("the web page is at {scheme}://{address}/");
    }
    let name = node.view().name(node.id);
    tracing::info!(
        node = name,
        id = %node.id,
        incarnation = node.incarnation().0,
        version = env!("CARGO_PKG_VERSION"),
        commit = env!("BUILD_COMMIT"),
        "node {name} takes clients at {}",
        match (node.options.port, &node.options.unixsocket, admin::state(node).tls_address) {
            (Some(0), Some(path), _) => path.display().to_string(),
            (Some(0), None, Some(address)) => address.to_string(),
            _ => running.client_address.to_string(),
        }
    );
    systemd::ready();
    if stops_with_parent {
        let node = Arc::clone(node);
        std::thread::spawn(move || {
            let mut buffer = [0; 64];
            // End of input or an error means that the parent has exited.
            while std::io::stdin().read(&mut buffer).is_ok_and(|read| read > 0) {}
            node.stop.notify_one();
        });
    }
    running.node.wait_for_end((runtime, signals));
    tracing::info!("shutdown complete: all acknowledged writes are on disk");
    Ok(())
}
