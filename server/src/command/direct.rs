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
use crate::telemetry::execution;

/// Executes a read of one key.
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
    match outcome {
        Ok(_) => found.map(Ok),
        Err(failure) => Some(Err(failure)),
    }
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
        applied = if keys.takes_notes() {
            // Keyspace notifications need the shape of the key before and after the write.
            Applied::from(&events::around_write(key, write, keys)?)
        } else {
            keys.apply(key, write)?
        };
        events::notify(keys, node);
        Ok(())
    })?;
    match outcome {
        Ok(last_event) => {
            session.last_write.note_direct(last_event);
            Some(reply(applied))
        }
        Err(failure) => Some(refusal_of(&failure, node)),
    }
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

/// Executes a call atomically. `work` may run more than once, and only its last run counts.
pub(super) fn call(
    call: Call<'_>,
    session: &Session,
    node: &Node,
    mut work: impl FnMut(&mut Keys<'_, '_>) -> Result<Reply, Failure>,
) -> Option<Reply> {
    let direct = session.direct_for(call.keys, node)?;
    let reach = if call.is_cross_slot {
        Reach::Across(session.database, call.keys)
    } else {
        // All keys are in one slot, so the first gives the partition.
        let first = call.keys.first().copied().unwrap_or_default();
        Reach::Partition(node.slots.partition_in(session.database, first), Exposure::Events)
    };
    let mut reply = Reply::Null;
    let outcome = direct.execute(reach, call.may_write, session.now, &mut |keys| {
        keys.select(Some(session.database));
        reply = publishing_on_commit(node, || work(keys))?;
        node.count_large_write(keys);
        events::notify(keys, node);
        Ok(())
    });
    if !matches!(outcome, Some(Ok(_))) {
        execution::roll_back();
    }
    match outcome? {
        Ok(last_event) => {
            session.last_write.note_direct(last_event);
            Some(reply)
        }
        Err(failure) => Some(refusal_of(&failure, node)),
    }
}
