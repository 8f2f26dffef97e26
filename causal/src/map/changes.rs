//! [`Changes`], a sync in two messages: a [`Clock`], and one page with all that its owner lacks.
//!
//! There is no round in which to compare hashes. So where the log ends, the page also tells which dots are live.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::map::clock::Boundaries;
use crate::map::message::{Page, Value};
use crate::map::receive::is_clock;
use crate::map::records::{Dots, Header, History};
use crate::map::row::Sibling;
use crate::map::storage::in_snapshot;
use crate::map::writes::Writes;
use crate::map::{Clock, Error, Key, ReplicatedMap, Row, Storage, Writer, answer, blocks, entry, journal};
use crate::{ActorId, Dot, Run};

/// The answer to a [`Clock`]: all that its owner lacks. It may be lost, come late or come twice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound(deserialize = "K: Deserialize<'de>, V: DeserializeOwned"))]
pub struct Changes<K, V> {
    pub(super) sender: ActorId,
    /// The sender's earlier id, which is no longer a peer.
    pub(super) former: Option<ActorId>,
    pub(super) clock: Clock,
    pub(super) scope: Scope,
    pub(super) rows: Vec<(K, Row<V>)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "a message has one")]
pub(super) enum Scope {
    /// From or for 0.6.0: the whole rows that have one of these dots.
    News(Dots),
    /// From or for 0.6.0: all rows. The dots told which removals the sender still kept.
    All(Dots),
    /// The rest of the [`Page`] whose values the rows are. Unless `unlogged` is empty, `live` has the [`lengths`] of the live dots.
    Page { covered: Dots, log: Vec<(Dot<Writer>, Dots)>, unlogged: Dots, live: Vec<u64> },
}

impl<K, V> Changes<K, V> {
    /// Returns the id of the device that has made them.
    #[must_use]
    pub fn sender(&self) -> ActorId {
        self.sender
    }

    /// Returns the number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns whether there are no rows. Receive the changes even then: they may remove keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }
}

impl<K, V: Serialize + DeserializeOwned + PartialEq> Changes<K, V> {
    /// Answers a clock. `values_hash` is as in [`Clock::marked`], and `key_of` returns the app's key for one in the storage.
    pub(super) fn new(
        storage: &dyn Storage,
        clock: &Clock,
        values_hash: u64,
        key_of: impl Fn(&[u8]) -> Result<K, Error>,
    ) -> Result<Self, Error> {
        let header = Header::read(storage)?;
        let History { seen, truncated } = History::read(storage, &header)?;
        let theirs = clock.unfold(&seen);
        let mut wanted = seen.minus(&theirs.dots);
        let wants_all = match clock.mark() {
            // 0.6.0 takes a removal only from a row with its key, or from the absence of that.
            None => !wanted.is_empty(),
            // One side has a value of which 0.6.0 has dropped a field.
            Some(hash) => theirs.dots == seen && hash != values_hash && hash != 0 && values_hash != 0,
        };
        if wants_all {
            wanted = seen.clone();
        }

        let storage = &journal::settled(storage)?;
        let Page { covered, values, log } = answer::page(storage, &wanted, usize::MAX)?;
        let mut by_key: BTreeMap<_, Row<V>> = BTreeMap::new();
        for Value { dot, key, bytes } in values {
            let row = by_key.entry(key).or_default();
            let mut sibling = Sibling::new(dot, bytes);
            if clock.mark().is_none() {
                // 0.6.0 takes one decoded value for each dot. It refuses the message if a value stays as it was written.
                row.values.retain(|earlier| earlier.dot != dot);
                sibling.written.take_if(|_| sibling.value.is_some());
            }
            row.values.push(sibling);
        }
        let rows = by_key.into_iter().map(|(key, row)| Ok((key_of(&key)?, row))).collect::<Result<_, Error>>()?;

        let unlogged = truncated.minus(&theirs.dots);
        let scope = match clock.mark() {
            None if wants_all => Scope::All(Dots::new()),
            None => Scope::News(Dots::new()),
            Some(_) if unlogged.is_empty() => Scope::Page { covered, log, unlogged, live: Vec::new() },
            Some(_) => {
                Scope::Page { covered, log, unlogged, live: lengths(&seen, &blocks::live_dots(storage, &header)?) }
            }
        };
        Ok(Self { sender: header.device, former: None, clock: Clock::fold(&seen, &theirs.boundaries), scope, rows })
    }

