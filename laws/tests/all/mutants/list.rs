//! An operation-based replicated growable array.

use laws::spec::{self, ListCommand};
use laws::{Delivery, Error, Replica};

use super::has;

pub(super) const BUGS: &[&str] = &[SKIPS_SIBLINGS, STOPS_AT_TOMBSTONE, TOGGLES, TRIMS, ONE_CODE_UNIT];
const SKIPS_SIBLINGS: &str = "an insertion skips later siblings, but not their descendants";
const STOPS_AT_TOMBSTONE: &str = "an insertion stops skipping at a tombstone";
const TOGGLES: &str = "a second removal brings an element back";
const TRIMS: &str = "a restart drops a tombstone at the end";
const ONE_CODE_UNIT: &str = "an operation has one UTF-16 code unit for its character";

type Id = (u32, u8);

#[derive(Clone, Copy)]
struct Element {
    id: Id,
    after: Option<Id>,
    character: char,
    is_removed: bool,
}

#[derive(Clone, Default)]
struct List {
    last: Id,
    elements: Vec<Element>,
}

impl Replica for List {
    type Spec = spec::List;
    type Update = Element;

    fn new(id: u8) -> Self {
        Self { last: (0, id), elements: Vec::new() }
    }

    fn edit(&mut self, command: &ListCommand) -> Element {
        let visible = |index| *self.elements.iter().filter(|it| !it.is_removed).nth(index).unwrap();
        let element = match *command {
            ListCommand::Insert(index, character) => {
                let after = index.checked_sub(1).map(|left| visible(left).id);
                Element { id: (self.last.0 + 1, self.last.1), after, character, is_removed: false }
            }
            ListCommand::Remove(index) => Element { is_removed: true, ..visible(index) },
            _ => unreachable!(),
        };
        self.apply(&element);
        if has(ONE_CODE_UNIT) && element.character.len_utf16() > 1 {
            return Element { character: char::REPLACEMENT_CHARACTER, ..element };
        }
        element
    }

    fn read(&self) -> Vec<char> {
        self.elements.iter().filter(|it| !it.is_removed).map(|it| it.character).collect()
    }
}

impl List {
    fn apply(&mut self, new: &Element) {
        if new.is_removed {
            if let Some(old) = self.elements.iter_mut().find(|it| it.id == new.id) {
                old.is_removed = !(has(TOGGLES) && old.is_removed);
            }
            return;
        }
        self.last.0 = self.last.0.max(new.id.0);
        let mut at = match new.after {
            Some(after) => self.elements.iter().position(|it| it.id == after).map_or(self.elements.len(), |at| at + 1),
            None => 0,
        };
        while let Some(next) = self.elements.get(at).filter(|next| next.id > new.id) {
            if (has(SKIPS_SIBLINGS) && next.after != new.after) || (has(STOPS_AT_TOMBSTONE) && next.is_removed) {
                break;
            }
            at += 1;
        }
        self.elements.insert(at, *new);
    }

    fn load(_: u8, mut saved: Self) -> Self {
        saved.elements.pop_if(|last| has(TRIMS) && last.is_removed);
        saved
    }
}

pub(super) fn run(seed: u64) -> Result<(), Error> {
    laws::check::<List>().updates(Delivery::Causal, List::apply).saving(List::clone, List::load).seed(seed).try_run()
}
