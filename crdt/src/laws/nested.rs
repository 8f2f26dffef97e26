//! Derives the specification of a map from that of its value type.

use std::collections::BTreeMap;

use quickcheck::{Arbitrary, Gen};

use super::{Event, Site, Specified, Visible};
use crate::btree;
use crate::{AwMap, Edit, Error, Map};

/// A map whose values are the type under test.
pub type Nested<S> = AwMap<u8, S>;

/// A command on a map.
#[derive(Clone, Debug)]
pub enum In<C> {
    /// Executes a command on a key's value.
    At(u8, C),
    /// Removes a key.
    Remove(u8),
}

impl<C: Arbitrary> Arbitrary for In<C> {
    fn arbitrary(g: &mut Gen) -> Self {
        let key = u8::arbitrary(g) % 2;
        if u8::arbitrary(g) % 4 == 0 { In::Remove(key) } else { In::At(key, C::arbitrary(g)) }
    }

    fn shrink(&self) -> Box<dyn Iterator<Item = Self>> {
        match self.clone() {
            In::At(0, command) => Box::new(command.shrink().map(|command| In::At(0, command))),
            In::At(_, command) => Box::new(std::iter::once(In::At(0, command))),
            In::Remove(0) => Box::new(std::iter::empty()),
            In::Remove(_) => Box::new(std::iter::once(In::Remove(0))),
        }
    }
}

impl<S: Specified> Specified for Nested<S> {
    type Command = In<S::Command>;
    /// Keys whose value reads as the default are omitted.
    type Value = BTreeMap<u8, S::Value>;

    fn run(edit: &mut Edit<'_, Self>, command: &Self::Command) -> Result<(), Error<Site>> {
        match command {
            In::At(key, command) => S::run(&mut edit.at(*key), command),
            In::Remove(key) => edit.remove(*key),
        }
    }

    fn read(&self) -> Self::Value {
        let nothing = S::default().read();
        let values = self.iter().map(|(key, value)| (*key, value.read()));
        btree::collect(values.filter(|(_, value)| *value != nothing))
    }

    fn spec(visible: &Visible<'_, Self::Command>) -> Option<Self::Value> {
        let nothing = S::default().read();
        let mut values = BTreeMap::new();
        for key in 0..2 {
            let removes = |command: &Self::Command| matches!(command, In::Remove(removed) if *removed == key);
            let mut kept = Vec::new();
            let mut removed = visible.removed.clone();
            for event in visible.iter() {
                let command = match &event.command {
                    In::At(at, command) if *at == key => command.clone(),
                    _ => continue,
                };
                if visible.is_seen(event, removes) {
                    removed.push(event.id);
                } else {
                    kept.push(Event {
                        id: event.id,
                        command,
                        site: event.site,
                        at: event.at,
                        past: event.past.clone(),
                    });
                }
            }
            let value = S::spec(&Visible { events: kept.iter().collect(), removed })?;
            if value != nothing {
                values.insert(key, value);
            }
        }
        Some(values)
    }
}

/// Returns whether a key is created, among the events that `is_visible` selects. An edit creates a key that it finds missing.
fn is_created<C>(key: u8, all: &Visible<'_, In<C>>, is_visible: impl Fn(usize) -> bool) -> bool {
    let is_removal = |event: &&Event<In<C>>| matches!(event.command, In::Remove(removed) if removed == key);
    let survives = |creation: &usize, is_visible: &dyn Fn(usize) -> bool| {
        let mut removals = all.iter().filter(is_removal).filter(|it| is_visible(it.id));
        is_visible(*creation) && !removals.any(|it| it.past.contains(creation))
    };
    let mut creations = Vec::new();
    for event in all.iter().filter(|event| matches!(event.command, In::At(at, _) if at == key)) {
        if !creations.iter().any(|creation| survives(creation, &|id| event.past.contains(&id))) {
            creations.push(event.id);
        }
    }
    creations.iter().any(|creation| survives(creation, &is_visible))
}

/// A [`Nested`] map that also has the keys that were created and not removed.
impl<S: Specified> Specified for Map<u8, S> {
    type Command = In<S::Command>;
    type Value = BTreeMap<u8, S::Value>;

    fn run(edit: &mut Edit<'_, Self>, command: &Self::Command) -> Result<(), Error<Site>> {
        match command {
            In::At(key, command) => S::run(&mut edit.at(*key), command),
            In::Remove(key) => edit.remove(*key),
        }
    }

    fn read(&self) -> Self::Value {
        let (nothing, values) = (S::default().read(), self.iter().map(|(key, value)| (*key, value.read())));
        btree::collect(values.filter(|(key, value)| self.is_created(key) || *value != nothing))
    }

    fn spec(visible: &Visible<'_, Self::Command>) -> Option<Self::Value> {
        let mut values = Nested::<S>::spec(visible)?;
        for key in (0..2).filter(|key| is_created(*key, visible, |_| true)) {
            values.entry(key).or_insert_with(|| S::default().read());
        }
        Some(values)
    }
}
