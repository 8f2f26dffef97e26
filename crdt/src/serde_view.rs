//! `Serialize` for the data types: each serializes as the value that it reads as, without its dots.

use causal::Actor;
use serde::ser::SerializeStruct as _;
use serde::{Serialize, Serializer};

use crate::{
    AwMap, AwSet, Boxed, Counter, DotStore, DwFlag, EwFlag, List, Log, LwwRegister, LwwSet, Map, MaxRegister,
    MinRegister, MvRegister, NodeId, Num, RwSet, Seq, Text, Tree, Unknown, ZSet,
};

macro_rules! views {
    ($($(#[$meta:meta])* [$($parameters:tt)*] $type:ty => |$it:ident, $to:ident| $write:expr;)*) => {$(
        $(#[$meta])*
        impl<$($parameters)*> Serialize for $type {
            fn serialize<W: Serializer>(&self, $to: W) -> Result<W::Ok, W::Error> {
                let $it = self;
                $write
            }
        }
    )*};
}

/// Collects items, because some formats need their number first.
fn all<T>(items: impl Iterator<Item = T>) -> Vec<T> {
    items.collect()
}

/// A node of a tree.
struct TreeRow<'t, S> {
    id: NodeId,
    parent: Option<NodeId>,
    value: &'t S,
}

impl<S: Serialize> Serialize for TreeRow<'_, S> {
    fn serialize<W: Serializer>(&self, to: W) -> Result<W::Ok, W::Error> {
        let mut row = to.serialize_struct("Node", 3)?;
        row.serialize_field("id", &self.id)?;
        row.serialize_field("parent", &self.parent)?;
        row.serialize_field("value", self.value)?;
        row.end()
    }
}

views! {
    /// All concurrent values.
    [A: Actor, V: Serialize] MvRegister<A, V> => |it, to| to.collect_seq(it.values());
    [A: Actor, V: Serialize] LwwRegister<A, V> => |it, to| it.value().serialize(to);
    [A: Actor, V: Serialize + Ord] MaxRegister<A, V> => |it, to| it.value().serialize(to);
    [A: Actor, V: Serialize + Ord] MinRegister<A, V> => |it, to| it.value().serialize(to);
    [A: Actor] EwFlag<A> => |it, to| to.serialize_bool(it.is_enabled());
    [A: Actor] DwFlag<A> => |it, to| to.serialize_bool(it.is_enabled());
    [A: Actor] Counter<A> => |it, to| to.serialize_i64(it.value());
    [A: Actor] Num<A> => |it, to| it.value().serialize(to);
    [A: Actor] Text<A> => |it, to| to.serialize_str(&it.to_string());
    [A: Actor, T: Serialize + Ord + Clone] AwSet<A, T> => |it, to| to.collect_seq(it.iter());
    [A: Actor, T: Serialize + Ord + Clone] RwSet<A, T> => |it, to| to.collect_seq(all(it.iter()));
    [A: Actor, T: Serialize + Ord + Clone] LwwSet<A, T> => |it, to| to.collect_seq(all(it.iter()));
    /// The members with their scores, by rank.
    [A: Actor, T: Serialize + Ord + Clone] ZSet<A, T> => |it, to| to.collect_map(all(it.iter()));
    [A: Actor, T: Serialize + Clone + PartialEq] Seq<A, T> => |it, to| to.collect_seq(all(it.iter()));
    [A: Actor, T: Serialize + Clone + PartialEq] Log<A, T> => |it, to| to.collect_seq(all(it.iter().map(|(_, it)| it)));
    [S: DotStore + Serialize] List<S> => |it, to| to.collect_seq(all(it.iter()));
    /// The nodes depth first, each with its `id`, `parent` and `value`. The list is flat, because a tree has any depth.
    [S: DotStore + Serialize] Tree<S> => |it, to| {
        to.collect_seq(all(it.iter().map(|(id, value)| TreeRow { id, parent: it.parent(id), value })))
    };
    [] NodeId => |it, to| to.serialize_str(&it.to_string());
    [S: DotStore + Serialize] Boxed<S> => |it, to| it.get().serialize(to);
    [K: Serialize + Ord + Clone, S: DotStore + Serialize] Map<K, S> => |it, to| to.collect_map(all(it.iter()));
    [K: Serialize + Ord + Clone, S: DotStore + Serialize] AwMap<K, S> => |it, to| to.collect_map(all(it.iter()));
    /// The names of the fields. `#[serde(skip)]` leaves them out.
    [A: Actor] Unknown<A> => |it, to| to.collect_seq(all(it.names()));
    #[cfg(feature = "json")]
    [A: Actor] crate::Json<A> => |it, to| it.to_value().serialize(to);
    #[cfg(feature = "serde-values")]
    [T: Serialize] crate::Serde<T> => |it, to| it.get().serialize(to);
}
