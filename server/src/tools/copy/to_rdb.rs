//! Writes the keys of a Dotted cluster as an RDB file, and names what Redis cannot hold.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufWriter};
use std::path::Path;

use crdt::hub::Hub;
use redis_protocol::resp2::types::OwnedFrame;
use replica::CellKind;

use crate::backup::export::{FIELD_TTL, kind_named};
use crate::base::error::Error;
use crate::base::os::files;
use crate::base::resp::parse_integer;
use crate::tools::client::{Client, argv, bytes, items, named, number, strings};
use crate::tools::copy::pages::{Pages, cells};
use crate::tools::copy::{Outcome, Selection, display_key};
use crate::types::dump::parse_score;
use crate::types::hyperloglog::{ForRedis, for_redis};
use crate::types::rdb::output::{DEFAULT_VERSION, Dialect, Element, SnapshotWriter, Spool};
use crate::types::stream::group::{self, GroupRecord};
use crate::types::stream::state;

const SIBLINGS: &str = "keys saved without their siblings, as Redis holds one value";
const HIDDEN_TYPES: &str = "keys saved with only the type that they show, as Redis holds one";
const DOCUMENTS: &str = "JSON documents saved as strings";
const OLD_SKETCHES: &str = "HyperLogLogs of an earlier release saved as strings that Redis cannot count";
const LATE_ENTRIES: &str = "streams whose groups will miss the unread entries below their last id";
const FIELD_TTLS: &str =
    "hashes saved without the TTLs of their fields, which need Redis 7.4 (RDB version 12) or Valkey 9";
const FUNCTIONS: &str = "function libraries not saved, as they need RDB version 10";
const AMBIGUOUS_STREAMS: &str =
    "streams that crash either current servers or those before Redis 8.8 and Valkey 9.1, so name yours with rdb-target";
const REDIS_ONLY: &str =
    "the file needs Redis 7.4 or later; for Valkey use rdb-target valkey. These hashes have TTLs of fields";

/// Replaces a file with a snapshot, once that is complete. Calls `on_frozen` when no later write can get into it.
pub(in crate::tools) fn write_rdb(
    from: &mut Client,
    selection: Selection<'_>,
    path: &Path,
    dialect: Dialect,
    on_frozen: &dyn Fn(),
) -> Result<Outcome, Error> {
    let pages = Pages::open(from)?.map_err(|why| {
        let hint = if why.starts_with("ERR unknown command") { "; `redis-cli --rdb FILE` saves a Redis" } else { "" };
        from.refused(b"DOT.KEYS", &format!("{why}{hint}"))
    })?;
    let libraries = from.call_line("FUNCTION LIST WITHCODE")?;
    on_frozen();
    let partial = path.with_added_extension("partial");
    let failed = |why| Error::File(partial.clone(), why);
    let write = |from: &mut Client| {
        let file = BufWriter::new(files::create_private(&partial).map_err(failed)?);
        let snapshot = SnapshotWriter::create(file, dialect).map_err(failed)?;
        let mut writer = Writer { snapshot, pages: &pages, path: &partial, dialect, outcome: Outcome::default() };
        if selection.pattern.is_none() {
            writer.write_libraries(&libraries).map_err(failed)?;
        }
        writer.write_databases(from, selection)?;
        let synced = writer.snapshot.finish().and_then(|file| file.get_ref().sync_all());
        synced.map(|()| writer.outcome).map_err(failed)
    };
    // A partial file is useless, and may be what filled the disk.
    let outcome = write(from).inspect_err(|_| drop(std::fs::remove_file(&partial)))?;
    files::rename_durably(&partial, path).map_err(|why| Error::File(path.to_owned(), why))?;
    Ok(outcome)
}

struct Writer<'w> {
    snapshot: SnapshotWriter<BufWriter<File>>,
    pages: &'w Pages,
    path: &'w Path,
    dialect: Dialect,
    outcome: Outcome,
}

