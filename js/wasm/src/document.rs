//! The operations on a document. Its storage is a queue of writes, which the caller stores before it sends any message.

use std::cell::RefCell;
use std::error::Error;
use std::io;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};

use crdt::hub::{Content, Device, EditClock, RejectedEdit, Secret, Status};
use crdt::{ActorId, DotStore as _, Loaded, Storage};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::steps::index;
use crate::{Outcome, text};

/// The time of the current request, in milliseconds since 1970.
static NOW_MS: AtomicU64 = AtomicU64::new(0);

thread_local!(static EDIT_CLOCK: EditClock = EditClock::default());

pub(crate) fn set_time(now_ms: u64) {
    NOW_MS.store(now_ms, Ordering::Relaxed);
}

/// The next write: whether it replaces the storage, and its bytes.
type Write = Rc<RefCell<(bool, Vec<u8>)>>;

pub(crate) struct Queued {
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

/// The part of a document that depends on whether it holds JSON.
pub(crate) trait Contents: Default + 'static {
    type Content: Content;

    fn execute(
        &mut self,
        device: &mut Device<Queued, Self::Content>,
        operation: &str,
        argument: &Value,
        bytes: &[u8],
        blobs: &mut Vec<Vec<u8>>,
    ) -> Outcome;

    /// Notes that the contents may have changed from outside.
    fn note_arrival(&mut self) {}

    /// Returns the JSON of each change since the last call.
    fn changes(&mut self, device: &Device<Queued, Self::Content>) -> Vec<String>;
}

pub(crate) trait AnyDocument {
    fn execute(&mut self, operation: &str, argument: &Value, bytes: &[u8], blobs: &mut Vec<Vec<u8>>) -> Outcome;

    /// Returns the JSON of the changes since the last call, or nothing if there are none.
    fn changes(&mut self) -> String;
}

pub(crate) struct Document<C: Contents> {
    device: Device<Queued, C::Content>,
    write: Write,
    contents: C,
    /// The status, the peers and the ids of the rejected edits at the last poll.
    polled: Option<(Status, Value, Value)>,
    /// The [authorship](Device::authorship) at the last poll.
    authorship: (ActorId, u64, usize),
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
fn open<C: Content>(argument: &Value, bytes: &[u8], write: Write) -> Result<Device<Queued, C>, Box<dyn Error>> {
    let is_original = argument["isOriginal"] == true;
    let loaded = (!bytes.is_empty()).then(|| Loaded { bytes: bytes.to_vec(), is_original });
    let mut seed = Sha256::digest(text(&argument["seed"])?);
    let random = move || {
        seed = Sha256::digest(seed);
        Secret::try_from(&Sha256::digest(&seed[..16])[..16]).map_err(io::Error::other)
    };
    let storage = Queued { loaded, name: text(&argument["name"])?.to_owned(), write };
    Ok(Device::open_as(storage, || NOW_MS.load(Ordering::Relaxed), random)?)
}

impl<C: Contents> AnyDocument for Document<C> {
    fn execute(&mut self, operation: &str, argument: &Value, bytes: &[u8], blobs: &mut Vec<Vec<u8>>) -> Outcome {
        if ["receive", "follow", "takeOver", "reset", "dismissRejected", "rejectUnsent"].contains(&operation) {
            self.contents.note_arrival();
        }
        self.execute_any(operation, argument, bytes, blobs)
    }

    fn changes(&mut self) -> String {
        let events = self.contents.changes(&self.device);
        if events.is_empty() { String::new() } else { format!("[{}]", events.join(",")) }
    }
}

impl<C: Contents> Document<C> {
    pub(crate) fn open(argument: &Value, bytes: &[u8]) -> Result<Box<dyn AnyDocument>, Box<dyn Error>> {
        let write = Write::default();
        let mut device = open::<C::Content>(argument, bytes, Rc::clone(&write))?;
        device.defer_edits();
        EDIT_CLOCK.with(|clock| device.share_clock(clock));
        let authorship = device.authorship();
        Ok(Box::new(Self { device, write, contents: C::default(), polled: None, authorship }))
    }

    /// Executes the operations that all documents have.
    fn execute_any(&mut self, operation: &str, argument: &Value, bytes: &[u8], blobs: &mut Vec<Vec<u8>>) -> Outcome {
        let device = &mut self.device;
        match operation {
            "poll" => return self.poll(argument.as_u64(), blobs),
            "oldestUnsentMs" => return Ok(device.oldest_unsent_ms().into()),
            "storeAgain" => device.store_again(),
            "follow" => return Ok(device.follow(bytes).into()),
            "takeOver" => return Ok(device.take_over(open(argument, bytes, Rc::clone(&self.write))?)?.into()),
            "absorb" => {
                let parts = bytes.split_at_checked(index(&argument["baseLength"])?).ok_or("the base is too long")?;
                let [base, other] = [parts.0, parts.1].map(|bytes| open(argument, bytes, Write::default()));
                device.absorb(other?, &base?)?;
            }
            "isEmpty" => return Ok((!device.has_edits() || device.is_bottom()).into()),
            "unsent" => return Ok(device.unsent().into()),
            "isOffLimits" => return Ok(device.is_off_limits().into()),
            "rejected" => return Ok(device.rejected().iter().map(RejectedEdit::to_json).collect()),
            "dismissRejected" => return Ok(device.dismiss_rejected(text(argument)?)?.into()),
            "rejectUnsent" => return Ok(device.reject_unsent(text(argument)?)?.into()),
            "save" => device.save().and_then(|()| device.checkpoint())?,
            "reset" => device.reset()?,
            "delete" => device.delete()?,
            "undelete" => return Ok(device.undelete()?.into()),
            "presence" => device.set_presence(argument)?,
            "connect" => device.connect(text(argument)?.as_bytes()),
            "disconnect" => blobs.push(device.disconnect()),
            "receive" => device.receive(bytes),
            _ => return self.contents.execute(device, operation, argument, bytes, blobs),
        }
        Ok(Value::Null)
    }

    /// Uploads no edit after `limit_ms`. The first blob is to be written, and the others are then to be sent.
    ///
    /// Returns whether the write replaces the storage, the number of unsent edits, and whether the messages need the write. The status, the
    /// peers and the ids of the rejected edits follow if any of those has changed.
    fn poll(&mut self, limit_ms: Option<u64>, blobs: &mut Vec<Vec<u8>>) -> Outcome {
        self.device.store()?;
        self.device.hold_edits_after(limit_ms);
        let messages = self.device.poll();
        let (replaces, written) = self.write.take();
        blobs.extend([written].into_iter().chain(messages));
        let peers = self.device.peers();
        let peers = peers.map(|(id, peer)| json!({"id": format!("{id:016x}"), "user": peer.user, "state": peer.state}));
        let now = (self.device.status(), peers.collect::<Value>(), self.device.rejected_ids().collect::<Value>());
        let has_authored = std::mem::replace(&mut self.authorship, self.device.authorship()) != self.authorship;
        let mut news = vec![replaces.into(), self.device.unsent().into(), has_authored.into()];
        if self.polled.as_ref() != Some(&now) {
            news.extend([status(&now.0), now.1.clone(), now.2.clone()]);
            self.polled = Some(now);
        }
        Ok(news.into())
    }
}
