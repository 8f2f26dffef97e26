//! ACL checks: whether a restricted user may run a command with its keys and channels.

use std::sync::Arc;
use std::time::Duration;

use replica::ByteString;

use crate::access::{Access, Catalog, Denied, LogContext, Required, User};
use crate::base::resp::Reply;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::session::Session;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::find;
use crate::pipeline::spec::subcommands::{self, find_sub};
use crate::pipeline::spec::{Command, access};
use crate::pipeline::step::Step;
use crate::pipeline::{Host, options};

pub(crate) const REVOKED: &str = "NOPERM the rights of this user have been revoked";

/// Checks a command against the session's user. A denial is returned as the reply and recorded in `ACL LOG`.
pub(crate) fn check(command: &Command, arguments: &Arguments<'_>, session: &Session, node: &Host) -> Result<(), Reply> {
    check_subcommand(command, arguments)?;
    let Err(denied) = check_quietly(&session.user, command, arguments) else {
        return Ok(());
    };
    // A command on the coordinator was permitted when it was queued, so this denial has a different text.
    let (context, text) = match (session.has_connection(), &session.transaction) {
        (true, None) => (LogContext::TopLevel, denied.to_client()),
        (true, Some(_)) => (LogContext::Transaction, denied.to_client()),
        (false, _) => (LogContext::Transaction, denied.to_transaction()),
    };
    log(node, session, denied.reason(), context, &denied.object(), session.user.name());
    Err(Reply::error(text))
}

/// Checks a command that a script calls for this user.
pub(crate) fn check_in_script(arguments: &Arguments<'_>, user: &Arc<User>, node: &Host) -> Result<(), Reply> {
    let Some(command) = find(arguments.get(0)).filter(|command| command.accepts_count(arguments.len())) else {
        return Ok(());
    };
    check_subcommand(command, arguments)?;
    let Err(denied) = check_quietly(user, command, arguments) else {
        return Ok(());
    };
    let limit = node.config.acl_log_entries.get();
    node.acl.log.record(denied.reason(), LogContext::Script, &denied.object(), user.name(), String::new(), limit);
    Err(Reply::error(denied.to_script()))
}

/// Checks a command without logging a denial.
pub(crate) fn check_quietly(user: &User, command: &Command, arguments: &Arguments<'_>) -> Result<(), Denied> {
    if user.is_unrestricted() {
        return Ok(());
    }
    user.rights().check(&required_permissions(command, arguments))?;
    if let Some(name) = command_for_one_node(command, arguments) {
        user.rights().check(&Required { command: Some(Catalog::get().id_of(name)), ..Required::default() })?;
    }
    match options::inner(arguments).and_then(|inner| Some((find(inner.get(0))?, inner))) {
        Some((command, inner)) if command.name != "DOT.WITH" => check_quietly(user, command, &inner),
        _ => Ok(()),
    }
}

