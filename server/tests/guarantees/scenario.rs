//! Scenarios: their text, how they are run against the specification, and how they shrink.
//!
//! ```text
//! == name N              N nodes, named a, b, c ..; of five, a and b own none of the keys
//! == name N Z            the same in Z zones, with local commands
//! == name N Z P          the same with pages of P bytes; then any of no-log, no-bundles and no-short
//! a: COMMAND => REPLY    sent to node a; the reply is optional, and is JSON without nesting
//! a: MULTI ONE | TWO     two commands in a transaction; with EVAL or EVAL_RO, in a script
//! a: SELECT 1            later commands to any node use this database
//! cut a b | heal | sleep SECONDS | restart a
//! lose c                 until the next cut, restart or eviction, c loses half of the messages that no reply waits for
//! miss c                 c misses the next write, and cannot fetch it before `cut c`
//! policy volatile-lru    the eviction policy of all nodes
//! move SEED              all keys go to another partition and back, with faults unless the seed is 0; it ends a netsplit
//! evict a KEY            a is out of memory, and picks this key
//! ```

use std::collections::BTreeMap;

use replica::{CellKind, Place, Settings};

use crate::cluster::{Batch, Cluster, GRACE_MS, GROUPS, Outcome};
use crate::network::Missed;
use crate::paths::Paths;
use crate::spec::{History, Moment, Side, in_other_database};

#[derive(Clone)]
pub enum Line {
    Run { node: usize, command: String, reply: Option<Vec<String>> },
    Cut(Vec<usize>),
    Heal,
    Sleep(u64),
    Restart(usize),
    Lose(usize),
    Miss(usize),
    Policy(String),
    Evict(usize, String),
    Move(u64),
}

#[derive(Clone)]
pub struct Scenario {
    pub name: String,
    /// How far each node's clock is ahead.
    pub skews_ms: Vec<u64>,
    pub zones: usize,
    pub page_bytes: usize,
    pub paths: Paths,
    pub lines: Vec<Line>,
}

/// The first line that went wrong, what it should have given, and what it gave.
pub struct Mismatch(usize, Vec<String>, Vec<String>);

/// How long nodes take to notice a cut, or to catch up.
pub const SETTLE_MS: u64 = 2_200;
/// How long anti-entropy takes to repeat an exchange that was lost.
const RETRY_MS: u64 = 6_000;
const COMMAND_MS: u64 = 10;

impl Scenario {
    pub fn parse(text: &str) -> Self {
        let (head, rest) = text.split_once('\n').unwrap();
        let (name, nodes) = head.strip_prefix("== ").unwrap().split_once(' ').unwrap();
        let sizes: Vec<usize> = nodes.split(' ').map_while(|size| size.parse().ok()).collect();
        let node = |name: &str| usize::from(name.as_bytes()[0] - b'a');
        let line = |line: &str| match line.split_once(' ') {
            None => Line::Heal,
            Some(("cut", names)) => Line::Cut(names.split(' ').map(node).collect()),
            Some(("sleep", seconds)) => Line::Sleep((seconds.parse::<f64>().unwrap() * 1_000.0) as u64),
            Some(("restart", name)) => Line::Restart(node(name)),
            Some(("lose", name)) => Line::Lose(node(name)),
            Some(("miss", name)) => Line::Miss(node(name)),
            Some(("move", seed)) => Line::Move(seed.parse().unwrap()),
            Some(("policy", policy)) => Line::Policy(policy.to_owned()),
            Some(("evict", rest)) => Line::Evict(node(rest), rest[2..].to_owned()),
            Some((name, rest)) => {
                let (command, reply) = rest.split_once(" => ").map_or((rest, None), |(it, reply)| (it, Some(reply)));
                let reply = reply.map(|json| flat(&serde_json::from_str(json).unwrap()));
                Line::Run { node: node(name), command: command.to_owned(), reply }
            }
        };
        Self {
            name: name.to_owned(),
            skews_ms: vec![0; sizes[0]],
            zones: sizes.get(1).copied().unwrap_or(1),
            page_bytes: sizes.get(2).copied().unwrap_or(Settings::default().answer_bytes),
            paths: Paths::parse(head),
            lines: rest.lines().map(line).collect(),
        }
    }

