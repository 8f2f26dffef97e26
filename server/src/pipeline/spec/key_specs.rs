//! The key specifications that `COMMAND` reports: where a command's keys are, and what it does to them.

use crate::access::Access;
use crate::base::resp::Reply;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::subcommands::{Subcommand, find_sub};
use crate::pipeline::spec::{Command, KeySpec, access};

const READ: &str = "RO access";
const UPDATE: &str = "RW update";
const READ_AND_UPDATE: &str = "RW access update";
const OVERWRITE: &str = "OW update";
const POP: &str = "RW access delete";

/// The flags of the first key and of the others, for the commands whose ACL permissions do not imply them.
const FLAGS: &[(&str, &str, &str)] = &[
    ("RM delete", "RM delete", "DEL DELIFEQ UNLINK"),
    (
        "RW delete",
        "",
        "DELEX XDELEX HDEL LREM LTRIM SREM XAUTOCLAIM XDEL DELCONSUMER DESTROY XTRIM ZREM ZREMRANGEBYLEX ZREMRANGEBYRANK ZREMRANGEBYSCORE",
    ),
    ("RW insert", "", "APPEND HSETNX LINSERT LPUSH LPUSHX PFADD RPUSH RPUSHX SADD CREATE CREATECONSUMER"),
    ("RW access", "RW access", "PFCOUNT"),
    (UPDATE, "", "XCLAIM"),
    ("RW update delete", "", "XACKDEL"),
    (READ, READ, "XREADGROUP"),
    ("OW insert", "OW insert", "MSETNX SETNX"),
    (OVERWRITE, OVERWRITE, "MSET MSETEX PSETEX RESTORE SETEX"),
    (
        OVERWRITE,
        READ,
        "BITOP GEOSEARCHSTORE SDIFFSTORE SINTERSTORE SUNIONSTORE ZDIFFSTORE ZINTERSTORE ZRANGESTORE ZUNIONSTORE",
    ),
    (READ, OVERWRITE, "COPY GEORADIUS GEORADIUSBYMEMBER SORT"),
    (POP, POP, "BLMPOP BLPOP BRPOP BZMPOP BZPOPMAX BZPOPMIN GETDEL HGETDEL LMPOP LPOP RPOP SPOP ZMPOP ZPOPMAX ZPOPMIN"),
    (POP, "RW insert", "BLMOVE BRPOPLPUSH LMOVE RPOPLPUSH SMOVE"),
    (POP, OVERWRITE, "RENAME"),
    (POP, "OW insert", "RENAMENX"),
    ("RW access insert", READ, "PFMERGE"),
    ("not_key", "not_key", "SPUBLISH SSUBSCRIBE SUNSUBSCRIBE"),
];

/// Returns the flags of a command's first key and of its others. Without arguments, they cover every use.
fn flags(
    command: &Command,
    sub: Option<&Subcommand>,
    arguments: Option<&Arguments<'_>>,
) -> (&'static str, &'static str) {
    let name = sub.map_or(command.name, |sub| sub.name);
    if let Some((first, others, _)) = FLAGS.iter().find(|(.., names)| names.split(' ').any(|it| it == name)) {
        return (first, others);
    }
    if arguments.is_none() && matches!(command.access, access::KeyAccess::ByArguments(_)) {
        return ("RW access update variable_flags", "");
    }
    let (first, others) = access::accesses(command, arguments.unwrap_or(&Arguments::kept(&[])));
    let named = |access| match access {
        Access::NONE if !command.has(Flags::WRITE) => "RO",
        Access::READ => READ,
        Access::BOTH => READ_AND_UPDATE,
        _ if name == "SET" => OVERWRITE,
        _ => UPDATE,
    };
    (named(first), named(others))
}

fn set(flags: &'static str) -> Reply {
    Reply::Set(flags.split(' ').map(Reply::status).collect())
}

/// Returns the flags of the key at this position among the keys of a command.
pub(crate) fn flags_at(command: &Command, arguments: &Arguments<'_>, at: usize) -> Reply {
    let (first, others) = flags(command, find_sub(command, arguments), Some(arguments));
    set(if at == 0 { first } else { others })
}

fn step<const N: usize>(kind: &'static str, spec: [(&'static str, Reply); N]) -> Reply {
    let spec = Reply::map(spec.map(|(name, value)| (Reply::bulk(name), value)));
    Reply::map([(Reply::bulk("type"), Reply::bulk(kind)), (Reply::bulk("spec"), spec)])
}

/// Returns the key specifications of a command or subcommand.
pub(crate) fn describe(command: &Command, sub: Option<&Subcommand>) -> Reply {
    let index = |at: i64| step("index", [("index", at.into())]);
    let keyword =
        |word: &'static str, from: i64| step("keyword", [("keyword", Reply::bulk(word)), ("startfrom", from.into())]);
    let range = |last: i64, by: i64, limit: i64| {
        step("range", [("lastkey", last.into()), ("keystep", by.into()), ("limit", limit.into())])
    };
    let counted = |by: i64| {
        step("keynum", [("keynumidx", Reply::Integer(0)), ("firstkey", Reply::Integer(1)), ("keystep", by.into())])
    };
    let unknown = |flags| (flags, step("unknown", []), step("unknown", []));
    let (first, others) = flags(command, sub, None);
    let one = |at| (first, index(at), range(0, 1, 0));
    let relative = |last: i64, to: i64| if last < 0 { last } else { last - to };
    let mut specs = match sub.map_or(command.keys, |sub| sub.keys) {
        _ if sub.is_none() && !command.subcommands.is_empty() => Vec::new(),
        KeySpec::Fixed(0, ..) => Vec::new(),
        KeySpec::Fixed(at, 0, by) => vec![(first, index(at - 1), counted(by))],
        KeySpec::Fixed(at, last, by) if first == others || at == last => {
            vec![(first, index(at), range(relative(last, at), by, 0))]
        }
        KeySpec::Fixed(at, last, by) => vec![one(at), (others, index(at + 1), range(relative(last, at + 1), by, 0))],
        KeySpec::Counted { number, first: true } => vec![one(1), (others, index(number as i64), counted(1))],
        KeySpec::Counted { number, .. } => vec![(first, index(number as i64), counted(1))],
        KeySpec::Scripted => vec![(first, index(2), counted(1))],
        KeySpec::Streams => {
            vec![(first, keyword("STREAMS", if command.has(Flags::WRITE) { 4 } else { 1 }), range(-1, 1, 2))]
        }
        KeySpec::Inner => vec![unknown(READ_AND_UPDATE)],
    };
    match command.name {
        "SORT" => specs.extend([READ, OVERWRITE].map(unknown)),
        "SORT_RO" => specs.push(unknown(READ)),
        // Their options follow the required arguments.
        "GEORADIUS" | "GEORADIUSBYMEMBER" => {
            specs.extend(["STORE", "STOREDIST"].map(|word| (others, keyword(word, -command.arity), range(0, 1, 0))))
        }
        _ => {}
    }
    let spec = |(flags, begin, find)| {
        let fields = [("flags", set(flags)), ("begin_search", begin), ("find_keys", find)];
        Reply::map(fields.map(|(name, it)| (Reply::bulk(name), it)))
    };
    Reply::Set(specs.into_iter().map(spec).collect())
}
