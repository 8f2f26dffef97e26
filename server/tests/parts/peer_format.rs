//! The peer protocol's bytes, kept: `format/peer-11.txt` has a frame of every kind as version 11 writes it. Nodes of
//! the next release must read these and write them to nodes of this one, or speak version 12 and keep these for version
//! 11.
//!
//! `DOTTED_WRITE_FORMAT=1 cargo test -p server --test parts peer_format` writes the file anew: only before a release.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crdt::{Content, Decimal, Mark, Tally};
use replica::Capabilities;
use replica::{
    AckLevel, Actor, Answer, ByteString, CellId, CellKind, Change, ClockNote, Cluster, ClusterId, Compared, Comparison,
    Context, Cursor, Delivery, Dot, Entry, Failure, Found, Gossip, Holder, Incarnation, KeyHash, KeyState, Member,
    Members, Message, MissingKeys, NodeId, Observed, Operation, OwnerReport, Page, Part, PartitionId, PartitionSet,
    PeerEntropy, Place, Quorum, Read, Receipt, Request, Residual, Seen, StreamedRange, SurveyAnswer, Ticket, Write,
    Written,
};
use server::internals::peer::Faults;
use server::internals::peer::Topic;
use server::internals::peer::{Hello, Lane, PeerFrame, Reply, Versions, Welcome};
use uuid::Uuid;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/format/peer-11.txt");

fn node(n: u128) -> NodeId {
    NodeId(Uuid::from_u128(n))
}

fn dot(counter: u64) -> Dot {
    Dot::new(Actor { node: node(1), incarnation: Incarnation(2) }, counter)
}

fn context() -> Context {
    [dot(1), dot(2), dot(5)].into_iter().collect()
}

fn change() -> Change {
    let content = Content::Value { bytes: b"milk".to_vec(), seen: Vec::new() };
    let entry = Some(Entry { at: causal::Hlc(7), content });
    Change { place: Place::Cell(b"cart".to_vec(), CellId::value()), dot: dot(5), entry, seen: context() }
}

fn key() -> KeyState {
    let cell = replica::CellState {
        live: [(dot(5), change().entry.expect("it has one"))].into_iter().collect(),
        residual: context().into(),
    };
    KeyState {
        key: b"cart".to_vec().into(),
        residual: Residual::default(),
        cells: vec![(CellId::value(), cell)],
        whole: true,
        events: vec![(dot(5), change().place)],
    }
}

fn members() -> Members {
    let address = ([127, 0, 0, 1], 17_001).into();
    let member = Member::starting("a".to_owned(), address, address, Incarnation(2), PartitionSet::none());
    let members = Members::new(3, BTreeMap::from([(node(1), member)]));
    Members { cluster: ClusterId(Some(Uuid::from_u128(1))), ..members }
}

/// Every kind of write: one that is missing here does not compile.
fn writes() -> Vec<(&'static str, Write)> {
    let bytes = || ByteString(b"milk".to_vec());
    let run = Seen { run: dot(1), mark: Mark { upto: 4, total: Decimal::from_parts(2, 5).expect("it is one") } };
    let observed = || Box::new(Observed { context: context(), seen: vec![run.clone()] });
    let all = vec![
        Write::Set(bytes().0),
        Write::Put(CellKind::Field, vec![(bytes(), bytes())]),
        Write::PutObserved(CellId::value(), vec![bytes()], observed()),
        Write::PutIfCurrent(CellId::value(), vec![bytes()], observed()),
        Write::Add(vec![bytes()]),
        Write::Increment(CellId::value(), -3),
        Write::Remove(CellKind::Member, vec![bytes()]),
        Write::RemoveObserved(CellId::value(), observed()),
        Write::RemoveKey,
        Write::Clear,
        Write::Call(bytes()),
        Write::IncrementBy(CellId::value(), "0.5".parse().expect("it is one")),
    ];
    let name = |write: &Write| match write {
        Write::Set(_) => "set",
        Write::Put(..) => "put",
        Write::PutObserved(..) => "put-observed",
        Write::PutIfCurrent(..) => "put-if-current",
        Write::Add(_) => "add",
        Write::Increment(..) => "increment",
        Write::Remove(..) => "remove",
        Write::RemoveObserved(..) => "remove-observed",
        Write::RemoveKey => "remove-key",
        Write::Clear => "clear",
        Write::ClearNamespace(_) => "clear-namespace",
        Write::Call(_) => "call",
        Write::IncrementBy(..) => "increment-by",
    };
    all.into_iter().map(|write| (name(&write), write)).collect()
}