    /// The scenario up to its fault.
    pub fn text(&self, Mismatch(at, expected, given): &Mismatch) -> String {
        let name = |node: &usize| char::from(b'a' + *node as u8).to_string();
        let line = |line: &Line| match line {
            Line::Run { node, command, .. } => format!("{}: {command}", name(node)),
            Line::Cut(nodes) => format!("cut {}", nodes.iter().map(name).collect::<Vec<_>>().join(" ")),
            Line::Heal => "heal".to_owned(),
            Line::Sleep(ms) => format!("sleep {}", *ms as f64 / 1_000.0),
            Line::Restart(node) => format!("restart {}", name(node)),
            Line::Lose(node) => format!("lose {}", name(node)),
            Line::Miss(node) => format!("miss {}", name(node)),
            Line::Move(seed) => format!("move {seed}"),
            Line::Policy(policy) => format!("policy {policy}"),
            Line::Evict(node, key) => format!("evict {} {key}", name(node)),
        };
        let lines = self.lines[..=*at].iter().map(line).collect::<Vec<_>>().join("\n");
        let (name, skews) = (&self.name, &self.skews_ms);
        format!(
            "== {name} {} {} {}{}\n{lines} => {expected:?}\n# It gave {given:?}. Clocks are {skews:?} ms ahead.\n",
            skews.len(),
            self.zones,
            self.page_bytes,
            self.paths
        )
    }

    /// The text of a scenario that fails, without the lines that its failure does not need.
    pub fn shrunk(mut self) -> String {
        let mut fault = self.check().unwrap_err();
        for _ in 0..2 {
            self.lines.truncate(fault.0 + 1);
            for at in (0..fault.0).rev() {
                let mut without = self.clone();
                let removed = without.lines.remove(at);
                // A failure may depend on the time that a command takes.
                let mut waiting = without.clone();
                match (removed, waiting.lines.get_mut(at)) {
                    (Line::Run { .. }, Some(Line::Sleep(ms))) => *ms += COMMAND_MS,
                    (Line::Run { .. }, _) => waiting.lines.insert(at, Line::Sleep(COMMAND_MS)),
                    _ => {}
                }
                if let Some((its, shorter)) =
                    [without, waiting].into_iter().find_map(|it| Some((it.check().err()?, it)))
                {
                    (self, fault) = (shorter, its);
                }
            }
        }
        self.text(&fault)
    }

    pub fn check(&self) -> Result<(), Mismatch> {
        let settings = Settings { answer_bytes: self.page_bytes, ..Settings::default() };
        let mut run = Run {
            cluster: Cluster::with(&self.skews_ms, self.zones, self.paths, settings),
            sides: Default::default(),
            before_miss: None,
            facts: 0,
        };
        for (at, line) in self.lines.iter().enumerate() {
            run.line(line).map_err(|(expected, given)| Mismatch(at, expected, given))?;
        }
        Ok(())
    }
}

fn flat(json: &serde_json::Value) -> Vec<String> {
    match json {
        serde_json::Value::Array(all) => all.iter().flat_map(flat).collect(),
        serde_json::Value::String(text) => vec![text.clone()],
        serde_json::Value::Null => vec!["nil".to_owned()],
        number => vec![number.to_string()],
    }
}

/// The cluster, and what the specification says that each side of it knows: the rest, and those that are cut off.
struct Run {
    cluster: Cluster,
    sides: [History; 2],
    /// What a node shows that has missed a write: nothing that followed it.
    before_miss: Option<History>,
    facts: u32,
}

type Checked = Result<(), (Vec<String>, Vec<String>)>;

