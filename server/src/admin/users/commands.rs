//! The `ACL` command: the users and their permissions.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::access::cluster_users::{Editor, State};
use crate::access::{CATEGORIES, Catalog, DEFAULT, Load, User};
use crate::admin::users::{change_cluster_users, declare_file_users, load_acl_file};
use crate::base::resp::{Reply, parse_integer};
use crate::pipeline::arguments::Arguments;
use crate::pipeline::dispatch::authorize;
use crate::pipeline::metadata_edits::once_shared;
use crate::pipeline::session::Session;
use crate::pipeline::spec::registry::find;
use crate::pipeline::spec::subcommands::{self, record_subcommand};
use crate::pipeline::spec::{Command, IN_TURN, NO_KEYS, on_connection};
use crate::pipeline::step::Step;
use crate::pipeline::{Host, audit};

/// The default number of entries that `ACL LOG` returns.
const DEFAULT_LOG_ENTRIES: i64 = 10;
/// The maximum and the default number of bits for `ACL GENPASS`.
const PASSWORD_BITS: (i64, i64) = (4_096, 256);

pub(crate) static COMMANDS: &[Command] = &[on_connection(
    "ACL",
    -2,
    &["admin", "noscript", IN_TURN],
    NO_KEYS,
    "server",
    "Manages the users and their permissions.",
    acl,
)
.subcommands(subcommands::ACL)];

fn acl(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let sub = arguments.keyword(1);
    record_subcommand(arguments, session);
    let reply = match (sub.as_str(), arguments.len()) {
        ("SETUSER", 3..) => return change_users(arguments, session, node, || set_user(arguments, Editor::Acl, node)),
        ("GETUSER", 3) => node.acl.user(&arguments.text(2)).map_or(Reply::Null, |user| describe_user(&user)),
        ("DELUSER", 3..) => {
            return change_users(arguments, session, node, || delete_users(arguments, Editor::Acl, node));
        }
        ("LIST", 2) => Reply::array(node.acl.users().iter().map(|user| user.describe())),
        ("USERS", 2) => Reply::array(node.acl.users().iter().map(|user| user.name().to_owned())),
        ("WHOAMI", 2) => Reply::copied(session.user.name().as_bytes()),
        ("CAT", 2) => Reply::array(CATEGORIES.iter().map(|name| (*name).to_owned())),
        ("CAT", 3) => category(arguments),
        ("GENPASS", 2 | 3) => generate_password(arguments),
        ("LOG", 2 | 3) => log(arguments, node),
        ("DRYRUN", 4..) => dry_run(arguments, node),
        ("SAVE", 2) => return change_users(arguments, session, node, || save(node)),
        ("LOAD", 2) => {
            return change_users(arguments, session, node, || load_acl_file(node, Load::Command).map(|()| Reply::ok()));
        }
        ("CAT" | "GENPASS" | "LOG", _) => {
            Reply::error(format!("ERR unknown subcommand or wrong number of arguments for '{sub}'. Try ACL HELP."))
        }
        _ => subcommands::unknown(arguments),
    };
    reply.into()
}

/// Makes a change of users, logs it, and replies once the reachable nodes have it.
pub(crate) fn change_users(
    arguments: &Arguments<'_>,
    session: &mut Session,
    node: &Arc<Host>,
    change: impl FnOnce() -> Result<Reply, String>,
) -> Step {
    let (outcome, is_revoked) = session.client.change_users(change);
    session.closing |= is_revoked;
    if outcome.is_ok() {
        audit::record(arguments, session);
    }
    let reply = outcome.unwrap_or_else(|why| Reply::error(format!("ERR {why}")));
    once_shared(reply.into(), session, node)
}

/// Checks the name of a new user.
fn parse_user_name(name: &[u8]) -> Result<&str, String> {
    if name.iter().any(|byte| byte.is_ascii_whitespace() || *byte == 0) {
        return Err("Usernames can't contain spaces or null characters".to_owned());
    }
    std::str::from_utf8(name).map_err(|_| "Usernames must be valid UTF-8".to_owned())
}

/// Returns the names after the subcommand. One that is not valid belongs to no user.
pub(super) fn user_names(arguments: &Arguments<'_>) -> BTreeSet<String> {
    arguments.skip(2).filter_map(|name| parse_user_name(name).ok()).map(str::to_owned).collect()
}

pub(crate) fn set_user(arguments: &Arguments<'_>, editor: Editor, node: &Arc<Host>) -> Result<Reply, String> {
    let name = parse_user_name(arguments.get(2))?;
    let rules: Vec<&[u8]> = arguments.skip(3).collect();
    change_cluster_users(node, editor, |_| {
        Ok(vec![(name.to_owned(), State::Defined(node.acl.edited(name, &rules)?))])
    })?;
    Ok(Reply::ok())
}

