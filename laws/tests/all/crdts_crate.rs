//! The `crdts` crate, by operations and by states. Each finding is repeated without the harness.

use std::collections::{BTreeMap, BTreeSet};

use crdts::{CmRDT, CvRDT, List, MVReg, Map, Orswot, PNCounter};
use laws::spec::{self, ListCommand, MapCommand, MapOfSetsCommand, SetCommand};
use laws::{Command, Delivery, Error, Replica, Value};

/// A type of `crdts`, and its actor.
#[derive(Clone)]
struct Of<T>(T, u8);

macro_rules! replica {
    ($type:ty, $spec:ident, |$it:ident, $actor:ident, $command:ident| $op:expr, $read:expr) => {
        impl Replica for Of<$type> {
            type Spec = spec::$spec;
            type Update = <$type as CmRDT>::Op;

            fn new(id: u8) -> Self {
                Self(<$type>::default(), id)
            }

            fn edit(&mut self, $command: &Command<Self>) -> Self::Update {
                let ($it, $actor) = (&self.0, self.1);
                let op = $op;
                self.0.apply(op.clone());
                op
            }

            fn read(&self) -> Value<Self> {
                let $it = &self.0;
                $read
            }
        }
    };
}

type Registers = Map<String, MVReg<u32, u8>, u8>;
type Sets = Map<String, Orswot<u32, u8>, u8>;

replica!(
    PNCounter<u8>,
    Counter,
    |it, actor, command| if command.add > 0 {
        it.inc_many(actor, command.add.unsigned_abs())
    } else {
        it.dec_many(actor, command.add.unsigned_abs())
    },
    it.read().try_into().unwrap()
);
replica!(MVReg<u32, u8>, MultiValueRegister, |it, actor, command| it.write(command.write, it.read_ctx().derive_add_ctx(actor)), it.read().val.into_iter().collect());
replica!(
    Orswot<u32, u8>,
    AddWinsSet,
    |it, actor, command| match *command {
        SetCommand::Remove(element) => it.rm(element, it.contains(&element).derive_rm_ctx()),
        SetCommand::Add(element) => it.add(element, it.read_ctx().derive_add_ctx(actor)),
        _ => unreachable!(),
    },
    it.read().val.into_iter().collect()
);
replica!(
    List<char, u8>,
    List,
    |it, actor, command| match *command {
        ListCommand::Insert(index, element) => it.insert_index(index, element, actor),
        ListCommand::Remove(index) => it.delete_index(index, actor).unwrap(),
        _ => unreachable!(),
    },
    it.iter().copied().collect()
);
replica!(
    Registers,
    MultiValueMap,
    |it, actor, command| match command {
        MapCommand::Set(key, value) => write(it, actor, key, *value),
        MapCommand::Remove(key) => it.rm(key, it.get(key).derive_rm_ctx()),
        _ => unreachable!(),
    },
    registers(it)
);
replica!(
    Sets,
    MapOfSets,
    |it, actor, command| match command {
        MapOfSetsCommand::Add(key, element) => add(it, actor, key, *element),
        MapOfSetsCommand::Remove(key) => it.rm(key, it.get(key).derive_rm_ctx()),
        _ => unreachable!(),
    },
    sets(it)
);

fn write(map: &Registers, actor: u8, key: &str, value: u32) -> <Registers as CmRDT>::Op {
    map.update(key, map.read_ctx().derive_add_ctx(actor), |register, context| register.write(value, context))
}

fn add(map: &Sets, actor: u8, key: &str, element: u32) -> <Sets as CmRDT>::Op {
    map.update(key, map.read_ctx().derive_add_ctx(actor), |set, context| set.add(element, context))
}

fn registers(map: &Registers) -> BTreeMap<String, BTreeSet<u32>> {
    map.iter().map(|entry| (entry.val.0.clone(), entry.val.1.read().val.into_iter().collect())).collect()
}

