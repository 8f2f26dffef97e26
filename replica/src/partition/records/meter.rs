//! Limits the memory that one request takes: what it copies out of the store, and what it writes.

use std::cell::Cell;

use crate::error::StoreError;
use crate::operation::Failure;

/// Counts the bytes that a request holds. Once it is over its limit the request fails, even if a procedure ignores the
/// error.
#[derive(Debug)]
pub(in crate::partition) struct MemoryMeter {
    limit_bytes: usize,
    charged_bytes: Cell<usize>,
    is_exceeded: Cell<bool>,
}

impl MemoryMeter {
    pub(in crate::partition) fn new(limit_bytes: usize) -> Self {
        Self { limit_bytes, charged_bytes: Cell::new(0), is_exceeded: Cell::new(false) }
    }

    pub(in crate::partition) fn charged(&self) -> usize {
        self.charged_bytes.get()
    }

    pub(in crate::partition) fn set_charged(&self, bytes: usize) -> Result<(), StoreError> {
        self.charged_bytes.set(bytes);
        self.check(bytes)
    }

    pub(in crate::partition) fn charge(&self, bytes: usize) -> Result<(), StoreError> {
        self.set_charged(self.charged().saturating_add(bytes))
    }

    /// Fails if `bytes` is over the limit. The error is a [`StoreError`] because that is what procedures propagate from
    /// reads; [`MemoryMeter::finish`] replaces it.
    #[inline]
    pub(in crate::partition) fn check(&self, bytes: usize) -> Result<(), StoreError> {
        self.is_exceeded.set(self.is_exceeded.get() || bytes > self.limit_bytes);
        match self.is_exceeded.get() {
            true => Err(self.error()),
            false => Ok(()),
        }
    }

    #[cold]
    fn error(&self) -> StoreError {
        StoreError(format!("the request needs more than {} bytes of memory", self.limit_bytes))
    }

    /// The outcome of the request, or [`Failure::TooMuch`] if it went over the limit.
    pub(in crate::partition) fn finish<T>(&self, outcome: Result<T, Failure>) -> Result<T, Failure> {
        if self.is_exceeded.get() { Err(Failure::TooMuch { limit_bytes: self.limit_bytes as u64 }) } else { outcome }
    }
}
