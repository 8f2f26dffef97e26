//! A flat value must behave as its fields do.

use causal::{ActorId, CausalContext, Minter};
use serde_json::{Map, Value, json};

use crate::bytes::tagged::decode_again;
use crate::kernel::stable::Keep;
use crate::kernel::twins::held;
use crate::{Delta, DotStore as _, Edit, Error, Json, MAX_DEPTH, PathSegment, Replica, State};

type Outcome = Result<(), Error<ActorId>>;

struct Dice(u64);

impl Dice {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % limit
    }

    fn word(&mut self) -> String {
        ["", "id", "a", "ab", "é", "\"\n", "😀z", "tags"][self.below(8)].to_owned()
    }

    fn value(&mut self, depth: usize) -> Value {
        match self.below(if depth == 0 { 3 } else { 7 }) {
            0 => self.word().into(),
            1 => (self.below(400) as i64 - 200).into(),
            2 => [json!(null), json!(true), json!(false), json!(-0.0), json!(2.5), json!(u64::MAX)][self.below(6)]
                .clone(),
            3 | 4 => (0..self.below(4)).map(|_| self.value(depth - 1)).collect(),
            _ => (0..self.below(5)).map(|_| (self.word(), self.value(depth - 1))).collect::<Map<_, _>>().into(),
        }
    }

    fn path(&mut self, value: &Value) -> Vec<PathSegment> {
        let (segment, inner) = match value {
            Value::Array(all) if !all.is_empty() && self.below(4) > 0 => {
                let index = self.below(all.len());
                (PathSegment::Index(index), &all[index])
            }
            Value::Object(all) if !all.is_empty() && self.below(4) > 0 => {
                let (key, member) = all.iter().nth(self.below(all.len())).unwrap();
                (PathSegment::Name(key.clone()), member)
            }
            _ => return Vec::new(),
        };
        [vec![segment], self.path(inner)].concat()
    }

    fn step(&mut self, root: &mut Edit<'_, Json>) -> Outcome {
        let (path, value, word) = (self.path(&root.current().to_value()), self.value(3), self.word());
        match self.below(8) {
            0 | 1 if !path.is_empty() => root.remove_at(&path),
            2 => root.at(&path, |place| place.array().push()?.set(value)),
            3 => root.at(&path, |place| place.array().insert(0)?.set(value)),
            4 => root.at(&path, |place| place.set_text(&word.repeat(150))),
            5 => root.at(&path, |place| place.set(value)),
            _ => root.at(&path, |place| place.key(word).set(value)),
        }
    }
}

fn replica(actor: u64) -> Replica<Json> {
    Replica::new(Minter::once(ActorId(actor)))
}

/// The tagged encoding is never read as flat.
fn unpacked(json: &Json, is_delta: bool) -> Json {
    decode_again(json, is_delta, Vec::new()).unwrap()
}

fn unpacked_state(state: &State<Json>) -> State<Json> {
    State::from_parts(unpacked(state, false), state.context().clone())
}

fn unpacked_delta(delta: &Delta<Json>) -> Delta<Json> {
    Delta::from_parts(unpacked(delta.touched(), true), delta.context().clone(), delta.is_named())
}

fn count_flat(json: &Json, is_live: bool) -> usize {
    match json.fields.flat() {
        Some(flat) => usize::from(flat.is_live() == is_live),
        None => json.places().map(|(_, inner, _)| count_flat(inner, is_live)).sum(),
    }
}

fn assert_alike(flat: &State<Json>, open: &State<Json>, dice: &mut Dice) {
    assert_eq!(flat.to_bytes(), open.to_bytes());
    assert_eq!(State::<Json>::from_snapshot(&flat.to_snapshot()).unwrap().to_bytes(), open.to_bytes());
    assert_eq!(flat, open);
    let value = open.to_value();
    assert_eq!((flat.to_value(), flat.to_string()), (value.clone(), value.to_string()));
    assert!(flat.equals(&value) || open.is_bottom());
    let other = dice.value(2);
    assert_eq!(flat.equals(&other), open.equals(&other));
    assert_eq!((flat.dots(), held(&**flat), flat.latest()), (open.dots(), held(&**open), open.latest()));
    assert_eq!((flat.all_conflicts(), flat.paths_of_texts()), (open.all_conflicts(), open.paths_of_texts()));
    let garbage = |state: &State<Json>| state.compaction(&[], Keep::Nothing).unwrap().to_bytes();
    assert_eq!(garbage(flat), garbage(open));
    let cut = dice.below(200) as u64;
    let some: CausalContext<ActorId> = open.context().dots().filter(|dot| dot.counter > cut).collect();
    assert_eq!(flat.part(&some), open.part(&some));
    let path = dice.path(&value);
    assert_eq!(flat.clone().at(&path).and_then(Json::id), open.at(&path).and_then(Json::id));
}

