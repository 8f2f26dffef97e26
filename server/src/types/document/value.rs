//! A document as JSON text, which `DUMP`, `COPY`, `RENAME` and `MOVE` carry.
//!
//! Whitespace after the value says which of its strings are texts: a tab for a text, and a space for a plain string, in the
//! order of their paths. A reader that does not know this gets plain strings.
//!
//! A typed document cannot be rebuilt from its JSON. It has a second line, with its state in base64.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use crdt::hub::json_change::Change;
use crdt::hub::{Author, Lives, Part};
use crdt::{Json, PathSegment};
use replica::{Failure, Found, Keys};
use serde_json::Value;

use crate::base::cold;
use crate::types::document::{Document, Limit, failure};

/// Visits the strings of a value in the order of their paths.
fn each_string<'v>(value: &'v Value, path: &mut Vec<PathSegment>, visit: &mut dyn FnMut(&[PathSegment], &'v str)) {
    let mut inner: Vec<(PathSegment, &Value)> = match value {
        Value::String(string) => return visit(path, string),
        Value::Array(all) => (0..).map(PathSegment::Index).zip(all).collect(),
        Value::Object(all) => all.iter().map(|(key, member)| (PathSegment::Name(key.clone()), member)).collect(),
        _ => return,
    };
    cold::sort_by(&mut inner, &|(one, _), (other, _)| one.cmp(other));
    for (segment, value) in inner {
        path.push(segment);
        each_string(value, path, visit);
        path.pop();
    }
}

fn text_of(json: &Json) -> String {
    let value = json.to_value();
    let texts: BTreeSet<_> = cold::collect(json.paths_of_texts());
    let mut text = value.to_string();
    if !texts.is_empty() {
        each_string(&value, &mut Vec::new(), &mut |path, _| text.push(if texts.contains(path) { '\t' } else { ' ' }));
    }
    text
}

/// Returns the document in a read of a whole key.
pub(crate) fn text_in(found: &Found) -> Option<String> {
    let mut document = Document::default();
    document.load(found, |_| false).ok()?;
    let state = document.hub.has_typed().then(|| format!("\n#{}", STANDARD.encode(document.hub.export(&Lives::new()))));
    Some(text_of(document.json()) + &state.unwrap_or_default())
}

/// Splits a text into its JSON, and the state of a typed document. No line of JSON starts with `#`.
pub(crate) fn split_state(text: &[u8]) -> (&[u8], Option<&[u8]>) {
    memchr::memmem::find(text, b"\n#").map_or((text, None), |at| (&text[..at], Some(&text[at + 2..])))
}

/// Writes a document to a key that does not exist.
pub(crate) fn create(key: &[u8], text: &[u8], keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
    let (mut document, author) = (Document::default(), &mut Author::default());
    if let (_, Some(state)) = split_state(text) {
        document.hub.import(&STANDARD.decode(state).map_err(failure)?).map_err(failure)?;
        return document.store(key, (author, Part::Snapshot), Limit::NONE, keys)?.map_err(failure);
    }
    let value: Value = serde_json::from_slice(text).map_err(failure)?;
    let (mut marks, mut texts) = (text[text.trim_ascii_end().len()..].iter(), Vec::new());
    if marks.len() > 0 {
        each_string(&value, &mut Vec::new(), &mut |path, string| {
            texts.extend((marks.next() == Some(&b'\t')).then(|| (path.to_vec(), string)));
        });
    }
    let part = document.hub.edit(author, keys.now_ms(), |root| {
        Change::Set(value.clone()).apply(&[], root)?;
        for (path, string) in texts {
            Change::SetText(string.to_owned()).apply(&path, root)?;
        }
        Ok(())
    });
    document.store(key, (author, part.map_err(failure)?), Limit::NONE, keys)?.map_err(failure)
}
