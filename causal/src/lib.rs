//! Causality tracking for replicated data: dots, version vectors, causal contexts and DVV sets.
//!
//! To sync the data of an offline app, start with `ReplicatedMap`. The other types are its parts, for designs of your own.
//!
//! # Overview
//!
//! When two clients write the same key concurrently, ordering the writes by wall clock loses one of them. This crate
//! records which writes each writer had *seen* instead:
//!
//! - Each write has a unique name, a [`Dot`]: `(actor, counter)`.
//! - A writer passes the set of dots it has seen, its [`CausalContext`]. The write replaces exactly the values with
//!   those dots. Values that it does not replace remain as *siblings*.
//! - A replicated *place* (a key, field or member) is two sets: the live dots `L` with their values, and the context
//!   `C` of all dots seen there. A dot in `C` but not in `L` was replaced or removed. A dot outside `C` is new.
//! - Replicas merge without coordination, in any order and any number of times:
//!   `L = (L1 & L2) + (L1 - C2) + (L2 - C1)`, `C = C1 + C2`. A value stays if both sides have it, or if the side that
//!   lacks it has never seen it. Late messages cannot resurrect a value, and removals need no tombstones.
//!
//! ```
//! use causal::{CausalContext, Minter, Siblings};
//!
//! let (mut a, mut b) = (Minter::once("a"), Minter::once("b"));
//! let mut at_a: Siblings<&str, &str> = Siblings::new();
//! let mut at_b = at_a.clone();
//! at_a.update(&CausalContext::new(), &mut a, "milk")?;    // two writers who have not seen each other
//! at_b.update(&CausalContext::new(), &mut b, "bread")?;
//! at_a.sync(&at_b)?;
//! assert_eq!(at_a.values().copied().collect::<Vec<_>>(), ["milk", "bread"]);
//!
//! let seen = at_a.context().clone();                      // a writer who has seen both replaces both
//! at_a.update(&seen, &mut a, "milk,bread")?;
//! at_a.sync(&at_b)?;                                      // an old message resurrects nothing
//! assert_eq!(at_a.values().copied().collect::<Vec<_>>(), ["milk,bread"]);
//! # Ok::<(), Box<dyn core::error::Error>>(())
//! ```
//!
//! The other types build on this:
//!
//! - *Representations.* A context stores intervals of counters per actor ([`IntervalSet`]). A context without gaps is a
//!   [`VersionVector`], and a [`DvvSet`] keeps all siblings under one such vector. [`Versions`] picks the form that
//!   fits. [`Dvv`] is the papers' original form, with one clock per sibling. A [`NodeClock`] stores the context that
//!   all places on a node share.
//! - *Unique dots.* Correctness requires that a dot never names two writes. A [`Minter`] issues each dot once, across
//!   crashes and restored backups. A merge that finds two values under one dot fails with [`DoubleSpentDot`].
//! - *Ordering.* [`Causality`] is the result of comparing two states; a removal makes a state newer. A [`HybridClock`]
//!   can order concurrent events.
//! - *Encoding.* Contexts and sets have a canonical encoding. A client carries a context as an opaque `Token`.
//!
//! Operations are named as in the papers: `sync`, `context` (the papers' *join*), `discard`, `event`, `update`.
//!
//! `no_std` with `alloc`; no heap allocation for up to four actors without gaps and one sibling. Features: `token`
//! (default), `hmac` (sealed tokens), `serde` (also `ReplicatedMap`), `uuid`, `std` (random actors, and a lease in a file),
//! `sqlite` (the storage of a map in SQLite).
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(feature = "std")]
extern crate std;

#[cfg(all(doctest, feature = "sqlite"))]
#[doc = include_str!("../README.md")]
struct Readme;

mod actor;
mod actor_id;
mod actor_map;
mod causality;
mod codec;
mod context;
mod dot;
mod dot_fun;
pub mod dvv;
mod dvv_set;
#[cfg(all(feature = "std", any(unix, windows)))]
mod file_lease;
mod hlc;
mod incarnation;
mod interval_set;
#[cfg(feature = "serde")]
pub mod map;
mod minter;
mod node_clock;
#[cfg(feature = "std")]
mod owned_file;
#[cfg(feature = "serde")]
mod serde_form;
mod siblings;
#[cfg(feature = "token")]
mod token;
mod value;
mod version_vector;
mod versions;
mod watermarks;

pub use actor::{Actor, ActorBytes, MAX_TEXT_ACTOR_BYTES};
pub use actor_id::ActorId;
pub use causality::Causality;
pub use codec::{DecodeError, Reader, Reason};
pub use context::CausalContext;
pub use dot::{Dot, DoubleSpentDot, MAX_COUNTER};
pub use dot_fun::{DotFun, EventSet, JoinOutcome};
pub use dvv::Dvv;
pub use dvv_set::DvvSet;
#[cfg(all(feature = "std", any(unix, windows)))]
pub use file_lease::FileLease;
pub use hlc::{FarFuture, Hlc, HybridClock};
pub use incarnation::Incarnation;
pub use interval_set::{IntervalSet, Run};
#[cfg(feature = "serde")]
pub use map::ReplicatedMap;
pub use minter::{Lease, Leased, MintError, Minter, NoSuccessor, Once};
pub use node_clock::{NodeClock, Stripped};
#[cfg(feature = "std")]
pub use owned_file::{Loaded, OwnedFile};
pub use siblings::Siblings;
#[cfg(feature = "hmac")]
pub use token::Seal;
#[cfg(feature = "token")]
pub use token::{Token, TokenError};
pub use value::ValueBytes;
pub use version_vector::{Gap, VersionVector};
pub use versions::Versions;
pub use watermarks::{StableCut, Watermarks};
