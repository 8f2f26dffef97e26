//! Finds the keys of a command that has not started, so that they can be fetched while they move between slots.

use replica::ByteString;

use crate::base::resp::{Reply, Scan, Scanner};
use crate::cluster::slots::Footprint;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::group::reach::keys_of;
use crate::pipeline::options::{inner, with_options};
use crate::pipeline::session::Session;
use crate::pipeline::spec::KeySpec;
use crate::pipeline::spec::registry::{find, resolve};
use crate::pipeline::spec::route::Uses;
use crate::pipeline::transactions::{abort_exec, selected_database};

/// Returns the keys that a command may use at once. One that is queued uses none.
pub(crate) fn footprint(arguments: &Arguments<'_>, session: &Session, node: &Host) -> Footprint {
    let arguments = inner(arguments).unwrap_or(*arguments);
    match (&session.transaction, resolve(&arguments)) {
        (Some(transaction), _) if arguments.is(0, "EXEC") => footprint_of_exec(&transaction.commands, session, node),
        (None, Ok(command)) => match command.route.uses {
            Uses::Count | Uses::Listing if node.slots.known().has_returning_node() => Footprint::AllAtHome,
            Uses::Count | Uses::Flush | Uses::FlushAll => Footprint::AnyKey(Vec::new()),
            Uses::Listing if node.slots.known().scan_order().is_some() => Footprint::AnyKey(Vec::new()),
            Uses::Listing | Uses::Export => Footprint::AllAtHome,
            _ => keys_of(command, &arguments, session.database, node),
        },
        _ => Footprint::Keys(Vec::new()),
    }
}

fn footprint_of_exec(commands: &[Vec<ByteString>], session: &Session, node: &Host) -> Footprint {
    let mut names = session.watched.keys();
    let mut has_others = false;
    let mut database = session.database;
    for queued in commands.iter().map(|words| Arguments::kept(words)) {
        let Ok(command) = resolve(&queued) else { continue };
        database = selected_database(command, &queued).unwrap_or(database);
        let footprint = keys_of(command, &queued, database, node);
        names.extend_from_slice(footprint.names());
        match footprint {
            Footprint::Keys(_) => {}
            Footprint::AnyKey(_) => has_others = true,
            Footprint::AllAtHome => return footprint,
        }
    }
    if has_others { Footprint::AnyKey(names) } else { Footprint::Keys(names) }
}

/// Returns the keys of the next few commands of a pipeline, so that they are fetched together.
pub(crate) fn keys_ahead(mut input: &[u8], session: &Session, node: &Host) -> Vec<Vec<u8>> {
    const COMMANDS: usize = 15;
    let mut scanner = Scanner::default();
    let mut names = Vec::new();
    for _ in 0..COMMANDS {
        let Ok(Scan::Command { len }) = scanner.scan(input) else { break };
        names.extend_from_slice(footprint(&Arguments::new(&scanner, input), session, node).names());
        input = &input[len..];
    }
    names
}

/// Returns the timeout that the client has chosen for a command.
pub(crate) fn timeout_ms(arguments: &Arguments<'_>, session: &Session) -> Option<u32> {
    let own = arguments.is(0, "DOT.WITH").then(|| with_options(arguments).ok()).flatten();
    own.and_then(|with| with.quorums.timeout_ms).or(session.quorums.timeout_ms)
}

/// Ends a command that has waited for too long, and returns its reply.
pub(crate) fn refuse(arguments: &Arguments<'_>, refused: Reply, session: &mut Session, node: &Host) -> Reply {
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
