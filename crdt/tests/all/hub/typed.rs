//! Typed documents: a hub merges and shows them without their types.

use causal::{ActorBytes, DecodeError, DotFun, Minter, Reader};
use crdt::hub::{Author, Device, Horizon, Hub, Lives, Part, ProblemKind, Status, Typed, Untyped};
use crdt::prelude::*;
use crdt::{Delta, Memory, PayloadBytes, Replica, State, Storage as _, StoreBytes, StoreReader, StoreWriter};
use fastrand::Rng;
use serde::Serialize;
use serde_json::{Value, json};

use crate::hub::{Node, device, device_as};

#[derive(Clone, Debug, Default, PartialEq, Crdt, Serialize)]
struct Task {
    title: LwwRegister<String>,
    done: EwFlag,
    notes: Text,
    #[serde(skip)]
    unknown: Unknown,
}

#[derive(Clone, Debug, Default, PartialEq, Crdt, Serialize)]
struct Board {
    tasks: Map<String, Task>,
    order: List<Task>,
    votes: AwMap<u8, Counter>,
    budget: Num,
    scores: ZSet<String>,
    best: MaxRegister<(i32, char)>,
    tags: AwSet<Option<u16>>,
    banned: RwSet<i8>,
    seen: LwwSet<String>,
    open: DwFlag,
    words: Seq<String>,
    steps: Seq<i64>,
    log: Log<f64>,
    extra: Json,
    archive: Boxed<Map<u8, List<Task>>>,
    #[serde(skip)]
    unknown: Unknown,
}

fn edit_task(task: &mut Edit<'_, Task>, random: &mut Rng) -> Result<(), EditError> {
    let len = task.notes().len();
    match random.u8(..5) {
        0 => task.title().set(random.u8(..).to_string()),
        1 => task.done().enable(),
        2 => task.done().disable(),
        3 if len > 0 => task.notes().remove(random.usize(..len)..len),
        _ => task.notes().insert(random.usize(..=len), "é🦊"),
    }
}

fn edit_board(board: &mut Edit<'_, Board>, random: &mut Rng) -> Result<(), EditError> {
    let (key, adds, len) = (random.u8(..3), random.u8(..3) > 0, board.order().len());
    match random.u8(..20) {
        0..3 if adds => edit_task(&mut board.tasks().at(key.to_string()), random),
        0..3 => board.tasks().remove(key.to_string()),
        3 if len > 0 && adds => board.order().move_to(random.usize(..len), random.usize(..len)),
        3 if len > 0 => board.order().remove(random.usize(..len)),
        4 if len > 0 => edit_task(&mut board.order().at(random.usize(..len))?, random),
        3..7 => edit_task(&mut board.order().insert(random.usize(..=len))?, random),
        7 if adds => board.votes().at(key).add(random.i64(1..9)),
        7 => board.votes().remove(key),
        8 if adds => board.budget().add(3),
        8 => board.budget().set(random.i64(..100)),
        9 => board.scores().add(key.to_string(), 2),
        10 => board.best().write((random.i32(-5..5), random.lowercase())),
        11 if adds => board.tags().add(u16::from(key).checked_sub(1)),
        11 => board.tags().remove(u16::from(key).checked_sub(1)),
        12 if adds => board.banned().add(-(key as i8)),
        12 => board.banned().remove(-(key as i8)),
        13 if adds => board.seen().add(key.to_string()),
        13 => board.seen().remove(key.to_string()),
        14 if adds => board.open().enable(),
        14 => board.open().disable(),
        15 if adds => board.words().push(key.to_string()),
        15 => board.words().clear(),
        16 => board.steps().push(-i64::from(key)),
        17 => board.log().append(f64::from(key) / 2.0).and(board.log().append(9.5)),
        18 => edit_task(&mut board.archive().inside().at(key).push()?, random),
        _ => board.extra().key(key.to_string()).set(json!([random.u8(..)])),
    }
}

fn typed<S: StoreBytes<Actor = ActorId>>(number: u8) -> Device<Memory, Typed<S>> {
    device_as(Memory::default(), number)
}

