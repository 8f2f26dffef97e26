//! Checks that all members have the same users. Each may have its own, and a client behind one address may reach any.

use std::collections::{BTreeMap, BTreeSet};

use crate::tools::client::{items, text};
use crate::tools::doctor::{Findings, NodeReport};

/// Returns the name in a line of `ACL LIST`, and its rules with the passwords in one order.
fn parse(line: &str) -> (String, String) {
    let mut words = line.split(' ').skip(1);
    let name = words.next().unwrap_or_default().to_owned();
    let (mut passwords, rules): (Vec<&str>, Vec<&str>) = words.partition(|word| word.starts_with('#'));
    crate::base::cold::sort(&mut passwords);
    (name, [passwords, rules].concat().join(" "))
}

pub(super) fn check(reports: &[NodeReport], findings: &mut Findings) {
    if reports.len() < 2 {
        return;
    }
    let mut members = Vec::new();
    for report in reports {
        let Some(users) = &report.users else {
            return findings
                .warn(format!("the users of the members were not compared: {} refuses ACL LIST", report.name));
        };
        let users: BTreeMap<String, String> = items(users).iter().map(|line| parse(&text(line))).collect();
        members.push((report.name.as_str(), users));
    }
    let names: BTreeSet<&String> = members.iter().flat_map(|(_, users)| users.keys()).collect();
    let mut are_equal = true;
    for name in names {
        let mut by_rules: BTreeMap<Option<&String>, Vec<&str>> = BTreeMap::new();
        for (member, users) in &members {
            by_rules.entry(users.get(name)).or_default().push(member);
        }
        let difference = match by_rules.get(&None) {
            Some(lacking) => format!("is missing on {}", lacking.join(", ")),
            None if by_rules.len() > 1 => {
                let groups: Vec<String> = by_rules.values().map(|members| members.join(", ")).collect();
                format!("has other passwords or permissions on {}", groups.join(" than on "))
            }
            None => continue,
        };
        are_equal = false;
        findings.warn(format!("the user {name:?} {difference}: use ACL SETUSER, or give every node the same ACL file"));
    }
    if are_equal {
        findings.ok("every reachable member has the same users");
    }
}
