//! Errors that stop a node or a tool.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::{fmt, io};

/// A fatal error. Its message names the cause and, where there is one, the remedy.
#[derive(Debug)]
pub enum Error {
    /// The data directory cannot be used.
    Directory(PathBuf, io::Error),
    /// Another process is using the data directory.
    DirectoryInUse(PathBuf),
    /// The stored data is damaged.
    DamagedData {
        /// The data directory.
        path: PathBuf,
        /// The damage that was found.
        why: String,
    },
    /// The data was written by another release.
    OtherVersion(PathBuf),
    /// The disk is full.
    Full {
        /// The data directory.
        path: PathBuf,
        /// The system's error message.
        why: String,
    },
    /// The stored data cannot be used.
    Records {
        /// The data directory.
        path: PathBuf,
        /// The underlying error message.
        why: String,
    },
    /// The data was created by another storage engine.
    OtherEngine {
        /// The directory.
        path: PathBuf,
        /// The engine that created it.
        engine: &'static str,
    },
    /// An address cannot be bound.
    Listen(SocketAddr, io::Error),
    /// The client port is too high to derive the peer port from it.
    PeerPort(u16),
    /// No node responds at the `--join` address.
    Join(SocketAddr, io::Error),
    /// A host name cannot be resolved.
    Unresolved(String, io::Error),
    /// A node cannot join itself.
    JoinsItself(String),
    /// The node at the `--join` address has not yet joined a cluster itself.
    JoinsOthers(SocketAddr),
    /// The node listens on a wildcard address and advertises no other.
    NowhereToReach(SocketAddr),
    /// Another node refused this one.
    Refused(SocketAddr, String),
    /// The node to join is unreachable at the address that it advertises.
    OutOfReach {
        /// The address that was dialled.
        dialled: SocketAddr,
        /// The advertised address.
        place: SocketAddr,
        /// The reason that connecting to it failed.
        why: String,
    },
    /// Another node has this one's id.
    IdInUse(SocketAddr, String),
    /// A joining node has keys of its own, and `--bring-keys` was not given.
    OwnKeys(SocketAddr),
    /// A joining node has keys of its own, and its `--one-slot` setting differs from the cluster's.
    OtherSlots {
        /// The address of the node to join.
        address: SocketAddr,
        /// True if this node uses one slot and the cluster does not; false in the opposite case.
        are_one: bool,
    },
    /// A certificate or key cannot be used.
    Tls(PathBuf, String),
    /// The ACL file cannot be used.
    Acl(PathBuf, String),
    /// A thread cannot be started.
    Thread(io::Error),
    /// A node of the demo did not start.
    Demo(String),
    /// A server does not respond.
    Unreachable(String, io::Error),
    /// A server returned an error or an unusable reply.
    Answer {
        /// The server's address.
        address: String,
        /// The command that was sent.
        command: String,
        /// The server's error, or a description of its reply.
        why: String,
    },
    /// The target of a restore already has keys.
    NotEmpty {
        /// The server's address.
        address: String,
        /// The number of keys on the server.
        keys: u64,
    },
    /// The target rejected some keys, entirely or in part.
    NotAllTaken {
        /// The number of rejected keys.
        keys: usize,
        /// The first rejected key.
        key: String,
        /// The server's error for that key.
        why: String,
    },
    /// A tool found the cluster unhealthy, or could not complete its task.
    NotWell(String),
    /// A setting is unknown or invalid. Holds its source and the reason.
    Setting(String, String),
    /// A file cannot be read or written.
    File(PathBuf, io::Error),
    /// A backup file is damaged or incomplete.
    NotABackup {
        /// The file.
        path: PathBuf,
        /// The problem with the file.
        why: String,
    },
}

