//! Lists, JSON, undo, events, cursors and compaction against their specifications in `laws`.

use crdt::laws::{Compacting, Cursors, Mirrored, Mode, Nested, Sent, Site, Subject, WithUndo, check};
use crdt::{AwSet, Counter, EwFlag, Json, List, Log, LwwRegister, Map, MvRegister, Num, RwSet, Seq, ZSet};

use crate::IS_DEEP;

type Names = List<MvRegister<Site, (u64, u8, u8)>>;

/// `cargo xtask exhaustive fuzz` checks every subject of a row, and on more schedules. Other runs check the first.
const RUNS: u64 = if IS_DEEP { 300 } else { 75 };

fn holds<T: Subject>() {
    Mode::ALL.into_iter().for_each(|mode| check::<T>(mode, seeds::count(RUNS)));
}

macro_rules! each {
    ($($name:ident: $first:ty $(, $other:ty)*;)*) => {$(
        #[test]
        fn $name() {
            holds::<$first>();
            $(if IS_DEEP { holds::<$other>(); })*
        }
    )*};
}

each! {
    a_list_has_each_element_once: Sent<Names>;
    a_map_keeps_its_keys: Sent<Map<u8, EwFlag<Site>>>, Sent<Map<u8, Counter<Site>>>, WithUndo<Map<u8, Seq<Site, u8>>>;
    json_edits_match_a_plain_json_value: Sent<Json<Site>>;
    undo_in_registers_and_sets: WithUndo<Nested<MvRegister<Site, u8>>>, WithUndo<LwwRegister<Site, u8>>, WithUndo<RwSet<Site, u8>>;
    undo_in_numbers: WithUndo<Nested<Counter<Site>>>, WithUndo<Num<Site>>, WithUndo<ZSet<Site, u8>>;
    undo_in_sequences: WithUndo<Nested<Seq<Site, u8>>>, WithUndo<Nested<Log<Site, u8>>>, WithUndo<Names>;
    undo_in_json: WithUndo<Json<Site>>;
    events_of_sequences: Mirrored<Seq<Site, u8>>, Mirrored<Names>;
    events_of_maps: Mirrored<Nested<Num<Site>>>, Mirrored<AwSet<Site, u8>>, Mirrored<Json<Site>>;
    cursors_keep_their_position_across_edits: Cursors;
    compaction_changes_no_value: Compacting<Nested<Seq<Site, u8>>>, Compacting<Nested<Num<Site>>>;
}
