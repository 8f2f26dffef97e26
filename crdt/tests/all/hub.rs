//! A hub with devices, in memory: what it accepts, what that costs, and that no upload can harm it.

#![allow(clippy::unwrap_used, reason = "a test may stop at what should not be")]

mod checked;
mod deletion;
mod holders;
mod initial;
mod map_records;
mod removed;
mod split;
mod tree;
mod typed;

use causal::{ActorBytes as _, Minter};
use crdt::hub::{
    Author, Content, Device, Hub, Lives, Opening, Part, ProblemKind, Request, Review, Status, Subscription, Task,
};
use crdt::prelude::*;
use crdt::{Memory, Replica};
use serde_json::json;

/// A node with one document, which is stored as its parts.
#[derive(Default)]
pub(crate) struct Node {
    pub(crate) hub: Hub,
    pub(crate) parts: Vec<Vec<u8>>,
    pub(crate) author: Author,
    /// Whether the token of the connected device may only read.
    is_read_only: bool,
    check: Option<Check>,
    /// What the function writes after it has accepted an edit, given the document.
    rewrite: Option<Rewrite>,
}

const NOW_MS: u64 = 1_800_000_000_000;

type Rewrite = fn(&serde_json::Value, &mut Edit<'_, Json>) -> Result<(), crdt::Error<ActorId>>;

/// A bucket's function. It returns the answer that refuses an upload.
type Check = fn(&Review) -> Option<Vec<u8>>;

impl Node {
    pub(crate) fn store(&mut self, part: Part) {
        match part {
            Part::Changes(part) => self.parts.push(part),
            Part::Snapshot => self.parts = vec![self.hub.snapshot()],
            _ => {}
        }
    }

    pub(crate) fn load(&mut self) {
        self.hub.load(&self.parts.iter().map(Vec::as_slice).collect::<Vec<_>>()).unwrap();
    }

    fn receive(&mut self, subscription: &mut Subscription, message: &[u8]) -> Vec<Vec<u8>> {
        let mut answers = Vec::new();
        match Opening::of(message) {
            Ok(Some(Opening::Open(_, opened))) => {
                *subscription = opened;
                if self.is_read_only {
                    subscription.set_read_only();
                }
            }
            _ => match subscription.receive(message) {
                Ok(Task::Push(_)) if self.is_read_only => {
                    answers.push(ProblemKind::Forbidden.because("read only").to_message());
                }
                Ok(Task::Push(push)) => {
                    let answer = self.push(&Request::from_bytes(&push).unwrap());
                    answers = subscription.answered(&answer);
                }
                Ok(_) => {}
                Err(problem) => answers.push(problem.to_message()),
            },
        }
        [answers, self.pull(subscription)].concat()
    }

    fn push(&mut self, request: &Request<'_>) -> Vec<u8> {
        let stored = self.parts.clone();
        let outcome = match self.check {
            None => self.push_unchecked(request),
            Some(check) => {
                request.edits().iter().map(|edit| self.push_checked(&request.of_edit(edit), check)).collect()
            }
        };
        outcome.map(|answers: Vec<Vec<u8>>| answers.concat()).unwrap_or_else(|answer| {
            self.parts = stored;
            self.load();
            answer
        })
    }

    fn push_unchecked(&mut self, request: &Request<'_>) -> Result<Vec<Vec<u8>>, Vec<u8>> {
        let (part, answer) = self.hub.push(request).map_err(|problem| problem.to_answer())?;
        let repair = self.hub.repair(&mut self.author, NOW_MS).unwrap();
        self.store(part.and(repair));
        Ok(vec![answer])
    }

    fn push_checked(&mut self, request: &Request<'_>, check: Check) -> Result<Vec<u8>, Vec<u8>> {
        let reviewed = self.hub.push_for_review(request, &mut self.author, NOW_MS);
        let (part, answer, review) = reviewed.map_err(|problem| problem.to_answer())?;
        self.store(part);
        if let Some(refusal) = (!review.is_empty()).then(|| check(&review)).flatten() {
            return Err(refusal);
        }
        if let Some((rewrite, checked)) = self.rewrite.zip(self.hub.checked()) {
            let shown = self.hub.json().to_value();
            let change = |root: &mut Edit<'_, Json>| rewrite(&shown, root).and_then(|()| checked.complete(root));
            let part = self.hub.edit(&mut self.author, NOW_MS + 1_000, change).unwrap();
            self.store(part);
        }
        self.hub.end_check();
        Ok(answer)
    }

    fn pull(&self, subscription: &mut Subscription) -> Vec<Vec<u8>> {
        let answer =
            self.hub.pull(&Request::from_bytes(&subscription.pull()).unwrap(), &Lives::from([vec![1]]), 1 << 22);
        subscription.answered(&answer.unwrap_or_else(|problem| problem.to_answer()))
    }

    /// Connects a device, and returns all messages up and down until both are silent.
    pub(crate) fn sync(
        &mut self,
        device: &mut Device<impl crdt::Storage, impl Content>,
    ) -> (Subscription, [Vec<Vec<u8>>; 2]) {
        device.connect(b"k");
        let mut subscription = Subscription::default();
        let messages = self.carry(device, &mut subscription);
        (subscription, messages)
    }

    fn carry(
        &mut self,
        device: &mut Device<impl crdt::Storage, impl Content>,
        subscription: &mut Subscription,
    ) -> [Vec<Vec<u8>>; 2] {
        let [mut up, mut down] = [Vec::new(), Vec::new()];
        loop {
            let sent = device.poll();
            if sent.is_empty() {
                return [up, down];
            }
            for message in &sent {
                down.extend(self.receive(subscription, message).into_iter().inspect(|it| device.receive(it)));
            }
            up.extend(sent);
        }
    }
}

fn device_in(storage: Memory, number: u8) -> Device<Memory> {
    device_as(storage, number)
}

fn device_as<T: crdt::Storage, C: Content>(storage: T, number: u8) -> Device<T, C> {
    let mut secrets = (0..).map(move |drawn| u128::from_le_bytes([number; 16]) ^ drawn);
    Device::open_as(storage, || 1_800_000_000_000, move || Ok(secrets.next().unwrap().to_le_bytes())).unwrap()
}

fn device(number: u8) -> Device<Memory> {
    device_in(Memory::default(), number)
}

fn bytes(messages: &[Vec<u8>]) -> usize {
    messages.iter().map(Vec::len).sum()
}

/// The actor of a device, from the first change that it uploads.
fn actor_in(up: &[Vec<u8>]) -> ActorId {
    ActorId::read(&mut causal::Reader::new(&up.iter().find(|it| it[0] == 4).unwrap()[1..])).unwrap()
}

/// An upload of an actor's first change.
fn first_change(actor: ActorId, delta: &[u8]) -> Vec<u8> {
    let mut upload = vec![4];
    actor.write(&mut upload);
    [upload, vec![0; 11], vec![u8::try_from(delta.len()).unwrap()], delta.to_vec()].concat()
}

#[test]
fn device_cannot_upload_edits_as_an_actor_it_has_not_proved() {
    let (mut node, mut victim, mut other) = (Node::default(), device(1), device(2));
    victim.edit(|doc| doc.key("a").set(1)).unwrap();
    other.edit(|doc| doc.key("b").set(1)).unwrap();
    let (victim, own) = (actor_in(&node.sync(&mut victim).1[0]), actor_in(&Node::default().sync(&mut other).1[0]));
    let forged = |actor, edits| {
        let mut replica = Replica::<Json>::new(Minter::once(actor));
        (0..edits).map(|_| replica.edit(|doc| doc.set("forged")).unwrap().to_bytes()).last().unwrap()
    };
    let uploads = [
        (first_change(ActorId(7), &forged(ActorId(7), 1)), ProblemKind::Forbidden),
        (first_change(own, &forged(victim, 1)), ProblemKind::Forbidden),
        (first_change(own, &forged(victim, 9)), ProblemKind::Missing),
        (
            [first_change(own, &forged(own, 1)), first_change(own, b"x")[1..].to_vec()].concat(),
            ProblemKind::ActorReused,
        ),
        (first_change(own, b"no delta"), ProblemKind::Invalid),
    ];
    for (upload, kind) in uploads {
        let mut subscription = node.sync(&mut device(3)).0;
        node.receive(&mut subscription, &[&[2], &[2; 16][..]].concat());
        assert_eq!(node.receive(&mut subscription, &upload)[0][..2], [5, kind as u8]);
        assert_eq!(node.hub.json().to_value(), json!({"a": 1}));
    }
}

#[test]
#[ignore = "long: many steps"]
fn keystroke_upload_is_small_and_catch_up_sends_only_missed_edits() {
    let (mut node, mut writer, mut reader) = (Node::default(), device(1), device(2));
    let words: String = (0..100_000_u32).map(|n| format!("{} ", n.wrapping_mul(2_654_435_761))).collect();
    writer.edit(|doc| doc.key("note").set_text(&words)).unwrap();
    let mut subscription = node.sync(&mut writer).0;
    assert!(bytes(&node.sync(&mut reader).1[1]) > 100_000);
    for at in 0..10 {
        writer.edit(|doc| doc.key("note").text().insert(50_000 + at, "x")).unwrap();
        // A handle and a WebSocket header add 8 bytes.
        assert!(bytes(&node.carry(&mut writer, &mut subscription)[0]) + 8 <= 100);
    }
    assert!(node.sync(&mut reader).1.iter().all(|messages| bytes(messages) < 1_000));
    // Without the history, a digest finds out what is missing.
    writer.edit(|doc| doc.key("n").add(1)).unwrap();
    node.sync(&mut writer);
    node = Node { parts: vec![node.hub.snapshot()], ..Node::default() };
    node.load();
    assert!(node.sync(&mut reader).1.iter().all(|messages| bytes(messages) < 1_000));
    assert_eq!((reader.status(), reader.to_value()), (Status::Synced, writer.to_value()));
}

#[test]
fn a_patch_is_refused_by_a_node_that_is_behind_the_digest() {
    let (mut node, mut writer) = (Node::default(), device(1));
    writer.edit(|doc| doc.key("first").set(1)).unwrap();
    let mut subscription = node.sync(&mut writer).0;
    // The history does not keep an edit of this size.
    writer.edit(|doc| doc.key("large").set("x".repeat(5_000_000))).unwrap();
    writer.edit(|doc| doc.remove("large")).unwrap();
    for message in writer.poll() {
        node.receive(&mut subscription, &message).iter().for_each(|it| writer.receive(it));
    }
    let mut behind = Node::default();
    behind.carry(&mut writer, &mut subscription);
    assert!(
        behind.parts.is_empty() && matches!(writer.status(), Status::Failed(it) if it.kind == ProblemKind::Missing)
    );
}

#[test]
fn node_uses_a_new_actor_after_its_edit_was_rolled_back() {
    let (mut node, mut author, mut witness) = (Node::default(), Author::default(), device(1));
    let mut add = |node: &mut Node, amount| {
        let part = node.hub.edit(&mut author, 1, |doc| doc.add(amount)).unwrap();
        node.store(part);
    };
    add(&mut node, 1);
    add(&mut node, 10);
    node.sync(&mut witness);
    let lost = node.parts.pop();
    node.load();
    add(&mut node, 100);
    node.parts.extend(lost);
    node.load();
    node.sync(&mut witness);
    assert_eq!([node.hub.json().to_value(), witness.to_value()], [111, 111]);
}

#[test]
fn nodes_sent_different_edits_under_one_dot_converge_and_keep_other_edits() {
    let sides = [(); 2].map(|()| Node::default()).into_iter().zip([2, 3]).map(|(mut node, number)| {
        for (mut device, key) in [(device(1), "twin"), (device(number), "own")] {
            device.edit(|doc| doc.key(format!("{key}{number}")).set(true)).unwrap();
            node.sync(&mut device);
        }
        node
    });
    let sides: Vec<Node> = sides.collect();
    let changes = sides.iter().flat_map(|node| node.parts.clone()).collect();
    for parts in [changes, sides.iter().map(|node| node.hub.snapshot()).collect()] {
        let mut merged = Node { parts, ..Node::default() };
        merged.load();
        let value = merged.hub.json().to_value();
        assert!(value["own2"] == true && value["own3"] == true && value.as_object().unwrap().len() == 3, "{value}");
    }
}

#[test]
fn float_increments_add_up_survive_a_restart_and_can_be_undone() {
    let (mut node, storage) = (Node::default(), Memory::default());
    let (mut one, mut other) = (device_in(storage.clone(), 1), device(2));
    one.edit(|doc| doc.set(json!({"n": 1, "tiny": 0}))).unwrap();
    for device in [&mut one, &mut other] {
        node.sync(device);
    }
    one.edit(|doc| doc.key("n").add_float(0.25).and(doc.key("tiny").add_float(1e-30))).unwrap();
    other.edit(|doc| doc.key("n").add_float(0.5)).unwrap();
    node.sync(&mut other);
    node.sync(&mut one);
    assert_eq!(device_in(storage, 3).to_value(), json!({"n": 1.75, "tiny": 1e-30}));
    assert!(one.undo().unwrap());
    assert_eq!(one.to_value(), json!({"n": 1.5, "tiny": 0}));
}

/// Makes a random change to the root, or up to three levels below it.
fn change(doc: &mut crdt::Edit<'_, Json>, depth: u8, random: &mut fastrand::Rng) -> Result<(), crdt::Error<ActorId>> {
    let (one, other) = (random.usize(..2), random.usize(..3));
    match random.u8(..11) {
        0..8 if depth > 0 => change(&mut doc.key((other / 2).to_string()), depth - 1, random),
        _ if depth > 0 => change(&mut doc.index(one)?, depth - 1, random),
        0 => doc.text().splice(Unit::Char, one.min(other)..other, "ab"),
        1 => doc.text().push("cde"),
        2 => doc.array().insert(other)?.set(json!({"0": [one]})),
        3 => doc.array().move_to(one, other),
        4 => doc.array().remove(other),
        5 => doc.array().push()?.set_text("t"),
        6 => doc.add_float(0.5),
        7 => doc.add(1),
        8 => doc.set(json!([1, "s", {}])),
        9 => doc.set(one),
        _ => doc.remove(one.to_string()),
    }
}

/// The checks of uploads must never hold up an honest device, whether it sends its changes or a patch.
#[test]
fn random_edits_of_honest_devices_are_never_refused() {
    for seed in seeds::range(1_000) {
        let (mut random, mut node, mut devices) =
            (fastrand::Rng::with_seed(seed), Node::default(), [1, 2, 3].map(device));
        for _ in 0..random.usize(..60) {
            let device = &mut devices[random.usize(..3)];
            match random.u8(..40) {
                0..7 => _ = device.undo().unwrap(),
                7..10 => _ = device.redo().unwrap(),
                10..18 => _ = node.sync(device),
                // It pushes the earlier changes out of the histories.
                18 if seed % 4 == 0 => {
                    let bytes = if seed % 16 == 0 { 4_200_000 } else { 300_000 };
                    device.edit(|doc| doc.key("large").set("x".repeat(bytes))).unwrap();
                    device.without_undo().edit(|doc| doc.remove("large")).unwrap();
                }
                19 => {
                    node = Node { parts: vec![node.hub.snapshot()], ..Node::default() };
                    node.load();
                }
                _ => {
                    let depths = [0, 1, 1, 1, 1, 2, 2, 3];
                    let mut one = |doc: &mut crdt::Edit<'_, Json>| change(doc, depths[random.usize(..8)], &mut random);
                    _ = device.edit(|doc| (0..=seed % 3).try_for_each(|_| one(doc)));
                }
            }
        }
        for at in [0, 1, 2, 1, 0] {
            node.sync(&mut devices[at]);
        }
        for device in &devices {
            assert_eq!(
                (device.status(), device.to_value()),
                (Status::Synced, node.hub.json().to_value()),
                "seed {seed}"
            );
        }
    }
}

/// Whatever a hub accepts, it can store and load, and other devices can merge.
#[test]
fn mutated_uploads_are_refused_or_merge_on_all_devices() {
    let seeds = seeds::count(1_000);
    let mut accepted = 0;
    for seed in seeds::range(1_000) {
        let (mut random, mut node, mut honest, mut hostile) =
            (fastrand::Rng::with_seed(seed), Node::default(), device(1), device(2));
        honest
            .edit(|doc| doc.set(json!({"list": [1, [2], {"k": 3}], "n": 1})).and(doc.key("text").set_text("abc")))
            .unwrap();
        node.sync(&mut honest);
        let (parts, mut subscription) = (node.parts.clone(), node.sync(&mut hostile).0);
        let edit = |device: &mut Device<Memory>, kind| {
            let _ = device.edit(|doc| match kind {
                0 => doc.key("text").text().splice(Unit::Char, 1..2, "xy"),
                1 => doc.key("list").array().move_to(0, 2),
                2 => doc.key("list").array().insert(1)?.set(json!([true])),
                3 => doc.key("list").array().remove(1),
                4 => doc.key("n").add_float(0.5).and(doc.key("n").set(2)),
                _ => doc.key("text").set(json!({})),
            });
        };
        edit(&mut hostile, random.u8(..6));
        for mut message in hostile.poll() {
            for _ in 0..if message[0] == 4 { random.usize(1..3) } else { 0 } {
                let at = random.usize(1..message.len());
                message[at] =
                    [random.u8(..), random.u8(..8), message[at] ^ 1, message[at].wrapping_add(2)][random.usize(..4)];
            }
            node.receive(&mut subscription, &message);
        }
        accepted += u64::from(node.parts != parts);
        edit(&mut honest, random.u8(..6));
        node.sync(&mut honest);
        let (value, exported) = (node.hub.json().to_value(), node.hub.export(&Lives::new()));
        assert_eq!((honest.status(), &honest.to_value()), (Status::Synced, &value), "seed {seed}");
        Hub::default().import(&exported).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        for parts in [node.parts.clone(), vec![node.hub.snapshot()]] {
            let (mut loaded, mut fresh) = (Node { parts, ..Node::default() }, device(3));
            loaded.load();
            loaded.sync(&mut fresh);
            assert_eq!((fresh.status(), &fresh.to_value()), (Status::Synced, &value), "seed {seed}");
        }
    }
    if seeds::are_full() {
        assert!((seeds / 20..seeds / 2).contains(&accepted), "{accepted}");
    }
}

#[test]
fn device_reports_edits_that_the_node_has_lost_and_uploads_them_after_reconnecting() {
    let (mut node, mut reader, mut author) = (Node::default(), device(1), Author::default());
    for value in ["backed up", "lost"] {
        let part = node.hub.edit(&mut author, 1, |doc| doc.set(value)).unwrap();
        node.store(part);
    }
    let is_missing =
        |it: &Device<Memory>| matches!(it.status(), Status::Failed(why) if why.kind == ProblemKind::Missing);
    let mut subscription = node.sync(&mut reader).0;
    node.parts.pop();
    node.load();
    node.pull(&mut subscription).iter().for_each(|message| reader.receive(message));
    assert!(is_missing(&reader));
    node.sync(&mut reader);
    node.load();
    assert_eq!((reader.status(), node.hub.json().to_value()), (Status::Synced, json!("lost")));
}

#[test]
#[ignore = "long: many steps"]
fn device_uploads_edits_made_under_a_thousand_actors() {
    let (mut node, mut bytes) = (Node::default(), Memory::default());
    for start in 0..1_100_u128 {
        let mut device = Device::open(Copied(&mut bytes), || 1, move || Ok(start.to_le_bytes())).unwrap();
        device.edit(|doc| doc.add(1)).unwrap();
    }
    node.sync(&mut device_in(bytes, 255));
    assert_eq!(node.hub.json().to_value(), json!(1_100));
}

/// A storage that always looks like a copy, so that each start takes a new actor.
struct Copied<'m>(&'m mut Memory);

