//! The items that an app needs, with [`ActorId`] filled in as the actor of every type.

#[cfg(feature = "derive")]
#[doc(no_inline)]
pub use crate::Crdt;
#[doc(hidden)]
#[expect(deprecated, reason = "`Document` stays supported")]
pub use crate::Document;
#[cfg(feature = "json")]
#[doc(no_inline)]
pub use crate::Json;
#[cfg(feature = "serde-values")]
#[doc(no_inline)]
pub use crate::Serde;
#[doc(no_inline)]
pub use crate::{
    ActorId, AwMap, Bias, Boxed, ChangeEvent, ChangeKind, Counter, Durable, DwFlag, Edit, EwFlag, List, Map, NodeId,
    Num, PathSegment, SyncSession, Text, Tree, Unit, Unknown, sync,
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
