//! Commands: what each is called, how many arguments it takes, where its keys stand, and who carries it out.
//!
//! A command turns arguments into requests for the replicas and their answers into a reply. It decides nothing
//! about merging: that is the cells' business.

pub(crate) mod admin;
pub(crate) mod authorize;
pub(crate) mod data;
pub(crate) mod dot;
mod events;
pub mod map_reduce;
pub mod procedures;
pub(crate) mod requests;
pub(crate) mod scripting;
pub(crate) mod spec;
mod transactions;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use replica::{Failure, Keys};

use crate::clients::pause::Paused;
use crate::command::admin::{acl, cluster, connection, monitor, pubsub, server, tracking, wait};
use crate::command::data::{
    bits, copies, expiry, geo, hashes, hyperloglog, keys, lists, sets, sorted, sorting, streams, strings,
};
use crate::command::dot::{anti_entropy, buckets, causal, coverage, export, faults, layout, modes, status, with};
use crate::command::requests::{call, check_length};
use crate::command::spec::{access, subcommands};
use crate::config::MAX_NAME_BYTES;
use crate::node::Node;
use crate::request::error::Done;
use crate::request::session::Session;
use crate::resp::Reply;
use crate::runtime::gather::Step;
use crate::telemetry::latency::{Family, is_same};

pub use crate::request::arguments::Arguments;
pub use admin::tracking::Choice as Tracking;
pub use dot::modes::Mode;

