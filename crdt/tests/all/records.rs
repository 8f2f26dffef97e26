//! Moves, removals, restores and undos of records meet their [specification].
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

mod author;
pub(crate) mod devices;
mod nested;
mod order;
mod run;
mod specification;

use run::{Action, Run, Step};
use specification::{Array, RecordId};

/// The ids of items begin here. Those below are cards.
const FIRST_ITEM: RecordId = 100;
const CARDS: [(RecordId, Array); 2] = [(2, Array::Column(0)), (1, Array::Column(0))];
const CARDS_AND_ITEM: [(RecordId, Array); 3] = [CARDS[0], CARDS[1], (FIRST_ITEM, Array::ItemsOf(1))];

/// Runs a history and a final sync. Returns whether its last step was possible.
fn play(seed: u64, records: &[(RecordId, Array)], steps: &[Step]) -> Result<bool, String> {
    let history = || {
        let mut run = Run::new(seed, records);
        let mut was_possible = true;
        for step in steps {
            was_possible = run.step(*step)?;
        }
        run.step((0, Action::Sync))?;
        Ok(was_possible)
    };
    std::panic::catch_unwind(history).unwrap_or_else(|_| Err("a panic".to_owned()))
}

/// Describes a failing history, without the steps that its failure does not need.
fn shrunk(seed: u64, records: &[(RecordId, Array)], mut steps: Vec<Step>) -> String {
    for len in [8, 4, 2, 1, 2, 1, 1] {
        for start in (0..steps.len()).rev() {
            let Some(rest) = steps.get(start + len..) else { continue };
            let fewer = [&steps[..start], rest].concat();
            if play(seed, records, &fewer).is_err() {
                steps = fewer;
            }
        }
    }
    format!("seed {seed}: {steps:?}\n{}", play(seed, records, &steps).unwrap_err())
}

fn random_history(seed: u64, has_items: bool) -> Vec<Step> {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut cards = vec![1, 1, 2];
    let mut items = vec![FIRST_ITEM];
    let mut steps = Vec::new();
    for number in 3..63 {
        let card = cards[random.usize(..cards.len())];
        let (ids, new_id, array) = if has_items && random.bool() {
            (&mut items, FIRST_ITEM + number, Array::ItemsOf(card))
        } else {
            (&mut cards, number, Array::Column(random.usize(..3)))
        };
        let record = ids[random.usize(..ids.len())];
        let index = random.usize(..12);
        let action = match random.u8(..64) {
            0..2 => {
                ids.push(new_id);
                Action::Insert(new_id, array, index)
            }
            2..16 => Action::Move(record, array, index),
            16..20 => Action::Remove(record),
            20..23 => Action::Title(record),
            23..28 => Action::Type(record, index),
            28..31 => Action::Erase(record, index),
            31..34 => Action::Vote(record),
            34..38 => Action::Restore(index),
            38..40 => Action::Dismiss(index),
            40..51 => Action::Undo,
            51..55 => Action::Redo,
            55 => Action::Migrate,
            56 => Action::Restart,
            _ => Action::Sync,
        };
        steps.push((random.usize(..2), action));
    }
    steps
}

/// Checks every history of so many steps that begins with these. A step that is not possible ends its branch.
fn check_all(actions: &[Action], records: &[(RecordId, Array)], steps: &mut Vec<Step>, len: usize, seed: &mut u64) {
    *seed += 1;
    let is_possible =
        play(*seed, records, steps).unwrap_or_else(|_| panic!("{}", shrunk(*seed, records, steps.clone())));
    if !is_possible || steps.len() == len {
        return;
    }
    for step in steps_of(actions) {
        // Every history ends with a sync, and a second one changes nothing.
        if step.1 == Action::Sync && (steps.last() == Some(&step) || steps.len() + 1 == len) {
            continue;
        }
        // Between syncs, the order of the two devices matters only to steps that compete by their times.
        if steps.last().is_some_and(|last| last.0 > step.0 && commute(last.1, step.1)) {
            continue;
        }
        steps.push(step);
        check_all(actions, records, steps, len, seed);
        steps.pop();
    }
}

fn commute(one: Action, other: Action) -> bool {
    let places = |it| matches!(it, Action::Move(..) | Action::Undo | Action::Restore(_));
    let titles = |it| matches!(it, Action::Title(_));
    other != Action::Sync && !(places(one) && places(other)) && !(titles(one) && titles(other))
}

fn steps_of(actions: &[Action]) -> Vec<Step> {
    let edits = [0, 1].into_iter().flat_map(|who| actions.iter().map(move |action| (who, *action)));
    edits.chain([(0, Action::Sync)]).collect()
}

/// Each seed stands for the first two steps. The devices are alike, so the first step is that of device 0.
fn check_every_history(actions: &[Action], records: &[(RecordId, Array)], len: usize) {
    let second = steps_of(actions);
    let count = actions.len() * second.len();
    for start in seeds::range(count as u64) {
        let number = start as usize % count;
        let mut steps = vec![(0, actions[number % actions.len()]), second[number / actions.len()]];
        if play(start, records, &steps[..1]) != Ok(false) {
            check_all(actions, records, &mut steps, len, &mut (start << 32));
        }
    }
}

const REVERSALS: [Action; 3] = [Action::Undo, Action::Restore(0), Action::Dismiss(0)];

#[test]
#[ignore = "long: many histories"]
fn every_history_of_up_to_five_steps_on_a_card_meets_the_specification() {
    let moves = [0, 1, 2].map(|column| Action::Move(1, Array::Column(column), 1));
    let edits = [Action::Remove(1), Action::Title(1), Action::Type(1, 1)];
    check_every_history(&[&moves[..], &edits, &REVERSALS].concat(), &CARDS, if seeds::are_full() { 5 } else { 4 });
}

#[test]
#[ignore = "long: many histories"]
fn every_history_of_up_to_four_steps_on_a_card_and_its_item_meets_the_specification() {
    let of_card = [Action::Move(1, Array::Column(1), 0), Action::Remove(1)];
    let of_item = [
        Action::Move(FIRST_ITEM, Array::ItemsOf(2), 0),
        Action::Remove(FIRST_ITEM),
        Action::Title(FIRST_ITEM),
        Action::Vote(FIRST_ITEM),
    ];
    check_every_history(
        &[&of_card[..], &of_item, &REVERSALS].concat(),
        &CARDS_AND_ITEM,
        if seeds::are_full() { 4 } else { 3 },
    );
}

fn check_random_histories(records: &[(RecordId, Array)]) {
    for seed in seeds::range(500) {
        let steps = random_history(seed, records == CARDS_AND_ITEM);
        assert!(play(seed, records, &steps).is_ok(), "{}", shrunk(seed, records, steps));
    }
}

#[test]
fn long_random_histories_meet_the_specification() {
    check_random_histories(&CARDS);
}

#[test]
fn long_random_histories_of_records_inside_others_meet_the_specification() {
    check_random_histories(&CARDS_AND_ITEM);
}
