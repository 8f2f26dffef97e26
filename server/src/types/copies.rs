//! Commands on whole keys: `COPY`, `MOVE`, `RENAME`, `DUMP`, `RESTORE`, `OBJECT` and `MEMORY`. Copies keep only winning
//! siblings.

use std::borrow::Cow;
use std::sync::Arc;

use replica::{Answer, Found, Keys, Namespace, Observed, Operation, Read, Write};

use crate::access::Access;
use crate::base::os::memory::resident_bytes as memory_of_process;
use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, partly_executed, refusal};
use crate::pipeline::group::call::{Call, Conditions, encode_command};
use crate::pipeline::group::dump::Dump;
use crate::pipeline::group::reach::reach_key;
use crate::pipeline::limits::{check_cells_of, check_name};
use crate::pipeline::requests::{
    RequestOptions, call, call_across, call_on, call_on_stored, read, read_on_keys, request,
};
use crate::pipeline::session::Session;
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::events::{self, Events};
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::kind::{Kind, Options};
use crate::pipeline::spec::route::{Rounds, Route, Uses};
use crate::pipeline::spec::{
    Command, ONE_KEY, OnKeys, READ, REMOVE_FAST, REMOVE_IN_TURN, SECOND, TWO_KEYS, WRITE, WRITE_IN_TURN,
    on_coordinator, on_keys, subcommands,
};
use crate::pipeline::step::{LARGE_CELLS, Step};
use crate::pipeline::values::within;
use crate::pipeline::via::Via;
use crate::types::collection::Collection;
use crate::types::dump::make_way;
use crate::types::{rdb, renames, sizes};

const GROUP: &str = "generic";

/// Builds the row of a command that renames a key.
const fn renaming(name: &'static str, summary: &'static str, run: OnKeys) -> Command {
    on_keys(name, 3, REMOVE_IN_TURN, TWO_KEYS, GROUP, summary, run)
        .access(KeyAccess::FirstAndRest(Access::BOTH, Access::WRITE))
        .notifies(Events::Custom(events::rename))
}

pub(crate) static COMMANDS: &[Command] = &[
    renaming("RENAME", "Renames a key; in a cluster, atomic within a slot.", rename)
        .takes("key new-key")
        .kind(Kind::Decides),
    renaming("RENAMENX", "Renames a key if the new name is free.", renamenx)
        .takes("key new-key")
        .kind(Kind::Decides)
        .categories(&["keyspace", "write", "fast"]),
    on_keys("COPY", -3, WRITE_IN_TURN, TWO_KEYS, GROUP, "Copies a key; in a cluster, atomic within a slot.", copy)
        .takes("source destination [DB database] [REPLACE]")
        .kind(Kind::DecidesWithout("REPLACE", Options::From(3)))
        .access(KeyAccess::FirstAndRest(Access::READ, Access::WRITE))
        .notifies(Events::Own)
        .route(Route::OWN.uses(Uses::OtherDatabase)),
    on_keys("MOVE", 3, REMOVE_FAST, ONE_KEY, GROUP, "Moves a key to another database that lacks it.", move_key)
        .takes("key database")
        .kind(Kind::Decides)
        .access(KeyAccess::All(Access::BOTH))
        .notifies(Events::Own)
        .route(Route::OWN.uses(Uses::OtherDatabase).rounds(Rounds::SeveralWrites)),
    on_keys("DUMP", 2, READ, ONE_KEY, GROUP, "Serializes a key in Dotted's own format.", dump).takes("key"),
    on_coordinator(
        "RESTORE",
        -4,
        WRITE,
        ONE_KEY,
        GROUP,
        "Creates a key from the output of DUMP, of Dotted or of Redis.",
        restore,
    )
    .takes("key ttl-ms payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]")
    .kind(Kind::DecidesWithout("REPLACE", Options::From(4)))
    .categories(&["keyspace", "write", "dangerous", "slow"])
    .notifies(Events::Custom(events::restore)),
    on_keys("OBJECT", -2, READ, SECOND, GROUP, "Returns Redis-style details of a key.", object)
        .with(Flags::NO_TOUCH)
        .access(KeyAccess::All(Access::NONE))
        .subcommands(subcommands::OBJECT)
        .route(Route::OWN),
    on_keys("MEMORY", -2, READ, SECOND, "server", "Describes the memory of a key or of this node.", memory)
        .with(Flags::NO_TOUCH)
        .access(KeyAccess::All(Access::NONE))
        .subcommands(subcommands::MEMORY),
];

