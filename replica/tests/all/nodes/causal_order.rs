//! An owner shows only whole writes, in causal order: held deltas, transfers and quorum reads.

mod lost_events;

use std::sync::Arc;

use replica::{
    Answer, ByteString, Context, DAMAGED, Event, Failure, Found, Keys, Message, Operation, Page, Procedures, Quorum,
    QuorumKind, Read, Request, RequestId, Settings, Write,
};

use super::support::{Nodes, partition, request, unbundled};

fn strict() -> Quorum {
    Quorum { kind: QuorumKind::Strict, ..Quorum::of(2) }
}

/// Nodes whose pages hold about two cells.
fn with_small_pages(count: u128) -> Nodes {
    Nodes::new(count, Settings { answer_bytes: 200, stream_bytes_per_s: u64::MAX, ..Settings::default() })
}

fn set(key: &str) -> Request {
    Request { quorum: Quorum::of(1), ..request(key, Operation::Write(Write::Set(b"v".to_vec()))) }
}

/// One write of a hundred members.
fn add_batch() -> Request {
    let members = (0..100).map(|number| ByteString::from(number.to_string())).collect();
    Request { quorum: Quorum::of(1), ..request("batch", Operation::Write(Write::Add(members))) }
}

fn read(key: &str, quorum: Quorum) -> Request {
    Request { quorum, ..request(key, Operation::Read(Read::All)) }
}

/// Makes a node coordinate a request itself.
fn at_once(request: Request) -> Event {
    let forwarder = replica::NodeId(uuid::Uuid::from_u128(99));
    Event::Peer(forwarder, Message::Forward(replica::Ticket(1), Request { timeout_ms: Some(0), ..request }))
}

/// The keys in a node's copy, in alphabetical order.
fn keys(nodes: &Nodes, at: usize) -> String {
    let mut keys: Vec<_> =
        nodes.contents(at).cells.into_keys().map(|(key, _)| String::from_utf8(key).expect("text")).collect();
    keys.dedup();
    keys.join(" ")
}

fn found(answers: &[(RequestId, Answer)]) -> &Found {
    let [(_, Answer::Found(found))] = answers else { panic!("{answers:?}") };
    found
}

fn is_written(answers: &[(RequestId, Answer)]) -> bool {
    matches!(answers, [(_, Answer::Written(_))])
}

fn is_delta(message: &Message) -> bool {
    let any_sender = replica::NodeId(uuid::Uuid::nil());
    unbundled(any_sender, message).iter().any(|part| matches!(part, Message::OrderedDelta(..)))
}

/// Loses all pages after the first `count`.
fn after_pages(mut count: usize) -> impl FnMut(usize, usize, &Message) -> bool {
    move |_, _, message| {
        let is_page = matches!(message, Message::Missing(..) | Message::Streamed(..) | Message::PageWithNeeds(..));
        count = count.wrapping_sub(is_page.into());
        is_page && count > usize::MAX / 2
    }
}

/// Executes a request at a node, and delivers its delta only to these others.
fn write_reaching(nodes: &mut Nodes, at: usize, request: Request, receivers: &[usize]) {
    let ids: Vec<_> = receivers.iter().map(|receiver| nodes.id(*receiver)).collect();
    let mut sent = nodes.handle_unclaimed(at, at_once(request));
    sent.retain(|(to, _)| ids.contains(to));
    nodes.deliver(at, sent);
}

#[test]
fn delta_after_a_lost_one_is_shown_only_after_the_pull_of_the_next_tick() {
    let mut nodes = Nodes::new(3, Settings::default());
    write_reaching(&mut nodes, 0, set("a"), &[]);
    write_reaching(&mut nodes, 0, set("b"), &[1]);
    assert_eq!(keys(&nodes, 1), "");
    assert!(nodes.core(1).waiting_bytes() > 0);
    nodes.lose(|_, _, message| matches!(message, Message::Clock(..)));
    nodes.pass_time(1);
    assert_eq!(keys(&nodes, 1), "a b");
    assert_eq!(nodes.core(1).waiting_bytes(), 0);
}

#[test]
fn delta_waits_for_what_its_author_had_applied_of_others() {
    for restarts in [false, true] {
        let mut nodes = Nodes::new(3, Settings::default());
        write_reaching(&mut nodes, 1, set("a"), &[0, 2]);
        let late = nodes.handle_unclaimed(0, at_once(set("b")));
        nodes.deliver(0, late.iter().filter(|(to, _)| *to == nodes.id(1)).cloned().collect());
        if restarts {
            nodes.reopen(1);
        }
        write_reaching(&mut nodes, 1, set("c"), &[2]);
        assert_eq!(keys(&nodes, 2), "a");
        nodes.deliver(0, late);
        assert_eq!(keys(&nodes, 2), "a b c");
    }
}

