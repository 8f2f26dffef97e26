//! Delta-state CRDTs: registers, flags, counters, sets, maps, documents, logs, sequences and text.
//!
//! Every replica accepts edits, also offline, and replicas that have synced are equal. Most apps need three things:
//!
//! - **One replica: [`Durable`].** It stores an object, edits it atomically, and syncs it.
//! - **One map: [`Map`].** Its values are any of the [types](#types), or a struct of them that derives [`Crdt`].
//! - **One way to handle a conflict:** list the edits that lost, and `restore` or `dismiss` each.
//!
//! ```
//! use crdt::prelude::*;
//! # let folder = tempfile::tempdir()?;
//! # let [here, there] = ["phone", "laptop"].map(|name| folder.path().join(name));
//! type Lists = Map<String, List<LwwRegister<String>>>;
//!
//! let mut phone = Durable::<Lists>::open(here)?;
//! let mut laptop = Durable::<Lists>::open(there)?;
//! phone.edit(|lists| lists.at("shop").push()?.set("milk"))?;
//! sync(&mut phone, &mut laptop)?;
//!
//! // Offline, the phone removes the item that the laptop changes.
//! phone.edit(|lists| lists.at("shop").remove(0))?;
//! laptop.edit(|lists| lists.at("shop").at(0)?.set("oat milk"))?;
//! sync(&mut phone, &mut laptop)?;
//!
//! // The removal wins, and the change is a conflict until someone decides.
//! let shop = phone.get("shop").ok_or("no such list")?;
//! let (conflict, _item) = shop.conflicts().next().ok_or("no conflict")?;
//! phone.edit(|lists| lists.at("shop").restore(&conflict))?;
//! assert_eq!(phone.get("shop").map(List::len), Some(1));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # When to use something else
//!
//! | In place of | Use | If |
//! |---|---|---|
//! | [`Durable`] | the crate `client`, which wraps `hub::Device` | devices sync through a Dotted cluster |
//! | | [`Stored`], or [`StoredLattice`] for a grow-only type | the object is too large for memory |
//! | | [`Replica`] | you store and send each delta yourself |
//! | [`Map`] | [`AwMap`] | an empty value should mean the same as a missing key |
//! | | [`DotMap`] | you write a merge rule of your own |
//! | [`List::conflicts`] | [`Map::conflicts`], [`Tree::conflicts`], `Json::all_conflicts` | the value is a map of structs, a tree or JSON. All have `restore` and `dismiss` too |
//! | | [`MvRegister`], `Json::conflicts` | one field should show all its concurrent values, until the next write replaces them |
//!
//! # Modules
//!
//! | To | Use |
//! |---|---|
//! | write an app | [`prelude`], which has the usual items of the next three |
//! | choose how concurrent edits merge | [`data`], and [`Crdt`] for a struct of them |
//! | store, edit and sync an object | [`app`] |
//! | follow changes, and keep cursors | [`events`] |
//! | bring your own transport or storage | [`deltas`] |
//! | write a merge rule of your own | [`custom`], and `laws` (feature `laws`) to test it |
//! | sync through a cluster | the crate `client`, or `hub` (feature `hub`) for another transport |
//!
//! Every item of the first six is also exported at the root.
//!
//! The page of each type has an example of its merge rule, and lists its edits. The examples use [`Durable`], except
//! those of plain lattices and of lower layers such as [`Replica`]. These use names as actors, which is safe only in tests.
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
//! | [`Map`], nested to any depth | the removal of a struct wins over edits, which are listed; in other values they keep only their own effect |
//! | [`AwMap`] | removal resets what it has seen; a key exists only while its value has contents |
//! | `Json` (feature `json`) | objects and arrays merge; of other writes the latest wins, and all are kept |
//! | [`List`] | elements are any type; the latest move wins; a removal wins over moves and edits |
//! | [`Tree`] | nodes are any type; the latest move wins unless it closes a cycle; edits that lose are listed |
//! | [`Log`] | ordered by clock, then actor; a cursor misses no entry |
//! | [`Seq`], [`Text`] | an element stays between its neighbours; concurrent runs do not interleave |
//! | [`Expiring`] | latest expiry time wins; no expiry wins over all |
#![forbid(unsafe_code)]

// The layers of the source, from the bottom up:
//
// | Layer | Contents |
// |---|---|
// | `cell` | the entries that a cluster node stores under dots, and the rules for reading them |
// | `kernel` | dot stores, states, deltas, edits and replicas |
// | `bytes` | the canonical binary encoding |
// | `sync` | the sync protocol |
// | `sequence` | sequences and text, and the rope that indexes them |
// | `stored` | objects in ordered storage, one record per place |
// | `types` | registers, flags, counters, sets, maps, logs and documents |
// | `durable` | the replica with its own identity and storage |
// | `hub` | documents that devices sync through a cluster (feature `hub`) |
// | `laws` | a property-testing harness for these types and your own (feature `laws`) |

