//! `DOT.CONFIG`: sets [settings](crate::node::settings) for the whole cluster, and shows where each value comes from.

use std::sync::Arc;

use replica::Capabilities;

use crate::command::admin::settings::{matching_settings, parse_changes};
use crate::command::audit;
use crate::command::dot::{named, text};
use crate::command::metadata_edits::once_shared;
use crate::command::spec::{Command, IN_TURN, NO_KEYS, on_connection, subcommands};
use crate::node::Node;
use crate::node::settings::change::{Change, LOG_LEVEL, REDIS_LOG_LEVEL};
use crate::node::settings::cluster_value;
use crate::request::arguments::Arguments;
use crate::request::flow::Step;
use crate::request::session::Session;
use crate::resp::Reply;

pub(crate) static COMMANDS: &[Command] = &[on_connection(
    "DOT.CONFIG",
    -2,
    &["admin", "noscript", IN_TURN],
    NO_KEYS,
    "dot",
    "Manages the settings of the whole cluster.",
    run,
)
.subcommands(subcommands::DOT_CONFIG)];

fn run(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    let step = match arguments.keyword(1).as_str() {
        "GET" => Ok(get(arguments, node).into()),
        "SET" if arguments.len().is_multiple_of(2) => set(arguments, session, node),
        "SET" => Err(subcommands::wrong_arity(arguments)),
        "UNSET" => unset(arguments, session, node),
        _ => Err(subcommands::unknown(arguments)),
    };
    step.unwrap_or_else(Step::Reply)
}

fn own_name(name: &str) -> &str {
    if name == REDIS_LOG_LEVEL { LOG_LEVEL } else { name }
}

fn get(arguments: &Arguments<'_>, node: &Node) -> Reply {
    let mut settings = Vec::new();
    for (name, value) in matching_settings(arguments, node) {
        let source = node.source_of_setting(own_name(&name));
        let of_cluster = node.cluster(|cluster| cluster_value(cluster.decisions(), own_name(&name)));
        settings.push(named([
            ("setting", text(name)),
            ("value", text(value)),
            ("source", text(source)),
            ("cluster-value", of_cluster.map_or(Reply::Null, text)),
        ]));
    }
    Reply::Array(settings)
}

fn set(arguments: &Arguments<'_>, session: &Session, node: &Arc<Node>) -> Result<Step, Reply> {
    node.require(Capabilities::CLUSTER_SETTINGS, "has no DOT.CONFIG")?;
    let mut values = Vec::new();
    for change in parse_changes(arguments, node)? {
        let (name, value) = change.describe();
        if matches!(change, Change::Ignored(..)) {
            return Err(Reply::error(format!(
                "ERR {name} cannot change while a node runs, or has no effect in Dotted"
            )));
        }
        values.push((name.to_owned(), Some(value)));
    }
    node.set_cluster_settings(&values).map_err(|why| Reply::error(format!("ERR {why}")))?;
    audit::record(arguments, session);
    Ok(once_shared(Reply::ok().into(), session, node))
}

fn unset(arguments: &Arguments<'_>, session: &Session, node: &Arc<Node>) -> Result<Step, Reply> {
    let mut values = Vec::new();
    for at in 2..arguments.len() {
        let name = own_name(&arguments.text(at).to_ascii_lowercase()).to_owned();
        let is_set = node.cluster(|cluster| cluster_value(cluster.decisions(), &name).is_some());
        if !is_set && node.changeable_settings().iter().all(|(known, _)| *known != name) {
            return Err(Reply::error(format!("ERR '{name}' is no setting that can change")));
        }
        if is_set && values.iter().all(|(known, _)| *known != name) {
            values.push((name, None));
        }
    }
    node.set_cluster_settings(&values).map_err(|why| Reply::error(format!("ERR {why}")))?;
    audit::record(arguments, session);
    Ok(once_shared(Reply::count(values.len()).into(), session, node))
}
