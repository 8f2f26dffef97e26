//! The data model that applications get: partitions, keys and cells.
//!
//! A *partition* is the unit of ownership and replication, and has one causal clock for all its keys. A *key* is a set
//! of cells. A *cell* is identified by a kind and a name ([`CellId`](place::CellId)), and holds entries under the dots
//! of the writes that made them. A write replaces the entries that it has seen in a cell, a key or a partition
//! ([`Place`](place::Place)), so concurrent writes remain as siblings. Merging ignores the kind; [`crdt::rules`]
//! interprets the entries on read.
//!
//! | Kind | Name | Serves |
//! |---|---|---|
//! | `Value` | empty | strings, counters, bitmaps, `HyperLogLog` |
//! | `Member` | the member | sets |
//! | `Field` | the field | hashes |
//! | `Score` | the member | sorted sets, geospatial indexes |
//! | `Item` | a position | lists |
//! | `Entry` | the entry id | streams |
//! | `Deadline` | empty | TTLs |
//! | `Note` | chosen by the application | side data, such as consumer groups |
//!
//! A key exists while it has a present cell of one of the first six kinds. Concurrent writes can give it several of
//! them; it keeps all and shows the first in this order.
//!
//! Keys are grouped in [namespaces](namespace::Namespace), which a marker at the start of the stored key selects.
//!
//! # Order
//!
//! Cells are stored in name order. A list element's name is a [`Position`](position::Position) that sorts between its
//! neighbours and is unique to its write, so concurrent pushes are all kept. Score order is not stored.
//! `partition::indexes::ranks` builds it from the cells on first use, by score and then by name, and caches it for large
//! keys.
//!
//! # Expiry
//!
//! The `Deadline` cell holds a key's TTLs. Each sibling of a string has its own. The rest of the key shares one, which
//! expires the entries written before the expiry time; of concurrent TTLs the longest wins. Reads hide expired entries
//! (`partition::expiry::hide`) until a write or a background sweep removes them. A field may also have TTLs of its own, in its
//! cell (`partition::expiry::field_ttl`).

pub(crate) mod feed;
pub(crate) mod folded_sum;
pub(crate) mod namespace;
pub(crate) mod patch;
pub(crate) mod place;
pub(crate) mod position;
