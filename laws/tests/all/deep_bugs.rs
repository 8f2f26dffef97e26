//! Bugs that show only after many edits, or with edge values. Even the narrowest check finds and shrinks each.

use laws::spec::{self, CounterCommand, ListCommand, RegisterCommand};
use laws::{Check, Delivery, Error, Failure, Replica};

fn failure_of<R: Replica>(check: Check<R>) -> Failure {
    match check.try_run() {
        Err(Error::Failed(failure)) => *failure,
        other => panic!("{other:?}"),
    }
}

/// A counter whose total wraps around at `LIMIT`.
struct Total<const LIMIT: i64>(i64);

impl<const LIMIT: i64> Replica for Total<LIMIT> {
    type Spec = spec::GrowOnlyCounter;
    type Update = i64;

    fn new(_: u8) -> Self {
        Self(0)
    }

    fn edit(&mut self, command: &CounterCommand) -> i64 {
        self.0 += command.add;
        command.add
    }

    fn read(&self) -> i64 {
        self.0 % LIMIT
    }
}

#[test]
fn total_that_overflows_8_or_16_bits_is_found_in_few_steps() {
    fn steps<const LIMIT: i64>() -> usize {
        failure_of(Check::<Total<LIMIT>>::new().updates(Delivery::ExactlyOnce, |it, add| it.0 += add))
            .diagram
            .rows
            .len()
    }
    assert!(steps::<256>() <= 3 && steps::<65_536>() <= 3);
}

/// A last-writer-wins register whose Lamport time starts at `START` and wraps around at `LIMIT`, and may compare as text.
struct Register<const START: u64, const LIMIT: u64, const IS_TEXT: bool> {
    id: u8,
    last: Option<(u64, u8, u32)>,
}

impl<const START: u64, const LIMIT: u64, const IS_TEXT: bool> Register<START, LIMIT, IS_TEXT> {
    fn apply(&mut self, write: &(u64, u8, u32)) {
        let key =
            |(time, id, _): (u64, u8, u32)| if IS_TEXT { format!("{time}.{id}") } else { format!("{time:09}.{id}") };
        self.last = self.last.into_iter().chain([*write]).max_by_key(|write| key(*write));
    }

    fn check() -> Check<Self> {
        Check::new().updates(Delivery::AnyOrder, Self::apply)
    }
}

impl<const START: u64, const LIMIT: u64, const IS_TEXT: bool> Replica for Register<START, LIMIT, IS_TEXT> {
    type Spec = spec::LwwRegister;
    type Update = (u64, u8, u32);

    fn new(id: u8) -> Self {
        Self { id, last: None }
    }

    fn edit(&mut self, command: &RegisterCommand) -> Self::Update {
        let write = (self.last.map_or(START, |last| last.0 + 1) % LIMIT, self.id, command.write);
        self.apply(&write);
        write
    }

    fn read(&self) -> Option<u32> {
        self.last.map(|last| last.2)
    }
}

#[test]
fn time_that_compares_as_text_is_found_after_twenty_edits_and_after_ninety() {
    assert_eq!(failure_of(Register::<80, 1_000, true>::check()).diagram.rows.len(), 21);
    assert!(failure_of(Register::<10, 1_000, true>::check()).diagram.rows.len() < 130);
}

#[test]
#[ignore = "long: many steps"]
fn time_that_overflows_a_byte_is_found_and_replays_and_its_table_is_short() {
    Register::<0, 1_000, false>::check().run();
    let failure = failure_of(Register::<0, 256, false>::check());
    assert!((257..320).contains(&failure.diagram.rows.len()) && failure.to_string().lines().count() < 30, "{failure}");
    assert!(std::panic::catch_unwind(|| Register::<0, 256, false>::check().replay(&failure.saved)).is_err());
}

/// A text of one writer, which takes its indexes for bytes.
#[derive(Clone)]
struct Text(u8, usize, String);

impl Replica for Text {
    type Spec = spec::List;
    type Update = ();

    fn new(id: u8) -> Self {
        Self(id, 0, String::new())
    }

    fn accepts(&self, _: &ListCommand) -> bool {
        self.0 == 0
    }

    fn edit(&mut self, command: &ListCommand) {
        self.1 += 1;
        match *command {
            ListCommand::Insert(index, character) => self.2.insert(index, character),
            ListCommand::Remove(index) => drop(self.2.remove(index)),
            _ => unreachable!(),
        }
    }

    fn read(&self) -> Vec<char> {
        self.2.chars().collect()
    }
}

#[test]
fn index_in_bytes_is_found_with_two_characters() {
    let merge = |ours: &mut Text, theirs: &Text| {
        if theirs.1 > ours.1 {
            (ours.1, ours.2) = (theirs.1, theirs.2.clone());
        }
    };
    // These runs are all short, so only an edge value has a character outside of ASCII.
    let failure = failure_of(Check::new().states(merge).seed(13).runs(20));
    assert!(failure.diagram.rows.len() == 2 && failure.diagram.headline.contains("boundary"), "{failure}");
}
