//! What clients' commands do where their keys are coordinated: the server's side of [`replica::Procedures`].
//!
//! A command that decides by what it sees - `APPEND`, `SET .. NX`, `LPOP` - and a transaction travel to the node that
//! coordinates their keys, and are carried out there as one atomic batch. What they tell the client travels back.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use replica::{
    Answer, ByteString, CellId, CellKind, Failure, Found, KeyHash, Keys, Mapped, Observed, Operation, Procedures, Read,
    Receipt, Request, Write, Written,
};
use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

use crate::acl::{Rights, User};
use crate::clients::notifications::Notifications;
use crate::clients::pubsub::publishing_on_commit;
use crate::command::dot::export;
use crate::command::{self, events, map_reduce};
use crate::keyspace::dump::{Contents, Dump};
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::resp::Reply;

/// The length of a word takes so much at most.
const LENGTH_BYTES: usize = 5;

/// For how long keys of a sweep are looked at in a row, but for the last of them: clients wait meanwhile.
const PAGE_TIME: Duration = Duration::from_millis(2);

/// What is carried out at the keys of one partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Call {
    /// One command.
    Command(Vec<ByteString>),
    /// Several commands, if the keys that were watched are what they were.
    Transaction {
        /// Keys, and what they were.
        watched: Vec<(ByteString, u64)>,
        /// The commands.
        commands: Vec<Vec<ByteString>>,
    },
    /// What a key is, to be compared later.
    Watch(ByteString),
    /// A key is put in the place of whatever is there, and nobody is told: as nodes of an earlier release say it.
    Store(ByteString, Box<Dump>, Conditions),
    /// What was observed of a key is removed, and nothing else; likewise.
    Forget(ByteString, Vec<(CellId, Observed)>),
    /// The application that the node was started with knows.
    Own(ByteString),
    /// A call of somebody who may not do everything, and is a user of the node that he asked only.
    OnBehalfOf {
        /// What he is called there.
        user: String,
        /// What he may do, as rules of ACL SETUSER.
        rights: ByteString,
        /// The call, encoded: so that whoever sends one within another, and so on, gets no deeper.
        call: ByteString,
    },
    /// A key is put in the place of whatever is there: the work of the command that this event is called after.
    StoreAs(String, ByteString, Box<Dump>, Conditions),
    /// What was observed of a key is removed, and nothing else; told of as this event.
    ForgetAs(String, ByteString, Vec<(CellId, Observed)>),
    /// The members of a sorted set, with scores, that a `ZRANGE` of these arguments would show.
    Ranged(Vec<ByteString>),
    /// A page of the partition's keys, empty streams included: where it starts, and about how many keys it has.
    AllKeys(KeyHash, u32),
}

/// Under which conditions a key is put somewhere.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions {
    /// Only where there is none yet.
    pub absent_only: bool,
}

impl Call {
    /// A key is put in the place of whatever is there: the work of the command that this event is called after.
    #[must_use]
    pub fn store(event: &str, key: &[u8], contents: Contents) -> Self {
        let dump = Dump { contents, deadline_ms: None };
        Self::StoreAs(event.to_owned(), key.into(), Box::new(dump), Conditions::default())
    }

    /// As a write.
    #[must_use]
    pub fn to_write(&self) -> Write {
        Write::Call(self.encode())
    }

    /// Does it leave the same if it is carried out twice?
    fn may_be_repeated(&self) -> bool {
        match self {
            Call::Command(words) => is_plain(words, &REPEATABLE) || is_plain(words, &REPEATABLE_ALONE),
            Call::Transaction { watched, commands } => {
                watched.is_empty() && commands.iter().all(|words| is_plain(words, &REPEATABLE))
            }
            _ => false,
        }
    }

    /// Does it add only, and decide nothing by what is there?
    fn only_adds(&self) -> bool {
        match self {
            Call::Command(words) => all_add(std::slice::from_ref(words)),
            Call::Transaction { watched, commands } => watched.is_empty() && all_add(commands),
            Call::OnBehalfOf { call, .. } => only_adds(&Write::Call(call.clone())),
            _ => false,
        }
    }

    /// As it travels.
    pub(crate) fn encode(&self) -> ByteString {
        // Writing into memory does not fail for such types.
        ByteString(postcard::to_allocvec(self).unwrap_or_default())
    }

    /// The same with the rights of whoever it is for: where it is carried out, he is not known.
    #[must_use]
    pub fn on_behalf_of(self, user: &User) -> Self {
        if user.may_do_all() {
            return self;
        }
        let rights = ByteString(user.rights().describe());
        Call::OnBehalfOf { user: user.name().to_owned(), rights, call: self.encode() }
    }
}

/// Is it a write that adds only, whatever is there?
pub(crate) fn only_adds(write: &Write) -> bool {
    match write {
        Write::Call(call) => postcard::from_bytes(&call.0).is_ok_and(|call: Call| call.only_adds()),
        _ => true,
    }
}

