//! Publishes merges: as JSON on `__dot__:merges`, and as lines for people on `__merges__`.
//!
//! A replica reports the cells that a merge has changed. Conflicts of types and of documents span several cells, so they are
//! read from this node's copy, right after the merge.

use std::sync::atomic::Ordering;

use replica::{ByteString, CellId, CellKind, Failure, Found, Keys, MergeNote, MergeReport, Namespace, Read};

use crate::cluster::peer::news::Topic;
use crate::conflicts::describe::cells::label_of;
use crate::conflicts::describe::{ARGUMENT_CHARS, Describer, Extent, nouns};
use crate::conflicts::description::{Row, excerpt};
use crate::conflicts::find::conflicting;
use crate::conflicts::{self, merge_report};
use crate::pipeline::Host;
use crate::pipeline::dispatch::authorize;
use crate::pipeline::worker::Worker;
use crate::pubsub;
use crate::pubsub::channels::{LINES_CHANNEL, MERGES_CHANNEL};
use crate::types::document::{self, Document, document};
use crate::types::stream::state;

/// The merges of one key at one time, and who listens to them.
pub(crate) struct KeyMerges<'m> {
    reports: &'m [MergeReport],
    database: Namespace,
    key: &'m [u8],
    wants_json: bool,
    /// The subscribers of lines that may read the key.
    readers: Vec<u64>,
}

/// What is published of a key's merges.
pub(crate) struct Messages {
    reports: Vec<MergeReport>,
    /// The key's types, if it has several.
    types: Vec<CellKind>,
    lines: Vec<String>,
}

fn channels_of(channel: &[u8], key: &[u8]) -> [Vec<u8>; 2] {
    [channel.to_vec(), [channel, b":", key].concat()]
}

/// Lines have values, so a subscriber needs more than the right to their channel.
fn may_show(client: u64, key: &[u8], node: &Host) -> bool {
    let user = node.clients.find(client).and_then(|client| node.acl.user(&client.user_name()));
    let command = [ByteString::from("DOT.SHOW"), key.into()];
    user.is_some_and(|user| authorize::check_for_http(&user, &command).is_ok())
}

fn is_of_document(note: &MergeNote) -> bool {
    note.cell.kind == CellKind::Document || (note.cell.kind == CellKind::Note && document::is_note(&note.cell.name))
}

impl<'m> KeyMerges<'m> {
    /// Returns `None` if nobody listens. All reports are of one key.
    pub(crate) fn new(reports: &'m [MergeReport], node: &Host) -> Option<Self> {
        let (database, key) = Namespace::split(&reports.first()?.note.key);
        let wants_json = channels_of(MERGES_CHANNEL, key)
            .iter()
            .any(|it| pubsub::state(node).channels.receivers(Topic::Channel, it) > 0);
        let mut readers = Vec::new();
        for channel in channels_of(LINES_CHANNEL, key) {
            readers.extend(pubsub::state(node).channels.subscriber_ids(&channel));
        }
        readers.retain(|client| may_show(*client, key, node));
        (wants_json || !readers.is_empty()).then_some(Self { reports, database, key, wants_json, readers })
    }

    /// Reads what the merges have led to.
    pub(crate) fn read(&self, keys: &mut Keys<'_, '_>, node: &Host) -> Result<Messages, Failure> {
        keys.select(Some(self.database));
        let describer = Describer::new(self.key, keys, node, Extent::OWN_COPY)?;
        let mut reports: Vec<MergeReport> =
            self.reports.iter().filter(|it| !is_of_document(&it.note)).cloned().collect();
        reports.extend(self.report_of_document(keys, node)?);
        let mut types: Vec<CellKind> = describer.summary.kinds().collect();
        let types_before = self.types_before(&describer.summary);
        let has_type_conflict = types_before > 1 || types.len() > 1;

        let mut lines = Vec::new();
        if !self.readers.is_empty() {
            if has_type_conflict || matches!(types[..], [] | [CellKind::Value | CellKind::Document]) {
                lines.push(describer.describe()?.phrase());
            } else {
                for report in &reports {
                    lines.extend(describer.phrase_of_cell(&report.note.cell)?);
                }
            }
        }
        if has_type_conflict {
            for MergeReport { note, .. } in reports.iter_mut().filter(|it| it.note.cell.kind.makes_key()) {
                note.siblings_before = note.siblings_before.max(types_before);
                note.siblings_after = note.siblings_after.max(types.len());
            }
        }
        if types.len() < 2 {
            types.clear();
        }
        Ok(Messages { reports, types, lines })
    }

