//! Draws a run from its seed: its shape, its values, its replicas and their clocks.

use std::fmt::Debug;

use fastrand::Rng;

use crate::engine::schedule::Drawing;
use crate::engine::{Abilities, REPLICAS, Step};
use crate::settings::{Bound, Settings};
use crate::setup::{Batching, Setup};
use crate::spec::{Focus, Variety};
use crate::subject::Delivery;

/// With a bound on size, one run in so many is long enough to show growth.
pub(crate) const GROWTH_EVERY: u64 = 25;
const GROWTH_STEPS: usize = 250;
const MARATHON_EDITS: usize = 300;
/// The first seed with streaks. The runs before it find simple bugs sooner.
const FIRST_STREAKS: u64 = 96;
/// The sizes to which wide runs grow a container in turn. Implementations often change their layout at a power of two.
const WIDTHS: [usize; 10] = [20, 40, 75, 20, 40, 150, 20, 40, 75, 300];
/// The same for focused runs. They are just beyond the usual capacities of a node, and so short enough to be frequent.
const FOCUSED_WIDTHS: [usize; 5] = [18, 10, 18, 34, 18];
/// The most edits with which a run begins, unless it may be long.
const SHORT_RUN_EDITS: usize = 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// So many steps of all kinds.
    Mixed(usize),
    /// So many edits in bursts, after which counters have two or three digits.
    Bursts(usize),
    /// One replica makes more edits than a byte can count.
    Marathon,
    /// Its own choice of replicas, values and kinds of steps.
    Swarm,
    /// A few elements, and then streaks of one kind of command.
    Streaks,
    /// This number of insertions, and then streaks of one kind of command.
    Wide(usize),
    /// This number of insertions into one part of the value, and then a few concurrent edits of it.
    Focused(usize),
    /// Several edits in a row, and then several undos.
    Undos,
    /// Garbage collections after some edits have reached everyone, while others are on their way.
    Collections,
    /// Edits and states of replicas that have only the later of some updates.
    Gaps,
}

impl Shape {
    fn of(seed: u64, settings: Settings, abilities: Abilities) -> Self {
        let has_bound = settings.bound.is_some();
        let has_gaps = settings.checks_gaps && abilities.may_have_gaps();
        match seed {
            _ if seed % 125 == 87 => Self::Marathon,
            _ if seed % 125 == 62 => Self::Bursts(120),
            _ if seed % 25 == 12 => Self::Bursts(40),
            _ if has_bound && seed % GROWTH_EVERY == GROWTH_EVERY - 1 => Self::Mixed(GROWTH_STEPS),
            _ if has_gaps && seed >= 24 && matches!(seed % 24, 2 | 8) => Self::Gaps,
            // The shortest mixed runs come first, for simple bugs. More of them would find little.
            _ if seed >= 24 && seed % 24 < 12 => Self::Swarm,
            _ if seed >= FIRST_STREAKS && seed % 24 < 15 => Self::Streaks,
            _ if seed >= FIRST_STREAKS && seed % 24 == 15 => Self::Wide(WIDTHS[(seed / 24) as usize % WIDTHS.len()]),
            _ if seed >= FIRST_STREAKS && seed % 24 == 16 => {
                Self::Focused(FOCUSED_WIDTHS[(seed / 24) as usize % FOCUSED_WIDTHS.len()])
            }
            _ if abilities.undoes && seed >= 24 && matches!(seed % 24, 17 | 18) => Self::Undos,
            _ if abilities.collects && seed >= 24 && matches!(seed % 24, 19..=21) => Self::Collections,
            _ => Self::Mixed(4 + (seed % 24) as usize),
        }
    }

    fn shortened(self) -> Self {
        match self {
            Self::Bursts(_) | Self::Marathon => Self::Bursts(SHORT_RUN_EDITS),
            Self::Wide(width) | Self::Focused(width) => Self::Focused(width.min(SHORT_RUN_EDITS)),
            other => other,
        }
    }
}

/// The values of a command that is drawn.
#[derive(Clone, Copy)]
pub(crate) enum Values {
    Usual,
    Edge,
    Varied(Variety),
    Focused(Focus),
}

/// One run.
pub(crate) struct Plan<C> {
    pub(crate) setup: Setup,
    pub(crate) steps: Vec<Step<C>>,
    /// The bound that holds in it. It is meant for three replicas and the usual values.
    pub(crate) bound: Option<Bound>,
    /// The number of its first steps that are repeated without reads, if any are.
    unread_steps: Option<usize>,
}

impl<C: Clone> Plan<C> {
    /// Returns the run that is repeated without reads, if this one has such.
    pub(crate) fn repetition(&self) -> Option<Self> {
        let steps = self.steps[..self.unread_steps?].to_vec();
        Some(Self { setup: Setup { skips_reads: true, ..self.setup.clone() }, steps, bound: None, unread_steps: None })
    }
}

/// What the runs of one search are drawn from.
pub(crate) struct Planner<'p, C> {
    pub(crate) generate: &'p dyn Fn(&mut Rng, Values) -> C,
    /// Tells whether a command applies to an empty value, as no removal or move does.
    pub(crate) may_add: &'p dyn Fn(&C) -> bool,
    pub(crate) has_long_runs: bool,
    pub(crate) settings: Settings,
    pub(crate) abilities: Abilities,
    pub(crate) has_clock: bool,
    pub(crate) joins: bool,
    /// The values that a swarm run chooses from. `None` stands for the usual ones.
    pub(crate) varieties: &'static [Option<Variety>],
}

