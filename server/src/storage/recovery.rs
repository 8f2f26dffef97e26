//! Opens a node's records at start-up. If they are damaged, it creates new ones, which are bootstrapped from other
//! nodes or rebuilt from the readable records.
//!
//! A partition that another member holds is bootstrapped from there. Keeping it would be unsafe: a record that is
//! missing under a clock that covers it looks removed, and the removal would spread. Only partitions that no other node
//! holds are repaired record by record. Either way the node continues under a new incarnation, and the damaged records
//! are kept under another name.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use replica::{Actor, Batch, BatchSeq, Core, Decisions, Members, PartitionId, PartitionSet, Presence, Settings};

use crate::base::cold;
use crate::base::config::storage::EngineKind;
use crate::base::config::{ServeOptions, WhenDamaged};
use crate::base::error::Error;
use crate::storage::engine::logged::Logged;
use crate::storage::engine::store::EngineStore;
use crate::storage::engine::{self, EVERYTHING, Engine, EngineError, Loss, Mended, Sync, Wanted};
use crate::storage::identity::{self, DECISIONS, IDENTITY, Identity, MEMBERS};
use crate::storage::losses::Losses;
use crate::storage::node_file::{NodeFile, NodeMetadata};

/// The maximum number of damaged keys named in the log.
const MAX_LOGGED_KEYS: usize = 20;

/// A node's opened records.
pub(crate) struct Opened {
    pub(crate) identity: Identity,
    pub(crate) members: Option<Members>,
    pub(crate) decisions: Decisions,
    pub(crate) records: Arc<dyn Engine>,
    /// The records with their write-ahead log. `None` for the in-memory engine.
    pub(crate) log: Option<Arc<Logged>>,
    /// `None` for an in-memory node.
    pub(crate) node_file: Option<NodeFile>,
    /// Whether some partitions must be bootstrapped from other nodes after damage.
    pub(crate) needs_bootstrap: bool,
}

/// Opens the records of a data directory, and saves the new incarnation before anything else. An in-memory node gets
/// empty records and a new id.
pub(crate) fn open(options: &ServeOptions, losses: &Losses) -> Result<Opened, Error> {
    if options.is_in_memory() {
        let records = engine::open(EngineKind::Memory, &options.data)?;
        let identity = Identity::fresh().next();
        let decisions = Decisions::default();
        return Ok(Opened {
            identity,
            members: None,
            decisions,
            records,
            log: None,
            node_file: None,
            needs_bootstrap: false,
        });
    }
    let (metadata, unreadable) = match NodeFile::read(&options.data) {
        Ok(metadata) => (metadata, None),
        Err(Error::DamagedData { why, .. }) => (None, Some(why)),
        Err(why) => return Err(why),
    };
    // A node that has served had records: do not silently replace them with empty ones.
    let has_served = unreadable.is_some() || metadata.as_ref().is_some_and(|metadata| metadata.members.is_some());
    let gone = || Error::DamagedData { path: options.data.clone(), why: "the records are gone".to_owned() };
    let opened = if has_served && !engine::exists(options.engine, &options.data) {
        Err(gone())
    } else {
        engine::open_on_disk(options.engine, &options.data).and_then(|records| {
            let own = read_node_records(records.as_ref()).map_err(|why| Error::of_records(&options.data, why))?;
            if own.0.is_none() && has_served {
                return Err(gone());
            }
            match first_unreadable(&(Arc::clone(&records) as Arc<dyn Engine>))
                .map_err(|why| Error::of_records(&options.data, why))?
            {
                Some((_, why)) => Err(Error::DamagedData { path: options.data.clone(), why: why.to_string() }),
                None => Ok((records, own)),
            }
        })
    };
    match (opened, metadata, unreadable) {
        (Ok((records, own)), metadata, _) => start_incarnation(options, records, own, metadata.as_ref()),
        (Err(Error::DamagedData { path, why }), Some(metadata), _) if options.when_damaged != WhenDamaged::Refuse => {
            recover(options, (&path, &why), metadata, losses)
        }
        (Err(Error::DamagedData { path, why }), None, Some(name)) => Err(Error::Records {
            path,
            why: format!(
                "{why}, and the node's id and incarnation are unknown ({name}): move the directory away and start the node empty with --join, or restore a backup"
            ),
        }),
        (Err(error), ..) => Err(error),
    }
}

type NodeRecords = (Option<Identity>, Option<Members>, Decisions);

