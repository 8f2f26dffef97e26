//! Finds the members of a sorted set that are within an area.

use std::ops::Bound;

use replica::{CellId, CellKind, Failure, Found, Keys, Read};
use serde::{Deserialize, Serialize};

use crate::base::resp::Reply;
use crate::pipeline::error::Done;
use crate::pipeline::group::call::{Call, decode_reply};
use crate::pipeline::values::of_kind;
use crate::types::dump::score_of;
use crate::types::geo::hash::{Area, Place};
use crate::types::geo::location_of;

/// The members that are taken from the rank index at once.
const PAGE_MEMBERS: u64 = 256;

/// The centre of a search.
#[derive(Serialize, Deserialize)]
pub(super) enum Centre {
    Location(Place),
    Member(Vec<u8>),
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Order {
    None,
    Nearest,
    Farthest,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Query {
    pub(super) centre: Centre,
    pub(super) area: Area,
    pub(crate) order: Order,
    pub(crate) count: usize,
}

/// A member within the area.
#[derive(Serialize, Deserialize)]
pub(crate) struct Hit {
    #[serde(with = "serde_bytes")]
    pub(crate) member: Vec<u8>,
    pub(crate) score: f64,
    pub(super) distance_m: f64,
}

impl Query {
    /// Returns the read that makes the key's coordinator [`execute`] it.
    pub(crate) fn to_read(&self, key: &[u8]) -> Read {
        Read::Call(Call::Nearby(key.into(), postcard::to_vec(self).unwrap_or_default().into()).encode())
    }

    /// Returns the hits in the result of that read, or in all cells of the key.
    pub(crate) fn hits(&self, found: &Found) -> Result<Vec<Hit>, Reply> {
        match found.kind {
            _ if !found.said.0.is_empty() => match decode_reply(&found.said.0) {
                Reply::Bulk(hits) => {
                    postcard::from_bytes(&hits).map_err(|_| Reply::error("ERR cannot decode the coordinator's reply"))
                }
                refused => Err(refused),
            },
            None => Ok(Vec::new()),
            Some(CellKind::Score) => {
                let centre = self.centre_in(found)?;
                let hits = found
                    .of(CellKind::Score)
                    .filter_map(|(name, cell)| self.hit(centre, name.to_vec(), score_of(&cell.live)?));
                Ok(self.select(hits.collect()))
            }
            Some(_) => Err(Reply::wrong_type()),
        }
    }

    fn centre_in(&self, found: &Found) -> Result<Place, Reply> {
        match &self.centre {
            Centre::Location(location) => Ok(*location),
            Centre::Member(member) => found
                .cell(&CellId::score(member.clone()))
                .and_then(location_of)
                .ok_or_else(|| Reply::error("ERR could not decode requested zset member")),
        }
    }

    fn hit(&self, centre: Place, member: Vec<u8>, score: f64) -> Option<Hit> {
        Some(Hit { member, score, distance_m: self.area.distance_m(centre, Place::of_score(score))? })
    }

    fn select(&self, mut hits: Vec<Hit>) -> Vec<Hit> {
        let rank = |hit: &Hit| match self.order {
            Order::None => hit.score,
            Order::Nearest => hit.distance_m,
            Order::Farthest => -hit.distance_m,
        };
        hits.sort_unstable_by(|one, other| {
            rank(one).total_cmp(&rank(other)).then_with(|| one.member.cmp(&other.member))
        });
        hits.truncate(self.count);
        hits
    }
}

/// Executes an encoded query, and replies with the encoded hits.
pub(crate) fn execute(key: &[u8], query: &[u8], keys: &Keys<'_, '_>) -> Done {
    let query: Query = postcard::from_bytes(query).map_err(|_| Failure::NotUnderstood)?;
    let read = match &query.centre {
        Centre::Location(_) => Read::Summary,
        Centre::Member(member) => Read::Cells(vec![CellId::score(member.clone())]),
    };
    let found = of_kind(keys, key, CellKind::Score, &read)?;
    let mut hits = Vec::new();
    if found.kind.is_some() {
        let centre = query.centre_in(&found)?;
        for scores in query.area.score_ranges(centre) {
            // A score that is no geohash stands for the first or the last.
            let least = if scores.start == 0 { Bound::Unbounded } else { Bound::Included(scores.start as f64) };
            let end = if scores.end == u64::MAX { Bound::Unbounded } else { Bound::Excluded(scores.end as f64) };
            let ranks = keys.places_between(key, least, end)?;
            for from in ranks.clone().step_by(PAGE_MEMBERS as usize) {
                if query.order == Order::None && hits.len() >= query.count {
                    break;
                }
                let page = keys.at_places(key, CellKind::Score, from..ranks.end.min(from + PAGE_MEMBERS))?;
                hits.extend(page.into_iter().filter_map(|(member, score)| query.hit(centre, member, score)));
            }
        }
    }
    Ok(Reply::bulk(postcard::to_vec(&query.select(hits)).unwrap_or_default()))
}
