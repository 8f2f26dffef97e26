//! The route of a command: the data in its row by which the pipeline orders it, batches it and finds its keys.

use crate::base::telemetry::latency::is_same;
use crate::pipeline::arguments::Arguments;

/// The way of a command to its keys. A row has the route of its section in `COMMAND DOCS`, unless it names another.
#[derive(Clone, Copy)]
pub(crate) struct Route {
    /// The copies of its keys on which it may run, if it only reads.
    pub(crate) copies: Copies,
    /// Whether its handler does the same inside a call as for a client.
    pub(crate) fits_batch: bool,
    pub(crate) rounds: Rounds,
    pub(crate) uses: Uses,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Copies {
    /// Its reply describes the coordinator's copy, or exposes dots. Of a document, only the coordinator keeps a decoded copy.
    Coordinator,
    /// That of any owner which is current.
    Current,
    /// As `Current`, and the replies of several owners are equal, so that a hedged read can compare them.
    Comparable,
}

/// The rounds of requests that a command takes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rounds {
    /// One, unless it is flagged `in-turn`, or reads before it writes.
    Usual,
    /// It may need another page of its key.
    Paged,
    /// As `Paged`, if its cursor is 0.
    PagedFromStart,
    /// As `Paged`, if it has only a key, which may be a document.
    PagedWithoutOptions,
    /// It first asks each slot for the sizes of its operands.
    SizesFirst,
    /// It may go on after its first write.
    SeveralWrites,
    /// It is one call wherever one partition or one node has all keys that it uses.
    OneIfPossible,
}

/// What a command uses beside the keys that it names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Uses {
    Nothing,
    /// Any key that its bucket's check reads.
    Check,
    /// The keys that match its patterns.
    Patterns,
    /// Its last key in a database that it may name.
    OtherDatabase,
    /// Channels. It names no key, even if a channel counts as one for cluster clients.
    Channels,
    /// The connection's state, other nodes, or whatever a script chooses.
    Unknown,
    /// The number of keys of the database, or any one. It can deal with keys in transit.
    Count,
    /// The names of the database's keys. It can follow those in transit.
    Listing,
    /// All keys of the database, each in its own partition.
    Export,
    /// It removes the keys of the database.
    Flush,
    /// It removes the keys of all databases.
    FlushAll,
}

impl Route {
    /// A command that is not about the values of a type of Redis.
    pub(crate) const OWN: Self =
        Self { copies: Copies::Coordinator, fits_batch: false, rounds: Rounds::Usual, uses: Uses::Nothing };
    pub(crate) const PLAIN: Self = Self { copies: Copies::Current, fits_batch: true, ..Self::OWN };
    /// A command on strings or collections.
    pub(crate) const VALUES: Self = Self { copies: Copies::Comparable, ..Self::PLAIN };
    /// A scan of one key. Its cursor belongs to the client's node.
    pub(crate) const SCAN: Self = Self { fits_batch: false, rounds: Rounds::PagedFromStart, ..Self::VALUES };

    pub(crate) const fn rounds(self, rounds: Rounds) -> Self {
        Self { rounds, ..self }
    }

    pub(crate) const fn uses(self, uses: Uses) -> Self {
        Self { uses, ..self }
    }

    pub(super) const fn of_section(section: &str) -> Self {
        let mut at = 0;
        while at < OF_SECTIONS.len() {
            if is_same(OF_SECTIONS[at].0.as_bytes(), section.as_bytes()) {
                return OF_SECTIONS[at].1;
            }
            at += 1;
        }
        Self::OWN
    }

    /// Returns whether a read of one key may need a second look at it.
    #[inline]
    pub(crate) fn is_paged(self, arguments: &Arguments<'_>) -> bool {
        match self.rounds {
            Rounds::Paged => true,
            Rounds::PagedFromStart => arguments.get(2) == b"0",
            Rounds::PagedWithoutOptions => arguments.len() == 2,
            _ => false,
        }
    }
}

/// The routes of the sections that have another than [`Route::OWN`].
const OF_SECTIONS: &[(&str, Route)] = &[
    ("string", Route::VALUES),
    ("bitmap", Route::VALUES),
    ("hash", Route::VALUES),
    ("list", Route::VALUES),
    ("set", Route::VALUES),
    ("sorted-set", Route::VALUES),
    ("generic", Route::PLAIN),
    ("geo", Route::PLAIN),
    ("hyperloglog", Route::PLAIN),
    ("stream", Route::PLAIN),
    ("scripting", Route { fits_batch: true, ..Route::OWN.uses(Uses::Unknown) }),
    ("pubsub", Route::OWN.uses(Uses::Channels)),
];

impl Arguments<'_> {
    /// Returns whether an argument after the key may be a pattern of other keys.
    pub(crate) fn has_pattern(&self) -> bool {
        self.skip(2).any(|word| word.contains(&b'*'))
    }
}