#[test]
fn replica_without_the_type_merges_to_the_same_bytes_in_any_order() {
    for seed in seeds::range(60) {
        let mut random = Rng::with_seed(seed);
        let mut replicas = [1, 2, 3].map(|actor| Replica::<Board>::new(Minter::once(ActorId(actor))));
        let mut deltas = Vec::new();
        for _ in 0..60 {
            let (at, other) = (random.usize(..3), replicas[random.usize(..3)].state().clone());
            match random.u8(..4) {
                0 => replicas[at].merge(&other).unwrap(),
                _ => deltas.push(replicas[at].edit(|board| edit_board(board, &mut random)).unwrap()),
            }
        }
        deltas.extend_from_within(..10);
        random.shuffle(&mut deltas);
        let (mut known, mut unknown) = (State::<Board>::new(), State::<Untyped>::new());
        for delta in deltas {
            known.apply(&delta).unwrap();
            unknown.apply(&Delta::from_bytes(&delta.to_bytes()).unwrap()).unwrap();
            assert_eq!(unknown.to_bytes(), known.to_bytes(), "seed {seed}");
        }
    }
}

#[test]
fn devices_converge_through_a_hub_that_restarts_and_compacts_and_it_shows_their_value() {
    for seed in seeds::range(60) {
        let (mut random, mut node, mut author) = (Rng::with_seed(seed), Node::default(), Author::default());
        let mut devices = [1, 2, 3].map(typed::<Board>);
        let mut counted = 0;
        for _ in 0..80 {
            let device = &mut devices[random.usize(..3)];
            match random.u8(..20) {
                0 if node.hub.is_typed() => {
                    node.hub.compact(&mut author, 1, Horizon::Now).unwrap();
                    node.store(Part::Snapshot);
                }
                1 => {
                    node.hub = Hub::default();
                    node.load();
                }
                2 => {
                    let backup = std::mem::take(&mut node.hub).export(&Lives::new());
                    node.hub.import(&backup).unwrap();
                }
                3..8 => drop(node.sync(device)),
                8 => {
                    device.edit(|board| board.votes().at(9).add(1)).unwrap();
                    counted += 1;
                }
                _ => device.edit(|board| edit_board(board, &mut random)).unwrap(),
            }
        }
        (0..9).for_each(|at| drop(node.sync(&mut devices[at % 3])));
        for device in &devices {
            assert_eq!((device.status(), json!(**device)), (Status::Synced, json!(*devices[0])), "seed {seed}");
        }
        assert_eq!(devices[0].votes.get(&9).map_or(0, Counter::value), counted, "seed {seed}");
        assert_eq!(node.hub.json().to_value(), json!(*devices[0]), "seed {seed}");
    }
}

#[test]
fn device_that_was_rolled_back_keeps_both_sides_of_its_fork() {
    let (mut node, mut storage) = (Node::default(), Memory::default());
    /// Storage that claims to be the original, as a disk does after a rollback.
    struct Unnoticed(Memory);
    impl crdt::Storage for Unnoticed {
        fn load(&mut self) -> std::io::Result<Option<crdt::Loaded>> {
            Ok(self.0.load()?.map(|it| crdt::Loaded { is_original: true, ..it }))
        }
        fn append(&mut self, bytes: &[u8]) -> std::io::Result<()> {
            self.0.append(bytes)
        }
        fn replace(&mut self, bytes: &[u8]) -> std::io::Result<()> {
            self.0.replace(bytes)
        }
    }
    let add = |device: &mut Device<Unnoticed, Typed<Board>>, title: &str, budget| {
        device.edit(|board| board.order().push()?.title().set(title).and(board.budget().set(budget))).unwrap();
    };
    let mut device = device_as(Unnoticed(storage.clone()), 1);
    add(&mut device, "common", 1);
    node.sync(&mut device);
    let earlier = storage.load().unwrap().unwrap().bytes;
    add(&mut device, "lost", 2);
    node.sync(&mut device);
    storage.replace(&earlier).unwrap();
    let mut device = device_as::<_, Typed<Board>>(Unnoticed(storage), 2);
    // The clock stands still, so only a later edit wins by its timestamp. It also records the increment that it replaces.
    device.edit(|board| board.budget().add(5)).unwrap();
    add(&mut device, "new", 3);
    node.sync(&mut device);
    let mut titles: Vec<&str> = device.order.iter().map(|task| task.title.value().unwrap().as_str()).collect();
    titles.sort_unstable();
    assert_eq!(
        (device.status(), titles, device.budget.value()),
        (Status::Synced, vec!["common", "lost", "new"], Some(3))
    );
    assert_eq!(node.hub.json().to_value()["order"].as_array().unwrap().len(), 3);
}