/// Returns the command that does at one node what this one does for the cluster. A user needs both, so that `+@dot` or `+@all -acl`
/// gives no control of users or settings.
fn command_for_one_node(command: &Command, arguments: &Arguments<'_>) -> Option<&'static str> {
    if !matches!(command.name, "DOT.ACL" | "DOT.CONFIG") {
        return None;
    }
    match (command.name, find_sub(command, arguments)?.name) {
        (_, "HELP") => None,
        ("DOT.ACL", "LIST") => Some("acl|list"),
        ("DOT.ACL", "DELUSER") => Some("acl|deluser"),
        ("DOT.ACL", _) => Some("acl|setuser"),
        (_, "GET") => Some("config|get"),
        _ => Some("config|set"),
    }
}

/// Checks a command for an HTTP client, and returns a denial as a reply.
pub(crate) fn check_for_http(user: &User, words: &[ByteString]) -> Result<(), Reply> {
    let arguments = Arguments::kept(words);
    let Some(command) = find(arguments.get(0)) else { return Ok(()) };
    check_quietly(user, command, &arguments).map_err(|denied| Reply::error(denied.to_client()))
}

/// Returns whether the user may read every key.
pub(crate) fn may_read_all(user: &User) -> bool {
    let wanted = Required { every_key: Some(Access::READ), ..Required::default() };
    user.is_unrestricted() || user.rights().check(&wanted).is_ok()
}

/// Records a denial in `ACL LOG`.
pub(crate) fn log(node: &Host, session: &Session, reason: &'static str, context: LogContext, object: &str, user: &str) {
    let limit = node.config.acl_log_entries.get();
    node.acl.log.record(reason, context, object, user, session.client.line(), limit);
}

/// Refuses an unknown subcommand. This comes before the ACL check, because rules cannot name one.
fn check_subcommand(command: &Command, arguments: &Arguments<'_>) -> Result<(), Reply> {
    if is_known_sub(command, arguments) { Ok(()) } else { Err(subcommands::unknown(arguments)) }
}

/// Returns whether the subcommand, if there is one, exists.
pub(crate) fn is_known_sub(command: &Command, arguments: &Arguments<'_>) -> bool {
    arguments.len() < 2 || command.subcommands.is_empty() || find_sub(command, arguments).is_some()
}

fn required_permissions<'a>(command: &Command, arguments: &Arguments<'a>) -> Required<'a> {
    // A user without permissions may still authenticate or disconnect.
    if command.has(Flags::NO_AUTH) {
        return Required::default();
    }
    let catalog = Catalog::get();
    let sub = find_sub(command, arguments);
    let id = match sub {
        Some(sub) => catalog.find(&format!("{}|{}", command.name, sub.name).to_ascii_lowercase()),
        None => Some(catalog.id_of(command.name)),
    };
    let channels = if command.has(Flags::SUBSCRIBES) {
        arguments.skip(1).collect()
    } else {
        command.has(Flags::PUBLISHES).then(|| arguments.get(1)).into_iter().collect()
    };
    Required {
        command: Some(id.unwrap_or(crate::access::CommandId::MAX)),
        keys: access::keys(command, sub, arguments),
        every_key: command.has(Flags::READS_EVERY_KEY).then_some(Access::READ),
        channels,
        channels_are_patterns: command.name == "PSUBSCRIBE",
    }
}

/// Makes a command that may block fail once its user may no longer run it.
pub(super) fn while_allowed(step: Step, arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>) -> Step {
    if !session.has_connection() || matches!(step, Step::Reply(_) | Step::Short(..)) {
        return step;
    }
    let words = arguments.to_kept();
    let revocation = session.user.revocation(move |user| check_for_http(user, &words).is_ok());
    unblock_on(revocation, step, session.id, node)
}

/// Makes a client's command fail if it is blocked when `revocation` ends.
pub(crate) fn unblock_on(
    revocation: impl Future<Output = ()> + 'static,
    step: Step,
    client: u64,
    node: &Arc<Host>,
) -> Step {
    let mut blocked = match step {
        Step::Wait(blocked) => blocked,
        Step::Ask(requests, finish) => {
            return Step::Ask(
                requests,
                Box::new(move |answers, node| unblock_on(revocation, finish(answers, node), client, node)),
            );
        }
        other => return other,
    };
    let node = Arc::clone(node);
    Step::Wait(Box::pin(async move {
        tokio::select! {
            biased;
            () = revocation => {}
            reply = &mut blocked => return reply,
        }
        // Dropping the command could lose an element that it is popping. It may also not have begun to wait yet.
        loop {
            node.waiting_clients.let_go(client, true);
            match tokio::time::timeout(Duration::from_millis(10), &mut blocked).await {
                Ok(Reply::Error(why)) if why.starts_with("UNBLOCKED") => return Reply::error(REVOKED),
                Ok(reply) => return reply,
                Err(_) => {}
            }
        }
    }))
}
