//! Draws a trial: a few keys, and what two or three clients send at once.

use fastrand::Rng;

pub(super) const LIBRARY: &str = "#!lua name=trial\n\
    local function run(_, all) local said = {} for i, line in ipairs(all) do local words = {} \
    for word in line:gmatch('%S+') do words[#words + 1] = word end said[i] = redis.pcall(unpack(words)) end return said end\n\
    redis.register_function('run', run)";

/// The most units of the first client, and of each other. The judge tries their interleavings.
const DEEP_UNITS: usize = 10;
const RIVAL_UNITS: usize = 2;

/// The slots of a trial's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Slots {
    One,
    /// The clients share the keys of one slot, and each has others to itself. If each slot's part of a command is atomic, no
    /// client can then tell the cluster from one server.
    Several,
    /// As `Several`, with transactions, scripts and the other commands that gather their keys. These move during the trial.
    Gathered,
    /// As `Several`, with transactions that run as one batch for each slot. No command needs another slot's result.
    Batches,
    /// The clients share all keys, which have no tags. That needs one slot for all keys.
    Any,
}

#[derive(Clone, Copy)]
pub(super) struct Template {
    pub(super) text: &'static str,
    is_unordered: bool,
    pub(super) gathers: bool,
}

impl Template {
    /// Returns whether its effect on one key depends on another.
    pub(super) fn links_keys(self) -> bool {
        let passes_a_value =
            ["STORE", "BITOP", "PFMERGE", "COPY", "RENAME"].iter().any(|name| self.text.contains(name));
        self.gathers || passes_a_value || (self.text.contains(" K K") && self.text.contains("POP"))
    }

    pub(super) fn suits(self, slots: Slots) -> bool {
        match slots {
            Slots::One | Slots::Gathered | Slots::Any => true,
            Slots::Several => !self.gathers,
            Slots::Batches => !self.links_keys(),
        }
    }
}

#[derive(Default)]
pub(super) struct Group {
    pub(super) fill: &'static str,
    read: &'static str,
    pub(super) templates: Vec<Template>,
}

pub(super) fn groups() -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for line in include_str!("templates.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.split_at(2) {
            ("= ", fill) => groups.push(Group { fill, ..Group::default() }),
            ("> ", read) => groups.last_mut().unwrap().read = read,
            _ => groups.last_mut().unwrap().templates.extend(line.split("; ").map(|text| Template {
                text: text.trim_start_matches(['~', '1', ' ']),
                is_unordered: text.starts_with('~'),
                gathers: text.starts_with('1'),
            })),
        }
    }
    groups
}

pub(super) type Words = Vec<String>;

pub(super) fn split(line: &str) -> Words {
    line.split(' ').map(str::to_owned).collect()
}

/// Commands that Redis executes in one step. Only the reply of the last is compared.
pub(super) struct Unit {
    pub(super) commands: Vec<Words>,
    pub(super) is_unordered: bool,
    /// Whether it is the usual rival, which changes its key unless it fails.
    pub(super) is_plain_write: bool,
}

pub(super) struct Script {
    pub(super) units: Vec<Unit>,
    pub(super) is_pipelined: bool,
}

pub(super) struct Trial {
    pub(super) setup: Vec<Words>,
    pub(super) clients: Vec<Script>,
    pub(super) reads: Vec<Words>,
}

struct Generator<'g> {
    rng: Rng,
    group: &'g Group,
    slots: Slots,
    /// The keys of the current client. The first two are shared.
    keys: Vec<String>,
    last_number: u32,
}

