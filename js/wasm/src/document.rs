//! The operations on a document. Its storage is a queue of writes, which the caller stores before it sends any message.

use std::error::Error;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

use crdt::hub::{Device, Secret, Status};
use crdt::prelude::EditError;
use crdt::{ChangeEvent, ChangeKind, Edit, Json, Loaded, MAX_DEPTH, PathSegment, Storage, Unit};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::{Outcome, text};

/// The time of the current request, in milliseconds since 1970.
static NOW_MS: AtomicU64 = AtomicU64::new(0);

/// A write: whether it replaces the storage, and its bytes.
type Write = (bool, Vec<u8>);

struct Queued {
    loaded: Option<Loaded>,
    name: String,
    writes: Sender<Write>,
}

impl Storage for Queued {
    fn load(&mut self) -> io::Result<Option<Loaded>> {
        Ok(self.loaded.take())
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.writes.send((false, bytes.to_vec())).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn replace(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.writes.send((true, bytes.to_vec())).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}

pub(crate) struct Document {
    device: Device<Queued>,
    writes: Receiver<Write>,
    changes: Receiver<ChangeEvent>,
}

fn index(value: &Value) -> Result<usize, &'static str> {
    value.as_u64().and_then(|index| usize::try_from(index).ok()).ok_or("an index must be a natural number")
}

fn path(value: &Value) -> Result<Vec<PathSegment>, &'static str> {
    let segment = |it: &Value| {
        it.as_str().map_or_else(|| index(it).map(PathSegment::Index), |name| Ok(PathSegment::Name(name.to_owned())))
    };
    value.as_array().ok_or("a path must be an array of keys and indexes")?.iter().map(segment).collect()
}

fn path_value(path: &[PathSegment]) -> Value {
    path.iter()
        .map(|it| if let PathSegment::Index(index) = it { (*index).into() } else { Value::from(it.to_string()) })
        .collect()
}

/// Refuses to replace a value of another type than the wanted one. `null` may become anything.
fn require(place: &mut Edit<'_, Json>, wanted: &str) -> Result<(), String> {
    match place.type_name() {
        found if found == wanted || found == "null" => Ok(()),
        "string" if wanted == "text" => Err("found a plain string; make it a text with setText or JSON.TOTEXT".into()),
        "array" if wanted == "object" => Err("found an array, whose index must be a number".into()),
        found => Err(format!("expected {wanted}, found {found}")),
    }
}

/// Executes `[name, path, argument ..]`, of whose path `rest` is left.
fn execute(step: &Value, rest: &[PathSegment], it: &mut Edit<'_, Json>) -> Result<(), Box<dyn Error>> {
    let (first, second) = (&step[2], &step[3]);
    Ok(match (text(&step[0])?, rest) {
        _ if rest.len() > MAX_DEPTH.into() => Err(EditError::TooDeep),
        ("remove", _) => it.remove_at(rest),
        (_, [PathSegment::Index(index), rest @ ..]) => return execute(step, rest, &mut it.index(*index)?),
        (_, [name, rest @ ..]) => {
            require(it, "object")?;
            return execute(step, rest, &mut it.key(name.to_string()));
        }
        ("set", []) => it.set(first.clone()),
        ("setText", []) => it.set_text(text(first)?),
        ("add", []) => {
            require(it, "number")?;
            let amount = first.as_f64().ok_or("an amount must be a number")?;
            if let Some(whole) = first.as_i64() { it.add(whole) } else { it.add_float(amount) }
        }
        ("splice", []) => {
            require(it, "text")?;
            let at = index(first)?;
            it.text().splice(Unit::Utf16, at..at.saturating_add(index(second)?), text(&step[4])?)
        }
        (name, []) => {
            require(it, "array")?;
            match name {
                "push" => it.array().push()?.set(first.clone()),
                "insert" => it.array().insert(index(first)?)?.set(second.clone()),
                _ => it.array().move_to(index(first)?, index(second)?),
            }
        }
    }?)
}

