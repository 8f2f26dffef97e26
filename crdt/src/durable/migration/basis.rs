//! [`Basis`], a replica's copy of the object as it would be without a migration.
//!
//! A run destroys what it reads, and later edits use the new schema. So a migration can run again only on a copy from before it.
//! That copy merges the edits whose authors had seen no run. To other replicas, a run on it is like any concurrent run.

use causal::{ActorBytes, ActorId, DecodeError, Reader};

use crate::bytes::{put_counted, put_varint};
use crate::durable::migration::records::{Migration, Numbers, Table, edits_of};
use crate::durable::minter;
use crate::sync::history::Version;
use crate::{Delta, Error, Replica, State, StoreBytes};

/// Makes the repairs in a basis. Its dots never leave that.
pub(super) const REPAIRER: ActorId = ActorId(0x62_6173_6973);

pub(super) struct Basis<'b, A> {
    pub(super) made_ms: u64,
    pub(super) version: Version<A>,
    /// The edits that it has, and the changes that are runs or their upkeep.
    pub(super) seen: Numbers,
    pub(super) upkeep: Numbers,
    saved: &'b [u8],
}

impl<'b, A: ActorBytes + From<ActorId> + Send + 'static> Basis<'b, A> {
    pub(super) fn encode<S: StoreBytes<Actor = A>>(state: &State<S>, version: &Version<A>, made_ms: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_varint(made_ms, &mut bytes);
        version.write(&mut bytes);
        put_counted(&edits_of(state.context(), version, &|actor| *actor != REPAIRER.into()).to_bytes(), &mut bytes);
        put_counted(&Table::Upkeep.read(state.context()).to_bytes(), &mut bytes);
        bytes.extend(state.save());
        bytes
    }

    pub(super) fn decode(bytes: &'b [u8]) -> Result<Self, DecodeError> {
        let mut from = Reader::new(bytes);
        Ok(Self {
            made_ms: from.varint()?,
            version: Version::read(&mut from)?,
            seen: Numbers::from_bytes(from.counted()?)?,
            upkeep: Numbers::from_bytes(from.counted()?)?,
            saved: from.rest(),
        })
    }

    pub(super) fn state<S: StoreBytes<Actor = A>>(&self) -> Option<State<S>> {
        State::load(self.saved).ok()
    }

    /// Returns whether a run on it would replace all others, and is needed.
    pub(super) fn improves(&self, migration: &Migration) -> bool {
        let has_seen_all = migration.runs.iter().all(|run| run.is_newcomer || self.seen.covers(&run.seen));
        let mut complete = migration.runs.iter().filter(|run| migration.is_intact(run) && run.skipped.is_empty());
        let is_done = complete.any(|run| run.seen.covers(&self.seen));
        has_seen_all && !is_done && !migration.runs.is_empty()
    }
}

/// Merges deltas into the state of a basis. The repairs that others have made for them come after the run, so it makes its own.
pub(super) fn merged<A, S>(
    state: State<S>,
    deltas: &[Delta<S>],
    removed: &causal::CausalContext<A>,
) -> Result<State<S>, Error<A>>
where
    A: ActorBytes + From<ActorId> + Send + 'static,
    S: StoreBytes<Actor = A>,
{
    let minter = minter(REPAIRER, &state);
    let mut replica = Replica::recover(state, minter).unwrap_or_else(|_| unreachable!("the lease covers the state"));
    for delta in deltas {
        replica.apply(delta)?;
    }
    replica.findings.remove_copies_of(removed);
    replica.repair(0)?;
    Ok(std::mem::take(replica.state_mut()))
}
