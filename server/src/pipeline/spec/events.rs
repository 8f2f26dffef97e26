//! The keyspace notifications that each command causes, derived from its reply and from its keys before and after.

use std::collections::BTreeSet;

use replica::{CellKind, Keys, Read, StoreError};

use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::{COUNTED_PAIRS, Command};

/// Keyspace events in their order, each with its key.
type KeyEvents<'k> = Vec<(&'static str, &'k [u8])>;

/// The events of a command that succeeded, besides `new` and `del`. A single event is on its first key.
#[derive(Clone, Copy)]
pub(crate) enum Events {
    None,
    /// The handler records all events itself, `new` and `del` too.
    Own,
    Always(&'static str),
    /// Only if it changed something.
    IfWritten(&'static str),
    /// Only if its reply is an integer above 0.
    IfPositive(&'static str),
    Custom(for<'k> fn(&Outcome<'_, 'k>) -> KeyEvents<'k>),
}

/// A key's type and number of cells, which show whether a command created, resized or removed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) kind: Option<CellKind>,
    pub(crate) cells: u64,
}

impl Shape {
    pub(crate) fn of(keys: &Keys<'_, '_>, key: &[u8], node: &Host) -> Result<Self, StoreError> {
        let found = keys.read(key, &Read::Summary)?;
        let cells = match found.kind {
            Some(CellKind::Entry) => node.rooms.stream_length(key, keys)?,
            kind => kind.map_or(0, |kind| found.counts.of(kind)),
        };
        Ok(Self { kind: found.kind, cells })
    }
}

/// A key, before and after.
pub(crate) struct Changed<'k> {
    pub(crate) key: &'k [u8],
    pub(crate) before: Shape,
    pub(crate) after: Shape,
}

impl<'k> Changed<'k> {
    pub(crate) fn is_new(&self) -> bool {
        self.before.kind.is_none() && self.after.kind.is_some()
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.before.kind.is_some() && self.after.kind.is_none()
    }
}

/// The result of a command, from which its events are derived.
pub(crate) struct Outcome<'a, 'k> {
    pub(crate) arguments: &'a Arguments<'k>,
    pub(crate) reply: &'a Reply,
    /// Whether the command wrote anything.
    pub(crate) wrote: bool,
    pub(crate) keys: Vec<Changed<'k>>,
}

/// Returns the event for the removal of a cell of this kind.
pub(crate) fn removal(kind: CellKind) -> Option<&'static str> {
    match kind {
        CellKind::Member => Some("srem"),
        CellKind::Field => Some("hdel"),
        CellKind::Score => Some("zrem"),
        _ => None,
    }
}

impl<'k> Outcome<'_, 'k> {
    /// Records the command's events.
    pub(crate) fn record(&self, command: &Command, keys: &mut Keys<'_, '_>) {
        if self.reply.is_error() {
            return;
        }
        if command.has(Flags::NOTIFIES_MISS) {
            let missed = self.keys.iter().filter(|changed| changed.before.kind.is_none());
            missed.for_each(|changed| keys.note(changed.key, "keymiss"));
        }
        let mut new: BTreeSet<&[u8]> = self.keys.iter().filter(|it| it.is_new()).map(|it| it.key).collect();
        // A command that sets several strings reports them one after the other.
        if command.group != "string" {
            std::mem::take(&mut new).into_iter().for_each(|key| keys.note(key, "new"));
        }
        let events = match command.events {
            Events::None | Events::Own => Vec::new(),
            Events::Always(event) => self.on_first([(true, event)]),
            Events::IfWritten(event) => self.on_first([(self.wrote, event)]),
            Events::IfPositive(event) => self.on_first([(self.is_positive(), event)]),
            Events::Custom(events) => events(self),
        };
        for (event, key) in &events {
            if new.remove(key) {
                keys.note(key, "new");
            }
            keys.note(key, event);
        }
        let gone = self.keys.iter().filter(|it| it.is_gone() && !events.contains(&("rename_from", it.key)));
        gone.for_each(|changed| keys.note(changed.key, "del"));
    }

    /// The events whose condition holds, each on the key that is the argument at its index.
    fn on<const N: usize>(&self, events: [(bool, &'static str, usize); N]) -> KeyEvents<'k> {
        events.into_iter().filter(|it| it.0).map(|(_, event, at)| (event, self.arguments.get(at))).collect()
    }

    fn on_first<const N: usize>(&self, events: [(bool, &'static str); N]) -> KeyEvents<'k> {
        self.on(events.map(|(holds, event)| (holds, event, 1)))
    }

    /// Whether the key that is the argument at this index has changed in this way.
    fn key_is(&self, at: usize, holds: impl FnOnce(&Changed<'_>) -> bool) -> bool {
        self.keys.iter().find(|changed| changed.key == self.arguments.get(at)).is_some_and(holds)
    }

    fn existed(&self, at: usize) -> bool {
        self.key_is(at, |it| it.before.kind.is_some())
    }

    fn first_exists(&self) -> bool {
        self.key_is(1, |it| it.after.kind.is_some())
    }

    fn is_positive(&self) -> bool {
        matches!(self.reply, Reply::Integer(count) if *count > 0)
    }

    fn has_option(&self, from: usize, words: &[&str]) -> bool {
        (from..self.arguments.len()).any(|at| words.iter().any(|word| self.arguments.is(at, word)))
    }

    /// Returns whether `LMPOP` or `ZMPOP` names this end. It follows the keys, which may have the same name.
    fn pops_from(&self, end: &str) -> bool {
        self.arguments.integer(1).is_ok_and(|keys| self.arguments.is(2 + keys.unsigned_abs() as usize, end))
    }

    /// This event on every key that has lost an element.
    fn on_shrunk(&self, event: &'static str) -> KeyEvents<'k> {
        self.keys.iter().filter(|it| it.after.cells < it.before.cells).map(|it| (event, it.key)).collect()
    }
}

const TTL_OPTIONS: &[&str] = &["EX", "PX", "EXAT", "PXAT"];

pub(crate) fn set<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    let is_set = it.wrote && it.first_exists();
    it.on_first([(is_set, "set"), (is_set && it.has_option(3, TTL_OPTIONS), "expire")])
}

/// A `JSON.SET` of the value that is there writes nothing, and still has its event.
pub(crate) fn json_set<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    it.on_first([(*it.reply == Reply::ok(), "json.set")])
}

pub(crate) fn getex<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    let expires = it.first_exists() && it.has_option(2, TTL_OPTIONS);
    it.on_first([(it.wrote && it.has_option(2, &["PERSIST"]), "persist"), (it.wrote && expires, "expire")])
}

pub(crate) fn setex<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    it.on_first([(true, "set"), (true, "expire")])
}

pub(crate) fn mset<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    (1..it.arguments.len()).step_by(2).filter(|_| it.wrote).map(|at| ("set", it.arguments.get(at))).collect()
}

pub(crate) fn json_mset<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    (1..it.arguments.len()).step_by(3).filter(|_| it.wrote).map(|at| ("json.set", it.arguments.get(at))).collect()
}

pub(crate) fn msetex<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    let keys = COUNTED_PAIRS.of(it.arguments).unwrap_or_default();
    let expires = it.has_option(2 + 2 * keys.len(), TTL_OPTIONS);
    let set = keys.into_iter().filter(|_| it.wrote && it.key_is(2, |first| first.after.kind.is_some()));
    set.flat_map(|key| [("set", key), ("expire", key)].into_iter().take(1 + usize::from(expires))).collect()
}

