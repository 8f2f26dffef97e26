//! Parses a command's line of syntax into the arguments that `COMMAND DOCS` reports.
//!
//! | notation | meaning |
//! |---|---|
//! | `count` | a value |
//! | `NX`, `*` | a keyword |
//! | `[a b]` | an optional group |
//! | `(a b)` | a required group |
//! | `a \| b` | alternatives, within a group |
//! | `a ..` | one or more of the value or group before it |

use std::iter::Peekable;

use crate::base::resp::Reply;

const REPEAT: &str = "..";
/// The names of the values that are keys.
const KEY_NAMES: [&str; 5] = ["key", "new-key", "other-key", "source", "destination"];

#[derive(Debug, PartialEq, Eq)]
enum Shape {
    Value(&'static str),
    /// The argument is only its keyword.
    Keyword,
    Sequence(Vec<Argument>),
    OneOf(Vec<Argument>),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Argument {
    /// The keyword that comes before its value or its alternatives.
    keyword: Option<&'static str>,
    shape: Shape,
    is_optional: bool,
    is_repeated: bool,
    /// Whether each repetition has the keyword too.
    repeats_keyword: bool,
}

type Words = Peekable<std::vec::IntoIter<&'static str>>;

/// Parses a line of the command table.
///
/// # Panics
/// If its brackets do not match. A test parses every line.
pub(crate) fn parse(syntax: &'static str) -> Vec<Argument> {
    let mut words = split(syntax).into_iter().peekable();
    let arguments = parse_sequence(&mut words);
    assert!(words.next().is_none(), "{syntax} has a stray bracket, or alternatives outside a group");
    arguments
}

/// Splits a line at its spaces, and makes each bracket a word.
fn split(syntax: &'static str) -> Vec<&'static str> {
    const BRACKETS: [char; 4] = ['[', ']', '(', ')'];
    let mut words = Vec::new();
    for piece in syntax.split(' ').flat_map(|word| word.split_inclusive(BRACKETS)) {
        let (word, bracket) = piece.split_at(piece.trim_end_matches(BRACKETS).len());
        words.extend([word, bracket]);
    }
    words.retain(|word| !word.is_empty());
    words
}

fn parse_sequence(words: &mut Words) -> Vec<Argument> {
    let mut arguments: Vec<Argument> = Vec::new();
    while let Some(word) = words.next_if(|word| !matches!(*word, "]" | ")" | "|")) {
        let mut argument = match word {
            "[" => Argument { is_optional: true, ..parse_group(words, "]") },
            "(" => parse_group(words, ")"),
            _ if word.starts_with(|first: char| first.is_ascii_lowercase()) => Argument::new(Shape::Value(word)),
            _ => Argument { keyword: Some(word), ..Argument::new(Shape::Keyword) },
        };
        if words.next_if_eq(&REPEAT).is_some() {
            argument.is_repeated = true;
            argument.repeats_keyword = argument.keyword.is_some();
        }
        // Clients expect `EX seconds` as one argument.
        let may_take_keyword = argument.keyword.is_none() && !argument.is_optional;
        if may_take_keyword && let Some(before) = arguments.pop_if(|before| before.is_lone_keyword()) {
            argument.keyword = before.keyword;
        }
        arguments.push(argument);
    }
    arguments
}

fn parse_group(words: &mut Words, closing: &str) -> Argument {
    let mut alternatives = vec![Argument::of_sequence(parse_sequence(words))];
    while words.next_if_eq(&"|").is_some() {
        alternatives.push(Argument::of_sequence(parse_sequence(words)));
    }
    assert_eq!(words.next(), Some(closing), "a group of the syntax is closed");
    if alternatives.len() == 1 { alternatives.remove(0) } else { Argument::new(Shape::OneOf(alternatives)) }
}

impl Argument {
    fn new(shape: Shape) -> Self {
        Self { keyword: None, shape, is_optional: false, is_repeated: false, repeats_keyword: false }
    }

    fn of_sequence(mut arguments: Vec<Self>) -> Self {
        if arguments.len() == 1 { arguments.remove(0) } else { Self::new(Shape::Sequence(arguments)) }
    }

    fn is_lone_keyword(&self) -> bool {
        self.shape == Shape::Keyword && !self.is_optional
    }

    fn name(&self) -> String {
        match (&self.shape, self.keyword) {
            (Shape::Value(name), _) => (*name).to_owned(),
            (_, Some(keyword)) => keyword.to_ascii_lowercase(),
            (Shape::Sequence(parts) | Shape::OneOf(parts), None) => {
                parts.iter().map(Self::name).collect::<Vec<_>>().join("-")
            }
            (Shape::Keyword, None) => unreachable!("a keyword has its text"),
        }
    }

    /// Returns its entry in the reply of `COMMAND DOCS`.
    pub(crate) fn to_reply(&self) -> Reply {
        let kind = match &self.shape {
            Shape::Value(name) if KEY_NAMES.contains(name) => "key",
            Shape::Value(_) => "string",
            Shape::Keyword => "pure-token",
            Shape::Sequence(_) => "block",
            Shape::OneOf(_) => "oneof",
        };
        let mut fields = vec![("name", Reply::bulk(self.name())), ("type", Reply::bulk(kind))];
        if let Some(keyword) = self.keyword {
            fields.push(("token", Reply::bulk(keyword)));
        }
        let mut flags = Vec::new();
        for (is_set, flag) in
            [(self.is_optional, "optional"), (self.is_repeated, "multiple"), (self.repeats_keyword, "multiple_token")]
        {
            if is_set {
                // redis-cli aborts if a flag is a bulk string.
                flags.push(Reply::status(flag));
            }
        }
        if !flags.is_empty() {
            fields.push(("flags", Reply::Set(flags)));
        }
        if let Shape::Sequence(parts) | Shape::OneOf(parts) = &self.shape {
            fields.push(("arguments", Reply::Array(parts.iter().map(Self::to_reply).collect())));
        }
        Reply::map(fields.into_iter().map(|(name, value)| (Reply::bulk(name), value)))
    }
}

#[cfg(test)]
mod tests {
    use super::{Argument, Shape, parse};
    use crate::pipeline::spec::registry::all;

    /// Returns the least number of words, and whether there can be more.
    fn count(arguments: &[Argument]) -> (i64, bool) {
        let mut least = 0;
        let mut may_be_more = false;
        for argument in arguments {
            let (words, varies) = match &argument.shape {
                Shape::Value(_) => (1, false),
                Shape::Keyword => (0, false),
                Shape::Sequence(parts) => count(parts),
                Shape::OneOf(parts) => {
                    let counts: Vec<_> = parts.iter().map(|part| count(std::slice::from_ref(part))).collect();
                    let least = counts.iter().min().unwrap().0;
                    (least, counts.iter().any(|count| *count != (least, false)))
                }
            };
            if !argument.is_optional {
                least += words + i64::from(argument.keyword.is_some());
            }
            may_be_more |= varies || argument.is_optional || argument.is_repeated;
        }
        (least, may_be_more)
    }

    #[test]
    fn syntax_of_every_command_and_subcommand_has_its_arity() {
        // These take further arguments that are not for clients: a mark of RESP3, or any that QUIT ignores.
        const OPEN_ENDED: [&str; 4] = ["JSON.NUMINCRBY", "JSON.NUMMULTBY", "JSON.NUMPOWBY", "QUIT"];
        let mut wrong = Vec::new();
        let mut check = |name: String, syntax: &'static str, arity: i64| {
            let (least, may_be_more) = count(&parse(syntax));
            let words = least + name.split(' ').count() as i64;
            let expected = if may_be_more || OPEN_ENDED.contains(&name.as_str()) { -words } else { words };
            if expected != arity {
                wrong.push(format!("{name} {syntax}: {expected}, not {arity}"));
            }
        };
        for command in all() {
            if command.subcommands.is_empty() {
                check(command.name.to_owned(), command.syntax, command.arity);
            }
            for sub in command.subcommands {
                check(format!("{} {}", command.name, sub.name), sub.syntax, sub.arity);
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }

    #[test]
    fn keyword_repeats_only_if_it_is_inside_the_repeated_group() {
        let [each, once] = &parse("[GET pattern] .. [WEIGHTS weight ..]")[..] else { panic!("two arguments") };
        assert_eq!((each.keyword, each.is_repeated, each.repeats_keyword), (Some("GET"), true, true));
        assert_eq!((once.keyword, once.is_repeated, once.repeats_keyword), (Some("WEIGHTS"), true, false));
    }
}
