//! The WebAssembly module of the npm package. It imports nothing, and has one entry point, which `js/src/engine.ts` calls.
//!
//! ```text
//! request  = JSON, then bytes
//! response = (length:4 bytes) .., of which the first is JSON, after the length of it all
//! ```

mod document;
mod dvv_set;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::error::Error;

use serde_json::{Value, json};

use crate::document::Document;

/// The JSON of a response, or its error.
type Outcome = Result<Value, Box<dyn Error>>;

thread_local! {
    /// The request, and then its response.
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    static DOCUMENTS: RefCell<BTreeMap<u64, Document>> = const { RefCell::new(BTreeMap::new()) };
}

/// Returns the place to which to write a request of this length.
#[unsafe(no_mangle)]
pub extern "C" fn reserve(len: usize) -> *mut u8 {
    BUFFER.with_borrow_mut(|buffer| {
        *buffer = vec![0; len];
        buffer.as_mut_ptr()
    })
}

/// Executes the request, whose JSON has this length, and returns the place of the response.
#[unsafe(no_mangle)]
pub extern "C" fn call(json_len: usize) -> *const u8 {
    BUFFER.with_borrow_mut(|buffer| {
        let (mut blobs, (text, bytes)) = (Vec::new(), buffer.split_at(json_len));
        let outcome = serde_json::from_slice(text).map_err(Into::into).and_then(|it| execute(&it, bytes, &mut blobs));
        let head = outcome.map_or_else(|why| json!({"error": why.to_string()}), |result| json!({"result": result}));
        *buffer = vec![0; 4];
        for part in [head.to_string().into_bytes()].into_iter().chain(blobs) {
            buffer.extend((part.len() as u32).to_le_bytes());
            buffer.extend(part);
        }
        let len = buffer.len() as u32 - 4;
        buffer[..4].copy_from_slice(&len.to_le_bytes());
        buffer.as_ptr()
    })
}

fn text(value: &Value) -> Result<&str, &'static str> {
    value.as_str().ok_or("expected a string")
}

fn execute(request: &Value, bytes: &[u8], blobs: &mut Vec<Vec<u8>>) -> Outcome {
    let operation = text(&request["operation"])?;
    let Some(id) = request["id"].as_u64() else { return dvv_set::execute(operation, request, bytes, blobs) };
    DOCUMENTS.with_borrow_mut(|documents| {
        match operation {
            "open" => drop(documents.insert(id, Document::open(request, bytes)?)),
            "close" => drop(documents.remove(&id)),
            _ => {
                return documents
                    .get_mut(&id)
                    .ok_or("the document is closed")?
                    .execute(operation, request, bytes, blobs);
            }
        }
        Ok(Value::Null)
    })
}
