//! One connection's pipeline of reads and increments, at an owner that does not coordinate, beside another client's increments.
//!
//! The coordinator writes, so a copy's state and its clock are both the number of increments that it has. Links keep their order,
//! but may lose a delta. Invariants: no command finds less than an earlier one of its pipeline has left, or than was acknowledged
//! before it was sent.
//!
//! Each read asks for the coordinator's clock, or several share a confirmation.
//!
//! Left out: a second coordinator, stand-ins and retries.

use std::collections::VecDeque;

use stateright::{Model, Property};

use super::{assert_fails, assert_holds};

const COMMANDS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Guard {
    /// A copy is read only if it covers the clock.
    CoversClock,
    /// The coordinator's clock counts only if it was asked for after the last request that was forwarded.
    ClockFollowsForwarded,
    /// A hedge needs nothing in flight.
    HedgesAlone,
    /// A hedge needs all that the coordinator has shown.
    HedgeHasAllShown,
    /// A confirmation needs a copy that equals the coordinator's when its report arrives.
    SummariesAreEqual,
    /// It covers only the commands that had arrived when it was asked for.
    ConfirmsEarlierCommands,
    /// It does not cover a read behind a request that was in flight then, or is newer.
    ConfirmationFollowsRequests,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Confirmation {
    /// The number of commands that had arrived.
    commands: usize,
    has_request: bool,
    /// `None` until the report has arrived.
    is_equal: Option<bool>,
}

#[derive(Clone, Copy, Debug)]
struct ReadOrder {
    without: Option<Guard>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Command {
    is_write: bool,
    acknowledged_before: u8,
    /// The number of requests that had been forwarded when it asked for the clock.
    asked_after: Option<u8>,
    clock: Option<u8>,
    found: Option<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Message {
    Query(usize),
    Forward(usize),
    Clock(usize, u8),
    Answer(usize, u8),
    Delta(u8),
    SummaryQuery,
    Summary(u8),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    coordinator: u8,
    copy: u8,
    third: u8,
    has_other_written: bool,
    commands: Vec<Command>,
    started: usize,
    forwarded: u8,
    shown: u8,
    confirmation: Option<Confirmation>,
    to_coordinator: VecDeque<Message>,
    from_coordinator: VecDeque<Message>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Submit { is_write: bool },
    OtherWrite,
    ThirdApplies,
    CoordinatorReceives,
    Receive { loses_delta: bool },
    ReadCopy,
    Forward,
    Hedge,
    Confirm,
    ReadConfirmed,
}

impl World {
    fn write(&mut self) {
        self.coordinator += 1;
        self.from_coordinator.push_back(Message::Delta(self.coordinator));
    }

    fn read_copy(&mut self) {
        self.commands[self.started].found = Some(self.copy);
        self.started += 1;
    }
}

impl ReadOrder {
    fn require(&self, guard: Guard, holds: bool) -> Option<()> {
        (holds || self.without == Some(guard)).then_some(())
    }

    fn act(&self, world: &mut World, action: Action) -> Option<()> {
        let next = world.commands.get(world.started).copied();
        match action {
            Action::Submit { .. } if world.commands.len() == COMMANDS => return None,
            Action::Submit { is_write } => {
                let mut command =
                    Command { is_write, acknowledged_before: world.copy.max(world.third), ..Command::default() };
                if !is_write {
                    command.asked_after = Some(world.forwarded);
                    world.to_coordinator.push_back(Message::Query(world.commands.len()));
                }
                world.commands.push(command);
            }
            Action::OtherWrite if std::mem::replace(&mut world.has_other_written, true) => return None,
            Action::OtherWrite => world.write(),
            Action::ThirdApplies => world.third = world.coordinator.min(world.third + 1),
            Action::CoordinatorReceives => match world.to_coordinator.pop_front()? {
                Message::Query(index) => world.from_coordinator.push_back(Message::Clock(index, world.coordinator)),
                Message::SummaryQuery => world.from_coordinator.push_back(Message::Summary(world.coordinator)),
                Message::Forward(index) => {
                    let found = world.coordinator;
                    if world.commands[index].is_write {
                        world.write();
                    }
                    world.from_coordinator.push_back(Message::Answer(index, found));
                }
                _ => unreachable!(),
            },
            Action::Receive { loses_delta } => match world.from_coordinator.pop_front()? {
                Message::Delta(number) => world.copy += u8::from(!loses_delta && number == world.copy + 1),
                Message::Clock(index, clock) => world.commands[index].clock = Some(clock),
                Message::Summary(clock) => world.confirmation.as_mut()?.is_equal = Some(world.copy == clock),
                // A write is answered only when a second owner has it.
                Message::Answer(index, found) if world.commands[index].is_write => {
                    (world.copy.max(world.third) > found).then_some(())?;
                    world.commands[index].found = Some(found);
                }
                Message::Answer(index, found) => {
                    world.commands[index].found = Some(found);
                    world.shown = found;
                }
                _ => unreachable!(),
            },
            Action::ReadCopy => {
                self.require(Guard::CoversClock, world.copy >= next?.clock?)?;
                self.require(Guard::ClockFollowsForwarded, next?.asked_after == Some(world.forwarded))?;
                world.read_copy();
            }
            Action::Forward => {
                next?;
                world.to_coordinator.push_back(Message::Forward(world.started));
                world.forwarded += 1;
                if let Some(confirmation) = &mut world.confirmation {
                    confirmation.has_request = true;
                }
                world.started += 1;
            }
            Action::Hedge => {
                next?.asked_after?;
                self.require(Guard::HedgesAlone, world.commands[..world.started].iter().all(|it| it.found.is_some()))?;
                self.require(Guard::HedgeHasAllShown, world.copy >= world.shown)?;
                self.require(Guard::CoversClock, world.copy >= world.third)?;
                world.read_copy();
            }
            Action::Confirm if next?.is_write || world.confirmation.is_some() => return None,
            Action::Confirm => {
                let has_request = world.commands[..world.started].iter().any(|it| it.found.is_none());
                world.confirmation = Some(Confirmation { commands: world.commands.len(), has_request, is_equal: None });
                world.to_coordinator.push_back(Message::SummaryQuery);
            }
            Action::ReadConfirmed if next?.is_write => return None,
            Action::ReadConfirmed => {
                let confirmation = world.confirmation?;
                self.require(Guard::SummariesAreEqual, confirmation.is_equal?)?;
                self.require(Guard::ConfirmsEarlierCommands, world.started < confirmation.commands)?;
                self.require(Guard::ConfirmationFollowsRequests, !confirmation.has_request)?;
                world.read_copy();
            }
        }
        Some(())
    }
}

const IN_ORDER: &str = "a command finds what came before it";

impl Model for ReadOrder {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, _: &World, actions: &mut Vec<Action>) {
        actions.extend([false, true].map(|is_write| Action::Submit { is_write }));
        actions.extend([false, true].map(|loses_delta| Action::Receive { loses_delta }));
        actions.extend([Action::OtherWrite, Action::ThirdApplies, Action::CoordinatorReceives]);
        actions.extend([Action::ReadCopy, Action::Forward, Action::Hedge, Action::Confirm, Action::ReadConfirmed]);
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        self.act(&mut world, action)?;
        (world != *before).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(IN_ORDER, |_, world: &World| {
                let mut left = 0;
                for command in &world.commands {
                    let Some(found) = command.found else { continue };
                    if found < left.max(command.acknowledged_before) {
                        return false;
                    }
                    left = found + u8::from(command.is_write);
                }
                true
            }),
            Property::sometimes("a copy shows a write", |_, world: &World| {
                world.forwarded == 0 && world.commands.iter().any(|command| command.found == Some(1))
            }),
        ]
    }
}

#[test]
fn pipeline_keeps_its_order_whether_reads_are_local_confirmed_forwarded_or_hedged() {
    assert!(assert_holds(ReadOrder { without: None }) > 1_000);
}

#[test]
fn order_needs_each_guard() {
    for guard in [
        Guard::CoversClock,
        Guard::ClockFollowsForwarded,
        Guard::HedgesAlone,
        Guard::HedgeHasAllShown,
        Guard::SummariesAreEqual,
        Guard::ConfirmsEarlierCommands,
        Guard::ConfirmationFollowsRequests,
    ] {
        assert_fails(ReadOrder { without: Some(guard) }, IN_ORDER);
    }
}