impl crdt::Storage for Copied<'_> {
    fn load(&mut self) -> std::io::Result<Option<crdt::Loaded>> {
        Ok(self.0.load()?.map(|loaded| crdt::Loaded { is_original: false, ..loaded }))
    }

    fn append(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.0.append(bytes)
    }

    fn replace(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.0.replace(bytes)
    }
}

#[test]
fn device_rebases_its_edits_after_their_anchors_were_compacted() {
    let (mut node, mut author, mut phone) = (Node::default(), Author::default(), device(1));
    let list: Vec<_> = [json!({"n": 1})].into_iter().chain(vec![json!({"n": "secret"}); 40]).collect();
    phone.edit(|doc| doc.key("list").set(list)).unwrap();
    node.sync(&mut phone);
    phone.edit(|doc| doc.key("list").array().push()?.set(3).and(doc.key("count").add(1))).unwrap();
    node.hub.edit(&mut author, 1, |doc| (0..40).try_for_each(|_| doc.key("list").array().remove(1))).unwrap();
    node.hub.compact(&mut author, 2, crdt::hub::Horizon::Now).unwrap();
    node.store(Part::Snapshot);
    node.load();
    let [up, _] = node.sync(&mut phone).1;
    assert!(up.contains(&vec![9]), "it has asked for the whole document");
    let expected = json!({"list": [{"n": 1}, 3], "count": 1});
    assert_eq!(
        (phone.status(), phone.to_value(), node.hub.json().to_value()),
        (Status::Synced, expected.clone(), expected)
    );
    let [_, down] = node.sync(&mut device(2)).1;
    assert!(!down.iter().chain(&node.parts).any(|bytes| bytes.windows(6).any(|it| it == b"secret")));
}

