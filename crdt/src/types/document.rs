//! Documents: dynamically typed values, nested to any depth.
#![expect(deprecated, reason = "`Document` stays supported")]

use causal::{Actor, ActorBytes, ActorId};

use crate::{AwMap, AwSet, Boxed, Counter, DotStore, Edit, Error, MvRegister, Seq, Text};
use crate::{dot_store, store_bytes};

/// A primitive value in a [`Document`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scalar {
    /// A boolean.
    Bool(bool),
    /// An integer.
    Integer(i64),
    /// A string.
    Text(String),
    /// A byte string.
    Bytes(Vec<u8>),
}

macro_rules! scalar_from {
    ($($kind:ident: $($type:ty),+;)*) => {$($(
        impl From<$type> for Scalar {
            fn from(value: $type) -> Self {
                Scalar::$kind(value.into())
            }
        }
    )+)*};
}

scalar_from! {
    Bool: bool;
    Integer: i64, i32, u32;
    Text: String, &str;
    Bytes: Vec<u8>, &[u8];
}

/// A dynamically typed value: a register, a counter, a set, a list, a text, or a map of documents.
///
/// Use `Json` (feature `json`) for values of any shape, or a struct with `#[derive(Crdt)]` for a known shape.
/// `Document` is still right for data that is stored as one. The edit `set_document` of `Json` converts it.
///
/// If concurrent writers use one place as different types, it keeps both. A removal removes what it has seen of every
/// type.
///
/// ```
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<Document, _>::in_memory());
/// a.edit(|task| task.map().at("hours").counter().add(2))?;
/// b.edit(|task| task.map().at("hours").counter().add(3))?;
/// sync(&mut a, &mut b)?;
/// let hours = a.at("hours").and_then(Document::counter);
/// assert_eq!(hours.map(Counter::value), Some(5));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `register()` | descends into the place as an [`MvRegister`] of scalars |
/// | `counter()` | descends into it as a [`Counter`] |
/// | `set()` | descends into it as an [`AwSet`] of scalars |
/// | `list()` | descends into it as a [`Seq`] of scalars |
/// | `text()` | descends into it as a [`Text`] |
/// | `map()` | descends into it as an [`AwMap`] of documents |
/// | `remove(key)` | removes a key from the map |
#[derive(Clone, Debug, PartialEq)]
#[deprecated(since = "0.4.0", note = "use `Json` or a derived struct; `Edit::set_document` converts a value")]
pub struct Document<A: Actor = ActorId> {
    register: Boxed<MvRegister<A, Scalar>>,
    counter: Boxed<Counter<A>>,
    set: Boxed<AwSet<A, Scalar>>,
    list: Boxed<Seq<A, Scalar>>,
    text: Boxed<Text<A>>,
    map: Boxed<AwMap<String, Document<A>>>,
}

impl<A: Actor> Default for Document<A> {
    fn default() -> Self {
        Self {
            register: Boxed::default(),
            counter: Boxed::default(),
            set: Boxed::default(),
            list: Boxed::default(),
            text: Boxed::default(),
            map: Boxed::default(),
        }
    }
}

dot_store!(Document<A: Actor> by A {
    register: Boxed<MvRegister<A, Scalar>>,
    counter: Boxed<Counter<A>>,
    set: Boxed<AwSet<A, Scalar>>,
    list: Boxed<Seq<A, Scalar>>,
    text: Boxed<Text<A>>,
    map: Boxed<AwMap<String, Document<A>>>,
});
store_bytes!(Document<A: ActorBytes> by A, "document" {
    register: Boxed<MvRegister<A, Scalar>>,
    counter: Boxed<Counter<A>>,
    set: Boxed<AwSet<A, Scalar>>,
    list: Boxed<Seq<A, Scalar>>,
    text: Boxed<Text<A>>,
    map: Boxed<AwMap<String, Document<A>>>,
});

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident: $type:ty,)*) => {
        impl<A: Actor> Document<A> {
            $($(#[$doc])* ///
            /// Returns `None` if the document holds no value of that type.
            #[must_use]
            pub fn $kind(&self) -> Option<&$type> {
                self.$kind.get()
            })*

            /// Returns the types that the document holds, as the names of their accessor methods.
            #[must_use]
            pub fn kinds(&self) -> Vec<&'static str> {
                let kinds = [$((stringify!($kind), self.$kind.shows())),*];
                kinds.into_iter().filter_map(|(kind, is_there)| is_there.then_some(kind)).collect()
            }
        }

        impl<A: Actor> Edit<'_, Document<A>> {
            $($(#[$doc])* ///
            /// The document takes on that type with the first write.
            pub fn $kind(&mut self) -> Edit<'_, $type> {
                self.field(|it| &it.$kind, |it| &mut it.$kind).into_inside()
            })*
        }
    };
}

kinds! {
    /// Accesses the document as a multi-value register.
    register: MvRegister<A, Scalar>,
    /// Accesses the document as a counter.
    counter: Counter<A>,
    /// Accesses the document as a set.
    set: AwSet<A, Scalar>,
    /// Accesses the document as a list.
    list: Seq<A, Scalar>,
    /// Accesses the document as a text.
    text: Text<A>,
    /// Accesses the document as a map.
    map: AwMap<String, Document<A>>,
}

impl<A: Actor> Document<A> {
    /// Returns the value under a key, if the document holds a map. O(log n).
    #[must_use]
    pub fn at(&self, key: &str) -> Option<&Document<A>> {
        self.map()?.get(key)
    }
}

impl<A: Actor> Edit<'_, Document<A>> {
    /// Removes a key from the document's map. See [`Edit::<AwMap<K, S>>::remove`].
    ///
    /// # Errors
    /// Those of a map's remove.
    pub fn remove(&mut self, key: &str) -> Result<(), Error<A>> {
        self.map().remove(key)
    }
}