/// The behaviour of a rename or copy.
#[derive(Clone, Copy)]
struct Transfer {
    conditions: Conditions,
    /// The database of the destination, unless it is that of the source.
    database: Option<Namespace>,
    /// Whether the source is removed.
    is_move: bool,
    /// The reply on success.
    done_reply: fn() -> Reply,
    /// The reply if the source does not exist.
    missing_reply: fn() -> Reply,
}

/// The key that is renamed or copied.
enum Source {
    /// It is read as it is copied.
    Collection(Collection),
    Dump(Dump),
}

fn no_such_key() -> Reply {
    Reply::error("ERR no such key")
}

const RENAME: Transfer = Transfer {
    conditions: Conditions { absent_only: false },
    database: None,
    is_move: true,
    done_reply: Reply::ok,
    missing_reply: no_such_key,
};
const RENAMENX: Transfer =
    Transfer { conditions: Conditions { absent_only: true }, done_reply: || Reply::Integer(1), ..RENAME };
const COPY: Transfer = Transfer { is_move: false, missing_reply: || Reply::Integer(0), ..RENAMENX };
const MOVE: Transfer = Transfer { is_move: true, ..COPY };

fn rename(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    transfer(arguments, via, node, RENAME)
}

fn renamenx(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    transfer(arguments, via, node, RENAMENX)
}

fn copy(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    match copy_of(arguments, via.database()) {
        Ok(copy) => transfer(arguments, via, node, copy),
        Err(refused) => refused.into(),
    }
}

fn move_key(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    match arguments.database(2) {
        Ok(database) => transfer(arguments, via, node, Transfer { database: Some(database), ..MOVE }),
        Err(refused) => refused.into(),
    }
}

/// Forwards a command whose destination is in the slot of its source, and in this database.
fn call_between(arguments: &Arguments<'_>, (to, database): (&[u8], Namespace), session: &Session, node: &Host) -> Step {
    let from = arguments.get(1);
    if let Err(refused) = check_name(node, from).and_then(|()| check_name(node, to)) {
        return refused.into();
    }
    let names = || vec![session.database.stored(from).into_owned(), database.stored(to).into_owned()];
    call_on_stored(
        names,
        &session.database.stored(from),
        Write::Call(encode_command(arguments)),
        &RequestOptions::of(session),
        node,
    )
}

fn same_key() -> Reply {
    Reply::error("ERR source and destination objects are the same")
}

fn copy_of(arguments: &Arguments<'_>, source: Namespace) -> Result<Transfer, Reply> {
    let mut copy = COPY;
    let mut at = 3;
    while at < arguments.len() {
        match arguments.keyword(at).as_str() {
            "REPLACE" => copy.conditions.absent_only = false,
            "DB" if at + 1 < arguments.len() => {
                at += 1;
                copy.database = Some(arguments.database(at)?).filter(|database| *database != source);
            }
            _ => return Err(Reply::syntax_error()),
        }
        at += 1;
    }
    if copy.database.is_none() && arguments.get(1) == arguments.get(2) { Err(same_key()) } else { Ok(copy) }
}

