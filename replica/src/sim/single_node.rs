//! Simulates a single node that executes commands directly, beside requests, ticks, checkpoints and crashes.
//!
//! A plain map is the specification. Every read agrees with it, and after a crash the node has a state of the map that is
//! no older than the last one that a client was shown.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crdt::reading;

use crate::sim::disk::{Checkpoint, Disk};
use crate::sim::{Dice, START_WALL_MS, id, member, partition};
use crate::{
    Action, Actor, BatchSeq, CellId, CellKind, Cluster, ClusterId, Core, CrossCall, Crossed, DEFAULT_REPLICAS,
    Declined, Durability, Event, Exposure, Failure, Incarnation, Keys, Members, Now, Operation, PartitionSet, Quorum,
    Read, Request, RequestId, Settings, Write,
};

const KEYS: u8 = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Value {
    Number(i64),
    Members(BTreeSet<u8>),
}

/// The value and expiry time of each key.
type Model = BTreeMap<u8, (Value, Option<u64>)>;

fn unexpired(model: &Model, now: Now) -> Model {
    model.clone().into_iter().filter(|(_, (_, at_ms))| at_ms.is_none_or(|at_ms| at_ms > now.wall_ms)).collect()
}

/// Applies a random write to the model, and returns it with its key and, for a `SET`, the expiry time.
fn random_write(model: &mut Model, dice: &mut Dice, now: Now) -> (u8, Write, Option<u64>) {
    let (key, member) = (dice.below(KEYS.into()) as u8, dice.below(12) as u8);
    let write = match (dice.below(10), model.get_mut(&key).map(|(value, _)| value)) {
        (0, _) => model.remove(&key).map_or(Write::RemoveKey, |_| Write::RemoveKey),
        (1, _) | (2..=4, None | Some(Value::Number(_))) => {
            let at_ms = dice.percent(50).then(|| now.wall_ms + dice.between(1, 400));
            model.insert(key, (Value::Number(member.into()), at_ms));
            return (key, Write::Set(member.to_string().into()), at_ms);
        }
        (_, Some(Value::Number(number))) => {
            *number += 1;
            Write::Increment(CellId::value(), 1)
        }
        (2..=4, Some(Value::Members(members))) => {
            if members.remove(&member) && members.is_empty() {
                model.remove(&key);
            }
            Write::Remove(CellKind::Member, vec![vec![member].into()])
        }
        (_, Some(Value::Members(members))) => {
            members.insert(member);
            Write::Add(vec![vec![member].into()])
        }
        (_, None) => {
            model.insert(key, (Value::Members([member].into()), None));
            Write::Add(vec![vec![member].into()])
        }
    };
    (key, write, None)
}

fn read_key(keys: &Keys<'_, '_>, key: u8) -> Result<Option<(Value, Option<u64>)>, Failure> {
    let found = keys.read(&[key], &Read::All)?;
    let value = match keys.value(&[key], CellKind::Value, b"")? {
        (None, _) => return Ok(None),
        (_, Some(text)) => Value::Number(reading::parse_integer(&text).unwrap()),
        _ => Value::Members(found.of(CellKind::Member).map(|(name, _)| name[0]).collect()),
    };
    Ok(Some((value, found.deadline_ms)))
}

fn start(disk: &Disk, incarnation: u32) -> Core {
    let me = Actor { node: id(0), incarnation: Incarnation(incarnation) };
    let (durability, job_records) = (Durability::Flushed, Some(40));
    let settings = Settings { durability, job_records, verify_every_ms: 500, block_bytes: 160, ..Settings::default() };
    let mut core = Core::new(me, settings, [partition()].into_iter(), &disk.store).unwrap();
    core.use_server_features(&disk.store).unwrap();
    core.set_table_limit([1, 1_000, usize::MAX][incarnation as usize % 3]);
    core
}

struct Node {
    core: Core,
    disk: Disk,
    now: Now,
    incarnation: u32,
    logged: BatchSeq,
    /// The states since the last that a client was shown, each with the batch that its reply waits for.
    states: Vec<(Model, Option<BatchSeq>)>,
}

impl Node {
    fn new(removes_prefixes: bool) -> Self {
        let (disk, now) = (Disk::new(removes_prefixes), Now { mono_ms: 0, wall_ms: START_WALL_MS });
        let (core, states) = (start(&disk, 1), vec![(Model::new(), None)]);
        let mut node = Self { core, disk, now, incarnation: 1, logged: BatchSeq::default(), states };
        node.set_view();
        node
    }

    fn set_view(&mut self) {
        let own = crate::Member { incarnation: Incarnation(self.incarnation), ..member(0, PartitionSet::all()) };
        let members = Members::new(DEFAULT_REPLICAS, [(id(0), own.clone())].into());
        let members = Members { cluster: ClusterId(Some(id(0).0)), ..members };
        let view = Arc::clone(Cluster::new(id(0), own, Some(members), DEFAULT_REPLICAS).view());
        assert!(view.is_alone());
        self.handle(Event::View(view));
    }

    fn handle(&mut self, event: Event) {
        let mut actions = Vec::new();
        self.core.handle(self.now, event, &self.disk.store, &mut actions);
        while let Some(job) = self.core.take_job() {
            let result = job.run(&self.disk.store);
            assert!(self.core.finish_job(self.now, result, &self.disk.store, &mut actions).waiting.is_empty());
        }
        assert!(!actions.iter().any(|action| matches!(action, Action::Alarm(_))), "{actions:?}");
        self.write_log();
    }

