//! A device with a typed document, written against release 0.3.0. The tests run it as built then and as built now.
//!
//! `typed_device DIRECTORY URL NAME` syncs one edit, makes another offline, and prints the document.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use client::{Client, Options, Status, Value};
use crdt::prelude::*;

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Board {
    cards: Map<String, Text>,
    credit: Counter,
    unknown: Unknown,
}

/// Opens `notes:board` with an initial credit of 100, adds a card, syncs, and adds 10 offline. Returns the document.
pub(crate) fn edit_board(directory: &Path, url: &str, name: &str) -> Result<Value, Box<dyn Error>> {
    let client = Client::open(directory, Options::new([url]).offline())?;
    let board = client.open::<Board>("notes:board")?;
    board.initialize(|board| board.credit().add(100))?;
    board.edit(|board| board.cards().at(name).push("é🦀"))?;
    client.set_online(true);
    board.wait_synced(Duration::from_secs(30)).map_err(|status| format!("{status:?}"))?;
    client.set_online(false);
    while board.status() != Status::Offline {
        std::thread::sleep(Duration::from_millis(10));
    }
    board.edit(|board| board.credit().add(10))?;
    Ok(board.value())
}

#[cfg_attr(test, expect(dead_code, reason = "the tests call the function"))]
fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, directory, url, name] = &arguments[..] else { return Err("usage: typed_device DIRECTORY URL NAME".into()) };
    println!("{}", edit_board(Path::new(directory), url, name)?);
    Ok(())
}
