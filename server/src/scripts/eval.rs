//! `EVAL` and `SCRIPT`: Lua scripts that run on the coordinator of their keys. In a cluster those must
//! share a slot.
//!
//! A script's writes form one atomic batch. The other replicas receive that batch, not the script.

use std::sync::Arc;
use std::time::Duration;

use replica::{ByteString, Failure, Keys};
use serde_bytes::Bytes;
use smallvec::SmallVec;

use crate::access::{Access, User};
use crate::base::resp::Reply;
use crate::cluster::peer::IN_ORDER_BYTES;
use crate::cluster::peer::queries::Query;
use crate::cluster::queries::Answers;
use crate::cluster::slots::transit::roster;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::group::effects::lacks_majority;
use crate::pipeline::requests::call;
use crate::pipeline::session::Session;
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::kind::Kind;
use crate::pipeline::spec::{ANYWHERE, Command, KeySpec, NO_KEYS, on_connection, on_keys, subcommands};
use crate::pipeline::step::Step;
use crate::pipeline::values::within;
use crate::pipeline::via::Via;
use crate::pipeline::{Host, options};
use crate::scripts::interpreter::check_source;
use crate::scripts::sharing::{self, shared_script_name};
use crate::scripts::{self, functions, shebang};

pub(crate) use crate::scripts::interpreter::execute_script;

/// A script to run, with its restrictions.
pub(crate) struct Script<'a> {
    /// The Lua source.
    pub(crate) source: &'a [u8],
    /// The user whose permissions apply, if restricted.
    pub(crate) caller: Option<&'a Arc<User>>,
    /// The commands that it may call.
    pub(crate) allowed: Allowed,
    /// The function to call, if the source is a library.
    pub(crate) function: Option<&'a str>,
    /// The time limit.
    pub(crate) limit: Duration,
    /// Whether it may add data while the keys exceed their limit. Otherwise it may only after it has written.
    pub(crate) allows_oom: bool,
    /// Whether it checks a device's upload, so that its result is converted without loss.
    pub(crate) is_check: bool,
}

/// The commands that a script may call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Allowed {
    /// Commands with keys.
    Keyed,
    /// Keyless commands too, such as `PUBLISH`.
    All,
    /// Commands that do not write, because the owners lack a majority.
    WithoutMajority,
    /// Commands that neither write nor publish.
    ReadOnly,
}

/// A call names a pinned source by this and its SHA-1. No client can send that, because it is not a valid shebang.
const REFERENCE: &str = "#!pinned ";
/// A shorter source is not worth pinning.
const MIN_PINNED_BYTES: usize = 256;

pub(crate) const GROUP: &str = "scripting";
pub(crate) const KEYS: KeySpec = KeySpec::Scripted;
const EVAL: &[&str] = &["write", "denyoom", "noscript"];
const EVAL_RO: &[&str] = &["readonly", "noscript"];

pub(crate) static COMMANDS: &[Command] = &[
    on_keys("EVAL", -3, EVAL, KEYS, GROUP, "Runs a Lua script on its keys' coordinator.", eval)
        .takes("script numkeys [key ..] [argument ..]")
        .kind(Kind::Script(may_decide))
        .access(KeyAccess::All(Access::BOTH))
        .categories(&["scripting", "slow"]),
    on_connection("EVALSHA", -3, EVAL, KEYS, GROUP, "Runs a cached script.", evalsha)
        .takes("sha1 numkeys [key ..] [argument ..]")
        .kind(Kind::Script(|_, _| true))
        .access(KeyAccess::All(Access::BOTH))
        .categories(&["scripting", "slow"])
        .fetches(sharing::fetch),
    on_keys("EVAL_RO", -3, EVAL_RO, KEYS, GROUP, "Runs a read-only Lua script.", eval)
        .takes("script numkeys [key ..] [argument ..]")
        .access(KeyAccess::All(Access::READ))
        .categories(&["scripting", "slow"]),
    on_connection("EVALSHA_RO", -3, EVAL_RO, KEYS, GROUP, "Runs a cached script read-only.", evalsha)
        .takes("sha1 numkeys [key ..] [argument ..]")
        .access(KeyAccess::All(Access::READ))
        .categories(&["scripting", "slow"])
        .fetches(sharing::fetch),
    on_connection("SCRIPT", -2, &["noscript", ANYWHERE], NO_KEYS, GROUP, "Manages the script cache.", script)
        .subcommands(subcommands::SCRIPT)
        .fetches(sharing::fetch),
];

