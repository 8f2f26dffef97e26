//! Operating system services: signals, systemd, file limits, private files, the clock, timers and logging.

pub(crate) mod clock;
pub(crate) mod file_limit;
pub(crate) mod files;
pub(crate) mod logging;
pub(crate) mod memory;
pub(crate) mod signals;
pub(crate) mod systemd;
pub(crate) mod thread;
pub(crate) mod ticks;
