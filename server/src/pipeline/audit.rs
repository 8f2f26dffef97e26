//! The audit trail: a log line with user and address for each flush, and for each change of users, settings or layouts.

use crate::pipeline::arguments::Arguments;
use crate::pipeline::clients::Client;
use crate::pipeline::redaction::{REDACTED, redacted};
use crate::pipeline::session::Session;
use crate::pipeline::step::Step;

/// A longer argument is cut, such as the source of a library.
const MAX_ARGUMENT_BYTES: usize = 256;
const MAX_ARGUMENTS: usize = 128;

/// Logs a command that changes the cluster or the node.
pub(crate) fn record(arguments: &Arguments<'_>, session: &Session) {
    // The load of an RDB file uses commands, but no client has sent them.
    if !session.is_for_rdb_file {
        record_text(&describe(arguments), &session.client);
    }
}

/// Logs a command unless it was refused at once. One that goes on in the background may still fail.
pub(crate) fn record_started(step: Step, arguments: &Arguments<'_>, session: &Session) -> Step {
    if !matches!(&step, Step::Reply(reply) if reply.is_error()) {
        record(arguments, session);
    }
    step
}

pub(crate) fn record_text(what: &str, client: &Client) {
    tracing::info!(target: "audit", user = client.user_name(), address = client.address, "audit: {what}");
}

/// Describes the flush of one database, or of all.
pub(crate) fn describe_flush(database: Option<u8>) -> String {
    database.map_or("FLUSHALL".to_owned(), |number| format!("FLUSHDB of database {number}"))
}

fn describe(arguments: &Arguments<'_>) -> String {
    let mut words = redacted(arguments);
    if arguments.is(1, "SETUSER") {
        // The rules were accepted, so those with passwords are known by their signs.
        for (word, rule) in words.iter_mut().zip(arguments.skip(0)).skip(3) {
            *word = if matches!(rule.first(), Some(b'>' | b'<' | b'#' | b'!')) { REDACTED } else { rule };
        }
    }
    let mut shown: Vec<String> = words.iter().take(MAX_ARGUMENTS).map(|word| quoted(word)).collect();
    if words.len() > MAX_ARGUMENTS {
        shown.push(format!("and {} more arguments", words.len() - MAX_ARGUMENTS));
    }
    shown.join(" ")
}

/// Quotes an argument that could pass for several, or for a field of the log line.
fn quoted(word: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"=\\".contains(byte);
    if word.len() > MAX_ARGUMENT_BYTES {
        format!("\"{}..\"", word[..MAX_ARGUMENT_BYTES].escape_ascii())
    } else if word.is_empty() || !word.iter().all(is_plain) {
        format!("\"{}\"", word.escape_ascii())
    } else {
        String::from_utf8_lossy(word).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use replica::ByteString;

    use super::*;

    #[test]
    fn line_has_no_password_and_no_argument_forges_a_field() {
        let line =
            |words: &[&str]| describe(&Arguments::kept(&Vec::from_iter(words.iter().copied().map(ByteString::from))));
        assert_eq!(
            line(&["ACL", "SETUSER", "u", "on", ">p", "#ab", "+get"]),
            "ACL SETUSER u on (redacted) (redacted) +get"
        );
        assert_eq!(line(&["CONFIG", "SET", "masterauth", "p"]), "CONFIG SET masterauth (redacted)");
        assert_eq!(line(&["DOT.BUCKET", "DEL", "a\nuser=\"b\""]), r#"DOT.BUCKET DEL "a\nuser=\"b\"""#);
    }
}
