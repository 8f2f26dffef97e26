//! Reads the consumer groups of a stream, and recreates them with Redis commands.

use std::collections::BTreeSet;

use redis_protocol::resp2::types::OwnedFrame;

use crate::base::error::Error;
use crate::base::os::clock::wall_ms;
use crate::tools::client::{Argv, Client, argv, argv_of, bytes, items, named, number, strings};
use crate::tools::copy::Sink;
use crate::tools::copy::pages::{Pages, cells};
use crate::types::stream::EntryId;
use crate::types::stream::group::{Activity, Delivery, GroupRecord, Notes, latest_note};

/// The number of pending entries read per page.
const PAGE_ENTRIES: usize = 1_000;

/// A consumer group as a server shows it.
pub(super) struct Group {
    name: Vec<u8>,
    /// The last entry that was delivered.
    last_delivered: EntryId,
    /// Its `entries-read`, if that is known.
    read: Option<i64>,
    consumers: Vec<(Vec<u8>, Activity)>,
    pending: Vec<(EntryId, Delivery)>,
}

/// The groups of a stream; none if it was removed after it was listed.
pub(super) fn read(from: &mut Client, key: &[u8]) -> Result<Vec<Group>, Error> {
    let listed = from.call_unless_gone(&argv([&b"XINFO"[..], b"GROUPS", key]))?;
    items(&listed).iter().map(|group| Group::read(from, key, group)).collect()
}

/// Writes the Redis commands that recreate the groups of a Dotted stream. Its notes are read twice, because consumers precede their group.
pub(super) fn put_redis_commands(from: &mut Client, pages: &Pages, key: &[u8], to: &mut dyn Sink) -> Result<(), Error> {
    let first = pages.page_after(from, key, b"groups", b"")?;
    let mut created = BTreeSet::new();
    for is_first_pass in [true, false] {
        pages.visit_pages(from, key, &first, &mut |_, page| {
            for cell in cells(page) {
                let cell: Vec<&[u8]> = strings(cell).collect();
                let [b"groups", name, values @ ..] = &cell[..] else { continue };
                let value = latest_note(argv(values.iter().copied())).unwrap_or_default();
                let Some((group, note)) = GroupRecord::decode(name, &value) else { continue };
                match note {
                    GroupRecord::Progress { last, read, .. } if created.insert(group.to_vec()) => {
                        to.put(create(key, group, last, read))?
                    }
                    _ if is_first_pass || !created.contains(group) => {}
                    GroupRecord::Progress { .. } => {}
                    GroupRecord::Consumer(consumer, _) => to.put(create_consumer(key, group, consumer))?,
                    GroupRecord::Pending(id, delivery) => to.put(claim(key, group, id, &delivery))?,
                }
            }
            Ok(())
        })?;
    }
    Ok(())
}

fn create(key: &[u8], group: &[u8], last: EntryId, read: Option<u64>) -> Argv {
    let mut create = argv([&b"XGROUP"[..], b"CREATE", key, group, last.to_string().as_bytes(), b"MKSTREAM"]);
    create.extend(read.filter(|read| *read > 0).into_iter().flat_map(|read| argv_of(&format!("ENTRIESREAD {read}"))));
    create
}

fn create_consumer(key: &[u8], group: &[u8], consumer: &[u8]) -> Argv {
    argv([&b"XGROUP"[..], b"CREATECONSUMER", key, group, consumer])
}

fn claim(key: &[u8], group: &[u8], id: EntryId, Delivery { at_ms, times, consumer }: &Delivery) -> Argv {
    let claim = argv([&b"XCLAIM"[..], key, group, &consumer.0]);
    [claim, argv_of(&format!("0 {id} TIME {at_ms} RETRYCOUNT {times} FORCE JUSTID"))].concat()
}

fn id_in(frame: Option<&OwnedFrame>) -> EntryId {
    frame.and_then(|id| EntryId::parse(bytes(id), 0)).unwrap_or(EntryId::MIN)
}

fn ms_ago(idle_ms: &OwnedFrame) -> u64 {
    wall_ms().saturating_sub(number(idle_ms).unsigned_abs())
}

impl Group {
    fn read(from: &mut Client, key: &[u8], info: &OwnedFrame) -> Result<Self, Error> {
        let name = named(info, "name").map_or(&[][..], bytes);
        let consumers = from.call_unless_gone(&argv([&b"XINFO"[..], b"CONSUMERS", key, name]))?;
        let consumer = |it: &OwnedFrame| {
            let idle = named(it, "idle")?;
            let inactive = named(it, "inactive");
            let active_ms = Some(inactive.unwrap_or(idle)).filter(|ms| number(ms) >= 0).map(ms_ago);
            Some((bytes(named(it, "name")?).to_vec(), Activity { seen_ms: ms_ago(idle), active_ms }))
        };
        let consumers = items(&consumers).iter().filter_map(consumer).collect();
        let mut pending = Vec::new();
        let mut start = b"-".to_vec();
        let count = PAGE_ENTRIES.to_string();
        loop {
            let page = from.call_unless_gone(&argv([&b"XPENDING"[..], key, name, &start, b"+", count.as_bytes()]))?;
            for entry in items(&page) {
                let [id, consumer, idle_ms, times] = items(entry) else { continue };
                let times = number(times).unsigned_abs();
                let consumer = bytes(consumer).into();
                pending.push((id_in(Some(id)), Delivery { at_ms: ms_ago(idle_ms), times, consumer }));
                start = [b"(", bytes(id)].concat();
            }
            if items(&page).len() < PAGE_ENTRIES {
                let last_delivered = id_in(named(info, "last-delivered-id"));
                let read = named(info, "entries-read").map(number).filter(|read| *read > 0);
                return Ok(Self { name: name.to_vec(), last_delivered, read, consumers, pending });
            }
        }
    }

    /// The Redis commands that recreate it, but for the idle times of consumers and pending entries that were deleted.
    pub(super) fn commands(&self, key: &[u8]) -> Vec<Argv> {
        let mut commands = vec![create(key, &self.name, self.last_delivered, self.read.map(i64::unsigned_abs))];
        commands.extend(self.consumers.iter().map(|(name, _)| create_consumer(key, &self.name, name)));
        commands.extend(self.pending.iter().map(|(id, delivery)| claim(key, &self.name, *id, delivery)));
        commands
    }

    /// The `DOT.IMPORT` commands for what [`Group::commands`] cannot write. `exists` tests for an entry.
    pub(super) fn import_commands(&self, key: &[u8], exists: impl Fn(&EntryId) -> bool) -> Vec<Argv> {
        let mut notes = Notes::default();
        self.consumers.iter().for_each(|(name, activity)| notes.activity(&self.name, name, *activity));
        let deleted = self.pending.iter().filter(|(id, _)| !exists(id));
        deleted.for_each(|(id, delivery)| notes.delivery(&self.name, *id, delivery));
        let cells = notes.into_cells().into_iter();
        cells.map(|(name, value)| argv([&b"DOT.IMPORT"[..], key, b"groups", &name.0, &value.0])).collect()
    }
}
