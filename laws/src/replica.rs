//! [`Replica`], through which a check drives a Rust type.

use crate::check::Check;
use crate::spec::Spec;

/// The command type of a replica.
pub type Command<R> = <<R as Replica>::Spec as Spec>::Command;
/// The value type of a replica.
pub type Value<R> = <<R as Replica>::Spec as Spec>::Value;

/// One replica of the type under test. [`Check`] is told what else it can do.
pub trait Replica: Sized + 'static {
    /// The specification: one of [`spec`](crate::spec), or your own.
    type Spec: Spec + Default;
    /// The operation or delta that an edit sends to the others; `()` for a state-based type.
    type Update;

    /// Creates an empty replica. The ids are 0 to 7, unless [`Check::replicas`] sets another number.
    fn new(id: u8) -> Self;

    /// Executes a command on this replica, and returns the update for the others.
    fn edit(&mut self, command: &Command<Self>) -> Self::Update;

    /// Returns the current value.
    fn read(&self) -> Value<Self>;

    /// Returns whether the replica would execute a command now. Others are skipped.
    fn accepts(&self, command: &Command<Self>) -> bool {
        let _ = command;
        true
    }

    /// Adds the capabilities that every check of this type has. The adapter of `crdt` declares those of a struct here.
    #[doc(hidden)]
    fn with_capabilities(check: Check<Self>) -> Check<Self> {
        check
    }
}

/// A type that [`check`](crate::check()) takes: a [`Replica`], or a struct with `#[derive(Crdt)]` that is `crdt::laws::Tested`.
#[diagnostic::on_unimplemented(
    note = "implement `laws::Replica`, or `crdt::laws::Tested` for a struct with `#[derive(Crdt)]`"
)]
pub trait Testable {
    /// The replica that holds it.
    type Replica: Replica;
}

impl<R: Replica> Testable for R {
    type Replica = R;
}