pub(crate) fn expire<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    it.on_first([(it.is_positive() && it.first_exists(), "expire")])
}

// A key that `RENAME` or `RESTORE` replaces counts as new.
pub(crate) fn rename<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    it.on([(it.wrote && it.existed(2), "new", 2), (it.wrote, "rename_from", 1), (it.wrote, "rename_to", 2)])
}

pub(crate) fn restore<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    it.on_first([(it.existed(1), "new"), (it.first_exists(), "restore")])
}

pub(crate) fn ltrim<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    it.on_first([(it.existed(1), "ltrim")])
}

pub(crate) fn lmpop<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    it.on_shrunk(if it.pops_from("LEFT") { "lpop" } else { "rpop" })
}

pub(crate) fn zmpop<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    it.on_shrunk(if it.pops_from("MIN") { "zpopmin" } else { "zpopmax" })
}

pub(crate) fn rpoplpush<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    it.on([(it.wrote, "lpush", 2), (it.wrote, "rpop", 1)])
}

pub(crate) fn lmove<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    let end = |at, left, right| if it.arguments.is(at, "LEFT") { left } else { right };
    it.on([(it.wrote, end(4, "lpush", "rpush"), 2), (it.wrote, end(3, "lpop", "rpop"), 1)])
}

pub(crate) fn smove<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    it.on([(it.wrote, "srem", 1), (it.wrote && it.key_is(2, |to| to.after.cells > to.before.cells), "sadd", 2)])
}

pub(crate) fn zadd<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    // The options precede the first score; a member may have the same name.
    let is_option = |at: &usize| ["NX", "XX", "GT", "LT", "CH", "INCR"].iter().any(|name| it.arguments.is(*at, name));
    let is_increment = (2..it.arguments.len()).take_while(is_option).any(|at| it.arguments.is(at, "INCR"));
    it.on_first([(it.wrote, if is_increment { "zincr" } else { "zadd" })])
}

pub(crate) fn xadd<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    it.on_first([(it.wrote, "xadd"), (it.wrote && it.key_is(1, |key| key.after.cells <= key.before.cells), "xtrim")])
}

pub(crate) fn xgroup<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    let event = match it.arguments.keyword(1).as_str() {
        "CREATE" => "xgroup-create",
        "CREATECONSUMER" => "xgroup-createconsumer",
        "DELCONSUMER" => "xgroup-delconsumer",
        "DESTROY" => "xgroup-destroy",
        _ => "xgroup-setid",
    };
    it.on([(it.wrote, event, 2)])
}

pub(crate) fn dot_del<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    let event = it.keys.first().and_then(|key| removal(key.before.kind?));
    event.map_or_else(Vec::new, |event| it.on_shrunk(event))
}

pub(crate) fn dot_resolve<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    if it.arguments.is(2, "TYPE") { it.on_first([(it.is_positive(), "resolved")]) } else { dot_set(it) }
}

pub(crate) fn dot_set<'k>(it: &Outcome<'_, 'k>) -> KeyEvents<'k> {
    let event = match it.keys.first().and_then(|key| key.after.kind) {
        Some(CellKind::Field) => "hset",
        Some(CellKind::Score) => "zadd",
        Some(CellKind::Item) => "lset",
        Some(CellKind::Member | CellKind::Entry) => "resolved",
        Some(CellKind::Document) => "json.set",
        _ => "set",
    };
    it.on_first([(it.wrote, event)])
}