impl Error {
    /// Returns its message, followed by those of its causes.
    #[must_use]
    pub fn with_causes(&self) -> String {
        let causes = std::iter::successors(std::error::Error::source(self), |cause| cause.source());
        causes.fold(self.to_string(), |text, cause| format!("{text}: {cause}"))
    }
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
                "the data in {} is damaged and was left unchanged ({why}): start with --when-damaged recover or \
                 repair; or move the directory away and start with --join, to bootstrap from the other nodes; or \
                 restore a backup",
                path.display()
            ),
            Error::OtherVersion(path) => write!(
                f,
                "the data in {} was written by another release, or its file `ledger` is missing: move the directory \
                 away and start with --join, or restore a backup made by the other release",
                path.display()
            ),
            Error::Full { path, why } => {
                write!(f, "there is no space left in {} ({why}): free some space and restart the node", path.display())
            }
            Error::Records { path, why } => write!(f, "the data in {} cannot be used: {why}", path.display()),
            Error::OtherEngine { path, engine } => write!(
                f,
                "the data in {} was created by the engine {engine}: start with --engine {engine}, or choose another \
                 directory with --data",
                path.display()
            ),
            Error::Listen(address, _) => {
                write!(f, "cannot listen on {address}: choose another address (--listen, --peer-listen, --http, ..)")
            }
            Error::PeerPort(port) => {
                write!(f, "the default peer port, {port} + 10000, is out of range: choose one with --peer-listen")
            }
            Error::Join(address, _) => write!(
                f,
                "no node responds at the peer address {address} given with --join (a node's peer port is its client \
                 port + 10000, unless set with --peer-listen)"
            ),
            Error::Unresolved(place, _) => write!(f, "cannot resolve {place} (check --join and --advertise)"),
            Error::JoinsItself(place) => write!(
                f,
                "{place}, given with --join, is this node itself: give the peer address of another node, or omit \
                 --join to start a new cluster"
            ),
            Error::JoinsOthers(address) => write!(
                f,
                "the node at {address}, given with --join, has not joined a cluster itself: for a new cluster, give \
                 every node the addresses of all, or start one node without --join"
            ),
            Error::NowhereToReach(address) => {
                write!(f, "other nodes cannot reach this one at {address}, a wildcard address: set --advertise HOST")
            }
            Error::Refused(address, why) | Error::IdInUse(address, why) => {
                write!(f, "the node at {address} rejected this node: {why}")
            }
            Error::OutOfReach { dialled, place, why } => write!(
                f,
                "the node at {dialled} advertises {place}, which this node cannot reach ({why}): make that address \
                 reachable, or start that node with --peer-advertise HOST:PORT"
            ),
            Error::OwnKeys(address) => write!(
                f,
                "this node has keys of its own, which would be merged with those of the cluster at {address}: use an \
                 empty data directory, or start it with --bring-keys to merge them"
            ),
            Error::OtherSlots { address, are_one } => {
                let (own, theirs) = if *are_one { ("uses", "does not") } else { ("does not use", "does") };
                write!(
                    f,
                    "this node has keys of its own and {own} --one-slot, but the cluster at {address} {theirs}, so \
                     the keys would not be found there: join with an empty --data directory, start a standalone node \
                     on this one, and copy the keys with dotted import"
                )
            }
            Error::Tls(path, why) => write!(
                f,
                "{} cannot be used for TLS ({why}): it must be a PEM file of the kind that the flag expects, and the \
                 key must match the certificate",
                path.display()
            ),
            Error::Acl(path, why) => write!(
                f,
                "cannot load the ACL file {}: {why}: correct the file, or start without --aclfile",
                path.display()
            ),
            Error::Thread(_) => write!(f, "cannot start a thread"),
            Error::Demo(what) | Error::NotWell(what) => f.write_str(what),
            Error::Unreachable(address, _) => {
                write!(
                    f,
                    "no server responds at {address}: check that it is running and that this is its client address"
                )
            }
            Error::Answer { address, command, why } => {
                let hint = if why.starts_with("NOAUTH") {
                    " Give the password in the address (redis://:PASSWORD@HOST:PORT) or, for --node, with --password \
                     or DOTTED_REQUIREPASS."
                } else {
                    ""
                };
                write!(f, "the server at {address} replied to {command} with: {why}{hint}")
            }
            Error::NotEmpty { address, keys } => write!(
                f,
                "the server at {address} has {keys} keys: restore into an empty one, or use --replace to overwrite \
                 the keys that are in the backup"
            ),
            Error::NotAllTaken { keys, key, why } => write!(
                f,
                "{keys} keys were rejected, entirely or in part; all others were copied. The first is '{key}': {why}"
            ),
            Error::Setting(place, why) => write!(f, "{place}: {why}"),
            Error::File(path, _) => write!(f, "{} cannot be read or written", path.display()),
            Error::NotABackup { path, why } => {
                write!(f, "{} is not a valid backup ({why}): nothing was restored", path.display())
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
