//! `DOT.LAYOUT`: shows the layout, and stages, plans and commits changes to zones, capacities and the replica count.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use replica::{
    Answer, Layout, LayoutChange, MAX_CAPACITY, Move, NodeId, Operation, PartitionId, Proposal, Refused, Request, Role,
    View,
};

use crate::admin::settings::change::impossible_quorum;
use crate::base::cold;
use crate::base::config::check_label;
use crate::base::resp::{Reply, parse_integer};
use crate::cluster::slots::rules::{KeySet, ONLY_SLOT, Rules};
use crate::conflicts::merge_report::dot_name;
use crate::moves::search::estimated_seconds;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::requests::request;
use crate::pipeline::session::Session;
use crate::pipeline::spec::{Command, IN_TURN, NO_KEYS, on_connection, subcommands};
use crate::pipeline::step::Step;
use crate::pipeline::values::{named, text};
use crate::pipeline::{Host, audit};

pub(crate) static COMMANDS: &[Command] = &[on_connection(
    "DOT.LAYOUT",
    -2,
    &["admin", IN_TURN],
    NO_KEYS,
    "dot",
    "Shows or changes the cluster's layout.",
    run,
)
.subcommands(subcommands::DOT_LAYOUT)];

const USAGE: &str = "ERR DOT.LAYOUT SHOW | STAGE node [ZONE z] [CAPACITY n] | STAGE node LEAVE | STAGE node REMOVE | \
                     STAGE REPLICAS n | PLAN | COMMIT plan | REVERT";

/// The timeout for asking a partition's size. After it the size is reported as unknown.
const SIZE_TIMEOUT_MS: u32 = 1_000;

fn run(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let sub = arguments.text(1).to_ascii_uppercase();
    let reply = match (sub.as_str(), arguments.len()) {
        ("SHOW", 2) => Ok(show(node)),
        ("STAGE", 4..) => stage(arguments, node),
        ("PLAN", 2) => return plan(session, node),
        ("COMMIT", 3) => commit(arguments, session, node),
        ("REVERT", 2) => {
            node.with_cluster(|cluster, _, _| cluster.revert());
            Ok(Reply::ok())
        }
        _ => Err(Reply::error(USAGE)),
    };
    reply.unwrap_or_else(|error| error).into()
}

/// Converts a refusal into a reply, with node names in place of ids.
fn refused(why: &Refused, node: &Host) -> Reply {
    let text = why.to_string();
    Reply::error(match why {
        Refused::Removed(id) | Refused::StillThere(id) => {
            format!("ERR {}", text.replace(&id.to_string(), &node.view().name(*id)))
        }
        _ => format!("ERR {text}"),
    })
}

/// Returns a node's staged role, or else its committed one, or else the default. A declared zone replaces the
/// default zone.
fn role_of(node: NodeId, staged: &[LayoutChange], view: &View) -> Role {
    let wanted = staged.iter().find_map(|change| match change {
        LayoutChange::Role(other, role) if *other == node => Some(role.clone()),
        _ => None,
    });
    let role = wanted.or_else(|| view.members.decided().remove(&node)).unwrap_or_default();
    if role.zone == Role::default().zone { Role { zone: view.zone(node).to_owned(), ..role } } else { role }
}

/// Returns the error for a name that matches no node, or several.
pub(crate) fn unknown_node(name: &str, view: &View) -> Reply {
    let of_that_name = view.members.current().filter(|(_, member)| member.name == name);
    let names: Vec<String> = of_that_name.map(|(id, _)| view.name(*id)).collect();
    Reply::error(match names.as_slice() {
        [] => format!("ERR no node is called '{name}'"),
        several => format!("ERR several nodes are called '{name}': use {}", several.join(" or ")),
    })
}