/// This is why a node takes a new actor after a restart, although each one takes room in the document.
#[test]
fn nodes_that_share_an_actor_lose_an_edit() {
    let members_after = |actors: [u64; 2]| {
        let mut peer = Node::default();
        for (actor, member) in actors.into_iter().zip(["before the disk was rolled back", "after that"]) {
            let mut hub = Hub::default();
            let mut author = Author::resume(ActorId(actor), &hub);
            peer.store(hub.edit(&mut author, 1, |doc| doc.key(member).set(true)).unwrap());
        }
        peer.load();
        peer.hub.json().to_value().as_object().unwrap().len()
    };
    assert_eq!([members_after([1, 2]), members_after([1, 1])], [2, 1]);
}

#[test]
fn twins_of_one_actor_both_keep_their_edits() {
    let twin = |last: u8| {
        let mut draws = 0;
        let random = move || {
            draws += 1;
            Ok([if draws == 1 { 1 } else { last + draws }; 16])
        };
        let mut twin = Device::open(Memory::default(), || 1_800_000_000_000, random).unwrap();
        twin.edit(|doc| doc.key("list").array().push()?.set(0).and(doc.key("count").add(1))).unwrap();
        twin
    };
    let (mut node, mut twins) = (Node::default(), [twin(10), twin(20)]);
    for (number, twin) in (1..).zip(&mut twins) {
        node.sync(twin);
        twin.edit(|doc| doc.key("list").array().push()?.set(number).and(doc.key("count").add(10 * number))).unwrap();
    }
    [0, 1, 0].into_iter().for_each(|at| drop(node.sync(&mut twins[at])));
    let stored = node.hub.json().to_value();
    assert!(twins.iter().all(|twin| twin.status() == Status::Synced && twin.to_value() == stored));
    assert_eq!((&stored["count"], stored["list"].as_array().unwrap().len()), (&json!(31), 3));
}

