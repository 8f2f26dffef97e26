use crdt::{Content, Decimal, Hlc, Mark, Tally};
use quickcheck::quickcheck;

use crate::id::{Actor, Dot, Entry, Incarnation, NodeId, PartitionId, Seen, Ticket};
use crate::message::{Bundle, Change, Delivery, Message};
use crate::model::place::{CellId, CellKind, Place};
use crate::operation::{Operation, Outcome, Request, Write};
use crate::pack::bundle::{BundlePacker, Recipient};
use crate::pack::delta::DeltaPacker;
use crate::quorum::{AckLevel, Holder, Part, Quorum, Receipt};
use crate::record;
use crate::residual::Residual;
use crate::vector_clock::{Context, MAX_RUN_EVENTS};

fn dot(node: u128, counter: u64) -> Dot {
    Dot::new(Actor { node: NodeId(uuid::Uuid::from_u128(node)), incarnation: Incarnation(7) }, counter)
}

fn sender() -> NodeId {
    dot(1, 1).actor.node
}

fn partition(number: u16) -> PartitionId {
    PartitionId::new(number).unwrap()
}

/// Every form of place, context and entry.
fn changes(first_counter: u64) -> Vec<Change> {
    let value = |seen| Content::Value { bytes: b"milk".to_vec(), seen };
    let run = Seen { run: dot(2, 3), mark: Mark { upto: 4, total: Decimal::from_parts(2, 5).unwrap() } };
    let tally = Tally { run: 1, total: 5.into(), reset: Mark::default() };
    let cell = |id| Place::Cell(b"cart".to_vec(), id);
    let forms = [
        (cell(CellId::value()), Some(value(Vec::new())), vec![]),
        (cell(CellId::member("m")), Some(Content::Member), vec![dot(2, 9)]),
        (cell(CellId::field("n")), Some(Content::Tally(tally)), vec![dot(1, 2)]),
        (cell(CellId::field("f")), Some(value(vec![run.clone()])), vec![dot(1, 1), dot(3, 1)]),
        (cell(CellId::score("s")), Some(Content::Reset { seen: vec![run] }), vec![]),
        (Place::Key(b"cart".to_vec()), None, vec![dot(1, 1), dot(1, 2), dot(2, 5)]),
        (Place::Partition, None, vec![dot(2, 1)]),
    ];
    let change = |((place, content, seen), counter): ((_, Option<_>, Vec<Dot>), u64)| Change {
        place,
        dot: dot(1, counter),
        entry: content.map(|content| Entry { at: Hlc(1_790_000_000_000 << 16), content }),
        seen: Context::from_iter(seen),
    };
    forms.into_iter().zip(first_counter..).map(change).collect()
}

/// Returns a bundle with every kind of item, and the messages that it stands for.
fn sample() -> (Bundle, Vec<Message>) {
    let (mut bundle, mut delta) = (BundlePacker::default(), DeltaPacker::default());
    let (all, dependencies) = (changes(10), Residual::from(Context::from_iter([dot(3, 1)])));
    all.iter().for_each(|change| delta.add_change(change));
    bundle.add_delta(partition(1), Ticket(1), Recipient::AcksToSender, &mut delta, &dependencies);
    let mut messages = vec![Message::OrderedDelta(
        partition(1),
        Delivery::Acknowledge(Ticket(1), AckLevel::Memory),
        dependencies,
        all,
    )];

    let (one, third) = (changes(20)[..1].to_vec(), dot(3, 1).actor.node);
    delta.clear();
    delta.add_change(&one[0]);
    let outcome = Outcome { changed: 1, number: Some(-3), said: b"OK".to_vec(), counter_runs: Vec::new() };
    let receipt = Receipt { holders: vec![Holder { node: sender(), part: Part::Owner, medium: AckLevel::Disk }] };
    let written = Box::new(outcome.clone().into_written(delta.dots, receipt));
    for (recipient, delivery) in [
        (Recipient::AcksTo(third), Delivery::AcknowledgeTo(third, Ticket(2), AckLevel::Memory)),
        (Recipient::Forwarder(&outcome, Some(AckLevel::Disk)), Delivery::Written(Ticket(2), AckLevel::Memory, written)),
    ] {
        bundle.add_delta(partition(2), Ticket(2), recipient, &mut delta, &Residual::default());
        messages.push(Message::OrderedDelta(partition(2), delivery, Residual::default(), one.clone()));
    }

    let request = |operation| Request { timeout_ms: Some(900), ..Request::new(partition(1), "cart", operation) };
    let write = Request { quorum: Quorum::of(1), ..request(Operation::Write(Write::Set(b"milk".to_vec()))) };
    bundle.add_write(Ticket(3), &write, &mut delta.actors);
    messages.push(Message::ForwardWrite(Ticket(3), write));
    for level in [AckLevel::Memory, AckLevel::Disk] {
        for ticket in [Ticket(6), Ticket(9)] {
            bundle.add_reply(partition(1), ticket, level);
            messages.push(Message::DeltaHeld(ticket, partition(1), level));
        }
    }
    (bundle.take(&delta.actors).unwrap(), messages)
}

#[test]
fn items_unpack_to_the_messages_that_they_stand_for() {
    let (bundle, messages) = sample();
    assert_eq!(bundle.to_messages(sender()), messages);
    assert_eq!(Message::Bundle(bundle).timeout_ms(), Some(900));
}

/// Nodes of later releases must read these bytes.
#[test]
fn format_of_a_bundle_is_fixed() {
    let bytes = postcard::to_vec(&Message::Bundle(sample().0)).unwrap();
    let hex: Vec<String> =
        bytes.chunks(48).map(|line| line.iter().map(|byte| format!("{byte:02x}")).collect()).collect();
    assert_eq!(hex.join("\n"), include_str!("sample.txt").trim_end());
}

