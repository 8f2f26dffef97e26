//! The description of a command, and the registry that finds it by name.

pub(crate) mod access;
pub(crate) mod categories;
pub(crate) mod effects;
pub(crate) mod events;
pub(crate) mod flags;
pub(crate) mod key_specs;
pub(crate) mod kind;
pub(crate) mod registry;
pub(crate) mod route;
pub(crate) mod subcommands;
pub(crate) mod syntax;

use std::sync::Arc;

use replica::Keys;
use smallvec::SmallVec;

use crate::access::Access;
use crate::base::resp::Reply;
use crate::base::telemetry::latency::Family;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::dispatch::prefetch::Fetch;
use crate::pipeline::error::Done;
use crate::pipeline::session::Session;
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::events::Events;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::kind::Kind;
use crate::pipeline::spec::registry::find;
use crate::pipeline::spec::route::Route;
use crate::pipeline::spec::subcommands::Subcommand;
use crate::pipeline::step::Step;
use crate::pipeline::via::Via;
use crate::pipeline::{Host, options};

/// A handler that runs on the connection's node, and sends one or more rounds of requests to the replicas.
pub(crate) type OnConnection = fn(&Arguments<'_>, &mut Session, &Arc<Host>) -> Step;

/// A handler that reaches its keys through a [`Via`]. It serves clients' own commands and those inside calls.
pub(crate) type OnKeys = fn(&Arguments<'_>, Via<'_>, &Arc<Host>) -> Step;

/// The handler of a command.
#[derive(Clone, Copy)]
pub(crate) enum Handler {
    OnConnection(OnConnection),
    OnKeys(OnKeys),
    OnCoordinator(OnCoordinator),
    /// It reads one key, in the merged state of a read quorum.
    ReadOnCoordinator(OnCoordinator),
}

/// The keys among a command's arguments.
pub(crate) type KeyList<'a> = SmallVec<[&'a [u8]; 10]>;

/// A handler that runs on the coordinator of its keys, all in one slot. It reads and writes in one atomic batch.
pub(crate) type OnCoordinator = fn(&Arguments<'_>, &mut Keys<'_, '_>, &Arc<Host>) -> Done;

/// The flags of a row, by name.
pub(crate) type FlagNames = &'static [&'static str];

type Fetcher = fn(&Arguments<'_>, &Session, &Arc<Host>) -> Option<Fetch>;

type Destination = for<'a> fn(&Arguments<'a>) -> Option<&'a [u8]>;

/// The positions of a command's key arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeySpec {
    /// First position, last position (negative counts from the end) and step. All are 0 if there are no keys.
    /// If only the last position is 0, the argument before the first key is the number of keys.
    Fixed(i64, i64, i64),
    /// The keys of the command that `DOT.WITH` wraps.
    Inner,
    /// The second argument is the number of keys that follow it, which may be 0.
    Scripted,
    /// The first half of the arguments after `STREAMS`.
    Streams,
    /// One argument is the number of keys that follow it. The first argument may be a key too.
    Counted {
        /// The position of the key count.
        number: usize,
        /// Whether the first argument is also a key.
        first: bool,
    },
}

impl KeySpec {
    /// Returns the first position, last position and step of the keys at fixed positions.
    pub(crate) fn fixed(self) -> (i64, i64, i64) {
        match self {
            KeySpec::Fixed(_, 0, _) => (0, 0, 0),
            KeySpec::Fixed(first, last, step) => (first, last, step),
            KeySpec::Counted { first, .. } => (first.into(), first.into(), first.into()),
            KeySpec::Inner | KeySpec::Scripted | KeySpec::Streams => (0, 0, 0),
        }
    }

