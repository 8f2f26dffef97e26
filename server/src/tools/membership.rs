//! `dotted join`, `leave` and `replace`: each stages, plans, shows and commits one membership change.
//!
//! A node enters the cluster with `dotted serve --join`. These tools set its share of the partitions.

use clap::Args;
use redis_protocol::resp2::types::OwnedFrame;

use crate::base::error::Error;
use crate::tools::client::{Client, ServerOptions, field, number_in};
use crate::tools::cluster::{Member, layout_of, members, nodes};
use crate::tools::layout::{commit, is_automatic, revert, role, show_plan, stage, staged, wait};
use crate::tools::table::print;

/// The flags that control committing and waiting.
#[derive(Args, Clone, Debug)]
struct Agreement {
    /// Commit the plan, and wait until all partitions have moved.
    #[arg(long)]
    yes: bool,
    /// Return after the commit, without waiting for the moves.
    #[arg(long, requires = "yes")]
    no_wait: bool,
    /// Stop waiting after this long. The moves continue.
    #[arg(long, value_name = "SECONDS", requires = "yes")]
    timeout: Option<u64>,
}

/// The flags of `dotted join`.
#[derive(Args, Clone, Debug)]
pub(crate) struct JoinOptions {
    /// The name of a member that was started with `dotted serve --join`.
    member: String,
    /// The member's zone. Replicas of a partition go to different zones if there are enough.
    #[arg(long)]
    zone: Option<String>,
    /// The member's share of the partitions, relative to the other members.
    #[arg(long)]
    capacity: Option<u32>,
    #[command(flatten)]
    agreement: Agreement,
    #[command(flatten)]
    server: ServerOptions,
}

/// The flags of `dotted leave`.
#[derive(Args, Clone, Debug)]
pub(crate) struct LeaveOptions {
    /// The member's name.
    member: String,
    #[command(flatten)]
    agreement: Agreement,
    #[command(flatten)]
    server: ServerOptions,
}

/// The flags of `dotted replace`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReplaceOptions {
    /// The member to replace. If it is unreachable, it is removed permanently.
    old: String,
    /// The replacement: a member that was started with `dotted serve --join` [default: the one that is up and has the
    /// same name].
    new: Option<String>,
    #[command(flatten)]
    agreement: Agreement,
    #[command(flatten)]
    server: ServerOptions,
}

/// Assigns a zone and capacity to a member.
///
/// # Errors
/// [`Error::NotWell`] if there is no such member, or `--timeout` passes; [`Error::Unreachable`] and [`Error::Answer`].
pub(crate) fn join(options: &JoinOptions) -> Result<(), Error> {
    let mut client = options.server.connect()?;
    find(&mut client, &options.server, &options.member)?;
    let role = role(options.zone.as_deref(), options.capacity);
    let layout = layout_of(&mut client)?;
    let capacity = node_named(&layout, &options.member).map_or(0, |node| number_in(node, "capacity"));
    if is_automatic(&layout) && capacity > 0 && role.is_empty() {
        print(format_args!(
            "placement is automatic: {} got its share when it joined; use --zone or --capacity to change it\n",
            options.member
        ));
        return if options.agreement.no_wait { Ok(()) } else { wait(&mut client, options.agreement.timeout) };
    }
    // A member that already has a capacity keeps it.
    let role = if role.is_empty() { vec!["CAPACITY".to_owned(), capacity.max(1).to_string()] } else { role };
    plan_and_commit(&mut client, &options.agreement, &[[vec![options.member.clone()], role].concat()])
}

/// Moves all partitions off a member.
///
/// # Errors
/// As [`join`].
pub(crate) fn leave(options: &LeaveOptions) -> Result<(), Error> {
    let mut client = options.server.connect()?;
    let member = &options.member;
    if !find(&mut client, &options.server, member)?.is_alive {
        return Err(Error::NotWell(format!(
            "{member} is unreachable and cannot hand off its partitions: start it, or remove it permanently with \
             `dotted layout stage {member} --remove` and `dotted layout commit`, or replace it with `dotted replace`"
        )));
    }
    plan_and_commit(&mut client, &options.agreement, &[vec![member.clone(), "LEAVE".to_owned()]])?;
    if options.agreement.yes && !options.agreement.no_wait {
        let layout = layout_of(&mut client)?;
        let serving = node_named(&layout, member).map_or(0, |node| number_in(node, "serving"));
        if serving > 0 {
            let why = "another layout was committed in the meantime";
            return Err(Error::NotWell(format!("{member} still serves {serving} partitions: {why}")));
        }
        print(format_args!("{member} holds no partitions and {}\n", removal_advice(member)));
    }
    Ok(())
}

