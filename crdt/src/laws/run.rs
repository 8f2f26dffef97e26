//! The replicas of a run, and the laws that they are held to. The engine of the crate `laws` drives them.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ::laws::Row;
use ::laws::engine::{self, Action, Fault, Nesting, REPLICAS};

use super::erased::{AnySubject, Command, Delta, State};
use super::schedule::{Mode, Step, Timed, simpler};
use super::{Event, Site};

/// What went wrong, and the deliveries that show it.
type Divergence = (String, Vec<Step<Command>>);

/// A [`Failure`](super::Failure) without its type.
pub(super) struct Violation {
    pub(super) steps: Vec<Step<Command>>,
    pub(super) law: String,
    pub(super) seed: Option<u64>,
    pub(super) trace: Vec<Trace>,
}

/// One row of the diagram.
#[derive(Clone, Debug)]
pub(super) struct Trace {
    pub(super) row: Row,
    pub(super) live: Vec<BTreeSet<String>>,
}

#[derive(Clone)]
struct Replica<'s> {
    state: State<'s>,
    visible: BTreeSet<usize>,
    /// Its earlier states, oldest first.
    past: Vec<(State<'s>, BTreeSet<usize>)>,
    life: u8,
}

impl<'s> Replica<'s> {
    fn remember(&mut self) {
        self.past.push((self.state.clone(), self.visible.clone()));
    }

    fn ago(&self, ago: usize) -> (State<'s>, BTreeSet<usize>) {
        let ago = ago % (self.past.len() + 1);
        match self.past.len().checked_sub(ago).filter(|_| ago > 0) {
            Some(at) => self.past[at].clone(),
            None => (self.state.clone(), self.visible.clone()),
        }
    }
}

struct World<'s> {
    mode: Mode,
    replicas: Vec<Replica<'s>>,
    events: Vec<Event<()>>,
    /// The events with their commands, for the specification.
    typed_events: Vec<Rc<dyn Any>>,
    deltas: Vec<Rc<Delta<'s>>>,
    /// The steps so far.
    steps: Vec<Step<Command>>,
    /// The event that each of the engine's labels stands for, or the state: its replica, its life and its number of changes.
    event_labels: BTreeMap<usize, usize>,
    state_labels: BTreeMap<usize, (usize, u8, usize)>,
}

/// Runs `work`, turning a panic into a violation.
fn without_panic<R>(work: impl FnOnce() -> Result<R, String>) -> Result<R, String> {
    engine::guarded(work).map_err(|fault| fault.message().to_owned())?
}

impl engine::World<Timed> for World<'_> {
    fn step(&mut self, at: usize, action: &Action<Timed>) -> Result<bool, Fault> {
        let events = self.events.len();
        let step = match action {
            Action::Edit(_, (wall_ms, command)) => Some(Step::Do { at, wall_ms: *wall_ms, command: command.clone() }),
            Action::Apply(label) => self.event_labels.get(label).map(|event| Step::Deliver { to: at, event: *event }),
            Action::Merge(from) => Some(Step::Merge { to: at, from: *from, ago: 0 }),
            Action::Send(label) => {
                self.state_labels.insert(*label, (at, self.replicas[at].life, self.replicas[at].past.len()));
                return Ok(true);
            }
            Action::Receive(label) => {
                let sent = self.state_labels.get(label).filter(|(from, life, _)| self.replicas[*from].life == *life);
                sent.map(|&(from, _, changes)| Step::Merge {
                    to: at,
                    from,
                    ago: self.replicas[from].past.len() - changes,
                })
            }
            Action::Crash(ago) => Some(Step::Crash { at, ago: *ago }),
            Action::Undo(_) | Action::Reload | Action::Compact | Action::Report | Action::Collect => None,
        };
        let Some(step) = step else { return Ok(false) };
        let outcome = self.take(&step);
        if let Action::Edit(label, _) = action {
            self.event_labels.extend((self.events.len() > events).then_some((*label, events)));
        } else if outcome == Ok(None) {
            return Ok(false);
        }
        self.steps.push(step);
        outcome.map(|_| true).map_err(Fault::Violation)
    }

    fn finish(&mut self) -> Result<(), Fault> {
        self.quiesce().map_err(|(law, _)| Fault::Violation(law))
    }
}

