//! Transactions whose keys are in several slots. Many clients send one where they only need a pipeline, as redis-py does by default.
//!
//! All that a transaction does in one partition is one atomic batch. A command whose own keys span partitions adds its requests to
//! their batches, and a batch that stores a result waits for those of its sources. This file plans the batches, and [`run`] sends them.
//!
//! A partition has a second batch only if a result comes back to it, or around a command that must run alone.

mod run;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use replica::{Answer, ByteString, Namespace, PartitionId, Request};

use crate::access::User;
use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::group::reach::unnamed_keys;
use crate::pipeline::group::stores;
use crate::pipeline::limits::check_name;
use crate::pipeline::requests::RequestOptions;
use crate::pipeline::session::Session;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::find;
use crate::pipeline::spec::route::Uses;
use crate::pipeline::spec::{Command, Handler};
use crate::pipeline::step::{Finish, Step};
use crate::pipeline::transactions::selected_database;
use crate::pipeline::via::Via;

/// The maximum number of commands whose own keys span partitions.
const MAX_SPANNING: usize = 1_024;

/// Consecutive commands on the keys of one partition.
struct Commands {
    /// The stored names of their keys.
    names: Vec<Vec<u8>>,
    /// The database after the last.
    database: Namespace,
    /// The position of each in the transaction; `None` for a `SELECT` that was added.
    positions: Vec<Option<usize>>,
    words: Vec<Vec<ByteString>>,
}

enum Item {
    Commands(Commands),
    /// A request in the current round of the command at this position.
    Request {
        position: usize,
        index: usize,
    },
}

enum Work {
    Batch(PartitionId, Vec<Item>),
    /// The command at this position, whose every round depends on the last.
    Alone(usize, Step),
}

struct Part {
    /// `None` once it has started.
    work: Option<Work>,
    /// The parts that must end first.
    after: BTreeSet<usize>,
}

/// The requests that a command has in batches.
struct Round {
    requests: Vec<Option<Request>>,
    answers: BTreeMap<usize, Answer>,
    finish: Finish,
}

impl Round {
    fn new(requests: Vec<Request>, finish: Finish) -> Self {
        Self { requests: requests.into_iter().map(Some).collect(), answers: BTreeMap::new(), finish }
    }
}

struct Plan {
    parts: Vec<Part>,
    /// The last part that uses each partition, and the last that uses all.
    last_parts: BTreeMap<PartitionId, usize>,
    last_of_all: Option<usize>,
    /// By the position of their commands.
    rounds: BTreeMap<usize, Round>,
    /// The commands whose next write has a place in a batch.
    storing: BTreeSet<usize>,
    /// The commands that can go on now.
    steps: Vec<(usize, Step)>,
    /// They run last, so that a message follows all writes.
    publishing: Vec<(usize, &'static Command, Vec<ByteString>)>,
    replies: Vec<Reply>,
    options: RequestOptions,
    user: Arc<User>,
}

/// Executes a transaction whose keys are in several slots.
///
/// # Errors
/// A reply that refuses the whole transaction; nothing was changed.
pub(crate) fn exec(commands: &[Vec<ByteString>], session: &mut Session, node: &Arc<Host>) -> Result<Step, Reply> {
    let mut plan = Plan {
        parts: Vec::new(),
        last_parts: BTreeMap::new(),
        last_of_all: None,
        rounds: BTreeMap::new(),
        storing: BTreeSet::new(),
        steps: Vec::new(),
        publishing: Vec::new(),
        replies: vec![Reply::Null; commands.len()],
        options: RequestOptions::of(session),
        user: Arc::clone(&session.user),
    };
    let mut spanning = 0;
    let mut database = session.database;
    for (position, words) in commands.iter().enumerate() {
        let arguments = Arguments::kept(words);
        let Some(command) = find(arguments.get(0)) else { continue };
        // The command itself reports bad arguments, when its batch runs.
        let keys = command.keys_in(&arguments).unwrap_or_default();
        keys.iter().try_for_each(|key| check_name(node, key))?;
        let partitions: BTreeSet<PartitionId> = keys.iter().map(|key| node.slots.partition_in(database, key)).collect();
        if command.has(Flags::PUBLISHES) {
            plan.publishing.push((position, command, words.clone()));
        } else if let Some(selected) = selected_database(command, &arguments) {
            database = selected;
            plan.replies[position] = Reply::ok();
        } else if partitions.len() > 1 || unnamed_keys(command, &arguments, database, node).is_some() {
            spanning += 1;
            if spanning > MAX_SPANNING {
                return Err(Reply::error(format!(
                    "ERR a transaction takes up to {MAX_SPANNING} commands whose own keys are in several slots"
                )));
            }
            // Commands do not block inside a transaction.
            let id = std::mem::take(&mut session.id);
            let selected = std::mem::replace(&mut session.database, database);
            session.reads_in_one_round = true;
            let added = plan.add_spanning(position, (command, &arguments), &partitions, session, node);
            session.reads_in_one_round = false;
            session.id = id;
            session.database = selected;
            added?;
        } else {
            // A keyless command joins any batch.
            let partition = partitions.first().or(plan.last_parts.keys().next()).copied();
            let batch = plan.commands_in(partition.unwrap_or_else(|| node.slots.partition_of(b"")), database);
            batch.names.extend(keys.into_iter().map(|key| database.stored(key).into_owned()));
            batch.positions.push(Some(position));
            batch.words.push(words.clone());
        }
    }
    Ok(plan.advance(node))
}

impl Plan {
    fn add_part(&mut self, work: Work, partitions: &BTreeSet<PartitionId>) -> usize {
        let part = self.parts.len();
        let before = partitions.iter().filter_map(|partition| self.last_parts.insert(*partition, part));
        self.parts.push(Part { work: Some(work), after: before.chain(self.last_of_all).collect() });
        part
    }

