//! Bitmap commands. A bitmap is a string in one cell, so each write edits the value that the coordinator sees.

use std::collections::BTreeMap;
use std::sync::Arc;

use replica::{ByteString, CellId, CellKind, Keys, Operation, Patch, Read};

use crate::access::Access;
use crate::base::resp::{Reply, parse_integer};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::group::dump::Contents;
use crate::pipeline::limits::check_name;
use crate::pipeline::requests::{RequestOptions, found_in, request, try_ask};
use crate::pipeline::session::Session;
use crate::pipeline::spec::access::{self, KeyAccess};
use crate::pipeline::spec::events::Events;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::{Command, KeySpec, ONE_KEY, READ, READ_FAST, WRITE, on_coordinator, on_keys, storing};
use crate::pipeline::step::Step;
use crate::pipeline::values::{winner, with_string};
use crate::pipeline::via::Via;
use crate::types::strings::{clamp_range, patch, range_of, with_part};

const GROUP: &str = "bitmap";

pub(crate) static COMMANDS: &[Command] = &[
    on_coordinator("SETBIT", 4, WRITE, ONE_KEY, GROUP, "Sets or clears one bit.", setbit).takes("key offset bit")
        .with(Flags::READS_STRING)
        .access(KeyAccess::All(Access::BOTH))
        .notifies(Events::IfWritten("setbit")),
    on_keys("GETBIT", 3, READ_FAST, ONE_KEY, GROUP, "Returns one bit.", getbit).takes("key offset"),
    on_keys("BITCOUNT", -2, READ, ONE_KEY, GROUP, "Returns the number of set bits.", bitcount).takes("key [start end [BYTE | BIT]]"),
    on_keys("BITPOS", -3, READ, ONE_KEY, GROUP, "Returns the offset of the first 1 or 0 bit.", bitpos).takes("key bit [start [end [BYTE | BIT]]]"),
    storing("BITOP", -4, KeySpec::Fixed(2, -1, 1), GROUP, "Combines strings bit by bit and stores the result.", bitop).takes("(AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE) destination key .."),
    on_coordinator("BITFIELD", -2, WRITE, ONE_KEY, GROUP, "Reads and writes integers at bit offsets.", bitfield).takes("key [GET encoding offset | SET encoding offset value | INCRBY encoding offset amount | OVERFLOW (WRAP | SAT | FAIL)] ..")
        .with(Flags::READS_STRING)
        .access(KeyAccess::ByArguments(access::of_bitfield))
        .notifies(Events::IfWritten("setbit")),
    on_keys("BITFIELD_RO", -2, READ_FAST, ONE_KEY, GROUP, "Reads integers at bit offsets.", bitfield_ro).takes("key [GET encoding offset] .."),
];

/// The maximum number of distinct source keys of `BITOP`.
const MAX_BITOP_KEYS: usize = 64;

/// Returns the maximum length of a value in bits.
fn max_bits(node: &Host) -> u64 {
    node.config.max_value_bytes.get().saturating_mul(8)
}

/// The maximum length of a Redis string in bits. `GETBIT` accepts offsets up to it, even beyond the value limit here.
const REDIS_MAX_BITS: u64 = 1 << 32;

fn offset(arguments: &Arguments<'_>, at: usize, below: u64) -> Result<usize, Refused> {
    let invalid = || Reply::error("ERR bit offset is not an integer or out of range");
    let offset = parse_integer(arguments.get(at)).and_then(|offset| u64::try_from(offset).ok());
    let offset = offset.filter(|offset| *offset < below).ok_or_else(invalid)?;
    usize::try_from(offset).map_err(|_| invalid().into())
}

/// Refuses a write that would end after this many bits, if that is beyond the limit of a value.
fn check_end(end_bits: u64, node: &Host) -> Result<(), Reply> {
    if end_bits <= max_bits(node) {
        return Ok(());
    }
    Err(Reply::error(format!(
        "ERR bit offset is not an integer or out of range: a value has at most {} bytes (max-value-bytes), so the last offset is {}",
        node.config.max_value_bytes.get(),
        max_bits(node) - 1
    )))
}

