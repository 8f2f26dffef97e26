//! Types made of others, and lattices without owners, against their rules.
#![expect(deprecated, reason = "`Document` stays supported")]

use crdt::laws::{Mode, Nested, Owned, Site, Subject, Typed, check};
use crdt::{Document, GSet, Hll, Replica, ZSet};

use crate::minter;

fn holds<T: Subject>() {
    Mode::ALL.into_iter().for_each(|mode| check::<T>(mode, seeds::count(crate::RUNS)));
}

#[test]
fn sorted_set_matches_its_specification_plain_and_nested() {
    holds::<Typed<ZSet<Site, u8>>>();
    holds::<Typed<Nested<ZSet<Site, u8>>>>();
}

#[test]
fn document_matches_its_specification_plain_and_nested() {
    holds::<Typed<Document<Site>>>();
    holds::<Typed<Nested<Document<Site>>>>();
}

#[test]
fn grow_only_set_and_hyperloglog_are_the_union_of_visible_adds() {
    holds::<Owned<GSet<u8>>>();
    holds::<Owned<Hll>>();
}

#[test]
fn ranks_in_a_large_sorted_set_match_a_sorted_vector() {
    let mut board = Replica::<ZSet<Site, u64>>::new(minter(1));
    for member in 0..2_000u64 {
        let _ = board.edit(|board| board.set(member, (member * 7 % 100).cast_signed())).unwrap();
    }
    for member in (0..2_000u64).step_by(3) {
        let _ = board.edit(|board| board.remove(member)).unwrap();
    }
    let mut model: Vec<(i64, u64)> = (0..2_000u64)
        .filter(|member| member % 3 != 0)
        .map(|member| ((member * 7 % 100).cast_signed(), member))
        .collect();
    model.sort_unstable();
    assert!(board.iter().map(|(member, score)| (score, *member)).eq(model.iter().copied()));
    for (rank, (_, member)) in model.iter().enumerate().step_by(97) {
        assert_eq!(board.rank(member), Some(rank));
        assert_eq!(board.by_rank(rank..rank + 1).next().map(|it| it.0), Some(member));
    }
    let in_range = model.iter().filter(|(score, _)| (10..20).contains(score)).count();
    assert_eq!(board.by_score(10..20).count(), in_range);
    let mut merged = Replica::<ZSet<Site, u64>>::new(minter(2));
    merged.merge(board.state()).unwrap();
    assert!(merged.iter().eq(board.iter()));
}
