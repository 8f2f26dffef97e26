//! Commands that read keys and then store a result. In a cluster they run on the destination's coordinator, which reads the sources
//! of its own partition in the same step. The client's node reads the others first, and sends them along.

use std::collections::HashMap;
use std::sync::Arc;

use replica::{Answer, ByteString, Failure, Found, Keys, Namespace, Operation, Read, Request, Write};
use serde::{Deserialize, Serialize};

use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::group::call::{Call, encode_command};
use crate::pipeline::group::execute::session_of_call;
use crate::pipeline::group::reach::reads_other_slots;
use crate::pipeline::requests::{RequestOptions, call_on_stored, read_call, request, request_with, try_ask};
use crate::pipeline::session::Session;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::resolve;
use crate::pipeline::spec::route::Uses;
use crate::pipeline::spec::{Command, Handler};
use crate::pipeline::step::{LARGE_CELLS, Step};

/// `SORT` learns from its elements which keys it reads, and they may change between two rounds.
const MAX_ROUNDS: usize = 16;

/// The stored name of a key, and the part of it that is read.
type Wanted = (ByteString, Read);

/// The result of a read in another partition.
#[derive(Serialize, Deserialize)]
struct Source {
    wanted: Wanted,
    found: Found,
    /// A [`Found`] is encoded without its procedure's reply.
    said: ByteString,
}

struct Store {
    command: Vec<ByteString>,
    /// The stored names of the destination, and of the sources in its partition.
    names: Vec<Vec<u8>>,
    options: RequestOptions,
    sources: Vec<Source>,
    rounds: usize,
}

/// Takes the first step of a command's handler, and returns one in which the keys of a partition are used at once.
pub(crate) fn in_one_step(
    step: Step,
    command: &Command,
    arguments: &Arguments<'_>,
    session: &Session,
    node: &Host,
) -> Step {
    let Step::Ask(reads, _) = &step else { return step };
    let has_other_patterns = reads_other_slots(command, arguments, session.database, node);
    let Some(key) = command.stored_key(arguments) else {
        if are_in_one_partition(command, reads) {
            // The summaries name the keys of the joined call.
            let call = request(
                session,
                node,
                Namespace::split(&reads[0].key).1,
                Operation::Read(Read::Call(encode_command(arguments))),
            );
            return read_call([&reads[..], &[call]].concat());
        }
        let has_own_patterns = command.route.uses == Uses::Patterns && !has_other_patterns && arguments.has_pattern();
        return if has_own_patterns { sort_in_one_state(arguments, session, node) } else { step };
    };
    let partition = node.slots.partition_in(session.database, key);
    let (own, others): (Vec<_>, Vec<_>) = reads.iter().cloned().partition(|read| read.partition == partition);
    // The patterns of `SORT` may need more rounds than a busy key allows. That is worth it only if it would lose writes.
    if own.is_empty() || (has_other_patterns && key != arguments.get(1)) {
        return step;
    }
    let names: Vec<_> =
        [session.database.stored(key).into_owned()].into_iter().chain(own.into_iter().map(|read| read.key)).collect();
    let options = RequestOptions::of(session);
    if others.is_empty() && !has_other_patterns {
        call_on_stored(|| names.clone(), &names[0], Write::Call(encode_command(arguments)), &options, node)
    } else {
        Store { command: arguments.to_kept(), names, options, sources: Vec::new(), rounds: 0 }.read(others)
    }
}

/// Executes a `SORT` whose patterns name keys of its own slot. A read without a key may use any of its partition.
fn sort_in_one_state(arguments: &Arguments<'_>, session: &Session, node: &Host) -> Step {
    let read = request(session, node, arguments.get(1), Operation::Read(Read::Call(encode_command(arguments))));
    read_call(vec![Request { key: Vec::new(), ..read }])
}

fn wanted_by(request: &Request) -> Option<Wanted> {
    let Operation::Read(read) = &request.operation else { return None };
    Some((request.key.clone().into(), read.clone()))
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    // Writing into memory does not fail for such types.
    postcard::to_vec(value).unwrap_or_default()
}

