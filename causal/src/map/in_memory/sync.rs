//! The sync of two maps: one sends its [`Clock`], and the other answers with [`Changes`].

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::dot::differ;
use crate::map::clock::latest_starts;
use crate::map::writer::take_nonce;
use crate::map::{Batch, Clock, MapError, ReplicatedMap, Row, Writer};
use crate::{ActorId, CausalContext, DotFun, DoubleSpentDot};

/// The answer to a [`Clock`]: all that its owner lacks. It may be lost, come late or come twice.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Changes<K, V> {
    pub(in crate::map) sender: ActorId,
    /// The sender's earlier id, for which no removals need to be kept.
    pub(in crate::map) former: Option<ActorId>,
    /// The sender's dots, which are the causal context of every row.
    pub(in crate::map) clock: Clock,
    pub(in crate::map) scope: Scope,
    pub(in crate::map) rows: Vec<(K, Row<V>)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(in crate::map) enum Scope {
    /// The rows with these dots. The receiver must have the sender's other dots.
    News(CausalContext<Writer>),
    /// All rows, since the receiver lacks dots that the sender has truncated. These are the dots that it has not.
    All(CausalContext<Writer>),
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

    /// Returns whether there are no rows. Receive the changes even then: they may remove keys, and they let the log be truncated.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Checks that each dot is one of the sender's, and that no dot and no key comes twice.
    pub(in crate::map) fn checked_rows(&self, sent: &CausalContext<Writer>) -> Result<BTreeMap<&K, &Row<V>>, MapError>
    where
        K: Ord,
    {
        let mut rows = BTreeMap::new();
        let mut dots = BTreeSet::new();
        for (key, row) in &self.rows {
            if rows.insert(key, row).is_some() {
                return Err(MapError::Malformed);
            }
            for dot in row.dots() {
                if !sent.contains(&dot) || !dots.insert(dot) {
                    return Err(MapError::Malformed);
                }
            }
        }
        Ok(rows)
    }
}

impl<K: Ord + Clone, V: Clone> ReplicatedMap<K, V> {
    /// Returns the clock to send to a peer, which answers with [`Self::changes_for`].
    #[must_use]
    pub fn clock(&self) -> Clock {
        let header = &self.store.header;
        // A peer that has a dot of a writer has the writers before it too.
        Clock::fold(&header.clock, &latest_starts(&header.clock.minus(&header.logged)))
    }

    /// Returns what the device with this clock lacks: the rows that have changed, or all rows if the log no longer tells which.
    #[must_use]
    pub fn changes_for(&self, clock: &Clock) -> Changes<K, V> {
        let header = &self.store.header;
        let theirs = clock.unfold(&header.clock);
        let news = header.clock.minus(&theirs.dots);
        let (keys, scope) = if header.logged.covers(&news) {
            (self.keys_with(&news), Scope::News(news))
        } else {
            (self.store.rows.keys().collect(), Scope::All(header.logged.clone()))
        };
        let rows = keys.into_iter().map(|key| (key.clone(), self.store.rows[key].clone())).collect();
        let clock = Clock::fold(&header.clock, &theirs.boundaries);
        Changes { sender: header.device, former: header.former, clock, scope, rows }
    }

    /// Merges a peer's answer to this device's [clock](Self::clock). For a sync in both directions, each device does that.
    ///
    /// # Errors
    /// [`MapError::OtherClock`], [`MapError::Malformed`] or [`MapError::DoubleSpent`]. Nothing is changed then.
    pub fn receive(&mut self, changes: &Changes<K, V>) -> Result<Batch<'_, K, V>, MapError>
    where
        V: PartialEq,
    {
        let own = &self.store.header.clock;
        let sent = changes.clock.unfold(own);
        if !sent.is_exact {
            return Err(MapError::OtherClock);
        }
        let sent = sent.dots;
        let received = changes.checked_rows(&sent)?;
        for (key, row) in &changes.rows {
            // Each side would take the other's row for the removal of its own.
            if let Some(dot) = row.values.dots().find(|dot| self.key_of(dot).is_some_and(|own| own != key)) {
                return Err(MapError::DoubleSpent(DoubleSpentDot(*dot)));
            }
        }
        let mut keys: BTreeSet<&K> = received.keys().copied().collect();
        let logged_there = match &changes.scope {
            Scope::News(news) if !own.covers(&sent.minus(news)) => return Err(MapError::OtherClock),
            Scope::News(news) => news,
            Scope::All(logged) => {
                keys.extend(self.store.rows.keys());
                logged
            }
        };

        let mut rows = BTreeMap::new();
        let mut rewritten = Vec::new();
        let no_row = Row::default();
        for key in keys {
            let theirs = received.get(key).copied().unwrap_or(&no_row);
            let mut row = self.store.rows.get(key).cloned().unwrap_or_default();
            let (their_values, both) = separate(&mut row.values, &theirs.values);
            let outcome = row.values.join(own, &their_values, &sent).map_err(MapError::DoubleSpent)?;
            let mut has_changed = outcome.changed() || !both.is_empty();
            rewritten.extend(both.into_iter().map(|value| (key.clone(), value)));
            // Our own removals stay, although the sender may have truncated them: our other peers may lack them.
            for dot in theirs.removals.dots() {
                if !own.contains(dot) {
                    row.removals.insert(*dot, ());
                    has_changed = true;
                }
            }
            if has_changed {
                rows.insert(key.clone(), row);
            }
        }

        let mut header = self.store.header.clone();
        let news = sent.minus(own);
        header.logged.union(&news.intersection(logged_there));
        header.clock.union(&sent);
        // Peers would take the clock of one device with this id for that of the other.
        if news.iter().any(|(writer, _)| writer.device == header.device) {
            // The first nonce of a new device is its id.
            take_nonce(&mut self.nonce);
            header.former = Some(core::mem::replace(&mut header.device, self.nonce));
        }
        // A device without dots may have stored nothing, and then has another id at its next start.
        if !sent.is_empty() && changes.sender != header.device {
            // If a copy still has the former id, it becomes a peer again with its next sync.
            if let Some(former) = changes.former
                && !self.peers().any(|peer| peer == changes.sender)
            {
                header.peers.remove_member(&former);
            }
            header.note_peer(changes.sender, &sent);
            header.truncate_stable();
        }
        if rewritten.is_empty() {
            return Ok(Batch::new(self, header, rows));
        }
        let nonce = take_nonce(&mut self.nonce);
        for (key, value) in rewritten {
            rows.entry(key).or_default().values.insert(header.mint(nonce), value);
        }
        Ok(Batch::new(self, header, rows).with_nonce(nonce))
    }
}

/// Finds the dots under which two devices hold different values, as they do after one has dropped a field that it did not know.
///
/// Takes such a value out of `own`, and returns it with the other, to be written again as siblings. Also returns the values of the
/// other device that can be joined as usual.
fn separate<V: Clone + PartialEq>(
    own: &mut DotFun<Writer, V>,
    theirs: &DotFun<Writer, V>,
) -> (DotFun<Writer, V>, Vec<V>) {
    let mut joinable = theirs.clone();
    let mut both = Vec::new();
    for (dot, value) in theirs.iter() {
        let Some(own_value) = own.get(dot).filter(|own| differ(*own, value)).cloned() else { continue };
        joinable.insert(*dot, own_value.clone());
        // Otherwise each sync with a device that still drops the field would add a sibling.
        if !own.iter().any(|(_, sibling)| sibling == value) {
            own.retain(|other, _| other != dot);
            both.extend([own_value, value.clone()]);
        }
    }
    (joinable, both)
}
