//! The commands on the numbers of documents.

use std::sync::Arc;

use crdt::Json;
use replica::Keys;
use serde_json::{Number, Value};

use crate::access::Access;
use crate::base::resp::Reply;
use crate::documents::json::path::{Path, Place};
use crate::documents::json::{Change, Plan, by_protocol, existing, is_resp3, primitive};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::Done;
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::events::Events;
use crate::pipeline::spec::{Command, ONE_KEY, WRITE, on_keys};
use crate::types::document::limits::parse_json;

const fn arithmetic((name, event): (&'static str, &'static str), summary: &'static str) -> Command {
    let row = on_keys(name, -4, WRITE, ONE_KEY, "json", summary, |arguments, via, node| {
        by_protocol(compute, arguments, via, node)
    });
    row.access(KeyAccess::All(Access::BOTH)).notifies(Events::IfWritten(event))
}

pub(crate) static COMMANDS: &[Command] = &[
    arithmetic(("JSON.NUMINCRBY", "json.numincrby"), "Adds to numbers. Concurrent increments add up.")
        .takes("key path number"),
    arithmetic(("JSON.NUMMULTBY", "json.nummultby"), "Sets numbers to their products with it.")
        .takes("key path number"),
    arithmetic(("JSON.NUMPOWBY", "json.numpowby"), "Raises numbers to that power.").takes("key path number"),
];

type Operations = (fn(i64, i64) -> Option<i64>, fn(f64, f64) -> f64);

/// Returns an integer if both numbers are signed integers, and else a float.
fn result((of_integers, of_floats): Operations, one: &Number, other: &Number) -> Result<Number, Reply> {
    match one.as_i64().zip(other.as_i64()) {
        Some((one, other)) => {
            of_integers(one, other).map(Number::from).ok_or_else(|| Reply::error("ERR numeric overflow"))
        }
        None => {
            let result =
                one.as_f64().zip(other.as_f64()).and_then(|(one, other)| Number::from_f64(of_floats(one, other)));
            result.ok_or_else(|| Reply::error("ERR result is not a number"))
        }
    }
}

fn change(arguments: &Arguments<'_>, number: &Number, by: &Number) -> Result<Change, Reply> {
    let set = |operations| result(operations, number, by).map(|result| Change::Set(result.into()));
    match arguments.keyword(0).as_str() {
        "JSON.NUMMULTBY" => set((i64::checked_mul, |one, other| one * other)),
        "JSON.NUMPOWBY" => set((|base, exponent| base.checked_pow(exponent.try_into().ok()?), f64::powf)),
        _ => {
            let sum = result((i64::checked_add, |one, other| one + other), number, by)?;
            let is_whole = sum.as_f64().is_some_and(|sum| sum.fract() == 0.0);
            Ok(match by.as_i64().filter(|_| !number.is_f64() || !is_whole) {
                Some(whole) => Change::Add(whole, sum.into()),
                None if by.is_i64() && by.as_f64().is_some_and(|by| by.abs() > 2_f64.powi(53)) => {
                    Change::Set(sum.into())
                }
                None => Change::AddFloat { amount: by.as_f64().unwrap_or_default(), is_whole },
            })
        }
    }
}

fn compute(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let is_array = is_resp3(arguments, 4)?;
    let path = Path::parse(arguments.get(2))?;
    let Value::Number(by) = parse_json(arguments.get(3), node)? else {
        return Err(Reply::error("ERR bad input number").into());
    };
    let mut document = existing(arguments.get(1), keys, node)?;
    let mut plan = Plan::new(node);
    let mut places = Vec::new();
    for (place, json) in path.find(document.json(), node)? {
        let Some(Value::Number(number)) = primitive(json) else {
            places.push(None);
            continue;
        };
        plan.add(&place, change(arguments, &number, &by)?)?;
        places.push(Some(place));
    }
    plan.execute(&mut document, keys)?;
    let now = |place: &Option<Place>| {
        place.as_ref().and_then(|it| document.json().at(it)).map_or(Value::Null, Json::to_value)
    };
    let values: Vec<Value> = places.iter().map(now).collect();
    let number =
        |value: &Value| value.as_i64().map(Reply::Integer).or(value.as_f64().map(Reply::Double)).unwrap_or(Reply::Null);
    match values.iter().rfind(|value| !value.is_null()) {
        None if path.is_legacy => Err(path.type_mismatch("a number").into()),
        _ if is_array => Ok(Reply::Array(values.iter().map(number).collect())),
        Some(last) if path.is_legacy => Ok(Reply::bulk(last.to_string())),
        _ => Ok(Reply::bulk(Value::from(values).to_string())),
    }
}
