//! The heap that a map keeps after its keys were created and removed, before and after compaction.

#[cfg(feature = "hub")]
#[path = "memory/repeated_paths.rs"]
mod repeated_paths;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use causal::Minter;
use crdt::{AwMap, Counter, DotStore, Edit, Error, Replica, Text};

/// Counts the bytes that this thread holds, and their peak.
struct Counting;

thread_local! {
    static HELD: Cell<isize> = const { Cell::new(0) };
    static PEAK: Cell<isize> = const { Cell::new(0) };
}

// An allocator cannot be written without.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let _ = HELD.try_with(|held| held.set(held.get() + layout.size().cast_signed()));
        PEAK.set(PEAK.get().max(HELD.get()));
        unsafe { System.alloc(layout) }
    }
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        let _ = HELD.try_with(|held| held.set(held.get() - layout.size().cast_signed()));
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static COUNTING: Counting = Counting;

type Fill<S> = fn(&mut Edit<'_, S>) -> Result<(), Error<u64>>;

/// Returns the kilobytes that remain of 100,000 keys, without and with compaction.
fn kept<K: Ord + Clone, S: DotStore<Actor = u64>>(key: fn(u64) -> K, fill: Fill<S>) -> Result<[isize; 2], Error<u64>> {
    let (before, mut map) = (HELD.get(), Replica::<AwMap<K, S>>::new(Minter::once(1)));
    for number in 0..100_000 {
        let _ = (map.edit(|map| fill(&mut map.at(key(number))))?, map.edit(|map| map.remove(key(number)))?);
    }
    let removed = HELD.get() - before;
    drop(map.compact(&[])?);
    let kilobytes = [removed, HELD.get() - before].map(|bytes| bytes / 1_000);
    println!("{}: {kilobytes:?} kB", std::any::type_name::<(K, S)>());
    Ok(kilobytes)
}

#[test]
#[ignore = "long: many steps"]
fn removed_keys_retain_little_heap_and_none_after_compaction() -> Result<(), Error<u64>> {
    let (count, write): (Fill<Counter<u64>>, Fill<Text<u64>>) = (|it| it.add(1), |it| it.push("some text"));
    let name = |number| format!("key{number}");
    let all = [kept(|n| n, count)?, kept(name, count)?, kept(|n| n, write)?, kept(name, write)?];
    for ([removed, compacted], most) in all.into_iter().zip([2_000, 5_000, 2_000, 5_000]) {
        assert!(removed < most && compacted < 10, "{all:?}");
    }
    Ok(())
}
