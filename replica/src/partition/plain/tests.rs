use std::cell::RefCell;
use std::ops::ControlFlow;
use std::sync::Arc;

use crdt::{Content, Hlc, reading};

use crate::history::{HiddenValues, HistoryRules, Intent};
use crate::id::{Actor, Dot, Entry, Incarnation, NodeId, PartitionId, Ticket};
use crate::message::Change;
use crate::model::place::{CellId, CellKind, Place};
use crate::operation::{ByteString, Failure, Read, Write};
use crate::pack::bundle::{BundlePacker, Recipient};
use crate::pack::delta::DeltaPacker;
use crate::partition::{Applied, Keys, Limits, Partition, PendingWrite, Start, WriteEnv};
use crate::store::{MemoryStore, Table, Txn};
use crate::vector_clock::Context;
use crate::wal::Changes;
use crate::{Replay, record};

const START_MS: u64 = 1_790_000_000_000;
const BLOCK_BYTES: [usize; 3] = [0, 80, 2_048];
const CLIENTS: WriteEnv = WriteEnv { intent: Intent::Write, ..WriteEnv::TIMELESS };
const KEYS: [&[u8]; 2] = [b"a", b"b"];
const NAMES: [&[u8]; 4] = [b"", b"x", b"y", b"z"];
const KINDS: [CellKind; 6] =
    [CellKind::Value, CellKind::Member, CellKind::Field, CellKind::Score, CellKind::Item, CellKind::Entry];

fn actor(node: u128) -> Actor {
    Actor { node: NodeId(uuid::Uuid::from_u128(node)), incarnation: Incarnation(1) }
}

#[derive(Clone, Debug)]
enum Op {
    Apply(Write),
    Write(Write),
    Set(Vec<u8>, Option<u64>),
    Push,
    Patch(usize),
    ExpireField(&'static [u8], u64),
}

fn random_op(rng: &mut fastrand::Rng, usual: CellKind, now_ms: u64) -> Op {
    let kind = if rng.u8(..8) == 0 { KINDS[rng.usize(1..6)] } else { usual };
    let kind = if kind == CellKind::Entry && rng.bool() { CellKind::Note } else { kind };
    let value = [&b"1"[..], b"2.5", b"text", b"9223372036854775807"][rng.usize(..4)];
    let names: Vec<ByteString> = (0..rng.usize(..4)).map(|_| NAMES[rng.usize(..4)].into()).collect();
    let at_ms = now_ms + rng.u64(..40);
    let by = [1, -3, i64::MAX][rng.usize(..3)];
    let write = match (rng.u8(..12), kind) {
        (0, _) => Write::RemoveKey,
        (1, _) => Write::Put(CellKind::Deadline, vec![(ByteString::default(), at_ms.to_string().into_bytes().into())]),
        (2..=4, CellKind::Value) => return Op::Set(value.to_vec(), rng.bool().then_some(at_ms)),
        (5, CellKind::Value) => Write::Set(value.to_vec()),
        (6..=8, CellKind::Value) => Write::Increment(CellId::value(), by),
        (9 | 10, CellKind::Value) => return Op::Patch(rng.usize(900..2_000)),
        (_, CellKind::Value) => Write::RemoveKey,
        (2..=4, _) => Write::Remove(kind, names),
        (5 | 6, CellKind::Field) => Write::Increment(CellId::field(NAMES[rng.usize(..4)]), by),
        (7, CellKind::Field) if rng.u8(..4) == 0 => return Op::ExpireField(NAMES[rng.usize(..4)], at_ms + 1),
        (5..=8, CellKind::Item) => return Op::Push,
        (_, CellKind::Member) => Write::Add(names),
        _ => Write::Put(kind, names.into_iter().map(|name| (name, value.into())).collect()),
    };
    if rng.bool() { Op::Apply(write) } else { Op::Write(write) }
}

fn execute(keys: &mut Keys<'_, '_>, key: &[u8], op: &Op) -> Result<String, Failure> {
    let done = |()| Applied::default();
    let applied = match op {
        Op::Write(write) => return keys.write(key, write).map(|written| format!("{written:?}")),
        Op::Apply(write) => keys.apply(key, write),
        Op::Set(value, at_ms) => keys.set(key, value, *at_ms).map(done),
        Op::Push => keys.put_new(key, CellKind::Item, keys.next_dot().counter.to_be_bytes().into(), b"new").map(done),
        Op::Patch(offset) => keys.patch(key, crate::Patch::at(*offset, b"patched")).map(done),
        Op::ExpireField(field, at_ms) => keys.expire_field(key, field, Some(*at_ms)).map(done),
    };
    applied.map(|applied| format!("{applied:?}"))
}

/// Holds the reads of plain keys to the general ones.
fn check_reads(keys: &Keys<'_, '_>, key: &[u8]) {
    let all = keys.read(key, &Read::All).unwrap();
    let summary = keys.read(key, &Read::Summary).unwrap();
    assert_eq!((summary.kind, summary.counts, summary.deadline_ms), (all.kind, all.counts, all.deadline_ms));
    assert_eq!(keys.size(key).unwrap(), (all.kind, all.kind.map_or(0, |kind| all.counts.of(kind))));
    for kind in KINDS {
        for name in &NAMES[..if kind == CellKind::Value { 1 } else { 4 }] {
            let id = CellId { kind, name: name.to_vec() };
            let value = all.value(&id).filter(|_| all.kind == Some(kind)).map(|it| it.to_vec());
            assert_eq!(keys.value(key, kind, name).unwrap(), (all.kind, value));
        }
    }
    for kind in CellKind::COLLECTIONS {
        let mut expected = all.of(kind);
        let mut check = |name: &[u8], values: &[std::borrow::Cow<'_, [u8]>]| {
            let (own_name, cell) = expected.next().unwrap();
            assert!(name == own_name && reading::siblings(&cell.live).iter().map(|it| &it.value).eq(values));
            ControlFlow::Continue(())
        };
        keys.walk_values(key, kind, Start::First, &mut check).unwrap();
        assert!(expected.next().is_none());
    }
}

struct Replica {
    partition: Partition,
    table: RefCell<Table>,
    /// The records that its log gives.
    replayed: MemoryStore,
}

impl Replica {
    fn new(is_alone: bool) -> Self {
        Self::of(actor(1), is_alone)
    }