#[cfg(all(doctest, feature = "derive", feature = "json", feature = "laws", feature = "token"))]
#[doc = include_str!("../README.md")]
struct Readme;

// The code that `#[derive(Crdt)]` writes for `precompiled` names this crate.
#[cfg(all(debug_assertions, feature = "derive", any(unix, windows), not(test)))]
extern crate self as crdt;

mod btree;
mod bytes;
mod cell;
mod durable;
mod error;
#[cfg(feature = "hub")]
pub mod hub;
mod kernel;
#[cfg(feature = "laws")]
pub mod laws;
/// Writes nothing, because only the feature `laws` has the trait that a derived struct would get.
#[cfg(not(feature = "laws"))]
#[doc(hidden)]
#[macro_export]
macro_rules! __testable {
    ($($ignored:tt)*) => {};
}
// An optimized build instantiates its own copies.
#[cfg(all(debug_assertions, feature = "derive", any(unix, windows), not(test)))]
#[doc(hidden)]
pub mod precompiled;
pub mod prelude;
mod sequence;
#[cfg(feature = "serde")]
mod serde_form;
#[cfg(feature = "serde")]
mod serde_view;
mod small_map;
mod stored;
mod sync;
#[cfg(feature = "token")]
mod token;
mod types;

#[doc(hidden)]
pub use bytes::change::{ChangeEvent, ChangeKind, PathSegment, TextOffset};
#[doc(hidden)]
pub use bytes::patch::Patch;
#[doc(hidden)]
pub use bytes::undecodable::undecodable;
#[cfg(feature = "serde-values")]
#[doc(hidden)]
pub use bytes::values::serde_value::{Serde, Unserializable};
#[doc(hidden)]
pub use bytes::{
    ItemBytes, KeyBytes, LatticeBytes, PayloadBytes, Place, StoreBytes, StoreReader, StoreWriter, Visit, Wanted,
};
pub use causal;
#[doc(hidden)]
pub use causal::{ActorId, Hlc, Loaded};
#[doc(hidden)]
pub use cell::decimal::{Decimal, NotADecimal};
#[doc(hidden)]
pub use cell::entry::{Content, Entry};
#[doc(hidden)]
pub use cell::rules::{self, reading};
#[doc(hidden)]
pub use cell::tally::{Mark, Seen, Tallies, Tally};
#[doc(hidden)]
pub use durable::Durable;
#[doc(hidden)]
pub use durable::options::{OpenError, Options};
#[doc(hidden)]
pub use durable::storage::{Directory, Memory, Storage};
#[doc(hidden)]
pub use error::MAX_DEPTH;
#[doc(hidden)]
pub use error::{Error, Shortage, SyncError};
#[doc(hidden)]
pub use kernel::dot_map::DotMap;
#[doc(hidden)]
pub use kernel::edit::Edit;
#[doc(hidden)]
pub use kernel::lattice::Entries;
#[doc(hidden)]
pub use kernel::lattice::Lattice;
#[doc(hidden)]
pub use kernel::replica::Replica;
#[doc(hidden)]
pub use kernel::state::{Delta, Digest, State};
#[doc(hidden)]
pub use kernel::store::{DotSet, DotStore, Payload};
#[doc(hidden)]
pub use sequence::seq::Seq;
#[doc(hidden)]
pub use sequence::seq::cursor::{Bias, TextCursor};
#[doc(hidden)]
pub use sequence::text::{Text, Unit};
#[doc(hidden)]
pub use stored::lattice::StoredLattice;
#[doc(hidden)]
pub use stored::{Batch, Records, Stored};
#[doc(hidden)]
pub use sync::session::SyncSession;
#[doc(hidden)]
pub use sync::{Syncable, sync};
#[doc(hidden)]
pub use types::boxed::Boxed;
#[doc(hidden)]
pub use types::counter::{Contribution, Counter, Num};
#[doc(hidden)]
#[expect(deprecated, reason = "`Document` stays supported")]
pub use types::document::{Document, Scalar};
#[doc(hidden)]
pub use types::expiry::{Deadline, Expiring};
#[doc(hidden)]
pub use types::flag::{DwFlag, EwFlag};
#[doc(hidden)]
pub use types::hll::Hll;
#[cfg(feature = "json")]
#[doc(hidden)]
pub use types::json::{Conflict, ConflictKind, Json};
#[doc(hidden)]
pub use types::lattice::{BoundedCounter, GCounter, GSet, Owner, PnCounter};
#[doc(hidden)]
pub use types::list::{List, conflicts::RemovedElement};
#[doc(hidden)]
pub use types::log::{Cursor, Log};
#[doc(hidden)]
pub use types::map::AwMap;
#[doc(hidden)]
pub use types::map::keyed::Map;
#[doc(hidden)]
pub use types::register::{Held, LwwRegister, MaxRegister, MinRegister, MvRegister, Stamped};
#[doc(hidden)]
pub use types::set::{AwSet, LwwSet, RwSet};
#[doc(hidden)]
pub use types::tree::Tree;
#[doc(hidden)]
pub use types::tree::conflicts::{TreeConflict, TreeConflictKind};
#[doc(hidden)]
pub use types::tree::events::NodeChange;
#[doc(hidden)]
pub use types::tree::id::NodeId;
#[doc(hidden)]
pub use types::unknown::Unknown;
#[doc(hidden)]
pub use types::zset::ZSet;

