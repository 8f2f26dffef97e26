//! `FUNCTION` and `FCALL`: libraries of Lua functions, replicated to every node.

pub(crate) mod stored;

use std::sync::Arc;

use replica::ByteString;

use crate::access::Access;
use crate::base::glob;
use crate::base::resp::Reply;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::session::Session;
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::kind::Kind;
use crate::pipeline::spec::{Command, NO_KEYS, on_connection, on_keys, subcommands};
use crate::pipeline::step::Step;
use crate::pipeline::via::Via;
use crate::pipeline::{Host, audit};
use crate::scripts;
use crate::scripts::eval::{GROUP, KEYS, call_script};
use crate::scripts::functions::stored::{Function, Library, Loaded, name_of};
use crate::scripts::registration::{functions_of, is_plain_name};
use crate::scripts::shebang::header;
use crate::types::rdb;
use crate::types::rdb::output::libraries_payload;

const FCALL: &[&str] = &["write", "denyoom", "noscript"];

pub(crate) static COMMANDS: &[Command] = &[
    on_keys("FCALL", -3, FCALL, KEYS, GROUP, "Calls a library function on its keys' coordinator.", fcall)
        .takes("function numkeys [key ..] [argument ..]")
        .kind(Kind::Script(|_, _| true))
        .access(KeyAccess::All(Access::BOTH))
        .categories(&["scripting", "slow"]),
    on_keys("FCALL_RO", -3, &["readonly", "noscript"], KEYS, GROUP, "Calls a read-only library function.", fcall)
        .takes("function numkeys [key ..] [argument ..]")
        .access(KeyAccess::All(Access::READ))
        .categories(&["scripting", "slow"]),
    on_connection("FUNCTION", -2, &["noscript"], NO_KEYS, GROUP, "Manages function libraries.", function)
        .subcommands(subcommands::FUNCTION),
];

fn not_found() -> Reply {
    Reply::error("ERR Function not found")
}

/// Finds a function, and the index of its library. Case matters only among names that differ in nothing else.
fn find(libraries: &[Library], name: &[u8]) -> Option<(usize, Function)> {
    let all = || {
        libraries
            .iter()
            .enumerate()
            .flat_map(|(at, library)| library.functions.iter().map(move |function| (at, function)))
    };
    let exact = all().find(|(_, it)| it.name.as_bytes() == name);
    exact
        .or_else(|| all().find(|(_, it)| it.name.as_bytes().eq_ignore_ascii_case(name)))
        .map(|(at, function)| (at, function.clone()))
}

/// Returns the length of the source of a function's library.
pub(super) fn library_bytes(function: &[u8], node: &Host) -> usize {
    let libraries = scripts::state(node).functions.all();
    find(&libraries, function).map_or(0, |(at, _)| libraries[at].code.0.len())
}

/// Rewrites an `FCALL` as an `EVAL`, if the function exists.
pub(super) fn inline_library(command: &mut [ByteString], node: &Host) {
    if let [name, function, ..] = command
        && ["FCALL", "FCALL_RO"].iter().any(|known| name.0.eq_ignore_ascii_case(known.as_bytes()))
    {
        let Some(source) = source_of_call(&function.0, node) else { return };
        *name = ByteString::from(if name.0.len() == 5 { "EVAL" } else { "EVAL_RO" });
        *function = crate::scripts::eval::reference_to(&source, node).unwrap_or(source).into();
    }
}

/// Returns the script that calls a function, if that exists.
pub(super) fn source_of_call(function: &[u8], node: &Host) -> Option<Vec<u8>> {
    let Loaded { libraries, revisions } = scripts::state(node).functions.loaded();
    let (at, found) = find(&libraries, function)?;
    let mut source = ByteString::from(libraries[at].call(&found)).0;
    // An interpreter keeps the variables of a source, and a library that was loaded again must start with new ones.
    source.extend(format!("\n--{:x}", revisions[at]).bytes());
    Some(source)
}

fn fcall(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    // A known function reaches its keys as an `EVAL` of its library.
    let Via::Session(session) = via else { return not_found().into() };
    let Some((_, function)) = find(&scripts::state(node).functions.all(), arguments.get(1)) else {
        return not_found().into();
    };
    if arguments.is(0, "FCALL_RO") && !function.flags.iter().any(|flag| flag == "no-writes") {
        return Reply::error("ERR Can not execute a script with write flag using *_ro command.").into();
    }
    if arguments.integer(2).is_err() {
        return Reply::error("ERR Bad number of keys provided").into();
    }
    let mut list = arguments.to_kept();
    inline_library(&mut list, node);
    call_script(&Arguments::kept(&list), session, node)
}

