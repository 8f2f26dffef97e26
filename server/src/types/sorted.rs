//! Sorted-set commands. Each member is a cell. Of concurrent scores the later by hybrid clock wins, and increments add
//! up.
//!
//! Ranks and ranges are looked up on the coordinator: see [`Keys::at_places`].

mod algebra;
mod range;

use std::sync::Arc;

use crdt::rules::Label;
use replica::{ByteString, CellId, CellKind, Keys, Read, Write};

use crate::access::Access;
use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::limits::{check_cells, check_value};
use crate::pipeline::requests::{call, read_kind, write};
use crate::pipeline::session::Session;
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::events::{self, Events};
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::kind::{Kind, Options};
use crate::pipeline::spec::route::{Rounds, Route};
use crate::pipeline::spec::{
    ALL_BUT_LAST, COUNTED, COUNTED_LATER, Command, FlagNames, IN_TURN, KeySpec, ONE_KEY, OnConnection, OnCoordinator,
    READ, READ_FAST, REMOVE, REMOVE_FAST, REMOVE_IN_TURN, TWO_KEYS, WRITE_FAST, on_connection, on_coordinator, on_keys,
    read_on_coordinator, storing,
};
use crate::pipeline::step::Step;
use crate::pipeline::values::{MIN_BULK_TRIM_CELLS, is_bulk_trim, of_kind, size, value};
use crate::pipeline::via::Via;
use crate::types::blocking::{self, Ends, MultiPop};
use crate::types::dump::{parse_score, score_of, score_text};
use crate::types::scan::{Collection, fetch_cursor, scan};
use crate::types::sets::{Draws, changed, draw_random, has_last_option, parse_draws, read_members, remove_members};
use crate::types::sorted::algebra::{zdiffstore, zinterstore, zrangestore, zunionstore};
use crate::types::sorted::range::{Range, RangeQuery};
use crate::types::strings::increment;

pub(crate) use algebra::{members, put};

const GROUP: &str = "sorted-set";
const STORE_KEYS: KeySpec = KeySpec::Counted { number: 2, first: true };
const ENDS: Ends = ["MIN", "MAX"];
const BLOCKING: &[&str] = &["write", "blocking", IN_TURN];

/// Builds the row of a command that reads one sorted set on its coordinator.
const fn query(name: &'static str, arity: i64, flags: FlagNames, summary: &'static str, run: OnCoordinator) -> Command {
    read_on_coordinator(name, arity, flags, ONE_KEY, GROUP, summary, run)
}

/// Builds the row of a command that combines sorted sets.
const fn combining(name: &'static str, summary: &'static str, run: OnConnection) -> Command {
    on_connection(name, -3, READ, COUNTED, GROUP, summary, run)
}

/// Builds the row of a command that pops from one sorted set.
const fn popping(name: &'static str, summary: &'static str, run: OnCoordinator) -> Command {
    on_coordinator(name, -2, REMOVE_FAST, ONE_KEY, GROUP, summary, run).access(KeyAccess::All(Access::BOTH))
}

/// Builds the row of a command that pops from several sorted sets, or blocks.
const fn blocking_pop(name: &'static str, summary: &'static str, run: OnConnection) -> Command {
    on_connection(name, -3, BLOCKING, ALL_BUT_LAST, GROUP, summary, run)
        .access(KeyAccess::All(Access::BOTH))
        .categories(&["write", "sortedset", "blocking", "fast"])
}

