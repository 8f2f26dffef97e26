//! Parses the options of `DOT.WITH`.

use replica::QuorumKind;

use crate::base::config::zones::locality_named;
use crate::base::resp::{Reply, parse_integer};
use crate::cluster::quorums::Quorums;
use crate::pipeline::arguments::Arguments;

/// The options of a `DOT.WITH`, and the position of its inner command.
pub(crate) struct WithOptions {
    pub(crate) quorums: Quorums,
    pub(crate) wants_receipt: bool,
    pub(crate) inner_index: usize,
}

pub(crate) fn with_options(arguments: &Arguments<'_>) -> Result<WithOptions, Reply> {
    let mut quorums = Quorums::default();
    let mut wants_receipt = false;
    let mut at = 1;
    while at < arguments.len() {
        let number = parse_integer(arguments.get(at + 1));
        let Quorums { r, w, pr, pw, dw, .. } = &mut quorums;
        let counts = [("R", r), ("W", w), ("PR", pr), ("PW", pw), ("DW", dw)];
        let count = counts.into_iter().find(|(option, _)| arguments.is(at, option));
        if let Some((option, count)) = count {
            let nodes = number.and_then(|n| u8::try_from(n).ok()).filter(|n| (1..=replica::MAX_REPLICAS).contains(n));
            *count = Some(nodes.ok_or_else(|| Reply::error(format!("ERR {option} takes a number of nodes, 1 to 9")))?);
            at += 1;
        } else if arguments.is(at, "STRICT") {
            quorums.kind = Some(QuorumKind::Strict);
        } else if arguments.is(at, "SLOPPY") {
            quorums.kind = Some(QuorumKind::Sloppy);
        } else if arguments.is(at, "MONOTONIC") {
            quorums.write_back = true;
        } else if arguments.is(at, "RECEIPT") {
            wants_receipt = true;
        } else if arguments.is(at, "LOCALITY") {
            let locality = locality_named(&arguments.text(at + 1));
            quorums.locality = Some(locality.ok_or_else(|| Reply::error("ERR LOCALITY takes ZONE or CLUSTER"))?);
            at += 1;
        } else if arguments.is(at, "TIMEOUT") {
            let ms = number.and_then(|n| u32::try_from(n).ok()).filter(|ms| (1..=600_000).contains(ms));
            quorums.timeout_ms = Some(ms.ok_or_else(|| Reply::error("ERR TIMEOUT takes milliseconds, 1 to 600000"))?);
            at += 1;
        } else {
            break;
        }
        at += 1;
    }
    Ok(WithOptions { quorums, wants_receipt, inner_index: at })
}

/// Returns the command that a `DOT.WITH` wraps.
pub(crate) fn inner<'a>(arguments: &Arguments<'a>) -> Option<Arguments<'a>> {
    if !arguments.is(0, "DOT.WITH") {
        return None;
    }
    with_options(arguments).ok().map(|with| arguments.after(with.inner_index))
}
