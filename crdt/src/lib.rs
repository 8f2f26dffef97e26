//! Delta-state CRDTs: registers, flags, counters, sets, maps, documents, logs, sequences and text.
//!
//! Every type except the plain lattices is a *dot store*, a structure of live dots with payloads, under one causal
//! context that holds every dot seen. All share one merge rule: a dot survives if both sides have it, or if the side
//! that lacks it has never seen it ([`causal::DotFun::join`]). Types differ in which dots their operations add and
//! replace, and in how they read live dots as a value. A *place* is one position in an object, such as the value under
//! a key or a field of a struct.
//!
//! An app opens a [`Durable`] replica of its type, and connects replicas with a [`SyncSession`]. Below that, a [`Replica`]
//! edits an object in memory, and [`Stored`] and [`StoredLattice`] run the same code on an object in ordered storage. The
//! nodes of a cluster store every type as cells of one payload, [`Entry`], which [`reading`] interprets.
//!
//! ```
//! use crdt::prelude::*;
//! # let folder = tempfile::tempdir()?;
//! # let (here, there) = (folder.path().join("a"), folder.path().join("b"));
//! let (mut a, mut b) = (Durable::<AwSet<String>>::open(here)?, Durable::<AwSet<String>>::open(there)?);
//! a.edit(|set| set.add("x"))?;
//! sync(&mut a, &mut b)?;
//! b.edit(|set| set.remove("x"))?;
//! a.edit(|set| set.add("x"))?;                       // has not seen the removal: the add wins
//! sync(&mut a, &mut b)?;
//! assert!(a.contains("x") && b.contains("x"));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The examples of single types use [`Replica`] with names as actors, which is safe only in tests.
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
//! | `Json` (feature `json`) | objects and arrays merge; of other writes the latest wins, and all are kept |
//! | [`List`] | elements are any type; the latest move wins; a removal wins over moves and edits |
//! | [`Log`] | ordered by clock, then actor; a cursor misses no entry |
//! | [`Seq`], [`Text`] | an element stays between its neighbours; concurrent runs do not interleave |
//! | [`Expiring`] | latest expiry time wins; no expiry wins over all |
//!
//! # Layers
//!
//! The source has these layers, from the bottom up. Their public items are exported at the crate root, except those of
//! `hub`, `laws` and [`rules`].
//!
//! | Layer | Contents |
//! |---|---|
//! | `cell` | the entries that a cluster node stores under dots, and the rules for reading them |
//! | `kernel` | dot stores, states, deltas, edits and replicas |
//! | `bytes` | the canonical binary encoding |
//! | `sync` | the sync protocol |
//! | `sequence` | sequences and text, and the rope that indexes them |
//! | `stored` | objects in ordered storage, one record per place |
//! | `types` | registers, flags, counters, sets, maps, logs and documents |
//! | `durable` | the replica with its own identity and storage |
//! | `hub` | JSON documents that devices sync through a cluster (feature `hub`) |
//! | `laws` | a property-testing harness for these types and your own (feature `laws`) |
#![forbid(unsafe_code)]

#[cfg(all(doctest, feature = "derive", feature = "json", feature = "laws", feature = "token"))]
#[doc = include_str!("../README.md")]
struct Readme;

mod bytes;
mod cell;
mod durable;
mod error;
#[cfg(feature = "hub")]
pub mod hub;
mod kernel;
#[cfg(feature = "laws")]
pub mod laws;
pub mod prelude;
mod sequence;
#[cfg(feature = "serde")]
mod serde_form;
mod small_map;
mod stored;
mod sync;
#[cfg(feature = "token")]
mod token;
mod types;

pub use bytes::change::{ChangeEvent, ChangeKind, PathSegment, TextOffset};
pub use bytes::patch::Patch;
#[cfg(feature = "serde-values")]
pub use bytes::values::serde_value::{Serde, Unserializable};
pub use bytes::{
    ItemBytes, KeyBytes, LatticeBytes, PayloadBytes, Place, StoreBytes, StoreReader, StoreWriter, Visit, Wanted,
};
pub use causal;
pub use causal::{ActorId, Hlc, Loaded};
pub use cell::decimal::{Decimal, NotADecimal};
pub use cell::entry::{Content, Entry};
pub use cell::rules::{self, reading};
pub use cell::tally::{Mark, Seen, Tallies, Tally};
pub use durable::Durable;
pub use durable::options::{OpenError, Options};
pub use durable::storage::{Directory, Memory, Storage};
pub use error::MAX_DEPTH;
pub use error::{Error, Shortage, SyncError};
pub use kernel::dot_map::DotMap;
pub use kernel::edit::Edit;
pub use kernel::lattice::Entries;
pub use kernel::lattice::Lattice;
pub use kernel::replica::Replica;
pub use kernel::state::{Delta, Digest, State};
pub use kernel::store::{DotSet, DotStore, Payload};
pub use sequence::seq::Seq;
pub use sequence::seq::cursor::{Bias, TextCursor};
pub use sequence::text::{Text, Unit};
pub use stored::lattice::StoredLattice;
pub use stored::{Batch, Records, Stored};
pub use sync::session::SyncSession;
pub use sync::{Syncable, sync};
pub use types::boxed::Boxed;
pub use types::counter::{Contribution, Counter, Num};
pub use types::document::{Document, Scalar};
pub use types::expiry::{Deadline, Expiring};
pub use types::flag::{DwFlag, EwFlag};
pub use types::hll::Hll;
#[cfg(feature = "json")]
pub use types::json::Json;
pub use types::lattice::{BoundedCounter, GCounter, GSet, Owner, PnCounter};
pub use types::list::List;
pub use types::log::{Cursor, Log};
pub use types::map::AwMap;
pub use types::register::{Held, LwwRegister, MaxRegister, MinRegister, MvRegister, Stamped};
pub use types::set::{AwSet, LwwSet, RwSet};
pub use types::unknown::Unknown;
pub use types::zset::ZSet;

/// Makes a struct of replicated types a replicated type.
///
/// It needs `Clone`, `Default` and `PartialEq`, and one field of type [`Unknown`]. For a struct `Task` it also declares a
/// trait `TaskFields`, which gives an [`Edit`] of the struct an accessor for each field. Import it to edit from another
/// module.
///
/// A field is identified by its name, so fields can be added, removed and reordered. Old files stay readable, and an app
/// keeps and passes on the fields that it does not know. To rename a field, give it `#[crdt(name = "old")]`, or number
/// fields from the start with `#[crdt(tag = 1)]`. A field whose type changes needs a new name.
///
/// ```
/// use crdt::prelude::*;
///
/// #[derive(Clone, Debug, Default, PartialEq, Crdt)]
/// struct Task {
///     title: LwwRegister<String>,
///     #[crdt(name = "votes")]
///     likes: Counter,
///     unknown: Unknown,
/// }
///
/// let mut task = Durable::<Task, _>::in_memory();
/// task.edit(|task| task.title().set("paint the fence").and(task.likes().add(2)))?;
/// assert_eq!(task.likes.value(), 2);
/// # Ok::<(), EditError>(())
/// ```
#[cfg(feature = "derive")]
pub use crdt_derive::Crdt;

/// The items that this crate's macros expand to. They are not part of its API.
#[doc(hidden)]
pub mod internal {
    pub use crate::bytes::change::Changes;
    pub use crate::bytes::{read_record, unload_whole};
    pub use crate::kernel::runs::VisitRun;
    pub use crate::kernel::stable::Cut;
    pub use crate::kernel::store::Removal;
    pub use crate::kernel::undo::Renames;
}