#[test]
fn held_delta_counts_for_a_sloppy_quorum_and_for_a_strict_one_only_when_applied() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.up(&[0, 1]);
    write_reaching(&mut nodes, 0, set("a"), &[]);
    nodes.lose(after_pages(0));
    nodes.send(0, Request { quorum: Quorum::of(2), ..set("b") });
    nodes.send(0, Request { quorum: strict(), timeout_ms: Some(60_000), ..set("c") });
    let answers = nodes.answers_to(|nodes| nodes.pass_time(4));
    assert!(
        matches!(&answers[..], [(_, Answer::Written(written))] if written.receipt.holders.len() == 2),
        "{answers:?}"
    );
    assert_eq!(keys(&nodes, 1), "");
    nodes.set_settings(1, Settings { timeout_ms: 60_000, ..Settings::default() });
    nodes.lose(|_, _, _| false);
    assert!(is_written(&nodes.answers_to(|nodes| nodes.pass_time(40))));
    assert_eq!(keys(&nodes, 1), "a b c");
}

#[test]
fn write_prefers_an_owner_that_shows_it_to_one_that_holds_it() {
    let mut nodes = Nodes::new(3, Settings::default());
    write_reaching(&mut nodes, 0, set("a"), &[2]);
    nodes.lose(|_, to, message| to == 2 || matches!(message, Message::Missing(..)));
    let sent = nodes.handle(0, Event::Client(RequestId(7), Request { quorum: Quorum::of(2), ..set("b") }));
    nodes.deliver(0, sent.clone());
    assert_eq!(nodes.answers_to(|nodes| nodes.pass_time(5)), []);
    nodes.lose(after_pages(0));
    let answers = nodes.answers_to(|nodes| nodes.deliver(0, sent));
    assert!(matches!(&answers[..], [(_, Answer::Written(written))] if written.receipt.holders[1].node == nodes.id(2)));
}

/// Returns nodes of which the second has missed a large write, and can catch up only by pages, or only by a stream.
fn with_missed_batch(is_streamed: bool) -> Nodes {
    let mut nodes = with_small_pages(3);
    if is_streamed {
        nodes.send(0, set("gone"));
        write_reaching(&mut nodes, 0, request("", Operation::Write(Write::Clear)), &[]);
    }
    write_reaching(&mut nodes, 0, add_batch(), &[]);
    nodes.up(&[0, 1]);
    nodes
}

#[test]
fn transfer_that_is_cut_leaves_the_old_state_readable() {
    for (is_streamed, old_keys) in [(false, ""), (true, "gone")] {
        let mut nodes = with_missed_batch(is_streamed);
        nodes.lose(after_pages(5));
        nodes.pass_time(15);
        assert!(nodes.core(1).waiting_bytes() > 0);
        nodes.up(&[1]);
        assert_eq!(keys(&nodes, 1), old_keys);
        assert_eq!(found(&nodes.send(1, read("batch", Quorum::default()))).cells, []);
        nodes.lose(|_, _, _| false);
        nodes.up(&[0, 1]);
        nodes.pass_time(100);
        assert_eq!(nodes.contents(1), nodes.contents(0));
        assert_eq!(nodes.core(1).waiting_bytes(), 0);
    }
}

/// Runs the transfer until some of it has been applied.
fn begin_step(nodes: &mut Nodes) {
    let applied = |nodes: &Nodes| nodes.contents(1).cells.keys().filter(|(key, _)| key == b"batch").count();
    (0..100).find(|_| {
        nodes.pass_time(1);
        applied(nodes) > 0
    });
    assert!((1..100).contains(&applied(nodes)), "the step takes several slices");
}

#[test]
fn step_ends_after_a_restart_without_its_source_and_a_read_waits_for_it() {
    for is_streamed in [false, true] {
        let mut nodes = with_missed_batch(is_streamed);
        begin_step(&mut nodes);
        nodes.up(&[1]);
        nodes.reopen(1);
        let impatient = Request { timeout_ms: Some(150), ..read("batch", Quorum::default()) };
        assert_eq!(nodes.send(1, impatient), []);
        assert_eq!(found(&nodes.answers_to(|nodes| nodes.pass_time(100))).cells.len(), 100);
    }
}

