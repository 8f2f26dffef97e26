//! Mints new dots and prevents a dot from naming two writes.
//!
//! An actor that loses track of its counter reuses dots. Three guards cover different causes:
//!
//! - *A crash loses the tail of a file.* Counters are used only within a lease that the host has made durable.
//! - *A backup is restored or a directory copied.* This rolls back the lease too. `FileLease` notices that. Other
//!   hosts that cannot rule it out take a new actor at every start: [`Minter::open_anew`], or [`Minter::once`] with a fresh UUID.
//! - *The rollback is detected later.* A history with a counter that the actor has not minted is
//!   [`MintError::Amnesia`], and the host switches to a new actor ([`Minter::renew`]). Dots reused before then are
//!   reported as a [`DoubleSpentDot`](crate::DoubleSpentDot) when both values meet in a merge.
//!
//! Riak's per-key actor epochs give the same guarantee, and the lease and block come from Riak. The dense forms
//! ([`DvvSet`](crate::DvvSet), [`dvv`](crate::dvv)) count their own dots, as in the papers. They must be as durable as
//! a lease, and only the last guard applies to them.

use core::convert::Infallible;
use core::fmt;

use crate::{Actor, Dot, EventSet, MAX_COUNTER};

/// Durable storage for a [`Minter`]'s actor and counter, provided by the host application.
///
/// Only one process may use a lease at a time; two would mint the same dots.
/// With the `std` feature, `FileLease` is one.
///
/// A lease in the app's database is restored with its backups, and then mints used dots again. Open it with
/// [`Minter::open_anew`], or use a `ReplicatedMap`, which needs no lease.
pub trait Lease<A> {
    /// The storage error.
    type Error;

    /// Returns the actor and the greatest counter that may already be in use.
    ///
    /// If nothing is stored yet, it must create a never-used actor and store it with `through` 0 before returning.
    ///
    /// # Errors
    /// A storage error. No dot is minted.
    fn load(&mut self) -> Result<Leased<A>, Self::Error>;

    /// Reserves the counters up to `through`. The reservation must be durable before this returns.
    ///
    /// # Errors
    /// A storage error. No dot of the new block is used.
    fn extend(&mut self, through: u64) -> Result<(), Self::Error>;

    /// Replaces the actor with a never-used one and resets the counter. The change must be durable before this returns.
    ///
    /// # Errors
    /// A storage error. The minter keeps its actor.
    fn renew(&mut self) -> Result<A, Self::Error>;

    /// Is told each counter that is minted. A lease that stores the last one when it is dropped leaves no gap in clocks.
    fn note_minted(&mut self, counter: u64) {
        let _ = counter;
    }
}

/// The state that a [`Lease`] stores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leased<A> {
    /// The actor that mints.
    pub actor: A,
    /// Counters up to this one may be in use.
    pub through: u64,
}

/// The in-memory lease of an actor that lasts for one process. See [`Minter::once`].
#[derive(Clone, Copy, Debug)]
pub struct Once<A>(A);

impl<A: Actor> Lease<A> for Once<A> {
    type Error = NoSuccessor;

    fn load(&mut self) -> Result<Leased<A>, NoSuccessor> {
        Ok(Leased { actor: self.0.clone(), through: 0 })
    }

    fn extend(&mut self, _through: u64) -> Result<(), NoSuccessor> {
        Ok(())
    }

    fn renew(&mut self) -> Result<A, NoSuccessor> {
        Err(NoSuccessor)
    }
}

/// The error for renewing a [`Once`] lease, which has no next actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoSuccessor;

impl fmt::Display for NoSuccessor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a Minter::once actor cannot be renewed: create a minter with a new actor")
    }
}

impl core::error::Error for NoSuccessor {}

/// Issues each dot of one actor once. It is not `Clone`, because two copies would mint the same dots.
#[derive(Debug)]
pub struct Minter<A, L> {
    actor: A,
    minted: u64,
    through: u64,
    block: u64,
    lease: L,
}

impl<A: Actor> Minter<A, Once<A>> {
    /// Creates a minter that counts from 1 and stores nothing.
    ///
    /// `actor` must never be used before or after it: pass a fresh UUID for each process, or a name in a test.
    #[must_use]
    pub fn once(actor: A) -> Self {
        Self { actor: actor.clone(), minted: 0, through: MAX_COUNTER, block: 1, lease: Once(actor) }
    }
}

