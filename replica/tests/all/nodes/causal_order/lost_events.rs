//! The search for lost events: an owner stops waiting for an event only if no member has it.

use replica::{Actor, Change, Context, DAMAGED, Dot, Event, Incarnation, Intake, Message, Settings, SurveyAnswer};

use super::{
    add_batch, after_pages, at_once, begin_step, is_delta, keys, set, with_missed_batch, with_small_pages,
    write_reaching,
};
use crate::nodes::support::{Nodes, partition, unbundled};

#[test]
fn held_delta_survives_a_restart_and_its_author_losing_the_disk() {
    let mut nodes = Nodes::new(3, Settings { over_after_ms: 0, ..Settings::default() });
    write_reaching(&mut nodes, 0, set("lost"), &[]);
    write_reaching(&mut nodes, 0, set("held"), &[1]);
    nodes.reopen(1);
    nodes.wipe(0);
    nodes.pass_time(150);
    assert_eq!([0, 1, 2].map(|at| keys(&nodes, at)), ["held"; 3]);
    assert_eq!(nodes.alarms(), Vec::<String>::new());
}

/// Passes time, and checks that the owners 1 and 2 show only prefixes of these keys. In the end all must show all.
fn assert_shown_in_order(nodes: &mut Nodes, expected: &str) {
    for _ in 0..200 {
        nodes.pass_time(1);
        for at in [1, 2] {
            let shown = keys(nodes, at);
            assert!(expected.starts_with(&shown), "node {at} shows {shown:?} of {expected:?}");
        }
    }
    assert_eq!([0, 1, 2].map(|at| keys(nodes, at)), [expected; 3]);
    assert_eq!(nodes.alarms(), Vec::<String>::new());
}

/// Each of four writes reaches owner 1, owner 2 or neither, in every combination. An answer has room for one delta.
#[test]
#[ignore = "long: many clusters"]
fn surviving_writes_show_in_order_after_their_author_loses_the_disk() {
    for combination in 0..81 {
        let mut nodes = Nodes::new(3, Settings { over_after_ms: 0, answer_bytes: 1, ..Settings::default() });
        let mut survivors = Vec::new();
        for (key, place) in [("a", 1), ("b", 3), ("c", 9), ("d", 27)] {
            let receivers = [&[][..], &[1], &[2]][combination / place % 3];
            write_reaching(&mut nodes, 0, set(key), receivers);
            survivors.extend(receivers.first().map(|_| key));
        }
        nodes.wipe(0);
        assert_shown_in_order(&mut nodes, &survivors.join(" "));
    }
}

#[test]
fn owners_exchange_the_held_deltas_that_each_needs_also_beyond_their_limit() {
    let mut nodes = with_small_pages(3);
    write_reaching(&mut nodes, 0, set("lost"), &[]);
    let written: Vec<String> = (100..300).map(|number| number.to_string()).collect();
    for (number, key) in written.iter().enumerate() {
        write_reaching(&mut nodes, 0, set(key), &[1 + number % 2]);
    }
    nodes.core(1).set_waiting_limit(0);
    nodes.wipe(0);
    assert_shown_in_order(&mut nodes, &written.join(" "));
}

/// Owner 1 holds `a`, and owner 2 holds `b`. Their author has lost them, and the write before them.
fn with_scattered_deltas() -> Nodes {
    let mut nodes = Nodes::new(3, Settings::default());
    write_reaching(&mut nodes, 0, set("lost"), &[]);
    write_reaching(&mut nodes, 0, set("a"), &[1]);
    write_reaching(&mut nodes, 0, set("b"), &[2]);
    nodes.wipe(0);
    nodes
}

/// Returns the answers of owner 1 when owner 2 searches for these events.
fn survey(nodes: &mut Nodes, wanted: &Context) -> Vec<SurveyAnswer> {
    let question = Event::Peer(nodes.id(2), Message::Survey(replica::Ticket(1), partition(), wanted.clone()));
    let answers = nodes.handle(1, question).into_iter().filter_map(|(_, message)| match message {
        Message::Surveyed(.., answer) => Some(answer),
        _ => None,
    });
    answers.collect()
}

fn clock(nodes: &mut Nodes, at: usize) -> Context {
    nodes.core(at).clock(partition()).expect("it has the partition").clone()
}

#[test]
fn owner_without_room_neither_stores_nor_skips_the_held_delta_of_another() {
    let mut nodes = with_scattered_deltas();
    nodes.core(2).set_intake(Intake::Removals);
    nodes.pass_time(150);
    assert_eq!(keys(&nodes, 2), "");
    nodes.core(2).set_intake(Intake::All);
    assert_shown_in_order(&mut nodes, "a b");
}

