//! The properties of the model, and the configurations in which they are checked.

use stateright::Property;

use super::Action::{Answer, Ask, Close, Crash, Deliver, Drop, Join, Leave, Page, Remove, Serve, Wipe, Write};
use super::Role::{Bootstrapping, Owner, Removed, StandIn};
use super::{CELLS, CausalOrder, Guard, NODES, Node, Set, World, covers};
use crate::{assert_fails, assert_holds};

const CAUSAL: &str = "a readable owner shows whole writes with their past, except for lost dots";
const WHOLE: &str = "unless a copy bootstraps, not even a lost write is shown in part";
const ONLY_LOST: &str = "only lost dots are released";
const KEPT: &str = "no dot is lost without a fault";
const ACKED: &str = "what is acknowledged for a strict quorum is applied";
const PULL_SUFFICES: &str = "an owner catches up with a readable owner without any third member";
const SETTLES: &str = "without further faults the owners become equal, and nothing waits";

pub(super) fn properties() -> Vec<Property<CausalOrder>> {
    vec![
        Property::always(CAUSAL, |model, world| shows(model, world, |write| (write.dots | write.past) & !world.lost)),
        Property::always(WHOLE, |model: &CausalOrder, world| {
            model.roles.contains(&Bootstrapping)
                || model.faults.iter().any(|fault| matches!(fault, Join(_)))
                || shows(model, world, |write| write.dots)
        }),
        Property::always(ONLY_LOST, |_, world: &World| {
            (0..NODES).all(|at| covers(world.lost, world.nodes[at].released | world.nodes[at].transfers[at].dots))
        }),
        Property::always(KEPT, |model: &CausalOrder, world: &World| {
            world.lost == 0 || world.faults != 0 || model.prelude.iter().any(|action| matches!(action, Remove(_)))
        }),
        Property::always(ACKED, |_, world: &World| world.nodes.iter().all(|node| node.acked_strict == 0)),
        Property::always(PULL_SUFFICES, |model, world| pairs().all(|(from, to)| pull_suffices(model, world, from, to))),
        Property::always(SETTLES, settles),
    ]
}

fn pairs() -> impl Iterator<Item = (usize, usize)> {
    (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to)))
}

/// Whether every readable owner shows what is due with each write of which it shows a part.
fn shows(model: &CausalOrder, world: &World, due: impl Fn(&super::Write) -> Set) -> bool {
    let mut readable = world.nodes.iter().filter(|node| model.is_readable(node));
    readable.all(|node| world.deltas(node.shown).all(|write| covers(node.shown, due(write))))
}

fn pull(model: &CausalOrder, world: &mut World, from: usize, to: usize) {
    let Some(missing) = model.missing(world, from, to) else { return };
    for dots in CELLS.map(|cell| missing & cell) {
        model.act(world, Page { dots, from, to });
    }
    model.finish_steps(world, to);
}

fn pull_suffices(model: &CausalOrder, world: &World, from: usize, to: usize) -> bool {
    let (sender, node) = (&world.nodes[from], &world.nodes[to]);
    if !model.is_readable(sender) || node.role != Owner || covers(node.clock, sender.clock) {
        return true;
    }
    // The exception: the sender has released an earlier need of the transfer, or a part of a held delta. The owner
    // then waits for a release of its own.
    if (node.transfers[from].dependencies | node.held) & sender.released != 0 {
        return true;
    }
    let mut world = *world;
    pull(model, &mut world, from, to);
    covers(world.nodes[to].clock, sender.clock)
}

/// Runs pulls, handoffs and, when those are stuck, releases. No further delta arrives.
fn settles(model: &CausalOrder, world: &World) -> bool {
    let mut world = World { inquiry: None, ..*world };
    loop {
        let before = world;
        pairs().for_each(|(from, to)| pull(model, &mut world, from, to));
        for at in 0..NODES {
            model.act(&mut world, Serve(at));
            model.act(&mut world, Drop(at));
            model.finish_steps(&mut world, at);
        }
        for at in 0..NODES {
            if world == before && model.act(&mut world, Ask(at)).is_some() {
                pairs().for_each(|(_, member)| _ = model.act(&mut world, Answer(member)));
            }
        }
        if world == before {
            break;
        }
    }
    let all = super::union(world.nodes.iter().map(|node| node.clock | node.shown | node.acked_sloppy));
    let is_done = |node: &Node| [node.clock, node.shown] == [if node.is_replica() { all } else { 0 }; 2];
    world.nodes.iter().all(|node| is_done(node) && !node.is_waiting() && node.role != Bootstrapping)
}

const FIRST: Set = 0b01;
const SECOND: Set = 0b10;
const BOTH: Set = 0b11;

const BASE: CausalOrder =
    CausalOrder { roles: [Owner; NODES], writes: &[], prelude: &[], faults: &[], has_slow_steps: false, without: &[] };

