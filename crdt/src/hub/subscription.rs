//! A node's end of one open document. It turns the device's messages into requests, and their answers into messages.

mod request;

use std::collections::BTreeSet;

use causal::ActorId;

use crate::hub::message::{Down, Lives, MAX_PRESENCE_BYTES, OPEN_TYPED, Secret, Up, Version, actor_of};
use crate::hub::problem::{Problem, ProblemKind};
use crate::hub::typed::Untyped;
use crate::{Json, State};

pub use request::Request;

/// The longest message that opens a subscription, and the most actors that one may prove: as many as that message can name.
const MAX_OPEN_BYTES: usize = 1024 * 1024;
const MAX_ACTORS: usize = MAX_OPEN_BYTES / 23;

/// A message that opens or closes a document.
#[derive(Debug)]
#[non_exhaustive]
pub enum Opening {
    /// It opens the document with this key. Pull first.
    Open(Vec<u8>, Subscription),
    /// It closes the document.
    Close,
}

impl Opening {
    /// Decodes a message if it is one of these.
    ///
    /// # Errors
    /// If it is one, and damaged or too long.
    pub fn of(message: &[u8]) -> Result<Option<Self>, Problem> {
        // Tag 0 opens a JSON document, and 1 closes a document. The subscription decodes the other messages.
        if let Some(&tag) = message.first()
            && !matches!(tag, 0 | 1 | OPEN_TYPED)
        {
            return Ok(None);
        }
        if message.len() > MAX_OPEN_BYTES {
            return Err(ProblemKind::TooLarge.because("a message that opens a document is limited to 1 MiB"));
        }
        let Up::Open(key, lives, sent, is_typed) = Up::from_bytes(message)? else { return Ok(Some(Self::Close)) };
        let subscription = Subscription { lives, opened_with: sent.clone(), sent, is_typed, ..Subscription::default() };
        Ok(Some(Self::Open(key.to_vec(), subscription)))
    }
}

/// The work that a device's message asks for.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Task {
    /// There is none.
    None,
    /// Send [`Subscription::pull`].
    Pull,
    /// Send this request, pass its answer to [`Subscription::answered`], and then pull.
    Push(Vec<u8>),
    /// Tell the document's other devices of this presence.
    Presence(Vec<u8>),
}

/// The state of one document of one connected device. It has one request in flight at a time.
///
/// Only a pull confirms an edit. So read as many replicas as a write needs, and repair them before the answer.
#[derive(Debug, Default)]
pub struct Subscription {
    lives: Lives,
    /// The version in the device's first message. Its deletion has seen only that, because it ignores the changes that follow.
    opened_with: Version,
    /// The changes that the device has, or that are on their way to it.
    sent: Version,
    /// The version that the device knows the cluster to have. `None` before the first answer, and after a deletion.
    told: Option<Version>,
    actors: BTreeSet<ActorId>,
    /// The device's digest, until a pull has used it.
    digest: Vec<u8>,
    /// Whether the device was asked for its digest, and no pull has used one since.
    has_asked_digest: bool,
    /// Whether the device waits for the coordinator's digest.
    owes_digest: bool,
    /// Whether a push has succeeded, and the device waits for a pull to confirm it.
    owes_done: bool,
    /// Whether a pull has asked for a [claim](Self::claim).
    owes_claim: bool,
    /// Whether the device can act on a refusal. Any other gets the problem `forbidden`.
    wants_refusals: bool,
    is_typed: bool,
    is_read_only: bool,
}

impl Subscription {
    /// Returns whether the device has opened a [`Typed`](super::Typed) document.
    #[must_use]
    pub fn is_typed(&self) -> bool {
        self.is_typed
    }

    /// Tells it that the device may not write the document. It is then never sent a removed value, whatever edits it claims to have.
    pub fn set_read_only(&mut self) {
        self.is_read_only = true;
    }

    /// Returns a request without a body.
    fn request<'r>(&self) -> Request<'r> {
        let Self { is_typed, is_read_only, .. } = *self;
        // The coordinator keeps no state of a subscription, so each request names the proved actors.
        Request { lives: self.lives.clone(), actors: self.actors.clone(), is_typed, is_read_only, ..Request::default() }
    }

    /// Takes a message that is no [`Opening`].
    ///
    /// # Errors
    /// If it is damaged or over a limit. Send the device the problem.
    pub fn receive(&mut self, message: &[u8]) -> Result<Task, Problem> {
        match Up::from_bytes(message)? {
            Up::Open(..) | Up::Close => Ok(Task::None),
            Up::Prove(secret) => {
                self.add_actor(&secret)?;
                Ok(Task::None)
            }
            Up::Create | Up::Changes(_) | Up::Patch(..) | Up::Refill(..) => {
                let push = Request { body: message, ..self.request() };
                Ok(Task::Push(push.to_bytes()))
            }
            Up::Delete => {
                let push = Request { body: message, version: self.opened_with.clone(), ..self.request() };
                Ok(Task::Push(push.to_bytes()))
            }
            Up::Digest(digest) => {
                self.digest = digest.to_vec();
                Ok(Task::Pull)
            }
            Up::Restart => {
                self.restart();
                Ok(Task::Pull)
            }
            Up::WantRefusals => {
                self.wants_refusals = true;
                Ok(Task::None)
            }
            Up::AskDigest => {
                self.owes_digest = true;
                Ok(Task::Pull)
            }
            Up::Presence(state) => {
                check_presence(state)?;
                Ok(Task::Presence(state.to_vec()))
            }
        }
    }

