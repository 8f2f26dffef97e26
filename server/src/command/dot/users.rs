//! `DOT.ACL`: manages the users of the whole cluster, and shows where each user of this node comes from.

use std::collections::BTreeSet;
use std::sync::Arc;

use replica::Capabilities;

use crate::acl::cluster_users::{ClusterUsers, Entry};
use crate::acl::{DEFAULT, Source};
use crate::command::admin::acl::parse_user_name;
use crate::command::audit;
use crate::command::dot::{named, once_shared, text};
use crate::command::spec::{Command, IN_TURN, NO_KEYS, on_connection, subcommands};
use crate::node::Node;
use crate::node::users::Unchanged;
use crate::request::arguments::Arguments;
use crate::request::flow::Step;
use crate::request::session::Session;
use crate::resp::Reply;

pub(crate) static COMMANDS: &[Command] = &[on_connection(
    "DOT.ACL",
    -2,
    &["admin", "noscript", IN_TURN],
    NO_KEYS,
    "dot",
    "Manages the users of the whole cluster.",
    run,
)
.subcommands(subcommands::DOT_ACL)];

fn run(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    let change = match arguments.keyword(1).as_str() {
        "LIST" => return list(node).into(),
        "SETUSER" => set_user,
        "DELUSER" => delete_users,
        "UNSET" => unset_users,
        _ => return subcommands::unknown(arguments).into(),
    };
    match node.require(Capabilities::CLUSTER_SETTINGS, "has no DOT.ACL").and_then(|()| change(arguments, node)) {
        Ok(reply) => {
            audit::record(arguments, session);
            once_shared(reply, node)
        }
        Err(refused) => refused.into(),
    }
}

fn refusal(Unchanged(why): Unchanged) -> Reply {
    Reply::error(format!("ERR {why}"))
}

fn set_user(arguments: &Arguments<'_>, node: &Arc<Node>) -> Result<Reply, Reply> {
    let name = parse_user_name(arguments.get(2))?;
    let rules: Vec<&[u8]> = arguments.skip(3).collect();
    let now = node.clock.now().as_micros() as u64;
    let edit =
        |users: &ClusterUsers| Ok(vec![(name.to_owned(), node.acl.edit_entry(users.get(name), name, &rules, now)?)]);
    node.change_cluster_users(edit).map_err(refusal)?;
    Ok(Reply::ok())
}

fn user_names(arguments: &Arguments<'_>) -> Result<BTreeSet<String>, Reply> {
    arguments.skip(2).map(|name| parse_user_name(name).map(str::to_owned)).collect()
}

/// Records the removal of unknown users too, because another node may have them.
fn delete_users(arguments: &Arguments<'_>, node: &Arc<Node>) -> Result<Reply, Reply> {
    let names = user_names(arguments)?;
    if names.contains(DEFAULT) {
        return Err(Reply::error("ERR The 'default' user cannot be removed"));
    }
    let existing = names.iter().filter(|name| node.acl.user(name).is_some()).count();
    let edit = |_: &ClusterUsers| Ok(names.into_iter().map(|name| (name, Entry::Removed)).collect());
    node.change_cluster_users(edit).map_err(refusal)?;
    Ok(Reply::count(existing))
}

fn unset_users(arguments: &Arguments<'_>, node: &Arc<Node>) -> Result<Reply, Reply> {
    let mut names = user_names(arguments)?;
    let edit = |users: &ClusterUsers| {
        names.retain(|name| users.get(name).is_some_and(|entry| entry != Entry::Unset));
        Ok(names.iter().map(|name| (name.clone(), Entry::Unset)).collect())
    };
    node.change_cluster_users(edit).map_err(refusal)?;
    Ok(Reply::count(names.len()))
}

fn list(node: &Node) -> Reply {
    let of_cluster = node.cluster(|cluster| ClusterUsers::of(cluster.decisions()));
    let mut users = Vec::new();
    for (name, source, definition) in node.acl.sources() {
        let source = match (source, &node.options.aclfile) {
            (Source::Command, _) if definition.is_none() => "ACL DELUSER".to_owned(),
            (Source::Command, _) => "ACL SETUSER".to_owned(),
            (Source::Cluster, _) => "cluster".to_owned(),
            (Source::Start, Some(path)) => path.display().to_string(),
            (Source::Start, None) => node.source_of_setting("requirepass"),
        };
        let cluster_rules = match of_cluster.get(&name) {
            Some(Entry::Defined { definition, .. }) => Reply::bulk(definition.describe()),
            _ => Reply::Null,
        };
        users.push(named([
            ("user", text(name)),
            ("rules", definition.map_or(Reply::Null, |definition| Reply::bulk(definition.describe()))),
            ("source", text(source)),
            ("cluster-rules", cluster_rules),
        ]));
    }
    Reply::Array(users)
}
