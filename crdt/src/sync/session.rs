//! One end of a connection between two replicas.

use std::fmt;

use crate::bytes::frame::{self, Broken, MAX_PAYLOAD_BYTES};
use crate::sync::history::{Change, Update, Version};
use crate::sync::message::Message;
use crate::sync::{Connection, Syncable};
use crate::{Delta, Digest, State, StoreBytes, SyncError};

/// The default limit on a received message.
const LIMIT_BYTES: usize = 256 * 1024 * 1024;
/// The most changes in one message. A connection that breaks keeps the messages that have arrived.
const CHANGES_PER_MESSAGE: usize = 256;

/// One end of the sync protocol, for any reliable and ordered byte stream. It does no I/O.
///
/// Both ends behave alike: send what [`Self::poll`] returns, and pass what arrives to [`Self::receive`]. Poll at the start,
/// and after every edit and every `receive` of any session of the replica. The replicas are equal after at most two round
/// trips, and from then on each edit is one message. After a disconnection or an error, start a new session: it resumes
/// with what is still missing.
///
/// Damage is an error. The protocol neither encrypts nor authenticates, so run it over TLS with peers that may write.
///
/// ```
/// use crdt::prelude::*;
/// let [mut phone, mut laptop] = [(); 2].map(|()| Durable::<Text, _>::in_memory());
/// let (mut to_laptop, mut to_phone) = (SyncSession::new(), SyncSession::new());
/// phone.edit(|note| note.push("hello"))?;
/// while !to_laptop.is_synced(&mut phone) {
///     to_phone.receive(&mut laptop, &to_laptop.poll(&mut phone)?)?;      // in place of a socket
///     to_laptop.receive(&mut phone, &to_phone.poll(&mut laptop)?)?;
/// }
/// assert_eq!(laptop.to_string(), "hello");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct SyncSession<S: StoreBytes> {
    /// The version that the peer knows this end to have. `None` before this end's `Hello`.
    told: Option<Version<S::Actor>>,
    /// The version that the peer is known to have stored. `None` before its `Hello`.
    stored: Option<Version<S::Actor>>,
    /// That version, with all that is on its way to the peer.
    sent: Version<S::Actor>,
    /// It is set with the peer's `Hello`, and dropped with a failure.
    connection: Option<Connection>,
    digest: Digesting<S>,
    owes_digest: bool,
    /// Received bytes that are no whole frame yet.
    inbox: Vec<u8>,
    received_bytes: u64,
    sent_bytes: u64,
    limit_bytes: usize,
    failure: Option<SyncError<S::Actor>>,
}

/// The state of this end's request for the peer's digest.
enum Digesting<S: StoreBytes> {
    No,
    Asked,
    Received(Digest<S>),
}

impl<S: StoreBytes> fmt::Debug for SyncSession<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut session = f.debug_struct("SyncSession");
        session
            .field("sent_bytes", &self.sent_bytes)
            .field("received_bytes", &self.received_bytes)
            .finish_non_exhaustive()
    }
}

impl<S: StoreBytes> Default for SyncSession<S> {
    fn default() -> Self {
        Self::new()
    }
}

impl<S: StoreBytes> SyncSession<S> {
    /// Starts a session, for one connection of one replica.
    #[must_use]
    pub fn new() -> Self {
        Self {
            told: None,
            stored: None,
            sent: Version::default(),
            connection: None,
            digest: Digesting::No,
            owes_digest: false,
            inbox: Vec::new(),
            received_bytes: 0,
            sent_bytes: 0,
            limit_bytes: LIMIT_BYTES,
            failure: None,
        }
    }

    /// Sets the limit on a received message, before compression: 256 MiB by default, at most 2 GiB. A first sync is one
    /// message with the whole object.
    #[must_use]
    pub fn with_limit(self, bytes: usize) -> Self {
        Self { limit_bytes: bytes.min(MAX_PAYLOAD_BYTES), ..self }
    }

    /// Returns the bytes to send next, if any.
    ///
    /// # Errors
    /// [`SyncError`]. The session is then over, and returns the same error again.
    pub fn poll(&mut self, replica: &mut impl Syncable<Store = S>) -> Result<Vec<u8>, SyncError<S::Actor>> {
        self.unless_failed(|session| {
            let mut out = Vec::new();
            for message in session.messages(replica)? {
                let payload = message.to_bytes();
                let frame =
                    frame::encode(&payload, session.sent_bytes).ok_or(SyncError::TooLong(payload.len() as u64))?;
                session.sent_bytes += frame.len() as u64;
                out.extend(frame);
            }
            Ok(out)
        })
    }

    /// Takes bytes from the peer, in pieces of any size, and merges and stores the changes that they complete.
    ///
    /// # Errors
    /// [`SyncError`]. The session is then over, and returns the same error again.
    pub fn receive(&mut self, replica: &mut impl Syncable<Store = S>, bytes: &[u8]) -> Result<(), SyncError<S::Actor>> {
        self.unless_failed(|session| {
            session.inbox.extend_from_slice(bytes);
            let (inbox, mut at) = (std::mem::take(&mut session.inbox), 0);
            replica.batch_events(true);
            let outcome = loop {
                let offset = session.received_bytes + at as u64;
                let handled = match frame::decode(&inbox[at..], offset, session.limit_bytes) {
                    Ok((payload, len)) => {
                        Message::from_bytes(&payload).and_then(|it| session.handle(it, replica)).map(|()| len)
                    }
                    Err(Broken::Incomplete) => break Ok(()),
                    Err(Broken::TooLong(len)) => Err(SyncError::TooLong(len)),
                    Err(_) => Err(SyncError::Damaged(format!("the frame at byte {offset} has a wrong checksum"))),
                };
                match handled {
                    Ok(len) => at += len,
                    Err(why) => break Err(why),
                }
            };
            replica.batch_events(false);
            session.received_bytes += at as u64;
            session.inbox = if at == 0 { inbox } else { inbox[at..].to_vec() };
            // One write stores all that has arrived.
            outcome.and(replica.history().map(drop).map_err(SyncError::from))
        })
    }

