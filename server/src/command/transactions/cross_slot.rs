//! Transactions whose keys are in several slots.
//!
//! The commands of each partition form one atomic batch, and the batches are independent. A command whose own keys span
//! partitions (`MSET`, `RENAME`, `FLUSHDB`) runs alone, after the commands before it.
//!
//! This exists because many clients send a transaction where they only need a pipeline, as redis-py does by default.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use replica::{Answer, ByteString, Namespace, Operation, PartitionId, Request};

use crate::acl::User;
use crate::command::limits::check_name;
use crate::command::reach::unnamed_keys;
use crate::command::requests::{Conditional, pre_read_quorum, record_last_write, request_at, send_conditional};
use crate::command::spec::registry::find;
use crate::command::spec::registry::reentry;
use crate::command::transactions::selected_database;
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::call::{self, Call};
use crate::request::error::refusal;
use crate::request::flow::{Finish, Step};
use crate::request::session::{LastWrite, Session};
use crate::request::slot_call::need_in;
use crate::resp::Reply;

/// The maximum number of commands whose own keys span partitions. They run one after the other.
const MAX_SPANNING: usize = 1_024;

/// Commands that run concurrently, with their positions in the transaction.
enum Stage {
    /// One batch for each partition, with the positions of its replies.
    Batches(Vec<(Conditional, Positions)>),
    /// One command whose keys span partitions.
    Spanning(usize, Step),
}

/// The position of each command of a batch in the transaction; `None` for a `SELECT` that the batch has added.
type Positions = Vec<Option<usize>>;

/// Commands on keys of one partition.
#[derive(Default)]
struct Batch {
    /// The stored names of its keys.
    keys: Vec<Vec<u8>>,
    /// The database at its end, unless it is the connection's.
    database: Option<Namespace>,
    positions: Positions,
    commands: Vec<Vec<ByteString>>,
}

/// Executes a transaction whose keys are in several slots.
///
/// # Errors
/// A reply that refuses the whole transaction; nothing was changed.
pub(crate) fn exec(commands: &[Vec<ByteString>], session: &mut Session, node: &Arc<Node>) -> Result<Step, Reply> {
    let count = commands.len();
    let mut spanning = 0;
    let mut database = session.database;
    let mut stages = VecDeque::new();
    let mut batches = BTreeMap::<PartitionId, Batch>::new();
    for (index, words) in commands.iter().enumerate() {
        let arguments = Arguments::kept(words);
        let command = find(arguments.get(0));
        // The command itself reports bad arguments, when its batch runs.
        let keys = command.and_then(|command| command.keys_in(&arguments).ok()).unwrap_or_default();
        keys.iter().try_for_each(|key| check_name(node, key))?;
        let at = keys.first().map(|key| node.slots.partition_in(database, key));
        if let Some(command) = command.filter(|command| {
            keys.iter().any(|key| Some(node.slots.partition_in(database, key)) != at)
                || unnamed_keys(command, &arguments, database, node).is_some()
        }) {
            spanning += 1;
            if spanning > MAX_SPANNING {
                return Err(Reply::error(format!(
                    "ERR a transaction takes up to {MAX_SPANNING} commands whose own keys are in several slots"
                )));
            }
            // Commands do not block inside a transaction.
            let id = std::mem::take(&mut session.id);
            let selected = std::mem::replace(&mut session.database, database);
            let step = (reentry().start)(command, &arguments, session, node);
            session.id = id;
            session.database = selected;
            match &step {
                // Refuse an unsupported command before anything has run.
                Step::Reply(Reply::Error(why)) if why.starts_with("CROSSSLOT") => return Err(Reply::cross_slot()),
                Step::Wait(_) | Step::Replies(_) => return Err(Reply::cross_slot()),
                // Any other error affects only its own command, as in Redis.
                _ => {}
            }
            stages.push_back(Stage::of(std::mem::take(&mut batches), session, node));
            stages.push_back(Stage::Spanning(index, step));
            continue;
        }
        // A keyless command joins any batch.
        let at = at.or_else(|| batches.keys().next().copied()).unwrap_or_else(|| node.slots.partition_of(b""));
        let batch = batches.entry(at).or_default();
        if batch.database.unwrap_or(session.database) != database {
            batch.positions.push(None);
            batch.commands.push(vec!["SELECT".into(), database.to_string().into()]);
        }
        database = command.and_then(|it| selected_database(it, &arguments, node)).unwrap_or(database);
        batch.database = Some(database);
        batch.keys.extend(keys.into_iter().map(|key| database.stored(key).into_owned()));
        batch.positions.push(Some(index));
        batch.commands.push(words.clone());
    }
    stages.push_back(Stage::of(batches, session, node));
    Ok(run_stages(stages, vec![Reply::Null; count], session.last_write.clone(), Arc::clone(&session.user), node))
}

impl Stage {
    fn of(batches: BTreeMap<PartitionId, Batch>, session: &Session, node: &Node) -> Self {
        let calls = batches.into_iter().map(|(partition, Batch { keys, positions, commands, .. })| {
            debug_assert_eq!(positions.len(), commands.len(), "each command of a batch has a position");
            let call = Call::Transaction { watched: Vec::new(), commands }.on_behalf_of(&session.user);
            let name = keys.first().map_or(&b""[..], Vec::as_slice);
            let plain = request_at(name, session.scope(), Operation::Write(call.to_write()), node);
            let read_quorum = pre_read_quorum(session.quorums, node, Namespace::split(name).1);
            (Conditional { request: Request { partition, ..plain }, keys, read_quorum }, positions)
        });
        let mut batches: Vec<(Conditional, Positions)> = calls.collect();
        // Keep receipts in the order of the commands.
        batches.sort_by_key(|(_, positions)| positions.iter().flatten().next().copied());
        Stage::Batches(batches)
    }
}

fn run_stages(
    mut stages: VecDeque<Stage>,
    mut replies: Vec<Reply>,
    last: LastWrite,
    user: Arc<User>,
    node: &Node,
) -> Step {
    match stages.pop_front() {
        None => Reply::Array(replies).into(),
        Some(Stage::Spanning(index, step)) => step.then(move |reply, node| {
            replies[index] = reply;
            run_stages(stages, replies, last, user, node)
        }),
        Some(Stage::Batches(batches)) => {
            let (requests, positions): (Vec<_>, Vec<Positions>) = batches.into_iter().unzip();
            let keys: Vec<_> = requests.iter().map(|it| it.request.key.clone()).collect();
            let finish: Finish = Box::new(move |answers, node| {
                // The other batches have run, so the transaction cannot start again.
                for (name, need) in keys.iter().zip(&answers).filter_map(|(name, it)| Some((name, need_in(it)?))) {
                    node.want(&user, need.into_iter().chain(node.need_of(std::slice::from_ref(name))).collect());
                }
                record_last_write(&last, keys, &answers);
                for (positions, answer) in positions.iter().zip(answers) {
                    let result = match answer {
                        Answer::Written(written) => call::decode_reply(&written.said.0),
                        other => refusal(&other, node),
                    };
                    match result {
                        Reply::Array(all) if all.len() == positions.len() => {
                            let placed = positions.iter().zip(all).filter_map(|(at, reply)| Some(((*at)?, reply)));
                            placed.for_each(|(at, reply)| replies[at] = reply);
                        }
                        // The whole batch failed.
                        other => positions.iter().flatten().for_each(|at| replies[*at] = other.clone()),
                    }
                }
                run_stages(stages, replies, last, user, node)
            });
            send_conditional(requests, node, finish)
        }
    }
}
