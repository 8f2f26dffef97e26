//! A session's causal clock for each partition, and the token that lets another connection continue the session.
//!
//! ```text
//! token = unpadded base64url of: version (2), checksum:4 (CRC32 of the rest, little-endian), postcard of Payload
//! ```
//!
//! The token names each actor once. A session that has seen all 1,024 partitions of three nodes takes about 15 KiB.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use replica::{Actor, Answer, Context, Dot, Exposure, PartitionId, Request};
use serde::{Deserialize, Serialize};

use crate::pipeline::Host;

/// The maximum number of requests that one command has in flight. More would queue until they time out, and delay other
/// clients.
pub(crate) const AT_ONCE: usize = 1_024;

const VERSION: u8 = 2;
/// The maximum length of a token.
const MAX_TOKEN_BYTES: usize = 256 * 1024;

/// The events that a session has seen, by partition. Commands in flight share it.
#[derive(Clone, Debug, Default)]
pub struct Seen(Rc<RefCell<BTreeMap<PartitionId, Context>>>);

/// An interval of one node's events: the actor index and counter of the first event, then of the last.
type Interval = (u32, u64, u32, u64);

/// The serialized body of a token.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Payload {
    actors: Vec<Actor>,
    partitions: Vec<(u16, Vec<Interval>)>,
}

impl Seen {
    /// Adds the session's events to those that a replica must have before it executes the request.
    pub(crate) fn demand(&self, request: &mut Request) {
        let demanded = request.session.get_or_insert_default();
        self.0.borrow().get(&request.partition).into_iter().for_each(|seen| demanded.union(seen));
        // The token exposes the events that the session has seen.
        request.tells = Exposure::Events;
    }

    /// Adds the events in an answer to the session.
    pub(crate) fn learn(&self, partition: PartitionId, answer: &Answer) {
        let seen = match answer {
            Answer::Found(found) => &found.seen,
            Answer::Written(written) => &written.seen,
            _ => &None,
        };
        if let Some(seen) = seen {
            self.0.borrow_mut().entry(partition).or_default().union(seen);
        }
    }

    /// Sends a request, within the session if there is one. The request is sent before the future is polled.
    pub fn ask(seen: Option<&Self>, node: &Host, mut request: Request) -> impl Future<Output = Answer> + use<> {
        let seen = seen.cloned();
        let partition = request.partition;
        seen.iter().for_each(|seen| seen.demand(&mut request));
        let answer = node.ask(request);
        async move {
            let answer = answer.await;
            seen.iter().for_each(|seen| seen.learn(partition, &answer));
            answer
        }
    }

    /// Encodes the session as a token.
    ///
    /// # Errors
    /// The token would exceed the size limit.
    pub fn to_text(&self) -> Result<String, String> {
        let mut token = Payload::default();
        let mut numbers = BTreeMap::new();
        for (partition, context) in self.0.borrow().iter() {
            let mut number = |actor: Actor| {
                *numbers.entry(actor).or_insert_with(|| {
                    token.actors.push(actor);
                    token.actors.len() as u32 - 1
                })
            };
            let intervals = context.stretches();
            let intervals =
                intervals.map(|(first, last)| (number(first.actor), first.counter, number(last.actor), last.counter));
            let intervals = intervals.collect();
            token.partitions.push((partition.number(), intervals));
        }
        // Writing into memory does not fail for such types.
        let body = postcard::to_vec(&token).unwrap_or_default();
        let bytes = [&[VERSION][..], &crc32fast::hash(&body).to_le_bytes(), &body].concat();
        let text = URL_SAFE_NO_PAD.encode(bytes);
        if text.len() > MAX_TOKEN_BYTES {
            return Err(format!(
                "the session token would be {} bytes, over the limit of {MAX_TOKEN_BYTES}: start a new session",
                text.len()
            ));
        }
        Ok(text)
    }