#[test]
fn flat_values_read_merge_and_encode_as_their_fields_do() {
    let mut flats = [0, 0];
    for seed in seeds::range(300) {
        let (mut dice, mut replicas) = (Dice(seed), [replica(1), replica(2)]);
        let mut opens = [State::<Json>::new(), State::new()];
        let mut unsent = [Vec::new(), Vec::new()];
        for time in 0..12 {
            let at = dice.below(2);
            if dice.below(4) > 0 {
                let steps = 1 + dice.below(3);
                let delta = replicas[at].edit_at(time, |root| (0..steps).try_for_each(|_| dice.step(root))).unwrap();
                assert_eq!(delta.to_bytes(), unpacked_delta(&delta).to_bytes(), "seed {seed}");
                opens[at].apply(&unpacked_delta(&delta)).unwrap();
                unsent[at].push(Delta::<Json>::from_bytes(&delta.to_bytes()).unwrap());
            } else {
                let deltas = std::mem::take(&mut unsent[1 - at]);
                let open = Delta::group_all(deltas.iter().map(unpacked_delta)).unwrap().unwrap_or_default();
                let group = Delta::group_all(deltas).unwrap().unwrap_or_default();
                assert_eq!(group.to_bytes(), open.to_bytes(), "seed {seed}");
                let other = replicas[1 - at].state().clone();
                match dice.below(3) {
                    0 => replicas[at].apply(&group),
                    1 => replicas[at].merge(&other),
                    _ => replicas[at].apply(&other.diff(&opens[at].digest())),
                }
                .unwrap();
                opens[at].merge(&unpacked_state(&other)).unwrap();
            }
            assert_alike(replicas[at].state(), &opens[at], &mut dice);
            let bytes = [opens[at].to_snapshot(), opens[at].to_bytes()];
            let loaded = [State::<Json>::from_snapshot(&bytes[0]).unwrap(), State::from_bytes(&bytes[1]).unwrap()];
            for (count, is_live) in flats.iter_mut().zip([true, false]) {
                *count += count_flat(&loaded[0], is_live).min(count_flat(&loaded[1], is_live));
            }
            loaded.iter().for_each(|state| assert_alike(state, &opens[at], &mut dice));
            if dice.below(3) == 0 {
                *replicas[at].state_mut() = loaded[0].clone();
            }
        }
    }
    assert!(flats[0] > 0 && flats[1] > 0, "{flats:?} live and removed values were flat");
}

#[test]
fn new_container_gets_the_dots_that_it_would_get_value_by_value() {
    for seed in seeds::range(500) {
        let value = Dice(seed).value(4);
        let flat = replica(1).edit(|root| root.fill(&value, None)).unwrap();
        // A value to imitate keeps the outermost container from being flat.
        let open = replica(1).edit(|root| root.fill(&value, Some(&Json::default()))).unwrap();
        assert_eq!(flat.to_bytes(), open.to_bytes(), "{value}");
    }
}

#[test]
fn flat_value_is_refused_at_the_same_depth_as_any_other() {
    let nested =
        |depth| (0..depth).fold(json!(1), |inner, at| if at % 2 == 0 { json!([inner]) } else { json!({"a": inner}) });
    let mut deepest = replica(1);
    let _ = deepest.edit(|root| root.set(nested(MAX_DEPTH))).unwrap();
    assert!(State::<Json>::from_bytes(&deepest.state().to_bytes()).unwrap().fields.flat().is_some());
    assert_eq!(replica(1).edit(|root| root.set(nested(MAX_DEPTH + 1))), Err(Error::TooDeep));
    assert_eq!(replica(1).edit(|root| root.key("a").set(nested(MAX_DEPTH))), Err(Error::TooDeep));

    let members = crate::AwMap::ascending([("a".to_owned(), Json::clone(&deepest))].into_iter());
    let mut deeper = unpacked(&deepest, false);
    (deeper.fields.array, deeper.fields.object) = (Default::default(), crate::Boxed::of(members));
    assert!(
        State::<Json>::from_bytes(&State::from_parts(deeper, deepest.state().context().clone()).to_bytes()).is_err()
    );
}

#[test]
fn mutated_snapshot_is_refused_or_unpacks_to_what_it_reads_as() {
    for seed in seeds::range(300) {
        let (mut dice, mut writer) = (Dice(seed), replica(1));
        (0..3).for_each(|_| drop(writer.edit(|root| dice.step(root)).unwrap()));
        for _ in 0..40 {
            let mut bytes = writer.state().to_snapshot();
            let at = dice.below(bytes.len());
            bytes[at] = [0, 1, 5, bytes[at].wrapping_add(1), bytes[at] ^ 0x80][dice.below(5)];
            let Ok(state) = State::<Json>::from_snapshot(&bytes) else { continue };
            if state.fields.flat().is_some() {
                let open = unpacked_state(&state);
                assert_eq!((state.to_value(), state.to_bytes()), (open.to_value(), open.to_bytes()), "seed {seed}");
            }
        }
    }
}

#[cfg(feature = "hub")]
#[test]
fn operations_on_a_whole_document_leave_it_flat() {
    let record = |id: usize| json!({"id": id, "title": "a task", "tags": ["home"]});
    let (mut writer, mut reader) = (replica(1), replica(2));
    let _ = writer.edit(|root| root.set((0..100).map(record).collect::<Value>())).unwrap();
    let _ = writer.edit(|root| root.index(7)?.key("title").set("another")).unwrap();
    let bytes = writer.heap_bytes();
    assert!(5 * bytes < unpacked(&writer, false).heap_bytes());

    let (state, value) = (writer.state().clone(), writer.to_value());
    reader.apply(&Delta::from_bytes(&writer.state().diff(&reader.state().digest()).to_bytes()).unwrap()).unwrap();
    writer.merge(&state).unwrap();
    writer.merge(reader.state()).unwrap();
    assert!(writer.repair(0).unwrap().is_empty() && writer.compact(&[]).is_ok() && *writer.state() == state);
    assert!(writer.all_conflicts().is_empty() && writer.paths_of_texts().is_empty());
    assert!(writer.at(&[PathSegment::id(99)]).is_some() && !writer.has_conflict());
    assert_eq!(writer.to_string(), value.to_string());
    let mut longer = value.as_array().unwrap().clone();
    longer.push(record(100));
    let _ = writer.edit(|root| root.set(longer)).unwrap();
    assert!(writer.heap_bytes().max(reader.heap_bytes()) < bytes + bytes / 2);
}