/// Runs a schedule of the engine, and returns its shrunk violation if it has one.
pub(super) fn find(subject: &dyn AnySubject, mode: Mode, steps: &[engine::Step<Timed>]) -> Option<Violation> {
    let run =
        |steps: &[_]| engine::run(&mut World::new(subject, mode), steps, |world| std::mem::take(&mut world.steps));
    let found = engine::shrink(run(steps)?, simpler, run);
    if let Some(violation) = diagnose(subject, mode, found.report.clone()) {
        return Some(violation);
    }
    // A type that is not deterministic may not fail again.
    Some(Violation { steps: found.report, law: found.fault.message().to_owned(), seed: None, trace: Vec::new() })
}

/// The replica that a step changed, and the source of the update.
type Changed = Option<(usize, Option<usize>)>;

impl<'s> World<'s> {
    fn new(subject: &'s dyn AnySubject, mode: Mode) -> Self {
        let replica = |at: usize| Replica {
            state: State::start(subject, Site { replica: at as u8, life: 0 }),
            visible: BTreeSet::new(),
            past: Vec::new(),
            life: 0,
        };
        Self {
            mode,
            replicas: (0..REPLICAS).map(replica).collect(),
            events: Vec::new(),
            typed_events: Vec::new(),
            deltas: Vec::new(),
            steps: Vec::new(),
            event_labels: BTreeMap::new(),
            state_labels: BTreeMap::new(),
        }
    }

    /// Takes a step, and returns the law that does not hold if there is one.
    fn take(&mut self, step: &Step<Command>) -> Result<Changed, String> {
        without_panic(|| self.try_step(step))
    }

    fn try_step(&mut self, step: &Step<Command>) -> Result<Changed, String> {
        let changed = match step {
            Step::Do { at, wall_ms, command } => self.act(*at, *wall_ms, command)?,
            Step::Deliver { to, event } => self.deliver(*to, *event),
            Step::Merge { to, from, ago } => self.merge(*to, *from, *ago),
            Step::Crash { at, ago } => self.crash(*at, *ago),
        };
        if let Some((at, _)) = changed {
            self.holds(at)?;
        }
        Ok(changed)
    }

    fn act(&mut self, at: usize, wall_ms: u64, command: &Command) -> Result<Changed, String> {
        let replica = &mut self.replicas[at];
        let before = replica.state.clone();
        replica.remember();
        let Some((delta, stamp)) = replica.state.run(wall_ms, command) else { return Ok(None) };
        let mut by_delta = before.clone();
        by_delta.apply(&delta);
        if !by_delta.same(&replica.state) {
            return Err("an edit and its delta give different states".to_owned());
        }
        let mut again = replica.state.clone();
        again.merge(&before);
        if !again.same(&replica.state) {
            return Err("the state after an edit does not include the state before it".to_owned());
        }
        let (id, past) = (self.events.len(), replica.visible.clone());
        let site = Site { replica: at as u8, life: replica.life };
        let event = Event { id, command: (), site, at: stamp, past };
        self.typed_events.push(command.typed_event(&event));
        self.events.push(event);
        self.deltas.push(delta);
        replica.visible.insert(id);
        Ok(Some((at, None)))
    }

    fn deliver(&mut self, to: usize, event: usize) -> Changed {
        let event = event.checked_rem(self.events.len())?;
        let (replica, sent) = (&mut self.replicas[to], &self.events[event]);
        if self.mode != Mode::Unordered && !sent.past.is_subset(&replica.visible) {
            return None;
        }
        replica.remember();
        replica.state.apply(&self.deltas[event]);
        replica.visible.insert(event);
        Some((to, Some(usize::from(sent.site.replica))))
    }

