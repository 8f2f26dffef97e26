//! `SCAN`, and the other commands that list keys by a cursor.

use std::collections::BTreeSet;
use std::sync::Arc;

use replica::{Answer, ByteString, CellKind, KeyHash, Namespace, Operation, PARTITIONS, PartitionId, Request};

use crate::access::{Access, User};
use crate::base::glob;
use crate::base::resp::{Reply, parse_integer};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{SLOTS_MOVED, refusal};
use crate::pipeline::limits::check_pattern;
use crate::pipeline::requests::{ask, partition_request, try_ask};
use crate::pipeline::session::Session;
use crate::pipeline::step::Step;
use crate::pipeline::values::type_name;
use crate::types::key_pages;
use crate::types::keys::{HASH_BITS, after_catch_up, key_count_in, keys_in};

/// The number of cursor bits for the position within a partition.
const POSITION_BITS: u32 = HASH_BITS - KeyHash::PAGE_BITS;
const VERSION_MASK: u64 = 0xff;
/// A scan that has met the first number of keys of other databases begins to skip partitions, and at the second its page
/// ends.
const MIN_FOREIGN_KEYS: usize = 8;
const MAX_FOREIGN_KEYS: usize = 20_000;
const MIN_COUNTED_PARTITIONS: usize = 8;

/// The keys that a scan lists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyFilter {
    /// Those that `EXISTS` counts.
    Present,
    /// Those with conflicts that the user may read.
    Conflicts,
    /// The present ones, and streams of an earlier release that have consumer groups but no entries.
    All,
}

/// A scan over the partitions. The cursor is one decimal number that holds a partition and a position in it. The lowest
/// bits of the position give way to the [version of the slot rules](version_bits).
struct KeyScan {
    cursor: u64,
    /// The cursor that the client has sent, without its version.
    first_cursor: u64,
    version_bits: u64,
    /// The order of the partitions, if the scan began during a move. The cursor and `partitions` then hold indexes into it.
    order: Option<Vec<PartitionId>>,
    /// The partitions that lose or gain keys by a rule, during that move.
    common_partitions: BTreeSet<PartitionId>,
    database: Namespace,
    /// The partitions that remain to be scanned, the next one last.
    partitions: Vec<PartitionId>,
    /// How many of the last of those are not known to have keys of the database.
    uncounted: usize,
    /// Whether partitions without keys of the database may be left out.
    may_skip: bool,
    /// The keys met so far of the database, and of others.
    own_keys: usize,
    foreign_keys: usize,
    pattern: Option<Vec<u8>>,
    kind: Option<String>,
    count: u32,
    filter: KeyFilter,
    user: Arc<User>,
    matches: Vec<Vec<u8>>,
}

/// Returns 0 until keys have moved between slots, and then a number that changes with each move.
fn version_bits(node: &Host) -> u64 {
    node.slots.version().checked_sub(1).map_or(0, |version| 1 + version % VERSION_MASK)
}

pub(crate) fn scan(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    scan_keys(arguments, KeyFilter::Present, session, node)
}

/// Replies with a page of the keys that pass the filter.
pub(crate) fn scan_keys(arguments: &Arguments<'_>, filter: KeyFilter, session: &Session, node: &Host) -> Step {
    match KeyScan::parse(arguments, filter, session, node) {
        Ok(scan) => scan.step(1, partition_request(session, node, Operation::Count)),
        Err(refused) => refused.into(),
    }
}

