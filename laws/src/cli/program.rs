//! [`Program`], which tests a type in any language through JSON lines. PROTOCOL.md specifies them.

use std::convert::Infallible;
use std::ffi::OsString;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::cli::child::{Child, excerpt};
use crate::diagram::name;
use crate::search::Error;
use crate::settings::{Assumption, Settings};
use crate::spec::Spec;
use crate::subject::{Abilities, Delivery, Fault, Subject};

/// The operations that a program may list, besides `new`, `edit` and `read`.
const OPTIONAL: [&str; 12] =
    ["apply", "state", "merge", "save", "load", "compact", "undo", "size", SET_CLOCK, JOIN, REPORT, COLLECT];
const REPORT: &str = "gc_report";
const COLLECT: &str = "collect_garbage";
const JOIN: &str = "join_updates";
const SET_CLOCK: &str = "set_wall_clock";

#[derive(Deserialize)]
struct Hello {
    ops: Vec<String>,
    delivery: Option<Delivery>,
    replicas: Option<usize>,
    assumes: Option<Vec<Assumption>>,
}

impl Hello {
    fn settings(&self) -> Settings {
        // A program for release 0.6.0 lists no assumptions, and was promised them all.
        let mut settings = if self.assumes.is_some() { Settings::STRONGEST } else { Settings::NARROWEST };
        for assumption in self.assumes.iter().flatten() {
            settings.assume(*assumption);
        }
        settings.replicas = self.replicas.unwrap_or(settings.replicas);
        settings
    }

    fn abilities(&self) -> Result<Abilities, String> {
        let has = |op: &str| self.ops.iter().any(|it| it == op);
        if let Some(other) = self
            .ops
            .iter()
            .find(|op| !OPTIONAL.contains(&op.as_str()) && !["new", "edit", "read"].contains(&op.as_str()))
        {
            return Err(format!("the program lists the operation {other:?}, which is none of {}", OPTIONAL.join(", ")));
        }
        if let Some([one, other]) = [["state", "merge"], ["save", "load"], [REPORT, COLLECT]]
            .into_iter()
            .find(|[one, other]| has(one) != has(other))
        {
            return Err(format!("the program must have both `{one}` and `{other}`, or neither"));
        }
        let delivery = if has("apply") { self.delivery.or(Some(Delivery::AnyOrder)) } else { None };
        Ok(Abilities {
            delivery,
            merges: has("merge"),
            saves: has("save"),
            compacts: has("compact"),
            undoes: has("undo"),
            measures: has("size"),
            crashes: false,
            collects: has(COLLECT),
        })
    }
}

/// A line from the program. Results stay text, so that they come back to it exactly as it wrote them.
type Answer = std::collections::BTreeMap<String, Box<RawValue>>;

/// A program that holds the replicas of a type. It is started again after it has failed, and ended on drop.
#[derive(Debug)]
pub(super) struct Program {
    command: Vec<OsString>,
    timeout: Duration,
    child: Child,
    abilities: Abilities,
    has_clock: bool,
    joins: bool,
    /// The strongest settings that it allows.
    pub(super) settings: Settings,
    /// The last report of each replica.
    reports: Vec<Box<RawValue>>,
}

impl Program {
    /// Starts a program with its arguments, and asks what it can do. It has `timeout` for each answer, and at least ten
    /// seconds for the first.
    ///
    /// # Errors
    /// [`Error::Unusable`] if it cannot be started, or does not answer as the protocol says.
    pub(super) fn start(command: Vec<OsString>, timeout: Duration) -> Result<Self, Error> {
        let child = Child::start(&command).map_err(Error::Unusable)?;
        let mut program = Self {
            command,
            timeout,
            child,
            abilities: Abilities::default(),
            has_clock: false,
            joins: false,
            settings: Settings::STRONGEST,
            reports: Vec::new(),
        };
        match program.learn_abilities() {
            Ok(()) => Ok(program),
            Err(why) => Err(Error::Unusable(format!("{why}\n{}", program.child.log()).trim_end().to_owned())),
        }
    }

    fn learn_abilities(&mut self) -> Result<(), String> {
        let hello = self.greet().map_err(|fault| fault.message().to_owned())?;
        self.abilities = hello.abilities()?;
        self.has_clock = hello.ops.iter().any(|op| op == SET_CLOCK);
        self.joins = hello.ops.iter().any(|op| op == JOIN);
        self.settings = hello.settings();
        Ok(())
    }

