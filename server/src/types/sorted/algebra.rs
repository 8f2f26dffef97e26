//! Unions, intersections and differences of sorted sets and sets, and `ZRANGESTORE`.

use std::collections::BTreeMap;
use std::sync::Arc;

use replica::{Answer, ByteString, CellKind, Keys, Operation, Read};

use crate::base::cold;
use crate::base::resp::{Reply, parse_integer};
use crate::pipeline::Host;
use crate::pipeline::arguments::{Arguments, parse_float};
use crate::pipeline::error::{Done, Refused, refusal};
use crate::pipeline::group::call::{Call, decode_reply};
use crate::pipeline::group::dump::Contents;
use crate::pipeline::limits::check_name;
use crate::pipeline::requests::{RequestOptions, request};
use crate::pipeline::session::Session;
use crate::pipeline::spec::COUNTED;
use crate::pipeline::step::Step;
use crate::pipeline::via::Via;
use crate::types::dump::score_of;
use crate::types::operands;
use crate::types::sets::{SetOp, in_call, keys_and_limit};
use crate::types::sorted::range::RangeQuery;
use crate::types::sorted::{STORE_KEYS, Scored, sort, to_reply};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Aggregate {
    Sum,
    Least,
    Greatest,
}

impl Aggregate {
    fn apply(self, x: f64, y: f64) -> f64 {
        match self {
            Aggregate::Sum => zero_if_nan(x + y),
            Aggregate::Least => x.min(y),
            Aggregate::Greatest => x.max(y),
        }
    }
}

/// Opposite infinities sum to 0, as in Redis, and so does an infinity times 0.
fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// Refuses a number of keys below 1 at position `at`.
fn check_key_count(arguments: &Arguments<'_>, at: usize) -> Result<(), Reply> {
    if parse_integer(arguments.get(at)).is_some_and(|count| count <= 0) {
        let command = arguments.text(0).to_ascii_lowercase();
        return Err(Reply::error(format!("ERR at least 1 input key is needed for '{command}' command")));
    }
    Ok(())
}

/// The keys and options of a union, intersection or difference.
struct Combination {
    op: SetOp,
    keys: Vec<Vec<u8>>,
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
}

impl Combination {
    fn new(op: SetOp, keys: &[&[u8]]) -> Self {
        let keys: Vec<Vec<u8>> = keys.iter().map(|key| key.to_vec()).collect();
        Self { op, weights: vec![1.0; keys.len()], keys, aggregate: Aggregate::Sum, with_scores: false }
    }

    /// `numkeys key .. [WEIGHTS w ..] [AGGREGATE SUM | MIN | MAX] [WITHSCORES]`
    fn parse(arguments: &Arguments<'_>, number: usize, op: SetOp) -> Result<Self, Refused> {
        let key_spec = if number == 1 { COUNTED } else { STORE_KEYS };
        check_key_count(arguments, number)?;
        let mut parsed = Self::new(op, &key_spec.of(arguments)?[number - 1..]);
        let mut at = number + 1 + parsed.keys.len();
        while at < arguments.len() {
            let remaining = arguments.len() - at - 1;
            let has_weights = op != SetOp::Difference;
            match arguments.keyword(at).as_str() {
                "WITHSCORES" if number == 1 => at += 1,
                "WEIGHTS" if has_weights && remaining >= parsed.keys.len() => {
                    for (index, weight) in parsed.weights.iter_mut().enumerate() {
                        let given = parse_float(arguments.get(at + 1 + index));
                        *weight = given.ok_or_else(|| Reply::error("ERR weight value is not a float"))?;
                    }
                    at += 1 + parsed.keys.len();
                }
                "AGGREGATE" if has_weights && remaining > 0 => {
                    parsed.aggregate = match arguments.keyword(at + 1).as_str() {
                        "SUM" => Aggregate::Sum,
                        "MIN" => Aggregate::Least,
                        "MAX" => Aggregate::Greatest,
                        _ => return Err(Reply::syntax_error().into()),
                    };
                    at += 2;
                }
                _ => return Err(Reply::syntax_error().into()),
            }
            parsed.with_scores |= arguments.is(at - 1, "WITHSCORES");
        }
        Ok(parsed)
    }