/// Two authors, and no faults.
const RELAY: CausalOrder = CausalOrder { writes: &[(0, BOTH), (1, FIRST)], ..BASE };
/// Either of two owners crashes, and the author may lose its second write.
const CRASH: CausalOrder = CausalOrder {
    roles: [Owner, Owner, Removed],
    writes: &[(0, BOTH), (0, SECOND), (0, FIRST)],
    faults: &[Crash { node: 0, loses: SECOND << 2 }, Crash { node: 1, loses: 0 }],
    ..BASE
};
/// An owner crashes in the middle of a step.
const STEP: CausalOrder = CausalOrder {
    writes: &[(0, BOTH)],
    prelude: &[Write, Page { dots: FIRST, from: 0, to: 1 }, Page { dots: SECOND, from: 0, to: 1 }, Close(1)],
    faults: &[Crash { node: 1, loses: 0 }],
    has_slow_steps: true,
    ..BASE
};
/// The author is removed while a write to both cells is on its way.
const HALVES: CausalOrder =
    CausalOrder { writes: &[(0, BOTH), (0, FIRST)], prelude: &[Write, Write], faults: &[Remove(0)], ..BASE };
/// A stand-in coordinates, and an owner loses its disk.
const STAND_IN: CausalOrder =
    CausalOrder { roles: [Owner, Owner, StandIn], writes: &[(2, FIRST), (2, SECOND)], faults: &[Wipe(0)], ..BASE };
/// A stand-in hands off while a bootstrapping owner asks for the dot that it passes on.
const HANDOFF: CausalOrder = CausalOrder {
    roles: [Owner, Bootstrapping, StandIn],
    prelude: &[Write, Write, Deliver { write: 1, to: 1 }],
    ..STAND_IN
};
/// A new owner bootstraps from one that is removed.
const BOOTSTRAP: CausalOrder = CausalOrder {
    roles: [Owner, Owner, Bootstrapping],
    writes: &[(0, FIRST), (0, FIRST)],
    prelude: &[Write, Write],
    faults: &[Remove(0)],
    ..BASE
};
/// An owner leaves, perhaps with the only copy of a delta.
const LEAVE: CausalOrder = CausalOrder {
    writes: &[(0, FIRST), (0, SECOND)],
    prelude: &[Write, Write],
    faults: &[Remove(0), Leave(1)],
    ..BASE
};
/// Only a lost write points to the first one, and the owner that has the first one leaves and returns.
const REJOIN: CausalOrder = CausalOrder {
    writes: &[(0, FIRST), (0, SECOND), (0, FIRST)],
    prelude: &[Write, Write, Write, Deliver { write: 0, to: 1 }, Remove(0)],
    faults: &[Leave(1), Join(1)],
    ..BASE
};
/// The author is removed, and each owner holds a delta that the other one lacks.
const SCATTERED: CausalOrder = CausalOrder {
    prelude: &[Write, Write, Write, Deliver { write: 1, to: 1 }, Deliver { write: 2, to: 2 }, Remove(0)],
    faults: &[],
    ..REJOIN
};
/// The partition moves while its old owner writes.
const MOVE: CausalOrder =
    CausalOrder { roles: [Owner, Owner, Bootstrapping], writes: &[(0, BOTH), (0, FIRST)], faults: &[Leave(0)], ..BASE };

const SMALL: [CausalOrder; 10] = [RELAY, CRASH, STEP, HALVES, STAND_IN, HANDOFF, BOOTSTRAP, LEAVE, REJOIN, SCATTERED];

#[test]
fn owners_show_whole_writes_in_causal_order_and_settle() {
    for model in SMALL {
        assert!(assert_holds(model) > 100);
    }
}

/// A test for each line: without these guards, the configuration violates the property.
macro_rules! counterexamples {
    ($($name:ident: $($guard:ident)&+, $model:expr, $property:expr;)*) => {$(
        #[test]
        fn $name() {
            assert_fails(CausalOrder { without: &[$(Guard::$guard),+], ..$model }, $property);
        }
    )*};
}