/// Renames or copies a key: in one batch within a slot. Otherwise a copy is a read and a write, and a rename uses [`renames`].
fn transfer(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>, transfer: Transfer) -> Step {
    let is_between_databases = transfer.is_move && transfer.database.is_some();
    let from = arguments.get(1);
    let to = if is_between_databases { from } else { arguments.get(2) };
    let session = match via {
        Via::Session(session) => session,
        Via::Call(call) => return call.run(node, &|keys| transfer.execute(from, to, keys, node)),
    };
    let names =
        [session.database.stored(from), transfer.database.unwrap_or(session.database).stored(to)].map(Cow::into_owned);
    if node.spans_slots() && !node.slots.are_stored_together(&names) && session.coverage.is_none() {
        let call = Call::Command(arguments.to_kept()).on_behalf_of(Some(&session.user)).encode();
        return call_across(&names, call, true, &RequestOptions::of(session), node);
    }
    if node.slots.are_stored_together(&names) {
        return match transfer.database {
            Some(database) => call_between(arguments, (to, database), session, node),
            None => call(arguments, session, node),
        };
    }
    if let Err(refused) = check_name(node, from).and_then(|()| check_name(node, to)) {
        return refused.into();
    }
    if transfer.is_move && !node.is_standalone() {
        return renames::start(names, transfer.conditions.absent_only, session, node).map_reply(
            move |reply| match reply {
                Reply::Integer(1) => (transfer.done_reply)(),
                Reply::Null => (transfer.missing_reply)(),
                other => other,
            },
        );
    }
    let options = RequestOptions::of(session);
    let from_key = from.to_vec();
    let to = to.to_vec();
    Step::ask_one(request(session, node, from, Operation::Read(Read::All)), move |answer, node| {
        let Answer::Found(found) = answer else { return refusal(&answer, node).into() };
        let is_long = found.cells.len() > LARGE_CELLS;
        let keys = (from_key.clone(), to.clone());
        let writes = move || transfer.writes(found, keys);
        Step::compute(is_long, node, writes, move |writes, node| {
            let Some((put, removal)) = writes else { return (transfer.missing_reply)().into() };
            let mut target = options.clone();
            target.scope.database = transfer.database.unwrap_or(options.scope.database);
            call_on(&[&to], &to, put, &target, node).then(move |reply, node| match reply {
                Reply::Integer(1) if transfer.is_move => call_on(&[&from_key], &from_key, removal, &options, node)
                    .map_reply(move |reply| match reply {
                        Reply::Integer(_) => (transfer.done_reply)(),
                        refused => partly_executed(refused),
                    }),
                Reply::Integer(1) => (transfer.done_reply)().into(),
                other => other.into(),
            })
        })
    })
}

impl Transfer {
    /// Returns the writes that store a key under its new name and remove it under the old, if it exists.
    fn writes(self, found: Found, (from, to): (Vec<u8>, Vec<u8>)) -> Option<(Write, Write)> {
        let (event, removal) = match self {
            Self { is_move: false, .. } => ("copy_to", ""),
            Self { database: Some(_), .. } => ("move_to", "move_from"),
            _ => ("rename_to", "rename_from"),
        };
        let put = Call::StoreAs(event.to_owned(), to.into(), Box::new(Dump::of(&found)?), self.conditions);
        // Remove only what was copied: a concurrent write to the old name survives.
        let removed = found.cells.into_iter().filter(|_| self.is_move).map(|(id, cell)| (id, Observed::of(&cell)));
        Some((put.to_write(), Call::ForgetAs(removal.to_owned(), from.into(), removed.collect()).to_write()))
    }

    /// Executes it on the coordinator.
    fn execute(self, from: &[u8], to: &[u8], keys: &mut Keys<'_, '_>, node: &Host) -> Done {
        if let Some(database) = self.database {
            if keys.namespace() == Some(database) {
                return Err(same_key().into());
            }
            reach_key(database, to, keys, node)?;
        }
        let source = match Collection::of(from, keys)? {
            Some(collection) => Some(Source::Collection(collection)),
            None => Dump::of(&keys.read(from, &Read::All)?).map(Source::Dump),
        };
        let Some(source) = source else { return Ok((self.missing_reply)()) };
        let target = self.database.or(keys.namespace());
        if self.conditions.absent_only && within(target, keys, |keys| keys.read(to, &Read::Summary))?.kind.is_some() {
            return Ok(Reply::Integer(0));
        }
        if from == to && self.database.is_none() {
            return Ok((self.done_reply)());
        }
        match source {
            Source::Collection(collection) => {
                check_cells_of(to, collection.cells as usize)?;
                collection.copy(from, (to, target), keys)?;
            }
            Source::Dump(dump) => {
                dump.check(to, node)?;
                within(target, keys, |keys| dump.restore(to, keys))?;
            }
        }
        if self.is_move {
            make_way(from, keys)?;
        }
        // The events of a rename are in its row.
        if !self.is_move || self.database.is_some() {
            let event = if self.is_move { "move_to" } else { "copy_to" };
            within(target, keys, |keys| keys.note(to, "new"));
            if self.is_move {
                keys.note(from, "move_from");
            }
            within(target, keys, |keys| keys.note(to, event));
        }
        Ok((self.done_reply)())
    }
}