#[test]
fn held_delta_is_sent_once_for_any_of_its_events_unless_it_is_damaged_or_not_on_disk() {
    let ask = |prepare: fn(&mut Nodes), is_damaged: bool| {
        let mut nodes = Nodes::new(3, Settings::default());
        prepare(&mut nodes);
        write_reaching(&mut nodes, 0, set("lost"), &[]);
        write_reaching(&mut nodes, 0, add_batch(), &[1]);
        assert!(nodes.core(1).waiting_bytes() > 0);
        if is_damaged {
            assert_eq!(nodes.tamper(1, b'H', b"H", Some(DAMAGED)), 1);
        }
        let last_event: Context = clock(&mut nodes, 0).stretches().map(|(_, last)| last).collect();
        (survey(&mut nodes, &last_event), survey(&mut nodes, &last_event), last_event)
    };
    let (first, second, _) = ask(|_| (), false);
    assert!(matches!(&first[..], [SurveyAnswer::Deltas(deltas)] if deltas.len() == 1), "{first:?}");
    assert_eq!(second, []);

    let (first, _, wanted) = ask(|_| (), true);
    assert!(matches!(&first[..], [SurveyAnswer::Stored(stored)] if !stored.covers(&wanted)), "{first:?}");

    let (first, ..) = ask(Nodes::hold_flushes, false);
    assert_eq!(first, []);
}

#[test]
fn owner_in_a_step_reports_the_rest_of_the_step_in_a_search_for_lost_events() {
    let mut nodes = with_missed_batch(false);
    begin_step(&mut nodes);
    let batch = clock(&mut nodes, 0);
    let answers = survey(&mut nodes, &batch);
    assert!(matches!(&answers[..], [SurveyAnswer::Stored(stored)] if stored.covers(&batch)), "{answers:?}");
}

/// Only the second lost write names `a` as its need, so owner 2 does not search for that.
#[test]
fn write_after_a_lost_one_waits_for_an_earlier_write_that_another_owner_holds() {
    let mut nodes = Nodes::new(3, Settings::default());
    write_reaching(&mut nodes, 0, set("lost"), &[]);
    write_reaching(&mut nodes, 0, set("a"), &[1]);
    nodes.lose(|_, _, _| true);
    nodes.restart(0);
    write_reaching(&mut nodes, 0, set("lost"), &[]);
    nodes.lose(|_, _, message| !is_delta(message));
    write_reaching(&mut nodes, 0, set("z"), &[2]);
    nodes.wipe(0);
    nodes.lose(|from, _, message| from == 1 && matches!(message, Message::Survey(..)));
    for _ in 0..200 {
        nodes.pass_time(1);
        assert_ne!(keys(&nodes, 2), "z");
    }
    assert_eq!(keys(&nodes, 2), "a z");
}

#[test]
fn need_is_released_only_once_its_silent_holder_is_removed() {
    let mut nodes = Nodes::new(4, Settings::default());
    write_reaching(&mut nodes, 0, set("lost"), &[]);
    write_reaching(&mut nodes, 0, set("held"), &[1]);
    nodes.up(&[1, 2, 3]);
    nodes.pass_time(150);
    assert_eq!(keys(&nodes, 1), "");
    nodes.replace(0, 3);
    nodes.set_bootstrapped(&[1, 2]);
    nodes.up(&[1, 2, 3]);
    nodes.pass_time(150);
    assert_eq!([1, 2, 3].map(|at| keys(&nodes, at)), ["held"; 3]);
}

#[test]
fn need_is_released_after_other_owners_have_sealed_its_incarnation() {
    let mut nodes = Nodes::new(3, Settings { over_after_ms: 0, ..Settings::default() });
    // While it bootstraps, the second node applies a delta whose needs are not met.
    nodes.set_bootstrapped(&[0, 2]);
    nodes.wipe(1);
    write_reaching(&mut nodes, 0, set("lost"), &[]);
    write_reaching(&mut nodes, 0, set("z"), &[1, 2]);
    nodes.lose(|from, _, message| from == 1 && matches!(message, Message::Survey(..)));
    nodes.wipe(0);
    nodes.pass_time(400);
    let has_seal = |at| nodes.contents(at).clock.stretches().any(|(first, _)| first.counter == 0);
    assert_eq!([0, 1, 2].map(has_seal), [true, false, true]);
    nodes.lose(|_, _, _| false);
    nodes.pass_time(400);
    // Only a copy that needs nothing seals, and gaps are filled only when all have.
    assert_eq!([0, 1, 2].map(|at| nodes.contents(at).clock.stretches().count()), [1; 3]);
    assert_eq!([0, 1, 2].map(|at| keys(&nodes, at)), ["z"; 3]);
}

