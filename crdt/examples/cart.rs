//! Dynamo's shopping cart: two devices and a netsplit, after which no deleted item reappears.
//!
//! When the client merges versions (DeCandia et al. 2007, section 4.4), "add to cart" is never lost, but deleted items
//! can resurface. Here a removal undoes exactly the additions it has seen.

use crdt::prelude::*;

type Cart = AwMap<String, Counter>;

fn shown(cart: &Cart) -> String {
    let items: Vec<String> = cart.iter().map(|(item, count)| format!("{} x {item}", count.value())).collect();
    if items.is_empty() { "empty".to_owned() } else { items.join(", ") }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let home = tempfile::tempdir()?;
    let mut phone = Durable::<Cart>::open(home.path().join("phone"))?;
    let mut laptop = Durable::<Cart>::open(home.path().join("laptop"))?;

    phone.edit(|cart| {
        cart.at("milk").add(2)?;
        cart.at("bread").add(1)
    })?;
    sync(&mut phone, &mut laptop)?;
    println!("both:   {}", shown(&laptop));

    println!("-- the network is cut --");
    laptop.edit(|cart| cart.remove("milk"))?;
    phone.edit(|cart| cart.at("milk").add(3))?;
    laptop.edit(|cart| cart.at("eggs").add(6))?;
    println!("phone:  {}", shown(&phone));
    println!("laptop: {}", shown(&laptop));

    println!("-- it heals --");
    sync(&mut phone, &mut laptop)?;
    println!("phone:  {}", shown(&phone));
    println!("laptop: {}", shown(&laptop));
    assert_eq!(shown(&phone), "1 x bread, 6 x eggs, 3 x milk", "the two bottles that were removed stay removed");
    Ok(())
}