    fn new_batch(&mut self, partition: PartitionId) -> usize {
        self.add_part(Work::Batch(partition, Vec::new()), &[partition].into())
    }

    /// Returns the batch that takes the next item of a partition.
    fn batch(&mut self, partition: PartitionId) -> usize {
        match self.last_parts.get(&partition) {
            Some(part) if matches!(self.parts[*part].work, Some(Work::Batch(..))) => *part,
            _ => self.new_batch(partition),
        }
    }

    fn items(&mut self, batch: usize) -> &mut Vec<Item> {
        let Some(Work::Batch(_, items)) = &mut self.parts[batch].work else { unreachable!("the part is a batch") };
        items
    }

    /// Returns the last commands of a partition's batch, which end in this database.
    fn commands_in(&mut self, partition: PartitionId, database: Namespace) -> &mut Commands {
        let (batch, first_database) = (self.batch(partition), self.options.scope.database);
        let items = self.items(batch);
        if !matches!(items.last(), Some(Item::Commands(_))) {
            items.push(Item::Commands(Commands {
                names: Vec::new(),
                database: first_database,
                positions: Vec::new(),
                words: Vec::new(),
            }));
        }
        let Some(Item::Commands(commands)) = items.last_mut() else { unreachable!("it was just added") };
        if std::mem::replace(&mut commands.database, database) != database {
            commands.positions.push(None);
            commands.words.push(vec!["SELECT".into(), database.to_string().into()]);
        }
        commands
    }

    /// Returns whether any of these parts is `other`, or waits for it.
    fn any_needs(&self, parts: &BTreeSet<usize>, other: usize) -> bool {
        let mut found = parts.clone();
        let mut next: Vec<usize> = parts.iter().copied().collect();
        while let Some(part) = next.pop() {
            next.extend(self.parts[part].after.iter().filter(|before| found.insert(**before)));
        }
        found.contains(&other)
    }

    fn add_spanning(
        &mut self,
        position: usize,
        (command, arguments): (&Command, &Arguments<'_>),
        partitions: &BTreeSet<PartitionId>,
        session: &mut Session,
        node: &Arc<Host>,
    ) -> Result<(), Reply> {
        let is_between_databases = command.route.uses == Uses::OtherDatabase && arguments.len() > 4;
        let uses_any_key = is_between_databases || unnamed_keys(command, arguments, session.database, node).is_some();
        let destination = match command.name {
            "COPY" | "RENAME" => Some(arguments.get(2)),
            _ => command.stored_key(arguments),
        };
        let has_more_rounds = destination.is_none() && command.has(Flags::WRITE) && command.has(Flags::IN_TURN);
        let is_alone = uses_any_key || has_more_rounds;
        let step = match command.handler {
            Handler::OnKeys(run) if !is_alone => run(arguments, Via::Session(session), node),
            Handler::OnConnection(run) if !is_alone => {
                stores::in_one_step(run(arguments, session, node), command, arguments, session, node)
            }
            _ => crate::pipeline::dispatch::start(command, arguments, session, node),
        };
        match step.expanded() {
            // Refuse an unsupported command before anything has run.
            Step::Reply(Reply::Error(why)) if why.starts_with("CROSSSLOT") => return Err(Reply::cross_slot()),
            Step::Wait(_) | Step::Replies(_) => return Err(Reply::cross_slot()),
            // Any other error affects only its own command, as in Redis.
            Step::Reply(reply) => self.replies[position] = reply,
            // A rename that first reads for a read quorum takes its key in a later round.
            step if command.name == "RENAME" && step.asks_only(|it| matches!(it, replica::Operation::Read(_))) => {
                _ = self.add_part(Work::Alone(position, step), partitions)
            }
            Step::Ask(requests, finish) if !is_alone && !requests.is_empty() => {
                self.add_round(
                    position,
                    requests,
                    finish,
                    destination.map(|key| node.slots.partition_in(session.database, key)),
                );
            }
            step if uses_any_key => {
                let all = self.last_parts.keys().copied().collect();
                self.last_of_all = Some(self.add_part(Work::Alone(position, step), &all));
            }
            step => _ = self.add_part(Work::Alone(position, step), partitions),
        }
        Ok(())
    }

    fn add_round(&mut self, position: usize, requests: Vec<Request>, finish: Finish, destination: Option<PartitionId>) {
        let mut sources = BTreeSet::new();
        for (index, request) in requests.iter().enumerate() {
            let batch = self.batch(request.partition);
            self.items(batch).push(Item::Request { position, index });
            sources.insert(batch);
        }
        self.rounds.insert(position, Round::new(requests, finish));
        let Some(destination) = destination else { return };
        let mut batch = self.batch(destination);
        if self.any_needs(&sources, batch) {
            batch = self.new_batch(destination);
        }
        self.parts[batch].after.extend(sources);
        self.items(batch).push(Item::Request { position, index: 0 });
        self.storing.insert(position);
    }
}
