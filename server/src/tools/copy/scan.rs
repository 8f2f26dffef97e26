//! The pages of `SCAN`, or of another command with a cursor.

use redis_protocol::resp2::types::OwnedFrame;

use crate::base::error::Error;
use crate::tools::client::{Argv, Client, argv_of, bytes};

pub(in crate::tools) struct Scan {
    /// The command for the next page.
    command: Argv,
    cursor_index: usize,
    /// Whether the last page has been read.
    pub(in crate::tools) is_done: bool,
}

impl Scan {
    /// Starts a scan whose cursor goes between `command` and `options`.
    pub(in crate::tools) fn new(command: Argv, options: Argv) -> Self {
        Self { cursor_index: command.len(), command: [command, argv_of("0"), options].concat(), is_done: false }
    }

    /// Returns the items of the next page. Returns `None` after the last one, and if the reply is no page.
    pub(in crate::tools) fn next_page(&mut self, from: &mut Client) -> Result<Option<OwnedFrame>, Error> {
        if self.is_done {
            return Ok(None);
        }
        let OwnedFrame::Array(reply) = from.call(&self.command)? else { return Ok(None) };
        let Ok([cursor, page]) = <[OwnedFrame; 2]>::try_from(reply) else { return Ok(None) };
        self.command[self.cursor_index] = bytes(&cursor).to_vec();
        self.is_done = bytes(&cursor) == b"0";
        Ok(Some(page))
    }
}