pub(crate) static COMMANDS: &[Command] = &[
    on_keys(
        "ZADD",
        -4,
        WRITE_FAST,
        ONE_KEY,
        GROUP,
        "Sets the scores of members; of concurrent scores, the later one wins.",
        zadd,
    )
    .takes("key [NX | XX] [GT | LT] [CH] [INCR] (score member) ..")
    .kind(Kind::DecidesWith(&["NX", "XX"], Options::BeforeNumber))
    .with(Flags::IDEMPOTENT)
    .with(Flags::BLIND_WRITE)
    .notifies(Events::Custom(events::zadd)),
    on_coordinator("ZINCRBY", 4, WRITE_FAST, ONE_KEY, GROUP, "Adds to a score; concurrent increments add up.", zincrby)
        .takes("key amount member")
        .with(Flags::BLIND_WRITE)
        .access(KeyAccess::All(Access::BOTH))
        .notifies(Events::Always("zincr")),
    on_keys("ZREM", -3, REMOVE_FAST, ONE_KEY, GROUP, "Removes members; a concurrent write survives.", zrem)
        .takes("key member ..")
        .with(Flags::IDEMPOTENT)
        .notifies(Events::IfPositive("zrem")),
    on_keys("ZSCORE", 3, READ_FAST, ONE_KEY, GROUP, "Returns the score of a member.", zscore).takes("key member"),
    on_keys("ZMSCORE", -3, READ_FAST, ONE_KEY, GROUP, "Returns the scores of several members.", zmscore)
        .takes("key member .."),
    on_keys("ZCARD", 2, READ_FAST, ONE_KEY, GROUP, "Returns the number of members.", zcard)
        .takes("key")
        .access(KeyAccess::All(Access::NONE)),
    query("ZCOUNT", 4, READ_FAST, "Counts the members in a range of scores.", zcount).takes("key min max"),
    query("ZLEXCOUNT", 4, READ_FAST, "Counts the members in a range of names.", zlexcount).takes("key min max"),
    query("ZRANK", -3, READ_FAST, "Returns the rank of a member, lowest score first.", zrank)
        .takes("key member [WITHSCORE]"),
    query("ZREVRANK", -3, READ_FAST, "Returns the rank of a member, highest score first.", zrevrank)
        .takes("key member [WITHSCORE]"),
    query("ZRANGE", -4, READ, "Returns members by rank, score or name.", zrange)
        .takes("key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]"),
    query("ZREVRANGE", -4, READ, "Returns members by rank, highest first.", zrevrange)
        .takes("key start stop [WITHSCORES]"),
    query("ZRANGEBYSCORE", -4, READ, "Returns members by score.", zrangebyscore)
        .takes("key min max [WITHSCORES] [LIMIT offset count]"),
    query("ZREVRANGEBYSCORE", -4, READ, "Returns members by score, highest first.", zrevrangebyscore)
        .takes("key max min [WITHSCORES] [LIMIT offset count]"),
    query("ZRANGEBYLEX", -4, READ, "Returns members by name.", zrangebylex).takes("key min max [LIMIT offset count]"),
    query("ZREVRANGEBYLEX", -4, READ, "Returns members by name, last first.", zrevrangebylex)
        .takes("key max min [LIMIT offset count]"),
    storing("ZRANGESTORE", -5, TWO_KEYS, GROUP, "Stores a range of members.", zrangestore)
        .takes("destination source start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count]"),
    on_coordinator("ZREMRANGEBYRANK", 4, REMOVE, ONE_KEY, GROUP, "Removes members by rank.", zremrangebyrank)
        .takes("key start stop")
        .notifies(Events::IfPositive("zremrangebyrank")),
    on_coordinator("ZREMRANGEBYSCORE", 4, REMOVE, ONE_KEY, GROUP, "Removes members by score.", zremrangebyscore)
        .takes("key min max")
        .notifies(Events::IfPositive("zremrangebyscore")),
    on_coordinator("ZREMRANGEBYLEX", 4, REMOVE, ONE_KEY, GROUP, "Removes members by name.", zremrangebylex)
        .takes("key min max")
        .notifies(Events::IfPositive("zremrangebylex")),
    popping("ZPOPMIN", "Pops the lowest-scored members.", zpopmin)
        .takes("key [count]")
        .kind(Kind::Decides)
        .notifies(Events::IfWritten("zpopmin")),
    popping("ZPOPMAX", "Pops the highest-scored members.", zpopmax)
        .takes("key [count]")
        .kind(Kind::Decides)
        .notifies(Events::IfWritten("zpopmax")),
    on_keys("ZMPOP", -4, REMOVE_IN_TURN, COUNTED, GROUP, "Pops from the first non-empty sorted set.", zmpop)
        .takes("numkeys key .. (MIN | MAX) [COUNT count]")
        .kind(Kind::Decides)
        .access(KeyAccess::All(Access::BOTH))
        .notifies(Events::Custom(events::zmpop)),
    blocking_pop("BZPOPMIN", "Runs ZPOPMIN on the first non-empty sorted set, waiting if all are empty.", bzpopmin)
        .takes("key .. timeout")
        .kind(Kind::Decides),
    blocking_pop("BZPOPMAX", "Runs ZPOPMAX on the first non-empty sorted set, waiting if all are empty.", bzpopmax)
        .takes("key .. timeout")
        .kind(Kind::Decides),
    on_connection("BZMPOP", -5, BLOCKING, COUNTED_LATER, GROUP, "Runs ZMPOP, waiting for a member.", bzmpop)
        .takes("timeout numkeys key .. (MIN | MAX) [COUNT count]")
        .kind(Kind::Decides)
        .access(KeyAccess::All(Access::BOTH)),
    query("ZRANDMEMBER", -2, READ, "Returns random members.", zrandmember).takes("key [count [WITHSCORES]]"),
    on_keys("ZSCAN", -3, READ, ONE_KEY, GROUP, "Returns a page of members and scores.", zscan)
        .takes("key cursor [MATCH pattern] [COUNT count] [NOSCORES]")
        .fetches(fetch_cursor)
        .route(Route::SCAN),
    combining("ZUNION", "Returns a union, with combined scores.", algebra::zunion)
        .takes("numkeys key .. [WEIGHTS weight ..] [AGGREGATE (SUM | MIN | MAX)] [WITHSCORES]"),
    combining("ZINTER", "Returns an intersection, with combined scores.", algebra::zinter)
        .takes("numkeys key .. [WEIGHTS weight ..] [AGGREGATE (SUM | MIN | MAX)] [WITHSCORES]")
        .route(Route::VALUES.rounds(Rounds::SizesFirst)),
    combining("ZDIFF", "Returns the members that only the first set has.", algebra::zdiff)
        .takes("numkeys key .. [WITHSCORES]")
        .route(Route::VALUES.rounds(Rounds::SizesFirst)),
    on_keys("ZINTERCARD", -3, READ, COUNTED, GROUP, "Returns the size of an intersection.", algebra::zintercard)
        .takes("numkeys key .. [LIMIT count]")
        .route(Route::VALUES.rounds(Rounds::SizesFirst)),
    storing("ZUNIONSTORE", -4, STORE_KEYS, GROUP, "Stores the union of sorted sets.", zunionstore)
        .takes("destination numkeys key .. [WEIGHTS weight ..] [AGGREGATE (SUM | MIN | MAX)]"),
    storing("ZINTERSTORE", -4, STORE_KEYS, GROUP, "Stores the intersection of sorted sets.", zinterstore)
        .takes("destination numkeys key .. [WEIGHTS weight ..] [AGGREGATE (SUM | MIN | MAX)]"),
    storing("ZDIFFSTORE", -4, STORE_KEYS, GROUP, "Stores the members that only the first sorted set has.", zdiffstore)
        .takes("destination numkeys key .."),
];

