//! The description of a command, and the registry that finds it by name.

pub(super) mod access;
pub(crate) mod categories;
pub(super) mod effects;
pub(super) mod events;
pub(super) mod flags;
pub(crate) mod registry;
pub(crate) mod subcommands;

use std::sync::Arc;

use replica::Keys;

use crate::command::spec::access::KeyAccess;
use crate::command::spec::events::Events;
use crate::command::spec::flags::Flags;
use crate::command::spec::registry::find;
use crate::command::spec::subcommands::Subcommand;
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::error::Done;
use crate::request::options;
use crate::request::session::Session;
use crate::request::step::Step;
use crate::resp::Reply;
use crate::telemetry::latency::Family;

/// A command carried out where its connection is: it asks the replicas, once or several times.
type OnConnection = fn(&Arguments<'_>, &mut Session, &Arc<Node>) -> Step;

/// A command carried out where its keys are coordinated, all of them in one slot: it decides by what it sees there, in
/// one atomic batch.
pub(super) type OnCoordinator = fn(&Arguments<'_>, &mut Keys<'_, '_>, &Arc<Node>) -> Done;

type Destination = for<'a> fn(&Arguments<'a>) -> Option<&'a [u8]>;

/// Where a command's keys stand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeySpec {
    /// From the first place to the last (negative from the end), by a step; all 0: it has none.
    Fixed(i64, i64, i64),
    /// Those of the command within it.
    Inner,
    /// As many as the second argument says, perhaps none, behind it.
    Scripted,
    /// The first half of what stands behind the word STREAMS.
    Streams,
    /// As many as an argument says, behind it; perhaps one more in the first place.
    Counted {
        /// Where their number stands.
        number: usize,
        /// Is the first argument a key as well?
        first: bool,
    },
}

impl KeySpec {
    /// First, last, step, as far as they are fixed.
    pub(super) fn fixed(self) -> (i64, i64, i64) {
        match self {
            KeySpec::Fixed(first, last, step) => (first, last, step),
            KeySpec::Counted { first, .. } => (first.into(), first.into(), first.into()),
            KeySpec::Inner | KeySpec::Scripted | KeySpec::Streams => (0, 0, 0),
        }
    }

    /// The keys among the arguments.
    pub(super) fn of<'a>(self, arguments: &Arguments<'a>) -> Result<Vec<&'a [u8]>, Reply> {
        let len = arguments.len();
        match self {
            KeySpec::Inner => match options::inner(arguments) {
                // One within one within one, and so on, ends here: it does not nest.
                Some(inner) => match find(inner.get(0)).map(|command| command.keys) {
                    None | Some(KeySpec::Inner) => Ok(Vec::new()),
                    Some(places) => places.of(&inner),
                },
                None => Ok(Vec::new()),
            },
            KeySpec::Scripted => {
                let count = crate::resp::parse_integer(arguments.get(2)).and_then(|count| usize::try_from(count).ok());
                let count = count.filter(|count| *count <= len.saturating_sub(3)).ok_or_else(Reply::not_an_integer)?;
                Ok((3..3 + count).map(|at| arguments.get(at)).collect())
            }
            KeySpec::Streams => {
                let mut at = 1;
                // A group may be called so as well.
                while at < len && !arguments.is(at, "STREAMS") {
                    at += match () {
                        () if arguments.is(at, "GROUP") => 3,
                        () if arguments.is(at, "COUNT") || arguments.is(at, "BLOCK") => 2,
                        () => 1,
                    };
                }
                let first = len.min(at + 1);
                Ok((first..first + (len - first) / 2).map(|at| arguments.get(at)).collect())
            }
            KeySpec::Fixed(0, ..) => Ok(Vec::new()),
            KeySpec::Fixed(first, last, step) => {
                let last = if last < 0 { len as i64 + last } else { last };
                let places = (first..=last).step_by(usize::try_from(step).unwrap_or(1).max(1));
                Ok(places.filter_map(|at| usize::try_from(at).ok()).map(|at| arguments.get(at)).collect())
            }
            KeySpec::Counted { number, first } => {
                let count = crate::resp::parse_integer(arguments.get(number)).ok_or_else(Reply::not_an_integer)?;
                let count = usize::try_from(count).ok().filter(|count| *count > 0);
                let count = count.ok_or_else(|| Reply::error("ERR numkeys should be greater than 0"))?;
                if count > len.saturating_sub(number + 1) {
                    return Err(Reply::syntax_error());
                }
                let counted = (number + 1..number + 1 + count).map(|at| arguments.get(at));
                Ok(first.then(|| arguments.get(1)).into_iter().chain(counted).collect())
            }
        }
    }
}