fn bit(value: &[u8], at: usize) -> bool {
    value.get(at / 8).is_some_and(|byte| byte >> (7 - at % 8) & 1 == 1)
}

fn byte_at(value: Option<&[u8]>, at: usize) -> u8 {
    value.and_then(|value| value.get(at)).copied().unwrap_or(0)
}

fn set_bit(value: &mut [u8], at: usize, to: bool) {
    let mask = 1 << (7 - at % 8);
    if to {
        value[at / 8] |= mask;
    } else {
        value[at / 8] &= !mask;
    }
}

fn setbit(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let at = offset(arguments, 2, max_bits(node).max(REDIS_MAX_BITS))?;
    check_end(at as u64 + 1, node)?;
    let to = match arguments.get(3) {
        b"0" => false,
        b"1" => true,
        _ => return Err(Reply::error("ERR bit is not an integer or out of range").into()),
    };
    let mut byte = [with_string(keys, arguments.get(1), |value| byte_at(value, at / 8))?];
    let before = bit(&byte, at % 8);
    set_bit(&mut byte, at % 8, to);
    patch(keys, arguments.get(1), Patch::at(at / 8, &byte), node)?;
    Ok(Reply::Integer(before.into()))
}

fn getbit(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    match offset(arguments, 2, max_bits(node).max(REDIS_MAX_BITS)) {
        Ok(at) => {
            with_part(arguments, via, node, move |value| Reply::Integer(bit(value.unwrap_or_default(), at).into()))
        }
        Err(refused) => refused.into_step(node),
    }
}

/// An inclusive range of bytes or bits.
#[derive(Clone, Copy)]
struct Span {
    from: i64,
    to: i64,
    in_bits: bool,
}

impl Span {
    /// `[start [end [BYTE | BIT]]]`, from this argument on.
    fn parse(arguments: &Arguments<'_>, at: usize) -> Result<Self, Refused> {
        let in_bits = match (arguments.len() - at, arguments.keyword(at + 2).as_str()) {
            (0..=2, _) | (3, "BYTE") => false,
            (3, "BIT") => true,
            _ => return Err(Reply::syntax_error().into()),
        };
        let integer_or =
            |at: usize, default: i64| if at < arguments.len() { arguments.integer(at) } else { Ok(default) };
        Ok(Self { from: integer_or(at, 0)?, to: integer_or(at + 1, -1)?, in_bits })
    }

    /// Converts the range into bit offsets, limited to the value by `clamp`.
    fn bits(self, value: &[u8], clamp: fn(usize, i64, i64) -> std::ops::Range<usize>) -> std::ops::Range<usize> {
        if self.in_bits {
            return clamp(value.len() * 8, self.from, self.to);
        }
        let bytes = clamp(value.len(), self.from, self.to);
        bytes.start * 8..bytes.end * 8
    }
}

fn bitcount(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    match Span::parse(arguments, 2) {
        Ok(span) => with_part(arguments, via, node, move |value| {
            let value = value.unwrap_or_default();
            let bits = span.bits(value, range_of);
            let first = bits.start.div_ceil(8);
            let last = bits.end / 8;
            if first >= last {
                return Reply::count(bits.filter(|at| bit(value, *at)).count());
            }
            let whole: u32 = value[first..last].iter().map(|byte| byte.count_ones()).sum();
            let edges = (bits.start..first * 8).chain(last * 8..bits.end).filter(|at| bit(value, *at)).count();
            Reply::count(whole as usize + edges)
        }),
        Err(refused) => refused.into_step(node),
    }
}