#[test]
fn device_of_another_kind_or_type_is_refused_and_concurrent_creations_are_all_kept() {
    let is_refused = |status| matches!(status, Status::Failed(problem) if problem.kind == ProblemKind::WrongType);
    let (mut node, mut text, mut counter, mut json) =
        (Node::default(), typed::<Text>(1), typed::<Counter>(2), device(3));
    text.edit(|it| it.push("x")).unwrap();
    counter.edit(|it| it.add(2)).unwrap();
    json.edit(|it| it.set(3)).unwrap();
    node.sync(&mut text);
    node = Node { parts: vec![node.hub.snapshot()], ..Node::default() };
    node.load();
    node.sync(&mut counter);
    node.sync(&mut json);
    assert!(is_refused(counter.status()) && is_refused(json.status()));
    assert_eq!(node.hub.conflicts(&[]), ["x"]);
    // The hub refuses the edits of a device that does not know their type, and remembers the type of an emptied value.
    let (mut emptied, mut flag, storage) = (Node::default(), typed::<EwFlag>(4), Memory::default());
    flag.edit(|it| it.enable()).and(flag.edit(|it| it.disable())).unwrap();
    emptied.sync(&mut flag);
    device_as::<_, Typed<Counter>>(storage.clone(), 5).edit(|it| it.add(1)).unwrap();
    let mut unaware = device_as::<_, Untyped>(storage, 6);
    emptied.sync(&mut unaware);
    assert!(is_refused(unaware.status()) && emptied.hub.fields() == Some(json!(false)));

    let mut other_side = Node::default();
    other_side.sync(&mut json);
    other_side.sync(&mut text);
    assert!(is_refused(text.status()));
    node.parts.extend(other_side.parts);
    node.load();
    text.edit(|it| it.push("y")).unwrap();
    node.sync(&mut text);
    node.sync(&mut json);
    let mut restored = Hub::default();
    restored.import(&node.hub.export(&Lives::new())).unwrap();
    assert_eq!([text.status(), json.status()], [Status::Synced, Status::Synced]);
    assert_eq!((restored.paths_with_conflicts(), restored.conflicts(&[])), (vec![vec![]], vec![json!(3), json!("xy")]));
}

#[test]
fn edit_that_a_node_could_not_read_is_refused_and_the_deepest_other_one_syncs() {
    let (mut node, mut device) = (Node::default(), typed::<Board>(1));
    let nested = |levels| (0..levels).fold(json!(1), |inner, _| json!([inner]));
    let refusal = device.edit(|board| board.extra().set(nested(70)));
    assert_eq!(refusal, Err(crdt::hub::DeviceError::Edit(crdt::Error::TooDeep)));
    device.edit(|board| board.extra().set(nested(55))).unwrap();
    node.sync(&mut device);
    assert_eq!((device.status(), &node.hub.fields().unwrap()["extra"]), (Status::Synced, &nested(55)));
}

#[derive(Clone, Debug, PartialEq)]
struct Bid(u64);

impl<A> crdt::Payload<A> for Bid {}

impl<A: ActorBytes> PayloadBytes<A> for Bid {
    fn name(out: &mut String) {
        out.push_str("bid");
    }

    fn write(&self, to: &mut StoreWriter<A>) {
        to.varint(self.0);
    }

