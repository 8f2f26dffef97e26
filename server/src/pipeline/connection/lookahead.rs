//! Prefetches the keys of a pipeline's next commands, before they take the direct route one by one.

use crate::base::resp::{Scan, Scanner};
use crate::pipeline::arguments::Arguments;
use crate::pipeline::connection::Pipeline;
use crate::pipeline::direct::NextKeys;
use crate::pipeline::dispatch;

/// A processor has about this many cache misses in flight, and more records would push each other out.
const KEYS_AT_ONCE: usize = 16;
/// The input that one look ahead scans. A long command is not worth a second scan.
const MAX_BYTES: usize = 8 * 1024;

impl Pipeline {
    /// Looks ahead from the scanned command of `len` bytes, unless an earlier look has covered it.
    #[inline]
    pub(super) fn look_ahead(&mut self, len: usize) {
        let may_have_several_keys = self.consumed + len < self.input.len() || self.scanner.arg_count() > 3;
        if may_have_several_keys && self.position() >= self.prefetched_position && self.direct.gains_from_prefetch() {
            self.prefetch_keys();
        }
    }

    #[inline(never)]
    fn prefetch_keys(&mut self) {
        let input = &self.input[self.consumed..];
        let window = &input[..input.len().min(MAX_BYTES)];
        let mut scanner = Scanner::default();
        let mut keys = NextKeys::default();
        let mut scanned_bytes = 0;
        while keys.len() < KEYS_AT_ONCE
            && let rest = &window[scanned_bytes..]
            && let Ok(Scan::Command { len }) = scanner.scan(rest)
        {
            let arguments = Arguments::new(&scanner, rest);
            for key in dispatch::keys_of(&arguments).unwrap_or_default().into_iter().take(2 * KEYS_AT_ONCE) {
                keys.add(self.session.database, key, &self.node);
            }
            scanned_bytes += len;
        }
        self.direct.prefetch(&keys);
        self.prefetched_position = self.position() + scanned_bytes as u64;
    }
}
