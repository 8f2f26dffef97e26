//! `dotted doctor`: checks a running cluster and the local machine for problems, and suggests fixes.

mod machine;
mod users;

use std::net::SocketAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use redis_protocol::resp2::types::OwnedFrame;

use crate::base::cold;
use crate::base::error::Error;
use crate::tools::client::{Address, Client, ServerOptions, field, info_field, items, items_in, number_in, text};
use crate::tools::cluster::{Member, layout_of, members, nodes, total, unreachable_nodes};
use crate::tools::layout::is_automatic;
use crate::tools::slots;
use crate::tools::status::{SETTINGS_ADVICE, losses_of};
use crate::tools::table::print;

/// The clock offset that can noticeably affect which concurrent value is shown, and when keys expire.
const CLOCK_WARN_MS: f64 = 500.0;
/// The clock offset that fails the check.
const CLOCK_FAIL_MS: f64 = 10_000.0;
/// The number of `TIME` samples per member.
const CLOCK_SAMPLES: usize = 5;
/// A member that takes this long to reply counts as unreachable.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before replication lag is sampled again, as missing events may just be in flight.
const RESAMPLE_DELAY: Duration = Duration::from_secs(1);

/// The flags of `dotted doctor`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DoctorOptions {
    #[command(flatten)]
    server: ServerOptions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Ok,
    Warn,
    Fail,
}

/// The results, in the order of the checks.
#[derive(Default)]
struct Findings(Vec<(Verdict, String)>);

impl Findings {
    fn ok(&mut self, message: impl Into<String>) {
        self.0.push((Verdict::Ok, message.into()));
    }

    fn warn(&mut self, message: impl Into<String>) {
        self.0.push((Verdict::Warn, message.into()));
    }

    fn fail(&mut self, message: impl Into<String>) {
        self.0.push((Verdict::Fail, message.into()));
    }
}

/// The data collected from a reachable member.
struct NodeReport {
    name: String,
    address: Address,
    info: String,
    config: OwnedFrame,
    entropy: OwnedFrame,
    /// `None` if this user may not list them.
    users: Option<OwnedFrame>,
    clock_offset_ms: f64,
    rtt_ms: f64,
}

impl NodeReport {
    /// A line of INFO.
    fn info(&self, name: &str) -> &str {
        info_field(&self.info, name).unwrap_or_default()
    }

    fn setting(&self, name: &str) -> String {
        field(&self.config, name)
    }

    /// Returns the number of events missing between this member and its peers, in both directions.
    fn missing_events(&self) -> i64 {
        items(&self.entropy).iter().map(|peer| number_in(peer, "missing-there") + number_in(peer, "missing-here")).sum()
    }
}

/// Runs all checks and prints one line for each: OK, WARN or FAIL.
///
/// # Errors
/// [`Error::Unreachable`] and [`Error::Answer`] for the node given with `--node`; [`Error::NotWell`] if a check fails.
pub(crate) fn doctor(options: &DoctorOptions) -> Result<(), Error> {
    let mut client = options.server.connect()?;
    let all = members(&mut client, &options.server)?;
    let layout = layout_of(&mut client)?;
    let mut findings = Findings::default();
    let reports: Vec<NodeReport> = all.iter().filter_map(|member| check_member(member, &mut findings)).collect();
    check_contact(&all, &reports, &mut findings);
    check_versions(&reports, &mut findings);
    users::check(&reports, &mut findings);
    check_settings(&reports, &mut findings);
    check_layout(&layout, &mut findings);
    for finding in slots::findings(&mut client, &layout) {
        if finding.needs_attention { findings.warn(finding.text) } else { findings.ok(finding.text) }
    }
    check_entropy(&reports, &mut findings);
    for report in &reports {
        check_listeners(report, &mut findings);
        check_damage(report, &mut findings);
        check_tasks(report, &mut findings);
        check_transactions(report, &mut findings);
        check_ack_durability(report, &mut findings);
    }
    let remote: Vec<&str> =
        reports.iter().filter(|report| !machine::check(report, &mut findings)).map(|it| it.name.as_str()).collect();
    for (verdict, message) in &findings.0 {
        let verdict = match verdict {
            Verdict::Ok => "OK  ",
            Verdict::Warn => "WARN",
            Verdict::Fail => "FAIL",
        };
        print(format_args!("{verdict}  {message}\n"));
    }
    if !remote.is_empty() {
        print(format_args!(
            "Also run dotted doctor on the machine of {}: disks and limits can only be checked locally.\n",
            remote.join(", ")
        ));
    }
    let count = |of: Verdict| findings.0.iter().filter(|(verdict, _)| *verdict == of).count();
    let [warned, failed] = [Verdict::Warn, Verdict::Fail].map(count);
    print(format_args!("{} checks, {warned} warnings, {failed} failures\n", findings.0.len()));
    if failed > 0 { Err(Error::NotWell(format!("{failed} checks failed: see FAIL above"))) } else { Ok(()) }
}

