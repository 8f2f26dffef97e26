//! Publishes the messages of a script or transaction only if it commits.

use std::cell::RefCell;

use crate::clients::pubsub::Topic;
use crate::node::Node;
use crate::node::budget::Budget;
use crate::resp::Reply;

/// Messages that a script or transaction has published and that wait for it to commit.
#[derive(Default)]
pub(crate) struct Uncommitted {
    messages: Vec<(Topic, Vec<u8>, Vec<u8>)>,
    bytes: usize,
}

/// Executes a call, and delivers the messages that it publishes only if it is not rolled back.
pub(crate) fn publishing_on_commit<T, E>(node: &Node, call: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    UNCOMMITTED.set(Some(Uncommitted::default()));
    let outcome = call();
    if let Some(uncommitted) = UNCOMMITTED.take().filter(|it| outcome.is_ok() && !it.messages.is_empty()) {
        on_commit(node, move |node| {
            for (topic, channel, payload) in uncommitted.messages {
                node.publish_everywhere(topic, &channel, &payload);
            }
        });
    }
    outcome
}

/// An effect of a write outside its keys.
pub(crate) type Effect = Box<dyn FnOnce(&Node) + Send>;

/// Runs an effect of a successful write: at once, or, in a job, when the worker has committed its result.
pub(crate) fn on_commit(node: &Node, effect: impl FnOnce(&Node) + Send + 'static) {
    match DEFERRED.take() {
        Some(mut effects) => {
            effects.push(Box::new(effect));
            DEFERRED.set(Some(effects));
        }
        None => effect(node),
    }
}

/// Runs a job, and returns its effects instead of running them.
pub(crate) fn deferring_effects<T>(job: impl FnOnce() -> T) -> (T, Vec<Effect>) {
    DEFERRED.set(Some(Vec::new()));
    (job(), DEFERRED.take().unwrap_or_default())
}

/// Publishes a client's message: at once, or when the running call commits. Gives the number of subscribers here.
///
/// # Errors
/// The call's messages are over `command-memory-bytes`.
pub(crate) fn publish(node: &Node, topic: Topic, channel: &[u8], payload: &[u8]) -> Result<usize, Reply> {
    UNCOMMITTED.with_borrow_mut(|uncommitted| {
        let Some(uncommitted) = uncommitted else { return Ok(node.publish_everywhere(topic, channel, payload)) };
        uncommitted.bytes += channel.len() + payload.len();
        Budget::of(node).charge(uncommitted.bytes)?;
        uncommitted.messages.push((topic, channel.to_vec(), payload.to_vec()));
        Ok(node.pubsub.receivers(topic, channel))
    })
}

thread_local! {
    /// Set while this worker executes a call.
    static UNCOMMITTED: RefCell<Option<Uncommitted>> = const { RefCell::new(None) };
    /// Set while this thread runs a job.
    static DEFERRED: RefCell<Option<Vec<Effect>>> = const { RefCell::new(None) };
}