/// Returns whether a source, or the reference to one, has no flag that lets it run without a majority.
fn may_decide(source: &[u8], node: &Host) -> bool {
    let pinned = resolve_reference(source, node).ok().flatten();
    let Ok((header, _)) = shebang::header(pinned.as_deref().unwrap_or(source)) else { return true };
    !shebang::flags(&header).any(|flag| flag == "allow-stale" || flag == "no-writes")
}

fn eval(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let session = match via {
        Via::Session(session) => session,
        Via::Call(call) => return call.run(node, &|keys| eval_on_coordinator(arguments, keys, node)),
    };
    if let Err(refused) = shebang::check(arguments.get(1)) {
        return refused.into();
    }
    scripts::state(node).cache.keep(arguments.get(1));
    call_script(arguments, session, node)
}

/// Returns the text that stands for a source in a call, if every node can resolve it.
pub(super) fn reference_to(source: &[u8], node: &Host) -> Option<Vec<u8>> {
    if source.len() < MIN_PINNED_BYTES {
        return None;
    }
    Some([REFERENCE, &shared_script_name(node, source)?].concat().into_bytes())
}

/// Runs it as an `EVAL` of its source or of a reference, because another node's cache may lose the script at any time.
fn evalsha(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let Some(source) = scripts::state(node).cache.named(arguments.get(1)) else { return no_script().into() };
    let name: &[u8] = if arguments.is(0, "EVALSHA") { b"EVAL" } else { b"EVAL_RO" };
    let reference = if node.is_standalone() { None } else { reference_to(&source, node) };
    let source = reference.as_deref().unwrap_or(&source);
    let words: SmallVec<[&Bytes; 16]> = [name, source].into_iter().chain(arguments.skip(2)).map(Bytes::new).collect();
    call_script(&Arguments::from_call(&words), session, node)
}

fn no_script() -> Reply {
    Reply::error("NOSCRIPT No matching script. Please use EVAL.")
}

/// Applies a command of a transaction to this node's script cache, in the order of the transaction: the coordinator has
/// a cache of its own. Gives the reply if that is all the command does.
pub(crate) fn prepare_for_exec(command: &mut [ByteString], node: &Arc<Host>) -> Option<Reply> {
    let is_named =
        |command: &[ByteString], names: &[&str]| names.iter().any(|name| Arguments::kept(command).is(0, name));
    if is_named(command, &["SCRIPT"]) && !Arguments::kept(command).is(1, "HELP") {
        let arguments = Arguments::kept(command);
        let reply = script_reply(&arguments, node);
        drop(tell_peers(&arguments, &reply, node));
        return Some(reply);
    }
    if is_named(command, &["EVAL", "EVAL_RO"]) {
        if let Err(refused) = shebang::check(&command[1].0) {
            return Some(refused);
        }
        scripts::state(node).cache.keep(&command[1].0);
    }
    inline_source(command, node);
    is_named(command, &["EVALSHA", "EVALSHA_RO"]).then(no_script)
}

/// Rewrites an `EVALSHA` or `FCALL` as an `EVAL`, if this node knows the script or function.
fn inline_source(command: &mut [ByteString], node: &Host) {
    functions::inline_library(command, node);
    if let [name, script, ..] = command
        && ["EVALSHA", "EVALSHA_RO"].iter().any(|known| name.0.eq_ignore_ascii_case(known.as_bytes()))
        && let Some(source) = scripts::state(node).cache.named(&script.0)
    {
        *name = ByteString::from(if name.0.len() == 7 { "EVAL" } else { "EVAL_RO" });
        *script = reference_to(&source, node).unwrap_or_else(|| source.to_vec()).into();
    }
}

