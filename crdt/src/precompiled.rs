//! Compiles the generic code that most apps share into this crate.
//!
//! Four fifths of the functions that an app instantiates depend on none of its own types: contexts of [`ActorId`]s, histories,
//! and the types that an [`Unknown`] field can hold. In an unoptimized build, a crate links to the copies that a dependency has
//! instantiated. So those are compiled once with this crate, and not with each build of the app.

use std::error::Error;

use crate::prelude::*;

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Record {
    flag: EwFlag,
    counter: Counter,
    text: Text,
    register: LwwRegister<String>,
    siblings: MvRegister<String>,
    set: AwSet<String>,
    unknown: Unknown,
}

/// Uses a replica as an app does. Nothing calls it, so no program contains it.
///
/// # Errors
/// Those of a replica.
pub fn use_common_types(directory: &str) -> Result<bool, Box<dyn Error>> {
    let mut one = Durable::<Map<String, Record>>::open(directory)?;
    let mut other = Durable::<Map<String, Record>>::open(directory)?;
    one.initialize(|records| records.at("key").flag().enable())?;
    one.edit(|records| {
        let mut record = records.at("key");
        record.counter().add(1)?;
        record.text().push("text")?;
        record.register().set("value")?;
        record.siblings().set("value")?;
        record.set().add("member")?;
        record.set().remove("member")
    })?;
    one.undo()?;
    sync(&mut one, &mut other)?;
    Ok(one.state() == other.state())
}
