//! The specification of [`Json`]: each edit changes the value as it would change a `serde_json::Value`.

use quickcheck::{Arbitrary, Gen};
use serde_json::{Value, json};

use super::{Site, Specified};
use crate::{Edit, Error, Json};

/// A command on one of two members of a JSON object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JsonEdit {
    key: &'static str,
    kind: u8,
    number: u8,
}

impl Arbitrary for JsonEdit {
    fn arbitrary(g: &mut Gen) -> Self {
        Self { key: ["a", "b"][usize::arbitrary(g) % 3 / 2], kind: u8::arbitrary(g) % 7, number: u8::arbitrary(g) % 6 }
    }
}

impl Specified for Json<Site> {
    type Command = JsonEdit;
    type Value = Value;

    fn run(edit: &mut Edit<'_, Self>, &JsonEdit { key, kind, number }: &JsonEdit) -> Result<(), Error<Site>> {
        let value = [json!(null), json!(1.5), json!("s"), json!([]), json!({}), json!([{"k": [1]}, 2])]
            [usize::from(number)]
        .clone();
        let old = edit.current().to_value()[key].take();
        let expected = match (kind, old) {
            (0, _) => edit.key(key).clear().map(|()| Value::Null)?,
            (1, Value::Array(mut all)) => {
                edit.key(key).array().insert(0)?.set(value.clone())?;
                all.insert(0, value);
                all.into()
            }
            (2, Value::Array(mut all)) if !all.is_empty() => {
                edit.key(key).array().move_to(0, all.len() - 1)?;
                all.rotate_left(1);
                all.into()
            }
            (3, Value::Object(mut all)) => {
                edit.key(key).key("k").set(value.clone())?;
                all.insert("k".to_owned(), value);
                all.into()
            }
            (4, _) if number == 0 => return edit.key(key).add_float(0.25),
            (4, old) if !old.is_f64() => edit.key(key).add(2).map(|()| json!(old.as_i64().unwrap_or(0) + 2))?,
            (5, old) => edit.key(key).text().push("t").map(|()| json!(format!("{}t", old.as_str().unwrap_or(""))))?,
            _ => edit.key(key).set(value.clone()).map(|()| value)?,
        };
        assert_eq!(edit.current().to_value()[key], expected, "the edit differs from that of a Value");
        Ok(())
    }

    /// The value of an object without members is `null`, as before its first edit.
    fn read(&self) -> Value {
        self.object().map_or(Value::Null, |_| self.to_value())
    }
}
