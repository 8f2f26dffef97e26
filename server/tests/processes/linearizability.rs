//! Records what clients of three real nodes see, and lets Porcupine judge whether one Redis could have shown it.
//!
//! The model is the whole keyspace, so a transaction or script is one step over several keys. Each command of a pipeline is a
//! step of its own, and the model takes a connection's steps only in their order.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};

use crate::support::{Client, Restartable, Value, lua_that_runs_for, request};

/// No two would share a slot if they were spread.
const KEYS: [&str; 4] = ["user:1", "cart:1", "stock", "{tag}seat"];
/// Two for each node.
const CLIENTS: usize = 6;
const FLAGS: &[&str] = &["--timeout-ms", "1000", "--durability", "interval"];
const CHECK_TIME: Duration = Duration::from_secs(300);

/// A command on the key with this index. An absent key counts as 0.
#[derive(Clone, Copy, Debug)]
enum Access {
    Get(usize),
    Set(usize, i64),
    Increment(usize),
}

impl Access {
    fn words(self) -> Vec<String> {
        match self {
            Self::Get(key) => vec!["GET".into(), KEYS[key].into()],
            Self::Set(key, value) => vec!["SET".into(), KEYS[key].into(), value.to_string()],
            Self::Increment(key) => vec!["INCR".into(), KEYS[key].into()],
        }
    }
}

/// Accesses that take effect at one instant.
#[derive(Clone, Debug)]
struct Step {
    accesses: Vec<Access>,
    /// One number for each access, with the client and the step's place among that client's. `None` if the reply is lost or
    /// leaves the outcome open.
    seen: Option<(Vec<i64>, usize, usize)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    values: [i64; KEYS.len()],
    last_steps: [usize; CLIENTS],
}

#[derive(Clone, Debug)]
struct OneRedis;

impl Model for OneRedis {
    type State = State;
    type Op = Step;
    type Metadata = ();

    fn init() -> State {
        State::default()
    }

    fn step(before: &State, step: &Step) -> (bool, State) {
        let mut state = before.clone();
        let mut results = Vec::new();
        for access in &step.accesses {
            results.push(match *access {
                Access::Get(key) => state.values[key],
                Access::Set(key, value) => {
                    state.values[key] = value;
                    0
                }
                Access::Increment(key) => {
                    state.values[key] += 1;
                    state.values[key]
                }
            });
        }
        let Some((seen, client, number)) = &step.seen else { return (true, state) };
        let is_next = state.last_steps[*client] + 1 == *number;
        state.last_steps[*client] = *number;
        (is_next && *seen == results, state)
    }
}

/// A step as it is sent. The last of its replies has the results.
struct Sent {
    accesses: Vec<Access>,
    commands: Vec<Vec<String>>,
}

impl Sent {
    fn plain(access: Access) -> Self {
        Self { accesses: vec![access], commands: vec![access.words()] }
    }

    fn transaction(accesses: Vec<Access>) -> Self {
        let mut commands = vec![vec!["MULTI".to_owned()]];
        commands.extend(accesses.iter().map(|access| access.words()));
        commands.push(vec!["EXEC".to_owned()]);
        Self { accesses, commands }
    }

    /// A script that makes these accesses, and ends with a write.
    fn decision(mut accesses: Vec<Access>, key: usize) -> Self {
        accesses.push(Access::Increment(key));
        let calls: Vec<_> = accesses.iter().map(|it| format!("redis.call('{}')", it.words().join("', '"))).collect();
        Self { accesses, commands: vec![vec!["EVAL".into(), format!("return {{{}}}", calls.join(", ")), "0".into()]] }
    }

    fn read_of_all() -> Self {
        let command = ["MGET"].iter().chain(&KEYS).map(|word| (*word).to_owned()).collect();
        Self { accesses: (0..KEYS.len()).map(Access::Get).collect(), commands: vec![command] }
    }

    /// Reads one key, outlasts the timeout, and then reads it again and writes another.
    fn long_script() -> Self {
        let wait = lua_that_runs_for(Duration::from_millis(2_500));
        let script = format!(
            "local first = redis.call('GET', KEYS[1]) {wait} return {{first, redis.call('GET', KEYS[1]), redis.call('INCR', KEYS[2])}}"
        );
        let command = vec!["EVAL".into(), script, "2".into(), KEYS[0].into(), KEYS[1].into()];
        Self { accesses: vec![Access::Get(0), Access::Get(0), Access::Increment(1)], commands: vec![command] }
    }
}

