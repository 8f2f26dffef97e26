//! Copies the history of a Dotted cluster, after its keys.

use redis_protocol::resp2::types::OwnedFrame;

use crate::backup::export::HISTORY;
use crate::base::error::Error;
use crate::tools::client::{Client, argv, argv_of, bytes, items, named, text};
use crate::tools::copy::{Selection, Sink};
use crate::tools::history_scan::HistoryScan;

pub(super) fn copy(from: &mut Client, selection: Selection<'_>, to: &mut dyn Sink) -> Result<(), Error> {
    let answers = from.pipeline_raw(&[argv_of("DOT.HISTORYSCAN 1023 MATCH -"), argv_of("DOT.BUCKET LIST")])?;
    match &answers[0] {
        OwnedFrame::Error(why) if why.starts_with("ERR unknown command") => return Ok(()),
        OwnedFrame::Error(why) if why.starts_with("NOPERM") => {
            tracing::warn!("the history of the keys is not copied: {why}");
            return Ok(());
        }
        _ => {}
    }
    // The retentions come first, or a sweep would remove the notes.
    for bucket in items(&answers[1]).iter().filter(|_| selection.pattern.is_none()) {
        let retention = named(bucket, "settings").and_then(|settings| named(settings, "HISTORY"));
        if let Some((prefix, seconds)) = named(bucket, "prefix").zip(retention) {
            to.put_keyless(argv([&b"DOT.BUCKET"[..], b"SET", bytes(prefix), b"HISTORY", text(seconds).as_bytes()]))?;
        }
    }
    let mut scan = HistoryScan::new(selection.only_database, selection.pattern.unwrap_or("*"), &["NOTES".to_owned()]);
    while let Some(mut page) = scan.next_page(from)? {
        page.sort_by_key(|row| row.database);
        for rows in page.chunk_by(|one, other| one.database == other.database) {
            if selection.only_database.is_none() && !to.select(rows[0].database)? {
                continue;
            }
            for row in rows {
                let start = [&b"DOT.IMPORT"[..], &row.key, HISTORY.as_bytes()];
                to.put_optional(argv(start.into_iter().chain(row.details.iter().map(bytes))))?;
            }
        }
    }
    Ok(())
}