/// The same of all commands of a transaction: what gives a key an end stands behind one that has written it, and entries
/// of streams are numbered by the node.
pub(crate) fn all_add(commands: &[Vec<ByteString>]) -> bool {
    let is_written = |before: &[Vec<ByteString>], key| before.iter().any(|words| words.get(1) == key);
    commands.iter().enumerate().all(|(at, words)| {
        let is_numbered = !is_plain(words, &["XADD"]) || words.iter().any(|word| word.0 == b"*");
        (is_plain(words, &ADDING) && is_numbered)
            || (is_plain(words, &REPEATABLE_ALONE) && is_written(&commands[..at], words.get(1)))
    })
}

/// [`Call::Command`] as most calls travel: without copies of its words on either side.
#[derive(Serialize, Deserialize)]
enum Plain<'a> {
    Command(#[serde(borrow)] Vec<&'a Bytes>),
}

/// A command as it travels.
pub(crate) fn encode_command(arguments: &Arguments<'_>) -> ByteString {
    let words: Vec<&Bytes> = arguments.skip(0).map(Bytes::new).collect();
    let bytes = words.iter().map(|word| LENGTH_BYTES + word.len()).sum::<usize>();
    let out = Vec::with_capacity(2 * LENGTH_BYTES + bytes);
    // Writing into memory does not fail for such types.
    ByteString(postcard::to_extend(&Plain::Command(words), out).unwrap_or_default())
}

/// What a call said.
#[must_use]
pub fn said(bytes: &[u8]) -> Reply {
    postcard::from_bytes(bytes).unwrap_or_else(|_| Reply::error("ERR the coordinator's words do not decode"))
}

/// The procedures of a node.
#[derive(Clone)]
pub struct Commands {
    node: Weak<Node>,
    /// Looked at for every write.
    notifications: Arc<Notifications>,
}

impl Commands {
    /// Those of this node.
    #[must_use]
    pub fn of(node: &Arc<Node>) -> Self {
        Self { node: Arc::downgrade(node), notifications: Arc::clone(&node.notifications) }
    }

    fn node(&self) -> Result<Arc<Node>, Failure> {
        self.node.upgrade().ok_or(Failure::NotUnderstood)
    }
}

impl std::fmt::Debug for Commands {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Commands")
    }
}

impl Procedures for Commands {
    fn call(&self, call: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        let node = self.node()?;
        let said = publishing_on_commit(&node, || reply_to(call, keys, &node))?;
        self.notifications.tell_all(&keys.take_notes(), &node);
        Ok(said)
    }

    fn look(&self, call: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        reply_to(call, keys, &self.node()?)
    }

    fn may_be_repeated(&self, call: &[u8]) -> bool {
        let call = match postcard::from_bytes(call) {
            Ok(Call::OnBehalfOf { call, .. }) => postcard::from_bytes(&call.0),
            call => call,
        };
        call.is_ok_and(|call: Call| call.may_be_repeated())
    }

    fn is_watched(&self) -> bool {
        self.notifications.are_wanted()
    }

    fn write(&self, key: &[u8], write: &Write, keys: &mut Keys<'_, '_>) -> Result<Written, Failure> {
        let written = events::around_write(key, write, keys)?;
        self.notifications.tell_all(&keys.take_notes(), &*self.node()?);
        Ok(written)
    }

    fn map(&self, job: &[u8], key: &[u8], kind: CellKind, keys: &mut Keys<'_, '_>) -> Result<Mapped, Failure> {
        map_reduce::map(job, key, kind, keys, &self.node()?)
    }

    fn page_is_long(&self) -> Box<dyn Fn() -> bool> {
        let began = Instant::now();
        Box::new(move || began.elapsed() > PAGE_TIME)
    }

    fn reduce(&self, job: &[u8], name: &[u8], one: ByteString, other: ByteString) -> Result<ByteString, Failure> {
        map_reduce::reduce(job, name, one, other, &self.node()?)
    }
}

/// Commands that leave the same if they are carried out twice,
const REPEATABLE: [&str; 15] = [
    "SET", "SETEX", "PSETEX", "MSET", "PERSIST", "DEL", "UNLINK", "HSET", "HMSET", "HDEL", "SADD", "SREM", "ZADD",
    "ZREM", "PFADD",
];
/// and those that do by themselves: in a transaction, the key may only come to be behind them.
const REPEATABLE_ALONE: [&str; 4] = ["EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT"];
/// Commands that add to what is there, or replace it, and are right whatever that is.
const ADDING: [&str; 20] = [
    "SET",
    "SETEX",
    "PSETEX",
    "MSET",
    "INCR",
    "DECR",
    "INCRBY",
    "DECRBY",
    "HSET",
    "HMSET",
    "HINCRBY",
    "SADD",
    "ZADD",
    "ZINCRBY",
    "LPUSH",
    "RPUSH",
    "XADD",
    "PFADD",
    "INCRBYFLOAT",
    "HINCRBYFLOAT",
];
/// With these they depend on what is there, or tell it.
const CONDITIONS: [&str; 8] = ["NX", "XX", "GT", "LT", "CH", "GET", "INCR", "NOMKSTREAM"];

