//! Runs a schedule, and checks after each step the replica that it has changed.

mod gaps;
mod unread;

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

use crate::diagram::{Row, name};
use crate::engine::{self, Action, Nesting, Step};
use crate::history::{EDITS, Edit, History, View};
use crate::settings::Bound;
use crate::setup::Setup;
use crate::spec::{Spec, shown};
use crate::subject::{Abilities, Delivery, Fault, Subject};
use crate::trace::{self, Taken};
use crate::world::gaps::Contents;

/// The specification costs more with each edit. So a replica with more edits than this is held to it only now and then, and
/// at the end.
const ALWAYS_CHECKED_EDITS: usize = 48;
const CHECK_EVERY: usize = 32;
/// The most steps that a crash loses, and one.
const BACKUPS: usize = 3;

/// A failure, with its rows and the log of its program.
pub(crate) type Found<C> = engine::Found<C, (Vec<Row>, String)>;

/// The record of a run that has passed.
#[derive(PartialEq)]
pub(crate) struct Run<V> {
    /// The numbers of commands that were executed and rejected.
    pub(crate) edits: usize,
    pub(crate) rejected: usize,
    /// Whether any step has changed a value.
    pub(crate) has_changes: bool,
    initial: Vec<V>,
    /// For each step, the events and the value with which it has left its replica.
    after_steps: Vec<(View, V)>,
}

/// An edit or an undo.
struct Event<U> {
    update: U,
    replica: usize,
    past: View,
    /// The number of its row.
    row: usize,
}

struct Site<V> {
    view: View,
    /// Further events that it may have, from states with gaps.
    possible: View,
    /// Whether its events are known, and include the past of each. Only then is it judged.
    is_gapless: bool,
    value: V,
    undone: Undone<V>,
}

/// The values that undos must restore, while a replica's last steps were edits that changed its value, and then undos.
struct Undone<V> {
    /// The values before those edits, the latest last.
    values: Vec<V>,
    /// The value before the last step, if that was an undo. A type may take an undo for an edit, and undo it in turn.
    before_undo: Option<V>,
}

impl<V> Default for Undone<V> {
    fn default() -> Self {
        Self { values: Vec::new(), before_undo: None }
    }
}

/// What a replica can be rolled back to.
struct Backups<B> {
    /// Its latest states with their events, the latest last.
    states: VecDeque<(B, Contents)>,
    restores: u8,
}

struct World<'w, S: Spec, T: Subject<S>> {
    spec: &'w S,
    subject: &'w mut T,
    abilities: Abilities,
    setup: &'w Setup,
    bound: Option<Bound>,
    sites: Vec<Site<S::Value>>,
    events: Vec<Event<T::Update>>,
    edits: Vec<Edit<S>>,
    /// For each replica, the events whose updates wait to be joined and applied.
    batches: Vec<Vec<usize>>,
    /// The numbers of events, and the states that were set aside with their sources and rows, by label.
    labels: BTreeMap<usize, usize>,
    states: BTreeMap<usize, (T::State, Contents, usize, usize)>,
    /// The events that the specification cannot judge: undos, and edits of replicas that lacked part of their past.
    unspecified: View,
    /// The events that all replicas had at the last compaction. No message from before it arrives any more.
    stable: View,
    /// The first value that was read with each set of events, and by whom.
    values: HashMap<View, (S::Value, usize)>,
    /// The same for canonical states. It is `None` once a replica has dropped metadata, which the others may keep.
    canonical_states: Option<HashMap<View, (Vec<u8>, usize)>>,
    backups: Vec<Backups<T::Backup>>,
    /// The events that each replica had at its last report.
    reported: Vec<View>,
    /// The sets of events whose values have been held to the specification.
    specified: HashSet<View>,
    initial: Vec<S::Value>,
    rows: Vec<Taken<S>>,
    /// The run that this one repeats without reads.
    first_run: Option<&'w Run<S::Value>>,
}

/// Runs a schedule. Returns its record, or the failure with its rows and the log of its program.
pub(crate) fn run<S: Spec, T: Subject<S>>(
    spec: &S,
    subject: &mut T,
    setup: &Setup,
    bound: Option<Bound>,
    steps: &[Step<S::Command>],
) -> Result<Run<S::Value>, Box<Found<S::Command>>> {
    let run = World::new(spec, subject, setup, bound, None).run(steps)?;
    if setup.skips_reads {
        World::new(spec, subject, setup, bound, Some(&run)).run(steps)?;
    }
    Ok(run)
}

