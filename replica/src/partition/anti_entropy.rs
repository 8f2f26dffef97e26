//! The pages that bring another replica up to date: the [`missing`] events, as the [`log`] names them, or a [`stream`] of everything.

pub(super) mod lag;
pub(super) mod log;
pub(super) mod missing;
pub(super) mod page_size;
pub(super) mod stream;
