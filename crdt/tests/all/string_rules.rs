//! The merge rules of a stored string under the harness: a TTL for each sibling, blind values and increments.
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

use std::collections::BTreeSet;

use causal::{CausalContext, Dot, DotFun, Hlc, Siblings};
use crdt::laws::{Event, Mode, Site, Subject, Visible, check};
use crdt::rules::{Label, Ttls, number};
use crdt::{Content, Entry, reading};
use quickcheck::{Arbitrary, Gen};

/// Expiry times are below this, and the string is read at each of them.
const TIMES: u8 = 4;

#[derive(Clone, Copy, Debug)]
enum Command {
    Set { value: u8, expires: Option<u8>, is_blind: bool },
    Add(u8),
    Expire(u8),
}

impl Arbitrary for Command {
    fn arbitrary(g: &mut Gen) -> Self {
        let (value, time) = (u8::arbitrary(g) % 5, u8::arbitrary(g) % TIMES);
        let set = Self::Set { value, expires: bool::arbitrary(g).then_some(time), is_blind: u8::arbitrary(g) % 3 == 0 };
        *g.choose(&[set, set, Self::Add(value), Self::Expire(time)]).unwrap()
    }
}

/// The string and its TTLs.
type Cells = [Siblings<Site, Entry<Site>>; 2];

#[derive(Clone)]
struct Key {
    site: Site,
    clock: Hlc,
    cells: Cells,
}

impl Key {
    fn next_dot(&self, cell: usize) -> Dot<Site> {
        Dot::new(self.site, self.cells[cell].context().max(&self.site) + 1)
    }

    /// The delta of one cell.
    fn write(
        &self,
        cell: usize,
        text: Option<u8>,
        labels: &[Label<Site>],
        replaces: bool,
    ) -> Siblings<Site, Entry<Site>> {
        let dot = self.next_dot(cell);
        let entry = text.map(|text| {
            let seen = labels.iter().map(|label| label.to_mark(&dot)).collect();
            (dot, Entry { at: self.clock, content: Content::Value { bytes: text.to_string().into(), seen } })
        });
        let replaced = if replaces { self.cells[cell].context().clone() } else { CausalContext::new() };
        Siblings::from_parts(DotFun::from_iter(entry), replaced)
    }
}

impl Subject for Key {
    type Command = Command;
    /// At each time, the winner and all siblings.
    type Value = Vec<(Option<i64>, BTreeSet<i64>)>;
    type Delta = Cells;

    fn start(site: Site) -> Self {
        Self { site, clock: Hlc::default(), cells: Cells::default() }
    }

    fn run(&mut self, wall_ms: u64, command: &Command) -> Option<(Cells, Hlc)> {
        self.clock = self.clock.next(wall_ms);
        let delta = match *command {
            Command::Set { value, expires, is_blind } => [
                self.write(0, Some(value), is_blind.then_some(Label::Blind).as_slice(), true),
                self.write(1, expires, &[Label::ValueTtl(self.next_dot(0))], true),
            ],
            Command::Add(amount) => [self.write(0, Some(amount), &[Label::Addend], false), Siblings::new()],
            Command::Expire(time) => {
                let values = self.cells[0].live().iter().filter(|(dot, entry)| number::value(dot, entry).is_some());
                let labels: Vec<_> = values.map(|(dot, _)| Label::ValueTtl(*dot)).collect();
                labels.first()?;
                [Siblings::new(), self.write(1, Some(time), &labels, true)]
            }
        };
        self.apply(&delta);
        Some((delta, self.clock))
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
        let at = |now: u8| {
            let mut string = self.cells[0].live().clone();
            Ttls::of(self.cells[1].live()).hide(&mut string, true, now.into());
            let all: Vec<i64> =
                reading::siblings(&string).iter().flat_map(|it| reading::parse_integer(&it.value)).collect();
            (all.first().copied(), all.into_iter().collect())
        };
        (0..TIMES).map(at).collect()
    }

    fn same(&self, other: &Self) -> bool {
        self.cells == other.cells
    }

    fn renew(&mut self, site: Site) {
        self.site = site;
    }

    fn spec(visible: &Visible<'_, Command>) -> Option<Self::Value> {
        Some((0..TIMES).map(|now| specified(visible, now)).collect())
    }
}

fn specified(visible: &Visible<'_, Command>, now: u8) -> (Option<i64>, BTreeSet<i64>) {
    let live = visible.iter().filter(|it| !visible.is_seen(it, |by| matches!(by, Command::Set { .. })));
    let expiry = |set: &Event<Command>| {
        let standing = visible.iter().filter(|it| !visible.is_seen(it, |by| !matches!(by, Command::Add(_))));
        let times = standing.filter_map(|it| match it.command {
            Command::Set { expires, .. } if it.id == set.id => expires,
            Command::Expire(time) if it.past.contains(&set.id) => Some(time),
            _ => None,
        });
        times.max()
    };
    let values = |blind: bool| {
        let value = move |it: &'_ Event<Command>| match it.command {
            Command::Set { value, is_blind, .. } if is_blind == blind => Some((it.at, it.site, i64::from(value))),
            _ => None,
        };
        live.clone().filter(|it| expiry(it).is_none_or(|time| time > now)).filter_map(value)
    };
    let adds = live.clone().filter_map(|it| if let Command::Add(n) = it.command { Some((it.at, n)) } else { None });
    let (added_at, added) = (adds.clone().map(|it| it.0).max(), adds.map(|it| i64::from(it.1)).sum::<i64>());
    let counter = values(false).max().map(|(at, _, n)| (at, n)).or(added_at.map(|at| (at, 0)));
    let counter = counter.map(|(at, n)| (at.max(added_at.unwrap_or(at)), n + added));
    let blind = values(true).max().filter(|(at, ..)| counter.is_none_or(|(changed, _)| *at > changed));
    let all = values(false).map(|it| it.2 + added).chain(counter.map(|it| it.1)).chain(values(true).map(|it| it.2));
    (blind.map(|it| it.2).or(counter.map(|it| it.1)), all.collect())
}

#[test]
fn siblings_expire_separately_and_increments_do_not_add_to_a_blind_write() {
    [Mode::Causal, Mode::States].into_iter().for_each(|mode| check::<Key>(mode, seeds::count(300)));
}
