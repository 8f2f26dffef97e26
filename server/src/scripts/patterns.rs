//! An interruptible matcher for Lua 5.1 patterns.
//!
//! Lua's own matcher cannot be stopped, and `('a'):rep(200000):find('a-b')` keeps it busy for minutes.

use std::ops::Range;

/// The maximum number of captures in a pattern.
const MAX_CAPTURES: usize = 32;
/// The recursion limit of the matcher. Each level takes a stack frame.
const MAX_DEPTH: u32 = 200;
/// The number of bytes compared between checks of the clock.
const CHECK_BYTES: usize = 100_000;

/// The result of a parenthesized part of a pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Capture {
    /// A range of the text.
    Text(Range<usize>),
    /// The position that `()` captures.
    Position(usize),
}

/// The reason that a search did not finish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stopped {
    /// The pattern is malformed.
    Pattern(&'static str),
    /// The time limit was reached.
    Time,
}

/// The range of a match, and its captures.
pub(crate) type Match = (Range<usize>, Vec<Capture>);

/// Returns whether the pattern has no special characters.
pub(crate) fn is_plain(pattern: &[u8]) -> bool {
    !up_to_zero(pattern).iter().any(|byte| b"^$*+?.([%-".contains(byte))
}

/// In 5.1 a pattern ends at its first zero.
fn up_to_zero(pattern: &[u8]) -> &[u8] {
    pattern.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// Finds the first match at or after `from`. With `has_anchors`, a leading `^` matches only at `from`. `timed_out`
/// returns whether time is up.
///
/// # Errors
/// [`Stopped`].
pub(crate) fn search(
    text: &[u8],
    pattern: &[u8],
    from: usize,
    has_anchors: bool,
    timed_out: &dyn Fn() -> bool,
) -> Result<Option<Match>, Stopped> {
    let pattern = up_to_zero(pattern);
    let anchored = pattern.strip_prefix(b"^").filter(|_| has_anchors);
    let is_anchored = anchored.is_some();
    let pattern = anchored.unwrap_or(pattern);
    let mut matcher = Matcher { text, pattern, captures: Vec::new(), depth: 0, until_check: CHECK_BYTES, timed_out };
    for start in from..=text.len() {
        debug_assert_eq!(matcher.depth, 0, "a failed match has unwound");
        matcher.captures.clear();
        if let Some(end) = matcher.matches(start, 0)? {
            let captures = matcher.captures.iter().map(|(from, len)| match len {
                Len::Of(len) => Ok(Capture::Text(*from..from + len)),
                Len::Position => Ok(Capture::Position(*from)),
                Len::Unfinished => Err(Stopped::Pattern("unfinished capture")),
            });
            return Ok(Some((start..end, captures.collect::<Result<_, _>>()?)));
        }
        if is_anchored {
            break;
        }
    }
    Ok(None)
}

/// Expands a replacement, in which `%0` is the whole match and `%1` the first capture.
///
/// # Errors
/// The replacement names a capture that does not exist.
pub(crate) fn expand(by: &[u8], captures: &[&[u8]], limit_bytes: usize) -> Result<Vec<u8>, &'static str> {
    let mut expanded = Vec::with_capacity(by.len());
    let mut bytes = by.iter();
    // The caller refuses a result that is over the limit.
    while let Some(byte) = bytes.next().filter(|_| expanded.len() <= limit_bytes) {
        match (byte, bytes.as_slice().first()) {
            (b'%', Some(named)) => {
                bytes.next();
                match named.checked_sub(b'0').filter(|number| *number < 10) {
                    Some(number) => {
                        expanded.extend_from_slice(captures.get(usize::from(number)).ok_or("invalid capture index")?);
                    }
                    None => expanded.push(*named),
                }
            }
            _ => expanded.push(*byte),
        }
    }
    Ok(expanded)
}

/// The length of a capture.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Len {
    Unfinished,
    Position,
    Of(usize),
}

