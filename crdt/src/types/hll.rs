//! HyperLogLog: an estimate of the number of distinct elements, in at most 16 KiB.
//!
//! Each of the 2^14 registers holds the greatest rank (trailing zeros plus one) of the hashes that map to it. A merge
//! takes the maximum of each register. The estimator is Ertl's ("New cardinality estimation algorithms for HyperLogLog
//! sketches", 2017, section 4). It needs no tables and works at every size, with a standard error of 0.81 %.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use crate::{Entries, Lattice};

const PRECISION: u32 = 14;
const REGISTERS: usize = 1 << PRECISION;
/// The greatest rank, reached when all remaining bits of a hash are zero.
const MAX_RANK: u8 = (64 - PRECISION + 1) as u8;
/// The most registers in use in the sparse form. The count decides the form, so each state has only one.
const MAX_SPARSE: usize = 1_024;

/// A HyperLogLog sketch, which estimates the number of distinct elements added on any replica. Elements are byte
/// strings, hashed with XXH3 on every platform. A merge is the union.
///
/// It is a plain lattice, so it cannot be in a [`Durable`](crate::Durable), a map or a derived struct. In an app, use
/// an [`AwSet`](crate::AwSet), which counts exactly but keeps every element.
///
/// ```
/// use crdt::{Hll, Lattice};
/// let (mut today, mut yesterday) = (Hll::default(), Hll::default());
/// for visitor in 0..10_000u32 {
///     today.add(&visitor.to_be_bytes());
///     yesterday.add(&(visitor + 5_000).to_be_bytes());
/// }
/// today.join(&yesterday);
/// assert!((14_500..15_500).contains(&today.estimate()));
/// ```
///
/// # Edits
///
/// The sketch is edited directly. Each edit returns a delta, or `None` if nothing changed.
///
/// | Method | Effect |
/// |---|---|
/// | `add(thing)` | adds a byte string; O(1) |
/// | `add_hash(hash)` | adds an element by a 64-bit hash of the caller's choice; O(1) |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hll {
    registers: Registers,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Registers {
    Sparse(BTreeMap<u16, u8>),
    Dense(Box<[u8]>),
}

impl Default for Hll {
    fn default() -> Self {
        Self { registers: Registers::Sparse(BTreeMap::new()) }
    }
}

impl Hll {
    /// Adds an element. Returns the delta, or `None` if the sketch did not change. O(1).
    pub fn add(&mut self, thing: &[u8]) -> Option<Self> {
        self.add_hash(xxh3_64(thing))
    }

    /// Adds an element by a 64-bit hash of the caller's choice, and returns the delta. The low 14 bits select the
    /// register. Sketches that are joined must use the same hash function, or common elements are counted twice. O(1).
    pub fn add_hash(&mut self, hash: u64) -> Option<Self> {
        let register = (hash & (REGISTERS as u64 - 1)) as u16;
        let rank = ((hash >> PRECISION) | 1 << (64 - PRECISION)).trailing_zeros() as u8 + 1;
        self.raise(register, rank).then(|| Self { registers: Registers::Sparse(BTreeMap::from([(register, rank)])) })
    }

    /// Builds a sketch from its register values, in order. Returns `None` unless there are 16,384 values, each at most
    /// 51.
    ///
    /// ```
    /// let ranks = (0..16_384).map(|register| u8::from(register < 3));
    /// assert_eq!(crdt::Hll::from_registers(ranks).map(|hll| hll.estimate()), Some(3));
    /// assert_eq!(crdt::Hll::from_registers([1, 2, 3]), None);
    /// ```
    pub fn from_registers(ranks: impl IntoIterator<Item = u8>) -> Option<Self> {
        let ranks: Box<[u8]> = ranks.into_iter().take(REGISTERS + 1).collect();
        if ranks.len() != REGISTERS || ranks.iter().copied().fold(0, u8::max) > MAX_RANK {
            return None;
        }
        let in_use: u16 = ranks.iter().map(|rank| u16::from(*rank > 0)).sum();
        let dense = Self { registers: Registers::Dense(ranks) };
        if usize::from(in_use) > MAX_SPARSE { Some(dense) } else { Self::from_ranks(dense.iter()) }
    }

    /// Returns the values of all registers, as [`Self::from_registers`] takes them.
    #[must_use]
    pub fn to_registers(&self) -> Vec<u8> {
        match &self.registers {
            Registers::Dense(registers) => registers.to_vec(),
            Registers::Sparse(_) => (0..REGISTERS as u16).map(|register| self.get(register)).collect(),
        }
    }

    /// Builds a sketch from the numbers and values of its registers in use. Returns `None` if one is out of range.
    ///
    /// ```
    /// let hll = crdt::Hll::from_ranks([(7, 1), (900, 3)]).unwrap();
    /// assert_eq!(hll.ranks().collect::<Vec<_>>(), [(7, 1), (900, 3)]);
    /// assert_eq!(crdt::Hll::from_ranks([(16_384, 1)]), None);
    /// ```
    pub fn from_ranks(ranks: impl IntoIterator<Item = (u16, u8)>) -> Option<Self> {
        let mut hll = Self::default();
        for (register, rank) in ranks {
            Self::is_possible(register, rank).then(|| hll.raise(register, rank))?;
        }
        Some(hll)
    }

