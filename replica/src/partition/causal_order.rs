//! The events of other replicas: [`merge`] applies them, and the rest keeps them [`waiting`] until their causes have arrived.

pub(super) mod dependencies;
pub(super) mod findings;
mod held;
pub(super) mod lost_events;
pub(super) mod merge;
mod transfer;
pub(super) mod waiting;