    fn of(me: Actor, is_alone: bool) -> Self {
        let (id, store) = (PartitionId::new(0).unwrap(), MemoryStore::new());
        let mut partition = Partition::load(
            id,
            me,
            Limits { request_bytes: 1 << 20, cell_bytes: 1 << 20, state_bytes: 1 << 20, answer_bytes: 1 << 20 },
            &store,
        )
        .unwrap();
        partition.cluster.other_replicas.extend((!is_alone).then_some(actor(2).node));
        let mut replica = Self { partition, table: RefCell::new(Table::new([id])), replayed: MemoryStore::new() };
        replica.table.get_mut().set_limit(usize::MAX);
        // The first scrub makes the checksums known.
        replica.transact(|partition, txn| partition.scrub(txn, usize::MAX, u64::MAX).unwrap());
        replica
    }

    /// Makes it keep every write of the first key.
    fn with_history(mut self, is_on: bool) -> Self {
        let rules = Arc::new(HistoryRules::default());
        rules.switch(is_on);
        rules.set_prefixes(vec![KEYS[0].to_vec()]);
        self.partition.set_history(&rules, HiddenValues::default());
        self
    }

    fn with_blocks_of(mut self, bytes: usize) -> Self {
        self.table.get_mut().set_block_bytes(bytes);
        self
    }