/// Returns a bound on the length of the source that is sent with an `EVALSHA` or `FCALL`.
pub(crate) fn source_bytes(arguments: &Arguments<'_>, node: &Host) -> usize {
    // A nested `DOT.WITH` is refused, so one level is enough.
    let inner = options::inner(arguments);
    let arguments = inner.as_ref().unwrap_or(arguments);
    let sha_or_name = arguments.get(1);
    let is = |name: &str| arguments.is(0, name);
    let bytes = if is("EVALSHA") || is("EVALSHA_RO") {
        scripts::state(node).cache.named(sha_or_name).map_or(0, |source| source.len())
    } else if is("FCALL") || is("FCALL_RO") {
        functions::library_bytes(sha_or_name, node)
    } else {
        0
    };
    if bytes < IN_ORDER_BYTES / 2 {
        return bytes;
    }
    // For a long one it matters whether a reference takes its place.
    let mut sent = [arguments.get(0), sha_or_name].map(ByteString::from);
    inline_source(&mut sent, node);
    sent[1].0.len()
}

pub(super) fn call_script(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    match arguments.integer(2) {
        Ok(count) if count < 0 => Reply::error("ERR Number of keys can't be negative").into(),
        Ok(count) if count as u64 > (arguments.len() - 3) as u64 => {
            Reply::error("ERR Number of keys can't be greater than number of args").into()
        }
        Ok(_) => {
            // Only the client's own timeout includes the time in a pipeline.
            let step = call(arguments, session, node);
            session.deduct_delay(step)
        }
        Err(refused) => refused.into_step(node),
    }
}

fn script(arguments: &Arguments<'_>, _: &mut Session, node: &Arc<Host>) -> Step {
    let reply = script_reply(arguments, node);
    match tell_peers(arguments, &reply, node) {
        // The client's next command may go to any of them.
        Some(answers) if answers.are_expected() => Step::Wait(Box::pin(async move {
            answers.first_value().await;
            reply
        })),
        _ => reply.into(),
    }
}

/// Repeats a successful `SCRIPT LOAD` or `SCRIPT FLUSH` on the other nodes.
fn tell_peers(arguments: &Arguments<'_>, reply: &Reply, node: &Arc<Host>) -> Option<Answers> {
    if reply.is_error() || node.is_standalone() {
        return None;
    }
    match arguments.keyword(1).as_str() {
        "LOAD" => {
            // This has it pinned in time for its first call.
            reference_to(arguments.get(2), node);
            Some(node.query_peers(Query::LoadScript(arguments.get(2).into())))
        }
        "FLUSH" => Some(node.query_peers(Query::FlushScripts)),
        _ => None,
    }
}

/// Returns the source that a reference names, or `None` if the text is a source itself.
fn resolve_reference(text: &[u8], node: &Host) -> Result<Option<Arc<[u8]>>, Refused> {
    let Some(name) = text.strip_prefix(REFERENCE.as_bytes()) else { return Ok(None) };
    let Some(source) = scripts::state(node).pinned.source(name) else {
        let why = "TRYAGAIN the coordinator has just started, and lacks this script; nothing was changed";
        return Err(Refused::Abort(Failure::Application(why.into())));
    };
    Ok(Some(source))
}

