//! Classifies calls by their effect: whether they are idempotent, and whether they depend on a key's value.

use replica::{ByteString, Operation, Write};

use crate::pipeline::arguments::{Arguments, parse_float};
use crate::pipeline::group::batch::for_each_command;
use crate::pipeline::group::batch::wire::Header;
use crate::pipeline::group::call::{self, BorrowedCall, Call};
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::find;
use crate::pipeline::spec::{Command, KeySpec};

impl Call {
    /// Decodes a call, without its envelopes and its user.
    pub(crate) fn decode_inner(call: &[u8]) -> Option<Self> {
        match postcard::from_bytes(call::strip_envelopes(call).1).ok()? {
            Call::OnBehalfOf { call, .. } => postcard::from_bytes(&call.0).ok(),
            call => Some(call),
        }
    }

    /// Decodes a call inside a [`Call::Requests`]. Those do not nest.
    fn joined(call: &ByteString) -> Option<Self> {
        Self::decode_inner(&call.0).filter(|call| !matches!(call, Call::Requests(..) | Call::OnBehalfOf { .. }))
    }

    /// Returns whether the call only reads, or sets TTLs. A first execution that shows late then brings no value back.
    /// In a term, a new TTL writes the value again.
    pub(crate) fn is_harmless_twice(&self, is_in_term: bool) -> bool {
        let is_harmless = |words: &Vec<ByteString>| {
            (!is_in_term && is_plain(words, Flags::SETS_TTL))
                || words
                    .first()
                    .and_then(|name| find(&name.0))
                    .is_some_and(|command| command.has(Flags::READ_ONLY) && command.keys != KeySpec::Scripted)
        };
        match self {
            Call::Watch(_) | Call::HasUnread(..) => true,
            Call::Command(words) => is_harmless(words),
            Call::Transaction { watched, commands } => watched.is_empty() && commands.iter().all(is_harmless),
            Call::Requests(_, operations) => operations.iter().all(|it| match it {
                Operation::Write(Write::Call(call)) => {
                    Self::joined(call).is_some_and(|call| call.is_harmless_twice(is_in_term))
                }
                other => matches!(other, Operation::Read(_)),
            }),
            _ => false,
        }
    }

    /// Returns whether the call is idempotent, and so safe to retry.
    pub(crate) fn is_idempotent(&self) -> bool {
        match self {
            Call::Command(words) => is_plain(words, Flags::IDEMPOTENT) || is_plain(words, Flags::SETS_TTL),
            Call::Transaction { watched, commands } => {
                watched.is_empty() && commands.iter().all(|words| is_plain(words, Flags::IDEMPOTENT))
            }
            Call::Requests(_, operations) => operations.iter().all(|it| match it {
                Operation::Write(Write::Call(call)) => Self::joined(call).is_some_and(|call| call.is_idempotent()),
                Operation::Write(write) => write.may_be_repeated(),
                _ => false,
            }),
            _ => false,
        }
    }

    /// Returns whether the call is a blind write, which does not depend on current values.
    pub(crate) fn is_blind(&self) -> bool {
        match self {
            Call::Command(words) => are_all_blind(std::slice::from_ref(words)),
            Call::Transaction { watched, commands } => watched.is_empty() && are_all_blind(commands),
            Call::OnBehalfOf { call, .. } => is_blind(&Write::Call(call.clone())),
            Call::Requests(_, operations) => operations.iter().all(|it| match it {
                Operation::Write(Write::Call(call)) => Self::joined(call).is_some_and(|call| call.is_blind()),
                other => matches!(other, Operation::Write(_)),
            }),
            _ => false,
        }
    }
}

/// As [`Call::is_idempotent`], for an encoded call. One command is not copied, as each forwarded write is tested.
pub(crate) fn is_idempotent(call: &[u8]) -> bool {
    let Ok(BorrowedCall::Command(words)) = postcard::from_bytes(call::strip_envelopes(call).1) else {
        return Call::decode_inner(call).is_some_and(|call| call.is_idempotent());
    };
    let arguments = Arguments::from_call(&words);
    let flags = Flags::IDEMPOTENT.and(Flags::SETS_TTL);
    find(arguments.get(0)).is_some_and(|command| command.has(flags) && !has_condition(command, &arguments))
}

/// The commands that change a part of a string. A proposal would carry all of it.
pub(crate) const PATCHES: [&str; 5] = ["APPEND", "SETRANGE", "SETBIT", "BITFIELD", "PFADD"];