/// What else can be asked of a partition, and what comes back.
fn operations() -> Vec<(&'static str, Operation, Answer)> {
    let bytes = || ByteString(b"milk".to_vec());
    let entropy = PeerEntropy { node: node(2), missing_there: 3, missing_here: 4 };
    let report = (node(1), Part::StandIn, Some(OwnerReport::default()));
    vec![
        ("explain", Operation::Explain, Answer::Explained(vec![report])),
        ("explain-stored", Operation::ExplainStored, Answer::Explained(Vec::new())),
        (
            "scan",
            Operation::Scan { from: KeyHash::default(), count_keys: 9, conflicts_only: true },
            Answer::Page(vec![(bytes(), CellKind::Item)], Some(KeyHash::default()), Receipt::default()),
        ),
        ("count", Operation::Count, Answer::Count(7, Receipt::default())),
        ("entropy", Operation::Entropy, Answer::Entropy(vec![entropy])),
        (
            "map",
            Operation::Map { job: bytes(), from: KeyHash::default(), count_keys: 9 },
            Answer::Mapped(vec![(bytes(), bytes())], None, Receipt::default()),
        ),
    ]
}

/// What a dot can say beside a value.
fn contents() -> Vec<(&'static str, Content<Actor>)> {
    let mark = Mark { upto: 4, total: 2.into() };
    let broken = Decimal::from_parts(-1, -5).expect("it is one");
    vec![
        ("delta-member", Content::Member),
        ("delta-tally", Content::Tally(Tally { run: 2, total: 6.into(), reset: mark })),
        ("delta-decimal", Content::Tally(Tally { run: 2, total: broken, reset: mark })),
        ("delta-reset", Content::Reset { seen: vec![Seen { run: dot(1), mark }] }),
    ]
}

/// Members that live by a committed layout.
fn members_with_layout() -> Members {
    let members = members();
    let own = members.nodes.values().next().expect("there is one").clone();
    let mut cluster = Cluster::new(node(1), own, Some(members), 3);
    let (proposal, mut out) = (cluster.propose().expect("it can be"), Vec::new());
    cluster.commit(proposal.id, 0, &mut out).expect("it is the same");
    cluster.view().members.clone()
}