fn read_node_records(records: &dyn Engine) -> Result<NodeRecords, EngineError> {
    let stored = records.get(IDENTITY)?.map(|bytes| identity::decode(&bytes)).transpose();
    let members = identity::decode_members(records.get(MEMBERS)?.as_deref());
    let decisions = records.get(DECISIONS)?.map(|bytes| identity::decode(&bytes)).transpose();
    let decisions = decisions.map_err(EngineError::Damaged)?.unwrap_or_default();
    Ok((stored.map_err(EngineError::Damaged)?, members.map_err(EngineError::Damaged)?, decisions))
}

/// Returns the first partition that cannot be loaded.
///
/// # Errors
/// If the failure is the system's: too many open files, for example, is not damage.
fn first_unreadable(records: &Arc<dyn Engine>) -> Result<Option<(PartitionId, replica::StoreError)>, EngineError> {
    let view = EngineStore::new(Arc::clone(records));
    let dummy = Identity::fresh();
    let dummy = Actor { node: dummy.node, incarnation: dummy.incarnation };
    let load =
        |partitions: &[PartitionId]| Core::new(dummy, Settings::default(), partitions.iter().copied(), &view).map(drop);
    let all: Vec<PartitionId> = PartitionId::all().collect();
    if load(&all).is_ok() {
        return Ok(None);
    }
    match records.scan(EVERYTHING, &mut |_, _| ControlFlow::Continue(())) {
        Ok(()) | Err(EngineError::Damaged(_)) => {}
        Err(transient) => return Err(transient),
    }
    Ok(all.into_iter().find_map(|partition| Some((partition, load(&[partition]).err()?))))
}

fn start_incarnation(
    options: &ServeOptions,
    records: Arc<Logged>,
    (stored, members, decisions): NodeRecords,
    metadata: Option<&NodeMetadata>,
) -> Result<Opened, Error> {
    let last = match (stored, metadata.map(|metadata| metadata.identity)) {
        (Some(stored), Some(in_file)) if stored.node != in_file.node => {
            let why = format!("the records belong to node {}, but the directory to node {}", stored.node, in_file.node);
            return Err(Error::DamagedData { path: options.data.clone(), why });
        }
        (Some(stored), Some(in_file)) if stored.incarnation < in_file.incarnation => in_file,
        (stored, in_file) => stored.or(in_file).unwrap_or_else(Identity::fresh),
    };
    let identity = last.next();
    // The two copies are written at different times, so take the newer.
    let in_file = metadata.and_then(|metadata| metadata.members.clone());
    let members = in_file.into_iter().chain(members).max_by_key(Members::version);
    let node_file = NodeFile::write(&options.data, NodeMetadata { identity, members: members.clone() })?;
    let needs_bootstrap = engine::is_bootstrapping(options.engine, &options.data);
    let encoded = identity::encode(&identity);
    let mut edits = std::iter::once((IDENTITY, Some(encoded.as_slice())));
    records.write(&mut edits, Sync::Disk).map_err(|why| Error::of_records(&options.data, why))?;
    let log = Some(Arc::clone(&records));
    Ok(Opened { identity, members, decisions, records, log, node_file: Some(node_file), needs_bootstrap })
}