/// A command carried out where its connection is: it asks the replicas, once or several times.
type RunHere = fn(&Arguments<'_>, &mut Session, &Arc<Node>) -> Step;

/// A command carried out where its keys are coordinated, all of them in one slot: it decides by what it sees there, in
/// one atomic batch.
type RunThere = fn(&Arguments<'_>, &mut Keys<'_, '_>, &Arc<Node>) -> Done;

/// Where a command's keys stand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyPlaces {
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

impl KeyPlaces {
    /// First, last, step, as far as they are fixed.
    fn fixed(self) -> (i64, i64, i64) {
        match self {
            KeyPlaces::Fixed(first, last, step) => (first, last, step),
            KeyPlaces::Counted { first, .. } => (first.into(), first.into(), first.into()),
            KeyPlaces::Inner | KeyPlaces::Scripted | KeyPlaces::Streams => (0, 0, 0),
        }
    }

    /// The keys among the arguments.
    fn of<'a>(self, arguments: &Arguments<'a>) -> Result<Vec<&'a [u8]>, Reply> {
        let len = arguments.len();
        match self {
            KeyPlaces::Inner => match with::inner(arguments) {
                // One within one within one, and so on, ends here: it does not nest.
                Some(inner) => match find(inner.get(0)).map(|command| command.keys) {
                    None | Some(KeyPlaces::Inner) => Ok(Vec::new()),
                    Some(places) => places.of(&inner),
                },
                None => Ok(Vec::new()),
            },
            KeyPlaces::Scripted => {
                let count = crate::resp::parse_integer(arguments.get(2)).and_then(|count| usize::try_from(count).ok());
                let count = count.filter(|count| *count <= len.saturating_sub(3)).ok_or_else(Reply::not_an_integer)?;
                Ok((3..3 + count).map(|at| arguments.get(at)).collect())
            }
            KeyPlaces::Streams => {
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
            KeyPlaces::Fixed(0, ..) => Ok(Vec::new()),
            KeyPlaces::Fixed(first, last, step) => {
                let last = if last < 0 { len as i64 + last } else { last };
                let places = (first..=last).step_by(usize::try_from(step).unwrap_or(1).max(1));
                Ok(places.filter_map(|at| usize::try_from(at).ok()).map(|at| arguments.get(at)).collect())
            }
            KeyPlaces::Counted { number, first } => {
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
    pub keys: KeyPlaces,
    /// The family.
    pub group: &'static str,
    /// The same, as its times are counted.
    pub(crate) family: Family,
    /// What it does, in a line.
    pub summary: &'static str,
    is_in_turn: bool,
    here: Option<RunHere>,
    there: Option<RunThere>,
}

const fn here(
    name: &'static str,
    arity: i64,
    flags: &'static [&'static str],
    keys: KeyPlaces,
    group: &'static str,
    summary: &'static str,
    run: RunHere,
) -> Command {
    let (family, is_in_turn) = (Family::of(group), is_among(flags, IN_TURN));
    Command { name, arity, flags, keys, group, family, summary, is_in_turn, here: Some(run), there: None }
}

const fn there(
    name: &'static str,
    arity: i64,
    flags: &'static [&'static str],
    keys: KeyPlaces,
    group: &'static str,
    summary: &'static str,
    run: RunThere,
) -> Command {
    let (family, is_in_turn) = (Family::of(group), is_among(flags, IN_TURN));
    Command { name, arity, flags, keys, group, family, summary, is_in_turn, here: None, there: Some(run) }
}

/// One that only looks at its key, and is carried out where that is.
const fn looks(
    name: &'static str,
    arity: i64,
    flags: &'static [&'static str],
    keys: KeyPlaces,
    group: &'static str,
    summary: &'static str,
    run: RunThere,
) -> Command {
    Command { here: Some(requests::look), ..there(name, arity, flags, keys, group, summary, run) }
}

/// Found out when the program is built: each command is asked for it.
const fn is_among(flags: &[&str], wanted: &str) -> bool {
    let mut at = 0;
    while at < flags.len() {
        if is_same(flags[at].as_bytes(), wanted.as_bytes()) {
            return true;
        }
        at += 1;
    }
    false
}

/// It asks in several rounds, or everywhere: what the connection sent before is answered first, and what follows waits
/// for it.
const IN_TURN: &str = "in-turn";
/// It may be part of a transaction though it has no key.
const ANYWHERE: &str = "anywhere";
/// It looks at all keys.
const ALL: &str = "all-keys";

const READ: &[&str] = &["readonly"];
const READ_IN_TURN: &[&str] = &["readonly", IN_TURN];
const WRITE_IN_TURN: &[&str] = &["write", "denyoom", IN_TURN];
const REMOVE_IN_TURN: &[&str] = &["write", IN_TURN];
const READ_FAST: &[&str] = &["readonly", "fast"];
const WRITE: &[&str] = &["write", "denyoom"];
const WRITE_FAST: &[&str] = &["write", "denyoom", "fast"];
const REMOVE: &[&str] = &["write"];
const REMOVE_FAST: &[&str] = &["write", "fast"];

const NO_KEYS: KeyPlaces = KeyPlaces::Fixed(0, 0, 0);
const ONE_KEY: KeyPlaces = KeyPlaces::Fixed(1, 1, 1);
const TWO_KEYS: KeyPlaces = KeyPlaces::Fixed(1, 2, 1);
const SECOND: KeyPlaces = KeyPlaces::Fixed(2, 2, 1);
const ALL_KEYS: KeyPlaces = KeyPlaces::Fixed(1, -1, 1);
/// `numkeys key ..` behind the command's name.
const COUNTED: KeyPlaces = KeyPlaces::Counted { number: 1, first: false };
/// The same behind one argument more.
const COUNTED_LATER: KeyPlaces = KeyPlaces::Counted { number: 2, first: false };
const ALL_BUT_LAST: KeyPlaces = KeyPlaces::Fixed(1, -2, 1);
const PAIRS: KeyPlaces = KeyPlaces::Fixed(1, -1, 2);

pub(crate) fn all() -> impl Iterator<Item = &'static Command> {
    [
        connection::COMMANDS,
        acl::COMMANDS,
        cluster::COMMANDS,
        keys::COMMANDS,
        expiry::COMMANDS,
        copies::COMMANDS,
        strings::COMMANDS,
        bits::COMMANDS,
        hyperloglog::COMMANDS,
        lists::COMMANDS,
        streams::COMMANDS,
        streams::groups::COMMANDS,
        streams::pending::COMMANDS,
        streams::info::COMMANDS,
        sorted::COMMANDS,
        geo::COMMANDS,
        sorting::COMMANDS,
        sets::COMMANDS,
        hashes::COMMANDS,
        pubsub::COMMANDS,
        server::COMMANDS,
        causal::COMMANDS,
        export::COMMANDS,
        with::COMMANDS,
        anti_entropy::COMMANDS,
        faults::COMMANDS,
        layout::COMMANDS,
        transactions::COMMANDS,
        scripting::COMMANDS,
        scripting::functions::COMMANDS,
        coverage::COMMANDS,
        status::COMMANDS,
        buckets::COMMANDS,
        wait::COMMANDS,
        monitor::COMMANDS,
    ]
    .into_iter()
    .flatten()
}