/// Is it one of these commands, without a condition?
fn is_plain(words: &[ByteString], commands: &[&str]) -> bool {
    let is_among =
        |known: &[&str], word: &ByteString| known.iter().any(|it| word.0.eq_ignore_ascii_case(it.as_bytes()));
    let is_one = words.first().is_some_and(|name| is_among(commands, name));
    is_one && !words.iter().skip(2).any(|word| is_among(&CONDITIONS, word))
}

/// Carries an encoded call out, and encodes what it said.
fn reply_to(call: &[u8], keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Result<Vec<u8>, Failure> {
    let reply = if let Ok(Plain::Command(words)) = postcard::from_bytes(call) {
        command::carry_out(&Arguments::travelled(&words), keys, node)?
    } else {
        let call = postcard::from_bytes(call).map_err(|_| Failure::NotUnderstood)?;
        carry_out(&call, None, keys, node)?
    };
    Ok(postcard::to_allocvec(&reply).unwrap_or_default())
}

fn carry_out(
    call: &Call,
    asker: Option<&Arc<User>>,
    keys: &mut Keys<'_, '_>,
    node: &Arc<Node>,
) -> Result<Reply, Failure> {
    match call {
        Call::OnBehalfOf { user, rights, call } => {
            // A call within a call is one of the node's own, and so never on behalf of two.
            let rights = Rights::parse(&rights.0).filter(|_| asker.is_none()).ok_or(Failure::NotUnderstood)?;
            let call = postcard::from_bytes(&call.0).map_err(|_| Failure::NotUnderstood)?;
            carry_out(&call, Some(&User::with_rights(user, rights)), keys, node)
        }
        Call::Own(call) if keys.may_only_look() => node.application.look(&call.0, keys).map(Reply::bulk),
        Call::Own(call) => node.application.call(&call.0, keys).map(Reply::bulk),
        Call::Command(command) => command::carry_out(&Arguments::kept(command).on_behalf_of(asker), keys, node),
        Call::Transaction { watched, commands } => {
            for (key, digest) in watched {
                if keys.digest(&key.0)? != *digest {
                    return Ok(Reply::NullArray);
                }
            }
            let words = commands.iter().map(|command| Arguments::kept(command).on_behalf_of(asker));
            let replies = words.map(|words| command::carry_out(&words, keys, node));
            replies.collect::<Result<_, _>>().map(Reply::Array).map_err(aborted)
        }
        Call::Watch(key) => Ok(Reply::Integer(keys.digest(&key.0)? as i64)),
        Call::Store(key, dump, conditions) => store(key, dump, *conditions, keys, node),
        Call::Forget(key, cells) => forget(key, cells, keys),
        Call::StoreAs(event, key, dump, conditions) => {
            events::around_call(event, &key.0, keys, |keys| store(key, dump, *conditions, keys, node))
        }
        Call::AllKeys(from, count) => export::page_of_all_keys(*from, *count, keys),
        Call::Ranged(command) => command::ranged(&Arguments::kept(command), keys, node),
        Call::ForgetAs(event, key, cells) => events::around_call(event, &key.0, keys, |keys| forget(key, cells, keys)),
    }
}

/// Marks the error of a stopped script as that of its whole transaction, which is rolled back with it.
fn aborted(failure: Failure) -> Failure {
    let Failure::Application(ByteString(why)) = failure else { return failure };
    let why = why.strip_prefix(b"ERR ").unwrap_or(&why);
    Failure::Application([b"EXECABORT Transaction rolled back because of: ", why].concat().into())
}

fn store(
    ByteString(key): &ByteString,
    dump: &Dump,
    conditions: Conditions,
    keys: &mut Keys<'_, '_>,
    node: &Arc<Node>,
) -> Result<Reply, Failure> {
    if conditions.absent_only && keys.read(key, &Read::Summary)?.kind.is_some() {
        return Ok(Reply::Integer(0));
    }
    if let Err(refused) = dump.check(key, node) {
        return Ok(refused);
    }
    dump.restore(key, keys)?;
    Ok(Reply::Integer(1))
}

fn forget(
    ByteString(key): &ByteString,
    cells: &[(CellId, Observed)],
    keys: &mut Keys<'_, '_>,
) -> Result<Reply, Failure> {
    for (cell, observed) in cells {
        keys.write(key, &Write::RemoveObserved(cell.clone(), Box::new(observed.clone())))?;
    }
    Ok(Reply::Integer(1))
}

/// Answers a request from the keys at hand: what a command within a transaction asks.
///
/// # Errors
/// [`Failure::Store`]: nothing of the batch may stay.
pub(crate) fn answer(request: &Request, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Result<Answer, Failure> {
    if request.partition != keys.partition() {
        return Ok(Answer::Failed(Failure::NotOfOneKey));
    }
    let answer = match &request.operation {
        Operation::Read(Read::Call(call)) => {
            let said = ByteString(reply_to(&call.0, keys, node)?);
            Ok(Answer::Found(Found { said, ..Found::default() }))
        }
        Operation::Read(read) => keys.read(&request.key, read).map(Answer::Found).map_err(Failure::Store),
        Operation::Write(Write::Call(call)) => {
            let said = ByteString(reply_to(&call.0, keys, node)?);
            Ok(Answer::Written(Written { said, ..Written::default() }))
        }
        Operation::Write(write) => keys.write(&request.key, write).map(Answer::Written),
        Operation::Scan { from, count_keys, conflicts_only } => {
            let page = keys.page(*from, *count_keys, *conflicts_only);
            page.map(|(keys, next)| Answer::Page(keys, next, Receipt::default())).map_err(Failure::Store)
        }
        Operation::Count => Ok(Answer::Count(keys.count(), Receipt::default())),
        _ => Err(Failure::NotOfOneKey),
    };
    match answer {
        Err(failure @ Failure::Store(_)) => Err(failure),
        Err(failure) => Ok(Answer::Failed(failure)),
        Ok(answer) => Ok(answer),
    }
}

#[cfg(test)]
mod tests {
    use super::{Call, all_add, encode_command, only_adds};
    use crate::request::arguments::Arguments;
    use replica::ByteString;

    #[test]
    fn a_command_travels_as_a_call() {
        let words: Vec<ByteString> = ["SET", "", &"v".repeat(300)].map(ByteString::from).into();
        let arguments = Arguments::kept(&words);
        assert_eq!(encode_command(&arguments), Call::Command(words.clone()).encode());
        assert_eq!(encode_command(&arguments.after(3)), Call::Command(Vec::new()).encode());
    }

    #[test]
    fn what_only_adds_is_right_whatever_is_there() {
        let words = |text: &str| text.split(' ').map(ByteString::from).collect::<Vec<_>>();
        let adds = |text: &str| only_adds(&Call::Command(words(text)).to_write());
        let all = ["SET k v EX 9", "INCR k", "RPUSH l a", "XADD s * f v", "XADD s MAXLEN 9 * f v", "zadd z 1 m"];
        assert!(all.into_iter().all(adds));
        let others = ["SET k v NX", "SET k v GET", "APPEND k v", "GETSET k v", "LPOP l", "EXPIRE k 9", "PERSIST k"];
        assert!(!others.into_iter().any(adds));
        let others = ["XADD s 5-1 f v", "XADD s NOMKSTREAM * f v", "ZADD z INCR 1 m", "EVAL x 1 k", "LPUSHX l a"];
        assert!(!others.into_iter().any(adds));
        let together = |texts: &[&str]| all_add(&texts.iter().map(|text| words(text)).collect::<Vec<_>>());
        assert!(together(&["SET k v", "EXPIRE k 9", "SADD s m"]));
        assert!(!together(&["EXPIRE k 9", "SET k v"]) && !together(&["SET k v", "EXPIRE j 9"]));
        assert!(!together(&["SET k v", "GET k"]));
    }

    #[test]
    fn only_what_leaves_the_same_is_repeated() {
        let words = |text: &str| text.split(' ').map(ByteString::from).collect::<Vec<_>>();
        let alone = |text: &str| Call::Command(words(text)).may_be_repeated();
        let together = |texts: &[&str]| {
            let commands = texts.iter().map(|text| words(text)).collect();
            Call::Transaction { watched: Vec::new(), commands }.may_be_repeated()
        };
        assert!(["SET k v EX 9", "setex k 9 v", "EXPIRE k 9", "PERSIST k", "ZADD z 1 m"].into_iter().all(alone));
        let others = [
            "SET k v NX",
            "SET k v get",
            "ZADD z INCR 1 m",
            "EXPIRE k 9 GT",
            "INCR k",
            "APPEND k v",
            "LPUSH k v",
            "EVAL s 1 k",
        ];
        assert!(!others.into_iter().any(alone));
        assert!(together(&["SET k v", "SADD s m"]));
        assert!(!together(&["SET k v", "INCR n"]) && !together(&["EXPIRE s 9", "SADD s m"]));
        let watched = vec![(ByteString::from("k"), 7)];
        assert!(!Call::Transaction { watched, commands: vec![words("SET k v")] }.may_be_repeated());
    }
}
