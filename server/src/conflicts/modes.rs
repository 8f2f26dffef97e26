//! `DOT.MODE`: exposes siblings and contexts in the replies of ordinary string commands.
//!
//! `PUSH` sends the context and the sibling count in a push frame before each reply; RESP3 clients ignore it or pass it
//! to a listener. `ATTR` sends them as an attribute, which some clients cannot parse. `STRICT` refuses to read a string
//! that has siblings.

use std::sync::Arc;

use crdt::reading;
use replica::{Answer, CellId, Context, Namespace, Observed, Operation, Read};

use crate::base::resp::{Protocol, Reply};
use crate::conflicts;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::refusal;
use crate::pipeline::requests::{ask, request};
use crate::pipeline::session::{Mode, Session};
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::find;
use crate::pipeline::spec::{Command, KeyList, ONE_KEY};
use crate::pipeline::step::Step;

/// `DOT.MODE [OFF | PUSH | ATTR | STRICT]`
pub(crate) fn mode(arguments: &Arguments<'_>, session: &mut Session, _: &Arc<Host>) -> Step {
    let all = [Mode::Off, Mode::Push, Mode::Attr, Mode::Strict];
    let chosen = match arguments.len() {
        1 => return Reply::bulk(session.mode.name()).into(),
        2 => all.into_iter().find(|mode| arguments.is(1, mode.name())),
        _ => return Reply::wrong_number_of_arguments("dot.mode").into(),
    };
    match chosen {
        None => Reply::error("ERR DOT.MODE takes OFF, PUSH, ATTR or STRICT").into(),
        Some(mode @ (Mode::Push | Mode::Attr)) if session.protocol == Protocol::Resp2 => {
            Reply::error(format!("ERR DOT.MODE {} needs RESP3: send HELLO 3 first", mode.name())).into()
        }
        Some(mode) => {
            session.mode = mode;
            Reply::ok().into()
        }
    }
}

/// Returns the keys whose string values a command reveals, if the connection is in `STRICT` mode. Call it before the
/// command starts, because `EXEC` takes the queued commands.
pub(crate) fn strings_read(command: &Command, arguments: &Arguments<'_>, session: &Session) -> Vec<Vec<u8>> {
    if session.mode != Mode::Strict {
        return Vec::new();
    }
    let read_by = |command: &Command, arguments: &Arguments<'_>| {
        let is_read = match command.name {
            _ if command.has(Flags::READS_STRING) => true,
            "SET" => (3..arguments.len()).any(|at| {
                arguments.is(at, "GET")
                    || ["IFEQ", "IFNE", "IFDEQ", "IFDNE"].iter().any(|option| arguments.is(at, option))
            }),
            // A script may read any of its keys.
            _ if command.group == "scripting" => true,
            _ => command.has(Flags::READ_ONLY) && ["string", "bitmap"].contains(&command.group),
        };
        // The command itself reports bad arguments.
        let keys = if is_read { command.keys.of(arguments).unwrap_or_default() } else { KeyList::new() };
        keys.into_iter().map(<[u8]>::to_vec).collect::<Vec<_>>()
    };
    let queued = session.transaction.iter().filter(|_| command.name == "EXEC").flat_map(|it| &it.commands);
    let of_queued = queued.flat_map(|words| {
        let arguments = Arguments::kept(words);
        find(arguments.get(0)).map_or(Vec::new(), |command| read_by(command, &arguments))
    });
    read_by(command, arguments).into_iter().chain(of_queued).collect()
}

