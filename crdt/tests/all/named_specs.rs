//! This crate's types against the named specifications of the crate `laws`, which were written apart from its own.

use ::laws::spec::{self, ListCommand, MapCommand, MapOfSetsCommand, SetCommand};
use ::laws::{Command, Delivery, Replica, Value};
use crdt::laws::Site;
use crdt::{AwMap, AwSet, Counter, Delta, List, LwwRegister, Map, MvRegister, RwSet, State, Text};

use crate::minter;

/// Tests a type by deltas and by states.
macro_rules! passes {
    ($test:ident, $type:ty, $spec:ident, |$it:ident, $command:ident| $edit:expr, $read:expr) => {
        #[test]
        fn $test() {
            struct Own(crdt::Replica<$type>);

            impl Replica for Own {
                type Spec = spec::$spec;
                type Update = Delta<$type>;

                fn new(id: u8) -> Self {
                    Self(crdt::Replica::new(minter(id)))
                }

                fn edit(&mut self, $command: &Command<Self>) -> Delta<$type> {
                    self.0.edit(|$it| $edit).unwrap()
                }

                fn read(&self) -> Value<Self> {
                    let $it = &self.0;
                    $read
                }
            }

            let merge = |own: &mut Own, saved: &Vec<u8>| own.0.merge(&State::load(saved).unwrap()).unwrap();
            let check = ::laws::check::<Own>().sent_states(|own| own.0.state().save(), merge);
            check.updates(Delivery::AnyOrder, |own, delta| own.0.apply(delta).unwrap()).runs(seeds::count(1_000)).run();
        }
    };
}

macro_rules! edit_set {
    ($set:ident, $command:ident) => {
        match *$command {
            SetCommand::Add(element) => $set.add(element),
            SetCommand::Remove(element) => $set.remove(element),
            _ => unreachable!(),
        }
    };
}

macro_rules! edit_map {
    ($map:ident, $command:ident) => {
        match $command {
            MapCommand::Set(key, value) => $map.at(key).write(*value),
            MapCommand::Remove(key) => $map.remove(key),
            _ => unreachable!(),
        }
    };
}

passes!(counter, Counter<Site>, Counter, |it, command| it.add(command.add), it.value());
passes!(lww_register, LwwRegister<Site, u32>, LwwRegister, |it, command| it.write(command.write), it.value().copied());
passes!(multi_value_register, MvRegister<Site, u32>, MultiValueRegister, |it, command| it.write(command.write), it.values().copied().collect());
passes!(add_wins_set, AwSet<Site, u32>, AddWinsSet, |it, command| edit_set!(it, command), it.iter().copied().collect());
passes!(remove_wins_set, RwSet<Site, u32>, RemoveWinsSet, |it, command| edit_set!(it, command), it.iter().copied().collect());
passes!(
    add_wins_map,
    AwMap<String, LwwRegister<Site, u32>>,
    AddWinsMap,
    |it, command| edit_map!(it, command),
    it.iter().map(|(key, register)| (key.clone(), *register.value().unwrap())).collect()
);
passes!(
    multi_value_map,
    AwMap<String, MvRegister<Site, u32>>,
    MultiValueMap,
    |it, command| edit_map!(it, command),
    it.iter().map(|(key, register)| (key.clone(), register.values().copied().collect())).collect()
);
passes!(
    map_of_sets,
    AwMap<String, AwSet<Site, u32>>,
    MapOfSets,
    |it, command| match command {
        MapOfSetsCommand::Add(key, element) => it.at(key).add(*element),
        MapOfSetsCommand::Remove(key) => it.remove(key),
        _ => unreachable!(),
    },
    it.iter().map(|(key, set)| (key.clone(), set.iter().copied().collect())).collect()
);
passes!(
    text,
    Text<Site>,
    ListWithoutInterleaving,
    |it, command| match *command {
        ListCommand::Insert(index, letter) => it.insert(index, &letter.to_string()),
        ListCommand::Remove(index) => it.remove(index..index + 1),
        _ => unreachable!(),
    },
    it.to_string().chars().collect()
);
passes!(
    map_of_registers,
    Map<String, MvRegister<Site, u32>>,
    MultiValueMap,
    |it, command| edit_map!(it, command),
    it.iter().map(|(key, register)| (key.clone(), register.values().copied().collect())).collect()
);
passes!(
    list,
    List<LwwRegister<Site, u32>>,
    List,
    |it, command| match *command {
        ListCommand::Insert(index, letter) => it.insert(index)?.write(letter.into()),
        ListCommand::Remove(index) => it.remove(index),
        _ => unreachable!(),
    },
    it.iter().map(|register| char::from_u32(*register.value().unwrap()).unwrap()).collect()
);