    fn transact<R>(&mut self, work: impl FnOnce(&mut Partition, &mut Txn<'_>) -> R) -> R {
        let store = MemoryStore::new();
        let mut txn = Txn::new(&store, &self.table);
        let result = work(&mut self.partition, &mut txn);
        self.partition.commit(&mut txn);
        txn.commit();
        let mut replay = Replay::default();
        let wal = self.table.get_mut().take_wal(Vec::new());
        Changes::new(&wal).iter().for_each(|change| replay.apply(change, &mut |it| self.replayed.change(it)));
        for (path, record) in replay.finish(&self.replayed).unwrap() {
            self.replayed.change(crate::wal::Change::edit(&path, Some(&record)));
        }
        result
    }

    fn state(&mut self) -> impl PartialEq + std::fmt::Debug + use<> {
        let id = self.partition.id;
        let records_in = |txn: &Txn<'_>| {
            let mut records = Vec::new();
            for prefix in [record::keys, record::all_cells, record::expiry_index].map(|table| table(id)) {
                let mut add = |path: &[u8], record: &[u8]| {
                    records.push((path.to_vec(), record.to_vec()));
                    ControlFlow::Continue(())
                };
                txn.scan(&prefix, &prefix, &mut add).unwrap();
            }
            records
        };
        let records = self.transact(|_, txn| records_in(txn));
        assert_eq!(records_in(&Txn::new(&self.replayed, &RefCell::new(Table::new([id])))), records);
        // The form of the cells is each replica's own.
        let mut replayed = self.replayed.clone();
        replayed.change(crate::wal::Change::remove_prefix(b"C"));
        let Partition { checksums, meta, .. } = &self.partition;
        let checks = format!("{:?}", (checksums.summary(), self.partition.tree(), self.partition.size()));
        (records, record::Meta::clone(meta), replayed, checks)
    }
}

/// A call that takes notes never writes by the plain code.
#[test]
fn plain_keys_get_the_records_events_and_results_of_the_general_code() {
    let mut unlisted_events = 0;
    for seed in seeds::range(400) {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let (is_alone, usual) = (seed % 2 == 0, KINDS[rng.usize(..8).saturating_sub(2)]);
        let [mut plain, mut general] = [(); 2]
            .map(|()| Replica::new(is_alone).with_history(seed % 3 == 0).with_blocks_of(BLOCK_BYTES[rng.usize(..3)]));
        let (mut now_ms, mut remote_events) = (START_MS, 0);
        for step in 1..40 {
            now_ms += rng.u64(..8);
            let timestamp = Hlc(now_ms << 16 | step);
            if rng.u8(..30) == 0 {
                remote_events += 1;
                let name = if usual == CellKind::Value { &b""[..] } else { NAMES[1] };
                let value = Content::Value { bytes: b"7".to_vec(), seen: Vec::new() };
                let change = [Change {
                    place: Place::Cell(KEYS[0].to_vec(), CellId { kind: usual, name: name.to_vec() }),
                    dot: Dot::new(actor(2), remote_events),
                    entry: Some(Entry {
                        at: timestamp,
                        content: if usual == CellKind::Member { Content::Member } else { value },
                    }),
                    seen: Context::new(),
                }];
                for replica in [&mut plain, &mut general] {
                    replica.transact(|partition, txn| partition.apply_delta(txn, &change).unwrap());
                }
            }
            let ops: Vec<_> =
                (0..rng.usize(1..4)).map(|_| (KEYS[rng.usize(..4) / 3], random_op(rng, usual, now_ms))).collect();
            let (is_direct, is_observed) = (is_alone && rng.bool(), rng.u8(..4) == 0);
            let env = WriteEnv { timestamp, wall_ms: now_ms, allows_per_value_ttls: seed % 16 > 1, ..CLIENTS };
            let [of_plain, of_general] = [(&mut plain, false), (&mut general, true)].map(|(replica, takes_notes)| {
                let mut pending = PendingWrite::with_notes(env, takes_notes);
                pending.is_direct = is_direct;
                let work = |keys: &mut Keys<'_, '_>| {
                    let run = |(key, op): &(&[u8], Op)| (execute(keys, key, op), check_reads(keys, key), keys.events());
                    Ok(Vec::from_iter(ops.iter().map(run)))
                };
                let results = replica.transact(|partition, txn| partition.execute(txn, &mut pending, work));
                if is_observed {
                    replica.partition.mark_observed();
                }
                unlisted_events += pending.unlisted_events;
                let outcome = (!is_direct).then_some((pending.changes, pending.outcome));
                (results, outcome, pending.last_event, replica.state())
            });
            assert_eq!(of_plain, of_general, "seed {seed}, step {step}: {ops:?}");
        }
    }
    if seeds::are_full() {
        assert!(unlisted_events > 1_000, "too few calls were direct");
    }
}

/// Two authors take turns, each with a copy that may lag. Some of their deltas therefore need a merge.
#[test]
fn packed_delta_has_the_events_of_the_listed_one_and_gives_a_replica_the_same_records() {
    for seed in seeds::range(450) {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let usual = KINDS[rng.usize(..8).saturating_sub(2)];
        let mut authors =
            [1, 3].map(|node| [(); 2].map(|()| Replica::of(actor(node), false).with_history(seed % 2 == 0)));
        let [mut packed_copy, mut listed_copy] =
            [(); 2].map(|()| Replica::of(actor(4), false).with_blocks_of(BLOCK_BYTES[rng.usize(..3)]));
        let mut unseen: [Vec<Vec<Change>>; 2] = Default::default();
        let mut now_ms = START_MS;
        for step in 1..40 {
            now_ms += rng.u64(..8);
            let author = usize::from(rng.u8(..5) == 0);
            let [packing, listing] = &mut authors[author];
            for changes in if rng.u8(..3) > 0 { std::mem::take(&mut unseen[author]) } else { Vec::new() } {
                for replica in [&mut *packing, &mut *listing] {
                    replica.transact(|partition, txn| partition.apply_delta(txn, &changes).unwrap());
                }
            }
            let mut ops: Vec<_> =
                (0..rng.usize(1..4)).map(|_| (KEYS[rng.usize(..4) / 3], random_op(rng, usual, now_ms))).collect();
            // Concurrent renewals of one TTL are rare otherwise.
            if seed % 3 == 1 && rng.u8(..4) > 0 {
                let at_ms = (now_ms + 900).to_string();
                ops = vec![(KEYS[0], Op::Apply(Write::Put(CellKind::Deadline, vec![("".into(), at_ms.into())])))];
            }
            let env = WriteEnv { timestamp: Hlc(now_ms << 16 | step), wall_ms: now_ms, ..CLIENTS };
            let [packed, listed] = [(packing, true), (listing, false)].map(|(replica, packs)| {
                let mut pending = PendingWrite::new(env);
                if packs {
                    let mut delta = Box::<DeltaPacker>::default();
                    delta.takes_next_cells = seed % 5 > 0;
                    pending.set_delta(delta);
                }
                let work =
                    |keys: &mut Keys<'_, '_>| Ok(Vec::from_iter(ops.iter().map(|(key, op)| execute(keys, key, op))));
                replica.transact(|partition, txn| match &ops[..] {
                    // Such a command is a request of its own, and no call.
                    [(key, Op::Write(write @ (Write::Set(_) | Write::RemoveKey)))] => {
                        partition.write_key(txn, key, write, &mut pending).unwrap();
                        pending.unlist();
                    }
                    _ => drop(partition.execute(txn, &mut pending, work).unwrap()),
                });
                pending
            });
            let (mut delta, place) = (packed.delta.unwrap(), format!("seed {seed}, step {step}: {ops:?}"));
            assert_eq!(
                (delta.to_changes(), packed.outcome.changed),
                (listed.changes.clone(), listed.outcome.changed),
                "{place}"
            );
            assert_eq!(delta.counter_runs, listed.outcome.own.seen, "{place}");
            if listed.changes.is_empty() {
                continue;
            }
            let mut bundle = BundlePacker::default();
            let partition = packed_copy.partition.id;
            bundle.add_delta(partition, Ticket(1), Recipient::AcksToSender, &mut delta, &Default::default());
            let bundle = bundle.take(&delta.actors).unwrap();
            let mut items = bundle.items();
            let mut changes = items.take_next().unwrap().unwrap().delta(&items.actors).unwrap().changes;
            let (merged, _) =
                packed_copy.transact(|partition, txn| partition.apply_packed(txn, &mut changes, |_, _| true).unwrap());
            let expected = listed_copy.transact(|partition, txn| partition.apply_delta(txn, &listed.changes).unwrap());
            assert_eq!(packed_copy.state(), listed_copy.state(), "{place}");
            assert_eq!(merged.merge_notes, expected.merge_notes, "{place}");
            assert_eq!(Some(changes.next.counter - 1), listed.changes.last().map(|change| change.dot.counter));
            unseen[1 - author].push(listed.changes);
        }
    }
}

/// Patches are rolled back, and checkpoints take the record at any time. A replay from the start of the last checkpoint, or from any earlier
/// batch, gives the record that the table has.
#[test]
fn spliced_record_survives_rollbacks_and_a_replay_from_any_retained_batch() {
    for seed in seeds::range(60) {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let Replica { mut partition, table, .. } = Replica::new(true);
        table.borrow_mut().logs_splices = true;
        let (mut store, mut batches, mut covered, mut expected) = (MemoryStore::new(), Vec::new(), 0, Vec::new());
        let path = record::key_record(partition.id, b"a");
        for step in 1..80 {
            let env = WriteEnv { timestamp: Hlc(START_MS << 16 | step), wall_ms: START_MS, ..WriteEnv::TIMELESS };
            let mut txn = Txn::new(&store, &table);
            let mut changed = expected.clone();
            let outcome = partition.execute(&mut txn, &mut PendingWrite::new(env), |keys| {
                assert_eq!(keys.value(b"a", CellKind::Value, b"")?.1.unwrap_or_default(), expected, "seed {seed}");
                for _ in 0..rng.u8(1..4) {
                    let patch = crate::Patch::at(rng.usize(..changed.len() + 900), &[rng.u8(..); 3]);
                    patch.apply(&mut changed);
                    keys.patch(b"a", patch)?;
                    match rng.u8(..30) {
                        0 => keys.set(b"a", &changed, Some(START_MS + 9))?,
                        1 => keys.apply(b"a", &Write::RemoveKey).map(|_| changed.clear())?,
                        _ => {}
                    }
                }
                if step > 1 && rng.u8(..5) == 0 { Err(Failure::NotUnderstood) } else { Ok(()) }
            });
            if outcome.is_ok() {
                partition.commit(&mut txn);
                expected = changed;
            } else {
                txn.abort();
                partition.abort(&txn).unwrap();
            }
            txn.commit();
            let current = txn.get(&path).unwrap();
            batches.push(table.borrow_mut().take_wal(Vec::new()));
            if rng.u8(..9) == 0 {
                partition.take_changes(&mut table.borrow_mut(), &mut |change| store.change(change));
                table.borrow_mut().end_checkpoint();
                covered = batches.len();
            }
            let (mut replayed, mut replay) = (store.clone(), Replay::default());
            let log = batches[rng.usize(..=covered)..].concat();
            Changes::new(&log).iter().for_each(|change| replay.apply(change, &mut |it| replayed.change(it)));
            let record =
                replay.finish(&replayed).unwrap().remove(&path).or(crate::Store::get(&replayed, &path).unwrap());
            assert_eq!(record, current, "seed {seed}, step {step}");
        }
    }
}

#[test]
fn rank_index_beyond_the_budget_is_not_begun() {
    let mut replica = Replica::new(true);
    let add = Write::Add((0..100).map(|number| vec![number].into()).collect());
    let mut pending = PendingWrite::new(WriteEnv::TIMELESS);
    replica.transact(|partition, txn| partition.write_key(txn, b"a", &add, &mut pending)).unwrap();
    replica.table.get_mut().visited_records.set(0);
    let built = replica.transact(|partition, txn| {
        txn.set_budget(Some(50));
        partition.with_rank_index(txn, b"a", CellKind::Member, |_| ())
    });
    assert!(built.is_err() && replica.table.get_mut().visited_records.get() <= 1);
}
