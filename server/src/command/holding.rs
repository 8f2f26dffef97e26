//! Finds the keys of a command that has not started, so that it can wait while they move between slots.

use replica::Namespace;

use crate::command::spec::flags::Flags;
use crate::command::spec::registry::{find, resolve};
use crate::command::spec::{Command, KeySpec};
use crate::command::transactions::{abort_exec, selected_database};
use crate::keyspace::slots::Footprint;
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::options::{inner, with_options};
use crate::request::session::Session;
use crate::resp::Reply;

/// Returns the keys that a command may use at once. One that is queued uses none.
pub(crate) fn footprint(arguments: &Arguments<'_>, session: &Session, node: &Node) -> Footprint {
    let arguments = inner(arguments).unwrap_or(*arguments);
    let mut footprint = Footprint::Keys(Vec::new());
    match &session.transaction {
        Some(transaction) if arguments.is(0, "EXEC") => {
            footprint = Footprint::Keys(session.watched.keys());
            let mut database = session.database;
            for queued in transaction.commands.iter().map(|words| Arguments::kept(words)) {
                let Ok(command) = resolve(&queued) else { continue };
                database = selected_database(command, &queued, node).unwrap_or(database);
                add(&mut footprint, command, &queued, database, node);
            }
        }
        Some(_) => {}
        None => {
            resolve(&arguments).into_iter().for_each(|it| add(&mut footprint, it, &arguments, session.database, node))
        }
    }
    footprint
}

fn add(footprint: &mut Footprint, command: &Command, arguments: &Arguments<'_>, database: Namespace, node: &Node) {
    // Elsewhere, a script that meets a closed key is rolled back and sent again.
    let is_script = command.keys == KeySpec::Scripted && (node.is_standalone() || node.slots.are_one_in(database));
    let has_other_keys = matches!(command.name, "SORT" | "SORT_RO" | "MOVE" | "COPY" | "DOT.KEYS" | "DOT.CONFLICTS");
    match footprint {
        _ if command.name == "DBSIZE" => *footprint = Footprint::Count,
        Footprint::Keys(_) if is_script || has_other_keys || command.has(Flags::ALL_KEYS) => {
            *footprint = Footprint::AnyKey
        }
        Footprint::Keys(names) if command.group != "pubsub" => {
            let keys = command.keys_in(arguments).unwrap_or_default();
            names.extend(keys.into_iter().map(|key| database.stored(key).into_owned()));
        }
        _ => {}
    }
}

/// Returns the timeout that the client has chosen for a command.
pub(crate) fn timeout_ms(arguments: &Arguments<'_>, session: &Session) -> Option<u32> {
    let own = arguments.is(0, "DOT.WITH").then(|| with_options(arguments).ok()).flatten();
    own.and_then(|with| with.quorums.timeout_ms).or(session.quorums.timeout_ms)
}

/// Ends a command that has waited for too long, and returns its reply.
pub(crate) fn refuse(arguments: &Arguments<'_>, refused: Reply, session: &mut Session, node: &Node) -> Reply {
    if let Reply::Error(why) = &refused {
        node.stats.count_error(why);
    }
    let is_exec = inner(arguments).unwrap_or(*arguments).is(0, "EXEC");
    if is_exec { abort_exec(&refused, session) } else { refused }
}

/// Returns a digest of the source or name of a command's script.
pub(crate) fn script_digest(arguments: &Arguments<'_>) -> Option<u64> {
    let arguments = inner(arguments).unwrap_or(*arguments);
    let is_script = find(arguments.get(0)).is_some_and(|command| command.keys == KeySpec::Scripted);
    is_script.then(|| xxhash_rust::xxh3::xxh3_64(arguments.get(1)))
}
