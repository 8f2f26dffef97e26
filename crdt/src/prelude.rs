//! The items that an app needs, with [`ActorId`] filled in as the actor of every type.

#[cfg(feature = "derive")]
pub use crate::Crdt;
#[cfg(feature = "json")]
pub use crate::Json;
#[cfg(feature = "serde-values")]
pub use crate::Serde;
pub use crate::{
    ActorId, AwMap, Bias, Boxed, ChangeEvent, ChangeKind, Counter, Document, Durable, DwFlag, Edit, EwFlag, List, Num,
    PathSegment, SyncSession, Text, Unit, Unknown, sync,
};

macro_rules! with_actor {
    ($($name:ident)*) => {$(
        #[doc = concat!("A [`crate::", stringify!($name), "`] of replicas with an [`ActorId`].")]
        pub type $name<T> = crate::$name<ActorId, T>;
    )*};
}

with_actor!(AwSet Log LwwRegister LwwSet MaxRegister MinRegister MvRegister RwSet Seq ZSet);

/// The error of an edit at a replica with an [`ActorId`].
pub type EditError = crate::Error<ActorId>;