/// A member and its score.
pub(crate) type Scored = (Vec<u8>, f64);

fn sort(all: &mut [Scored]) {
    all.sort_by(|(x, of_x), (y, of_y)| (of_x + 0.0).total_cmp(&(of_y + 0.0)).then_with(|| x.cmp(y)));
}

fn to_reply(all: Vec<Scored>, with_scores: bool) -> Reply {
    if with_scores {
        Reply::Pairs(all.into_iter().map(|(member, score)| (member.into(), score.into())).collect())
    } else {
        Reply::array(all.into_iter().map(|(member, _)| member))
    }
}

/// The options of ZADD, and where its pairs begin.
#[derive(Default)]
struct ZaddOptions {
    absent_only: bool,
    present_only: bool,
    greater: bool,
    less: bool,
    counts_changed: bool,
    increments: bool,
    first_pair: usize,
}

impl ZaddOptions {
    fn parse(arguments: &Arguments<'_>) -> Result<Self, Reply> {
        let mut options = Self { first_pair: 2, ..Self::default() };
        loop {
            match arguments.keyword(options.first_pair).as_str() {
                "NX" => options.absent_only = true,
                "XX" => options.present_only = true,
                "GT" => options.greater = true,
                "LT" => options.less = true,
                "CH" => options.counts_changed = true,
                "INCR" => options.increments = true,
                _ => break,
            }
            options.first_pair += 1;
        }
        let pairs = arguments.len() - options.first_pair;
        if pairs == 0 || pairs % 2 == 1 {
            return Err(Reply::syntax_error());
        }
        if options.absent_only && options.present_only {
            return Err(Reply::error("ERR XX and NX options at the same time are not compatible"));
        }
        if options.greater && options.less || options.absent_only && (options.greater || options.less) {
            return Err(Reply::error("ERR GT, LT, and/or NX options at the same time are not compatible"));
        }
        if options.increments && pairs > 2 {
            return Err(Reply::error("ERR INCR option supports a single increment-element pair"));
        }
        Ok(options)
    }

