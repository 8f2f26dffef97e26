//! The conditions of `SET` and `DELEX` on a string's value, and the digests that stand for values.

use std::sync::Arc;

use replica::{CellKind, Keys, Write};
use xxhash_rust::xxh3::xxh3_64;

use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::Done;
use crate::pipeline::values::with_string;

const DIGEST_BYTES: usize = 16;

pub(super) fn digest_of(value: &[u8]) -> String {
    format!("{:016x}", xxh3_64(value))
}

/// `IFEQ`, `IFNE`, `IFDEQ` or `IFDNE`.
#[derive(Clone, Copy)]
pub(super) struct Comparison {
    wants_equal: bool,
    is_by_digest: bool,
    /// The position of the value or digest.
    operand: usize,
}

impl Comparison {
    pub(crate) fn at(arguments: &Arguments<'_>, at: usize) -> Option<Self> {
        let (wants_equal, is_by_digest) = match arguments.short_keyword(at).as_str() {
            "IFEQ" => (true, false),
            "IFNE" => (false, false),
            "IFDEQ" => (true, true),
            "IFDNE" => (false, true),
            _ => return None,
        };
        (at + 1 < arguments.len()).then_some(Self { wants_equal, is_by_digest, operand: at + 1 })
    }

    /// An absent key equals nothing.
    pub(crate) fn holds(self, value: Option<&[u8]>, arguments: &Arguments<'_>) -> Result<bool, Reply> {
        let operand = arguments.get(self.operand);
        let is_equal = match value {
            None => false,
            Some(value) if !self.is_by_digest => value == operand,
            Some(_) if operand.len() != DIGEST_BYTES => {
                return Err(Reply::error("ERR must be exactly 16 hexadecimal characters"));
            }
            Some(value) => digest_of(value).as_bytes().eq_ignore_ascii_case(operand),
        };
        Ok(is_equal == self.wants_equal)
    }
}

pub(super) fn delex(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let key = arguments.get(1);
    let is_wanted = match (arguments.len(), keys.size(key)?.0) {
        (2 | 4, None) => false,
        (2, _) => true,
        (4, Some(CellKind::Value)) => {
            let unknown = || Reply::error("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
            let comparison = Comparison::at(arguments, 2).ok_or_else(unknown)?;
            with_string(keys, key, |value| comparison.holds(value, arguments))??
        }
        (4, _) => return Err(Reply::error("ERR Key should be of string type if conditions are specified").into()),
        _ => return Err(Reply::wrong_number_of_arguments("delex").into()),
    };
    if is_wanted {
        keys.apply(key, &Write::RemoveKey)?;
    }
    Ok(Reply::Integer(is_wanted.into()))
}
