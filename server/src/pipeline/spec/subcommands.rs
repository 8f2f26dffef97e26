//! The subcommands that ACL rules can name, and that `COMMAND` and `HELP` describe.

use crate::base::resp::Reply;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::session::Session;
use crate::pipeline::spec::registry::find;
use crate::pipeline::spec::{Command, KeySpec, NO_KEYS, SECOND, matches_arity};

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
    pub(crate) summary: &'static str,
    /// The arguments after its name, in the notation of [`syntax`](super::syntax).
    pub(crate) syntax: &'static str,
}

impl Subcommand {
    const fn takes(self, syntax: &'static str) -> Self {
        Self { syntax, ..self }
    }
}

const fn sub(
    name: &'static str,
    arity: i64,
    flags: &'static [&'static str],
    keys: KeySpec,
    summary: &'static str,
) -> Subcommand {
    Subcommand { name, arity, flags, keys, summary, syntax: "" }
}

const PLAIN: &[&str] = &[];
const READ: &[&str] = &["readonly"];
const WRITE: &[&str] = &["write", "denyoom"];
const ADMIN: &[&str] = &["admin", "noscript"];
const OF_PUBSUB: &[&str] = &["pubsub"];
const NOSCRIPT: &[&str] = &["noscript"];
const HELP: Subcommand = sub("HELP", 2, PLAIN, NO_KEYS, "Lists the subcommands.");