impl<S: Spec, T: Subject<S>> engine::World<S::Command> for World<'_, S, T> {
    fn step(&mut self, at: usize, action: &Action<S::Command>) -> Result<bool, Fault> {
        let rows = self.rows.len();
        let waiting = self.batches[at].len();
        match action {
            Action::Apply(_) => {}
            Action::Compact => self.apply_all_batches()?,
            _ => self.apply_batch(at)?,
        }
        self.take(at, action)?;
        Ok(self.rows.len() > rows || self.batches[at].len() > waiting)
    }

    fn finish(&mut self) -> Result<(), Fault> {
        self.apply_all_batches()?;
        if self.first_run.is_some() {
            return self.finish_repetition();
        }
        for at in 0..self.setup.replicas {
            self.subject.check_invariants(at)?;
            if self.sites[at].is_gapless {
                self.specify(at)?;
            }
        }
        Ok(())
    }
}

/// Returns the number of values in a value that are neither arrays nor objects.
fn elements(value: &serde_json::Value) -> u64 {
    match value {
        serde_json::Value::Array(all) => all.iter().map(elements).sum(),
        serde_json::Value::Object(all) => all.values().map(elements).sum(),
        _ => 1,
    }
}

impl<'w, S: Spec, T: Subject<S>> World<'w, S, T> {
    fn new(
        spec: &'w S,
        subject: &'w mut T,
        setup: &'w Setup,
        bound: Option<Bound>,
        first_run: Option<&'w Run<S::Value>>,
    ) -> Self {
        Self {
            spec,
            abilities: subject.abilities(),
            subject,
            setup,
            // Measuring is a kind of reading.
            bound: bound.filter(|_| first_run.is_none()),
            sites: Vec::new(),
            events: Vec::new(),
            edits: Vec::new(),
            batches: vec![Vec::new(); setup.replicas],
            labels: BTreeMap::new(),
            states: BTreeMap::new(),
            unspecified: View::default(),
            stable: View::default(),
            values: HashMap::new(),
            canonical_states: Some(HashMap::new()),
            backups: Vec::new(),
            reported: vec![View::default(); setup.replicas],
            specified: HashSet::new(),
            initial: Vec::new(),
            rows: Vec::new(),
            first_run,
        }
    }

    fn run(mut self, steps: &[Step<S::Command>]) -> Result<Run<S::Value>, Box<Found<S::Command>>> {
        let report = |world: &mut Self| (trace::rows(&world.initial, &world.rows), world.subject.log());
        let found = match self.start() {
            Ok(()) => engine::run(&mut self, steps, report),
            Err(fault) => Some(Found { steps: Vec::new(), fault, report: report(&mut self) }),
        };
        if let Some(found) = found {
            return Err(Box::new(found));
        }
        let mut run = Run {
            edits: self.edits.len(),
            rejected: 0,
            has_changes: false,
            initial: self.initial,
            after_steps: Vec::new(),
        };
        for row in self.rows {
            let value = row.value.expect("each step that passes ends with a value");
            run.rejected += usize::from(row.is_rejected);
            run.has_changes |= value != run.initial[row.at];
            run.after_steps.push((row.view, value));
        }
        Ok(run)
    }

    fn start(&mut self) -> Result<(), Fault> {
        self.subject.reset(self.setup.replicas)?;
        for at in 0..self.setup.replicas {
            let view = View::default();
            let value = self.value_after_step(at, view)?;
            self.initial.push(value.clone());
            self.sites.push(Site { view, possible: view, is_gapless: true, value, undone: Undone::default() });
            self.backups.push(Backups { states: VecDeque::new(), restores: 0 });
            self.check(at)?;
        }
        Ok(())
    }

    /// Adds the row of a step, and returns its index.
    fn add_row(&mut self, at: usize, from: Option<usize>, text: String) -> usize {
        let view = self.sites[at].view;
        self.rows.push(Taken { at, from, text, command: None, is_rejected: false, time: None, view, value: None });
        self.rows.len() - 1
    }

    /// Adds the row of a step that is about to be taken, and sets the replica's clock for it.
    fn begin(&mut self, at: usize, from: Option<usize>, text: String) -> Result<(), Fault> {
        let time = self.setup.clock(at).read(self.events.len());
        let row = self.add_row(at, from, text);
        if !self.setup.clocks.is_empty() {
            self.rows[row].time = Some(time);
        }
        if self.abilities.crashes {
            let states = &mut self.backups[at].states;
            if states.len() == BACKUPS {
                states.pop_front();
            }
            let contents = Contents { certain: self.sites[at].view, possible: self.sites[at].possible };
            states.push_back((self.subject.back_up(at)?, contents));
        }
        if self.subject.has_clock() { self.subject.set_clock(at, time) } else { Ok(()) }
    }

