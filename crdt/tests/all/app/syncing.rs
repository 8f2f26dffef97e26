//! The sync protocol converges over streams that are cut anywhere, and costs what is missing.

use std::collections::{BTreeMap, VecDeque};

use crdt::causal::Minter;
use crdt::prelude::*;
use crdt::{DotStore as _, Stored, SyncError, Syncable};

use crate::app::{Disk, TaskFields as _, Tasks, edit_at_random, replica};

/// Returns the round trips until both ends are synced, and the bytes sent.
fn measure<S: crdt::StoreBytes<Actor = ActorId>>(
    a: &mut impl Syncable<Store = S>,
    b: &mut impl Syncable<Store = S>,
) -> (usize, usize) {
    let (mut ours, mut theirs, mut flights, mut bytes) = (SyncSession::new(), SyncSession::new(), 0_usize, 0);
    while !(ours.is_synced(a) && theirs.is_synced(b)) {
        let (there, back) = (ours.poll(a).unwrap(), theirs.poll(b).unwrap());
        theirs.receive(b, &there).and(ours.receive(a, &back)).unwrap();
        (flights, bytes) = (flights + 1, bytes + there.len() + back.len());
        assert!(flights <= 5, "two round trips and a confirmation");
    }
    (flights / 2, bytes)
}

/// Text that does not compress, and is too long to be kept as a change.
fn long_text() -> String {
    let mut random = fastrand::Rng::with_seed(0);
    std::iter::repeat_with(|| random.alphanumeric()).take(300_000).collect()
}

#[test]
fn keystroke_in_a_large_text_syncs_in_one_small_round_trip_after_restart_and_relay() {
    let disk = Disk::default();
    let (mut a, mut b, mut c) = (disk.open::<Text>(1).unwrap(), replica::<Text>(2), replica::<Text>(3));
    a.edit(|text| text.push(&long_text())).unwrap();
    assert_eq!([measure(&mut a, &mut b).0, measure(&mut b, &mut c).0], [2, 2]);
    a.edit(|text| text.remove(7..8)).unwrap();
    let mut a = disk.open::<Text>(4).unwrap();
    for (round_trips, bytes) in [measure(&mut a, &mut b), measure(&mut b, &mut c)] {
        assert!(round_trips == 1 && bytes < 300, "{round_trips} round trips, {bytes} bytes");
    }
    assert_eq!(a.state(), c.state());
}

#[test]
fn merged_state_is_sent_on_only_if_it_has_a_write_a_removal_or_a_compaction() {
    let [mut a, mut b, mut file] = [1, 2, 3].map(replica::<Text>);
    file.edit(|text| text.push("hello")).unwrap();
    let mut bytes_after_merge = |file: &crdt::State<Text>| {
        a.merge(file).unwrap();
        assert_eq!(a.state(), file);
        let sent = measure(&mut a, &mut b).1;
        sent - measure(&mut a, &mut b).1.min(sent)
    };
    assert!(bytes_after_merge(file.state()) > 0);
    assert_eq!(bytes_after_merge(file.state()), 0);
    file.edit(|text| text.remove(0..5)).unwrap();
    assert!(bytes_after_merge(file.state()) > 0);
    file.compact(&[]).unwrap();
    assert!(bytes_after_merge(file.state()) > 0);
    assert_eq!(bytes_after_merge(file.state()), 0);
}

#[test]
fn ring_of_replicas_converges_over_fragmented_and_interrupted_streams() {
    for seed in seeds::range(60) {
        let mut random = fastrand::Rng::with_seed(seed);
        let disks = [(); 3].map(|()| Disk::default());
        let mut replicas = [0, 1, 2].map(|at| disks[at].open::<Tasks>(at as u64).unwrap());
        // Link n joins replica n to the next. Each end has a session and the bytes on their way to it.
        let connect = || [(); 2].map(|()| (SyncSession::new(), VecDeque::<u8>::new()));
        let mut links = [(); 3].map(|()| connect());
        for step in 0..600 {
            let (is_calm, link, end) = (step >= 400, random.usize(..3), random.usize(..2));
            let at = (link + end) % 3;
            match if is_calm { 0 } else { random.u8(..30) } {
                0..20 => {
                    let (session, inbox) = &mut links[link][end];
                    let count = if is_calm { inbox.len() } else { random.usize(..=inbox.len()) };
                    session.receive(&mut replicas[at], &inbox.drain(..count).collect::<Vec<_>>()).unwrap();
                    let sent = session.poll(&mut replicas[at]).unwrap();
                    links[link][1 - end].1.extend(sent);
                }
                20 => links[link] = connect(),
                21 if random.u8(..4) == 0 => {
                    let reopened = disks[at].open::<Tasks>(9 + step).unwrap();
                    assert_eq!(reopened.state(), replicas[at].state(), "seed {seed}");
                    (replicas[at], links[at], links[(at + 2) % 3]) = (reopened, connect(), connect());
                }
                // It pushes all other changes out, so peers need a digest.
                22 if seed % 6 == 0 && random.u8(..4) == 0 => {
                    replicas[at].edit(|it| it.at("long").title().set("x".repeat(300_000))).unwrap()
                }
                23 => drop(replicas[at].undo().unwrap()),
                _ => replicas[at].edit(|tasks| edit_at_random(tasks, &mut random)).unwrap(),
            }
        }
        assert!((0..3).all(|at| replicas[at].state() == replicas[0].state()), "seed {seed}");
        assert!((0..3).all(|at| links[at][0].0.is_synced(&mut replicas[at])), "seed {seed}");
    }
}

