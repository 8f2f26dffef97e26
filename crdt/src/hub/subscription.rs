//! A node's end of one open document, and the requests that it sends to the key's coordinator.

use std::collections::BTreeSet;

use causal::{ActorBytes as _, ActorId, DecodeError, Reader};

use crate::bytes::{put_counted, put_varint};
use crate::hub::message::{
    Down, Lives, MAX_PRESENCE_BYTES, OPEN_TYPED, Up, Version, actor_of, read_lives, write_lives,
};
use crate::hub::problem::{Problem, ProblemKind};
use crate::hub::typed::Untyped;
use crate::{Json, State};

/// The longest message that opens a subscription, and the most actors that one may prove: as many as that message can name.
const MAX_OPEN_BYTES: usize = 1024 * 1024;
const MAX_ACTORS: usize = MAX_OPEN_BYTES / 23;

/// A pull or a push. It holds all that the coordinator needs, so any node can answer it, and it can be repeated.
#[derive(Debug, Default)]
pub struct Request<'r> {
    lives: Lives,
    /// For a pull: the changes that the device has.
    pub(super) version: Version,
    pub(super) wants_digest: bool,
    /// For a push: the actors that the device has proved to be.
    pub(super) actors: BTreeSet<ActorId>,
    /// The upload of a push, or the device's digest in a pull.
    pub(super) body: &'r [u8],
    /// Whether its node is of a release that does not know [`Down::Unclaimed`].
    is_of_old_node: bool,
    pub(super) is_typed: bool,
}

impl<'r> Request<'r> {
    fn to_bytes(&self) -> Vec<u8> {
        let mut out = vec![self.wants_digest.into()];
        write_lives(&self.lives, &mut out);
        self.version.write(&mut out);
        put_varint(self.actors.len() as u64, &mut out);
        self.actors.iter().for_each(|actor| actor.write(&mut out));
        put_counted(self.body, &mut out);
        out.push(1);
        out.extend(self.is_typed.then_some(1));
        out
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// [`DecodeError`] if no [`Subscription`] has made it.
    pub fn from_bytes(bytes: &'r [u8]) -> Result<Self, DecodeError> {
        let from = &mut Reader::new(bytes);
        Ok(Self {
            wants_digest: from.array()? == [1],
            lives: read_lives(from)?,
            version: Version::read(from)?,
            actors: (0..from.varint()?).map(|_| ActorId::read(from)).collect::<Result<_, _>>()?,
            body: from.counted()?,
            is_of_old_node: from.rest().is_empty(),
            is_typed: from.rest().get(1) == Some(&1),
        })
    }

    /// Returns the lives of the document that the device has synced with; none if it never has.
    #[must_use]
    pub fn lives(&self) -> &Lives {
        &self.lives
    }

    /// Returns whether it is a push that creates the document unless that exists.
    #[must_use]
    pub fn creates(&self) -> bool {
        self.body == Up::Create.to_bytes()
    }

    /// Returns whether it is a push that deletes the document, if that has one of its lives.
    #[must_use]
    pub fn deletes(&self) -> bool {
        self.body == Up::Delete.to_bytes()
    }

    /// Returns whether it is a push that only records that a device syncs the document.
    #[must_use]
    pub fn claims(&self) -> bool {
        self.body.is_empty()
    }

    /// Returns the end of an answer to this pull that asks its node for a [claim](Subscription::claim).
    #[must_use]
    pub fn unclaimed(&self) -> Vec<u8> {
        if self.is_of_old_node { Vec::new() } else { Down::answer(&[Down::Unclaimed]) }
    }

    /// Returns the answer that says that the device's document was deleted.
    #[must_use]
    pub fn deleted() -> Vec<u8> {
        Down::answer(&[Down::Deleted])
    }
}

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
        if message.first().is_some_and(|tag| *tag > 1 && *tag != OPEN_TYPED) {
            return Ok(None);
        }
        if message.len() > MAX_OPEN_BYTES {
            return Err(ProblemKind::TooLarge.because("a message that opens a document is limited to 1 MiB"));
        }
        Ok(Some(match Up::from_bytes(message)? {
            Up::Open(key, lives, sent, is_typed) => {
                Self::Open(key.to_vec(), Subscription { lives, sent, is_typed, ..Subscription::default() })
            }
            _ => Self::Close,
        }))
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
    /// The changes that the device has, or that are on their way to it.
    sent: Version,
    /// The version that the device knows the cluster to have. `None` before the first answer, and after a deletion.
    told: Option<Version>,
    actors: BTreeSet<ActorId>,
    /// The device's digest, until a pull has used it.
    digest: Vec<u8>,
    has_asked_digest: bool,
    owes_digest: bool,
    owes_done: bool,
    owes_claim: bool,
    is_typed: bool,
}

impl Subscription {
    /// Returns whether the device has opened a [`Typed`](super::Typed) document.
    #[must_use]
    pub fn is_typed(&self) -> bool {
        self.is_typed
    }

    /// Returns a request without a body.
    fn request<'r>(&self) -> Request<'r> {
        Request { lives: self.lives.clone(), is_typed: self.is_typed, ..Request::default() }
    }

