//! Turns the contents of a key into the commands that recreate it.

use replica::ByteString;

use crate::base::error::Error;
use crate::pipeline::group::dump::{Contents, Dump};
use crate::tools::client::{Argv, argv, argv_of};
use crate::tools::copy::{PART_BYTES, Sink};
use crate::types::dump::score_text;
use crate::types::stream::state::{self, State};
use crate::types::stream::{EntryId, group, unpack};

/// The most items that one command adds.
const PAGE_ITEMS: usize = 1_000;

/// Returns the command that sets the expiry time of a hash field.
pub(super) fn expire_field(key: &[u8], field: &[u8], at_ms: &[u8]) -> Argv {
    argv([&b"HPEXPIREAT"[..], key, at_ms, b"FIELDS", b"1", field])
}

/// Returns the commands that set a stream's state, after its entries, which end at `last_entry`.
pub(super) fn stream_state(key: &[u8], state: State, length: u64, last_entry: Option<EntryId>) -> Vec<Argv> {
    if state.is_implied_by(last_entry) {
        return Vec::new();
    }
    let last = last_entry.map_or(state.last, |top| top.max(state.last));
    let create = last_entry.is_none().then(|| argv([&b"XADD"[..], key, b"MAXLEN", b"0", b"0-1", b"", b""]));
    let added = length.saturating_add(state.removed);
    let mut set = argv([&b"XSETID"[..], key]);
    set.extend(argv_of(&format!("{last} ENTRIESADDED {added} MAXDELETEDID {}", state.max_deleted)));
    create.into_iter().chain([set]).collect()
}

fn paged<T>(command: &[u8], key: &[u8], items: &[T], add: impl Fn(&T, &mut Argv)) -> Vec<Argv> {
    let page = |page: &[T]| {
        let mut command = argv([command, key]);
        page.iter().for_each(|item| add(item, &mut command));
        command
    };
    items.chunks(PAGE_ITEMS).map(page).collect()
}

fn stream(key: &[u8], cells: &[(ByteString, ByteString)]) -> Vec<Argv> {
    let mut commands = Vec::new();
    let mut last_entry = None;
    for (ByteString(name), ByteString(value)) in cells {
        if let Some(id) = EntryId::from_name(name) {
            let fields = unpack(value).into_iter().flatten().map(|field| field.0);
            commands.push(argv([&b"XADD"[..], key, id.to_string().as_bytes()]).into_iter().chain(fields).collect());
            last_entry = Some(id);
        } else if let Some(state) = State::decode(value).filter(|_| name == state::NAME) {
            commands.extend(stream_state(key, state, commands.len() as u64, last_entry));
        } else if let Some(note) = group::note_beside_entries(name) {
            commands.push(argv([&b"DOT.IMPORT"[..], key, b"groups", note, value]));
        }
    }
    commands
}

/// Writes a key of a Redis. A stream's cells must be in their order: entries, state, notes.
pub(in crate::tools) fn put_dump(key: &[u8], dump: &Dump, to: &mut dyn Sink) -> Result<(), Error> {
    let commands = match &dump.contents {
        Contents::String(ByteString(value)) => vec![argv([&b"SET"[..], key, value])],
        Contents::Set(all) => paged(b"SADD", key, all, |member, out| out.push(member.0.clone())),
        Contents::List(all) => paged(b"RPUSH", key, all, |element, out| out.push(element.0.clone())),
        Contents::Sorted(all) => {
            paged(b"ZADD", key, all, |(member, score), out| out.extend([score_text(*score).0, member.0.clone()]))
        }
        Contents::Hash(all) => {
            paged(b"HSET", key, all, |(field, value), out| out.extend([field.0.clone(), value.0.clone()]))
        }
        Contents::ExpiringHash(all) => {
            let mut commands =
                paged(b"HSET", key, all, |(field, value, _), out| out.extend([field.0.clone(), value.0.clone()]));
            let expiring = all.iter().filter_map(|(field, _, at_ms)| Some((field, (*at_ms)?.to_string())));
            commands.extend(expiring.map(|(field, at_ms)| expire_field(key, &field.0, at_ms.as_bytes())));
            commands
        }
        Contents::Stream(cells) => stream(key, cells),
        Contents::Json(text) => {
            vec![argv([&b"JSON.SET"[..], key, b"$", crate::types::document::split_state(&text.0).0])]
        }
    };
    let is_in_parts = commands.len() > 1 || commands.iter().flatten().map(Vec::len).sum::<usize>() > PART_BYTES;
    if is_in_parts {
        to.mark_unfinished(key, true)?;
    }
    let expiry = dump.deadline_ms.map(|at_ms| argv([&b"PEXPIREAT"[..], key, at_ms.to_string().as_bytes()]));
    commands.into_iter().chain(expiry).try_for_each(|command| to.put(command))?;
    if is_in_parts { to.mark_unfinished(key, false) } else { Ok(()) }
}