    fn merge(&mut self, to: usize, from: usize, ago: usize) -> Changed {
        let (state, visible) = self.replicas[from].ago(ago);
        let replica = &mut self.replicas[to];
        replica.remember();
        replica.state.merge(&state);
        replica.visible.extend(visible);
        Some((to, Some(from)))
    }

    fn crash(&mut self, at: usize, ago: usize) -> Changed {
        let (state, visible) = self.replicas[at].ago(ago);
        let replica = &mut self.replicas[at];
        replica.life += 1;
        replica.past.clear();
        (replica.state, replica.visible) = (state, visible);
        replica.state.renew(Site { replica: at as u8, life: replica.life });
        Some((at, None))
    }

    fn holds(&self, at: usize) -> Result<(), String> {
        let replica = &self.replicas[at];
        // Most deliveries of a sync bring nothing new, and the state has been checked before.
        if replica.past.last().is_some_and(|(state, visible)| *visible == replica.visible && state.same(&replica.state))
        {
            return Ok(());
        }
        replica.state.check()?;
        self.reads_as_specified(replica)
    }

    /// Compares a replica with the specification, except in `Unordered` mode. There a delta that overtakes others
    /// reveals part of their effect (it replaced them), so visibility is ill-defined and only convergence is checked.
    fn reads_as_specified(&self, replica: &Replica<'s>) -> Result<(), String> {
        if self.mode == Mode::Unordered {
            return Ok(());
        }
        let visible: Vec<&dyn Any> = replica.visible.iter().map(|id| &*self.typed_events[*id]).collect();
        replica.state.check_spec(&visible)
    }

    /// Delivers every event to every replica, as states, deltas and groups, and checks convergence. A violation comes with
    /// the deliveries that show it.
    fn quiesce(&self) -> Result<(), Divergence> {
        let mut deliveries = Vec::new();
        without_panic(|| self.try_quiesce(&mut deliveries)).map_err(|law| (law, deliveries))
    }

    fn try_quiesce(&self, deliveries: &mut Vec<Step<Command>>) -> Result<(), String> {
        let mut merges = |all: &[(usize, usize, usize)]| {
            deliveries.clear();
            deliveries.extend(all.iter().map(|&(to, from, ago)| Step::Merge { to, from, ago }));
        };
        let join = |x: &State<'s>, y: &State<'s>| {
            let mut joined = x.clone();
            joined.merge(y);
            joined
        };
        let states: Vec<&State<'s>> = self.replicas.iter().map(|replica| &replica.state).collect();
        for (a, x) in states.iter().enumerate() {
            merges(&[(a, a, 0)]);
            if !join(x, x).same(x) {
                return Err("merge is not idempotent".to_owned());
            }
            for (b, y) in states.iter().enumerate() {
                merges(&[(a, b, 0), (b, a, 1)]);
                if !join(x, y).same(&join(y, x)) {
                    return Err("merge is not commutative".to_owned());
                }
                for (c, z) in states.iter().enumerate() {
                    merges(&[(a, b, 0), (a, c, 0), (b, c, 0), (b, a, 2)]);
                    if !join(&join(x, y), z).same(&join(x, &join(y, z))) {
                        return Err("merge is not associative".to_owned());
                    }
                }
            }
        }
        merges(&Vec::from_iter((1..states.len()).map(|from| (0, from, 0))));
        let mut all = self.replicas[0].clone();
        for other in &self.replicas[1..] {
            all.state.merge(&other.state);
            all.visible.extend(&other.visible);
        }
        if self.mode == Mode::Crashes {
            return self.reads_as_specified(&all); // an event that survives only in an old delta stays lost
        }
        all.visible = (0..self.events.len()).collect();
        for (at, replica) in self.replicas.iter().enumerate() {
            let mut replica = replica.clone();
            let missing: Vec<usize> = (0..self.events.len()).filter(|id| !replica.visible.contains(id)).collect();
            let backwards = self.mode == Mode::Unordered && at % 2 == 1;
            let order: Vec<usize> = if backwards { missing.into_iter().rev().collect() } else { missing };
            *deliveries = order.iter().map(|event| Step::Deliver { to: at, event: *event }).collect();
            let news: Vec<&Rc<Delta<'s>>> = order.into_iter().map(|id| &self.deltas[id]).collect();
            let nesting = Nesting::ALL[at % Nesting::ALL.len()];
            let grouped = nesting.join(&news, &mut |first, second| first.group(second).ok_or("the type has no groups"));
            let mut by_group = replica.state.clone();
            news.into_iter().for_each(|delta| replica.state.apply(delta));
            if let Ok(Some(group)) = grouped {
                by_group.apply(&group);
                if !by_group.same(&replica.state) {
                    return Err("grouped and single deltas give different states".to_owned());
                }
            }
            if !replica.state.same(&all.state) {
                let by_deltas = replica.state.value_text();
                let by_merges = all.state.value_text();
                return Err(format!("deltas and merges give different states: {by_deltas}, {by_merges}"));
            }
            replica.visible.clone_from(&all.visible);
            replica.state.check_complete()?;
            self.reads_as_specified(&replica)?;
        }
        Ok(())
    }

