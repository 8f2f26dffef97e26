//! Describes a move of keys between slots, and the keys that are kept in single slots, for `status` and `doctor`.

use crate::tools::client::{Client, field, items, items_in, named, number_in, text};
use crate::tools::layout::format_size;

pub(super) struct Finding {
    pub(super) text: String,
    pub(super) needs_attention: bool,
}

/// Returns nothing if the node or its user lacks `DOT.SLOTS`.
pub(super) fn findings(client: &mut Client, members: usize) -> Vec<Finding> {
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
    let Ok(sizes) = client.call_line("DOT.SLOTS SIZES") else { return findings };
    for partition in items(&sizes).iter().filter(|partition| number_in(partition, "keys") > 0) {
        let owners: Vec<String> = items_in(partition, "owners").iter().map(text).collect();
        let text = format!(
            "{} keys ({}) are kept in one slot on {}, and cannot be spread over more nodes or cores (DOT.SLOTS STATUS)",
            field(partition, "keys"),
            format_size(partition, "bytes", "size not known yet"),
            owners.join(", ")
        );
        findings.push(Finding { text, needs_attention: members > owners.len() });
    }
    findings
}
