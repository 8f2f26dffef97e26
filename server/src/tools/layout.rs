//! `dotted layout`: shows partition placement, and stages, plans and commits changes to it.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use redis_protocol::resp2::types::OwnedFrame;

use crate::base::error::Error;
use crate::tools::client::{Client, ServerOptions, argv, field, items_in, named, number_in, text};
use crate::tools::cluster::{is_alive, layout_of, nodes, total, unreachable_nodes};
use crate::tools::progress::bar;
use crate::tools::table::{Table, print};

/// The interval for polling the progress of a move.
const POLL_TIME: Duration = Duration::from_millis(200);
const PLAN_HEADING: [&str; 10] =
    ["NODE", "ZONE", "CAPACITY", "FAIR SHARE", "OWNS NOW", "OWNS AFTER", "RECEIVES", "GIVES", "BYTES IN", "BYTES OUT"];

/// The flags of `dotted layout`.
#[derive(Args, Clone, Debug)]
pub(crate) struct LayoutOptions {
    #[command(subcommand)]
    task: LayoutTask,
}

#[derive(Subcommand, Clone, Debug)]
enum LayoutTask {
    /// Show each member's partitions, and the staged changes.
    Show(ServerOptions),
    /// Stage a change on the node given with --node. It has no effect until it is committed.
    #[command(after_help = "Examples:
  dotted layout stage d --zone attic --capacity 2     put d in zone attic, with twice the share of capacity 1
  dotted layout stage d --leave                       move all partitions off d, which stays a member
  dotted layout stage d --remove                      remove d permanently; the cluster stops waiting for it
  dotted layout stage --replicas 5")]
    Stage(StageOptions),
    /// Show what committing the staged changes would do. Changes nothing.
    Plan(ServerOptions),
    /// Commit a plan by its id, or show and commit the current plan with --yes.
    #[command(after_help = "Examples:
  dotted layout commit 53d449d2faedd88d               fails and changes nothing if the plan has changed
  dotted layout commit --yes --wait")]
    Commit(CommitOptions),
    /// Discard the changes staged on the node given with --node.
    Revert(ServerOptions),
}

#[derive(Args, Clone, Debug)]
struct StageOptions {
    /// The member's name.
    #[arg(required_unless_present = "replicas")]
    member: Option<String>,
    /// The member's zone. Replicas of a partition go to different zones if there are enough.
    #[arg(long)]
    zone: Option<String>,
    /// The member's share of the partitions, relative to the other members.
    #[arg(long)]
    capacity: Option<u32>,
    /// Move all partitions off the member. It stays in the cluster.
    #[arg(long, conflicts_with_all = ["zone", "capacity", "remove"])]
    leave: bool,
    /// Remove the member permanently. Rejected while it is reachable.
    #[arg(long, conflicts_with_all = ["zone", "capacity"])]
    remove: bool,
    /// The number of replicas of each partition.
    #[arg(long, conflicts_with_all = ["member", "zone", "capacity", "leave", "remove"])]
    replicas: Option<u8>,
    #[command(flatten)]
    server: ServerOptions,
}

#[derive(Args, Clone, Debug)]
struct CommitOptions {
    /// The plan id that `dotted layout plan` printed.
    #[arg(required_unless_present = "yes", conflicts_with = "yes")]
    plan: Option<String>,
    /// Show the current plan and commit it.
    #[arg(long)]
    yes: bool,
    /// Wait until all partitions have moved, and show progress.
    #[arg(long, visible_alias = "watch")]
    wait: bool,
    /// Stop waiting after this long. The moves continue.
    #[arg(long, value_name = "SECONDS", requires = "wait")]
    timeout: Option<u64>,
    #[command(flatten)]
    server: ServerOptions,
}

/// Runs a `dotted layout` subcommand.
///
/// # Errors
/// [`Error::Unreachable`] and [`Error::Answer`]; [`Error::NotWell`] if `--timeout` has passed.
pub(crate) fn layout(options: &LayoutOptions) -> Result<(), Error> {
    match &options.task {
        LayoutTask::Show(server) => show(&layout_of(&mut server.connect()?)?),
        LayoutTask::Stage(options) => return stage_one(options),
        LayoutTask::Plan(server) => {
            let id = show_plan(&mut server.connect()?)?;
            print(format_args!("commit it: dotted layout commit {id}\n"));
        }
        LayoutTask::Commit(options) => return commit_one(options),
        LayoutTask::Revert(server) => {
            revert(&mut server.connect()?)?;
            print("staged changes discarded\n");
        }
    }
    Ok(())
}

/// Returns whether placement is automatic under a layout, or after a plan.
pub(super) fn is_automatic(layout: &OwnedFrame) -> bool {
    field(layout, "placement").starts_with("automatic")
}

