//! [`Check`], which tests a Rust type.

use std::any::Any;

use crate::diagram::name;
use crate::engine::guarded;
use crate::search::{Bound, Error, Search, Settings, options_off};
use crate::spec::Spec;
use crate::subject::{Abilities, Delivery, Fault, Subject};

/// The command type of a replica.
pub type Command<R> = <<R as Replica>::Spec as Spec>::Command;
/// The value type of a replica.
pub type Value<R> = <<R as Replica>::Spec as Spec>::Value;

/// One replica of the type under test. [`Check`] is told what else it can do.
pub trait Replica: Sized + 'static {
    /// The specification: one of [`spec`](crate::spec), or your own.
    type Spec: Spec + Default;
    /// The operation or delta that an edit sends to the others; `()` for a state-based type.
    type Update;

    /// Creates an empty replica. The ids are 0, 1 and 2, or more with [`Check::replicas`].
    fn new(id: u8) -> Self;

    /// Executes a command on this replica, and returns the update for the others.
    fn edit(&mut self, command: &Command<Self>) -> Self::Update;

    /// Returns the current value.
    fn read(&self) -> Value<Self>;

    /// Returns whether the replica would execute a command now. Others are skipped.
    fn accepts(&self, command: &Command<Self>) -> bool {
        let _ = command;
        true
    }
}

type Apply<R> = Box<dyn Fn(&mut R, &<R as Replica>::Update)>;
/// Takes a replica's state, as the function that merges it into another.
type Send<R> = Box<dyn Fn(&R) -> State<R>>;
type State<R> = Box<dyn Fn(&mut R)>;
type Reload<R> = Box<dyn Fn(u8, &R) -> R>;
/// Takes a replica's backup, as the function that restores it with an id and an incarnation.
type BackUp<R> = Box<dyn Fn(&R) -> Backup<R>>;
type Backup<R> = Box<dyn Fn(u8, u8) -> R>;
type Invariant<R> = fn(&R) -> Result<(), String>;
type Join<U> = fn(&U, &U) -> U;
type Undo<R> = fn(&mut R) -> Option<<R as Replica>::Update>;

/// The garbage collection of a type, whose reports have a type of their own.
struct Collector<R> {
    report: Box<dyn Fn(&R) -> Report>,
    collect: Collect<R>,
}
type Report = Box<dyn Any>;
type Collect<R> = Box<dyn Fn(&mut R, &[Report])>;

/// The test of a type: its capabilities, and the settings of the search. It needs updates, states or both.
#[must_use = "nothing is checked before `run`"]
pub struct Check<R: Replica> {
    replicas: Vec<R>,
    settings: Settings,
    apply: Option<(Delivery, Apply<R>)>,
    join: Option<Join<R::Update>>,
    send: Option<Send<R>>,
    reload: Option<Reload<R>>,
    compact: Option<fn(&mut R)>,
    undo: Option<Undo<R>>,
    size: Option<fn(&R) -> usize>,
    set_clock: Option<fn(&mut R, u64)>,
    collector: Option<Collector<R>>,
    /// The last report of each replica.
    reports: Vec<Report>,
    back_up: Option<BackUp<R>>,
    invariants: Vec<Invariant<R>>,
    canonical_state: Option<fn(&R) -> Vec<u8>>,
}

impl<R: Replica> std::fmt::Debug for Check<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Check").field(&self.abilities()).field(&self.settings).finish()
    }
}

impl<R: Replica> Default for Check<R> {
    fn default() -> Self {
        Self::new()
    }
}

impl<R: Replica> Check<R> {
    /// Starts a test without capabilities.
    pub fn new() -> Self {
        let (replicas, settings, apply, send, reload, compact, undo, size, set_clock) = Default::default();
        let (join, collector, reports, back_up, invariants, canonical_state) = Default::default();
        Self {
            replicas,
            settings,
            apply,
            join,
            send,
            reload,
            compact,
            undo,
            size,
            set_clock,
            collector,
            reports,
            back_up,
            invariants,
            canonical_state,
        }
    }

