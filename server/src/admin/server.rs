//! Server commands: `TIME`, `SHUTDOWN` and others.

use std::sync::Arc;

use crate::backup;
use crate::backup::saves::commands::save_now;
use crate::base::resp::Reply;
use crate::cluster::ready::Readiness;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::session::Session;
use crate::pipeline::spec::{ANYWHERE, Command, NO_KEYS, on_connection, subcommands};
use crate::pipeline::step::Step;

const GROUP: &str = "server";

pub(crate) static COMMANDS: &[Command] = &[
    on_connection(
        "TIME",
        1,
        &["loading", "stale", "fast", ANYWHERE],
        NO_KEYS,
        GROUP,
        "Returns the Unix time in seconds and microseconds.",
        time,
    ),
    on_connection(
        "DOT.READY",
        1,
        &["fast", "noscript", "no-auth"],
        NO_KEYS,
        "dot",
        "Returns 1 if this node should be sent clients, or else 0. It needs no password, so that a probe outlasts a new one.",
        ready,
    )
    .categories(&["dot", "connection", "fast"]),
    on_connection(
        "BGREWRITEAOF",
        1,
        &["admin"],
        NO_KEYS,
        GROUP,
        "Does nothing: the storage engine compacts automatically.",
        bgrewriteaof,
    ),
    on_connection("MODULE", -2, &["admin", "noscript"], NO_KEYS, GROUP, "Lists no modules.", module)
        .subcommands(subcommands::MODULE),
    on_connection("SHUTDOWN", -1, &["admin", "noscript"], NO_KEYS, GROUP, "Shuts this node down.", shutdown)
        .takes("[NOSAVE | SAVE] [NOW] [FORCE] [ABORT]"),
];

fn time(_: &Arguments<'_>, _: &mut Session, node: &Arc<Host>) -> Step {
    let now = node.clock.now();
    Reply::array([now.as_secs().to_string(), now.subsec_micros().to_string()]).into()
}

fn ready(_: &Arguments<'_>, _: &mut Session, node: &Arc<Host>) -> Step {
    Reply::Integer(Readiness::of(node).is_ready.into()).into()
}

fn bgrewriteaof(_: &Arguments<'_>, _: &mut Session, _: &Arc<Host>) -> Step {
    Reply::status("Background append only file rewriting started").into()
}

fn module(arguments: &Arguments<'_>, _: &mut Session, _: &Arc<Host>) -> Step {
    match (arguments.keyword(1).as_str(), arguments.len()) {
        ("LIST", 2) => Reply::Array(Vec::new()).into(),
        ("LOAD" | "LOADEX" | "UNLOAD", _) => Reply::error("ERR this server has no modules").into(),
        _ => subcommands::unknown(arguments).into(),
    }
}

/// Writes the RDB file only with `SAVE`: acknowledged writes are already as durable as the durability mode promises.
fn shutdown(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let words: Vec<String> = (1..arguments.len()).map(|at| arguments.keyword(at)).collect();
    let has = |word: &str| words.iter().any(|given| given == word);
    let are_known = words.iter().all(|word| ["NOSAVE", "SAVE", "NOW", "FORCE", "ABORT"].contains(&word.as_str()));
    if !are_known || (has("SAVE") && has("NOSAVE")) || (has("ABORT") && words.len() > 1) {
        return Reply::syntax_error().into();
    }
    if has("ABORT") {
        return Reply::error("ERR No shutdown in progress.").into();
    }
    if has("SAVE") && !node.options.is_in_memory() {
        let (node, client, is_forced) = (Arc::clone(node), Arc::clone(&session.client), has("FORCE"));
        return Step::Wait(Box::pin(async move {
            // A save that is running may lack the last writes.
            let _ = backup::state(&node).snapshots.subscribe().wait_for(|state| !state.is_running).await;
            if save_now(&node).await.is_err() && !is_forced {
                return Reply::error("ERR Errors trying to SHUTDOWN. Check logs.");
            }
            node.stop.notify_one();
            client.kill.notify_one();
            std::future::pending().await
        }));
    }
    node.stop.notify_one();
    // No reply, as in Redis: clients treat any reply as a failure.
    Step::Replies(Vec::new())
}