/// One command.
pub struct Command {
    /// Its name, in capitals.
    pub name: &'static str,
    /// How many arguments, its name among them; negative: at least so many.
    pub arity: i64,
    /// What COMMAND says of it.
    pub flags: &'static [&'static str],
    /// Where its keys stand.
    pub keys: KeySpec,
    /// The family.
    pub group: &'static str,
    /// The same, as its times are counted.
    pub(crate) family: Family,
    /// What it does, in a line.
    pub summary: &'static str,
    bits: Flags,
    pub(crate) subcommands: &'static [Subcommand],
    /// Its ACL categories, where Redis has others than those that follow from its flags and group.
    categories: Option<&'static [&'static str]>,
    access: KeyAccess,
    /// Finds the key that an option names to store the result in.
    destination: Destination,
    events: Events,
    pub(super) on_connection: Option<OnConnection>,
    pub(super) on_coordinator: Option<OnCoordinator>,
}

impl Command {
    /// One that begins where its connection is, and may have the rest done where its keys are coordinated.
    pub(super) const fn and_on_coordinator(self, run: OnCoordinator) -> Self {
        Self { on_coordinator: Some(run), ..self }
    }

    /// Adds a property.
    pub(super) const fn with(self, flag: Flags) -> Self {
        Self { bits: self.bits.and(flag), ..self }
    }

    pub(super) const fn subcommands(self, subcommands: &'static [Subcommand]) -> Self {
        Self { subcommands, ..self }
    }

    /// Overrides its ACL categories.
    pub(super) const fn categories(self, categories: &'static [&'static str]) -> Self {
        Self { categories: Some(categories), ..self }
    }

    /// Overrides the ACL permissions that it needs on its keys.
    pub(super) const fn access(self, access: KeyAccess) -> Self {
        Self { access, ..self }
    }

    /// Says how to find the key that it stores its result in.
    pub(super) const fn stores(self, destination: Destination) -> Self {
        Self { destination, ..self }
    }

    /// Sets its keyspace notifications.
    pub(super) const fn notifies(self, events: Events) -> Self {
        Self { events, ..self }
    }

    /// Does it take so many arguments, its name among them?
    pub(super) fn takes(&self, given: usize) -> bool {
        takes(self.arity, given)
    }

    /// The keys among its arguments, that where it puts its result among them.
    pub(super) fn keys_in<'a>(&self, arguments: &Arguments<'a>) -> Result<Vec<&'a [u8]>, Reply> {
        let mut keys = self.keys.of(arguments)?;
        keys.extend((self.destination)(arguments));
        Ok(keys)
    }

    /// Has it to do with the node that is asked, and no keys? What looks at all keys has something to do with them where
    /// they are together.
    pub(super) fn is_of_its_node(&self, node: &Node) -> bool {
        self.keys == NO_KEYS && !self.has(Flags::ANYWHERE) && !(self.has(Flags::ALL_KEYS) && node.slots.are_one())
    }

    /// Are there keys of it that stand at no fixed place?
    pub(super) fn has_movable_keys(&self) -> bool {
        !matches!(self.keys, KeySpec::Fixed(..)) || self.has(Flags::MOVABLE_KEYS)
    }

    pub(super) fn has(&self, flag: Flags) -> bool {
        self.bits.has(flag)
    }

    /// Does it write, or tell others something?
    pub(super) fn changes_something(&self) -> bool {
        self.has(Flags::WRITE) || self.has(Flags::PUBLISHES)
    }
}

