//! Hash commands. Each field is a cell with its own siblings.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use crdt::reading;
use replica::{Applied, ByteString, CellId, CellKind, Keys, Read, Write};

use crate::access::Access;
use crate::base::resp::{Reply, parse_integer};
use crate::pipeline::Host;
use crate::pipeline::arguments::{Arguments, parse_float};
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::limits::{check_cells, check_value};
use crate::pipeline::requests::{Indexes, Listing, add_integer, read_kind, read_slice, read_value, write};
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::events::Events;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::kind::Kind;
use crate::pipeline::spec::route::Route;
use crate::pipeline::spec::{
    Command, ONE_KEY, READ, READ_FAST, REMOVE_FAST, WRITE_FAST, on_coordinator, on_keys, read_on_coordinator,
};
use crate::pipeline::step::Step;
use crate::pipeline::values::value;
use crate::pipeline::via::Via;
use crate::types::scan::{Collection, fetch_cursor, scan};
use crate::types::sets::{Draws, changed, draw_random, has_last_option, parse_draws, read_members, remove_members};
use crate::types::strings::add_float;

const GROUP: &str = "hash";

pub(crate) static COMMANDS: &[Command] = &[
    on_keys("HSET", -4, WRITE_FAST, ONE_KEY, GROUP, "Sets fields, and returns how many are new.", hset)
        .takes("key (field value) ..")
        .with(Flags::IDEMPOTENT)
        .with(Flags::BLIND_WRITE)
        .notifies(Events::Always("hset")),
    on_keys("HMSET", -4, WRITE_FAST, ONE_KEY, GROUP, "Sets fields.", hmset)
        .takes("key (field value) ..")
        .with(Flags::IDEMPOTENT)
        .with(Flags::BLIND_WRITE)
        .notifies(Events::Always("hset")),
    on_coordinator("HSETNX", 4, WRITE_FAST, ONE_KEY, GROUP, "Sets a field that does not exist.", hsetnx)
        .takes("key field value")
        .kind(Kind::Decides)
        .notifies(Events::IfPositive("hset")),
    on_keys("HGET", 3, READ_FAST, ONE_KEY, GROUP, "Returns the value of a field.", hget).takes("key field"),
    on_keys("HMGET", -3, READ_FAST, ONE_KEY, GROUP, "Returns the values of several fields.", hmget)
        .takes("key field .."),
    on_keys("HDEL", -3, REMOVE_FAST, ONE_KEY, GROUP, "Removes fields; a concurrent write survives.", hdel)
        .takes("key field ..")
        .with(Flags::IDEMPOTENT)
        .notifies(Events::IfPositive("hdel")),
    on_keys("HGETALL", 2, READ, ONE_KEY, GROUP, "Returns all fields and values.", hgetall).takes("key"),
    on_keys("HKEYS", 2, READ, ONE_KEY, GROUP, "Returns all field names.", hkeys).takes("key"),
    on_keys("HVALS", 2, READ, ONE_KEY, GROUP, "Returns all values.", hvals).takes("key"),
    on_keys("HLEN", 2, READ_FAST, ONE_KEY, GROUP, "Returns the number of fields.", hlen)
        .takes("key")
        .access(KeyAccess::All(Access::NONE)),
    on_keys("HEXISTS", 3, READ_FAST, ONE_KEY, GROUP, "Returns whether a field exists.", hexists)
        .takes("key field")
        .access(KeyAccess::All(Access::NONE)),
    on_keys("HSTRLEN", 3, READ_FAST, ONE_KEY, GROUP, "Returns the length of a field's value.", hstrlen)
        .takes("key field")
        .access(KeyAccess::All(Access::NONE)),
    on_keys("HINCRBY", 4, WRITE_FAST, ONE_KEY, GROUP, "Adds to a field; concurrent increments add up.", hincrby)
        .takes("key field amount")
        .with(Flags::BLIND_WRITE)
        .access(KeyAccess::All(Access::BOTH))
        .notifies(Events::Always("hincrby")),
    on_coordinator(
        "HINCRBYFLOAT",
        4,
        WRITE_FAST,
        ONE_KEY,
        GROUP,
        "Adds a float to a field; concurrent increments add up.",
        hincrbyfloat,
    )
    .takes("key field amount")
    .with(Flags::BLIND_WRITE)
    .access(KeyAccess::All(Access::BOTH))
    .notifies(Events::Always("hincrbyfloat")),
    read_on_coordinator("HRANDFIELD", -2, READ, ONE_KEY, GROUP, "Returns random fields.", hrandfield)
        .takes("key [count [WITHVALUES]]"),
    on_keys("HSCAN", -3, READ, ONE_KEY, GROUP, "Returns a page of fields and values.", hscan)
        .takes("key cursor [MATCH pattern] [COUNT count] [NOVALUES]")
        .fetches(fetch_cursor)
        .route(Route::SCAN),
];

fn hset(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    put(arguments, via, node, "hset", changed)
}

fn hmset(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    put(arguments, via, node, "hmset", |_| Reply::ok())
}