impl Writer<'_> {
    fn write_libraries(&mut self, libraries: &OwnedFrame) -> io::Result<()> {
        for library in items(libraries) {
            let field = |name| named(library, name).map_or(&[][..], bytes);
            if self.dialect.version < DEFAULT_VERSION {
                self.outcome.losses.add(FUNCTIONS, display_key(field("library_name")));
            } else {
                self.snapshot.library(field("library_code"))?;
            }
        }
        Ok(())
    }

    fn write_databases(&mut self, from: &mut Client, selection: Selection<'_>) -> Result<(), Error> {
        let pages = self.pages;
        // The empty streams of an earlier release, which has only database 0, are not counted.
        let mut all = BTreeSet::from([selection.only_database.unwrap_or(0)]);
        if selection.only_database.is_none() {
            all.extend(pages.databases(from)?);
        }
        for database in all {
            self.snapshot.select(database).map_err(|why| Error::File(self.path.to_owned(), why))?;
            pages.visit_keys(from, database, selection.pattern, &mut |from, batch| {
                batch.iter().try_for_each(|(key, page)| self.write_key(from, key, page))
            })?;
        }
        Ok(())
    }

    fn write_key(&mut self, from: &mut Client, key: &[u8], first: &OwnedFrame) -> Result<(), Error> {
        let failed = |why| Error::File(self.path.to_owned(), why);
        let folder = self.path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let mut shown = Shown {
            kind: None,
            expires_ms: named(first, "expires").map(number).filter(|at_ms| *at_ms > 0).map(i64::unsigned_abs),
            string: None,
            elements: Spool::new(folder),
            keeps_field_ttls: self.dialect.field_ttl_version.is_some(),
            losses: BTreeSet::new(),
        };
        self.pages.visit_pages(from, key, first, &mut |_, page| shown.add_page(page).map_err(failed))?;
        if let Some(string) = &shown.string {
            self.snapshot.string(key, string, shown.expires_ms).map_err(failed)?;
        } else if let Some(kind) = shown.kind.filter(|_| shown.elements.count > 0) {
            let depends_on_server =
                self.snapshot.collection(key, kind, &shown.elements, shown.expires_ms).map_err(failed)?;
            let is_guessed = depends_on_server && !self.dialect.is_chosen;
            shown.lose_if(is_guessed && kind != CellKind::Field, AMBIGUOUS_STREAMS);
            // Valkey says so when it starts, and a Redis loses nothing.
            if is_guessed && kind == CellKind::Field {
                self.outcome.caveats.add(REDIS_ONLY, display_key(key));
            }
        }
        self.outcome.copied += u64::from(shown.string.is_some() || shown.elements.count > 0);
        for loss in shown.losses {
            self.outcome.losses.add(loss, display_key(key));
        }
        Ok(())
    }
}

/// The part of a key that Redis commands return.
struct Shown {
    /// The first kind that was exported.
    kind: Option<CellKind>,
    expires_ms: Option<u64>,
    string: Option<Vec<u8>>,
    elements: Spool,
    keeps_field_ttls: bool,
    losses: BTreeSet<&'static str>,
}

fn time_ms(text: &[u8]) -> Option<u64> {
    parse_integer(text).filter(|ms| *ms > 0).map(i64::unsigned_abs)
}

impl Shown {
    fn lose_if(&mut self, is_lost: bool, description: &'static str) {
        self.losses.extend(is_lost.then_some(description));
    }

    fn add_page(&mut self, page: &OwnedFrame) -> io::Result<()> {
        let mut elements: Vec<Element> = Vec::new();
        for cell in cells(page) {
            let cell: Vec<&[u8]> = strings(cell).collect();
            let [kind, name, values @ ..] = &cell[..] else { continue };
            if *kind != FIELD_TTL.as_bytes() {
                let kind = kind_named(kind)
                    .ok_or_else(|| io::Error::other("a key has a type that this release does not know"))?;
                elements.extend(self.add_cell(kind, name, argv(values.iter().copied())));
            } else if let Some(field) = elements.last_mut().filter(|_| self.kind == Some(CellKind::Field)) {
                field.expires_ms = values.last().copied().and_then(time_ms);
                self.lose_if(field.expires_ms.is_some() && !self.keeps_field_ttls, FIELD_TTLS);
            }
        }
        elements.iter().try_for_each(|element| self.elements.push(element))
    }

    /// Takes a cell with its values, the winner last. Returns its element, if it is one.
    fn add_cell(&mut self, kind: CellKind, name: &[u8], mut values: Vec<Vec<u8>>) -> Option<Element> {
        let shown_kind = *self.kind.get_or_insert(kind);
        let has_siblings = values.iter().any(|value| *value != values[0]);
        match kind {
            // The times of the string's siblings, the winner last, and then that of the other types.
            CellKind::Deadline => self.expires_ms = time_ms(values.iter().nth_back(1)?),
            CellKind::Note if matches!(shown_kind, CellKind::Entry | CellKind::Note) => {
                let value = group::latest_note(values)?;
                self.lose_if(
                    matches!(
                        GroupRecord::decode(name, &value),
                        Some((_, GroupRecord::Progress { has_late: true, .. }))
                    ),
                    LATE_ENTRIES,
                );
                return Some(Element { name: group::beside_entries(name), value: value.into(), expires_ms: None });
            }
            CellKind::Document if matches!(shown_kind, CellKind::Document | CellKind::Note) => {
                self.losses.insert(DOCUMENTS);
                let mut hub = Hub::default();
                hub.import(values.last()?).ok()?;
                self.string = Some(hub.json().to_value().to_string().into_bytes());
            }
            _ if kind != shown_kind => self.lose_if(kind != CellKind::Note, HIDDEN_TYPES),
            CellKind::Value => match for_redis(&values) {
                Some(ForRedis::Sketch(merged)) => self.string = Some(merged),
                old_sketch => {
                    self.lose_if(old_sketch.is_some(), OLD_SKETCHES);
                    self.lose_if(has_siblings, SIBLINGS);
                    self.string = values.pop();
                }
            },
            CellKind::Score if parse_score(values.last()?).is_none() => {}
            _ => {
                self.lose_if(has_siblings && name != state::NAME, SIBLINGS);
                return Some(Element {
                    name: name.into(),
                    value: values.pop().unwrap_or_default().into(),
                    expires_ms: None,
                });
            }
        }
        None
    }
}
