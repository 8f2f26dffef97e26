//! Clients: random operations on a few keys of every type, with what they have read before.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crdt::reading;
use replica::sim::{Clients, Dice, START_WALL_MS, Session};
use replica::{
    Answer, ByteString, CellId, CellKind, Contents, Context, Found, NEVER, Observed, Operation, PartitionId,
    Procedures, Quorum, QuorumKind, Read, Request, RequestId, Write,
};

use crate::procedures::{BOARD, DONE, Lists, PAGE, PAGE_BYTES, QUEUE};

/// What a client has read of a cell, to write with later.
#[derive(Clone, Debug)]
pub(crate) struct PastRead {
    key: &'static str,
    cell: CellId,
    observed: Observed,
}

/// What clients are fond of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mix {
    #[default]
    Everything,
    /// Counting, and setting counters back.
    Counters,
    /// Values, keys and numbers of cells near the limits, which are a thousandth of what they are.
    Large,
    /// Patches and reads of one large string, mostly with the default quorum.
    HotString,
}

#[derive(Debug, Default)]
pub(crate) struct Workload {
    mix: Mix,
    other_partitions: u8,
    past_reads: Vec<PastRead>,
    value_count: u64,
    sessions: [Session; SESSIONS],
    /// Whose request it was.
    session_of: BTreeMap<RequestId, usize>,
    /// What was taken from the queue, by answers.
    popped: BTreeMap<Vec<u8>, Context>,
    /// The requests that are calls, whose checks need whole answers.
    calls: BTreeSet<RequestId>,
    violation: Option<String>,
}

const MAX_PAST_READS: usize = 64;
const SESSIONS: usize = 3;
/// A key that ends.
const TTL_KEY: &str = "lease";
/// The longest value a client may write.
const VALUE_BYTES: usize = 32 * 1024 * 1024;
/// A key as long as any may be: no command is about more than two cells of it where the limits are low.
const LONG_KEY: &str = match std::str::from_utf8(&[b'k'; 16 * 1024]) {
    Ok(key) => key,
    Err(_) => "",
};
/// A key of hundreds of cells, more than are sent for a read where the limits are low.
const BIG_SET: &str = "crowd";
/// How much the siblings of a cell may come to.
const CELL_BYTES: usize = 48 * 1024 * 1024;

impl Clients for Workload {
    fn next(&mut self, id: RequestId, dice: &mut Dice, partition: PartitionId) -> Request {
        let (key, operation) = match self.mix {
            Mix::Counters if dice.percent(85) => self.counter_op(dice),
            Mix::Large if dice.percent(50) => self.large_op(dice),
            Mix::HotString if dice.percent(85) => self.page_op(dice),
            _ if dice.percent(10) => self.page_op(dice),
            _ => self.any_op(dice),
        };
        if matches!(operation, Operation::Write(Write::Call(_))) {
            self.calls.insert(id);
        }
        if key == PAGE && dice.percent(70) {
            // Only the default quorum allows patches, and reads of a copy that does not coordinate.
            return Request::new(partition, key, operation);
        }
        let number = |dice: &mut Dice| [Some(1), Some(2), None][dice.below(3)];
        let kind = if dice.percent(30) { QuorumKind::Strict } else { QuorumKind::Sloppy };
        let owners = if dice.percent(20) { number(dice) } else { None };
        let on_disk = if dice.percent(20) { number(dice) } else { None };
        let any =
            Quorum { nodes: number(dice), owners, on_disk, kind, write_back: dice.percent(20), ..Quorum::default() };
        // What a majority of owners has taken, a majority has to show.
        let majority = Quorum { kind: QuorumKind::Strict, ..Quorum::default() };
        // Most clients choose no more than a number, and their requests take the fast path.
        let usual = Quorum { nodes: any.nodes, ..Quorum::default() };
        let quorum = [majority, any, any, usual][dice.below(4)];
        // What a removal of everything may have seen is judged by what had reached its author when it was asked.
        let may_wait = operation != Operation::Write(Write::Clear);
        let session = (may_wait && dice.percent(30)).then(|| dice.below(SESSIONS));
        if let Some(session) = session {
            self.session_of.insert(id, session);
        }
        let session = session.map(|session| Box::new(self.sessions[session].seen().clone()));
        Request { quorum, session, ..Request::new(partition, key, operation) }
    }

