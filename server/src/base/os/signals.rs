//! Signals: SIGINT and SIGTERM shut a node down, and SIGHUP reloads its certificates and its ACL file.
//!
//! The handlers are installed before the node starts. The kernel drops a signal that process 1 of a container does not catch.

use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

use crate::base::error::Error;

/// The SIGINT and SIGTERM handlers.
#[derive(Debug)]
pub struct Signals {
    sigterm: Signal,
    sigint: Signal,
}

impl Signals {
    /// Installs the handlers, so that neither signal kills the process. Wait for them on the returned runtime.
    ///
    /// # Errors
    /// [`Error::Thread`] if they cannot be caught.
    pub fn caught() -> Result<(Runtime, Self), Error> {
        let runtime = Builder::new_current_thread().enable_all().build().map_err(Error::Thread)?;
        let catch = |kind| {
            let _entered = runtime.enter();
            signal(kind).map_err(Error::Thread)
        };
        let signals = Self { sigterm: catch(SignalKind::terminate())?, sigint: catch(SignalKind::interrupt())? };
        Ok((runtime, signals))
    }

    /// Runs the start of a node, and exits if a signal comes meanwhile. A start can be cut off at any point, as by a crash.
    pub(crate) fn exit_during<T>(&mut self, runtime: &Runtime, start: impl FnOnce() -> T) -> T {
        let (is_starting, has_ended) = oneshot::channel::<()>();
        let watch = async {
            tokio::select! {
                () = self.next() => {
                    tracing::info!("a signal has ended the start of this node");
                    std::process::exit(0);
                }
                _ = has_ended => {}
            }
        };
        std::thread::scope(|scope| {
            scope.spawn(|| runtime.block_on(watch));
            let started = start();
            drop(is_starting);
            started
        })
    }

    /// Waits for the next signal, including one that arrived before this call.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.sigterm.recv() => {}
            _ = self.sigint.recv() => {}
        }
    }
}

/// The SIGHUP handler. It is installed before the node starts, because recovery can take minutes.
#[derive(Debug)]
pub(crate) struct Hangups {
    pub(crate) runtime: Runtime,
    pub(crate) signal: Signal,
}

impl Hangups {
    /// Catches SIGHUP: from now on it does not end the process.
    ///
    /// # Errors
    /// [`Error::Thread`] if it cannot be caught.
    pub(crate) fn caught() -> Result<Self, Error> {
        let runtime = Builder::new_current_thread().enable_io().build().map_err(Error::Thread)?;
        let signal = runtime.block_on(async { signal(SignalKind::hangup()) }).map_err(Error::Thread)?;
        Ok(Self { runtime, signal })
    }
}
