//! Loads and saves a node's RDB file, as a client inside its process.

use std::fs::File;
use std::io::{self, BufReader, Read as _, Seek as _, SeekFrom};
use std::os::unix::net::UnixStream;
use std::path::Path;

use crate::backup;
use crate::base::error::Error;
use crate::base::os::files;
use crate::cluster::mailbox::ToWorker;
use crate::pipeline::Host;
use crate::tools::backup::{unreachable_majority, with_restarts};
use crate::tools::client::Client;
use crate::tools::copy::{OnExisting, Selection, ServerSink, copy_snapshot, display_key, write_rdb};
use crate::types::rdb::output::Dialect;
use crate::types::rdb::{Item, Snapshot, Unreadable};

const EVERYTHING: Selection<'static> = Selection { only_database: None, database_syntax: "", pattern: None };

/// The file in the data directory with the fingerprint of the RDB file that the node last loaded or saved.
const FINGERPRINT: &str = "rdb-fingerprint";

/// Returns the checksum with which an RDB file ends, and its length.
fn fingerprint(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(8)))?;
    let mut bytes = length.to_le_bytes().to_vec();
    file.read_to_end(&mut bytes).map(|_| bytes)
}

/// Returns whether there is a file that the node with this data directory has neither loaded nor saved.
pub(crate) fn is_foreign(path: &Path, data: &Path) -> bool {
    path.is_file() && fingerprint(path).ok() != std::fs::read(data.join(FINGERPRINT)).ok()
}

fn remember(node: &Host, path: &Path) -> Result<(), Error> {
    let to = node.options.data.join(FINGERPRINT);
    fingerprint(path).and_then(|bytes| files::replace_durably(&to, &bytes)).map_err(|why| Error::File(to, why))
}

fn connect(node: &Host) -> Result<Client, Error> {
    let (own, served) = UnixStream::pair().map_err(Error::Thread)?;
    served.set_nonblocking(true).map_err(Error::Thread)?;
    node.send_to_worker(node.workers() - 1, ToWorker::AcceptOwn(served));
    Ok(Client::over(own, "this node"))
}

/// Writes all keys of the cluster to a file. Returns their number, and a line for each kind of loss.
pub(crate) fn save(node: &Host, path: &Path) -> Result<(u64, Vec<String>), Error> {
    let mut start = [0; 5];
    if File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok()
        && ![b"REDIS", b"VALKE"].contains(&&start)
    {
        return Err(Error::Setting(
            path.display().to_string(),
            "it is not an RDB file, so it is not replaced".to_owned(),
        ));
    }
    let mut client = connect(node)?;
    if let Some(why) = unreachable_majority(&mut client) {
        return Err(Error::Setting(path.display().to_string(), why));
    }
    if is_foreign(path, &node.options.data) {
        let kept = path.with_added_extension(format!("before-{}", crate::base::os::clock::wall_ms()));
        files::rename_durably(path, &kept).map_err(|why| Error::File(kept.clone(), why))?;
        tracing::warn!("this node has not loaded or saved {}, which is kept as {}", path.display(), kept.display());
    }
    let dialect = Dialect::of_target(backup::state(node).snapshots.borrow().target);
    let on_frozen = || backup::state(node).snapshots.send_modify(|state| state.is_frozen = true);
    let outcome = with_restarts(|| write_rdb(&mut client, EVERYTHING, path, dialect, &on_frozen))?;
    outcome.caveats.lines().for_each(|caveat| tracing::warn!("{caveat}"));
    remember(node, path)?;
    Ok((outcome.copied, outcome.losses.lines().collect()))
}

fn open(path: &Path) -> Result<BufReader<File>, Error> {
    File::open(path).map(BufReader::new).map_err(|why| Error::File(path.to_owned(), why))
}

/// Reads a whole file, and returns why a node cannot take all of it.
pub(crate) fn obstacle(path: &Path) -> Result<Option<String>, Error> {
    let check = |mut snapshot: Snapshot<_>| loop {
        match snapshot.next()? {
            Some(Item::Key(key, None)) => {
                return Ok(Some(format!("the key '{}' has a module's type", display_key(&key).escape_debug())));
            }
            Some(Item::Database(number)) if number >= replica::Namespace::COUNT as u64 => {
                return Ok(Some(format!("it has keys in database {number}")));
            }
            Some(_) => {}
            None => return Ok(None),
        }
    };
    Snapshot::open(open(path)?).and_then(check).or_else(|why| match why {
        // `dotted import` cannot read it either.
        Unreadable::Damaged(_) | Unreadable::Io(_) => {
            Err(Error::Setting(path.display().to_string(), format!("{why}: replace the file, or move it away")))
        }
        _ => Ok(Some(why.to_string())),
    })
}

/// Removes all keys and functions, and loads those of a file, if one is given. Returns the number of keys.
pub(crate) fn load(node: &Host, path: Option<&Path>) -> Result<u64, Error> {
    let mut client = connect(node)?;
    ["FLUSHALL", "FUNCTION FLUSH"].into_iter().try_for_each(|line| client.call_line(line).map(drop))?;
    let Some(path) = path else { return Ok(0) };
    let mut to = ServerSink::new(client, OnExisting::AssumeEmpty);
    let mut outcome =
        copy_snapshot((&path.display().to_string(), open(path)?), EVERYTHING, &mut to, &mut |_, _, _| {})?;
    to.finish(&mut outcome, "loaded")?;
    if node.stats.evicted_keys() > 0 {
        return Err(Error::Setting("maxmemory or maxdisk".to_owned(), "it is too low for all keys".to_owned()));
    }
    if !node.options.is_in_memory() {
        remember(node, path)?;
    }
    Ok(outcome.copied)
}