    /// Sends each edit's operation or delta to the other replicas, with these guarantees.
    pub fn updates(self, delivery: Delivery, apply: impl Fn(&mut R, &R::Update) + 'static) -> Self {
        Self { apply: Some((delivery, Box::new(apply))), ..self }
    }

    /// Joins updates before they are delivered, in a third of the runs. Applying `join(first, second)` must equal applying
    /// the two in that order. They may be of different authors, and may be joins themselves.
    pub fn joined_updates(self, join: Join<R::Update>) -> Self {
        Self { join: Some(join), ..self }
    }

    /// Merges whole replicas into each other, also old copies, and each into itself.
    pub fn states(self, merge: fn(&mut R, &R)) -> Self
    where
        R: Clone,
    {
        self.sent_states(R::clone, merge)
    }

    /// Like [`Self::states`], for a type whose state is something else than a clone, such as bytes.
    pub fn sent_states<T: 'static>(self, state: fn(&R) -> T, merge: fn(&mut R, &T)) -> Self {
        let send = move |replica: &R| -> State<R> {
            let state = state(replica);
            Box::new(move |other| merge(other, &state))
        };
        Self { send: Some(Box::new(send)), ..self }
    }

    /// Restarts replicas from what they save. `load` also gets the replica's id.
    pub fn saving<T: 'static>(self, save: fn(&R) -> T, load: fn(u8, T) -> R) -> Self {
        Self { reload: Some(Box::new(move |id, replica| load(id, save(replica)))), ..self }
    }

    /// Compacts a replica at times when all replicas have all edits. No older message arrives after that.
    pub fn compaction(self, compact: fn(&mut R)) -> Self {
        Self { compact: Some(compact), ..self }
    }

    /// Collects garbage at any time, also while updates and states are on their way. It must keep the value, and must not change
    /// what later deliveries do.
    ///
    /// `report` returns what a replica tells the others, such as its version vector, or `()`. `collect` gets the last report of
    /// each replica, by id. Its own is current. The others may be old, or may overtake their senders' updates.
    pub fn garbage_collection<T: 'static>(self, report: fn(&R) -> T, collect: fn(&mut R, &[&T])) -> Self {
        let collect = move |replica: &mut R, reports: &[Report]| {
            let reports: Vec<&T> = reports.iter().filter_map(|report| report.downcast_ref()).collect();
            collect(replica, &reports);
        };
        let collector = Collector { report: Box::new(move |it| Box::new(report(it))), collect: Box::new(collect) };
        Self { collector: Some(collector), ..self }
    }

    /// Rolls replicas back by a few steps, as a crash before a write or a restored backup does. Others may have the lost edits.
    ///
    /// `restore` gets the replica's id, and the number of its restores in this run, from which it can make a new actor.
    pub fn crashes<T: 'static>(self, save: fn(&R) -> T, restore: fn(u8, u8, &T) -> R) -> Self {
        let back_up = move |replica: &R| -> Backup<R> {
            let saved = save(replica);
            Box::new(move |id, incarnation| restore(id, incarnation, &saved))
        };
        Self { back_up: Some(Box::new(back_up)), ..self }
    }

    /// Adds a check of a replica's state after each step. It returns the description of what is wrong.
    pub fn invariant(mut self, check: Invariant<R>) -> Self {
        self.invariants.push(check);
        self
    }

    /// Requires that replicas with the same edits have the same `state`, which finds a divergence before any value shows it.
    /// In a run, that ends with the first compaction or garbage collection.
    pub fn equal_states(self, state: fn(&R) -> Vec<u8>) -> Self {
        Self { canonical_state: Some(state), ..self }
    }

    /// Undoes the last edit of a replica. `undo` returns `None` if there is none. Undos right after edits must restore the
    /// values before those, one by one; after any undo, replicas need only converge.
    pub fn undo(self, undo: Undo<R>) -> Self {
        Self { undo: Some(undo), ..self }
    }

    /// Holds the size of a replica to a bound, also in runs of a hundred edits: after each step, or after each compaction if
    /// the type has that.
    pub fn bounded(mut self, size: fn(&R) -> usize, bound: Bound) -> Self {
        self.settings.bound = Some(bound);
        Self { size: Some(size), ..self }
    }

    /// Gives some runs more than three replicas, up to this number. It is at most 16.
    pub fn replicas(mut self, replicas: usize) -> Self {
        self.settings.replicas = replicas;
        self
    }

    /// Gives some runs values of every [`Variety`](crate::spec::Variety): many elements, unusual keys, and characters beyond
    /// the Basic Multilingual Plane. Use it unless your adapter takes only the usual values.
    pub fn wide_values(mut self) -> Self {
        self.settings.has_wide_values = true;
        self
    }

    /// Sets a replica's wall clock before each of its steps, in milliseconds since 1970. In half of the runs, clocks are up to
    /// an hour ahead or behind, stand still or are set back. An edit must still win over those that it saw.
    pub fn skewed_clocks(self, set_clock: fn(&mut R, u64)) -> Self {
        Self { set_clock: Some(set_clock), ..self }
    }

    /// Sets the number of schedules, which is 1,000 by default.
    pub fn runs(mut self, runs: u64) -> Self {
        self.settings.runs = runs;
        self
    }

    /// Sets the seed of the first schedule, which is 0 by default.
    pub fn seed(mut self, seed: u64) -> Self {
        self.settings.seed = seed;
        self
    }

    /// Searches for a failure, and returns it shrunk.
    ///
    /// # Errors
    /// [`Error`].
    pub fn try_run(mut self) -> Result<(), Error> {
        Search { spec: &R::Spec::default(), settings: self.settings, subject: &mut self }.check(&mut |_| {})
    }

    /// Searches for a failure. If the environment variable `LAWS_HTML` names a file, its page is written there.
    /// A pass prints the options that were off, which `cargo test -- --show-output` shows.
    ///
    /// # Panics
    /// With the diagram of the failure, and the call that replays it.
    #[track_caller]
    pub fn run(self) {
        let off: Vec<&str> = options_off(&self, self.settings).iter().map(|option| option.in_rust).collect();
        let runs = self.settings.runs;
        report(self.try_run());
        println!("passed: {}, {runs} schedules", R::Spec::NAME);
        if !off.is_empty() {
            println!("These options of `Check` were off: {}.", off.join(", "));
        }
    }

    /// Runs only the schedule of a [saved](crate::Failure::saved) failure, as a regression test.
    ///
    /// # Panics
    /// If it still fails, or is none of this specification and these capabilities.
    #[track_caller]
    pub fn replay(mut self, saved: &str) {
        report(Search { spec: &R::Spec::default(), settings: self.settings, subject: &mut self }.replay(saved));
    }
}

