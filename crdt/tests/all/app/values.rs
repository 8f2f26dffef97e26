//! Ordinary values and JSON are stored, and read back as they were.
#![expect(deprecated, reason = "`Document` stays supported")]

use std::collections::HashMap;

use crdt::prelude::*;
use crdt::{Error, State};
use serde_json::{Value, json};

use crate::app::replica;

#[test]
fn floats_options_tuples_and_uuid_keys_round_trip_and_nan_merges_with_itself() {
    type Places = AwMap<(uuid::Uuid, Option<bool>), MvRegister<(f64, Option<String>)>>;
    let (key, [mut a, mut b]) = ((uuid::Uuid::from_u128(7), None), [1, 2].map(replica::<Places>));
    a.edit(|map| map.at(key).write((f64::NAN, None)))
        .and(b.edit(|map| map.at(key).write((-0.5, Some("x".into())))))
        .unwrap();
    let mut state = State::<Places>::from_bytes(&a.state().to_bytes()).unwrap();
    sync(&mut a, &mut b).unwrap();
    state.merge(b.state()).unwrap();
    assert_eq!(
        format!("{:?}", state.get(&key).unwrap().values().collect::<Vec<_>>()),
        r#"[(NaN, None), (-0.5, Some("x"))]"#
    );
    assert!(State::<MvRegister<Option<u8>>>::from_bytes(&State::<MvRegister<Option<i8>>>::new().to_bytes()).is_err());
}

#[test]
fn serde_value_round_trips_even_through_a_reader_of_another_type() {
    #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    #[serde(untagged)]
    enum Shape {
        Tags(HashMap<String, Value>),
        Size(f32),
    }
    let shape = Shape::Tags((0..20).map(|n| (n.to_string(), json!([n, null]))).collect());
    let mut register = replica::<LwwRegister<Serde<Shape>>>(1);
    register.edit(|it| it.set(Serde::new(shape.clone())?)).unwrap();
    let other = State::<LwwRegister<Serde<bool>>>::from_bytes(&register.state().to_bytes()).unwrap();
    assert_eq!(other.value().unwrap().get(), None);
    assert_eq!(
        State::<LwwRegister<Serde<Shape>>>::from_bytes(&other.to_bytes()).unwrap().value().unwrap().get(),
        Some(&shape)
    );
}

#[test]
fn every_kind_of_json_value_round_trips() {
    let nested = |depth: usize| {
        (0..depth).fold(json!(1), |inner, level| if level % 2 == 0 { json!([inner]) } else { json!({"": inner}) })
    };
    let all = json!([null, true, 0, -0.0, 1.0, 1e300, i64::MIN, u64::MAX, "", "\u{0}🦀", [], {}, [[], [null]], {"a": {}, "b": null}]);
    for value in all.as_array().unwrap().iter().cloned().chain([all.clone(), nested(100)]) {
        let [mut a, mut b] = [1, 2].map(replica::<Json>);
        a.edit(|doc| doc.set(all.clone()).and(doc.set(value.clone()))).unwrap();
        sync(&mut a, &mut b).unwrap();
        assert_eq!(State::<Json>::load(&b.state().save()).unwrap().to_value().to_string(), value.to_string());
    }
    assert_eq!(replica::<Json>(1).edit(|doc| doc.set(nested(101))), Err(Error::TooDeep));
    assert_eq!(replica::<Json>(1).edit(|doc| doc.set(u64::MAX).and(doc.add(1))), Err(Error::Overflow));
}

#[test]
fn concurrent_json_values_are_conflicts_until_the_next_write() {
    let [mut a, mut b] = [1, 2].map(replica::<Json>);
    a.edit(|doc| doc.key("k").set(json!({"x": 1})).and(doc.key("same").set(1))).unwrap();
    b.edit(|doc| doc.key("k").set("text").and(doc.key("same").set(1))).unwrap();
    sync(&mut a, &mut b).unwrap();
    assert_eq!(
        ["k", "same"].map(|key| a.key(key).unwrap().conflicts()),
        [vec![json!("text"), json!({"x": 1})], vec![json!(1)]]
    );
    a.edit(|doc| doc.key("k").set(2.5)).unwrap();
    assert_eq!(a.key("k").unwrap().conflicts(), [json!(2.5)]);
}

#[test]
fn document_converts_to_json_with_its_siblings() {
    let [mut a, mut b] = [1, 2].map(replica::<Document>);
    a.edit(|doc| {
        doc.map().at("where").register().write("Porto".into())?;
        doc.map().at("bring").set().add("tent")?;
        doc.map().at("notes").text().push("at nine")?;
        doc.map().at("costs").map().at("food").counter().add(40)
    })
    .unwrap();
    b.edit(|doc| doc.map().at("where").register().write("Braga".into())).unwrap();
    sync(&mut a, &mut b).unwrap();
    let mut json = replica::<Json>(3);
    json.edit(|doc| doc.set_document(&a)).unwrap();
    assert_eq!(
        json.to_value(),
        json!({"where": "Braga", "bring": ["tent"], "notes": "at nine", "costs": {"food": 40}})
    );
    assert_eq!(json.key("where").unwrap().conflicts().len(), 2);
    assert!(json.key("notes").unwrap().text().is_some());
}