    fn answered(&mut self, id: RequestId, dice: &mut Dice, request: &Request, answer: &Answer) {
        if let Some(session) = self.session_of.remove(&id) {
            let broken = self.sessions[session].hear(request, answer);
            self.violation = self.violation.take().or(broken);
        }
        match (answer, &request.operation) {
            (Answer::Found(found), _) => self.remember(dice, &request.key, found),
            (Answer::Written(written), Operation::Write(Write::Call(call))) => {
                if !written.said.0.is_empty() {
                    self.popped.insert(written.said.0.clone(), written.own.context.clone());
                }
                if call.0.starts_with(b"!") {
                    self.report_violation("a call that failed half-way is said to be written");
                }
            }
            (Answer::Written(_), Operation::Write(Write::PutObserved(_, values, _))) if self.is_too_large(values) => {
                self.report_violation("siblings were written that no message can carry");
            }
            _ => {}
        }
    }

    fn other_partitions(&self) -> u8 {
        self.other_partitions
    }

    fn takes_brief(&self, id: RequestId) -> bool {
        id.0.is_multiple_of(2) && !self.calls.contains(&id)
    }

    fn judge(&mut self, owners: &[Contents]) -> Option<String> {
        let cells = owners.iter().flat_map(|owner| owner.cells.iter().map(move |cell| (owner, cell)));
        let queued = cells.filter(|(_, ((key, cell), _))| key == QUEUE.as_bytes() && cell.kind == CellKind::Item);
        for (owner, (_, state)) in queued {
            // What was taken on a machine that was turned off for good may be back.
            let was_taken = |element: &[u8]| self.popped.get(element).is_some_and(|taken| owner.clock.covers(taken));
            if let Some(back) = reading::winner(&state.live).filter(|element| was_taken(element)) {
                let back = String::from_utf8_lossy(&back);
                self.violation.get_or_insert(format!("{back} was taken from the queue, and is in it again"));
            }
        }
        self.violation.take()
    }

    fn procedures(&self) -> Arc<dyn Procedures> {
        Arc::new(Lists)
    }
}

/// A moment in or soon after the run, by a clock that is right; or never.
fn expiry(dice: &mut Dice) -> ByteString {
    let at_ms =
        if dice.percent(20) { NEVER.to_vec() } else { (START_WALL_MS + dice.between(0, 20_000)).to_string().into() };
    ByteString(at_ms)
}

impl Workload {
    pub(crate) fn with_other_partitions(self, other_partitions: u8) -> Self {
        Self { other_partitions, ..self }
    }

    pub(crate) fn new(mix: Mix) -> Self {
        Self { mix, ..Self::default() }
    }

    fn report_violation(&mut self, message: &str) {
        self.violation.get_or_insert(message.to_owned());
    }

