//! The commands that read documents.

use std::sync::Arc;

use crdt::{AwMap, Json};
use replica::{Answer, ByteString, Keys, Operation, Read};
use serde_json::Value;
use tokio::time::Instant;

use crate::base::resp::Reply;
use crate::documents::json::format::{Format, nested};
use crate::documents::json::meter::{Meter, value_bytes};
use crate::documents::json::path::Path;
use crate::documents::json::{by_protocol, is_resp3, no_such_key, open, primitive, resp3_len, type_of};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, first_refusal};
use crate::pipeline::group::call::{Call, decode_reply};
use crate::pipeline::limits::check_name;
use crate::pipeline::requests::request_with;
use crate::pipeline::session::{Scope, Session};
use crate::pipeline::spec::{
    ALL_BUT_LAST, Command, KeySpec, ONE_KEY, OnCoordinator, READ, on_connection, on_keys, read_on_coordinator,
};
use crate::pipeline::step::Step;
use crate::types::document::measure;

/// The longest string that `JSON.GET` puts between the parts of its reply.
const MAX_SPACING_BYTES: usize = 16;
/// The most memory of a parsed path, for each of its bytes.
const PARSED_PATH_FACTOR: usize = 128;

/// Builds the row of a command that reads one document.
pub(crate) const fn reading(name: &'static str, arity: i64, summary: &'static str, run: OnCoordinator) -> Command {
    read_on_coordinator(name, arity, READ, ONE_KEY, "json", summary, run)
}

pub(crate) static COMMANDS: &[Command] = &[
    on_keys("JSON.GET", -2, READ, ONE_KEY, "json", "Returns values as JSON, or in RESP3.", |arguments, via, node| {
        by_protocol(get, arguments, via, node)
    })
    .takes("key [INDENT text] [NEWLINE text] [SPACE text] [NOESCAPE] [FORMAT (STRING | EXPAND1 | EXPAND)] [path ..]"),
    reading("JSON.RESP", -2, "Returns values as nested arrays.", resp).takes("key [path]"),
    read_on_coordinator(
        "JSON.DEBUG",
        -3,
        READ,
        KeySpec::Fixed(2, 2, 1),
        "json",
        "Returns the least sizes of values, in bytes.",
        memory,
    )
    .takes("MEMORY key [path]"),
    on_connection("JSON.MGET", -3, READ, ALL_BUT_LAST, "json", "Returns the value at a path in each document.", mget)
        .takes("key .. path"),
    on_keys("JSON.TYPE", -2, READ, ONE_KEY, "json", "Returns the types of values.", |arguments, via, node| {
        by_protocol(types, arguments, via, node)
    })
    .takes("key [path]"),
    reading("JSON.STRLEN", -2, "Returns the lengths of strings, in bytes.", strlen).takes("key [path]"),
    reading("JSON.OBJLEN", -2, "Returns the numbers of members of objects.", objlen).takes("key [path]"),
    reading("JSON.OBJKEYS", -2, "Returns the sorted keys of objects.", objkeys).takes("key [path]"),
];

/// Replies with `reply_for` each selected value. It returns `None` for a value of another type than `wanted`.
pub(crate) fn inspect(
    (key, path, wanted): (&[u8], &Path, &str),
    keys: &Keys<'_, '_>,
    node: &Host,
    reply_for: impl Fn(&Json) -> Option<Reply>,
) -> Done {
    let document = open(key, keys, node)?;
    match (document.exists(), path.is_legacy, &path.values(document.json(), node)?[..]) {
        (false, true, _) => Ok(Reply::Null),
        (false, false, _) => Err(no_such_key().into()),
        (true, true, []) if wanted == "object" => Ok(Reply::Null),
        (true, true, []) => Err(path.missing().into()),
        (true, true, [json, ..]) => reply_for(json).ok_or_else(|| {
            Reply::error(format!("WRONGTYPE wrong type of path value - expected {wanted} but found {}", type_of(json)))
                .into()
        }),
        (true, false, found) => {
            let meter = path.meter(node);
            let mut replies = Vec::new();
            for json in found {
                if !path.is_singular() {
                    meter.check_time()?;
                }
                let reply = reply_for(json).unwrap_or(Reply::Null);
                meter.charge(reply.size_bytes())?;
                replies.push(reply);
            }
            Ok(Reply::Array(replies))
        }
    }
}

