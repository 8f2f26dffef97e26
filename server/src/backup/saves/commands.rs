//! `SAVE`, `BGSAVE` and `LASTSAVE`. A node needs no snapshot itself: the RDB file is for Redis and for backup jobs.

use std::sync::Arc;

use crate::backup;
use crate::backup::saves::Snapshots;
use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::session::Session;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::{Command, IN_TURN, NO_KEYS, on_connection, registry};
use crate::pipeline::step::Step;

const GROUP: &str = "server";
const FLAGS: &[&str] = &["admin", IN_TURN];

pub(crate) static COMMANDS: &[Command] = &[
    on_connection(
        "LASTSAVE",
        1,
        &["loading", "stale", "fast"],
        NO_KEYS,
        GROUP,
        "Returns the time of this node's last good save, or else of its start.",
        lastsave,
    )
    .with(Flags::DESCRIBES_NODE)
    .categories(&["admin", "dangerous", "fast"]),
    on_connection("SAVE", 1, FLAGS, NO_KEYS, GROUP, "Writes the keys of the cluster to this node's RDB file.", save)
        .with(Flags::EXPORTS),
    on_connection("BGSAVE", -1, FLAGS, NO_KEYS, GROUP, "Does what SAVE does, in the background.", bgsave)
        .takes("[SCHEDULE]")
        .with(Flags::EXPORTS),
];

/// Returns the number of write commands since the statistics were reset.
pub(crate) fn write_commands(node: &Host) -> u64 {
    let indexes = registry::all().filter(|command| command.has(Flags::WRITE)).flat_map(Command::stats_indexes);
    indexes.map(|(_, index)| node.stats.calls.count(index)).sum()
}

fn lastsave(_: &Arguments<'_>, _: &mut Session, node: &Arc<Host>) -> Step {
    Reply::Integer(backup::state(node).snapshots.borrow().saved_at_s as i64).into()
}

fn begin(node: &Host) -> Result<(), Reply> {
    if node.options.is_in_memory() {
        return Err(Reply::error("ERR this node has no data directory to save to: use `dotted backup --format rdb`"));
    }
    let has_begun = backup::state(node).snapshots.send_if_modified(Snapshots::begin);
    has_begun.then_some(()).ok_or_else(|| Reply::error("ERR Background save already in progress"))
}

/// Saves, and returns once the file is on disk.
pub(crate) async fn save_now(node: &Host) -> Result<(), Reply> {
    let mut changes = backup::state(node).snapshots.subscribe();
    let ended = changes.borrow().ended;
    begin(node)?;
    let error = changes.wait_for(|state| state.ended > ended).await.ok().and_then(|state| state.error.clone());
    error.map_or(Ok(()), |why| Err(Reply::error(format!("ERR the save has failed: {why}"))))
}

fn save(_: &Arguments<'_>, _: &mut Session, node: &Arc<Host>) -> Step {
    let node = Arc::clone(node);
    Step::Wait(Box::pin(async move { save_now(&node).await.map_or_else(|refused| refused, |()| Reply::ok()) }))
}

fn bgsave(arguments: &Arguments<'_>, _: &mut Session, node: &Arc<Host>) -> Step {
    if arguments.len() > 2 || arguments.len() == 2 && !arguments.is(1, "SCHEDULE") {
        return Reply::syntax_error().into();
    }
    let mut changes = backup::state(node).snapshots.subscribe();
    let ended = changes.borrow().ended;
    if let Err(refused) = begin(node) {
        return refused.into();
    }
    // A save waits for the end of a slot move, which can take long.
    if node.slots.is_in_transit() {
        return Reply::status("Background saving scheduled").into();
    }
    Step::Wait(Box::pin(async move {
        // As in Redis, the file has no write that follows the reply. The sender lives as long as the node.
        let _ = changes.wait_for(|state| state.is_frozen || state.ended > ended).await;
        Reply::status("Background saving started")
    }))
}
