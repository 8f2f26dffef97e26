//! In containers inside each other, a letter that is typed while any of them is removed shows or is in a conflict.

use crdt::StoreBytes;
use crdt::prelude::*;

/// A container with one entry, or the text at the end.
trait Nest: StoreBytes<Actor = ActorId> + 'static {
    /// Creates the entries that are missing.
    fn type_in(place: &mut Edit<'_, Self>, letter: &str) -> Result<(), EditError>;
    fn remove_at(place: &mut Edit<'_, Self>, depth: usize) -> Result<(), EditError>;
    /// Returns the letters that a reader can reach.
    fn letters(&self) -> String;
}

impl Nest for Text {
    fn type_in(place: &mut Edit<'_, Self>, letter: &str) -> Result<(), EditError> {
        place.push(letter)
    }

    fn remove_at(place: &mut Edit<'_, Self>, _: usize) -> Result<(), EditError> {
        place.clear()
    }

    fn letters(&self) -> String {
        self.to_string()
    }
}

impl<S: Nest> Nest for List<S> {
    fn type_in(place: &mut Edit<'_, Self>, letter: &str) -> Result<(), EditError> {
        S::type_in(&mut if place.is_empty() { place.push() } else { place.at(0) }?, letter)
    }

    fn remove_at(place: &mut Edit<'_, Self>, depth: usize) -> Result<(), EditError> {
        if depth == 0 { place.remove(0) } else { S::remove_at(&mut place.at(0)?, depth - 1) }
    }

    fn letters(&self) -> String {
        self.conflicts().map(|(_, value)| value).chain(self.iter()).map(S::letters).collect()
    }
}

impl<S: Nest> Nest for Map<String, S> {
    fn type_in(place: &mut Edit<'_, Self>, letter: &str) -> Result<(), EditError> {
        S::type_in(&mut place.at("key"), letter)
    }

    fn remove_at(place: &mut Edit<'_, Self>, depth: usize) -> Result<(), EditError> {
        if depth == 0 { place.remove("key") } else { S::remove_at(&mut place.at("key"), depth - 1) }
    }

    fn letters(&self) -> String {
        self.get("key").map(S::letters).unwrap_or_default()
    }
}

impl<S: Nest> Nest for Tree<S> {
    fn type_in(place: &mut Edit<'_, Self>, letter: &str) -> Result<(), EditError> {
        let node = place.children(None).pop().map_or_else(|| place.push(None), Ok)?;
        S::type_in(&mut place.at(node)?, letter)
    }

    fn remove_at(place: &mut Edit<'_, Self>, depth: usize) -> Result<(), EditError> {
        let node = place.children(None)[0];
        if depth == 0 { place.remove(node) } else { S::remove_at(&mut place.at(node)?, depth - 1) }
    }

    fn letters(&self) -> String {
        let conflicts = self.conflicts();
        conflicts.iter().map(|it| &it.value).chain(self.iter().map(|(_, value)| value)).map(S::letters).collect()
    }
}

/// Each container is directly inside each, in one type, because every further type takes long to compile.
type Nested = List<List<Keyed<Keyed<Tree<Tree<List<Tree<Keyed<List<Text>>>>>>>>>>;
type Keyed<S> = Map<String, S>;

#[test]
fn edit_outlives_the_removal_of_any_container_around_it() {
    for depth in 0..=10 {
        let [mut a, mut b] = [1, 2].map(|actor| crdt::Replica::<Nested>::new(causal::Minter::once(ActorId(actor))));
        let _ = a.edit(|root| Nest::type_in(root, "a")).unwrap();
        b.merge(a.state()).unwrap();
        let _ = a.edit(|root| Nest::remove_at(root, depth)).unwrap();
        let _ = b.edit(|root| Nest::type_in(root, "b")).unwrap();
        a.merge(b.state()).unwrap();
        assert_eq!(a.letters().matches('b').count(), 1, "depth {depth}");
    }
}
