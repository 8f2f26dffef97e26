//! `DOT.ACL`: changes users so that `ACL LOAD` does not undo it, and shows where each user of this node comes from.

use std::sync::Arc;

use crate::access::cluster_users::{ClusterUsers, Editor, State};
use crate::admin::settings::source_of_setting;
use crate::admin::users::change_cluster_users;
use crate::admin::users::commands::{change_users, delete_users, set_user, user_names};
use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::session::Session;
use crate::pipeline::spec::{Command, IN_TURN, NO_KEYS, on_connection, subcommands};
use crate::pipeline::step::Step;
use crate::pipeline::values::{named, text};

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

fn run(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let change = match arguments.keyword(1).as_str() {
        "LIST" => return list(node).into(),
        "SETUSER" => set_user,
        "DELUSER" => delete_users,
        "UNSET" => unset_users,
        _ => return subcommands::unknown(arguments).into(),
    };
    change_users(arguments, session, node, || change(arguments, Editor::DotAcl, node))
}

fn unset_users(arguments: &Arguments<'_>, editor: Editor, node: &Arc<Host>) -> Result<Reply, String> {
    let mut names = user_names(arguments);
    change_cluster_users(node, editor, |users| {
        names.retain(|name| users.get(name).is_some_and(|entry| entry.state != State::Unset));
        Ok(names.iter().map(|name| (name.clone(), State::Unset)).collect())
    })?;
    Ok(Reply::count(names.len()))
}

fn list(node: &Host) -> Reply {
    let of_cluster = node.cluster(|cluster| ClusterUsers::of(cluster.decisions()));
    let mut users = Vec::new();
    for (name, is_of_cluster, definition) in node.acl.sources() {
        let source = match &node.options.aclfile {
            _ if is_of_cluster => "cluster".to_owned(),
            Some(path) => path.display().to_string(),
            None => source_of_setting(node, "requirepass"),
        };
        let cluster_rules = match of_cluster.get(&name).map(|entry| entry.state) {
            Some(State::Defined(definition)) => Reply::bulk(definition.describe()),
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