/// The whitespace of a reply.
#[derive(Default)]
struct Spacing<'a> {
    indent: &'a [u8],
    newline: &'a [u8],
    space: &'a [u8],
}

impl Spacing<'_> {
    /// Returns the most whitespace that it adds to a value.
    fn bytes(&self, value: &Value, depth: usize) -> usize {
        let line_bytes = self.newline.len() + depth * self.indent.len() + self.space.len();
        let inner_bytes = |inner| self.bytes(inner, depth + 1);
        match value {
            Value::Array(all) => 2 * line_bytes + all.iter().map(inner_bytes).sum::<usize>(),
            Value::Object(all) => 2 * line_bytes + all.values().map(inner_bytes).sum::<usize>(),
            _ => line_bytes,
        }
    }

    fn write(&self, value: &Value, depth: usize, out: &mut Vec<u8>) {
        let (brackets, items): (&[u8], Vec<(Option<&String>, &Value)>) = match value {
            Value::Array(all) => (b"[]", all.iter().map(|element| (None, element)).collect()),
            Value::Object(all) => (b"{}", all.iter().map(|(key, member)| (Some(key), member)).collect()),
            // Writing into memory does not fail.
            other => return drop(serde_json::to_writer(out, other)),
        };
        let break_line = |depth, out: &mut Vec<u8>| out.extend(self.newline.iter().chain(&self.indent.repeat(depth)));
        out.push(brackets[0]);
        for (at, (key, item)) in items.iter().enumerate() {
            out.extend((at > 0).then_some(b','));
            break_line(depth + 1, out);
            if let Some(key) = key {
                drop(serde_json::to_writer(&mut *out, key));
                out.extend(b":".iter().chain(self.space));
            }
            self.write(item, depth + 1, out);
        }
        if !items.is_empty() {
            break_line(depth, out);
        }
        out.push(brackets[1]);
    }
}

fn get(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let meter = Meter::new(Instant::now(), node);
    let mut spacing = Spacing::default();
    let mut paths = Vec::new();
    let (mut at, mut format, resp3_len) = (2, Format::Text, resp3_len(arguments));
    let len = resp3_len.unwrap_or(arguments.len());
    while at < len {
        let option = match arguments.keyword(at).as_str() {
            "INDENT" => Some(&mut spacing.indent),
            "NEWLINE" => Some(&mut spacing.newline),
            "SPACE" => Some(&mut spacing.space),
            _ => None,
        };
        match option.filter(|_| at + 1 < len) {
            Some(option) => {
                at += 1;
                *option = arguments.get(at);
            }
            None if arguments.is(at, "NOESCAPE") => {}
            None if arguments.is(at, "FORMAT") && at + 1 < len => {
                at += 1;
                match (resp3_len, paths.is_empty()) {
                    (None, true) => return Err(Format::needs_resp3().into()),
                    (None, false) => _ = Format::parse(&arguments.keyword(at), "STRING")?,
                    (Some(_), _) => format = Format::parse(&arguments.keyword(at), "STRING")?,
                }
            }
            None => {
                meter.charge(PARSED_PATH_FACTOR * arguments.get(at).len())?;
                paths.push((arguments.text(at), Path::parse(arguments.get(at))?));
            }
        }
        at += 1;
    }
    if [spacing.indent, spacing.newline, spacing.space].iter().any(|it| it.len() > MAX_SPACING_BYTES) {
        return Err(Reply::error(format!("ERR INDENT, NEWLINE and SPACE take up to {MAX_SPACING_BYTES} bytes")).into());
    }
    let document = open(arguments.get(1), keys, node)?;
    if !document.exists() {
        return Ok(Reply::Null);
    }
    if format != Format::Text && paths.is_empty() {
        paths.push((String::new(), Path::parse(b"$")?));
    }
    let are_legacy = format == Format::Text && paths.iter().all(|(_, path)| path.is_legacy);

    let (mut selected, mut expanded) = (serde_json::Map::new(), Vec::new());
    for (given, path) in &paths {
        let mut values = Vec::new();
        for json in path.values(document.json(), node)?.into_iter().take(if are_legacy { 1 } else { usize::MAX }) {
            let value = json.to_value();
            meter.charge(value_bytes(&value))?;
            values.push(value);
        }
        if format != Format::Text {
            expanded.push(Reply::Array(values.iter().map(|value| format.reply(value)).collect()));
            continue;
        }
        let value = if are_legacy { values.pop().ok_or_else(|| path.missing())? } else { values.into() };
        selected.insert(given.clone(), value);
    }
    let value = match paths.len() {
        _ if format != Format::Text => return Ok(Reply::Array(expanded)),
        0 => document.json().to_value(),
        1 => selected.into_values().next().unwrap_or_default(),
        _ => selected.into(),
    };
    meter.charge(spacing.bytes(&value, 0))?;
    let mut out = Vec::new();
    spacing.write(&value, 0, &mut out);
    Ok(Reply::bulk(out))
}

