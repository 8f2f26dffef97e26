//! Tells the operator of members that are reachable but not healthy.

use replica::{Condition, NodeId, View};

fn disk_problem(view: &View, member: NodeId) -> Option<String> {
    let state = match view.condition(member)? {
        Condition::SlowDisk => "slow",
        Condition::FullDisk => "full",
        _ => return None,
    };
    let effect = if view.has_stepped_aside(member) { ", so other owners coordinate its keys" } else { "" };
    Some(format!("the disk of {} is {state}{effect}", view.name(member)))
}

/// Describes the bad disks of the reachable members, if there are any.
pub(crate) fn disk_problems(view: &View) -> Option<String> {
    let all: Vec<String> = view.alive.iter().filter_map(|member| disk_problem(view, *member)).collect();
    if all.is_empty() { None } else { Some(all.join("; ")) }
}

pub(super) fn log_changes(before: &View, view: &View) {
    for &member in &view.alive {
        if view.is_silent(member) && !before.is_silent(member) && before.alive.contains(&member) {
            tracing::info!("{} is silent: its reads and retryable writes go to the next owners", view.name(member));
        }
        let problem = disk_problem(view, member);
        if problem == disk_problem(before, member) {
            continue;
        }
        if let Some(problem) = problem {
            tracing::warn!("{problem}");
        } else if view.condition(member).is_none() {
            tracing::info!("the disk of {} has recovered", view.name(member));
        }
    }
}