fn dump(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    read(via, node, arguments.get(1), Read::All, |found| Dump::of(&found).map(|dump| dump.to_bytes()).into())
}

fn restore(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let mut replaces = false;
    let mut is_absolute = false;
    let mut at = 4;
    while at < arguments.len() {
        match arguments.keyword(at).as_str() {
            "REPLACE" => replaces = true,
            "ABSTTL" => is_absolute = true,
            "IDLETIME" | "FREQ" if at + 1 < arguments.len() => {
                arguments.non_negative(at + 1, "ERR Invalid IDLETIME or FREQ value, must be >= 0")?;
                at += 1;
            }
            _ => return Err(Reply::syntax_error().into()),
        }
        at += 1;
    }
    let ttl_ms = arguments.non_negative(2, "ERR Invalid TTL value, must be >= 0")?;
    let key = arguments.get(1);
    if !replaces && keys.read(key, &Read::Summary)?.kind.is_some() {
        return Err(Reply::error("BUSYKEY Target key name already exists.").into());
    }
    let mut dump = match Dump::from_bytes(arguments.get(3)) {
        Some(dump) => dump,
        None => rdb::payload(arguments.get(3), node.config.command_bytes.get())?,
    };
    dump.deadline_ms = match (ttl_ms, is_absolute) {
        (0, _) => None,
        (at_ms, true) => Some(at_ms),
        (ttl_ms, false) => Some(keys.now_ms().saturating_add(ttl_ms)),
    };
    dump.check(key, node)?;
    dump.restore(key, keys)?;
    Ok(Reply::ok())
}

fn object(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let sub = arguments.keyword(1);
    if !matches!(sub.as_str(), "ENCODING" | "REFCOUNT" | "IDLETIME" | "FREQ") {
        return subcommands::unknown(arguments).into();
    }
    if sub == "ENCODING" {
        return read_on_keys(arguments.get(2), arguments, via, node, &|keys| sizes::encoding(arguments.get(2), keys));
    }
    let policy = node.config.eviction();
    let used = node.idle_or_frequency(arguments.get(2)).min(node.started.elapsed().as_millis() as u64 + 255);
    read(via, node, arguments.get(2), Read::Summary, move |found| match sub.as_str() {
        _ if found.kind.is_none() => Reply::Null,
        "REFCOUNT" => Reply::Integer(1),
        "IDLETIME" if policy.is_lfu() => Reply::error(
            "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust.",
        ),
        "IDLETIME" => Reply::Integer((used / 1_000) as i64),
        _ if policy.is_lfu() => Reply::Integer(used as i64),
        _ => Reply::error(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust.",
        ),
    })
}

fn memory(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let is_usage = arguments.is(1, "USAGE");
    match arguments.len() {
        2 if arguments.is(1, "DOCTOR") => Reply::Verbatim(
            "This process uses memory for caches and for writes queued for the disk: see INFO.".to_owned(),
        )
        .into(),
        2 if arguments.is(1, "PURGE") => Reply::ok().into(),
        2 if arguments.is(1, "STATS") => {
            let (used, peak) = memory_of_process();
            let numbers = [("peak.allocated", peak), ("total.allocated", used), ("allocator.resident", used)];
            Reply::map(numbers.map(|(name, bytes)| (Reply::bulk(name), Reply::Integer(bytes as i64)))).into()
        }
        3 | 5 if is_usage && (arguments.len() == 3 || arguments.is(3, "SAMPLES")) => {
            read_on_keys(arguments.get(2), arguments, via, node, &|keys| {
                sizes::usage(arguments.get(2), arguments.is(4, "0"), keys)
            })
        }
        _ if is_usage => subcommands::wrong_arity(arguments).into(),
        _ => subcommands::unknown(arguments).into(),
    }
}