#[test]
fn owner_in_a_step_answers_no_fetch_and_its_pages_need_the_rest_of_the_step() {
    let mut nodes = with_missed_batch(false);
    begin_step(&mut nodes);
    let third = nodes.id(2);
    let fetch = Message::Fetch(replica::Ticket(1), partition(), "batch".into(), Read::All, 0);
    assert!(matches!(nodes.handle(1, Event::Peer(third, fetch))[..], [(_, Message::FetchedNothing(..))]));
    let sent = nodes.handle(1, Event::Peer(third, Message::Pull(partition(), Context::new())));
    assert!(matches!(sent[..], [(_, Message::PageWithNeeds(_, Page::Missing(_), _))]), "{sent:?}");
}

/// Writes new keys at the first node before each answer to the second, and returns after how many it had caught up.
fn pages_until_caught_up(nodes: &mut Nodes, delivers_deltas: bool, writes_per_page: usize) -> Option<usize> {
    let (source, receiver) = (nodes.id(0), nodes.id(1));
    let is_request = |(_, message): &(_, Message)| matches!(message, Message::Pull(..) | Message::Stream(..));
    let note = replica::ClockNote { ask: false, counts_you: true, retired: None, placement: 0, serves: true };
    let clock = Message::Clock(partition(), note, nodes.contents(0).clock);
    let mut requests = nodes.handle(1, Event::Peer(source, clock));
    nodes.lose(|_, _, message| !is_delta(message));
    for page in 0..400 {
        let Some((_, request)) = requests.into_iter().find(is_request) else {
            nodes.pass_time(200);
            return keys(nodes, 1).contains("batch").then_some(page);
        };
        for number in 0..writes_per_page {
            let receivers: &[usize] = if delivers_deltas { &[1] } else { &[] };
            write_reaching(nodes, 0, set(&format!("k{page}-{number}")), receivers);
        }
        let answers = nodes.handle(0, Event::Peer(receiver, request));
        requests = answers.into_iter().flat_map(|(_, answer)| nodes.handle(1, Event::Peer(source, answer))).collect();
    }
    None
}

#[test]
fn transfer_ends_although_its_source_writes_faster_than_pages_arrive() {
    assert!(pages_until_caught_up(&mut with_missed_batch(false), true, 5).is_some_and(|pages| pages > 50));
    assert!(pages_until_caught_up(&mut with_missed_batch(false), false, 5).is_some(), "pages grow");
    assert!(pages_until_caught_up(&mut with_missed_batch(true), true, 1).is_some());
}

#[test]
fn transfer_ends_within_the_limit_on_held_deltas_and_the_copy_is_not_read_meanwhile() {
    let mut nodes = with_missed_batch(false);
    nodes.core(1).set_waiting_limit(1_000);
    nodes.lose(after_pages(3));
    nodes.pass_time(11);
    (0..100).for_each(|number| write_reaching(&mut nodes, 0, set(&format!("k{number}")), &[1]));
    nodes.pass_time(5);
    assert!(nodes.core(1).waiting_bytes() < 1_000);
    let fetch = Message::Fetch(replica::Ticket(1), partition(), "batch".into(), Read::All, 0);
    assert!(matches!(nodes.handle(1, Event::Peer(nodes.id(0), fetch))[..], [(_, Message::FetchedNothing(..))]));
    nodes.lose(|_, _, _| false);
    nodes.pass_time(100);
    assert_eq!(nodes.contents(1), nodes.contents(0));
    write_reaching(&mut nodes, 0, set("lost"), &[]);
    write_reaching(&mut nodes, 0, set("held"), &[1]);
    assert!(!keys(&nodes, 1).contains("held"), "deltas wait again");
}

#[test]
fn deltas_beyond_the_limit_are_refused_while_no_transfer_is_under_way() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.core(1).set_waiting_limit(1_000);
    write_reaching(&mut nodes, 0, set("lost"), &[]);
    (0..100).for_each(|number| write_reaching(&mut nodes, 0, set(&format!("k{number}")), &[1]));
    assert!((1..2_000).contains(&nodes.core(1).waiting_bytes()));
    assert_eq!(keys(&nodes, 1), "");
}

#[test]
fn stalled_transfer_does_not_block_the_writes_of_another_node() {
    let mut nodes = with_small_pages(3);
    write_reaching(&mut nodes, 2, set("a"), &[0]);
    write_reaching(&mut nodes, 0, add_batch(), &[]);
    nodes.up(&[0, 1]);
    nodes.lose(after_pages(5));
    nodes.pass_time(15);
    nodes.lose(|_, _, _| false);
    nodes.up(&[1, 2]);
    write_reaching(&mut nodes, 2, set("b"), &[1]);
    nodes.pass_time(50);
    assert_eq!(keys(&nodes, 1), "a b");
}

