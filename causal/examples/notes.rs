//! An offline notes app on [`ReplicatedMap`] and SQLite. It needs no server and no clock, and devices can sync in any order.
//!
//! ```text
//! notes FILE write TITLE TEXT     replace the versions of a note on this device
//! notes FILE remove TITLE         remove them
//! notes FILE show                 print every note, with all concurrent versions
//! notes FILE sync OTHER-FILE      sync in both directions with another device, such as a USB stick
//! notes FILE devices              print this device and its peers
//! notes FILE retire DEVICE        stop keeping removals for a peer
//! ```
//! A device is one file. A copy of it is a backup, and can also be used as another device.

use std::error::Error;
use std::time::Duration;
use std::{env, fs, process};

use causal::ReplicatedMap;
use causal::map::Batch;
use rusqlite::{Connection, OptionalExtension as _};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// The exclusive mode keeps the lock from the first transaction on, so two processes never have a map of one file.
const SCHEMA: &str = "
    BEGIN EXCLUSIVE;
    PRAGMA locking_mode = EXCLUSIVE;
    CREATE TABLE IF NOT EXISTS header (id INTEGER PRIMARY KEY CHECK (id = 0), state BLOB NOT NULL);
    CREATE TABLE IF NOT EXISTS notes (title TEXT PRIMARY KEY, state BLOB NOT NULL);
    COMMIT;";

struct Device {
    database: Connection,
    notes: ReplicatedMap<String, String>,
}

fn load(path: &str) -> Outcome<Device> {
    let database = Connection::open(path)?;
    database.busy_timeout(Duration::from_secs(30))?;
    database.execute_batch(SCHEMA)?;
    let header: Option<Vec<u8>> = database.query_row("SELECT state FROM header", [], |it| it.get(0)).optional()?;
    let header = header.map(|bytes| postcard::from_bytes(&bytes)).transpose()?;
    let mut rows = Vec::new();
    for stored in database.prepare("SELECT title, state FROM notes")?.query_map([], |it| it.try_into())? {
        let (title, state): (String, Vec<u8>) = stored?;
        rows.push((title, postcard::from_bytes(&state)?));
    }
    Ok(Device { notes: ReplicatedMap::open(header, rows)?, database })
}

/// Stores a batch in one transaction. An app can update tables of its own in it too.
fn save(database: &mut Connection, batch: &Batch<'_, String, String>) -> Outcome {
    let transaction = database.transaction()?;
    transaction.execute("REPLACE INTO header VALUES (0, ?1)", [postcard::to_vec(batch.header())?])?;
    for (title, row) in batch.rows() {
        match row {
            Some(row) => transaction.execute("REPLACE INTO notes VALUES (?1, ?2)", (title, postcard::to_vec(row)?))?,
            None => transaction.execute("DELETE FROM notes WHERE title = ?1", [title])?,
        };
    }
    Ok(transaction.commit()?)
}

impl Device {
    fn open(path: &str) -> Outcome<Self> {
        load(path).map_err(|why| format!("{path}: {why}").into())
    }

    /// Takes what another device has. Between machines, the clock and the changes are the two messages.
    fn pull(&mut self, other: &Device) -> Outcome {
        let changes = other.notes.changes_for(&self.notes.clock());
        self.notes.receive(&changes)?.store(|batch| save(&mut self.database, batch))
    }
}

fn sync(one: &str, other: &str) -> Outcome {
    if fs::canonicalize(one).is_ok_and(|one| fs::canonicalize(other).is_ok_and(|other| one == other)) {
        return Err("a device cannot sync with itself".into());
    }
    // Two syncs that locked their files in opposite orders would wait for each other.
    let mut first = Device::open(one.min(other))?;
    let mut second = Device::open(one.max(other))?;
    first.pull(&second)?;
    second.pull(&first)?;
    // It brings no rows, but tells the first what the second has now. So both can truncate their logs.
    first.pull(&second)
}

fn run(arguments: &[&str]) -> Outcome {
    let [path, command @ ..] = arguments else {
        return Err("usage: notes FILE write|remove|show|sync|devices|retire ...".into());
    };
    if let ["sync", other] = command {
        return sync(path, other);
    }
    let Device { mut database, mut notes } = Device::open(path)?;
    let store = |batch: &Batch<'_, String, String>| save(&mut database, batch);
    match *command {
        ["write", title, text] => notes.put(title.to_owned(), text.to_owned()).store(store)?,
        ["remove", title] => notes.remove(title.to_owned()).store(store)?,
        ["show"] => {
            for (title, row) in notes.iter() {
                println!("{title}");
                for text in row.values() {
                    println!("  {text}");
                }
            }
        }
        ["devices"] => {
            println!("{} (this device)", notes.device());
            for peer in notes.peers() {
                println!("{peer}");
            }
        }
        ["retire", name] => {
            let peer = notes.peers().find(|peer| peer.to_string() == name).ok_or(format!("no such peer: {name}"))?;
            notes.retire(peer).store(store)?;
        }
        _ => return Err(format!("no such command: {}", command.join(" ")).into()),
    }
    Ok(())
}

fn main() {
    let arguments: Vec<String> = env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    if let Err(why) = run(&arguments.iter().map(String::as_str).collect::<Vec<_>>()) {
        eprintln!("notes: {why}");
        process::exit(1);
    }
}
