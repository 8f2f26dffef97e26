//! `DOT.LOSS`: lists and acknowledges the data that this node or the cluster has lost.

use std::sync::Arc;

use crate::base::resp::Reply;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::metadata_edits::once_shared;
use crate::pipeline::session::Session;
use crate::pipeline::spec::{Command, IN_TURN, NO_KEYS, on_connection, subcommands};
use crate::pipeline::step::Step;
use crate::pipeline::{Host, audit};

pub(crate) static COMMANDS: &[Command] = &[on_connection(
    "DOT.LOSS",
    2,
    &["admin", IN_TURN],
    NO_KEYS,
    "dot",
    "Manages the losses of data that no peer has repaired.",
    loss,
)
.subcommands(subcommands::DOT_LOSS)];

fn loss(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    match arguments.keyword(1).as_str() {
        "LIST" => Reply::Array(node.unacknowledged_losses().into_iter().map(Reply::bulk).collect()),
        "ACK" => match node.acknowledge_losses() {
            Ok(count) => {
                tracing::info!("an operator has acknowledged {count} losses of data");
                audit::record(arguments, session);
                return once_shared(Reply::count(count).into(), session, node);
            }
            Err(why) => Reply::error(format!("ERR cannot remove the record of the loss: {why}")),
        },
        _ => Reply::error("ERR DOT.LOSS LIST | ACK"),
    }
    .into()
}
