//! Builds a large reply on another thread.
//!
//! The command continues with a step that asks nothing and then takes the reply, so it composes like any other step. A
//! connection runs the work in the background first. Any other driver of steps runs it in place.

use std::cell::Cell;
use std::sync::{Arc, Mutex, PoisonError};

use crate::request::step::Step;
use crate::resp::Reply;

type Work = Box<dyn FnOnce() -> Reply + Send>;

/// Work for a reply, or the reply.
pub(crate) struct Background(Mutex<(Option<Work>, Option<Reply>)>);

thread_local! {
    /// The work of the step that this thread has built last.
    static LATEST: Cell<Option<Arc<Background>>> = const { Cell::new(None) };
}

impl Background {
    /// Returns a step that replies with the result of `work`.
    pub(crate) fn step(work: impl FnOnce() -> Reply + Send + 'static) -> Step {
        let background = Arc::new(Self(Mutex::new((Some(Box::new(work)), None))));
        LATEST.set(Some(Arc::clone(&background)));
        Step::Ask(
            Vec::new(),
            Box::new(move |_, _| {
                LATEST.take();
                background.run();
                let (_, reply) = &mut *background.0.lock().unwrap_or_else(PoisonError::into_inner);
                reply.take().unwrap_or(Reply::Null).into()
            }),
        )
    }

    /// Takes the work of the step that was just built, if it has any.
    pub(crate) fn take() -> Option<Arc<Self>> {
        LATEST.take()
    }

    /// Does the work, unless it is done.
    pub(crate) fn run(&self) {
        let (work, reply) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(work) = work.take() {
            *reply = Some(work());
        }
    }
}
