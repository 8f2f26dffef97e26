//! Map-reduce jobs over all keys of the cluster: the server's side of [`replica::Sweep`].

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use replica::{ByteString, CellKind, Failure, Keys, Mapped, Namespace, PartitionId, Sweep};
use serde::{Deserialize, Serialize};

use crate::base::glob;
use crate::base::resp::{Reply, parse_integer};
use crate::cluster::slots::Footprint;
use crate::pipeline::Host;
use crate::pipeline::group::coordinator::Commands;
use crate::pipeline::values::{type_name, within};
use crate::scripts::eval::{Allowed, Script, execute_script};

/// The time limit for one call of a map or reduce script.
const SCRIPT_TIMEOUT: Duration = Duration::from_millis(100);

/// A job over keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Job {
    /// The glob pattern that keys must match.
    pub pattern: Option<ByteString>,
    /// The operation to apply to them.
    pub what: What,
}

/// The operation that a job applies to each key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum What {
    /// Counts the keys by type.
    Count,
    /// Maps each key with one Lua script, and combines pairs of values with another.
    Scripts {
        /// The source of the map script.
        map: ByteString,
        /// The source of the reduce script.
        reduce: ByteString,
    },
    /// An opaque job for the application that embeds the node.
    Own(ByteString),
}

/// Builds a script without a user: the ACL check has already required read access to every key.
fn script(source: &[u8]) -> Script<'_> {
    Script {
        source,
        caller: None,
        allowed: Allowed::Keyed,
        function: None,
        limit: SCRIPT_TIMEOUT,
        allows_oom: false,
        is_check: false,
    }
}

impl Job {
    /// Encodes the job for the wire.
    #[must_use]
    pub(crate) fn encode(&self) -> ByteString {
        // Writing into memory does not fail for such types.
        ByteString(postcard::to_vec(self).unwrap_or_default())
    }

    /// Encodes the job for the keys of a database. Its number follows the job, unless it is 0.
    pub(crate) fn encode_for(&self, database: Namespace) -> ByteString {
        let mut encoded = self.encode();
        encoded.0.extend(Some(u8::from(database)).filter(|number| *number > 0));
        encoded
    }

    fn decode(bytes: &[u8]) -> Result<(Self, Namespace), Failure> {
        let (job, rest) = postcard::take_from_bytes(bytes).map_err(|_| Failure::NotUnderstood)?;
        Ok((job, Namespace::new(rest.first().copied().unwrap_or(0)).ok_or(Failure::NotUnderstood)?))
    }
}

pub(crate) fn map(
    job: &[u8],
    key: &[u8],
    kind: CellKind,
    keys: &mut Keys<'_, '_>,
    node: &Arc<Host>,
) -> Result<Mapped, Failure> {
    let (Job { pattern, what }, wanted) = Job::decode(job)?;
    let is_leftover = node.slots.is_leftover(key, keys.partition());
    let (database, key) = Namespace::split(key);
    if is_leftover || database != wanted || pattern.is_some_and(|pattern| !glob::matches(&pattern.0, key)) {
        return Ok(Mapped::new());
    }
    match what {
        What::Count => Ok(vec![(type_name(kind).as_bytes().into(), b"1".to_vec().into())]),
        What::Scripts { map, .. } => {
            let words: (&[&[u8]], &[&[u8]]) = (&[key], &[type_name(kind).as_bytes()]);
            parse_pairs(within(Some(database), keys, |keys| execute_script(&script(&map.0), words, Some(keys), node))?)
        }
        What::Own(job) => node.application.map(&job.0, key, kind, keys),
    }
}

pub(crate) fn reduce(
    job: &[u8],
    name: &[u8],
    one: ByteString,
    other: ByteString,
    node: &Arc<Host>,
) -> Result<ByteString, Failure> {
    match Job::decode(job)?.0.what {
        What::Count => {
            let number = |text: &ByteString| parse_integer(&text.0).unwrap_or(0);
            Ok((number(&one) + number(&other)).to_string().into_bytes().into())
        }
        What::Scripts { reduce, .. } => {
            let words: (&[&[u8]], &[&[u8]]) = (&[name], &[&one.0, &other.0]);
            parse_value(execute_script(&script(&reduce.0), words, None, node)?)
        }
        What::Own(job) => node.application.reduce(&job.0, name, one, other),
    }
}

/// Parses the alternating names and values that a map script returns.
fn parse_pairs(reply: Reply) -> Result<Mapped, Failure> {
    let odd = || failure("ERR a map script must return alternating names and values: return {'name', 1}, or nothing");
    match reply {
        Reply::Null | Reply::NullArray => Ok(Mapped::new()),
        Reply::Error(why) => Err(failure(&why)),
        Reply::Array(items) if items.len() % 2 == 0 => {
            let mut texts = items.into_iter().map(parse_value);
            let mut pairs = Mapped::new();
            while let (Some(name), Some(value)) = (texts.next(), texts.next()) {
                pairs.push((name?, value?));
            }
            Ok(pairs)
        }
        _ => Err(odd()),
    }
}

fn parse_value(reply: Reply) -> Result<ByteString, Failure> {
    match reply {
        Reply::Bulk(bytes) => Ok(bytes.to_vec().into()),
        Reply::Integer(number) => Ok(number.to_string().into_bytes().into()),
        Reply::Error(why) => Err(failure(&why)),
        _ => Err(failure("ERR a value must be a string or an integer (convert others with tostring)")),
    }
}

fn failure(why: &str) -> Failure {
    Failure::Application(why.as_bytes().into())
}

/// Runs a job on every key of a database.
pub(crate) async fn run_job(
    node: &Arc<Host>,
    job: &Job,
    database: Namespace,
    mut on_progress: impl FnMut(&Sweep),
) -> Result<Sweep, Failure> {
    let start = || (Sweep::new(job.encode_for(database), PartitionId::all()), node.slots.version());
    let (mut sweep, mut version) = start();
    let commands = Commands::of(node);
    let mut in_flight = FuturesUnordered::new();
    loop {
        while let Some((id, request)) = sweep.next_request() {
            let answer = node.ask(request);
            in_flight.push(async move { (id, answer.await) });
        }
        let Some((id, answer)) = in_flight.next().await else { break };
        // Keys that have changed their partition may have been missed, or visited twice.
        let is_held = node.slots.known().holds(&Footprint::AllAtHome);
        if is_held || node.slots.version() != version {
            node.pass(&Footprint::AllAtHome, None).await.map_err(|_| Failure::NotAnOwner)?;
            in_flight.clear();
            (sweep, version) = start();
            continue;
        }
        sweep.answered(id, answer, &commands)?;
        on_progress(&sweep);
    }
    Ok(sweep)
}