    fn any_op(&mut self, dice: &mut Dice) -> (&'static str, Operation) {
        match dice.below(32) {
            0..=2 => ("cart", Operation::Write(Write::Set(self.unique()))),
            3 | 4 => self.context_write(dice),
            5 => ("cart", Operation::Read(Read::Cells(vec![CellId::value()]))),
            6 => ("hits", Operation::Read(Read::Cells(vec![CellId::value()]))),
            7 => ("tags", Operation::Read(Read::All)),
            8 | 9 => ("hits", Operation::Write(Write::Increment(CellId::value(), dice.between(1, 5) as i64 - 2))),
            10 => {
                ("hits", Operation::Write(if dice.percent(50) { Write::RemoveKey } else { Write::Set(b"10".to_vec()) }))
            }
            11 | 12 => ("tags", Operation::Write(Write::Add(self.members(dice)))),
            13 => ("tags", Operation::Write(Write::Remove(CellKind::Member, self.members(dice)))),
            14 => {
                ("user", Operation::Write(Write::Put(CellKind::Field, vec![(name(dice), ByteString(self.unique()))])))
            }
            15 => ("user", Operation::Write(Write::Remove(CellKind::Field, vec![name(dice)]))),
            16 => ("user", Operation::Write(Write::IncrementBy(CellId::field("n"), "0.1".parse().unwrap_or_default()))),
            17 => (["tags", "user", "cart"][dice.below(3)], Operation::Write(Write::RemoveKey)),
            18 if dice.percent(20) => ("", Operation::Write(Write::Clear)),
            18 | 19 => ("user", Operation::Read(Read::All)),
            20 => {
                let score = ByteString(dice.between(0, 9).to_string().into_bytes());
                (BOARD, Operation::Write(Write::Put(CellKind::Score, vec![(name(dice), score)])))
            }
            21 => {
                let by = if dice.percent(50) { "1" } else { "-0.25" };
                let cell = CellId::score(name(dice).0);
                (BOARD, Operation::Write(Write::IncrementBy(cell, by.parse().unwrap_or_default())))
            }
            22 => (BOARD, Operation::Write(Write::Remove(CellKind::Score, self.members(dice)))),
            23 | 24 => (QUEUE, Operation::Write(Write::Call(self.push(dice)))),
            25 => {
                (QUEUE, Operation::Write(Write::Call(["pop first", "pop last", "move", "trim"][dice.below(4)].into())))
            }
            26 => ([QUEUE, DONE][dice.below(2)], Operation::Read(Read::All)),
            27 => (TTL_KEY, Operation::Write(Write::Set(self.unique()))),
            28 => (TTL_KEY, Operation::Write(Write::Put(CellKind::Deadline, vec![("".into(), expiry(dice))]))),
            29 => ([TTL_KEY, "tags"][dice.below(2)], Operation::Read(Read::All)),
            30 if dice.percent(4) => ("cart", Operation::Write(Write::Set(self.huge(dice)))),
            30 if dice.percent(1) => self.too_large(),
            30 if dice.percent(10) => {
                ("cart", if dice.percent(50) { Operation::ExplainStored } else { Operation::Explain })
            }
            _ => ("cart", Operation::Read(Read::Cells(vec![CellId::value()]))),
        }
    }

    /// The limits are lower where they are to be met.
    fn scale(&self) -> usize {
        if self.mix == Mix::Large { 1_024 } else { 1 }
    }

    fn is_too_large(&self, values: &[ByteString]) -> bool {
        values.iter().map(|value| value.0.len()).sum::<usize>() > CELL_BYTES / self.scale()
    }

    fn counter_op(&mut self, dice: &mut Dice) -> (&'static str, Operation) {
        let by = dice.between(1, 5) as i64 - 2;
        let write = match dice.below(12) {
            0..=5 => return ("hits", Operation::Write(Write::Increment(CellId::value(), by))),
            6 => Write::Set(b"10".to_vec()),
            7 | 8 => Write::RemoveKey,
            9 => return self.context_write(dice),
            _ => return ("hits", Operation::Read(Read::Cells(vec![CellId::value()]))),
        };
        ("hits", Operation::Write(write))
    }

    fn page_op(&mut self, dice: &mut Dice) -> (&'static str, Operation) {
        let write = match dice.below(20) {
            0..3 => {
                let mut value = self.unique();
                value.resize(PAGE_BYTES, b'.');
                Write::Set(value)
            }
            3 => Write::RemoveKey,
            4..13 => Write::Call([&[b'@', dice.below(256) as u8], &self.unique()[..]].concat().into()),
            _ => return (PAGE, Operation::Read(Read::Cells(vec![CellId::value()]))),
        };
        (PAGE, Operation::Write(write))
    }