fn bitpos(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let wanted = match parse_integer(arguments.get(2)) {
        Some(0) => false,
        Some(1) => true,
        Some(_) => return Reply::error("ERR The bit argument must be 1 or 0.").into(),
        None => return Reply::not_an_integer().into(),
    };
    let has_end = arguments.len() > 4;
    match Span::parse(arguments, 3) {
        Ok(span) => with_part(arguments, via, node, move |value| {
            let Some(value) = value else { return Reply::Integer(if wanted { -1 } else { 0 }) };
            let bits = span.bits(value, clamp_range);
            let end = bits.end;
            let is_empty = bits.is_empty();
            // Skip whole bytes that lack the bit.
            let skipped_byte = if wanted { 0 } else { u8::MAX };
            let mut at = bits.start;
            while at < end {
                if at % 8 == 0 && at + 8 <= end && value[at / 8] == skipped_byte {
                    at += 8;
                } else if bit(value, at) == wanted {
                    return Reply::count(at);
                } else {
                    at += 1;
                }
            }
            // Zeros follow the last byte, unless the client gave an end.
            if !wanted && !has_end && !is_empty { Reply::count(value.len() * 8) } else { Reply::Integer(-1) }
        }),
        Err(refused) => refused.into_step(node),
    }
}

/// The bits that the sources of `BITOP` have in one byte.
#[derive(Default)]
struct Bits {
    in_first: u8,
    in_others: u8,
    in_any: u8,
    in_several: u8,
    in_odd_number: u8,
    lacking_in_any: u8,
}

impl Bits {
    /// Adds the byte of a key that is named this many times.
    fn add(&mut self, byte: u8, times: usize, is_first: bool) {
        let only_if = |condition: bool| if condition { byte } else { 0 };
        self.in_first |= only_if(is_first);
        self.in_others |= only_if(!is_first || times > 1);
        self.in_several |= (self.in_any & byte) | only_if(times > 1);
        self.in_any |= byte;
        self.in_odd_number ^= only_if(times % 2 == 1);
        self.lacking_in_any |= !byte;
    }
}

fn bitop(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let operation = arguments.keyword(1);
    let combine: fn(&Bits) -> u8 = match operation.as_str() {
        "AND" => |bits| !bits.lacking_in_any,
        "OR" => |bits| bits.in_any,
        "XOR" => |bits| bits.in_odd_number,
        "ONE" => |bits| bits.in_any & !bits.in_several,
        "DIFF" | "DIFF1" | "ANDOR" if arguments.len() < 5 => {
            return Reply::error(format!("ERR BITOP {operation} must be called with at least two source keys.")).into();
        }
        "DIFF" => |bits| bits.in_first & !bits.in_others,
        "DIFF1" => |bits| !bits.in_first & bits.in_others,
        "ANDOR" => |bits| bits.in_first & bits.in_others,
        "NOT" if arguments.len() == 4 => |bits| !bits.in_first,
        "NOT" => return Reply::error("ERR BITOP NOT must be called with a single source key.").into(),
        _ => return Reply::syntax_error().into(),
    };
    if let Some(refused) = arguments.skip(2).find_map(|key| check_name(node, key).err()) {
        return refused.into();
    }
    let read = |key| request(session, node, key, Operation::Read(Read::Cells(vec![CellId::value()])));
    // Each key is read and combined once, however often it is named.
    let mut distinct = BTreeMap::<&[u8], usize>::new();
    for key in arguments.skip(3) {
        *distinct.entry(key).or_default() += 1;
    }
    if distinct.len() > MAX_BITOP_KEYS {
        return Reply::error(format!("ERR BITOP takes up to {MAX_BITOP_KEYS} different keys")).into();
    }
    let (requests, uses): (_, Vec<(usize, bool)>) =
        distinct.into_iter().map(|(key, times)| (read(key), (times, key == arguments.get(3)))).unzip();
    let to = arguments.get(2).to_vec();
    let options = RequestOptions::of(session);
    try_ask(requests, move |answers, node| {
        if found_in(&answers).any(|found| found.kind.is_some_and(|kind| kind != CellKind::Value)) {
            return Reply::wrong_type().into();
        }
        let values = found_in(&answers).map(|found| winner(found, &CellId::value()).unwrap_or_default());
        let values: Vec<Vec<u8>> = values.collect();
        let len = values.iter().map(Vec::len).max().unwrap_or(0);
        let result = (0..len).map(|index| {
            let mut bits = Bits::default();
            for (value, (times, is_first)) in values.iter().zip(&uses) {
                bits.add(value.get(index).copied().unwrap_or(0), *times, *is_first);
            }
            combine(&bits)
        });
        let result: Vec<u8> = result.collect();
        // An empty result removes the key.
        let contents = if len == 0 { Contents::Set(Vec::new()) } else { Contents::String(ByteString(result)) };
        options.store(&to, "set", contents, len, node)
    })
}