    fn read(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        from.varint().map(Self)
    }
}

/// A store whose encoding is written by hand, with or without the tagged one.
#[derive(Clone, Debug, Default, PartialEq)]
struct Auction<const OPTS_IN: bool> {
    bids: DotFun<ActorId, Bid>,
}

macro_rules! auction {
    ($name:ident = $opts_in:literal, $($more:item)*) => {
        type $name = Auction<$opts_in>;
        crdt::dot_store!($name<> by ActorId { bids: DotFun<ActorId, Bid> });
        impl StoreBytes for $name {
            const HAS_TREES: bool = false;
            fn name(out: &mut String) {
                out.push_str("auction");
            }
            fn write(&self, to: &mut StoreWriter<ActorId>) {
                self.bids.write(to);
            }
            fn read(from: &mut StoreReader<'_, ActorId>) -> Result<Self, DecodeError> {
                StoreBytes::read(from).map(|bids| Self { bids })
            }
            fn unload(&self, wanted: crdt::Wanted, path: &mut Vec<u8>, visit: &mut crdt::Visit<'_>) {
                self.bids.unload(wanted, path, visit);
            }
            fn load(&mut self, path: &mut Reader<'_>, record: &[u8]) -> Result<(), DecodeError> {
                self.bids.load(path, record)
            }
            $($more)*
        }
    };
}

auction!(Opaque = false,);
auction! {
    Tagged = true,
    fn write_tagged(&self, to: &mut StoreWriter<ActorId>) {
        self.bids.write_tagged(to);
    }
    fn read_tagged(from: &mut StoreReader<'_, ActorId>) -> Result<Self, DecodeError> {
        StoreBytes::read_tagged(from).map(|bids| Self { bids })
    }
}

#[test]
fn store_written_by_hand_syncs_if_it_has_the_tagged_encoding_and_is_told_so_otherwise() {
    let (mut node, mut devices) = (Node::default(), [1, 2].map(typed::<Tagged>));
    for (device, cents) in devices.iter_mut().zip([10, 11]) {
        device.edit(|it| it.field(|it| &it.bids, |it| &mut it.bids).replace(Bid(cents))).unwrap();
        node.sync(device);
    }
    let mut shown = node.hub.conflicts(&[]);
    shown.sort_by_key(Value::to_string);
    assert_eq!((devices[1].bids.len(), shown), (2, vec![json!("0a"), json!("0b")]));
    let refusal = typed::<Opaque>(3).edit(|it| it.field(|it| &it.bids, |it| &mut it.bids).replace(Bid(1)));
    assert!(refusal.unwrap_err().to_string().contains("cannot merge `auction`: implement its `write_tagged`"));
}

#[test]
#[ignore = "long: many steps"]
fn mutated_uploads_and_backups_never_make_a_hub_panic() {
    let (mut random, mut node, mut writer) = (Rng::with_seed(1), Node::default(), typed::<Board>(1));
    (0..40).for_each(|_| writer.edit(|board| edit_board(board, &mut random)).unwrap());
    let (uploads, backup) = (node.sync(&mut writer).1[0].clone(), node.hub.export(&Lives::new()));
    let mut mutated = |bytes: &[u8]| {
        let mut bytes = bytes.to_vec();
        let at = random.usize(..bytes.len());
        bytes[at] = if random.bool() { random.u8(..) } else { *random.choice(b"(),:@").unwrap() };
        bytes
    };
    let mut accepted = 0;
    for _ in 0..400 {
        let (mut node, mut subscription) = (Node::default(), Default::default());
        let (last, earlier) = uploads.split_last().unwrap();
        earlier.iter().for_each(|message| drop(node.receive(&mut subscription, message)));
        node.receive(&mut subscription, &mutated(last));
        accepted += usize::from(node.hub.json().is_object());
        let mut restored = Hub::default();
        accepted += usize::from(restored.import(&mutated(&backup)).is_ok() && restored.json().is_object());
    }
    assert!(accepted > 20, "{accepted}");
}
