//! A device, written against release 0.2.0. The tests run it as built then and as built now.
//!
//! `device DIRECTORY URL NAME` syncs one edit, makes another offline, and prints the document.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use client::crdt::prelude::*;
use client::{Client, Options, Status, Value};

pub(crate) type Tags = AwMap<String, AwSet<String>>;

/// Adds the name to the document `list` and 1 to its count, syncs, and adds 10 offline. Returns the document.
pub(crate) fn edit_document(directory: &Path, url: &str, name: &str) -> Result<Value, Box<dyn Error>> {
    let client = Client::open(directory.join("client"), Options::new([url]))?;
    let list = client.document("list")?;
    let wait = || list.wait_synced(Duration::from_secs(30)).map_err(|status| format!("{status:?}"));
    wait()?;
    list.edit(|doc| doc.key(name).set_text("é🦀").and(doc.key("count").add(1)))?;
    wait()?;
    client.set_online(false);
    while list.status() != Status::Offline {
        std::thread::sleep(Duration::from_millis(10));
    }
    list.edit(|doc| doc.key("count").add(10))?;
    Ok(list.value())
}

/// Adds the name to two durable replicas, syncs them, edits one more, and saves its state.
pub(crate) fn edit_replicas(directory: &Path, name: &str) -> Result<(), Box<dyn Error>> {
    let mut phone = Durable::<Tags>::open(directory.join("phone"))?;
    let mut laptop = Durable::<Tags>::open(directory.join("laptop"))?;
    phone.edit(|tags| tags.at("phone").add(name))?;
    laptop.edit(|tags| tags.at("laptop").add(name))?;
    sync(&mut phone, &mut laptop)?;
    phone.edit(|tags| tags.at("unsynced").add(name))?;
    Ok(std::fs::write(directory.join("saved"), phone.state().save())?)
}

#[cfg_attr(test, expect(dead_code, reason = "the tests call the functions"))]
fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, directory, url, name] = &arguments[..] else { return Err("usage: device DIRECTORY URL NAME".into()) };
    println!("{}", edit_document(Path::new(directory), url, name)?);
    edit_replicas(Path::new(directory), name)
}