impl KeyScan {
    /// From `cursor [MATCH pattern] [COUNT n] [TYPE t]`.
    fn parse(arguments: &Arguments<'_>, filter: KeyFilter, session: &Session, node: &Host) -> Result<Self, Reply> {
        let from = std::str::from_utf8(arguments.get(1)).ok().and_then(|text| text.parse().ok());
        let cursor = from.filter(|at| partition_at(*at).is_some()).ok_or_else(|| Reply::error("ERR invalid cursor"))?;
        let moving_bits = 1 + (version_bits(node) + VERSION_MASK / 2) % VERSION_MASK;
        let has_order = match cursor & VERSION_MASK {
            _ if filter == KeyFilter::All || version_bits(node) == 0 => false,
            bits if bits == version_bits(node) => false,
            bits => bits == moving_bits || node.slots.is_in_transit(),
        };
        let order = if has_order { node.slots.known().scan_order() } else { None };
        let version_bits = if order.is_some() { moving_bits } else { version_bits(node) };
        let cursor = match cursor {
            _ if version_bits == 0 => cursor,
            _ if cursor == 0 || cursor & VERSION_MASK == version_bits => cursor & !VERSION_MASK,
            // A backup must have each key once.
            _ if filter == KeyFilter::All => {
                return Err(Reply::error(format!("{SLOTS_MOVED}: start it again")));
            }
            // Keys may have moved to where the scan has been. `SCAN` may repeat keys, but must not miss one.
            _ => 0,
        };
        let all =
            PartitionId::all().take(order.as_ref().map_or(node.slots.partitions_in(session.database).into(), Vec::len));
        let mut partitions: Vec<_> = all.filter(|partition| Some(*partition) >= partition_at(cursor)).collect();
        partitions.reverse();
        let mut scan = Self {
            cursor,
            first_cursor: cursor,
            version_bits,
            order,
            common_partitions: if has_order { node.slots.known().common_partitions() } else { BTreeSet::new() },
            database: session.database,
            uncounted: partitions.len(),
            partitions,
            may_skip: filter != KeyFilter::All && !has_order,
            own_keys: 0,
            foreign_keys: 0,
            pattern: None,
            kind: None,
            count: 10,
            filter,
            user: Arc::clone(&session.user),
            matches: Vec::new(),
        };
        for at in (2..arguments.len()).step_by(2) {
            if at + 1 >= arguments.len() {
                return Err(Reply::syntax_error());
            }
            if arguments.is(at, "MATCH") {
                check_pattern(arguments.get(at + 1))?;
                scan.pattern = Some(arguments.get(at + 1).to_vec());
            } else if arguments.is(at, "COUNT") {
                let count = parse_integer(arguments.get(at + 1)).ok_or_else(Reply::not_an_integer)?;
                let count = u64::try_from(count).ok().filter(|count| *count > 0).ok_or_else(Reply::syntax_error)?;
                scan.count = count.min(100_000) as u32;
            } else if arguments.is(at, "TYPE") && filter == KeyFilter::Present {
                scan.kind = Some(arguments.text(at + 1).to_ascii_lowercase());
            } else {
                return Err(Reply::syntax_error());
            }
        }
        Ok(scan)
    }

    /// Scans this many partitions at once, and doubles that each round until the page is full.
    fn step(mut self, at_once: usize, template: Request) -> Step {
        if self.partitions.is_empty() {
            return self.reply(0).into();
        }
        let counted = self.partitions.len().saturating_sub(self.uncounted);
        if self.is_sparse() && counted == 0 {
            return self.skip_empty(at_once, template);
        }
        let taken = if self.is_sparse() { 1 } else { at_once.min(self.independent_partitions()) };
        let ids: Vec<PartitionId> = self.partitions.iter().rev().take(taken).copied().collect();
        let requests = ids.iter().map(|partition| {
            let is_begun = Some(*partition) == partition_at(self.cursor);
            let start = if is_begun { self.cursor & ((1 << POSITION_BITS) - 1) } else { 0 };
            let from = KeyHash(start << KeyHash::PAGE_BITS);
            let count_keys = if self.is_sparse() { self.count.max(self.foreign_keys as u32) } else { self.count };
            let operation = match self.filter {
                KeyFilter::All => key_pages::page_operation(from, count_keys),
                KeyFilter::Conflicts => key_pages::conflicts_operation(from, count_keys),
                KeyFilter::Present => Operation::Scan { from, count_keys, conflicts_only: false },
            };
            Request { partition: self.partition(*partition), operation, ..template.clone() }
        });
        let requests = requests.collect();
        ask(requests, move |answers, node| {
            if node.slots.known().has_returning_node() {
                return after_catch_up(node, move |_| self.step(at_once, template));
            }
            let mut is_within_partition = false;
            for (partition, answer) in ids.iter().zip(answers) {
                let (keys, next) = match answer {
                    Answer::Page(keys, next, _) => (keys, next),
                    Answer::Found(found) => match key_pages::decode_page(&found) {
                        Ok(page) => page,
                        Err(refused) => return refused.into(),
                    },
                    other => return refusal(&other, node).into(),
                };
                self.add(self.partition(*partition), keys, node);
                is_within_partition = next.is_some();
                self.cursor = match next {
                    Some(KeyHash(hash)) => u64::from(partition.number()) << POSITION_BITS | hash >> KeyHash::PAGE_BITS,
                    None => (u64::from(partition.number()) + 1) << POSITION_BITS,
                };
                self.partitions.pop_if(|_| !is_within_partition);
                if is_within_partition || self.matches.len() >= self.count as usize {
                    break;
                }
            }
            let has_enough = self.matches.len() >= self.count as usize;
            let is_full = match self.is_sparse() {
                true => has_enough || self.foreign_keys >= MAX_FOREIGN_KEYS,
                false => has_enough || is_within_partition,
            };
            let cursor = self.cursor & !VERSION_MASK;
            // The client would otherwise send the same cursor for ever.
            if is_full && cursor > self.first_cursor && !self.partitions.is_empty() {
                let cursor = cursor | self.version_bits;
                return self.reply(cursor).into();
            }
            self.step(if is_within_partition { at_once } else { (at_once * 2).min(PARTITIONS.into()) }, template)
        })
    }