fn show(layout: &OwnedFrame) {
    let commits: Vec<String> = items_in(layout, "layouts").iter().map(|layout| field(layout, "commit")).collect();
    let by = if is_automatic(layout) { String::new() } else { format!(" ({})", commits.join(", ")) };
    let [placement, replicas] = ["placement", "replicas"].map(|name| field(layout, name));
    let mut table =
        Table::new(["NODE", "ALIVE", "ZONE", "CAPACITY", "OWNS", "SERVING", "BOOTSTRAPPING", "HANDING OFF"]);
    for node in nodes(layout) {
        // Concurrently committed layouts each give a count.
        let owns: Vec<String> = match named(node, "owns") {
            Some(OwnedFrame::Array(each)) => each.iter().map(text).collect(),
            owns => owns.map(text).into_iter().collect(),
        };
        let [name, alive, zone, capacity, serving, bootstrapping, handing_off] = node_cells(node);
        table.row([name, alive, zone, capacity, owns.join("+"), serving, bootstrapping, handing_off]);
    }
    table.sort_by_column(0);
    let staged: Vec<String> = items_in(layout, "staged").iter().map(text).collect();
    let staged = if staged.is_empty() { "nothing".to_owned() } else { staged.join("; ") };
    print(format_args!(
        "placement {placement}{by}; {replicas} replicas of each partition\n{table}staged here: {staged}\n"
    ));
}

/// Returns the table cells of a node: name, alive, zone, capacity, serving, bootstrapping and handing off.
pub(super) fn node_cells(node: &OwnedFrame) -> [String; 7] {
    let of = |name| field(node, name);
    let alive = if is_alive(node) { "yes" } else { "NO" }.to_owned();
    let capacity = Some(of("capacity")).filter(|capacity| capacity != "0").unwrap_or_default();
    [of("node"), alive, of("zone"), capacity, of("serving"), of("filling"), of("giving-away")]
}

fn stage_one(options: &StageOptions) -> Result<(), Error> {
    let mut client = options.server.connect()?;
    let mut change: Vec<String> = Vec::new();
    match (options.replicas, &options.member) {
        (Some(replicas), _) => change.extend(["REPLICAS".to_owned(), replicas.to_string()]),
        (None, member) => change.extend(member.clone()),
    }
    let role = role(options.zone.as_deref(), options.capacity);
    match (options.leave, options.remove) {
        (true, _) => change.push("LEAVE".to_owned()),
        (_, true) => change.push("REMOVE".to_owned()),
        _ if role.is_empty() && options.replicas.is_none() => {
            return Err(Error::NotWell("specify a change: --zone, --capacity, --leave or --remove".to_owned()));
        }
        _ => change.extend(role),
    }
    stage(&mut client, &change)?;
    let staged = staged(&mut client)?.join("; ");
    let node = &options.server.node;
    print(format_args!("staged at {node}: {staged}\nnothing has changed yet: `dotted layout plan` shows the effect\n"));
    Ok(())
}

/// Returns the `ZONE` and `CAPACITY` arguments for those that are given.
pub(super) fn role(zone: Option<&str>, capacity: Option<u32>) -> Vec<String> {
    let zone = zone.map(|zone| ["ZONE".to_owned(), zone.to_owned()]);
    let capacity = capacity.map(|capacity| ["CAPACITY".to_owned(), capacity.to_string()]);
    zone.into_iter().chain(capacity).flatten().collect()
}

/// Stages one change, given as the arguments of `DOT.LAYOUT STAGE`.
pub(super) fn stage(client: &mut Client, change: &[String]) -> Result<(), Error> {
    let words = argv([&b"DOT.LAYOUT"[..], b"STAGE"].into_iter().chain(change.iter().map(String::as_bytes)));
    client.call(&words).map(drop)
}

/// Returns the changes staged on the node.
pub(super) fn staged(client: &mut Client) -> Result<Vec<String>, Error> {
    Ok(items_in(&layout_of(client)?, "staged").iter().map(text).collect())
}

/// Discards the staged changes.
pub(super) fn revert(client: &mut Client) -> Result<(), Error> {
    client.call_line("DOT.LAYOUT REVERT").map(drop)
}

/// Prints the plan for the staged changes, and returns its id.
pub(super) fn show_plan(client: &mut Client) -> Result<String, Error> {
    let plan = client.call_line("DOT.LAYOUT PLAN")?;
    print(format_plan(&plan));
    if is_automatic(&layout_of(client)?) && !is_automatic(&plan) {
        print("note: this plan ends automatic placement: a node that joins later owns nothing until `dotted join`\n");
    }
    Ok(field(&plan, "plan"))
}

