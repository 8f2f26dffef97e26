//! `DOT.EXPLAIN`: a key's partition and owners, and the state of each replica.

use std::sync::Arc;

use replica::{Answer, CellId, CellKind, Context, NodeId, Operation, OwnerReport, Part, PartitionId, View};

use crate::base::resp::Reply;
use crate::conflicts::merge_report::dot_name;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::refusal;
use crate::pipeline::limits::check_name;
use crate::pipeline::requests::request;
use crate::pipeline::session::Session;
use crate::pipeline::step::Step;
use crate::pipeline::values::{named, text};
use crate::types::document;
use crate::types::stream::EntryId;

pub(crate) fn run(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let key = arguments.get(1);
    if let Err(refused) = check_name(node, key) {
        return refused.into();
    }
    let slot = node.slots.slot_in(session.database, key);
    Step::ask_one(request(session, node, key, Operation::Explain), move |answer, node| match answer {
        Answer::Explained(reports) => describe(slot, &reports, &node.view()).into(),
        other => refusal(&other, node).into(),
    })
}

fn describe(slot: u16, reports: &[(NodeId, Part, Option<OwnerReport>)], view: &View) -> Reply {
    let partition = PartitionId::of_slot(slot);
    let serving = &view.replicas(partition).serving;
    let known = reports.iter().filter_map(|(_, _, report)| report.as_ref()).fold(Context::new(), |mut all, report| {
        all.union(&report.clock);
        all
    });
    let of = |wanted: Part| {
        let reports = reports.iter().filter(move |(_, part, _)| *part == wanted);
        Reply::Array(reports.map(|(node, _, report)| owner(*node, report.as_ref(), &known, view)).collect())
    };
    named([
        ("slot", Reply::Integer(slot.into())),
        ("partition", Reply::Integer(partition.number().into())),
        ("preference-list", Reply::Array(serving.iter().map(|node| text(view.name(*node))).collect())),
        ("stand-ins", of(Part::StandIn)),
        ("owners", of(Part::Owner)),
    ])
}

fn owner(node: NodeId, report: Option<&OwnerReport>, known: &Context, view: &View) -> Reply {
    let mut pairs =
        vec![(text("node"), text(view.name(node))), (text("reachable"), Reply::Integer(report.is_some().into()))];
    if let Some(report) = report {
        let cells = report.cells.iter().map(|(id, dots)| {
            let dots = dots.iter().map(|dot| text(dot_name(dot, view))).collect();
            named([("cell", Reply::bulk(cell_name(id))), ("dots", Reply::Array(dots))])
        });
        pairs.extend([
            (text("filling"), Reply::Integer(report.filling.into())),
            (text("clock"), text(ranges(&report.clock, view))),
            (text("missing"), text(ranges(&report.clock.lacking(known), view))),
            (text("missing-dots"), Reply::Integer(report.clock.lacking(known).events() as i64)),
            (text("cells-total"), Reply::Integer(report.cells_total as i64)),
            (text("cells"), Reply::Array(cells.collect())),
            (text("metadata-bytes"), Reply::Integer(report.metadata_bytes as i64)),
            (text("log-entries"), Reply::Integer(report.log_entries as i64)),
        ]);
    }
    Reply::map(pairs)
}

/// Describes a cell. Member and field names are included verbatim, so that they can be used in commands.
fn cell_name(id: &CellId) -> Vec<u8> {
    let hex = || data_encoding::HEXLOWER.encode(&id.name);
    let text = match id.kind {
        CellKind::Member => return [b"member ", &id.name[..]].concat(),
        CellKind::Field => return [b"field ", &id.name[..], b" of the hash"].concat(),
        CellKind::Score => return [b"member ", &id.name[..], b" of the zset"].concat(),
        CellKind::Value => "value".to_owned(),
        CellKind::Item => format!("element {}", hex()),
        CellKind::Document => "creation of the document".to_owned(),
        CellKind::Note if document::is_part(&id.name) => format!("part {}", &hex()[2..]),
        CellKind::Note if id.name == document::DEVICES => "devices sync the document".to_owned(),
        CellKind::Note if document::is_note(&id.name) => "mark of the next compaction".to_owned(),
        CellKind::Deadline => "deadline".to_owned(),
        CellKind::Note => format!("note {}", id.name.escape_ascii()),
        CellKind::Entry => EntryId::from_name(&id.name).map_or_else(String::new, |id| format!("entry {id}")),
    };
    text.into_bytes()
}

/// Formats a context, as in `a.470123:1-7 a.470123:9 b..470123:3`. The last form covers all events of `b` up to that
/// one, in every incarnation.
fn ranges(context: &Context, view: &View) -> String {
    // Counter 0 is no event: it only marks that all earlier incarnations are covered.
    let intervals = context.stretches().filter(|(first, last)| last.counter > 0 || first != last);
    let intervals = intervals.map(|(first, last)| {
        let node = view.name(last.actor.node);
        let incarnation = last.actor.incarnation.0;
        match first.counter.max(1) {
            _ if first.actor != last.actor => format!("{node}..{incarnation}:{}", last.counter),
            only if only == last.counter => format!("{node}.{incarnation}:{only}"),
            first => format!("{node}.{incarnation}:{first}-{}", last.counter),
        }
    });
    intervals.collect::<Vec<_>>().join(" ")
}
