//! Describes a move of keys between slots, and the keys that are kept in single slots, for `status` and `doctor`.

use redis_protocol::resp2::types::OwnedFrame;

use crate::tools::client::{Client, field, items, items_in, named, number_in, text};
use crate::tools::cluster::nodes;
use crate::tools::layout::format_size;

pub(super) struct Finding {
    pub(super) text: String,
    pub(super) needs_attention: bool,
}

/// Returns nothing if the node or its user lacks `DOT.SLOTS`.
pub(super) fn findings(client: &mut Client, layout: &OwnedFrame) -> Vec<Finding> {
    let mut findings = Vec::new();
    let Ok(status) = client.call_line("DOT.SLOTS STATUS") else { return findings };
    if let Some(last) = named(&status, "move") {
        let [change, state, done, all, keys, awaited, failure] =
            ["change", "state", "partitions-done", "partitions", "keys", "waits-for", "failure"]
                .map(|name| field(last, name));
        let absent: Vec<String> = items_in(last, "missed-by").iter().map(text).collect();
        if !["", "done", "aborted"].contains(&state.as_str()) {
            let mut text = format!(
                "keys are moving between slots ({change}): {state}, {done} of {all} partitions and {keys} keys so far"
            );
            if !awaited.is_empty() {
                text += &format!("; it waits for {awaited}");
            }
            if !failure.is_empty() {
                text += &format!("; {failure}");
            }
            findings.push(Finding { text, needs_attention: true });
        } else if !absent.is_empty() {
            let text = format!(
                "keys have moved between slots without {}, whose writes follow when it returns",
                absent.join(", ")
            );
            findings.push(Finding { text, needs_attention: true });
        }
    }
    let owners = nodes(layout).iter().filter(|node| number_in(node, "capacity") > 0).count();
    let has_all_keys = owners as i64 <= number_in(layout, "replicas");
    if let Some(OwnedFrame::Array(together)) = named(&status, "stays-together") {
        findings.push(Finding { text: describe_default_slot(together), needs_attention: false });
        let text = field(&status, "without-keys");
        if !text.is_empty() {
            findings.push(Finding { text, needs_attention: true });
        }
        return findings;
    }
    let is_one_slot = items_in(&status, "gathered").iter().any(|rule| field(rule, "keys") == "ALL");
    let is_small_cluster = owners > 1 && has_all_keys;
    if field(&status, "policy") == "unset" && is_small_cluster && !is_one_slot {
        let text = "keys are spread over slots, although every node holds them all: DOT.SLOTS DEFAULT gives them the order and \
                    atomicity of one Redis, and DOT.SLOTS SPREAD ALL keeps all cores in use";
        findings.push(Finding { text: text.to_owned(), needs_attention: false });
    }
    let Ok(sizes) = client.call_line("DOT.SLOTS SIZES") else { return findings };
    for partition in items(&sizes).iter().filter(|partition| number_in(partition, "keys") > 0) {
        let holders: Vec<String> = items_in(partition, "owners").iter().map(text).collect();
        let text = format!(
            "{} keys ({}) are kept in one slot on {}, and cannot be spread over more nodes or cores (DOT.SLOTS STATUS)",
            field(partition, "keys"),
            format_size(partition, "bytes", "size not known yet"),
            holders.join(", ")
        );
        findings.push(Finding { text, needs_attention: owners > holders.len() });
    }
    findings
}

/// Describes the default slot, and the rules that will outlast it.
fn describe_default_slot(together: &[OwnedFrame]) -> String {
    let text = "all keys are in one slot, as in one Redis";
    let mut sets = Vec::new();
    for rule in together {
        let set = format!("{} {}", field(rule, "keys"), field(rule, "name").escape_debug());
        sets.push(set.trim_end().to_owned());
    }
    if sets.is_empty() {
        text.to_owned()
    } else {
        format!("{text}; these stay together after DOT.SLOTS SPREAD: {}", sets.join(", "))
    }
}