fn format_plan(plan: &OwnedFrame) -> String {
    let mut table = Table::new(PLAN_HEADING);
    for node in nodes(plan) {
        let names = ["node", "zone", "capacity", "fair-share", "owns-now", "owns-then", "receives", "gives"];
        let [name, zone, capacity, share, now, then, receives, gives] = names.map(|name| field(node, name));
        let [bytes_in, bytes_out] = ["receives-bytes", "gives-bytes"].map(|name| format_size(node, name, "-"));
        table.row([name, zone, capacity, share, now, then, receives, gives, bytes_in, bytes_out]);
    }
    table.sort_by_column(0);
    let warnings = items_in(plan, "violations");
    let warnings: String = warnings.iter().map(|what| format!("warning: {}\n", text(what))).collect();
    let [id, moves, replicas] = ["plan", "moves", "replicas"].map(|name| field(plan, name));
    let bytes = format_size(plan, "bytes", "size unknown");
    let unspread = match (named(plan, "spread"), named(plan, "one-slot-bytes")) {
        (Some(spread @ OwnedFrame::Array(_)), _) => format_spread(spread),
        (_, None | Some(OwnedFrame::Integer(0))) => String::new(),
        // While every node holds every key, there are none that could share them.
        _ if nodes(plan)
            .iter()
            .all(|node| [0, i64::from(replica::PARTITIONS)].contains(&number_in(node, "owns-then"))) =>
        {
            String::new()
        }
        _ => format!(
            "{} of keys are kept in single slots, and more nodes cannot share them (DOT.SLOTS STATUS)\n",
            format_size(plan, "one-slot-bytes", "an unknown size")
        ),
    };
    format!("plan {id}: {moves} replicas move, {bytes}; {replicas} replicas per partition\n{table}{unspread}{warnings}")
}

/// Describes the spread of the default slot, which an operator may start after a plan.
fn format_spread(spread: &OwnedFrame) -> String {
    let sets = field(spread, "stays-together");
    if sets.starts_with("ALL") {
        return "some nodes get no keys yet: all stay in one slot, because a script needs them all; DOT.SLOTS SPREAD ALL ends that\n"
            .to_owned();
    }
    let together = if sets.is_empty() {
        "no keys stay together".to_owned()
    } else {
        format!("these stay in one slot, as scripts or transactions need: {sets} (DOT.SLOTS SPREAD ALL ends that)")
    };
    let time = match named(spread, "seconds") {
        Some(OwnedFrame::Integer(seconds @ ..120)) => format!("about {} s", seconds.max(&1)),
        Some(OwnedFrame::Integer(seconds)) => format!("about {} min", seconds / 60),
        _ => "an unknown time".to_owned(),
    };
    format!(
        "some nodes get no keys yet, because all are in one slot: DOT.SLOTS SPREAD spreads up to {} keys in {time}, and keys of different slots then have no common order\n{together}\n",
        field(spread, "keys")
    )
}

/// Formats a size for display. `unknown` stands for a size that some node has not reported.
pub(super) fn format_size(of: &OwnedFrame, name: &str, unknown: &str) -> String {
    match named(of, name) {
        Some(OwnedFrame::Integer(bytes)) => indicatif::BinaryBytes(bytes.unsigned_abs()).to_string(),
        _ => unknown.to_owned(),
    }
}

fn commit_one(options: &CommitOptions) -> Result<(), Error> {
    let mut client = options.server.connect()?;
    let id = match &options.plan {
        Some(id) => id.clone(),
        None => {
            if staged(&mut client)?.is_empty() {
                print("nothing is staged on this node: commit changes on the node where they were staged\n");
            }
            show_plan(&mut client)?
        }
    };
    commit(&mut client, &id)?;
    if options.wait { wait(&mut client, options.timeout) } else { Ok(()) }
}

/// Commits a plan.
pub(super) fn commit(client: &mut Client, id: &str) -> Result<(), Error> {
    client.call(&argv([&b"DOT.LAYOUT"[..], b"COMMIT", id.as_bytes()]))?;
    print("committed\n");
    Ok(())
}

/// Waits until all replicas have moved.
pub(super) fn wait(client: &mut Client, timeout_s: Option<u64>) -> Result<(), Error> {
    let began = Instant::now();
    let mut progress = None;
    loop {
        let layout = layout_of(client).map_err(|why| {
            let next = "the moves continue; check them on another member: dotted layout show --node HOST:PORT";
            Error::NotWell(format!("{why}; {next}"))
        })?;
        let bootstrapping = total(&layout, "filling").unsigned_abs();
        let handing_off = total(&layout, "giving-away").unsigned_abs();
        let left = bootstrapping + handing_off;
        let bar = progress.get_or_insert_with(|| bar(left, "{pos}/{len} steps, {elapsed}: {msg}"));
        bar.set_length(bar.length().unwrap_or(left).max(left));
        bar.set_position(bar.length().unwrap_or(left) - left);
        let silent = unreachable_nodes(&layout);
        let silent = if silent.is_empty() { String::new() } else { format!("; unreachable: {}", silent.join(", ")) };
        bar.set_message(format!("{bootstrapping} bootstrapping, {handing_off} handing off{silent}"));
        if left == 0 {
            bar.finish_and_clear();
            print(format_args!("all partitions are in place after {:.1} s\n", began.elapsed().as_secs_f64()));
            return Ok(());
        }
        if timeout_s.is_some_and(|seconds| began.elapsed() >= Duration::from_secs(seconds)) {
            bar.finish_and_clear();
            return Err(Error::NotWell(format!(
                "timed out after {} s with {bootstrapping} replicas bootstrapping and {handing_off} handing off{silent}; \
                 the moves continue",
                began.elapsed().as_secs()
            )));
        }
        std::thread::sleep(POLL_TIME);
    }
}
