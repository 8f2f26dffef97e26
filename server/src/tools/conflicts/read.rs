//! Lists the keys with conflicts, and reads those conflicts.

use std::collections::BTreeSet;

use redis_protocol::resp2::types::OwnedFrame;
use replica::{CellKind, Namespace};

use crate::base::error::Error;
use crate::conflicts::conflict::TYPES;
use crate::conflicts::conflict::policy::Policy;
use crate::pipeline::values::type_name;
use crate::tools::client::{
    Argv, Client, argv, argv_of, bytes, field, info_field, items_in, named, number, number_in, strings, text,
};
use crate::tools::copy::Scan;

/// The keys that are read in one round trip.
const BATCH_KEYS: usize = 200;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyName {
    pub(super) database: u32,
    pub(super) key: Vec<u8>,
}

pub(super) struct Conflict {
    /// Empty if only a device can resolve it.
    pub(super) id: String,
    pub(super) kind: String,
    pub(super) path: Vec<u8>,
    pub(super) values: Vec<OwnedFrame>,
    pub(super) nodes: Vec<String>,
    pub(super) times_ms: Vec<i64>,
    pub(super) dots: Vec<String>,
}

impl Conflict {
    fn of(frame: &OwnedFrame) -> Self {
        Self {
            id: field(frame, "id"),
            kind: field(frame, "kind"),
            path: named(frame, "path").map(bytes).unwrap_or_default().to_vec(),
            values: items_in(frame, "values").to_vec(),
            nodes: items_in(frame, "nodes").iter().map(text).collect(),
            times_ms: items_in(frame, "times").iter().map(number).collect(),
            dots: items_in(frame, "dots").iter().map(text).collect(),
        }
    }

    fn choose(&self, policy: &Policy) -> Option<usize> {
        if self.id.is_empty() {
            return None;
        }
        policy.choose(&self.kind, &self.values.iter().map(bytes).collect::<Vec<_>>(), &self.nodes)
    }
}

pub(super) struct KeyConflicts {
    pub(super) name: KeyName,
    pub(super) type_name: String,
    /// Whether it is a document that devices sync.
    pub(super) has_devices: bool,
    conflicts: Vec<Conflict>,
    /// The values of all its types, if it has several.
    pub(super) contents: Vec<OwnedFrame>,
}

impl KeyConflicts {
    pub(super) fn is_document(&self) -> bool {
        self.type_name == type_name(CellKind::Document)
    }

    /// Returns the conflicts, each with the index of the value that the policy keeps.
    pub(super) fn choices(&self, policy: Option<&Policy>) -> Vec<(&Conflict, Option<usize>)> {
        let mut choices = Vec::new();
        for conflict in &self.conflicts {
            let choice = policy.and_then(|policy| conflict.choose(policy));
            choices.push((conflict, choice));
            // The other conflicts are in the type that is removed.
            if conflict.kind == TYPES && choice > Some(0) {
                break;
            }
        }
        choices
    }
}

/// Returns the database that the address names, or else all that have keys.
pub(super) fn databases(client: &mut Client, named: Option<u32>) -> Result<Vec<u32>, Error> {
    if let Some(database) = named {
        return Ok(vec![database]);
    }
    // A restricted user may lack INFO, or SELECT.
    let info = client.call_line("INFO keyspace").ok().map(|info| text(&info));
    let mut databases = vec![0];
    for database in 1..Namespace::COUNT as u32 {
        let may_have_keys = info.as_ref().is_none_or(|info| info_field(info, &format!("db{database}")).is_some());
        if may_have_keys && client.select(database).is_ok() {
            databases.push(database);
        }
    }
    Ok(databases)
}

pub(super) fn list(client: &mut Client, databases: &[u32], pattern: &str) -> Result<Vec<KeyName>, Error> {
    let mut listed = BTreeSet::new();
    for &database in databases {
        client.select(database)?;
        let options = argv(["COUNT", "10000", "MATCH", pattern].map(str::as_bytes));
        let mut scan = Scan::new(argv_of("DOT.CONFLICTS"), options);
        while let Some(page) = scan.next_page(client)? {
            listed.extend(strings(&page).map(|key| KeyName { database, key: key.to_vec() }));
        }
    }
    Ok(listed.into_iter().collect())
}

/// Splits sorted keys into batches, each of one database.
pub(super) fn batches(names: &[KeyName]) -> impl Iterator<Item = &[KeyName]> {
    names.chunk_by(|one, other| one.database == other.database).flat_map(|names| names.chunks(BATCH_KEYS))
}

/// Each page searches a whole document, so pages are as large as a node makes them.
fn page_command(name: &KeyName, cursor: &str) -> Argv {
    let options = ["CURSOR", cursor, "COUNT", "1000000", "DETAILS"].map(str::as_bytes);
    argv([&b"DOT.GET"[..], &name.key].into_iter().chain(options))
}

/// Selects the database of a batch, and reads those of its keys that still have conflicts.
pub(super) fn conflicts_of(client: &mut Client, batch: &[KeyName]) -> Result<Vec<KeyConflicts>, Error> {
    let Some(first) = batch.first() else { return Ok(Vec::new()) };
    client.select(first.database)?;
    let commands: Vec<Argv> = batch.iter().map(|name| page_command(name, "0")).collect();
    let pages = client.pipeline(&commands)?;
    let mut keys = Vec::new();
    for (name, mut page) in batch.iter().zip(pages) {
        let mut key = KeyConflicts {
            name: name.clone(),
            type_name: field(&page, "type"),
            has_devices: number_in(&page, "devices") > 0,
            conflicts: Vec::new(),
            contents: Vec::new(),
        };
        loop {
            key.conflicts.extend(items_in(&page, "conflicts").iter().map(Conflict::of));
            key.contents.extend_from_slice(items_in(&page, "contents"));
            match field(&page, "cursor").as_str() {
                "0" => break,
                cursor => page = client.call(&page_command(name, cursor))?,
            }
        }
        if !key.conflicts.is_empty() {
            keys.push(key);
        }
    }
    Ok(keys)
}
