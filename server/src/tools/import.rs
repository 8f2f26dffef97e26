//! `dotted import`: copies keys from another server or from Redis files.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::Args;
use redis_protocol::resp2::types::OwnedFrame;

use crate::error::Error;
use crate::tools::client::{Address, Client, ServerOptions, text, words};
use crate::tools::copy::{Losses, Present, ToServer, copy};
use crate::tools::dump_file;
use crate::tools::tls::Trust;

/// The flags of `dotted import`.
#[derive(Args, Clone, Debug)]
pub struct ImportOptions {
    /// The source: a running Redis or Dotted (HOST:PORT, redis://user:password@host:port, or rediss:// for TLS), or a
    /// dump.rdb, appendonly.aof or appendonlydir. Files need an installed redis-server.
    pub from: Origin,
    /// The database to import, if the source is a file.
    #[arg(long, default_value_t = 0, value_name = "NUMBER")]
    database: u32,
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
    /// Exit with status 0 even if something was skipped or changed, such as other databases or TTLs of hash fields.
    /// Each loss is still reported.
    #[arg(long)]
    accept_losses: bool,
}

/// The source of an import.
#[derive(Clone, Debug)]
pub enum Origin {
    /// A running server.
    Server(Address),
    /// The files of a Redis.
    Files(PathBuf),
}

impl FromStr for Origin {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_folder = Path::new(text).is_dir() && (text.contains('/') || text.starts_with("appendonly"));
        if is_folder || text.starts_with(['/', '.']) || text.ends_with(".rdb") || text.ends_with(".aof") {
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
pub fn import(options: &ImportOptions) -> Result<(), Error> {
    match &options.from {
        Origin::Server(address) if options.database == 0 => import_from(address, options),
        Origin::Server(address) => {
            let why = format!("--database applies only to files: append /{} to the address", options.database);
            Err(Error::Setting(address.to_string(), why))
        }
        Origin::Files(path) => import_from(&dump_file::load(path, options.database)?.address, options),
    }
}

fn import_from(address: &Address, options: &ImportOptions) -> Result<(), Error> {
    let (ca, name) = (options.from_tls_ca.clone(), options.from_tls_name.clone());
    // The target's TLS flags are the defaults for a source that uses TLS.
    let shared = if address.is_by_tls() { options.to.trust.clone() } else { Trust::default() };
    let (own_certificate, own_key) = match &options.from_tls_cert {
        Some(certificate) => (Some(certificate.clone()), options.from_tls_key.clone()),
        None => (shared.tls_cert.clone(), shared.tls_key.clone()),
    };
    let ca = ca.or_else(|| shared.tls_ca.clone());
    let trust = Trust { tls_ca: ca, tls_name: name, tls_cert: own_certificate, tls_key: own_key };
    let mut from = Client::connect(&address.clone().trusting(&trust)?)?;
    let mut client = options.to.connect()?;
    let origin = cluster_of(&mut from);
    if origin.is_some()
        && origin == cluster_of(&mut client)
        && (is_member(&mut from, &mut client) || is_member(&mut client, &mut from))
    {
        let why = "the source is a member of the target cluster, which already has these keys".to_owned();
        return Err(Error::Setting(address.to_string(), why));
    }
    let mut to = ToServer::new(client, if options.replace { Present::Replaced } else { Present::Left });
    let mut outcome = copy(&mut from, options.matching.as_deref(), &mut to)?;
    note_other_sources(&mut from, address, matches!(options.from, Origin::Files(_)), &mut outcome.losses);
    let taken = to.finish(&mut outcome, "imported");
    let is_accepted = |why: &Error| options.accept_losses && matches!(why, Error::NotAllTaken { .. });
    taken
        .or_else(|why| if is_accepted(&why) { Ok(()) } else { Err(why) })
        .and(outcome.losses.report(options.accept_losses))
}

/// Records the databases and the cluster nodes whose keys a copy from this address does not reach.
pub(super) fn note_other_sources(from: &mut Client, address: &Address, is_file: bool, losses: &mut Losses) {
    // If the user may not run INFO, no loss is reported.
    let keyspace = from.call(&words([&b"INFO"[..], b"keyspace"])).map(|it| text(&it)).unwrap_or_default();
    let databases = keyspace.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':'));
    for (number, _) in databases.filter(|(number, _)| number.parse() != Ok(address.database)) {
        let how = if is_file { format!("--database {number}") } else { format!("{address}/{number}") };
        losses
            .add("other databases have keys as well, which were not copied", format!("database {number} (use {how})"));
    }
    let is_dotted = cluster_of(from).is_some();
    for master in other_masters(from, is_dotted) {
        losses.add("other masters of this Redis Cluster have keys as well, which were not copied", master);
    }
}

/// Returns the id of the server's Dotted cluster, if it has one and this user may read it.
fn cluster_of(client: &mut Client) -> Option<String> {
    let info = text(&client.call(&words([&b"INFO"[..], b"dotted"])).ok()?);
    info.lines().find_map(|line| line.strip_prefix("cluster:")).map(|id| id.trim().to_owned())
}

/// Returns whether `other` lists `one` as a member. The cluster id is not enough, as two halves that have removed each
/// other still share it. Returns true if the user may not run the commands.
fn is_member(one: &mut Client, other: &mut Client) -> bool {
    let id = one.call(&words([&b"CLUSTER"[..], b"MYID"])).map(|id| text(&id));
    let members = other.call(&words([&b"CLUSTER"[..], b"NODES"])).map(|nodes| text(&nodes));
    match (id, members) {
        (Ok(id), Ok(members)) => members.lines().any(|line| line.starts_with(&id)),
        _ => true,
    }
}

/// Returns the other masters of a Redis Cluster that have slots. Any Dotted node can serve all keys.
fn other_masters(from: &mut Client, is_dotted: bool) -> Vec<String> {
    // A standalone server replies with an error.
    let Ok(OwnedFrame::BulkString(nodes)) = from.call(&words([&b"CLUSTER"[..], b"NODES"])) else { return Vec::new() };
    let nodes = String::from_utf8_lossy(&nodes).into_owned();
    let masters = nodes.lines().filter(|_| !is_dotted).filter_map(|line| {
        let words: Vec<&str> = line.split(' ').collect();
        let is_other = words.get(2).is_some_and(|flags| flags.split(',').any(|flag| flag == "master"));
        (is_other && !words[2].contains("myself") && words.len() > 8)
            .then(|| words[1].split('@').next().map(str::to_owned))?
    });
    masters.collect()
}