#[test]
fn each_core_gets_the_items_of_its_partitions_in_order() {
    let (bundle, messages) = sample();
    let parts = bundle.split(|partition| partition.number().into());
    assert_eq!(parts.len(), 2);
    for (core, part) in parts {
        let own = messages.iter().filter(|message| usize::from(message.partition().number()) == core);
        assert!(part.to_messages(sender()).iter().eq(own));
        assert_eq!(usize::from(part.partition.number()), core);
    }
}

#[test]
fn reply_takes_one_byte_and_a_distant_or_earlier_ticket_starts_a_run() {
    let mut bundle = BundlePacker::default();
    let tickets = [1_000, 1_001, 1_256, 1_512, 1_511, 1_511, u64::MAX];
    let grown = tickets.map(|ticket| {
        let before = bundle.len();
        bundle.add_reply(partition(0), Ticket(ticket), AckLevel::Disk);
        bundle.len() - before
    });
    assert_eq!(grown, [15, 1, 1, 15, 15, 15, 15]);
    let expected = tickets.map(|ticket| Message::DeltaHeld(Ticket(ticket), partition(0), AckLevel::Disk));
    assert_eq!(bundle.take(&Default::default()).unwrap().to_messages(sender()), expected);
}

#[test]
fn delta_that_runs_past_the_last_counter_is_damaged() {
    let (mut bundle, mut delta) = (BundlePacker::default(), DeltaPacker::default());
    changes(MAX_RUN_EVENTS)[..2].iter().for_each(|change| delta.add_change(change));
    bundle.add_delta(partition(0), Ticket(1), Recipient::AcksToSender, &mut delta, &Residual::default());
    assert_eq!(bundle.take(&delta.actors).unwrap().to_messages(sender()), []);
}

quickcheck! {
    fn damaged_bundle_gives_well_formed_messages_or_none(edits: Vec<(usize, u8)>, cut: usize) -> bool {
        let mut bundle = sample().0;
        let len = bundle.items.len();
        edits.iter().take(4).for_each(|(at, byte)| bundle.items[at % len] = *byte);
        bundle.items.truncate(len - cut % 40);
        let split_bytes: usize = bundle.split(|it| it.number().into()).iter().map(|(_, part)| part.items.len()).sum();
        split_bytes == bundle.items.len() && bundle.to_messages(sender()).iter().all(Message::is_well_formed)
    }

    fn place_is_written_as_serde_encodes_it(key: Vec<u8>, name: Vec<u8>, kind: u8, repeats: u8) -> bool {
        let (key, kind) = (key.repeat(repeats.into()), CellKind::from_code(kind % 9).unwrap());
        [Place::Partition, Place::Key(key.clone()), Place::Cell(key, CellId { kind, name })].iter().all(|place| {
            let mut written = Vec::new();
            record::write_place(&mut written, place.borrowed());
            written == record::encode(place)
        })
    }
}

#[test]
fn clock_items_keep_their_bytes_and_survive_any_damage() {
    let mut actors = crate::pack::ActorTable::default();
    let mut packer = BundlePacker::default();
    let actor = crate::Actor { node: sender(), incarnation: crate::Incarnation(1) };
    let clock: crate::Context = [crate::Dot::new(actor, 1), crate::Dot::new(actor, 2)].into_iter().collect();
    packer.add_clock_query(partition(1), Ticket(2), None);
    packer.add_clock_query(partition(1), Ticket(3), Some(b"k"));
    packer.add_clock(partition(1), Ticket(4), &clock, Some(5), 6, &mut actors);
    let bundle = packer.take(&actors).unwrap();
    let hex: String = bundle.items.iter().map(|byte| format!("{byte:02x}")).collect();
    let expected = "0a0100000000000200000000000000 0b01000100000003000000000000006b 0c0100150000000400000000000000 \
        0600000000000000 010500000000000000 01000101";
    assert_eq!(hex, expected.replace(' ', ""));
    assert!(matches!(&bundle.to_messages(sender())[..], [_, _, Message::FetchedState(.., sent)] if *sent == clock));
    for bit in 0..8 * bundle.items.len() {
        let mut damaged = bundle.clone();
        damaged.items[bit / 8] ^= 1 << (bit % 8);
        assert!(damaged.to_messages(sender()).iter().all(Message::is_well_formed));
    }
}

#[test]
fn summary_items_keep_their_bytes_and_survive_any_damage() {
    use crate::pack::bundle::summary::{Extent, Followed, SummaryReport};

    let followed = Some(Followed { other_events: 7, events: 8 });
    let report = SummaryReport { wall_ms: 4, clocks: Some(5), checksums: None, followed };
    let mut packer = BundlePacker::default();
    packer.add_summary_query(partition(1), Ticket(2), Extent::Core);
    packer.add_summary(partition(1), Ticket(3), &report);
    let bundle = packer.take(&Default::default()).unwrap();
    let hex: String = bundle.items.iter().map(|byte| format!("{byte:02x}")).collect();
    let expected = "0d010001000000020000000000000001 0e0100210000000300000000000000 \
        0400000000000000 05 0500000000000000 0700000000000000 0800000000000000";
    assert_eq!(hex, expected.replace(' ', ""));

    let decode = |bundle: &Bundle| {
        let mut items = bundle.items();
        let extent = items.take_next()?.ok()?.extent().ok()?;
        Some((extent, items.take_next()?.ok()?.summary(&items.actors).ok()?))
    };
    assert_eq!(decode(&bundle), Some((Extent::Core, report)));
    for length in 0..bundle.items.len() {
        let mut cut = bundle.clone();
        cut.items.truncate(length);
        assert_eq!(decode(&cut), None);
    }
}