    fn is_plain(&self) -> bool {
        self.first_pair == 2
    }

    /// Members and scores.
    fn pairs(&self, arguments: &Arguments<'_>, node: &Host) -> Result<Vec<(ByteString, f64)>, Refused> {
        let positions = (self.first_pair..arguments.len()).step_by(2);
        let pairs = positions.map(|at| {
            check_value(node, arguments.get(at + 1))?;
            Ok((ByteString::from(arguments.get(at + 1)), arguments.float(at)?))
        });
        pairs.collect()
    }
}

/// Sends a plain `ZADD` as one write. With options, it is forwarded to the coordinator.
pub(crate) fn zadd(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let session = match via {
        Via::Session(session) => session,
        Via::Call(call) => return call.run(node, &|keys| zadd_on_coordinator(arguments, keys, node)),
    };
    let options = match ZaddOptions::parse(arguments) {
        Ok(options) if options.is_plain() => options,
        Ok(_) => return call(arguments, session, node),
        Err(refused) => return refused.into(),
    };
    let pairs = check_cells(arguments).map_err(Refused::from).and_then(|()| options.pairs(arguments, node));
    match pairs {
        Ok(pairs) => {
            let cells = pairs.into_iter().map(|(member, score)| (member, score_text(score))).collect();
            write(Via::Session(session), node, arguments.get(1), Write::Put(CellKind::Score, cells), changed)
        }
        Err(refused) => refused.into_step(node),
    }
}

fn zadd_on_coordinator(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let key = arguments.get(1);
    let options = ZaddOptions::parse(arguments)?;
    let pairs = options.pairs(arguments, node)?;
    size(keys, key, CellKind::Score)?;
    let mut added = 0;
    let mut updated = 0;
    let mut last = None;
    for (member, score) in pairs {
        let before = score_at(keys, key, &member.0)?;
        let to = match before {
            Some(before) if options.increments => before + score,
            _ => score,
        };
        if to.is_nan() {
            return Err(Reply::error("ERR resulting score is not a number (NaN)").into());
        }
        let refuses = match before {
            None => options.present_only,
            Some(before) => options.absent_only || options.greater && to <= before || options.less && to >= before,
        };
        if refuses {
            continue;
        }
        last = Some(to);
        added += i64::from(before.is_none());
        updated += i64::from(before != Some(to));
        // In a cluster, a plain write of the same score still wins against a concurrent removal.
        if before != Some(to) || !(options.increments || keys.is_alone()) {
            if options.increments {
                last = Some(add_score(keys, (key, &member.0), before, score)?);
            } else if options.greater || options.less {
                let label = if options.greater { Label::Greatest } else { Label::Least };
                keys.put_labelled(key, &CellId::score(member.0), &score_text(to).0, label)?;
            } else {
                keys.apply(key, &Write::Put(CellKind::Score, vec![(member, score_text(to))]))?;
            }
        }
    }
    Ok(match (options.increments, options.counts_changed) {
        (true, _) => last.into(),
        (false, true) => Reply::Integer(updated),
        (false, false) => Reply::Integer(added),
    })
}

fn score_at(keys: &Keys<'_, '_>, key: &[u8], member: &[u8]) -> Result<Option<f64>, Refused> {
    Ok(value(keys, key, CellKind::Score, member)?.and_then(|text| parse_score(&text)))
}

/// Adds to a score and gives the sum.
fn add_score(
    keys: &mut Keys<'_, '_>,
    (key, member): (&[u8], &[u8]),
    before: Option<f64>,
    by: f64,
) -> Result<f64, Refused> {
    let before = before.unwrap_or(0.0);
    let cell = CellId::score(member);
    let sum = before + by;
    if !(sum.is_finite() && increment(keys, (key, &cell), &score_text(before).0, &score_text(by).0)?) {
        keys.apply(key, &Write::Put(CellKind::Score, vec![(member.into(), score_text(sum))]))?;
    }
    Ok(score_at(keys, key, member)?.unwrap_or(sum))
}

fn zincrby(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let key = arguments.get(1);
    let by = arguments.float(2)?;
    let member = arguments.get(3);
    check_value(node, member)?;
    let before = score_at(keys, key, member)?;
    if (before.unwrap_or(0.0) + by).is_nan() {
        return Err(Reply::error("ERR resulting score is not a number (NaN)").into());
    }
    Ok(add_score(keys, (key, member), before, by)?.into())
}

fn zrem(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    remove_members(arguments, via, node, CellKind::Score)
}