counterexamples! {
    delta_must_need_its_authors_previous_dot: DeltaNeedsPrevious, LEAVE, CAUSAL;
    delta_must_need_what_its_author_applied_of_others: DeltaNeedsOthers, RELAY, CAUSAL;
    first_delta_of_an_incarnation_must_need_the_whole_clock: FirstDeltaNeedsClock, CRASH, CAUSAL;
    stand_in_must_remember_the_needs_of_its_own_delta: AuthorRemembersNeeds, STAND_IN, CAUSAL;
    page_must_need_its_senders_clock: PageNeedsClock, RELAY, CAUSAL;
    page_must_need_what_its_sender_needs: PageNeedsSendersNeeds, STAND_IN, CAUSAL;
    page_must_need_the_rest_of_its_senders_step: PageNeedsRestOfStep, STEP, CAUSAL;
    source_with_nothing_missing_must_send_an_empty_page: EmptyPage, LEAVE, PULL_SUFFICES;
    delta_with_unmet_needs_must_be_held: HoldsDeltas, LEAVE, CAUSAL;
    held_delta_must_survive_a_crash: HeldDeltasOnDisk, CRASH, SETTLES;
    pull_must_ignore_the_transfers_of_other_sources: PullIgnoresOtherTransfers, LEAVE, PULL_SUFFICES;
    transfer_must_be_discarded_with_its_source: DiscardsTransferOfLostSource, CRASH, PULL_SUFFICES;
    former_owner_must_discard_its_transfers: FormerOwnerDiscardsTransfers, LEAVE, SETTLES;
    sender_must_vouch_for_held_deltas_within_its_clock: SenderVouches, LEAVE, PULL_SUFFICES;
    released_dots_must_not_cover_the_senders_clock: SendersClockIsFetched, HALVES, WHOLE;
    step_must_block_reads: StepBlocksReads, STEP, CAUSAL;
    step_must_survive_a_crash: StepOnDisk, STEP, CAUSAL;
    copy_that_applies_at_once_must_remember_needs: RemembersNeeds, BOOTSTRAP, CAUSAL;
    unmet_needs_must_block_reads_or_serving: NeedsBlockReads & NeedsBlockServing, BOOTSTRAP, CAUSAL;
    drop_must_wait_for_the_owners: DropWaitsForOwners, STAND_IN, KEPT;
    drop_must_wait_for_held_deltas: DropWaitsForHeldDeltas, CausalOrder { has_slow_steps: true, ..LEAVE }, SETTLES;
    drop_must_forget_released_dots: DropForgetsReleased, REJOIN, CAUSAL;
    lost_dots_must_be_released: Releases, LEAVE, SETTLES;
    answers_must_be_later_than_the_need: Ticket, CausalOrder { writes: &[(0, BOTH)], ..BASE }, ONLY_LOST;
    release_must_ask_twice: SecondRound, HANDOFF, ONLY_LOST;
    release_must_restart_after_a_change: ChangeRestartsRelease, HANDOFF, ONLY_LOST;
    release_must_need_the_reported_clocks: ReleaseNeedsClocks, REJOIN, CAUSAL;
    answer_must_include_held_deltas: AnswerIncludesHeldDeltas, SCATTERED, ONLY_LOST;
    member_must_send_the_wanted_deltas_that_it_holds: SendsHeldDeltas, SCATTERED, SETTLES;
    released_dot_that_a_page_has_brought_must_enter_the_clock: AdoptsReleased, BOOTSTRAP, SETTLES;
    held_delta_must_not_count_for_a_strict_quorum: StrictAckWhenApplied, LEAVE, ACKED;
    single_key_must_not_be_repaired: NoReadRepair, RELAY, CAUSAL;
}

/// Only `cargo xtask exhaustive` runs these.
mod exhaustive {
    use super::*;

    #[test]
    #[ignore = "exhaustive: explores every order of events"]
    fn guarantee_holds_while_a_partition_moves() {
        assert_holds(MOVE);
        assert_holds(CausalOrder { prelude: &[], faults: &[Wipe(0), Wipe(2)], ..HANDOFF });
    }

    #[test]
    #[ignore = "exhaustive: explores every order of events"]
    fn guarantee_holds_for_three_authors() {
        assert_holds(CausalOrder { writes: &[(0, FIRST), (1, SECOND), (2, FIRST)], faults: &[Wipe(1)], ..BASE });
    }

    #[test]
    #[ignore = "exhaustive: explores every order of events"]
    fn guarantee_holds_when_events_come_between_the_pieces_of_a_step() {
        assert_holds(CausalOrder { writes: &[(0, BOTH), (0, FIRST)], has_slow_steps: true, ..CRASH });
        assert_holds(CausalOrder { has_slow_steps: true, ..LEAVE });
    }

    #[test]
    #[ignore = "exhaustive: explores every order of events"]
    fn sender_with_unmet_needs_may_vouch_for_held_deltas_too() {
        for model in SMALL {
            assert_holds(CausalOrder { without: &[Guard::NeedySenderDoesNotVouch], ..model });
        }
    }

    #[test]
    #[ignore = "exhaustive: explores every order of events"]
    fn unmet_needs_have_to_block_only_one_of_reads_and_serving() {
        for model in [HANDOFF, BOOTSTRAP, REJOIN] {
            assert_holds(CausalOrder { without: &[Guard::NeedsBlockReads], ..model });
            assert_holds(CausalOrder { without: &[Guard::NeedsBlockServing], ..model });
        }
    }
}