#[test]
fn creation_cannot_be_undone() {
    let mut phone = device(1);
    phone.create(|doc| doc.key("title").set("Milk").map_err(crdt::hub::DeviceError::from)).unwrap();
    phone.edit(|doc| doc.key("done").set(true)).unwrap();
    assert_eq!([phone.undo(), phone.undo()], [Ok(true), Ok(false)]);
    assert_eq!(phone.to_value(), json!({"title": "Milk"}));
}

#[test]
fn unsent_edits_are_counted_across_restarts() {
    let storage = Memory::default();
    let mut phone = device_in(storage.clone(), 1);
    (0..2).for_each(|_| phone.edit(|doc| doc.add(1)).unwrap());
    assert_eq!(phone.unsent(), 2);
    Node::default().sync(&mut phone);
    phone.save().unwrap();
    phone.edit(|doc| doc.add(1)).unwrap();
    drop(phone);
    assert_eq!(device_in(storage, 2).unsent(), 1);
}

/// Storage that tabs share: its bytes, and how often they were replaced.
#[derive(Clone, Default)]
struct Shared(std::rc::Rc<std::cell::RefCell<(Vec<u8>, usize)>>);

impl crdt::Storage for Shared {
    fn load(&mut self) -> std::io::Result<Option<crdt::Loaded>> {
        let bytes = self.0.borrow().0.clone();
        Ok((!bytes.is_empty()).then_some(crdt::Loaded { bytes, is_original: true }))
    }

