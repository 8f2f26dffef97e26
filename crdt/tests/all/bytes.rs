//! The bytes of every type: they arrive as they were sent, equal states have equal bytes, and what is not such bytes is
//! refused.
#![expect(deprecated, reason = "`Document` stays supported")]

use crdt::laws::{Mode, Nested, Sent, Site, Specified, check};
use crdt::{
    AwSet, Counter, Document, DwFlag, EwFlag, Expiring, Log, LwwRegister, LwwSet, MaxRegister, MinRegister, MvRegister,
    Num, RwSet, Seq, StoreBytes, ZSet,
};

fn arrive<S: Specified + StoreBytes>() {
    Mode::ALL.into_iter().for_each(|mode| check::<Sent<S>>(mode, seeds::count(crate::RUNS)));
    if crate::IS_DEEP {
        check::<Sent<Nested<S>>>(Mode::States, seeds::count(crate::RUNS));
    }
}

#[test]
fn maps_of_sets_and_numbers_round_trip_through_bytes() {
    check::<Sent<Nested<AwSet<Site, u8>>>>(Mode::States, seeds::count(crate::RUNS / 2));
    check::<Sent<Nested<Num<Site>>>>(Mode::States, seeds::count(crate::RUNS / 2));
}

macro_rules! each {
    ($($name:ident: $($type:ty),+;)*) => {$(
        #[test]
        fn $name() {
            $(arrive::<$type>();)+
        }
    )*};
}

each! {
    registers_round_trip_through_bytes: MvRegister<Site, u8>, LwwRegister<Site, u8>, MaxRegister<Site, u8>, MinRegister<Site, u8>;
    flags_round_trip_through_bytes: EwFlag<Site>, DwFlag<Site>, Expiring<EwFlag<Site>>;
    sets_round_trip_through_bytes: AwSet<Site, u8>, RwSet<Site, u8>, LwwSet<Site, u8>;
    numbers_round_trip_through_bytes: Counter<Site>, Num<Site>, ZSet<Site, u8>;
    sequences_round_trip_through_bytes: Log<Site, u8>, Seq<Site, u8>;
    documents_round_trip_through_bytes: Document<Site>;
}