/// Collects a member's data, and checks its address and clock.
fn check_member(member: &Member, findings: &mut Findings) -> Option<NodeReport> {
    let name = &member.name;
    let Some(address) = &member.address else {
        findings.warn(format!(
            "{name} listens on a wildcard address, so its host is unknown: check it separately with --node"
        ));
        return None;
    };
    match fetch_report(name, address) {
        Ok(report) if report.info("node") != name => {
            findings.fail(format!(
                "{} responds at {address} instead of {name}: two nodes were given the same address, or {name} has \
                 moved and the others do not know yet",
                report.info("node")
            ));
            None
        }
        Ok(report) => {
            let text = format!(
                "{name} responds at {address} in {:.2} ms; its clock is {:+.2} ms from this machine's",
                report.rtt_ms, report.clock_offset_ms
            );
            // The offset is uncertain by half the round-trip time.
            let skew_ms = report.clock_offset_ms.abs() - report.rtt_ms / 2.0;
            match skew_ms {
                _ if skew_ms > CLOCK_FAIL_MS => findings.fail(format!(
                    "{text}: keys expire at the wrong time, and reads may show the older of two values; synchronize \
                     the clocks (NTP)"
                )),
                _ if skew_ms > CLOCK_WARN_MS => findings.warn(format!(
                    "{text}: reads may show the older of two concurrent values; synchronize the clocks (NTP)"
                )),
                _ => findings.ok(text),
            }
            Some(report)
        }
        Err(Error::Answer { why, .. })
            if why.starts_with("WRONGPASS") || why.starts_with("NOAUTH") || why.starts_with("ERR AUTH") =>
        {
            findings.fail(format!(
                "{name} runs at {address}, but has another password or lacks this user: use ACL SETUSER, or give all \
                 nodes the same --requirepass and ACL file"
            ));
            None
        }
        Err(why) => {
            let cause = std::error::Error::source(&why).map(|cause| format!(" ({cause})")).unwrap_or_default();
            // A non-TLS reply to the handshake means that the node is up but advertises its plain port.
            if address.uses_tls() && cause.contains("InvalidContentType") {
                findings.fail(format!(
                    "{name} does not use TLS at its advertised address {address}: start it with --advertise \
                     HOST:PORT, using the port of --tls-listen"
                ));
                return None;
            }
            findings.fail(format!(
                "{name} does not respond at {address}{cause}: start it (with --join if its address has changed); if \
                 it is permanently lost, replace it (dotted replace {name} NEW) or remove it (dotted layout stage \
                 {name} --remove)"
            ));
            None
        }
    }
}

fn fetch_report(name: &str, address: &Address) -> Result<NodeReport, Error> {
    let mut client = Client::connect_with(address, REPLY_TIMEOUT)?;
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64() * 1_000.0;
    let mut rtt_ms = f64::INFINITY;
    let mut clock_offset_ms = 0.0;
    // The sample with the shortest round trip gives the best estimate of the offset.
    for _ in 0..CLOCK_SAMPLES {
        let before_ms = now();
        let time = client.call_line("TIME")?;
        let took_ms = now() - before_ms;
        let parts: Vec<f64> = items(&time).iter().map(|part| text(part).parse().unwrap_or(0.0)).collect();
        let their_ms = parts.first().copied().unwrap_or(0.0) * 1e3 + parts.get(1).copied().unwrap_or(0.0) / 1e3;
        if took_ms < rtt_ms {
            rtt_ms = took_ms;
            clock_offset_ms = their_ms - (before_ms + took_ms / 2.0);
        }
    }
    let info = text(&client.call_line("INFO")?);
    let config = client.call_line("CONFIG GET *")?;
    let entropy = client.call_line("DOT.ENTROPY")?;
    let users = client.call_line("ACL LIST").ok();
    Ok(NodeReport {
        name: name.to_owned(),
        address: address.clone(),
        info,
        config,
        entropy,
        users,
        clock_offset_ms,
        rtt_ms,
    })
}

/// Checks that every member sees every other as alive.
fn check_contact(all: &[Member], reports: &[NodeReport], findings: &mut Findings) {
    let mut failures = Vec::new();
    for report in reports {
        let alive: Vec<&str> = report.info("alive").split(',').collect();
        let unreachable: Vec<&str> =
            all.iter().map(|member| member.name.as_str()).filter(|name| !alive.contains(name)).collect();
        if !unreachable.is_empty() {
            failures.push(format!("{} cannot reach {}", report.name, unreachable.join(", ")));
        }
    }
    if failures.is_empty() {
        findings.ok(format!("all {} members can reach each other", all.len()));
    } else {
        findings.fail(format!(
            "{}: check that they are running and that no firewall blocks the peer ports (--peer-listen)",
            failures.join("; ")
        ));
    }
}

