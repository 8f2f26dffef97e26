//! `DOT.CONFIG`: sets [settings](crate::admin::settings) for the whole cluster, and shows where each value comes from.

use std::sync::Arc;

use crate::admin::settings::change::{Change, LOG_LEVEL, REDIS_LOG_LEVEL, changeable_settings};
use crate::admin::settings::commands::{matching_settings, parse_changes};
use crate::admin::settings::{set_cluster_settings, source_of_setting};
use crate::base::resp::Reply;
use crate::cluster::settings::cluster_value;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::metadata_edits::once_shared;
use crate::pipeline::session::Session;
use crate::pipeline::spec::{Command, IN_TURN, NO_KEYS, on_connection, subcommands};
use crate::pipeline::step::Step;
use crate::pipeline::values::{named, text};
use crate::pipeline::{Host, audit};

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

fn run(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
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

fn get(arguments: &Arguments<'_>, node: &Host) -> Reply {
    let mut settings = Vec::new();
    for (name, value) in matching_settings(arguments, node) {
        let source = source_of_setting(node, own_name(&name));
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

fn set(arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>) -> Result<Step, Reply> {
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
    set_cluster_settings(node, &values).map_err(|why| Reply::error(format!("ERR {why}")))?;
    audit::record(arguments, session);
    Ok(once_shared(Reply::ok().into(), session, node))
}

fn unset(arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>) -> Result<Step, Reply> {
    let mut values = Vec::new();
    for at in 2..arguments.len() {
        let name = own_name(&arguments.text(at).to_ascii_lowercase()).to_owned();
        let is_set = node.cluster(|cluster| cluster_value(cluster.decisions(), &name).is_some());
        if !is_set && changeable_settings(node).iter().all(|(known, _)| *known != name) {
            return Err(Reply::error(format!("ERR '{name}' is no setting that can change")));
        }
        if is_set && values.iter().all(|(known, _)| *known != name) {
            values.push((name, None));
        }
    }
    set_cluster_settings(node, &values).map_err(|why| Reply::error(format!("ERR {why}")))?;
    audit::record(arguments, session);
    Ok(once_shared(Reply::count(values.len()).into(), session, node))
}
