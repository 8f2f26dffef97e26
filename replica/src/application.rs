//! Custom applications on the replication layer: commands become operations on cells, and answers become replies.
//!
//! An [`Application`] takes the place of a riak_core vnode, but holds no state and does no merging. It says which cells
//! a command reads and writes, and how to interpret the results. This crate provides placement, quorums, stand-ins,
//! handoff, anti-entropy and repair. A [`Service`] tracks the commands in flight. The owner of the
//! [`Core`](crate::Core), a server or the simulator, passes requests to it and answers back.

use std::collections::btree_map::{BTreeMap, Entry};

use crate::id::PartitionId;
use crate::operation::RequestId;
use crate::operation::{Answer, Operation, Request};
use crate::quorum::Quorum;

/// Translates an application's commands into operations on cells.
///
/// ```
/// use replica::*;
///
/// /// Tracks room membership. Entering twice has the same effect as entering once.
/// struct Presence;
///
/// enum Command {
///     Enter { room: String, who: String },
///     Who { room: String },
/// }
///
/// impl Application for Presence {
///     type Command = Command;
///     type Reply = Result<Vec<String>, Failure>;
///
///     fn begin(&self, command: &Command) -> Vec<Ask> {
///         match command {
///             Command::Enter { room, who } => {
///                 vec![Ask::key(room.as_bytes(), Operation::Write(Write::Add(vec![who.as_bytes().into()])))]
///             }
///             Command::Who { room } => vec![Ask::key(room.as_bytes(), Operation::Read(Read::All))],
///         }
///     }
///
///     fn proceed(&self, _: &Command, answers: Vec<Answer>) -> Next<Self::Reply> {
///         let mut here = Vec::new();
///         for answer in answers {
///             match answer {
///                 Answer::Failed(why) => return Next::Reply(Err(why)),
///                 Answer::Found(found) => here.extend(found.cells.into_iter().filter_map(|(cell, state)| {
///                     (!state.live.is_empty()).then(|| String::from_utf8_lossy(&cell.name).into_owned())
///                 })),
///                 _ => {}
///             }
///         }
///         Next::Reply(Ok(here))
///     }
/// }
///
/// let mut service = Service::new(Presence, PartitionId::of_key);
/// let step = service.command(1, Command::Enter { room: "attic".into(), who: "ada".into() }, Quorum::default());
/// let Step::Ask(requests) = step else { panic!("it has something to ask") };
/// let (id, request) = &requests[0]; // for a core: Event::Client(id, request)
/// assert_eq!(request.key, b"attic");
/// let done = service.answered(*id, Answer::Written(Written::default()));
/// assert!(matches!(done, Step::Done(1, Ok(_))));
/// ```
pub trait Application {
    /// The type of a client's command.
    type Command;
    /// The type of the reply.
    type Reply;

    /// Returns the first operations of a command. They are issued concurrently.
    fn begin(&self, command: &Self::Command) -> Vec<Ask>;

    /// Handles the answers, given in request order, by replying or by issuing more operations.
    fn proceed(&self, command: &Self::Command, answers: Vec<Answer>) -> Next<Self::Reply>;
}

impl<A: Application> Application for &A {
    type Command = A::Command;
    type Reply = A::Reply;

    fn begin(&self, command: &A::Command) -> Vec<Ask> {
        (**self).begin(command)
    }

    fn proceed(&self, command: &A::Command, answers: Vec<Answer>) -> Next<A::Reply> {
        (**self).proceed(command, answers)
    }
}

/// An operation and its target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// An operation on one key.
    Key(Vec<u8>, Operation),
    /// An operation on every partition, once each (a coverage query): [`Operation::Scan`], [`Operation::Count`].
    Everywhere(Operation),
    /// An operation on one partition, for example to get its next page.
    Partition(PartitionId, Operation),
}

impl Ask {
    /// Creates an operation on one key.
    pub fn key(key: impl Into<Vec<u8>>, operation: Operation) -> Self {
        Ask::Key(key.into(), operation)
    }
}

/// The next step of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next<R> {
    /// The command is complete.
    Reply(R),
    /// The command needs more operations.
    Ask(Vec<Ask>),
}

