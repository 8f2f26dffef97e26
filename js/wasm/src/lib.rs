//! The WebAssembly module of the npm package. It imports nothing, and `js/src/engine.ts` sends it requests. It is built twice,
//! so that only apps that follow typed documents download the code for them.
//!
//! ```text
//! request  = the JSON [operation, argument], then bytes
//! response = parts:4, (length:4 bytes) * parts           the result, the JSON of any changes, and byte strings
//! result   = nothing for null, or a kind and its text    kinds: 0 JSON, 1 a string, 2 an error
//! ```

mod document;
mod dvv_set;
#[cfg(target_family = "wasm")]
mod heap;
mod hunks;
mod json;
mod steps;
mod typed;

use std::cell::{OnceCell, RefCell};
use std::error::Error;

use serde_json::Value;

use crate::document::{AnyDocument, Document};
use crate::json::JsonContents;
use crate::typed::TypedContents;

/// The result of a request, or its error.
type Outcome = Result<Value, Box<dyn Error>>;

/// The size of the buffers that is kept between requests.
const KEPT_BYTES: usize = 64 * 1024;

#[derive(Default)]
struct Engine {
    request: Vec<u8>,
    response: Vec<u8>,
    /// By id. The caller reuses the ids of closed ones.
    documents: Vec<Option<Box<dyn AnyDocument>>>,
}

thread_local! {
    static ENGINE: RefCell<Engine> = RefCell::default();
    /// The length and the text of the first panic's message.
    static PANIC: OnceCell<Vec<u8>> = const { OnceCell::new() };
}

/// Makes a panic keep its message. Call it once, before any request.
#[unsafe(no_mangle)]
pub extern "C" fn start() {
    std::panic::set_hook(Box::new(|panic| {
        let message = panic.to_string();
        let counted = [&(message.len() as u32).to_le_bytes(), message.as_bytes()].concat();
        // A panic leaves the engine borrowed, so later ones only follow from the first.
        PANIC.with(|first| drop(first.set(counted)));
    }));
}

/// Returns the place of the length and the text of the panic that has stopped the module, or null.
#[unsafe(no_mangle)]
pub extern "C" fn panic_message() -> *const u8 {
    PANIC.with(|first| first.get().map_or(std::ptr::null(), Vec::as_ptr))
}

/// Returns the place to which to write a request of up to this length.
#[unsafe(no_mangle)]
pub extern "C" fn reserve(len: usize) -> *mut u8 {
    ENGINE.with_borrow_mut(|engine| {
        if len > engine.request.len() || engine.request.len() > KEPT_BYTES {
            engine.request = vec![0; len.max(KEPT_BYTES)];
        }
        engine.request.as_mut_ptr()
    })
}

/// Executes the request on the document with this id, or without one for 0. Returns the place of the response.
#[unsafe(no_mangle)]
pub extern "C" fn call(id: usize, now_ms: f64, json_len: usize, bytes_len: usize) -> *const u8 {
    document::set_time(now_ms as u64);
    ENGINE.with_borrow_mut(|Engine { request, response, documents }| {
        let (mut blobs, (json, bytes)) = (Vec::new(), request[..json_len + bytes_len].split_at(json_len));
        let request = serde_json::from_slice(json).map_err(Into::into);
        let (kind, result) = match request.and_then(|request| execute(documents, id, &request, bytes, &mut blobs)) {
            Ok(Value::Null) => (None, String::new()),
            Ok(Value::String(text)) => (Some(1), text),
            Ok(result) => (Some(0), result.to_string()),
            Err(why) => (Some(2), why.to_string()),
        };
        let changes = documents.get_mut(id).and_then(Option::as_mut).map(|it| it.changes()).unwrap_or_default();
        response.clear();
        response.shrink_to(KEPT_BYTES);
        response.extend_from_slice(&(2 + blobs.len() as u32).to_le_bytes());
        let mut add = |kind: Option<u8>, part: &[u8]| {
            response.extend_from_slice(&((kind.as_slice().len() + part.len()) as u32).to_le_bytes());
            response.extend_from_slice(kind.as_slice());
            response.extend_from_slice(part);
        };
        add(kind, result.as_bytes());
        add(None, changes.as_bytes());
        blobs.iter().for_each(|blob| add(None, blob));
        response.as_ptr()
    })
}

fn text(value: &Value) -> Result<&str, &'static str> {
    value.as_str().ok_or("expected a string")
}

fn execute(
    documents: &mut Vec<Option<Box<dyn AnyDocument>>>,
    id: usize,
    request: &Value,
    bytes: &[u8],
    blobs: &mut Vec<Vec<u8>>,
) -> Outcome {
    let (operation, argument) = (text(&request[0])?, &request[1]);
    documents.resize_with(documents.len().max(id + 1), || None);
    match (operation, &mut documents[id]) {
        ("hunks", _) if !cfg!(feature = "typed") => return hunks::execute(argument),
        _ if id == 0 && !cfg!(feature = "typed") => return dvv_set::execute(operation, argument, bytes, blobs),
        ("open", place) if cfg!(feature = "typed") => *place = Some(Document::<TypedContents>::open(argument, bytes)?),
        ("open", place) => *place = Some(Document::<JsonContents>::open(argument, bytes)?),
        ("close", place) => *place = None,
        (_, place) => {
            return place.as_mut().ok_or("the document is closed")?.execute(operation, argument, bytes, blobs);
        }
    }
    Ok(Value::Null)
}
