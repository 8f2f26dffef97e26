//! The links between the nodes of a simulated cluster. By default they deliver every message at once and in order.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use replica::{Delivery, Message, NodeId, Page};

/// The longest extra delay of a message that is late. It is well below the timeout of a request.
const LATE_MS: u64 = 400;

/// The simplest messages that say the same, without bundles and dependencies. Match on these, and deliver the original.
pub fn plain(from: NodeId, message: &Message) -> Vec<Message> {
    let simplest = match message.clone() {
        Message::Bundle(bundle) => return bundle.to_messages(from).iter().flat_map(|it| plain(from, it)).collect(),
        Message::Term(..) | Message::Detour(..) | Message::Handover(..) | Message::Surveyed(..) => return Vec::new(),
        Message::OrderedDelta(partition, delivery, _, changes) => match delivery {
            Delivery::Acknowledge(ticket, level) => Message::Delta(ticket, partition, level, changes),
            Delivery::AcknowledgeTo(to, ticket, level) => Message::DeltaFor(to, ticket, partition, level, changes),
            Delivery::Written(ticket, level, written) => {
                Message::DeltaWritten(ticket, partition, level, written, changes)
            }
            _ => Message::Relay(partition, Vec::new(), changes),
        },
        Message::DeltaWaiting(ticket, partition, level) => Message::DeltaHeld(ticket, partition, level),
        Message::PageWithNeeds(partition, Page::Missing(missing), _) => Message::Missing(partition, missing),
        Message::PageWithNeeds(partition, Page::Range(range), _) => Message::Streamed(partition, range),
        other => other,
    };
    vec![simplest]
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Delta,
    /// An answer to a pull, or a range of a stream.
    Page,
    Other,
}

impl Kind {
    /// The kind of a message, given its [`plain`] form.
    pub fn of(plain: &[Message]) -> Self {
        use Message::{Delta, DeltaFor, DeltaWritten, Missing, Relay, Streamed};
        match plain {
            [Delta(..) | DeltaFor(..) | DeltaWritten(..) | Relay(..), ..] => Self::Delta,
            [Missing(..) | Streamed(..)] => Self::Page,
            _ => Self::Other,
        }
    }
}

/// How all links treat messages. Delays are random, so messages overtake each other.
#[derive(Clone, Copy, Debug, Default)]
pub struct Quality {
    /// The longest usual delay of a message that is no page.
    pub message_ms: u64,
    /// The longest usual delay of a page.
    pub page_ms: u64,
    /// The share of deltas and pages that are late.
    pub late_percent: u8,
    /// The share of deltas and pages that are lost.
    pub lost_percent: u8,
}

#[derive(Clone, Copy)]
pub struct Link {
    pub from: usize,
    pub to: usize,
}

/// A node that loses the next delta, and every page.
pub struct Missed {
    pub node: usize,
    pub has_lost_delta: bool,
}

pub struct Network {
    pub missed: Option<Missed>,
    pub quality: Quality,
    /// The number of deltas that were lost on links that are up.
    pub lost_deltas: u64,
    pub rng: Rng,
    /// The links that are cut, in both directions.
    cut: BTreeSet<(usize, usize)>,
    /// By the time of arrival and the order of sending.
    in_flight: BTreeMap<(u64, u64), (Link, Message)>,
    sent: u64,
}

impl Network {
    pub fn new() -> Self {
        let (quality, cut, in_flight) = Default::default();
        Self { missed: None, quality, lost_deltas: 0, rng: Rng::with_seed(0), cut, in_flight, sent: 0 }
    }

    pub fn is_cut(&self, one: usize, other: usize) -> bool {
        self.cut.contains(&(one, other))
    }

    pub fn cut(&mut self, one: usize, other: usize) {
        self.cut.extend([(one, other), (other, one)]);
    }

    pub fn heal(&mut self) {
        self.cut.clear();
    }

    /// Loses the messages that are on their way over these links.
    pub fn lose_in_flight(&mut self, is_down: impl Fn(Link) -> bool) {
        self.in_flight.retain(|_, (link, _)| !is_down(*link));
    }

    /// Takes a message, and gives it back if it arrives at once.
    pub fn send(&mut self, now_ms: u64, link: Link, kind: Kind, message: Message) -> Option<Message> {
        if let Some(missed) = self.missed.as_mut().filter(|missed| missed.node == link.to)
            && (kind == Kind::Page || (kind == Kind::Delta && !std::mem::replace(&mut missed.has_lost_delta, true)))
        {
            return None;
        }
        let Some(delay_ms) = self.delay_ms(kind) else {
            self.lost_deltas += u64::from(kind == Kind::Delta);
            return None;
        };
        if delay_ms == 0 {
            return Some(message);
        }
        self.sent += 1;
        self.in_flight.insert((now_ms + delay_ms, self.sent), (link, message));
        None
    }

    /// The delay of the next message, unless it is lost.
    fn delay_ms(&mut self, kind: Kind) -> Option<u64> {
        let Quality { message_ms, page_ms, late_percent, lost_percent } = self.quality;
        let usual_ms = match kind {
            Kind::Page => self.rng.u64(page_ms.min(1)..=page_ms),
            Kind::Delta | Kind::Other => self.rng.u64(..=message_ms),
        };
        match self.rng.u8(..100) {
            _ if kind == Kind::Other => Some(usual_ms),
            roll if roll < lost_percent => None,
            roll if roll < lost_percent + late_percent => Some(usual_ms + self.rng.u64(..LATE_MS)),
            _ => Some(usual_ms),
        }
    }

    pub fn next_arrival_ms(&self) -> Option<u64> {
        self.in_flight.first_key_value().map(|((arrival_ms, _), _)| *arrival_ms)
    }

    /// Takes the next message that has arrived by now.
    pub fn receive(&mut self, now_ms: u64) -> Option<(Link, Message)> {
        self.in_flight.first_entry().filter(|first| first.key().0 <= now_ms).map(|first| first.remove())
    }
}