fn edit(steps: &Value, root: &mut Edit<'_, Json>) -> Result<(), Box<dyn Error>> {
    steps.as_array().into_iter().flatten().try_for_each(|step| {
        let name = text(&step[0])?;
        Ok(execute(step, &path(&step[1])?, root).map_err(|why| format!("{name} at {}: {why}", step[1]))?)
    })
}

fn event(change: ChangeEvent) -> Value {
    let mut event = match change.kind {
        ChangeKind::Removed => json!({"kind": "removed"}),
        ChangeKind::Splice { index, removed, inserted } => {
            json!({"kind": "splice", "index": index, "removed": removed, "inserted": inserted})
        }
        ChangeKind::Text { at, removed, inserted } => {
            json!({"kind": "text", "index": at.utf16, "removed": removed, "inserted": inserted})
        }
        _ => json!({"kind": "value"}),
    };
    (event["path"], event["isLocal"]) = (path_value(&change.path), change.is_local.into());
    event
}

fn status(status: Status) -> Value {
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

impl Document {
    /// Opens the stored bytes. The request has a random seed for the secrets of its actors.
    pub(crate) fn open(request: &Value, bytes: &[u8]) -> Result<Self, Box<dyn Error>> {
        let loaded =
            (!bytes.is_empty()).then(|| Loaded { bytes: bytes.to_vec(), is_original: request["isOriginal"] == true });
        let ((sender, writes), mut seed) = (channel(), Sha256::digest(text(&request["seed"])?));
        let random = move || {
            seed = Sha256::digest(seed);
            Secret::try_from(&Sha256::digest(&seed[..16])[..16]).map_err(io::Error::other)
        };
        let storage = Queued { loaded, name: text(&request["name"])?.to_owned(), writes: sender };
        let mut device = Device::open(storage, || NOW_MS.load(Ordering::Relaxed), random)?;
        Ok(Self { changes: device.subscribe(), device, writes })
    }

    pub(crate) fn execute(
        &mut self,
        operation: &str,
        request: &Value,
        bytes: &[u8],
        blobs: &mut Vec<Vec<u8>>,
    ) -> Outcome {
        NOW_MS.store(request["now"].as_u64().unwrap_or(0), Ordering::Relaxed);
        let (device, argument) = (&mut self.device, &request["argument"]);
        match operation {
            "get" => return Ok(device.at(&path(argument)?).map(Json::to_value).into_iter().collect()),
            "siblings" => return Ok(device.at(&path(argument)?).map(Json::conflicts).unwrap_or_default().into()),
            "conflicts" => return Ok(device.paths_with_conflicts().iter().map(|path| path_value(path)).collect()),
            "undo" => return Ok(device.undo()?.into()),
            "redo" => return Ok(device.redo()?.into()),
            "follow" => return Ok(device.follow(bytes).into()),
            "poll" => return Ok(self.poll(blobs)),
            "edit" => device.try_edit(|root| edit(argument, root))?,
            "initialize" => return Ok(device.initialize(|root| edit(argument, root))?.into()),
            "unsent" => return Ok(device.unsent().into()),
            "save" => device.save()?,
            "reset" => device.reset()?,
            "presence" => device.set_presence(argument)?,
            "connect" => device.connect(text(argument)?.as_bytes()),
            "disconnect" => blobs.push(device.disconnect()),
            _ => device.receive(bytes),
        }
        Ok(Value::Null)
    }

    /// Returns all that has happened. The first blob is to be written, and the others are then to be sent.
    fn poll(&mut self, blobs: &mut Vec<Vec<u8>>) -> Value {
        let (messages, mut replaces, mut written) = (self.device.poll(), false, Vec::new());
        for (is_replacement, bytes) in self.writes.try_iter() {
            if is_replacement {
                (replaces, written) = (true, Vec::new());
            }
            written.extend(bytes);
        }
        blobs.extend([written].into_iter().chain(messages));
        let peers = self
            .device
            .peers()
            .map(|(id, peer)| json!({"id": format!("{id:016x}"), "user": peer.user, "state": peer.state}));
        json!({
            "replaces": replaces,
            "changes": self.changes.try_iter().map(event).collect::<Value>(),
            "status": status(self.device.status()),
            "peers": peers.collect::<Value>(),
        })
    }
}
