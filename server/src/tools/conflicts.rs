//! `dotted conflicts`: sums up, prints and resolves the conflicts of many keys.

mod members;
mod output;
mod read;
mod resolve;

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::base::error::Error;
use crate::conflicts::conflict::policy::Policy;
use crate::tools::client::{Client, ServerOptions};
use crate::tools::conflicts::members::{Members, check_names};
use crate::tools::conflicts::output::Summary;
use crate::tools::history_scan::HistoryScan;
use crate::tools::progress;
use crate::tools::table::print;

/// The flags of `dotted conflicts`.
#[derive(Args, Clone, Debug)]
#[non_exhaustive]
pub(crate) struct ConflictsOptions {
    /// Only the keys that match this pattern, as in SCAN.
    #[arg(long, alias = "match", value_name = "PATTERN", default_value = "*")]
    matching: String,
    /// Print each conflict with its values.
    #[arg(long)]
    list: bool,
    /// Print each conflict as a line of JSON. Everything else goes to standard error.
    #[arg(long, conflicts_with = "list")]
    json: bool,
    /// Plan to resolve each conflict by keeping this value.
    #[arg(long, group = "policy")]
    keep: Option<Keep>,
    /// Plan to keep the value that one of these nodes has written.
    #[arg(long, group = "policy", value_name = "NAME,..", value_delimiter = ',')]
    keep_node: Vec<String>,
    /// Execute the plan.
    #[arg(long, requires = "policy")]
    yes: bool,
    /// Write each conflict to this new file as a line of JSON, before it is resolved.
    #[arg(long, value_name = "FILE", requires = "policy")]
    save: Option<PathBuf>,
    #[command(flatten)]
    server: ServerOptions,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Keep {
    /// The value that plain reads show already.
    Latest,
    /// The least number, or else the first in byte order.
    Least,
    /// The greatest number, or else the last in byte order.
    Greatest,
}

impl ConflictsOptions {
    fn policy(&self) -> Option<Policy> {
        match self.keep {
            Some(Keep::Latest) => Some(Policy::Latest),
            Some(Keep::Least) => Some(Policy::Least),
            Some(Keep::Greatest) => Some(Policy::Greatest),
            None if self.keep_node.is_empty() => None,
            None => Some(Policy::Nodes(self.keep_node.iter().map(|name| name.trim().to_owned()).collect())),
        }
    }

    fn report(&self, text: &str) {
        if self.json {
            eprintln!("{text}");
        } else {
            print(format_args!("{text}\n"));
        }
    }
}

/// Shows the conflicts of the keys that the user may read, and resolves them if asked to.
///
/// # Errors
/// [`Error::Unreachable`], [`Error::Answer`] and [`Error::File`]; [`Error::NotWell`] if a part of the plan has failed.
pub(crate) fn conflicts(options: &ConflictsOptions) -> Result<(), Error> {
    let mut client = options.server.connect()?;
    client.enable_retries();
    let members = Members::read(&mut client);
    match &members {
        Some(members) => members.warn_of_unreachable(),
        None => eprintln!("warning: DOT.STATUS is refused, so it is not known whether all nodes are reachable"),
    }
    let databases = read::databases(&mut client, options.server.node.database)?;
    let listed = read::list(&mut client, &databases, &options.matching)?;
    let policy = options.policy();
    let mut summary = Summary::default();
    let bar = progress::bar(listed.len() as u64, "{pos} of {len} keys read");
    for batch in read::batches(&listed) {
        for key in read::conflicts_of(&mut client, batch)? {
            summary.add(&key, policy.as_ref());
            if options.json {
                bar.suspend(|| print(output::json_lines(&key, policy.as_ref())));
            } else if options.list {
                bar.suspend(|| print(output::text(&key, policy.as_ref())));
            }
        }
        bar.inc(batch.len() as u64);
    }
    bar.finish_and_clear();
    options.report(&summary.table());
    let Some(policy) = policy else { return report_history(&mut client, options) };
    if let Policy::Nodes(names) = &policy {
        check_names(names, members.as_ref(), &summary.nodes)?;
    }
    options.report(&summary.plan());
    if !summary.has_work() {
        return Ok(());
    }
    if !options.yes {
        options.report("nothing was changed: add --yes to execute this plan");
        return Ok(());
    }
    let outcome = resolve::resolve(&mut client, &listed, &policy, options.save.as_deref())?;
    options.report(&format!("conflicts resolved: {}", outcome.resolved));
    let remaining = read::list(&mut client, &databases, &options.matching)?;
    options.report(&format!("matching keys that still have conflicts: {}", remaining.len()));
    match outcome.failures.first() {
        Some(first) => {
            Err(Error::NotWell(format!("conflicts not resolved: {}, such as {first}", outcome.failures.len())))
        }
        None => Ok(()),
    }
}

/// Names the keys whose conflicts later writes have ended, so that a hidden value is left only in their history.
fn report_history(client: &mut Client, options: &ConflictsOptions) -> Result<(), Error> {
    const NAMED_KEYS: usize = 5;
    let mut names = Vec::new();
    let mut scan = HistoryScan::new(options.server.node.database, &options.matching, &[]);
    // The user may lack the right, and a node of the last release lacks the command.
    while let Ok(Some(page)) = scan.next_page(client) {
        for row in page {
            let name = output::quoted(&row.key);
            names.push(if row.database == 0 { name } else { format!("{name} in database {}", row.database) });
        }
    }
    if names.is_empty() {
        return Ok(());
    }
    let count = names.len();
    names.truncate(if options.list { count } else { NAMED_KEYS });
    let more = if names.len() < count { ", and more that --list names" } else { "" };
    options.report(&format!("keys with displaced values in their history: {count} ({}{more})", names.join(", ")));
    options.report("DOT.HISTORY key lists those values, and DOT.RESTORE brings one back");
    Ok(())
}