    /// Takes a message that is no [`Opening`].
    ///
    /// # Errors
    /// If it is damaged or over a limit. Send the device the problem.
    pub fn receive(&mut self, message: &[u8]) -> Result<Task, Problem> {
        Ok(match Up::from_bytes(message)? {
            Up::Open(..) | Up::Close => Task::None,
            Up::Prove(_) if self.actors.len() >= MAX_ACTORS => {
                return Err(
                    ProblemKind::TooLarge.because(format!("a device can upload as {MAX_ACTORS} actors at once"))
                );
            }
            Up::Prove(secret) => {
                self.actors.insert(actor_of(&secret));
                Task::None
            }
            Up::Create | Up::Changes(_) | Up::Patch(..) | Up::Refill(..) | Up::Delete => {
                Task::Push(Request { actors: self.actors.clone(), body: message, ..self.request() }.to_bytes())
            }
            Up::Digest(digest) => {
                self.digest = digest.to_vec();
                Task::Pull
            }
            Up::Restart => {
                let (lives, actors) = (std::mem::take(&mut self.lives), std::mem::take(&mut self.actors));
                let digest = match self.is_typed {
                    true => State::<Untyped>::new().digest().to_bytes(),
                    false => State::<Json>::new().digest().to_bytes(),
                };
                *self = Self { lives, actors, digest, is_typed: self.is_typed, ..Self::default() };
                Task::Pull
            }
            Up::AskDigest => {
                self.owes_digest = true;
                Task::Pull
            }
            Up::Presence(state) if state.len() > MAX_PRESENCE_BYTES => {
                return Err(ProblemKind::TooLarge.because(format!("presence is limited to {MAX_PRESENCE_BYTES} bytes")));
            }
            Up::Presence(state) if state.is_empty() || serde_json::from_slice::<serde_json::Value>(state).is_ok() => {
                Task::Presence(state.to_vec())
            }
            Up::Presence(_) => return Err(ProblemKind::Invalid.because("presence must be JSON")),
        })
    }

    /// Returns the request for all that the device lacks. Send it whenever the key may have changed.
    pub fn pull(&mut self) -> Vec<u8> {
        let (version, digest) = (self.sent.clone(), std::mem::take(&mut self.digest));
        self.has_asked_digest &= digest.is_empty();
        Request { version, wants_digest: self.owes_digest, body: &digest, ..self.request() }.to_bytes()
    }

    /// Returns the push that records that a device syncs the document, if the last pull has asked for one. Ignore its answer.
    pub fn claim(&mut self) -> Option<Vec<u8>> {
        std::mem::take(&mut self.owes_claim).then(|| self.request().to_bytes())
    }

    /// Takes the answer to a pull or a push, and returns the messages for the device.
    pub fn answered(&mut self, answer: &[u8]) -> Vec<Vec<u8>> {
        let messages = Down::in_answer(answer).unwrap_or_else(|why| vec![Down::Problem(why.into())]);
        messages.into_iter().filter_map(|message| self.pass_on(message)).map(|message| message.to_bytes()).collect()
    }

    /// Returns the message that tells a device of another one's presence.
    #[must_use]
    pub fn presence(id: u64, user: &str, state: &[u8]) -> Vec<u8> {
        Down::Presence(id, user.as_bytes(), state).to_bytes()
    }

    /// Notes a part of an answer, and returns what is news to the device.
    fn pass_on<'m>(&mut self, message: Down<'m>) -> Option<Down<'m>> {
        match &message {
            Down::Opened(_, lives) if self.told.is_some() && *lives == self.lives => return None,
            Down::Opened(_, lives) => self.lives.clone_from(lives),
            Down::Changes(changes) => {
                for version in [&mut self.sent].into_iter().chain(&mut self.told) {
                    changes.iter().for_each(|change| version.raise(&change.actor, change.head()));
                }
            }
            Down::Patch(version, _) => self.sent.join(version),
            Down::Done(uploaded) => {
                self.sent.join(uploaded);
                self.owes_done = true;
                return None;
            }
            // The device learns what the node has by connecting again.
            Down::Have(version) if self.told.as_ref().is_some_and(|told| !told.beyond(version).is_empty()) => {
                return Some(Down::Problem(ProblemKind::Missing.because("the node lacks edits that it has confirmed")));
            }
            Down::Have(version) => {
                let (is_first, told) = (self.told.is_none(), self.told.get_or_insert_default());
                let news = version.beyond(told);
                told.join(&news);
                return match std::mem::take(&mut self.owes_done) {
                    true => Some(Down::Done(news)),
                    false => (is_first || !news.is_empty()).then_some(Down::Have(news)),
                };
            }
            Down::AskDigest if std::mem::replace(&mut self.has_asked_digest, true) => return None,
            Down::Digest(_) => self.owes_digest = false,
            Down::Deleted => self.told = None,
            Down::Unclaimed => {
                self.owes_claim = true;
                return None;
            }
            Down::AskDigest | Down::Problem(_) | Down::Presence(..) => {}
        }
        Some(message)
    }
}
