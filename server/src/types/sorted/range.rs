//! Ranges of a sorted set, by rank, score or name.

use std::ops::{Bound, RangeBounds as _};

use replica::{CellKind, Keys, Read};

use crate::base::resp::Reply;
use crate::pipeline::arguments::{Arguments, parse_float};
use crate::pipeline::error::Refused;
use crate::pipeline::values::{index_range, of_kind};
use crate::types::sets::has_last_option;
use crate::types::sorted::Scored;

type Ranks = std::ops::Range<u64>;

/// A range of ranks, scores or names.
pub(crate) enum Range {
    /// Inclusive ranks. Negative ones count from the end.
    Rank(i64, i64),
    /// Scores.
    Score(Bound<f64>, Bound<f64>),
    /// Names. If scores differ, the matching members are returned in score order.
    Name(Bound<Vec<u8>>, Bound<Vec<u8>>),
    /// An empty range, whose minimum is `+` or whose maximum is `-`.
    Nothing,
}

impl Range {
    pub(super) fn by_score(least: &[u8], greatest: &[u8]) -> Result<Self, Refused> {
        let bound = |text: &[u8]| {
            let (text, is_open) = text.strip_prefix(b"(").map_or((text, false), |text| (text, true));
            // A lone `(` excludes 0.
            let score = if is_open && text.is_empty() { Some(0.0) } else { parse_float(text) };
            let score = score.ok_or_else(|| Reply::error("ERR min or max is not a float"))?;
            Ok::<_, Reply>(if is_open { Bound::Excluded(score) } else { Bound::Included(score) })
        };
        Ok(Range::Score(bound(least)?, bound(greatest)?))
    }

    pub(crate) fn by_name(least: &[u8], greatest: &[u8]) -> Result<Self, Refused> {
        let bound = |text: &[u8]| match text {
            b"-" | b"+" => Ok(Bound::Unbounded),
            [b'[', name @ ..] => Ok(Bound::Included(name.to_vec())),
            [b'(', name @ ..] => Ok(Bound::Excluded(name.to_vec())),
            _ => Err(Reply::error("ERR min or max not valid string range item")),
        };
        let (from, to) = (bound(least)?, bound(greatest)?);
        Ok(if least == b"+" || greatest == b"-" { Range::Nothing } else { Range::Name(from, to) })
    }

    /// Returns the positions in the range. With `reverse`, ranks count from the end. Gives `None` for a range of names
    /// if scores differ.
    pub(crate) fn ranks(&self, keys: &Keys<'_, '_>, key: &[u8], reverse: bool) -> Result<Option<Ranks>, Refused> {
        if of_kind(keys, key, CellKind::Score, &Read::Summary)?.kind.is_none() {
            return Ok(Some(0..0));
        }
        Ok(match self {
            Range::Nothing => Some(0..0),
            Range::Score(least, greatest) => Some(keys.places_between(key, *least, *greatest)?),
            Range::Name(least, greatest) => {
                let names = (least.as_ref().map(Vec::as_slice), greatest.as_ref().map(Vec::as_slice));
                keys.places_named(key, CellKind::Score, names)?
            }
            Range::Rank(from, to) => {
                let len = keys.places(key, CellKind::Score)?;
                let ranks = index_range(usize::try_from(len).unwrap_or(usize::MAX), *from, *to);
                let ranks = ranks.start as u64..ranks.end as u64;
                Some(if reverse && !ranks.is_empty() { len - ranks.end..len - ranks.start } else { ranks })
            }
        })
    }

    /// Returns all members whose names are in the range, in score order.
    fn members_by_name(&self, keys: &Keys<'_, '_>, key: &[u8]) -> Result<Vec<Scored>, Refused> {
        let mut all = keys.at_places(key, CellKind::Score, 0..u64::MAX)?;
        if let Range::Name(least, greatest) = self {
            all.retain(|(name, _)| (least.as_ref(), greatest.as_ref()).contains(&name));
        }
        Ok(all)
    }

    /// Counts the members in the range.
    pub(crate) fn count(&self, keys: &Keys<'_, '_>, key: &[u8]) -> Result<u64, Refused> {
        Ok(match self.ranks(keys, key, false)? {
            Some(ranks) => ranks.end - ranks.start,
            None => self.members_by_name(keys, key)?.len() as u64,
        })
    }
}

/// A range with its direction, limit and reply format.
pub(super) struct RangeQuery {
    range: Range,
    reverse: bool,
    limit: Option<(i64, i64)>,
    pub(super) with_scores: bool,
}