pub(super) const fn on_connection(
    name: &'static str,
    arity: i64,
    flags: &'static [&'static str],
    keys: KeySpec,
    group: &'static str,
    summary: &'static str,
    run: OnConnection,
) -> Command {
    Command { on_connection: Some(run), ..row(name, arity, flags, keys, group, summary) }
}

pub(super) const fn on_coordinator(
    name: &'static str,
    arity: i64,
    flags: &'static [&'static str],
    keys: KeySpec,
    group: &'static str,
    summary: &'static str,
    run: OnCoordinator,
) -> Command {
    row(name, arity, flags, keys, group, summary).and_on_coordinator(run)
}

/// A row without a handler.
const fn row(
    name: &'static str,
    arity: i64,
    flags: &'static [&'static str],
    keys: KeySpec,
    group: &'static str,
    summary: &'static str,
) -> Command {
    Command {
        name,
        arity,
        flags,
        keys,
        group,
        family: Family::of(group),
        summary,
        bits: Flags::named(flags),
        subcommands: &[],
        categories: None,
        access: KeyAccess::ByFlags,
        destination: |_| None,
        events: Events::None,
        on_connection: None,
        on_coordinator: None,
    }
}

/// It asks in several rounds, or everywhere: what the connection sent before is answered first, and what follows waits
/// for it.
pub(super) const IN_TURN: &str = "in-turn";

/// It may be part of a transaction though it has no key.
pub(super) const ANYWHERE: &str = "anywhere";

/// It looks at all keys.
pub(super) const ALL: &str = "all-keys";
pub(super) const READ: &[&str] = &["readonly"];
pub(super) const READ_IN_TURN: &[&str] = &["readonly", IN_TURN];
pub(super) const WRITE_IN_TURN: &[&str] = &["write", "denyoom", IN_TURN];
pub(super) const REMOVE_IN_TURN: &[&str] = &["write", IN_TURN];
pub(super) const READ_FAST: &[&str] = &["readonly", "fast"];
pub(super) const WRITE: &[&str] = &["write", "denyoom"];
pub(super) const WRITE_FAST: &[&str] = &["write", "denyoom", "fast"];
pub(super) const REMOVE: &[&str] = &["write"];
pub(super) const REMOVE_FAST: &[&str] = &["write", "fast"];
pub(super) const NO_KEYS: KeySpec = KeySpec::Fixed(0, 0, 0);
pub(super) const ONE_KEY: KeySpec = KeySpec::Fixed(1, 1, 1);
pub(super) const TWO_KEYS: KeySpec = KeySpec::Fixed(1, 2, 1);
pub(super) const SECOND: KeySpec = KeySpec::Fixed(2, 2, 1);
pub(super) const ALL_KEYS: KeySpec = KeySpec::Fixed(1, -1, 1);

/// `numkeys key ..` behind the command's name.
pub(super) const COUNTED: KeySpec = KeySpec::Counted { number: 1, first: false };

/// The same behind one argument more.
pub(super) const COUNTED_LATER: KeySpec = KeySpec::Counted { number: 2, first: false };
pub(super) const ALL_BUT_LAST: KeySpec = KeySpec::Fixed(1, -2, 1);
pub(super) const PAIRS: KeySpec = KeySpec::Fixed(1, -1, 2);

/// Are these so many arguments?
pub(super) fn takes(arity: i64, given: usize) -> bool {
    let given = given as i64;
    if arity >= 0 { given == arity } else { given >= -arity }
}

/// Why a command cannot be part of a transaction.
pub(super) fn keyless(command: &Command) -> Reply {
    Reply::error(format!(
        "ERR {} has no key, and transactions and scripts are carried out where their keys are: send it by itself",
        command.name
    ))
}

/// The release of Redis whose clients' expectations are met.
pub(crate) const REDIS_VERSION: &str = "7.2.4";

/// The same, a byte for each part.
pub(crate) const REDIS_VERSION_NUMBER: u32 = 0x0007_0204;