    fn append(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.0.borrow_mut().0.extend(bytes);
        Ok(())
    }

    fn replace(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.0.replace_with(|(_, replaced)| (bytes.to_vec(), *replaced + 1));
        Ok(())
    }
}

/// A holder of shared storage that edits outside its turns, and keeps a view from events.
struct Tab {
    device: Device<Shared>,
    storage: Shared,
    /// The length of the storage and the number of its replacements, at the end of the last turn.
    seen: (usize, usize),
    events: std::sync::mpsc::Receiver<ChangeEvent>,
    view: serde_json::Value,
}

impl Tab {
    fn load(storage: &Shared, seed: u64) -> Device<Shared> {
        let (mut random, mut now_ms) = (fastrand::Rng::with_seed(seed), (1_800_000_000_000..).step_by(2_000));
        Device::open(storage.clone(), move || now_ms.next().unwrap(), move || Ok(random.u128(..).to_le_bytes()))
            .unwrap()
    }

    fn open(storage: &Shared, seed: u64) -> Self {
        let (mut device, (bytes, replaced)) = (Self::load(storage, seed), storage.0.borrow().clone());
        device.defer_edits();
        let (events, view, seen) = (device.subscribe(), device.to_value(), (bytes.len(), replaced));
        Self { device, storage: storage.clone(), seen, events, view }
    }