/// Names are few and known: nobody makes them collide.
type Table = HashMap<Name, &'static Command, foldhash::fast::FixedState>;

/// A name in capitals, as numbers: the first sixteen bytes, the others, and how many there are.
type Name = (u128, u64, usize);

/// Nothing if it is longer than that of any command.
fn name_of(name: &[u8]) -> Option<Name> {
    let (head, tail) = name.split_at(name.len().min(16));
    let number =
        |bytes: &[u8]| bytes.iter().fold(0, |number, byte| number << 8 | u128::from(byte.to_ascii_uppercase()));
    (tail.len() <= 8).then(|| (number(head), number(tail) as u64, name.len()))
}

/// The command of this name, in any case.
#[must_use]
pub fn find(name: &[u8]) -> Option<&'static Command> {
    static TABLE: OnceLock<Table> = OnceLock::new();
    let table = TABLE.get_or_init(|| all().filter_map(|it| Some((name_of(it.name.as_bytes())?, it))).collect());
    table.get(&name_of(name)?).copied()
}

impl Command {
    /// One that begins where its connection is, and may have the rest done where its keys are coordinated.
    const fn and_there(self, run: RunThere) -> Self {
        Self { there: Some(run), ..self }
    }

    /// Does it take so many arguments, its name among them?
    fn takes(&self, given: usize) -> bool {
        takes(self.arity, given)
    }

    /// The keys among its arguments, that where it puts its result among them.
    fn keys_in<'a>(&self, arguments: &Arguments<'a>) -> Result<Vec<&'a [u8]>, Reply> {
        let mut keys = self.keys.of(arguments)?;
        keys.extend(access::stored(self, arguments));
        Ok(keys)
    }

    /// Has it to do with the node that is asked, and no keys? What looks at all keys has something to do with them where
    /// they are together.
    fn is_of_its_node(&self, node: &Node) -> bool {
        self.keys == NO_KEYS && !self.has(ANYWHERE) && !(self.has(ALL) && node.slots.are_one())
    }

    /// Are there keys of it that stand at no fixed place?
    fn has_movable_keys(&self) -> bool {
        !matches!(self.keys, KeyPlaces::Fixed(..))
            || matches!(self.name, "SORT" | "SORT_RO" | "GEORADIUS" | "GEORADIUSBYMEMBER")
    }

    fn has(&self, flag: &str) -> bool {
        self.flags.contains(&flag)
    }

    /// Does it write, or tell others something?
    fn changes_something(&self) -> bool {
        self.has("write") || matches!(self.name, "PUBLISH" | "SPUBLISH")
    }
}

/// Are these so many arguments?
fn takes(arity: i64, given: usize) -> bool {
    let given = given as i64;
    if arity >= 0 { given == arity } else { given >= -arity }
}

/// Must what came before be answered first?
#[must_use]
pub fn is_in_turn(arguments: &Arguments<'_>) -> bool {
    let is_so = |arguments: &Arguments<'_>| find(arguments.get(0)).is_some_and(|command| command.is_in_turn);
    is_so(arguments) || with::inner(arguments).is_some_and(|inner| is_so(&inner))
}

/// Does CLIENT PAUSE hold it up? What lets clients go on does not wait, nor who has to say first who he is.
#[must_use]
pub fn is_held_up(arguments: &Arguments<'_>, session: &Session, held: Paused) -> bool {
    let writes = Command::changes_something;
    let Some(command) = find(arguments.get(0)) else { return false };
    let ends = || command.name == "EXEC" || inner_of(arguments).is_some_and(|inner| inner.name == "EXEC");
    let gathered = session.transaction.iter().filter(|_| ends()).flat_map(|it| &it.commands);
    let mut gathered = gathered.filter_map(|kept| find(&kept[0].0));
    match held {
        Paused::Everything => command.name != "CLIENT" && !command.has("no-auth"),
        Paused::Writes => writes(command) || inner_of(arguments).is_some_and(writes) || gathered.any(writes),
    }
}

