//! `Json` against the specification of documents, and the cost of a document's past.
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ::laws::Replica;
use ::laws::spec::{Document, DocumentCommand, DocumentValue};
use causal::{ActorId, Minter};
use crdt::{Durable, Json, Memory, Options, State};
use serde_json::{Value, json};

const START_MS: u64 = 1_800_000_000_000;

struct Own {
    replica: Durable<Json, Memory>,
    seconds: Arc<AtomicU64>,
}

fn siblings<T: serde::de::DeserializeOwned>(place: Option<&Json>) -> Vec<T> {
    serde_json::from_value(place.map(Json::conflicts).unwrap_or_default().into()).unwrap()
}

impl Replica for Own {
    type Spec = Document;
    type Update = ();

    fn new(id: u8) -> Self {
        let (seconds, ahead_ms) = (Arc::<AtomicU64>::default(), if id == 0 { 1 << 35 } else { 0 });
        let time = Arc::clone(&seconds);
        let clock = move || START_MS + ahead_ms + 1_000 * time.load(Ordering::Relaxed);
        let options = Options::new(clock, move || Ok(ActorId(u64::from(id) + 1)));
        Self { replica: Durable::open_with(Memory::default(), options).unwrap(), seconds }
    }

    fn edit(&mut self, command: &DocumentCommand) {
        if let DocumentCommand::Write(_, time) | DocumentCommand::Rewrite(_, time) = command {
            self.seconds.store(u64::from(*time), Ordering::Relaxed);
        }
        let mut whole = self.replica.to_value();
        let change = |it: &mut crdt::Edit<'_, Json>| match command {
            DocumentCommand::Write(key, number) => it.key(key).set(*number),
            DocumentCommand::Rewrite(key, number) => {
                whole[key] = json!(number);
                it.set(whole)
            }
            DocumentCommand::Add(sixtieths) => it.key("total").add_float(*sixtieths as f64 / 60.0),
            DocumentCommand::SetArray(array) => it.key("array").set(array.clone()),
            DocumentCommand::Push(number) => it.key("array").array().push()?.set(*number),
            DocumentCommand::SetText(text) => it.key("text").set_text(text),
            DocumentCommand::CreateRecord => it.key("record").set(json!({"edited": 0, "other": 0})),
            DocumentCommand::EditRecord => it.key("record").key("edited").set(1),
            _ => it.remove("record"),
        };
        let initial = |it: &mut crdt::Edit<'_, Json>| {
            it.set(json!({"x": 0, "y": 0, "array": [0]}))?;
            it.key("text").set_text("i")
        };
        match command {
            DocumentCommand::Initialize => {
                assert!(self.replica.initialize(initial).unwrap());
                // Other replicas get the defaults with an edit.
                self.replica.edit(|it| it.key("opened").set(true)).unwrap();
            }
            _ => self.replica.edit(change).unwrap(),
        }
    }

    fn read(&self) -> DocumentValue {
        let (it, mut value) = (&self.replica, DocumentValue::default());
        value.members =
            ["x", "y"].iter().filter_map(|key| Some((key.to_string(), siblings(Some(it.key(key)?))))).collect();
        value.sixtieths = (it.to_value()["total"].as_f64().unwrap_or(0.0) * 60.0).round() as i64;
        (value.arrays, value.texts) = (siblings(it.key("array")), siblings(it.key("text")));
        value.record = it.to_value()["record"].as_object().into_iter().flat_map(|it| it.keys().cloned()).collect();
        value.is_remnant = it.key("record").is_some_and(Json::is_remnant);
        assert_eq!(State::<Json>::load(&it.state().save()).unwrap().to_value(), it.to_value());
        value
    }
}

#[test]
fn json_meets_the_specification_of_documents() {
    let merge = |own: &mut Own, saved: &Vec<u8>| own.replica.merge(&State::load(saved).unwrap()).unwrap();
    ::laws::check::<Own>().sent_states(|own| own.replica.state().save(), merge).runs(seeds::count(1_000)).run();
}

fn replica(actor: u64) -> crdt::Replica<Json> {
    crdt::Replica::new(Minter::once(ActorId(actor)))
}

#[test]
fn whole_set_keeps_concurrent_edits_of_what_it_does_not_change() {
    let (mut backend, mut phone) = (replica(1), replica(2));
    let _ = backend
        .edit(|it| it.set(json!({"n": 1, "todos": [{"t": "a", "done": false}, {"t": "b", "done": false}]})))
        .unwrap();
    let _ = backend.edit(|it| it.key("note").set_text("hello world")).unwrap();
    phone.merge(backend.state()).unwrap();
    let _ = phone.edit(|it| it.key("todos").index(1)?.key("done").set(true)).unwrap();
    let _ = phone.edit(|it| it.key("note").text().push("!")).unwrap();
    let _ = backend
        .edit(|it| it.set(json!({"n": 2, "note": "Hello world", "todos": [{"t": "b", "done": false}, {"t": "c"}]})))
        .unwrap();
    phone.merge(backend.state()).unwrap();
    assert_eq!(
        phone.to_value(),
        json!({"n": 2, "note": "Hello world!", "todos": [{"t": "b", "done": true}, {"t": "c"}]})
    );
    assert!(phone.key("note").unwrap().is_text() && phone.paths_with_conflicts().is_empty());
}