/// The handling of an integer that does not fit its width.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy)]
enum Action {
    Get,
    Set(i64, Overflow),
    Add(i64, Overflow),
}

/// One part of a BITFIELD.
#[derive(Clone, Copy)]
struct Field {
    signed: bool,
    width: u32,
    at: usize,
    action: Action,
}

impl Field {
    fn parse_all(arguments: &Arguments<'_>, node: &Host) -> Result<Vec<Self>, Refused> {
        let mut fields = Vec::new();
        let mut overflow = Overflow::Wrap;
        let mut at = 2;
        while at < arguments.len() {
            let word = arguments.keyword(at);
            let arity = match word.as_str() {
                "OVERFLOW" => 1,
                "GET" => 2,
                _ => 3,
            };
            if at + arity >= arguments.len() {
                return Err(Reply::syntax_error().into());
            }
            if word == "OVERFLOW" {
                overflow = match arguments.keyword(at + 1).as_str() {
                    "WRAP" => Overflow::Wrap,
                    "SAT" => Overflow::Saturate,
                    "FAIL" => Overflow::Fail,
                    _ => return Err(Reply::error("ERR Invalid OVERFLOW type specified").into()),
                };
                at += 2;
                continue;
            }
            let (signed, width) = Self::parse_kind(&arguments.text(at + 1))?;
            let bit_offset = Self::parse_offset(&arguments.text(at + 2), width, node)?;
            let action = match word.as_str() {
                "GET" => Action::Get,
                "SET" => Action::Set(arguments.integer(at + 3)?, overflow),
                "INCRBY" => Action::Add(arguments.integer(at + 3)?, overflow),
                _ => return Err(Reply::syntax_error().into()),
            };
            fields.push(Self { signed, width, at: bit_offset, action });
            at += arity + 1;
        }
        Ok(fields)
    }

    fn parse_kind(text: &str) -> Result<(bool, u32), Refused> {
        let invalid =
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.";
        let signed = text.starts_with('i');
        let width = text.strip_prefix(['i', 'u']).and_then(|width| parse_integer(width.as_bytes()));
        let width = width.and_then(|width| u32::try_from(width).ok());
        let max_width = if signed { 64 } else { 63 };
        let width = width.filter(|width| (1..=max_width).contains(width)).ok_or_else(|| Reply::error(invalid))?;
        Ok((signed, width))
    }

    fn parse_offset(text: &str, width: u32, node: &Host) -> Result<usize, Refused> {
        let invalid = || Reply::error("ERR bit offset is not an integer or out of range");
        let (text, unit) = text.strip_prefix('#').map_or((text, 1), |text| (text, u64::from(width)));
        let start = parse_integer(text.as_bytes()).and_then(|place| u64::try_from(place).ok());
        let start = start.and_then(|place| place.checked_mul(unit));
        let start = start.filter(|place| *place < max_bits(node).max(REDIS_MAX_BITS)).ok_or_else(invalid)?;
        check_end(start + u64::from(width), node)?;
        usize::try_from(start).map_err(|_| invalid().into())
    }

