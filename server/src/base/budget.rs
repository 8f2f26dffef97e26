//! The memory budget of one command (`command-memory-bytes`), charged while its reply is built.
//!
//! A replica charges what each request reads as it loads it ([`replica::Settings::request_bytes`]). A command may send
//! many requests, to several workers and nodes: [`Budget`] adds their answers up as they arrive, refuses the requests
//! that have not started once it is spent, and checks the finished reply, which may repeat a value many times.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use replica::{Answer, Failure};

use crate::base::BaseState;
use crate::base::resp::Reply;

/// The remaining memory budget of one command.
#[derive(Debug)]
pub(crate) struct Budget {
    limit: usize,
    spent: AtomicUsize,
    /// The part of `spent` that is pages of keys. Commands filter these, and drop them before their next round.
    page_bytes: AtomicUsize,
    has_written: AtomicBool,
}

impl Budget {
    pub(crate) fn of(node: &BaseState) -> Self {
        Self::new(limit(node))
    }

    /// Returns the budget of a command that has written.
    pub(crate) fn after_write(node: &BaseState) -> Self {
        Self { has_written: AtomicBool::new(true), ..Self::of(node) }
    }

    fn new(limit: usize) -> Self {
        Self { limit, spent: AtomicUsize::new(0), page_bytes: AtomicUsize::new(0), has_written: AtomicBool::new(false) }
    }

    /// The budget for the command's next round of requests.
    pub(crate) fn next_round(&self) -> Self {
        let spent = AtomicUsize::new(self.spent.load(Relaxed) - self.page_bytes.load(Relaxed));
        Self { spent, has_written: AtomicBool::new(self.has_written.load(Relaxed)), ..Self::new(self.limit) }
    }

    fn is_spent(&self) -> bool {
        self.spent.load(Relaxed) > self.limit
    }

    /// The answer for a request that must not start because the budget is spent.
    pub(crate) fn refusal(&self) -> Option<Answer> {
        self.is_spent().then_some(Answer::Failed(Failure::TooMuch { limit_bytes: self.limit as u64 }))
    }

    /// Charges bytes that a command is about to allocate.
    pub(crate) fn charge(&self, bytes: usize) -> Result<(), Reply> {
        self.spent.fetch_add(bytes, Relaxed);
        if self.is_spent() { Err(Reply::error(over_budget_error(self.limit as u64))) } else { Ok(()) }
    }

    /// Charges an answer. That of a read is dropped and replaced by a failure if it does not fit.
    pub(crate) fn admit(&self, answer: Answer) -> Answer {
        let bytes = answer.size_bytes();
        self.spent.fetch_add(bytes, Relaxed);
        match answer {
            // It was executed, and its reply may hold popped elements.
            Answer::Written(_) => {
                self.has_written.store(true, Relaxed);
                answer
            }
            Answer::Page(..) => {
                self.page_bytes.fetch_add(bytes, Relaxed);
                self.refusal().unwrap_or(answer)
            }
            Answer::Failed(_) => answer,
            _ => self.refusal().unwrap_or(answer),
        }
    }

    /// The finished reply, or an error if it is over the limit. That of a write was checked before the write committed.
    #[inline]
    pub(crate) fn finish(&self, reply: Reply) -> Reply {
        match self.has_written.load(Relaxed) || reply.size_bytes() <= self.limit {
            true => reply,
            false => Reply::error(over_budget_error(self.limit as u64)),
        }
    }

    /// Collects the parts of a reply, charging each.
    pub(crate) fn collect<T>(
        &self,
        parts: impl Iterator<Item = T>,
        size_bytes: impl Fn(&T) -> usize,
    ) -> Result<Vec<T>, Reply> {
        parts.map(|part| self.charge(size_bytes(&part)).map(|()| part)).collect()
    }
}

/// The value of `command-memory-bytes`.
pub(crate) fn limit(node: &BaseState) -> usize {
    usize::try_from(node.config.command_bytes.get()).unwrap_or(usize::MAX)
}

/// The error for a command that is over its budget.
pub(crate) fn over_budget_error(limit_bytes: u64) -> String {
    format!(
        "ERR the command needs more than {limit_bytes} bytes: ask for less at once (CONFIG SET command-memory-bytes raises a command's limit); nothing was changed"
    )
}

#[cfg(test)]
mod tests {
    use replica::{CellKind, Found, Receipt, Written};

    use super::*;

    fn found(bytes: usize) -> Answer {
        Answer::Found(Found { said: vec![0; bytes].into(), ..Found::default() })
    }

    fn written(bytes: usize) -> Answer {
        Answer::Written(Written { said: vec![0; bytes].into(), ..Written::default() })
    }

    #[test]
    fn budget_accumulates_answers_across_rounds_but_releases_key_pages() {
        let page = || Answer::Page(vec![(vec![0; 50].into(), CellKind::Value)], None, Receipt::default());
        let mut budget = Budget::new(100);
        for _ in 0..3 {
            assert_eq!(budget.admit(page()), page());
            budget = budget.next_round();
        }
        assert_eq!(budget.admit(found(60)), found(60));
        let budget = budget.next_round();
        assert_eq!(budget.refusal(), None);
        assert_eq!(budget.admit(found(60)), Answer::Failed(Failure::TooMuch { limit_bytes: 100 }));
        assert!(budget.refusal().is_some());
    }

    #[test]
    fn write_reply_is_kept_even_over_budget() {
        let budget = Budget::new(100);
        assert_eq!(budget.admit(written(150)), written(150));
        assert_eq!(budget.finish(Reply::bulk(vec![0; 150])), Reply::bulk(vec![0; 150]));
        assert_eq!(budget.admit(written(1)), written(1));
    }
}
