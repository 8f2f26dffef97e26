//! Counts work. Allocated bytes stand for all that is copied, decoded or sorted.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use replica::{MemoryStore, Store, StoreError, Visit};

#[derive(Clone, Copy)]
pub enum Cost {
    Records,
    Read,
    Logged,
    Sent,
    Allocated,
    Hops,
}

/// The name of each cost, and an amount that is too little to show growth, such as one page of a scan.
const COSTS: [(&str, u64); 6] = [
    ("records", 150),
    ("bytes read", 16_000),
    ("bytes logged", 2_000),
    ("bytes sent", 2_000),
    ("bytes allocated", 100_000),
    ("hops between nodes", 4),
];

const ALLOCATED_PER_LOADED_BYTE: u64 = 16;

thread_local! {
    static COUNTS: [Cell<u64>; 6] = const { [const { Cell::new(0) }; 6] };
}

pub fn count(cost: Cost, amount: usize) {
    COUNTS.with(|counts| counts[cost as usize].update(|count| count + amount as u64));
}

#[derive(Clone, Copy)]
pub struct Costs([u64; 6]);

impl Costs {
    /// Returns this thread's costs since the last call.
    pub fn take() -> Self {
        Self(COUNTS.with(|counts| counts.each_ref().map(Cell::take)))
    }

    pub fn of(self, cost: Cost) -> u64 {
        self.0[cost as usize]
    }

    pub fn min(self, other: Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at].min(other.0[at])))
    }

    pub fn max(self, other: Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at].max(other.0[at])))
    }

    /// Describes the first cost that is more than a multiple of the other's.
    pub fn excess_over(self, other: Self, factor: u64) -> Option<String> {
        let mut allowed = COSTS.map(|(_, amount)| amount);
        // A scan loads a whole page into the table, which a small key does not fill.
        allowed[Cost::Allocated as usize] +=
            ALLOCATED_PER_LOADED_BYTE * self.0[Cost::Read as usize].min(allowed[Cost::Read as usize]);
        // Round trips must not grow even where the work does.
        let factor_of = |at: usize| if at == Cost::Hops as usize { 1 } else { factor };
        let at = (0..COSTS.len()).find(|at| self.0[*at] > factor_of(*at) * other.0[*at] + allowed[*at])?;
        Some(format!("{} {}, from {}", self.0[at], COSTS[at].0, other.0[at]))
    }
}

struct Counting;

// SAFETY: it passes each call on unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(Cost::Allocated, layout.size());
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static COUNTING: Counting = Counting;

/// A store that counts what is read from it, and removes by prefix as the server's does.
pub struct Metered<'s>(pub &'s MemoryStore);

fn counting<'v>(visit: &'v mut Visit<'_>) -> Box<Visit<'v>> {
    Box::new(|path, record| {
        count(Cost::Read, path.len() + record.len());
        visit(path, record)
    })
}

impl Store for Metered<'_> {
    fn get(&self, path: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.0.get(path).inspect(|record| count(Cost::Read, path.len() + record.as_ref().map_or(0, Vec::len)))
    }

    fn scan(&self, prefix: &[u8], from: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.0.scan(prefix, from, &mut counting(visit))
    }

    fn scan_back(&self, prefix: &[u8], before: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.0.scan_back(prefix, before, &mut counting(visit))
    }

    fn removes_prefix(&self, _: &[u8], records: u64) -> bool {
        records >= 1_024
    }
}
