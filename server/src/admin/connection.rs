//! Connection commands: `PING`, `HELLO`, `AUTH`, `CLIENT`, `RESET`, `QUIT` and others.

use std::sync::Arc;
use std::time::Duration;

use crate::access::{LogContext, hash_password};
use crate::base::resp::{Protocol, Reply, parse_integer};
use crate::cluster::pause::Paused;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::clients::{ClientType, Login};
use crate::pipeline::dispatch::authorize;
use crate::pipeline::dispatch::prefetch::Fetch;
use crate::pipeline::session::{Mode, Replies, Session};
use crate::pipeline::spec::route::{Route, Uses};
use crate::pipeline::spec::subcommands::{self, record_subcommand};
use crate::pipeline::spec::{ANYWHERE, Command, NO_KEYS, on_connection, on_keys};
use crate::pipeline::step::Step;
use crate::pipeline::via::Via;
use crate::pubsub;
use crate::pubsub::subscriptions::share_subscriptions;
use crate::pubsub::tracking::commands;
use crate::types::blocking::parse_timeout_ms;

const GROUP: &str = "connection";
const MAX_CLIENT_NAME_BYTES: usize = 1_024;
const ANYTIME: &[&str] = &["fast", "noscript", "no-auth", "no-queue", "pubsub-mode"];

pub(crate) static COMMANDS: &[Command] = &[
    on_connection(
        "PING",
        -1,
        &["fast", "pubsub-mode", ANYWHERE],
        NO_KEYS,
        GROUP,
        "Returns PONG, or the given message.",
        ping,
    )
    .takes("[message]"),
    on_connection("ECHO", 2, &["fast", ANYWHERE], NO_KEYS, GROUP, "Returns the given message.", echo).takes("message"),
    on_connection("AUTH", -2, &["fast", "noscript", "no-auth"], NO_KEYS, GROUP, "Authenticates the client.", auth)
        .takes("[username] password")
        .fetches(fetch_users),
    on_connection(
        "HELLO",
        -1,
        &["fast", "noscript", "no-auth"],
        NO_KEYS,
        GROUP,
        "Selects RESP2 or RESP3 and describes the server.",
        hello,
    )
    .takes("[protocol [AUTH username password] [SETNAME name]]")
    .fetches(fetch_users),
    on_keys("SELECT", 2, &["fast", ANYWHERE], NO_KEYS, GROUP, "Selects a database, 0 to 15.", select)
        .takes("database")
        .route(Route::OWN.uses(Uses::Unknown)),
    on_connection("QUIT", -1, ANYTIME, NO_KEYS, GROUP, "Closes the connection.", quit),
    on_connection("RESET", 1, ANYTIME, NO_KEYS, GROUP, "Restores the connection's initial state.", reset),
    on_connection("CLIENT", -2, &["noscript"], NO_KEYS, GROUP, "Manages connections.", client)
        .subcommands(subcommands::CLIENT),
];

fn ping(arguments: &Arguments<'_>, session: &mut Session, _: &Arc<Host>) -> Step {
    if arguments.len() > 2 {
        return Reply::wrong_number_of_arguments("ping").into();
    }
    let reply = match (session.only_subscribes(), arguments.len()) {
        (true, _) => Reply::Array(vec![Reply::copied(b"pong"), Reply::copied(arguments.get(1))]),
        (false, 1) => Reply::status("PONG"),
        (false, _) => Reply::copied(arguments.get(1)),
    };
    reply.into()
}

fn echo(arguments: &Arguments<'_>, _: &mut Session, _: &Arc<Host>) -> Step {
    Reply::copied(arguments.get(1)).into()
}