    fn get(self, value: &[u8]) -> i64 {
        let bits = (self.at..self.end()).fold(0_u64, |bits, at| bits << 1 | u64::from(bit(value, at)));
        if self.signed && self.width < 64 && bits >> (self.width - 1) & 1 == 1 {
            (bits | u64::MAX << self.width) as i64
        } else {
            bits as i64
        }
    }

    /// Returns the bit offset after the field.
    fn end(self) -> usize {
        self.at + self.width as usize
    }

    /// Returns the offsets of the bytes that it touches.
    fn bytes(self) -> std::ops::Range<usize> {
        self.at / 8..self.end().div_ceil(8)
    }

    fn put(self, value: &mut [u8], number: i64) {
        for (shift, at) in (self.at..self.end()).rev().enumerate() {
            set_bit(value, at, number >> shift & 1 == 1);
        }
    }

    fn range(self) -> (i128, i128) {
        debug_assert!((1..=64).contains(&self.width), "a field has 1 to 64 bits");
        let values = 1_i128 << self.width;
        if self.signed { (-(values / 2), values / 2 - 1) } else { (0, values - 1) }
    }

    /// Applies the overflow rule to a sum. Returns `None` if the operation fails.
    fn fit(self, sum: i128, overflow: Overflow) -> Option<i64> {
        let (least, greatest) = self.range();
        if (least..=greatest).contains(&sum) {
            return Some(sum as i64);
        }
        match overflow {
            Overflow::Fail => None,
            Overflow::Saturate => Some(if sum < least { least as i64 } else { greatest as i64 }),
            Overflow::Wrap => {
                let values = greatest - least + 1;
                Some(((sum - least).rem_euclid(values) + least) as i64)
            }
        }
    }
}

fn bitfield(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let fields = Field::parse_all(arguments, node)?;
    let (len, mut bytes) = with_string(keys, arguments.get(1), |value| {
        let used = fields.iter().flat_map(|field| field.bytes()).map(|at| (at, byte_at(value, at)));
        (value.map_or(0, <[u8]>::len), used.collect::<BTreeMap<usize, u8>>())
    })?;
    // Grow the value for every write, even one that then fails on overflow.
    let written = fields.iter().filter(|field| !matches!(field.action, Action::Get));
    let end = written.map(|field| field.bytes().end).max().unwrap_or(0);
    let mut writes = if end > len { Patch::at(end, b"") } else { Patch::default() };
    let mut replies = Vec::with_capacity(fields.len());
    for field in fields {
        let offsets = field.bytes();
        let mut value: Vec<u8> = offsets.clone().map(|at| bytes[&at]).collect();
        let field = Field { at: field.at % 8, ..field };
        let before = field.get(&value);
        let (to, result) = match field.action {
            Action::Get => (None, Some(before)),
            Action::Set(number, overflow) => {
                // For an unsigned field, a negative number wraps to a large one, as in Redis.
                let number = if field.signed { number.into() } else { (number as u64).into() };
                let fits = field.fit(number, overflow);
                (fits, fits.map(|_| before))
            }
            Action::Add(by, overflow) => {
                let sum = field.fit(i128::from(before) + i128::from(by), overflow);
                (sum, sum)
            }
        };
        if let Some(to) = to {
            field.put(&mut value, to);
            writes.push(offsets.start, &value);
            bytes.extend(offsets.zip(value));
        }
        replies.push(result.into());
    }
    if !writes.is_empty() {
        patch(keys, arguments.get(1), writes, node)?;
    }
    Ok(Reply::Array(replies))
}

fn bitfield_ro(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    match Field::parse_all(arguments, node) {
        Ok(fields) if fields.iter().any(|field| !matches!(field.action, Action::Get)) => {
            Reply::error("ERR BITFIELD_RO only supports the GET subcommand").into()
        }
        Ok(fields) => with_part(arguments, via, node, move |value| {
            let value = value.unwrap_or_default();
            Reply::Array(fields.iter().map(|field| Reply::Integer(field.get(value))).collect())
        }),
        Err(refused) => refused.into_step(node),
    }
}
