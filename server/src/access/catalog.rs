//! The commands and subcommands that ACL rules can name, each with an id and its categories.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::OnceLock;

/// The categories in the order of `ACL CAT`, which is also their bit order. The last is specific to Dotted.
pub(crate) const CATEGORIES: &[&str] = &[
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
    "dot",
    "json",
];

/// The number of a command, or of a subcommand.
pub(crate) type CommandId = u16;

/// The most commands and subcommands that the catalog holds.
pub(crate) const MAX_COMMANDS: usize = 1_024;

static CATALOG: OnceLock<Catalog> = OnceLock::new();

/// Every command and subcommand that a rule can name.
#[derive(Default)]
pub(crate) struct Catalog {
    names: Vec<String>,
    categories: Vec<u32>,
    /// The id range of each command's subcommands.
    subcommands: HashMap<CommandId, Range<CommandId>>,
    ids: HashMap<String, CommandId>,
}

impl Catalog {
    /// The catalog of the server's commands.
    pub(crate) fn get() -> &'static Catalog {
        #[cfg(test)]
        crate::serve::table::install();
        CATALOG.get().expect("an Acl installs the commands before it reads a rule")
    }

    /// Makes this the catalog that [`Catalog::get`] returns. Only the first call has an effect.
    pub(crate) fn install(self) {
        assert!(self.names.len() <= MAX_COMMANDS, "raise MAX_COMMANDS");
        CATALOG.get_or_init(|| self);
    }

    /// Adds the subcommands of a command, each with its categories.
    pub(crate) fn add_subcommands(
        &mut self,
        command: &str,
        all: impl Iterator<Item = (&'static str, Vec<&'static str>)>,
    ) {
        let first = self.names.len() as CommandId;
        all.for_each(|(name, categories)| self.add(&format!("{command}|{name}"), &categories));
        let end = self.names.len() as CommandId;
        if end > first {
            self.subcommands.insert(self.id_of(command), first..end);
        }
    }

    /// Adds a command.
    pub(crate) fn add(&mut self, name: &str, categories: &[&str]) {
        let name = name.to_ascii_lowercase();
        self.ids.insert(name.clone(), self.names.len() as CommandId);
        self.names.push(name);
        self.categories.push(bits(categories));
    }

    /// Returns the id of a lower-case `command` or `command|subcommand`.
    pub(crate) fn find(&self, name: &str) -> Option<CommandId> {
        self.ids.get(name).copied()
    }

    /// The number of a command.
    pub(crate) fn id_of(&self, command: &str) -> CommandId {
        // Every command of the table is in the catalogue.
        self.find(&command.to_ascii_lowercase()).unwrap_or(CommandId::MAX)
    }

    pub(crate) fn ids(&self) -> Range<CommandId> {
        0..self.names.len() as CommandId
    }

    /// Returns a command's name.
    pub(crate) fn name(&self, id: CommandId) -> &str {
        self.names.get(usize::from(id)).map_or("", String::as_str)
    }

    /// Returns the ids of a command's subcommands.
    pub(crate) fn subcommands(&self, id: CommandId) -> Range<CommandId> {
        self.subcommands.get(&id).cloned().unwrap_or_default()
    }

    /// Returns the commands in a category. As in Redis, a command with subcommands is represented only by them.
    pub(crate) fn of_category(&self, category: usize) -> impl Iterator<Item = CommandId> + '_ {
        self.ids().filter(move |id| self.categories[usize::from(*id)] & (1 << category) != 0)
    }
}

/// The number of a category.
pub(crate) fn category(name: &str) -> Option<usize> {
    CATEGORIES.iter().position(|known| *known == name)
}

fn bits(categories: &[&str]) -> u32 {
    categories.iter().filter_map(|name| category(name)).fold(0, |bits, at| bits | 1 << at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pipeline::spec::{self, registry};

    #[test]
    fn every_command_is_either_fast_or_slow_and_has_only_known_categories() {
        let catalog = Catalog::get();
        let (fast, slow) = (bits(&["fast"]), bits(&["slow"]));
        for id in 0..catalog.names.len() as CommandId {
            let mask = catalog.categories[usize::from(id)];
            assert!((mask & fast == 0) != (mask & slow == 0), "{} is fast or slow", catalog.name(id));
        }
        for command in registry::all() {
            for name in spec::categories::categories(command) {
                assert!(category(name).is_some(), "{} is in {name}, which is no category", command.name);
            }
        }
    }
}