/// A frame of each kind.
fn frames() -> Vec<(&'static str, PeerFrame)> {
    let (partition, ticket, bytes) = (PartitionId::of_slot(48), Ticket(3), || b"cart".to_vec());
    let receipt = Receipt { holders: vec![Holder { node: node(1), part: Part::Owner, medium: AckLevel::Disk }] };
    let write =
        Request { quorum: Quorum::of(2), ..Request::new(partition, bytes(), Operation::Write(Write::Set(bytes()))) };
    let cells = Read::Cells(vec![CellId::value()]);
    let written = Written { receipt, ..Written::default() };
    let failed = Failure::NoQuorum { needed: 2, answered: vec![node(1)], silent: vec![node(2)], may_take_effect: true };
    let note = ClockNote { ask: true, counts_you: false, retired: Some(4), placement: 0, serves: true };
    let compared = |what| Box::new(Comparison { clock: context(), what });
    let missing = MissingKeys {
        keys: vec![key()],
        clock: context(),
        residual: Context::new(),
        more: true,
        asked_with: context(),
    };
    let cursor = Cursor { key: bytes().into(), cell: Some(CellId::value()) };
    let range = StreamedRange {
        after: None,
        upto: Some(cursor.clone()),
        keys: vec![key()],
        clock: context(),
        residual: Context::new(),
        noted: vec![(Place::Key(bytes()), context())],
    };
    let core = |message| PeerFrame::Core(Box::new(message));
    let mut frames: Vec<(&str, PeerFrame)> = Vec::new();
    for (name, write) in writes() {
        frames.push((name, core(Message::Forward(ticket, Request::new(partition, bytes(), Operation::Write(write))))));
    }
    for (name, operation, answer) in operations() {
        frames.push((name, core(Message::Forward(ticket, Request::new(partition, bytes(), operation)))));
        frames.push((name, core(Message::Forwarded(ticket, partition, answer))));
    }
    for (name, content) in contents() {
        let entry = Some(Entry { at: causal::Hlc(7), content });
        frames
            .push((name, core(Message::Delta(ticket, partition, AckLevel::Disk, vec![Change { entry, ..change() }]))));
    }
    frames.extend([
        ("verify-same", core(Message::Verify(partition, compared(Compared::Same(5, ticket))))),
        ("verify-nodes", core(Message::Verify(partition, compared(Compared::Nodes(vec![5, 6], ticket))))),
        ("verify-leaves", core(Message::Verify(partition, compared(Compared::Leaves(vec![(1, vec![5, 6])]))))),
        ("verify-want", core(Message::Verify(partition, compared(Compared::Want(vec![bytes().into()]))))),
        ("members-with-a-layout", PeerFrame::Gossip(Gossip::List(Box::new(members_with_layout())))),
    ]);
    let mut in_zone = Request::new(partition, "k", Operation::Count);
    in_zone.quorum.locality = replica::Locality::Zone;
    frames.extend([
        ("forward", core(Message::Forward(ticket, write.clone()))),
        ("forwarded-written", core(Message::Forwarded(ticket, partition, Answer::Written(written.clone())))),
        (
            "forwarded-found",
            core(Message::Forwarded(
                ticket,
                partition,
                Answer::Found(Found { kind: Some(CellKind::Value), ..Found::default() }),
            )),
        ),
        ("forwarded-failed", core(Message::Forwarded(ticket, partition, Answer::Failed(failed)))),
        ("delta", core(Message::Delta(ticket, partition, AckLevel::Memory, vec![change()]))),
        ("delta-held", core(Message::DeltaHeld(ticket, partition, AckLevel::Disk))),
        ("delta-refused", core(Message::DeltaRefused(ticket, partition))),
        ("fetch", core(Message::Fetch(ticket, partition, bytes().into(), cells, 9))),
        (
            "fetch-range",
            core(Message::Fetch(ticket, partition, bytes().into(), Read::prefix(CellKind::Field, b"a", 7), 9)),
        ),
        (
            "forward-look",
            core(Message::Forward(
                ticket,
                Request::new(partition, b"key", Operation::Read(Read::Call(bytes().into()))),
            )),
        ),
        ("forwarded-said", core(Message::Forwarded(ticket, partition, Answer::Said(Box::default(), bytes().into())))),
        ("weigh", core(Message::Forward(ticket, Request::new(partition, b"", Operation::Weigh)))),
        ("weighed", core(Message::Forwarded(ticket, partition, Answer::Weighed(Some(7))))),
        ("held-under", core(Message::HeldUnder(ticket, partition, AckLevel::Memory, 0x0123_4567_89ab_cdef))),
        ("fetched-aside", core(Message::FetchedAside(ticket, partition, Some(Box::new((key(), context())))))),
        ("fetched-aside-same", core(Message::FetchedAside(ticket, partition, None))),
        ("fetched-same", core(Message::FetchedSame(ticket, partition))),
        ("fetched-state", core(Message::FetchedState(ticket, partition, Box::new(key()), context()))),
        ("fetched-nothing", core(Message::FetchedNothing(ticket, partition))),
        ("inspect", core(Message::Inspect(ticket, partition, bytes().into()))),
        (
            "inspected",
            core(Message::Inspected(
                ticket,
                partition,
                Box::new(OwnerReport { clock: context(), ..OwnerReport::default() }),
            )),
        ),
        ("clock", core(Message::Clock(partition, note, context()))),
        ("close", core(Message::Close(partition, dot(1).actor))),
        ("closed", core(Message::Closed(partition, dot(1).actor, context()))),
        ("verify-root", core(Message::Verify(partition, compared(Compared::Root(5, ticket))))),
        (
            "verify-digests",
            core(Message::Verify(partition, compared(Compared::Digests(vec![(1, vec![(bytes().into(), 6)])])))),
        ),
        ("verify-states", core(Message::Verify(partition, compared(Compared::States(vec![key()]))))),
        ("pull", core(Message::Pull(partition, context()))),
        ("missing", core(Message::Missing(partition, Box::new(missing)))),
        ("must-stream", core(Message::MustStream(partition))),
        ("stream", core(Message::Stream(partition, Some(cursor)))),
        ("unreadable", core(Message::Unreadable(partition))),
        ("forward-write", core(Message::ForwardWrite(ticket, write))),
        (
            "delta-written",
            core(Message::DeltaWritten(ticket, partition, AckLevel::Memory, Box::new(written), vec![change()])),
        ),
        ("delta-for", core(Message::DeltaFor(node(2), ticket, partition, AckLevel::Memory, vec![change()]))),
        ("streamed", core(Message::Streamed(partition, Box::new(range)))),
        ("inspect-stored", core(Message::InspectStored(ticket, partition, bytes().into()))),
        ("beat", PeerFrame::Gossip(Gossip::Beat { digest: 7, hears_you: true })),
        ("members", PeerFrame::Gossip(Gossip::List(Box::new(members())))),
        ("detector", PeerFrame::Gossip(Gossip::Detector(vec![1, 2, 3]))),
        (
            "decided",
            PeerFrame::Gossip(Gossip::Decided(
                members().cluster,
                Box::new({
                    let mut decisions = replica::Decisions::default();
                    decisions.decide(dot(1).actor, b"colour", Some(b"red")).expect("there is room");
                    decisions
                }),
            )),
        ),
        ("publish", PeerFrame::Publish(Topic::Channel, bytes(), bytes())),
        ("faults", PeerFrame::Faults(1, Faults { cut: [node(2)].into(), delay_ms: 5, drop_percent: 10 })),
        ("faults-set", PeerFrame::FaultsSet(1)),
        ("forwarded-by", core(Message::ForwardedBy(node(2), ticket, partition, Answer::Count(7, Receipt::default())))),
        ("who-may-own", core(Message::WhoMayOwn(partition))),
        ("may-own", core(Message::MayOwn(partition, 7, vec![node(2)]))),
        ("turn", PeerFrame::Turn),
        ("relay", core(Message::Relay(partition, vec![node(2)], vec![change()]))),
        ("forward-in-zone", core(Message::Forward(ticket, in_zone))),
        ("echo", PeerFrame::Gossip(Gossip::Echo { digest: 7 })),
        ("compressed", PeerFrame::Compressed),
        ("quiet", PeerFrame::Quiet),
    ]);
    let ordered = |delivery| core(Message::OrderedDelta(partition, delivery, context().into(), vec![change()]));
    let page =
        MissingKeys { keys: Vec::new(), clock: context(), residual: Context::new(), more: true, asked_with: context() };
    frames.extend([
        ("ordered-delta", ordered(Delivery::Acknowledge(ticket, AckLevel::Disk))),
        ("ordered-delta-for", ordered(Delivery::AcknowledgeTo(node(2), ticket, AckLevel::Memory))),
        ("ordered-delta-written", ordered(Delivery::Written(ticket, AckLevel::Memory, Box::default()))),
        ("ordered-relay", ordered(Delivery::Relay(vec![node(2)]))),
        ("delta-waiting", core(Message::DeltaWaiting(ticket, partition, AckLevel::Disk))),
        ("page-with-needs", core(Message::PageWithNeeds(partition, Page::Missing(Box::new(page)), context()))),
        ("survey", core(Message::Survey(ticket, partition, context()))),
        ("surveyed-stored", core(Message::Surveyed(ticket, partition, SurveyAnswer::Stored(context())))),
        (
            "surveyed-deltas",
            core(Message::Surveyed(ticket, partition, SurveyAnswer::Deltas(vec![(context(), vec![change()])]))),
        ),
    ]);
    frames
}

