//! Turns the panics of a type under test into violations.

use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use crate::subject::Fault;

thread_local! {
    /// Set while a type under test runs. Its panics are then kept here with their places, and not printed.
    static CAUGHT: Cell<Option<String>> = const { Cell::new(None) };
}

/// Runs `work`.
///
/// # Errors
/// A violation with the place and the message, if it panics.
pub fn guarded<T>(work: impl FnOnce() -> T) -> Result<T, Fault> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| match CAUGHT.try_with(Cell::take) {
            Ok(Some(_)) => {
                let place = panic.location().map(|place| format!(" at {place}")).unwrap_or_default();
                CAUGHT.set(Some(format!("{place}: {}", panic.payload_as_str().unwrap_or_default())));
            }
            _ => print(panic),
        }));
    });
    CAUGHT.set(Some(String::new()));
    let (outcome, caught) = (panic::catch_unwind(AssertUnwindSafe(work)), CAUGHT.take());
    outcome.map_err(|_| Fault::Violation(format!("the type panics{}", caught.unwrap_or_default())))
}
