use fastrand::Rng;

use super::*;
use crate::id::PartitionId;
use crate::model::place::CellId;
use crate::record;

/// Names with their records.
type Cells = Vec<(Vec<u8>, Vec<u8>)>;

/// Returns a name and a record. Most are like those of real cells, and the others are near them.
pub(crate) fn random_cell(rng: &mut Rng) -> (Vec<u8>, Vec<u8>) {
    let some_bytes = |len: usize, rng: &mut Rng| Vec::from_iter((0..len).map(|_| [0, 1, 0x80, 0xff][rng.usize(..4)]));
    let counter = rng.u8(..60);
    let name = match rng.u8(..8) {
        0..3 => [&[0x80; 6][..], &some_bytes(2, rng), &[rng.u8(..8) / 7; 6], &[0, 0, 0, 0, counter, 0x80]].concat(),
        3 => [vec![0x80; rng.usize(..24)], some_bytes(1, rng)].concat(),
        _ => some_bytes(rng.usize(..3), rng),
    };
    let len = [0, 3, 3, 3, 10, 10, 80, 230][rng.usize(..8) * rng.usize(..=8) / 8];
    let content =
        if rng.u8(..3) == 0 { vec![MEMBER_TAG] } else { [vec![VALUE_TAG, len], some_bytes(len.into(), rng)].concat() };
    let time = [0x80, 0x80, 0x80 | rng.u8(..2), 0x90, 0x90, 0x90, 0x90, 0x11];
    let mut record = [&ONE_DOT[..], &[rng.u8(..8) / 7, 2 * counter], &time, &content].concat();
    if rng.u8(..4) == 0 {
        let at = rng.usize(1..record.len());
        record[at] = rng.u8(..);
    }
    (name, record)
}

fn random_block(rng: &mut Rng) -> (Vec<u8>, Cells) {
    let mut cells: Vec<_> = (0..rng.usize(1..30)).map(|_| random_cell(rng)).collect();
    cells.retain(|(name, record)| name.len() + record.len() <= MAX_CELL_BYTES);
    cells.push((vec![5], vec![VERSION]));
    let mut bytes = Vec::new();
    Block::begin(&cells[0].0, &cells[0].1, &mut bytes);
    cells.sort();
    cells.dedup_by(|one, other| one.0 == other.0);
    for (name, record) in &cells {
        let mut packed = Short::new();
        Block::new(&bytes).pack(name, record, &mut packed);
        bytes.extend_from_slice(&packed);
    }
    (bytes, cells)
}

fn list_path() -> Vec<u8> {
    record::cell(PartitionId::new(0).unwrap(), b"k", &CellId::item([]))
}

fn unpacked(bytes: &[u8]) -> Cells {
    let (block, mut offsets) = (Block::new(bytes), Offsets::new());
    offsets.read(bytes);
    let cell = |index| {
        let [mut name, mut record] = [Short::new(), Short::new()];
        block.name(block.cell_at(offsets.of(index)), &mut name);
        block.record(block.cell_at(offsets.of(index)), &mut record);
        for guess in [0, index, index + 1, offsets.cells()] {
            assert_eq!(block.search(&offsets, &name, guess), Ok(index));
        }
        (name.to_vec(), record.to_vec())
    };
    (0..offsets.cells()).map(cell).collect()
}

#[test]
fn cells_come_back_exactly_and_are_found_by_name() {
    for seed in seeds::range(500) {
        let rng = &mut Rng::with_seed(seed);
        let (bytes, cells) = random_block(rng);
        assert!(!is_damaged(&list_path(), &bytes), "seed {seed}");
        assert_eq!(unpacked(&bytes), cells, "seed {seed}");
        let mut offsets = Offsets::new();
        offsets.read(&bytes);
        let (name, _) = random_cell(rng);
        let expected = cells.binary_search_by(|(other, _)| other.cmp(&name));
        assert_eq!(Block::new(&bytes).search(&offsets, &name, rng.usize(..32)), expected, "seed {seed}");
    }
}

#[test]
fn changed_block_is_damaged_or_reads_in_order() {
    let mut damaged = 0;
    for seed in seeds::range(5_000) {
        let rng = &mut Rng::with_seed(seed);
        let (mut bytes, _) = random_block(rng);
        for _ in 0..rng.usize(1..4) {
            let at = rng.usize(1..bytes.len());
            bytes[at] = rng.u8(..);
        }
        if rng.u8(..4) == 0 {
            bytes.truncate(rng.usize(1..bytes.len()));
        }
        if is_damaged(&list_path(), &bytes) {
            damaged += 1;
        } else {
            assert!(unpacked(&bytes).is_sorted_by(|one, next| one.0 < next.0), "seed {seed}");
        }
    }
    assert!(damaged > 0);
}

#[test]
fn block_keeps_its_released_encoding() {
    let record = |counter: u8, content: &[u8]| [&[5, 2, 3, 2 * counter], &[0x81; 7][..], &[1], content].concat();
    let cells = [(b"ab".to_vec(), record(9, &[1])), (b"ac".to_vec(), record(10, b"\0\x01v"))];
    let stored = b"\x06\x03\x09\0\0\0\x81\x81\x81\x81\x81\x81\x81\x01\x02ab\x12\0\x01\0\x21\x01\x02c\x02v";
    assert_eq!(unpacked(stored), cells);
}
