//! Shows commands to `MONITOR` clients, except administrative and refused ones, and without passwords.

use crate::command::authorize;
use crate::command::spec::Command;
use crate::command::spec::flags::Flags;
use crate::command::spec::registry::{find, resolve};
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::options;
use crate::request::session::Session;

/// The placeholder for a password.
const REDACTED: &[u8] = b"(redacted)";

/// Returns whether the command is refused because a monitoring client may not access keys.
pub(crate) fn is_denied_to_monitor(command: &Command, session: &Session) -> bool {
    session.monitors && (command.has(Flags::READ_ONLY) || command.has(Flags::WRITE))
}

/// Shows a command that is about to begin.
pub(crate) fn show(arguments: &Arguments<'_>, session: &Session, node: &Node) {
    // Hide refused commands, including those of unauthenticated clients.
    let is_executed = |command: &Command| {
        (session.is_authenticated || command.has(Flags::NO_AUTH))
            && !is_admin_command(arguments)
            && !is_denied_to_monitor(command, session)
            && authorize::check_quietly(&session.user, command, arguments).is_ok()
    };
    if resolve(arguments).is_ok_and(is_executed) {
        node.monitors.broadcast(session.database, &session.client.address, redacted(arguments).into_iter());
    }
}

/// Shows a command that a script has called.
pub(crate) fn show_from_script(arguments: &Arguments<'_>, database: replica::Namespace, node: &Node) {
    if node.monitors.are_there() && !is_admin_command(arguments) {
        node.monitors.broadcast(database, "lua", redacted(arguments).into_iter());
    }
}

/// Returns the command inside any `DOT.WITH` wrappers.
fn innermost<'a>(arguments: &Arguments<'a>) -> Arguments<'a> {
    std::iter::successors(Some(*arguments), options::inner).last().unwrap_or(*arguments)
}

fn is_admin_command(arguments: &Arguments<'_>) -> bool {
    find(innermost(arguments).get(0)).is_some_and(|command| command.has(Flags::ADMIN))
}

/// Returns a command's arguments with the secrets redacted.
fn redacted<'a>(arguments: &Arguments<'a>) -> Vec<&'a [u8]> {
    let inner = innermost(arguments);
    let mut words: Vec<&'a [u8]> = arguments.skip(0).collect();
    let inner_words = &mut words[arguments.len() - inner.len()..];
    if inner.is(0, "HELLO") {
        redact_hello(&inner, inner_words);
    } else if inner.is(0, "AUTH") || inner.is(0, "DOT.WITH") {
        // This `DOT.WITH` did not parse, so any argument may be a password.
        inner_words.iter_mut().skip(1).for_each(|word| *word = REDACTED);
    }
    words
}

/// Redacts the credentials of a `HELLO`, and everything from the first argument that does not parse.
fn redact_hello(hello: &Arguments<'_>, words: &mut [&[u8]]) {
    debug_assert_eq!(words.len(), hello.len(), "the words are the arguments of the HELLO");
    let mut at = if hello.get(1).iter().all(u8::is_ascii_digit) { 2 } else { 1 };
    while at < words.len() {
        let (from, next) = match () {
            () if at > 1 && at + 1 < words.len() && hello.is(at, "SETNAME") => (at + 2, at + 2),
            () if at > 1 && at + 2 < words.len() && hello.is(at, "AUTH") => (at + 1, at + 3),
            () => (at, words.len()),
        };
        words[from..next].fill(REDACTED);
        at = next;
    }
}

#[cfg(test)]
mod tests {
    use replica::ByteString;

    use super::*;

    fn split_words(line: &str) -> Vec<ByteString> {
        line.split(' ').map(|word| ByteString::from(word.as_bytes())).collect()
    }

    fn redacted_line(line: &str) -> String {
        let words = split_words(line);
        String::from_utf8(redacted(&Arguments::kept(&words)).join(&b' ')).unwrap().replace("(redacted)", "*")
    }

    #[test]
    fn passwords_are_redacted_in_auth_hello_and_dot_with() {
        for (line, expected) in [
            ("AUTH p", "AUTH *"),
            ("auth u p", "auth * *"),
            ("HELLO 3", "HELLO 3"),
            ("HELLO 3 AUTH u p SETNAME joe", "HELLO 3 AUTH * * SETNAME joe"),
            ("HELLO 3 AUTH u1 p1 AUTH u2 p2", "HELLO 3 AUTH * * AUTH * *"),
            ("HELLO 3 SETNAME AUTH AUTH u p", "HELLO 3 SETNAME AUTH AUTH * *"),
            ("HELLO 3 AUTH u p AUTH p", "HELLO 3 AUTH * * * *"),
            ("HELLO AUTH u p", "HELLO * * *"),
            ("HELLO 3 x AUTH u p", "HELLO 3 * * * *"),
            ("DOT.WITH R 1 AUTH u p", "DOT.WITH R 1 AUTH * *"),
            ("DOT.WITH R 1 DOT.WITH W 1 AUTH u p", "DOT.WITH R 1 DOT.WITH W 1 AUTH * *"),
            ("DOT.WITH R x AUTH u p", "DOT.WITH * * * * *"),
            ("DOT.WITH R 1 SET k v", "DOT.WITH R 1 SET k v"),
            ("SET AUTH p", "SET AUTH p"),
        ] {
            assert_eq!(redacted_line(line), expected, "{line}");
        }
    }

    #[test]
    fn admin_command_is_detected_inside_dot_with() {
        for (line, expected) in [
            ("ACL SETUSER u >secret", true),
            ("DOT.WITH R 1 ACL SETUSER u >secret", true),
            ("DOT.WITH R 1 DOT.WITH R 1 config set x y", true),
            ("DOT.WITH R 1 SET k v", false),
            ("DOT.WITH R 1", false),
        ] {
            let words = split_words(line);
            assert_eq!(is_admin_command(&Arguments::kept(&words)), expected, "{line}");
        }
    }
}