    fn partition(&self, index: PartitionId) -> PartitionId {
        self.order.as_ref().map_or(index, |order| order[usize::from(index.number())])
    }

    /// Returns how many of the next partitions can be read at once. A key that moves between two of them could be missed.
    fn independent_partitions(&self) -> usize {
        let spread =
            self.partitions.iter().rev().take_while(|index| !self.common_partitions.contains(&self.partition(**index)));
        if self.order.is_some() { spread.count().max(1) } else { usize::MAX }
    }

    /// Returns whether most keys so far are of other databases.
    fn is_sparse(&self) -> bool {
        self.may_skip && self.foreign_keys >= MIN_FOREIGN_KEYS && self.own_keys < self.foreign_keys
    }

    /// Leaves out those of the next partitions that have no key of the database.
    fn skip_empty(mut self, at_once: usize, template: Request) -> Step {
        let ids = self.partitions.split_off(self.partitions.len().saturating_sub(at_once.max(MIN_COUNTED_PARTITIONS)));
        let census = Request { operation: Operation::Census { with_ttls: false }, ..template.clone() };
        let requests = ids.iter().map(|partition| Request { partition: *partition, ..census.clone() }).collect();
        try_ask(requests, move |answers, node| {
            let may_be_stale = node.slots.known().has_returning_node();
            let others = self.partitions.len();
            let counted =
                ids.iter().zip(&answers).filter(|(_, answer)| may_be_stale || key_count_in(self.database, answer) > 0);
            self.partitions.extend(counted.map(|(partition, _)| *partition));
            self.uncounted = others;
            self.step(ids.len() * 2, template)
        })
    }

    fn add(&mut self, partition: PartitionId, keys: Vec<(ByteString, CellKind)>, node: &Host) {
        let own_keys = keys.iter().filter(|(name, _)| Namespace::split(&name.0).0 == self.database).count();
        (self.own_keys, self.foreign_keys) = (self.own_keys + own_keys, self.foreign_keys + keys.len() - own_keys);
        for (key, kind) in keys_in((self.database, partition), keys, node) {
            if self.filter == KeyFilter::Conflicts && !self.user.may_access(&key, Access::READ) {
                continue;
            }
            let matches = self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, &key));
            if matches && self.kind.as_ref().is_none_or(|wanted| wanted.eq_ignore_ascii_case(type_name(kind))) {
                self.matches.push(key);
            }
        }
    }

    fn reply(self, cursor: u64) -> Reply {
        let keys = self.matches.into_iter().map(Reply::bulk).collect();
        Reply::Array(vec![Reply::bulk(cursor.to_string()), Reply::Array(keys)])
    }
}

fn partition_at(cursor: u64) -> Option<PartitionId> {
    u16::try_from(cursor >> POSITION_BITS).ok().and_then(PartitionId::new)
}