    /// Returns the number of types that the key had before these merges.
    fn types_before(&self, after: &Found) -> usize {
        let mut types = 0;
        for kind in CellKind::COLLECTIONS.into_iter().chain([CellKind::Value, CellKind::Document]) {
            let is_string = kind == CellKind::Value && after.kind == Some(kind);
            let mut cells = after.counts.of(kind) as i64 + i64::from(is_string);
            for note in self.reports.iter().map(|report| &report.note).filter(|note| note.cell.kind == kind) {
                cells += i64::from(note.siblings_before > 0) - i64::from(note.siblings_after > 0);
            }
            types += usize::from(cells > 0);
        }
        types
    }

    /// Joins the reports of a document's parts. Its siblings are the most values that any of its conflicts has.
    fn report_of_document(&self, keys: &Keys<'_, '_>, node: &Host) -> Result<Option<MergeReport>, Failure> {
        let mut parts = self.reports.iter().filter(|report| is_of_document(&report.note));
        let Some(mut report) = parts.next().cloned() else { return Ok(None) };
        let note = &mut report.note;
        for part in parts {
            note.dots_in.extend(&part.note.dots_in);
            note.dots_out.extend(&part.note.dots_out);
        }
        note.cell = CellId { kind: CellKind::Document, name: Vec::new() };
        note.siblings_after = most_values(&*document(node, self.key, keys)?);
        // The parts that were replaced are gone, so the earlier document is known only if there are none.
        note.siblings_before = 1;
        if note.dots_out.is_empty() {
            let mut before = keys.read(self.key, &Read::All)?;
            before.cells.retain(|(_, cell)| cell.live.dots().any(|dot| !note.dots_in.contains(dot)));
            note.siblings_before = most_values(&Document::of_cells(&before)?);
        }
        Ok(Some(report))
    }

    /// Publishes the messages. Without any, the key could not be read now, and the reports go out as they are.
    pub(crate) fn publish(&self, messages: Option<Messages>, node: &Host) {
        let unread =
            || Messages { reports: self.reports.to_vec(), types: Vec::new(), lines: vec!["changed".to_owned()] };
        let Messages { reports, types, lines } = messages.unwrap_or_else(unread);
        let view = node.view();
        for report in reports.iter().filter(|_| self.wants_json) {
            let payload = merge_report::describe_with_types(report, &types, &view);
            for channel in channels_of(MERGES_CHANNEL, self.key) {
                pubsub::state(node).channels.publish(Topic::Channel, &channel, payload.as_bytes());
            }
        }
        let mut key = excerpt::name(self.key, ARGUMENT_CHARS);
        if self.database.index() > 0 {
            key += &format!(" in database {}", self.database);
        }
        for line in lines {
            let line = format!("{key}, merged from {}: {line}", view.name(self.reports[0].from));
            for channel in channels_of(LINES_CHANNEL, self.key) {
                pubsub::state(node).channels.publish_line(&channel, &line, &self.readers);
            }
        }
    }
}

fn most_values(document: &Document) -> usize {
    let counts = crate::conflicts::json::all(document).into_iter().map(|conflict| conflict.values.len());
    counts.max().unwrap_or(usize::from(document.exists()))
}

impl Describer<'_, '_, '_> {
    /// Describes one cell of a collection in a line. Returns `None` for a cell that clients do not see.
    fn phrase_of_cell(&self, id: &CellId) -> Result<Option<String>, Failure> {
        let (type_name, noun, _) = nouns(id.kind);
        if id.kind == CellKind::Deadline {
            return Ok(Some("its TTL has changed".to_owned()));
        }
        if !id.kind.makes_key() || (id.kind == CellKind::Entry && id.name == state::NAME) {
            return Ok(None);
        }
        // The index of an element would take a search of its list.
        let place = match id.kind {
            CellKind::Item => format!("{type_name} {noun}"),
            _ => format!("{type_name} {noun} {}", label_of(id.kind, &id.name, 0)),
        };
        let found = self.keys.read(self.key, &Read::Cells(vec![id.clone()]))?;
        let phrase = match found.of(id.kind).next() {
            None => format!("{place} removed"),
            Some((_, cell)) => match conflicting(id.kind, cell) {
                Some(siblings) => self.conflict_section(id, &place, &cell.live, &siblings).phrase(),
                None => Row { label: place, ..self.text(id.kind, &cell.live).shown_row() }.phrase(),
            },
        };
        self.keys.set_charged_bytes(0)?;
        Ok(Some(phrase))
    }
}

/// Counts and publishes the merges of a worker's turn.
pub(crate) fn publish_all(reports: &[MergeReport], worker: &Worker, node: &Host) {
    conflicts::state(node).merges.fetch_add(reports.len() as u64, Ordering::Relaxed);
    for report in reports {
        node.notifications.tell_merge(report, node);
    }
    if pubsub::state(node).channels.is_idle() {
        return;
    }
    for of_key in reports.chunk_by(|one, next| one.note.key == next.note.key) {
        if let Some(merges) = KeyMerges::new(of_key, node) {
            merges.publish(worker.read_own_copy(&of_key[0].note.key, |keys| merges.read(keys, node)), node);
        }
    }
}
