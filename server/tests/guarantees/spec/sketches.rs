//! HyperLogLogs. A sketch is the text of its elements, which are one letter each, and its siblings count together.
//!
//! The first write of a key makes an anchor, and each later one an addition under that anchor. A sketch that has outlived the anchor
//! of its write counts only with the additions that the removal has not seen.

use std::collections::BTreeSet;

use super::commands::{Reply, flag, one};
use super::{Content, Fact, Side, Type, WriteMode};

const ANCHOR: &str = "anchor";
const ADDITION: &str = "addition";

/// Returns the anchor of an addition, the sketch that resulted, and the elements that it has added.
fn parts(addition: &Fact) -> [&str; 3] {
    Vec::from_iter(addition.value().unwrap().0.split(' ')).try_into().unwrap()
}

fn text(elements: &BTreeSet<char>) -> String {
    elements.iter().collect()
}

impl Side<'_> {
    /// Returns the additions whose anchor was removed. A stand-in cannot tell.
    fn orphans(&self, key: &str) -> Vec<Fact> {
        let anchors: Vec<String> = self.cell(key, Type::Group, ANCHOR).iter().map(|it| it.id.to_string()).collect();
        let mut additions = self.cell(key, Type::Group, ADDITION);
        additions.retain(|addition| !self.moment.is_blind && !anchors.iter().any(|it| it == parts(addition)[0]));
        additions
    }

    fn elements(&self, key: &str) -> BTreeSet<char> {
        let orphans = self.orphans(key);
        let mut elements = BTreeSet::new();
        for sibling in self.siblings(key, Type::String, "") {
            let mut writes = self.cell(key, Type::Group, ADDITION);
            writes.retain(|addition| parts(addition)[1] == sibling.text);
            let is_first = self.cell(key, Type::Group, ANCHOR).iter().any(|it| it.value().unwrap().0 == sibling.text);
            if !is_first
                && !writes.is_empty()
                && writes.iter().all(|write| orphans.iter().any(|orphan| orphan.id == write.id))
            {
                elements.extend(orphans.iter().flat_map(|orphan| parts(orphan)[2].chars()));
            } else {
                elements.extend(sibling.text.chars());
            }
        }
        elements
    }

    /// Returns the sketch that a copy of a key gets, if the key is one.
    pub(super) fn merged_sketch(&self, key: &str) -> Option<String> {
        let is_sketch = [ANCHOR, ADDITION].iter().any(|name| !self.cell(key, Type::Group, name).is_empty());
        is_sketch.then(|| text(&self.elements(key)))
    }

    pub(super) fn sketch(&mut self, words: &[&str]) -> Reply {
        let key = words[1];
        let before = self.elements(key);
        let added: BTreeSet<char> = match *words {
            ["PFADD", _, element] => element.chars().collect(),
            ["PFMERGE", _, other] => &before | &self.elements(other),
            _ => return one(before.len()),
        };
        let after = &before | &added;
        let needs_joining = self.siblings(key, Type::String, "").len() > 1 || !self.orphans(key).is_empty();
        let may_meet_removal = self.moment.lacks_an_owner && !self.moment.is_blind;
        if after != before || words[0] == "PFMERGE" || needs_joining || may_meet_removal {
            self.edit(key, &text(&after), true);
            if !self.moment.is_blind {
                self.write(key, |side| side.record_addition(key, &after, &added));
            }
        }
        if words[0] == "PFADD" { flag(after != before) } else { one("OK") }
    }

    fn record_addition(&mut self, key: &str, result: &BTreeSet<char>, added: &BTreeSet<char>) {
        self.replace(self.orphans(key));
        let latest = self.cell(key, Type::Group, ANCHOR).into_iter().max_by_key(|anchor| (anchor.at, anchor.id));
        let (name, value) = match latest {
            Some(anchor) => (ADDITION, format!("{} {} {}", anchor.id, text(result), text(added))),
            None => (ANCHOR, text(result)),
        };
        self.make(key, Type::Group, name, Content::Value(value, WriteMode::Plain));
    }
}
