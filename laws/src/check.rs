//! [`check`] and [`Check`], which test a Rust type.

use std::any::Any;

use crate::diagram::name;
use crate::engine::guarded;
use crate::failure::ASSUMPTIONS_HINT;
use crate::replica::{Command, Replica, Testable, Value};
use crate::search::{Error, Search};
use crate::settings::{Assumption, Bound, Settings};
use crate::subject::{Abilities, Delivery, Fault, Subject};

/// Starts the check of a type, with up to eight replicas and no [assumption](Check::assume).
///
/// Tell it what a [`Replica`] can do, at least [`updates`](Check::updates) or [`states`](Check::states), and [`run`](Check::run)
/// it. The [README](crate#in-rust) has an example.
pub fn check<T: Testable>() -> Check<T::Replica> {
    let mut check = Check::new();
    check.settings = Settings::STRONGEST;
    check.runs_on_drop = true;
    T::Replica::with_capabilities(check)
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
///
/// One from [`check`] cannot pass unchecked: if it is dropped without a [`run`](Self::run), it runs then.
#[must_use = "end a check with `run`"]
pub struct Check<R: Replica> {
    replicas: Vec<R>,
    settings: Settings,
    runs_on_drop: bool,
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

impl<R: Replica> Drop for Check<R> {
    fn drop(&mut self) {
        if self.runs_on_drop && !std::thread::panicking() {
            self.run_and_print();
        }
    }
}

impl<R: Replica> Check<R> {
    /// Starts a check with three replicas and every [`Assumption`], as in release 0.6.0. [`check`] finds more.
    #[expect(clippy::new_without_default, reason = "the default is `check`")]
    pub fn new() -> Self {
        Self {
            replicas: Vec::new(),
            settings: Settings::NARROWEST,
            runs_on_drop: false,
            apply: None,
            join: None,
            send: None,
            reload: None,
            compact: None,
            undo: None,
            size: None,
            set_clock: None,
            collector: None,
            reports: Vec::new(),
            back_up: None,
            invariants: Vec::new(),
            canonical_state: None,
        }
    }

    /// Sends each edit's operation or delta to the other replicas, with these guarantees. Any but
    /// [`Delivery::AnyOrder`] is an assumption, which a pass names.
    pub fn updates(mut self, delivery: Delivery, apply: impl Fn(&mut R, &R::Update) + 'static) -> Self {
        self.apply = Some((delivery, Box::new(apply)));
        self
    }

    /// Joins updates before they are delivered, in a third of the runs. Applying `join(first, second)` must equal applying
    /// the two in that order. They may be of different authors, and may be joins themselves.
    pub fn joined_updates(mut self, join: Join<R::Update>) -> Self {
        self.join = Some(join);
        self
    }

    /// Merges whole replicas into each other, also old copies, and each into itself.
    pub fn states(self, merge: fn(&mut R, &R)) -> Self
    where
        R: Clone,
    {
        self.sent_states(R::clone, merge)
    }

    /// Like [`Self::states`], for a type whose state is something else than a clone, such as bytes.
    pub fn sent_states<T: 'static>(mut self, state: fn(&R) -> T, merge: fn(&mut R, &T)) -> Self {
        let send = move |replica: &R| -> State<R> {
            let state = state(replica);
            Box::new(move |other| merge(other, &state))
        };
        self.send = Some(Box::new(send));
        self
    }

    /// Restarts replicas from what they save. `load` also gets the replica's id.
    pub fn saving<T: 'static>(mut self, save: fn(&R) -> T, load: fn(u8, T) -> R) -> Self {
        self.reload = Some(Box::new(move |id, replica| load(id, save(replica))));
        self
    }

    /// Compacts a replica at times when all replicas have all edits. No older message arrives after that.
    pub fn compaction(mut self, compact: fn(&mut R)) -> Self {
        self.compact = Some(compact);
        self
    }

    /// Collects garbage at any time, also while updates and states are on their way. It must keep the value, and must not change
    /// what later deliveries do.
    ///
    /// `report` returns what a replica tells the others, such as its version vector, or `()`. `collect` gets the last report of
    /// each replica, by id. Its own is current. The others may be old, or may overtake their senders' updates.
    pub fn garbage_collection<T: 'static>(mut self, report: fn(&R) -> T, collect: fn(&mut R, &[&T])) -> Self {
        let collect = move |replica: &mut R, reports: &[Report]| {
            let reports: Vec<&T> = reports.iter().filter_map(|report| report.downcast_ref()).collect();
            collect(replica, &reports);
        };
        let collector = Collector { report: Box::new(move |it| Box::new(report(it))), collect: Box::new(collect) };
        self.collector = Some(collector);
        self
    }

    /// Rolls replicas back by a few steps, as a crash before a write or a restored backup does. Others may have the lost edits.
    ///
    /// `restore` gets the replica's id, and the number of its restores in this run, from which it can make a new actor.
    pub fn crashes<T: 'static>(mut self, save: fn(&R) -> T, restore: fn(u8, u8, &T) -> R) -> Self {
        let back_up = move |replica: &R| -> Backup<R> {
            let saved = save(replica);
            Box::new(move |id, incarnation| restore(id, incarnation, &saved))
        };
        self.back_up = Some(Box::new(back_up));
        self
    }

    /// Adds a check of a replica's state after each step. It returns the description of what is wrong.
    pub fn invariant(mut self, check: Invariant<R>) -> Self {
        self.invariants.push(check);
        self
    }

    /// Requires that replicas with the same edits have the same `state`, which finds a divergence before any value shows it.
    /// In a run, that ends with the first compaction or garbage collection.
    pub fn equal_states(mut self, state: fn(&R) -> Vec<u8>) -> Self {
        self.canonical_state = Some(state);
        self
    }

    /// Undoes the last edit of a replica. `undo` returns `None` if there is none. Undos right after edits must restore the
    /// values before those, one by one; after any undo, replicas need only converge.
    pub fn undo(mut self, undo: Undo<R>) -> Self {
        self.undo = Some(undo);
        self
    }

    /// Holds the size of a replica to a bound, also in runs of a hundred edits: after each step, or after each compaction if
    /// the type has that.
    pub fn bounded(mut self, size: fn(&R) -> usize, bound: Bound) -> Self {
        self.settings.bound = Some(bound);
        self.size = Some(size);
        self
    }

    /// Sets the most replicas in a run, from 3 to 16.
    pub fn replicas(mut self, replicas: usize) -> Self {
        self.settings.replicas = replicas;
        self
    }

    /// States something that the type relies on. The check then has no run that breaks it.
    pub fn assume(mut self, assumption: Assumption) -> Self {
        self.settings.assume(assumption);
        self
    }

    /// Takes back [`Assumption::UsualValues`], which [`Self::new`] makes.
    pub fn wide_values(mut self) -> Self {
        self.settings.has_wide_values = true;
        self
    }

    /// Sets a replica's wall clock before each of its steps, in milliseconds since 1970. In half of the runs, clocks are up to
    /// an hour ahead or behind, stand still or are set back. An edit must still win over those that it saw.
    pub fn skewed_clocks(mut self, set_clock: fn(&mut R, u64)) -> Self {
        self.set_clock = Some(set_clock);
        self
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
        self.search(&R::Spec::default()).check(&mut |_| {}).map(drop)
    }

    /// Searches for a failure. If the environment variable `LAWS_HTML` names a file, its page is written there.
    /// A pass prints what it has assumed, which `cargo test -- --show-output` shows.
    ///
    /// # Panics
    /// With the diagram of the failure, and the call that replays it. Also if no edit has changed any value.
    #[track_caller]
    pub fn run(mut self) {
        self.run_and_print();
    }

    #[track_caller]
    fn run_and_print(&mut self) {
        let pass = report(self.search(&R::Spec::default()).check(&mut |_| {}));
        println!("{}", pass.describe(self, self.settings, |capability| Some(capability.method)));
    }

    fn search<'s>(&'s mut self, spec: &'s R::Spec) -> Search<'s, R::Spec, Self> {
        self.runs_on_drop = false;
        Search { spec, settings: self.settings, subject: self }
    }

    /// Runs only the schedule of a [saved](crate::Failure::saved) failure, as a regression test.
    ///
    /// # Panics
    /// If it still fails, or is none of this specification and these capabilities.
    #[track_caller]
    pub fn replay(mut self, saved: &str) {
        report(self.search(&R::Spec::default()).replay(saved));
    }
}

#[track_caller]
fn report<T>(outcome: Result<T, Error>) -> T {
    let failure = match outcome {
        Ok(passed) => return passed,
        Err(Error::Failed(failure)) => failure,
        Err(other) => panic!("{other}"),
    };
    let page = match std::env::var_os("LAWS_HTML").map(|path| (std::fs::write(&path, failure.diagram.to_html()), path))
    {
        Some((Ok(()), path)) => format!("{} steps through it.", path.display()),
        Some((Err(why), path)) => format!("Cannot write {}: {why}", path.display()),
        None => "LAWS_HTML=failure.html writes a page that steps through it.".to_owned(),
    };
    panic!("{failure}\n\n{ASSUMPTIONS_HINT}\n{page} As a regression test:\n.replay(r##\"{}\"##)", failure.saved);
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
