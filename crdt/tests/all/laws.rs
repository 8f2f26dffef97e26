//! Every type of this crate against its rule, plain and nested, in every mode.

use crdt::laws::{Mode, Nested, Owned, Site, Specified, Subject, Typed, check};
use crdt::{
    AwSet, BoundedCounter, Counter, DwFlag, EwFlag, Expiring, GCounter, Log, LwwRegister, LwwSet, MaxRegister,
    MinRegister, MvRegister, Num, PnCounter, RwSet,
};

use crate::RUNS;

fn holds<T: Subject>() {
    Mode::ALL.into_iter().for_each(|mode| check::<T>(mode, seeds::count(RUNS)));
}

fn holds_nested<S: Specified>() {
    holds::<Typed<Nested<S>>>();
    if crate::IS_DEEP {
        // Otherwise `bytes.rs` checks the plain type.
        holds::<Typed<S>>();
        holds::<Typed<Nested<Nested<S>>>>();
    }
}

#[test]
fn sets_and_numbers_keep_their_laws_two_maps_deep() {
    holds::<Typed<Nested<Nested<AwSet<Site, u8>>>>>();
    holds::<Typed<Nested<Nested<Num<Site>>>>>();
}

macro_rules! each {
    ($($name:ident: $type:ty,)*) => {$(
        #[test]
        fn $name() {
            holds_nested::<$type>();
        }
    )*};
}

#[test]
fn grow_only_and_pn_counters_are_the_sum_of_visible_increments() {
    holds::<Owned<GCounter<Site>>>();
    holds::<Owned<PnCounter<Site>>>();
}

#[test]
fn bounded_counter_is_the_sum_of_visible_changes_and_never_negative() {
    holds::<Owned<BoundedCounter<Site>>>();
}

each! {
    multi_value_register_shows_all_concurrent_writes: MvRegister<Site, u8>,
    lww_register_shows_the_latest_concurrent_write: LwwRegister<Site, u8>,
    a_max_register_shows_the_greatest: MaxRegister<Site, u8>,
    a_min_register_shows_the_smallest: MinRegister<Site, u8>,
    enable_wins: EwFlag<Site>,
    disable_wins: DwFlag<Site>,
    a_concurrent_add_wins: AwSet<Site, u8>,
    a_concurrent_remove_wins: RwSet<Site, u8>,
    lww_set_follows_the_latest_add_or_remove_of_an_element: LwwSet<Site, u8>,
    a_counter_is_exactly_the_increments_no_visible_reset_has_seen: Counter<Site>,
    number_is_the_latest_set_plus_the_increments_not_replaced: Num<Site>,
    log_has_the_same_order_on_all_replicas: Log<Site, u8>,
    latest_expiry_wins_and_no_expiry_beats_any: Expiring<EwFlag<Site>>,
}