fn put(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>, command: &str, reply: fn(Applied) -> Reply) -> Step {
    if arguments.len() % 2 == 1 {
        return Reply::wrong_number_of_arguments(command).into();
    }
    if let Err(refused) = check_cells(arguments) {
        return refused.into();
    }
    let mut fields = Vec::with_capacity(arguments.len() / 2 - 1);
    for at in (2..arguments.len()).step_by(2) {
        let field = arguments.get(at);
        let value = arguments.get(at + 1);
        if let Err(refused) = check_value(node, field).and_then(|()| check_value(node, value)) {
            return refused.into();
        }
        fields.push((ByteString::from(field), ByteString::from(value)));
    }
    write(via, node, arguments.get(1), Write::Put(CellKind::Field, fields), reply)
}

/// Returns a field's value on the coordinator.
fn field_of(keys: &Keys<'_, '_>, key: &[u8], field: &[u8]) -> Result<Option<Vec<u8>>, Refused> {
    value(keys, key, CellKind::Field, field)
}

fn hsetnx(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let (key, field) = (arguments.get(1), arguments.get(2));
    check_value(node, field)?;
    if field_of(keys, key, field)?.is_some() {
        return Ok(Reply::Integer(0));
    }
    keys.apply(key, &Write::Put(CellKind::Field, vec![(field.into(), arguments.get(3).into())]))?;
    Ok(Reply::Integer(1))
}

/// Reads one field.
fn with_field(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>, reply: fn(Option<Vec<u8>>) -> Reply) -> Step {
    if let Err(refused) = check_value(node, arguments.get(2)) {
        return refused.into();
    }
    read_value(via, node, arguments.get(1), CellKind::Field, arguments.get(2), reply)
}

fn hget(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    with_field(arguments, via, node, Reply::from)
}

fn hexists(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    with_field(arguments, via, node, |value| Reply::Integer(value.is_some().into()))
}

fn hstrlen(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    with_field(arguments, via, node, |value| Reply::count(value.map_or(0, |value| value.len())))
}

fn hmget(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    read_members(arguments, via, node, CellKind::Field, |fields, found| {
        // A field that is named again shares its value.
        let values = found.of(CellKind::Field).map(|(name, cell)| (name, reading::winner(&cell.live)));
        let values: HashMap<&[u8], Reply> =
            values.map(|(name, value)| (name, value.map(Cow::into_owned).into())).collect();
        Reply::Array(fields.iter().map(|field| values.get(&field.name[..]).cloned().unwrap_or(Reply::Null)).collect())
    })
}

fn hdel(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    remove_members(arguments, via, node, CellKind::Field)
}

fn list_all(arguments: &Arguments<'_>, via: Via<'_>, node: &Host, listing: Listing) -> Step {
    read_slice(via, node, arguments.get(1), CellKind::Field, Indexes::ALL, listing)
}

fn hgetall(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    list_all(arguments, via, node, Listing::Pairs)
}

fn hkeys(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    list_all(arguments, via, node, Listing::Names)
}

fn hvals(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    list_all(arguments, via, node, Listing::Values)
}

fn hlen(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    read_kind(via, node, arguments.get(1), Read::Summary, CellKind::Field, |found| {
        Reply::Integer(found.counts.of(CellKind::Field) as i64)
    })
}

fn hincrby(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    if let Err(refused) = check_value(node, arguments.get(2)) {
        return refused.into();
    }
    let Some(by) = parse_integer(arguments.get(3)) else { return Reply::not_an_integer().into() };

    let not_a_number =
        |reply| if reply == Reply::not_an_integer() { Reply::error("ERR hash value is not an integer") } else { reply };
    add_integer(arguments, via, node, CellId::field(arguments.get(2)), by).map_reply(not_a_number)
}

fn hincrbyfloat(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let (key, field, by) = (arguments.get(1), arguments.get(2), arguments.get(3));
    check_value(node, field)?;
    if parse_float(by).is_some_and(|by| !by.is_finite()) {
        return Err(Reply::error("ERR value is NaN or Infinity").into());
    }
    let before = field_of(keys, key, field)?;
    Ok(add_float(keys, (key, CellId::field(field)), before, by, "hash value is not a float")?.into())
}

fn hrandfield(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let with_values = has_last_option(arguments, 3, "WITHVALUES")?;
    let key = arguments.get(1);
    let draws = parse_draws(arguments)?;
    let chosen = draw_random(keys, key, CellKind::Field, draws, &mut fastrand::Rng::new())?;
    let mut fields = chosen.into_iter().map(|(field, _)| field);
    Ok(match (draws, with_values) {
        (Draws::One, _) => fields.next().into(),
        (_, false) => Reply::array(fields),
        (_, true) => {
            let mut pairs = Vec::new();
            for field in fields {
                let value = field_of(keys, key, &field)?.unwrap_or_default();
                pairs.push((field.into(), value.into()));
            }
            Reply::Pairs(pairs)
        }
    })
}

fn hscan(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    scan(arguments, via, node, Collection::Hash)
}