fn stage(arguments: &Arguments<'_>, node: &Arc<Host>) -> Result<Reply, Reply> {
    let change = if arguments.is(2, "REPLICAS") && arguments.len() == 4 {
        let replicas = parse_integer(arguments.get(3)).and_then(|n| u8::try_from(n).ok());
        let replicas = replicas.ok_or_else(|| Reply::error("ERR REPLICAS takes a number, 1 to 9"))?;
        if let Some(why) = impossible_quorum(node, replicas) {
            return Err(Reply::error(format!("ERR first lower {why}")));
        }
        LayoutChange::Replicas(replicas)
    } else {
        let view = node.view();
        let name = arguments.text(2);
        let id = view.members.by_name(&name);
        let id = id.ok_or_else(|| unknown_node(&name, &view))?;
        match (arguments.len(), arguments.is(3, "LEAVE"), arguments.is(3, "REMOVE")) {
            (4, true, _) => LayoutChange::Leave(id),
            (4, _, true) => LayoutChange::Remove(id),
            _ => {
                let mut role = node.cluster(|cluster| role_of(id, cluster.staged(), &view));
                for at in (3..arguments.len()).step_by(2) {
                    let value = arguments.text(at + 1);
                    if arguments.is(at, "ZONE") && at + 1 < arguments.len() {
                        role.zone =
                            check_label(&value).map_err(|why| Reply::error(format!("ERR invalid zone: {why}")))?;
                    } else if arguments.is(at, "CAPACITY") && at + 1 < arguments.len() {
                        let capacity = parse_integer(value.as_bytes()).and_then(|n| u32::try_from(n).ok());
                        role.capacity = capacity.ok_or_else(|| {
                            Reply::error(format!("ERR invalid capacity '{value}': it must be 1 to {MAX_CAPACITY}"))
                        })?;
                    } else {
                        return Err(Reply::error(USAGE));
                    }
                }
                LayoutChange::Role(id, role)
            }
        }
    };
    let mut outcome = Ok(());
    node.with_cluster(|cluster, _, _| outcome = cluster.stage(change));
    outcome.map(|()| Reply::ok()).map_err(|why| refused(&why, node))
}

fn commit(arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>) -> Result<Reply, Reply> {
    let id = u64::from_str_radix(&arguments.text(2), 16);
    let id = id.map_err(|_| Reply::error("ERR COMMIT takes the plan id that DOT.LAYOUT PLAN returned"))?;
    let before = node.view();
    let mut staged = Vec::new();
    let mut outcome = Ok(());
    node.with_cluster(|cluster, now, out| {
        staged = cluster.staged().to_vec();
        outcome = cluster.commit(id, now, out);
    });
    outcome.map_err(|why| refused(&why, node))?;
    node.save_members();
    let changes: Vec<String> = staged.iter().map(|change| describe_change(change, &before)).collect();
    audit::record_text(&format!("an operator committed layout plan {id:x}: {:?}", changes.join(", ")), &session.client);
    if before.members.layouts.are_automatic() && !node.view().members.layouts.are_automatic() {
        tracing::warn!("automatic placement has ended: a node that joins from now on owns nothing until `dotted join`");
    }
    Ok(Reply::ok())
}

