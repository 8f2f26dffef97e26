//! The types that apps have, and their JSON.

use crdt::Memory;
use crdt::hub::{Device, Typed};
use crdt::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::json;
use uuid::Uuid;

use crate::hub::Node;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Stage {
    Open,
    Blocked { by: Uuid },
}

#[derive(Clone, Debug, Default, PartialEq, Crdt, Serialize)]
struct Card {
    is_done: EwFlag,
    stage: LwwRegister<Serde<Stage>>,
    position: LwwRegister<usize>,
    tags: LwwRegister<Vec<String>>,
    owner: LwwRegister<Uuid>,
    votes: Counter,
    notes: Text,
    lists: Map<String, List<Text>>,
    #[serde(skip)]
    unknown: Unknown,
}

type Cards = Map<Uuid, Card>;

fn device(number: u8) -> Device<Memory, Typed<Cards>> {
    Device::open_as(Memory::default(), || 1_000, move || Ok([number; 16])).unwrap()
}

#[test]
fn json_of_a_typed_document_is_what_its_app_reads() {
    let (mut node, [mut a, mut b], id) = (Node::default(), [1, 2].map(device), Uuid::from_u128(7));
    let mut check = |devices: [&mut Device<Memory, Typed<Cards>>; 2]| {
        let [a, b] = devices;
        node.sync(a);
        node.sync(b);
        node.sync(a);
        assert_eq!([node.hub.json().to_value(), b.to_json()], [json!(**a), json!(**a)]);
    };
    a.edit(|cards| cards.at(id).lists().at("shop").push()?.push("milk")).unwrap();
    check([&mut a, &mut b]);
    assert_eq!(a.to_json()[id.to_string()]["is_done"], false);
    a.edit(|cards| {
        let mut card = cards.at(id);
        card.stage().set(Serde::new(Stage::Blocked { by: Uuid::max() })?)?;
        card.position().set(usize::MAX)?;
        card.tags().set(vec!["a".to_owned(), "é".to_owned()])?;
        card.owner().set(id)?;
        card.lists().remove("shop")
    })
    .unwrap();
    b.edit(|cards| cards.at(id).lists().at("shop").at(0)?.push("!")).unwrap();
    check([&mut a, &mut b]);
    b.edit(|cards| cards.at(id).stage().set(Serde::new(Stage::Open)?)).unwrap();
    check([&mut a, &mut b]);
}

#[test]
fn edit_looks_at_one_key_with_its_own_changes_and_creates_nothing() {
    let mut views = Durable::<Map<u32, Counter>, _>::in_memory();
    views.edit(|views| views.at(1_u32).add(5).and(views.at(2_u32).add(1))).unwrap();
    let seen = views.edit(|views| {
        views.at(1_u32).add(1)?;
        views.remove(2_u32)?;
        Ok([1_u32, 2, 3].map(|key| (views.contains(key), views.get(key).map(|count| count.value()))))
    });
    assert_eq!((seen.unwrap(), views.len()), ([(true, Some(6)), (false, None), (false, None)], 1));
}
