//! Delta-state CRDTs: registers, flags, counters, sets, maps, documents, logs, sequences and text.
//!
//! Every type except the plain lattices is a *dot store*, a structure of live dots with payloads, under one causal
//! context that holds every dot seen. All share one merge rule: a dot survives if both sides have it, or if the side
//! that lacks it has never seen it ([`causal::DotFun::join`]). Types differ in which dots their operations add and
//! replace, and in how they read live dots as a value. A *place* is one position in an object, such as the value under
//! a key or a field of a struct.
//!
//! A [`Replica`] edits an object in memory. [`Stored`] and [`StoredLattice`] run the same code on an object in ordered
//! storage. The nodes of a cluster store every type as cells of one payload, [`Entry`], which [`reading`] interprets.
//!
//! ```
//! use causal::Minter;
//! use crdt::{AwSet, Replica};
//! let [mut a, mut b] = ["a", "b"].map(|name| Replica::<AwSet<&str, &str>>::new(Minter::once(name)));
//! b.apply(&a.edit(|set| set.add("x"))?)?;
//! let removal = b.edit(|set| set.remove("x"))?;
//! let again = a.edit(|set| set.add("x"))?;           // has not seen the removal: the add wins
//! a.apply(&removal)?;
//! b.apply(&again)?;
//! assert_eq!(a.state(), b.state());
//! assert!(a.contains("x"));
//! # Ok::<(), crdt::Error<&str>>(())
//! ```
//!
//! # Types
//!
//! | Type | Rule for concurrent updates |
//! |---|---|
//! | [`MvRegister`] | keeps all concurrent writes as siblings |
//! | [`LwwRegister`] | greatest hybrid clock wins, then greatest actor |
//! | [`MaxRegister`], [`MinRegister`] | greatest value wins; smallest value wins |
//! | [`EwFlag`], [`DwFlag`] | enable wins; disable wins |
//! | [`AwSet`], [`RwSet`], [`LwwSet`] | add wins; remove wins; later timestamp wins |
//! | [`GCounter`], [`PnCounter`], [`GSet`] | sum of per-actor totals, or union; cannot be reset or nested in maps |
//! | [`BoundedCounter`] | never below zero: a decrement spends rights, which actors can transfer |
//! | [`Counter`] | exact sum of the increments that no visible reset has seen |
//! | [`Hll`] | union |
//! | [`ZSet`] | each score is a [`Num`]; rank in O(log n) |
//! | [`Num`] | the last value set, plus the increments it has not seen |
//! | [`AwMap`], nested to any depth | removal resets what it has seen; concurrent updates keep only their own effect |
//! | [`Document`] | dynamically typed; concurrent writes of different types are all kept |
//! | [`Log`] | ordered by clock, then actor; a cursor misses no entry |
//! | [`Seq`], [`Text`] | an element stays between its neighbours; concurrent runs do not interleave |
//! | [`Expiring`] | latest expiry time wins; no expiry wins over all |
//!
//! # Layers
//!
//! The source has these layers, from the bottom up. Their public items are exported at the crate root, except those of
//! `laws` and of [`rules`].
//!
//! | Layer | Contents |
//! |---|---|
//! | `cell` | the entries that a cluster node stores under dots, and the rules for reading them |
//! | `kernel` | dot stores, states, deltas, edits and replicas |
//! | `bytes` | the canonical binary encoding |
//! | `sequence` | sequences and text, and the rope that indexes them |
//! | `stored` | objects in ordered storage, one record per place |
//! | `types` | registers, flags, counters, sets, maps, logs and documents |
//! | `laws` | a property-testing harness for these types and your own (feature `laws`) |
#![forbid(unsafe_code)]

#[cfg(all(doctest, feature = "laws", feature = "token"))]
#[doc = include_str!("../README.md")]
struct Readme;

mod bytes;
mod cell;
mod error;
mod kernel;
#[cfg(feature = "laws")]
pub mod laws;
mod sequence;
#[cfg(feature = "serde")]
mod serde_form;
mod small_map;
mod stored;
#[cfg(feature = "token")]
mod token;
mod types;

pub use bytes::{
    ItemBytes, KeyBytes, LatticeBytes, PayloadBytes, Place, StoreBytes, StoreReader, StoreWriter, Visit, Wanted,
};
pub use causal;
pub use causal::Hlc;
pub use cell::decimal::{Decimal, NotADecimal};
pub use cell::entry::{Content, Entry};
pub use cell::rules::{self, reading};
pub use cell::tally::{Mark, Seen, Tallies, Tally};
pub use error::MAX_DEPTH;
pub use error::{Error, Shortage};
pub use kernel::edit::Edit;
pub use kernel::lattice::Entries;
pub use kernel::lattice::Lattice;
pub use kernel::replica::Replica;
pub use kernel::state::{Delta, Digest, State};
pub use kernel::store::{DotMap, DotSet, DotStore, Payload};
pub use sequence::seq::{Seq, Text};
pub use stored::lattice::StoredLattice;
pub use stored::{Batch, Records, Stored};
pub use types::boxed::Boxed;
pub use types::counter::{Contribution, Counter, Num};
pub use types::document::{Document, Scalar};
pub use types::expiry::{Deadline, Expiring};
pub use types::flag::{DwFlag, EwFlag};
pub use types::hll::Hll;
pub use types::lattice::{BoundedCounter, GCounter, GSet, Owner, PnCounter};
pub use types::log::{Cursor, Log};
pub use types::map::AwMap;
pub use types::register::{Held, LwwRegister, MaxRegister, MinRegister, MvRegister, Stamped};
pub use types::set::{AwSet, LwwSet, RwSet};
pub use types::zset::ZSet;
