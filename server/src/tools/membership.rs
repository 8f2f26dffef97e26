//! `dotted join`, `leave` and `replace`: each stages, plans, shows and commits one membership change.
//!
//! A node enters the cluster with `dotted serve --join`. These tools set its share of the partitions.

use clap::Args;

use crate::error::Error;
use crate::tools::client::{Client, ServerOptions, argv, named, number};
use crate::tools::cluster::{Member, field, members, nodes};
use crate::tools::layout::{commit, format_plan, is_automatic, plan, revert, role, stage, staged, wait};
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
pub struct JoinOptions {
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
pub struct LeaveOptions {
    /// The member's name.
    member: String,
    #[command(flatten)]
    agreement: Agreement,
    #[command(flatten)]
    server: ServerOptions,
}

/// The flags of `dotted replace`.
#[derive(Args, Clone, Debug)]
pub struct ReplaceOptions {
    /// The member to replace. If it is unreachable, it is removed permanently.
    old: String,
    /// The replacement: a member that was started with `dotted serve --join`.
    new: String,
    #[command(flatten)]
    agreement: Agreement,
    #[command(flatten)]
    server: ServerOptions,
}

/// Assigns a zone and capacity to a member.
///
/// # Errors
/// [`Error::NotWell`] if there is no such member, or `--timeout` passes; [`Error::Unreachable`] and [`Error::Answer`].
pub fn join(options: &JoinOptions) -> Result<(), Error> {
    let mut client = options.server.connect()?;
    find(&mut client, &options.server, &options.member)?;
    let role = role(options.zone.as_deref(), options.capacity);
    let layout = client.call(&argv([&b"DOT.LAYOUT"[..], b"SHOW"]))?;
    let own = nodes(&layout).iter().find(|node| field(node, "node") == options.member);
    let capacity = own.and_then(|node| named(node, "capacity")).map_or(0, number);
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
pub fn leave(options: &LeaveOptions) -> Result<(), Error> {
    let mut client = options.server.connect()?;
    let member = find(&mut client, &options.server, &options.member)?;
    if !member.is_alive {
        return Err(Error::NotWell(format!(
            "{0} is unreachable and cannot hand off its partitions: start it, or remove it permanently with `dotted \
             layout stage {0} --remove` and `dotted layout commit`, or replace it with `dotted replace`",
            options.member
        )));
    }
    plan_and_commit(&mut client, &options.agreement, &[[options.member.clone(), "LEAVE".to_owned()].to_vec()])?;
    if options.agreement.yes && !options.agreement.no_wait {
        let layout = client.call(&argv([&b"DOT.LAYOUT"[..], b"SHOW"]))?;
        let own = nodes(&layout).iter().find(|node| field(node, "node") == options.member);
        let serving = own.and_then(|node| named(node, "serving")).map_or(0, number);
        if serving > 0 {
            return Err(Error::NotWell(format!(
                "{} still serves {serving} partitions: another layout was committed in the meantime",
                options.member
            )));
        }
        print(format_args!(
            "{0} holds no partitions and can be stopped; then: dotted layout stage {0} --remove && dotted layout \
             commit --yes\n",
            options.member
        ));
    }
    Ok(())
}

/// Gives the new member the zone and capacity of the old one, which leaves or is removed.
///
/// # Errors
/// As [`join`].
pub fn replace(options: &ReplaceOptions) -> Result<(), Error> {
    let mut client = options.server.connect()?;
    if options.old == options.new {
        return Err(Error::NotWell(format!("{} cannot replace itself", options.old)));
    }
    let (old, new) =
        (find(&mut client, &options.server, &options.old)?, find(&mut client, &options.server, &options.new)?);
    if !new.is_alive {
        return Err(Error::NotWell(format!("{} is unreachable: start it first", new.name)));
    }
    let layout = client.call(&argv([&b"DOT.LAYOUT"[..], b"SHOW"]))?;
    let of = nodes(&layout).iter().find(|node| field(node, "node") == old.name);
    let zone = of.map(|node| field(node, "zone")).filter(|zone| !zone.is_empty());
    let capacity = of.and_then(|node| named(node, "capacity")).map_or(0, number);
    let capacity = u32::try_from(capacity).ok().filter(|capacity| *capacity > 0).unwrap_or(1);
    let old_change = if old.is_alive { "LEAVE" } else { "REMOVE" };
    let new_change = [vec![new.name.clone()], role(zone.as_deref(), Some(capacity))].concat();
    plan_and_commit(&mut client, &options.agreement, &[new_change, vec![old.name.clone(), old_change.to_owned()]])?;
    if options.agreement.yes && !options.agreement.no_wait && old.is_alive {
        print(format_args!(
            "{0} can be stopped; then: dotted layout stage {0} --remove && dotted layout commit --yes\n",
            old.name
        ));
    }
    Ok(())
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
    let planned = changes.iter().try_for_each(|change| stage(client, change)).and_then(|()| plan(client));
    if !agreement.yes || planned.is_err() {
        // Do not leave a dry run staged for another operator to commit.
        revert(client)?;
    }
    let plan = planned?;
    print(format_plan(&plan));
    if is_automatic(&client.call(&argv([&b"DOT.LAYOUT"[..], b"SHOW"]))?) {
        print("note: this plan ends automatic placement: a node that joins later owns nothing until `dotted join`\n");
    }
    let id = field(&plan, "plan");
    if !agreement.yes {
        print("nothing has changed: add --yes to commit this plan\n");
        return Ok(());
    }
    commit(client, &id)?;
    if agreement.no_wait { Ok(()) } else { wait(client, agreement.timeout) }
}