/// Returns whether the cost of an encoded call stays about the same in a proposal. One that stores a computed key may need a job.
pub(crate) fn may_be_proposed(call: &[u8], is_short: &dyn Fn(&[u8]) -> bool) -> bool {
    let database = call::strip_envelopes(call).0;
    let fits = |arguments: &Arguments<'_>| {
        let Some(command) = find(arguments.get(0)) else { return false };
        match command.name {
            "MULTI" | "EXEC" | "PUBLISH" => true,
            "JSON.COMPACT" => false,
            name if PATCHES.contains(&name) => arguments.len() > 1 && is_short(&database.stored(arguments.get(1))),
            _ => (command.route.fits_batch || command.group == "json") && command.stored_key(arguments).is_none(),
        }
    };
    if let Some((_, text)) = Header::decode(call) {
        let mut all_fit = true;
        for_each_command(text, |arguments| all_fit &= fits(arguments));
        return all_fit;
    }
    match Call::decode_inner(call) {
        Some(Call::Command(words)) => fits(&Arguments::kept(&words)),
        Some(Call::Transaction { commands, .. }) => commands.iter().all(|words| fits(&Arguments::kept(words))),
        _ => false,
    }
}

/// Returns whether a write is blind: correct whatever the key holds.
pub(crate) fn is_blind(write: &Write) -> bool {
    match write {
        Write::Call(call) => {
            postcard::from_bytes(call::strip_envelopes(&call.0).1).is_ok_and(|call: Call| call.is_blind())
        }
        _ => true,
    }
}

/// Returns whether an operation is refused while the keys exceed their limit.
pub(crate) fn adds_data(operation: &Operation) -> bool {
    use Write::{Add, Increment, IncrementBy, Put, PutIfCurrent, PutObserved, Set};
    let Operation::Write(write) = operation else { return false };
    match write {
        Write::Call(call) => match Call::decode_inner(&call.0) {
            None => Header::of(&call.0).is_some_and(|batch| batch.adds_data && batch.runs_alone),
            Some(Call::Command(words)) => any_adds_data(&[words]),
            Some(Call::Transaction { commands, .. }) => any_adds_data(&commands),
            Some(Call::Requests(_, operations)) => operations.iter().any(|it| {
                !matches!(it, Operation::Write(Write::Call(call)) if Call::joined(call).is_none()) && adds_data(it)
            }),
            call => matches!(call, Some(Call::StoreAs(..) | Call::WithSources(..))),
        },
        Set(_) | Put(..) | PutObserved(..) | PutIfCurrent(..) | Add(_) | Increment(..) | IncrementBy(..) => true,
        _ => false,
    }
}

/// Returns whether any of these commands is refused while the keys exceed their limit.
pub(crate) fn any_adds_data(commands: &[Vec<ByteString>]) -> bool {
    let mut all = commands.iter().map(|words| Arguments::kept(words));
    all.any(|arguments| find(arguments.get(0)).is_some_and(|command| command.denies_oom(&arguments)))
}

/// Returns whether all commands of a transaction are blind writes. A TTL counts if an earlier command wrote its key,
/// and `XADD` counts if the node picks the id.
pub(crate) fn are_all_blind(commands: &[Vec<ByteString>]) -> bool {
    let is_written = |before: &[Vec<ByteString>], key| before.iter().any(|words| words.get(1) == key);
    commands.iter().enumerate().all(|(at, words)| {
        let is_xadd = words.first().is_some_and(|name| name.0.eq_ignore_ascii_case(b"XADD"));
        let has_auto_id = !is_xadd || entry_id(words.get(2..).unwrap_or_default()) == Some(b"*");
        (is_plain(words, Flags::BLIND_WRITE) && has_auto_id)
            || (is_plain(words, Flags::SETS_TTL) && is_written(&commands[..at], words.get(1)))
    })
}

/// Returns the id among the words that follow the key of an `XADD`.
fn entry_id(mut words: &[ByteString]) -> Option<&[u8]> {
    let is = |word: &ByteString, names: &[&str]| names.iter().any(|name| word.0.eq_ignore_ascii_case(name.as_bytes()));
    while is(words.first()?, &["MAXLEN", "MINID", "LIMIT", "KEEPREF", "DELREF"]) {
        let operands =
            if is(&words[0], &["KEEPREF", "DELREF"]) { 0 } else { 1 + usize::from(is(words.get(1)?, &["~", "="])) };
        words = words.get(1 + operands..)?;
    }
    Some(&words[0].0)
}

/// Options that make a command depend on the current value, or reveal it.
const CONDITIONS: [&str; 12] =
    ["IFEQ", "IFNE", "IFDEQ", "IFDNE", "NX", "XX", "GT", "LT", "CH", "GET", "INCR", "NOMKSTREAM"];

