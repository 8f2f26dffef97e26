//! Registers: multi-value, last-writer-wins, maximum and minimum.

use causal::{Actor, ActorBytes, Dot, DotFun, Hlc};
use smallvec::SmallVec;

use crate::bytes::undecodable::Decoded;
use crate::{Edit, Error, ItemBytes, Payload};
use crate::{dot_store, store_bytes};

/// A payload that holds a plain value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held<V>(pub(crate) V);

impl<A, V: Clone + PartialEq> Payload<A> for Held<V> {}

/// A multi-value register. It keeps as siblings all writes that no other write has seen.
///
/// ```
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<MvRegister<u8>, _>::in_memory());
/// a.edit(|register| register.write(1))?;
/// b.edit(|register| register.write(2))?;
/// sync(&mut a, &mut b)?;
/// assert_eq!(a.values().len(), 2);
/// a.edit(|register| register.write(3))?; // has seen both
/// sync(&mut a, &mut b)?;
/// assert!(b.values().eq(&[3]));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `write(value)` | writes a value, replacing all siblings |
/// | `set(value)` | like `write`, for anything that converts into the value |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MvRegister<A, V> {
    live: DotFun<A, Decoded<Held<V>>>,
}

impl<A, V> Default for MvRegister<A, V> {
    fn default() -> Self {
        Self { live: DotFun::default() }
    }
}

dot_store!(MvRegister<A: Actor, V> by A, where [V: Clone + PartialEq] { live: DotFun<A, Decoded<Held<V>>> });
store_bytes!(MvRegister<A: ActorBytes, V> by A, "mv-register", where [V: ItemBytes + Clone + PartialEq] {
    live: DotFun<A, Decoded<Held<V>>>
});

impl<A: Actor, V> MvRegister<A, V> {
    /// Returns the siblings, by ascending dot, without those that are [undecodable](crate::undecodable).
    pub fn values(&self) -> impl ExactSizeIterator<Item = &V> + '_ {
        self.siblings().map(|(_, value)| value)
    }

    /// Returns the siblings with their dots, ascending.
    pub fn siblings(&self) -> impl ExactSizeIterator<Item = (&Dot<A>, &V)> + '_ {
        let decoded = self.live.iter().filter_map(|(dot, held)| Some((dot, &held.get()?.0)));
        decoded.collect::<SmallVec<[_; 4]>>().into_iter()
    }
}

impl<A: Actor, V: Clone + PartialEq> Edit<'_, MvRegister<A, V>> {
    /// Writes a value, replacing all siblings.
    ///
    /// # Errors
    /// [`Error::Lease`] or [`Error::Exhausted`] if no dot can be minted.
    pub fn write(&mut self, value: V) -> Result<(), Error<A>> {
        let mut live = self.field(|register| &register.live, |register| &mut register.live);
        live.replace(Decoded::Value(Held(value))).map(drop)
    }

    /// Like `write`, for anything that converts into the value.
    ///
    /// # Errors
    /// Those of `write`.
    pub fn set(&mut self, value: impl Into<V>) -> Result<(), Error<A>> {
        self.write(value.into())
    }
}

/// A payload that holds a value and its timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stamped<V> {
    pub(crate) at: Hlc,
    pub(crate) value: V,
}

impl<A, V: Clone + PartialEq> Payload<A> for Stamped<V> {
    fn stamp(&self) -> Hlc {
        self.at
    }
}

/// The live payload written last: greatest stamp, then greatest dot.
pub(crate) fn last<A: Actor, V>(live: &DotFun<A, Stamped<V>>) -> Option<&Stamped<V>> {
    live.iter().max_by_key(|(dot, stamped)| (stamped.at, *dot)).map(|(_, stamped)| stamped)
}

/// A last-writer-wins register. Among concurrent writes the greatest hybrid clock timestamp wins, then the greatest
/// actor. A write that has seen another replaces it, whatever their timestamps.
///
/// ```
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<LwwRegister<String>, _>::in_memory());
/// a.edit(|colour| colour.set("red"))?;
/// b.edit(|colour| colour.set("blue"))?;
/// sync(&mut a, &mut b)?;
/// assert_eq!(a.value(), b.value()); // the later of the two
/// a.edit(|colour| colour.set("green"))?; // has seen both
/// sync(&mut a, &mut b)?;
/// assert_eq!(b.value().map(String::as_str), Some("green"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `write(value)` | writes a value, replacing the current one |
/// | `set(value)` | like `write`, for anything that converts into the value |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LwwRegister<A, V> {
    live: DotFun<A, Decoded<Stamped<V>>>,
}

impl<A, V> Default for LwwRegister<A, V> {
    fn default() -> Self {
        Self { live: DotFun::default() }
    }
}

dot_store!(LwwRegister<A: Actor, V> by A, where [V: Clone + PartialEq] { live: DotFun<A, Decoded<Stamped<V>>> });
store_bytes!(LwwRegister<A: ActorBytes, V> by A, "lww-register", where [V: ItemBytes + Clone + PartialEq] {
    live: DotFun<A, Decoded<Stamped<V>>>
});

