//! Devices make allowed and forbidden edits, while messages are lost, rights change, and devices and the node restart.
//!
//! The node never holds a forbidden value, nor any part of an edit that has one. Every allowed edit arrives exactly once, and every
//! forbidden one is listed.

use std::collections::{BTreeMap, VecDeque};

use super::*;

const CARDS: u64 = 3;

/// Forbidden values begin with `X`. Nothing may change in `locked`, enter `vault`, or remove a card.
fn check(review: &Review) -> Option<Vec<u8>> {
    let changes = review.changes();
    let changes = changes.as_array().unwrap();
    let is_refused = |it: &Value| {
        let removes_card =
            it["path"][2] == "id" && it.get("new").is_none() && it["moved"] != true && it["hidden"] != true;
        removes_card || it["new"].to_string().contains('X') || it["path"][0] == "locked" || it["path"][0] == "vault"
    };
    changes.iter().any(is_refused).then(|| review.refuse(&[], "no"))
}

fn locked() -> Value {
    json!({"amount": 5, "note": "fixed", "tags": ["a"]})
}

struct User {
    storage: Memory,
    device: Phone,
    subscription: Subscription,
    up: VecDeque<Vec<u8>>,
    down: VecDeque<Vec<u8>>,
    is_read_only: bool,
}

impl User {
    fn reconnect(&mut self) {
        self.up.clear();
        self.down.clear();
        self.device.connect(b"k");
    }
}

#[derive(Default)]
struct Expected {
    count: i64,
    /// The allowed values, each with the card that holds it.
    values: Vec<(String, Option<u64>)>,
    /// The last forbidden value of each user at each place.
    forbidden: BTreeMap<(usize, String), (String, Option<u64>)>,
    /// The cards that a user has tried to remove. That replaces the user's own edits in them.
    removed: Vec<(usize, u64)>,
}

fn find_card(value: &Value, id: u64) -> Option<String> {
    ["todo", "done", "vault"].iter().find_map(|column| {
        let index = value[column].as_array()?.iter().position(|card| card["id"] == id)?;
        Some(format!("{column}.{index}"))
    })
}

fn edit(device: &mut Phone, user: usize, step: usize, random: &mut fastrand::Rng, expected: &mut Expected) -> String {
    let value = device.to_value();
    let id = random.u64(..CARDS);
    let card = find_card(&value, id);
    let (allowed, forbidden) = (format!("<{user}v{step}>"), format!("<{user}X{step}>"));
    let kind = random.u8(..17);
    match (kind, &card) {
        (0, _) => {
            device.edit(|root| root.key("count").add(1 + step as i64)).unwrap();
            expected.count += 1 + step as i64;
        }
        (1, _) => {
            device.edit(|root| root.key("notes").text().push(&allowed)).unwrap();
            expected.values.push((allowed, None));
        }
        (2, _) => {
            device.edit(|root| root.key("tags").array().push()?.set(allowed.as_str())).unwrap();
            expected.values.push((allowed, None));
        }
        (3 | 4, Some(card)) => {
            set(device, &format!("{card}.m{step}"), allowed.as_str());
            expected.values.push((allowed, Some(id)));
        }
        (5 | 6, Some(card)) => drag(device, card, random.choice(["todo.0", "done.0"]).unwrap()),
        (7, Some(card)) => drag(device, card, "vault.0"),
        (8, Some(card)) => {
            set(device, &format!("{card}.by{user}"), forbidden.as_str());
            expected.forbidden.insert((user, format!("card {id}")), (forbidden, Some(id)));
        }
        (9, _) => {
            device.edit(|root| root.key("tags").array().push()?.set(forbidden.as_str())).unwrap();
            expected.forbidden.insert((user, forbidden.clone()), (forbidden, None));
        }
        (10, _) => {
            device
                .edit(|root| root.key("done").array().push()?.set(json!({"id": 100 + step, "title": forbidden})))
                .unwrap();
            expected.forbidden.insert((user, forbidden.clone()), (forbidden, None));
        }
        (11, _) => device.edit(|root| root.key("locked").key("amount").add(1)).unwrap(),
        (12, _) => device.edit(|root| root.key("locked").key("note").text().insert(0, "!")).unwrap(),
        (13, _) => device.edit(|root| root.key("locked").remove("tags")).unwrap(),
        (14, Some(card)) => {
            device.edit(|root| root.remove_at(&path(card))).unwrap();
            expected.removed.push((user, id));
        }
        (15 | 16, Some(card)) => {
            let part = format!("<{user}part{step}>");
            let edit = |root: &mut Edit<'_, Json>| {
                root.key("count").add(1_000_000)?;
                root.key("notes").text().push(&part)?;
                root.key("tags").array().push()?.set(part.as_str())?;
                root.key(format!("by{step}")).set(forbidden.as_str())?;
                if kind == 15 { root.move_value(&path(card), &path("done.0")) } else { Ok(()) }
            };
            device.edit(edit).unwrap();
            expected.forbidden.insert((user, forbidden.clone()), (forbidden, None));
        }
        _ => {}
    }
    format!("{user}: edit {kind} of step {step}, {card:?}")
}