#[test]
fn write_from_a_stand_in_is_shown_only_with_the_writes_that_the_stand_in_lacked() {
    let mut nodes = Nodes::new(5, Settings::default());
    nodes.up(&[0, 3, 4]);
    write_reaching(&mut nodes, 0, set("a"), &[]);
    write_reaching(&mut nodes, 0, set("b"), &[3, 4]);
    assert_eq!(keys(&nodes, 3), "b");
    nodes.up(&[1, 2, 3, 4]);
    nodes.reopen(3);
    nodes.pass_time(100);
    assert_eq!(keys(&nodes, 1), "");
    nodes.up(&[0, 1, 2, 3, 4]);
    nodes.pass_time(100);
    assert_eq!([1, 3].map(|at| keys(&nodes, at)), ["a b", ""]);
}

#[test]
fn damaged_delta_or_page_that_waits_is_reported_and_fetched_again() {
    for table in *b"HP" {
        let mut nodes = with_missed_batch(false);
        write_reaching(&mut nodes, 0, set("held"), &[1]);
        nodes.lose(after_pages(5));
        nodes.pass_time(15);
        assert!(nodes.tamper(1, table, &[table], Some(DAMAGED)) > 0);
        nodes.lose(|_, _, _| false);
        nodes.pass_time(200);
        assert_eq!(nodes.contents(1), nodes.contents(0));
        assert!(nodes.alarms().iter().any(|alarm| alarm.contains("will be fetched again")));
    }
}

#[test]
fn quorum_read_at_an_owner_that_is_behind_is_answered_once_it_has_pulled() {
    let mut nodes = Nodes::new(3, Settings::default());
    write_reaching(&mut nodes, 1, set("a"), &[2]);
    write_reaching(&mut nodes, 1, set("b"), &[2]);
    assert_eq!(found(&nodes.send(0, read("b", strict()))).cells.len(), 1);
    assert_eq!(keys(&nodes, 0), "a b");
}

#[test]
fn quorum_read_whose_pull_fails_shows_the_merged_key_and_stores_nothing() {
    let mut nodes = Nodes::new(3, Settings::default());
    write_reaching(&mut nodes, 1, set("a"), &[2]);
    write_reaching(&mut nodes, 1, set("b"), &[2]);
    nodes.lose(after_pages(0));
    assert_eq!(nodes.send(0, read("b", strict())), []);
    assert_eq!(found(&nodes.answers_to(|nodes| nodes.pass_time(12))).cells.len(), 1);
    assert_eq!(keys(&nodes, 0), "");
}

/// Replies with those of the keys `a` and `b` that exist.
#[derive(Debug)]
struct ListKeys;

impl Procedures for ListKeys {
    fn call(&self, _: &[u8], _: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        Err(Failure::NotUnderstood)
    }

    fn look(&self, _: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        let exists = |key: &u8| keys.read(&[*key], &Read::Summary).is_ok_and(|found| found.kind.is_some());
        Ok(b"ab".iter().copied().filter(exists).collect())
    }
}

#[test]
fn call_without_a_key_sees_all_that_its_read_quorum_has_or_fails_if_strict() {
    let mut nodes = Nodes::with_procedures(3, Settings::default(), Arc::new(ListKeys));
    let list = |quorum| Request { quorum, ..request("", Operation::Read(Read::Call(ByteString::default()))) };
    write_reaching(&mut nodes, 1, set("a"), &[2]);
    assert_eq!(found(&nodes.send(0, list(strict()))).said.0, b"a");
    write_reaching(&mut nodes, 1, set("b"), &[2]);
    nodes.lose(after_pages(0));
    nodes.send(0, list(Quorum::default()));
    assert_eq!(found(&nodes.answers_to(|nodes| nodes.pass_time(12))).said.0, b"a");
    nodes.send(0, list(strict()));
    let answers = nodes.answers_to(|nodes| nodes.pass_time(25));
    assert!(matches!(answers[..], [(_, Answer::Failed(Failure::NoQuorum { .. }))]), "{answers:?}");
}

#[test]
fn quorum_read_leaves_out_a_write_that_a_stand_in_has_without_its_needs() {
    let mut nodes = Nodes::new(5, Settings::default());
    nodes.up(&[0, 3, 4]);
    write_reaching(&mut nodes, 0, set("a"), &[]);
    write_reaching(&mut nodes, 0, set("b"), &[3, 4]);
    nodes.up(&[1, 3, 4]);
    assert_eq!(found(&nodes.send(1, read("b", Quorum::default()))).cells, []);
}