    /// Iterates over the numbers and values of the registers in use, in order.
    pub fn ranks(&self) -> impl Iterator<Item = (u16, u8)> + '_ {
        self.iter()
    }

    /// Returns the estimated number of distinct elements. O(registers).
    #[must_use]
    pub fn estimate(&self) -> u64 {
        let mut counts = [0u32; MAX_RANK as usize + 1];
        self.iter().for_each(|(_, rank)| counts[usize::from(rank)] += 1);
        counts[0] = (REGISTERS - self.iter().count()) as u32;
        let all = REGISTERS as f64;
        let last = f64::from(counts[usize::from(MAX_RANK)]);
        let mut z = all * tau(1.0 - last / all);
        for count in counts[1..usize::from(MAX_RANK)].iter().rev() {
            z = 0.5 * (z + f64::from(*count));
        }
        z += all * sigma(f64::from(counts[0]) / all);
        (all * all / (2.0 * std::f64::consts::LN_2 * z)).round() as u64
    }

    /// The registers in use, ascending, with what they hold.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u16, u8)> + '_ {
        let (sparse, dense) = match &self.registers {
            Registers::Sparse(registers) => (Some(registers), None),
            Registers::Dense(registers) => (None, Some(registers)),
        };
        let sparse = sparse.into_iter().flatten().map(|(register, rank)| (*register, *rank));
        let dense = dense.into_iter().flat_map(|registers| (0u16..).zip(registers.iter().copied()));
        sparse.chain(dense.filter(|(_, rank)| *rank > 0))
    }

    /// Raises a register to at least `rank`; says whether that changed it.
    pub(crate) fn raise(&mut self, register: u16, rank: u8) -> bool {
        let held = match &mut self.registers {
            Registers::Dense(registers) => &mut registers[usize::from(register)],
            Registers::Sparse(registers) => registers.entry(register).or_insert(0),
        };
        let is_news = rank > *held;
        *held = rank.max(*held);
        if let Registers::Sparse(registers) = &self.registers
            && registers.len() > MAX_SPARSE
        {
            let mut dense = vec![0; REGISTERS].into_boxed_slice();
            registers.iter().for_each(|(register, rank)| dense[usize::from(*register)] = *rank);
            self.registers = Registers::Dense(dense);
        }
        is_news
    }

    /// Returns whether a register number and a rank are valid.
    pub(crate) fn is_possible(register: u16, rank: u8) -> bool {
        usize::from(register) < REGISTERS && (1..=MAX_RANK).contains(&rank)
    }

    fn get(&self, register: u16) -> u8 {
        match &self.registers {
            Registers::Dense(registers) => registers[usize::from(register)],
            Registers::Sparse(registers) => registers.get(&register).copied().unwrap_or(0),
        }
    }
}

impl Lattice for Hll {
    fn join(&mut self, other: &Self) {
        if let (Registers::Dense(own), Registers::Dense(others)) = (&mut self.registers, &other.registers) {
            return own.iter_mut().zip(others).for_each(|(own, other)| *own = (*own).max(*other));
        }
        for (register, rank) in other.iter() {
            self.raise(register, rank);
        }
    }

    fn is_within(&self, other: &Self) -> bool {
        self.iter().all(|(register, rank)| rank <= other.get(register))
    }

    fn parts(&self) -> Vec<Self> {
        let part = |register| Self { registers: Registers::Sparse(BTreeMap::from([register])) };
        self.iter().map(part).collect()
    }
}

/// Any actor may add any element repeatedly, so no entry belongs to an actor.
impl<A> Entries<A> for Hll {
    fn written_by(&self, _: &A) -> u64 {
        0
    }
}

/// Ertl 2017, algorithm 5: the correction for saturated registers.
fn tau(x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut x, mut y, mut z) = (x, 1.0, 1.0 - x);
    loop {
        let before = z;
        x = x.sqrt();
        y *= 0.5;
        z -= (1.0 - x).powi(2) * y;
        if z == before {
            return z / 3.0;
        }
    }
}

/// Ertl 2017, algorithm 5: the correction for empty registers.
fn sigma(x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut x, mut y, mut z) = (x, 1.0, x);
    loop {
        let before = z;
        x *= x;
        z += x * y;
        y += y;
        if z == before {
            return z;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Hll, MAX_SPARSE};
    use crate::Lattice;

    #[test]
    fn the_estimate_is_within_three_percent_at_every_size() {
        let mut hll = Hll::default();
        assert_eq!(hll.estimate(), 0);
        let (mut added, mut deltas) = (0u64, Hll::default());
        for size in [1, 2, 10, 100, 1_000, 10_000, 30_000, 100_000, 1_000_000] {
            while added < size {
                deltas.join(&hll.add(format!("thing {added}").as_bytes()).unwrap_or_default());
                added += 1;
            }
            let (estimate, exact) = (hll.estimate() as f64, size as f64);
            assert!((estimate - exact).abs() <= 0.03 * exact, "{estimate} of {exact}");
        }
        assert_eq!(hll, deltas);
        assert_eq!(hll.add(b"thing 7"), None);
    }

    #[test]
    fn merged_halves_equal_the_sketch_built_directly() {
        let (mut one, mut other, mut again) = (Hll::default(), Hll::default(), Hll::default());
        for n in 0..3 * MAX_SPARSE as u64 {
            let half = if n % 2 == 0 { &mut one } else { &mut other };
            half.add(&n.to_be_bytes());
            again.add(&n.to_be_bytes());
        }
        assert!(one.is_within(&again) && !again.is_within(&one));
        one.join(&other);
        assert_eq!(one, again);
    }
}
