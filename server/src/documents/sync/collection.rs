//! The task that serves one open collection of a device: it names the documents with a prefix that have changed.
//!
//! Its messages are a tag and JSON, as `crdt/FORMAT.md` specifies.

use std::rc::Rc;

use crdt::hub::{Problem, ProblemKind};
use replica::{CellKind, Namespace};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use crate::base::resp::Reply;
use crate::documents::devices::Pool;
use crate::documents::sync::device::{Device, Handle};
use crate::feeds::reader::{FeedReader, is_transient};

/// The first byte of a collection's messages, in both directions.
pub(super) const TAG: u8 = 11;
/// The most keys in one message.
const PAGE_KEYS: usize = 500;
/// The memory of an open collection's task, and of its position in each partition.
const COLLECTION_BYTES: usize = 4 * 1024;
const POSITION_BYTES: usize = 256;

/// The message that opens a collection.
#[derive(Deserialize)]
struct Follow {
    prefix: String,
    cursor: Option<String>,
}

/// An open collection. Its task ends on drop.
pub(super) struct OpenCollection(JoinHandle<()>);

impl OpenCollection {
    pub(crate) fn start(device: Rc<Device>, handle: Handle, json: &[u8]) -> Self {
        let follow = serde_json::from_slice(json).map_err(|why| ProblemKind::Invalid.because(why.to_string()));
        let memory = device.buffer(Pool::Subscriptions, COLLECTION_BYTES + 2 * json.len());
        Self(tokio::task::spawn_local(async move {
            let _memory = memory;
            let problem = match follow {
                Ok(follow) => serve(&device, handle, &follow).await,
                Err(problem) => problem,
            };
            send(&device, handle, &json!({ "problem": problem.kind.name(), "message": problem.message })).await;
        }))
    }
}

impl Drop for OpenCollection {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn send(device: &Device, handle: Handle, message: &Value) {
    device.send(handle, vec![[&[TAG], message.to_string().as_bytes()].concat()]).await;
}

/// Follows the collection until that fails.
async fn serve(device: &Device, handle: Handle, Follow { prefix, cursor }: &Follow) -> Problem {
    let readable = device.grant.readable_within(prefix);
    let keys = device.grant.keys_within(prefix);
    let prefix = match &readable[..] {
        _ if !keys.is_empty() => prefix,
        [] => return ProblemKind::Forbidden.because("the token does not allow reading any key with this prefix"),
        [only] => only,
        _ => prefix,
    };
    // A cursor is good only for the keys that its token could read.
    let rights = if keys.is_empty() { json!(readable) } else { json!([readable, keys]) };
    let grant = format!("{:08x}", crc32fast::hash(rights.to_string().as_bytes()));
    let mut from = cursor.as_deref().and_then(|cursor| cursor.strip_prefix(&grant)).unwrap_or("-");
    loop {
        let Err(reply) = follow(device, handle, prefix, &grant, from).await;
        let is_transient = is_transient(&reply);
        let why = if let Reply::Error(why) = reply { why } else { String::new() };
        match why.split(' ').next() {
            Some("RESET" | "BADCURSOR") if from != "-" => from = "-",
            Some("RESET") => return ProblemKind::Missing.because(why),
            _ if is_transient => return ProblemKind::Unavailable.because(why),
            _ => return ProblemKind::Invalid.because(why),
        }
    }
}

async fn follow(
    device: &Device,
    handle: Handle,
    prefix: &str,
    grant: &str,
    from: &str,
) -> Result<std::convert::Infallible, Reply> {
    let keys = (Namespace::default(), prefix.as_bytes());
    let mut reader = FeedReader::open(keys, from.as_bytes(), true, &device.node).await?;
    reader.use_router().await;
    let position_bytes = POSITION_BYTES * reader.partitions().len();
    let mut memory = device.buffer(Pool::Subscriptions, position_bytes);
    let (mut is_reset, mut has_caught_up) = (from == "-", false);
    // The last cursor that was sent, and when.
    let mut sent = (String::new(), Instant::now());
    loop {
        let permits = (device.request_permits.acquire().await, device.turn().await);
        let grant_of_device = &device.grant;
        let changes = reader.read(PAGE_KEYS, |key| grant_of_device.may_read(key)).await?;
        drop(permits);
        let (cursor, is_overdue) = (reader.cursor(), sent.1.elapsed() >= reader.cursor_time());
        if !changes.is_empty() || !has_caught_up || (is_overdue && cursor != sent.0) {
            let keys = |are_documents: bool| -> Vec<&str> {
                let matching = changes.iter().filter(|(_, kind)| (*kind == Some(CellKind::Document)) == are_documents);
                matching.filter_map(|(key, _)| str::from_utf8(key).ok()).collect()
            };
            (has_caught_up, sent) = (reader.has_caught_up(), (cursor.clone(), Instant::now()));
            let page = json!({
                "cursor": format!("{grant}{}", sent.0),
                "changed": keys(true),
                "deleted": keys(false),
                "reset": std::mem::take(&mut is_reset),
                "more": !has_caught_up,
            });
            send(device, handle, &page).await;
        }
        drop(changes);
        if reader.can_sleep() {
            drop(memory);
            let cursors = device.buffer(Pool::Subscriptions, cursor.len() + sent.0.len());
            reader.sleep(&cursor).await;
            drop(cursors);
            memory = device.buffer(Pool::Subscriptions, position_bytes);
        } else if cursor == sent.0 {
            reader.changed().await;
        } else {
            let _ = timeout_at(sent.1 + reader.cursor_time(), reader.changed()).await;
        }
    }
}
