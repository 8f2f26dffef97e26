//! The operations on a typed document, which JavaScript can read and follow.

use crdt::PathSegment;
use crdt::hub::{Device, Untyped};
use serde_json::{Value, json};

use crate::Outcome;
use crate::document::{Contents, Queued};
use crate::steps::path;

#[derive(Default)]
pub(crate) struct TypedContents {
    /// The value as it was last announced, once there is a listener.
    announced: Option<Value>,
    /// Whether anything may have arrived since.
    is_stale: bool,
}

impl Contents for TypedContents {
    type Content = Untyped;

    fn execute(
        &mut self,
        device: &mut Device<Queued, Untyped>,
        operation: &str,
        argument: &Value,
        _: &[u8],
        _: &mut Vec<Vec<u8>>,
    ) -> Outcome {
        match operation {
            "get" => {
                let (whole, path) = (device.to_json(), path(argument)?);
                let found = path.iter().try_fold(&whole, |place, segment| match segment {
                    PathSegment::Index(index) => place.get(index),
                    PathSegment::Id(id) => {
                        let id: Value = serde_json::from_str(id).ok()?;
                        place.as_array()?.iter().find(|record| record["id"] == id)
                    }
                    name => place.get(name.to_string()),
                });
                Ok(found.cloned().into_iter().collect())
            }
            "subscribe" => {
                self.announced = Some(device.to_json());
                Ok(Value::Null)
            }
            _ => Err("JavaScript can only read a typed document".into()),
        }
    }

    fn note_arrival(&mut self) {
        self.is_stale = true;
    }

    /// One change with the whole value stands for all.
    fn changes(&mut self, device: &Device<Queued, Untyped>) -> Vec<String> {
        let Some(announced) = self.announced.as_mut().filter(|_| self.is_stale) else { return Vec::new() };
        self.is_stale = false;
        let value = device.to_json();
        if value == *announced {
            return Vec::new();
        }
        *announced = value;
        vec![json!({"kind": "value", "path": [], "value": announced, "isLocal": false}).to_string()]
    }
}