fn hello(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let mut protocol = session.protocol;
    if arguments.len() > 1 {
        let Some(version) = parse_integer(arguments.get(1)) else {
            return Reply::error("ERR Protocol version is not an integer or out of range").into();
        };
        let Some(chosen) = Protocol::from_version(version) else {
            return Reply::error("NOPROTO unsupported protocol version").into();
        };
        protocol = chosen;
    }
    let mut at = 2;
    while at < arguments.len() {
        if arguments.is(at, "SETNAME") && at + 1 < arguments.len() {
            if let Err(refused) = set_name(arguments.get(at + 1), session) {
                return refused.into();
            }
            at += 2;
        } else if arguments.is(at, "AUTH") && at + 2 < arguments.len() {
            if let Err(refused) = authenticate(arguments.get(at + 1), arguments.get(at + 2), session, node) {
                return refused.into();
            }
            at += 3;
        } else {
            return Reply::error(format!("ERR Syntax error in HELLO option '{}'", arguments.text(at))).into();
        }
    }
    if !session.is_authenticated {
        return Reply::error(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
        )
        .into();
    }
    session.protocol = protocol;
    if protocol == Protocol::Resp2 && matches!(session.mode, Mode::Push | Mode::Attr) {
        session.mode = Mode::Off;
    }
    session.publish_state();
    Reply::map([
        (Reply::copied(b"server"), Reply::copied(b"redis")),
        (Reply::copied(b"version"), Reply::copied(crate::pipeline::spec::REDIS_VERSION.as_bytes())),
        (Reply::copied(b"proto"), Reply::Integer(protocol.version())),
        (Reply::copied(b"id"), Reply::Integer(session.id as i64)),
        (Reply::copied(b"mode"), Reply::bulk(super::cluster::mode(session, node))),
        (Reply::copied(b"role"), Reply::copied(b"master")),
        (Reply::copied(b"modules"), Reply::Array(Vec::new())),
    ])
    .into()
}

fn select(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let database = match arguments.database(1) {
        Ok(database) => database,
        Err(refused) => return refused.into(),
    };
    match via {
        Via::Session(session) => {
            session.select(database);
            Reply::ok().into()
        }
        Via::Call(call) => call.run(node, &|keys| {
            keys.select(Some(database));
            Ok(Reply::ok())
        }),
    }
}

fn quit(_: &Arguments<'_>, session: &mut Session, _: &Arc<Host>) -> Step {
    session.closing = true;
    Reply::ok().into()
}

fn authenticate(user: &[u8], password: &[u8], session: &mut Session, node: &Host) -> Result<(), Reply> {
    let Some(user) = node.acl.authenticate(user, password) else {
        let command = session.client.command();
        let username = String::from_utf8_lossy(user);
        authorize::log(node, session, "auth", LogContext::TopLevel, command, &username);
        return Err(Reply::error("WRONGPASS invalid username-password pair or user is disabled."));
    };
    session.client.set_login(Some(Login { at_micros: node.now_micros(), password_hash: hash_password(password) }));
    session.become_user(user);
    session.is_authenticated = true;
    Ok(())
}

fn auth(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let (user, password) = match arguments.len() {
        2 => (&b"default"[..], arguments.get(1)),
        3 => (arguments.get(1), arguments.get(2)),
        _ => return Reply::syntax_error().into(),
    };
    if arguments.len() == 2 && node.acl.default_user().definition().is_nopass() {
        return Reply::error(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
        )
        .into();
    }
    authenticate(user, password, session, node).map_or_else(Into::into, |()| Reply::ok().into())
}

fn reset(_: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    pubsub::state(node).channels.forget(session.id);
    share_subscriptions(node);
    pubsub::state(node).monitors.forget(session.id);
    commands::disable(session, node);
    session.reset(node);
    Reply::status("RESET").into()
}

fn client(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let sub = arguments.keyword(1);
    record_subcommand(arguments, session);
    let one_of = |words: &[&str]| words.iter().any(|word| arguments.is(2, word));
    let reply = match (sub.as_str(), arguments.len()) {
        ("ID", 2) => Reply::Integer(session.id as i64),
        ("GETNAME", 2) => match session.client.name() {
            name if name.is_empty() => Reply::Null,
            name => Reply::bulk(name),
        },
        ("SETNAME", 3) => set_name(arguments.get(2), session).err().unwrap_or_else(Reply::ok),
        ("SETINFO", 4) if one_of(&["LIB-NAME", "LIB-VER"]) => set_library(arguments, session),
        ("SETINFO", 4) => Reply::error(format!("ERR Unrecognized option '{}'", arguments.text(2))),
        ("INFO", 2) => Reply::Verbatim(session.client.line() + "\n"),
        ("LIST", _) => list(arguments, node).unwrap_or_else(|refused| refused),
        ("KILL", 3..) => kill(arguments, session, node).unwrap_or_else(|refused| refused),
        ("UNBLOCK", 3 | 4) => unblock(arguments, node),
        ("NO-EVICT", 3) if one_of(&["ON", "OFF"]) => {
            session.client.spare(arguments.is(2, "ON"));
            Reply::ok()
        }
        ("NO-TOUCH", 3) if one_of(&["ON", "OFF"]) => {
            session.touches_keys = arguments.is(2, "OFF");
            Reply::ok()
        }
        ("REPLY", 3) => set_reply_mode(arguments, session),
        ("PAUSE", 3 | 4) => pause(arguments, node).unwrap_or_else(|refused| refused),
        ("UNPAUSE", 2) => {
            node.pause.end();
            Reply::ok()
        }
        ("TRACKING", 3..) => commands::set(arguments, session, node).err().unwrap_or_else(Reply::ok),
        ("TRACKINGINFO", 2) => commands::info(session),
        ("CACHING", 3) => commands::caching(arguments, session),
        ("GETREDIR", 2) => commands::redirection(session),
        ("UNBLOCK" | "NO-EVICT" | "NO-TOUCH" | "PAUSE", _) => subcommands::wrong_arity(arguments),
        _ => subcommands::unknown(arguments),
    };
    reply.into()
}

