//! Executes reads, writes and calls [directly](crate::request::direct). Each function returns `None` if the command must
//! send requests instead.

use replica::{Applied, Exposure, Failure, Keys, StoreError, Write};

use crate::command::events;
use crate::node::Node;
use crate::node::publish::publishing_on_commit;
use crate::request::direct::Reach;
use crate::request::error::refusal_of;
use crate::request::session::Session;
use crate::resp::Reply;

#[inline]
pub(super) fn read<T>(
    session: &Session,
    node: &Node,
    key: &[u8],
    exposure: Exposure,
    read: impl Fn(&Keys<'_, '_>) -> Result<T, StoreError>,
) -> Option<Result<T, Failure>> {
    let direct = session.direct_for(&[key], node)?;
    let mut found = None;
    let reach = Reach::Partition(node.slots.partition_in(session.database, key), exposure);
    let outcome = direct.execute(reach, false, session.now, &mut |keys| {
        keys.select(Some(session.database));
        found = Some(read(keys)?);
        Ok(())
    })?;
    outcome.map(|_| found).transpose()
}

/// Executes a write whose reply exposes no dots.
#[inline]
pub(super) fn write(
    session: &Session,
    node: &Node,
    key: &[u8],
    write: &Write,
    reply: fn(Applied) -> Reply,
) -> Option<Reply> {
    let direct = session.direct_for(&[key], node)?;
    let mut applied = Applied::default();
    let reach = Reach::Partition(node.slots.partition_in(session.database, key), Exposure::Values);
    let outcome = direct.execute(reach, true, session.now, &mut |keys| {
        keys.select(Some(session.database));
        applied = match keys.takes_notes() {
            true => Applied::from(&events::around_write(key, write, keys)?),
            false => keys.apply(key, write)?,
        };
        events::notify(keys, node);
        Ok(())
    })?;
    let noted = outcome.map(|event| session.last_write.note_direct(event));
    Some(noted.map_or_else(|failure| refusal_of(&failure, node), |()| reply(applied)))
}

/// A call to execute.
#[derive(Clone, Copy)]
pub(super) struct Call<'k> {
    /// The keys that it declares.
    pub(super) keys: &'k [&'k [u8]],
    /// Whether it may use keys of any slot.
    pub(super) is_cross_slot: bool,
    pub(super) may_write: bool,
}

pub(super) fn call(
    Call { keys: declared, is_cross_slot, may_write }: Call<'_>,
    session: &Session,
    node: &Node,
    mut work: impl FnMut(&mut Keys<'_, '_>) -> Result<Reply, Failure>,
) -> Option<Reply> {
    let direct = session.direct_for(declared, node)?;
    let reach = match is_cross_slot {
        true => Reach::Across(session.database, declared),
        false => Reach::Partition(
            node.slots.partition_in(session.database, declared.first().copied().unwrap_or_default()),
            Exposure::Events,
        ),
    };
    let mut reply = Reply::Null;
    let outcome = direct.execute(reach, may_write, session.now, &mut |keys| {
        keys.select(Some(session.database));
        reply = publishing_on_commit(node, || work(keys))?;
        events::notify(keys, node);
        Ok(())
    })?;
    let noted = outcome.map(|event| session.last_write.note_direct(event));
    Some(noted.map_or_else(|failure| refusal_of(&failure, node), |()| reply))
}
