//! Loads and saves a node's RDB file, as a client inside its process.

use std::fs::File;
use std::io::{BufReader, Read as _};
use std::os::unix::net::UnixStream;
use std::path::Path;

use crate::error::Error;
use crate::keyspace::rdb::{Item, Snapshot};
use crate::node::Node;
use crate::node::mailbox::ToWorker;
use crate::tools::client::Client;
use crate::tools::copy::{OnExisting, Selection, ServerSink, copy_snapshot, display_key, write_rdb};

const EVERYTHING: Selection<'static> = Selection { only_database: None, database_syntax: "", pattern: None };

fn connect(node: &Node) -> Result<Client, Error> {
    let (own, served) = UnixStream::pair().map_err(Error::Thread)?;
    served.set_nonblocking(true).map_err(Error::Thread)?;
    node.send_to_worker(node.workers() - 1, ToWorker::AcceptOwn(served));
    Ok(Client::over(own, "this node"))
}

/// Writes all keys of the cluster to a file. Returns their number, and a line for each kind of loss.
pub(crate) fn save(node: &Node, path: &Path) -> Result<(u64, Vec<String>), Error> {
    let mut start = [0; 5];
    if File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok()
        && ![b"REDIS", b"VALKE"].contains(&&start)
    {
        return Err(Error::Setting(
            path.display().to_string(),
            "it is not an RDB file, so it is not replaced".to_owned(),
        ));
    }
    write_rdb(&mut connect(node)?, EVERYTHING, (path, None))
        .map(|outcome| (outcome.copied, outcome.losses.lines().collect()))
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
    Ok(Snapshot::open(open(path)?).and_then(check).unwrap_or_else(|why| Some(why.to_string())))
}

/// Removes all keys and functions, and loads those of a file, if one is given. Returns the number of keys.
pub(crate) fn load(node: &Node, path: Option<&Path>) -> Result<u64, Error> {
    let mut client = connect(node)?;
    ["FLUSHALL", "FUNCTION FLUSH"].into_iter().try_for_each(|line| client.call_line(line).map(drop))?;
    let Some(path) = path else { return Ok(0) };
    let mut to = ServerSink::new(client, OnExisting::AssumeEmpty);
    let mut outcome =
        copy_snapshot((&path.display().to_string(), open(path)?), EVERYTHING, &mut to, &mut |_, _, _| {})?;
    to.finish(&mut outcome, "loaded").map(|()| outcome.copied)
}