impl Store {
    fn read(mut self, reads: Vec<Request>) -> Step {
        let all_wanted: Vec<Wanted> = reads.iter().filter_map(wanted_by).collect();
        try_ask(reads, move |answers, node| {
            for (wanted, answer) in all_wanted.into_iter().zip(answers) {
                if let Answer::Found(mut found) = answer {
                    self.sources.push(Source { wanted, said: std::mem::take(&mut found.said), found });
                }
            }
            let (command, sources) = (self.command.clone(), std::mem::take(&mut self.sources));
            let is_long = sources.iter().map(|source| source.found.cells.len()).sum::<usize>() > LARGE_CELLS;
            let encode = move || (Call::WithSources(command, encode(&sources).into()).to_write(), sources);
            Step::compute(is_long, node, encode, move |(write, sources), node| {
                Self { sources, ..self }.send(write, node)
            })
        })
    }

    fn send(mut self, write: Write, node: &Host) -> Step {
        self.rounds += 1;
        call_on_stored(|| self.names.clone(), &self.names[0], write, &self.options, node).then(move |reply, node| {
            let Reply::Bulk(lacking) = reply else { return reply.into() };
            let Some(lacking) = postcard::from_bytes::<Vec<Wanted>>(&lacking).ok().filter(|_| self.rounds < MAX_ROUNDS)
            else {
                return Reply::error("TRYAGAIN the keys that this command reads keep changing; nothing was changed")
                    .into();
            };
            let read = |(name, read): Wanted| {
                request_with(self.options.scope, node, Namespace::split(&name.0).1, Operation::Read(read))
            };
            let reads = lacking.into_iter().map(read).collect();
            self.read(reads)
        })
    }
}

/// Executes a command on the destination's coordinator. If it lacks sources, the reply is a string that lists them.
pub(crate) fn execute(
    arguments: &Arguments<'_>,
    sources: &[u8],
    keys: &mut Keys<'_, '_>,
    node: &Arc<Host>,
) -> Result<Reply, Failure> {
    let command = resolve(arguments).ok().filter(|command| command.stored_key(arguments).is_some());
    let Some(Handler::OnConnection(run)) = command.map(|command| command.handler) else {
        return Err(Failure::NotUnderstood);
    };
    let sources: Vec<Source> = postcard::from_bytes(sources).map_err(|_| Failure::NotUnderstood)?;
    // A sender that has read its sources whole may be unable to take another round.
    let reads_in_one_round = sources.iter().all(|source| source.wanted.1 != Read::Summary);
    let sources: HashMap<Vec<u8>, Found> =
        sources.into_iter().map(|it| (encode(&it.wanted), Found { said: it.said, ..it.found })).collect();
    let mut step = run(arguments, &mut Session { reads_in_one_round, ..session_of_call(arguments, keys) }, node);
    loop {
        let (requests, finish) = match step.expanded() {
            Step::Reply(reply) => return Ok(reply),
            Step::Ask(requests, finish) => (requests, finish),
            Step::Compute(work, finish) => {
                work();
                (Vec::new(), finish)
            }
            _ => return Err(Failure::NotUnderstood),
        };
        let (mut answers, mut lacking) = (Vec::new(), Vec::new());
        for request in &requests {
            let Some(wanted) = wanted_by(request).filter(|_| request.partition != keys.partition()) else {
                answers.push(crate::pipeline::group::coordinator::answer(request, keys, node)?);
                continue;
            };
            match sources.get(&encode(&wanted)).cloned().map(Answer::Found) {
                Some(answer) => {
                    keys.charge_cell(answer.size_bytes())?;
                    answers.push(answer);
                }
                None => lacking.push(wanted),
            }
        }
        if !lacking.is_empty() {
            return Ok(Reply::bulk(encode(&lacking)));
        }
        step = finish(answers, node);
    }
}

/// Returns whether this is the first round of [`read`], and its keys' coordinator could take all rounds at once.
fn are_in_one_partition(command: &Command, reads: &[Request]) -> bool {
    let is_summary =
        |read: &Request| read.operation == Operation::Read(Read::Summary) && read.partition == reads[0].partition;
    ["set", "sorted-set"].contains(&command.group)
        && command.has(Flags::READ_ONLY)
        && reads.len() > 1
        && reads.iter().all(is_summary)
}