fn script_reply(arguments: &Arguments<'_>, node: &Host) -> Reply {
    match (arguments.keyword(1).as_str(), arguments.len()) {
        ("LOAD", 3) => match check_source(arguments.get(2), Duration::from_millis(node.config.script_ms.get())) {
            Ok(()) => Reply::bulk(scripts::state(node).cache.keep(arguments.get(2))),
            Err(refused) => refused,
        },
        ("EXISTS", 3..) => {
            let is_known = |sha: &[u8]| scripts::state(node).cache.named(sha).is_some();
            Reply::Array(arguments.skip(2).map(|sha| Reply::Integer(is_known(sha).into())).collect())
        }
        ("FLUSH", 3) if !arguments.is(2, "SYNC") && !arguments.is(2, "ASYNC") => {
            Reply::error("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
        }
        ("FLUSH", 2 | 3) => {
            scripts::state(node).cache.clear();
            Reply::ok()
        }
        ("KILL", 2) => Reply::error("NOTBUSY No scripts in execution right now."),
        ("FLUSH", _) => subcommands::wrong_arity(arguments),
        _ => subcommands::unknown(arguments),
    }
}

fn eval_on_coordinator(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let count = usize::try_from(arguments.integer(2)?).unwrap_or(0);
    let key_names: SmallVec<[&[u8]; 16]> = (3..3 + count).map(|at| arguments.get(at)).collect();
    let argv: SmallVec<[&[u8]; 16]> = arguments.skip(3 + count).collect();
    if node.slots.is_in_transit() {
        // The sender has fetched them.
        let names: Vec<_> =
            key_names.iter().map(|key| keys.namespace().unwrap_or_default().stored(key).into_owned()).collect();
        node.transit.arrivals.add(node.slots.known().state.period(), &roster(&node.view()), &names);
    }
    let limit = Duration::from_millis(node.config.script_ms.get());
    let pinned = resolve_reference(arguments.get(1), node)?;
    let source = pinned.as_deref().unwrap_or(arguments.get(1));
    let (header, _) = shebang::header(source)?;
    let declares = |flag: &str| shebang::flags(&header).any(|it| it == flag);
    // A script with a shebang has declared whether it writes, and is refused before it starts.
    if !header.is_empty() && !declares("no-writes") {
        if arguments.is(0, "EVAL_RO") {
            return Err(Reply::error("ERR Can not execute a script with write flag using *_ro command.").into());
        }
        if let Some(refused) = node.out_of_memory().filter(|_| !declares("allow-oom")) {
            return Err(refused.into());
        }
    }
    let is_read_only = arguments.is(0, "EVAL_RO") || declares("no-writes");
    let function = header.split(' ').find_map(|word| word.strip_prefix("call="));
    let allowed = if is_read_only {
        Allowed::ReadOnly
    } else if lacks_majority() {
        Allowed::WithoutMajority
    } else {
        Allowed::All
    };
    let caller = arguments.restricted_user();
    let script = Script { source, caller, allowed, function, limit, allows_oom: !header.is_empty(), is_check: false };
    within(keys.namespace(), keys, |keys| execute_script(&script, (&key_names, &argv), Some(keys), node))
        .map_err(Refused::Abort)
}

/// The time of a check, and the size of the changes for which it gets a further millisecond.
const CHECK_MS: u64 = 250;
const CHECKED_BYTES_PER_MS: u64 = 256;

/// Calls the function that checks a device's upload to a key. The upload has been let in already, however full the node is.
pub(crate) fn call_check(
    function: &str,
    key: &[u8],
    upload: &[u8],
    keys: &mut Keys<'_, '_>,
    node: &Arc<Host>,
) -> Result<Reply, Failure> {
    let Some(source) = functions::source_of_call(function.as_bytes(), node) else {
        return Ok(Reply::error("ERR Function not found"));
    };
    let Ok((header, _)) = shebang::header(&source) else { return Ok(Reply::error("ERR Missing library metadata")) };
    let is_read_only = shebang::flags(&header).any(|flag| flag == "no-writes");
    // Devices repeat an upload whose check has timed out, and other commands wait each time.
    let limit_ms = (CHECK_MS + upload.len() as u64 / CHECKED_BYTES_PER_MS).min(node.config.script_ms.get());
    let script = Script {
        source: &source,
        caller: None,
        allowed: if is_read_only { Allowed::ReadOnly } else { Allowed::All },
        function: header.split(' ').find_map(|word| word.strip_prefix("call=")),
        limit: Duration::from_millis(limit_ms),
        allows_oom: true,
        is_check: true,
    };
    within(keys.namespace(), keys, |keys| execute_script(&script, (&[key], &[upload]), Some(keys), node))
}