fn scores(arguments: &Arguments<'_>, via: Via<'_>, node: &Host, reply: fn(Vec<Option<f64>>) -> Reply) -> Step {
    read_members(arguments, via, node, CellKind::Score, move |members, found| {
        let cells = found.by_id();
        reply(members.iter().map(|member| cells.get(member).and_then(|state| score_of(&state.live))).collect())
    })
}

fn zscore(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    scores(arguments, via, node, |scores| scores.first().copied().flatten().into())
}

fn zmscore(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    scores(arguments, via, node, Reply::array)
}

fn zcard(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    read_kind(via, node, arguments.get(1), Read::Summary, CellKind::Score, |found| {
        Reply::Integer(found.counts.of(CellKind::Score) as i64)
    })
}

fn zcount(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let range = Range::by_score(arguments.get(2), arguments.get(3))?;
    Ok(Reply::Integer(range.count(keys, arguments.get(1))? as i64))
}

fn zlexcount(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let range = Range::by_name(arguments.get(2), arguments.get(3))?;
    Ok(Reply::Integer(range.count(keys, arguments.get(1))? as i64))
}

fn zrank(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    rank(arguments, keys, false)
}

fn zrevrank(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    rank(arguments, keys, true)
}

fn rank(arguments: &Arguments<'_>, keys: &Keys<'_, '_>, reverse: bool) -> Done {
    let with_score = has_last_option(arguments, 3, "WITHSCORE")?;
    let (key, member) = (arguments.get(1), arguments.get(2));
    let Some(score) = score_at(keys, key, member)? else {
        return Ok(if with_score { Reply::NullArray } else { Reply::Null });
    };
    let Some(index) = keys.place(key, &CellId::score(member))? else {
        return Err(Reply::error("ERR resulting score is not a number (NaN)").into());
    };
    let index = if reverse { keys.places(key, CellKind::Score)? - 1 - index } else { index };
    let rank = Reply::Integer(index as i64);
    Ok(if with_score { Reply::Array(vec![rank, score.into()]) } else { rank })
}

/// Returns the number of members, after checking the key's type.
fn member_count(keys: &Keys<'_, '_>, key: &[u8]) -> Result<u64, Refused> {
    if of_kind(keys, key, CellKind::Score, &Read::Summary)?.kind.is_none() {
        return Ok(0);
    }
    Ok(keys.places(key, CellKind::Score)?)
}

fn range_reply(arguments: &Arguments<'_>, keys: &Keys<'_, '_>, query: RangeQuery) -> Done {
    Ok(to_reply(query.find(keys, arguments.get(1))?, query.with_scores))
}

fn zrange(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    range_reply(arguments, keys, RangeQuery::parse(arguments, 2, true)?)
}

fn zrevrange(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    range_reply(arguments, keys, RangeQuery::by_rank_reversed(arguments)?)
}

fn zrangebyscore(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let range = Range::by_score(arguments.get(2), arguments.get(3))?;
    range_reply(arguments, keys, RangeQuery::of(arguments, range, false, true)?)
}

fn zrevrangebyscore(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let range = Range::by_score(arguments.get(3), arguments.get(2))?;
    range_reply(arguments, keys, RangeQuery::of(arguments, range, true, true)?)
}

fn zrangebylex(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let range = Range::by_name(arguments.get(2), arguments.get(3))?;
    range_reply(arguments, keys, RangeQuery::of(arguments, range, false, false)?)
}

fn zrevrangebylex(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let range = Range::by_name(arguments.get(3), arguments.get(2))?;
    range_reply(arguments, keys, RangeQuery::of(arguments, range, true, false)?)
}

fn remove(keys: &mut Keys<'_, '_>, key: &[u8], gone: &[Scored]) -> Result<(), Refused> {
    if !gone.is_empty() {
        let names = gone.iter().map(|(member, _)| ByteString(member.clone())).collect();
        keys.apply(key, &Write::Remove(CellKind::Score, names))?;
    }
    Ok(())
}

fn remove_range(keys: &mut Keys<'_, '_>, key: &[u8], range: Range) -> Done {
    if let Some(removed) = remove_most(keys, key, &range)? {
        return Ok(Reply::Integer(removed as i64));
    }
    let gone = RangeQuery::all_of(range).find(keys, key)?;
    remove(keys, key, &gone)?;
    Ok(Reply::count(gone.len()))
}