fn function(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let sub = arguments.keyword(1);
    let reply = match (sub.as_str(), arguments.len()) {
        ("LOAD", 3) => load(arguments.get(2), false, node),
        ("LOAD", 4) if arguments.is(2, "REPLACE") => load(arguments.get(3), true, node),
        ("LOAD", 4) => Err(Reply::error(format!("ERR Unknown option given: {}", arguments.text(2)))),
        ("DELETE", 3) => delete(&arguments.text(2), node),
        ("FLUSH", 2) => flush(node),
        ("FLUSH", 3) if arguments.is(2, "SYNC") || arguments.is(2, "ASYNC") => flush(node),
        ("FLUSH", _) => Err(Reply::error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")),
        ("LIST", _) => list(arguments, node),
        ("STATS", 2) => Ok(stats(node)),
        ("KILL", 2) => Err(Reply::error("NOTBUSY No scripts in execution right now.")),
        ("DUMP", 2) => {
            Ok(Reply::bulk(libraries_payload(scripts::state(node).functions.all().iter().map(|it| &it.code.0[..]))))
        }
        ("RESTORE", 3 | 4) => restore(arguments, node),
        ("LOAD" | "RESTORE", _) => Err(subcommands::wrong_arity(arguments)),
        _ => Err(subcommands::unknown(arguments)),
    };
    if reply.is_ok() && matches!(sub.as_str(), "LOAD" | "DELETE" | "FLUSH" | "RESTORE") {
        audit::record(arguments, session);
    }
    reply.unwrap_or_else(|refused| refused).into()
}

/// Parses the library's name from its first line.
fn library_name(code: &[u8]) -> Result<String, Reply> {
    if !code.starts_with(b"#!") {
        return Err(Reply::error("ERR Missing library metadata"));
    }
    let (line, _) = header(code).map_err(|_| {
        let line = code[2..].split(|byte| byte.is_ascii_whitespace()).next().unwrap_or_default();
        Reply::error(format!("ERR Engine '{}' not found", String::from_utf8_lossy(line)))
    })?;
    let mut name = None;
    for word in line.split_whitespace().skip(1) {
        match word.strip_prefix("name=") {
            Some(_) if name.is_some() => {
                return Err(Reply::error("ERR Invalid metadata value, name argument was given multiple times"));
            }
            Some(given) => name = Some(given),
            None => return Err(Reply::error(format!("ERR Invalid metadata value given: {word}"))),
        }
    }
    let name = name.ok_or_else(|| Reply::error("ERR Library name was not given"))?;
    match is_plain_name(name) {
        true => Ok(name.to_owned()),
        false => Err(Reply::error(
            "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character \
             long",
        )),
    }
}

/// Compiles a library, and checks that it can join the others. With `replaces` it takes the place of one of its name.
fn add(code: &[u8], replaces: bool, libraries: &mut Vec<Library>, node: &Host) -> Result<String, Reply> {
    let name = library_name(code)?;
    if !replaces && libraries.iter().any(|library| library.name == name) {
        return Err(Reply::error(format!("ERR Library '{name}' already exists")));
    }
    libraries.retain(|library| library.name != name);
    let functions = functions_of(code, std::time::Duration::from_millis(node.config.script_ms.get()))?;
    let others = || libraries.iter().flat_map(|library| &library.functions);
    if let Some(taken) = functions.iter().find(|it| others().any(|other| other.name == it.name)) {
        return Err(Reply::error(format!("ERR Function {} already exists", taken.name)));
    }
    libraries.push(Library { name: name.clone(), functions, code: code.into() });
    Ok(name)
}

fn load(code: &[u8], replaces: bool, node: &Arc<Host>) -> Result<Reply, Reply> {
    let mut libraries = scripts::state(node).functions.all().to_vec();
    let name = add(code, replaces, &mut libraries, node)?;
    store_library(&name, libraries.last().map(Library::encode).as_deref(), node)?;
    Ok(Reply::bulk(name))
}

/// Checks all libraries of a payload before it changes any.
fn restore(arguments: &Arguments<'_>, node: &Arc<Host>) -> Result<Reply, Reply> {
    let policy = if arguments.len() == 4 { arguments.keyword(3) } else { "APPEND".to_owned() };
    let before = scripts::state(node).functions.all();
    let mut libraries = match policy.as_str() {
        "APPEND" | "REPLACE" => before.to_vec(),
        "FLUSH" => Vec::new(),
        _ => {
            return Err(Reply::error(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
    };
    let mut restored = Vec::new();
    for code in rdb::libraries(arguments.get(2), replica::MAX_DECISIONS_BYTES as u64)? {
        let name = add(&code, policy == "REPLACE", &mut libraries, node).map_err(|refused| match refused {
            Reply::Error(why) if why.starts_with("ERR Library '") => Reply::error(why.replace('\'', "")),
            other => other,
        })?;
        restored.push(name);
    }
    for library in libraries.iter().filter(|library| restored.contains(&library.name)) {
        store_library(&library.name, Some(&library.encode()), node)?;
    }
    let mut removed = before.iter().filter(|old| libraries.iter().all(|library| library.name != old.name));
    removed.try_for_each(|old| store_library(&old.name, None, node)).map(|()| Reply::ok())
}

/// Sets or removes a library. On return the change is on this node's disk, and on its way to every reachable node.
fn store_library(library: &str, value: Option<&[u8]>, node: &Arc<Host>) -> Result<(), Reply> {
    let mut outcome = Ok(());
    node.with_cluster(|cluster, _, out| outcome = cluster.decide(&name_of(library), value, out));
    outcome.map_err(|why| Reply::error(format!("ERR cannot store the library: {why}")))?;
    node.save_decisions();
    Ok(())
}

fn delete(name: &str, node: &Arc<Host>) -> Result<Reply, Reply> {
    match scripts::state(node).functions.all().iter().any(|library| library.name == name) {
        true => store_library(name, None, node).map(|()| Reply::ok()),
        false => Err(Reply::error("ERR Library not found")),
    }
}

fn flush(node: &Arc<Host>) -> Result<Reply, Reply> {
    scripts::state(node).functions.all().iter().try_for_each(|library| store_library(&library.name, None, node))?;
    Ok(Reply::ok())
}

fn list(arguments: &Arguments<'_>, node: &Host) -> Result<Reply, Reply> {
    let mut pattern = None;
    let mut with_code = false;
    let mut at = 2;
    while at < arguments.len() {
        if arguments.is(at, "WITHCODE") && !with_code {
            with_code = true;
        } else if arguments.is(at, "LIBRARYNAME") && pattern.is_none() {
            at += 1;
            if at >= arguments.len() {
                return Err(Reply::error("ERR library name argument was not given"));
            }
            pattern = Some(arguments.get(at));
        } else {
            return Err(Reply::error(format!("ERR Unknown argument {}", arguments.text(at))));
        }
        at += 1;
    }
    let libraries = scripts::state(node).functions.all();
    let wanted = libraries.iter().filter(|it| pattern.is_none_or(|like| glob::matches(like, it.name.as_bytes())));
    Ok(Reply::Array(wanted.map(|library| describe(library, with_code)).collect()))
}

fn describe(library: &Library, with_code: bool) -> Reply {
    let text = |text: &str| Reply::copied(text.as_bytes());
    let function = |function: &Function| {
        Reply::map([
            (text("name"), text(&function.name)),
            (text("description"), function.description.as_deref().map_or(Reply::Null, text)),
            (text("flags"), Reply::Set(function.flags.iter().map(|flag| Reply::Simple(flag.clone().into())).collect())),
        ])
    };
    let code = with_code.then(|| (text("library_code"), Reply::copied(&library.code.0)));
    let fields = [
        (text("library_name"), text(&library.name)),
        (text("engine"), text("LUA")),
        (text("functions"), Reply::Array(library.functions.iter().map(function).collect())),
    ];
    Reply::Map(fields.into_iter().chain(code).collect())
}

fn stats(node: &Host) -> Reply {
    let libraries = scripts::state(node).functions.all();
    let text = |text: &str| Reply::copied(text.as_bytes());
    let counts = Reply::map([
        (text("libraries_count"), Reply::count(libraries.len())),
        (text("functions_count"), Reply::count(libraries.iter().map(|library| library.functions.len()).sum())),
    ]);
    Reply::map([(text("running_script"), Reply::Null), (text("engines"), Reply::map([(text("LUA"), counts)]))])
}