    /// Lets the device upload as the actor of a secret.
    fn add_actor(&mut self, secret: &Secret) -> Result<(), Problem> {
        if self.actors.len() >= MAX_ACTORS {
            return Err(ProblemKind::TooLarge.because(format!("a device can upload as {MAX_ACTORS} actors at once")));
        }
        self.actors.insert(actor_of(secret));
        Ok(())
    }

    /// Forgets which changes the device has.
    fn restart(&mut self) {
        let lives = std::mem::take(&mut self.lives);
        // A device proves each actor only once per connection.
        let actors = std::mem::take(&mut self.actors);
        // The patch for the digest of an empty state is the whole document.
        let digest = if self.is_typed {
            State::<Untyped>::new().digest().to_bytes()
        } else {
            State::<Json>::new().digest().to_bytes()
        };
        *self = Self {
            lives,
            actors,
            digest,
            is_typed: self.is_typed,
            wants_refusals: self.wants_refusals,
            is_read_only: self.is_read_only,
            ..Self::default()
        };
    }

    /// Returns the request for all that the device lacks. Send it whenever the key may have changed.
    pub fn pull(&mut self) -> Vec<u8> {
        let version = self.sent.clone();
        let digest = std::mem::take(&mut self.digest);
        // A digest serves one pull, so a later one may have to ask again.
        if !digest.is_empty() {
            self.has_asked_digest = false;
        }
        let is_first = self.told.is_none();
        Request { version, wants_digest: self.owes_digest, body: &digest, is_first, ..self.request() }.to_bytes()
    }

    /// Returns the push that records that a device syncs the document, if the last pull has asked for one. Ignore its answer.
    pub fn claim(&mut self) -> Option<Vec<u8>> {
        if !self.owes_claim {
            return None;
        }
        self.owes_claim = false;
        Some(self.request().to_bytes())
    }

    /// Takes the answer to a pull or a push, and returns the messages for the device.
    pub fn answered(&mut self, answer: &[u8]) -> Vec<Vec<u8>> {
        let parts = match Down::in_answer(answer) {
            Ok(parts) => parts,
            Err(why) => vec![Down::Problem(why.into())],
        };
        parts.into_iter().filter_map(|part| self.pass_on(part)).map(|message| message.to_bytes()).collect()
    }

    /// Returns the message that tells a device of another one's presence.
    #[must_use]
    pub fn presence(id: u64, user: &str, state: &[u8]) -> Vec<u8> {
        Down::Presence(id, user.as_bytes(), state).to_bytes()
    }

    /// Notes a part of an answer, and returns the message for the device, if it needs one.
    fn pass_on<'m>(&mut self, message: Down<'m>) -> Option<Down<'m>> {
        match &message {
            Down::Opened(_, lives) if self.told.is_some() && *lives == self.lives => return None,
            Down::Opened(_, lives) => self.lives.clone_from(lives),
            Down::Changes(changes) => {
                for change in changes {
                    let head = change.head();
                    self.sent.raise(&change.actor, head);
                    // A device takes each change that it receives as stored.
                    if let Some(told) = &mut self.told {
                        told.raise(&change.actor, head);
                    }
                }
            }
            Down::Patch(version, _) => self.sent.join(version),
            Down::Done(uploaded) => {
                // The next pull must not send the device its own upload.
                self.sent.join(uploaded);
                // Only a pull confirms an edit, so the device hears of it with the next `Have`.
                self.owes_done = true;
                return None;
            }
            Down::Have(version) => return self.confirm(version),
            // Each pull asks until the digest has come, but the device should send it once.
            Down::AskDigest if self.has_asked_digest => return None,
            Down::AskDigest => self.has_asked_digest = true,
            Down::Digest(_) => self.owes_digest = false,
            Down::Deleted => self.told = None,
            Down::Unclaimed => {
                self.owes_claim = true;
                return None;
            }
            Down::Refused(refusal) if !self.wants_refusals => return Some(Down::Problem(refusal.to_problem())),
            Down::Problem(_) | Down::Presence(..) | Down::Refused(_) => {}
        }
        Some(message)
    }

    /// Returns the message with those heads of the cluster's version that the device has not been told of.
    fn confirm<'m>(&mut self, version: &Version) -> Option<Down<'m>> {
        if let Some(told) = &self.told
            && !told.beyond(version).is_empty()
        {
            // The device learns what the node has by connecting again.
            return Some(Down::Problem(ProblemKind::Missing.because("the node lacks edits that it has confirmed")));
        }
        let is_first = self.told.is_none();
        let told = self.told.get_or_insert_default();
        let new_heads = version.beyond(told);
        told.join(&new_heads);
        if self.owes_done {
            self.owes_done = false;
            return Some(Down::Done(new_heads));
        }
        // The first version goes even if it is empty, because the device uploads nothing until it has one.
        if is_first || !new_heads.is_empty() { Some(Down::Have(new_heads)) } else { None }
    }
}

/// Accepts JSON within the limit, and the empty state, which withdraws a presence.
fn check_presence(state: &[u8]) -> Result<(), Problem> {
    if state.len() > MAX_PRESENCE_BYTES {
        return Err(ProblemKind::TooLarge.because(format!("presence is limited to {MAX_PRESENCE_BYTES} bytes")));
    }
    if !state.is_empty() && serde_json::from_slice::<serde_json::Value>(state).is_err() {
        return Err(ProblemKind::Invalid.because("presence must be JSON"));
    }
    Ok(())
}
