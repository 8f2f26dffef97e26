//! Operating system services: signals, systemd, file limits, private files, the clock, timers and logging.

pub mod clock;
pub(crate) mod file_limit;
pub(crate) mod files;
pub mod logging;
#[doc(hidden)]
pub mod memory;
pub mod signals;
pub mod systemd;
pub(crate) mod thread;
pub(crate) mod ticks;
