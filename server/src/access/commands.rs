//! The set of commands that a selector allows: all or none, modified by rules in order.

use crate::access::catalog::{CATEGORIES, Catalog, CommandId, MAX_COMMANDS, category};

/// The errors for invalid rules, worded as in Redis.
pub(crate) const UNKNOWN: &str = "Unknown command or category name in ACL";
const FIRST_ARGUMENT: &str = "Allowing first-arg of a subcommand is not supported";

/// The commands and categories of Redis 8, its modules and Valkey 9 that Dotted lacks. Rules about them are accepted and have no
/// effect, so that their ACL files load. A name that ends in `*` is a prefix.
const IN_REDIS_ONLY: &str = "
    @array @bloom @cms @cuckoo @search @tdigest @timeseries @topk @vectorset
    bf.* cf.* cms.* ft.* tdigest.* topk.* ts.*
    arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop arring arscan arseek arset
    vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim
    clusterscan commandlog debug failover hotkeys increx lolwut migrate pfdebug pfselftest psync replconf replicaof restore-asking slaveof
    sync trimslots xcfgset xidmprecord xnack
    client|capa client|import-source cluster|* latency|graph memory|malloc-stats module|* script|debug script|show";

fn is_in_redis_only(name: &str) -> bool {
    let command = name.split('|').next().unwrap_or_default();
    IN_REDIS_ONLY.split_whitespace().any(|known| match known.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => known == name || known == command,
    })
}

/// The target of a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Category(usize),
    Command(CommandId),
}

/// The effect of a rule, or of the base that rules modify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Allow,
    Forbid,
}

/// A bit set of allowed commands, and the rules that produced it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Commands {
    base: Effect,
    rules: Vec<(Effect, Target)>,
    bits: Vec<u64>,
}

impl Commands {
    /// Allows all commands, including those of later releases, or none.
    pub(crate) fn new(base: Effect) -> Self {
        let word = if base == Effect::Allow { u64::MAX } else { 0 };
        Self { base, rules: Vec::new(), bits: vec![word; MAX_COMMANDS / 64] }
    }

    /// Returns whether every command is allowed.
    pub(crate) fn is_all(&self) -> bool {
        self.base == Effect::Allow && self.rules.iter().all(|(effect, _)| *effect == Effect::Allow)
    }

    pub(super) fn allows(&self, id: CommandId) -> bool {
        self.bits.get(usize::from(id / 64)).is_some_and(|word| word & (1 << (id % 64)) != 0)
    }

    pub(super) fn allows_a_write(&self) -> bool {
        let catalog = Catalog::get();
        category("write").is_some_and(|write| catalog.of_category(write).any(|id| self.allows(id)))
    }

    fn set(&mut self, id: CommandId, effect: Effect) {
        if let Some(word) = self.bits.get_mut(usize::from(id / 64)) {
            match effect {
                Effect::Allow => *word |= 1 << (id % 64),
                Effect::Forbid => *word &= !(1 << (id % 64)),
            }
        }
    }

