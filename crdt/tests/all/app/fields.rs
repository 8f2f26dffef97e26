//! Versions of an app with different fields read each other's files, and pass on what they do not know.
#![expect(deprecated, reason = "`Document` stays supported")]

use crdt::prelude::*;
use crdt::{Deadline, DotStore as _, Expiring, State};

use crate::app::{Disk, TaskFields as _, Tasks, edit_at_random, replica};

/// An earlier version of [`crate::app::Task`].
#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Old {
    rest: crdt::Unknown,
    #[crdt(name = "title")]
    r#name: MvRegister<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Nothing {
    unknown: Unknown,
}

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Everything {
    #[crdt(tag = 1)]
    log: Log<(u8, Option<f64>)>,
    scores: ZSet<String>,
    list: List<crate::app::Task>,
    json: Json,
    document: Document,
    session: Expiring<RwSet<i32>>,
    words: Seq<String>,
    child: Boxed<Everything>,
    unknown: Unknown,
}

/// The actor can be a parameter, as `laws` needs it.
#[derive(Clone, Debug, Default, PartialEq, Crdt)]
pub(crate) struct Generic<A: crdt::causal::Actor> {
    likes: Counter<A>,
    unknown: Unknown<A>,
}

/// Moves a state through an app with another type.
fn through<S: crdt::StoreBytes, T: crdt::StoreBytes>(state: &State<S>) -> State<T> {
    State::from_bytes(&state.to_bytes()).unwrap()
}

/// As `sync`, for two versions of an app.
fn sync_versions(one: &mut impl crdt::Syncable, other: &mut impl crdt::Syncable) {
    let (mut ours, mut theirs) = (SyncSession::new(), SyncSession::new());
    for _ in 0..4 {
        let sent = ours.poll(one).ok().unwrap();
        assert!(theirs.receive(other, &sent).is_ok() && ours.receive(one, &theirs.poll(other).ok().unwrap()).is_ok());
    }
    assert!(ours.is_synced(one));
}

#[test]
fn an_old_app_keeps_merges_removes_and_restores_the_fields_of_a_new_one() {
    for seed in seeds::range(100) {
        let mut random = fastrand::Rng::with_seed(seed);
        let disk = Disk::default();
        // The same steps run with an old app in the middle, and with a new one.
        let (mut old, mut new) = (disk.open::<AwMap<String, Old>>(1).unwrap(), replica::<Tasks>(1));
        let mut ends = [(); 2].map(|()| [2, 3].map(replica::<Tasks>));
        for _ in 0..40 {
            let (end, key, seed) = (random.usize(..2), random.u8(..4).to_string(), random.u64(..));
            match random.u8(..10) {
                0 => old.edit(|tasks| tasks.remove(&key)).and(new.edit(|tasks| tasks.remove(&key))).unwrap(),
                1 => {
                    old.edit(|it| it.at(&key).name().set("x")).and(new.edit(|it| it.at(&key).title().set("x"))).unwrap()
                }
                2 => assert_eq!(old.undo(), new.undo()),
                3..6 => {
                    sync_versions(&mut old, &mut ends[0][end]);
                    sync(&mut new, &mut ends[1][end]).unwrap();
                }
                _ => ends
                    .iter_mut()
                    .for_each(|it| it[end].edit(|it| edit_at_random(it, &mut fastrand::Rng::with_seed(seed))).unwrap()),
            }
            let read = |tasks: &Tasks| {
                let read = |task: &crate::app::Task| {
                    (task.title.values().cloned().collect::<Vec<_>>(), task.notes.to_string(), task.likes.value())
                };
                tasks.iter().map(|(key, task)| (key.clone(), read(task))).collect::<Vec<_>>()
            };
            assert_eq!(read(&through::<_, Tasks>(old.state())), read(&new), "seed {seed}");
        }
        assert_eq!(
            disk.open::<Tasks>(4).unwrap().state(),
            &through(old.state()),
            "an upgrade reads the old app's file"
        );
    }
}