    fn write_log(&mut self) {
        let (seq, batch) = (self.core.pending_wal().0, self.core.take_wal(Vec::new()));
        if std::mem::replace(&mut self.logged, seq) < seq {
            self.disk.write(seq, batch);
        }
    }

    fn execute<R>(
        &mut self,
        is_across: bool,
        work: impl FnOnce(&mut Keys<'_, '_>) -> Result<R, Failure>,
    ) -> Result<R, Declined> {
        let (core, store) = (&mut self.core, &self.disk.store);
        let executed = match is_across {
            true => Core::execute_across(&mut [core], self.now, (partition(), &|_| partition()), store, work),
            false => core.turn(self.now, store, &mut Vec::new()).execute(partition(), Exposure::Values, work),
        };
        self.write_log();
        executed.map(|executed| executed.result)
    }

    fn read_all(&mut self) -> Model {
        let read = |key| Some((key, self.execute(false, |keys| read_key(keys, key)).unwrap()?));
        (0..KEYS).filter_map(read).collect()
    }

    /// Runs a command of several writes, which may fail at its end. Returns whether it was executed directly.
    fn run_command(&mut self, dice: &mut Dice) -> bool {
        let before = unexpired(&self.states.last().unwrap().0, self.now);
        let mut model = before.clone();
        let count = if dice.percent(5) { 30 } else { dice.between(1, 4) };
        let writes = Vec::from_iter((0..count).map(|_| random_write(&mut model, dice, self.now)));
        let fails = dice.percent(10);
        let outcome = match &writes[..] {
            [(key, write, None)] if dice.percent(50) => {
                let request = Request::new(partition(), vec![*key], Operation::Write(write.clone()));
                self.handle(Event::Client(RequestId(self.now.mono_ms), request));
                Ok(false)
            }
            _ => self.execute(dice.percent(30), |keys| {
                for (key, write, at_ms) in &writes {
                    match write {
                        Write::Set(value) => keys.set(&[*key], value, *at_ms)?,
                        _ => _ = keys.apply(&[*key], write)?,
                    }
                }
                if fails { Err(Failure::NotCurrent) } else { Ok(true) }
            }),
        };
        assert!(fails || !matches!(outcome, Err(Declined::Failed(_))), "{outcome:?}");
        let model = if outcome.is_ok() { model } else { before };
        assert_eq!(self.read_all(), model, "after {writes:?}");
        self.note_state(model);
        outcome == Ok(true)
    }

    fn note_state(&mut self, model: Model) {
        let awaited = self.core.awaited_flush(Some(partition()));
        if awaited.is_none() {
            self.states.clear();
        }
        self.states.push((model, awaited));
    }

    fn sync(&mut self, upto: BatchSeq) {
        assert!(self.disk.sync(upto));
        self.handle(Event::Flushed(upto));
        let shown = self.states.iter().rposition(|(_, awaited)| awaited.is_none_or(|batch| batch <= upto));
        self.states.drain(..shown.unwrap_or(0));
    }

    fn crash(&mut self, dice: &mut Dice) {
        assert_eq!(self.disk.crash(dice.below(self.disk.unsynced() + 1), || dice.percent(50)), None);
        self.incarnation += 1;
        (self.core, self.logged) = (start(&self.disk, self.incarnation), BatchSeq::default());
        self.set_view();
        let recovered = self.read_all();
        let states = std::mem::take(&mut self.states);
        assert!(
            states.iter().any(|(it, _)| unexpired(it, self.now) == recovered),
            "{recovered:?} is not in {states:?}"
        );
        self.states.push((recovered, None));
    }
}

#[test]
fn direct_commands_follow_the_model_and_survive_crashes() {
    let mut direct_commands = 0;
    for seed in seeds::range(150) {
        let (dice, mut node) = (&mut Dice::new(seed), Node::new(seed % 2 == 0));
        for _ in 0..300 {
            let passed_ms = dice.between(1, 30);
            node.now = Now { mono_ms: node.now.mono_ms + passed_ms, wall_ms: node.now.wall_ms + passed_ms };
            match dice.below(50) {
                0 => node.crash(dice),
                1..=6 => node.sync(node.logged),
                7..=12 => node.handle(Event::Tick),
                13..=20 => Checkpoint::advance(&mut node.core, &mut node.disk),
                _ => direct_commands += u64::from(node.run_command(dice)),
            }
        }
    }
    if seeds::are_full() {
        assert!(direct_commands > 10_000, "only {direct_commands} commands were direct");
    }
}

#[test]
fn cross_slot_call_waits_for_the_first_view() {
    let (disk, now) = (Disk::new(true), Now { mono_ms: 0, wall_ms: START_WALL_MS });
    let (partitions, locate) = (vec![partition()], Arc::new(|_: &[u8]| partition()));
    let call =
        CrossCall { id: RequestId(1), call: [].into(), partitions, quorum: Quorum::default(), locate, author: None };
    let crossed = Core::call_across(&mut [&mut start(&disk, 1)], now, &call, &disk.store, false);
    assert!(matches!(crossed, Crossed::Busy), "{crossed:?}");
}
