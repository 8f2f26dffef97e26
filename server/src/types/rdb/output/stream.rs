//! Writes a stream with its consumer groups.

use std::collections::BTreeMap;
use std::io::{self, Write};

use replica::ByteString;

use crate::types::rdb::output::{Dialect, Element, Output, Spool};
use crate::types::rdb::stream::SAME_FIELDS;
use crate::types::stream::group::{self, Delivery, GroupRecord};
use crate::types::stream::state::{self, State};
use crate::types::stream::{EntryId, unpack};

/// A node ends at the entry that takes it to one of these sizes.
const NODE_ENTRIES: usize = 100;
const NODE_BYTES: usize = 4_096;

/// The greatest lengths of an item that fit two, three and four groups of seven bits.
const AMBIGUOUS_LENGTHS: [usize; 3] = [(1 << 14) - 1, (1 << 21) - 1, (1 << 28) - 1];
/// The most ids of pending entries that are in memory, to be sorted by consumer.
const BUFFERED_IDS: u64 = if cfg!(test) { 4 } else { 1 << 18 };

type Entry = (EntryId, Vec<ByteString>);

#[derive(Default)]
struct Listpack {
    items: Vec<u8>,
    count: usize,
    pads_lengths: bool,
    /// Whether that has made a difference.
    has_ambiguous_length: bool,
}