fn show(node: &Host) -> Reply {
    let (view, staged) = node.cluster(|cluster| (Arc::clone(cluster.view()), cluster.staged().to_vec()));
    let members = &view.members;
    let layouts: Vec<(&replica::Dot, &Layout)> = members.layouts.iter().collect();
    let placement = match layouts.len() {
        _ if members.layouts.are_automatic() => "automatic: every member has the same capacity",
        1 => "committed",
        _ => "several layouts were committed concurrently: all apply until the next commit",
    };
    let described = layouts.iter().map(|(dot, layout)| {
        named([
            ("commit", text(dot_name(dot, &view))),
            ("replicas", Reply::Integer(layout.replicas.into())),
            ("nodes", Reply::count(layout.roles.len())),
        ])
    });
    let roles = members.decided();
    let loads: Vec<BTreeMap<NodeId, u32>> = layouts.iter().map(|(_, layout)| members.load_by(layout)).collect();
    let nodes = members.current().map(|(id, member)| {
        let count = |of: fn(&replica::Replicas) -> &Vec<NodeId>| {
            Reply::count(PartitionId::all().filter(|it| of(view.replicas(*it)).contains(id)).count())
        };
        let role = roles.get(id);
        let owned = loads.iter().map(|load| Reply::Integer(load.get(id).copied().unwrap_or(0).into()));
        named([
            ("node", text(view.name(*id))),
            ("id", text(id.to_string())),
            ("alive", Reply::Integer(view.alive.contains(id).into())),
            ("zone", text(role.map_or(String::new(), |_| role_of(*id, &[], &view).zone))),
            ("capacity", Reply::Integer(role.map_or(0, |role| role.capacity).into())),
            ("owns", if loads.is_empty() { count(|replicas| &replicas.serving) } else { Reply::array(owned) }),
            ("serving", count(|replicas| &replicas.serving)),
            ("filling", count(|replicas| &replicas.filling)),
            ("giving-away", count(|replicas| &replicas.former)),
            ("address", text(member.client_address.to_string())),
        ])
    });
    named([
        ("placement", text(placement)),
        ("replicas", Reply::Integer(members.replicas().into())),
        ("layouts", Reply::Array(described.collect())),
        ("nodes", Reply::Array(nodes.collect())),
        ("staged", Reply::Array(staged.iter().map(|change| text(describe_change(change, &view))).collect())),
    ])
}

fn describe_change(change: &LayoutChange, view: &View) -> String {
    match change {
        LayoutChange::Role(node, Role { zone, capacity }) => {
            format!("{} ZONE {zone} CAPACITY {capacity}", view.name(*node))
        }
        LayoutChange::Leave(node) => format!("{} LEAVE", view.name(*node)),
        LayoutChange::Remove(node) => format!("{} REMOVE", view.name(*node)),
        LayoutChange::Replicas(replicas) => format!("REPLICAS {replicas}"),
    }
}

/// Returns the plan for the staged changes, after asking for the sizes of the partitions that would move, and of those
/// that hold keys which are kept in one slot.
fn plan(session: &Session, node: &Arc<Host>) -> Step {
    let (proposal, view) = node.cluster(|cluster| (cluster.propose(), Arc::clone(cluster.view())));
    let proposal = match proposal {
        Ok(proposal) => proposal,
        Err(why) => return refused(&why, node).into(),
    };
    let common = node.slots.known().rules().common_partitions();
    let moving: BTreeSet<PartitionId> =
        proposal.plan.moves.iter().map(|it| it.partition).chain(common.clone()).collect();
    let spread = planned_spread(&proposal, node);
    if moving.is_empty() {
        return describe_plan(&proposal, &view, &Sizes::new(), &common, Reply::Null).into();
    }
    let template = request(session, node, b"", Operation::Weigh);
    let weigh = |it: &PartitionId| Request { partition: *it, timeout_ms: Some(SIZE_TIMEOUT_MS), ..template.clone() };
    let mut requests: Vec<Request> = moving.iter().map(weigh).collect();
    requests.push(Request { operation: Operation::Count, ..weigh(&PartitionId::of_slot(ONLY_SLOT)) });
    Step::ask_all(requests, move |mut answers, _| {
        let keys = if let Some(Answer::Count(keys, _)) = answers.pop() { Some(keys) } else { None };
        let sizes = moving.into_iter().zip(answers).filter_map(|(partition, answer)| match answer {
            Answer::Weighed(Some(bytes)) => Some((partition, bytes)),
            _ => None,
        });
        let sizes: Sizes = sizes.collect();
        let bytes = sizes.get(&PartitionId::of_slot(ONLY_SLOT)).copied();
        let spread = spread.map_or(Reply::Null, |rules| describe_spread(&rules, keys, bytes));
        describe_plan(&proposal, &view, &sizes, &common, spread)
    })
}

/// Returns the rules after `DOT.SLOTS SPREAD`, if a plan leaves nodes without keys until then.
fn planned_spread(proposal: &Proposal, node: &Host) -> Option<Rules> {
    let view = node.view();
    let reachable = proposal.layout.roles.keys().filter(|owner| view.alive.contains(owner)).count();
    let grows = reachable > usize::from(proposal.layout.replicas);
    if !grows || !node.slots.has_default_slot() {
        return None;
    }
    let rules = node.slots.known().rules().clone();
    Some(node.spread_rules(&rules))
}