/// The data types. The [crate's page](crate#types) has the merge rule of each.
pub mod data {
    #[cfg(feature = "serde-values")]
    #[doc(inline)]
    pub use crate::bytes::values::serde_value::Serde;
    #[doc(inline)]
    pub use crate::sequence::{seq::Seq, text::Text};
    #[cfg(feature = "json")]
    #[doc(inline)]
    pub use crate::types::json::{Conflict, ConflictKind, Json};
    #[doc(inline)]
    pub use crate::types::{
        boxed::Boxed,
        counter::{Counter, Num},
        expiry::{Deadline, Expiring},
        flag::{DwFlag, EwFlag},
        hll::Hll,
        lattice::{BoundedCounter, GCounter, GSet, Owner, PnCounter},
        list::{List, conflicts::RemovedElement},
        log::{Cursor, Log},
        map::{AwMap, keyed::Map},
        register::{LwwRegister, MaxRegister, MinRegister, MvRegister},
        set::{AwSet, LwwSet, RwSet},
        tree::Tree,
        tree::conflicts::{TreeConflict, TreeConflictKind},
        tree::events::NodeChange,
        tree::id::NodeId,
        unknown::Unknown,
        zset::ZSet,
    };
}

/// A replica with its own identity and storage, its edits, and the sync between replicas.
pub mod app {
    #[doc(inline)]
    pub use crate::{
        bytes::undecodable::undecodable,
        durable::Durable,
        durable::options::{OpenError, Options},
        durable::storage::{Directory, Memory, Storage},
        error::{Error, SyncError},
        kernel::edit::Edit,
        sync::session::SyncSession,
        sync::sync,
    };
}

/// Change events, and positions in a text.
pub mod events {
    #[doc(inline)]
    pub use crate::{
        bytes::change::{ChangeEvent, ChangeKind, PathSegment, TextOffset},
        sequence::seq::cursor::{Bias, TextCursor},
        sequence::text::Unit,
    };
}

/// Replicas that leave the transport to you: states, deltas, and objects in ordered storage.
pub mod deltas {
    #[doc(inline)]
    pub use crate::{
        bytes::patch::Patch,
        kernel::lattice::Lattice,
        kernel::replica::Replica,
        kernel::state::{Delta, Digest, State},
        stored::lattice::StoredLattice,
        stored::{Batch, Records, Stored},
    };
}

/// The parts of a type with a merge rule of its own.
///
/// Every type except the plain lattices is a *dot store*, a structure of live dots with payloads, under one causal
/// context that holds every dot seen. All share one merge rule: a dot survives if both sides have it, or if the side
/// that lacks it has never seen it ([`causal::DotFun::join`]). Types differ in which dots their operations add and
/// replace, and in how they read live dots as a value. A *place* is one position in an object, such as the value under
/// a key or a field of a struct. [`dot_store!`] and [`store_bytes!`] implement the traits for a struct.
pub mod custom {
    #[doc(inline)]
    pub use crate::{
        bytes::{ItemBytes, KeyBytes, PayloadBytes, StoreBytes, StoreReader, StoreWriter},
        kernel::dot_map::DotMap,
        kernel::store::{DotSet, DotStore, Payload},
    };
}

/// Makes a struct of replicated types a replicated type.
///
/// It needs `Clone`, `Default` and `PartialEq`, and one field of type [`Unknown`]. For a struct `Task` it also declares a
/// trait `TaskFields`, which gives an [`Edit`] of the struct an accessor for each field. Import it to edit from another
/// module.
///
/// A field is identified by its name, so fields can be added, removed and reordered. Old files stay readable, and an app
/// keeps and passes on the fields that it does not know. To rename a field, give it `#[crdt(name = "old")]`, or number
/// fields from the start with `#[crdt(tag = 1)]`. A field whose type changes starts empty: each version sees
/// only the writes of its own type, and [`Unknown::retyped`] names the field. The type inside a [`Boxed`] must not change.
///
/// With the feature `serde`, the struct can derive `Serialize`, which writes the values that its fields read as. To store
/// or send it, serialize its [`State`].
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
    pub use crate::bytes::defaults::Defaults;
    pub use crate::bytes::units::Units;
    pub use crate::bytes::{read_record, unload_whole};
    pub use crate::kernel::renaming::Renaming;
    pub use crate::kernel::repair::{Findings, Merge, Repair};
    pub use crate::kernel::runs::VisitRun;
    pub use crate::kernel::stable::Cut;
    pub use crate::kernel::store::Removal;
    pub use crate::kernel::undo::Renames;
}
