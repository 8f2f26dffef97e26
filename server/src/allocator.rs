//! The program's allocator: mimalloc, behind a stack of recently freed blocks for each worker.
//!
//! mimalloc hands out all free blocks of a page before it reuses one. So each of a command's many short-lived allocations would miss the
//! processor's cache, and displace a record from it.

#[cfg(target_os = "linux")]
use std::alloc::System as Heap;
use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ptr::null_mut;
use std::sync::Once;
use std::time::Duration;

// On Linux it overrides the system's `malloc`. As a global allocator it would get an alignment with every call, which costs 50% more.
#[cfg(target_os = "linux")]
use mimalloc as _;
#[cfg(not(target_os = "linux"))]
use mimalloc::MiMalloc as Heap;

/// mimalloc's option `purge_delay`, and its default: the time for which free memory is kept.
const PURGE_DELAY: libmimalloc_sys::mi_option_t = libmimalloc_sys::mi_option_purge_delay;
const PURGE_DELAY_MS: std::ffi::c_long = 1_000;

/// Small blocks have a multiple of this size, and this alignment.
const STEP_BYTES: usize = 16;
const SIZES: usize = 64;
/// The bytes that a worker keeps of each size.
const KEPT_BYTES: usize = 8 * 1024;

/// Free blocks of one size. Each begins with the address of the next.
struct Stack {
    top: Cell<*mut u8>,
    room: Cell<usize>,
}

thread_local! {
    /// They have no room, except on the threads that call [`keep_freed_blocks`].
    static STACKS: [Stack; SIZES] = const { [const { Stack { top: Cell::new(null_mut()), room: Cell::new(0) } }; SIZES] };
}

pub(crate) fn prepare_worker() {
    static PURGER: Once = Once::new();
    keep_freed_blocks();
    // Without the thread, the process only keeps more memory.
    PURGER.call_once(|| _ = std::thread::Builder::new().name("purge".into()).spawn(purge_regularly));
}

/// mimalloc returns free memory to the system only when more is freed, so an idle process would keep it.
///
/// The call also visits every page of its own thread, which would stall a worker.
fn purge_regularly() {
    loop {
        std::thread::sleep(Duration::from_secs(1));
        // SAFETY: Any thread may call it at any time.
        unsafe { libmimalloc_sys::mi_collect(false) }
    }
}

/// Makes this thread keep freed blocks. They are lost when it ends.
fn keep_freed_blocks() {
    STACKS.with(|stacks| {
        for (index, stack) in stacks.iter().enumerate() {
            stack.room.set(KEPT_BYTES / block_of(index).size());
        }
    });
}

pub(crate) fn set_frugal(is_frugal: bool) {
    // SAFETY: This stores one aligned integer, and any delay is valid at any time.
    unsafe { libmimalloc_sys::mi_option_set(PURGE_DELAY, if is_frugal { 0 } else { PURGE_DELAY_MS }) }
}

/// Returns the index of the stack for a small layout.
#[inline]
fn index_of(layout: Layout) -> Option<usize> {
    Some(layout.size().wrapping_sub(1) / STEP_BYTES).filter(|index| *index < SIZES && layout.align() <= STEP_BYTES)
}

#[inline]
fn block_of(index: usize) -> Layout {
    // SAFETY: The alignment is a power of two, and the size is small.
    unsafe { Layout::from_size_align_unchecked((index + 1) * STEP_BYTES, STEP_BYTES) }
}

pub(crate) struct Allocator;

// SAFETY: Every small block is allocated and freed with the layout of its stack, which has room for an address. A block on a stack has no other owner.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some(index) = index_of(layout) else { return unsafe { Heap.alloc(layout) } };
        STACKS.with(|stacks| {
            let Stack { top, room } = &stacks[index];
            if top.get().is_null() {
                return unsafe { Heap.alloc(block_of(index)) };
            }
            room.set(room.get() + 1);
            top.replace(unsafe { top.get().cast::<*mut u8>().read() })
        })
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let Some(index) = index_of(layout) else { return unsafe { Heap.dealloc(block, layout) } };
        STACKS.with(|stacks| {
            let Stack { top, room } = &stacks[index];
            if room.get() == 0 {
                return unsafe { Heap.dealloc(block, block_of(index)) };
            }
            room.set(room.get() - 1);
            unsafe { block.cast::<*mut u8>().write(top.replace(block)) };
        });
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { Heap.alloc_zeroed(index_of(layout).map_or(layout, block_of)) }
    }

    unsafe fn realloc(&self, block: *mut u8, old: Layout, size: usize) -> *mut u8 {
        let new = unsafe { Layout::from_size_align_unchecked(size, old.align()) };
        match (index_of(old), index_of(new)) {
            (None, None) => unsafe { Heap.realloc(block, old, size) },
            (from, to) if from == to => block,
            _ => unsafe {
                let moved = self.alloc(new);
                if !moved.is_null() {
                    moved.copy_from_nonoverlapping(block, size.min(old.size()));
                    self.dealloc(block, old);
                }
                moved
            },
        }
    }
}

#[test]
fn purge_delay_option_has_the_expected_number_and_default() {
    // SAFETY: This reads one integer.
    assert_eq!(unsafe { libmimalloc_sys::mi_option_get(PURGE_DELAY) }, PURGE_DELAY_MS);
}

#[test]
fn blocks_keep_their_bytes_through_any_resize_and_the_last_freed_is_reused() {
    keep_freed_blocks();
    let address_of = |block: Vec<u8>| std::hint::black_box(&block).as_ptr().addr();
    assert_eq!(address_of(vec![1; 900]), address_of(vec![2; 901]));
    let mut rng = fastrand::Rng::with_seed(1);
    let mut blocks = vec![Vec::new(); 200];
    for _ in 0..5_000 {
        let byte = rng.u8(..200);
        let block = &mut blocks[usize::from(byte)];
        assert!(block.iter().all(|own| *own == byte));
        block.resize(rng.usize(..1_200), byte);
        block.shrink_to_fit();
    }
}