/// Removes a range as one event if it has most members, and returns their number.
fn remove_most(keys: &mut Keys<'_, '_>, key: &[u8], range: &Range) -> Result<Option<u64>, Refused> {
    let count = member_count(keys, key)?;
    let ranks = if count >= MIN_BULK_TRIM_CELLS { range.ranks(keys, key, false)? } else { None };
    let Some(ranks) = ranks.filter(|ranks| is_bulk_trim(count, count.saturating_sub(ranks.end - ranks.start))) else {
        return Ok(None);
    };
    // A member whose score is not a number has no rank, and is in no range.
    if keys.places(key, CellKind::Score)? != count {
        return Ok(None);
    }
    let charged_bytes = keys.charged_bytes();
    let mut kept = keys.at_places(key, CellKind::Score, 0..ranks.start)?;
    kept.extend(keys.at_places(key, CellKind::Score, ranks.end..count)?);
    let names = Vec::from_iter(kept.into_iter().map(|(member, _)| ByteString(member)));
    keys.set_charged_bytes(charged_bytes)?;
    Ok(keys.trim(key, CellKind::Score, &names)?.then_some(ranks.end - ranks.start))
}

fn zremrangebyrank(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let range = Range::Rank(arguments.integer(2)?, arguments.integer(3)?);
    remove_range(keys, arguments.get(1), range)
}

fn zremrangebyscore(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    remove_range(keys, arguments.get(1), Range::by_score(arguments.get(2), arguments.get(3))?)
}

fn zremrangebylex(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    remove_range(keys, arguments.get(1), Range::by_name(arguments.get(2), arguments.get(3))?)
}

/// Pops up to `count` members from one end.
fn pop(keys: &mut Keys<'_, '_>, key: &[u8], highest: bool, count: u64) -> Result<Vec<Scored>, Refused> {
    let len = member_count(keys, key)?;
    let count = count.min(len);
    let ranks = if highest { len - count..len } else { 0..count };
    let mut taken = if count == 0 { Vec::new() } else { keys.at_places(key, CellKind::Score, ranks)? };
    if highest {
        taken.reverse();
    }
    remove(keys, key, &taken)?;
    Ok(taken)
}

fn zpopmin(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    pop_some(arguments, keys, false)
}

fn zpopmax(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    pop_some(arguments, keys, true)
}

fn pop_some(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, highest: bool) -> Done {
    match arguments.len() {
        2 => {
            let one = pop(keys, arguments.get(1), highest, 1)?.pop();
            Ok(Reply::Array(one.into_iter().flat_map(|(member, score)| [member.into(), score.into()]).collect()))
        }
        3 => {
            let count = arguments.non_negative(2, "ERR value is out of range, must be positive")?;
            Ok(to_reply(pop(keys, arguments.get(1), highest, count)?, true))
        }
        _ => Err(Reply::syntax_error().into()),
    }
}

fn zmpop_on_coordinator(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let MultiPop { sources, is_last: highest, count } = MultiPop::parse(arguments, ENDS)?;
    for key in sources {
        let taken = pop(keys, key, highest, count)?;
        if !taken.is_empty() {
            let pairs = taken.into_iter().map(|(member, score)| Reply::Array(vec![member.into(), score.into()]));
            return Ok(Reply::Array(vec![Reply::copied(key), Reply::Array(pairs.collect())]));
        }
    }
    Ok(Reply::NullArray)
}

fn bzpopmin(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    blocking::block_on_pop(arguments, session, node, "ZPOPMIN")
}

fn bzpopmax(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    blocking::block_on_pop(arguments, session, node, "ZPOPMAX")
}

fn zmpop(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    match via {
        Via::Session(session) => blocking::multi_pop(ENDS, arguments, session, node),
        Via::Call(call) => call.run(node, &|keys| zmpop_on_coordinator(arguments, keys, node)),
    }
}

fn bzmpop(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    blocking::block_on_multi_pop("ZMPOP", ENDS, arguments, session, node)
}

fn zrandmember(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let with_scores = has_last_option(arguments, 3, "WITHSCORES")?;
    let draws = parse_draws(arguments)?;
    let chosen = draw_random(keys, arguments.get(1), CellKind::Score, draws, &mut fastrand::Rng::new())?;
    Ok(match draws {
        Draws::One => chosen.into_iter().next().map(|(member, _)| member).into(),
        _ => to_reply(chosen, with_scores),
    })
}

fn zscan(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    scan(arguments, via, node, Collection::Sorted)
}
