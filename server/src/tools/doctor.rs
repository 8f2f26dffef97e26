//! `dotted doctor`: checks a running cluster and the local machine for problems, and suggests fixes.

mod machine;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use redis_protocol::resp2::types::OwnedFrame;

use crate::error::Error;
use crate::tools::client::{Address, Client, ServerOptions, items, named, number, text, words};
use crate::tools::cluster::{Member, field, members, nodes};
use crate::tools::layout::is_automatic;
use crate::tools::status::losses_of;
use crate::tools::table::say;

/// The clock offset that can noticeably affect which concurrent value is shown, and when keys expire.
const CLOCK_WARN_MS: f64 = 500.0;
/// The clock offset that fails the check.
const CLOCK_FAIL_MS: f64 = 10_000.0;
/// The number of `TIME` samples per member.
const CLOCK_SAMPLES: usize = 5;
/// A member that takes this long to reply counts as unreachable.
const PATIENCE: Duration = Duration::from_secs(10);
/// The delay before replication lag is sampled again, as missing events may just be in flight.
const RESAMPLE_DELAY: Duration = Duration::from_secs(1);

/// The flags of `dotted doctor`.
#[derive(Args, Clone, Debug)]
pub struct DoctorOptions {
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
    fn ok(&mut self, what: impl Into<String>) {
        self.0.push((Verdict::Ok, what.into()));
    }

    fn warn(&mut self, what: impl Into<String>) {
        self.0.push((Verdict::Warn, what.into()));
    }

    fn fail(&mut self, what: impl Into<String>) {
        self.0.push((Verdict::Fail, what.into()));
    }

    fn count(&self, of: Verdict) -> usize {
        self.0.iter().filter(|(verdict, _)| *verdict == of).count()
    }
}

/// The data collected from a reachable member.
struct Seen {
    name: String,
    address: Address,
    info: String,
    settings: OwnedFrame,
    entropy: OwnedFrame,
    ahead_ms: f64,
    answered_ms: f64,
}

impl Seen {
    /// A line of INFO.
    fn info(&self, name: &str) -> &str {
        let line = self.info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        line.unwrap_or_default().trim()
    }

    fn setting(&self, name: &str) -> String {
        field(&self.settings, name)
    }

    /// Returns the number of events missing between this member and its peers, in both directions.
    fn lacks(&self) -> i64 {
        let of = |peer: &OwnedFrame, name: &str| named(peer, name).map_or(0, number);
        items(&self.entropy).iter().map(|peer| of(peer, "missing-there") + of(peer, "missing-here")).sum()
    }
}

/// Runs all checks and prints one line for each: OK, WARN or FAIL.
///
/// # Errors
/// [`Error::Unreachable`] and [`Error::Answer`] for the node given with `--node`; [`Error::NotWell`] if a check fails.
pub fn doctor(options: &DoctorOptions) -> Result<(), Error> {
    let mut client = options.server.connect()?;
    let all = members(&mut client, &options.server)?;
    let layout = client.call(&words([&b"DOT.LAYOUT"[..], b"SHOW"]))?;
    let mut findings = Findings::default();
    let seen: Vec<Seen> = all.iter().filter_map(|member| visit(member, &mut findings)).collect();
    check_contact(&all, &seen, &mut findings);
    check_versions(&seen, &mut findings);
    check_layout(&layout, &mut findings);
    check_entropy(&seen, &mut findings);
    for seen in &seen {
        check_listeners(seen, &mut findings);
        check_damage(seen, &mut findings);
        check_ack_durability(seen, &mut findings);
    }
    let away: Vec<&str> =
        seen.iter().filter(|seen| !machine::check(seen, &mut findings)).map(|seen| seen.name.as_str()).collect();
    for (verdict, what) in &findings.0 {
        let verdict = match verdict {
            Verdict::Ok => "OK  ",
            Verdict::Warn => "WARN",
            Verdict::Fail => "FAIL",
        };
        say(format_args!("{verdict}  {what}\n"));
    }
    if !away.is_empty() {
        say(format_args!(
            "Also run dotted doctor on the machine of {}: disks and limits can only be checked locally.\n",
            away.join(", ")
        ));
    }
    let [warned, failed] = [Verdict::Warn, Verdict::Fail].map(|verdict| findings.count(verdict));
    say(format_args!("{} checks, {warned} warnings, {failed} failures\n", findings.0.len()));
    if failed > 0 { Err(Error::NotWell(format!("{failed} checks failed: see FAIL above"))) } else { Ok(()) }
}