#[test]
fn compaction_drops_removed_elements_and_their_values() {
    let mut own = replica(1);
    let _ = own.edit(|it| it.set((0..2_000).map(|n| json!({"secret": n})).collect::<Value>())).unwrap();
    (1..2_000).rev().for_each(|at| drop(own.edit(|it| it.array().remove(at)).unwrap()));
    let _ = own.compact(&[]).unwrap();
    assert_eq!((own.to_value(), own.state().save().len() < 300), (json!([{"secret": 0}]), true));
}

fn any_value(random: &mut fastrand::Rng, depth: u8) -> Value {
    match random.u8(..if depth == 0 { 3 } else { 6 }) {
        0 => random.u8(..3).into(),
        1 => ["abcd", "abxd", ""][random.usize(..3)].into(),
        2 => Value::Null,
        3 | 4 => (0..random.u8(..4)).map(|_| any_value(random, depth - 1)).collect(),
        _ => (0..random.u8(..3)).map(|_| (["id", "a", "b"][random.usize(..3)], any_value(random, depth - 1))).collect(),
    }
}

/// The views of lists and of rival creations are updated by each delta, and built anew by a load.
#[test]
fn set_reads_back_and_replicas_converge_whatever_the_order_and_the_compactions() {
    for seed in seeds::range(1_500) {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut all, mut deltas) = ([1, 2, 3].map(replica), Vec::new());
        for step in 0..40 {
            let (own, other) = (random.usize(..3), random.usize(..3));
            let (value, [at, to]) = (any_value(&mut random, 2), [random.usize(..3), random.usize(..3)]);
            let edit = match random.u8(..14) {
                0..3 => all[own].edit(|it| it.key("k").set(value.clone())).inspect(|_| {
                    assert_eq!(all[own].to_value()["k"], value, "seed {seed}, step {step}");
                }),
                3 | 4 => all[own].edit(|it| it.key("k").array().insert(at)?.set(value)),
                5 => all[own].edit(|it| it.key("k").array().move_to(at, to)),
                6 => all[own].edit(|it| it.key("k").array().remove(at)),
                7 => all[own].edit(|it| it.key("k").index(at)?.set(value)),
                8 => all[own].edit(|it| it.key("k").set_text("abcd")),
                9 => all[own].edit(|it| it.key("k").text().insert(at, "z")),
                10 => {
                    let (digests, before) = (all.each_ref().map(|it| it.state().digest()), all[own].to_value());
                    all[own].compact(&digests).inspect(|_| assert_eq!(all[own].to_value(), before, "seed {seed}"))
                }
                11 => {
                    let state = all[other].state().clone();
                    all[own].merge(&state).unwrap();
                    continue;
                }
                _ => {
                    random.choice(&deltas).into_iter().for_each(|delta| all[own].apply(delta).unwrap());
                    continue;
                }
            };
            deltas.extend(edit);
            for it in &all {
                let loaded = State::<Json>::load(&it.state().save()).unwrap();
                assert_eq!(loaded.conflicts(), it.conflicts(), "seed {seed}, step {step}");
            }
        }
        for it in &mut all {
            deltas.iter().for_each(|delta| it.apply(delta).unwrap());
        }
        assert!(all.iter().all(|it| it.to_value() == all[0].to_value()), "seed {seed}");
    }
}

#[test]
fn an_edit_follows_its_record_when_a_backend_sorts_and_changes_all() {
    let [mut backend, mut phone] = [(); 2].map(|()| Durable::<Json, _>::in_memory());
    let records =
        |names: [&str; 3], rank: u8| json!(names.map(|name| json!({"name": name, "list": "home", "rank": rank})));
    backend.edit(|it| it.set(records(["c", "a", "b"], 0))).unwrap();
    crdt::sync(&mut backend, &mut phone).unwrap();
    phone
        .edit(|it| it.index(0)?.key("done").set(true))
        .and(backend.edit(|it| it.set(records(["a", "b", "c"], 1))))
        .unwrap();
    crdt::sync(&mut backend, &mut phone).unwrap();
    assert_eq!(phone.to_value()[2], json!({"name": "c", "list": "home", "rank": 1, "done": true}));
}

#[test]
fn increments_that_cancel_a_number_leave_no_rounding_error() {
    for (start, rest) in [(1e17, 1.0), (100.1, 0.1), (1_000_000_000.1, 0.1)] {
        let mut own = Durable::<Json, _>::in_memory();
        own.edit(|it| it.set(start).and(it.add_float(-start)).and(it.add_float(rest))).unwrap();
        assert_eq!(own.to_value().as_f64(), Some(rest));
    }
}