    fn take(&mut self, at: usize, action: &Action<S::Command>) -> Result<(), Fault> {
        let (view, who) = (self.sites[at].view, name(at));
        match action {
            Action::Edit(..) | Action::Undo(_) if self.events.len() == EDITS => Ok(()),
            Action::Edit(label, command) => self.edit(at, *label, command),
            Action::Undo(label) => self.undo(at, *label),
            Action::Apply(label) => self.labels.get(label).copied().map_or(Ok(()), |number| self.deliver(at, number)),
            Action::Merge(from) => {
                let Some(sent) = self.sendable(*from) else { return Ok(()) };
                self.begin(at, Some(*from), format!("{who} <- state of {}{}", name(*from), sent.remark()))?;
                let state = self.subject.state(*from)?;
                self.subject.merge(at, &state)?;
                self.settle_merge(at, sent)
            }
            Action::Send(label) => {
                let Some(sent) = self.sendable(at) else { return Ok(()) };
                self.begin(at, None, format!("{who} sends its state{}", sent.remark()))?;
                self.states.insert(*label, (self.subject.state(at)?, sent, at, self.rows.len()));
                self.settle(at, view, "sending its state")
            }
            Action::Receive(label) => {
                let Some(&(_, sent, from, row)) = self.states.get(label) else { return Ok(()) };
                self.begin(at, Some(from), format!("{who} <- state of step {row}"))?;
                self.subject.merge(at, &self.states[label].0)?;
                self.settle_merge(at, sent)
            }
            Action::Reload => {
                self.begin(at, None, format!("{who} saves and loads"))?;
                self.subject.reload(at)?;
                self.settle(at, view, "saving and loading")
            }
            Action::Compact if self.all_have_only(view) => {
                self.begin(at, None, format!("{who} compacts"))?;
                (self.stable, self.states) = (view, BTreeMap::new());
                self.canonical_states = None;
                // A restored backup would be an older message too.
                for backups in &mut self.backups {
                    backups.states.clear();
                }
                self.subject.compact(at)?;
                self.settle(at, view, "compaction").and_then(|()| self.measure(at))
            }
            Action::Report => {
                self.begin(at, None, format!("{who} reports for garbage collection"))?;
                self.report(at)?;
                self.settle(at, view, "reporting")
            }
            Action::Collect => {
                self.begin(at, None, format!("{who} collects garbage"))?;
                self.canonical_states = None;
                self.report(at)?;
                self.subject.collect(at)?;
                self.settle(at, view, "garbage collection")?;
                // Before every replica has reported every edit, the type must keep metadata.
                let is_stable = self.all_have_only(view) && self.reported.iter().all(|it| *it == view);
                if is_stable && !self.abilities.compacts { self.measure(at) } else { Ok(()) }
            }
            Action::Crash(lost) if self.backups[at].restores < u8::MAX => self.crash(at, *lost),
            Action::Compact | Action::Crash(_) => Ok(()),
        }
    }

    fn all_have_only(&self, view: View) -> bool {
        self.sites.iter().all(|site| site.view == view && view.covers(site.possible))
    }

    fn settle_merge(&mut self, at: usize, sent: Contents) -> Result<(), Fault> {
        let site = &mut self.sites[at];
        site.possible = site.possible.union(sent.possible);
        let view = site.view.union(sent.certain);
        self.settle(at, view, "merging a state that has nothing new")
    }

    fn report(&mut self, at: usize) -> Result<(), Fault> {
        self.reported[at] = self.sites[at].view;
        self.subject.report(at)
    }

    fn crash(&mut self, at: usize, lost: usize) -> Result<(), Fault> {
        let lost = lost.min(self.backups[at].states.len()).min(BACKUPS - 1);
        self.begin(at, None, format!("{} crashes, and loses {lost} of its steps", name(at)))?;
        let backups = &mut self.backups[at];
        backups.restores += 1;
        let (backup, contents) =
            std::mem::take(&mut backups.states).into_iter().nth_back(lost).expect("it was just made");
        self.subject.restore(at, backups.restores, &backup)?;
        self.sites[at].possible = contents.possible;
        self.settle(at, contents.certain, "a crash that loses no edit")
    }