impl Generator<'_> {
    /// Fills a template in, with one key or with any.
    fn fill(&mut self, template: &str, key: Option<&str>) -> Words {
        let mut words = split(template);
        for word in &mut words {
            self.last_number += u32::from(word == "V" || word == "N" || word == "E");
            *word = match word.as_str() {
                "K" => {
                    let index = if self.rng.bool() { 0 } else { self.rng.usize(..self.keys.len()) };
                    key.unwrap_or(&self.keys[index]).to_owned()
                }
                "F" => self.rng.char('a'..='c').to_string(),
                "V" => format!("v{}", self.last_number),
                "N" => self.last_number.to_string(),
                "E" => format!("3-{}", self.last_number),
                "T" => format!("410244480{}000", self.rng.u8(..3)),
                "I" => format!("{}-1", self.rng.u8(1..3)),
                _ => continue,
            };
        }
        words
    }

    fn template(&mut self) -> Template {
        let allowed = self.group.templates.iter().filter(|it| it.suits(self.slots));
        let any = *self.rng.choice(allowed.collect::<Vec<_>>()).unwrap();
        if self.rng.bool() { self.group.templates[0] } else { any }
    }

    /// Returns a command: alone, or with another in a transaction, a script or both.
    fn unit(&mut self, template: Template, is_transaction: bool) -> Unit {
        let command = self.fill(template.text, None);
        if !is_transaction && (self.slots == Slots::Several || self.rng.bool()) {
            let is_plain_write = template.text == self.group.templates[0].text;
            return Unit { commands: vec![command], is_unordered: template.is_unordered, is_plain_write };
        }
        let other = self.template();
        let mut commands = vec![command, self.fill(other.text, None)];
        self.rng.shuffle(&mut commands);
        let has_script =
            self.slots != Slots::Batches && self.rng.bool() && !commands.concat().contains(&"BLOCK".to_owned());
        if has_script {
            let inner = commands.split_off(self.rng.usize(..2)).into_iter().map(|words| words.join(" "));
            commands.push(split(&format!("FCALL run 1 {}", self.keys[1])).into_iter().chain(inner).collect());
        }
        if is_transaction || commands.len() > 1 {
            commands.insert(0, split("MULTI"));
            commands.push(split("EXEC"));
        }
        Unit {
            commands,
            is_unordered: template.is_unordered || other.is_unordered || has_script,
            is_plain_write: false,
        }
    }

    fn script(&mut self, first: Template, max_units: usize) -> Script {
        let mut units = Vec::new();
        let watches = self.slots == Slots::One && self.rng.u8(..5) == 0;
        if watches {
            units.push(Unit { commands: vec![self.fill("WATCH K", None)], is_unordered: false, is_plain_write: false });
        }
        let needs_transaction = matches!(self.slots, Slots::Gathered | Slots::Batches) && !first.gathers;
        let is_transaction = watches || (needs_transaction && max_units == DEEP_UNITS);
        units.push(self.unit(first, is_transaction));
        for _ in 1..if watches { 0 } else { self.rng.usize(1..=max_units) } {
            // A command that is repeated among rivals shows whether it goes back in time.
            let next = if self.rng.u8(..3) == 0 { first } else { self.template() };
            units.push(self.unit(next, false));
        }
        // A pipelined script may get TRYAGAIN for an undeclared key of another slot.
        let has_script = units.iter().any(|unit| unit.commands[0][0] == "FCALL");
        Script { units, is_pipelined: !(self.slots == Slots::Gathered && has_script) && self.rng.u8(..4) > 0 }
    }
}

impl Trial {
    /// Draws a trial whose first client sends `tested`. No other seed has its keys, or their prefix.
    pub(super) fn new(seed: u64, group: &Group, tested: Template, slots: Slots) -> Self {
        let prefix = if slots == Slots::Any { format!("t{seed}:") } else { format!("{{t{seed}:}}") };
        let shared = ["a", "b"].map(|name| format!("{prefix}{name}"));
        let mut generator = Generator { rng: Rng::with_seed(seed), group, slots, keys: Vec::new(), last_number: 0 };
        let mut trial = Self { setup: Vec::new(), clients: Vec::new(), reads: Vec::new() };
        let mut all_keys = shared.to_vec();
        for client in 0..generator.rng.usize(2..4) {
            generator.keys = shared.to_vec();
            if !matches!(slots, Slots::One | Slots::Any) {
                generator.keys.extend(["c", "d"].map(|name| format!("t{seed}:{client}{name}")));
            }
            all_keys.extend_from_slice(&generator.keys[2..]);
            let first = if client == 0 { tested } else { generator.template() };
            trial.clients.push(generator.script(first, if client == 0 { DEEP_UNITS } else { RIVAL_UNITS }));
        }
        for key in &all_keys {
            if generator.rng.u8(..5) > 0 {
                trial.setup.extend(group.fill.split("; ").map(|line| generator.fill(line, Some(key))));
            }
            trial.reads.extend(group.read.split("; ").chain(["PERSIST K"]).map(|line| generator.fill(line, Some(key))));
        }
        trial
    }
}