    /// Returns whether the peer has confirmed that it stores exactly what this replica has.
    pub fn is_synced(&self, replica: &mut impl Syncable<Store = S>) -> bool {
        self.failure.is_none() && replica.history().is_ok_and(|history| self.stored.as_ref() == Some(&history.version))
    }

    fn unless_failed<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, SyncError<S::Actor>>,
    ) -> Result<T, SyncError<S::Actor>> {
        self.failure.clone().map_or_else(|| work(self), Err).inspect_err(|why| {
            self.failure = Some(why.clone());
            self.connection = None;
        })
    }

    fn messages(&mut self, replica: &mut impl Syncable<Store = S>) -> Result<Vec<Message<S>>, SyncError<S::Actor>> {
        let (version, mut messages) = (replica.history()?.version.clone(), Vec::new());
        let told = self.told.get_or_insert_with(|| {
            let is_undecided = self.stored.is_none() && replica.may_take_back_all();
            let certain = if is_undecided { Version::default() } else { version.clone() };
            messages.push(Message::Hello(certain.clone()));
            certain
        });
        if self.stored.is_none() {
            return Ok(messages);
        }
        if std::mem::take(&mut self.owes_digest) {
            messages.push(Message::Digest(replica.with_state(State::digest)?));
        }
        let missing = replica.history()?.missing(&self.sent).map(|all| all.into_iter().cloned().collect::<Vec<_>>());
        match (std::mem::replace(&mut self.digest, Digesting::No), missing) {
            (Digesting::Received(digest), _) => {
                messages.push(Message::Patch(version.clone(), replica.with_state(|state| state.patch(&digest))?));
                told.join(&version);
            }
            (Digesting::No, Some(changes)) => {
                for change in &changes {
                    if self.sent.of(&change.actor) != change.after {
                        return Err(SyncError::ActorReused);
                    }
                    [&mut self.sent, told].into_iter().for_each(|it| it.raise(&change.actor, change.head()));
                }
                messages.extend(changes.chunks(CHANGES_PER_MESSAGE).map(|some| Message::Changes(some.to_vec())));
            }
            (before, _) => {
                messages.extend(matches!(before, Digesting::No).then_some(Message::AskDigest));
                self.digest = Digesting::Asked;
            }
        }
        if matches!(self.digest, Digesting::No) {
            self.sent.join(&version);
        }
        messages.extend(Some(version.beyond(told)).filter(|news| !news.is_empty()).map(Message::Have));
        told.join(&version);
        Ok(messages)
    }

    fn handle(
        &mut self,
        message: Message<S>,
        replica: &mut impl Syncable<Store = S>,
    ) -> Result<(), SyncError<S::Actor>> {
        if self.stored.is_none() != matches!(message, Message::Hello(_)) {
            return Err(SyncError::Damaged("a session must start with one greeting".to_owned()));
        }
        match message {
            Message::Hello(version) => {
                self.connection = Some(replica.meet(&version)?);
                self.learn(&version, replica)?;
            }
            Message::Have(version) => self.learn(&version, replica)?,
            Message::Changes(changes) => changes.into_iter().try_for_each(|change| self.take(change, replica))?,
            Message::AskDigest => self.owes_digest = true,
            Message::Digest(digest) => self.digest = Digesting::Received(digest),
            Message::Patch(version, patch) => {
                self.learn(&version, replica)?;
                replica.merge_update(Update::Patch(version, patch))?;
            }
        }
        Ok(())
    }

    /// Notes that the peer has stored a version.
    fn learn(
        &mut self,
        version: &Version<S::Actor>,
        replica: &mut impl Syncable<Store = S>,
    ) -> Result<(), SyncError<S::Actor>> {
        replica.version()?.agrees(version)?;
        self.stored.get_or_insert_default().join(version);
        self.sent.join(version);
        Ok(())
    }

    fn take(
        &mut self,
        change: Change<S::Actor>,
        replica: &mut impl Syncable<Store = S>,
    ) -> Result<(), SyncError<S::Actor>> {
        let (ours, head) = (replica.version()?.of(&change.actor), change.head());
        self.stored.iter_mut().chain([&mut self.sent]).for_each(|it| it.raise(&change.actor, head));
        if ours == change.after {
            let delta = Delta::from_bytes(&change.delta)?;
            replica.merge_update(Update::Change(change, delta))
        } else if ours.count < change.after.count {
            Err(SyncError::Damaged("a change has come before its predecessor".to_owned()))
        } else if ours == head || ours.count > head.count {
            // Another peer was quicker.
            Ok(())
        } else {
            Err(SyncError::ActorReused)
        }
    }
}
