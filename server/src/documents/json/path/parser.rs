//! Parses a path: the syntax of RFC 9535, and what RedisJSON adds to it.

use serde_json::{Map, Value};

use crate::documents::json::path::query::{Segment, Selector, Term, Test};

const MAX_NESTING: usize = 6;
const MAX_DESCENTS: usize = 3;
const MAX_BYTES: usize = 1_024;
/// An operator stands before those that it begins with.
const OPERATORS: [&str; 9] = ["==", "!=", "<=", ">=", "=~", "<", ">", "in", "nin"];
const FUNCTIONS: [(&str, usize); 5] = [("length", 1), ("count", 1), ("value", 1), ("match", 2), ("search", 2)];

/// The text of an error reply.
type Parsed<T> = Result<T, String>;

struct Parser<'t> {
    len: usize,
    rest: &'t str,
    nesting: usize,
    descents: usize,
}

fn over_limit<T>() -> Parsed<T> {
    Err(format!(
        "ERR a path with wildcards or filters is limited to {MAX_BYTES} bytes, {MAX_NESTING} levels of brackets and {MAX_DESCENTS} descents"
    ))
}

/// Parses a path that starts with `$`.
pub(crate) fn parse(text: &str) -> Parsed<Vec<Segment>> {
    let mut parser = Parser { len: text.len(), rest: &text[1..], nesting: 0, descents: 0 };
    let segments = if text.len() > MAX_BYTES { over_limit() } else { parser.segments() }?;
    if parser.rest.trim().is_empty() { Ok(segments) } else { parser.expected("`.` or `[`") }
}

impl<'t> Parser<'t> {
    fn expected<T>(&self, what: &str) -> Parsed<T> {
        Err(format!("ERR invalid JSONPath: expected {what} at position {}", self.len - self.rest.len()))
    }