    fn edit(&mut self, at: usize, label: usize, command: &S::Command) -> Result<(), Fault> {
        let (before, number, past) = (self.sites[at].value.clone(), self.events.len(), self.sites[at].view);
        let Some(command) = self.spec.fit(command, &before, number) else { return Ok(()) };
        let (begun, row) = (self.begin(at, None, format!("{}: ", name(at))), self.rows.len() - 1);
        self.rows[row].command = Some(command.clone());
        begun?;
        let Some(update) = self.subject.edit(at, &command)? else {
            self.rows[row].is_rejected = true;
            return self.settle(at, past, "a rejected command");
        };
        if !self.sites[at].is_gapless {
            self.unspecified = self.unspecified.with(number);
        }
        self.edits.push(Edit { command: command.clone(), replica: at, before: before.clone(), number, past });
        let Undone { mut values, before_undo } = std::mem::take(&mut self.sites[at].undone);
        self.record(at, label, update)?;
        // This also holds where the specification is otherwise silent: in a gap, and after an edit in one or an undo.
        if self.setup.checks_gaps
            && let Err(why) = self.spec.check_edit(&command, &before, &self.sites[at].value)
        {
            return Err(self.wrong(at, &format!("after its own edit it {why}")));
        }
        // Types differ in whether they undo an edit without effect, and in what an edit after an undo leaves to undo.
        if before != self.sites[at].value {
            if before_undo.is_some() {
                values.clear();
            }
            values.push(before);
            self.sites[at].undone.values = values;
        }
        Ok(())
    }

    fn undo(&mut self, at: usize, label: usize) -> Result<(), Fault> {
        self.begin(at, None, format!("{}: undo", name(at)))?;
        let Undone { mut values, before_undo } = std::mem::take(&mut self.sites[at].undone);
        let before = self.sites[at].value.clone();
        let update = self.subject.undo(at)?;
        let has_undone = update.is_some();
        match update {
            Some(update) => {
                self.unspecified = self.unspecified.with(self.events.len());
                self.record(at, label, update)?;
            }
            None => self.settle(at, self.sites[at].view, "an undo that has nothing to undo")?,
        }
        let Some(expected) = values.pop() else { return Ok(()) };
        let value = &self.sites[at].value;
        // A type need not keep more than one edit.
        if before_undo.as_ref().is_some_and(|undone| !has_undone || undone == value) {
            return Ok(());
        }
        if *value != expected {
            let edits = if before_undo.is_some() { "edits" } else { "edit" };
            let why = format!("should read {} after undoing the {edits} that it has just made", shown(&expected));
            return Err(self.wrong(at, &why));
        }
        self.sites[at].undone = Undone { values, before_undo: Some(before) };
        Ok(())
    }

    fn record(&mut self, at: usize, label: usize, update: T::Update) -> Result<(), Fault> {
        let (number, view) = (self.events.len(), self.sites[at].view);
        let past = view.union(self.sites[at].possible);
        self.labels.insert(label, number);
        self.events.push(Event { update, replica: at, past, row: self.rows.len() });
        self.settle(at, view.with(number), "")
    }

    /// Returns the events that a replica has once it has applied its batch.
    fn view_with_batch(&self, at: usize) -> View {
        self.batches[at].iter().fold(self.sites[at].view, |view, number| view.with(*number))
    }

    /// Adds an update to a replica's batch, if the type can take it now. Without joins, each batch has one update.
    fn deliver(&mut self, at: usize, number: usize) -> Result<(), Fault> {
        let view = self.view_with_batch(at);
        let batching = self.setup.batching;
        let is_allowed = match self.abilities.delivery {
            Some(Delivery::Causal) => !view.has(number) && view.covers(self.events[number].past),
            Some(Delivery::AnyOrder) if batching.is_none_or(|it| it.repeats) => !self.stable.has(number),
            _ => !view.has(number),
        };
        if is_allowed {
            self.batches[at].push(number);
        }
        let is_full = batching.is_none_or(|it| self.batches[at].len() >= it.size.into());
        if is_full { self.apply_batch(at) } else { Ok(()) }
    }

    fn apply_all_batches(&mut self) -> Result<(), Fault> {
        (0..self.setup.replicas).try_for_each(|at| self.apply_batch(at))
    }

    fn apply_batch(&mut self, at: usize) -> Result<(), Fault> {
        let view = self.view_with_batch(at);
        let batch = std::mem::take(&mut self.batches[at]);
        let Some(&last) = batch.last() else { return Ok(()) };
        let nesting = self.setup.batching.map_or(Nesting::Left, |it| it.nesting);
        let rows: Vec<String> = batch.iter().map(|number| self.events[*number].row.to_string()).collect();
        let bracketed =
            nesting.join(&Vec::from_iter(&rows), &mut |first, second| Ok::<_, Fault>(format!("({first} {second})")))?;
        let updates = match bracketed {
            Some(rows) => format!("updates of steps {rows}, joined"),
            None => format!("update of step {}", rows[0]),
        };
        let again = if view == self.sites[at].view && batch.len() == 1 { ", again" } else { "" };
        self.begin(at, Some(self.events[last].replica), format!("{} <- {updates}{again}", name(at)))?;

        let updates: Vec<&T::Update> = batch.iter().map(|number| &self.events[*number].update).collect();
        let joined = nesting.join(&updates, &mut |first, second| self.subject.join(at, first, second))?;
        self.subject.apply(at, joined.as_ref().unwrap_or(updates[0]))?;
        let doing =
            if joined.is_some() { "a join of updates that it has already" } else { "applying an update a second time" };
        self.settle(at, view, doing)
    }

