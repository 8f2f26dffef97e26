//! Commands that quickcheck draws and shrinks.

use std::fmt::{self, Debug};
use std::marker::PhantomData;

use fastrand::Rng;
use quickcheck::{Arbitrary, Gen};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::spec::{Spec, Variety};

/// The most simpler commands that are tried in place of one. A shrinker may have very many.
const SIMPLER: usize = 64;

/// The commands `C` from quickcheck's [`Arbitrary`], after which replicas need only converge on a value `V`. It needs the
/// feature `quickcheck`.
///
/// Commands follow from the seed of the run. The size of the [`Gen`] is 8, or 2 for few values and 64 for many. quickcheck draws
/// numbers from their whole range at any size, so take keys from [`Gen::choose`] if commands are to conflict.
///
/// To check values too, implement [`Spec`] and pass `generate` and `shrink` on to this type.
///
/// ```
/// use laws::{Delivery, Replica, spec::FromArbitrary};
///
/// struct HighestBid(u16);
///
/// impl Replica for HighestBid {
///     type Spec = FromArbitrary<u16, u16>;
///     type Update = u16;
///     fn new(_id: u8) -> Self { HighestBid(0) }
///     fn edit(&mut self, bid: &u16) -> u16 {
///         self.0 = self.0.max(*bid);
///         *bid
///     }
///     fn read(&self) -> u16 { self.0 }
/// }
///
/// laws::check::<HighestBid>().updates(Delivery::AnyOrder, |it, bid| it.0 = it.0.max(*bid)).run();
/// ```
pub struct FromArbitrary<C, V>(PhantomData<fn(C) -> V>);

impl<C, V> Default for FromArbitrary<C, V> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<C, V> Debug for FromArbitrary<C, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FromArbitrary")
    }
}

fn draw<C: Arbitrary>(random: &mut Rng, size: usize) -> C {
    C::arbitrary(&mut Gen::from_size_and_seed(size, random.u64(..)))
}

impl<C, V> Spec for FromArbitrary<C, V>
where
    C: Arbitrary + Debug + Serialize + DeserializeOwned,
    V: Clone + Debug + PartialEq + Serialize + DeserializeOwned,
{
    type Command = C;
    type Value = V;

    const NAME: &'static str = "arbitrary";

    fn generate(&self, random: &mut Rng) -> C {
        draw(random, 8)
    }

    fn generate_varied(&self, random: &mut Rng, variety: Variety) -> C {
        match variety {
            Variety::Few => draw(random, 2),
            Variety::Many | Variety::Hundreds => draw(random, 64),
            Variety::Prefixes | Variety::Unusual => self.generate(random),
        }
    }

    fn shrink(&self, command: &C) -> Vec<C> {
        command.shrink().take(SIMPLER).collect()
    }
}
