//! Writes a stream with its consumer groups.

use std::collections::BTreeMap;

use replica::ByteString;

use crate::keyspace::rdb::output::Output;
use crate::keyspace::rdb::stream::SAME_FIELDS;
use crate::keyspace::stream::group::{self, Delivery, Note};
use crate::keyspace::stream::state::{self, State};
use crate::keyspace::stream::{EntryId, unpack};

/// A node ends at the entry that takes it to one of these sizes.
const NODE_ENTRIES: usize = 100;
const NODE_BYTES: usize = 4_096;

type Entry = (EntryId, Vec<ByteString>);

#[derive(Default)]
struct Listpack {
    items: Vec<u8>,
    count: usize,
}

impl Listpack {
    /// Appends an item, and its length, which Redis reads backwards in groups of seven bits.
    fn push(&mut self, head: &[u8], body: &[u8]) {
        self.items.extend(head.iter().chain(body));
        self.count += 1;
        let length = head.len() + body.len();
        let groups = 1 + [128, 16_383, 2_097_151, 268_435_455].iter().filter(|from| length >= **from).count();
        let group = |at: usize| (length >> (7 * at) & 127) as u8 | if at + 1 < groups { 128 } else { 0 };
        self.items.extend((0..groups).rev().map(group));
    }

    fn number(&mut self, number: i64) {
        match (u8::try_from(number), i16::try_from(number)) {
            (Ok(small @ ..128), _) => self.push(&[small], &[]),
            (_, Ok(short)) => self.push(&[0xf1], &short.to_le_bytes()),
            _ => self.push(&[0xf4], &number.to_le_bytes()),
        }
    }

    fn text(&mut self, ByteString(text): &ByteString) {
        match text.len() {
            length @ ..64 => self.push(&[0x80 | length as u8], text),
            length @ 64..4_096 => self.push(&(0xe000 | length as u16).to_be_bytes(), text),
            length => self.push(&[&[0xf0][..], &(length as u32).to_le_bytes()].concat(), text),
        }
    }

    fn into_bytes(self) -> Vec<u8> {
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        [&(self.items.len() as u32 + 7).to_le_bytes()[..], &count.to_le_bytes(), &self.items, &[0xff]].concat()
    }
}

/// Encodes entries relative to the first, whose field names the others may share.
fn node(entries: &[Entry]) -> Vec<u8> {
    let (base, first) = &entries[0];
    let names = || first.iter().step_by(2);
    let mut pack = Listpack::default();
    [entries.len(), 0, first.len() / 2].into_iter().for_each(|count| pack.number(count as i64));
    names().for_each(|name| pack.text(name));
    pack.number(0);
    for (id, fields) in entries {
        let before = pack.count;
        let has_same_names = fields.iter().step_by(2).eq(names());
        pack.number(if has_same_names { SAME_FIELDS } else { 0 });
        pack.number(id.ms.wrapping_sub(base.ms) as i64);
        pack.number(id.seq.wrapping_sub(base.seq) as i64);
        if has_same_names {
            fields.iter().skip(1).step_by(2).for_each(|value| pack.text(value));
        } else {
            pack.number(fields.len() as i64 / 2);
            fields.iter().for_each(|item| pack.text(item));
        }
        pack.number((pack.count - before) as i64);
    }
    pack.into_bytes()
}

#[derive(Default)]
struct Group {
    /// The last delivered id, and the number of entries read.
    progress: Option<(EntryId, Option<u64>)>,
    /// The last time that each consumer was seen, and its pending entries.
    consumers: BTreeMap<Vec<u8>, (u64, Vec<EntryId>)>,
    pending: BTreeMap<EntryId, Delivery>,
}

fn id(id: EntryId, out: &mut Output) {
    out.length(id.ms);
    out.length(id.seq);
}

/// Writes the cells of [`Contents::Stream`](crate::keyspace::dump::Contents::Stream).
pub(super) fn write(cells: &[(ByteString, ByteString)], with_counters: bool, out: &mut Output) {
    let (mut nodes, mut node_bytes) = (Vec::<Vec<Entry>>::new(), 0);
    let mut state = State::NONE;
    let mut groups = BTreeMap::<&[u8], Group>::new();
    for (ByteString(name), ByteString(value)) in cells {
        if let Some(entry) = EntryId::from_name(name).zip(unpack(value)) {
            match nodes.last_mut().filter(|last| last.len() < NODE_ENTRIES && node_bytes < NODE_BYTES) {
                Some(last) => last.push(entry),
                None => {
                    nodes.push(vec![entry]);
                    node_bytes = 0;
                }
            }
            node_bytes += value.len();
        } else if name == state::NAME {
            state = State::decode(value).unwrap_or(state);
        } else if let Some((name, note)) = group::note_beside_entries(name).and_then(|name| Note::decode(name, value)) {
            let group = groups.entry(name).or_default();
            match note {
                Note::Progress { last, read, .. } => group.progress = Some((last, read)),
                Note::Consumer(consumer, seen_ms) => group.consumers.entry(consumer.to_vec()).or_default().0 = seen_ms,
                Note::Pending(id, delivery) => {
                    group
                        .consumers
                        .entry(delivery.consumer.0.clone())
                        .or_insert((delivery.at_ms, Vec::new()))
                        .1
                        .push(id);
                    group.pending.insert(id, delivery);
                }
            }
        }
    }
    out.repeated(nodes.iter(), |out, entries| {
        out.string(&entries[0].0.name().0);
        out.string(&node(entries));
    });
    let ids = || nodes.iter().flatten().map(|(id, _)| *id);
    let length = ids().count() as u64;
    out.length(length);
    id(ids().next_back().map_or(state.last, |top| top.max(state.last)), out);
    if with_counters {
        id(ids().next().unwrap_or(EntryId::MIN), out);
        id(state.max_deleted, out);
        out.length(length.saturating_add(state.removed));
    }
    let groups: Vec<_> = groups.into_iter().filter_map(|(name, group)| Some((name, group.progress?, group))).collect();
    out.repeated(groups.into_iter(), |out, (name, (last, read), group)| {
        out.string(name);
        id(last, out);
        if with_counters {
            out.length(read.unwrap_or(u64::MAX));
        }
        out.repeated(group.pending.iter(), |out, (id, delivery)| {
            out.0.extend(id.name().0);
            out.u64_le(delivery.at_ms);
            out.length(delivery.times);
        });
        out.repeated(group.consumers.iter(), |out, (name, (seen_ms, pending))| {
            out.string(name);
            out.u64_le(*seen_ms);
            out.repeated(pending.iter(), |out, id| out.0.extend(id.name().0));
        });
    });
}
