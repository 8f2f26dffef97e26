//! Why a node cannot start or go on.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::{fmt, io};

/// What went wrong, with what, and what to do.
#[derive(Debug)]
pub enum Error {
    /// The data directory cannot be used.
    Directory(PathBuf, io::Error),
    /// Another process uses it.
    DirectoryInUse(PathBuf),
    /// Its contents are damaged.
    DamagedData {
        /// Where.
        path: PathBuf,
        /// What was found.
        why: String,
    },
    /// They were written by another release.
    OtherVersion(PathBuf),
    /// There is no space left for them.
    Full {
        /// Where.
        path: PathBuf,
        /// What the system said.
        why: String,
    },
    /// They cannot be used.
    Records {
        /// Where.
        path: PathBuf,
        /// What was said.
        why: String,
    },
    /// They were made by another engine.
    OtherEngine {
        /// The directory.
        path: PathBuf,
        /// Which one.
        engine: &'static str,
    },
    /// An address cannot be listened on.
    Listen(SocketAddr, io::Error),
    /// The client port leaves no room for the peer port.
    PeerPort(u16),
    /// Nobody to join there.
    Join(SocketAddr, io::Error),
    /// A name that is not known.
    Unresolved(String, io::Error),
    /// A node cannot join itself.
    JoinsItself(String),
    /// Whoever is there has not joined anybody itself yet.
    JoinsOthers(SocketAddr),
    /// Other nodes cannot reach what is bound to every address.
    NowhereToReach(SocketAddr),
    /// Another node refused this one.
    Refused(SocketAddr, String),
    /// The node to join by is not where it tells others that it is.
    OutOfReach {
        /// Where it was dialled.
        dialled: SocketAddr,
        /// Where it says that it is.
        place: SocketAddr,
        /// Why nobody is met there.
        why: String,
    },
    /// Another node has this one's id.
    IdInUse(SocketAddr, String),
    /// A node that joins has keys of its own, and nobody has said that they are to come along.
    OwnKeys(SocketAddr),
    /// The keys of a node that joins could not be found in the cluster there.
    OtherSlots {
        /// Who was asked.
        address: SocketAddr,
        /// Are the node's own keys in one slot, and those of the cluster not? Or the other way round?
        are_one: bool,
    },
    /// A certificate or key cannot be used.
    Tls(PathBuf, String),
    /// The file of users cannot be used.
    Acl(PathBuf, String),
    /// A thread cannot be started.
    Thread(io::Error),
    /// A node of the demo did not start.
    Demo(String),
    /// A server does not answer.
    Unreachable(String, io::Error),
    /// It answers with something that is no help.
    Answer {
        /// Where it is.
        address: String,
        /// What it was asked.
        command: String,
        /// What it said.
        why: String,
    },
    /// It has keys where it should have none.
    NotEmpty {
        /// Where it is.
        address: String,
        /// How many.
        keys: u64,
    },
    /// Some keys were not taken, or not whole.
    NotAllTaken {
        /// How many.
        keys: usize,
        /// One of them.
        key: String,
        /// What was said of it.
        why: String,
    },
    /// A cluster that is not as it should be.
    NotWell(String),
    /// A setting of a file, or of the environment, that is none or cannot be: where, and why.
    Setting(String, String),
    /// A file cannot be read or written.
    File(PathBuf, io::Error),
    /// It is no whole backup.
    NotABackup {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Directory(path, _) => write!(f, "the data directory {} cannot be used", path.display()),
            Error::DirectoryInUse(path) => write!(
                f,
                "the data directory {} is in use by another process: stop it, or give this node a directory of its own with --data",
                path.display()
            ),
            Error::DamagedData { path, why } => write!(
                f,
                "the data in {} is damaged and was left as it is ({why}): start with --when-damaged recover or repair, or \
                 move the directory away and start the node empty with --join, so that the other nodes fill it again, or \
                 restore a backup",
                path.display()
            ),
            Error::OtherVersion(path) => write!(
                f,
                "the data in {} was written by another release, or its file `ledger` is gone: move the directory away and \
                 start the node empty with --join, or restore a backup that the other release has made",
                path.display()
            ),
            Error::Full { path, why } => write!(
                f,
                "there is no space left in {} ({why}): make space there and start the node again",
                path.display()
            ),
            Error::Records { path, why } => write!(f, "the data in {} cannot be used: {why}", path.display()),
            Error::OtherEngine { path, engine } => write!(
                f,
                "the data in {} was made by the engine {engine}: start with --engine {engine}, or give this node a directory of its own with --data",
                path.display()
            ),
            Error::Listen(address, _) => {
                write!(
                    f,
                    "cannot listen on {address}: choose another with the flag that names it (--listen, --peer-listen, --http, ..)"
                )
            }
            Error::PeerPort(port) => {
                write!(f, "the peer port would be {port} + 10000, which is no port: choose one with --peer-listen")
            }
            Error::Join(address, _) => write!(
                f,
                "no node answers at the peer address {address} given with --join (the client port + 10000, unless it was started with --peer-listen)"
            ),
            Error::Unresolved(place, _) => {
                write!(f, "{place} is no address, and no name that is known here (--join, --advertise)")
            }
            Error::JoinsItself(place) => write!(
                f,
                "{place}, given with --join, is this node itself: give the peer address of another, or begin a cluster without --join"
            ),
            Error::JoinsOthers(address) => write!(
                f,
                "the node at {address}, given with --join, has not found a cluster to join itself: start one node without --join, which begins it"
            ),
            Error::NowhereToReach(address) => write!(
                f,
                "other nodes cannot reach this one at {address}, where it listens: say with --advertise HOST where they can"
            ),
            Error::Refused(address, why) | Error::IdInUse(address, why) => {
                write!(f, "the node at {address} refuses this one: {why}")
            }
            Error::OutOfReach { dialled, place, why } => write!(
                f,
                "the node at {dialled} tells others to reach it at {place}, where this one does not ({why}): open the way there, or start that node with --peer-advertise HOST:PORT"
            ),
            Error::OwnKeys(address) => write!(
                f,
                "this node has keys of its own, which would be merged with those of the cluster at {address}: give it an empty data directory, or start it with --bring-keys if they are to come along"
            ),
            Error::OtherSlots { address, are_one } => {
                let (own, theirs) = if *are_one { ("all in one slot", "not") } else { ("not all in one slot", "so") };
                write!(
                    f,
                    "this node has keys of its own, {own} (--one-slot), and those of the cluster at {address} are {theirs}: \
                     none of them would be found there. Join with an empty --data, start this node alone, and copy them \
                     with dotted import"
                )
            }
            Error::Tls(path, why) => write!(
                f,
                "{} cannot be used for TLS ({why}): it must be a PEM file with what the flag names, and the key must be that of the certificate",
                path.display()
            ),
            Error::Acl(path, why) => write!(
                f,
                "the users of {} cannot be used: {why}: correct the lines named, or start without --aclfile",
                path.display()
            ),
            Error::Thread(_) => write!(f, "cannot start a thread"),
            Error::Demo(what) | Error::NotWell(what) => f.write_str(what),
            Error::Unreachable(address, _) => {
                write!(f, "no server answers at {address}: is it running, and is that its address for clients?")
            }
            Error::Answer { address, command, why } => {
                let hint = if why.starts_with("NOAUTH") {
                    " Say it in the address, redis://:PASSWORD@HOST:PORT; or for --node with --password or DOTTED_REQUIREPASS."
                } else {
                    ""
                };
                write!(f, "the server at {address} answers {command} with: {why}{hint}")
            }
            Error::NotEmpty { address, keys } => write!(
                f,
                "the server at {address} has {keys} keys: restore into an empty one, or with --replace, by which keys of the backup replace those there"
            ),
            Error::NotAllTaken { keys, key, why } => write!(
                f,
                "{keys} keys were refused, or a part of them; all others are there. The first is '{key}': {why}"
            ),
            Error::Setting(place, why) => write!(f, "{place}: {why}"),
            Error::File(path, _) => write!(f, "{} cannot be read or written", path.display()),
            Error::NotABackup { path, why } => {
                write!(f, "{} is no whole backup ({why}): nothing was restored", path.display())
            }
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Error::Directory(_, why)
            | Error::Listen(_, why)
            | Error::Join(_, why)
            | Error::Unresolved(_, why)
            | Error::Thread(why)
            | Error::Unreachable(_, why)
            | Error::File(_, why) => Some(why),
            _ => None,
        }
    }
}
