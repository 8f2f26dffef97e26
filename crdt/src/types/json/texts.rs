//! Tells which strings of a [`Json`] are texts, for a caller or in the note of a conflict.
//!
//! ```text
//! paths = [[name or index, ..], ..]        tree = true | {name or index: tree, ..}
//! ```
//! A note has the paths, which all releases read. Each path repeats the names around it, so a note has the tree instead if that
//! is far shorter. Releases up to 0.6.0 restore the texts of such a note as plain strings.

use causal::Actor;
use serde_json::{Map, Value, json};

use crate::PathSegment;
use crate::types::json::Json;

/// The most times that the paths in a note may be longer than their tree.
const MAX_GROWTH: usize = 16;

impl<A: Actor> Json<A> {
    /// Returns the paths of all texts. O(n).
    #[must_use]
    pub fn paths_of_texts(&self) -> Vec<Vec<PathSegment>> {
        let mut paths = Vec::new();
        self.each_text(&mut Vec::new(), &mut |path| paths.push(path.to_vec()));
        paths
    }

    /// Visits the path of each text. `path` is that of this place.
    pub(super) fn each_text(&self, path: &mut Vec<PathSegment>, visit: &mut dyn FnMut(&[PathSegment])) {
        if self.is_text() {
            return visit(path);
        }
        for (segment, inner) in self.places_with_texts() {
            path.push(segment);
            inner.each_text(path, visit);
            path.pop();
        }
    }

    /// Iterates over the members and elements, unless this is a flat value without texts.
    fn places_with_texts(&self) -> impl Iterator<Item = (PathSegment, &Self)> {
        let may_have_texts = self.fields.flat().is_none_or(|flat| flat.has_text());
        may_have_texts.then_some(self).into_iter().flat_map(|place| {
            let members = place.members().map(|(key, member)| (PathSegment::Name(key.clone()), member));
            members.chain((0..).map(PathSegment::Index).zip(place.elements()))
        })
    }

    /// Returns its texts as a note has them.
    pub(super) fn texts_for_note(&self) -> Value {
        let mut bytes_of_paths = 0;
        if let Some(tree) = self.tree_of_texts(0, &mut bytes_of_paths)
            && bytes_of_paths > MAX_GROWTH * tree.to_string().len()
        {
            return tree;
        }
        let mut paths = Vec::new();
        self.each_text(&mut Vec::new(), &mut |path| paths.push(path.iter().map(json_of).collect()));
        Value::Array(paths)
    }

    /// Returns the tree if there is a text, and adds up the lengths of the paths. That of this place has `path_bytes`.
    fn tree_of_texts(&self, path_bytes: usize, bytes_of_paths: &mut usize) -> Option<Value> {
        if self.is_text() {
            *bytes_of_paths = bytes_of_paths.saturating_add(path_bytes);
            return Some(Value::Bool(true));
        }
        let mut branches = Map::new();
        for (segment, inner) in self.places_with_texts() {
            let label = segment.to_string();
            if let Some(branch) = inner.tree_of_texts(path_bytes + label.len() + 1, bytes_of_paths) {
                branches.insert(label, branch);
            }
        }
        if branches.is_empty() { None } else { Some(Value::Object(branches)) }
    }
}

fn json_of(segment: &PathSegment) -> Value {
    if let PathSegment::Index(index) = segment { json!(index) } else { json!(segment.to_string()) }
}

/// Returns whether the texts of a note include a path of names and indexes.
pub(super) fn has_text_at(texts: &Value, path: &[Value]) -> bool {
    if let Value::Array(paths) = texts {
        return paths.iter().any(|it| it.as_array().is_some_and(|it| it == path));
    }
    let mut tree = texts;
    for segment in path {
        tree = match segment {
            Value::String(name) => &tree[name],
            index => &tree[index.to_string()],
        };
    }
    *tree == true
}