fn recover(
    options: &ServeOptions,
    (path, why): (&Path, &str),
    metadata: NodeMetadata,
    losses: &Losses,
) -> Result<Opened, Error> {
    tracing::warn!("the data in {} is damaged: {why}", path.display());
    let damaged = metadata.identity.incarnation;
    let identity = metadata.identity.next();
    // Save it first, so that the next attempt gets another incarnation whatever happens.
    NodeFile::write(&options.data, NodeMetadata { identity, members: metadata.members.clone() })?;
    let is_set_aside = !engine::is_bootstrapping(options.engine, &options.data);
    let kept = partitions_to_keep(options.when_damaged, &metadata, is_set_aside);
    let is_any_kept = PartitionId::all().any(|partition| kept.contains(partition));
    if is_any_kept && !engine::exists(options.engine, &options.data) {
        return Err(Error::DamagedData {
            path: path.to_owned(),
            why: format!("{why}, and other nodes do not hold all of its partitions"),
        });
    }
    let members = metadata.members.map(|members| with_only_kept(members, identity, &kept));
    let wanted = |key: &[u8]| key == DECISIONS || partition_of(key).is_some_and(|partition| kept.contains(partition));
    let suffix = format!(".damaged-{}", damaged.0);
    let needs_bootstrap = PartitionId::all().any(|partition| !kept.contains(partition));
    // The loss is recorded before the repaired records take the place of the damaged ones, which hides it from later starts.
    let complete = |records: &Arc<dyn Engine>, loss: &mut Loss| {
        finish_repair(records, identity, members.as_ref(), loss)?;
        if is_any_kept && !loss.is_nothing() {
            losses.add(&format!("the disk was damaged (see the folder that ends in {suffix}); lost: {loss}"))?;
            // With `repair`, the operator has accepted the loss beforehand.
            if options.when_damaged != WhenDamaged::Repair {
                losses.await_operator()?;
            }
        }
        if needs_bootstrap && losses.has_sole_writes() {
            losses.add(&format!(
                "the disk was damaged while it held writes that no other node had; they remain only in the folder that ends in {suffix}"
            ))?;
        }
        Ok(())
    };
    let wanted: Option<&Wanted<'_>> = if is_any_kept { Some(&wanted) } else { None };
    let repaired =
        engine::mend(options.engine, &options.data, &suffix, wanted, &complete, needs_bootstrap).map_err(|error| {
            match error {
                Error::DamagedData { path, why: more } => {
                    Error::DamagedData { path, why: format!("{why}; nothing could be repaired: {more}") }
                }
                error => error,
            }
        })?;
    log_recovery(&repaired, identity, is_any_kept, needs_bootstrap);
    let records = engine::open_on_disk(options.engine, &options.data)?;
    let node_file = NodeFile::write(&options.data, NodeMetadata { identity, members: members.clone() })?;
    let (.., decisions) = read_node_records(records.as_ref()).map_err(|why| Error::of_records(&options.data, why))?;
    let log = Some(Arc::clone(&records));
    Ok(Opened { identity, members, decisions, records, log, node_file: Some(node_file), needs_bootstrap })
}

fn log_recovery(repaired: &Mended, identity: Identity, is_any_kept: bool, needs_bootstrap: bool) {
    if let Some(aside) = &repaired.aside {
        tracing::warn!("the damaged records are set aside as {}", aside.display());
    }
    if is_any_kept {
        tracing::warn!("{} records could be read and are kept; lost: {}", repaired.loss.kept, repaired.loss);
        let keys: BTreeSet<String> = cold::collect(repaired.loss.keys.iter().filter_map(|record| user_key(record)));
        if !keys.is_empty() {
            let more = if keys.len() > MAX_LOGGED_KEYS {
                format!(", and {} more", keys.len() - MAX_LOGGED_KEYS)
            } else {
                String::new()
            };
            let named: Vec<String> = keys.into_iter().take(MAX_LOGGED_KEYS).collect();
            tracing::warn!("keys that lost data: {}{more}", named.join(", "));
        }
    }
    let note = if needs_bootstrap { ": it bootstraps from the other nodes" } else { "" };
    tracing::warn!("the node continues as incarnation {}{note}", identity.incarnation.0);
}

/// Returns the user key that a record belongs to, if any.
fn user_key(record: &[u8]) -> Option<String> {
    let mut record = record.to_vec();
    // The record of a member or field begins as its key's does.
    if let Some(table @ b'C') = record.first_mut() {
        *table = b'K';
    }
    let batch = Batch { seq: BatchSeq::default(), edits: [(record, None)].into() };
    batch.keys().next().map(|key| key.escape_ascii().to_string())
}

/// Returns the partitions whose readable records are kept. Records that an earlier start set aside may have been put
/// back.
fn partitions_to_keep(when: WhenDamaged, metadata: &NodeMetadata, is_set_aside: bool) -> PartitionSet {
    let Some(members) = &metadata.members else { return PartitionSet::all() };
    let me = metadata.identity.node;
    let Some(own) = members.nodes.get(&me) else { return PartitionSet::all() };
    let mut kept = own.filled.clone();
    if when == WhenDamaged::Repair && is_set_aside {
        // That start left these to other nodes, which no longer have them.
        for partition in PartitionId::all().filter(|it| own.lost.contains(*it)) {
            kept.set(partition, Presence::In);
        }
    }
    if when == WhenDamaged::Recover {
        for (_, other) in members.current().filter(|(node, _)| **node != me) {
            for partition in PartitionId::all().filter(|partition| other.filled.contains(*partition)) {
                kept.set(partition, Presence::Out);
            }
        }
    }
    kept
}

