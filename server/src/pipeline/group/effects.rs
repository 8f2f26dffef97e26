//! Limits the effects of a call: its messages are published only if it commits, and without a majority its script cannot write.

use std::cell::{Cell, RefCell};

use crate::base::budget::Budget;
use crate::base::resp::Reply;
use crate::cluster::peer::news::Topic;
use crate::pipeline::Host;

/// Messages that a script or transaction has published and that wait for it to commit.
#[derive(Default)]
pub(crate) struct Uncommitted {
    messages: Vec<(Topic, Vec<u8>, Vec<u8>)>,
    bytes: usize,
}

/// Executes a call, and delivers the messages that it publishes only if it is not rolled back.
pub(crate) fn publishing_on_commit<T, E>(node: &Host, call: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    UNCOMMITTED.set(Some(Uncommitted::default()));
    let outcome = call();
    if let Some(uncommitted) = UNCOMMITTED.take().filter(|it| outcome.is_ok() && !it.messages.is_empty()) {
        on_commit(node, move |node| {
            for (topic, channel, payload) in uncommitted.messages {
                node.rooms.publish(topic, &channel, &payload, node);
            }
        });
    }
    outcome
}

/// An effect of a write outside its keys.
pub(crate) type Effect = Box<dyn FnOnce(&Host) + Send>;

/// Runs an effect of a successful write: at once, or, in a job, when the worker has committed its result.
pub(crate) fn on_commit(node: &Host, effect: impl FnOnce(&Host) + Send + 'static) {
    match DEFERRED.take() {
        Some(mut effects) => {
            effects.push(Box::new(effect));
            DEFERRED.set(Some(effects));
        }
        None => effect(node),
    }
}

/// Runs a job or a trial of decisions, and returns its effects instead of running them.
pub(crate) fn deferring_effects<T>(job: impl FnOnce() -> T) -> (T, Vec<Effect>) {
    DEFERRED.set(Some(Vec::new()));
    (job(), DEFERRED.take().unwrap_or_default())
}

/// Holds a client's message back until the running call commits. Returns `false` if no call runs.
///
/// # Errors
/// The call's messages are over `command-memory-bytes`.
pub(crate) fn hold_message(node: &Host, topic: Topic, channel: &[u8], payload: &[u8]) -> Result<bool, Reply> {
    UNCOMMITTED.with_borrow_mut(|uncommitted| {
        let Some(uncommitted) = uncommitted else { return Ok(false) };
        uncommitted.bytes += channel.len() + payload.len();
        Budget::of(node).charge(uncommitted.bytes)?;
        uncommitted.messages.push((topic, channel.to_vec(), payload.to_vec()));
        Ok(true)
    })
}

/// Executes a script that has no majority to decide with.
pub(crate) fn without_majority<T>(call: impl FnOnce() -> T) -> T {
    LACKS_MAJORITY.set(true);
    let outcome = call();
    LACKS_MAJORITY.set(false);
    outcome
}

pub(crate) fn lacks_majority() -> bool {
    LACKS_MAJORITY.get()
}

thread_local! {
    static LACKS_MAJORITY: Cell<bool> = const { Cell::new(false) };
    /// Set while this worker executes a call.
    static UNCOMMITTED: RefCell<Option<Uncommitted>> = const { RefCell::new(None) };
    /// Set while this thread runs a job.
    static DEFERRED: RefCell<Option<Vec<Effect>>> = const { RefCell::new(None) };
}
