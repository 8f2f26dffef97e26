//! Copies the keys of an RDB snapshot.

use std::io::Read;

use crate::base::error::Error;
use crate::base::os::clock::wall_ms;
use crate::pipeline::group::dump::Dump;
use crate::tools::client::argv;
use crate::tools::copy::source::TYPE_LOSS;
use crate::tools::copy::{Outcome, PAGE_KEYS, Selection, Sink, display_key, put_dump};
use crate::tools::progress::bar;
use crate::types::rdb::{Item, Snapshot};

/// Copies a snapshot that has this name. `on_key` gets the database and name of each key, and whether it was copied.
pub(in crate::tools) fn copy_snapshot(
    (name, reader): (&str, impl Read),
    selection: Selection<'_>,
    to: &mut dyn Sink,
    on_key: &mut dyn FnMut(u32, Vec<u8>, bool),
) -> Result<Outcome, Error> {
    let unreadable = |why: crate::types::rdb::Unreadable| Error::Setting(name.to_owned(), why.to_string());
    let mut snapshot = Snapshot::open(reader).map_err(unreadable)?;
    let mut outcome = Outcome::default();
    let mut page = Vec::<(Vec<u8>, Dump)>::new();
    let mut database = 0;
    let mut is_wanted = true;
    let bar = bar(0, "{pos} keys, {per_sec}");
    loop {
        let item = snapshot.next().map_err(unreadable)?;
        if page.len() >= PAGE_KEYS || !matches!(item, Some(Item::Key(..))) {
            let are_new = to.should_copy(&page.iter().map(|(key, _)| &key[..]).collect::<Vec<_>>())?;
            for ((key, dump), is_new) in page.drain(..).zip(are_new) {
                if is_new {
                    put_dump(&key, &dump, to)?;
                }
                *(if is_new { &mut outcome.copied } else { &mut outcome.skipped_existing }) += 1;
                on_key(database, key, is_new);
                bar.inc(1);
            }
        }
        match item {
            None => break,
            Some(Item::Database(number)) => {
                database = u32::try_from(number).unwrap_or(u32::MAX);
                is_wanted = selection.enter(database, to, &mut outcome.losses)?;
            }
            Some(Item::StreamDatabase(number)) => outcome.stream_database = number,
            Some(Item::Library(code)) if selection.pattern.is_none() => {
                to.put_keyless(argv([&b"FUNCTION"[..], b"LOAD", b"REPLACE", &code]))?;
            }
            Some(Item::Key(key, dump)) if is_wanted && selection.matches(&key) && !to.reserves(&key) => match dump {
                Some(dump) if dump.deadline_ms.is_some_and(|at_ms| at_ms <= wall_ms()) => {}
                Some(dump) => page.push((key, dump)),
                None => outcome.losses.add(TYPE_LOSS, display_key(&key)),
            },
            Some(_) => {}
        }
    }
    bar.finish_and_clear();
    Ok(outcome)
}