    /// Returns the keys among the arguments.
    #[inline]
    pub(crate) fn of<'a>(self, arguments: &Arguments<'a>) -> Result<KeyList<'a>, Reply> {
        if self == ONE_KEY { Ok(KeyList::from_slice(&[arguments.get(1)])) } else { self.parse(arguments) }
    }

    fn parse<'a>(self, arguments: &Arguments<'a>) -> Result<KeyList<'a>, Reply> {
        let len = arguments.len();
        match self {
            KeySpec::Inner => match options::inner(arguments) {
                // `DOT.WITH` does not nest, so the recursion ends here.
                Some(inner) => match find(inner.get(0)).map(|command| command.keys) {
                    None | Some(KeySpec::Inner) => Ok(KeyList::new()),
                    Some(key_spec) => key_spec.of(&inner),
                },
                None => Ok(KeyList::new()),
            },
            KeySpec::Scripted => {
                let count =
                    crate::base::resp::parse_integer(arguments.get(2)).and_then(|count| usize::try_from(count).ok());
                let count = count.filter(|count| *count <= len.saturating_sub(3)).ok_or_else(Reply::not_an_integer)?;
                Ok((3..3 + count).map(|at| arguments.get(at)).collect())
            }
            KeySpec::Streams => {
                let mut at = 1;
                // A group or consumer may also be named STREAMS.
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
            KeySpec::Fixed(0, ..) => Ok(KeyList::new()),
            KeySpec::Fixed(first, 0, step) => {
                let first = first as usize;
                let step = step as usize;
                let count =
                    crate::base::resp::parse_integer(arguments.get(first - 1)).and_then(|it| i32::try_from(it).ok());
                let count = count.filter(|count| *count > 0);
                let count = count.ok_or_else(|| Reply::error("ERR invalid numkeys value or out of range"))? as usize;
                if count * step > len.saturating_sub(first) {
                    return Err(Reply::syntax_error());
                }
                Ok((0..count).map(|at| arguments.get(first + at * step)).collect())
            }
            KeySpec::Fixed(first, last, step) => {
                let last = if last < 0 { len as i64 + last } else { last };
                let positions = first.max(0) as usize..(last + 1).max(0) as usize;
                Ok(positions.step_by(step.max(1) as usize).map(|at| arguments.get(at)).collect())
            }
            KeySpec::Counted { number, first } => {
                let count =
                    crate::base::resp::parse_integer(arguments.get(number)).ok_or_else(Reply::not_an_integer)?;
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

/// The specification and handler of one command.
pub struct Command {
    /// The name, in upper case.
    pub name: &'static str,
    /// The number of arguments, including the name. A negative number is a minimum.
    pub arity: i64,
    /// The flags, as `COMMAND` reports them, and some internal ones.
    pub flags: &'static [&'static str],
    /// The positions of the keys.
    pub keys: KeySpec,
    /// The group that `COMMAND DOCS` reports.
    pub group: &'static str,
    /// The group under which latencies are recorded.
    pub(crate) family: Family,
    /// A one-line description, for `COMMAND DOCS`, `HELP` and the command reference.
    pub summary: &'static str,
    /// Its arguments in one line, for the same three. `spec/syntax.rs` has the notation.
    pub syntax: &'static str,
    flag_bits: Flags,
    pub(crate) route: Route,
    kind: Kind,
    /// Its number in the command statistics, which the registry assigns. Those of its subcommands follow.
    stats_index: u16,
    pub(crate) subcommands: &'static [Subcommand],
    /// Its ACL categories, where Redis has others than those that follow from its flags and group.
    categories: Option<&'static [&'static str]>,
    access: KeyAccess,
    /// Finds the key that an option names to store the result in.
    destination: Destination,
    events: Events,
    /// Fetches what it needs from other nodes before it starts.
    pub(crate) fetch: Option<Fetcher>,
    pub(crate) handler: Handler,
}

impl Command {
    /// Sets its line of syntax.
    pub(crate) const fn takes(self, syntax: &'static str) -> Self {
        Self { syntax, ..self }
    }

    /// Replaces the default route of its section.
    pub(crate) const fn route(self, route: Route) -> Self {
        Self { route, ..self }
    }

    /// Declares a write that does not always merge.
    pub(crate) const fn kind(self, kind: Kind) -> Self {
        Self { kind, ..self }
    }

    /// Adds a property.
    pub(crate) const fn with(self, flag: Flags) -> Self {
        Self { flag_bits: self.flag_bits.and(flag), ..self }
    }

    pub(crate) const fn subcommands(self, subcommands: &'static [Subcommand]) -> Self {
        Self { subcommands, ..self }
    }

    /// Overrides its ACL categories.
    pub(crate) const fn categories(self, categories: &'static [&'static str]) -> Self {
        Self { categories: Some(categories), ..self }
    }

    /// Overrides the ACL permissions that it needs on its keys.
    pub(crate) const fn access(self, access: KeyAccess) -> Self {
        Self { access, ..self }
    }

    /// Sets the function that finds the command's destination key.
    pub(crate) const fn destination(self, destination: Destination) -> Self {
        Self { destination, ..self }
    }

    /// Sets the function that fetches what it needs from other nodes.
    pub(crate) const fn fetches(self, fetch: Fetcher) -> Self {
        Self { fetch: Some(fetch), ..self }
    }

    /// Sets its keyspace notifications.
    pub(crate) const fn notifies(self, events: Events) -> Self {
        Self { events, ..self }
    }

    /// Returns whether the command accepts this many arguments, including its name.
    pub(crate) fn accepts_count(&self, given: usize) -> bool {
        matches_arity(self.arity, given)
    }

    /// Returns the keys among the arguments, including any destination key.
    #[inline]
    pub(crate) fn keys_in<'a>(&self, arguments: &Arguments<'a>) -> Result<KeyList<'a>, Reply> {
        let Some(destination) = (self.destination)(arguments) else { return self.keys.of(arguments) };
        let mut keys = self.keys.of(arguments)?;
        keys.push(destination);
        Ok(keys)
    }

    /// Returns the key in which the command stores what it computes from others.
    pub(crate) fn stored_key<'a>(&self, arguments: &Arguments<'a>) -> Option<&'a [u8]> {
        if self.has(Flags::STORES) {
            Some(arguments.get(self.keys.fixed().0 as usize))
        } else {
            (self.destination)(arguments)
        }
    }

    /// Returns whether the command reads one stream for a group without blocking, which is one request.
    pub(super) fn is_one_stream_read(&self, arguments: &Arguments<'_>) -> bool {
        self.group == "stream"
            && self.has(Flags::BLOCKING)
            && self.has(Flags::WRITE)
            && !(1..arguments.len()).any(|at| arguments.is(at, "BLOCK"))
            && self.keys_in(arguments).is_ok_and(|keys| keys.len() == 1)
    }

    /// Returns whether the command concerns the client's own node rather than keys.
    pub(super) fn is_node_local(&self) -> bool {
        self.keys == NO_KEYS && !self.has(Flags::ANYWHERE.and(Flags::ALL_KEYS))
    }

    /// Returns the number of the command, or of its subcommand, in the command statistics.
    #[inline]
    pub(crate) fn stats_index_for(&self, arguments: &Arguments<'_>) -> u16 {
        let sub = self.subcommands.iter().position(|sub| arguments.is(1, sub.name));
        self.stats_index + sub.map_or(0, |at| at as u16 + 1)
    }

    /// Iterates over the command and its subcommands, with their numbers in the command statistics.
    pub(crate) fn stats_indexes(&self) -> impl Iterator<Item = (Option<&'static Subcommand>, u16)> {
        [None].into_iter().chain(self.subcommands.iter().map(Some)).zip(self.stats_index..)
    }

    /// Returns whether the command is refused while the keys exceed their limit. A script is refused only when it calls
    /// such a command.
    pub(crate) fn denies_oom(&self, arguments: &Arguments<'_>) -> bool {
        match subcommands::find_sub(self, arguments) {
            Some(sub) => sub.flags.contains(&"denyoom"),
            // Keeping one of several values frees memory.
            None if self.name == "DOT.RESOLVE" => arguments.is(2, "VALUE"),
            None => self.has(Flags::DENY_OOM) && self.keys != KeySpec::Scripted,
        }
    }

    /// Returns whether its handler records its keyspace events.
    pub(super) fn records_own_events(&self) -> bool {
        matches!(self.events, Events::Own)
    }

    /// Returns whether it can have keys in several slots.
    #[inline]
    pub(super) fn has_several_keys(&self) -> bool {
        !matches!(self.keys, NO_KEYS | ONE_KEY | SECOND) || self.has(Flags::MOVABLE_KEYS)
    }

    /// Returns whether any key has no fixed position.
    pub(crate) fn has_movable_keys(&self) -> bool {
        !matches!(self.keys, KeySpec::Fixed(first, last, _) if first == 0 || last != 0) || self.has(Flags::MOVABLE_KEYS)
    }

    pub(crate) fn has(&self, flag: Flags) -> bool {
        self.flag_bits.has(flag)
    }

    /// Returns whether the command writes or publishes.
    pub(crate) fn writes_or_publishes(&self) -> bool {
        self.has(Flags::WRITE) || self.has(Flags::PUBLISHES)
    }
}