/// Whether the command has this flag, and none of the options that make it conditional.
fn is_plain(words: &[ByteString], flag: Flags) -> bool {
    let arguments = Arguments::kept(words);
    find(arguments.get(0)).is_some_and(|command| command.has(flag) && !has_condition(command, &arguments))
}

/// Returns whether an idempotent write, a blind write or a new TTL has an option that makes it conditional.
#[inline]
pub(crate) fn has_condition(command: &Command, arguments: &Arguments<'_>) -> bool {
    let is_condition = |word: &[u8]| CONDITIONS.iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()));
    match command.name {
        "SET" => arguments.skip(3).any(is_condition),
        "ZADD" => arguments.skip(2).take_while(|word| parse_float(word).is_none()).any(is_condition),
        "XADD" => arguments.skip(2).any(is_condition),
        _ => command.has(Flags::SETS_TTL) && arguments.skip(3).any(is_condition),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_blind_only_if_they_ignore_the_current_value() {
        let words = |text: &str| text.split(' ').map(ByteString::from).collect::<Vec<_>>();
        let adds = |text: &str| is_blind(&Call::Command(words(text)).to_write());
        let all = ["SET k v EX 9", "INCR k", "RPUSH l a", "XADD s * f v", "XADD s MAXLEN 9 * f v", "zadd z 1 m"];
        assert!(all.into_iter().all(adds));
        let others = ["SET k v NX", "SET k v GET", "APPEND k v", "GETSET k v", "LPOP l", "EXPIRE k 9", "PERSIST k"];
        assert!(!others.into_iter().any(adds));
        let others = ["XADD s 5-1 f v", "XADD s NOMKSTREAM * f v", "ZADD z INCR 1 m", "EVAL x 1 k", "LPUSHX l a"];
        assert!(!others.into_iter().any(adds));
        assert!(adds("XADD s MINID ~ 5 LIMIT 9 * f v") && !adds("XADD s 5-1 f *") && !adds("XADD s MAXLEN 9 5-1 * v"));
        let together = |texts: &[&str]| are_all_blind(&texts.iter().map(|text| words(text)).collect::<Vec<_>>());
        assert!(together(&["SET k v", "EXPIRE k 9", "SADD s m"]));
        assert!(!together(&["EXPIRE k 9", "SET k v"]) && !together(&["SET k v", "EXPIRE j 9"]));
        assert!(!together(&["SET k v", "GET k"]));
    }

    #[test]
    fn every_condition_in_the_syntax_of_a_plain_write_is_found_and_no_value_is_taken_for_one() {
        let flags = Flags::IDEMPOTENT.and(Flags::BLIND_WRITE).and(Flags::SETS_TTL);
        for command in crate::pipeline::spec::registry::all().filter(|command| command.has(flags)) {
            let has_option = command.syntax.split([' ', '[', ']', '|']).any(|word| CONDITIONS.contains(&word));
            let operand = if matches!(command.name, "ZADD" | "XADD") { "CH" } else { "9" };
            let words = [command.name, "k", operand, "NX"].map(ByteString::from);
            assert_eq!(has_condition(command, &Arguments::kept(&words)), has_option, "{}", command.name);
        }
        for text in ["SET k get", "ZADD z 1 nx", "HSET h nx gt"] {
            assert!(Call::Command(text.split(' ').map(ByteString::from).collect()).is_idempotent(), "{text}");
        }
    }

    #[test]
    fn only_unconditional_overwrites_without_watch_are_idempotent() {
        let words = |text: &str| text.split(' ').map(ByteString::from).collect::<Vec<_>>();
        let alone = |text: &str| Call::Command(words(text)).is_idempotent();
        let together = |texts: &[&str]| {
            let commands = texts.iter().map(|text| words(text)).collect();
            Call::Transaction { watched: Vec::new(), commands }.is_idempotent()
        };
        assert!(["SET k v EX 9", "setex k 9 v", "EXPIRE k 9", "PERSIST k", "ZADD z 1 m"].into_iter().all(alone));
        let others = [
            "SET k v NX",
            "SET k v get",
            "ZADD z INCR 1 m",
            "EXPIRE k 9 GT",
            "INCR k",
            "APPEND k v",
            "LPUSH k v",
            "EVAL s 1 k",
        ];
        assert!(!others.into_iter().any(alone));
        assert!(together(&["SET k v", "SADD s m"]));
        assert!(!together(&["SET k v", "INCR n"]) && !together(&["EXPIRE s 9", "SADD s m"]));
        let watched = vec![(ByteString::from("k"), 7)];
        assert!(!Call::Transaction { watched, commands: vec![words("SET k v")] }.is_idempotent());
    }
}
