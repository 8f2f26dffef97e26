//! The items of a bundle by which a core [confirms](crate::Core::confirm) that it is current.
//!
//! ```text
//! query  = extent:1                                                     0: the item's partition; 1: all of the receiver's core
//! report = time:8 has:1 [clocks:8] [checksums:8] [others:8 events:8]    `has` has a bit for each optional part, from the lowest
//! ```

use crate::error::StoreError;
use crate::id::{PartitionId, Ticket};
use crate::pack::bundle::{BundlePacker, HEADER_BYTES, Item, Kind, end_item, header};
use crate::pack::{ActorTable, Unpacker, damaged};

const HAS_CLOCKS: u8 = 1;
const HAS_CHECKSUMS: u8 = 2;
const HAS_FOLLOWED: u8 = 4;

/// The partitions that a query is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    Partition,
    Core,
}

/// The answer to a query. A part is missing if its sender cannot vouch for those partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SummaryReport {
    pub(crate) wall_ms: u64,
    /// The digest of the clocks of the partitions that the sender coordinates.
    pub(crate) clocks: Option<u64>,
    /// The sum of their checksums.
    pub(crate) checksums: Option<u64>,
    pub(crate) followed: Option<Followed>,
}

/// The sender's clocks of the partitions that the receiver coordinates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Followed {
    /// The digest of all but the events of the receiver's incarnation.
    pub(crate) other_events: u64,
    /// The number of the events of that incarnation.
    pub(crate) events: u64,
}

impl BundlePacker {
    pub(crate) fn add_summary_query(&mut self, partition: PartitionId, ticket: Ticket, extent: Extent) {
        let start = self.items.len();
        self.items.extend_from_slice(&header(Kind::SummaryQuery, partition, ticket));
        self.items.push(extent as u8);
        end_item(&mut self.items, start);
        self.len += self.items.len() - start;
    }

    /// Adds a report. Unlike a reply, it keeps its place among the deltas.
    pub(crate) fn add_summary(&mut self, partition: PartitionId, ticket: Ticket, report: &SummaryReport) {
        let start = self.items.len();
        self.items.extend_from_slice(&header(Kind::Summary, partition, ticket));
        self.items.extend_from_slice(&report.wall_ms.to_le_bytes());
        self.items.push(0);
        let mut has = 0;
        if let Some(clocks) = report.clocks {
            has |= HAS_CLOCKS;
            self.items.extend_from_slice(&clocks.to_le_bytes());
        }
        if let Some(checksums) = report.checksums {
            has |= HAS_CHECKSUMS;
            self.items.extend_from_slice(&checksums.to_le_bytes());
        }
        if let Some(followed) = report.followed {
            has |= HAS_FOLLOWED;
            self.items.extend_from_slice(&followed.other_events.to_le_bytes());
            self.items.extend_from_slice(&followed.events.to_le_bytes());
        }
        self.items[start + HEADER_BYTES + size_of::<u64>()] = has;
        end_item(&mut self.items, start);
        self.len += self.items.len() - start;
    }
}

impl Item<'_> {
    /// Unpacks a [`Kind::SummaryQuery`].
    pub(crate) fn extent(&self) -> Result<Extent, StoreError> {
        match self.body {
            [0] => Ok(Extent::Partition),
            [1] => Ok(Extent::Core),
            _ => Err(damaged("invalid extent")),
        }
    }

    /// Unpacks a [`Kind::Summary`].
    pub(crate) fn summary(&self, actors: &ActorTable) -> Result<SummaryReport, StoreError> {
        let mut body = Unpacker::new(actors, self.body);
        let mut report = SummaryReport { wall_ms: u64::from_le_bytes(body.array()?), ..SummaryReport::default() };
        let has = body.byte()?;
        if has & HAS_CLOCKS != 0 {
            report.clocks = Some(u64::from_le_bytes(body.array()?));
        }
        if has & HAS_CHECKSUMS != 0 {
            report.checksums = Some(u64::from_le_bytes(body.array()?));
        }
        if has & HAS_FOLLOWED != 0 {
            let other_events = u64::from_le_bytes(body.array()?);
            report.followed = Some(Followed { other_events, events: u64::from_le_bytes(body.array()?) });
        }
        Ok(report)
    }
}
