//! `cjson.decode`. Unlike a standard parser it takes strings that are not UTF-8, and numbers such as `inf` and `0x10`.

use mlua::{Lua, Value};

use crate::scripts::json::{MAX_DEPTH, Settings};
use crate::scripts::limits;

enum Token {
    /// One of `{}[]:,`.
    Mark(u8),
    Value(Value),
    End,
    /// Text that is no token, with its description.
    Invalid(&'static str),
}

struct Parser<'l> {
    lua: &'l Lua,
    text: &'l [u8],
    /// The start and the end of the last token.
    start: usize,
    at: usize,
    tokens: usize,
    settings: Settings,
}

pub(crate) fn decode(lua: &Lua, text: &[u8], settings: Settings) -> mlua::Result<Value> {
    let mut parser = Parser { lua, text, start: 0, at: 0, tokens: 0, settings };
    let first = parser.token()?;
    let value = parser.value(first, 1)?;
    match parser.token()? {
        Token::End => Ok(value),
        other => Err(parser.expected("the end", &other)),
    }
}

impl Parser<'_> {
    #[inline(never)]
    fn expected(&self, what: &str, found: &Token) -> mlua::Error {
        let found = match found {
            Token::Mark(b'{') => "T_OBJ_BEGIN",
            Token::Mark(b'}') => "T_OBJ_END",
            Token::Mark(b'[') => "T_ARR_BEGIN",
            Token::Mark(b']') => "T_ARR_END",
            Token::Mark(b':') => "T_COLON",
            Token::Mark(_) => "T_COMMA",
            Token::Value(Value::String(_)) => "T_STRING",
            Token::Value(Value::Number(_)) => "T_NUMBER",
            Token::Value(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Value(_) => "T_NULL",
            Token::End => "T_END",
            Token::Invalid(what) => what,
        };
        mlua::Error::runtime(format!("Expected {what} but found {found} at character {}", self.start + 1))
    }

    /// Parses the value that starts with this token.
    fn value(&mut self, first: Token, depth: i64) -> mlua::Result<Value> {
        let (close, ending) = match first {
            Token::Value(value) => return Ok(value),
            Token::Mark(b'{') => (b'}', "comma or object end"),
            Token::Mark(b'[') => (b']', "comma or array end"),
            other => return Err(self.expected("value", &other)),
        };
        if depth > self.settings.decode_depth[0].min(MAX_DEPTH) {
            return Err(mlua::Error::runtime(format!(
                "Found too many nested data structures ({depth}) at character {}",
                self.at
            )));
        }
        let table = self.lua.create_table()?;
        let mut token = self.token()?;
        if matches!(token, Token::Mark(mark) if mark == close) {
            return Ok(Value::Table(table));
        }
        for index in 1.. {
            let (key, first) = if close == b'}' { self.name(token)? } else { (Value::Integer(index), token) };
            table.raw_set(key, self.value(first, depth + 1)?)?;
            token = match self.token()? {
                Token::Mark(b',') => self.token()?,
                Token::Mark(mark) if mark == close => break,
                other => return Err(self.expected(ending, &other)),
            };
        }
        Ok(Value::Table(table))
    }

    /// Parses a field's name and colon. Returns the first token of its value too.
    fn name(&mut self, first: Token) -> mlua::Result<(Value, Token)> {
        let Token::Value(name @ Value::String(_)) = first else {
            return Err(self.expected("object key string", &first));
        };
        match self.token()? {
            Token::Mark(b':') => Ok((name, self.token()?)),
            other => Err(self.expected("colon", &other)),
        }
    }

    #[inline(never)]
    fn token(&mut self) -> mlua::Result<Token> {
        self.tokens += 1;
        if self.tokens.is_multiple_of(1_024) {
            limits::check(self.lua)?;
        }
        self.start = self.at + self.text[self.at..].iter().take_while(|byte| b" \t\n\r".contains(byte)).count();
        let rest = &self.text[self.start..];
        let (length, token) = match rest {
            [] | [0, ..] => (0, Token::End),
            [mark @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (1, Token::Mark(*mark)),
            [b't', b'r', b'u', b'e', ..] => (4, Token::Value(Value::Boolean(true))),
            [b'f', b'a', b'l', b's', b'e', ..] => (5, Token::Value(Value::Boolean(false))),
            [b'n', b'u', b'l', b'l', ..] => (4, Token::Value(Value::NULL)),
            [b'"', ..] => match string(rest) {
                Ok((length, bytes)) => (length, Token::Value(Value::String(self.lua.create_string(bytes)?))),
                Err((at, why)) => {
                    self.start += at;
                    (0, Token::Invalid(why))
                }
            },
            _ => self.number(rest)?,
        };
        self.at = self.start + length;
        Ok(token)
    }

    fn number(&self, rest: &[u8]) -> mlua::Result<(usize, Token)> {
        let text =
            &rest[..rest.iter().take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte)).count()];
        let is_standard = match text.strip_prefix(b"-").unwrap_or(text) {
            [b'0', b'0'..=b'9' | b'x' | b'X', ..] => false,
            digits => digits.first().is_some_and(u8::is_ascii_digit),
        };
        let is_allowed = is_standard || (self.settings.decodes_invalid == [1] && !text.starts_with(b"."));
        let number = match std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()) {
            None if !text.is_empty() => self.lua.coerce_number(Value::String(self.lua.create_string(text)?))?,
            number => number,
        };
        Ok(match number.filter(|_| is_allowed) {
            Some(number) => (text.len(), Token::Value(Value::Number(number))),
            None if matches!(text, [b'-' | b'0'..=b'9', ..]) => (0, Token::Invalid("invalid number")),
            None => (0, Token::Invalid("invalid token")),
        })
    }
}

/// Decodes the string at the start of a text, and returns its length there. An error has its position.
fn string(text: &[u8]) -> Result<(usize, Vec<u8>), (usize, &'static str)> {
    let mut bytes = Vec::new();
    let mut at = 1;
    loop {
        at += match &text[at..] {
            [] | [0, ..] => return Err((at, "unexpected end of string")),
            [b'"', ..] => return Ok((at + 1, bytes)),
            rest @ [b'\\', b'u', ..] => {
                let unit = |at: usize| {
                    let digits = rest.get(at..at + 6)?.strip_prefix(b"\\u")?;
                    digits.iter().try_fold(0, |unit, digit| Some(unit * 16 + char::from(*digit).to_digit(16)? as u16))
                };
                let character = char::decode_utf16([0, 6].into_iter().map_while(unit)).next().and_then(Result::ok);
                let character = character.ok_or((at, "invalid unicode escape code"))?;
                bytes.extend(character.encode_utf8(&mut [0; 4]).bytes());
                6 * character.len_utf16()
            }
            [b'\\', rest @ ..] => {
                let known = rest.first().and_then(|letter| b"\"\\/btnfr".iter().position(|it| it == letter));
                bytes.push(b"\"\\/\x08\t\n\x0c\r"[known.ok_or((at, "invalid escape code"))?]);
                2
            }
            [byte, ..] => {
                bytes.push(*byte);
                1
            }
        };
    }
}
