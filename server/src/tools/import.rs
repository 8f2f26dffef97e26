//! `dotted import`: copies keys from another server or from Redis files.

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::Args;
use redis_protocol::resp2::types::OwnedFrame;

use crate::base::error::Error;
use crate::tools::client::{Address, Client, ServerOptions, field, info_field, text};
use crate::tools::copy::{Losses, OnExisting, Outcome, Selection, ServerSink, copy, copy_snapshot};
use crate::tools::tls::Trust;
use crate::tools::{cluster, dump_file, follow};
use crate::types::rdb::{Snapshot, Unreadable};

/// The flags of `dotted import`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ImportOptions {
    /// The source: a running Redis or Dotted (HOST:PORT, redis://user:password@host:port, or rediss:// for TLS), or a
    /// dump.rdb, appendonly.aof or appendonlydir. An AOF needs an installed redis-server.
    pub from: Origin,
    /// The one database to import, as /NUMBER after an address does [default: all, each into the same number].
    #[arg(long, value_name = "NUMBER")]
    database: Option<u32>,
    /// Keep applying the writes of a running Redis until interrupted, and say when it is safe to switch.
    #[arg(long)]
    follow: bool,
    /// The CA certificate that verifies the source (PEM) [default: --tls-ca].
    #[arg(long, value_name = "FILE")]
    from_tls_ca: Option<PathBuf>,
    /// The name in the source's certificate [default: the host in its address].
    #[arg(long, value_name = "NAME")]
    from_tls_name: Option<String>,
    /// The client certificate to present to the source (PEM). Redis with TLS requires one by default.
    #[arg(long, value_name = "FILE", requires = "from_tls_key")]
    from_tls_cert: Option<PathBuf>,
    /// The private key for --from-tls-cert (PEM).
    #[arg(long, value_name = "FILE", requires = "from_tls_cert")]
    from_tls_key: Option<PathBuf>,
    #[command(flatten)]
    to: ServerOptions,
    /// Import only keys that match this pattern.
    #[arg(long, value_name = "PATTERN")]
    matching: Option<String>,
    /// Overwrite existing keys instead of skipping them.
    #[arg(long)]
    replace: bool,
    /// Exit with status 0 even if something was skipped or changed, such as keys of a module's type.
    /// Each loss is still reported.
    #[arg(long)]
    accept_losses: bool,
}

/// The source of an import.
#[derive(Clone, Debug)]
pub(crate) enum Origin {
    /// A running server.
    Server(Address),
    /// The files of a Redis.
    Files(PathBuf),
}

impl FromStr for Origin {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_folder = Path::new(text).is_dir() && (text.contains('/') || text.starts_with("appendonly"));
        let mut entries = std::fs::read_dir(text).into_iter().flatten().flatten();
        let has_manifest = entries.any(|entry| entry.path().extension().is_some_and(|ending| ending == "manifest"));
        if is_folder || has_manifest || text.starts_with(['/', '.']) || text.ends_with(".rdb") || text.ends_with(".aof")
        {
            return Ok(Self::Files(text.into()));
        }
        text.parse().map(Self::Server)
    }
}

/// Copies keys of a server, or of its files, to another.
///
/// # Errors
/// [`Error::Unreachable`], [`Error::Answer`], [`Error::File`], [`Error::Setting`]. After everything else is copied:
/// [`Error::NotAllTaken`] if keys were rejected, and [`Error::NotWell`] if something was skipped or changed.
pub(crate) fn import(options: &ImportOptions) -> Result<(), Error> {
    match &options.from {
        Origin::Server(address) => {
            let (to, outcome) = copy_server(address, options)?;
            options.finish(to, outcome)
        }
        Origin::Files(path) if options.follow => {
            Err(Error::Setting(path.display().to_string(), "--follow needs a running Redis".to_owned()))
        }
        Origin::Files(path) if path.extension().is_some_and(|ending| ending == "rdb") => import_snapshot(path, options),
        Origin::Files(path) => import_loaded(&dump_file::load(path)?, path, options),
    }
}

impl ImportOptions {
    /// Returns the keys to copy from a source whose address names this database.
    fn selection(&self, database: Option<u32>) -> Selection<'_> {
        let into_one = self.to.node.database.filter(|database| *database > 0).map(|_| 0);
        Selection {
            only_database: self.database.or(database).or(into_one),
            database_syntax: "--database ",
            pattern: self.matching.as_deref(),
        }
    }

    fn target(&self, client: Client) -> ServerSink {
        ServerSink::new(client, if self.replace { OnExisting::Replace } else { OnExisting::Skip })
    }

    fn finish(&self, to: ServerSink, mut outcome: Outcome) -> Result<(), Error> {
        let finished = match to.finish(&mut outcome, "imported") {
            Err(Error::NotAllTaken { .. }) if self.accept_losses => Ok(()),
            finished => finished,
        };
        finished.and(outcome.losses.report(self.accept_losses))
    }
}

