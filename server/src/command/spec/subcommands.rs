//! The subcommands that ACL rules can name and `COMMAND INFO` lists.

use crate::command::spec::registry::find;
use crate::command::spec::{Command, KeySpec, NO_KEYS, SECOND, matches_arity};
use crate::request::arguments::Arguments;
use crate::request::session::Session;
use crate::resp::Reply;

/// A subcommand.
pub(crate) struct Subcommand {
    /// The name, in upper case.
    pub(crate) name: &'static str,
    /// The number of arguments, including both names. A negative number is a minimum.
    pub(crate) arity: i64,
    /// The flags that `COMMAND` reports.
    pub(crate) flags: &'static [&'static str],
    /// The positions of the keys.
    pub(crate) keys: KeySpec,
}

const fn sub(name: &'static str, arity: i64, flags: &'static [&'static str], keys: KeySpec) -> Subcommand {
    Subcommand { name, arity, flags, keys }
}

const PLAIN: &[&str] = &[];
const READ: &[&str] = &["readonly"];
const WRITE: &[&str] = &["write", "denyoom"];
const ADMIN: &[&str] = &["admin", "noscript"];
const OF_PUBSUB: &[&str] = &["pubsub"];
const NOSCRIPT: &[&str] = &["noscript"];
const HELP: Subcommand = sub("HELP", 2, PLAIN, NO_KEYS);

pub(crate) const ACL: &[Subcommand] = &[
    sub("CAT", -2, NOSCRIPT, NO_KEYS),
    sub("DELUSER", -3, ADMIN, NO_KEYS),
    sub("DRYRUN", -4, ADMIN, NO_KEYS),
    sub("GENPASS", -2, NOSCRIPT, NO_KEYS),
    sub("GETUSER", 3, ADMIN, NO_KEYS),
    sub("LIST", 2, ADMIN, NO_KEYS),
    sub("LOAD", 2, ADMIN, NO_KEYS),
    sub("LOG", -2, ADMIN, NO_KEYS),
    sub("SAVE", 2, ADMIN, NO_KEYS),
    sub("SETUSER", -3, ADMIN, NO_KEYS),
    sub("USERS", 2, ADMIN, NO_KEYS),
    sub("WHOAMI", 2, NOSCRIPT, NO_KEYS),
    HELP,
];
pub(crate) const CLIENT: &[Subcommand] = &[
    sub("CACHING", 3, NOSCRIPT, NO_KEYS),
    sub("GETNAME", 2, NOSCRIPT, NO_KEYS),
    sub("GETREDIR", 2, NOSCRIPT, NO_KEYS),
    sub("ID", 2, NOSCRIPT, NO_KEYS),
    sub("INFO", 2, NOSCRIPT, NO_KEYS),
    sub("KILL", -3, ADMIN, NO_KEYS),
    sub("LIST", -2, ADMIN, NO_KEYS),
    sub("NO-EVICT", 3, ADMIN, NO_KEYS),
    sub("NO-TOUCH", 3, NOSCRIPT, NO_KEYS),
    sub("PAUSE", -3, ADMIN, NO_KEYS),
    sub("REPLY", 3, NOSCRIPT, NO_KEYS),
    sub("SETINFO", 4, NOSCRIPT, NO_KEYS),
    sub("SETNAME", 3, NOSCRIPT, NO_KEYS),
    sub("TRACKING", -3, NOSCRIPT, NO_KEYS),
    sub("TRACKINGINFO", 2, NOSCRIPT, NO_KEYS),
    sub("UNBLOCK", -3, ADMIN, NO_KEYS),
    sub("UNPAUSE", 2, ADMIN, NO_KEYS),
    HELP,
];
pub(crate) const CLUSTER: &[Subcommand] = &[
    sub("COUNT-FAILURE-REPORTS", 3, ADMIN, NO_KEYS),
    sub("COUNTKEYSINSLOT", 3, PLAIN, NO_KEYS),
    sub("GETKEYSINSLOT", 4, PLAIN, NO_KEYS),
    sub("INFO", 2, PLAIN, NO_KEYS),
    sub("KEYSLOT", 3, PLAIN, NO_KEYS),
    sub("MYID", 2, PLAIN, NO_KEYS),
    sub("NODES", 2, PLAIN, NO_KEYS),
    sub("REPLICAS", 3, ADMIN, NO_KEYS),
    sub("SHARDS", 2, PLAIN, NO_KEYS),
    sub("SLAVES", 3, ADMIN, NO_KEYS),
    sub("SLOTS", 2, PLAIN, NO_KEYS),
    HELP,
];
pub(crate) const COMMAND: &[Subcommand] = &[
    sub("COUNT", 2, PLAIN, NO_KEYS),
    sub("DOCS", -2, PLAIN, NO_KEYS),
    sub("GETKEYS", -4, PLAIN, NO_KEYS),
    sub("GETKEYSANDFLAGS", -4, PLAIN, NO_KEYS),
    sub("INFO", -2, PLAIN, NO_KEYS),
    sub("LIST", -2, PLAIN, NO_KEYS),
    HELP,
];
pub(crate) const CONFIG: &[Subcommand] = &[
    sub("GET", -3, ADMIN, NO_KEYS),
    sub("RESETSTAT", 2, ADMIN, NO_KEYS),
    sub("REWRITE", 2, ADMIN, NO_KEYS),
    sub("SET", -4, ADMIN, NO_KEYS),
    HELP,
];
pub(crate) const FUNCTION: &[Subcommand] = &[
    sub("DELETE", 3, &["write", "noscript"], NO_KEYS),
    sub("DUMP", 2, NOSCRIPT, NO_KEYS),
    sub("FLUSH", -2, &["write", "noscript"], NO_KEYS),
    sub("KILL", 2, NOSCRIPT, NO_KEYS),
    sub("LIST", -2, NOSCRIPT, NO_KEYS),
    sub("LOAD", -3, &["write", "denyoom", "noscript"], NO_KEYS),
    sub("RESTORE", -3, &["write", "denyoom", "noscript"], NO_KEYS),
    sub("STATS", 2, NOSCRIPT, NO_KEYS),
    HELP,
];
pub(crate) const LATENCY: &[Subcommand] = &[
    sub("DOCTOR", 2, ADMIN, NO_KEYS),
    sub("HISTOGRAM", -2, ADMIN, NO_KEYS),
    sub("HISTORY", 3, ADMIN, NO_KEYS),
    sub("LATEST", 2, ADMIN, NO_KEYS),
    sub("RESET", -2, ADMIN, NO_KEYS),
    HELP,
];
pub(crate) const MEMORY: &[Subcommand] = &[
    sub("DOCTOR", 2, PLAIN, NO_KEYS),
    sub("PURGE", 2, PLAIN, NO_KEYS),
    sub("STATS", 2, PLAIN, NO_KEYS),
    sub("USAGE", -3, READ, SECOND),
    HELP,
];
pub(crate) const MODULE: &[Subcommand] = &[sub("LIST", 2, ADMIN, NO_KEYS), HELP];
pub(crate) const OBJECT: &[Subcommand] = &[
    sub("ENCODING", 3, READ, SECOND),
    sub("FREQ", 3, READ, SECOND),
    sub("IDLETIME", 3, READ, SECOND),
    sub("REFCOUNT", 3, READ, SECOND),
    HELP,
];
pub(crate) const PUBSUB: &[Subcommand] = &[
    sub("CHANNELS", -2, OF_PUBSUB, NO_KEYS),
    sub("NUMPAT", 2, OF_PUBSUB, NO_KEYS),
    sub("NUMSUB", -2, OF_PUBSUB, NO_KEYS),
    sub("SHARDCHANNELS", -2, OF_PUBSUB, NO_KEYS),
    sub("SHARDNUMSUB", -2, OF_PUBSUB, NO_KEYS),
    HELP,
];
pub(crate) const SCRIPT: &[Subcommand] = &[
    sub("EXISTS", -3, NOSCRIPT, NO_KEYS),
    sub("FLUSH", -2, NOSCRIPT, NO_KEYS),
    sub("KILL", 2, NOSCRIPT, NO_KEYS),
    sub("LOAD", 3, NOSCRIPT, NO_KEYS),
    HELP,
];
pub(crate) const SENTINEL: &[Subcommand] = &[
    sub("CKQUORUM", 3, NOSCRIPT, NO_KEYS),
    sub("GET-MASTER-ADDR-BY-NAME", 3, NOSCRIPT, NO_KEYS),
    sub("MASTER", 3, NOSCRIPT, NO_KEYS),
    sub("MASTERS", 2, NOSCRIPT, NO_KEYS),
    sub("MYID", 2, NOSCRIPT, NO_KEYS),
    sub("REPLICAS", 3, NOSCRIPT, NO_KEYS),
    sub("SENTINELS", 3, NOSCRIPT, NO_KEYS),
    sub("SLAVES", 3, NOSCRIPT, NO_KEYS),
    HELP,
];
pub(crate) const SLOWLOG: &[Subcommand] =
    &[sub("GET", -2, ADMIN, NO_KEYS), sub("LEN", 2, ADMIN, NO_KEYS), sub("RESET", 2, ADMIN, NO_KEYS), HELP];
pub(crate) const XGROUP: &[Subcommand] = &[
    sub("CREATE", -5, WRITE, SECOND),
    sub("CREATECONSUMER", 5, WRITE, SECOND),
    sub("DELCONSUMER", 5, &["write"], SECOND),
    sub("DESTROY", 4, &["write"], SECOND),
    sub("SETID", -5, &["write"], SECOND),
    HELP,
];
pub(crate) const XINFO: &[Subcommand] =
    &[sub("CONSUMERS", 4, READ, SECOND), sub("GROUPS", 3, READ, SECOND), sub("STREAM", -3, READ, SECOND), HELP];
pub(crate) const DOT_LAYOUT: &[Subcommand] = &[
    sub("COMMIT", 3, ADMIN, NO_KEYS),
    sub("PLAN", 2, ADMIN, NO_KEYS),
    sub("REVERT", 2, ADMIN, NO_KEYS),
    sub("SHOW", 2, READ, NO_KEYS),
    sub("STAGE", -4, ADMIN, NO_KEYS),
    HELP,
];
pub(crate) const DOT_BUCKET: &[Subcommand] = &[
    sub("DEL", 3, ADMIN, NO_KEYS),
    sub("GET", 3, ADMIN, NO_KEYS),
    sub("LIST", 2, ADMIN, NO_KEYS),
    sub("SET", -4, ADMIN, NO_KEYS),
    HELP,
];
pub(crate) const DOT_SLOTS: &[Subcommand] = &[
    sub("DEFAULT", 2, ADMIN, NO_KEYS),
    sub("GATHER", -3, ADMIN, NO_KEYS),
    sub("SIZES", 2, ADMIN, NO_KEYS),
    sub("SPREAD", -3, ADMIN, NO_KEYS),
    sub("STATUS", 2, ADMIN, NO_KEYS),
    HELP,
];
pub(crate) const DOT_LOSS: &[Subcommand] = &[sub("ACK", 2, ADMIN, NO_KEYS), sub("LIST", 2, ADMIN, NO_KEYS), HELP];
pub(crate) const DOT_FAULT: &[Subcommand] = &[
    sub("CUT", -3, ADMIN, NO_KEYS),
    sub("DELAY", 3, ADMIN, NO_KEYS),
    sub("DROP", 3, ADMIN, NO_KEYS),
    sub("HEAL", 2, ADMIN, NO_KEYS),
    sub("LIST", 2, ADMIN, NO_KEYS),
    HELP,
];

/// Finds the subcommand that the arguments name.
pub(crate) fn find_sub(command: &Command, arguments: &Arguments<'_>) -> Option<&'static Subcommand> {
    command.subcommands.iter().find(|sub| arguments.is(1, sub.name))
}

/// Checks the subcommand and its number of arguments. This runs before a transaction queues the command.
///
/// # Errors
/// The reply for an unknown subcommand or a wrong number of arguments.
pub(crate) fn check(command: &Command, arguments: &Arguments<'_>) -> Result<(), Reply> {
    if command.subcommands.is_empty() || arguments.len() < 2 {
        return Ok(());
    }
    match find_sub(command, arguments) {
        Some(sub) if matches_arity(sub.arity, arguments.len()) => Ok(()),
        Some(_) => Err(wrong_arity(arguments)),
        None => Err(unknown(arguments)),
    }
}

/// Returns the error for an unknown subcommand. Handlers give it for a `HELP` in a script or on the coordinator.
pub(crate) fn unknown(arguments: &Arguments<'_>) -> Reply {
    Reply::error(format!("ERR unknown subcommand '{}'. Try {} HELP.", arguments.text(1), arguments.keyword(0)))
}

/// Returns the error for a subcommand with the wrong number of arguments.
pub(crate) fn wrong_arity(arguments: &Arguments<'_>) -> Reply {
    Reply::wrong_number_of_arguments(&format!("{}|{}", arguments.text(0), arguments.text(1)))
}

/// Records the current subcommand for `CLIENT LIST`, if it is a known one.
pub(crate) fn record_subcommand(arguments: &Arguments<'_>, session: &Session) {
    let sub = find(arguments.get(0)).and_then(|command| find_sub(command, arguments));
    session.client.begin_sub(sub.map_or("", |sub| sub.name));
}

#[cfg(test)]
mod tests {
    use replica::ByteString;

    use super::*;
    use crate::command::spec::registry::all;

    #[test]
    fn every_command_with_subcommands_has_help() {
        for command in all() {
            let has_help = command.subcommands.iter().any(|sub| sub.name == "HELP");
            assert_eq!(has_help, !command.subcommands.is_empty(), "{}", command.name);
        }
    }

    #[test]
    fn client_list_shows_only_known_subcommand_names() {
        let session = Session::without_connection();
        for (sub, shown) in
            [("LIST", "cmd=NULL|list "), ("x\nid=1 addr=10.0.0.1:1", "cmd=NULL "), ("ID", "cmd=NULL|id ")]
        {
            let words = ["CLIENT", sub].map(|word| ByteString::from(word.as_bytes()));
            record_subcommand(&Arguments::kept(&words), &session);
            let line = session.client.line();
            assert!(line.contains(&shown.to_ascii_lowercase()) && !line.contains('\n'), "{line}");
        }
    }
}
