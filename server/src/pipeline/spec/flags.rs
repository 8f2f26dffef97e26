//! The properties of a command, as a bit set.

use crate::base::telemetry::latency::is_same;

/// A set of properties. Some follow from the flags that `COMMAND` shows; a row adds the others with `with`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Flags(u32);

/// The flags in a row, and what each means to the server. Those without a bit are only for clients.
const NAMED: &[(&str, Flags)] = &[
    ("readonly", Flags::READ_ONLY),
    ("write", Flags::WRITE),
    ("admin", Flags::ADMIN),
    ("noscript", Flags::NO_SCRIPT),
    ("blocking", Flags::BLOCKING),
    ("no-auth", Flags::NO_AUTH),
    ("no-queue", Flags::NO_QUEUE),
    ("pubsub-mode", Flags::PUBSUB_MODE),
    ("hidden", Flags::HIDDEN),
    ("in-turn", Flags::IN_TURN),
    ("anywhere", Flags::ANYWHERE),
    ("all-keys", Flags::ALL_KEYS),
    ("denyoom", Flags::DENY_OOM),
    ("fast", Flags(0)),
    ("loading", Flags(0)),
    ("stale", Flags(0)),
    ("pubsub", Flags(0)),
    ("movablekeys", Flags(0)),
];

impl Flags {
    /// It reads keys and writes none.
    pub(crate) const READ_ONLY: Self = Self(1);
    /// It may write.
    pub(crate) const WRITE: Self = Self(1 << 1);
    /// It administers the node; `MONITOR` does not show it.
    pub(crate) const ADMIN: Self = Self(1 << 2);
    /// Scripts may not call it.
    pub(crate) const NO_SCRIPT: Self = Self(1 << 3);
    /// It may block until another client writes.
    pub(crate) const BLOCKING: Self = Self(1 << 4);
    /// It is allowed before authentication.
    pub(crate) const NO_AUTH: Self = Self(1 << 5);
    /// It runs at once inside `MULTI`.
    pub(crate) const NO_QUEUE: Self = Self(1 << 6);
    /// It is allowed on a RESP2 connection that has subscribed.
    pub(crate) const PUBSUB_MODE: Self = Self(1 << 7);
    /// It is internal, and `COMMAND` does not list it.
    pub(crate) const HIDDEN: Self = Self(1 << 8);
    /// It runs alone on its connection, because it takes several rounds or asks every partition.
    pub(crate) const IN_TURN: Self = Self(1 << 9);
    /// It may be part of a transaction although it has no key.
    pub(crate) const ANYWHERE: Self = Self(1 << 10);
    /// It looks at all keys.
    pub(crate) const ALL_KEYS: Self = Self(1 << 11);
    /// An option may name a further key.
    pub(crate) const MOVABLE_KEYS: Self = Self(1 << 12);
    /// Executing it twice leaves the same state, so it may be retried.
    pub(crate) const IDEMPOTENT: Self = Self(1 << 13);
    /// It sets a TTL: idempotent alone, but not in a transaction, which may create the key after it.
    pub(crate) const SETS_TTL: Self = Self(1 << 14);
    /// It adds to a key or replaces it, regardless of the current value, so a stand-in may accept it.
    pub(crate) const BLIND_WRITE: Self = Self(1 << 15);
    /// It writes a string, and also reads the winning sibling.
    pub(crate) const READS_STRING: Self = Self(1 << 16);
    /// It may read any key, and can run for minutes.
    pub(crate) const READS_EVERY_KEY: Self = Self(1 << 17);
    /// It causes a `keymiss` event for a missing key, like a read.
    pub(crate) const NOTIFIES_MISS: Self = Self(1 << 18);
    /// Its first argument is a channel that it publishes to.
    pub(crate) const PUBLISHES: Self = Self(1 << 19);
    /// Its arguments are channels that it subscribes to.
    pub(crate) const SUBSCRIBES: Self = Self(1 << 20);

    /// It may add data, and is refused while the keys exceed their limit.
    pub(crate) const DENY_OOM: Self = Self(1 << 21);
    /// It does not count as a use of its keys.
    pub(crate) const NO_TOUCH: Self = Self(1 << 22);
    /// It describes the node that runs it and changes nothing, so a script may call it.
    pub(crate) const DESCRIBES_NODE: Self = Self(1 << 23);
    /// It reads its keys, and stores a result in the first.
    pub(crate) const STORES: Self = Self(1 << 24);
    /// It names no key, and still shows or saves their contents.
    pub(crate) const EXPORTS: Self = Self(1 << 25);

    /// The bits of these names. An unknown name fails the build.
    pub(crate) const fn named(names: &[&str]) -> Self {
        let [name, rest @ ..] = names else { return Self(0) };
        let mut at = 0;
        while !is_same(NAMED[at].0.as_bytes(), name.as_bytes()) {
            at += 1;
        }
        NAMED[at].1.and(Self::named(rest))
    }

    pub(crate) const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(crate) fn has(self, flag: Self) -> bool {
        self.0 & flag.0 != 0
    }
}