    /// `@category`, `command` or `command|subcommand`.
    pub(crate) fn apply(&mut self, effect: Effect, text: &str) -> Result<(), &'static str> {
        let catalog = Catalog::get();
        let text = text.to_ascii_lowercase();
        if text == "@all" {
            *self = Self::new(effect);
            return Ok(());
        }
        if text.matches('|').count() > 1 {
            return Err(FIRST_ARGUMENT);
        }
        let target = match text.strip_prefix('@') {
            Some(name) => category(name).map(Target::Category),
            None => catalog.find(&text).map(Target::Command),
        };
        match target {
            Some(target) => self.add_rule(effect, target),
            None if is_in_redis_only(&text) => {}
            None => return Err(UNKNOWN),
        }
        Ok(())
    }

    fn add_rule(&mut self, effect: Effect, target: Target) {
        let catalog = Catalog::get();
        // The new rule supersedes earlier rules about its target, and about a command's subcommands.
        self.rules.retain(|(_, earlier)| *earlier != target);
        match target {
            Target::Category(category) => catalog.of_category(category).for_each(|id| self.set(id, effect)),
            Target::Command(id) => {
                let subs = catalog.subcommands(id);
                self.rules.retain(|(_, earlier)| !matches!(earlier, Target::Command(sub) if subs.contains(sub)));
                subs.chain([id]).for_each(|id| self.set(id, effect));
            }
        }
        self.rules.push((effect, target));
    }

    /// Returns the commands that both allow.
    pub(crate) fn intersection(&self, other: &Self) -> Self {
        if self == other {
            return self.clone();
        }
        // Only the rules that forbid are copied. A category that one side allows may gain commands in a later release.
        let mut both = Self::new(Effect::Forbid);
        if self.base == Effect::Allow && other.base == Effect::Allow {
            both = Self::new(Effect::Allow);
            for (_, target) in self.rules.iter().chain(&other.rules).filter(|(effect, _)| *effect == Effect::Forbid) {
                both.add_rule(Effect::Forbid, *target);
            }
        }
        // A command has a lower id than its subcommands, so their rules come later and win.
        for id in Catalog::get().ids() {
            let is_allowed = self.allows(id) && other.allows(id);
            if both.allows(id) != is_allowed {
                both.add_rule(if is_allowed { Effect::Allow } else { Effect::Forbid }, Target::Command(id));
            }
        }
        both
    }

    /// `+@all -@dangerous ..`
    pub(crate) fn describe(&self) -> String {
        let sign = |effect| if effect == Effect::Allow { '+' } else { '-' };
        let mut text = format!("{}@all", sign(self.base));
        for (effect, target) in &self.rules {
            text.extend([' ', sign(*effect)]);
            match target {
                Target::Category(at) => text.extend(["@", CATEGORIES.get(*at).copied().unwrap_or_default()]),
                Target::Command(id) => text.push_str(Catalog::get().name(*id)),
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_rules(rules: &[&str]) -> Commands {
        let mut commands = Commands::new(Effect::Forbid);
        for rule in rules {
            let (sign, text) = rule.split_at(1);
            let effect = if sign == "+" { Effect::Allow } else { Effect::Forbid };
            commands.apply(effect, text).unwrap();
        }
        commands
    }

    fn allows(commands: &Commands, name: &str) -> bool {
        commands.allows(Catalog::get().find(name).unwrap())
    }

    #[test]
    fn later_rule_wins_and_superseded_rules_are_not_listed() {
        let commands = with_rules(&["+@all", "-@dangerous", "+config|get", "-get", "+get"]);
        assert_eq!(commands.describe(), "+@all -@dangerous +config|get +get");
        assert!(allows(&commands, "get") && allows(&commands, "config|get") && allows(&commands, "set"));
        assert!(!allows(&commands, "config|set") && !allows(&commands, "flushall") && !commands.is_all());
        let commands = with_rules(&["+config|get", "-config|set", "+CONFIG"]);
        assert_eq!(commands.describe(), "-@all +config");
        assert!(allows(&commands, "config|set"));
        assert!(with_rules(&["-get", "+@all"]).is_all());
    }

    #[test]
    fn rule_for_a_redis_only_command_is_accepted_and_ignored() {
        for text in ["-debug", "+replicaof", "-debug|sleep", "-@search", "-FT.SEARCH", "-cluster|meet"] {
            assert_eq!(with_rules(&["+@all", text]), with_rules(&["+@all"]), "{text}");
        }
    }

    #[test]
    fn no_existing_command_is_listed_as_redis_only() {
        assert!(!allows(&with_rules(&["+@all", "-move"]), "move"));
        assert!(super::IN_REDIS_ONLY.split_whitespace().all(|name| super::Catalog::get().find(name).is_none()));
    }

    #[test]
    fn rule_for_an_unknown_command_or_category_is_rejected() {
        let mut commands = Commands::new(Effect::Forbid);
        for text in ["nothing", "@nothing", "config|nothing", "get|x", ""] {
            assert_eq!(commands.apply(Effect::Allow, text), Err(UNKNOWN), "{text}");
        }
        assert_eq!(commands.apply(Effect::Allow, "config|get|x"), Err(FIRST_ARGUMENT));
        assert_eq!(commands, Commands::new(Effect::Forbid));
    }
}
