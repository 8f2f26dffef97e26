//! An offline notes app on [`ReplicatedMap`] and SQLite. It needs no server and no clock, and devices can sync in any order.
//!
//! ```text
//! notes FILE write TITLE TEXT     replace the versions of a note on this device
//! notes FILE remove TITLE         remove them
//! notes FILE show                 print every note, with all concurrent versions
//! notes FILE sync OTHER-FILE      sync in both directions with another device, such as a USB stick
//! ```
//! A device is one file. A copy of it is a backup, and can also be used as another device.

use std::error::Error;
use std::{env, process};

use causal::ReplicatedMap;
use causal::map::{Header, Row, Sqlite};
use rusqlite::{Connection, OptionalExtension as _};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;
type Notes = ReplicatedMap<String, String, Sqlite>;

fn load(path: &str) -> Outcome<Notes> {
    let mut notes = Notes::open_in(Sqlite::open(path)?, "notes")?;
    if let Some(earlier) = earlier_notes(notes.storage().connection())? {
        // After a crash between these two steps, the next start imports again, which changes nothing.
        notes.import(&earlier)?;
        notes.storage().connection().execute_batch("BEGIN IMMEDIATE; DROP TABLE header; DROP TABLE notes; COMMIT")?;
    }
    Ok(notes)
}

/// Reads a file of the app's first version, which had its rows in memory, and stored them in two tables of its own.
fn earlier_notes(database: &Connection) -> Outcome<Option<ReplicatedMap<String, String>>> {
    if !database.table_exists(None, "header")? {
        return Ok(None);
    }
    let header: Option<Vec<u8>> = database.query_row("SELECT state FROM header", [], |it| it.get(0)).optional()?;
    let header: Option<Header> = header.map(|bytes| postcard::from_bytes(&bytes)).transpose()?;
    let mut rows: Vec<(String, Row<String>)> = Vec::new();
    for stored in database.prepare("SELECT title, state FROM notes")?.query_map([], |it| it.try_into())? {
        let (title, state): (String, Vec<u8>) = stored?;
        rows.push((title, postcard::from_bytes(&state)?));
    }
    Ok(Some(ReplicatedMap::open(header, rows)?))
}

fn open(path: &str) -> Outcome<Notes> {
    load(path).map_err(|why| format!("{path}: {why}").into())
}

fn run(arguments: &[&str]) -> Outcome {
    let [path, command @ ..] = arguments else {
        return Err("usage: notes FILE write|remove|show|sync ...".into());
    };
    let mut notes = open(path)?;
    match *command {
        ["write", title, text] => notes.put(title.to_owned(), text.to_owned())?,
        ["remove", title] => notes.remove(title.to_owned())?,
        ["show"] => {
            for entry in notes.iter() {
                let entry = entry?;
                println!("{}", entry.key());
                for text in entry.values()? {
                    println!("  {text}");
                }
            }
        }
        // Between machines, the closures would send the request and wait for the answer.
        ["sync", other] => {
            let mut other = open(other)?;
            notes.pull(|request| other.answer(request))?;
            other.pull(|request| notes.answer(request))?;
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
