//! The commands of history.

use crate::access::Access;
use crate::history::{listing, report, restore, scan, undo};
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::events::Events;
use crate::pipeline::spec::kind::Kind;
use crate::pipeline::spec::route::{Route, Uses};
use crate::pipeline::spec::{
    Command, NO_KEYS, ONE_KEY, READ, READ_IN_TURN, REMOVE, WRITE, on_connection, on_coordinator, on_keys,
};

pub(crate) static COMMANDS: &[Command] = &[
    on_keys(
        "DOT.HISTORY",
        -2,
        READ,
        ONE_KEY,
        "dot",
        "Lists the values that writes have displaced in a key, or returns one of them whole.",
        listing::history,
    )
    .takes("key [ENTRY entry | COUNT count] [JSON]"),
    on_coordinator(
        "DOT.RESTORE",
        3,
        WRITE,
        ONE_KEY,
        "dot",
        "Brings back a value of a key's history, given its number or id. The history keeps what shows until then.",
        restore::restore,
    )
    .takes("key entry")
    .access(KeyAccess::All(Access::BOTH))
    .notifies(Events::IfWritten("restore")),
    on_coordinator("DOT.FORGET", 2, REMOVE, ONE_KEY, "dot", "Erases the history of a key on all nodes.", restore::forget)
        .takes("key"),
    on_coordinator(
        "DOT.UNDO",
        -4,
        WRITE,
        ONE_KEY,
        "dot",
        "Takes back the writes of a time in a key of a HISTORY bucket, keeps all others, and returns their number.",
        undo::undo,
    )
    .takes("key since-unix-ms until-unix-ms [USER username] [UNDOS]")
    .kind(Kind::Decides)
    .access(KeyAccess::All(Access::BOTH))
    .categories(&["dot", "write", "dangerous", "slow"])
    .notifies(Events::IfPositive("restore")),
    on_connection(
        "DOT.HISTORYSCAN",
        -2,
        READ_IN_TURN,
        NO_KEYS,
        "dot",
        "Returns a page of the readable keys that have unread values in their history, or writes to take back, or of the notes for a backup.",
        scan::scan,
    )
    .takes("cursor [MATCH pattern] [ALLDBS] [NOTES | WRITES since-unix-ms until-unix-ms [USER username] [UNDOS]]")
    .categories(&["dot", "keyspace", "read", "dangerous", "slow"])
    .route(Route::OWN.uses(Uses::Unknown)),
    on_connection(
        "DOT.REPORT",
        -1,
        READ_IN_TURN,
        NO_KEYS,
        "dot",
        "Says what each netsplit did: who was cut off, what was refused, and what became of the readable keys that both sides wrote.",
        report::report,
    )
    .takes("[JSON]")
    .categories(&["dot", "keyspace", "read", "dangerous", "slow"])
    .route(Route::OWN.uses(Uses::Unknown)),
];