/// The command within a DOT.WITH.
fn inner_of(arguments: &Arguments<'_>) -> Option<&'static Command> {
    find(with::inner(arguments)?.get(0))
}

/// Does the command of this name end when its client has said all it wants to? It may wait for something that somebody
/// else does, perhaps for ever, or work on for minutes.
#[must_use]
pub fn ends_with_client(name: &str) -> bool {
    find(name.as_bytes()).is_some_and(|command| command.has("blocking") || command.name == "DOT.MAPREDUCE")
}

/// Carries out a command that a client has sent, or keeps it for its transaction.
pub fn run(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    if node.monitors.are_there() {
        monitor::show(arguments, session, node);
    }
    run_unseen(arguments, session, node)
}

/// The same, of a command that is part of one.
fn run_unseen(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    node.stats.command();
    session.family = Family::NONE;
    if is_http(arguments.get(0)) {
        session.closing = true;
        return Reply::error("ERR this is a request of HTTP, perhaps of a web page: the connection ends here").into();
    }
    let command = match check(arguments, session, node) {
        Ok(command) => command,
        Err(refused) if arguments.is(0, "EXEC") => return transactions::give_up(&refused, session).into(),
        Err(refused) => {
            session.transaction.iter_mut().for_each(|transaction| transaction.is_broken = true);
            return refused.into();
        }
    };
    session.client.begin(command.name, session.now);
    session.family = command.family;
    let ends = || with::inner(arguments).is_some_and(|inner| inner.is(0, "EXEC"));
    if session.transaction.is_some() && !command.has("no-queue") && !ends() {
        return transactions::queue(command, arguments, session, node).into();
    }
    let begin = |session: &mut Session| {
        let read = modes::strings_read(command, arguments, session);
        let step = start(command, arguments, session, node);
        modes::around(step, read, command, arguments, session, node)
    };
    match session.tracking {
        None => begin(session),
        Some(_) => tracking::around(begin, command, arguments, session, node),
    }
}

/// Browsers send what any web page wants to any port: lines of the page's that follow must not be taken for commands.
fn is_http(name: &[u8]) -> bool {
    name.len() <= 5 && (name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:"))
}

/// The command, if there is one that takes so many arguments.
fn known(arguments: &Arguments<'_>) -> Result<&'static Command, Reply> {
    let command = find(arguments.get(0)).ok_or_else(|| unknown(arguments))?;
    if !command.takes(arguments.len()) {
        return Err(Reply::wrong_number_of_arguments(&command.name.to_ascii_lowercase()));
    }
    // Those of our own say how they are called.
    if !command.name.starts_with("DOT.") {
        subcommands::check(command, arguments)?;
    }
    Ok(command)
}

fn check(arguments: &Arguments<'_>, session: &Session, node: &Node) -> Result<&'static Command, Reply> {
    let command = known(arguments)?;
    if !session.is_authenticated && !command.has("no-auth") {
        return Err(Reply::error("NOAUTH Authentication required."));
    }
    if is_barred(command, session) {
        return Err(Reply::error("ERR Replica can't interact with the keyspace"));
    }
    if !session.user.may_do_all() {
        authorize::check(command, arguments, session, node)?;
    }
    if session.only_subscribes() && !command.has("pubsub-mode") {
        return Err(Reply::error(format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
            command.name.to_ascii_lowercase()
        )));
    }
    Ok(command)
}

/// Who monitors does nothing with keys.
fn is_barred(command: &Command, session: &Session) -> bool {
    session.monitors && (command.has("readonly") || command.has("write"))
}

fn start(command: &Command, arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    if arguments.len() == 2 && arguments.is(1, "HELP") && WITH_SUBCOMMANDS.contains(&command.name) {
        let lines = [format!("{} subcommand ..", command.name), command.summary.to_owned()];
        return Reply::array(lines).into();
    }
    match command.here {
        Some(run) => run(arguments, session, node),
        None => call(arguments, session, node),
    }
}

fn unknown(arguments: &Arguments<'_>) -> Reply {
    let shown = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(128)]).into_owned();
    let rest: String = arguments.skip(1).take(20).map(|argument| format!("'{}' ", shown(argument))).collect();
    Reply::error(format!("ERR unknown command '{}', with args beginning with: {}", shown(arguments.get(0)), rest))
}

// Where the keys are

/// Carries one command out on the keys of a partition: the client's only one, or one of a transaction.
///
/// # Errors
/// The store failed, the call is over its memory limit, or a script was stopped: nothing of the batch may stay.
pub(crate) fn carry_out(
    arguments: &Arguments<'_>,
    keys: &mut Keys<'_, '_>,
    node: &Arc<Node>,
) -> Result<Reply, Failure> {
    // Somebody with every right needs no look at them.
    let session = || {
        let session = Session::without_connection();
        match arguments.asker() {
            Some(asker) => Session { user: Arc::clone(asker), ..session },
            None => session,
        }
    };
    let is_bound = arguments.asker().is_some_and(|asker| !asker.may_do_all());
    let permitted = |command: &'static Command| match is_bound {
        true => authorize::check(command, arguments, &session(), node).map(|_| command),
        false => Ok(command),
    };
    let command = match known(arguments).and_then(permitted) {
        // Whoever it came from: what has no key is not done at somebody else's.
        Ok(command) => {
            match [Some(command), inner_of(arguments)].into_iter().flatten().find(|it| it.is_of_its_node(node)) {
                Some(of_its_node) => return Ok(keyless(of_its_node)),
                None => command,
            }
        }
        Err(refused) => return Ok(refused),
    };
    let named = match command.keys_in(arguments) {
        Ok(named) => named,
        Err(refused) => return Ok(refused),
    };
    if let Some(key) = named.iter().find(|key| node.slots.partition_of(key) != keys.partition()) {
        return Ok(Reply::error(format!(
            "CROSSSLOT Keys in request don't hash to the same slot: '{}' is not where this is carried out; a script declares its keys (EVAL script 1 key), all of one slot; or begin the cluster with --one-slot",
            String::from_utf8_lossy(&key[..key.len().min(64)])
        )));
    }
    if let Some(refused) = named.iter().find_map(|key| check_length(key, MAX_NAME_BYTES).err()) {
        return Ok(refused);
    }
    let held_bytes = keys.charged_bytes();
    let reply = events::around(command, arguments, keys, |keys| match (command.there, command.here) {
        (Some(run), _) => run(arguments, keys, node).or_else(|refused| refused.into_reply(node)),
        (None, Some(run)) => {
            let step = run(arguments, &mut session(), node);
            take_steps(step, keys, node)
        }
        (None, None) => Err(Failure::NotUnderstood),
    })?;
    // What the command read is freed by now. Its reply is held until the call ends.
    keys.set_charged_bytes(held_bytes + reply.size_bytes())?;
    Ok(reply)
}