fn sets(map: &Sets) -> BTreeMap<String, BTreeSet<u32>> {
    map.iter().map(|entry| (entry.val.0.clone(), entry.val.1.read().val.into_iter().collect())).collect()
}

fn by_operations<T: CmRDT<Op: Clone>>() -> Result<(), Error>
where
    Of<T>: Replica<Update = T::Op>,
{
    laws::check::<Of<T>>().updates(Delivery::Causal, |it, op| it.0.apply(op.clone())).try_run()
}

fn by_states<T: CvRDT + Clone>() -> Result<(), Error>
where
    Of<T>: Replica,
{
    laws::check::<Of<T>>().states(|it, other| it.0.merge(other.0.clone())).try_run()
}

#[test]
#[ignore = "long: many steps"]
fn crdts_counter_register_set_and_list_pass() {
    by_operations::<PNCounter<u8>>().and(by_states::<PNCounter<u8>>()).unwrap();
    by_operations::<MVReg<u32, u8>>().and(by_states::<MVReg<u32, u8>>()).unwrap();
    by_operations::<Orswot<u32, u8>>().and(by_states::<Orswot<u32, u8>>()).unwrap();
    by_operations::<List<char, u8>>().and(by_operations::<Sets>()).unwrap();
}

#[test]
fn crdts_maps_fail_the_checks() {
    for outcome in [by_operations::<Registers>(), by_states::<Registers>(), by_states::<Sets>()] {
        let Err(Error::Failed(failure)) = outcome else { panic!("{outcome:?}") };
        println!("{failure}\n");
    }
}

fn applied<T: CmRDT<Op: Clone> + Default>(ops: &[&T::Op]) -> T {
    let mut replica = T::default();
    ops.iter().for_each(|op| replica.apply((*op).clone()));
    replica
}

#[test]
fn map_of_registers_diverges_under_causal_delivery_without_the_harness() {
    let y = write(&applied(&[]), 0, "y", 0);
    let [one, three] = [(1, 1), (0, 3)].map(|(actor, value)| write(&applied(&[&y]), actor, "x", value));
    let b: Registers = applied(&[&y, &one]);
    let removal = b.rm("x", b.get(&"x".to_owned()).derive_rm_ctx());
    assert_eq!(registers(&applied(&[&y, &three, &one, &removal]))["x"], [1, 3].into());
    assert_eq!(registers(&applied(&[&y, &one, &removal, &three]))["x"], [3].into());
}

#[test]
fn old_state_revives_an_overwritten_value_in_a_map_of_registers_without_the_harness() {
    let first = write(&applied(&[]), 0, "x", 1);
    let second = write(&applied(&[&first]), 1, "x", 2);
    let third = write(&applied(&[&first, &second]), 1, "x", 3);
    let (mut removed, old): (Registers, Registers) = (applied(&[&first]), applied(&[&first, &second]));
    removed.apply(removed.rm("x", removed.get(&"x".to_owned()).derive_rm_ctx()));
    let mut merged = old.clone();
    [removed, applied(&[&first, &second, &third])].into_iter().for_each(|state| merged.merge(state));
    assert_eq!(registers(&merged)["x"], [3].into());
    merged.merge(old);
    assert_eq!(registers(&merged)["x"], [2, 3].into());
}

#[test]
fn map_of_sets_differs_between_state_and_operation_sync_without_the_harness() {
    let first = add(&applied(&[]), 0, "x", 1);
    let both: Sets = applied(&[&first]);
    let (removal, second) = (both.rm("x", both.get(&"x".to_owned()).derive_rm_ctx()), add(&both, 0, "x", 0));
    let mut merged: Sets = applied(&[&first, &second]);
    merged.merge(applied(&[&first, &removal]));
    assert_eq!(sets(&merged)["x"], [0, 1].into());
    assert_eq!(sets(&applied(&[&first, &second, &removal]))["x"], [0].into());
}