    fn greet(&mut self) -> Result<Hello, Fault> {
        let timeout = self.timeout.max(Duration::from_secs(10));
        let answer = self.exchange(r#"{"op":"hello","replica":null,"args":[1]}"#, timeout)?;
        self.decode("hello", answer.as_deref().unwrap_or(RawValue::NULL))
    }

    /// Sends a request, and returns the result, or `None` if the program rejects it.
    fn exchange(&mut self, request: &str, timeout: Duration) -> Result<Option<Box<RawValue>>, Fault> {
        let line = self.child.ask(request, timeout)?;
        let mut answer: Answer = serde_json::from_str(&line).unwrap_or_default();
        let mut member = |name| answer.remove(name);
        match (member("error").filter(|it| it.get() != "null"), member("rejected").is_some_and(|it| it.get() == "true"), member("result")) {
            (Some(error), ..) => Err(Fault::Violation(format!("the program reports an error: {}", excerpt(error.get())))),
            (None, true, _) => Ok(None),
            (None, false, Some(result)) => Ok(Some(result)),
            (None, false, None) => Err(self.child.give_up(format!(
                "the program printed `{}` in answer to {}; expected one line such as {{\"result\": null}}, and logs on standard error",
                excerpt(&line),
                excerpt(request)
            ))),
        }
    }

    fn ask(&mut self, op: &str, at: usize, arguments: &[impl Serialize]) -> Result<Option<Box<RawValue>>, Fault> {
        let args = serde_json::to_string(arguments).map_err(|why| Fault::Broken(why.to_string()))?;
        self.exchange(&format!(r#"{{"op":"{op}","replica":{at},"args":{args}}}"#), self.timeout)
    }

    /// Like [`Self::ask`], for an operation that cannot be rejected.
    fn call(&mut self, op: &str, at: usize, arguments: &[&RawValue]) -> Result<Box<RawValue>, Fault> {
        self.ask(op, at, arguments)?
            .ok_or_else(|| self.child.give_up(format!("the program rejects `{op}`, and may reject only `edit`")))
    }

    /// Decodes a result. A program with a wrong one is ended, because its answers may be out of step.
    fn decode<T: DeserializeOwned>(&mut self, op: &str, result: &RawValue) -> Result<T, Fault> {
        let wrong = |why| self.child.give_up(format!("the result of `{op}` is {}: {why}", excerpt(result.get())));
        serde_json::from_str(result.get()).and_then(serde_json::from_value).map_err(wrong)
    }
}

/// Returns the total length of the arrays in a value.
fn listed(value: &Value) -> usize {
    match value {
        Value::Array(all) => all.len() + all.iter().map(listed).sum::<usize>(),
        Value::Object(all) => all.values().map(listed).sum(),
        _ => 0,
    }
}

impl<S: Spec> Subject<S> for Program {
    type Update = Box<RawValue>;
    type State = Box<RawValue>;
    type Backup = Infallible;

    fn abilities(&self) -> Abilities {
        self.abilities
    }

    fn has_clock(&self) -> bool {
        self.has_clock
    }

    fn joins(&self) -> bool {
        self.joins
    }

    fn join(&mut self, at: usize, first: &Self::Update, second: &Self::Update) -> Result<Self::Update, Fault> {
        self.call(JOIN, at, &[first, second])
    }

    fn set_clock(&mut self, at: usize, time: u64) -> Result<(), Fault> {
        let time = serde_json::value::to_raw_value(&time).map_err(|why| Fault::Broken(why.to_string()))?;
        self.call(SET_CLOCK, at, &[&time]).map(drop)
    }

    fn reset(&mut self, replicas: usize) -> Result<(), Fault> {
        if self.child.has_ended() {
            self.child = Child::start(&self.command).map_err(Fault::Broken)?;
            self.greet()?;
        }
        self.child.clear_log();
        self.reports.clear();
        for at in 0..replicas {
            self.call("new", at, &[])?;
            if self.abilities.collects {
                let report = self.call(REPORT, at, &[])?;
                self.reports.push(report);
            }
        }
        Ok(())
    }

    fn edit(&mut self, at: usize, command: &S::Command) -> Result<Option<Self::Update>, Fault> {
        self.ask("edit", at, &[command])
    }

    fn read(&mut self, at: usize) -> Result<S::Value, Fault> {
        let result = self.call("read", at, &[])?;
        let (given, value): (Value, S::Value) = (self.decode("read", &result)?, self.decode("read", &result)?);
        if serde_json::to_value(&value).is_ok_and(|decoded| listed(&decoded) < listed(&given)) {
            return Err(Fault::Violation(format!("{} reads {given}, but a set has each element once", name(at))));
        }
        Ok(value)
    }

    fn apply(&mut self, at: usize, update: &Self::Update) -> Result<(), Fault> {
        self.call("apply", at, &[update]).map(drop)
    }

    fn state(&mut self, at: usize) -> Result<Self::State, Fault> {
        self.call("state", at, &[])
    }

    fn merge(&mut self, at: usize, state: &Self::State) -> Result<(), Fault> {
        self.call("merge", at, &[state]).map(drop)
    }

    fn reload(&mut self, at: usize) -> Result<(), Fault> {
        let saved = self.call("save", at, &[])?;
        self.call("new", at, &[])?;
        self.call("load", at, &[&saved]).map(drop)
    }

    fn compact(&mut self, at: usize) -> Result<(), Fault> {
        self.call("compact", at, &[]).map(drop)
    }

    fn report(&mut self, at: usize) -> Result<(), Fault> {
        self.reports[at] = self.call(REPORT, at, &[])?;
        Ok(())
    }

    fn collect(&mut self, at: usize) -> Result<(), Fault> {
        let reports = self.reports.clone();
        self.call(COLLECT, at, &Vec::from_iter(reports.iter().map(Box::as_ref))).map(drop)
    }

    fn back_up(&mut self, _at: usize) -> Result<Infallible, Fault> {
        unreachable!("a program gets no crashes")
    }

    fn restore(&mut self, _at: usize, _incarnation: u8, backup: &Infallible) -> Result<(), Fault> {
        match *backup {}
    }

    fn undo(&mut self, at: usize) -> Result<Option<Self::Update>, Fault> {
        Ok(Some(self.call("undo", at, &[])?).filter(|update| update.get() != "null"))
    }

    fn size(&mut self, at: usize) -> Result<u64, Fault> {
        self.call("size", at, &[]).and_then(|size| self.decode("size", &size))
    }

    fn log(&mut self) -> String {
        self.child.log()
    }
}