fn check_versions(reports: &[NodeReport], findings: &mut Findings) {
    let mut versions: Vec<&str> = reports.iter().map(|report| report.info("dotted_version")).collect();
    cold::sort(&mut versions);
    versions.dedup();
    match versions.as_slice() {
        [] => {}
        [version] => findings.ok(format!("every reachable member runs dotted {version}")),
        several => {
            findings.warn(format!("members run different versions ({}): upgrade all to the latest", several.join(", ")))
        }
    }
}

fn check_settings(reports: &[NodeReport], findings: &mut Findings) {
    // Each member compares itself with those that it reaches, so their reports are the same unless some are cut off.
    let mut differences: Vec<&str> = reports.iter().map(|report| report.info("differing_settings")).collect();
    differences.retain(|text| !text.is_empty());
    cold::sort(&mut differences);
    differences.dedup();
    for text in &differences {
        findings.warn(format!("settings differ: {text}; {SETTINGS_ADVICE}"));
    }
    let have_all_compared = reports.iter().all(|report| info_field(&report.info, "differing_settings").is_some());
    if differences.is_empty() && reports.len() > 1 && have_all_compared {
        findings.ok("the members agree on the settings that they should share");
    }
}

fn check_transactions(report: &NodeReport, findings: &mut Findings) {
    let keys = report.info("split_transaction_keys");
    if !keys.is_empty() {
        findings.warn(format!(
            "{} has split transactions over several slots ({} so far), so they were not atomic. That is harmless for mere \
             pipelines. Otherwise put their keys in one slot, which then does all their work: give them one {{tag}}, or run \
             DOT.SLOTS GATHER {keys}",
            report.name,
            report.info("split_transactions")
        ));
    }
}

fn check_layout(layout: &OwnedFrame, findings: &mut Findings) {
    let has_capacity = |node: &&OwnedFrame| number_in(node, "capacity") > 0;
    let (owners, idle): (Vec<_>, Vec<_>) = nodes(layout).iter().partition(has_capacity);
    match items_in(layout, "layouts").len() {
        _ if is_automatic(layout) && !idle.is_empty() => findings.warn(format!(
            "{0} has no partitions yet: automatic placement waits while an owner is unreachable, and needs a majority of \
             members on this release; run dotted replace for an owner that is gone, or: dotted join {0} --yes",
            field(idle[0], "node")
        )),
        _ if is_automatic(layout) => findings.ok("placement is automatic: every member has the same capacity"),
        1 => findings.ok("one layout is committed"),
        several => findings.warn(format!(
            "{several} layouts were committed concurrently, so requests need a quorum in each: commit again (dotted \
             layout commit --yes)"
        )),
    }
    let bootstrapping = total(layout, "filling");
    if bootstrapping > 0 {
        findings.warn(match unreachable_nodes(layout).join(", ") {
            none if none.is_empty() => {
                format!("{bootstrapping} partition replicas are bootstrapping: wait before stopping a node")
            }
            names => format!(
                "{bootstrapping} partition replicas are bootstrapping and may be waiting for {names}: start each \
                 unreachable member, or remove it (dotted layout stage NAME --remove)"
            ),
        });
    }
    let replicas = number_in(layout, "replicas");
    if (owners.len() as i64) < replicas {
        let first = idle.first().map(|node| field(node, "node"));
        findings.warn(format!(
            "each partition has {} of its {replicas} replicas: {}",
            owners.len(),
            first.map_or("add nodes".to_owned(), |idle| format!("{idle} has no partitions yet: dotted join {idle}")),
        ));
    } else if bootstrapping == 0 && total(layout, "serving") > 0 {
        findings.ok(format!("every partition has its {replicas} replicas"));
    }
}

/// Checks that replication lag is zero or shrinking.
fn check_entropy(reports: &[NodeReport], findings: &mut Findings) {
    let lagging: Vec<&NodeReport> = reports.iter().filter(|report| report.missing_events() > 0).collect();
    if lagging.is_empty() {
        return findings.ok("no member is missing events");
    }
    std::thread::sleep(RESAMPLE_DELAY);
    let mut stuck = Vec::new();
    for before in lagging {
        let later = fetch_report(&before.name, &before.address).map_or(i64::MAX, |later| later.missing_events());
        if later >= before.missing_events() {
            stuck.push(format!("{} and its peers differ by {} events", before.name, before.missing_events()));
        }
    }
    if stuck.is_empty() {
        findings.ok("replication lag is shrinking");
    } else {
        findings.warn(format!(
            "{}, and the lag did not shrink within a second: this is normal under load; otherwise look for members \
             that cannot reach each other",
            stuck.join("; ")
        ));
    }
}

