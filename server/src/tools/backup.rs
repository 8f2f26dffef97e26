//! `dotted backup`: saves keys as a file of commands that recreate them, and reads such a file.
//!
//! A backup is a sequence of RESP commands, some of which only Dotted has. It ends with a trailer that any server
//! can execute: `ECHO "dotted-backup <version> <keys> <CRC32 of all preceding bytes, hexadecimal>"`. The version is 9
//! if the file has history, else 8 if it has users, else 7 if it has an automatic slot rule or a field whose siblings have different TTLs, else 6
//! if the file has an [optional command](OPTIONAL) or a slot rule, else 5 if it has a `SELECT`, a document, the state of a stream or the TTL of a field, else 4 if it has a `DOT.IMPORT`,
//! else 3 if it has functions or buckets, else 2 if it has consumer groups, else 1.
//!
//! Restored writes get new dots from the target cluster, so no dot of the old cluster is reused.

mod restore;

use std::fs::File;
use std::io::{BufReader, BufWriter, Read, Write as _};
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use redis_protocol::resp2::decode::decode;

use crate::backup::export::{FIELD_TTL, HISTORY};
use crate::backup::snapshot::SNAPSHOT_LOST;
use crate::base::config::save::RdbTarget;
use crate::base::error::Error;
use crate::base::os::files;
use crate::pipeline::error::SLOTS_MOVED;
use crate::tools::client::{
    Argv, Client, ServerOptions, argv, argv_of, bytes, encode, field, info_field, items, named, select, strings, text,
};
use crate::tools::copy::{Outcome, SEND_BYTES, Selection, Sink, copy, write_rdb};
use crate::tools::import::note_other_masters;
use crate::types::rdb::output::{Dialect, FIELD_TTL_VERSION, OLDEST_VERSION};

pub(crate) use restore::{RestoreOptions, restore};

const TRAILER: &str = "dotted-backup";

/// The script that wraps a `DOT.IMPORT` without which a Redis can do. A server that lacks the command skips it.
const OPTIONAL: &[u8] = b"local r=redis.pcall('DOT.IMPORT',KEYS[1],unpack(ARGV)) \
    if r.err and not r.err:find('Unknown Redis command') then return r end";

/// The formats of a backup file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Commands that recreate everything, for `dotted restore`.
    Commands,
    /// A dump.rdb, for Redis, Valkey and `dotted import`. What Redis cannot hold is reported.
    Rdb,
}

/// The flags of `dotted backup`.
#[derive(Args, Clone, Debug)]
pub(crate) struct BackupOptions {
    /// The file to write, readable only by its owner. An existing file is replaced once the new one is complete.
    pub file: PathBuf,
    #[command(flatten)]
    from: ServerOptions,
    /// Back up only keys that match this pattern.
    #[arg(long, value_name = "PATTERN")]
    matching: Option<String>,
    /// Include the cluster's users (those that commands have set), with the hashes of their passwords.
    #[arg(long)]
    users: bool,
    /// The format of the file [default: commands, or rdb with --rdb-target or --rdb-version].
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// The server that will load the RDB file: redis or valkey, with its version unless it is current, as in redis-7.2.
    #[arg(long, value_name = "SERVER", conflicts_with = "rdb_version")]
    rdb_target: Option<RdbTarget>,
    /// The RDB version: 9 for Redis 5 and 6, 10 for Redis 7 and Valkey, 12 for Redis 7.4 [default: 10, or 12 if a hash has
    /// TTLs of fields].
    #[arg(long, value_name = "VERSION", value_parser = clap::value_parser!(u16).range(i64::from(OLDEST_VERSION)..=i64::from(FIELD_TTL_VERSION)))]
    rdb_version: Option<u16>,
    /// Exit with status 0 even if the server could not export everything (a Redis, or an earlier release of Dotted), or an
    /// RDB file cannot hold it. Each loss is still reported.
    #[arg(long)]
    accept_losses: bool,
}