    /// Adds the events in a token to the session.
    ///
    /// # Errors
    /// The token is invalid, or the merged session would exceed the size limit. The session is then unchanged.
    pub(crate) fn join_text(&self, text: &[u8]) -> Result<(), String> {
        if text.len() > MAX_TOKEN_BYTES {
            return Err(format!("a session token of {} bytes is over the limit of {MAX_TOKEN_BYTES}", text.len()));
        }
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| "the session token is not valid base64url")?;
        let (head, body) = bytes.split_at_checked(5).ok_or("the session token is truncated")?;
        if head[0] != VERSION {
            return Err(format!("the session token has version {}, but this node reads version {VERSION}", head[0]));
        }
        if head[1..] != crc32fast::hash(body).to_le_bytes() {
            return Err("the session token is damaged: its checksum is wrong".to_owned());
        }
        let contexts = decode(body).ok_or("cannot decode the session token")?;
        let mut seen = self.0.borrow().clone();
        for (partition, context) in contexts {
            seen.entry(partition).or_default().union(&context);
        }
        let joined = Self(Rc::new(RefCell::new(seen)));
        joined.to_text()?;
        self.0.swap(&joined.0);
        Ok(())
    }
}

fn decode(body: &[u8]) -> Option<Vec<(PartitionId, Context)>> {
    let (token, rest): (Payload, _) = postcard::take_from_bytes(body).ok()?;
    let dot = |actor: u32, counter: u64| {
        let actor = *token.actors.get(usize::try_from(actor).ok()?)?;
        Some(Dot { actor, counter })
    };
    let context = |intervals: &[Interval]| {
        let mut context = Context::new();
        for (first_actor, first, last_actor, last) in intervals {
            context.insert_stretch(&dot(*first_actor, *first)?, &dot(*last_actor, *last)?).then_some(())?;
        }
        Some(context)
    };
    let contexts =
        token.partitions.iter().map(|(number, intervals)| Some((PartitionId::new(*number)?, context(intervals)?)));
    contexts.collect::<Option<Vec<_>>>().filter(|_| rest.is_empty())
}

#[cfg(test)]
mod tests {
    use replica::{Incarnation, NodeId, PARTITIONS, Written};

    use super::*;

    fn dot(node: u128, counter: u64) -> Dot {
        let node = NodeId(uuid::Uuid::from_u128(node << 64 | 7));
        Dot::new(Actor { node, incarnation: Incarnation(3) }, counter)
    }

    fn seen(partitions: u16) -> Seen {
        let seen = Seen::default();
        for partition in (0..partitions).filter_map(PartitionId::new) {
            let context: Context = [dot(1, 1), dot(1, 2), dot(1, 9), dot(2, 5_000)].into_iter().collect();
            let written = Written { seen: Some(Box::new(context)), ..Written::default() };
            seen.learn(partition, &Answer::Written(written));
        }
        seen
    }

    #[test]
    fn session_token_round_trips_and_stays_under_32_kib() {
        for partitions in [0, 1, PARTITIONS] {
            let before = seen(partitions);
            let text = before.to_text().unwrap();
            assert!(text.len() < 32 * 1024, "{}", text.len());
            let after = Seen::default();
            after.join_text(text.as_bytes()).unwrap();
            assert_eq!(*after.0.borrow(), *before.0.borrow());
        }
    }

    #[test]
    fn damaged_or_truncated_token_is_refused_and_leaves_the_session_unchanged() {
        let text = seen(2).to_text().unwrap();
        let into = Seen::default();
        for at in 0..text.len() {
            let mut damaged = text.clone().into_bytes();
            damaged[at] = if damaged[at] == b'A' { b'B' } else { b'A' };
            assert!(into.join_text(&damaged).is_err(), "{at}");
            assert!(into.join_text(&text.as_bytes()[..at]).is_err(), "{at}");
        }
        assert!(into.0.borrow().is_empty());
    }

    quickcheck::quickcheck! {
        fn random_token_body_is_refused_or_decodes_to_a_bounded_size(body: Vec<u8>) -> bool {
            decode(&body).is_none_or(|contexts| contexts.len() <= body.len())
        }
    }
}
