//! Deletions by devices: a hub knows whether one removes edits that it has not seen, and a device with a copy can undo it.

use std::collections::{BTreeMap, BTreeSet};

use crdt::Memory;
use crdt::hub::{
    Content, Device, Horizon, Lives, Opening, Part, ProblemKind, Request, Status, Subscription, Task, Typed,
};
use crdt::prelude::*;
use fastrand::Rng;
use serde_json::json;

use crate::hub::{NOW_MS, Node, Shared, Tab, device, device_as};

/// A key that holds one document after another, as the server's does.
#[derive(Default)]
struct Key {
    node: Node,
    /// That of the present document, if there is one.
    lives: Lives,
    creations: u8,
    /// For each deletion that has arrived, whether the hub had edits that it had not seen.
    verdicts: Vec<bool>,
    refuses_deletions: bool,
}

impl Key {
    fn push(&mut self, request: &Request<'_>) -> Vec<u8> {
        if !request.lives().is_subset(&self.lives) {
            return Request::deleted();
        }
        if request.deletes() {
            self.verdicts.push(self.node.hub.has_edits_unseen_by(request));
            if self.refuses_deletions {
                return ProblemKind::Forbidden.because("the backend has refused the edit: keep it").to_answer();
            }
            self.remove();
            return Vec::new();
        }
        if self.lives.is_empty() {
            assert!(request.creates());
            self.creations += 1;
            self.lives.insert(vec![self.creations]);
        }
        self.node.push(request)
    }

    fn remove(&mut self) {
        self.node = Node::default();
        self.lives.clear();
    }

    fn pull(&self, request: &Request<'_>) -> Vec<u8> {
        if !request.lives().is_subset(&self.lives) {
            return Request::deleted();
        }
        self.node.hub.pull(request, &self.lives, 1 << 22).unwrap_or_else(|problem| problem.to_answer())
    }

    /// Connects a device until both are silent.
    fn sync(&mut self, device: &mut Device<impl crdt::Storage, impl Content>) {
        device.connect(b"k");
        let mut subscription = Subscription::default();
        loop {
            let messages = device.poll();
            if messages.is_empty() {
                return;
            }
            for message in messages {
                let mut answers = Vec::new();
                if let Some(Opening::Open(_, opened)) = Opening::of(&message).unwrap() {
                    subscription = opened;
                } else if let Task::Push(push) = subscription.receive(&message).unwrap() {
                    answers = subscription.answered(&self.push(&Request::from_bytes(&push).unwrap()));
                }
                let pulled = self.pull(&Request::from_bytes(&subscription.pull()).unwrap());
                answers.extend(subscription.answered(&pulled));
                for answer in answers {
                    device.receive(&answer);
                }
            }
        }
    }
}

