//! The values of modules. Those of RedisJSON are read, and others skipped.

use std::io::Read;

use serde_json::Value;

use crate::types::rdb::input::Input;
use crate::types::rdb::{Parsed, Unreadable};

/// A value that a module has saved.
enum Saved {
    Integer(u64),
    Float(f64),
    String(Vec<u8>),
}

/// Returns the name in a module's id: nine characters of six bits, before ten bits of its version.
fn name_of(id: u64) -> [u8; 9] {
    const CHARACTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    std::array::from_fn(|at| CHARACTERS[(id >> (58 - 6 * at) & 63) as usize])
}

/// Reads a module's id and its tagged values. Returns the JSON of a RedisJSON key.
pub(crate) fn read(input: &mut Input<impl Read>) -> Parsed<Option<Vec<u8>>> {
    let id = input.length()?;
    let (is_json, mut all) = (name_of(id) == *b"ReJSON-RL", Vec::new());
    loop {
        let saved = match input.length()? {
            0 => break,
            1 | 2 => Saved::Integer(input.length()?),
            3 => Saved::Float(f32::from_le_bytes(input.array()?).into()),
            4 => Saved::Float(f64::from_le_bytes(input.array()?)),
            5 => Saved::String(input.string()?),
            _ => return Err(Unreadable::Damaged("a module's value has an unknown tag")),
        };
        if is_json {
            input.charge(size_of::<Saved>() as u64)?;
            all.push(saved);
        }
    }
    let mut all = all.into_iter();
    Ok(match (id & 1_023, all.as_slice()) {
        (0, _) => tree(&mut all, 0).map(|value| value.to_string().into_bytes()),
        (2 | 3, [Saved::String(text), ..]) => Some(text.clone()),
        _ => None,
    })
}

/// Reads a value of RedisJSON 1: the number of its type, and its contents.
fn tree(from: &mut impl Iterator<Item = Saved>, depth: u16) -> Option<Value> {
    let Saved::Integer(kind) = from.next().filter(|_| depth <= crdt::MAX_DEPTH)? else { return None };
    if kind == 1 {
        return Some(Value::Null);
    }
    Some(match (kind, from.next()?) {
        (2, Saved::String(text)) => String::from_utf8(text).ok()?.into(),
        (4, Saved::Float(number)) => serde_json::Number::from_f64(number)?.into(),
        (8, Saved::Integer(number)) => number.cast_signed().into(),
        (16, Saved::String(digit)) => (digit.first() == Some(&b'1')).into(),
        (32, Saved::Integer(len)) => {
            let member = |_| match (from.next()?, from.next()?) {
                (Saved::Integer(128), Saved::String(key)) => {
                    Some((String::from_utf8(key).ok()?, tree(from, depth + 1)?))
                }
                _ => None,
            };
            Value::Object((0..len).map(member).collect::<Option<_>>()?)
        }
        (64, Saved::Integer(len)) => Value::Array((0..len).map(|_| tree(from, depth + 1)).collect::<Option<_>>()?),
        _ => return None,
    })
}
