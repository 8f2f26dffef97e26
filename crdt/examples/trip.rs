//! A trip planned on two offline devices: a struct of a register, a set, counters and a text, which each keeps in a directory.

use std::collections::BTreeSet;

use crdt::prelude::*;

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Trip {
    destination: MvRegister<String>,
    bring: AwSet<String>,
    costs: Map<String, Counter>,
    notes: Text,
    unknown: Unknown,
}

fn show(trip: &Trip) {
    println!("trip:");
    if !trip.bring.is_empty() {
        let things: Vec<&str> = trip.bring.iter().map(String::as_str).collect();
        println!("  bring: {{{}}}", things.join(", "));
    }
    println!("  costs:");
    for (name, cost) in trip.costs.iter() {
        println!("    {name}: {}", cost.value());
    }
    println!("  notes: \"{}\"", trip.notes);
    let destinations: BTreeSet<&str> = trip.destination.values().map(String::as_str).collect();
    println!("  where: {}", Vec::from_iter(destinations).join(" or "));
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let home = tempfile::tempdir()?;
    let start = |device: &str| Durable::<Trip>::open(home.path().join(device));
    let mut phone = start("phone")?;
    phone.edit(|trip| {
        trip.destination().set("Lisbon")?;
        trip.bring().add("tent")?;
        trip.notes().push("Trains leave at nine.")?;
        trip.costs().at("food").add(40)
    })?;
    let mut laptop = start("laptop")?;
    sync(&mut phone, &mut laptop)?;

    // Both devices are offline from here on, and the phone restarts.
    phone.edit(|trip| trip.destination().set("Porto"))?;
    drop(phone);
    let mut phone = start("phone")?;
    phone.edit(|trip| {
        trip.bring().add("stove")?;
        trip.costs().at("food").add(15)?;
        trip.notes().insert(16, "half past ")
    })?;
    laptop.edit(|trip| {
        trip.destination().set("Braga")?;
        trip.bring().remove("tent")?;
        trip.costs().remove("food")?;
        trip.costs().at("hut").add(60)
    })?;

    println!("-- on the phone --");
    show(&phone);
    println!("-- on the laptop --");
    show(&laptop);

    sync(&mut phone, &mut laptop)?;
    println!("-- they have met --");
    show(&phone);
    assert_eq!(phone.state(), laptop.state());
    Ok(())
}