#[test]
fn every_type_passes_through_an_app_that_knows_no_field() {
    let (mut full, mut none) = (replica::<Everything>(1), replica::<Nothing>(2));
    let fill = |all: &mut Edit<'_, Everything>| {
        all.log().append((1, Some(0.5)))?;
        all.scores().add("ann", 3)?;
        all.list().push()?.notes().push("é")?;
        all.json().set(serde_json::json!({"a": [[], {"b": null}]}))?;
        all.document().map().at("k").list().push(7.into())?;
        all.session().value().remove(-4)?;
        all.session().expire(Deadline::At(9))?;
        all.words().push("word".to_owned())
    };
    full.edit(|all| fill(all).and(fill(&mut all.child().inside()))).unwrap();
    sync_versions(&mut full, &mut none);
    assert_eq!(none.state().to_bytes(), full.state().to_bytes());
    assert!(none.unknown.names().eq(["1", "child", "document", "json", "list", "scores", "session", "words"]));
    let json = full.json.to_value();
    none.edit(|all| all.clear()).unwrap();
    sync_versions(&mut full, &mut none);
    assert!(!full.shows());
    none.undo().unwrap();
    sync_versions(&mut full, &mut none);
    assert_eq!((full.json.to_value(), full.log.len(), full.scores.score("ann")), (json, 1, Some(3)));
    assert_eq!(none.state().to_bytes(), full.state().to_bytes());
    let mut generic = replica::<Generic<ActorId>>(3);
    generic.edit(|it| it.likes().add(1)).unwrap();
    assert_eq!(through::<_, crate::app::Task>(generic.state()).likes.value(), 1);
}

#[test]
fn field_that_has_changed_its_type_is_kept_and_reported_and_the_others_sync() {
    #[derive(Clone, Debug, Default, PartialEq, Crdt)]
    struct Changed {
        title: MvRegister<u64>,
        likes: Counter,
        unknown: Unknown,
    }
    let disk = Disk::default();
    let (mut old, mut new) = (disk.open::<crate::app::Task>(1).unwrap(), replica::<Changed>(2));
    let events = new.subscribe();
    old.edit(|task| task.title().set("x").and(task.likes().add(1))).unwrap();
    new.edit(|task| task.title().set(7_u64).and(task.likes().add(2))).unwrap();
    sync_versions(&mut old, &mut new);
    assert_eq!((old.likes.value(), old.state().to_bytes()), (3, new.state().to_bytes()));
    assert!(old.title.values().eq(["x"]) && new.title.values().eq([&7]));
    assert!(old.unknown.retyped().eq(["title"]) && new.unknown.retyped().eq(["title"]));
    let retyped = events.try_iter().filter(|event| event.kind == ChangeKind::Retyped);
    assert!(retyped.map(|event| event.path).eq([[PathSegment::Name("title".to_owned())]]));
    assert_eq!(disk.open::<Changed>(3).unwrap().state(), new.state());
}

#[test]
fn map_keeps_an_emptied_value_until_its_key_is_removed() {
    let [mut a, mut b] = [1, 2].map(replica::<Map<String, EwFlag>>);
    let events = b.subscribe();
    a.edit(|todos| todos.at("milk").enable()).unwrap();
    a.edit(|todos| todos.at("milk").disable().and(todos.at("eggs").disable())).unwrap();
    sync(&mut a, &mut b).unwrap();
    assert!(b.iter().map(|(key, done)| (key.as_str(), done.is_enabled())).eq([("eggs", false), ("milk", false)]));
    assert!(events.try_iter().all(|event| event.kind == ChangeKind::Value && event.values::<EwFlag>().is_some()));
    a.edit(|todos| todos.remove("milk").and(todos.remove("eggs"))).unwrap();
    b.edit(|todos| todos.at("milk").enable()).unwrap();
    sync(&mut a, &mut b).unwrap();
    b.edit(|todos| todos.at("milk").disable()).unwrap();
    assert!(b.iter().map(|(key, _)| key).eq(["milk"]));
    a.undo().unwrap();
    assert_eq!(a.len(), 2);
}

#[test]
#[ignore = "long: many steps"]
fn mutated_bytes_of_unknown_fields_are_refused_or_merge() {
    let (mut tasks, mut random) = (replica::<Tasks>(1), fastrand::Rng::with_seed(0));
    (0..30).for_each(|_| tasks.edit(|tasks| edit_at_random(tasks, &mut random)).unwrap());
    let bytes = tasks.state().to_bytes();
    for _ in 0..20_000 {
        let mut mutated = bytes.clone();
        (0..random.u8(1..3)).for_each(|_| mutated[random.usize(4..bytes.len())] = random.u8(..));
        if let Ok(state) = State::<AwMap<String, Nothing>>::from_bytes(&mutated) {
            assert_eq!(state.to_bytes(), mutated);
            let _ = through::<_, AwMap<String, Nothing>>(tasks.state()).merge(&state);
        }
    }
    let saved = tasks.state().save();
    assert_eq!(State::<AwMap<String, Nothing>>::load(&saved).map(|it| it.to_bytes()), Ok(bytes));
    let mut deep = State::<Nothing>::new().to_bytes();
    deep.pop();
    deep.extend([64, 1, 1, b'a', 0, 0, 0].into_iter().chain([64, 1].repeat(100_000)));
    assert_eq!(State::<Nothing>::from_bytes(&deep).unwrap_err().reason, crdt::causal::Reason::Overflow);
}
