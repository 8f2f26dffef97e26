//! The merge rules of stored cells, as the server uses them, under the harness.
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

use causal::{CausalContext, Dot, DotFun, Hlc, Siblings};
use crdt::laws::{Event, Mode, Site, Subject, Visible, check};
use crdt::rules::{Label, NEVER, Ttls, rank};
use crdt::{Content, Entry, reading};
use quickcheck::{Arbitrary, Gen, quickcheck};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Command {
    Plain(u8),
    Greatest(u8),
    Least(u8),
    Add(u8),
    /// 0 is `PERSIST`.
    Expire(u8),
    /// A write under a TTL.
    Keep(u8),
}

impl Arbitrary for Command {
    fn arbitrary(g: &mut Gen) -> Self {
        let kinds = [Self::Plain, Self::Greatest, Self::Least, Self::Add, Self::Expire, Self::Keep];
        g.choose(&kinds).unwrap()(u8::arbitrary(g) % 5)
    }
}

impl Command {
    fn is_of_ttl(&self) -> bool {
        matches!(self, Self::Expire(_) | Self::Keep(_))
    }

    fn replaces(&self) -> bool {
        !matches!(self, Self::Add(_) | Self::Keep(_))
    }

    fn number(self) -> u8 {
        let (Self::Plain(n) | Self::Greatest(n) | Self::Least(n) | Self::Add(n) | Self::Expire(n) | Self::Keep(n)) =
            self;
        n
    }
}

/// A score and a TTL.
type Cells = [Siblings<Site, Entry<Site>>; 2];

#[derive(Clone)]
struct Key {
    site: Site,
    clock: Hlc,
    cells: Cells,
}

impl Subject for Key {
    type Command = Command;
    type Value = (Option<f64>, Option<u64>);
    type Delta = Cells;

    fn start(site: Site) -> Self {
        Self { site, clock: Hlc::default(), cells: Cells::default() }
    }

    fn run(&mut self, wall_ms: u64, command: &Command) -> Option<(Cells, Hlc)> {
        let (at, which) = (self.clock.next(wall_ms), usize::from(command.is_of_ttl()));
        let known = self.cells[which].context();
        let dot = Dot::new(self.site, known.max(&self.site) + 1);
        let bytes = if *command == Command::Expire(0) { NEVER.to_vec() } else { command.number().to_string().into() };
        let label = match command {
            Command::Plain(_) => None,
            Command::Greatest(_) => Some(Label::Greatest),
            Command::Least(_) => Some(Label::Least),
            Command::Add(_) => Some(Label::Addend),
            Command::Expire(_) => Some(Label::KeyTtl),
            Command::Keep(_) => Some(Label::KeptTtl),
        };
        let content = Content::Value { bytes, seen: label.iter().map(|label| label.to_mark(&dot)).collect() };
        let replaced = if command.replaces() { known.clone() } else { CausalContext::new() };
        let mut delta = Cells::default();
        delta[which] = Siblings::from_parts(DotFun::from_iter([(dot, Entry { at, content })]), replaced);
        self.apply(&delta);
        Some((delta, at))
    }

    fn apply(&mut self, delta: &Cells) {
        for (own, theirs) in self.cells.iter_mut().zip(delta) {
            own.sync(theirs).unwrap();
            self.clock = self.clock.max(reading::latest(theirs.live()));
        }
    }

    fn merge(&mut self, other: &Self) {
        self.apply(&other.cells);
    }

    fn value(&self) -> Self::Value {
        (reading::number(self.cells[0].live()), Ttls::of(self.cells[1].live()).key_ms())
    }

    fn same(&self, other: &Self) -> bool {
        self.cells == other.cells
    }

    fn renew(&mut self, site: Site) {
        self.site = site;
    }

    fn spec(visible: &Visible<'_, Command>) -> Option<Self::Value> {
        let is_live =
            |it: &&Event<Command>| !visible.is_seen(it, |by| by.replaces() && by.is_of_ttl() == it.command.is_of_ttl());
        let live = |kind: fn(u8) -> Command| {
            visible.iter().filter(is_live).filter(move |it| it.command == kind(it.command.number()))
        };
        let numbers = |kind| live(kind).map(|it| it.command.number());
        let (greatest, least) = (numbers(Command::Greatest).max(), numbers(Command::Least).min());
        let bounds = [greatest.map(Command::Greatest), least.map(Command::Least)];
        let candidates =
            live(Command::Greatest).chain(live(Command::Least)).filter(|it| bounds.contains(&Some(it.command)));
        let base = Visible::last_of(candidates.chain(live(Command::Plain))).map(|it| it.command.number());
        let score = base.into_iter().chain(numbers(Command::Add)).map(f64::from).reduce(|x, y| x + y);
        let ttl = numbers(Command::Expire).max().or(numbers(Command::Keep).max());
        Some((score, ttl.filter(|_| numbers(Command::Expire).all(|ms| ms > 0)).map(u64::from)))
    }
}

#[test]
fn scores_and_ttls_follow_their_rules() {
    [Mode::Causal, Mode::States].into_iter().for_each(|mode| check::<Key>(mode, seeds::count(300)));
}

#[test]
fn label_copied_to_another_entry_by_an_older_release_is_ignored() {
    let (value, own, next) = (Dot::new("a", 1), Dot::new("a", 2), Dot::new("a", 3));
    for label in [Label::Blind, Label::ValueTtl(value), Label::Expired(Hlc(1 << 57))] {
        let entry =
            Entry { at: Hlc(1), content: Content::Value { bytes: Vec::new(), seen: vec![label.to_mark(&own)] } };
        assert!(label.is_on(&own, &entry));
        assert_eq!(Label::all(&next, &entry).count(), 0);
        assert!(reading::tallies(&DotFun::from_iter([(own, entry)])).reset().is_empty());
    }
}

#[test]
fn concurrent_increments_add_up_beyond_64_bits() {
    let tally = Content::Tally(crdt::Tally { run: 1, total: i64::MAX.into(), reset: crdt::Mark::default() });
    let cell =
        DotFun::from_iter(["a", "b"].map(|actor| (Dot::new(actor, 1), Entry { at: Hlc(1), content: tally.clone() })));
    assert_eq!(reading::winner(&cell).as_deref(), Some(&b"18446744073709551614"[..]));
}

quickcheck! {
    fn pushed_element_ranks_beyond_seen_elements_and_earlier_pushes(seen: u64, earlier: u32, later: u32) -> bool {
        let (earlier, later) = (Hlc(earlier.into()), Hlc(u64::from(earlier) + u64::from(later) + 1));
        rank::last(Some(seen), later).is_none_or(|it| it > seen && Some(it) > rank::last(None, earlier))
            && rank::first(Some(seen), later).is_none_or(|it| it < seen && Some(it) < rank::first(None, earlier))
    }
}