fn handshake() -> (Hello, [Reply; 3]) {
    let (versions, capabilities, cluster) = (Versions { oldest: 9, newest: 9 }, Capabilities(0), members().cluster);
    let peer_address = ([127, 0, 0, 1], 17_001).into();
    let hello = Hello {
        versions,
        capabilities,
        cluster,
        node: node(1),
        incarnation: Incarnation(2),
        peer_address,
        lane: Lane::Bulk,
    };
    let welcome = Reply::Welcome(Welcome { versions, capabilities, cluster, node: node(2) });
    (hello, [welcome, Reply::Refused("why".to_owned()), Reply::InUse("why".to_owned())])
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

fn bytes(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex")).collect()
}

#[test]
fn peer_frames_encode_and_decode_as_in_the_golden_file() {
    let (hello, replies) = handshake();
    let mut now: Vec<(&str, String)> = vec![("hello", hex(&postcard::to_vec(&hello).unwrap()))];
    now.extend(
        ["welcome", "refused", "in-use"]
            .into_iter()
            .zip(replies.iter().map(|reply| hex(&postcard::to_vec(reply).unwrap()))),
    );
    now.extend(frames().into_iter().map(|(name, frame)| (name, hex(&postcard::to_vec(&frame).unwrap()))));
    let text: String = now.iter().map(|(name, hex)| format!("{name} {hex}\n")).collect();
    if std::env::var_os("DOTTED_WRITE_FORMAT").is_some() {
        std::fs::create_dir_all(std::path::Path::new(FILE).parent().unwrap()).unwrap();
        std::fs::write(FILE, &text).unwrap();
    }
    let kept = std::fs::read_to_string(FILE).unwrap();
    for (kept, now) in kept.lines().zip(text.lines()) {
        assert_eq!(kept, now);
    }
    assert_eq!(kept.lines().count(), now.len());
    for line in kept.lines().skip(4) {
        let (name, hex) = line.split_once(' ').unwrap();
        let frame: PeerFrame = postcard::from_bytes(&bytes(hex)).unwrap_or_else(|why| panic!("{name}: {why}"));
        assert_eq!(postcard::to_vec(&frame).unwrap(), bytes(hex), "{name}");
    }
    assert_eq!(
        postcard::from_bytes::<Hello>(&bytes(kept.lines().next().unwrap().split_once(' ').unwrap().1)).unwrap(),
        hello
    );
}

/// Nodes send postcard, which has no names. A program may store a layout in a format that has.
#[test]
fn layout_keeps_its_released_field_names_in_json() {
    let released = serde_json::json!({
        "replicas": 3, "roles": {}, "said_in": {}, "replicas_said_in": 7, "removed": [],
        "owners": { "nodes": [], "each": 0, "slots": [] },
    });
    let layout: replica::Layout = serde_json::from_value(released.clone()).unwrap();
    assert_eq!(serde_json::to_value(layout).unwrap(), released);
}
