//! The module's allocator, which is smaller and faster than the default one.
//!
//! V8 may collect garbage each time that the memory grows. Growing by single pages would make a large edit take quadratic time.

use std::alloc::Layout;
use std::arch::wasm32::{memory_grow, memory_size};
use std::ptr::NonNull;

use talc::base::Talc;
use talc::base::binning::Binning;
use talc::cell::TalcSyncCell;
use talc::source::Source;
use talc::wasm::WasmBinning;

const PAGE_BYTES: usize = 64 * 1024;
/// The memory grows by at least this fraction of its size. It never shrinks, so the step is small.
const GROWTH_DIVISOR: usize = 16;

#[global_allocator]
static ALLOCATOR: TalcSyncCell<Growth, WasmBinning> = TalcSyncCell::new_wasm(Growth { end: None });

#[derive(Debug)]
struct Growth {
    end: Option<NonNull<u8>>,
}

// SAFETY: `acquire` does not allocate.
unsafe impl Source for Growth {
    fn acquire<B: Binning>(talc: &mut Talc<Self, B>, layout: Layout) -> Result<(), ()> {
        // If the allocator's own headers do not fit, it asks again.
        let pages = (layout.size() / PAGE_BYTES + 1).max(memory_size::<0>() / GROWTH_DIVISOR);
        // A refusal is `usize::MAX`.
        let start = memory_grow::<0>(pages).checked_mul(PAGE_BYTES).ok_or(())?;
        let end = start.saturating_add(pages * PAGE_BYTES);
        talc.source.end = match talc.source.end {
            // SAFETY: nothing else has the new pages, and they follow the heap.
            Some(old) if old.addr().get() == start => Some(unsafe { talc.extend(old, end as *mut u8) }),
            // SAFETY: nothing else has the new pages.
            _ => unsafe { talc.claim(start as *mut u8, end - start) },
        };
        Ok(())
    }
}