pub(crate) const fn on_connection(
    name: &'static str,
    arity: i64,
    flags: FlagNames,
    keys: KeySpec,
    group: &'static str,
    summary: &'static str,
    run: OnConnection,
) -> Command {
    row(name, arity, flags, keys, group, summary, Handler::OnConnection(run))
}

pub(crate) const fn on_keys(
    name: &'static str,
    arity: i64,
    flags: FlagNames,
    keys: KeySpec,
    group: &'static str,
    summary: &'static str,
    run: OnKeys,
) -> Command {
    row(name, arity, flags, keys, group, summary, Handler::OnKeys(run))
}

pub(crate) const fn on_coordinator(
    name: &'static str,
    arity: i64,
    flags: FlagNames,
    keys: KeySpec,
    group: &'static str,
    summary: &'static str,
    run: OnCoordinator,
) -> Command {
    row(name, arity, flags, keys, group, summary, Handler::OnCoordinator(run))
}

/// Builds the row of a read-only command that runs on its key's coordinator.
pub(crate) const fn read_on_coordinator(
    name: &'static str,
    arity: i64,
    flags: FlagNames,
    keys: KeySpec,
    group: &'static str,
    summary: &'static str,
    run: OnCoordinator,
) -> Command {
    row(name, arity, flags, keys, group, summary, Handler::ReadOnCoordinator(run))
}

