//! Shows commands to `MONITOR` clients, except administrative and refused ones, and without passwords.

use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::dispatch::{authorize, is_denied_to_monitor};
use crate::pipeline::redaction::{innermost, redacted};
use crate::pipeline::session::Session;
use crate::pipeline::spec::Command;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::{find, resolve};
use crate::pubsub;

/// Shows a command that is about to begin.
pub(crate) fn show(arguments: &Arguments<'_>, session: &Session, node: &Host) {
    // Hide refused commands, including those of unauthenticated clients.
    let is_executed = |command: &Command| {
        (session.is_authenticated || command.has(Flags::NO_AUTH))
            && !is_admin_command(arguments)
            && !is_denied_to_monitor(command, session)
            && authorize::check_quietly(&session.user, command, arguments).is_ok()
    };
    if resolve(arguments).is_ok_and(is_executed) {
        pubsub::state(node).monitors.broadcast(
            session.database,
            &session.client.address,
            redacted(arguments).into_iter(),
        );
    }
}

/// Shows a command that a script has called.
pub(crate) fn show_from_script(arguments: &Arguments<'_>, database: replica::Namespace, node: &Host) {
    if pubsub::state(node).monitors.are_there() && !is_admin_command(arguments) {
        pubsub::state(node).monitors.broadcast(database, "lua", redacted(arguments).into_iter());
    }
}

fn is_admin_command(arguments: &Arguments<'_>) -> bool {
    find(innermost(arguments).get(0)).is_some_and(|command| command.has(Flags::ADMIN))
}

#[cfg(test)]
mod tests {
    use replica::ByteString;

    use super::*;

    fn split_words(line: &str) -> Vec<ByteString> {
        line.split(' ').map(|word| ByteString::from(word.as_bytes())).collect()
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
