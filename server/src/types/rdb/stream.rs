//! Streams in the RDB format, with their consumer groups.

use std::collections::BTreeMap;
use std::io::Read;

use replica::ByteString;

use crate::base::cold;
use crate::pipeline::group::dump::Contents;
use crate::types::rdb::input::Input;
use crate::types::rdb::{Parsed, Unreadable, packed};
use crate::types::stream::group::{Activity, Delivery, Notes, beside_entries};
use crate::types::stream::progress::Marks;
use crate::types::stream::state::{self, State};
use crate::types::stream::{EntryId, pack};

const INVALID: Unreadable = Unreadable::Damaged("a stream is invalid");

/// The types from which a stream has counters, the times of deliveries to consumers, idempotent producers, and pending
/// entries without a consumer.
const COUNTERS: u8 = 19;
const ACTIVE_TIMES: u8 = 21;
const PRODUCERS: u8 = 26;
const RELEASED: u8 = 27;

/// The flags of an entry.
const DELETED: i64 = 1;
pub(super) const SAME_FIELDS: i64 = 2;

fn id(input: &mut Input<impl Read>) -> Parsed<EntryId> {
    Ok(EntryId { ms: input.length()?, seq: input.length()? })
}

fn raw_id(input: &mut Input<impl Read>) -> Parsed<EntryId> {
    EntryId::from_name(&input.array::<16>()?).ok_or(INVALID)
}

pub(crate) fn read<R: Read>(kind: u8, input: &mut Input<R>) -> Parsed<Contents> {
    let entries: BTreeMap<EntryId, ByteString> = cold::collect(input.repeated(node)?.into_iter().flatten());
    // Redis checks neither the length nor the last id against the entries, and some of its releases wrote wrong ones.
    input.length()?;
    let mut state = State { last: id(input)?, ..State::NONE };
    if kind >= COUNTERS {
        id(input)?;
        state.max_deleted = id(input)?;
        state.removed = input.length()?.saturating_sub(entries.len() as u64);
    }
    let top = entries.last_key_value().map(|(id, _)| *id);
    if entries.contains_key(&EntryId::MIN) {
        return Err(INVALID);
    }
    let mut notes = Notes::default();
    if !input.repeated(|input| group(kind, input, &mut notes))?.is_empty() {
        notes.has_groups();
    }
    if kind >= PRODUCERS {
        input.skip_lengths(2)?;
        input.repeated(|input| {
            input.string().and_then(|_| input.repeated(|input| input.string().and_then(|_| id(input))))
        })?;
        input.skip_lengths(2)?;
    }
    let state_cell = (!state.is_implied_by(top)).then(|| (ByteString::from(state::NAME), state.encode()));
    let entries = entries.into_iter().map(|(id, fields)| (id.name(), fields));
    let notes = notes.into_cells().into_iter().map(|(name, value)| (beside_entries(&name.0), value));
    Ok(Contents::Stream(entries.chain(state_cell).chain(notes).collect()))
}

/// Reads the entries of one node. Their ids are relative to the node's, and most share its field names.
fn node(input: &mut Input<impl Read>) -> Parsed<Vec<(EntryId, ByteString)>> {
    let base = EntryId::from_name(&input.string()?).ok_or(INVALID)?;
    let items = packed::listpack(input)?;
    let rest = &mut &items[..];
    let number = |rest: &mut &[ByteString]| packed::integer(rest.split_off_first().ok_or(INVALID)?);
    let size = |number: i64| usize::try_from(number).map_err(|_| INVALID);
    // The numbers of live and deleted entries, the shared names, and a 0.
    number(rest)?;
    number(rest)?;
    let count = size(number(rest)?)?;
    let names = rest.split_off(..count).ok_or(INVALID)?;
    number(rest)?;
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let flags = number(rest)?;
        let ms = base.ms.wrapping_add_signed(number(rest)?);
        let id = EntryId { ms, seq: base.seq.wrapping_add_signed(number(rest)?) };
        let fields: Vec<ByteString> = if flags & SAME_FIELDS > 0 {
            let values = rest.split_off(..names.len()).ok_or(INVALID)?;
            input.charge(names.iter().map(|name| name.0.len() as u64).sum())?;
            names.iter().zip(values).flat_map(|(name, value)| [name.clone(), value.clone()]).collect()
        } else {
            let count = size(number(rest)?)?.saturating_mul(2);
            rest.split_off(..count).ok_or(INVALID)?.to_vec()
        };
        number(rest)?;
        entries.extend((flags & DELETED == 0).then(|| (id, pack(&fields).into())));
    }
    Ok(entries)
}

fn group<R: Read>(kind: u8, input: &mut Input<R>, notes: &mut Notes) -> Parsed<()> {
    let name = input.string()?;
    let last = id(input)?;
    let read = if kind >= COUNTERS { Some(input.length()?).filter(|read| *read != u64::MAX) } else { None };
    notes.marks(&name, Marks::note_for_import(last, read));
    // An entry that no consumer holds goes to one with an empty name.
    let delivery = |input: &mut Input<R>| {
        input.charge(name.len() as u64)?;
        let id = raw_id(input)?;
        Ok((id, Delivery { at_ms: input.u64_le()?, times: input.length()?, consumer: ByteString::default() }))
    };
    let mut pending: BTreeMap<EntryId, Delivery> = cold::collect(input.repeated(delivery)?);
    input.repeated(|input| {
        let consumer = input.string()?;
        let seen_ms = input.u64_le()?;
        let active_ms = Some(if kind >= ACTIVE_TIMES { input.u64_le()? } else { seen_ms }).filter(|ms| *ms != u64::MAX);
        notes.activity(&name, &consumer, Activity { seen_ms, active_ms });
        input.charge(name.len() as u64)?;
        input.repeated(|input| {
            pending.get_mut(&raw_id(input)?).ok_or(INVALID)?.consumer = consumer.clone().into();
            input.charge(consumer.len() as u64)
        })
    })?;
    if kind >= RELEASED {
        input.repeated(raw_id)?;
    }
    pending.iter().for_each(|(id, delivery)| notes.delivery(&name, *id, delivery));
    Ok(())
}
