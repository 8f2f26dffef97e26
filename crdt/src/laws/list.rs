//! The specification of a [`List`]: every element that was inserted and not removed is there exactly once, however it was
//! moved. Each operation also has the same effect on the order as on a `Vec`.

use std::collections::{BTreeMap, BTreeSet};

use quickcheck::{Arbitrary, Gen};

use super::{Site, Specified, Visible};
use crate::{Edit, Error, List, MvRegister};

/// A command on a list. An element is chosen by its rank among the names, modulo the length, so the specification needs no
/// order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Arranging {
    /// Inserts an element at an index. Its name is the edit's timestamp and replica.
    Insert(u8),
    /// Removes an element.
    Remove(u8),
    /// Moves an element to an index.
    Move(u8, u8),
}

impl Arbitrary for Arranging {
    fn arbitrary(g: &mut Gen) -> Self {
        let [kind, one, other] = [5, 4, 4].map(|bound| u8::arbitrary(g) % bound);
        match kind {
            0 | 1 => Self::Insert(one),
            2 => Self::Remove(one),
            _ => Self::Move(one, other),
        }
    }
}

/// A timestamp, a replica and its incarnation.
type Name = (u64, u8, u8);
type Names = List<MvRegister<Site, Name>>;

fn in_order(list: &Names) -> Vec<Name> {
    list.iter().flat_map(MvRegister::values).copied().collect()
}

impl Specified for Names {
    type Command = Arranging;
    /// The names, sorted.
    type Value = Vec<Name>;

    fn run(edit: &mut Edit<'_, Self>, command: &Arranging) -> Result<(), Error<Site>> {
        let (mut expected, sorted) = (in_order(&edit.current()), edit.current().read());
        let modulo = |number: u8, len: usize| usize::from(number) % len.max(1);
        let index_of = |rank: u8| {
            let name = sorted.get(modulo(rank, sorted.len()));
            expected.iter().position(|it| Some(it) == name).ok_or(Error::OutOfRange { index: 0, len: 0 })
        };
        match *command {
            Arranging::Insert(index) => {
                let (index, name) =
                    (modulo(index, sorted.len() + 1), (edit.now().0, edit.actor().replica, edit.actor().life));
                edit.insert(index)?.write(name)?;
                expected.insert(index, name);
            }
            Arranging::Remove(rank) => {
                let index = index_of(rank)?;
                edit.remove(index)?;
                expected.remove(index);
            }
            Arranging::Move(rank, to) => {
                let (from, to) = (index_of(rank)?, modulo(to, sorted.len()));
                edit.move_to(from, to)?;
                let name = expected.remove(from);
                expected.insert(to, name);
            }
        }
        assert_eq!(in_order(&edit.current()), expected, "the order differs from that of a Vec");
        Ok(())
    }

    fn read(&self) -> Vec<Name> {
        assert!(self.iter().eq((0..self.len()).filter_map(|index| self.get(index))), "indexes differ from the order");
        let mut names = in_order(self);
        names.sort_unstable();
        names
    }

    fn elements(&self) -> Option<Vec<String>> {
        Some(in_order(self).iter().map(|name| format!("{name:?}")).collect())
    }

    fn spec(visible: &Visible<'_, Arranging>) -> Option<Vec<Name>> {
        // For each event, the name that it inserts or removes.
        let mut effects: BTreeMap<usize, Option<(bool, Name)>> = BTreeMap::new();
        let names_after = |ids: &BTreeSet<usize>, effects: &BTreeMap<usize, Option<(bool, Name)>>| {
            let all: Vec<(bool, Name)> = ids
                .iter()
                .map(|id| effects.get(id).copied())
                .collect::<Option<Vec<_>>>()?
                .into_iter()
                .flatten()
                .collect();
            let kept = all.iter().filter(|(is_insert, name)| *is_insert && !all.contains(&(false, *name)));
            let mut names: Vec<Name> = kept.map(|(_, name)| *name).collect();
            names.sort_unstable();
            // Two equal names cannot be told apart.
            let inserted: Vec<&Name> = all.iter().filter(|(is_insert, _)| *is_insert).map(|(_, name)| name).collect();
            (inserted.iter().collect::<BTreeSet<_>>().len() == inserted.len()).then_some(names)
        };
        for event in visible.iter() {
            // An event's choice is meaningless unless its past, and the past of that, was visible to it.
            let is_closed =
                |seen: &super::Event<Arranging>| !event.past.contains(&seen.id) || seen.past.is_subset(&event.past);
            let names = names_after(&event.past, &effects).filter(|_| visible.iter().all(is_closed))?;
            let effect = match event.command {
                Arranging::Insert(_) => Some((true, (event.at.0, event.site.replica, event.site.life))),
                Arranging::Remove(rank) => Some((false, *names.get(usize::from(rank) % names.len().max(1))?)),
                Arranging::Move(..) => None,
            };
            effects.insert(event.id, effect);
        }
        names_after(&effects.keys().copied().collect(), &effects)
    }
}
