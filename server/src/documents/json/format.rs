//! The `FORMAT` of values in commands and replies.

use serde_json::{Map, Number, Value};

use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::types::document::limits::parse_json;

/// The form of a value in a reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// JSON.
    Text,
    /// RESP3 for a scalar, and JSON for a container.
    Shallow,
    /// RESP3.
    Expanded,
}

impl Format {
    /// Parses a format. `text` is the name that the command has for [`Self::Text`].
    pub(crate) fn parse(name: &str, text: &str) -> Result<Self, Reply> {
        match name {
            "EXPAND" => Ok(Self::Expanded),
            "EXPAND1" => Ok(Self::Shallow),
            _ if name == text => Ok(Self::Text),
            _ => Err(Reply::error("ERR wrong reply format")),
        }
    }

    pub(super) fn needs_resp3() -> Reply {
        Reply::error("ERR FORMAT argument is not supported on RESP2")
    }

    pub(crate) fn reply(self, value: &Value) -> Reply {
        match (self, value) {
            (Self::Text, _) | (Self::Shallow, Value::Array(_) | Value::Object(_)) => Reply::bulk(value.to_string()),
            (_, Value::Null) => Reply::Null,
            (_, Value::Bool(value)) => Reply::Boolean(*value),
            (_, Value::Number(it)) => {
                it.as_i64().map_or(Reply::Double(it.as_f64().unwrap_or_default()), Reply::Integer)
            }
            (_, Value::String(string)) => Reply::copied(string.as_bytes()),
            (_, Value::Array(all)) => Reply::Array(all.iter().map(|element| self.reply(element)).collect()),
            (_, Value::Object(all)) => {
                Reply::map(all.iter().map(|(key, it)| (Reply::copied(key.as_bytes()), self.reply(it))))
            }
        }
    }
}

/// Returns a value as `JSON.RESP` does: a container is an array that starts with its bracket.
pub(crate) fn nested(value: &Value) -> Reply {
    let container =
        |bracket, items: Vec<Reply>| Reply::Array([Reply::status(bracket)].into_iter().chain(items).collect());
    match value {
        Value::Bool(value) => Reply::status(if *value { "true" } else { "false" }),
        Value::Array(all) => container("[", all.iter().map(nested).collect()),
        Value::Object(all) => {
            container("{", all.iter().flat_map(|(key, it)| [Reply::copied(key.as_bytes()), nested(it)]).collect())
        }
        scalar => Format::Expanded.reply(scalar),
    }
}

/// Parses the value that is a command's third argument, in the format that its options name. Returns the other options too.
pub(super) fn value_and_options(arguments: &Arguments<'_>, node: &Host) -> Result<(Value, Vec<String>), Reply> {
    let mut options: Vec<String> = (4..arguments.len()).map(|at| arguments.keyword(at)).collect();
    let format = options.iter().position(|word| word == "FORMAT").filter(|at| at + 1 < options.len());
    let format = format.and_then(|at| options.drain(at..at + 2).next_back());
    let value = match format.as_deref() {
        None | Some("JSON" | "STRING") => parse_json(arguments.get(3), node)?,
        // As in RedisJSON, the value is the first member of the document.
        Some("BSON") => {
            let first = bson_members(&mut arguments.get(3), 0)
                .ok_or_else(|| Reply::error("ERR invalid or unsupported BSON"))?;
            parse_json(first.into_iter().next().unwrap_or_default().1.to_string().as_bytes(), node)?
        }
        Some(_) => return Err(Reply::error("ERR wrong format")),
    };
    Ok((value, options))
}

fn take<const N: usize>(from: &mut &[u8]) -> Option<[u8; N]> {
    from.split_off(..N)?.try_into().ok()
}

/// Reads a BSON document whose types JSON has too.
fn bson_members(from: &mut &[u8], depth: u16) -> Option<Vec<(String, Value)>> {
    let len = (u32::from_le_bytes(take(from)?) as usize).checked_sub(4).filter(|_| depth <= crdt::MAX_DEPTH)?;
    let (from, mut members) = (&mut from.split_off(..len)?.strip_suffix(&[0])?, Vec::new());
    let string = |bytes: &[u8]| String::from_utf8(bytes.strip_suffix(&[0])?.to_vec()).ok();
    while let Some([kind]) = take(from) {
        let key = string(from.split_off(..=from.iter().position(|byte| *byte == 0)?)?)?;
        let value = match kind {
            0x01 => Number::from_f64(f64::from_le_bytes(take(from)?))?.into(),
            0x02 => take(from).and_then(|len| string(from.split_off(..u32::from_le_bytes(len) as usize)?))?.into(),
            0x03 => Map::from_iter(bson_members(from, depth + 1)?).into(),
            0x04 => bson_members(from, depth + 1)?.into_iter().map(|(_, element)| element).collect(),
            0x08 => (take(from)? == [1]).into(),
            0x0a => Value::Null,
            0x10 => i32::from_le_bytes(take(from)?).into(),
            0x12 => i64::from_le_bytes(take(from)?).into(),
            _ => return None,
        };
        members.push((key, value));
    }
    Some(members)
}
