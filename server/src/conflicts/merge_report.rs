//! The merge channels, which publish one JSON object per merge.
//!
//! `__dot__:merges` carries all merges at the connected node, and `__dot__:merges:<key>` those of one key.

use std::fmt::Write as _;

use replica::{CellId, CellKind, Dot, MergeReport, View};

use crate::pipeline::values::type_name;
use crate::types::stream::EntryId;

/// As [`describe`], with `"types"` if the key has several.
pub(crate) fn describe_with_types(report: &MergeReport, types: &[CellKind], view: &View) -> String {
    let note = &report.note;
    let (database, key) = replica::Namespace::split(&note.key);
    let database = if database.index() > 0 { format!(",\"db\":{database}") } else { String::new() };
    let mut json = format!("{{\"key\":{}{database}", quoted(key));
    let CellId { kind, name } = &note.cell;
    let part = match kind {
        CellKind::Value | CellKind::Deadline | CellKind::Item | CellKind::Note | CellKind::Document => String::new(),
        CellKind::Member | CellKind::Score => format!(",\"member\":{}", quoted(name)),
        CellKind::Field => format!(",\"field\":{}", quoted(name)),
        CellKind::Entry => EntryId::from_name(name).map_or_else(String::new, |id| format!(",\"entry\":\"{id}\"")),
    };
    let me = quoted(view.name(view.me).as_bytes());
    let from = quoted(view.name(report.from).as_bytes());
    // Writing into a string does not fail.
    let _ = write!(json, "{part},\"type\":\"{}\",\"node\":{me},\"from\":{from}", type_name(note.cell.kind));
    let _ = write!(json, ",\"in\":{},\"out\":{}", dots(&note.dots_in, view), dots(&note.dots_out, view));
    let _ = write!(json, ",\"siblings\":[{},{}]", note.siblings_before, note.siblings_after);
    if !types.is_empty() {
        let names: Vec<String> = types.iter().map(|kind| quoted(type_name(*kind).as_bytes())).collect();
        let _ = write!(json, ",\"types\":[{}]", names.join(","));
    }
    json + "}"
}

/// Formats a dot as `node.incarnation:counter`.
#[must_use]
pub(crate) fn dot_name(dot: &Dot, view: &View) -> String {
    format!("{}.{}:{}", view.name(dot.actor.node), dot.actor.incarnation.0, dot.counter)
}

fn dots(dots: &[Dot], view: &View) -> String {
    let names: Vec<String> = dots.iter().map(|dot| quoted(dot_name(dot, view).as_bytes())).collect();
    format!("[{}]", names.join(","))
}

/// A JSON string; bytes that are no UTF-8 become replacement characters.
fn quoted(bytes: &[u8]) -> String {
    let mut out = String::from("\"");
    for character in String::from_utf8_lossy(bytes).chars() {
        match character {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            control if control < ' ' => {
                let _ = write!(out, "\\u{:04x}", control as u32);
            }
            other => out.push(other),
        }
    }
    out.push('"');
    out
}
