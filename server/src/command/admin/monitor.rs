//! The `MONITOR` command.

use std::sync::Arc;

use crate::command::spec::{Command, IN_TURN, NO_KEYS, on_connection};
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::flow::Step;
use crate::request::session::Session;
use crate::resp::Reply;

pub(crate) static COMMANDS: &[Command] = &[on_connection(
    "MONITOR",
    1,
    &["admin", "noscript", "loading", "stale", IN_TURN],
    NO_KEYS,
    "server",
    "Streams the commands that clients send to this node.",
    monitor,
)];

fn monitor(_: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    // A repeated `MONITOR` gets no reply.
    if session.monitors {
        return Step::Replies(Vec::new());
    }
    session.monitors = true;
    session.publish_state();
    node.monitors.enter(&session.subscriber, &session.client);
    Step::Replies(vec![Reply::ok()])
}
