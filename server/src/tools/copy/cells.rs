//! Turns the pages of a Dotted node, which show every sibling and every type, into commands.
//!
//! A cell with one value becomes a plain Redis command, so a backup without conflicts or documents also loads
//! into a Redis. Everything else becomes `DOT.IMPORT`.

use redis_protocol::resp2::types::OwnedFrame;
use replica::CellKind;

use crate::backup::export::{FIELD_TTL, kind_named};
use crate::base::error::Error;
use crate::tools::client::{Argv, Client, argv, named, number, strings};
use crate::tools::copy::dumps::{expire_field, stream_state};
use crate::tools::copy::pages::{Batch, Pages, cells, has_more};
use crate::tools::copy::{Outcome, Sink, groups};
use crate::types::hyperloglog::{ForRedis, for_redis};
use crate::types::stream::state::{self, State};
use crate::types::stream::{self, EntryId};

/// The most siblings that one `DOT.SET` takes.
const SET_SIBLINGS: usize = 4_096;

/// Copies these keys.
pub(super) fn copy(
    from: &mut Client,
    pages: &Pages,
    batch: &Batch<'_>,
    to: &mut dyn Sink,
    outcome: &mut Outcome,
) -> Result<(), Error> {
    let (keys, first_pages): (Vec<&[u8]>, Vec<&OwnedFrame>) =
        batch.iter().copied().filter(|(key, _)| !to.reserves(key)).unzip();
    for ((key, page), is_wanted) in keys.iter().zip(first_pages).zip(to.should_copy(&keys)?) {
        if is_wanted {
            copy_key(from, pages, key, page, to)?;
            outcome.copied += 1;
        } else {
            outcome.skipped_existing += 1;
        }
    }
    Ok(())
}

fn copy_key(from: &mut Client, pages: &Pages, key: &[u8], first: &OwnedFrame, to: &mut dyn Sink) -> Result<(), Error> {
    let mut key_writer = KeyWriter { key, visible_kind: None, length: 0, last_id: None };
    let mut is_in_parts = false;
    let mut has_groups = false;
    pages.visit_pages(from, key, first, &mut |from, page| {
        let commands = key_writer.commands(from, page)?;
        if (commands.len() > 1 || has_more(page)) && !std::mem::replace(&mut is_in_parts, true) {
            to.mark_unfinished(key, true)?;
        }
        for command in commands {
            if !key_writer.is_optional(&command) {
                to.put(command)?;
                continue;
            }
            // For a Redis. On Dotted the notes that follow replace what these commands write.
            if command[2] == b"groups" && !std::mem::replace(&mut has_groups, true) {
                groups::put_redis_commands(from, pages, key, to)?;
            }
            to.put_optional(command)?;
        }
        Ok(())
    })?;
    if let Some(at_ms) = named(first, "expires").map(number).filter(|at_ms| *at_ms > 0) {
        to.put(argv([&b"PEXPIREAT"[..], key, at_ms.to_string().as_bytes()]))?;
    }
    if is_in_parts { to.mark_unfinished(key, false) } else { Ok(()) }
}

/// Turns the cells of one key into commands.
struct KeyWriter<'k> {
    key: &'k [u8],
    /// The first kind exported, which the key shows. Redis commands would refuse the others.
    visible_kind: Option<CellKind>,
    /// The number of stream entries so far, and the id of the last.
    length: u64,
    last_id: Option<EntryId>,
}

impl KeyWriter<'_> {
    /// Returns whether a command only makes exact what Redis commands have written before it.
    fn is_optional(&self, command: &Argv) -> bool {
        let is_stream = matches!(self.visible_kind, Some(CellKind::Entry | CellKind::Note));
        let is_sketch = |value: &Vec<u8>| matches!(for_redis(std::slice::from_ref(value)), Some(ForRedis::Sketch(_)));
        match &command[..] {
            [name, _, kind, ..] if name == b"DOT.IMPORT" && kind == b"groups" => is_stream,
            [name, _, kind, _, value] if name == b"DOT.IMPORT" && kind == b"string" => is_sketch(value),
            _ => false,
        }
    }

    fn commands(&mut self, from: &mut Client, page: &OwnedFrame) -> Result<Vec<Argv>, Error> {
        let mut commands = Vec::<Argv>::new();
        let mut ttls = Vec::new();
        for cell in cells(page) {
            let cell: Vec<&[u8]> = strings(cell).collect();
            let kind = cell.first().and_then(|kind| kind_named(kind)).filter(|_| cell.len() > 1);
            let kind =
                kind.ok_or_else(|| from.refused(b"DOT.EXPORT", "a cell of a type that this release does not know"))?;
            let is_visible = *self.visible_kind.get_or_insert(kind) == kind;
            match (kind, &cell[..]) {
                (_, [name, field, at_ms]) if *name == FIELD_TTL.as_bytes() => {
                    ttls.push(if is_visible {
                        expire_field(self.key, field, at_ms)
                    } else {
                        argv([&b"DOT.IMPORT"[..], self.key, name, field, at_ms])
                    });
                    continue;
                }
                (CellKind::Entry, [_, state::NAME, value]) if is_visible => {
                    let state = State::decode(value).unwrap_or(State::NONE);
                    commands.extend(stream_state(self.key, state, self.length, self.last_id));
                    continue;
                }
                (CellKind::Value, [_, _, value]) => {
                    if let Some(ForRedis::Sketch(converted)) = for_redis(&[value.to_vec()]) {
                        commands.push(argv([&b"SET"[..], self.key, &converted]));
                        commands.push(argv([&b"DOT.IMPORT"[..], self.key].into_iter().chain(cell)));
                        continue;
                    }
                }
                (CellKind::Entry, _) => {
                    self.length += 1;
                    self.last_id = EntryId::from_name(cell[1]);
                }
                _ => {}
            }

            match (self.plain_command(kind, cell[1], &cell[2..]).filter(|_| is_visible), commands.last_mut()) {
                (Some(mut command), Some(last)) if last[0] == command[0] && kind != CellKind::Entry => {
                    last.extend(command.split_off(2));
                }
                (Some(command), _) => commands.push(command),
                (None, _) => commands.push(argv([&b"DOT.IMPORT"[..], self.key].into_iter().chain(cell))),
            }
        }
        commands.extend(ttls);
        Ok(commands)
    }

    /// The command that writes the cell, if one other than `DOT.IMPORT` can.
    fn plain_command(&self, kind: CellKind, name: &[u8], values: &[&[u8]]) -> Option<Argv> {
        let command =
            |command: &[u8], rest: &[&[u8]]| Some(argv([command, self.key].into_iter().chain(rest.iter().copied())));
        match (kind, values) {
            (CellKind::Value, [value]) => command(b"SET", &[value]),
            (CellKind::Value, [first, others @ ..]) if values.len() <= SET_SIBLINGS => {
                command(b"DOT.SET", &[&[b"-", *first, b"ALSO", others.len().to_string().as_bytes()], others].concat())
            }
            (CellKind::Member, []) => command(b"SADD", &[name]),
            (CellKind::Field, [value]) => command(b"HSET", &[name, value]),
            (CellKind::Score, [score]) => command(b"ZADD", &[score, name]),
            (CellKind::Item, [element]) => command(b"RPUSH", &[element]),
            (CellKind::Entry, [fields]) => {
                let id = EntryId::from_name(name)?.to_string();
                let fields = stream::unpack(fields)?.into_iter().map(|field| field.0);
                Some(command(b"XADD", &[id.as_bytes()])?.into_iter().chain(fields).collect())
            }
            _ => None,
        }
    }
}
