//! Signals: SIGINT and SIGTERM shut a node down, and SIGHUP reloads its certificates and its ACL file.
//!
//! They are caught before the node says that it takes connections: whoever has read that may ask it to end at once, and
//! a signal that nobody has caught ends a process without a word to anybody.

use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::error::Error;

/// The signals, from when they were caught on.
#[derive(Debug)]
pub struct Signals {
    ends: Signal,
    interrupts: Signal,
}

impl Signals {
    /// Catches them: from now on none ends the process by itself. They are waited for on the runtime that comes with
    /// them.
    ///
    /// # Errors
    /// [`Error::Thread`] if they cannot be caught.
    pub fn caught() -> Result<(Runtime, Self), Error> {
        let runtime = Builder::new_current_thread().enable_all().build().map_err(Error::Thread)?;
        let catch = |kind| {
            let _entered = runtime.enter();
            signal(kind).map_err(Error::Thread)
        };
        let signals = Self { ends: catch(SignalKind::terminate())?, interrupts: catch(SignalKind::interrupt())? };
        Ok((runtime, signals))
    }

    /// Returns at the next of them, also if it came before this was called.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.ends.recv() => {}
            _ = self.interrupts.recv() => {}
        }
    }
}

/// SIGHUP, from when it was caught on. It is caught before the node starts, as recovery can take minutes.
#[derive(Debug)]
pub struct Hangups {
    pub(crate) runtime: Runtime,
    pub(crate) signal: Signal,
}

impl Hangups {
    /// Catches SIGHUP: from now on it does not end the process.
    ///
    /// # Errors
    /// [`Error::Thread`] if it cannot be caught.
    pub fn caught() -> Result<Self, Error> {
        let runtime = Builder::new_current_thread().enable_io().build().map_err(Error::Thread)?;
        let signal = runtime.block_on(async { signal(SignalKind::hangup()) }).map_err(Error::Thread)?;
        Ok(Self { runtime, signal })
    }
}