fn list(arguments: &Arguments<'_>, node: &Host) -> Result<Reply, Reply> {
    let mut kind = None;
    let mut ids: Option<Vec<u64>> = None;
    match arguments.len() {
        2 => {}
        4.. if arguments.is(2, "ID") => {
            let given: Option<Vec<u64>> = arguments.skip(3).map(parse_id).collect();
            ids = Some(given.ok_or_else(|| Reply::error("ERR Invalid client ID"))?);
        }
        4 if arguments.is(2, "TYPE") => kind = Some(client_type(arguments, 3)?),
        _ => return Err(Reply::syntax_error()),
    }
    let clients = node.clients.all();
    let wanted = clients.iter().filter(|client| {
        ids.as_ref().is_none_or(|ids| ids.contains(&client.id)) && kind.is_none_or(|kind| client.is_of(kind))
    });
    Ok(Reply::Verbatim(wanted.map(|client| client.line() + "\n").collect()))
}

fn parse_id(text: &[u8]) -> Option<u64> {
    parse_integer(text).and_then(|id| u64::try_from(id).ok())
}

fn client_type(arguments: &Arguments<'_>, at: usize) -> Result<ClientType, Reply> {
    let name = arguments.text(at);
    ClientType::parse(&name).ok_or_else(|| Reply::error(format!("ERR Unknown client type '{name}'")))
}

/// `KILL address`, or `KILL` with filters, which returns the number of clients closed.
fn kill(arguments: &Arguments<'_>, session: &mut Session, node: &Host) -> Result<Reply, Reply> {
    let is_old_syntax = arguments.len() == 3;
    let mut id = None;
    let mut kind = None;
    let mut address = is_old_syntax.then(|| arguments.text(2));
    let mut local = None;
    let mut user = None;
    let mut max_age_s = None;
    let mut skips_me = !is_old_syntax;
    let first_option = if is_old_syntax { 3 } else { 2 };
    for at in (first_option..arguments.len()).step_by(2) {
        match arguments.keyword(at).as_str() {
            _ if at + 1 == arguments.len() => return Err(Reply::syntax_error()),
            "ID" => {
                let given = parse_id(arguments.get(at + 1)).filter(|id| *id > 0);
                id = Some(given.ok_or_else(|| Reply::error("ERR client-id should be greater than 0"))?);
            }
            "TYPE" => kind = Some(client_type(arguments, at + 1)?),
            "ADDR" => address = Some(arguments.text(at + 1)),
            "LADDR" => local = Some(arguments.text(at + 1)),
            "USER" => {
                let name = arguments.text(at + 1);
                user = Some(node.acl.user(&name).ok_or_else(|| Reply::error(format!("ERR No such user '{name}'")))?);
            }
            "MAXAGE" => match parse_integer(arguments.get(at + 1)) {
                Some(seconds @ 1..) => max_age_s = Some(seconds.unsigned_abs()),
                Some(_) => return Err(Reply::error("ERR maxage should be greater than 0")),
                None => return Err(Reply::error("ERR maxage is not an integer or out of range")),
            },
            "SKIPME" if arguments.is(at + 1, "YES") => skips_me = true,
            "SKIPME" if arguments.is(at + 1, "NO") => skips_me = false,
            _ => return Err(Reply::syntax_error()),
        }
    }
    let clients = node.clients.all();
    let matching = clients.iter().filter(|client| {
        id.is_none_or(|id| client.id == id)
            && kind.is_none_or(|kind| client.is_of(kind))
            && address.as_ref().is_none_or(|address| client.address == *address)
            && local.as_ref().is_none_or(|local| client.local_address == *local)
            && user.as_ref().is_none_or(|user| client.belongs_to(user.name()))
            && max_age_s.is_none_or(|seconds| client.age().as_secs() >= seconds)
            && !(skips_me && client.id == session.id)
    });
    let matching: Vec<_> = matching.collect();
    let count = matching.len();
    crate::admin::users::commands::disconnect(matching.into_iter(), session);
    // HTTP requests are in no list of clients, and have only a user.
    if let (Some(user), None, None, None, None, None) = (&user, id, kind, &address, &local, max_age_s) {
        user.log_out();
    }
    match (is_old_syntax, count) {
        (true, 0) => Err(Reply::error("ERR No such client")),
        (true, _) => Ok(Reply::ok()),
        (false, count) => Ok(Reply::count(count)),
    }
}