impl<A: Actor, L: Lease<A>> Minter<A, L> {
    /// The default number of dots leased at once; see [`Self::with_block`]. A crash leaves at most this many unused, as
    /// one gap that takes a few bytes in every clock. An app that is usually killed, as on a phone, should use a block of 1.
    pub const DEFAULT_BLOCK: u64 = 1_000;

    /// Opens a minter that continues after the last leased counter.
    ///
    /// # Errors
    /// The lease's storage error.
    pub fn open(mut lease: L) -> Result<Self, L::Error> {
        let Leased { actor, through } = lease.load()?;
        Ok(Self { actor, minted: through, through, block: Self::DEFAULT_BLOCK, lease })
    }

    /// Opens a minter and switches to a new actor, for hosts whose storage may be restored or copied.
    ///
    /// This is safe only if [`Lease::renew`] returns an actor that no copy can have used: a fresh UUID, not a number
    /// incremented from storage.
    ///
    /// # Errors
    /// The lease's storage error.
    pub fn open_anew(lease: L) -> Result<Self, L::Error> {
        let mut minter = Self::open(lease)?;
        minter.renew()?;
        Ok(minter)
    }

    /// Sets the number of dots leased at once (at least one). Larger blocks mean fewer calls to [`Lease::extend`].
    #[must_use]
    pub fn with_block(mut self, dots: u64) -> Self {
        self.block = dots.max(1);
        self
    }

    /// Returns the current actor.
    #[must_use]
    pub fn actor(&self) -> &A {
        &self.actor
    }

    /// Returns the greatest counter minted, or possibly minted before this minter was opened.
    #[must_use]
    pub fn minted(&self) -> u64 {
        self.minted
    }

    /// Checks a received history for dots of this actor that the minter has not issued.
    ///
    /// Call it on every merged state before the next write: [`Siblings::update`] checks only its own place and the
    /// writer's context.
    ///
    /// [`Siblings::update`]: crate::Siblings::update
    ///
    /// # Errors
    /// [`MintError::Amnesia`] if there is such a dot. Call [`Self::renew`] before the next write.
    pub fn witness(&self, seen: &(impl EventSet<A> + ?Sized)) -> Result<(), MintError<A, L::Error>> {
        match seen.max(&self.actor) {
            seen if seen > self.minted => {
                Err(MintError::Amnesia { actor: self.actor.clone(), seen, minted: self.minted })
            }
            _ => Ok(()),
        }
    }

    /// Returns a new, unique dot.
    ///
    /// # Errors
    /// [`MintError::Lease`] if a new block cannot be leased; [`MintError::Exhausted`] at [`MAX_COUNTER`].
    pub fn mint(&mut self) -> Result<Dot<A>, MintError<A, L::Error>> {
        if self.minted >= MAX_COUNTER {
            return Err(MintError::Exhausted { actor: self.actor.clone() });
        }
        if self.minted >= self.through {
            let through = self.minted.saturating_add(self.block).min(MAX_COUNTER);
            self.lease.extend(through).map_err(MintError::Lease)?;
            self.through = through;
        }
        self.minted += 1;
        self.lease.note_minted(self.minted);
        Ok(Dot { actor: self.actor.clone(), counter: self.minted })
    }

    /// Switches to a never-used actor.
    ///
    /// # Errors
    /// The lease's storage error.
    pub fn renew(&mut self) -> Result<(), L::Error> {
        self.actor = self.lease.renew()?;
        (self.minted, self.through) = (0, 0);
        Ok(())
    }
}

/// An error from minting a dot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MintError<A, E = Infallible> {
    /// A history contains dots of this actor that the actor has no record of minting.
    ///
    /// The actor was restored from a copy, lost its latest writes, or is in use twice. Switch to a new actor with
    /// [`Minter::renew`].
    Amnesia {
        /// The affected actor.
        actor: A,
        /// The actor's greatest counter in the history.
        seen: u64,
        /// The greatest counter that the actor has a record of.
        minted: u64,
    },
    /// The actor has used every counter up to [`MAX_COUNTER`].
    Exhausted {
        /// The affected actor.
        actor: A,
    },
    /// The host could not make the lease durable.
    Lease(E),
}

impl<A: fmt::Debug, E: fmt::Display> fmt::Display for MintError<A, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MintError::Amnesia { actor, seen, minted } => write!(
                f,
                "actor {actor:?} has minted up to counter {minted}, but a history contains {seen}: it was restored from a copy, lost its latest writes or is in use twice; start a new incarnation"
            ),
            MintError::Exhausted { actor } => {
                write!(f, "{actor:?} has used all counters up to 2^62 - 1; start a new incarnation")
            }
            MintError::Lease(why) => write!(f, "cannot lease new dots: {why}"),
        }
    }
}

