//! Writes the keys of a Dotted cluster as an RDB file, and names what Redis cannot hold.

use std::fs::File;
use std::io::BufWriter;
use std::path::Path;

use crdt::hub::Hub;
use redis_protocol::resp2::types::OwnedFrame;
use replica::{ByteString, CellKind};

use crate::command::data::hyperloglog::{ForRedis, for_redis};
use crate::command::dot::export::{FIELD_TTL, kind_named};
use crate::error::Error;
use crate::keyspace::dump::{Contents, Dump, parse_score};
use crate::keyspace::rdb::output::{DEFAULT_VERSION, FIELD_TTL_VERSION, SnapshotWriter};
use crate::keyspace::stream::group::{self, Note};
use crate::keyspace::stream::state;
use crate::os::files;
use crate::resp::parse_integer;
use crate::tools::client::{Client, argv, argv_of, bytes, items, items_in, named, number, number_in, strings};
use crate::tools::copy::{KEYS_PROGRESS, Losses, Outcome, PAGE_KEYS, Scan, Selection, databases, display_key};
use crate::tools::progress::bar;

const SIBLINGS: &str = "keys saved without their siblings, as Redis holds one value";
const HIDDEN_TYPES: &str = "keys saved with only the type that they show, as Redis holds one";
const DOCUMENTS: &str = "JSON documents saved as strings";
const OLD_SKETCHES: &str = "HyperLogLogs of an earlier release saved as strings that Redis cannot count";
const LATE_ENTRIES: &str = "streams whose groups will miss the unread entries below their last id";
const FIELD_TTLS: &str = "hashes saved without the TTLs of their fields, which need RDB version 12";
const FUNCTIONS: &str = "function libraries not saved, as they need RDB version 10";

/// A cell in the reply of `DOT.EXPORT`: type, name and values.
type Cell = Vec<Vec<u8>>;

/// Replaces a file with a snapshot, once that is complete. Without a version, it is the least that holds all keys.
pub(in crate::tools) fn write_rdb(
    from: &mut Client,
    selection: Selection<'_>,
    (path, version): (&Path, Option<u16>),
) -> Result<Outcome, Error> {
    if let Some(why) = from.refusal_of("DOT.KEYS 0 COUNT 1")?.filter(|why| why.starts_with("ERR unknown command")) {
        return Err(from.refused(b"DOT.KEYS", &format!("{why}; `redis-cli --rdb FILE` saves a Redis")));
    }
    let partial = path.with_added_extension("partial");
    let failed = |why| Error::File(partial.clone(), why);
    let write = |from: &mut Client| {
        let file = BufWriter::new(files::create_private(&partial).map_err(failed)?);
        let snapshot = SnapshotWriter::create(file, version.unwrap_or(DEFAULT_VERSION)).map_err(failed)?;
        let mut writer = Writer { snapshot, path: &partial, version, outcome: Outcome::default() };
        writer.write_all(from, selection)?;
        let synced = writer.snapshot.finish().and_then(|file| file.get_ref().sync_all());
        synced.map(|()| writer.outcome).map_err(failed)
    };
    from.enable_retries();
    // A partial file is useless, and may be what filled the disk.
    let outcome = write(from).inspect_err(|_| drop(std::fs::remove_file(&partial)))?;
    files::rename_durably(&partial, path).map_err(|why| Error::File(path.to_owned(), why))?;
    Ok(outcome)
}

struct Writer<'p> {
    snapshot: SnapshotWriter<BufWriter<File>>,
    path: &'p Path,
    version: Option<u16>,
    outcome: Outcome,
}

impl Writer<'_> {
    fn write_all(&mut self, from: &mut Client, selection: Selection<'_>) -> Result<(), Error> {
        let failed = |why| Error::File(self.path.to_owned(), why);
        let libraries = from.call_line("FUNCTION LIST WITHCODE")?;
        for library in items(&libraries).iter().filter(|_| selection.pattern.is_none()) {
            let field = |name| named(library, name).map_or(&[][..], bytes);
            match self.version {
                Some(..DEFAULT_VERSION) => self.outcome.losses.add(FUNCTIONS, display_key(field("library_name"))),
                _ => self.snapshot.library(field("library_code")).map_err(failed)?,
            }
        }
        let all = selection.only_database.map_or_else(|| databases(from), |only| Ok(vec![only]))?;
        // `INFO` does not count the empty streams of an earlier release, which has only database 0.
        let first = (selection.only_database.is_none() && !all.contains(&0)).then_some(0);
        for database in first.into_iter().chain(all) {
            from.select(database)?;
            self.snapshot.select(database).map_err(failed)?;
            let bar = bar(number(&from.call_line("DBSIZE")?).unsigned_abs(), KEYS_PROGRESS);
            let mut options = argv_of("COUNT 1000");
            options.extend(selection.pattern.iter().flat_map(|pattern| argv([&b"MATCH"[..], pattern.as_bytes()])));
            let mut scan = Scan::new(argv_of("DOT.KEYS"), options);
            while let Some(page) = scan.next_page(from)? {
                for keys in strings(&page).collect::<Vec<_>>().chunks(PAGE_KEYS) {
                    let pages =
                        from.pipeline(&keys.iter().map(|key| argv([&b"DOT.EXPORT"[..], key])).collect::<Vec<_>>())?;
                    keys.iter().zip(pages).try_for_each(|(key, page)| self.write_key(from, key, page))?;
                    bar.inc(keys.len() as u64);
                }
            }
            bar.finish_and_clear();
        }
        Ok(())
    }

    fn write_key(&mut self, from: &mut Client, key: &[u8], mut page: OwnedFrame) -> Result<(), Error> {
        let deadline_ms = named(&page, "expires").map(number).filter(|at_ms| *at_ms > 0).map(i64::unsigned_abs);
        let mut cells: Vec<Cell> = Vec::new();
        loop {
            cells.extend(items_in(&page, "cells").iter().map(|cell| argv(strings(cell))).filter(|cell| cell.len() > 1));
            let Some(last) = cells.last().filter(|_| number_in(&page, "more") > 0) else { break };
            page = from.call(&argv([&b"DOT.EXPORT"[..], key, &last[0], &last[1]]))?;
        }
        let keeps_field_ttls = self.version.is_none_or(|version| version >= FIELD_TTL_VERSION);
        let mut key_losses = KeyLosses { key, losses: &mut self.outcome.losses };
        // A key without cells was removed after it was listed.
        let Some(dump) = to_dump(cells, deadline_ms, keeps_field_ttls, &mut key_losses) else { return Ok(()) };
        self.outcome.copied += 1;
        self.snapshot.key(key, &dump).map_err(|why| Error::File(self.path.to_owned(), why))
    }
}