#[track_caller]
fn report(outcome: Result<(), Error>) {
    let failure = match outcome {
        Ok(()) => return,
        Err(Error::Failed(failure)) => failure,
        Err(other) => panic!("{other}"),
    };
    let page = match std::env::var_os("LAWS_HTML").map(|path| (std::fs::write(&path, failure.diagram.to_html()), path))
    {
        Some((Ok(()), path)) => format!("{} steps through it.", path.display()),
        Some((Err(why), path)) => format!("Cannot write {}: {why}", path.display()),
        None => "LAWS_HTML=failure.html writes a page that steps through it.".to_owned(),
    };
    panic!("{failure}\n\n{page} As a regression test:\n.replay(r##\"{}\"##)", failure.saved);
}

impl<R: Replica> Subject<R::Spec> for Check<R> {
    type Update = R::Update;
    type State = Option<State<R>>;
    type Backup = Backup<R>;

    fn abilities(&self) -> Abilities {
        Abilities {
            delivery: self.apply.as_ref().map(|(delivery, _)| *delivery),
            merges: self.send.is_some(),
            saves: self.reload.is_some(),
            compacts: self.compact.is_some(),
            undoes: self.undo.is_some(),
            measures: self.size.is_some(),
            crashes: self.back_up.is_some(),
            collects: self.collector.is_some(),
        }
    }