/// Collects a member's data, and checks its address and clock.
fn visit(member: &Member, findings: &mut Findings) -> Option<Seen> {
    let name = &member.name;
    let Some(address) = &member.address else {
        findings.warn(format!(
            "{name} listens on a wildcard address, so its host is unknown: check it separately with --node"
        ));
        return None;
    };
    match ask(name, address) {
        Ok(seen) if seen.info("node") != name => {
            findings.fail(format!(
                "{} responds at {address} instead of {name}: two nodes were given the same address, or {name} has \
                 moved and the others do not know yet",
                seen.info("node")
            ));
            None
        }
        Ok(seen) => {
            let text = format!(
                "{name} responds at {address} in {:.2} ms; its clock is {:+.2} ms from this machine's",
                seen.answered_ms, seen.ahead_ms
            );
            // The offset is uncertain by half the round-trip time.
            let apart = seen.ahead_ms.abs() - seen.answered_ms / 2.0;
            match apart {
                _ if apart > CLOCK_FAIL_MS => findings.fail(format!(
                    "{text}: keys expire at the wrong time, and reads may show the older of two values; synchronize \
                     the clocks (NTP)"
                )),
                _ if apart > CLOCK_WARN_MS => findings.warn(format!(
                    "{text}: reads may show the older of two concurrent values; synchronize the clocks (NTP)"
                )),
                _ => findings.ok(text),
            }
            Some(seen)
        }
        Err(why) => {
            let cause = std::error::Error::source(&why).map(|cause| format!(" ({cause})")).unwrap_or_default();
            // A non-TLS reply to the handshake means that the node is up but advertises its plain port.
            if address.is_by_tls() && cause.contains("InvalidContentType") {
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

fn ask(name: &str, address: &Address) -> Result<Seen, Error> {
    let mut client = Client::connect_with(address, PATIENCE)?;
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64() * 1_000.0;
    let (mut answered_ms, mut ahead_ms) = (f64::INFINITY, 0.0);
    // The sample with the shortest round trip gives the best estimate of the offset.
    for _ in 0..CLOCK_SAMPLES {
        let before_ms = now();
        let time = client.call(&words([&b"TIME"[..]]))?;
        let took_ms = now() - before_ms;
        let parts: Vec<f64> = items(&time).iter().map(|part| text(part).parse().unwrap_or(0.0)).collect();
        let their_ms = parts.first().copied().unwrap_or(0.0) * 1e3 + parts.get(1).copied().unwrap_or(0.0) / 1e3;
        if took_ms < answered_ms {
            (answered_ms, ahead_ms) = (took_ms, their_ms - (before_ms + took_ms / 2.0));
        }
    }
    let info = text(&client.call(&words([&b"INFO"[..]]))?);
    let settings = client.call(&words([&b"CONFIG"[..], b"GET", b"*"]))?;
    let entropy = client.call(&words([&b"DOT.ENTROPY"[..]]))?;
    Ok(Seen { name: name.to_owned(), address: address.clone(), info, settings, entropy, ahead_ms, answered_ms })
}

/// Checks that every member sees every other as alive.
fn check_contact(all: &[Member], seen: &[Seen], findings: &mut Findings) {
    let mut deaf = Vec::new();
    for seen in seen {
        let heard: Vec<&str> = seen.info("alive").split(',').collect();
        let unheard: Vec<&str> =
            all.iter().map(|member| member.name.as_str()).filter(|name| !heard.contains(name)).collect();
        if !unheard.is_empty() {
            deaf.push(format!("{} cannot reach {}", seen.name, unheard.join(", ")));
        }
    }
    if deaf.is_empty() {
        findings.ok(format!("all {} members can reach each other", all.len()));
    } else {
        findings.fail(format!(
            "{}: check that they are running and that no firewall blocks the peer ports (--peer-listen)",
            deaf.join("; ")
        ));
    }
}

fn check_versions(seen: &[Seen], findings: &mut Findings) {
    let mut versions: Vec<&str> = seen.iter().map(|seen| seen.info("dotted_version")).collect();
    versions.sort_unstable();
    versions.dedup();
    match versions.as_slice() {
        [] => {}
        [version] => findings.ok(format!("every reachable member runs dotted {version}")),
        several => {
            findings.warn(format!("members run different versions ({}): upgrade all to the latest", several.join(", ")))
        }
    }
}

fn check_layout(layout: &OwnedFrame, findings: &mut Findings) {
    let layouts = named(layout, "layouts").map_or(0, |layouts| items(layouts).len());
    let bears = |node: &&OwnedFrame| named(node, "capacity").is_some_and(|capacity| number(capacity) > 0);
    let (bearing, idle): (Vec<_>, Vec<_>) = nodes(layout).iter().partition(bears);
    match layouts {
        _ if is_automatic(layout) && !idle.is_empty() => findings.warn(format!(
            "{0} has no partitions yet: automatic placement needs a majority of members to be reachable and on this \
             release; or run: dotted join {0} --yes",
            field(idle[0], "node")
        )),
        _ if is_automatic(layout) => findings.ok("placement is automatic: every member has the same capacity"),
        1 => findings.ok("one layout is committed"),
        several => findings.warn(format!(
            "{several} layouts were committed concurrently, so requests need a quorum in each: commit again (dotted \
             layout commit --yes)"
        )),
    }
    let sum = |name: &str| nodes(layout).iter().filter_map(|node| named(node, name)).map(number).sum::<i64>();
    let (filling, serving) = (sum("filling"), sum("serving"));
    if filling > 0 {
        let is_silent = |node: &&OwnedFrame| named(node, "alive").is_some_and(|alive| number(alive) == 0);
        let silent: Vec<String> = nodes(layout).iter().filter(is_silent).map(|node| field(node, "node")).collect();
        findings.warn(match silent.join(", ") {
            nobody if nobody.is_empty() => {
                format!("{filling} partition replicas are bootstrapping: wait before stopping a node")
            }
            names => format!(
                "{filling} partition replicas are bootstrapping and may be waiting for {names}: start each \
                 unreachable member, or remove it (dotted layout stage NAME --remove)"
            ),
        });
    }
    let replicas = named(layout, "replicas").map_or(0, number);
    if (bearing.len() as i64) < replicas {
        let first = idle.first().and_then(|node| named(node, "node")).map(text);
        findings.warn(format!(
            "each partition has {} of its {replicas} replicas: {}",
            bearing.len(),
            first.map_or("add nodes".to_owned(), |idle| format!("{idle} has no partitions yet: dotted join {idle}")),
        ));
    } else if filling == 0 && serving > 0 {
        findings.ok(format!("every partition has its {replicas} replicas"));
    }
}

/// Checks that replication lag is zero or shrinking.
fn check_entropy(seen: &[Seen], findings: &mut Findings) {
    let lacking: Vec<&Seen> = seen.iter().filter(|seen| seen.lacks() > 0).collect();
    if lacking.is_empty() {
        return findings.ok("no member is missing events");
    }
    std::thread::sleep(RESAMPLE_DELAY);
    let mut stuck = Vec::new();
    for before in lacking {
        let later = ask(&before.name, &before.address).map_or(i64::MAX, |later| later.lacks());
        if later >= before.lacks() {
            stuck.push(format!("{} and its peers differ by {} events", before.name, before.lacks()));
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
fn check_listeners(seen: &Seen, findings: &mut Findings) {
    let name = &seen.name;
    let is_open = |address: &str| {
        let parsed = address.parse::<std::net::SocketAddr>();
        parsed.is_ok_and(|address| !address.ip().to_canonical().is_loopback())
    };
    let mut open: Vec<&str> =
        ["listen", "http", "https", "tls-listen"].into_iter().filter(|at| is_open(&seen.setting(at))).collect();
    open.sort_unstable();
    let asks = asks_for_password(&seen.address);
    match (open.as_slice(), asks, seen.setting("unprotected") == "true") {
        ([], ..) => findings.ok(format!("{name} accepts local clients only")),
        (_, false, true) => findings.fail(format!(
            "{name} accepts commands from any host (--unprotected, no password): set --requirepass, or bind --listen \
             and --http to an address that only trusted machines can reach"
        )),
        (_, false, false) => findings
            .warn(format!("{name} listens on a network address but accepts local clients only: set --requirepass")),
        (_, true, _) => findings
            .ok(format!("{name} requires a password (sent unencrypted, unless clients use --tls-listen or --https)")),
    }
    let is_anywhere =
        |address: &str| address.parse::<std::net::SocketAddr>().is_ok_and(|address| address.ip().is_unspecified());
    if is_anywhere(seen.info("peer_address")) {
        findings.warn(format!(
            "{name} advertises the wildcard address {} to other nodes: set --advertise",
            seen.info("peer_address")
        ));
    } else if is_open(seen.info("peer_address")) {
        let (place, is_sealed) = (seen.info("peer_address"), !seen.setting("peer-tls-cert").is_empty());
        match (is_sealed, seen.setting("unprotected") == "true") {
            (true, _) => findings.ok(format!("the links from {name} to other nodes are encrypted")),
            (false, true) => findings.warn(format!(
                "the peer port of {name}, {place}, requires no certificate: make sure that only members can reach it, \
                 or set --peer-tls-cert"
            )),
            (false, false) => findings.warn(format!(
                "the peer port of {name}, {place}, accepts local nodes only: remote nodes need certificates \
                 (--peer-tls-cert), or --unprotected on a trusted network"
            )),
        }
    }
    if seen.setting("faults") == "true" {
        findings.warn(format!("{name} lets clients cut its links (--faults): use this for demos only"));
    }
}

fn asks_for_password(address: &Address) -> bool {
    let stranger = address.without_login();
    let said = Client::connect(&stranger).and_then(|mut client| client.call(&words([&b"PING"[..]])));
    matches!(said, Err(Error::Answer { why, .. }) if why.starts_with("NOAUTH"))
}

/// Checks whether the member has lost data, or found damaged records.
fn check_damage(seen: &Seen, findings: &mut Findings) {
    if seen.info("unacknowledged_losses").parse().is_ok_and(|losses: u64| losses > 0) {
        let losses = Client::connect(&seen.address).and_then(|mut client| losses_of(&mut client));
        findings.fail(format!(
            "{} has lost data that no peer has repaired: {}; restore what is missing, then run: dotted status \
             --acknowledge-loss --node {}",
            seen.name,
            losses.map_or_else(|why| why.to_string(), |losses| losses.join("; ")),
            seen.address
        ));
    }
    if seen.info("damage_met") == "1" {
        findings.fail(format!(
            "{} found damaged records, and anti-entropy skips the records next to them: restart it to repair them",
            seen.name
        ));
    }
}

/// Checks the durability of the member's acknowledged writes.
fn check_ack_durability(seen: &Seen, findings: &mut Findings) {
    let name = &seen.name;
    match seen.info("durability") {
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