    /// Skips whitespace and a token, if that is next.
    fn skip(&mut self, token: &str) -> bool {
        self.rest.trim_start().strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn take_while(&mut self, is_part: impl Fn(char) -> bool) -> &'t str {
        let (taken, rest) = self.rest.split_at(self.rest.find(|it| !is_part(it)).unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }

    /// Parses the items between a bracket that has been skipped and its counterpart.
    fn list<T>(&mut self, end: &str, mut item: impl FnMut(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        self.nesting += 1;
        let mut items = if self.nesting > MAX_NESTING { over_limit() } else { Ok(Vec::new()) }?;
        while !self.skip(end) {
            if !items.is_empty() && !self.skip(",") {
                return self.expected(&format!("`,` or `{end}`"));
            }
            items.push(item(self)?);
        }
        self.nesting -= 1;
        Ok(items)
    }

    fn segments(&mut self) -> Parsed<Vec<Segment>> {
        let mut segments = Vec::new();
        loop {
            let descends = self.skip("..");
            let has_dot = descends || self.skip(".");
            self.descents += usize::from(descends);
            let selectors = match () {
                () if self.descents > MAX_DESCENTS => return over_limit(),
                () if self.skip("[") => self.list("]", Self::selector)?,
                () if !has_dot => return Ok(segments),
                () if self.skip("*") => vec![Selector::All],
                () => {
                    let name = self.take_while(|it| !it.is_whitespace() && !".[]()*,'\"=!<>&|".contains(it));
                    Vec::from_iter((!name.is_empty()).then(|| Selector::Name(name.to_owned())))
                }
            };
            if selectors.is_empty() {
                return self.expected("a name, an index or `*`");
            }
            segments.push(Segment { descends, selectors });
        }
    }

    fn selector(&mut self) -> Parsed<Selector> {
        if self.skip("*") {
            return Ok(Selector::All);
        }
        if self.skip("?") {
            return self.test().map(Selector::Filter);
        }
        if let Some(name) = self.string()? {
            return Ok(Selector::Name(name));
        }
        match (self.integer()?, self.skip(":")) {
            (start, true) => {
                Ok(Selector::Slice([start, self.integer()?, if self.skip(":") { self.integer()? } else { None }]))
            }
            (Some(index), false) => Ok(Selector::Index(index)),
            (None, false) => self.expected("a string, an index, a slice, `*` or a filter"),
        }
    }

    fn integer(&mut self) -> Parsed<Option<i64>> {
        self.skip("");
        let digits = self.take_while(|it| it == '-' || it.is_ascii_digit());
        if digits.is_empty() { Ok(None) } else { digits.parse().map(Some).or_else(|_| self.expected("an integer")) }
    }

    /// Parses a string in either kind of quotes. A backslash that begins no escape stays, as in a regular expression.
    fn string(&mut self) -> Parsed<Option<String>> {
        let Some(quote) = ['"', '\''].into_iter().find(|quote| self.skip(quote.encode_utf8(&mut [0]))) else {
            return Ok(None);
        };
        let (mut json, mut characters) = (String::from('"'), self.rest.chars());
        loop {
            match characters.next() {
                None => return self.expected("the end of the string"),
                Some(end) if end == quote => break,
                Some('\\') => match characters.next() {
                    Some('\'') => json.push('\''),
                    Some(escape @ ('"' | '\\' | '/' | 'b' | 'f' | 'n' | 'r' | 't' | 'u')) => {
                        json.extend(['\\', escape])
                    }
                    other => json.extend(['\\', '\\'].into_iter().chain(other)),
                },
                Some(special @ ('"' | ..' ')) => json.push_str(&format!("\\u{:04x}", u32::from(special))),
                Some(other) => json.push(other),
            }
        }
        self.rest = characters.as_str();
        serde_json::from_str(&(json + "\""))
            .map(Some)
            .or_else(|_| self.expected("valid escapes in the string that ends"))
    }

    fn test(&mut self) -> Parsed<Test> {
        let all_of = |parser: &mut Self| parser.joined("&&", Self::simple_test).map(Test::AllOf);
        self.joined("||", all_of).map(Test::AnyOf)
    }

    fn joined(&mut self, operator: &str, part: impl Fn(&mut Self) -> Parsed<Test>) -> Parsed<Vec<Test>> {
        let mut parts = vec![part(self)?];
        while self.skip(operator) {
            parts.push(part(self)?);
        }
        Ok(parts)
    }

    fn simple_test(&mut self) -> Parsed<Test> {
        let is_negated = std::iter::from_fn(|| self.skip("!").then_some(())).count() % 2 == 1;
        let test = if self.skip("(") {
            let tests = self.list(")", Self::test)?;
            if tests.len() == 1 {
                Test::AllOf(tests)
            } else {
                return self.expected("one test in the brackets that end");
            }
        } else {
            match (self.term()?, OPERATORS.into_iter().find(|operator| self.skip(operator))) {
                (left, Some(operator)) => Test::Compare(left, operator, self.term()?),
                (term, None) => Test::Holds(term),
            }
        };
        Ok(if is_negated { Test::Not(Box::new(test)) } else { test })
    }

    fn term(&mut self) -> Parsed<Term> {
        if let Some(start) = ["$", "@"].into_iter().find(|start| self.skip(start)) {
            return Ok(Term::Path(start == "$", self.segments()?));
        }
        let Some((name, arity)) = FUNCTIONS.into_iter().find(|(name, _)| self.skip(&format!("{name}("))) else {
            return self.literal().map(Term::Literal);
        };
        let arguments = self.list(")", Self::term)?;
        if arguments.len() == arity {
            Ok(Term::Call(name, arguments))
        } else {
            self.expected(&format!("{arity} arguments"))
        }
    }

    fn literal(&mut self) -> Parsed<Value> {
        if let Some(string) = self.string()? {
            return Ok(string.into());
        }
        if self.skip("[") {
            return self.list("]", Self::literal).map(Value::Array);
        }
        if self.skip("{") {
            let member = |parser: &mut Self| match (parser.string()?, parser.skip(":")) {
                (Some(key), true) => Ok((key, parser.literal()?)),
                _ => parser.expected("a string and `:`"),
            };
            return Ok(Map::from_iter(self.list("}", member)?).into());
        }
        self.skip("");
        let word = self.take_while(|it| it.is_ascii_alphanumeric() || "+-.".contains(it));
        serde_json::from_str(word).or_else(|_| self.expected("a path or a value"))
    }
}
