//! The replication stream of a Redis. A thread spools it to a temporary file, so that Redis need not buffer it while the
//! target is slow.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use crate::tools::client::{Stream, argv_of, encode};

/// The interval at which the stream is polled, and the one at which the offset is acknowledged.
pub(super) const POLL_TIME: Duration = Duration::from_millis(20);
const ACK_TIME: Duration = Duration::from_millis(250);

struct Spool {
    file: File,
    read_offset: u64,
    write_offset: u64,
    /// Why the stream has ended.
    end_reason: Option<std::io::Error>,
}

/// The reading end of the spool.
#[derive(Clone)]
pub(super) struct Feed {
    spool: Arc<Mutex<Spool>>,
    /// The replication offset up to which the target has all writes; 0 until it has the snapshot.
    pub(super) applied_offset: Arc<AtomicU64>,
}

impl Feed {
    pub(super) fn start(mut stream: Box<dyn Stream>) -> std::io::Result<Self> {
        let spool = Spool { file: tempfile::tempfile()?, read_offset: 0, write_offset: 0, end_reason: None };
        let feed = Self { spool: Arc::new(Mutex::new(spool)), applied_offset: Arc::default() };
        let own = feed.clone();
        std::thread::Builder::new().name("replication".to_owned()).spawn(move || {
            let end_reason = own.receive(&mut *stream).err();
            own.lock().end_reason = end_reason;
        })?;
        Ok(feed)
    }

    fn lock(&self) -> MutexGuard<'_, Spool> {
        self.spool.lock()
    }

    /// Spools the stream while the feed has a reader.
    fn receive(&self, stream: &mut dyn Stream) -> std::io::Result<()> {
        let mut chunk = vec![0; 64 * 1024];
        let mut acked_at = Instant::now();
        // Redis delays the snapshot for as long as a replica keeps sending, so nothing is acknowledged before its reply.
        let mut has_replied = false;
        while Arc::strong_count(&self.spool) > 1 {
            match stream.read(&mut chunk) {
                Ok(0) => return Err(std::io::Error::other("it has closed the replication stream")),
                Ok(read) => {
                    has_replied |= !chunk[..read].trim_ascii().is_empty();
                    let spool = &mut *self.lock();
                    spool.file.write_all_at(&chunk[..read], spool.write_offset)?;
                    spool.write_offset += read as u64;
                }
                Err(why) if matches!(why.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                Err(why) => return Err(why),
            }
            if has_replied && acked_at.elapsed() >= ACK_TIME {
                let offset = self.applied_offset.load(Ordering::Relaxed);
                let mut bytes = Vec::new();
                encode(&argv_of(&format!("REPLCONF ACK {offset}")), &mut bytes);
                stream.write_all(&bytes)?;
                acked_at = Instant::now();
            }
        }
        Ok(())
    }

    /// Returns whether a read would have to wait.
    pub(super) fn is_drained(&self) -> bool {
        let spool = self.lock();
        spool.read_offset == spool.write_offset && spool.end_reason.is_none()
    }
}

impl Read for Feed {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        while self.is_drained() {
            std::thread::sleep(POLL_TIME);
        }
        let spool = &mut *self.lock();
        if spool.read_offset == spool.write_offset {
            return Err(std::io::Error::other(spool.end_reason.as_ref().map(ToString::to_string).unwrap_or_default()));
        }
        assert!(spool.read_offset < spool.write_offset, "only spooled bytes are read");
        let length = buffer.len().min((spool.write_offset - spool.read_offset) as usize);
        let read = spool.file.read_at(&mut buffer[..length], spool.read_offset)?;
        spool.read_offset += read as u64;
        if spool.read_offset == spool.write_offset {
            spool.file.set_len(0)?;
            spool.read_offset = 0;
            spool.write_offset = 0;
        }
        Ok(read)
    }
}