/// The members of a sorted set, with scores, that a `ZRANGE` of these arguments would show.
///
/// # Errors
/// As [`carry_out`].
pub(crate) fn ranged(arguments: &Arguments<'_>, keys: &Keys<'_, '_>, node: &Node) -> Result<Reply, Failure> {
    sorted::members(arguments, keys).or_else(|refused| refused.into_reply(node))
}

/// Those that explain themselves when asked for HELP.
const WITH_SUBCOMMANDS: &[&str] = &[
    "ACL",
    "CLIENT",
    "CLUSTER",
    "COMMAND",
    "CONFIG",
    "LATENCY",
    "MEMORY",
    "MODULE",
    "OBJECT",
    "PUBSUB",
    "SCRIPT",
    "SLOWLOG",
    "XGROUP",
    "XINFO",
    "FUNCTION",
    "DOT.LAYOUT",
    "DOT.FAULT",
    "DOT.BUCKET",
];

/// Why a command cannot be part of a transaction.
fn keyless(command: &Command) -> Reply {
    Reply::error(format!(
        "ERR {} has no key, and transactions and scripts are carried out where their keys are: send it by itself",
        command.name
    ))
}

/// Carries out what a command would ask of the replicas, on this one.
fn take_steps(mut step: Step, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Result<Reply, Failure> {
    loop {
        let (requests, finish) = match step {
            Step::Reply(reply) => return Ok(reply),
            Step::Replies(replies) => return Ok(Reply::Array(replies)),
            Step::Wait(_) => return Ok(Reply::error("ERR this command cannot be part of a transaction")),
            Step::Ask(requests, finish) => (requests, finish),
        };
        let mut answers = Vec::with_capacity(requests.len());
        for request in requests {
            answers.push(crate::command::procedures::answer(&request, keys, node)?);
        }
        step = finish(answers, node);
    }
}