struct Matcher<'m> {
    text: &'m [u8],
    pattern: &'m [u8],
    /// The captures so far, with their start offsets.
    captures: Vec<(usize, Len)>,
    depth: u32,
    /// The number of bytes left to compare before the next check of the clock.
    until_check: usize,
    timed_out: &'m dyn Fn() -> bool,
}

impl Matcher<'_> {
    /// Accounts for compared bytes, and checks the clock when it is due.
    fn spend(&mut self, bytes: usize) -> Result<(), Stopped> {
        if let Some(left) = self.until_check.checked_sub(bytes) {
            self.until_check = left;
            return Ok(());
        }
        self.until_check = CHECK_BYTES;
        if (self.timed_out)() { Err(Stopped::Time) } else { Ok(()) }
    }

    /// Matches the pattern from `p` against the text from `s`, and returns the end of the match.
    fn matches(&mut self, s: usize, p: usize) -> Result<Option<usize>, Stopped> {
        if self.depth == MAX_DEPTH {
            return Err(Stopped::Pattern("pattern too complex"));
        }
        self.depth += 1;
        let end = self.matches_within(s, p);
        self.depth -= 1;
        end
    }

    fn matches_within(&mut self, mut s: usize, mut p: usize) -> Result<Option<usize>, Stopped> {
        loop {
            self.spend(1)?;
            match (self.pattern.get(p), self.pattern.get(p + 1)) {
                (None, _) => return Ok(Some(s)),
                (Some(b'('), Some(b')')) => return self.capture(s, p + 2, Len::Position),
                (Some(b'('), _) => return self.capture(s, p + 1, Len::Unfinished),
                (Some(b')'), _) => return self.close(s, p + 1),
                (Some(b'$'), None) => return Ok((s == self.text.len()).then_some(s)),
                (Some(b'%'), Some(b'b')) => match self.balance(s, p + 2)? {
                    Some(end) => (s, p) = (end, p + 4),
                    None => return Ok(None),
                },
                (Some(b'%'), Some(b'f')) => {
                    if self.pattern.get(p + 2) != Some(&b'[') {
                        return Err(Stopped::Pattern("missing '[' after '%f' in pattern"));
                    }
                    let end = self.class_end(p + 2)?;
                    self.spend(end - p)?;
                    let set = &self.pattern[p + 2..end];
                    let [before, here] = [s.checked_sub(1), Some(s)].map(|at| at.and_then(|at| self.text.get(at)));
                    if is_in_set(before.copied().unwrap_or(0), set) || !is_in_set(here.copied().unwrap_or(0), set) {
                        return Ok(None);
                    }
                    p = end;
                }
                (Some(b'%'), Some(digit)) if digit.is_ascii_digit() => match self.back_reference(s, *digit)? {
                    Some(end) => (s, p) = (end, p + 2),
                    None => return Ok(None),
                },
                _ => {
                    let end = self.class_end(p)?;
                    let is_match = self.matches_class(s, p..end)?;
                    match self.pattern.get(end) {
                        Some(b'?') => {
                            if is_match && let Some(found) = self.matches(s + 1, end + 1)? {
                                return Ok(Some(found));
                            }
                            p = end + 1;
                        }
                        Some(b'*') => return self.greedy(s, p..end),
                        Some(b'+') => return if is_match { self.greedy(s + 1, p..end) } else { Ok(None) },
                        Some(b'-') => return self.lazy(s, p..end),
                        _ if !is_match => return Ok(None),
                        _ => (s, p) = (s + 1, end),
                    }
                }
            }
        }
    }

    /// Returns the end of the character class that starts at `p`.
    fn class_end(&self, p: usize) -> Result<usize, Stopped> {
        match self.pattern.get(p) {
            Some(b'%') if p + 1 == self.pattern.len() => Err(Stopped::Pattern("malformed pattern (ends with '%')")),
            Some(b'%') => Ok(p + 2),
            Some(b'[') => {
                let mut at = p + 1 + usize::from(self.pattern.get(p + 1) == Some(&b'^'));
                // The first may be a bracket itself.
                loop {
                    let Some(byte) = self.pattern.get(at) else {
                        return Err(Stopped::Pattern("malformed pattern (missing ']')"));
                    };
                    at += if *byte == b'%' && at + 1 < self.pattern.len() { 2 } else { 1 };
                    if self.pattern.get(at) == Some(&b']') {
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(p + 1),
        }
    }

    fn matches_class(&mut self, s: usize, class: Range<usize>) -> Result<bool, Stopped> {
        self.spend(class.len())?;
        let Some(byte) = self.text.get(s) else { return Ok(false) };
        Ok(match &self.pattern[class] {
            [b'.'] => true,
            [b'%', class] => is_of_class(*byte, *class),
            set @ [b'[', ..] => is_in_set(*byte, set),
            [letter, ..] => letter == byte,
            [] => false,
        })
    }

    /// Matches greedily, and backtracks until the rest matches.
    fn greedy(&mut self, s: usize, class: Range<usize>) -> Result<Option<usize>, Stopped> {
        let mut end = s;
        while self.matches_class(end, class.clone())? {
            end += 1;
        }
        loop {
            if let Some(found) = self.matches(end, class.end + 1)? {
                return Ok(Some(found));
            }
            if end == s {
                return Ok(None);
            }
            end -= 1;
        }
    }

    /// Matches as few repetitions as possible.
    fn lazy(&mut self, mut s: usize, class: Range<usize>) -> Result<Option<usize>, Stopped> {
        loop {
            if let Some(found) = self.matches(s, class.end + 1)? {
                return Ok(Some(found));
            }
            if !self.matches_class(s, class.clone())? {
                return Ok(None);
            }
            s += 1;
        }
    }

    fn capture(&mut self, s: usize, p: usize, len: Len) -> Result<Option<usize>, Stopped> {
        if self.captures.len() == MAX_CAPTURES {
            return Err(Stopped::Pattern("too many captures"));
        }
        self.captures.push((s, len));
        let found = self.matches(s, p)?;
        if found.is_none() {
            self.captures.pop();
        }
        Ok(found)
    }

    fn close(&mut self, s: usize, p: usize) -> Result<Option<usize>, Stopped> {
        let last = self.captures.iter().rposition(|(_, len)| *len == Len::Unfinished);
        let last = last.ok_or(Stopped::Pattern("invalid pattern capture"))?;
        self.captures[last].1 = Len::Of(s - self.captures[last].0);
        let found = self.matches(s, p)?;
        if found.is_none() {
            self.captures[last].1 = Len::Unfinished;
        }
        Ok(found)
    }

    /// Matches a back-reference such as `%1`.
    fn back_reference(&mut self, s: usize, digit: u8) -> Result<Option<usize>, Stopped> {
        let captured = usize::from(digit).checked_sub(usize::from(b'1')).and_then(|at| self.captures.get(at));
        let (from, len) = match captured {
            Some((from, Len::Of(len))) => (*from, *len),
            // A reference to a position capture never matches.
            Some((_, Len::Position)) => return Ok(None),
            _ => return Err(Stopped::Pattern("invalid capture index")),
        };
        self.spend(len)?;
        Ok(self.text[s..].starts_with(&self.text[from..from + len]).then_some(s + len))
    }

    /// Matches `%bxy`: from an `x` to its balancing `y`.
    fn balance(&mut self, s: usize, p: usize) -> Result<Option<usize>, Stopped> {
        let (Some(begins), Some(ends)) = (self.pattern.get(p).copied(), self.pattern.get(p + 1).copied()) else {
            return Err(Stopped::Pattern("unbalanced pattern"));
        };
        if self.text.get(s) != Some(&begins) {
            return Ok(None);
        }
        let mut open = 1;
        for at in s + 1..self.text.len() {
            self.spend(1)?;
            if self.text[at] == ends {
                open -= 1;
                if open == 0 {
                    return Ok(Some(at + 1));
                }
            } else if self.text[at] == begins {
                open += 1;
            }
        }
        Ok(None)
    }
}

/// Returns whether a byte is in a class such as `%a`. Upper case negates the class.
fn is_of_class(byte: u8, class: u8) -> bool {
    let is_member = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        // With the vertical tab, which Rust leaves out.
        b's' => byte.is_ascii_whitespace() || byte == 0x0b,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_member != class.is_ascii_uppercase()
}

/// Returns whether a byte is in a bracketed set.
fn is_in_set(byte: u8, set: &[u8]) -> bool {
    let set = set.get(1..set.len().saturating_sub(1)).unwrap_or_default();
    let (mut rest, on_match) = set.strip_prefix(b"^").map_or((set, true), |rest| (rest, false));
    while let [first, others @ ..] = rest {
        let (is_match, after) = match (first, others) {
            (b'%', [class, others @ ..]) => (is_of_class(byte, *class), others),
            (_, [b'-', last, others @ ..]) => ((*first..=*last).contains(&byte), others),
            _ => (*first == byte, others),
        };
        if is_match {
            return on_match;
        }
        rest = after;
    }
    !on_match
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn find(text: &str, pattern: &str) -> Option<(Range<usize>, Vec<Capture>)> {
        search(text.as_bytes(), pattern.as_bytes(), 0, true, &|| false).expect("the pattern is sound")
    }

    #[test]
    fn patterns_give_the_same_matches_and_captures_as_lua() {
        for (text, pattern, found) in [
            ("hello world", "o w", Some(4..7)),
            ("key = value", "%w+$", Some(6..11)),
            ("  x", "^%s*", Some(0..2)),
            ("f(a(b)c)d", "%b()", Some(1..8)),
            ("THE (quick) fox", "%f[%a]%a+%f[%A]", Some(0..3)),
            ("a]b", "[]]", Some(1..2)),
            ("a-b", "[a%-]+", Some(0..2)),
            ("x^y", "[x^]+", Some(0..2)),
            ("aXb", "[^%l]", Some(1..2)),
            ("<<a>><<b>>", "<<.->>", Some(0..5)),
            ("abab", "(ab)%1", Some(0..4)),
            ("", "x*", Some(0..0)),
            ("abc", "b$", None),
        ] {
            assert_eq!(find(text, pattern).map(|(range, _)| range), found, "{text:?} {pattern:?}");
        }
        let (_, captures) = find("k=v", "(%w+)()=(%w*)").expect("it matches");
        assert_eq!(captures, [Capture::Text(0..1), Capture::Position(1), Capture::Text(2..3)]);
    }

    #[test]
    fn malformed_pattern_gives_its_error_and_long_search_times_out() {
        let search = |pattern: &str| search(b"aaa", pattern.as_bytes(), 0, true, &|| false);
        for (pattern, why) in [
            ("%", "malformed pattern (ends with '%')"),
            ("[a", "malformed pattern (missing ']')"),
            ("(a", "unfinished capture"),
            ("a)", "invalid pattern capture"),
            ("%1", "invalid capture index"),
            ("%f", "missing '[' after '%f' in pattern"),
            ("%b(", "unbalanced pattern"),
            (&"()".repeat(33), "too many captures"),
            (&"a-".repeat(300), "pattern too complex"),
        ] {
            assert_eq!(search(pattern), Err(Stopped::Pattern(why)), "{pattern}");
        }
        let checks = Cell::new(0);
        let timed_out = || checks.replace(checks.get() + 1) == 5;
        let text = vec![b'a'; 1_000_000];
        assert_eq!(super::search(&text, b"a-b", 0, false, &timed_out), Err(Stopped::Time));
        assert_eq!(checks.get(), 6);
    }

    quickcheck::quickcheck! {
        fn arbitrary_pattern_never_panics_and_matches_within_the_text(text: Vec<u8>, pattern: Vec<u8>) -> bool {
            // Draw from the special characters, so that most inputs are real patterns.
            let pattern: Vec<u8> = pattern.iter().map(|byte| b"ab%[]^$()-+*?.01bfwA"[usize::from(*byte) % 20]).collect();
            let left = Cell::new(100);
            let timed_out = || left.replace(left.get() - 1) <= 1;
            let found = search(&text, &pattern, 0, true, &timed_out);
            found.ok().flatten().is_none_or(|(range, _)| range.start <= range.end && range.end <= text.len())
        }
    }
}
