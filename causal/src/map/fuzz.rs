//! Mutated messages and records. Their checksums are made anew, so that the mutation reaches the code behind those.

use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use fastrand::Rng;
use xxhash_rust::xxh3::xxh3_64;

use crate::map::message::{Answer, Content, Message as _};
use crate::map::records::checksum;
use crate::map::{Error, MemoryStorage, Storage as _};
use crate::{ActorId, ReplicatedMap};

type Map = ReplicatedMap<String, u32, MemoryStorage>;

fn open(storage: &MemoryStorage, random: &mut Rng) -> Result<Map, Error> {
    Map::open_in_with(ActorId(random.u64(..)), storage.clone(), "m")
}

fn mutate(bytes: &mut Vec<u8>, random: &mut Rng) {
    for _ in 0..random.usize(1..=2) {
        let at = random.usize(..=bytes.len());
        match random.u8(..8) {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, random.u8(..)),
            // A varint near its limit.
            2 => drop(bytes.splice(at..at, [0xff; 9].into_iter().take(random.usize(7..=9)))),
            _ if at == bytes.len() => {}
            3 => _ = bytes.remove(at),
            4 => bytes[at] = random.u8(..4),
            _ => bytes[at] ^= 1 << random.u8(..8),
        }
    }
}

fn mutated_message(message: &[u8], random: &mut Rng) -> Vec<u8> {
    if let Ok(mut answer) = Answer::decode(message, "m")
        && let Content::Piece(piece) = &mut answer.content
        && random.bool()
    {
        mutate(&mut piece.bytes, random);
        piece.after.hash = xxh3_64(&piece.bytes);
        return answer.encode("m");
    }
    let mut bytes = message[..message.len() - 8].to_vec();
    mutate(&mut bytes, random);
    bytes.extend(xxh3_64(&bytes).to_be_bytes());
    bytes
}

/// A step of a sync.
struct Step {
    receiver: MemoryStorage,
    request: Vec<u8>,
    answer: Vec<u8>,
}

/// Returns a sender, and the steps of a sync from it that has every kind of message.
fn recorded_sync(random: &mut Rng) -> (Map, Vec<Step>) {
    let mut sender = open(&MemoryStorage::new(), random).unwrap();
    let mut receiver = open(&MemoryStorage::new(), random).unwrap();
    for start in 0..20 {
        sender = open(sender.storage(), random).unwrap();
        sender.put(start.to_string(), start).unwrap();
        if start == 16 {
            receiver = open(sender.storage(), random).unwrap();
            receiver.put("copy".into(), 0).unwrap();
            receiver = open(receiver.storage(), random).unwrap();
            receiver.put("copy".into(), 1).unwrap();
        }
    }
    sender.remove("3".into()).unwrap();
    sender.truncate().unwrap();
    sender.put("4".into(), 0).unwrap();

    let mut steps = Vec::new();
    let mut next = Some(receiver.request().unwrap());
    while let Some(request) = next {
        let (before, answer) = (receiver.storage().clone(), sender.answer(&request).unwrap());
        next = receiver.receive(&answer).unwrap();
        steps.push(Step { receiver: before, request, answer });
    }
    assert_eq!(steps.len(), 6, "hello, unfold, fetch, two comparisons and a last fetch");
    (sender, steps)
}

/// Syncs until the end or an error, and fails if that takes too long.
fn pull(receiver: &mut Map, sender: &Map) -> Result<(), Error> {
    let mut rounds = 0;
    receiver.pull(|request| {
        rounds += 1;
        assert!(rounds < 100, "the sync does not end");
        sender.answer(request)
    })
}

#[test]
fn mutated_message_is_refused_without_a_change_or_leaves_a_consistent_map() {
    let (sender, steps) = recorded_sync(&mut Rng::with_seed(0));
    for seed in seeds::range(300_000) {
        let random = &mut Rng::with_seed(seed);
        let step = &steps[random.usize(..steps.len())];
        _ = sender.answer(&mutated_message(&step.request, random));
        let mut receiver = open(&step.receiver, random).unwrap();
        if receiver.receive(&mutated_message(&step.answer, random)).is_err() {
            let records = |storage: &MemoryStorage| storage.scan(&[], &[0xff], usize::MAX).unwrap();
            assert_eq!(records(receiver.storage()), records(&step.receiver), "seed {seed}");
            continue;
        }
        _ = pull(&mut receiver, &sender);
        receiver.verify().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        let mut other = open(&MemoryStorage::new(), random).unwrap();
        pull(&mut other, &receiver).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
}

#[test]
fn mutated_record_causes_no_panic_and_no_endless_sync() {
    let (sender, steps) = recorded_sync(&mut Rng::with_seed(0));
    for seed in seeds::range(60_000) {
        let random = &mut Rng::with_seed(seed);
        let mut storage = steps.get(random.usize(..=steps.len())).map_or(sender.storage(), |it| &it.receiver).clone();
        // Choosing the kind first gives the single records as many runs as the rows.
        let kind = random.choice(*b"ghwrdblts").unwrap();
        let Some((id, mut value)) = random.choice(storage.scan(&[kind], &[kind + 1], 100).unwrap()) else { continue };
        value.truncate(value.len() - 4);
        mutate(&mut value, random);
        value.extend(checksum(&id, &value));
        storage.set(&id, Some(&value)).unwrap();
        storage.commit().unwrap();

        let Ok(mut map) = open(&storage, random) else { continue };
        map.iter().flatten().for_each(|entry| drop(entry.values()));
        _ = pull(&mut open(&MemoryStorage::new(), random).unwrap(), &map);
        _ = pull(&mut map, &sender);
        _ = map.put("4".into(), 1);
        _ = map.truncate();
    }
}
