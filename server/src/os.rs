//! Operating system services: signals, systemd, file limits, private files, the clock and logging.

pub(crate) mod file_limit;
pub(crate) mod files;
pub mod logging;
pub mod signals;
pub mod systemd;
