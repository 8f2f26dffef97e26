//! Does a command's long computations, such as building a large reply, on another thread.
//!
//! The command continues with a step that asks nothing and then takes the result, so it composes like any other step. A
//! connection runs the work in the background first. Any other driver of steps runs it in place.

use std::cell::Cell;
use std::sync::{Arc, Mutex, PoisonError};

use crate::node::Node;
use crate::request::step::{Finish, Step};
use crate::resp::Reply;

/// The work on more cells or elements than this is done in the background.
pub(crate) const LARGE_CELLS: usize = 32_768;

/// Work that is done once.
pub(crate) struct Background(Mutex<Option<Box<dyn FnOnce() + Send>>>);

thread_local! {
    /// The work of the step that this thread has built last.
    static PENDING: Cell<Option<Arc<Background>>> = const { Cell::new(None) };
}

impl Background {
    /// Returns a step that continues with the result of `work`, which is done at once unless it `is_long`.
    pub(crate) fn then<T: Send + 'static>(
        is_long: bool,
        node: &Arc<Node>,
        work: impl FnOnce() -> T + Send + 'static,
        next: impl FnOnce(T, &Arc<Node>) -> Step + 'static,
    ) -> Step {
        if !is_long {
            return next(work(), node);
        }
        let (done, result) = std::sync::mpsc::channel();
        let background = Arc::new(Self(Mutex::new(Some(Box::new(move || drop(done.send(work())))))));
        PENDING.set(Some(Arc::clone(&background)));
        let finish: Finish = Box::new(move |_, node| {
            PENDING.take();
            background.run();
            result.recv().map_or_else(|_| Reply::error("ERR the command failed").into(), |it| next(it, node))
        });
        Step::Ask(Vec::new(), finish)
    }

    /// Returns a step that replies with the result of `work`.
    pub(crate) fn reply(is_long: bool, node: &Arc<Node>, work: impl FnOnce() -> Reply + Send + 'static) -> Step {
        Self::then(is_long, node, work, |reply, _| reply.into())
    }

    /// Takes the work of the step that was just built, if it has any.
    pub(crate) fn take() -> Option<Arc<Self>> {
        PENDING.take()
    }

    /// Does the work, unless it is done.
    pub(crate) fn run(&self) {
        let work = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        work.into_iter().for_each(|work| work());
    }
}