/// Wraps a command's step in the reads that the connection's mode needs. `read` comes from [`strings_read`].
pub(crate) fn around(
    step: Step,
    read: Vec<Vec<u8>>,
    command: &Command,
    arguments: &Arguments<'_>,
    session: &Session,
    node: &Arc<Host>,
) -> Step {
    if session.mode == Mode::Off {
        return step;
    }
    let database = session.database;
    let probe_for = |key: &[u8]| request(session, node, key, Operation::Read(Read::Cells(vec![CellId::value()])));
    match session.mode {
        Mode::Strict if !read.is_empty() => {
            let probes = read.iter().map(|key| probe_for(key)).collect();
            ask(probes, move |answers, node| {
                for (key, answer) in read.iter().zip(&answers) {
                    match context_of(answer, (database, key), node) {
                        Ok((token, siblings @ 2..)) => return siblings_error(&token, siblings).into(),
                        Ok(_) => {}
                        Err(()) => return refusal(answer, node).into(),
                    }
                }
                step
            })
        }
        Mode::Push | Mode::Attr if is_on_one_string(command, arguments) => {
            let mode = session.mode;
            let key = arguments.get(1).to_vec();
            let probe = probe_for(&key);
            // A context must not cover anything that the client has not seen, because a write with it would replace
            // that. So a read gets the context from before it, and a write gets only its own events.
            if command.has(Flags::READ_ONLY) || (command.name == "GETEX" && arguments.len() == 2) {
                return Step::ask_one(probe, move |answer, node| {
                    let facts = context_of(&answer, (database, &key), node);
                    step.then(move |reply, _| with_context(reply, mode, key, facts))
                });
            }
            let last = session.last_write.clone();
            step.then(move |reply, _| {
                Step::ask_one(probe, move |mut answer, node| {
                    let own = last.get().into_iter().find(|(written, _)| *written == key).map(|(_, own)| own);
                    let siblings = context_of(&answer, (database, &key), node).map(|(_, siblings)| siblings);
                    keep_only(&mut answer, &own.unwrap_or_default());
                    let facts =
                        context_of(&answer, (database, &key), node).and_then(|(token, _)| Ok((token, siblings?)));
                    with_context(reply, mode, key, facts)
                })
            })
        }
        _ => step,
    }
}

/// Returns whether the command operates on a single string.
fn is_on_one_string(command: &Command, arguments: &Arguments<'_>) -> bool {
    command.keys == ONE_KEY && ["string", "bitmap"].contains(&command.group) && arguments.len() > 1
}

/// Adds the context and sibling count to a reply. If they could not be read, the reply is sent alone.
fn with_context(reply: Reply, mode: Mode, key: Vec<u8>, facts: Result<(Reply, usize), ()>) -> Step {
    let Ok((token, siblings)) = facts else { return reply.into() };
    let facts = [Reply::bulk(key), token, Reply::count(siblings)];
    let name = Reply::copied(b"causal");
    match mode {
        Mode::Push => {
            let push = std::iter::once(name).chain(facts).collect();
            Step::Replies(vec![Reply::Push(push), reply])
        }
        // Clients mishandle an attribute before a null.
        _ if matches!(reply, Reply::Null | Reply::NullArray) => reply.into(),
        _ => {
            let attribute = vec![(name, Reply::Array(facts.into()))];
            Step::Replies(vec![Reply::Attribute(attribute), reply])
        }
    }
}

/// Keeps only the siblings that these events wrote.
fn keep_only(answer: &mut Answer, own: &Context) {
    let Answer::Found(found) = answer else { return };
    for (_, state) in &mut found.cells {
        let of_others: Context = state.live.dots().filter(|dot| !own.contains(dot)).copied().collect();
        state.live.discard(&of_others);
    }
}

/// Returns a string's sealed context and its number of siblings.
pub(crate) fn context_of(
    answer: &Answer,
    (database, key): (Namespace, &[u8]),
    node: &Host,
) -> Result<(Reply, usize), ()> {
    let Answer::Found(found) = answer else { return Err(()) };
    let Some(state) = found.cell(&CellId::value()) else { return Ok((Reply::Null, 0)) };
    let observed = Observed::of(state);
    Ok((
        conflicts::state(node).seals.seal(&observed, &node.slots.token_name(database, key), &CellId::value()),
        reading::siblings(&state.live).len(),
    ))
}

fn siblings_error(token: &Reply, siblings: usize) -> Reply {
    let token = match token {
        Reply::Bulk(token) => String::from_utf8_lossy(token).into_owned(),
        _ => "-".to_owned(),
    };
    Reply::error(format!("SIBLINGS {siblings} {token}"))
}
