//! Rebuilds a partition's actor table when its records are lost.
//!
//! The other records name actors by number, and are unreadable without the table even if they are intact. If no other
//! node has the partition, any distinct actors will do, provided that they sort in the same order as the lost ones.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use crate::error::StoreError;
use crate::id::{Actor, Incarnation, PartitionId};
use crate::pack::{ActorTable, key};
use crate::record;
use crate::store::Store;

/// The number of actors invented after the last known one, so that no number in a record is given to a new actor.
const SPARE_ACTORS: u32 = 64;

/// Returns replacement records for the lost entries of a lone node's actor table, as earlier incarnations of this node.
/// The result is empty if they would not make the partition readable.
///
/// # Errors
/// [`StoreError`] if the store cannot be read.
pub fn introduce_anew(
    partition: PartitionId,
    me: Actor,
    store: &dyn Store,
) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, StoreError> {
    let prefix = record::actor_table(partition);
    let mut known = BTreeMap::new();
    store.scan(&prefix, &prefix, &mut |path, actor| {
        if let (Some(number), Ok(actor)) = (path.last_chunk().copied().map(u32::from_be_bytes), record::decode(actor)) {
            known.insert(number, actor);
        }
        ControlFlow::Continue(())
    })?;
    let Some(meta) = store.get(&record::meta(partition))? else { return Ok(BTreeMap::new()) };
    let count = known.last_key_value().map_or(0, |(number, _)| number.saturating_add(1)).saturating_add(SPARE_ACTORS);
    let lost = (0..count).filter(|number| !known.contains_key(number));
    for zeroth_at in std::iter::once(None).chain(lost.map(Some)) {
        let Some(actors) = invent_lost_actors(&known, count, me, zeroth_at) else { continue };
        let table = ActorTable::from_actors(actors);
        // The clock must not cover future writes of this or a later incarnation.
        if key::unpack_meta(&meta, &table).is_ok_and(|meta| !meta.clock.reaches(&me) && !meta.residual.reaches(&me)) {
            let all = table.actors().iter().zip(0..).filter(|(_, number)| !known.contains_key(number));
            return Ok(all
                .map(|(actor, number)| (record::actor_entry(partition, number), record::encode(actor)))
                .collect());
        }
    }
    Ok(BTreeMap::new())
}

/// Returns `count` actors, with unknown ones invented as incarnations between the known ones, or `None` if there is no
/// room. A filled clock refers to the node's incarnation 0, which may be among the lost: `zeroth_at` is its number.
fn invent_lost_actors(
    known: &BTreeMap<u32, Actor>,
    count: u32,
    me: Actor,
    zeroth_at: Option<u32>,
) -> Option<Vec<Actor>> {
    let zeroth = Actor { incarnation: Incarnation(0), ..me };
    let mut actors = Vec::new();
    let mut later = me.incarnation.0;
    for number in (0..count).rev() {
        let actor = match known.get(&number) {
            Some(actor) => *actor,
            None if zeroth_at == Some(number) => zeroth,
            None => Actor { incarnation: Incarnation(later.checked_sub(1)?), ..me },
        };
        if actor.node == me.node && actor != zeroth {
            if actor.incarnation.0 >= later {
                return None;
            }
            later = actor.incarnation.0;
        }
        actors.push(actor);
    }
    actors.reverse();
    Some(actors)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Dot, NodeId};
    use crate::record::Meta;
    use crate::store::{Batch, BatchSeq, Edits, MemoryStore};
    use crate::vector_clock::Context;
    use uuid::Uuid;

    fn actor(node: u128, run: u32) -> Actor {
        Actor { node: NodeId(Uuid::from_u128(node)), incarnation: Incarnation(run) }
    }

    fn apply(store: &mut MemoryStore, edits: Edits) {
        store.apply(&Batch { seq: BatchSeq(1), edits });
    }

    #[test]
    fn missing_entries_of_the_actor_id_table_get_placeholders_that_keep_the_sort_order() {
        let known = BTreeMap::from([(1, actor(1, 50)), (2, actor(7, 3)), (4, actor(1, 60))]);
        let all = invent_lost_actors(&known, 6, actor(1, 90), None).unwrap();
        assert_eq!(all, [actor(1, 49), actor(1, 50), actor(7, 3), actor(1, 59), actor(1, 60), actor(1, 89)]);
        assert_eq!(invent_lost_actors(&known, 4, actor(1, 90), Some(0)).unwrap()[0], actor(1, 0));
        assert_eq!(invent_lost_actors(&known, 5, actor(1, 60), None), None, "this run is later than all");
        let close = BTreeMap::from([(0, actor(1, 50)), (2, actor(1, 51))]);
        assert_eq!(invent_lost_actors(&close, 3, actor(1, 90), None), None);
    }

    /// A filled clock has an interval that starts at the node's incarnation 0.
    #[test]
    fn version_vector_decoded_with_a_rebuilt_actor_id_table_covers_none_of_the_nodes_future_writes() {
        let partition = PartitionId::new(7).unwrap();
        let me = actor(1, 20_000);
        for (is_filled, lost) in [(false, 0..2), (false, 1..2), (true, 0..3), (true, 2..3), (true, 0..1)] {
            let mut clock: Context = (1..9).map(|counter| Dot { actor: actor(1, 10_000), counter }).collect();
            let mut names = ActorTable::from_actors(vec![actor(1, 9_000), actor(1, 10_000)]);
            let mut store = MemoryStore::default();
            if is_filled {
                clock.fill(&actor(1, 10_000));
            }
            let meta = Meta { clock, ..Meta::default() };
            let packed = key::pack_meta(&meta, &mut names);
            let kept = names.actors().iter().zip(0..).filter(|(_, number)| !lost.contains(number));
            let kept =
                kept.map(|(actor, number)| (record::actor_entry(partition, number), Some(record::encode(actor))));
            apply(&mut store, kept.chain([(record::meta(partition), Some(packed.clone()))]).collect());
            let rebuilt = introduce_anew(partition, me, &store).unwrap();
            assert!(!rebuilt.is_empty(), "{is_filled} {lost:?}");
            apply(&mut store, rebuilt.into_iter().map(|(key, name)| (key, Some(name))).collect());
            let mut actors = Vec::new();
            let table = record::actor_table(partition);
            store
                .scan(&table, &table, &mut |_, actor| {
                    actors.push(record::decode(actor).unwrap());
                    ControlFlow::Continue(())
                })
                .unwrap();
            let clock = key::unpack_meta(&packed, &ActorTable::from_actors(actors)).unwrap().clock;
            assert!(!clock.reaches(&me) && !clock.is_empty(), "{is_filled} {lost:?}: {clock:?}");
        }
    }
}
