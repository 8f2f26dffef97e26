//! The default slot: a cluster keeps all keys in one slot, and so has the order and atomicity of one Redis.
//!
//! The keys of a single node are gathered when a second one joins, by the automatic rule for all keys. Only an operator ends that rule.

use replica::Decisions;

/// The name in the cluster metadata. It sorts early, because on overflow the greatest names are dropped first.
pub(crate) const NAME: &[u8] = b"all-slot-policy";

/// The way in which a cluster chooses between one slot and spread keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Policy {
    /// Nobody has chosen. The store is of an earlier release, or has an application.
    #[default]
    Unset,
    /// It has the default slot.
    Default,
    /// Its operator has chosen spread keys.
    Spread,
}

impl Policy {
    pub(crate) fn of(decisions: &Decisions) -> Self {
        // Of concurrent choices, the one that moves nothing by itself wins.
        match decisions.of(NAME).min() {
            None => Self::Unset,
            Some(b"1") => Self::Default,
            Some(_) => Self::Spread,
        }
    }

    /// Returns its value in the cluster metadata.
    pub(crate) fn value(self) -> Option<&'static [u8]> {
        match self {
            Self::Unset => None,
            Self::Default => Some(b"1"),
            Self::Spread => Some(b"0"),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Unset => "unset",
            Self::Default => "default",
            Self::Spread => "spread",
        }
    }
}
