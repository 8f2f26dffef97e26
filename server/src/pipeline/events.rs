//! Records the keyspace notifications of commands, calls and single writes while they execute.

use replica::{CellId, CellKind, Failure, Keys, Write, Written};

use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::clients::notifications::event;
use crate::pipeline::group::effects::on_commit;
use crate::pipeline::spec::events::{Changed, Outcome, Shape, removal};
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::{Command, Handler};

/// Returns whether a command causes events itself. Scripts and multi-round commands do not: the commands and calls that
/// they issue do.
fn emits_events(command: &Command) -> bool {
    command.has(Flags::WRITE)
        && command.group != "scripting"
        && !command.records_own_events()
        && !(matches!(command.handler, Handler::OnConnection(_)) && command.has(Flags::IN_TURN))
}

/// Executes a command of a call, and records its events.
pub(crate) fn around<'a>(
    command: &Command,
    arguments: &Arguments<'a>,
    keys: &mut Keys<'_, '_>,
    node: &Host,
    run: impl FnOnce(&mut Keys<'_, '_>) -> Result<Reply, Failure>,
) -> Result<Reply, Failure> {
    if !keys.takes_notes() || !emits_events(command) {
        return run(keys);
    }
    let mut key_names = command.keys.of(arguments).unwrap_or_default();
    key_names.sort_unstable();
    key_names.dedup();
    let before = key_names.iter().map(|key| Shape::of(keys, key, node)).collect::<Result<Vec<_>, _>>()?;
    let events = keys.events();
    let reply = run(keys)?;
    let wrote = keys.events() != events;
    let mut changed = Vec::with_capacity(key_names.len());
    for (key, before) in key_names.into_iter().zip(before) {
        changed.push(Changed { key, before, after: Shape::of(keys, key, node)? });
    }
    let outcome = Outcome { arguments, reply: &reply, wrote, keys: changed };
    outcome.record(command, keys);
    Ok(reply)
}

/// Executes a call that is one part of a command, and records its effect on the key as the event `name`.
pub(crate) fn around_call(
    name: &str,
    key: &[u8],
    keys: &mut Keys<'_, '_>,
    node: &Host,
    run: impl FnOnce(&mut Keys<'_, '_>) -> Result<Reply, Failure>,
) -> Result<Reply, Failure> {
    let Some(event) = event(name).filter(|_| keys.takes_notes()) else { return run(keys) };
    let before = Shape::of(keys, key, node)?;
    let events = keys.events();
    let reply = run(keys)?;
    let changed = Changed { key, before, after: Shape::of(keys, key, node)? };
    let wrote = keys.events() != events;
    let exists = changed.after.kind.is_some();
    if changed.is_new() || (wrote && exists && matches!(event, "rename_to" | "copy_to")) {
        keys.note(key, "new");
    }
    if changed.is_gone() && event != "rename_from" {
        keys.note(key, "del");
    } else if wrote && (exists || event == "rename_from") {
        keys.note(key, event);
    }
    Ok(reply)
}

/// Executes the single write that a command consists of, and records its events.
///
/// # Errors
/// As [`Keys::write`].
pub(crate) fn around_write(
    key: &[u8],
    write: &Write,
    keys: &mut Keys<'_, '_>,
    node: &Host,
) -> Result<Written, Failure> {
    let before = Shape::of(keys, key, node)?;
    let written = keys.write(key, write)?;
    let changed = Changed { key, before, after: Shape::of(keys, key, node)? };
    if changed.is_new() {
        keys.note(key, "new");
    }
    if let Some(event) = event_of(write, &written, &changed) {
        keys.note(key, event);
    }
    if changed.is_gone() {
        keys.note(key, "del");
    }
    Ok(written)
}

fn event_of(write: &Write, written: &Written, changed: &Changed<'_>) -> Option<&'static str> {
    let put = |kind: CellKind| match kind {
        CellKind::Value => Some("set"),
        CellKind::Field => Some("hset"),
        CellKind::Score => Some("zadd"),
        _ => None,
    };
    match write {
        Write::Set(_) => Some("set"),
        Write::Put(kind, _) => put(*kind),
        Write::PutObserved(CellId { kind, .. }, ..) | Write::PutIfCurrent(CellId { kind, .. }, ..) => put(*kind),
        Write::Add(_) => (written.changed > 0).then_some("sadd"),
        Write::Increment(CellId { kind, .. }, _) | Write::IncrementBy(CellId { kind, .. }, _) => match kind {
            CellKind::Value => Some("incrby"),
            CellKind::Field => Some("hincrby"),
            _ => Some("zincr"),
        },
        Write::Remove(kind, _) => removal(*kind).filter(|_| written.changed > 0),
        Write::RemoveObserved(CellId { kind, .. }, _) => {
            removal(*kind).filter(|_| changed.after.cells < changed.before.cells)
        }
        Write::RemoveKey | Write::Clear | Write::ClearNamespace(_) | Write::Call(_) => None,
    }
}

/// Publishes the keyspace notifications of a write, once it has committed.
#[inline]
pub(crate) fn notify(keys: &mut Keys<'_, '_>, node: &Host) {
    if keys.takes_notes()
        && let notes = keys.take_notes()
        && !notes.is_empty()
    {
        on_commit(node, move |node| node.notifications.tell_all(&notes, node));
    }
}
