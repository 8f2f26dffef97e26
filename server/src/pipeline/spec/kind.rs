//! The kind of a write: it *merges*, or it *decides*.
//!
//! Two additions to a set can merge. Two answers to "did I get the lock?" cannot, because each client has acted on its own. So a decision
//! needs a majority of the owners. A test derives each command's kind from its behaviour (`tests/processes/decisions.rs`).

use crate::pipeline::Host;
use crate::pipeline::arguments::{Arguments, parse_float};
use crate::pipeline::group::call::{self, Call};
use crate::pipeline::spec::Command;
use crate::pipeline::spec::KeySpec;
use crate::pipeline::spec::registry::find;

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    /// It merges, or writes nothing.
    Merges,
    /// It has a condition, or takes a value away and returns it.
    Decides,
    /// It decides with one of these options.
    DecidesWith(&'static [&'static str], Options),
    /// It decides without this option.
    DecidesWithout(&'static str, Options),
    /// It runs a script, which decides from its first write on, unless the function finds that the source has another flag.
    Script(fn(&[u8], &Host) -> bool),
}

/// The place of a command's options.
#[derive(Clone, Copy)]
pub(crate) enum Options {
    /// All words from this index on.
    From(usize),
    /// The words between the key and the first number.
    BeforeNumber,
    /// The words between the key and `FIELDS`.
    BeforeFields,
    /// The words after a count and that many pairs.
    AfterPairs,
}

impl Options {
    fn has(self, names: &[&str], arguments: &Arguments<'_>) -> bool {
        let is_named = |word: &[u8]| names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()));
        match self {
            Self::From(first) => arguments.skip(first).any(is_named),
            Self::BeforeNumber => arguments.skip(2).take_while(|word| parse_float(word).is_none()).any(is_named),
            Self::BeforeFields => {
                arguments.skip(2).take_while(|word| !word.eq_ignore_ascii_case(b"FIELDS")).any(is_named)
            }
            Self::AfterPairs => {
                let pairs = arguments.integer(1).map_or(0, |count| count.clamp(0, arguments.len() as i64) as usize);
                arguments.skip(2).skip(2 * pairs).any(is_named)
            }
        }
    }
}

impl Command {
    #[inline]
    pub(crate) fn is_decision(&self, arguments: &Arguments<'_>, node: &Host) -> bool {
        match self.kind {
            Kind::Merges => false,
            Kind::Decides => true,
            Kind::DecidesWith(names, options) => options.has(names, arguments),
            Kind::DecidesWithout(name, options) => !options.has(&[name], arguments),
            Kind::Script(decides) => decides(arguments.get(1), node),
        }
    }

    /// Returns the sentence in the reference that says when it decides. Other writes merge.
    #[must_use]
    pub fn describe_kind(&self) -> Option<String> {
        match self.kind {
            Kind::Merges => None,
            Kind::Decides => Some("It decides.".to_owned()),
            Kind::DecidesWith(names, _) => Some(format!("It decides with `{}`.", names.join("`, `"))),
            Kind::DecidesWithout(name, _) => Some(format!("It decides without `{name}`.")),
            Kind::Script(_) => Some("It decides if it writes.".to_owned()),
        }
    }
}

/// Returns whether an encoded call is a decision.
#[inline]
pub(crate) fn is_decision(call: &[u8], node: &Host) -> bool {
    // Most calls are one command that merges, and need not be decoded.
    if call::command_name(call).and_then(find).is_some_and(|command| matches!(command.kind, Kind::Merges)) {
        return false;
    }
    let decides = |words: &Vec<_>| {
        let outer = Arguments::kept(words);
        let arguments = crate::pipeline::options::inner(&outer).unwrap_or(outer);
        find(arguments.get(0)).is_some_and(|command| command.is_decision(&arguments, node))
    };
    match Call::decode_inner(call) {
        Some(Call::Command(words)) => decides(&words),
        Some(Call::Transaction { watched, commands }) => !watched.is_empty() || commands.iter().any(decides),
        // The reads that follow it must not show less than its digest.
        Some(Call::Watch(_)) => true,
        Some(Call::StoreAs(.., conditions)) => conditions.absent_only,
        _ => false,
    }
}

/// Returns whether an encoded call is one script.
pub(crate) fn is_script(call: &[u8]) -> bool {
    let Some(Call::Command(words)) = Call::decode_inner(call) else { return false };
    find(Arguments::kept(&words).get(0)).is_some_and(|command| command.keys == KeySpec::Scripted)
}
