//! The two encodings of a HyperLogLog in Redis. Dense has six bits for each register, least significant bit first, and sparse
//! has runs of equal registers.

use crdt::Hll;
use replica::Patch;

const REGISTERS: usize = 16_384;
const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// The limits of the sparse encoding: Redis' default size, and the greatest rank that a run can hold.
const MAX_SPARSE_BYTES: usize = 3_000;
const MAX_SPARSE_RANK: u8 = 32;

/// Returns a header whose cached count is marked as stale.
fn header(encoding: u8) -> Vec<u8> {
    [&b"HYLL"[..], &[encoding], &[0; 10], &[0x80]].concat()
}

/// Returns the offset of the three bytes that hold a register of a dense value, and three others.
fn offset_of(register: u16) -> usize {
    HEADER_BYTES + usize::from(register) / 4 * 3
}

/// Raises a register of a dense value, and returns whether that changed it.
fn raise(bytes: &mut [u8], register: u16, rank: u8) -> bool {
    let shift = u32::from(register) % 4 * 6;
    let bits = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], 0]);
    let is_higher = u32::from(rank) > bits >> shift & 63;
    if is_higher {
        let [low, middle, high, _] = (bits & !(63 << shift) | u32::from(rank) << shift).to_le_bytes();
        bytes[..3].copy_from_slice(&[low, middle, high]);
    }
    is_higher
}

/// Returns the changes with which a dense value counts these hashes, or `None` for any other value.
pub(crate) fn patch_of_dense(value: &[u8], hashes: impl Iterator<Item = u64>) -> Option<Patch> {
    if value.len() != DENSE_BYTES || !value.starts_with(b"HYLL\0") {
        return None;
    }
    let mut added = Hll::default();
    hashes.for_each(|hash| drop(added.add_hash(hash)));
    let mut patch = Patch::default();
    // Registers come in order, and neighbours share their bytes.
    let mut last = (0, [0; 3]);
    for (register, rank) in added.ranks() {
        let offset = offset_of(register);
        if offset != last.0 {
            last = (offset, *value[offset..].first_chunk()?);
        }
        if raise(&mut last.1, register, rank) {
            patch.push(offset, &last.1);
        }
    }
    if !patch.is_empty() {
        patch.push(0, &header(DENSE));
    }
    Some(patch)
}

pub(crate) fn encode(hll: &Hll) -> Vec<u8> {
    encode_sparse(hll).unwrap_or_else(|| {
        let mut value = header(DENSE);
        for [first, second, third, fourth] in hll.to_registers().as_chunks().0 {
            value.extend_from_slice(&[first | second << 6, second >> 2 | third << 4, third >> 4 | fourth << 2]);
        }
        value
    })
}

fn encode_sparse(hll: &Hll) -> Option<Vec<u8>> {
    let mut value = header(SPARSE);
    let add_zeros = |value: &mut Vec<u8>, count: usize| match count {
        0 => {}
        1..=64 => value.push(count as u8 - 1),
        _ => value.extend((0x4000 | (count as u16 - 1)).to_be_bytes()),
    };
    // The next register, and the rank and length of the run before it.
    let (mut next, mut run) = (0, (0, 0));
    for (register, rank) in hll.ranks() {
        if rank > MAX_SPARSE_RANK || value.len() > MAX_SPARSE_BYTES {
            return None;
        }
        let zeros = usize::from(register) - next;
        if zeros == 0 && run.0 == rank && run.1 < 4 {
            value.pop();
            run.1 += 1;
        } else {
            add_zeros(&mut value, zeros);
            run = (rank, 1);
        }
        value.push(0x80 | (rank - 1) << 2 | (run.1 - 1));
        next = usize::from(register) + 1;
    }
    add_zeros(&mut value, REGISTERS - next);
    Some(value)
}

pub(crate) fn decode(value: &[u8]) -> Option<Hll> {
    match value.strip_prefix(b"HYLL")?.split_at_checked(HEADER_BYTES - 4)? {
        ([DENSE, ..], registers) if value.len() == DENSE_BYTES => {
            let four = |[low, middle, high]: &[u8; 3]| {
                let bits = u32::from_le_bytes([*low, *middle, *high, 0]);
                [0, 6, 12, 18].map(|shift| (bits >> shift & 63) as u8)
            };
            let ranks: Vec<[u8; 4]> = registers.as_chunks().0.iter().map(four).collect();
            Hll::from_registers(ranks.into_flattened())
        }
        ([SPARSE, ..], mut rest) => {
            let (mut ranks, mut next) = (Vec::new(), 0);
            while let Some(first) = rest.split_off_first().filter(|_| next <= REGISTERS) {
                let (rank, more) = match *first {
                    ..0x40 => (0, usize::from(*first)),
                    0x40..0x80 => (0, u16::from_be_bytes([first & 0x3f, *rest.split_off_first()?]).into()),
                    _ => ((first >> 2 & 31) + 1, usize::from(first & 3)),
                };
                ranks.extend((next..=next + more).take_while(|_| rank > 0).map(|register| (register as u16, rank)));
                next += more + 1;
            }
            Hll::from_ranks(ranks).filter(|_| next == REGISTERS)
        }
        _ => None,
    }
}
