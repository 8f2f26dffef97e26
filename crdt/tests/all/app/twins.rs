//! An actor that was used twice is an error wherever the two states show it, and changes nothing.

use std::collections::BTreeMap;

use crdt::causal::Minter;
use crdt::prelude::*;
use crdt::{Error, Replica, Stored, SyncError};

use crate::app::{Disk, TaskFields as _, Tasks, replica};

type Step = fn(&mut Edit<'_, Tasks>) -> Result<(), EditError>;

const STEPS: [Step; 5] = [
    |tasks| tasks.at("milk").title().set("a"),
    |tasks| tasks.at("eggs").title().set("a"),
    |tasks| tasks.at("milk").likes().add(1),
    |tasks| tasks.at("milk").notes().push("a"),
    |tasks| tasks.at("eggs").notes().push("ab"),
];

#[test]
fn dot_reused_for_another_field_is_refused_by_every_kind_of_merge() {
    let minter = || Minter::once(ActorId(7));
    for (one, other) in (0..5).flat_map(|one| (0..5).map(move |other| (one, other))).filter(|(one, other)| one != other)
    {
        let [mut old, mut reinstalled] = [(); 2].map(|()| Replica::<Tasks>::new(minter()));
        let mut laptop = Replica::<Tasks>::new(Minter::once(ActorId(1)));
        let mut stored = Stored::<Tasks, _>::open(BTreeMap::new(), b"tasks", Minter::once(ActorId(2))).unwrap();
        let (first, second) = (old.edit(STEPS[one]).unwrap(), reinstalled.edit(STEPS[other]).unwrap());
        laptop.apply(&first).and(stored.apply(&first)).unwrap();
        let outcomes = [
            laptop.apply(&second),
            laptop.merge(reinstalled.state()),
            stored.apply(&second),
            stored.merge(reinstalled.state()),
        ];
        assert!(outcomes.iter().all(|it| matches!(it, Err(Error::DoubleSpent(_)))), "{one}, {other}: {outcomes:?}");
        assert_eq!(
            laptop.apply_patch(&reinstalled.state().patch(&laptop.state().digest())),
            Err(SyncError::ActorReused)
        );
        assert_eq!([laptop.state(), &stored.load_all().unwrap()], [old.state(); 2]);
    }
}

#[test]
fn late_and_repeated_deltas_are_not_mistaken_for_actor_reuse() {
    let [mut a, mut b] = [1, 2].map(|actor| Replica::<AwSet<u8>>::new(Minter::once(ActorId(actor))));
    let deltas: Vec<_> =
        (0..60).map(|n| a.edit(|set| if n % 3 == 0 { set.remove(n % 4) } else { set.add(n % 4) }).unwrap()).collect();
    deltas.iter().rev().chain(&deltas).for_each(|delta| b.apply(delta).unwrap());
    assert_eq!(a.state(), b.state());
    let twin = Replica::<AwSet<u8>>::new(Minter::once(ActorId(1))).edit(|set| (0..40).try_for_each(|_| set.add(9)));
    assert!(matches!(b.apply(&twin.unwrap()), Err(Error::DoubleSpent(_))));
}

#[test]
fn undetected_rollback_is_repaired_by_a_sync_before_any_edit_and_refused_after_one() {
    let (disk, mut laptop) = (Disk::default(), replica::<AwSet<String>>(2));
    let mut phone = disk.open::<AwSet<String>>(1).unwrap();
    phone.edit(|cart| cart.add("milk")).unwrap();
    let snapshot = disk.bytes();
    ["salt", "rice"].into_iter().for_each(|item| phone.edit(|cart| cart.add(item)).unwrap());
    sync(&mut phone, &mut laptop).unwrap();
    for edits in 1..=3 {
        let mut restored = Disk::of(&snapshot).open::<AwSet<String>>(3).unwrap();
        (0..edits).for_each(|n| restored.edit(|cart| cart.add(n.to_string())).unwrap());
        assert_eq!(sync(&mut restored, &mut laptop), Err(SyncError::ActorReused));
        assert_eq!((restored.len(), laptop.len()), (1 + edits, 3));
    }
    let mut restored = Disk::of(&snapshot).open::<AwSet<String>>(4).unwrap();
    sync(&mut restored, &mut laptop).unwrap();
    assert!(restored.len() == 3 && restored.actor() != phone.actor());
}

#[test]
fn edit_after_an_undetected_rollback_is_refused_however_far_the_peer_is_ahead() {
    let open = |disk: &Disk, ms: u64| {
        Durable::<Tasks, _>::open_with(disk.clone(), crdt::Options::new(move || ms, move || Ok(ActorId(ms)))).unwrap()
    };
    let (disk, mut laptop) = (Disk::default(), replica::<Tasks>(2));
    let mut phone = open(&disk, 1);
    phone.edit(|tasks| tasks.at("x").title().set("x")).unwrap();
    let snapshot = disk.bytes();
    (0..300).for_each(|_| phone.edit(|tasks| tasks.at("y").title().set("y".repeat(1_000))).unwrap());
    sync(&mut phone, &mut laptop).unwrap();
    for step in [STEPS[0], |tasks| tasks.remove("x")] {
        let mut restored = open(&Disk::of(&snapshot), 9);
        restored.edit(step).unwrap();
        assert_eq!(sync(&mut restored, &mut laptop), Err(SyncError::ActorReused));
    }
    assert_eq!(sync(&mut open(&Disk::of(&snapshot), 9), &mut laptop), Ok(()));
}
