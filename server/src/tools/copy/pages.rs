//! Reads the keys of a Dotted cluster as pages of cells: from a snapshot, or from the live keys if the cluster cannot open one.

use redis_protocol::resp2::types::OwnedFrame;

use crate::base::error::Error;
use crate::tools::client::{Client, argv, argv_of, bytes, items, items_in, number, number_in, strings};
use crate::tools::copy::{KEYS_PROGRESS, PAGE_KEYS, Scan, databases};
use crate::tools::progress::bar;

/// The refusal of a snapshot during a slot move that goes on.
const KEYS_ARE_MOVING: &str = "TRYAGAIN keys are moving to another slot (";

/// Keys with their first pages.
pub(super) type Batch<'b> = [(&'b [u8], &'b OwnedFrame)];

pub(in crate::tools) struct Pages {
    /// The number of keys in each database of the snapshot, if there is one.
    counts: Option<Vec<u64>>,
}

pub(super) fn cells(page: &OwnedFrame) -> &[OwnedFrame] {
    items_in(page, "cells")
}

pub(super) fn has_more(page: &OwnedFrame) -> bool {
    number_in(page, "more") > 0
}

impl Pages {
    /// Opens a snapshot, which lasts as long as the connection. Fails with the refusal if the server cannot export cells at all.
    pub(in crate::tools) fn open(from: &mut Client) -> Result<Result<Self, String>, Error> {
        from.enable_retries();
        loop {
            match from.call_line("DOT.SNAPSHOT OPEN") {
                Ok(counts) => {
                    return Ok(Ok(Self {
                        counts: Some(items(&counts).iter().map(|it| number(it).unsigned_abs()).collect()),
                    }));
                }
                Err(Error::Answer { why, .. }) if why.starts_with(KEYS_ARE_MOVING) => {
                    tracing::info!("the copy waits for keys that are moving between slots")
                }
                Err(Error::Answer { why, .. })
                    if ["ERR unknown command", "ERR a node of this cluster runs an earlier", "NOPERM"]
                        .iter()
                        .any(|it| why.starts_with(it)) =>
                {
                    if let Some(refusal) = from.refusal_of("DOT.KEYS 0 COUNT 1")? {
                        return Ok(Err(refusal));
                    }
                    tracing::warn!("the copy is no snapshot, so it may hold parts of the writes made meanwhile: {why}");
                    return Ok(Ok(Self { counts: None }));
                }
                Err(other) => return Err(other),
            }
        }
    }

    /// Returns the databases that have keys.
    pub(super) fn databases(&self, from: &mut Client) -> Result<Vec<u32>, Error> {
        let Some(counts) = &self.counts else { return databases(from) };
        Ok((0..).zip(counts).filter(|(_, count)| **count > 0).map(|(database, _)| database).collect())
    }

    /// Visits the keys of a database that match a pattern, a few at a time.
    pub(super) fn visit_keys(
        &self,
        from: &mut Client,
        database: u32,
        pattern: Option<&str>,
        visit: &mut dyn FnMut(&mut Client, &Batch<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        from.select(database)?;
        let options = argv(pattern.iter().flat_map(|pattern| [&b"MATCH"[..], pattern.as_bytes()]));
        let (count, mut scan) = match &self.counts {
            Some(counts) => {
                (counts.get(database as usize).copied().unwrap_or(0), Scan::new(argv_of("DOT.SNAPSHOT SCAN"), options))
            }
            None => {
                let options = [argv_of(&format!("COUNT {PAGE_KEYS}")), options].concat();
                (number(&from.call_line("DBSIZE")?).unsigned_abs(), Scan::new(argv_of("DOT.KEYS"), options))
            }
        };
        let bar = bar(count, KEYS_PROGRESS);
        while let Some(listed) = scan.next_page(from)? {
            let exported;
            let mut batch: Vec<(&[u8], &OwnedFrame)> = if self.counts.is_some() {
                items(&listed).as_chunks().0.iter().map(|[key, page]| (bytes(key), page)).collect()
            } else {
                exported =
                    from.pipeline(&strings(&listed).map(|key| argv([&b"DOT.EXPORT"[..], key])).collect::<Vec<_>>())?;
                strings(&listed).zip(&exported).collect()
            };
            // A key without cells was removed after it was listed.
            batch.retain(|(_, page)| !cells(page).is_empty());
            visit(from, &batch)?;
            bar.inc(batch.len() as u64);
        }
        bar.finish_and_clear();
        Ok(())
    }

    /// Returns the page of a key that follows the cell with this type and name.
    pub(super) fn page_after(
        &self,
        from: &mut Client,
        key: &[u8],
        kind: &[u8],
        name: &[u8],
    ) -> Result<OwnedFrame, Error> {
        let command = argv_of(if self.counts.is_some() { "DOT.SNAPSHOT EXPORT" } else { "DOT.EXPORT" });
        from.call(&[command, argv([key, kind, name])].concat())
    }

    /// Visits a page of a key and those that follow it.
    pub(super) fn visit_pages(
        &self,
        from: &mut Client,
        key: &[u8],
        first: &OwnedFrame,
        visit: &mut dyn FnMut(&mut Client, &OwnedFrame) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut later = None;
        loop {
            let page = later.as_ref().unwrap_or(first);
            visit(from, page)?;
            let Some([kind, name, ..]) = cells(page).last().map(items).filter(|_| has_more(page)) else {
                return Ok(());
            };
            later = Some(self.page_after(from, key, bytes(kind), bytes(name))?);
        }
    }
}