    /// Reads and checks a replica after a step that leaves it with these events. `doing` names the step if it adds none.
    fn settle(&mut self, at: usize, view: View, doing: &str) -> Result<(), Fault> {
        let value = self.value_after_step(at, view)?;
        let row = self.rows.last_mut().expect("a step begins with its row");
        row.view = view;
        row.value = Some(value.clone());
        let site = Site { view, value, undone: Undone::default(), ..self.sites[at] };
        let before = std::mem::replace(&mut self.sites[at], site);
        self.sites[at].is_gapless = self.has_no_gap(at);
        if self.first_run.is_some() {
            return Ok(());
        }
        if view.len() <= ALWAYS_CHECKED_EDITS {
            self.subject.check_invariants(at)?;
        }
        if !self.sites[at].is_gapless {
            return Ok(());
        }
        if before.is_gapless && before.view == view && before.value != self.sites[at].value {
            let (from, to) = (shown(&before.value), shown(&self.sites[at].value));
            return Err(Fault::Violation(format!("{doing} changes the value of {} from {from} to {to}", name(at))));
        }
        self.check(at)?;
        self.compare_state(at)?;
        let drops_metadata = self.abilities.compacts || self.abilities.collects;
        if drops_metadata { Ok(()) } else { self.measure(at) }
    }

    fn compare_state(&mut self, at: usize) -> Result<(), Fault> {
        let Some(states) = &mut self.canonical_states else { return Ok(()) };
        let Some(state) = self.subject.canonical_state(at)? else { return Ok(()) };
        let (first, other) = states.entry(self.sites[at].view).or_insert_with(|| (state.clone(), at));
        if *first == state {
            return Ok(());
        }
        let (other, who) = (name(*other), name(at));
        Err(Fault::Violation(format!(
            "replicas diverge: with the same edits and value, {other} and {who} have different states"
        )))
    }

    fn wrong(&self, at: usize, why: &str) -> Fault {
        Fault::Violation(format!("{} reads {}, but {why}", name(at), shown(&self.sites[at].value)))
    }

    fn check(&mut self, at: usize) -> Result<(), Fault> {
        let Site { view, value, .. } = &self.sites[at];
        if let Some((first, other)) = self.values.get(view) {
            let diverged = || {
                format!(
                    "replicas diverge: with the same edits, {} reads {} and {} reads {}",
                    name(*other),
                    shown(first),
                    name(at),
                    shown(value)
                )
            };
            return if first == value { Ok(()) } else { Err(Fault::Violation(diverged())) };
        }
        self.values.insert(*view, (value.clone(), at));
        let is_due = view.len() <= ALWAYS_CHECKED_EDITS || self.values.len().is_multiple_of(CHECK_EVERY);
        if is_due { self.specify(at) } else { Ok(()) }
    }

    /// Holds a replica to the specification, unless one with its events has been.
    fn specify(&mut self, at: usize) -> Result<(), Fault> {
        let Site { view, value, .. } = &self.sites[at];
        if view.meets(self.unspecified) || !self.specified.insert(*view) {
            return Ok(());
        }
        let history = History(self.edits.iter().filter(|edit| view.has(edit.number)).collect());
        self.spec.check(&history, value).map_err(|why| self.wrong(at, &why))
    }

    fn measure(&mut self, at: usize) -> Result<(), Fault> {
        let Some(bound) = self.bound else { return Ok(()) };
        let (size, Site { view, value, .. }) = (self.subject.size(at)?, &self.sites[at]);
        let limit = bound.base.saturating_add(
            bound.per_element.saturating_mul(serde_json::to_value(value).map_or(0, |it| elements(&it))),
        );
        let why = || {
            format!(
                "metadata grows: after {} edits {} has size {size}, and the bound for {} is {limit}",
                view.len(),
                name(at),
                shown(value)
            )
        };
        if size <= limit { Ok(()) } else { Err(Fault::Violation(why())) }
    }
}
