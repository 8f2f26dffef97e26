//! The library as an offline app uses it: durable replicas, derived structs, the sync protocol, and an editor's needs.
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

mod contested;
mod durable;
mod editing;
mod fields;
mod formats;
mod specifications;
mod syncing;
mod twins;
mod undo;
mod values;
mod views;

use std::io;
use std::sync::{Arc, Mutex};

use crdt::prelude::*;
use crdt::{Loaded, Memory, Options, Storage, StoreBytes};

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Task {
    title: MvRegister<String>,
    notes: Text,
    likes: Counter,
    unknown: Unknown,
}

type Tasks = AwMap<String, Task>;

/// Options with a fixed clock, and actors that count up from `first`.
fn options(first: u64) -> Options {
    let mut next = first..;
    Options::new(|| 1_000, move || Ok(ActorId(next.next().unwrap())))
}

fn replica<S: StoreBytes<Actor = ActorId>>(actor: u64) -> Durable<S, Memory> {
    Durable::open_with(Memory::default(), options(actor * 1_000)).unwrap()
}

/// Storage that a test can damage, roll back unnoticed, and fill up.
#[derive(Clone, Default)]
pub(crate) struct Disk {
    bytes: Arc<Mutex<Vec<u8>>>,
    /// The bytes that each write can take.
    pub(crate) room: Arc<Mutex<Option<usize>>>,
}

impl Disk {
    fn of(bytes: &[u8]) -> Self {
        Self { bytes: Arc::new(bytes.to_vec().into()), ..Self::default() }
    }

    fn bytes(&self) -> Vec<u8> {
        self.bytes.lock().unwrap().clone()
    }

    fn open<S: StoreBytes<Actor = ActorId>>(&self, actor: u64) -> Result<Durable<S, Disk>, crdt::OpenError> {
        Durable::open_with(self.clone(), options(actor * 1_000))
    }
}

impl Storage for Disk {
    fn load(&mut self) -> io::Result<Option<Loaded>> {
        Ok(Some(Loaded { bytes: self.bytes(), is_original: true }).filter(|it| !it.bytes.is_empty()))
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let room = self.room.lock().unwrap().unwrap_or(usize::MAX);
        self.bytes.lock().unwrap().extend(bytes.iter().take(room));
        if bytes.len() <= room { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
    }

    fn replace(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.room.lock().unwrap().is_some() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        *self.bytes.lock().unwrap() = bytes.to_vec();
        Ok(())
    }
}

/// Makes a random edit of any kind.
fn edit_at_random(tasks: &mut Edit<'_, Tasks>, random: &mut fastrand::Rng) -> Result<(), EditError> {
    let key = random.u8(..4).to_string();
    let len = tasks.at(&key).notes().len();
    match random.u8(..8) {
        0 => tasks.remove(key),
        1 => tasks.at(key).title().set(random.u8(..).to_string()),
        2 => tasks.at(key).likes().add(random.i64(1..9)),
        3 if len > 0 => tasks.at(key).notes().remove(len / 2..len),
        _ => tasks.at(key).notes().insert(random.usize(..=len), ["a", "é🦀", "xyz"][random.usize(..3)]),
    }
}

/// Makes a random edit of any kind at a random place of a document.
fn edit_json_at_random<A: causal::Actor>(
    place: &mut Edit<'_, Json<A>>,
    random: &mut fastrand::Rng,
) -> Result<(), crdt::Error<A>> {
    use serde_json::json;
    let (word, key) = (["a", "é🦀", "xyz"][random.usize(..3)], ["x", "y", "z"][random.usize(..3)]);
    match (place.type_name(), random.u8(..12)) {
        ("object", 1) => place.remove(key),
        ("object", 2..) => edit_json_at_random(&mut place.key(key), random),
        ("number", 4..) => place.add(1),
        ("text", step @ 1..) => {
            let end = random.usize(..=place.text().len());
            place.text().splice(
                Unit::Char,
                end.saturating_sub(usize::from(step % 3))..end,
                &word.repeat((step % 2).into()),
            )
        }
        ("array", step @ 1..) => {
            let len = place.array().len();
            let [one, other] = [(); 2].map(|()| random.usize(..len.max(1)));
            match step {
                1 | 2 if len > 0 => place.array().remove(one),
                3 | 4 if len > 0 => place.array().move_to(one, other),
                5..9 if len > 0 => edit_json_at_random(&mut place.index(one)?, random),
                _ => {
                    place.array().insert(one)?.set([json!({"x": 1}), json!(word), json!([])][random.usize(..3)].clone())
                }
            }
        }
        _ => match random.u8(..7) {
            0 => place.set_text(word),
            1 => place.text().push(word),
            2 => place.set(json!([1, word])),
            3 => place.array().push()?.set(word),
            4 => place.set(random.u8(..)),
            5 => place.add(2),
            _ => place.set(json!({key: [], "y": word})),
        },
    }
}
