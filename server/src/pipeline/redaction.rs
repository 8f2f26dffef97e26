//! Hides the passwords in a command, for `MONITOR`, the slow log and the audit trail.

use crate::pipeline::arguments::Arguments;
use crate::pipeline::options;

/// The placeholder for a password.
pub(crate) const REDACTED: &[u8] = b"(redacted)";

/// Returns the command inside any `DOT.WITH` wrappers.
pub(crate) fn innermost<'a>(arguments: &Arguments<'a>) -> Arguments<'a> {
    std::iter::successors(Some(*arguments), options::inner).last().unwrap_or(*arguments)
}

/// Returns a command's arguments with the secrets redacted.
pub(crate) fn redacted<'a>(arguments: &Arguments<'a>) -> Vec<&'a [u8]> {
    let inner = innermost(arguments);
    let mut words: Vec<&'a [u8]> = arguments.skip(0).collect();
    let inner_words = &mut words[arguments.len() - inner.len()..];
    if inner.is(0, "HELLO") {
        redact_hello(&inner, inner_words);
    } else if inner.is(0, "AUTH") || inner.is(0, "DOT.WITH") {
        // This `DOT.WITH` did not parse, so any argument may be a password.
        inner_words.iter_mut().skip(1).for_each(|word| *word = REDACTED);
    } else if (inner.is(0, "ACL") || inner.is(0, "DOT.ACL")) && inner.is(1, "SETUSER") {
        // A rule that is refused may be a mistyped password.
        inner_words.iter_mut().skip(3).for_each(|word| *word = REDACTED);
    } else if (inner.is(0, "CONFIG") || inner.is(0, "DOT.CONFIG")) && inner.is(1, "SET") {
        for at in (3..inner.len()).step_by(2).filter(|at| is_secret_setting(inner.get(at - 1))) {
            inner_words[at] = REDACTED;
        }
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

fn is_secret_setting(name: &[u8]) -> bool {
    let name = name.to_ascii_lowercase();
    name.ends_with(b"pass") || name.ends_with(b"auth") || name.ends_with(b"secret")
}

#[cfg(test)]
mod tests {
    use replica::ByteString;

    use super::*;

    fn redacted_line(line: &str) -> String {
        let words = line.split(' ').map(ByteString::from).collect::<Vec<_>>();
        String::from_utf8(redacted(&Arguments::kept(&words)).join(&b' ')).unwrap().replace("(redacted)", "*")
    }

    #[test]
    fn passwords_are_redacted_in_every_command_that_takes_one() {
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
            ("ACL SETUSER u on >p", "ACL SETUSER u * *"),
            ("dot.acl setuser u p", "dot.acl setuser u *"),
            ("CONFIG SET timeout 1 MasterAuth p requirepass p", "CONFIG SET timeout 1 MasterAuth * requirepass *"),
            ("SET AUTH p", "SET AUTH p"),
        ] {
            assert_eq!(redacted_line(line), expected, "{line}");
        }
    }
}
