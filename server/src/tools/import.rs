//! `dotted import`: keys of another server, as commands that make them.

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
    /// Where the keys are: a Redis, or another Dotted. HOST:PORT, or redis://user:password@host:port; rediss:// by TLS.
    /// Or its files, which an installed redis-server then reads: a dump.rdb, an appendonly.aof, an appendonlydir.
    pub from: Origin,
    /// Which database of the files.
    #[arg(long, default_value_t = 0, value_name = "NUMBER")]
    database: u32,
    /// The authority that vouches for that server, where it is another than --tls-ca (PEM).
    #[arg(long, value_name = "FILE")]
    from_tls_ca: Option<PathBuf>,
    /// The name in that server's certificate [default: the host in its address].
    #[arg(long, value_name = "NAME")]
    from_tls_name: Option<String>,
    /// The certificate shown to that server, if it asks for one (PEM): a Redis does, unless told otherwise.
    #[arg(long, value_name = "FILE", requires = "from_tls_key")]
    from_tls_cert: Option<PathBuf>,
    /// Its key (PEM).
    #[arg(long, value_name = "FILE", requires = "from_tls_cert")]
    from_tls_key: Option<PathBuf>,
    #[command(flatten)]
    to: ServerOptions,
    /// Only keys that match this pattern.
    #[arg(long, value_name = "PATTERN")]
    matching: Option<String>,
    /// Replace keys that are there already, in place of leaving them.
    #[arg(long)]
    replace: bool,
    /// Exit with status 0 even if something was left behind or changed, such as other databases or TTLs of hash fields.
    /// Each loss is still named.
    #[arg(long)]
    accept_losses: bool,
}

/// Where keys are imported from.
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
/// [`Error::Unreachable`], [`Error::Answer`], [`Error::File`], [`Error::Setting`]; [`Error::NotAllTaken`] once all others are copied;
/// [`Error::NotWell`] then if something was left behind or changed.
pub fn import(options: &ImportOptions) -> Result<(), Error> {
    match &options.from {
        Origin::Server(address) if options.database == 0 => import_from(address, options),
        Origin::Server(address) => {
            let why = format!("--database is for files: write /{} behind the address", options.database);
            Err(Error::Setting(address.to_string(), why))
        }
        Origin::Files(path) => import_from(&dump_file::load(path, options.database)?.address, options),
    }
}

fn import_from(address: &Address, options: &ImportOptions) -> Result<(), Error> {
    let (ca, name) = (options.from_tls_ca.clone(), options.from_tls_name.clone());
    // What is said of the other end holds for this one too, if it is by TLS.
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
        let why = "it is of the cluster the keys are to go to, and has them already".to_owned();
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
    // A user who may not ask is not expected to copy more.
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

/// The cluster of Dotted that a server is of, if it is of one, and says so to this user.
fn cluster_of(client: &mut Client) -> Option<String> {
    let info = text(&client.call(&words([&b"INFO"[..], b"dotted"])).ok()?);
    info.lines().find_map(|line| line.strip_prefix("cluster:")).map(|id| id.trim().to_owned())
}

/// Is one a member by the word of the other? Two halves of a cluster that have removed each other go by one name
/// still. Who may not ask is taken at his cluster's word.
fn is_member(one: &mut Client, other: &mut Client) -> bool {
    let id = one.call(&words([&b"CLUSTER"[..], b"MYID"])).map(|id| text(&id));
    let members = other.call(&words([&b"CLUSTER"[..], b"NODES"])).map(|nodes| text(&nodes));
    match (id, members) {
        (Ok(id), Ok(members)) => members.lines().any(|line| line.starts_with(&id)),
        _ => true,
    }
}

/// The other masters of a Redis Cluster that have slots; of Dotted any node has all keys.
fn other_masters(from: &mut Client, is_dotted: bool) -> Vec<String> {
    // A server that is no cluster's refuses to say.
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