impl RangeQuery {
    /// `min max [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`
    pub(crate) fn parse(arguments: &Arguments<'_>, from: usize, may_show_scores: bool) -> Result<Self, Refused> {
        let mut by_score = false;
        let mut by_name = false;
        let mut reverse = false;
        let mut limit = None;
        let mut with_scores = false;
        let mut at = from + 2;
        while at < arguments.len() {
            match arguments.keyword(at).as_str() {
                "BYSCORE" if !by_name => by_score = true,
                "BYLEX" if !by_score => by_name = true,
                "REV" => reverse = true,
                "WITHSCORES" if may_show_scores => with_scores = true,
                "LIMIT" if at + 2 < arguments.len() => {
                    limit = Some((arguments.integer(at + 1)?, arguments.integer(at + 2)?));
                    at += 2;
                }
                _ => return Err(Reply::syntax_error().into()),
            }
            at += 1;
        }
        if limit.is_some() && !by_score && !by_name {
            let why = "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
            return Err(Reply::error(why).into());
        }
        if with_scores && by_name {
            let why = "ERR syntax error, WITHSCORES not supported in combination with BYLEX";
            return Err(Reply::error(why).into());
        }
        let first = arguments.get(from);
        let second = arguments.get(from + 1);
        let (least, greatest) = if reverse { (second, first) } else { (first, second) };
        let range = match (by_score, by_name) {
            (true, _) => Range::by_score(least, greatest)?,
            (_, true) => Range::by_name(least, greatest)?,
            _ => Range::Rank(arguments.integer(from)?, arguments.integer(from + 1)?),
        };
        Ok(Self { range, reverse, limit, with_scores })
    }

    /// `ZREVRANGE key start stop [WITHSCORES]`
    pub(super) fn by_rank_reversed(arguments: &Arguments<'_>) -> Result<Self, Refused> {
        let range = Range::Rank(arguments.integer(2)?, arguments.integer(3)?);
        let with_scores = has_last_option(arguments, 4, "WITHSCORES")?;
        Ok(Self { range, reverse: true, limit: None, with_scores })
    }

    /// Parses `.. [WITHSCORES] [LIMIT offset count]`, for commands whose name gives the kind of range.
    pub(crate) fn of(
        arguments: &Arguments<'_>,
        range: Range,
        reverse: bool,
        may_show_scores: bool,
    ) -> Result<Self, Refused> {
        let mut query = Self { reverse, ..Self::all_of(range) };
        let mut at = 4;
        while at < arguments.len() {
            if arguments.is(at, "WITHSCORES") && may_show_scores {
                query.with_scores = true;
                at += 1;
            } else if arguments.is(at, "LIMIT") && at + 2 < arguments.len() {
                query.limit = Some((arguments.integer(at + 1)?, arguments.integer(at + 2)?));
                at += 3;
            } else {
                return Err(Reply::syntax_error().into());
            }
        }
        Ok(query)
    }

    /// Selects every member in the range.
    pub(crate) fn all_of(range: Range) -> Self {
        Self { range, reverse: false, limit: None, with_scores: false }
    }

    /// Returns the offset and count of the `LIMIT`.
    fn limits(&self) -> (u64, u64) {
        let Some((offset, count)) = self.limit else { return (0, u64::MAX) };
        u64::try_from(offset).map_or((0, 0), |offset| (offset, u64::try_from(count).unwrap_or(u64::MAX)))
    }

    /// Returns the selected members, in the requested direction.
    pub(crate) fn find(&self, keys: &Keys<'_, '_>, key: &[u8]) -> Result<Vec<Scored>, Refused> {
        let (offset, count) = self.limits();
        let mut found = match self.range.ranks(keys, key, self.reverse)? {
            Some(ranks) => match apply_limit(ranks, offset, count, self.reverse) {
                wanted if wanted.is_empty() => Vec::new(),
                wanted => keys.at_places(key, CellKind::Score, wanted)?,
            },
            None => {
                let named = self.range.members_by_name(keys, key)?;
                let wanted = apply_limit(0..named.len() as u64, offset, count, self.reverse);
                let [skip, take] = [wanted.start, wanted.end - wanted.start].map(|n| n as usize);
                named.into_iter().skip(skip).take(take).collect()
            }
        };
        if self.reverse {
            found.reverse();
        }
        Ok(found)
    }
}

/// Applies an offset and count to a range of positions, from its end if `reverse`.
fn apply_limit(ranks: Ranks, offset: u64, count: u64, reverse: bool) -> Ranks {
    if reverse {
        let end = ranks.end.saturating_sub(offset).max(ranks.start);
        end.saturating_sub(count).max(ranks.start)..end
    } else {
        let start = ranks.start.saturating_add(offset).min(ranks.end);
        start..start.saturating_add(count).min(ranks.end)
    }
}