impl<C: Clone + Debug> Planner<'_, C> {
    pub(crate) fn draw(&self, seed: u64) -> Plan<C> {
        let shape = Shape::of(seed, self.settings, self.abilities);
        let shape = if self.has_long_runs { shape } else { shape.shortened() };
        let has_edges = seed % 10 == 7;
        // The steps have a generator of their own, so that a seed gives the same ones with and without clocks.
        let mut random = Rng::with_seed(!seed);
        let (mut setup, mut variety) = (Setup::default(), None);
        match shape {
            Shape::Swarm | Shape::Streaks | Shape::Undos | Shape::Collections | Shape::Gaps => {
                variety = self.varieties[random.usize(..self.varieties.len())];
                setup.replicas = self.replicas(&mut random);
            }
            Shape::Wide(_) if self.settings.has_wide_values => {
                // The usual values of a list are at its ends, and a user's specification may know only `Many`.
                variety = match random.u8(..6) {
                    0 => None,
                    1 => Some(Variety::Many),
                    _ => Some(Variety::Hundreds),
                };
            }
            _ => {}
        }
        let focus = if seed / 24 % 4 == 3 { Focus::Depth } else { Focus::Breadth };
        let generate = &mut |random: &mut Rng| {
            let values = match (variety, shape) {
                (Some(variety), _) => Values::Varied(variety),
                (None, Shape::Focused(_)) => Values::Focused(focus),
                (None, _) if has_edges && random.bool() => Values::Edge,
                (None, _) => Values::Usual,
            };
            (self.generate)(random, values)
        };
        let mut drawing = Drawing::new(self.abilities, seed, generate);
        match shape {
            Shape::Mixed(length) => drawing.mixed(length),
            Shape::Bursts(edits) => drawing.bursts(edits, None),
            Shape::Marathon => drawing.bursts(MARATHON_EDITS, Some((seed / 125) as usize % REPLICAS)),
            Shape::Streaks => {
                drawing.cast(setup.replicas);
                drawing.fill(random.usize(2..10), self.may_add);
                drawing.streaks(random.usize(1..3), [3, 5, 10][random.usize(..3)]);
            }
            Shape::Wide(width) => {
                drawing.cast(setup.replicas);
                drawing.fill(width, self.may_add);
                drawing.streaks(2, if width <= 40 { width } else { 10 });
            }
            Shape::Focused(width) => {
                drawing.cast(setup.replicas);
                drawing.fill(width, self.may_add);
                drawing.streaks(3, 3);
            }
            Shape::Undos => {
                drawing.cast(setup.replicas);
                drawing.common_start(random.usize(..5));
                drawing.undo_streaks(random.usize(1..4));
            }
            Shape::Collections => {
                drawing.cast(setup.replicas);
                drawing.common_start(random.usize(1..4));
                drawing.collections(random.usize(2..7));
            }
            Shape::Gaps => {
                drawing.cast(setup.replicas);
                drawing.common_start(random.usize(..4));
                drawing.gaps(random.usize(1..4));
            }
            Shape::Swarm => {
                drawing.cast(setup.replicas);
                let common = if variety == Some(Variety::Many) { 40 } else { [0, 0, 4][random.usize(..3)] };
                drawing.common_start(random.usize(common / 2..=common));
                if random.bool() {
                    drawing.crossings(random.usize(1..4));
                } else {
                    drawing.weighted(random.usize(4..10) * setup.replicas.min(8));
                }
            }
        }
        if self.has_clock && random.bool() {
            setup.skew(&mut random);
        }
        if self.joins && random.u8(..3) == 0 {
            setup.batching = Some(Batching::draw(&mut random));
        }
        let bound = self.settings.bound.filter(|_| matches!(shape, Shape::Mixed(_)) && !has_edges);
        // A state with gaps suspends the checks of its receiver, so some runs have none.
        let may_send_gaps = self.abilities.merges && self.abilities.delivery == Some(Delivery::AnyOrder);
        setup.checks_gaps = self.settings.checks_gaps && (shape == Shape::Gaps || !may_send_gaps || random.u8(..4) > 0);
        let before_sync = drawing.len();
        let steps = drawing.finish();
        // The last sync often repairs what a missing read has caused, so most repetitions end earlier.
        let unread_steps = match random.u8(..12) {
            0 => Some(steps.len()),
            1 => Some(before_sync),
            2 => Some(random.usize(..=before_sync)),
            _ => None,
        };
        Plan { setup, steps, bound, unread_steps }
    }

    fn replicas(&self, random: &mut Rng) -> usize {
        match random.u8(..6) {
            0 => self.settings.replicas,
            1 => random.usize(REPLICAS..=self.settings.replicas),
            _ => REPLICAS,
        }
    }
}

/// Draws the steps of a run with three replicas, from commands that have no specification here. It has a few dozen edits at most.
pub fn draw<C: Clone + Debug>(abilities: Abilities, seed: u64, generate: &dyn Fn(&mut Rng) -> C) -> Vec<Step<C>> {
    let planner = Planner {
        generate: &|random, _| generate(random),
        may_add: &|_| true,
        has_long_runs: false,
        settings: Settings::NARROWEST,
        abilities,
        has_clock: false,
        joins: false,
        varieties: &[None],
    };
    planner.draw(seed).steps
}