/// An action that a [`Service`] requires of its caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<R> {
    /// Pass these requests to the core, and their answers to [`Service::answered`].
    Ask(Vec<(RequestId, Request)>),
    /// The command with this number is complete.
    Done(u64, R),
    /// Nothing to do: more answers are pending, or the answer belongs to no command.
    Wait,
}

/// A state machine that tracks an application's in-flight commands.
#[derive(Debug)]
pub struct Service<A: Application> {
    application: A,
    partition_of: fn(&[u8]) -> PartitionId,
    commands_in_flight: BTreeMap<u64, InFlightCommand<A::Command>>,
    /// For each pending request, the number of its command and the index of its answer.
    request_origins: BTreeMap<RequestId, (u64, usize)>,
    next_request_id: u64,
}

#[derive(Debug)]
struct InFlightCommand<C> {
    command: C,
    quorum: Quorum,
    /// The answers of the current round, in request order.
    answers: Vec<Option<Answer>>,
    missing_answers: usize,
}

impl<A: Application> Service<A> {
    /// Creates a service that maps keys to partitions with `partition_of`, such as [`PartitionId::of_key`].
    pub fn new(application: A, partition_of: fn(&[u8]) -> PartitionId) -> Self {
        Self {
            application,
            partition_of,
            commands_in_flight: BTreeMap::new(),
            request_origins: BTreeMap::new(),
            next_request_id: 0,
        }
    }

    /// Starts a command under a number that the caller chooses. An in-flight command with that number is cancelled.
    pub fn command(&mut self, number: u64, command: A::Command, quorum: Quorum) -> Step<A::Reply> {
        self.forget(number);
        let asks = self.application.begin(&command);
        self.issue(number, InFlightCommand { command, quorum, answers: Vec::new(), missing_answers: 0 }, asks)
    }

    /// Cancels a command, so that answers to its requests are ignored. O(requests in flight).
    pub fn forget(&mut self, number: u64) {
        if self.commands_in_flight.remove(&number).is_some() {
            self.request_origins.retain(|_, (of, _)| *of != number);
        }
    }

    /// Handles an answer from the core.
    pub fn answered(&mut self, id: RequestId, answer: Answer) -> Step<A::Reply> {
        let Some((number, index)) = self.request_origins.remove(&id) else { return Step::Wait };
        let Entry::Occupied(mut command) = self.commands_in_flight.entry(number) else {
            unreachable!("the command of a pending request is in flight")
        };
        let in_flight = command.get_mut();
        debug_assert!(in_flight.answers[index].is_none(), "a request is answered once");
        in_flight.answers[index] = Some(answer);
        in_flight.missing_answers -= 1;
        if in_flight.missing_answers > 0 {
            return Step::Wait;
        }
        let done = command.remove();
        self.advance(number, done)
    }

    fn advance(&mut self, number: u64, mut done: InFlightCommand<A::Command>) -> Step<A::Reply> {
        let answers = std::mem::take(&mut done.answers).into_iter().flatten().collect();
        match self.application.proceed(&done.command, answers) {
            Next::Reply(reply) => Step::Done(number, reply),
            Next::Ask(asks) => self.issue(number, done, asks),
        }
    }

