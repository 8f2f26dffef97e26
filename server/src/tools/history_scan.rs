//! Reads the pages of `DOT.HISTORYSCAN`.

use redis_protocol::resp2::types::OwnedFrame;

use crate::base::error::Error;
use crate::tools::client::{Argv, Client, argv, bytes, field, items, items_in, number, number_in};

pub(super) struct Row {
    pub(super) database: u32,
    pub(super) key: Vec<u8>,
    pub(super) details: Vec<OwnedFrame>,
}

pub(super) struct HistoryScan {
    command: Argv,
    /// The one database that it covers.
    database: Option<u32>,
    has_ended: bool,
    /// The time of the latest write whose entry was dropped early, as far as it has read.
    pub(super) dropped_until_ms: u64,
}

impl HistoryScan {
    /// `subject` has the last arguments of the command.
    pub(super) fn new(database: Option<u32>, pattern: &str, subject: &[String]) -> Self {
        let words =
            ["DOT.HISTORYSCAN", "0", "MATCH", pattern].into_iter().chain(database.is_none().then_some("ALLDBS"));
        let command = argv(words.chain(subject.iter().map(String::as_str)).map(str::as_bytes));
        Self { command, database, has_ended: false, dropped_until_ms: 0 }
    }

    pub(super) fn next_page(&mut self, client: &mut Client) -> Result<Option<Vec<Row>>, Error> {
        if self.has_ended {
            return Ok(None);
        }
        if let Some(database) = self.database {
            client.select(database)?;
        }
        let page = client.call(&self.command)?;
        self.command[1] = field(&page, "cursor").into_bytes();
        self.has_ended = self.command[1] == b"0";
        self.dropped_until_ms = self.dropped_until_ms.max(number_in(&page, "dropped-until").unsigned_abs());
        let row = |row| {
            let [database, key, details @ ..] = items(row) else { return None };
            Some(Row { database: number(database) as u32, key: bytes(key).to_vec(), details: details.to_vec() })
        };
        Ok(Some(items_in(&page, "keys").iter().filter_map(row).collect()))
    }
}