fn assert_nothing_forbidden(node: &Node) {
    let value = node.hub.json().to_value();
    let listed: Vec<Value> = node.hub.all_conflicts().into_iter().flat_map(|it| it.values).collect();
    let all = json!([value, listed]).to_string();
    assert!(!all.contains('X') && !all.contains("part"), "{all}");
    assert_eq!((&value["locked"], &value["vault"]), (&locked(), &json!([])));
    assert!((0..CARDS).all(|id| find_card(&value, id).is_some()), "{value}");
}

struct Log(Vec<String>);

impl Drop for Log {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.0.join("\n"));
        }
    }
}

fn run(seed: u64) {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut log = Log(vec![format!("seed {seed}")]);
    let (mut node, mut author) = (Node::default(), device(200));
    let cards: Vec<Value> = (0..CARDS).map(|id| json!({"id": id})).collect();
    set(&mut author, "", json!({"locked": locked(), "count": 0, "tags": [], "todo": cards, "done": [], "vault": []}));
    author.edit(|root| root.key("notes").set_text("").and(root.key("locked").key("note").set_text("fixed"))).unwrap();
    node.sync(&mut author);
    node.check = Some(check);
    let mut openings = 0;
    let mut open = |storage: &Memory| {
        openings += 1;
        device_in(storage.clone(), openings)
    };
    let mut users = [(); 2].map(|()| {
        let storage = Memory::default();
        let mut device = open(&storage);
        let (subscription, _) = node.sync(&mut device);
        User { storage, device, subscription, up: VecDeque::new(), down: VecDeque::new(), is_read_only: false }
    });
    let mut expected = Expected::default();
    for step in 0..random.usize(20..400) {
        let at = random.usize(..2);
        let user = &mut users[at];
        match random.u8(..100) {
            0..10 => log.0.push(edit(&mut user.device, at, step, &mut random, &mut expected)),
            10 | 11 => user.reconnect(),
            12 => {
                user.device = open(&user.storage);
                user.reconnect();
            }
            13 => {
                user.is_read_only = random.u8(..3) == 0;
                user.reconnect();
            }
            14 => {
                node.hub = Hub::default();
                node.load();
            }
            15..50 => {
                user.up.extend(user.device.poll());
                node.is_read_only = user.is_read_only;
                if let Some(message) = user.up.pop_front() {
                    user.down.extend(node.receive(&mut user.subscription, &message));
                    assert_nothing_forbidden(&node);
                }
            }
            _ => user.down.pop_front().into_iter().for_each(|message| user.device.receive(&message)),
        }
    }
    node.is_read_only = false;
    for at in [0, 1, 0, 1] {
        node.sync(&mut users[at].device);
        assert_nothing_forbidden(&node);
    }
    let value = node.hub.json().to_value();
    let listed =
        [0, 1].map(|at| users[at].device.rejected().iter().map(|it| it.to_json().to_string()).collect::<String>());
    log.0.push(format!("{value}\n{listed:?}"));
    for user in &users {
        assert_eq!((user.device.status(), user.device.to_value()), (Status::Synced, value.clone()));
    }
    assert_eq!(value["count"], expected.count);
    assert_eq!(value["todo"].as_array().unwrap().len() + value["done"].as_array().unwrap().len(), CARDS as usize);
    let is_replaced = |user: usize, card: &Option<u64>| card.is_some_and(|id| expected.removed.contains(&(user, id)));
    for (text, card) in &expected.values {
        let times = value.to_string().matches(text).count();
        assert!(
            times == 1 || (times == 0 && is_replaced(text[1..2].parse().unwrap(), card)),
            "{text} shows {times} times"
        );
    }
    // The function would hide a card's loss, because it refuses every removal.
    for (at, user) in users.iter().enumerate() {
        for refusal in user.device.rejected() {
            if let [change] = &refusal.changes[..]
                && let (Some(old), None) = (&change.old, &change.new)
                && let Some(id) = old["id"].as_u64()
            {
                assert!(expected.removed.contains(&(at, id)), "the device of {at} has removed card {id} by itself");
            }
        }
    }
    for ((user, _), (text, card)) in &expected.forbidden {
        assert!(listed[*user].contains(text) || is_replaced(*user, card), "{text} is not listed");
    }
}

#[test]
fn forbidden_edits_are_listed_and_all_others_arrive_once() {
    seeds::range(500).for_each(run);
}