/// Gives the second node a delta whose author had filled the gaps of the third node's row, and then lost its disk.
fn hold_delta_that_needs_filled_gaps(nodes: &mut Nodes) {
    let first_dot = |number| Dot::new(Actor { node: nodes.id(2), incarnation: Incarnation(number) }, 1);
    let mut filled = Context::new();
    assert!(filled.insert_stretch(&first_dot(0), &first_dot(2)));
    let mut sent = nodes.handle_unclaimed(0, at_once(set("z")));
    sent.retain(|(to, message)| *to == nodes.id(1) && is_delta(message));
    sent[0].1 = unbundled(nodes.id(0), &sent[0].1).remove(0);
    let [(_, Message::OrderedDelta(_, _, needs, _))] = &mut sent[..] else { panic!("{sent:?}") };
    *needs = filled.into();
    nodes.deliver(0, sent);
    nodes.wipe(0);
}

#[test]
fn filled_gaps_are_released_if_members_have_only_sealed_them() {
    let mut nodes = Nodes::new(3, Settings { over_after_ms: u64::MAX, ..Settings::default() });
    nodes.set_settings(2, Settings { over_after_ms: 0, ..Settings::default() });
    write_reaching(&mut nodes, 2, set("a"), &[0, 1]);
    nodes.restart(2);
    write_reaching(&mut nodes, 2, set("b"), &[0, 1]);
    nodes.pass_time(200);
    assert!(nodes.contents(2).clock.stretches().any(|(first, _)| first.counter == 0));
    hold_delta_that_needs_filled_gaps(&mut nodes);
    nodes.pass_time(300);
    assert_eq!([0, 1, 2].map(|at| keys(&nodes, at)), ["a b z"; 3]);
}

#[test]
fn release_of_filled_gaps_skips_no_event_that_a_member_has() {
    let mut nodes = Nodes::new(3, Settings { over_after_ms: u64::MAX, ..Settings::default() });
    nodes.lose(after_pages(0));
    write_reaching(&mut nodes, 2, set("a"), &[0]);
    nodes.restart(2);
    hold_delta_that_needs_filled_gaps(&mut nodes);
    nodes.pass_time(150);
    assert_eq!(keys(&nodes, 1), "");
    nodes.lose(|_, _, _| false);
    nodes.pass_time(150);
    assert_eq!(keys(&nodes, 1), "a z");
}

#[test]
fn need_that_a_member_has_is_not_released_although_no_clock_of_it_arrives() {
    let mut nodes = Nodes::new(3, Settings::default());
    write_reaching(&mut nodes, 0, set("a"), &[]);
    write_reaching(&mut nodes, 0, set("b"), &[1]);
    nodes.lose(|_, _, message| matches!(message, Message::Clock(..) | Message::Pull(..)));
    nodes.pass_time(150);
    assert_eq!(keys(&nodes, 1), "");
}

/// Only the lost write names `a` as its need.
#[test]
fn write_after_a_lost_one_still_waits_for_the_writes_before_that() {
    let mut nodes = Nodes::new(3, Settings::default());
    write_reaching(&mut nodes, 2, set("a"), &[0]);
    write_reaching(&mut nodes, 0, set("lost"), &[]);
    write_reaching(&mut nodes, 0, set("z"), &[1]);
    nodes.wipe(0);
    nodes.lose(after_pages(0));
    nodes.pass_time(150);
    assert_eq!(keys(&nodes, 1), "");
    nodes.lose(|_, _, _| false);
    nodes.pass_time(100);
    assert_eq!(keys(&nodes, 1), "a z");
}

#[test]
fn wanted_delta_is_ignored_if_it_is_malformed_or_answers_another_question() {
    type Edit = fn(&mut replica::Ticket, &mut Context, &mut Vec<Change>);
    let cases: [(&str, Edit, bool); 4] = [
        ("unchanged", |_, _, _| (), true),
        ("another ticket", |ticket, _, _| ticket.0 += 1, false),
        ("a repeated dot", |_, _, changes| changes.push(changes[0].clone()), false),
        (
            "an impossible incarnation",
            |_, needs, changes| {
                let actor = Actor { incarnation: Incarnation(u32::MAX - 1), ..changes[0].dot.actor };
                needs.extend([Dot { actor, counter: 1 }]);
            },
            false,
        ),
    ];
    for (name, edit, is_held) in cases {
        let mut nodes = with_scattered_deltas();
        let (sender, answers) = std::sync::mpsc::channel();
        nodes.lose(move |from, to, message| match message {
            Message::Surveyed(ticket, _, SurveyAnswer::Deltas(deltas)) if (from, to) == (1, 2) => {
                sender.send((*ticket, deltas[0].clone())).is_ok()
            }
            message => from == 1 && matches!(message, Message::Survey(..)),
        });
        nodes.pass_time(50);
        let (mut ticket, (mut needs, mut changes)) = answers.try_iter().last().expect("owner 1 has answered");
        edit(&mut ticket, &mut needs, &mut changes);
        let before = nodes.core(2).waiting_bytes();
        let answer = Message::Surveyed(ticket, partition(), SurveyAnswer::Deltas(vec![(needs, changes)]));
        nodes.handle(2, Event::Peer(nodes.id(1), answer));
        assert_eq!(nodes.core(2).waiting_bytes() > before, is_held, "{name}");
    }
}