    /// Takes a step, and adds its row.
    fn traced(&mut self, step: &Step<Command>, rows: &mut Vec<Trace>) -> Result<(), String> {
        let source = match step {
            Step::Merge { from, .. } => Some(*from),
            Step::Deliver { event, .. } => {
                event.checked_rem(self.events.len()).map(|it| self.events[it].site.replica.into())
            }
            Step::Do { .. } | Step::Crash { .. } => None,
        };
        let outcome = self.take(step);
        let changed = outcome.clone().unwrap_or(Some((step.replica(), source)));
        rows.push(self.trace(told(step, |replica| char::from(b'a' + replica as u8)), changed));
        outcome.map(drop)
    }

    fn trace(&self, step: String, changed: Changed) -> Trace {
        // A panic here has already been reported by the step; show it in the diagram.
        let read = |replica: &Replica<'s>| {
            without_panic(|| Ok(replica.state.value_text())).unwrap_or_else(|_| "panics".to_owned())
        };
        let live = |replica: &Replica<'s>| without_panic(|| Ok(replica.state.live())).unwrap_or_default();
        let (at, from) = (changed.map(|(at, _)| at), changed.and_then(|(_, from)| from));
        let row = Row::new(step, at, from, self.replicas.iter().map(read).collect());
        Trace { row, live: self.replicas.iter().map(live).collect() }
    }
}

fn told(step: &Step<Command>, name: impl Fn(usize) -> char) -> String {
    match step {
        Step::Do { at, wall_ms, command } => format!("{}: {command:?} at {wall_ms} ms", name(*at)),
        Step::Deliver { to, event } => format!("{} <- delta of event {event}", name(*to)),
        Step::Merge { to, from, ago: 0 } => format!("{} <- state of {}", name(*to), name(*from)),
        Step::Merge { to, from, ago } => format!("{} <- state of {}, {ago} changes ago", name(*to), name(*from)),
        Step::Crash { at, ago } => format!("{} crashes, loses {ago} changes", name(*at)),
    }
}

/// Takes the steps of a violation, and returns it with its diagram if it still fails.
pub(super) fn diagnose(subject: &dyn AnySubject, mode: Mode, mut steps: Vec<Step<Command>>) -> Option<Violation> {
    let mut world = World::new(subject, mode);
    let mut trace = Vec::new();
    for at in 0..steps.len() {
        if let Err(law) = world.traced(&steps[at], &mut trace) {
            steps.truncate(at + 1);
            return Some(Violation { steps, law, seed: None, trace });
        }
    }
    let (law, deliveries) = world.quiesce().err()?;
    for step in &deliveries {
        // These steps only add rows. The violated law is known already.
        let _ = world.traced(step, &mut trace);
    }
    Some(Violation { steps, law, seed: None, trace })
}