/// Writes the keys of a server into a file.
///
/// # Errors
/// [`Error::Unreachable`], [`Error::Answer`], [`Error::File`]; [`Error::NotWell`], with the file written, if the server
/// could not export everything.
pub(crate) fn backup(options: &BackupOptions) -> Result<(), Error> {
    if options.file.is_dir() {
        return Err(Error::File(options.file.clone(), std::io::ErrorKind::IsADirectory.into()));
    }
    let mut from = options.from.connect()?;
    let selection = Selection {
        only_database: options.from.node.database,
        database_syntax: "the address with /",
        pattern: options.matching.as_deref(),
    };
    let rdb_flag = options.rdb_version.map(|_| "--rdb-version").or(options.rdb_target.map(|_| "--rdb-target"));
    let dialect = options.rdb_version.map_or(Dialect::of_target(options.rdb_target), Dialect::of_version);
    let mut outcome = with_restarts(|| match (options.format, rdb_flag) {
        (None | Some(Format::Commands), None) => write_commands(&mut from, selection, options),
        _ if options.users => Err(Error::Setting("--users".to_owned(), "an RDB file cannot hold users".to_owned())),
        (Some(Format::Commands), Some(flag)) => {
            Err(Error::Setting(flag.to_owned(), "it is only for --format rdb".to_owned()))
        }
        _ => write_rdb(&mut from, selection, &options.file, dialect, &|| {}),
    })?;
    outcome.caveats.report(true)?;
    outcome.print_summary("saved");
    note_other_masters(&mut from, &mut outcome.losses);
    if let Some(why) = unreachable_majority(&mut from) {
        outcome.losses.add("the latest writes may be missing", why);
    }
    outcome.losses.report(options.accept_losses)
}

/// Writes a file again if its snapshot is lost, or if it has none and keys have moved between slots.
pub(super) fn with_restarts(mut write: impl FnMut() -> Result<Outcome, Error>) -> Result<Outcome, Error> {
    const RESTARTS: usize = 5;
    for _ in 0..RESTARTS {
        match write() {
            Err(Error::Answer { why, .. }) if why.starts_with(SLOTS_MOVED) || why.starts_with(SNAPSHOT_LOST) => {
                tracing::info!("the backup starts again: {why}");
            }
            result => return result,
        }
    }
    write()
}

/// Returns a description if so many members are unreachable from the server that they alone can have accepted writes.
pub(super) fn unreachable_majority(from: &mut Client) -> Option<String> {
    let info = text(&from.call_line("INFO dotted").ok()?);
    let count = |name| info_field(&info, name)?.parse::<usize>().ok();
    let (members, replicas) = (count("members")?, count("replicas")?);
    let unreachable = members.saturating_sub(info_field(&info, "alive")?.split(',').count());
    (unreachable > replicas.min(members) / 2).then(|| format!("{unreachable} of {members} members are unreachable"))
}

fn write_commands(from: &mut Client, selection: Selection<'_>, options: &BackupOptions) -> Result<Outcome, Error> {
    let path = &options.file;
    let users = if options.users { user_commands(from)? } else { Vec::new() };
    if path.extension().is_some_and(|ending| ending == "rdb") {
        tracing::warn!("{} gets commands, which Redis does not load as a dump: add --format rdb", path.display());
    }
    let partial = path.with_added_extension("partial");
    let out = BufWriter::new(files::create_private(&partial).map_err(|why| Error::File(partial.clone(), why))?);
    let to = FileSink { out, path: partial.clone(), checksum: crc32fast::Hasher::new(), version: 1, database: 0 };
    // A partial backup is useless, and may be what filled the disk.
    let outcome = write_all(from, selection, users, to).inspect_err(|_| drop(std::fs::remove_file(&partial)))?;
    files::rename_durably(&partial, path).map(|()| outcome).map_err(|why| Error::File(path.to_owned(), why))
}

/// Returns the commands that recreate the cluster's users.
fn user_commands(from: &mut Client) -> Result<Vec<Argv>, Error> {
    let mut commands = Vec::new();
    for user in items(&from.call_line("DOT.ACL LIST")?) {
        let Some(rules) = named(user, "cluster-rules").map(bytes).filter(|rules| !rules.is_empty()) else { continue };
        // They clear what `reset` does, and leave the flags as they were saved.
        let mut command =
            argv_of(&format!("DOT.ACL SETUSER {} resetpass resetkeys clearselectors", field(user, "user")));
        command.extend(rules.split(|byte| *byte == b' ').map(<[u8]>::to_vec));
        commands.push(command);
    }
    Ok(commands)
}

fn write_all(
    from: &mut Client,
    selection: Selection<'_>,
    users: Vec<Argv>,
    mut to: FileSink,
) -> Result<Outcome, Error> {
    let outcome = copy(from, selection, &mut to)?;
    // They come last, because they may take away the rights of the user who restores them.
    for command in users {
        to.put_keyless(command)?;
    }
    let trailer = format!("{TRAILER} {} {} {:08x}", to.version, outcome.copied, to.checksum.clone().finalize());
    to.put(argv([&b"ECHO"[..], trailer.as_bytes()]))?;
    // The caller renames the file next, which must never put a partial backup in place of a complete one.
    let synced = to.out.flush().and_then(|()| to.out.get_ref().sync_all());
    synced.map(|()| outcome).map_err(|why| Error::File(to.path, why))
}

/// Returns the database that a command selects.
fn selected_database(command: &Argv) -> Option<u32> {
    let [name, number] = &command[..] else { return None };
    std::str::from_utf8(number).ok()?.parse().ok().filter(|_| name == b"SELECT")
}

