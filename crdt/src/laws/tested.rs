//! [`Tested`], which puts an app's type under the harness of the crate `laws`.

use ::laws::{Check, Delivery, Spec};
use causal::ActorId;

use super::state::check_state_briefly;
use crate::durable::minter;
use crate::{Delta, Edit, Error, Replica, State, StoreBytes};

/// The commands and the value of a type under test, such as a struct with `#[derive(Crdt)]`. The [module](super) has an example.
///
/// [`laws::check`](::laws::check()) then takes the struct, and needs no capability. Deltas are encoded, joined, reordered and
/// repeated, and states are merged. Replicas restart, crash and have wrong clocks. After each step a state must be the join of
/// its parts, and equal states must have equal bytes.
///
/// Unoptimized, a large struct takes minutes for the default number of [runs](Check::runs). Set `opt-level = 1` under `[profile.test]`.
pub trait Tested: StoreBytes<Actor = ActorId> + 'static {
    /// The specification: one of [`laws::spec`](::laws::spec), or your own. With `FromArbitrary`, replicas need only converge.
    type Spec: Spec + Default;

    /// Executes a command.
    ///
    /// # Errors
    /// The operation's error. The command is then skipped.
    fn edit(edit: &mut Edit<'_, Self>, command: &<Self::Spec as Spec>::Command) -> Result<(), Error<ActorId>>;

    /// Returns the current value.
    fn read(&self) -> <Self::Spec as Spec>::Value;

    /// Returns the narrower check of release 0.6.0, which starts from [`Check::new`].
    fn laws() -> Check<TestedReplica<Self>> {
        ::laws::Replica::with_capabilities(Check::new())
    }
}

/// Lets `laws::check` take a derived struct, if it is [`Tested`]. The orphan rule forbids one implementation for them all.
#[doc(hidden)]
#[macro_export]
macro_rules! __testable {
    ([$($parameters:tt)*] [$type:ty] [$($bounds:tt)*]) => {
        // The unused lifetime defers the bound. Otherwise a struct that is not `Tested` would not compile.
        #[automatically_derived]
        impl $($parameters)* $crate::laws::Testable for $type
        where
            $($bounds)*
            for<'deferred> $type: $crate::laws::Tested,
        {
            type Replica = $crate::laws::TestedReplica<Self>;
        }
    };
}

/// A replica of a [`Tested`] type. It dereferences to the type, for an [invariant](Check::invariant).
///
/// A type without `#[derive(Crdt)]` is checked as `laws::check::<TestedReplica<MyType>>()`.
pub struct TestedReplica<S: Tested> {
    state: State<S>,
    actor: ActorId,
    wall_ms: u64,
}

struct Saved {
    snapshot: Vec<u8>,
    actor: ActorId,
}

fn actor(id: u8, incarnation: u8) -> ActorId {
    ActorId(u64::from_be_bytes([0, 0, 0, 0, 0, 1, id, incarnation]))
}

fn decode<S: Tested>(delta: &[u8]) -> Delta<S> {
    Delta::from_bytes(delta).expect("an encoded delta must decode")
}

#[expect(clippy::ptr_arg, reason = "the harness passes references to updates")]
fn join<S: Tested>(first: &Vec<u8>, second: &Vec<u8>) -> Vec<u8> {
    let mut both = decode::<S>(first);
    both.group(&decode(second)).expect("a dot must not have two payloads");
    both.to_bytes()
}

impl<S: Tested> TestedReplica<S> {
    fn bytes(&self) -> Vec<u8> {
        self.state.to_bytes()
    }

    #[expect(clippy::ptr_arg, reason = "the harness passes references to updates")]
    fn apply(&mut self, delta: &Vec<u8>) {
        self.state.apply(&decode(delta)).expect("a dot must not have two payloads");
    }

    #[expect(clippy::ptr_arg, reason = "the harness passes references to states")]
    fn merge(&mut self, state: &Vec<u8>) {
        let state = State::from_bytes(state).expect("an encoded state must decode");
        self.state.merge(&state).expect("a dot must not have two payloads");
    }

    fn save(&self) -> Saved {
        Saved { snapshot: self.state.to_snapshot(), actor: self.actor }
    }

    fn load(actor: ActorId, saved: &Saved) -> Self {
        Self { state: State::from_snapshot(&saved.snapshot).expect("a saved state must load"), actor, wall_ms: 0 }
    }

    /// Executes a command on a copy of the state, and returns that copy with the delta.
    fn try_edit(&self, command: &<S::Spec as Spec>::Command) -> Result<(State<S>, Delta<S>), Error<ActorId>> {
        let minter = minter(self.actor, &self.state);
        let mut replica = Replica::recover(self.state.clone(), minter).expect("the lease covers the state");
        let (delta, ()) = replica.try_edit(self.wall_ms, |edit| S::edit(edit, command))?;
        Ok((replica.state().clone(), delta))
    }
}

impl<S: Tested> ::laws::Replica for TestedReplica<S> {
    type Spec = S::Spec;
    type Update = Vec<u8>;

    fn new(id: u8) -> Self {
        Self { state: State::new(), actor: actor(id, 0), wall_ms: 0 }
    }

    fn accepts(&self, command: &::laws::Command<Self>) -> bool {
        self.try_edit(command).is_ok()
    }

    fn edit(&mut self, command: &::laws::Command<Self>) -> Vec<u8> {
        let (state, delta) = self.try_edit(command).expect("an edit must depend only on the state and the command");
        self.state = state;
        delta.to_bytes()
    }

    fn read(&self) -> ::laws::Value<Self> {
        <S as Tested>::read(&self.state)
    }

    fn with_capabilities(check: Check<Self>) -> Check<Self> {
        check
            .updates(Delivery::AnyOrder, Self::apply)
            .joined_updates(join::<S>)
            .sent_states(Self::bytes, Self::merge)
            .saving(Self::save, |_, saved| Self::load(saved.actor, &saved))
            .crashes(Self::save, |id, incarnation, saved| Self::load(actor(id, incarnation), saved))
            .skewed_clocks(|replica, wall_ms| replica.wall_ms = wall_ms)
            .invariant(|replica| check_state_briefly(&replica.state))
            .equal_states(Self::bytes)
    }
}

impl<S: Tested> std::ops::Deref for TestedReplica<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.state
    }
}

impl<S: Tested> std::fmt::Debug for TestedReplica<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TestedReplica").field("actor", &self.actor).finish_non_exhaustive()
    }
}