impl Run {
    fn line(&mut self, line: &Line) -> Checked {
        let pause_ms = match line {
            Line::Run { command, .. } if command.starts_with("SELECT") => {
                self.cluster.database = command["SELECT ".len()..].parse().unwrap();
                0
            }
            Line::Run { node, command, reply } => return self.command(*node, command, reply.as_deref()),
            Line::Cut(nodes) if self.cluster.isolated.is_empty() => {
                self.stop_losing()?;
                self.advance(SETTLE_MS)?;
                self.cluster.split(nodes);
                self.cluster.network.missed = None;
                let rest = (0..).find(|node| !nodes.contains(node)).unwrap();
                let known = std::mem::take(&mut self.sides[0]);
                let of = |node| if self.cluster.owners(node).is_empty() { History::default() } else { known.clone() };
                self.sides = [of(rest), self.before_miss.take().unwrap_or_else(|| of(nodes[0]))];
                1_000
            }
            Line::Cut(_) => 0,
            Line::Heal => {
                self.cluster.split(&[]);
                let other = std::mem::take(&mut self.sides[1]);
                self.sides[0].merge(other);
                SETTLE_MS
            }
            Line::Sleep(ms) => *ms,
            Line::Restart(node) => {
                self.stop_losing()?;
                self.cluster.restart(*node);
                SETTLE_MS
            }
            // A node that coordinates, as one in each zone does, would answer by what it has.
            Line::Lose(node) => {
                self.stop_losing()?;
                let owners = self.cluster.owners(*node);
                self.cluster.lossy =
                    (owners.len() == 3 && owners[0] != *node && self.cluster.zones == 1).then_some(*node);
                0
            }
            Line::Miss(node) => {
                self.before_miss = Some(self.sides[0].clone());
                self.cluster.network.missed = Some(Missed { node: *node, has_lost_delta: false });
                0
            }
            Line::Policy(policy) => {
                self.cluster.set_policy(policy);
                0
            }
            Line::Move(seed) => {
                self.stop_losing()?;
                // The other zones get a local write later.
                self.advance(COMMAND_MS)?;
                let other = std::mem::take(&mut self.sides[1]);
                self.sides[0].merge(other);
                crate::moves::there_and_back(&mut self.cluster, *seed);
                COMMAND_MS
            }
            Line::Evict(node, key) => return self.evict(*node, key),
        };
        self.advance(pause_ms)
    }

    fn stop_losing(&mut self) -> Checked {
        if self.cluster.lossy.take().is_some() { self.advance(RETRY_MS) } else { Ok(()) }
    }

    fn evict(&mut self, node: usize, key: &str) -> Checked {
        self.stop_losing()?;
        let key = if self.cluster.database == 0 { key.to_owned() } else { in_other_database(key) };
        let is_open = !self.cluster.isolated.is_empty() && self.side(node, 0, &[]).has_cancelled_increments(&key);
        if self.cluster.owners(node).contains(&node) && !is_open {
            let Batch { wall_ms, changes, .. } =
                self.cluster.evict(node, key.trim_start_matches(&in_other_database("")));
            self.side(node, wall_ms, &changes).evict(&key);
        }
        self.advance(COMMAND_MS)
    }