pub(crate) const ACL: &[Subcommand] = &[
    sub("CAT", -2, NOSCRIPT, NO_KEYS, "Lists the categories, or the commands of one.").takes("[category]"),
    sub("DELUSER", -3, ADMIN, NO_KEYS, "Removes users on all nodes, and closes their connections.")
        .takes("username .."),
    sub("DRYRUN", -4, ADMIN, NO_KEYS, "Tells whether a user may run a command, and does not run it.")
        .takes("username command [argument ..]"),
    sub("GENPASS", -2, NOSCRIPT, NO_KEYS, "Returns a random password.").takes("[bits]"),
    sub("GETUSER", 3, ADMIN, NO_KEYS, "Returns the rules of a user.").takes("username"),
    sub("LIST", 2, ADMIN, NO_KEYS, "Returns each user as a line of the ACL file."),
    sub("LOAD", 2, ADMIN, NO_KEYS, "Applies the ACL file, and undoes ACL SETUSER and DELUSER."),
    sub("LOG", -2, ADMIN, NO_KEYS, "Returns or clears the recent denials and failed logins.").takes("[RESET | count]"),
    sub("SAVE", 2, ADMIN, NO_KEYS, "Writes the users to the ACL file."),
    sub("SETUSER", -3, ADMIN, NO_KEYS, "Creates a user, or applies rules to one, on all nodes.")
        .takes("username [rule ..]"),
    sub("USERS", 2, ADMIN, NO_KEYS, "Returns the names of the users."),
    sub("WHOAMI", 2, NOSCRIPT, NO_KEYS, "Returns the user of this connection."),
    HELP,
];
pub(crate) const CLIENT: &[Subcommand] = &[
    sub("CACHING", 3, NOSCRIPT, NO_KEYS, "Chooses whether the keys of the next command are tracked.").takes("(YES | NO)"),
    sub("GETNAME", 2, NOSCRIPT, NO_KEYS, "Returns the name of this connection."),
    sub("GETREDIR", 2, NOSCRIPT, NO_KEYS, "Returns the client that gets this connection's invalidations."),
    sub("ID", 2, NOSCRIPT, NO_KEYS, "Returns the id of this connection."),
    sub("INFO", 2, NOSCRIPT, NO_KEYS, "Describes this connection."),
    sub("KILL", -3, ADMIN, NO_KEYS, "Closes the connections to this node that match all filters.").takes("(address | (ID id | TYPE (NORMAL | PUBSUB | MASTER | REPLICA) | USER username | ADDR address | LADDR address | MAXAGE seconds | SKIPME (YES | NO)) ..)"),
    sub("LIST", -2, ADMIN, NO_KEYS, "Describes the connections to this node.").takes("[TYPE (NORMAL | PUBSUB | MASTER | REPLICA) | ID id ..]"),
    sub("NO-EVICT", 3, ADMIN, NO_KEYS, "Exempts this connection from the memory limit of clients.").takes("(ON | OFF)"),
    sub("NO-TOUCH", 3, NOSCRIPT, NO_KEYS, "Stops this connection's commands from marking keys as used.").takes("(ON | OFF)"),
    sub("PAUSE", -3, ADMIN, NO_KEYS, "Delays the commands that clients send to this node.").takes("ms [WRITE | ALL]"),
    sub("REPLY", 3, NOSCRIPT, NO_KEYS, "Turns replies on or off, or skips the next one.").takes("(ON | OFF | SKIP)"),
    sub("SETINFO", 4, NOSCRIPT, NO_KEYS, "Records the client library of this connection.").takes("(LIB-NAME name | LIB-VER version)"),
    sub("SETNAME", 3, NOSCRIPT, NO_KEYS, "Names this connection.").takes("name"),
    sub("TRACKING", -3, NOSCRIPT, NO_KEYS, "Starts or stops invalidations for a client-side cache.").takes("(ON | OFF) [REDIRECT id] [PREFIX prefix] .. [BCAST] [OPTIN] [OPTOUT] [NOLOOP]"),
    sub("TRACKINGINFO", 2, NOSCRIPT, NO_KEYS, "Returns the tracking options of this connection."),
    sub("UNBLOCK", -3, ADMIN, NO_KEYS, "Ends the blocking command of a client.").takes("id [TIMEOUT | ERROR]"),
    sub("UNPAUSE", 2, ADMIN, NO_KEYS, "Ends a pause."),
    HELP,
];
pub(crate) const CLUSTER: &[Subcommand] = &[
    sub("COUNT-FAILURE-REPORTS", 3, ADMIN, NO_KEYS, "Returns the number of failure reports about a node.")
        .takes("node-id"),
    sub("COUNTKEYSINSLOT", 3, PLAIN, NO_KEYS, "Returns the number of keys in a slot.").takes("slot"),
    sub("GETKEYSINSLOT", 4, PLAIN, NO_KEYS, "Returns some keys of a slot.").takes("slot count"),
    sub("INFO", 2, PLAIN, NO_KEYS, "Returns the state of the cluster as text."),
    sub("KEYSLOT", 3, PLAIN, NO_KEYS, "Returns the slot of the key with this name.").takes("name"),
    sub("MYID", 2, PLAIN, NO_KEYS, "Returns the id of this node."),
    sub("NODES", 2, PLAIN, NO_KEYS, "Describes each node in a line, with the slots that it coordinates."),
    sub("REPLICAS", 3, ADMIN, NO_KEYS, "Returns no replicas: every node is a master.").takes("node-id"),
    sub("SHARDS", 2, PLAIN, NO_KEYS, "Returns each node with the slots that it coordinates."),
    sub("SLAVES", 3, ADMIN, NO_KEYS, "Is the earlier name of CLUSTER REPLICAS.").takes("node-id"),
    sub("SLOTS", 2, PLAIN, NO_KEYS, "Returns the ranges of slots with their nodes."),
    HELP,
];
pub(crate) const COMMAND: &[Subcommand] = &[
    sub("COUNT", 2, PLAIN, NO_KEYS, "Returns the number of commands."),
    sub("DOCS", -2, PLAIN, NO_KEYS, "Returns the summaries and arguments of commands.").takes("[command ..]"),
    sub("GETKEYS", -4, PLAIN, NO_KEYS, "Returns the keys among the arguments of a command.")
        .takes("command argument .."),
    sub("GETKEYSANDFLAGS", -4, PLAIN, NO_KEYS, "Returns those keys, each with the access that the command needs.")
        .takes("command argument .."),
    sub("INFO", -2, PLAIN, NO_KEYS, "Returns the arities, flags and key positions of commands.").takes("[command ..]"),
    sub("LIST", -2, PLAIN, NO_KEYS, "Returns the names of the commands.")
        .takes("[FILTERBY (MODULE name | ACLCAT category | PATTERN pattern)]"),
    HELP,
];
pub(crate) const CONFIG: &[Subcommand] = &[
    sub("GET", -3, ADMIN, NO_KEYS, "Returns the settings whose names match.").takes("pattern .."),
    sub("RESETSTAT", 2, ADMIN, NO_KEYS, "Sets this node's statistics to zero."),
    sub("REWRITE", 2, ADMIN, NO_KEYS, "Writes the current settings to the configuration file."),
    sub("SET", -4, ADMIN, NO_KEYS, "Changes settings of this node until it restarts.").takes("(setting value) .."),
    HELP,
];
pub(crate) const FUNCTION: &[Subcommand] = &[
    sub("DELETE", 3, &["write", "noscript"], NO_KEYS, "Removes a library from the cluster.").takes("library"),
    sub("DUMP", 2, NOSCRIPT, NO_KEYS, "Serializes all libraries."),
    sub("FLUSH", -2, &["write", "noscript"], NO_KEYS, "Removes all libraries from the cluster.")
        .takes("[ASYNC | SYNC]"),
    sub("KILL", 2, NOSCRIPT, NO_KEYS, "Replies NOTBUSY: a function ends at its time limit."),
    sub("LIST", -2, NOSCRIPT, NO_KEYS, "Describes the libraries and their functions.")
        .takes("[LIBRARYNAME pattern] [WITHCODE]"),
    sub("LOAD", -3, &["write", "denyoom", "noscript"], NO_KEYS, "Adds a library to the cluster.")
        .takes("[REPLACE] code"),
    sub(
        "RESTORE",
        -3,
        &["write", "denyoom", "noscript"],
        NO_KEYS,
        "Loads the libraries that FUNCTION DUMP has serialized.",
    )
    .takes("payload [FLUSH | APPEND | REPLACE]"),
    sub("STATS", 2, NOSCRIPT, NO_KEYS, "Returns the numbers of libraries and functions."),
    HELP,
];
pub(crate) const LATENCY: &[Subcommand] = &[
    sub("DOCTOR", 2, ADMIN, NO_KEYS, "Explains the recorded delays."),
    sub("HISTOGRAM", -2, ADMIN, NO_KEYS, "Returns the latencies of groups of commands.").takes("[group ..]"),
    sub("HISTORY", 3, ADMIN, NO_KEYS, "Returns the latest delays of one cause.").takes("event"),
    sub("LATEST", 2, ADMIN, NO_KEYS, "Returns the latest and the longest delay of each cause."),
    sub("RESET", -2, ADMIN, NO_KEYS, "Forgets the delays of these causes, or of all.").takes("[event ..]"),
    HELP,
];
pub(crate) const MEMORY: &[Subcommand] = &[
    sub("DOCTOR", 2, PLAIN, NO_KEYS, "Returns advice on memory as text."),
    sub("PURGE", 2, PLAIN, NO_KEYS, "Replies OK: the node returns free memory by itself."),
    sub("STATS", 2, PLAIN, NO_KEYS, "Returns figures of this node's memory."),
    sub("USAGE", -3, READ, SECOND, "Estimates the size of a key in bytes.").takes("key [SAMPLES count]"),
    HELP,
];
pub(crate) const MODULE: &[Subcommand] =
    &[sub("LIST", 2, ADMIN, NO_KEYS, "Returns an empty list: modules are not supported."), HELP];