/// Checks who can connect to the member's client and peer ports.
fn check_listeners(report: &NodeReport, findings: &mut Findings) {
    let name = &report.name;
    let ip_of = |address: &str| address.parse::<SocketAddr>().map(|address| address.ip());
    let is_open = |address: &str| ip_of(address).is_ok_and(|ip| !ip.to_canonical().is_loopback());
    let listeners = ["listen", "http", "https", "tls-listen", "sentinel-listen"];
    let has_open_port = listeners.into_iter().any(|at| is_open(&report.setting(at)));
    let is_unprotected = report.setting("unprotected") == "true";
    match (has_open_port, requires_password(&report.address), is_unprotected) {
        (false, ..) => findings.ok(format!("{name} accepts local clients only")),
        (_, false, true) => findings.fail(format!(
            "{name} accepts commands from any host (--unprotected, no password): set --requirepass, or bind --listen \
             and --http to an address that only trusted machines can reach"
        )),
        (_, false, false) => findings
            .warn(format!("{name} listens on a network address but accepts local clients only: set --requirepass")),
        (_, true, _) => findings
            .ok(format!("{name} requires a password (sent unencrypted, unless clients use --tls-listen or --https)")),
    }
    let peer = report.info("peer_address");
    if ip_of(peer).is_ok_and(|ip| ip.is_unspecified()) {
        findings.warn(format!("{name} advertises the wildcard address {peer} to other nodes: set --advertise"));
    } else if is_open(peer) {
        let has_tls = !report.setting("peer-tls-cert").is_empty();
        if has_tls {
            findings.ok(format!("the links from {name} to other nodes are encrypted"));
        } else if requires_password(&report.address) {
            findings.ok(format!(
                "the peer port of {name} requires a secret (its links are unencrypted, unless you set --peer-tls-cert)"
            ));
        } else if is_unprotected {
            findings.warn(format!("the peer port of {name}, {peer}, has no password: set --requirepass"));
        }
    }
    if report.setting("faults") == "true" {
        findings.warn(format!("{name} lets clients cut its links (--faults): use this for demos only"));
    }
}

fn requires_password(address: &Address) -> bool {
    let reply = Client::connect(&address.without_login()).and_then(|mut client| client.call_line("PING"));
    matches!(reply, Err(Error::Answer { why, .. }) if why.starts_with("NOAUTH"))
}

/// Checks whether the member has lost data, or found damaged records.
fn check_damage(report: &NodeReport, findings: &mut Findings) {
    let NodeReport { name, address, .. } = report;
    if report.info("unacknowledged_losses").parse().is_ok_and(|losses: u64| losses > 0) {
        let losses = Client::connect(address).and_then(|mut client| losses_of(&mut client));
        findings.fail(format!(
            "{name} has lost data that no peer has repaired: {}; restore what is missing, then run: dotted status \
             --acknowledge-loss --node {address}",
            losses.map_or_else(|why| why.to_string(), |losses| losses.join("; ")),
        ));
    }
    let possible = report.info("possible_losses");
    if !possible.is_empty() {
        findings.warn(format!("{name}: {possible}; after checking that, run: dotted status --acknowledge-loss"));
    }
    if report.info("damage_met") == "1" {
        findings.fail(format!(
            "{name} found damaged records, and anti-entropy skips the records next to them: restart it to repair them"
        ));
    }
}

/// Checks the durability of the member's acknowledged writes.
fn check_ack_durability(report: &NodeReport, findings: &mut Findings) {
    let name = &report.name;
    match report.info("durability") {
        "always" => findings.ok(format!("{name} acknowledges writes once they are on disk")),
        "in-memory" => {
            findings.warn(format!("{name} keeps nothing on disk: it loses its data when it stops (--in-memory)"))
        }
        other => findings.warn(format!(
            "{name} acknowledges writes before they are on disk (--durability {other}): a power failure loses the \
             latest ones"
        )),
    }
}

/// Reports the member's failing background tasks, such as the fetch of the keys for tokens.
fn check_tasks(report: &NodeReport, findings: &mut Findings) {
    // The user may lack the command, and an unreachable member is reported elsewhere.
    let Ok(status) =
        Client::connect_with(&report.address, REPLY_TIMEOUT).and_then(|mut client| client.call_line("DOT.STATUS"))
    else {
        return;
    };
    for task in items_in(&status, "tasks") {
        let error = field(task, "error");
        if !error.is_empty() {
            findings.warn(format!("the task {} of {} reports: {error}", field(task, "task"), report.name));
        }
    }
}