    fn side<'s>(&'s mut self, node: usize, wall_ms: u64, changes: &[replica::Change]) -> Side<'s> {
        let mut stamps = BTreeMap::new();
        for change in changes {
            let key = String::from_utf8_lossy(change.place.key().unwrap_or_default()).into_owned();
            stamps.extend(change.entry.as_ref().map(|entry| (key, entry.at.0)));
        }
        let actor = changes.first().map(|change| change.dot.actor);
        let moment = Moment {
            wall_ms,
            stamps,
            actor,
            is_blind: self.cluster.owners(node).is_empty(),
            lacks_an_owner: self.cluster.owners(node).len() < 3,
            is_volatile: self.cluster.is_volatile,
        };
        Side {
            history: &mut self.sides[usize::from(self.cluster.isolated.contains(&node))],
            facts: &mut self.facts,
            moment,
        }
    }

    fn advance(&mut self, ms: u64) -> Checked {
        let sweeps = self.cluster.advance(ms);
        self.check_sweeps(&sweeps)
    }

    /// When expired keys are removed is up to the nodes, within the rule.
    fn check_sweeps<'b>(&mut self, sweeps: impl IntoIterator<Item = &'b Batch>) -> Checked {
        for &Batch { node, wall_ms, ref changes, .. } in sweeps {
            let owners = self.cluster.owners(node).len();
            let until_ms = [0, 0, wall_ms - GRACE_MS, wall_ms][owners];
            let mut keys: Vec<_> = changes.iter().filter_map(|change| change.place.key()).collect();
            keys.dedup();
            for key in keys.into_iter().map(String::from_utf8_lossy) {
                let mut of_key = changes.iter().filter(|change| change.place.key() == Some(key.as_bytes()));
                let is_of_ttls = |place: &Place| matches!(place, Place::Cell(_, id) if id.kind == CellKind::Deadline);
                let only_forgets = of_key.all(|change| is_of_ttls(&change.place) && change.entry.is_none());
                if !self.side(node, wall_ms, changes).sweep(&key, until_ms, owners == 3, only_forgets) {
                    return Err((Vec::new(), vec![format!("{key} was removed too early")]));
                }
            }
        }
        Ok(())
    }

    fn command(&mut self, node: usize, command: &str, documented: Option<&[String]>) -> Checked {
        // Transactions and scripts are specified only with an owner in reach.
        if self.cluster.owners(node).is_empty() && command.split(' ').any(|word| GROUPS.contains(&word)) {
            return self.advance(COMMAND_MS);
        }
        let outcome = self.cluster.run(node, command);
        // A command that had to wait must be right for one of the times at which it was worked on.
        let (last_ms, earlier_ms) = outcome.times_ms.split_last().unwrap();
        for at_ms in earlier_ms {
            let before = (self.sides.clone(), self.facts);
            if self.check_outcome((node, command), documented, &outcome, *at_ms).is_ok() {
                return self.advance(COMMAND_MS);
            }
            (self.sides, self.facts) = before;
        }
        self.check_outcome((node, command), documented, &outcome, *last_ms)?;
        self.advance(COMMAND_MS)
    }

    /// Checks a command as if it took effect at this time of the cluster.
    fn check_outcome(
        &mut self,
        (node, command): (usize, &str),
        documented: Option<&[String]>,
        outcome: &Outcome,
        at_ms: u64,
    ) -> Checked {
        let (mut changes, mut after) = (Vec::<replica::Change>::new(), Vec::new());
        for batch in &outcome.batches {
            let is_written = |swept: &replica::Change| {
                changes.iter().any(|own| own.place.key().is_none_or(|key| swept.place.key() == Some(key)))
            };
            match batch.is_sweep {
                true if batch.now_ms > at_ms || batch.changes.iter().any(is_written) => after.push(batch),
                true => self.check_sweeps([batch])?,
                false => changes.extend_from_slice(&batch.changes),
            }
        }
        let given = normalize(command, outcome.reply.clone());
        let swaps = self.cluster.database == 1;
        let mut side = self.side(node, at_ms + outcome.offset_ms, &changes);
        let hidden = side.hidden_values();
        let expected = if swaps { side.reply_in_database_1(command, &given) } else { side.reply(command, &given) };
        for expected in [&expected[..]].into_iter().chain(documented) {
            if expected.len() != given.len() || !expected.iter().zip(&given).all(|(x, y)| is_same(command, x, y)) {
                return Err((expected.to_vec(), given));
            }
        }
        let kept: Vec<_> = outcome.batches.iter().flat_map(|batch| &batch.kept).collect();
        if let Some(lost) = side.unaccounted(&hidden, command, &kept) {
            return Err((vec![format!("{lost} in the history")], given));
        }
        self.check_sweeps(after)
    }
}

/// A reply without what the specification leaves open: contexts, dots and times.
fn normalize(command: &str, reply: Vec<String>) -> Vec<String> {
    let end = reply.iter().position(|word| word == "conflicts").unwrap_or(reply.len());
    let after = |name: &str| reply[..end].windows(2).filter(|two| two[0] == name).map(|two| two[1].clone()).collect();
    match command.split(' ').next().unwrap() {
        _ if reply.first().is_some_and(|first| first.starts_with("-") && first.parse::<f64>().is_err()) => reply,
        "DOT.GET" if command.ends_with("CURSOR 0") => paths_and_values(reply),
        "DOT.GET" => after("value"),
        "DOT.CONFLICTS" => normalize("KEYS", reply[1..].to_vec()),
        "XINFO" => after("lag"),
        "XPENDING" => reply[..1].to_vec(),
        "DOT.SET" | "DOT.DEL" | "DOT.RESOLVE" => reply[reply.len() - 1..].to_vec(),
        "KEYS" => reply.into_iter().collect::<std::collections::BTreeSet<_>>().into_iter().collect(),
        _ => reply,
    }
}

fn paths_and_values(mut page: Vec<String>) -> Vec<String> {
    let mut is_inside = false;
    page.retain(|word| {
        match word.as_str() {
            "path" | "value" | "values" => is_inside = true,
            "node" | "nodes" => is_inside = false,
            _ => return is_inside,
        }
        false
    });
    page
}

/// Sums of doubles may differ in their last digits.
fn is_same(command: &str, x: &str, y: &str) -> bool {
    let is_near = |(x, y): (f64, f64)| !command.contains("TIME") && (x - y).abs() <= 1e-12 * x.abs().max(1.0);
    x == y || x.parse().ok().zip(y.parse().ok()).is_some_and(is_near)
}