/// Adds a member with this name. So a value shows which edits it has.
type Mark<C> = fn(&mut Edit<'_, <C as Content>::Value>, String) -> Result<(), EditError>;

fn marks_in(value: &serde_json::Value) -> BTreeSet<String> {
    value.as_object().into_iter().flat_map(|members| members.keys().cloned()).collect()
}

/// Lets three devices edit, delete, undelete, sync and restart. Returns how often each outcome was checked.
fn run<C: Content>(seed: u64, mark: Mark<C>) -> [usize; 3] {
    let mut random = Rng::with_seed(seed);
    let mut key = Key::default();
    let storages = [(); 3].map(|()| Memory::default());
    let mut devices = [0, 1, 2].map(|at| device_as::<_, C>(storages[at].clone(), at as u8));
    // For each device whose deletion is unsent: the edits that it had seen.
    let mut seen = BTreeMap::new();
    let [mut unseen, mut harmless, mut undeleted] = [0; 3];
    for step in 3..90_u8 {
        let at = random.usize(..3);
        let device = &mut devices[at];
        let is_deleted = device.status() == Status::Deleted;
        match random.u8(..12) {
            0..4 if is_deleted => {
                let value = device.to_json();
                let has_copy = device.has_edits();
                assert_eq!(device.undelete(), Ok(has_copy), "seed {seed}");
                if !has_copy {
                    device.reset().unwrap();
                    continue;
                }
                if random.bool() {
                    *device = device_as(storages[at].clone(), step);
                }
                assert!(device.unsent() > 0 && device.status() == Status::Offline, "seed {seed}");
                assert!(device.rejected().is_empty(), "seed {seed}");
                let mut all = marks_in(&key.node.hub.json().to_value());
                all.extend(marks_in(&value));
                key.sync(device);
                assert_eq!((device.status(), device.unsent()), (Status::Synced, 0), "seed {seed}");
                assert_eq!(marks_in(&device.to_json()), all, "seed {seed}");
                assert_eq!(key.node.hub.json().to_value(), device.to_json(), "seed {seed}");
                undeleted += 1;
            }
            0..4 if !seen.contains_key(&at) => device.edit(|root| mark(root, step.to_string())).unwrap(),
            4 if !is_deleted && device.has_edits() => {
                seen.insert(at, marks_in(&device.to_json()));
                device.delete().unwrap();
            }
            // A repetition must not forget what the first has seen.
            4 | 5 if seen.contains_key(&at) => device.delete().unwrap(),
            6 => *device = device_as(storages[at].clone(), step),
            7 if !is_deleted && !seen.contains_key(&at) => {
                key.sync(device);
                if device.status() == Status::Synced && device.has_edits() && random.bool() {
                    device.delete().unwrap();
                    if random.bool() {
                        device.delete().unwrap();
                    }
                    *device = device_as(storages[at].clone(), step);
                    key.sync(device);
                    assert_eq!(key.verdicts.pop(), Some(false), "seed {seed}");
                    harmless += 1;
                }
            }
            _ => {
                let stored = marks_in(&key.node.hub.json().to_value());
                key.sync(device);
                let seen = seen.remove(&at);
                if let Some(verdict) = key.verdicts.pop()
                    && !stored.is_subset(&seen.unwrap())
                {
                    assert!(verdict, "seed {seed}");
                    unseen += 1;
                }
            }
        }
    }
    [unseen, harmless, undeleted]
}

fn check_random_runs<C: Content>(mark: Mark<C>) {
    let runs: Vec<_> = seeds::range(100).map(|seed| run::<C>(seed, mark)).collect();
    for outcome in 0..3 {
        let has_met = runs.iter().any(|counts| counts[outcome] > 0);
        assert!(has_met || !seeds::are_full(), "no run has had outcome {outcome}");
    }
}

#[test]
fn hub_knows_unseen_edits_of_random_deletions_and_undelete_brings_back_all_of_a_json_document() {
    check_random_runs::<Json>(|root, name| root.key(name).set(json!({"list": [1, 2]})));
}

#[test]
fn hub_knows_unseen_edits_of_random_deletions_and_undelete_brings_back_all_of_a_typed_document() {
    check_random_runs::<Typed<Map<String, Text>>>(|root, name| root.at(name).insert(0, "text"));
}

#[test]
fn refused_deletion_gets_the_whole_document_back() {
    for is_edited in [false, true] {
        let mut key = Key { refuses_deletions: true, ..Key::default() };
        let [mut deleter, mut editor] = [1, 2].map(device);
        deleter.edit(|doc| doc.set(json!({"title": "Call", "list": [1]}))).unwrap();
        key.sync(&mut deleter);
        key.sync(&mut editor);
        deleter.delete().unwrap();
        if is_edited {
            editor.edit(|doc| doc.key("done").set(true)).unwrap();
            key.sync(&mut editor);
        }
        key.sync(&mut deleter);
        assert_eq!(key.verdicts, [is_edited]);
        assert_eq!((deleter.status(), deleter.to_value()), (Status::Synced, editor.to_value()));
        assert_eq!(deleter.rejected().len(), 1);
    }
}

#[test]
fn deletion_has_not_seen_an_edit_that_its_rolled_back_device_had_uploaded() {
    let mut key = Key::default();
    // Both are the same device, before and after a rollback of its storage.
    let [mut before, mut after] = [1, 1].map(device);
    for device in [&mut before, &mut after] {
        device.edit(|doc| doc.key("first").set(1)).unwrap();
        key.sync(device);
    }
    before.edit(|doc| doc.key("saved").set(1)).unwrap();
    key.sync(&mut before);
    after.edit(|doc| doc.key("other").set(1)).unwrap();
    after.delete().unwrap();
    key.sync(&mut after);
    assert_eq!((key.verdicts, after.status()), (vec![true], Status::Deleted));
}

#[test]
fn reader_undeletes_a_document_that_a_node_has_edited_and_compacted() {
    let mut key = Key::default();
    let [mut writer, mut reader] = [1, 2].map(device);
    writer.edit(|doc| doc.set(json!({"list": [1, 2, 3]}))).unwrap();
    key.sync(&mut writer);
    let Node { hub, author, .. } = &mut key.node;
    hub.edit(author, NOW_MS, |doc| doc.key("list").array().remove(1)).unwrap();
    hub.compact(author, NOW_MS, Horizon::Now).unwrap();
    key.node.store(Part::Snapshot);
    key.sync(&mut reader);
    assert_eq!(reader.undelete(), Ok(false));
    key.remove();
    key.sync(&mut reader);
    assert_eq!((reader.undelete(), reader.unsent()), (Ok(true), 1));
    key.sync(&mut reader);
    assert_eq!((reader.status(), key.node.hub.json().to_value()), (Status::Synced, json!({"list": [1, 3]})));
}

#[test]
fn another_tab_uploads_the_document_that_one_has_undeleted() {
    let mut key = Key::default();
    let storage = Shared::default();
    let mut one = Tab::open(&storage, 1);
    one.device.edit(|doc| doc.set(json!([1]))).unwrap();
    one.turn(None, 2);
    key.sync(&mut one.device);
    key.remove();
    key.sync(&mut one.device);
    let mut other = Tab::open(&storage, 3);
    assert_eq!(other.device.status(), Status::Deleted);
    assert_eq!(one.device.undelete(), Ok(true));
    one.device.store().unwrap();

    other.turn(None, 4);
    assert!(other.device.status() == Status::Offline && other.device.unsent() > 0);
    key.sync(&mut other.device);
    assert_eq!((other.device.status(), other.device.unsent()), (Status::Synced, 0));
    assert_eq!(key.node.hub.json().to_value(), json!([1]));
}

#[test]
fn document_stays_deleted_if_its_undeletion_cannot_be_stored() {
    let mut key = Key::default();
    let disk = crate::app::Disk::default();
    let mut device = device_as::<_, Json>(disk.clone(), 1);
    device.edit(|doc| doc.set(1)).unwrap();
    key.sync(&mut device);
    key.remove();
    key.sync(&mut device);
    *disk.room.lock().unwrap() = Some(0);
    assert!(device.undelete().is_err());
    *disk.room.lock().unwrap() = None;
    key.sync(&mut device);
    assert!(key.lives.is_empty());
    assert_eq!(device_as::<_, Json>(disk, 2).status(), Status::Deleted);
}