impl Listpack {
    /// Appends an item, and its length, which Redis reads backwards in groups of seven bits.
    fn push(&mut self, head: &[u8], body: &[u8]) {
        self.items.extend(head.iter().chain(body));
        self.count += 1;
        let length = head.len() + body.len();
        let is_ambiguous = AMBIGUOUS_LENGTHS.contains(&length);
        self.has_ambiguous_length |= is_ambiguous;
        let groups = 1 + length.ilog2() as usize / 7 + usize::from(is_ambiguous && self.pads_lengths);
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
fn node(entries: &[Entry], pads_lengths: bool) -> Listpack {
    let (base, first) = &entries[0];
    let names = || first.iter().step_by(2);
    let mut pack = Listpack { pads_lengths, ..Listpack::default() };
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
    pack
}

/// Divides entries into nodes.
#[derive(Default)]
struct Nodes {
    entries: Vec<Entry>,
    bytes: usize,
}

impl Nodes {
    /// Adds an element if it is an entry, and returns the node that it fills.
    fn push(&mut self, Element { name, value, .. }: &Element) -> Option<Vec<Entry>> {
        self.entries.push(EntryId::from_name(&name.0).zip(unpack(&value.0))?);
        self.bytes += value.0.len();
        (self.entries.len() >= NODE_ENTRIES || self.bytes >= NODE_BYTES).then(|| std::mem::take(self).entries)
    }
}

#[derive(Default)]
struct Consumer {
    seen_ms: u64,
    pending: u64,
}

#[derive(Default)]
struct Group {
    /// The last delivered id, and the number of entries read.
    progress: Option<(EntryId, Option<u64>)>,
    consumers: BTreeMap<Vec<u8>, Consumer>,
    /// The number of its pending entries, which follow each other from this offset on.
    pending: u64,
    pending_offset: u64,
}

/// A stream's metadata, collected in a pass before its entries are written.
#[derive(Default)]
struct Outline {
    nodes: u64,
    length: u64,
    first_id: Option<EntryId>,
    last_id: Option<EntryId>,
    state: Option<State>,
    groups: BTreeMap<Vec<u8>, Group>,
}

fn note_of(Element { name, value, .. }: &Element) -> Option<(&[u8], GroupRecord<'_>)> {
    GroupRecord::decode(group::note_beside_entries(&name.0)?, &value.0)
}

impl Outline {
    fn of(elements: &Spool) -> io::Result<Self> {
        let mut outline = Self::default();
        let mut nodes = Nodes::default();
        elements.visit(0, elements.count, &mut |offset, element| {
            if element.name.0 == state::NAME {
                outline.state = State::decode(&element.value.0);
            } else if let Some((name, note)) = note_of(&element) {
                outline.groups.entry(name.to_vec()).or_default().add(note, offset);
            } else if let Some(node) = nodes.push(&element) {
                outline.add_node(&node);
            }
            Ok(())
        })?;
        outline.add_node(&nodes.entries);
        outline.groups.retain(|_, group| group.progress.is_some());
        Ok(outline)
    }

    fn add_node(&mut self, entries: &[Entry]) {
        let Some((last_id, _)) = entries.last() else { return };
        self.nodes += 1;
        self.length += entries.len() as u64;
        self.first_id.get_or_insert(entries[0].0);
        self.last_id = Some(*last_id);
    }
}

impl Group {
    fn add(&mut self, note: GroupRecord<'_>, offset: u64) {
        match note {
            GroupRecord::Progress { last, read, .. } => self.progress = Some((last, read)),
            GroupRecord::Consumer(name, seen_ms) => self.consumers.entry(name.to_vec()).or_default().seen_ms = seen_ms,
            GroupRecord::Pending(_, Delivery { consumer, at_ms, .. }) => {
                self.consumers.entry(consumer.0).or_insert(Consumer { seen_ms: at_ms, pending: 0 }).pending += 1;
                if self.pending == 0 {
                    self.pending_offset = offset;
                }
                self.pending += 1;
            }
        }
    }

    fn visit_pending(
        &self,
        elements: &Spool,
        visit: &mut dyn FnMut(EntryId, Delivery) -> io::Result<()>,
    ) -> io::Result<()> {
        elements.visit(self.pending_offset, self.pending, &mut |_, element| match note_of(&element) {
            Some((_, GroupRecord::Pending(id, delivery))) => visit(id, delivery),
            _ => Err(io::Error::other("a pending entry of a stream cannot be decoded")),
        })
    }

    /// Each pass over the pending entries writes those of one consumer, and keeps those of the next few.
    fn write_consumers(&self, elements: &Spool, out: &mut dyn Write) -> io::Result<()> {
        out.length(self.consumers.len() as u64)?;
        let mut buffered = BTreeMap::<&[u8], Vec<u8>>::new();
        let mut remaining = self.consumers.iter();
        while let Some((name, consumer)) = remaining.next() {
            out.string(name)?;
            out.u64_le(consumer.seen_ms)?;
            out.length(consumer.pending)?;
            if let Some(ids) = buffered.remove(&name[..]) {
                out.write_all(&ids)?;
                continue;
            }
            let mut count = 0;
            for (next_name, next) in remaining.clone() {
                count += next.pending;
                if count > BUFFERED_IDS {
                    break;
                }
                buffered.insert(next_name, Vec::new());
            }
            self.visit_pending(elements, &mut |id, delivery| match buffered.get_mut(&delivery.consumer.0[..]) {
                Some(ids) => ids.write_all(&id.name().0),
                None if delivery.consumer.0 == *name => out.write_all(&id.name().0),
                None => Ok(()),
            })?;
        }
        Ok(())
    }
}

fn write_id(id: EntryId, out: &mut dyn Write) -> io::Result<()> {
    out.length(id.ms)?;
    out.length(id.seq)
}

/// Returns whether any item has an ambiguous length.
fn write_nodes(elements: &Spool, dialect: Dialect, out: &mut dyn Write) -> io::Result<bool> {
    let mut is_ambiguous = false;
    let mut write_node = |entries: &[Entry]| {
        let Some((first_id, _)) = entries.first() else { return Ok(()) };
        let pack = node(entries, dialect.pads_lengths);
        is_ambiguous |= pack.has_ambiguous_length;
        out.string(&first_id.name().0)?;
        out.string(&pack.into_bytes())
    };
    let mut nodes = Nodes::default();
    elements.visit(0, elements.count, &mut |_, element| write_node(&nodes.push(&element).unwrap_or_default()))?;
    write_node(&nodes.entries)?;
    Ok(is_ambiguous)
}

/// Writes the cells of [`Contents::Stream`](crate::pipeline::group::dump::Contents::Stream). Returns whether any has an ambiguous length.
pub(crate) fn write(elements: &Spool, dialect: Dialect, out: &mut dyn Write) -> io::Result<bool> {
    let has_counters = dialect.version >= super::DEFAULT_VERSION;
    let outline = Outline::of(elements)?;
    let state = outline.state.unwrap_or(State::NONE);
    out.length(outline.nodes)?;
    let is_ambiguous = write_nodes(elements, dialect, out)?;
    out.length(outline.length)?;
    write_id(outline.last_id.map_or(state.last, |top| top.max(state.last)), out)?;
    if has_counters {
        write_id(outline.first_id.unwrap_or(EntryId::MIN), out)?;
        write_id(state.max_deleted, out)?;
        out.length(outline.length.saturating_add(state.removed))?;
    }
    out.length(outline.groups.len() as u64)?;
    for (name, group) in &outline.groups {
        let (last, read) = group.progress.expect("groups without it are left out");
        out.string(name)?;
        write_id(last, out)?;
        if has_counters {
            out.length(read.unwrap_or(u64::MAX))?;
        }
        out.length(group.pending)?;
        group.visit_pending(elements, &mut |id, delivery| {
            out.write_all(&id.name().0)?;
            out.u64_le(delivery.at_ms)?;
            out.length(delivery.times)
        })?;
        group.write_consumers(elements, out)?;
    }
    Ok(is_ambiguous)
}
