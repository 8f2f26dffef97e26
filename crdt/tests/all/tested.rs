//! An ordinary struct under the harness of `laws`, and the same struct under `crdt::laws::check`.

use std::cell::Cell;
use std::collections::BTreeSet;

use causal::Actor;
use crdt::laws::{Arbitrary, Gen, Mode, Site, Specified, Tested, Typed, Visible, find};
use crdt::{ActorId, AwSet, Crdt, Edit, Error, Unknown};
use laws::{History, Rng, Spec};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    None,
    /// Tagging does not add a tag again that is there, so a concurrent deletion of the tag wins.
    ReliesOnTag,
    KeepsUses,
}

thread_local!(static BUG: Cell<Bug> = const { Cell::new(Bug::None) });

/// Tags, and their uses on notes. A use keeps its tag.
#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Tags<A: Actor + Default> {
    tags: AwSet<A, u8>,
    uses: AwSet<A, (u8, u8)>,
    unknown: Unknown<A>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Create(u8),
    Delete(u8),
    Use(u8, u8),
    Unuse(u8, u8),
}

type Value = (BTreeSet<u8>, BTreeSet<(u8, u8)>);

fn command([kind, tag, note]: [u8; 3]) -> Command {
    let (tag, note) = (tag % 3, note % 3);
    [Command::Create(tag), Command::Delete(tag), Command::Use(tag, note), Command::Unuse(tag, note)]
        [usize::from(kind % 4)]
}

fn execute<A: Actor + Default>(edit: &mut Edit<'_, Tags<A>>, command: Command) -> Result<(), Error<A>> {
    match command {
        Command::Create(tag) => edit.tags().add(tag),
        Command::Use(tag, note) => {
            if BUG.get() != Bug::ReliesOnTag || !edit.tags().contains(tag) {
                edit.tags().add(tag)?;
            }
            edit.uses().add((tag, note))
        }
        Command::Unuse(tag, note) => edit.uses().remove((tag, note)),
        Command::Delete(tag) => {
            for note in 0..if BUG.get() == Bug::KeepsUses { 2 } else { 3 } {
                edit.uses().remove((tag, note))?;
            }
            edit.tags().remove(tag)
        }
    }
}

fn value<A: Actor + Default>(state: &Tags<A>) -> Value {
    (state.tags.iter().copied().collect(), state.uses.iter().copied().collect())
}

/// Each command comes with those that have seen it.
fn expected(commands: impl Iterator<Item = (Command, Vec<Command>)>) -> Value {
    let mut value = Value::default();
    for (command, later) in commands {
        let (Command::Create(tag) | Command::Use(tag, _)) = command else { continue };
        if later.contains(&Command::Delete(tag)) {
            continue;
        }
        value.0.insert(tag);
        if let Command::Use(_, note) = command
            && !later.contains(&Command::Unuse(tag, note))
        {
            value.1.insert((tag, note));
        }
    }
    value
}

#[derive(Default)]
struct Tagging;

impl Spec for Tagging {
    type Command = Command;
    type Value = Value;
    const NAME: &'static str = "tagging";

    fn generate(&self, random: &mut Rng) -> Command {
        command([(); 3].map(|()| random.u8(..)))
    }

    fn check(&self, history: &History<'_, Self>, value: &Value) -> Result<(), String> {
        let later = |edit| history.iter().filter(|it| it.saw(edit)).map(|it| it.command).collect();
        laws::spec::expect(value, &expected(history.iter().map(|edit| (edit.command, later(edit)))))
    }
}

impl Tested for Tags<ActorId> {
    type Spec = Tagging;

    fn edit(edit: &mut Edit<'_, Self>, command: &Command) -> Result<(), Error<ActorId>> {
        execute(edit, *command)
    }

    fn read(&self) -> Value {
        value(self)
    }
}

impl Arbitrary for Command {
    fn arbitrary(generator: &mut Gen) -> Self {
        command([(); 3].map(|()| u8::arbitrary(generator)))
    }
}

impl Specified for Tags<Site> {
    type Command = Command;
    type Value = Value;

    fn run(edit: &mut Edit<'_, Self>, command: &Command) -> Result<(), Error<Site>> {
        execute(edit, *command)
    }

    fn read(&self) -> Value {
        value(self)
    }

    fn spec(visible: &Visible<'_, Command>) -> Option<Value> {
        let later = |id| visible.iter().filter(|it| it.past.contains(id)).map(|it| it.command).collect();
        Some(expected(visible.iter().map(|event| (event.command, later(&event.id)))))
    }
}

#[test]
#[ignore = "long: many steps"]
fn correct_struct_passes_with_crashes_and_the_checks_of_its_state() {
    laws::check::<Tags<ActorId>>().runs(crate::RUNS).run();
    crdt::laws::check::<Typed<Tags<Site>>>(Mode::Crashes, crate::RUNS);
}

#[test]
fn all_entry_points_find_bugs_that_need_several_different_commands() {
    for bug in [Bug::ReliesOnTag, Bug::KeepsUses] {
        BUG.set(bug);
        for check in [laws::check::<Tags<ActorId>>(), Tags::<ActorId>::laws()] {
            assert!(matches!(check.try_run(), Err(laws::Error::Failed(_))), "{bug:?}");
        }
        assert!(find::<Typed<Tags<Site>>>(Mode::Causal, 1_000).is_some_and(|it| it.steps.len() <= 8), "{bug:?}");
    }
}