/// Describes the spread of these keys. Those that stay together are not counted apart, so the time is an upper estimate.
fn describe_spread(rules: &Rules, keys: Option<u64>, bytes: Option<u64>) -> Reply {
    let number = |number: u64| Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX));
    let seconds = match keys {
        _ if rules.gathering(&KeySet::All).is_some() => Some(0),
        keys => keys.map(|keys| estimated_seconds(keys, bytes.unwrap_or(0))),
    };
    named([
        ("keys", keys.map_or(Reply::Null, number)),
        ("seconds", seconds.map_or(Reply::Null, number)),
        ("stays-together", text(KeySet::arguments(rules.gathered.keys()))),
    ])
}

/// The known sizes of partitions, in bytes.
type Sizes = BTreeMap<PartitionId, u64>;

/// Returns the total size of partitions, or nil if any size is unknown.
fn total_bytes(partitions: impl Iterator<Item = PartitionId>, sizes: &Sizes) -> Reply {
    let bytes = partitions.map(|it| sizes.get(&it)).try_fold(0, |all, bytes| Some(all + bytes?));
    bytes.map_or(Reply::Null, |bytes: u64| Reply::Integer(i64::try_from(bytes).unwrap_or(i64::MAX)))
}

fn describe_plan(
    proposal: &Proposal,
    view: &View,
    sizes: &Sizes,
    common: &BTreeSet<PartitionId>,
    spread: Reply,
) -> Reply {
    let plan = &proposal.plan;
    let bytes =
        |of: &dyn Fn(&Move) -> bool| total_bytes(plan.moves.iter().filter(|it| of(it)).map(|it| it.partition), sizes);
    let count = |of: &dyn Fn(&Move) -> bool| Reply::count(plan.moves.iter().filter(|it| of(it)).count());
    let every: BTreeSet<_> = cold::collect(proposal.load_before.keys().chain(plan.load.keys()));
    let nodes = every.into_iter().map(|id| {
        let (fair, owned) = plan.load.get(id).copied().unwrap_or_default();
        let role = proposal.layout.roles.get(id);
        named([
            ("node", text(view.name(*id))),
            ("zone", text(role.map_or("", |role| role.zone.as_str()))),
            ("capacity", Reply::Integer(role.map_or(0, |role| role.capacity).into())),
            ("fair-share", text(format!("{fair:.1}"))),
            ("owns-now", Reply::Integer(proposal.load_before.get(id).copied().unwrap_or(0).into())),
            ("owns-then", Reply::Integer(owned.into())),
            ("receives", count(&|it| it.to == *id)),
            ("gives", count(&|it| it.from == Some(*id))),
            ("receives-bytes", bytes(&|it| it.to == *id)),
            ("gives-bytes", bytes(&|it| it.from == Some(*id))),
        ])
    });
    // An unreachable node can only bootstrap once it is back.
    let silent = plan.load.keys().filter(|id| !view.alive.contains(id)).filter_map(|id| {
        let received = plan.moves.iter().filter(|it| it.to == *id).count();
        let name = view.name(*id);
        let line = format!("{received} replicas at {name}, which does not answer: start it, or stage {name} REMOVE");
        (received > 0).then_some(line)
    });
    let violations = plan.violations.iter().cloned().chain(silent).map(text);
    named([
        ("plan", text(format!("{:016x}", proposal.id))),
        ("replicas", Reply::Integer(proposal.layout.replicas.into())),
        ("moves", Reply::count(plan.moves.len())),
        ("nodes", Reply::Array(nodes.collect())),
        ("violations", Reply::Array(violations.collect())),
        ("bytes", bytes(&|_| true)),
        ("one-slot-bytes", total_bytes(common.iter().copied(), sizes)),
        ("spread", spread),
        ("placement", text(if proposal.layout.is_automatic() { "automatic" } else { "committed" })),
    ])
}