/// Visits the commands of a backup and returns its number of keys.
fn read_backup(path: &Path, visit: &mut dyn FnMut(Argv) -> Result<(), Error>) -> Result<u64, Error> {
    let failed = |why| Error::File(path.to_owned(), why);
    let invalid = |why: &str| Error::NotABackup { path: path.to_owned(), why: why.to_owned() };
    let mut file = BufReader::new(File::open(path).map_err(failed)?);
    let mut unread = Vec::new();
    let mut checksum = crc32fast::Hasher::new();
    let mut chunk = vec![0; SEND_BYTES];
    loop {
        let read = file.read(&mut chunk).map_err(failed)?;
        if unread.is_empty()
            && checksum.clone().finalize() == 0
            && (chunk.starts_with(b"REDIS") || chunk.starts_with(b"VALKEY"))
        {
            return Err(invalid("it is an RDB file, which `dotted import` loads"));
        }
        unread.extend_from_slice(&chunk[..read]);
        let mut consumed = 0;
        while let Some((frame, used)) =
            decode(&unread[consumed..]).map_err(|_| invalid("it is not a sequence of RESP commands"))?
        {
            let mut command = argv(strings(&frame));
            if command.len() > 3 && command[1] == OPTIONAL && command[0] == b"EVAL" {
                command.splice(..3, [b"DOT.IMPORT".to_vec()]);
            }
            let whole = &unread[consumed..consumed + used];
            consumed += used;
            if command.len() == 2 && command[0] == b"ECHO" {
                let trailer = String::from_utf8_lossy(&command[1]).into_owned();
                let mut rest = trailer.strip_prefix(TRAILER).unwrap_or_default().split_whitespace();
                let version =
                    rest.next().filter(|version| ["1", "2", "3", "4", "5", "6", "7", "8", "9"].contains(version));
                let version = version.ok_or_else(|| invalid("its trailer has an unsupported version"))?;
                let keys = rest.next().and_then(|keys| keys.parse().ok()).unwrap_or(0);
                if trailer != format!("{TRAILER} {version} {keys} {:08x}", checksum.finalize()) {
                    return Err(invalid("its checksum is wrong"));
                }
                let rest = file.read(&mut chunk).map_err(failed)?;
                if consumed < unread.len() || rest > 0 {
                    return Err(invalid("it has data after its trailer"));
                }
                return Ok(keys);
            }
            if command.len() < 3 && selected_database(&command).is_none() {
                return Err(invalid("it has a command with too few arguments"));
            }
            checksum.update(whole);
            visit(command)?;
        }
        unread.drain(..consumed);
        if read == 0 {
            return Err(invalid("it is truncated"));
        }
    }
}

struct FileSink {
    out: BufWriter<File>,
    path: PathBuf,
    checksum: crc32fast::Hasher,
    version: u8,
    database: u32,
}

impl Sink for FileSink {
    fn should_copy(&mut self, keys: &[&[u8]]) -> Result<Vec<bool>, Error> {
        Ok(vec![true; keys.len()])
    }

    fn select(&mut self, database: u32) -> Result<bool, Error> {
        if std::mem::replace(&mut self.database, database) != database {
            self.put(select(database))?;
        }
        Ok(true)
    }

    fn put_optional(&mut self, mut command: Argv) -> Result<(), Error> {
        command.splice(..1, argv([&b"EVAL"[..], OPTIONAL, b"1"]));
        self.put(command)
    }

    fn put_keyless(&mut self, command: Argv) -> Result<(), Error> {
        self.version = self.version.max(3);
        self.put(command)
    }

    fn put(&mut self, command: Argv) -> Result<(), Error> {
        self.version = self.version.max(match command[0].as_slice() {
            b"EVAL" if command[4] == HISTORY.as_bytes() => 9,
            b"DOT.BUCKET" if command[3] == b"HISTORY" => 9,
            b"DOT.ACL" => 8,
            b"DOT.SLOTS" if command[2] == b"AUTOMATIC" => 7,
            b"DOT.IMPORT" if command.len() > 5 && command[2] == FIELD_TTL.as_bytes() => 7,
            b"EVAL" | b"DOT.SLOTS" => 6,
            b"SELECT" | b"XSETID" | b"HPEXPIREAT" => 5,
            b"DOT.IMPORT" if command.get(2).is_some_and(|kind| kind == b"json") => 5,
            b"DOT.IMPORT" => 4,
            b"XGROUP" => 2,
            _ => 1,
        });
        let mut encoded = Vec::new();
        encode(&command, &mut encoded);
        self.checksum.update(&encoded);
        self.out.write_all(&encoded).map_err(|why| Error::File(self.path.clone(), why))
    }
}