#[test]
fn every_flipped_bit_and_a_lost_frame_are_errors_and_no_wrong_value_arrives() {
    let mut sender = replica::<LwwRegister<String>>(1);
    sender.edit(|it| it.set("pay 100")).unwrap();
    let mut session = SyncSession::new();
    let hello = session.poll(&mut sender).unwrap();
    session.receive(&mut sender, &SyncSession::new().poll(&mut replica::<LwwRegister<String>>(2)).unwrap()).unwrap();
    let stream = [hello.clone(), session.poll(&mut sender).unwrap()].concat();
    let receive = |bytes: &[u8], limit: usize| {
        let mut receiver = replica::<LwwRegister<String>>(2);
        (SyncSession::new().with_limit(limit).receive(&mut receiver, bytes), receiver.value().cloned())
    };
    assert_eq!(receive(&stream, 999), (Ok(()), Some("pay 100".into())));
    for bit in 0..stream.len() * 8 {
        let mut flipped = stream.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(matches!(receive(&flipped, 999), (Err(SyncError::Damaged(_)), None)), "bit {bit}");
    }
    assert!(matches!(receive(&stream[hello.len()..], 999), (Err(SyncError::Damaged(_)), None)));
    assert!(matches!(receive(&stream[..9], 10), (Err(SyncError::TooLong(_)), None)));
    assert_eq!(SyncSession::new().receive(&mut replica::<Text>(3), &hello), Err(SyncError::OtherType));
}

#[test]
fn stored_object_syncs_incrementally_after_being_reopened() {
    let open = |records, actor| {
        Stored::<Tasks, BTreeMap<_, _>>::open(records, b"tasks", Minter::once(ActorId(actor))).unwrap()
    };
    let (mut stored, mut phone, mut random) =
        (open(BTreeMap::new(), 1), replica::<Tasks>(2), fastrand::Rng::with_seed(3));
    let _ = stored.edit(|tasks| tasks.at("before its first sync").title().set(long_text())).unwrap();
    assert_eq!(measure(&mut stored, &mut phone).0, 2);
    for round in 0..40 {
        let seed = random.u64(..);
        let _ = stored.edit(|tasks| edit_at_random(tasks, &mut fastrand::Rng::with_seed(seed))).unwrap();
        phone.edit(|tasks| edit_at_random(tasks, &mut random)).unwrap();
        if round == 20 {
            phone.edit(|tasks| tasks.at("long").notes().push(&long_text())).unwrap();
        }
        stored = open(stored.into_records(), 10 + round);
        assert!(measure(&mut stored, &mut phone).1 < 3_000 || round == 20);
        assert_eq!(&stored.load_all().unwrap(), phone.state());
    }
}

#[test]
fn compaction_waits_for_all_replicas_propagates_and_keeps_later_writes() {
    let [mut a, mut b] = [1, 2].map(replica::<Tasks>);
    let mut c = Stored::<Tasks, _>::open(BTreeMap::new(), b"tasks", Minter::once(ActorId(3))).unwrap();
    let keys = || (0..300).map(|key| key.to_string());
    a.edit(|tasks| keys().try_for_each(|key| tasks.at(&key).notes().push("old").and(tasks.at(key).likes().add(5))))
        .unwrap();
    sync(&mut a, &mut b).and(sync(&mut a, &mut c)).unwrap();
    a.edit(|tasks| tasks.clear()).unwrap();
    let removed = a.state().clone();
    a.compact(&[b.state().digest()]).unwrap();
    assert_eq!(a.state(), &removed, "b has not seen the removal");
    b.edit(|tasks| tasks.at("1").notes().insert(1, "!")).unwrap();
    assert_eq!(a.compact(&[b.state().digest()]), Err(crdt::Error::Behind));
    sync(&mut a, &mut b).and(sync(&mut a, &mut c)).unwrap();
    a.compact(&[b.state().digest(), c.load_all().unwrap().digest()]).unwrap();
    assert!(a.state().to_bytes().len() < 200);
    b.edit(|tasks| tasks.at("2").notes().push("new").and(tasks.at("2").likes().add(1))).unwrap();
    sync(&mut a, &mut b).unwrap();
    // So c learns of the compaction through a patch.
    a.edit(|tasks| tasks.at("3").title().set(long_text())).unwrap();
    sync(&mut a, &mut c).and(sync(&mut a, &mut b)).unwrap();
    assert_eq!([b.state(), &c.load_all().unwrap()], [a.state(); 2]);
    let read = |key| a.get(key).map(|task| (task.notes.to_string(), task.likes.value())).unwrap();
    assert_eq!([read("1"), read("2")], [("!".into(), 0), ("new".into(), 1)]);
    assert!(a.shows() && a.len() == 3);
}

#[test]
fn an_insertion_beside_a_concurrent_compaction_is_not_taken_for_a_reused_actor() {
    let [mut a, mut b] = [1, 2].map(|actor| crdt::Replica::<Text>::new(causal::Minter::once(ActorId(actor))));
    b.apply(&a.edit(|note| note.push("old").and(note.remove(0..3))).unwrap()).unwrap();
    let _ = a.compact(&[b.state().digest()]).unwrap();
    a.apply(&b.edit(|note| note.push("new")).unwrap()).unwrap();
    let [to_a, to_b] = [(&b, &a), (&a, &b)].map(|(from, to)| from.state().patch(&to.state().digest()));
    assert_eq!((a.apply_patch(&to_a), b.apply_patch(&to_b)), (Ok(()), Ok(())));
    assert_eq!(a.state(), b.state());
}