impl<A: Actor, V> LwwRegister<A, V> {
    fn winner(&self) -> Option<&Decoded<Stamped<V>>> {
        self.live.iter().max_by_key(|(dot, write)| (write.at(|it| it.at), *dot)).map(|(_, write)| write)
    }

    /// Returns the winning value, unless there is none or it is [undecodable](crate::undecodable).
    #[must_use]
    pub fn value(&self) -> Option<&V> {
        self.winner()?.get().map(|stamped| &stamped.value)
    }

    /// Returns the timestamp of the winning value.
    #[must_use]
    pub fn at(&self) -> Option<Hlc> {
        self.winner().map(|write| write.at(|it| it.at))
    }
}

impl<A: Actor, V: Clone + PartialEq> Edit<'_, LwwRegister<A, V>> {
    /// Writes a value, replacing the current one.
    ///
    /// # Errors
    /// [`Error::Lease`] or [`Error::Exhausted`] if no dot can be minted.
    pub fn write(&mut self, value: V) -> Result<(), Error<A>> {
        let stamped = Stamped { at: self.now(), value };
        let mut live = self.field(|register| &register.live, |register| &mut register.live);
        live.replace(Decoded::Value(stamped)).map(drop)
    }

    /// Like `write`, for anything that converts into the value.
    ///
    /// # Errors
    /// Those of `write`.
    pub fn set(&mut self, value: impl Into<V>) -> Result<(), Error<A>> {
        self.write(value.into())
    }
}

macro_rules! extreme_register {
    ($(#[$doc:meta])* $name:ident, $title:literal, $best:ident, $not_better:tt) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct $name<A, V> {
            live: DotFun<A, Decoded<Held<V>>>,
        }

        impl<A, V> Default for $name<A, V> {
            fn default() -> Self {
                Self { live: DotFun::default() }
            }
        }

        dot_store!($name<A: Actor, V> by A, where [V: Clone + Ord] { live: DotFun<A, Decoded<Held<V>>> });

        store_bytes!($name<A: ActorBytes, V> by A, $title, where [V: ItemBytes + Clone + Ord] { live: DotFun<A, Decoded<Held<V>>> });

        impl<A: Actor, V: Ord> $name<A, V> {
            /// Returns the value, unless there is none or one of its writes is [undecodable](crate::undecodable).
            #[must_use]
            pub fn value(&self) -> Option<&V> {
                let values = self.live.iter().map(|(_, held)| held.get().map(|held| &held.0));
                if values.clone().all(|value| value.is_some()) { values.flatten().$best() } else { None }
            }
        }

        impl<A: Actor, V: Clone + Ord> Edit<'_, $name<A, V>> {
            /// Writes a value, replacing those that are no better.
            ///
            /// A worse value is kept hidden, because a removal may have seen the visible value but not this one. A
            /// series of ever worse values is therefore kept in full, and each write takes time linear in its length.
            /// To bound this, write only better values.
            ///
            /// # Errors
            /// [`Error::Lease`] or [`Error::Exhausted`] if no dot can be minted.
            pub fn write(&mut self, value: V) -> Result<(), Error<A>> {
                let mut live = self.field(|register| &register.live, |register| &mut register.live);
                let new = live.mint(|_| Decoded::Value(Held(value.clone())))?; // first, so that a failure discards nothing
                live.discard(|dot, held| *dot != new && held.get().is_some_and(|held| held.0 $not_better value));
                Ok(())
            }
        }
    };
}

extreme_register!(
    /// A register that reads as the greatest value written and not removed.
    ///
    /// ```
    /// use crdt::prelude::*;
    /// let [mut a, mut b] = [(); 2].map(|()| Durable::<MaxRegister<u32>, _>::in_memory());
    /// a.edit(|best| best.write(7))?;
    /// b.edit(|best| best.write(5))?;
    /// sync(&mut a, &mut b)?;
    /// assert_eq!((a.value(), b.value()), (Some(&7), Some(&7)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Edits
    ///
    /// | Method | Effect |
    /// |---|---|
    /// | `write(value)` | writes a value, which shows unless there is a greater one |
    ///
    /// A hidden value is kept, so a series of ever smaller values takes linear space, and linear time per write.
    MaxRegister, "max-register", max, <=
);

extreme_register!(
    /// A register that reads as the smallest value written and not removed. See [`MaxRegister`].
    ///
    /// ```
    /// use crdt::prelude::*;
    /// let [mut a, mut b] = [(); 2].map(|()| Durable::<MinRegister<u32>, _>::in_memory());
    /// a.edit(|price| price.write(7))?;
    /// b.edit(|price| price.write(5))?;
    /// sync(&mut a, &mut b)?;
    /// assert_eq!((a.value(), b.value()), (Some(&5), Some(&5)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Edits
    ///
    /// | Method | Effect |
    /// |---|---|
    /// | `write(value)` | writes a value, which shows unless there is a smaller one |
    ///
    /// A hidden value is kept, so a series of ever greater values takes linear space, and linear time per write.
    MinRegister, "min-register", min, >=
);