    /// Combines the sets. `indexes` gives the index in `sets` of each key. They and the result are in the order of names.
    fn combine(&self, sets: &[Vec<(&[u8], f64)>], indexes: &[usize]) -> Vec<Scored> {
        debug_assert_eq!(indexes.len(), self.weights.len(), "each key has a weight");
        let mut sets = indexes.iter().zip(&self.weights).map(|(index, weight)| {
            sets[*index].iter().map(move |(member, score)| (*member, zero_if_nan(*score * *weight)))
        });
        let mut result: Vec<(&[u8], f64)> = sets.next().into_iter().flatten().collect();
        let mut distinct = result.len();
        for set in sets {
            if self.op == SetOp::Union {
                result.extend(set);
                // Merging after each of many small sets would be quadratic.
                if result.len() > 2 * distinct {
                    self.merge_repeated(&mut result);
                    distinct = result.len();
                }
                continue;
            }
            let mut set = set.peekable();
            result.retain_mut(|(member, score)| {
                while set.next_if(|(other, _)| other < member).is_some() {}
                let found = set.next_if(|(other, _)| other == member);
                *score = found.map_or(*score, |(_, other)| self.aggregate.apply(*score, other));
                found.is_some() == (self.op == SetOp::Intersection)
            });
        }
        if result.len() > distinct {
            self.merge_repeated(&mut result);
        }
        result.into_iter().map(|(member, score)| (member.to_vec(), score)).collect()
    }

    /// Sorts members by name, and aggregates the scores of each in their order.
    fn merge_repeated(&self, all: &mut Vec<(&[u8], f64)>) {
        all.sort_by_key(|(member, _)| *member);
        all.dedup_by(|(member, score), (kept, sum)| {
            let is_repeated = member == kept;
            if is_repeated {
                *sum = self.aggregate.apply(*sum, *score);
            }
            is_repeated
        });
    }

    /// Reads the sets, and continues with their combination in the order of names.
    fn run(
        self,
        destination: Option<&[u8]>,
        session: &Session,
        node: &Host,
        then: impl FnOnce(Vec<Scored>, &Arc<Host>) -> Step + 'static,
    ) -> Step {
        if let Some(refused) = self.keys.iter().find_map(|key| check_name(node, key).err()) {
            return refused.into();
        }
        // Read a repeated key once.
        let names = self.keys.clone();
        let mut distinct = BTreeMap::new();
        let index_of = |key| {
            let next = distinct.len();
            *distinct.entry(key).or_insert(next)
        };
        let indexes: Vec<usize> = names.iter().map(index_of).collect();
        let mut keys: Vec<_> = distinct.into_iter().collect();
        cold::sort_by(&mut keys, &|one, other| one.1.cmp(&other.1));
        let keys: Vec<&[u8]> = keys.iter().map(|(key, _)| key.as_slice()).collect();
        operands::read(&keys, self.op, destination, session, node, move |operands, node| {
            let mut sets = Vec::with_capacity(operands.len());
            for found in &operands {
                sets.push(match found.kind {
                    None | Some(CellKind::Score) => found
                        .of(CellKind::Score)
                        .filter_map(|(name, cell)| Some((name, score_of(&cell.live)?)))
                        .collect(),
                    Some(CellKind::Member) => found.of(CellKind::Member).map(|(name, _)| (name, 1.0)).collect(),
                    Some(_) => return Reply::wrong_type().into(),
                });
            }
            then(self.combine(&sets, &indexes), node)
        })
    }
}

fn reply_with(arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>, op: SetOp) -> Step {
    match Combination::parse(arguments, 1, op) {
        Ok(parsed) => {
            let with_scores = parsed.with_scores;
            parsed.run(None, session, node, move |mut all, _| {
                sort(&mut all);
                to_reply(all, with_scores).into()
            })
        }
        Err(refused) => refused.into_step(node),
    }
}

