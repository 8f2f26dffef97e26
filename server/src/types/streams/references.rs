//! Removes entries with regard to the consumer groups that refer to them: `XDELEX`, `XACKDEL`, and the same options of a trim.

use std::sync::Arc;

use replica::{ByteString, CellId, CellKind, Keys, Read, Start};

use crate::base::resp::{Reply, parse_integer};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::types::stream::EntryId;
use crate::types::stream::group::{self, Group, Notes};
use crate::types::stream::progress::Marks;
use crate::types::streams::groups::group_of;
use crate::types::streams::writes::remove_entries;
use crate::types::streams::{check_kind, invalid_id};

// The replies for one id.
const NO_SUCH_ID: i64 = -1;
const REMOVED: i64 = 1;
const STILL_NEEDED: i64 = 2;

/// The treatment of an entry that groups have pending or unread.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Policy {
    /// It is removed, and stays pending.
    #[default]
    KeepRef,
    /// It is removed, and is no longer pending.
    DelRef,
    /// It stays.
    Acked,
}

impl Policy {
    pub(crate) fn at(arguments: &Arguments<'_>, at: usize) -> Option<Self> {
        let all = [("KEEPREF", Self::KeepRef), ("DELREF", Self::DelRef), ("ACKED", Self::Acked)];
        all.into_iter().find(|(word, _)| arguments.is(at, word)).map(|(_, policy)| policy)
    }
}

/// The groups of a stream that a policy concerns.
pub(super) struct References<'k> {
    key: &'k [u8],
    policy: Policy,
    groups: Vec<(Vec<u8>, Marks)>,
}

impl<'k> References<'k> {
    pub(crate) fn of(key: &'k [u8], policy: Policy, keys: &Keys<'_, '_>) -> Result<Self, Refused> {
        let mut groups = Vec::new();
        for (name, _) in if policy == Policy::KeepRef { Vec::new() } else { group::groups(key, keys)? } {
            groups.extend(Group { key, name: &name }.marks(keys)?.map(|marks| (name, marks)));
        }
        Ok(Self { key, policy, groups })
    }

    /// Releases up to `count` of the first `candidates` entries, and returns their names.
    pub(super) fn release_first(
        &self,
        count: u64,
        candidates: u64,
        keys: &mut Keys<'_, '_>,
    ) -> Result<Vec<ByteString>, Refused> {
        let read_by_all =
            self.groups.iter().map(|(_, marks)| marks.last).min().filter(|_| self.policy == Policy::Acked);
        let (mut names, mut last) = (Vec::new(), EntryId::MIN);
        for _ in 0..candidates {
            let next = keys
                .outermost(self.key, CellKind::Entry, Start::After(&last.name().0))?
                .and_then(|name| EntryId::from_name(&name));
            let Some(id) = next.filter(|id| (names.len() as u64) < count && read_by_all.is_none_or(|read| *id <= read))
            else {
                break;
            };
            if self.release(id, keys)? {
                names.push(id.name());
            }
            last = id;
        }
        Ok(names)
    }

    /// Applies the policy to an id, and returns whether its entry may be removed.
    pub(crate) fn release(&self, id: EntryId, keys: &mut Keys<'_, '_>) -> Result<bool, Refused> {
        if self.policy != Policy::Acked {
            let mut notes = Notes::default();
            self.groups.iter().for_each(|(name, _)| notes.settled(name, id));
            notes.write(self.key, keys)?;
            return Ok(true);
        }
        let cell = CellId { kind: CellKind::Entry, name: id.name().0 };
        let found = keys.read(self.key, &Read::Cells(vec![cell.clone()]))?;
        for (name, marks) in &self.groups {
            let is_unread = id > marks.last || found.cell(&cell).is_some_and(|entry| marks.is_unread(id, entry));
            if is_unread || (Group { key: self.key, name }).delivery(id, keys)?.is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Parses `[KEEPREF | DELREF | ACKED] IDS count id ..`, in either order.
fn parse(arguments: &Arguments<'_>, mut at: usize) -> Result<(Policy, Vec<EntryId>), Refused> {
    let (mut policy, mut ids) = (None, None);
    while at < arguments.len() {
        if policy.is_none()
            && let Some(given) = Policy::at(arguments, at)
        {
            policy = Some(given);
            at += 1;
        } else if arguments.is(at, "IDS") && at + 1 < arguments.len() {
            let count = parse_integer(arguments.get(at + 1))
                .and_then(|count| usize::try_from(count).ok())
                .filter(|count| *count > 0);
            let count = count.ok_or_else(|| Reply::error("ERR Number of IDs must be a positive integer"))?;
            if count > arguments.len() - at - 2 {
                return Err(Reply::error("ERR The `numids` parameter must match the number of arguments").into());
            }
            ids = Some(
                arguments
                    .skip(at + 2)
                    .take(count)
                    .map(|id| EntryId::parse(id, 0).ok_or_else(invalid_id))
                    .collect::<Result<_, _>>()?,
            );
            at += 2 + count;
        } else {
            return Err(Reply::syntax_error().into());
        }
    }
    Ok((policy.unwrap_or_default(), ids.ok_or_else(Reply::syntax_error)?))
}

pub(super) fn xdelex(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    check_kind(keys, arguments.get(1))?;
    remove(arguments.get(1), None, parse(arguments, 2)?, keys)
}

pub(super) fn xackdel(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    group_of(arguments, keys, node)?;
    remove(arguments.get(1), Some(arguments.get(2)), parse(arguments, 3)?, keys)
}

/// Removes entries. With a group, only those that it has pending, which are acknowledged first.
fn remove(key: &[u8], group: Option<&[u8]>, (policy, ids): (Policy, Vec<EntryId>), keys: &mut Keys<'_, '_>) -> Done {
    let references = References::of(key, policy, keys)?;
    let (mut replies, mut has_removed) = (Vec::with_capacity(ids.len()), false);
    for id in ids {
        let mut acknowledgement = Notes::default();
        group.into_iter().for_each(|group| acknowledgement.settled(group, id));
        let result = if group.is_some() && acknowledgement.write(key, keys)? == 0 {
            NO_SUCH_ID
        } else if !references.release(id, keys)? {
            STILL_NEEDED
        } else if remove_entries(key, &[id], keys)? > 0 {
            has_removed = true;
            REMOVED
        } else if group.is_some() {
            REMOVED
        } else {
            NO_SUCH_ID
        };
        replies.push(Reply::Integer(result));
    }
    if has_removed {
        keys.note(key, "xdel");
    }
    Ok(Reply::Array(replies))
}