impl<A: fmt::Debug, E: core::error::Error + 'static> core::error::Error for MintError<A, E> {
    fn source(&self) -> Option<&(dyn core::error::Error + 'static)> {
        match self {
            MintError::Lease(why) => Some(why),
            MintError::Amnesia { .. } | MintError::Exhausted { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Lease, Leased, MintError, Minter};
    use crate::{CausalContext, Dot, Incarnation, MAX_COUNTER};
    use alloc::rc::Rc;
    use core::cell::RefCell;

    type Node = Incarnation<&'static str>;

    #[derive(Clone)]
    struct Disk(Rc<RefCell<Leased<Node>>>);

    impl Disk {
        fn new(through: u64) -> Self {
            Self(Rc::new(RefCell::new(Leased { actor: Incarnation { node: "n", number: 1 }, through })))
        }
        fn copy(&self) -> Self {
            Self(Rc::new(RefCell::new(self.0.borrow().clone())))
        }
    }

    impl Lease<Node> for Disk {
        type Error = &'static str;
        fn load(&mut self) -> Result<Leased<Node>, &'static str> {
            Ok(self.0.borrow().clone())
        }
        fn extend(&mut self, through: u64) -> Result<(), &'static str> {
            self.0.borrow_mut().through = through;
            Ok(())
        }
        fn renew(&mut self) -> Result<Node, &'static str> {
            let actor = self.0.borrow().actor.next().ok_or("no more lives")?;
            *self.0.borrow_mut() = Leased { actor, through: 0 };
            Ok(actor)
        }
    }

    #[test]
    fn restart_after_a_crash_skips_the_leased_block_and_reuses_no_dot() {
        let disk = Disk::new(0);
        let mut minter = Minter::open(disk.clone()).unwrap().with_block(10);
        let before: CausalContext<Node> = (0..13).map(|_| minter.mint().unwrap()).collect();
        drop(minter);
        let mut minter = Minter::open(disk).unwrap();
        let dot = minter.mint().unwrap();
        assert_eq!(dot.counter, 21);
        assert!(!before.contains(&dot));
    }

    #[test]
    fn restored_backup_reports_amnesia_and_renews_to_a_new_incarnation() {
        let disk = Disk::new(0);
        let backup = disk.copy();
        let mut minter = Minter::open(disk).unwrap();
        let seen: CausalContext<Node> = (0..3).map(|_| minter.mint().unwrap()).collect();
        let mut restored = Minter::open(backup).unwrap();
        let actor = *restored.actor();
        assert_eq!(restored.witness(&seen), Err(MintError::Amnesia { actor, seen: 3, minted: 0 }));
        restored.renew().unwrap();
        restored.witness(&seen).unwrap();
        assert_eq!(restored.mint().unwrap(), Dot::new(Incarnation { node: "n", number: 2 }, 1));
    }

    #[test]
    fn open_anew_starts_a_new_incarnation() {
        let disk = Disk::new(0);
        let mut minter = Minter::open_anew(disk).unwrap();
        assert_eq!(minter.mint().unwrap(), Dot::new(Incarnation { node: "n", number: 2 }, 1));
    }

    #[test]
    fn mint_past_the_max_counter_fails_instead_of_wrapping() {
        let mut minter = Minter::open(Disk::new(MAX_COUNTER - 1)).unwrap();
        assert_eq!(minter.mint().unwrap().counter, MAX_COUNTER);
        assert!(matches!(minter.mint(), Err(MintError::Exhausted { .. })));
        let mut beyond = Minter::open(Disk::new(u64::MAX)).unwrap();
        assert!(matches!(beyond.mint(), Err(MintError::Exhausted { .. })));
    }

    #[test]
    fn mint_fails_when_the_lease_cannot_be_stored() {
        struct Full;
        impl Lease<u8> for Full {
            type Error = &'static str;
            fn load(&mut self) -> Result<Leased<u8>, &'static str> {
                Ok(Leased { actor: 1, through: 0 })
            }
            fn extend(&mut self, _: u64) -> Result<(), &'static str> {
                Err("the disk is full")
            }
            fn renew(&mut self) -> Result<u8, &'static str> {
                Err("the disk is full")
            }
        }
        let mut minter = Minter::open(Full).unwrap();
        assert_eq!(minter.mint(), Err(MintError::Lease("the disk is full")));
        assert_eq!((minter.minted(), minter.renew()), (0, Err("the disk is full")));
    }
}
