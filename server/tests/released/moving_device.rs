//! A device with moves, a migration and a tree, written against release 0.4.0. The tests run it as built then.
//!
//! `moving_device DIRECTORY URL` leaves the document `plan` with an unsent edit of a record that has moved, and a tree with a conflict.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use client::{Client, Options, json};
use crdt::prelude::*;

fn move_and_migrate(directory: &Path, url: &str) -> Result<(), Box<dyn Error>> {
    let wait = Duration::from_secs(30);
    let card = [PathSegment::Name("todo".into()), PathSegment::id(7)];
    let mover = Client::open(directory.join("mover"), Options::new([url]))?;
    let plan = mover.document("plan")?;
    plan.edit(|plan| plan.set(json!({"todo": [{"id": 7}], "done": []})))?;
    plan.migrate("v2", |_, plan| plan.key("runs").add(1))?;
    plan.wait_synced(wait).map_err(|status| format!("{status:?}"))?;

    let editor = Client::open(directory.join("editor"), Options::new([url]))?;
    editor.document("plan")?.wait_synced(wait).map_err(|status| format!("{status:?}"))?;
    drop(editor);
    plan.edit(|plan| plan.move_value(&card, &[PathSegment::Name("done".into()), PathSegment::Index(0)]))?;
    plan.wait_synced(wait).map_err(|status| format!("{status:?}"))?;
    let editor = Client::open(directory.join("editor"), Options::new([url]).offline())?;
    editor.document("plan")?.edit(|plan| plan.at(&card, |card| card.key("owner").set("Ann")))?;
    Ok(())
}

fn remove_beside_an_edit(directory: &Path) -> Result<(), Box<dyn Error>> {
    let mut kept = Durable::<Tree<Text>>::open(directory.join("tree"))?;
    let mut other = Durable::<Tree<Text>, _>::in_memory();
    let work = kept.edit(|tree| tree.insert(None, 0))?;
    let home = kept.edit(|tree| tree.insert(None, 1))?;
    kept.edit(|tree| tree.move_to(home, Some(work), 0))?;
    sync(&mut kept, &mut other)?;
    kept.edit(|tree| tree.remove(work))?;
    other.edit(|tree| tree.at(home)?.push("Home"))?;
    Ok(sync(&mut kept, &mut other)?)
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, directory, url] = &arguments[..] else { return Err("usage: moving_device DIRECTORY URL".into()) };
    move_and_migrate(Path::new(directory), url)?;
    remove_beside_an_edit(Path::new(directory))
}