    fn turn(&mut self, node: Option<&mut Node>, seed: u64) {
        let (bytes, replaced) = self.storage.0.borrow().clone();
        let unread = bytes.get(self.seen.0..).filter(|_| replaced == self.seen.1);
        if !unread.is_some_and(|unread| unread.is_empty() || self.device.follow(unread)) {
            assert_eq!(self.device.take_over(Self::load(&self.storage, seed)), Ok(true));
        }
        node.into_iter().for_each(|node| drop(node.sync(&mut self.device)));
        self.device.store().unwrap();
        self.seen = (self.storage.0.borrow().0.len(), self.storage.0.borrow().1);
        assert!(self.events.try_iter().all(|event| event.apply_to(&mut self.view)));
        assert_eq!(self.view, self.device.to_value());
    }
}

#[test]
fn tabs_that_edit_outside_their_turns_lose_and_double_nothing() {
    for seed in seeds::range(150) {
        let (mut random, storage, mut node) = (fastrand::Rng::with_seed(seed), Shared::default(), Node::default());
        let mut tabs = [(); 3].map(|()| Tab::open(&storage, random.u64(..)));
        let (mut phone, mut edits) = (device(1), Vec::new());
        for step in 0..60_u8 {
            let letter = char::from(b'A' + step);
            let (tab, padding) = (&mut tabs[random.usize(..3)], if random.u8(..8) == 0 { 30_000 } else { 0 });
            let noise: String = std::iter::repeat_with(|| random.alphanumeric()).take(padding).collect();
            let edit = |doc: &mut Edit<'_, Json>| {
                doc.key("padding").set(noise).and(doc.key("count").add(1))?;
                doc.key("text").text().insert(0, &letter.to_string())?;
                doc.key("log").array().push()?.set(letter.to_string())
            };
            match random.u8(..10) {
                0..4 => edits.push(tab.device.edit(edit).map(|()| letter).unwrap()),
                4 => edits.push(phone.edit(edit).map(|()| letter).unwrap()),
                5 => drop(node.sync(&mut phone)),
                6 => tab.turn(Some(&mut node), random.u64(..)),
                _ => tab.turn(None, random.u64(..)),
            }
        }
        for _ in 0..2 {
            tabs.iter_mut().for_each(|tab| tab.turn(Some(&mut node), random.u64(..)));
            node.sync(&mut phone);
        }
        let stored = node.hub.json().to_value();
        let log = stored["log"].as_array().unwrap().iter().map(|it| it.as_str().unwrap()).collect::<String>();
        for letters in [&log, stored["text"].as_str().unwrap()] {
            let mut letters: Vec<char> = letters.chars().collect();
            letters.sort_unstable();
            assert_eq!((&letters, &stored["count"]), (&edits, &json!(edits.len())), "seed {seed}");
        }
        assert!(tabs.iter().all(|tab| tab.view == stored && tab.device.status() == Status::Synced), "seed {seed}");
        assert_eq!(Tab::load(&storage, 0).to_value(), stored, "seed {seed}");
    }
}

#[test]
fn deferred_edits_are_discarded_if_another_tab_has_reset_the_document() {
    let storage = Shared::default();
    let mut one = Tab::open(&storage, 1);
    one.device.edit(|doc| doc.set(1)).and(one.device.store()).unwrap();
    Tab::open(&storage, 2).device.reset().unwrap();
    one.device.edit(|doc| doc.set(2)).unwrap();
    assert_eq!((one.device.take_over(Tab::load(&storage, 3)), one.device.to_value()), (Ok(false), json!(null)));
}

#[test]
fn deletion_is_not_sent_while_its_lives_cannot_be_stored() {
    for is_full in [false, true] {
        let disk = crate::app::Disk::default();
        let mut device = device_as::<_, Json>(disk.clone(), 1);
        device.delete().unwrap();
        device.connect(b"k");
        let opening = device.poll().remove(0);
        *disk.room.lock().unwrap() = is_full.then_some(0);
        for answer in Node::default().receive(&mut Subscription::default(), &opening) {
            device.receive(&answer);
        }
        assert_eq!(device.poll().is_empty(), is_full);
    }
}
