//! A trip planned on two offline devices: a document of maps, sets, counters and text, which each keeps in a directory.

use std::collections::BTreeSet;

use crdt::Scalar;
use crdt::prelude::*;

fn shown(scalar: &Scalar) -> String {
    match scalar {
        Scalar::Bool(value) => value.to_string(),
        Scalar::Integer(value) => value.to_string(),
        Scalar::Text(value) => value.clone(),
        Scalar::Bytes(value) => format!("{} bytes", value.len()),
    }
}

fn show(place: &Document, name: &str, depth: usize) {
    let mut values: Vec<String> = Vec::new();
    values.extend(
        place
            .register()
            .map(|it| it.values().map(shown).collect::<BTreeSet<_>>())
            .map(|all| Vec::from_iter(all).join(" or ")),
    );
    values.extend(place.counter().map(|it| it.value().to_string()));
    values.extend(place.set().map(|it| format!("{{{}}}", it.iter().map(shown).collect::<Vec<_>>().join(", "))));
    values.extend(place.text().map(|it| format!("\"{it}\"")));
    println!("{}", format!("{:1$}{name}: {2}", "", 2 * depth, values.join(" / ")).trim_end());
    for (key, inner) in place.map().into_iter().flat_map(|map| map.iter()) {
        show(inner, key, depth + 1);
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let home = tempfile::tempdir()?;
    let start = |device: &str| Durable::<Document>::open(home.path().join(device));
    let mut phone = start("phone")?;
    phone.edit(|trip| {
        trip.map().at("where").register().write("Lisbon".into())?;
        trip.map().at("bring").set().add("tent")?;
        trip.map().at("notes").text().push("Trains leave at nine.")?;
        trip.map().at("costs").map().at("food").counter().add(40)
    })?;
    let mut laptop = start("laptop")?;
    sync(&mut phone, &mut laptop)?;

    // Both devices are offline from here on, and the phone restarts.
    phone.edit(|trip| trip.map().at("where").register().write("Porto".into()))?;
    drop(phone);
    let mut phone = start("phone")?;
    phone.edit(|trip| {
        trip.map().at("bring").set().add("stove")?;
        trip.map().at("costs").map().at("food").counter().add(15)?;
        trip.map().at("notes").text().insert(16, "half past ")
    })?;
    laptop.edit(|trip| {
        trip.map().at("where").register().write("Braga".into())?;
        trip.map().at("bring").set().remove("tent")?;
        trip.remove("costs")?;
        trip.map().at("costs").map().at("hut").counter().add(60)
    })?;

    println!("-- on the phone --");
    show(&phone, "trip", 0);
    println!("-- on the laptop --");
    show(&laptop, "trip", 0);

    sync(&mut phone, &mut laptop)?;
    println!("-- they have met --");
    show(&phone, "trip", 0);
    assert_eq!(phone.state(), laptop.state());
    Ok(())
}