pub(super) fn zunion(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    reply_with(arguments, session, node, SetOp::Union)
}

pub(super) fn zinter(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    reply_with(arguments, session, node, SetOp::Intersection)
}

pub(super) fn zdiff(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    reply_with(arguments, session, node, SetOp::Difference)
}

pub(super) fn zintercard(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let (keys, limit) = match check_key_count(arguments, 1).and_then(|()| keys_and_limit(arguments)) {
        Ok(parsed) => parsed,
        Err(refused) => return refused.into(),
    };
    let reply = move |members: usize| Reply::count(members.min(limit));
    let op = SetOp::Intersection;
    match via {
        Via::Session(session) => {
            Combination::new(op, &keys).run(None, session, node, move |all, _| reply(all.len()).into())
        }
        Via::Call(call) => call.run(node, &|open| {
            in_call::combine(open, &keys, &[CellKind::Member, CellKind::Score], op, &|all| reply(all.len()))
        }),
    }
}

/// Replaces the key `to` with these members, and replies with their number.
pub(crate) fn put(to: &[u8], all: Vec<Scored>, event: &str, options: &RequestOptions, node: &Arc<Host>) -> Step {
    let count = all.len();
    let contents = Contents::Sorted(all.into_iter().map(|(member, score)| (ByteString(member), score)).collect());
    options.store(to, event, contents, count, node)
}

fn store(arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>, op: SetOp) -> Step {
    let to = arguments.get(1).to_vec();
    let options = RequestOptions::of(session);
    if let Err(refused) = check_name(node, &to) {
        return refused.into();
    }
    let event = match op {
        SetOp::Intersection => "zinterstore",
        SetOp::Union => "zunionstore",
        SetOp::Difference => "zdiffstore",
    };
    match Combination::parse(arguments, 2, op) {
        Ok(parsed) => {
            parsed.run(Some(arguments.get(1)), session, node, move |all, node| put(&to, all, event, &options, node))
        }
        Err(refused) => refused.into_step(node),
    }
}

pub(crate) fn zunionstore(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    store(arguments, session, node, SetOp::Union)
}

pub(crate) fn zinterstore(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    store(arguments, session, node, SetOp::Intersection)
}

pub(crate) fn zdiffstore(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    store(arguments, session, node, SetOp::Difference)
}

pub(crate) fn zrangestore(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    if let Err(refused) = RangeQuery::parse(arguments, 3, false) {
        return refused.into_step(node);
    }
    let to = arguments.get(1).to_vec();
    let from = arguments.get(2);
    let options = RequestOptions::of(session);
    if let Err(refused) = check_name(node, &to).and_then(|()| check_name(node, from)) {
        return refused.into();
    }
    let words = std::iter::once(&b"ZRANGE"[..]).chain(arguments.skip(2)).map(ByteString::from).collect();
    let ranged = Read::Call(Call::Ranged(words).encode());
    Step::ask_one(request(session, node, from, Operation::Read(ranged)), move |answer, node| match answer {
        Answer::Found(found) => match decode_reply(&found.said.0) {
            Reply::Pairs(pairs) => {
                put(&to, pairs.into_iter().filter_map(scored).collect(), "zrangestore", &options, node)
            }
            refused => refused.into(),
        },
        other => refusal(&other, node).into(),
    })
}

/// Returns the members and scores that a `ZRANGE` with these arguments selects.
pub(crate) fn members(arguments: &Arguments<'_>, keys: &Keys<'_, '_>) -> Done {
    Ok(to_reply(RangeQuery::parse(arguments, 2, false)?.find(keys, arguments.get(1))?, true))
}

fn scored(pair: (Reply, Reply)) -> Option<Scored> {
    match pair {
        (Reply::Bulk(member), Reply::Double(score)) => Some((member.to_vec(), score)),
        _ => None,
    }
}
