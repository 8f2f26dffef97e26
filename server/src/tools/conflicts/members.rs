//! Checks the cluster's members before conflicts are resolved.

use std::collections::BTreeSet;

use crate::base::error::Error;
use crate::conflicts::description::excerpt;
use crate::tools::client::{Client, field, items_in, number_in};

const NAME_CHARS: usize = 100;

pub(super) struct Members {
    names: BTreeSet<String>,
    unreachable: Vec<String>,
}

impl Members {
    /// Returns `None` if the user may not ask for them.
    pub(super) fn read(client: &mut Client) -> Option<Self> {
        let status = client.call_line("DOT.STATUS").ok()?;
        let mut members = Self { names: BTreeSet::new(), unreachable: Vec::new() };
        for member in items_in(&status, "members") {
            members.names.insert(field(member, "node"));
            if number_in(member, "alive") == 0 {
                members.unreachable.push(field(member, "node"));
            }
        }
        Some(members)
    }

    pub(super) fn warn_of_unreachable(&self) {
        if !self.unreachable.is_empty() {
            eprintln!(
                "warning: this node cannot reach {}. Writes there are not listed, and can bring new conflicts when they merge",
                self.unreachable.join(", ")
            );
        }
    }
}

/// Refuses a name of `--keep-node` that is mistyped. The values of that node would be discarded for those of the others.
///
/// A node that has left the cluster is known by its values.
pub(super) fn check_names(
    wanted: &[String],
    members: Option<&Members>,
    writers: &BTreeSet<String>,
) -> Result<(), Error> {
    let mut known = writers.clone();
    known.extend(members.into_iter().flat_map(|members| members.names.iter().cloned()));
    let Some(unknown) = wanted.iter().find(|name| !known.contains(*name)) else { return Ok(()) };
    let unknown = excerpt::quoted(unknown.as_bytes(), NAME_CHARS);
    let known = Vec::from_iter(known).join(", ");
    let why = match members {
        Some(_) => format!("no node is called {unknown}; the nodes are {known}"),
        None => format!(
            "{unknown} has written none of these values, and this user may not list the nodes; the writers are {known}"
        ),
    };
    Err(Error::Setting("--keep-node".to_owned(), why))
}
