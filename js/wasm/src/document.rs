//! The operations on a document. Its storage is a queue of writes, which the caller stores before it sends any message.

use std::cell::RefCell;
use std::error::Error;
use std::io;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Receiver;

use crdt::hub::{Device, Secret, Status};
use crdt::{Bias, ChangeEvent, ChangeKind, Conflict, DotStore as _, Json, Loaded, Storage, Text, TextCursor, Unit};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::steps::{edit, index, path, path_value};
use crate::{Outcome, text};

/// The time of the current request, in milliseconds since 1970.
static NOW_MS: AtomicU64 = AtomicU64::new(0);

pub(crate) fn set_time(now_ms: u64) {
    NOW_MS.store(now_ms, Ordering::Relaxed);
}

/// The next write: whether it replaces the storage, and its bytes.
type Write = Rc<RefCell<(bool, Vec<u8>)>>;

struct Queued {
    loaded: Option<Loaded>,
    name: String,
    write: Write,
}

impl Storage for Queued {
    fn load(&mut self) -> io::Result<Option<Loaded>> {
        Ok(self.loaded.take())
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write.borrow_mut().1.extend_from_slice(bytes);
        Ok(())
    }

    fn replace(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write.replace((true, bytes.to_vec()));
        Ok(())
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}

pub(crate) struct Document {
    device: Device<Queued>,
    write: Write,
    /// Events cost time, so they begin with the first listener.
    changes: Option<Receiver<ChangeEvent>>,
    /// The status and the peers of the last poll.
    polled: Option<(Status, Value)>,
}

fn event(change: &ChangeEvent) -> String {
    let values = || change.json().map(Value::to_string).collect::<Vec<_>>().join(",");
    let fields = match &change.kind {
        ChangeKind::Removed => r#""removed""#.to_owned(),
        ChangeKind::Splice { index, removed, inserted } => {
            format!(r#""splice","index":{index},"removed":{removed},"inserted":{inserted},"values":[{}]"#, values())
        }
        ChangeKind::Text { at, removed, inserted } => {
            let [removed, inserted] = [removed, inserted].map(|text| Value::from(text.as_str()));
            format!(r#""text","index":{},"removed":{removed},"inserted":{inserted}"#, at.utf16)
        }
        _ => format!(r#""value","value":{}"#, values()),
    };
    format!(r#"{{"kind":{fields},"path":{},"isLocal":{}}}"#, path_value(&change.path), change.is_local)
}

fn conflict(it: Conflict) -> Value {
    json!({"id": it.id, "kind": it.kind.name(), "path": path_value(&it.path), "values": it.values})
}

fn status(status: &Status) -> Value {
    match status {
        Status::Syncing => json!({"state": "syncing"}),
        Status::Synced => json!({"state": "synced"}),
        Status::Deleted => json!({"state": "deleted"}),
        Status::Failed(problem) => {
            json!({"state": "failed", "problem": problem.kind.name(), "message": problem.message})
        }
        _ => json!({"state": "offline"}),
    }
}

/// Opens the stored bytes. The argument has a random seed for the secrets of its actors.
fn open(argument: &Value, bytes: &[u8], write: Write) -> Result<Device<Queued>, Box<dyn Error>> {
    let is_original = argument["isOriginal"] == true;
    let loaded = (!bytes.is_empty()).then(|| Loaded { bytes: bytes.to_vec(), is_original });
    let mut seed = Sha256::digest(text(&argument["seed"])?);
    let random = move || {
        seed = Sha256::digest(seed);
        Secret::try_from(&Sha256::digest(&seed[..16])[..16]).map_err(io::Error::other)
    };
    let storage = Queued { loaded, name: text(&argument["name"])?.to_owned(), write };
    Ok(Device::open(storage, || NOW_MS.load(Ordering::Relaxed), random)?)
}

impl Document {
    pub(crate) fn open(argument: &Value, bytes: &[u8]) -> Result<Self, Box<dyn Error>> {
        let write = Write::default();
        let mut device = open(argument, bytes, Rc::clone(&write))?;
        device.defer_edits();
        Ok(Self { device, write, changes: None, polled: None })
    }

    /// Returns the JSON of the changes since the last call, or nothing if there are none.
    pub(crate) fn changes(&self) -> String {
        let events: Vec<String> = self.changes.iter().flat_map(Receiver::try_iter).map(|it| event(&it)).collect();
        if events.is_empty() { String::new() } else { format!("[{}]", events.join(",")) }
    }

    pub(crate) fn execute(
        &mut self,
        operation: &str,
        argument: &Value,
        bytes: &[u8],
        blobs: &mut Vec<Vec<u8>>,
    ) -> Outcome {
        let device = &mut self.device;
        match operation {
            "edit" => {
                argument[1].as_str().into_iter().for_each(|group| _ = device.in_group(group));
                // A step that fails the whole edit has a message that names the step.
                let mut refusal = None;
                let outcome =
                    device.try_edit(|root| edit(&argument[0], root).inspect_err(|why| refusal = Some(why.to_string())));
                refusal.map_or(outcome, |why| Err(why.into()))?;
            }
            "poll" => return self.poll(blobs),
            "get" => match device.at(&path(argument)?).map(Json::to_value) {
                Some(text @ Value::String(_)) => return Ok(text),
                other => return Ok(other.into_iter().collect()),
            },
            "siblings" => return Ok(device.at(&path(argument)?).map(Json::conflicts).unwrap_or_default().into()),
            "conflicts" => return Ok(device.paths_with_conflicts().iter().map(|path| path_value(path)).collect()),
            "allConflicts" => return Ok(device.all_conflicts().into_iter().map(conflict).collect()),
            "resolve" => {
                let (id, choice) = (text(&argument[0])?, index(&argument[1])?);
                return Ok(device.edit(|root| root.resolve(id, choice))?.into());
            }
            "cursor" | "indexOf" => return self.locate(argument, bytes, blobs),
            "undo" => return Ok(device.undo()?.into()),
            "redo" => return Ok(device.redo()?.into()),
            "follow" => return Ok(device.follow(bytes).into()),
            "takeOver" => return Ok(device.take_over(open(argument, bytes, Rc::clone(&self.write))?)?.into()),
            "initialize" => return Ok(device.initialize(|root| edit(argument, root))?.into()),
            "create" => device.create(|root| edit(argument, root))?,
            "isEmpty" => return Ok((!device.has_edits() || device.is_bottom()).into()),
            "unsent" => return Ok(device.unsent().into()),
            "subscribe" => self.changes = Some(device.subscribe()),
            "save" => device.save()?,
            "reset" => device.reset()?,
            "delete" => device.delete()?,
            "presence" => device.set_presence(argument)?,
            "connect" => device.connect(text(argument)?.as_bytes()),
            "disconnect" => blobs.push(device.disconnect()),
            _ => device.receive(bytes),
        }
        Ok(Value::Null)
    }

    /// For `[path]`, returns the index of the cursor in the bytes. For `[path, index, bias]`, adds a cursor to the blobs.
    fn locate(&self, argument: &Value, bytes: &[u8], blobs: &mut Vec<Vec<u8>>) -> Outcome {
        let (place, empty) = (self.device.at(&path(&argument[0])?), Text::default());
        let Some(note) = place.filter(|it| it.is_text()).map(|it| it.text().unwrap_or(&empty)) else {
            return Ok(Value::Null);
        };
        if argument[1].is_null() {
            let cursor = TextCursor::from_bytes(bytes).map_err(|_| "that is not a cursor")?;
            return Ok(note.index_of(&cursor).and_then(|index| note.convert(index, Unit::Char, Unit::Utf16)).into());
        }
        let bias = if argument[2] == "left" { Bias::Left } else { Bias::Right };
        let index = note.convert(index(&argument[1])?, Unit::Utf16, Unit::Char);
        blobs.extend(index.and_then(|index| note.cursor(index, bias)).map(|cursor| cursor.to_bytes()));
        Ok(Value::Null)
    }

    /// Returns whether the write replaces the storage, the number of unsent edits, and the status and peers if either has
    /// changed. The first blob is to be written, and the others are then to be sent.
    fn poll(&mut self, blobs: &mut Vec<Vec<u8>>) -> Outcome {
        self.device.store()?;
        let messages = self.device.poll();
        let (replaces, written) = self.write.take();
        blobs.extend([written].into_iter().chain(messages));
        let peers = self.device.peers();
        let peers = peers.map(|(id, peer)| json!({"id": format!("{id:016x}"), "user": peer.user, "state": peer.state}));
        let now = (self.device.status(), peers.collect::<Value>());
        let mut news = vec![replaces.into(), self.device.unsent().into()];
        if self.polled.as_ref() != Some(&now) {
            news.extend([status(&now.0), now.1.clone()]);
            self.polled = Some(now);
        }
        Ok(news.into())
    }
}