/// The member list of a node that is left with these partitions.
fn with_only_kept(mut members: Members, identity: Identity, kept: &PartitionSet) -> Members {
    if let Some(own) = members.nodes.get_mut(&identity.node) {
        for partition in PartitionId::all().filter(|it| own.filled.contains(*it) && !kept.contains(*it)) {
            own.lost.set(partition, Presence::In);
        }
        for partition in PartitionId::all().filter(|it| kept.contains(*it)) {
            own.lost.set(partition, Presence::Out);
        }
        own.filled = kept.clone();
        own.incarnation = identity.incarnation;
        own.version += 1;
    }
    members
}

/// Returns the partition of a record, or `None` for the node's own records.
fn partition_of(key: &[u8]) -> Option<PartitionId> {
    match key {
        [b'N', ..] => None,
        [_, high, low, ..] => PartitionId::new(u16::from_be_bytes([*high, *low])),
        _ => None,
    }
}

/// Adds the node's own records to the repaired ones, and drops partitions that are too damaged to load.
fn finish_repair(
    records: &Arc<dyn Engine>,
    identity: Identity,
    members: Option<&Members>,
    loss: &mut Loss,
) -> Result<(), EngineError> {
    let is_alone = members.is_none_or(|members| members.current().count() < 2);
    let mut rebuilt = BTreeSet::new();
    while let Some((partition, why)) = first_unreadable(records)? {
        if is_alone && rebuilt.insert(partition) && rebuild_actor_table(partition, identity, records)? {
            continue;
        }
        let mut keys = Vec::new();
        records.scan(EVERYTHING, &mut |key, _| {
            keys.extend((partition_of(key) == Some(partition)).then(|| key.to_vec()));
            ControlFlow::Continue(())
        })?;
        loss.other.push(format!("partition {partition} with all its {} records ({why})", keys.len()));
        loss.kept = loss.kept.saturating_sub(keys.len() as u64);
        records.write(&mut keys.iter().map(|key| (key.as_slice(), None)), Sync::Later)?;
        if keys.is_empty() {
            break;
        }
    }
    let decisions = records.get(DECISIONS).ok().flatten();
    let is_unreadable = decisions.is_some_and(|bytes| identity::decode::<Decisions>(&bytes).is_err());
    if is_unreadable || loss.keys.iter().any(|key| key == DECISIONS) {
        loss.other.push("the settings of buckets".to_owned());
        records.write(&mut std::iter::once((DECISIONS, None)), Sync::Later)?;
    }
    let identity = identity::encode(&identity);
    let members = members.map(identity::encode);
    let own = [(IDENTITY, Some(identity.as_slice())), (MEMBERS, members.as_deref())];
    records.write(&mut own.into_iter(), Sync::Disk)
}

/// Rebuilds a partition's actor table, if only that is lost. Returns whether it did.
fn rebuild_actor_table(
    partition: PartitionId,
    identity: Identity,
    records: &Arc<dyn Engine>,
) -> Result<bool, EngineError> {
    let me = Actor { node: identity.node, incarnation: identity.incarnation };
    let names = replica::introduce_anew(partition, me, &EngineStore::new(Arc::clone(records))).unwrap_or_default();
    let mut edits = names.iter().map(|(key, name)| (key.as_slice(), Some(name.as_slice())));
    records.write(&mut edits, Sync::Later)?;
    Ok(!names.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::engine::{Edits, KeyRange, VisitRecord};

    /// An engine that always fails with this error.
    struct FailingEngine(EngineError);

    impl Engine for FailingEngine {
        fn get(&self, _: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
            Err(self.0.clone())
        }

        fn scan(&self, _: KeyRange<'_>, _: &mut VisitRecord<'_>) -> Result<(), EngineError> {
            Err(self.0.clone())
        }

        fn scan_back(&self, _: KeyRange<'_>, _: &mut VisitRecord<'_>) -> Result<(), EngineError> {
            Err(self.0.clone())
        }

        fn write(&self, _: &mut Edits<'_>, _: Sync) -> Result<(), EngineError> {
            Err(self.0.clone())
        }

        fn sync(&self) -> Result<(), EngineError> {
            Err(self.0.clone())
        }

        fn wants_syncs(&self) -> bool {
            false
        }
    }

    /// Running out of file descriptors is not damage, and must not get the records set aside.
    #[test]
    fn os_error_is_not_treated_as_damage() {
        let first = |why| first_unreadable(&(Arc::new(FailingEngine(why)) as Arc<dyn Engine>));
        let too_many = EngineError::Failed("too many open files".to_owned());
        assert_eq!(first(too_many.clone()).err(), Some(too_many));
        assert!(first(EngineError::Damaged("a hole".to_owned())).is_ok_and(|found| found.is_some()));
    }
}
