//! A consumer of a change feed in the simulator. Once it has passed a key's entry, it must have seen the key as it ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use replica::sim::{Clients, Dice, Plan, run};
use replica::{
    Answer, ByteString, CellKind, Contents, Context, Dot, Failure, FeedGap, FeedPage, FeedPosition, Keys, Operation,
    PartitionId, Procedures, Quorum, QuorumKind, Read, Request, RequestId, Write,
};

const PREFIX: &[u8] = b"f:";
const KEYS: u64 = 12;

/// A page, and the live dots of each key in it.
type Reported = Result<(FeedPage, Vec<BTreeSet<Dot>>), FeedGap>;

#[derive(Debug)]
struct FeedCalls;

impl Procedures for FeedCalls {
    fn call(&self, _: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        keys.trim_feed(PREFIX, keys.now_ms() - 1_500, &mut Context::new()).map(|_| Vec::new())
    }

    fn look(&self, call: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        let (position, count): (FeedPosition, usize) = postcard::from_bytes(call).expect("the workload's own call");
        let dots_of = |key: &[u8]| -> BTreeSet<Dot> {
            let cells = keys.read(key, &Read::All).map(|found| found.cells).unwrap_or_default();
            cells.iter().flat_map(|(_, cell)| cell.live.dots().copied()).collect()
        };
        let reported: Reported = keys.read_feed(PREFIX, (&position, 0), count, &|_| true)?.map(|page| {
            let dots = page.changes.iter().map(|change| dots_of(&change.key.0)).collect();
            (page, dots)
        });
        Ok(postcard::to_vec(&reported).expect("it encodes"))
    }
}

#[derive(Default)]
struct Mirroring {
    position: FeedPosition,
    mirror: BTreeMap<Vec<u8>, BTreeSet<Dot>>,
    /// The numbers of resets for a trim, and of keys that were checked at the end.
    resets: usize,
    checked: usize,
}

impl Clients for Mirroring {
    fn next(&mut self, id: RequestId, dice: &mut Dice, partition: PartitionId) -> Request {
        let key = dice.between(0, KEYS);
        let member = || vec![ByteString::from((id.0 % 3).to_string())];
        let write = match dice.below(200) {
            0 => Write::Clear,
            1..10 => Write::Call(ByteString::default()),
            10..70 => {
                let call = postcard::to_vec(&(&self.position, 1 + dice.below(6))).expect("it encodes");
                let quorum = Quorum { kind: QuorumKind::Strict, write_back: true, ..Quorum::default() };
                return Request { quorum, ..Request::new(partition, "", Operation::Read(Read::Call(call.into()))) };
            }
            70..110 => Write::RemoveKey,
            _ if key.is_multiple_of(2) => Write::Set(id.0.to_string().into_bytes()),
            110..160 => Write::Add(member()),
            _ => Write::Remove(CellKind::Member, member()),
        };
        Request::new(partition, format!("f:{key}"), Operation::Write(write))
    }

    fn answered(&mut self, _: RequestId, dice: &mut Dice, request: &Request, answer: &Answer) {
        let (Operation::Read(Read::Call(call)), Answer::Found(found)) = (&request.operation, answer) else { return };
        if postcard::from_bytes::<(FeedPosition, usize)>(&call.0).expect("its own call").0 != self.position {
            return;
        }
        match postcard::from_bytes::<Reported>(&found.said.0).expect("the procedure's reply") {
            Ok((page, dots)) => {
                let taken = dice.below(page.changes.len() + 3);
                self.mirror.extend(page.changes.iter().map(|change| change.key.0.clone()).zip(dots).take(taken));
                page.advance(&mut self.position, taken);
            }
            Err(gap) => *self = Self { resets: self.resets + usize::from(gap == FeedGap::Trimmed), ..Self::default() },
        }
    }

    fn judge(&mut self, owners: &[Contents]) -> Option<String> {
        let (Contents { clock, cells, .. }, FeedPosition { seen, target, has_listed, .. }) =
            (&owners[0], &self.position);
        let hidden = || cells.iter().filter(|((key, _), _)| !key.starts_with(PREFIX));
        let floors = hidden().filter(|((key, id), _)| *key == id.name).flat_map(|(_, cell)| cell.live.iter());
        let mut floors = floors.filter_map(|(_, entry)| match &entry.content {
            crdt::Content::Value { bytes, .. } => postcard::from_bytes::<Context>(&bytes[1..]).ok(),
            _ => None,
        });
        // The next read would tell the consumer to start again.
        if !clock.has_all_of(seen)
            || floors.any(|it| !seen.covers(&it) && (*has_listed || !target.covers(&it.minus(seen))))
        {
            return None;
        }
        for key in (0..KEYS).map(|key| format!("f:{key}").into_bytes()) {
            let of_key = cells.iter().filter(|((name, _), _)| *name == key);
            let live: BTreeSet<Dot> = of_key.flat_map(|(_, cell)| cell.live.dots().copied()).collect();
            let mut entry = hidden().filter(|((_, id), _)| id.name == key).flat_map(|(_, cell)| cell.live.dots());
            if entry.all(|dot| seen.contains(dot)) {
                self.checked += 1;
                let mirrored = self.mirror.remove(&key).unwrap_or_default();
                if mirrored != live {
                    return Some(format!("{} ends as {live:?}, and was reported as {mirrored:?}", key.escape_ascii()));
                }
            }
        }
        None
    }

    fn procedures(&self) -> Arc<dyn Procedures> {
        Arc::new(FeedCalls)
    }

    fn feeds(&self) -> Vec<Vec<u8>> {
        vec![PREFIX.to_vec()]
    }
}

#[test]
fn consumer_misses_no_change_under_faults_trims_and_moves() {
    let (mut checked, mut resets) = (0, 0);
    for seed in seeds::range(60) {
        let plan = Plan { nodes: 3 + seed as usize % 3, join: seed % 2 == 1, calm_ms: 30_000, ..Plan::default() };
        let mut clients = Mirroring::default();
        assert_eq!(run(seed, &plan, &mut clients).violation, None, "seed {seed}");
        (checked, resets) = (checked + clients.checked, resets + clients.resets);
    }
    if seeds::are_full() {
        assert!(checked > 60 && resets > 0, "{checked} keys were checked, after {resets} resets");
    }
}