/// Verifies a whole RDB file, then copies it. An installed redis-server may know what this release does not.
fn import_snapshot(path: &Path, options: &ImportOptions) -> Result<(), Error> {
    let open = || File::open(path).map(BufReader::new).map_err(|why| Error::File(path.to_owned(), why));
    let name = path.display().to_string();
    let verify = |mut snapshot: Snapshot<_>| {
        std::iter::from_fn(|| snapshot.next().transpose()).try_for_each(|item| item.map(drop))
    };
    match Snapshot::open(open()?).and_then(verify) {
        Ok(()) => {}
        Err(unknown @ Unreadable::Unknown(_)) => {
            let loaded = dump_file::load(path).map_err(|why| Error::NotWell(format!("{unknown}; {why}")))?;
            return import_loaded(&loaded, path, options);
        }
        Err(why) => return Err(Error::Setting(name, why.to_string())),
    }
    let mut to = options.target(options.to.connect()?);
    let outcome = copy_snapshot((&name, open()?), options.selection(None), &mut to, &mut |_, _, _| {})?;
    options.finish(to, outcome)
}

/// Imports the files at a path, which a temporary server has loaded.
fn import_loaded(loaded: &dump_file::TempServer, path: &Path, options: &ImportOptions) -> Result<(), Error> {
    let (to, mut outcome) = copy_server(&loaded.address, options)?;
    if loaded.was_truncated()? {
        let loss = "the AOF is truncated inside a command or transaction, so that write and any later ones are missing";
        outcome.losses.add(loss, path.display().to_string());
    }
    options.finish(to, outcome)
}

fn copy_server(address: &Address, options: &ImportOptions) -> Result<(ServerSink, Outcome), Error> {
    // The target's TLS flags are the defaults for a source that uses TLS.
    let shared = if address.uses_tls() { options.to.trust.clone() } else { Trust::default() };
    let trust = Trust {
        tls_ca: options.from_tls_ca.clone().or(shared.tls_ca),
        tls_name: options.from_tls_name.clone(),
        tls_cert: options.from_tls_cert.clone().or(shared.tls_cert),
        tls_key: options.from_tls_key.clone().or(shared.tls_key),
    };
    let address = &address.clone().with_trust(&trust)?;
    let mut from = Client::connect(address)?;
    let mut client = options.to.connect()?;
    let origin = cluster_of(&mut from);
    if origin.is_some()
        && origin == cluster_of(&mut client)
        && (is_member(&mut from, &mut client) || is_member(&mut client, &mut from))
    {
        let why = "the source is a member of the target cluster, which already has these keys".to_owned();
        return Err(Error::Setting(address.to_string(), why));
    }
    let mut to = options.target(client);
    let selection = options.selection(address.database);
    let mut outcome = match options.follow {
        true => follow::follow(address, selection, &mut to)?,
        false => copy(&mut from, selection, &mut to)?,
    };
    note_other_masters(&mut from, &mut outcome.losses);
    Ok((to, outcome))
}

/// Records the nodes of a Redis Cluster whose keys a copy from this one does not reach.
pub(super) fn note_other_masters(from: &mut Client, losses: &mut Losses) {
    let is_dotted = cluster_of(from).is_some();
    // A standalone server replies with an error.
    let Ok(OwnedFrame::BulkString(nodes)) = from.call_line("CLUSTER NODES") else { return };
    // Any Dotted node can serve all keys.
    for line in String::from_utf8_lossy(&nodes).lines().filter(|_| !is_dotted) {
        let words: Vec<&str> = line.split(' ').collect();
        let [_id, address, flags, _, _, _, _, _, _first_slots, ..] = words[..] else { continue };
        if flags.split(',').any(|flag| flag == "master") && !flags.contains("myself") {
            let master = address.split_once('@').map_or(address, |(host_port, _)| host_port).to_owned();
            losses.add("other masters of this Redis Cluster have keys as well, which were not copied", master);
        }
    }
}

/// Returns the id of the server's Dotted cluster, if it has one and this user may read it.
fn cluster_of(client: &mut Client) -> Option<String> {
    info_field(&text(&client.call_line("INFO dotted").ok()?), "cluster").map(str::to_owned)
}

/// Returns whether `other` lists `one` as a member. The cluster id is not enough, as two halves that have removed each
/// other still share it. Returns true if the user may not run the commands.
fn is_member(one: &mut Client, other: &mut Client) -> bool {
    match (cluster::id_of(one), cluster::layout_of(other)) {
        (Ok(id), Ok(layout)) => cluster::nodes(&layout).iter().any(|node| field(node, "id") == id),
        _ => true,
    }
}