    fn has_clock(&self) -> bool {
        self.set_clock.is_some()
    }

    fn joins(&self) -> bool {
        self.join.is_some()
    }

    fn join(&mut self, _at: usize, first: &R::Update, second: &R::Update) -> Result<R::Update, Fault> {
        let join = self.join.expect("only a type that joins gets runs with batches");
        guarded(|| join(first, second))
    }

    fn set_clock(&mut self, at: usize, time: u64) -> Result<(), Fault> {
        guarded(|| self.set_clock.iter().for_each(|set_clock| set_clock(&mut self.replicas[at], time)))
    }

    fn reset(&mut self, replicas: usize) -> Result<(), Fault> {
        guarded(|| {
            self.replicas = (0..replicas as u8).map(R::new).collect();
            if let Some(collector) = &self.collector {
                self.reports = self.replicas.iter().map(&collector.report).collect();
            }
        })
    }

    fn edit(&mut self, at: usize, command: &Command<R>) -> Result<Option<R::Update>, Fault> {
        guarded(|| self.replicas[at].accepts(command).then(|| self.replicas[at].edit(command)))
    }

    fn read(&mut self, at: usize) -> Result<Value<R>, Fault> {
        guarded(|| self.replicas[at].read())
    }

    fn apply(&mut self, at: usize, update: &R::Update) -> Result<(), Fault> {
        guarded(|| self.apply.iter().for_each(|(_, apply)| apply(&mut self.replicas[at], update)))
    }

    fn state(&mut self, at: usize) -> Result<Self::State, Fault> {
        guarded(|| self.send.as_ref().map(|send| send(&self.replicas[at])))
    }

    fn merge(&mut self, at: usize, state: &Self::State) -> Result<(), Fault> {
        guarded(|| state.iter().for_each(|merge| merge(&mut self.replicas[at])))
    }

    fn reload(&mut self, at: usize) -> Result<(), Fault> {
        guarded(|| self.reload.iter().for_each(|reload| self.replicas[at] = reload(at as u8, &self.replicas[at])))
    }

    fn compact(&mut self, at: usize) -> Result<(), Fault> {
        guarded(|| self.compact.iter().for_each(|compact| compact(&mut self.replicas[at])))
    }

    fn report(&mut self, at: usize) -> Result<(), Fault> {
        let collector = self.collector.as_ref().expect("only a type that collects garbage reports");
        guarded(|| self.reports[at] = (collector.report)(&self.replicas[at]))
    }

    fn collect(&mut self, at: usize) -> Result<(), Fault> {
        let collector = self.collector.as_ref().expect("only a type that collects garbage gets such steps");
        guarded(|| (collector.collect)(&mut self.replicas[at], &self.reports))
    }

    fn back_up(&mut self, at: usize) -> Result<Backup<R>, Fault> {
        let back_up = self.back_up.as_ref().expect("only a type that crashes is backed up");
        guarded(|| back_up(&self.replicas[at]))
    }

    fn restore(&mut self, at: usize, incarnation: u8, backup: &Backup<R>) -> Result<(), Fault> {
        guarded(|| self.replicas[at] = backup(at as u8, incarnation))
    }

    fn check_invariants(&mut self, at: usize) -> Result<(), Fault> {
        let outcome = guarded(|| self.invariants.iter().try_for_each(|check| check(&self.replicas[at])))?;
        outcome.map_err(|why| Fault::Violation(format!("an invariant of {} does not hold: {why}", name(at))))
    }

    fn canonical_state(&mut self, at: usize) -> Result<Option<Vec<u8>>, Fault> {
        guarded(|| self.canonical_state.map(|state| state(&self.replicas[at])))
    }

    fn undo(&mut self, at: usize) -> Result<Option<R::Update>, Fault> {
        guarded(|| self.undo.and_then(|undo| undo(&mut self.replicas[at])))
    }

    fn size(&mut self, at: usize) -> Result<u64, Fault> {
        guarded(|| self.size.map_or(0, |size| size(&self.replicas[at]) as u64))
    }
}
