//! The ACL permissions ([`Access`]) that commands need on their keys: read, write, both or neither. They follow Redis'
//! key specifications.

use crate::access::Access;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::subcommands::Subcommand;
use crate::pipeline::spec::{Command, NO_KEYS};

/// Returns the keys among the arguments, each with the access that it needs. The command itself reports bad arguments.
pub(crate) fn keys<'a>(
    command: &Command,
    sub: Option<&Subcommand>,
    arguments: &Arguments<'a>,
) -> Vec<(&'a [u8], Access)> {
    // Shard channels are declared as keys only so that cluster clients can route them.
    if command.group == "pubsub" || command.name == "DOT.WITH" {
        return Vec::new();
    }
    let key_spec = match sub {
        Some(sub) if sub.keys == NO_KEYS => return Vec::new(),
        Some(sub) => sub.keys,
        None => command.keys,
    };
    let (first, others) = accesses(command, arguments);
    let key_names = key_spec.of(arguments).unwrap_or_default().into_iter();
    let mut keys: Vec<_> = key_names.enumerate().map(|(at, key)| (key, if at == 0 { first } else { others })).collect();
    keys.extend((command.destination)(arguments).map(|key| (key, Access::WRITE)));
    keys
}

/// The access that a command needs on its first key, and on the others.
#[derive(Clone, Copy)]
pub(crate) enum KeyAccess {
    /// Writes all of them if it is a write command, and otherwise reads them.
    ByFlags,
    /// One access for all keys.
    All(Access),
    /// For the first key, and for the others.
    FirstAndRest(Access, Access),
    /// One access for all keys, which depends on the arguments.
    ByArguments(fn(&Arguments<'_>) -> Access),
}

pub(super) fn accesses(command: &Command, arguments: &Arguments<'_>) -> (Access, Access) {
    let all = match command.access {
        KeyAccess::FirstAndRest(first, rest) => return (first, rest),
        KeyAccess::All(access) => access,
        KeyAccess::ByArguments(access) => access(arguments),
        KeyAccess::ByFlags if command.has(Flags::WRITE) => Access::WRITE,
        KeyAccess::ByFlags => Access::READ,
    };
    (all, all)
}

/// `SET` reads its key only with the option `GET` or `IFEQ`.
pub(crate) fn of_set(arguments: &Arguments<'_>) -> Access {
    let reads = (3..arguments.len())
        .any(|at| ["GET", "IFEQ", "IFNE", "IFDEQ", "IFDNE"].iter().any(|option| arguments.is(at, option)));
    if reads { Access::BOTH } else { Access::WRITE }
}

/// `BITFIELD` writes its key unless it only has `GET`s.
pub(crate) fn of_bitfield(arguments: &Arguments<'_>) -> Access {
    if only_gets(arguments) { Access::READ } else { Access::BOTH }
}

/// BITFIELD key [GET encoding offset | OVERFLOW how ..]
fn only_gets(arguments: &Arguments<'_>) -> bool {
    let mut at = 2;
    while at < arguments.len() {
        let remaining = arguments.len() - at - 1;
        at += match () {
            () if arguments.is(at, "GET") && remaining >= 2 => 3,
            () if arguments.is(at, "OVERFLOW") && remaining >= 1 => 2,
            () => return false,
        };
    }
    true
}

/// The key after the last `STORE` of a `SORT`.
pub(crate) fn stored_by_sort<'a>(arguments: &Arguments<'a>) -> Option<&'a [u8]> {
    stored(arguments, 2, &["STORE"], &[("LIMIT", 3), ("BY", 2), ("GET", 2)])
}

/// The key after the last `STORE` or `STOREDIST` of a radius search whose options start at `FROM`.
pub(crate) fn stored_by_radius<'a, const FROM: usize>(arguments: &Arguments<'a>) -> Option<&'a [u8]> {
    stored(arguments, FROM, &["STORE", "STOREDIST"], &[("COUNT", 2)])
}

/// The argument after the last of these `keywords`. `options` are the others that take arguments, with their lengths.
fn stored<'a>(
    arguments: &Arguments<'a>,
    mut at: usize,
    keywords: &[&str],
    options: &[(&str, usize)],
) -> Option<&'a [u8]> {
    let mut stored = None;
    while at < arguments.len() {
        at += if keywords.iter().any(|word| arguments.is(at, word)) {
            stored = (at + 1 < arguments.len()).then(|| arguments.get(at + 1));
            2
        } else {
            options.iter().find(|(word, _)| arguments.is(at, word)).map_or(1, |(_, len)| *len)
        };
    }
    stored
}