/// Returns the numbers in a reply, or `None` if it has an error.
fn numbers_in(reply: &Value) -> Option<Vec<i64>> {
    let items = if reply.kind() == '*' { reply.items() } else { std::slice::from_ref(reply) };
    let number = |item: &Value| match item.text().as_str() {
        "OK" | "(nil)" => Some(0),
        text => text.parse().ok(),
    };
    items.iter().map(number).collect()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Workload {
    Mixed,
    Decisions,
}

struct Recorder {
    began: Instant,
    addresses: [String; 3],
    next_value: AtomicI64,
    steps: AtomicUsize,
    errors: AtomicUsize,
    wants_script: AtomicBool,
    workload: Workload,
    is_over: AtomicBool,
}

impl Recorder {
    fn now(&self) -> i64 {
        self.began.elapsed().as_nanos() as i64
    }

    fn random_access(&self, random: &mut fastrand::Rng) -> Access {
        let key = random.usize(..KEYS.len());
        match random.u8(..5) {
            0 | 1 => Access::Get(key),
            // Each value is unique, also after many increments.
            2 | 3 => Access::Set(key, self.next_value.fetch_add(1_000, Relaxed)),
            _ => Access::Increment(key),
        }
    }

    fn random_pipeline(&self, random: &mut fastrand::Rng) -> Vec<Sent> {
        let mut pipeline = Vec::new();
        for _ in 0..random.usize(1..=3) {
            pipeline.push(match random.u8(..6) {
                _ if self.workload == Workload::Decisions => {
                    Sent::decision((0..2).map(|_| self.random_access(random)).collect(), random.usize(..KEYS.len()))
                }
                0 => Sent::transaction((0..3).map(|_| self.random_access(random)).collect()),
                1 => Sent::read_of_all(),
                _ => Sent::plain(self.random_access(random)),
            });
        }
        if self.wants_script.swap(false, Relaxed) {
            pipeline.insert(pipeline.len() / 2, Sent::long_script());
        }
        pipeline
    }

    fn run_client(&self, id: usize) -> Vec<Operation<OneRedis>> {
        let mut random = fastrand::Rng::with_seed(id as u64);
        let mut history = Vec::new();
        let mut number = 0;
        let mut connection = None;
        while !self.is_over.load(Relaxed) {
            std::thread::sleep(Duration::from_millis(random.u64(..10)));
            if connection.is_none() {
                connection = Client::try_connect(&self.addresses[id % 3]).ok();
            }
            let Some(client) = &mut connection else { continue };
            let pipeline = self.random_pipeline(&mut random);
            let bytes: Vec<u8> = pipeline.iter().flat_map(|sent| &sent.commands).flat_map(|it| request(it)).collect();
            let call_time = self.now();
            let mut is_open = client.try_send(&bytes);
            for Sent { accesses, commands } in pipeline {
                let mut reply = None;
                for _ in &commands {
                    reply = if is_open { client.try_receive().ok() } else { None };
                    is_open = reply.is_some();
                }
                let numbers = reply.as_ref().and_then(numbers_in);
                let mut return_time = self.now();
                if numbers.is_some() {
                    number += 1;
                    self.steps.fetch_add(1, Relaxed);
                } else {
                    let error = reply.map(|reply| reply.text());
                    self.errors.fetch_add(error.is_some().into(), Relaxed);
                    let only_reads = accesses.iter().all(|access| matches!(access, Access::Get(_)));
                    if only_reads || error.is_some_and(|text| text.contains("nothing was changed")) {
                        continue;
                    }
                    // It may take effect at any later time, and after the end of the history is as good as never.
                    return_time = i64::MAX;
                }
                let op = Step { accesses, seen: numbers.map(|numbers| (numbers, id, number)) };
                history.push(Operation { client_id: Some(id as u32), call_time, return_time, op, metadata: None });
            }
            if !is_open {
                connection = None;
            }
        }
        history
    }

    /// Waits until the clients have done this many more steps.
    fn await_steps(&self, count: usize) {
        let wanted = self.steps.load(Relaxed) + count;
        let deadline = Instant::now() + crate::support::TIMEOUT;
        while self.steps.load(Relaxed) < wanted {
            assert!(Instant::now() < deadline, "the clients are not served");
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// Ends the clients, also if the test fails.
struct StopOnDrop<'r>(&'r Recorder);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Relaxed);
    }
}

