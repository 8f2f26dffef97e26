//! The `MONITOR` command.

use std::sync::Arc;

use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::session::Session;
use crate::pipeline::spec::{Command, IN_TURN, NO_KEYS, on_connection};
use crate::pipeline::step::Step;
use crate::pubsub;

pub(crate) static COMMANDS: &[Command] = &[on_connection(
    "MONITOR",
    1,
    &["admin", "noscript", "loading", "stale", IN_TURN],
    NO_KEYS,
    "server",
    "Streams the commands that clients send to this node.",
    monitor,
)];

fn monitor(_: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    // A repeated `MONITOR` gets no reply.
    if session.monitors {
        return Step::Replies(Vec::new());
    }
    session.monitors = true;
    session.publish_state();
    pubsub::state(node).monitors.enter(&session.subscriber, &session.client);
    Step::Replies(vec![Reply::ok()])
}