    /// Merges them into a storage, in which the rows have these keys. Returns the sender's dots.
    pub(super) fn merge(&self, keys: &[Vec<u8>], writes: &mut Writes<'_>, nonce: &mut ActorId) -> Result<Dots, Error> {
        let seen = History::read(writes.storage(), &writes.header)?.seen;
        let sent = self.clock.unfold(&seen);
        if !sent.is_exact {
            return Err(Error::OtherClock);
        }
        let sent = sent.dots;
        let covered = match &self.scope {
            Scope::News(covered) | Scope::Page { covered, .. } => covered,
            Scope::All(_) => &sent,
        };
        let mut values = Vec::new();
        let mut present = BTreeMap::new();
        for (key, (_, row)) in keys.iter().zip(&self.rows) {
            for sibling in &row.values {
                if present.insert(sibling.dot, key).is_some_and(|other| other != key) {
                    return Err(Error::Malformed);
                }
                // 0.6.0 returns a value as it has decoded it, perhaps without a field. That copy is no sibling.
                if sibling.written.is_some() || !seen.contains(&sibling.dot) {
                    values.push(Value { dot: sibling.dot, key: key.clone().into(), bytes: sibling.bytes()? });
                }
            }
        }
        let present: Dots = present.into_keys().collect();
        let has_twin_keys = BTreeSet::from_iter(keys).len() < keys.len();
        if has_twin_keys || !is_clock(&sent) || !sent.covers(covered) || !sent.covers(&present) {
            return Err(Error::Malformed);
        }
        if !seen.covers(&sent.minus(covered)) {
            return Err(Error::OtherClock);
        }

        let news = sent.minus(&seen);
        let (mut absent, mut log, mut unlogged) = (covered.clone(), Vec::new(), &news);
        match &self.scope {
            Scope::All(_) => {}
            Scope::News(_) => {
                for key in keys {
                    absent.union(&writes.row(key)?.dots().intersection(&sent));
                }
            }
            Scope::Page { log: entries, unlogged: lacking, live, .. } => {
                if !entries.iter().all(|(dot, replaced)| covered.contains(dot) && sent.covers(replaced)) {
                    return Err(Error::Malformed);
                }
                if !lacking.is_empty() {
                    absent.union(&dead_dots(&sent, live).ok_or(Error::Malformed)?);
                }
                (log, unlogged) = (entries.clone(), lacking);
            }
        }
        writes.apply(&seen, Page { covered: absent.minus(&present), values, log }, &mut |_| ())?;
        writes.learn(&news, unlogged, nonce)?;
        Ok(sent)
    }
}

/// Returns how many dots of a clock are live and are not, in turn. So it names no writer, and does not grow with the starts.
fn lengths(clock: &Dots, live: &Dots) -> Vec<u64> {
    let mut lengths = alloc::vec![0_u64];
    let mut add = |turn: usize, length: u64| match lengths.len() % 2 == turn {
        _ if length == 0 => {}
        true => lengths.push(length),
        false => *lengths.last_mut().expect("it begins with one") += length,
    };
    for (writer, all) in clock.runs() {
        let mut next = 1;
        for run in live.of(writer).into_iter().flat_map(|counters| counters.runs().iter().copied()) {
            add(1, run.first - next);
            add(0, run.last - run.first + 1);
            next = run.last + 1;
        }
        add(1, (all.last + 1).saturating_sub(next));
    }
    lengths
}

/// Returns the dots of a clock that [`lengths`] has not counted as live, unless the lengths are those of another clock.
fn dead_dots(clock: &Dots, lengths: &[u64]) -> Option<Dots> {
    let mut dead = Dots::new();
    let mut turns = lengths.iter().copied().enumerate();
    let (mut turn, mut left) = (0, 0);
    for (writer, all) in clock.runs() {
        let mut first = 1;
        while first <= all.last {
            while left == 0 {
                (turn, left) = turns.next()?;
            }
            let length = left.min(all.last - first + 1);
            if turn % 2 == 1 {
                dead.insert_run(*writer, Run { first, last: first + length - 1 });
            }
            (first, left) = (first + length, left - length);
        }
    }
    (left == 0 && turns.next().is_none()).then_some(dead)
}

/// The way from a map [in memory](super::InMemory) to one in a storage, and the sync with the devices that have not taken it.
impl<K: Key, V: Serialize + DeserializeOwned + PartialEq, S: Storage> ReplicatedMap<K, V, S> {
    /// Merges a map in memory into this one, with its history. Each device imports its own, and they sync on as before. A second
    /// import of one map revives nothing.
    pub fn import(&mut self, map: &ReplicatedMap<K, V>) -> Result<(), Error>
    where
        K: Ord + Clone,
    {
        self.receive_changes(&map.changes_for(&Clock::default()))
    }

    /// Returns the clock to send to a map in memory, which answers with [`Changes`].
    pub fn clock(&self) -> Result<Clock, Error> {
        in_snapshot(&self.store, || {
            let history = History::read(&self.store, &Header::read(&self.store)?)?;
            Ok(Clock::fold(&history.seen, &Boundaries::new()).marked(0))
        })
    }

    /// Answers the clock of a map in memory.
    ///
    /// # Errors
    /// [`Error::Undecodable`] if a key is not a `K`.
    pub fn changes_for(&self, clock: &Clock) -> Result<Changes<K, V>, Error> {
        in_snapshot(&self.store, || Changes::new(&self.store, clock, 0, entry::decode_key))
    }

    /// Merges the answer of a map in memory to [`Self::clock`]. It has no name, so the app must know whose it is.
    ///
    /// # Errors
    /// [`Error::OtherClock`], [`Error::Malformed`] or [`Error::Unencodable`].
    pub fn receive_changes(&mut self, changes: &Changes<K, V>) -> Result<(), Error> {
        let keys: Vec<_> = changes.rows.iter().map(|(key, _)| key.to_bytes().into_owned()).collect();
        let mut writes = Writes::begin(&mut self.store)?;
        changes.merge(&keys, &mut writes, &mut self.nonce)?;
        writes.commit()
    }
}