/// Records the clients' history during some events. Returns the verdict, and the number of error replies.
fn judge(
    workload: Workload,
    cluster: &mut Restartable,
    events: impl FnOnce(&mut Restartable, &Recorder),
) -> (CheckResult, usize) {
    let recorder = Recorder {
        began: Instant::now(),
        addresses: cluster.addresses(),
        next_value: AtomicI64::new(1_000),
        steps: AtomicUsize::new(0),
        errors: AtomicUsize::new(0),
        wants_script: AtomicBool::new(false),
        workload,
        is_over: AtomicBool::new(false),
    };
    let history: Vec<_> = std::thread::scope(|scope| {
        let recorder = &recorder;
        let stop = StopOnDrop(recorder);
        let clients: Vec<_> = (0..CLIENTS).map(|id| scope.spawn(move || recorder.run_client(id))).collect();
        recorder.await_steps(200);
        events(cluster, recorder);
        recorder.await_steps(200);
        drop(stop);
        clients.into_iter().flat_map(|client| client.join().expect("a client records its history")).collect()
    });
    (check_operations_timeout(&history, CHECK_TIME), recorder.errors.into_inner())
}

#[test]
#[ignore = "long: records a history"]
fn history_of_a_healthy_cluster_is_linearizable() {
    let (verdict, _) = judge(Workload::Mixed, &mut Restartable::start(FLAGS), |_, clients| clients.await_steps(5_000));
    assert_eq!(verdict, CheckResult::Ok);
}

#[test]
#[ignore = "long: records a history"]
fn history_beside_long_scripts_is_linearizable_and_has_no_error() {
    let outcome = judge(Workload::Mixed, &mut Restartable::start(FLAGS), |_, clients| {
        for _ in 0..4 {
            clients.wants_script.store(true, Relaxed);
            clients.await_steps(500);
        }
        assert!(!clients.wants_script.load(Relaxed));
    });
    assert_eq!(outcome, (CheckResult::Ok, 0));
}

#[test]
#[ignore = "long: records a history"]
fn history_through_a_rolling_restart_is_linearizable() {
    let (verdict, _) = judge(Workload::Mixed, &mut Restartable::start(FLAGS), |cluster, clients| {
        for at in 0..3 {
            cluster.restart(at);
            clients.await_steps(300);
        }
    });
    assert_eq!(verdict, CheckResult::Ok);
}

#[test]
#[ignore = "long: records a history"]
fn history_of_decisions_is_linearizable_through_netsplits_pauses_and_kills() {
    let (verdict, _) = judge(Workload::Decisions, &mut Restartable::start(&[]), |cluster, clients| {
        for (at, name) in ["a", "b", "c"].into_iter().enumerate() {
            assert_eq!(cluster.nodes[at].client().call(&["DOT.FAULT", "CUT", name]), "OK");
            clients.await_steps(300);
            cluster.nodes.iter().for_each(|node| _ = node.client().run("DOT.FAULT HEAL"));
            clients.await_steps(300);
            cluster.freeze(at, Duration::from_secs(1));
            clients.await_steps(300);
            cluster.nodes[at].kill();
            clients.await_steps(100);
            cluster.resume(at);
        }
    });
    assert_eq!(verdict, CheckResult::Ok);
}

#[test]
#[ignore = "long: records a history"]
fn history_of_decisions_is_linearizable_through_silent_and_one_way_cuts() {
    let (mut cluster, links) = Restartable::with_links(&[]);
    let [a, b, c] = cluster.by_rank();
    let cuts: [&[(usize, usize)]; 5] =
        [&[(a, b), (a, c), (b, a), (c, a)], &[(a, b), (a, c)], &[(b, a), (c, a)], &[(a, b)], &[(a, b), (b, a)]];
    let (verdict, _) = judge(Workload::Decisions, &mut cluster, |_, clients| {
        for cut in cuts {
            links.silence(cut);
            std::thread::sleep(Duration::from_millis(1_500));
            links.silence(&[]);
            clients.await_steps(300);
        }
    });
    assert_eq!(verdict, CheckResult::Ok);
}

/// Here both sides of a netsplit decide, so a checker that accepts this history would accept any.
#[test]
#[ignore = "long: records a history"]
fn history_of_a_netsplit_is_not_linearizable_without_a_conditional_quorum() {
    let mut cluster = Restartable::start(&["--conditional-quorum", "0"]);
    assert_eq!(cluster.nodes[0].client().run("DOT.FAULT CUT a"), "OK");
    cluster.nodes[0].client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 1);
    cluster.nodes[1].client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 2);
    let (verdict, _) = judge(Workload::Decisions, &mut cluster, |_, clients| clients.await_steps(500));
    assert_eq!(verdict, CheckResult::Illegal);
}