/// The stand-in needs `b`, which the owner holds, and which needs `a` in turn.
#[test]
fn transfer_from_a_stand_in_waits_for_the_needs_of_a_held_delta_that_it_needs() {
    let mut nodes = Nodes::new(5, Settings::default());
    write_reaching(&mut nodes, 0, set("a"), &[]);
    write_reaching(&mut nodes, 0, set("b"), &[1]);
    nodes.up(&[0, 3, 4]);
    write_reaching(&mut nodes, 0, set("c"), &[3]);
    nodes.up(&[1, 3, 4]);
    nodes.pass_time(50);
    assert_eq!(keys(&nodes, 1), "");
}

#[test]
fn write_of_a_stand_in_follows_its_earlier_one_that_it_has_handed_off() {
    let mut nodes = Nodes::new(5, Settings::default());
    nodes.up(&[3]);
    assert!(is_written(&nodes.send(3, set("a"))));
    nodes.up(&[0, 1, 2, 3, 4]);
    nodes.pass_time(50);
    nodes.up(&[3]);
    assert!(is_written(&nodes.send(3, set("b"))));
    assert_eq!(keys(&nodes, 3), "b");
    nodes.up(&[1, 3]);
    nodes.wipe(1);
    nodes.pass_time(50);
    assert_eq!(keys(&nodes, 1), "");
}

#[test]
fn owner_that_has_given_up_its_old_copy_runs_no_call_that_depends_on_the_data() {
    let mut nodes = with_missed_batch(false);
    nodes.core(1).set_waiting_limit(0);
    nodes.lose(after_pages(3));
    nodes.pass_time(11);
    (0..3).for_each(|number| write_reaching(&mut nodes, 0, set(&format!("k{number}")), &[1]));
    nodes.up(&[1]);
    let answers = nodes.send(1, request("batch", Operation::Write(Write::Call("rename".into()))));
    assert!(
        matches!(answers[..], [(_, Answer::Failed(Failure::NoQuorum { may_take_effect: false, .. }))]),
        "{answers:?}"
    );
    assert!(is_written(&nodes.send(1, set("blind"))));
}

/// The own copy is left out, so the digest of an absent key equals that of the other owner.
#[test]
fn owner_that_has_given_up_its_old_copy_learns_from_another_that_a_key_is_absent() {
    let mut nodes = with_missed_batch(false);
    nodes.core(1).set_waiting_limit(0);
    nodes.lose(after_pages(3));
    nodes.pass_time(11);
    (0..3).for_each(|number| write_reaching(&mut nodes, 0, set(&format!("k{number}")), &[1]));
    nodes.up(&[1, 2]);
    let sent = nodes.handle_unclaimed(1, at_once(read("absent", Quorum::of(1))));
    let [(_, fetch @ Message::Fetch(..))] = &sent[..] else { panic!("{sent:?}") };
    let sent = nodes.handle(2, Event::Peer(nodes.id(1), fetch.clone()));
    let [(_, same @ Message::FetchedSame(..))] = &sent[..] else { panic!("{sent:?}") };
    let sent = nodes.handle(1, Event::Peer(nodes.id(2), same.clone()));
    let [.., (_, Message::Forwarded(.., Answer::Found(found)))] = &sent[..] else { panic!("{sent:?}") };
    assert_eq!(found.kind, None);
}

#[test]
fn delta_waits_for_what_its_author_had_received_by_a_stream() {
    let mut nodes = with_missed_batch(true);
    nodes.up(&[0, 1, 2]);
    write_reaching(&mut nodes, 1, set("before"), &[0, 2]);
    nodes.lose(|_, to, message| to == 2 && !is_delta(message));
    nodes.pass_time(100);
    write_reaching(&mut nodes, 1, set("after"), &[2]);
    assert!(keys(&nodes, 1).contains("batch"));
    assert_eq!(keys(&nodes, 2), "before gone");
}

#[test]
fn listing_fails_instead_of_missing_keys_while_all_owners_are_far_behind() {
    let mut nodes = with_small_pages(2);
    write_reaching(&mut nodes, 0, add_batch(), &[]);
    write_reaching(&mut nodes, 1, Request { key: b"other".to_vec(), ..add_batch() }, &[]);
    let mut loses = [after_pages(5), after_pages(5)];
    nodes.lose(move |from, to, message| loses[to](from, to, message));
    let mut answers = nodes.send(0, request("", Operation::Count));
    answers.extend(nodes.answers_to(|nodes| nodes.pass_time(60)));
    assert!(matches!(answers[..], [(_, Answer::Failed(Failure::NoQuorum { .. }))]), "{answers:?}");
    nodes.lose(|_, _, _| false);
    nodes.pass_time(200);
    assert!(matches!(nodes.send(0, request("", Operation::Count))[..], [(_, Answer::Count(2, _))]));
}