/// Builds the read that executes a command on a key's coordinator.
pub(crate) fn read_request(words: &[&[u8]], scope: Scope, node: &Host) -> replica::Request {
    let call = Call::Command(words.iter().map(|word| ByteString::from(*word)).collect()).encode();
    request_with(scope, node, words[1], Operation::Read(Read::Call(call)))
}

fn mget(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let path = arguments.get(arguments.len() - 1);
    let keys = || arguments.skip(1).take(arguments.len() - 2);
    if let Err(refused) = Path::parse(path).and_then(|_| keys().try_for_each(|key| check_name(node, key))) {
        return refused.into();
    }
    let requests = keys().map(|key| read_request(&[b"JSON.GET", key, path], session.scope(), node));
    Step::ask_all(requests.collect(), |answers, node| {
        let reply = |answer: &Answer| match answer {
            Answer::Found(found) => decode_reply(&found.said.0),
            _ => Reply::Null,
        };
        let or_null = |reply| match reply {
            Reply::Error(why) if why.starts_with("WRONGTYPE") || why.starts_with("ERR Path") => Reply::Null,
            reply => reply,
        };
        first_refusal(&answers, node).unwrap_or_else(|| Reply::Array(answers.iter().map(reply).map(or_null).collect()))
    })
}

fn types(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let is_wrapped = is_resp3(arguments, 3)?;
    let path = Path::parse(arguments.get(2))?;
    let document = open(arguments.get(1), keys, node)?;
    let mut names = path.values(document.json(), node)?.into_iter().map(|json| Reply::bulk(type_of(json)));
    let reply = match () {
        () if !document.exists() => Reply::Null,
        () if path.is_legacy => names.next().unwrap_or(Reply::Null),
        () => Reply::Array(names.collect()),
    };
    Ok(if is_wrapped { Reply::Array(vec![reply]) } else { reply })
}

fn resp(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    inspect((arguments.get(1), &Path::optional(arguments, 0)?, "value"), keys, node, |json| {
        Some(nested(&json.to_value()))
    })
}

fn memory(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    if !arguments.is(1, "MEMORY") || arguments.len() > 4 {
        return Err(Reply::error("ERR JSON.DEBUG MEMORY key [path]").into());
    }
    let size = |json: &Json| Some(Reply::count(measure(&json.to_value()).0));
    let reply = inspect((arguments.get(2), &Path::parse(arguments.get(3))?, "value"), keys, node, size)?;
    Ok(if reply == Reply::Null { Reply::Integer(0) } else { reply })
}

fn strlen(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let of = |json: &Json| Some(Reply::count(primitive(json)?.as_str()?.len()));
    inspect((arguments.get(1), &Path::optional(arguments, 0)?, "string"), keys, node, of)
}

fn objlen(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let of = |json: &Json| json.is_object().then(|| Reply::count(json.object().map_or(0, AwMap::len)));
    inspect((arguments.get(1), &Path::optional(arguments, 0)?, "object"), keys, node, of)
}

fn objkeys(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let names = |json: &Json| Reply::array(json.object().into_iter().flat_map(AwMap::iter).map(|(key, _)| key.clone()));
    inspect((arguments.get(1), &Path::optional(arguments, 0)?, "object"), keys, node, |json| {
        json.is_object().then(|| names(json))
    })
}