/// `UNBLOCK id [TIMEOUT | ERROR]`: returns whether the client was blocked.
fn unblock(arguments: &Arguments<'_>, node: &Host) -> Reply {
    let with_error = match arguments.len() {
        3 => false,
        _ if arguments.is(3, "TIMEOUT") => false,
        _ if arguments.is(3, "ERROR") => true,
        _ => return Reply::error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),
    };
    let Some(id) = parse_integer(arguments.get(2)) else { return Reply::not_an_integer() };
    let was_blocked = u64::try_from(id).is_ok_and(|id| node.waiting_clients.let_go(id, with_error));
    Reply::Integer(was_blocked.into())
}

/// `REPLY ON | OFF | SKIP`: sets the reply mode. Only `ON` is itself answered.
fn set_reply_mode(arguments: &Arguments<'_>, session: &mut Session) -> Reply {
    session.replies = match (arguments.keyword(2).as_str(), session.replies) {
        ("ON", _) => Replies::On,
        ("OFF", _) | ("SKIP", Replies::Off) => Replies::Off,
        ("SKIP", _) => Replies::SkipNext,
        _ => return Reply::syntax_error(),
    };
    Reply::ok()
}

/// `PAUSE ms [WRITE | ALL]`
fn pause(arguments: &Arguments<'_>, node: &Host) -> Result<Reply, Reply> {
    let scope = match arguments.keyword(3).as_str() {
        "" | "ALL" => Paused::Everything,
        "WRITE" => Paused::Writes,
        _ => return Err(Reply::error("ERR CLIENT PAUSE mode must be WRITE or ALL")),
    };
    let ms = parse_timeout_ms(arguments.get(2))?;
    node.pause.begin(Duration::from_millis(ms), scope);
    Ok(Reply::ok())
}

fn set_library(arguments: &Arguments<'_>, session: &Session) -> Reply {
    let option = arguments.text(2).to_ascii_lowercase();
    let value = arguments.get(3);
    if value.len() > MAX_CLIENT_NAME_BYTES || value.iter().any(|byte| !(b'!'..=b'~').contains(byte)) {
        return Reply::error(format!("ERR {option} cannot contain spaces, newlines or special characters."));
    }
    session.client.set_library(usize::from(option == "lib-ver"), &arguments.text(3));
    Reply::ok()
}

fn set_name(name: &[u8], session: &Session) -> Result<(), Reply> {
    if name.len() > MAX_CLIENT_NAME_BYTES {
        return Err(Reply::error(format!("ERR a client name is limited to {MAX_CLIENT_NAME_BYTES} bytes")));
    }
    if name.iter().any(|byte| !(b'!'..=b'~').contains(byte)) {
        return Err(Reply::error("ERR Client names cannot contain spaces, newlines or special characters."));
    }
    session.client.rename(&String::from_utf8_lossy(name));
    Ok(())
}

/// Fetches the users if this node was paused, because one may have been removed meanwhile.
fn fetch_users(_: &Arguments<'_>, _: &Session, node: &Arc<Host>) -> Option<Fetch> {
    if !node.activity.was_just_paused() {
        return None;
    }
    let node = Arc::clone(node);
    Some(Box::pin(async move { node.exchange_metadata().await }))
}