/// Records the removal of unknown users too, because another node's file may have them.
pub(super) fn delete_users(arguments: &Arguments<'_>, editor: Editor, node: &Arc<Host>) -> Result<Reply, String> {
    let names = user_names(arguments);
    if names.contains(DEFAULT) {
        return Err("The 'default' user cannot be removed".to_owned());
    }
    let existing = names.iter().filter(|name| node.acl.user(name).is_some()).count();
    change_cluster_users(node, editor, |_| Ok(names.into_iter().map(|name| (name, State::Removed)).collect()))?;
    Ok(Reply::count(existing))
}

fn save(node: &Arc<Host>) -> Result<Reply, String> {
    node.acl.save()?;
    let unsaved = node.acl.unsaved();
    change_cluster_users(node, Editor::File, |_| Ok(unsaved))?;
    declare_file_users(node);
    Ok(Reply::ok())
}

/// Closes connections. The caller's own closes after its reply.
pub(crate) fn disconnect<'c>(
    clients: impl Iterator<Item = &'c Arc<crate::pipeline::clients::Client>>,
    session: &mut Session,
) {
    for client in clients {
        if client.id == session.id {
            session.closing = true;
        } else {
            client.kill.notify_one();
        }
    }
}

fn describe_user(user: &User) -> Reply {
    let definition = user.definition();
    let text = |text: &str| Reply::copied(text.as_bytes());
    let to_pairs = |parts: [(&'static str, Vec<u8>); 3]| parts.map(|(name, value)| (text(name), Reply::bulk(value)));
    let mut selectors = definition.selectors();
    let root = selectors.next().map(to_pairs).into_iter().flatten();
    let others = selectors.map(|parts| Reply::map(to_pairs(parts))).collect();
    let flags = Reply::Set(definition.flags().into_iter().map(text).collect());
    let passwords = Reply::array(definition.passwords().iter().cloned());
    let pairs = [(text("flags"), flags), (text("passwords"), passwords)].into_iter().chain(root);
    Reply::map(pairs.chain([(text("selectors"), Reply::Array(others))]))
}

fn category(arguments: &Arguments<'_>) -> Reply {
    let name = arguments.text(2);
    let catalog = Catalog::get();
    match CATEGORIES.iter().position(|known| *known == name.to_ascii_lowercase()) {
        Some(at) => Reply::array(catalog.of_category(at).map(|id| catalog.name(id).to_owned())),
        None => Reply::error(format!("ERR Unknown category '{name}'")),
    }
}

/// Bits from the system's source of randomness, as hexadecimal digits.
fn generate_password(arguments: &Arguments<'_>) -> Reply {
    let (max, default) = PASSWORD_BITS;
    let bits = if arguments.len() == 3 { parse_integer(arguments.get(2)) } else { Some(default) };
    let Some(bits) = bits.filter(|bits| (1..=max).contains(bits)) else {
        return Reply::error(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to {max}"
        ));
    };
    let digits = (bits as usize).div_ceil(4);
    let mut random = vec![0; digits.div_ceil(2)];
    if crate::base::net::tls::provider().secure_random.fill(&mut random).is_err() {
        return Reply::error("ERR cannot get random bytes from the operating system");
    }
    let mut text: String = data_encoding::HEXLOWER.encode(&random);
    text.truncate(digits);
    Reply::bulk(text)
}

fn log(arguments: &Arguments<'_>, node: &Host) -> Reply {
    if arguments.is(2, "RESET") {
        node.acl.log.clear();
        return Reply::ok();
    }
    let count = if arguments.len() == 3 { parse_integer(arguments.get(2)) } else { Some(DEFAULT_LOG_ENTRIES) };
    match count {
        Some(count) => Reply::Array(node.acl.log.latest(usize::try_from(count).unwrap_or(0))),
        None => Reply::not_an_integer(),
    }
}

fn dry_run(arguments: &Arguments<'_>, node: &Host) -> Reply {
    let name = arguments.text(2);
    let Some(user) = node.acl.user(&name) else {
        return Reply::error(format!("ERR User '{name}' not found"));
    };
    let inner = arguments.after(3);
    let Some(command) = find(inner.get(0)).filter(|command| authorize::is_known_sub(command, &inner)) else {
        return Reply::error(format!("ERR Command '{}' not found", inner.text(0)));
    };
    if !command.accepts_count(inner.len()) {
        return Reply::wrong_number_of_arguments(command.name);
    }
    if let Err(refused) = subcommands::check(command, &inner) {
        return refused;
    }
    match authorize::check_quietly(&user, command, &inner) {
        Ok(()) => Reply::ok(),
        Err(denied) => Reply::bulk(denied.to_dry_run()),
    }
}