    fn issue(&mut self, number: u64, mut in_flight: InFlightCommand<A::Command>, asks: Vec<Ask>) -> Step<A::Reply> {
        let quorum = in_flight.quorum;
        let mut requests = Vec::new();
        for ask in asks {
            let partitions: Vec<(PartitionId, Vec<u8>)> = match &ask {
                Ask::Key(key, _) => vec![((self.partition_of)(key), key.clone())],
                Ask::Everywhere(_) => PartitionId::all().map(|partition| (partition, Vec::new())).collect(),
                Ask::Partition(partition, _) => vec![(*partition, Vec::new())],
            };
            let (Ask::Key(_, operation) | Ask::Everywhere(operation) | Ask::Partition(_, operation)) = ask;
            for (partition, key) in partitions {
                self.next_request_id += 1;
                let id = RequestId(self.next_request_id);
                self.request_origins.insert(id, (number, requests.len()));
                requests.push((id, Request { quorum, ..Request::new(partition, key, operation.clone()) }));
            }
        }
        if requests.is_empty() {
            return self.advance(number, in_flight);
        }
        in_flight.missing_answers = requests.len();
        in_flight.answers = vec![None; requests.len()];
        self.commands_in_flight.insert(number, in_flight);
        Step::Ask(requests)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::{Application, Ask, Next, Service, Step};
    use crate::id::PartitionId;
    use crate::model::place::CellKind;
    use crate::operation::{Answer, Operation};
    use crate::quorum::Quorum;
    use crate::record::KeyHash;

    /// Counts the keys by looking at each.
    struct Listing;

    /// The key count so far, and the partitions queried last.
    #[derive(Default)]
    struct ListingProgress {
        key_count: Cell<usize>,
        queried_partitions: Cell<Vec<PartitionId>>,
    }

    fn page(from: u64) -> Operation {
        Operation::Scan { from: KeyHash(from), count_keys: 2, conflicts_only: false }
    }

    impl Application for Listing {
        type Command = ListingProgress;
        type Reply = usize;

        fn begin(&self, progress: &ListingProgress) -> Vec<Ask> {
            progress.queried_partitions.set(PartitionId::all().collect());
            vec![Ask::Everywhere(page(0))]
        }

        fn proceed(&self, progress: &ListingProgress, answers: Vec<Answer>) -> Next<usize> {
            let (mut asks, mut queried) = (Vec::new(), Vec::new());
            for (partition, answer) in progress.queried_partitions.take().into_iter().zip(answers) {
                let Answer::Page(keys, next, _) = answer else { panic!("{answer:?} is no page") };
                progress.key_count.set(progress.key_count.get() + keys.len());
                if let Some(next) = next {
                    asks.push(Ask::Partition(partition, page(next.0)));
                    queried.push(partition);
                }
            }
            progress.queried_partitions.set(queried);
            if asks.is_empty() { Next::Reply(progress.key_count.get()) } else { Next::Ask(asks) }
        }
    }

    /// If two commands share a number, answers to the first must not be taken for the second's, or index past its
    /// requests.
    #[test]
    fn command_that_reuses_a_pending_commands_id_ignores_the_replies_to_the_earlier_one() {
        let mut service = Service::new(Listing, |_| PartitionId::of_slot(0));
        let [first, second] =
            [(); 2].map(|()| match service.command(1, ListingProgress::default(), Quorum::default()) {
                Step::Ask(requests) => requests,
                other => panic!("{other:?}"),
            });
        let mut answered = |id| service.answered(id, Answer::Page(Vec::new(), None, Default::default()));
        assert!(first.iter().all(|(id, _)| matches!(answered(*id), Step::Wait)));
        let last = second.iter().map(|(id, _)| answered(*id)).last();
        assert!(matches!(last, Some(Step::Done(1, 0))));
    }

    #[test]
    fn scan_of_all_partitions_pages_each_partition_from_its_own_cursor() {
        let mut service = Service::new(Listing, |_| PartitionId::of_slot(0));
        let mut step = service.command(1, ListingProgress::default(), Quorum::default());
        let mut rounds = Vec::new();
        while let Step::Ask(requests) = step {
            rounds.push(requests.len());
            step = Step::Wait;
            for (id, request) in requests {
                let Operation::Scan { from, .. } = request.operation else { panic!("it asks for pages") };
                // The first partition has three pages, the second two, all others one that is empty.
                let pages = 3_u64.saturating_sub(request.partition.number().into());
                let keys = if pages > 1 { vec![(b"k".as_slice().into(), CellKind::Value); 2] } else { Vec::new() };
                let next = (from.0 + 1 < pages).then_some(KeyHash(from.0 + 1));
                step = service.answered(id, Answer::Page(keys, next, Default::default()));
            }
        }
        assert_eq!(rounds, [1_024, 2, 1]);
        assert!(matches!(step, Step::Done(1, 10)), "two keys on each of five pages");
    }
}
