//! The tutorial of the README: a data type with a bug, its diagram, and the type mended.

use crdt::laws::Tested;
use crdt::prelude::*;
use laws::{History, Rng, Spec};

#[derive(Default)]
struct BestBid;

impl Spec for BestBid {
    type Command = u64;
    type Value = Option<u64>;
    const NAME: &'static str = "best-bid";

    fn generate(&self, random: &mut Rng) -> u64 {
        random.u64(..4)
    }

    fn check(&self, history: &History<'_, Self>, value: &Option<u64>) -> Result<(), String> {
        laws::spec::expect(value, &history.iter().map(|bid| bid.command).max())
    }
}

macro_rules! auction {
    ($name:ident, $register:ident) => {
        #[derive(Clone, Debug, Default, PartialEq, Crdt)]
        struct $name {
            best: $register<u64>,
            unknown: Unknown,
        }

        impl Tested for $name {
            type Spec = BestBid;

            fn edit(auction: &mut Edit<'_, Self>, cents: &u64) -> Result<(), EditError> {
                if auction.best().current().value() < Some(cents) { auction.best().write(*cents) } else { Ok(()) }
            }

            fn read(&self) -> Option<u64> {
                self.best.value().copied()
            }
        }
    };
}

auction!(Auction, LwwRegister);
auction!(Mended, MaxRegister);

#[test]
fn buggy_auction_fails_with_the_diagram_in_the_readme() {
    let failure = laws::check::<Auction>().try_run().expect_err("a lower bid wins over a higher one").to_string();
    assert!(include_str!("../../README.md").contains(failure.trim_end()), "{failure}");
}

#[test]
fn fixed_auction_passes() {
    laws::check::<Mended>().runs(seeds::count(3_000)).run();
}