struct KeyLosses<'l> {
    key: &'l [u8],
    losses: &'l mut Losses,
}

impl KeyLosses<'_> {
    fn add_if(&mut self, is_lost: bool, description: &'static str) {
        if is_lost {
            self.losses.add(description, display_key(self.key));
        }
    }
}

/// Returns what Redis commands show of a key.
fn to_dump(
    cells: Vec<Cell>,
    mut deadline_ms: Option<u64>,
    keeps_field_ttls: bool,
    lost: &mut KeyLosses<'_>,
) -> Option<Dump> {
    let kind = kind_named(&cells.first()?[0])?;
    let is_stream = matches!(kind, CellKind::Entry | CellKind::Note);
    let mut shown: Vec<(ByteString, ByteString, Option<u64>)> = Vec::new();
    let mut sketch = None;
    let time = |text: &[u8]| parse_integer(text).filter(|ms| *ms > 0).map(i64::unsigned_abs);
    for mut cell in cells {
        let values = cell.split_off(2);
        let (name, of_kind) = (cell.pop()?, kind_named(&cell[0])?);
        match of_kind {
            // The times of the string's siblings, the winner last, and then that of the other types.
            CellKind::Deadline => deadline_ms = time(values.iter().nth_back(1)?),
            CellKind::Field if cell[0] == FIELD_TTL.as_bytes() && kind == CellKind::Field => {
                shown.last_mut()?.2 = time(values.first()?).filter(|_| keeps_field_ttls);
                lost.add_if(!keeps_field_ttls, FIELD_TTLS);
            }
            CellKind::Note if is_stream => {
                let value = group::latest_note(values)?;
                lost.add_if(
                    matches!(Note::decode(&name, &value), Some((_, Note::Progress { has_late: true, .. }))),
                    LATE_ENTRIES,
                );
                shown.push((group::beside_entries(&name), value.into(), None));
            }
            _ if of_kind != kind => lost.add_if(of_kind != CellKind::Note, HIDDEN_TYPES),
            _ => {
                sketch = (kind == CellKind::Value).then(|| for_redis(&values)).flatten();
                let is_merged = matches!(sketch, Some(ForRedis::Sketch(_))) || name == state::NAME;
                lost.add_if(!is_merged && values.iter().any(|value| *value != values[0]), SIBLINGS);
                shown.push((name.into(), values.into_iter().next_back().unwrap_or_default().into(), None));
            }
        }
    }
    let mut cells = shown.into_iter();
    let contents = match (kind, sketch) {
        (_, Some(ForRedis::Sketch(sketch))) => Contents::String(sketch.into()),
        (CellKind::Value, sketch) => {
            lost.add_if(sketch.is_some(), OLD_SKETCHES);
            Contents::String(cells.next()?.1)
        }
        (CellKind::Member, _) => Contents::Set(cells.map(|(name, ..)| name).collect()),
        (CellKind::Field, _) => Contents::hash(cells.collect()),
        (CellKind::Score, _) => {
            Contents::Sorted(cells.filter_map(|(name, score, _)| Some((name, parse_score(&score.0)?))).collect())
        }
        (CellKind::Item, _) => Contents::List(cells.map(|(_, element, _)| element).collect()),
        (CellKind::Document, _) => {
            lost.add_if(true, DOCUMENTS);
            let mut hub = Hub::default();
            hub.import(&cells.next()?.1.0).ok()?;
            Contents::Json(hub.json().to_value().to_string().into())
        }
        _ => Contents::Stream(cells.map(|(name, value, _)| (name, value)).collect()),
    };
    Some(Dump { contents, deadline_ms })
}