    fn large_op(&mut self, dice: &mut Dice) -> (&'static str, Operation) {
        let write = match dice.below(8) {
            0 | 1 => return ("cart", Operation::Write(Write::Set(self.padded(dice, VALUE_BYTES)))),
            2 => {
                let values = (0..3).map(|_| ByteString(self.padded(dice, CELL_BYTES / 2))).collect();
                let seen = self.past_reads.iter().rev().find(|read| read.key == "cart");
                let seen = seen.map(|read| read.observed.clone()).unwrap_or_default();
                return ("cart", Operation::Write(Write::PutObserved(CellId::value(), values, Box::new(seen))));
            }
            3 | 4 => {
                let first = dice.below(800);
                Write::Add((first..first + 40).map(|n| ByteString(format!("m{n}").into_bytes())).collect())
            }
            5 => Write::Put(CellKind::Field, vec![(name(dice), ByteString(self.padded(dice, VALUE_BYTES)))]),
            6 if dice.percent(20) => Write::RemoveKey,
            6 => Write::Add(vec![name(dice), name(dice)]),
            _ => return ([LONG_KEY, BIG_SET][dice.below(2)], Operation::Read(Read::All)),
        };
        (
            if matches!(write, Write::Add(ref members) if members.len() > 2) { BIG_SET } else { LONG_KEY },
            Operation::Write(write),
        )
    }

    /// A value of any length up to this.
    fn padded(&mut self, dice: &mut Dice, bytes: usize) -> Vec<u8> {
        let mut value = self.unique();
        let len = dice.between(0, (bytes / self.scale()) as u64 + 1) as usize;
        value.resize(len.max(value.len()), b'.');
        value
    }

    fn push(&mut self, dice: &mut Dice) -> ByteString {
        let how = ["<", ">", "|", "!"][dice.below(4)];
        [how.as_bytes(), &self.unique()].concat().into()
    }

    /// Larger than any answer of anti-entropy is meant to be.
    fn huge(&mut self, dice: &mut Dice) -> Vec<u8> {
        let mut value = self.unique();
        value.resize(dice.between(200_000, 3_000_000) as usize / self.scale(), b'.');
        value
    }

    /// Siblings that together are more than may be in a cell.
    fn too_large(&mut self) -> (&'static str, Operation) {
        let half = CELL_BYTES / self.scale() / 2;
        let values = vec![ByteString(vec![b'.'; half]), ByteString(vec![b'.'; half + 1])];
        ("cart", Operation::Write(Write::PutObserved(CellId::value(), values, Box::default())))
    }

    fn unique(&mut self) -> Vec<u8> {
        self.value_count += 1;
        format!("v{}", self.value_count).into_bytes()
    }

    fn members(&self, dice: &mut Dice) -> Vec<ByteString> {
        (0..dice.below(3) + 1).map(|_| name(dice)).collect()
    }

    fn context_write(&mut self, dice: &mut Dice) -> (&'static str, Operation) {
        if self.past_reads.is_empty() {
            let nothing = Box::<Observed>::default();
            return (
                "cart",
                Operation::Write(Write::PutObserved(CellId::value(), vec![ByteString(self.unique())], nothing)),
            );
        }
        let PastRead { key, cell, observed } = self.past_reads[dice.below(self.past_reads.len())].clone();
        let observed = Box::new(observed);
        let write = match dice.below(3) {
            _ if cell.kind == CellKind::Member => Write::RemoveObserved(cell, observed),
            0 => Write::RemoveObserved(cell, observed),
            1 => Write::PutObserved(cell, vec![ByteString(self.unique()), ByteString(self.unique())], observed),
            2 if dice.percent(30) => Write::PutIfCurrent(cell, vec![ByteString(self.unique())], observed),
            _ => Write::PutObserved(cell, vec![ByteString(self.unique())], observed),
        };
        (key, Operation::Write(write))
    }

    /// A read has come back: its cells can be written with from now on.
    fn remember(&mut self, dice: &mut Dice, key: &[u8], found: &Found) {
        let Some(key) = ["cart", "hits", "tags", "user"].into_iter().find(|known| known.as_bytes() == key) else {
            return;
        };
        for (cell, state) in &found.cells {
            let context = state.live.dots().copied().collect();
            let observed = Observed { context, seen: reading::tallies(&state.live).reset() };
            let read = PastRead { key, cell: cell.clone(), observed };
            if self.past_reads.len() < MAX_PAST_READS {
                self.past_reads.push(read);
            } else {
                let at = dice.below(MAX_PAST_READS);
                self.past_reads[at] = read;
            }
        }
    }
}

fn name(dice: &mut Dice) -> ByteString {
    ByteString::from(["x", "y", "z"][dice.below(3)])
}