pub(crate) const OBJECT: &[Subcommand] = &[
    sub("ENCODING", 3, READ, SECOND, "Returns the encoding that Redis would give the key.").takes("key"),
    sub("FREQ", 3, READ, SECOND, "Returns how often the key is used, under an LFU policy.").takes("key"),
    sub("IDLETIME", 3, READ, SECOND, "Returns the seconds since the key was used.").takes("key"),
    sub("REFCOUNT", 3, READ, SECOND, "Returns 1 if the key exists.").takes("key"),
    HELP,
];
pub(crate) const PUBSUB: &[Subcommand] = &[
    sub("CHANNELS", -2, OF_PUBSUB, NO_KEYS, "Returns the channels that have subscribers on any node.")
        .takes("[pattern]"),
    sub("NUMPAT", 2, OF_PUBSUB, NO_KEYS, "Returns the number of subscribed patterns."),
    sub("NUMSUB", -2, OF_PUBSUB, NO_KEYS, "Returns the number of subscribers of each channel.").takes("[channel ..]"),
    sub("SHARDCHANNELS", -2, OF_PUBSUB, NO_KEYS, "Returns the shard channels that have subscribers.")
        .takes("[pattern]"),
    sub("SHARDNUMSUB", -2, OF_PUBSUB, NO_KEYS, "Returns the number of subscribers of each shard channel.")
        .takes("[channel ..]"),
    HELP,
];
pub(crate) const SCRIPT: &[Subcommand] = &[
    sub("EXISTS", -3, NOSCRIPT, NO_KEYS, "Returns whether each script is cached.").takes("sha1 .."),
    sub("FLUSH", -2, NOSCRIPT, NO_KEYS, "Empties the script cache of every reachable node.").takes("[ASYNC | SYNC]"),
    sub("KILL", 2, NOSCRIPT, NO_KEYS, "Replies NOTBUSY: a script ends at its time limit."),
    sub("LOAD", 3, NOSCRIPT, NO_KEYS, "Caches a script, and returns its SHA-1.").takes("script"),
    HELP,
];
pub(crate) const SENTINEL: &[Subcommand] = &[
    sub("CKQUORUM", 3, NOSCRIPT, NO_KEYS, "Answers a client's check of the Sentinels' quorum.").takes("name"),
    sub("GET-MASTER-ADDR-BY-NAME", 3, NOSCRIPT, NO_KEYS, "Returns the address of the master.").takes("name"),
    sub("MASTER", 3, NOSCRIPT, NO_KEYS, "Describes the master.").takes("name"),
    sub("MASTERS", 2, NOSCRIPT, NO_KEYS, "Lists the master under each name of --sentinel-master."),
    sub("MYID", 2, NOSCRIPT, NO_KEYS, "Returns the id of this node."),
    sub("REPLICAS", 3, NOSCRIPT, NO_KEYS, "Lists the reachable nodes other than the master.").takes("name"),
    sub("SENTINELS", 3, NOSCRIPT, NO_KEYS, "Lists the other nodes as Sentinels.").takes("name"),
    sub("SLAVES", 3, NOSCRIPT, NO_KEYS, "Is the earlier name of SENTINEL REPLICAS.").takes("name"),
    HELP,
];
pub(crate) const SLOWLOG: &[Subcommand] = &[
    sub("GET", -2, ADMIN, NO_KEYS, "Returns the latest slow commands.").takes("[count]"),
    sub("LEN", 2, ADMIN, NO_KEYS, "Returns the number of logged commands."),
    sub("RESET", 2, ADMIN, NO_KEYS, "Empties the log."),
    HELP,
];
pub(crate) const XGROUP: &[Subcommand] = &[
    sub("CREATE", -5, WRITE, SECOND, "Creates a consumer group that starts after an id.")
        .takes("key group ($ | id) [MKSTREAM] [ENTRIESREAD count]"),
    sub("CREATECONSUMER", 5, WRITE, SECOND, "Adds a consumer to a group.").takes("key group consumer"),
    sub("DELCONSUMER", 5, &["write"], SECOND, "Removes a consumer with its pending entries.")
        .takes("key group consumer"),
    sub("DESTROY", 4, &["write"], SECOND, "Removes a group.").takes("key group"),
    sub("SETID", -5, &["write"], SECOND, "Sets the last id that a group has delivered.")
        .takes("key group ($ | id) [ENTRIESREAD count]"),
    HELP,
];
pub(crate) const XINFO: &[Subcommand] = &[
    sub("CONSUMERS", 4, READ, SECOND, "Describes the consumers of a group.").takes("key group"),
    sub("GROUPS", 3, READ, SECOND, "Describes the groups of a stream.").takes("key"),
    sub("STREAM", -3, READ, SECOND, "Describes a stream.").takes("key [FULL [COUNT count]]"),
    HELP,
];
pub(crate) const DOT_LAYOUT: &[Subcommand] = &[
    sub("COMMIT", 3, ADMIN, NO_KEYS, "Commits exactly this plan, or fails if the plan has changed.").takes("plan"),
    sub("PLAN", 2, ADMIN, NO_KEYS, "Previews what the staged changes would move."),
    sub("REVERT", 2, ADMIN, NO_KEYS, "Discards the staged changes."),
    sub(
        "SHOW",
        2,
        READ,
        NO_KEYS,
        "Lists the layouts, the staged changes, and each node's zone, capacity, partitions and address.",
    ),
    sub("STAGE", -4, ADMIN, NO_KEYS, "Stages a change of a node's role, or of the number of replicas.")
        .takes("(REPLICAS n | node (LEAVE | REMOVE | (ZONE zone | CAPACITY n) ..))"),
    HELP,
];
pub(crate) const DOT_BUCKET: &[Subcommand] = &[
    sub("DEL", 3, ADMIN, NO_KEYS, "Removes a bucket.").takes("prefix"),
    sub("GET", 3, ADMIN, NO_KEYS, "Returns the bucket that applies to the key with this name.").takes("name"),
    sub("LIST", 2, ADMIN, NO_KEYS, "Lists the buckets."),
    sub("SET", -4, ADMIN, NO_KEYS, "Sets options of the keys with a prefix, on all nodes. The bucket keeps its others.").takes("prefix (ONESLOT | CONDITIONAL | EACHSIDE | EVICTABLE | FEED duration | HISTORY duration | CHECK function | R n | W n | PR n | PW n | DW n | STRICT | SLOPPY | MONOTONIC | LOCALITY (ZONE | CLUSTER) | TIMEOUT ms) .."),
    sub("UNSET", -4, ADMIN, NO_KEYS, "Removes options from a bucket.").takes("prefix (ONESLOT | CONDITIONAL | EACHSIDE | EVICTABLE | FEED | HISTORY | CHECK | R | W | PR | PW | DW | STRICT | SLOPPY | MONOTONIC | LOCALITY | TIMEOUT) .."),
    HELP,
];
pub(crate) const DOT_CONFIG: &[Subcommand] = &[
    sub("GET", -3, ADMIN, NO_KEYS, "Returns this node's settings, each with its source and the cluster's value.")
        .takes("pattern .."),
    sub("SET", -4, ADMIN, NO_KEYS, "Sets settings on all nodes, durably.").takes("(setting value) .."),
    sub("UNSET", -3, ADMIN, NO_KEYS, "Lets each node use its own flags for these settings again.").takes("setting .."),
    HELP,
];
pub(crate) const DOT_ACL: &[Subcommand] = &[
    sub("DELUSER", -3, ADMIN, NO_KEYS, "As ACL DELUSER, but ACL LOAD does not undo it.").takes("username .."),
    sub("LIST", 2, ADMIN, NO_KEYS, "Returns this node's users, each with its source and the cluster's rules."),
    sub("SETUSER", -3, ADMIN, NO_KEYS, "As ACL SETUSER, but ACL LOAD does not undo it.").takes("username [rule ..]"),
    sub("UNSET", -3, ADMIN, NO_KEYS, "Lets each node use its own definition of these users again.")
        .takes("username .."),
    HELP,
];
pub(crate) const DOT_SLOTS: &[Subcommand] = &[
    sub("DEFAULT", 2, ADMIN, NO_KEYS, "Keeps all keys in one slot, as a new cluster does."),
    sub("GATHER", -3, ADMIN, NO_KEYS, "Moves keys into one slot.")
        .takes("[AUTOMATIC] (ALL | DATABASE database | PREFIX prefix ..) .."),
    sub("SIZES", 2, ADMIN, NO_KEYS, "Returns the size of each slot with gathered keys."),
    sub(
        "SPREAD",
        -2,
        ADMIN,
        NO_KEYS,
        "Moves gathered keys to their own slots. By default: all that were not used together.",
    )
    .takes("[ALL | DATABASE database | PREFIX prefix ..] .."),
    sub("STATUS", 2, ADMIN, NO_KEYS, "Returns the rules and the last move."),
    HELP,
];
pub(crate) const DOT_LOSS: &[Subcommand] = &[
    sub(
        "ACK",
        2,
        ADMIN,
        NO_KEYS,
        "Acknowledges the losses, so that the node serves keys and its health is good again.",
    ),
    sub("LIST", 2, ADMIN, NO_KEYS, "Lists the losses."),
    HELP,
];
pub(crate) const DOT_FAULT: &[Subcommand] = &[
    sub("CUT", -3, ADMIN, NO_KEYS, "Separates these nodes from all others.").takes("node .."),
    sub("DELAY", 3, ADMIN, NO_KEYS, "Delays every message between nodes.").takes("ms"),
    sub("DROP", 3, ADMIN, NO_KEYS, "Drops a share of the messages between nodes.").takes("percent"),
    sub("HEAL", 2, ADMIN, NO_KEYS, "Clears all faults."),
    sub("LIST", 2, ADMIN, NO_KEYS, "Returns the current faults."),
    HELP,
];

/// Finds the subcommand that the arguments name.
pub(crate) fn find_sub(command: &Command, arguments: &Arguments<'_>) -> Option<&'static Subcommand> {
    command.subcommands.iter().find(|sub| arguments.is(1, sub.name))
}

/// Replies to `HELP`: each subcommand with its arguments, and its summary in the next line.
pub(crate) fn help(command: &Command) -> Reply {
    let mut lines = vec![format!("{} subcommand ..", command.name), command.summary.to_owned()];
    for sub in command.subcommands {
        lines.push(format!("{} {}", sub.name, sub.syntax).trim_end().to_owned());
        lines.push(format!("    {}", sub.summary));
    }
    Reply::Array(lines.into_iter().map(|line| Reply::Simple(line.into())).collect())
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
    use crate::pipeline::spec::registry::all;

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
