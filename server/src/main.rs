//! The program `dotted`: the library's command line, on its own allocator.

mod allocator;

use std::process::ExitCode;

use server::internals::{self, ON_WORKER_START, SET_ALLOCATOR_FRUGAL};

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator;

fn main() -> ExitCode {
    SET_ALLOCATOR_FRUGAL.get_or_init(|| allocator::set_frugal);
    ON_WORKER_START.get_or_init(|| allocator::prepare_worker);
    internals::main()
}