/// Builds the row of a command that reads keys, and stores its result in the first key.
pub(crate) const fn storing(
    name: &'static str,
    arity: i64,
    keys: KeySpec,
    group: &'static str,
    summary: &'static str,
    run: OnConnection,
) -> Command {
    on_connection(name, arity, WRITE_IN_TURN, keys, group, summary, run)
        .with(Flags::STORES)
        .access(KeyAccess::FirstAndRest(Access::WRITE, Access::READ))
}

const fn row(
    name: &'static str,
    arity: i64,
    flags: FlagNames,
    keys: KeySpec,
    group: &'static str,
    summary: &'static str,
    handler: Handler,
) -> Command {
    Command {
        name,
        arity,
        flags,
        keys,
        group,
        family: Family::of(group),
        summary,
        syntax: "",
        flag_bits: Flags::named(flags),
        route: Route::of_section(group),
        kind: Kind::Merges,
        stats_index: 0,
        subcommands: &[],
        categories: None,
        access: KeyAccess::ByFlags,
        destination: |_| None,
        events: Events::None,
        fetch: None,
        handler,
    }
}

/// Marks a command that takes several rounds or asks every partition. It waits for the connection's earlier commands,
/// and later ones wait for it.
pub(crate) const IN_TURN: &str = "in-turn";

/// Marks a command that has no key but may be part of a transaction.
pub(crate) const ANYWHERE: &str = "anywhere";

/// Marks a command that reads all keys.
pub(crate) const ALL: &str = "all-keys";
pub(crate) const READ: &[&str] = &["readonly"];
pub(crate) const READ_IN_TURN: &[&str] = &["readonly", IN_TURN];
pub(crate) const WRITE_IN_TURN: &[&str] = &["write", "denyoom", IN_TURN];
pub(crate) const REMOVE_IN_TURN: &[&str] = &["write", IN_TURN];
pub(crate) const READ_FAST: &[&str] = &["readonly", "fast"];
pub(crate) const WRITE: &[&str] = &["write", "denyoom"];
pub(crate) const WRITE_FAST: &[&str] = &["write", "denyoom", "fast"];
pub(crate) const REMOVE: &[&str] = &["write"];
pub(crate) const REMOVE_FAST: &[&str] = &["write", "fast"];
pub(crate) const NO_KEYS: KeySpec = KeySpec::Fixed(0, 0, 0);
pub(crate) const ONE_KEY: KeySpec = KeySpec::Fixed(1, 1, 1);
pub(crate) const TWO_KEYS: KeySpec = KeySpec::Fixed(1, 2, 1);
pub(crate) const SECOND: KeySpec = KeySpec::Fixed(2, 2, 1);
pub(crate) const ALL_KEYS: KeySpec = KeySpec::Fixed(1, -1, 1);

/// `numkeys key ..` right after the command's name.
pub(crate) const COUNTED: KeySpec = KeySpec::Counted { number: 1, first: false };

/// `numkeys key ..` after one other argument.
pub(crate) const COUNTED_LATER: KeySpec = KeySpec::Counted { number: 2, first: false };
pub(crate) const ALL_BUT_LAST: KeySpec = KeySpec::Fixed(1, -2, 1);
pub(crate) const PAIRS: KeySpec = KeySpec::Fixed(1, -1, 2);

/// `numkeys key value ..` right after the command's name.
pub(crate) const COUNTED_PAIRS: KeySpec = KeySpec::Fixed(2, 0, 2);

/// Returns whether `given` arguments satisfy `arity`.
fn matches_arity(arity: i64, given: usize) -> bool {
    let given = given as i64;
    if arity >= 0 { given == arity } else { given >= -arity }
}

/// Returns the error for a keyless command in a transaction or script.
pub(crate) fn keyless_error(command: &Command) -> Reply {
    Reply::error(format!(
        "ERR {} has no key, and transactions and scripts run on their keys' coordinator: send it by itself",
        command.name
    ))
}

/// The Redis version that the server reports to clients.
pub(crate) const REDIS_VERSION: &str = "7.4.0";

/// [`REDIS_VERSION`] with one byte for each part.
pub(crate) const REDIS_VERSION_NUMBER: u32 = 0x0007_0400;