/// Gives the new member the zone and capacity of the old one, which leaves or is removed.
///
/// # Errors
/// As [`join`].
pub(crate) fn replace(options: &ReplaceOptions) -> Result<(), Error> {
    let mut client = options.server.connect()?;
    let (old, new) = match &options.new {
        Some(new) if *new != options.old => {
            (find(&mut client, &options.server, &options.old)?, find(&mut client, &options.server, new)?)
        }
        _ => namesakes(&mut client, &options.server, &options.old)?,
    };
    if !new.is_alive {
        return Err(Error::NotWell(format!("{} is unreachable: start it first", new.name)));
    }
    let layout = layout_of(&mut client)?;
    let old_node = node_named(&layout, &old.name);
    let zone = old_node.map(|node| field(node, "zone")).filter(|zone| !zone.is_empty());
    let capacity = old_node.map_or(0, |node| number_in(node, "capacity"));
    let capacity = u32::try_from(capacity).ok().filter(|capacity| *capacity > 0).unwrap_or(1);
    let old_change = if old.is_alive { "LEAVE" } else { "REMOVE" };
    let new_change = [vec![new.name.clone()], role(zone.as_deref(), Some(capacity))].concat();
    plan_and_commit(&mut client, &options.agreement, &[new_change, vec![old.name.clone(), old_change.to_owned()]])?;
    if options.agreement.yes && !options.agreement.no_wait && old.is_alive {
        print(format_args!("{} {}\n", old.name, removal_advice(&old.name)));
    }
    Ok(())
}

/// Returns the unreachable member with this name, and the one that is up. The cluster shows them as `name~id`.
fn namesakes(client: &mut Client, server: &ServerOptions, name: &str) -> Result<(Member, Member), Error> {
    let mut all = members(client, server)?;
    all.retain(|member| member.name.rsplit_once('~').is_some_and(|(shared, _)| shared == name));
    let (alive, dead): (Vec<Member>, Vec<Member>) = all.into_iter().partition(|member| member.is_alive);
    match (&dead[..], &alive[..]) {
        ([old], [new]) => Ok((old.clone(), new.clone())),
        ([], []) => {
            find(client, server, name)?;
            Err(Error::NotWell(format!(
                "{name} cannot replace itself: start an empty node with that name and --join, or name another member"
            )))
        }
        _ => Err(Error::NotWell(format!(
            "{} members named {name} are unreachable and {} are up: give both names as `dotted status` shows them",
            dead.len(),
            alive.len()
        ))),
    }
}

fn removal_advice(member: &str) -> String {
    format!("can be stopped; then: dotted layout stage {member} --remove && dotted layout commit --yes")
}

fn node_named<'l>(layout: &'l OwnedFrame, name: &str) -> Option<&'l OwnedFrame> {
    nodes(layout).iter().find(|node| field(node, "node") == name)
}

fn find(client: &mut Client, server: &ServerOptions, name: &str) -> Result<Member, Error> {
    let all = members(client, server)?;
    let names: Vec<String> = all.iter().map(|member| member.name.clone()).collect();
    all.into_iter().find(|member| member.name == name).ok_or_else(|| {
        Error::NotWell(format!(
            "no member is named {name} (members: {}): start it with `dotted serve --name {name} --join HOST:PEER-PORT`",
            names.join(", ")
        ))
    })
}

/// Stages the changes, shows the plan, and commits it if `--yes` was given.
fn plan_and_commit(client: &mut Client, agreement: &Agreement, changes: &[Vec<String>]) -> Result<(), Error> {
    let others = staged(client)?;
    if !others.is_empty() {
        return Err(Error::NotWell(format!(
            "other changes are already staged on this node ({}): commit them (dotted layout commit --yes) or discard \
             them (dotted layout revert) first",
            others.join("; ")
        )));
    }
    let outcome = changes
        .iter()
        .try_for_each(|change| stage(client, change))
        .and_then(|()| if agreement.yes { commit_current_plan(client) } else { show_plan(client).map(drop) });
    if !agreement.yes || outcome.is_err() {
        // Staged changes would block the next attempt, and another operator could commit them.
        let reverted = revert(client);
        outcome.and(reverted)?;
        print("nothing has changed: add --yes to commit this plan\n");
        return Ok(());
    }
    if agreement.no_wait { Ok(()) } else { wait(client, agreement.timeout) }
}

/// Shows and commits the plan. Automatic placement can change the layout in between, just after a node has joined.
fn commit_current_plan(client: &mut Client) -> Result<(), Error> {
    let mut attempts_left = 3;
    loop {
        let id = show_plan(client)?;
        attempts_left -= 1;
        match commit(client, &id) {
            Err(Error::Answer { why, .. }) if attempts_left > 0 && why.contains("not the plan as it is now") => {
                print("the layout has changed: planning again\n");
            }
            outcome => return outcome,
        }
    }
}
