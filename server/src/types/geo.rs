//! Geospatial commands. Locations are members of a sorted set with Redis' 52-bit geohash scores, so all sorted-set
//! commands work on them.

mod hash;
pub(crate) mod nearby;

use std::sync::Arc;

use replica::{Answer, ByteString, CellId, CellKind, CellState, Operation, Read};

use crate::access::Access;
use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::{Arguments, parse_float};
use crate::pipeline::error::{Refused, refusal};
use crate::pipeline::limits::{check_name, check_value};
use crate::pipeline::requests::{RequestOptions, read_kind, request};
use crate::pipeline::session::Session;
use crate::pipeline::spec::access::{self, KeyAccess};
use crate::pipeline::spec::events::{self, Events};
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::kind::{Kind, Options};
use crate::pipeline::spec::{
    Command, ONE_KEY, OnConnection, READ, TWO_KEYS, WRITE, WRITE_IN_TURN, on_connection, on_keys, storing,
};
use crate::pipeline::step::Step;
use crate::pipeline::via::Via;
use crate::types::dump::score_of;
use crate::types::geo::hash::{Area, Place};
use crate::types::geo::nearby::{Centre, Hit, Order, Query};
use crate::types::sorted::{put, zadd};

const GROUP: &str = "geo";

/// Builds the row of a search that can store its result.
const fn radius_row(name: &'static str, arity: i64, summary: &'static str, run: OnConnection) -> Command {
    on_connection(name, arity, WRITE_IN_TURN, ONE_KEY, GROUP, summary, run)
        .with(Flags::MOVABLE_KEYS)
        .access(KeyAccess::All(Access::READ))
}

pub(crate) static COMMANDS: &[Command] = &[
    on_keys("GEOADD", -5, WRITE, ONE_KEY, GROUP, "Adds members with their coordinates.", add).takes("key [NX | XX] [CH] (longitude latitude member) ..")
        .kind(Kind::DecidesWith(&["NX", "XX"], Options::BeforeNumber))
        .notifies(Events::Custom(events::zadd)),
    on_keys("GEOPOS", -2, READ, ONE_KEY, GROUP, "Returns the coordinates of members.", positions).takes("key [member ..]"),
    on_keys("GEODIST", -4, READ, ONE_KEY, GROUP, "Returns the distance between two members.", distance).takes("key member other-member [M | KM | FT | MI]"),
    on_keys("GEOHASH", -2, READ, ONE_KEY, GROUP, "Returns the geohashes of members.", hashes).takes("key [member ..]"),
    on_connection("GEOSEARCH", -7, READ, ONE_KEY, GROUP, "Returns the members within a circle or box.", search).takes("key (FROMMEMBER member | FROMLONLAT longitude latitude) (BYRADIUS radius | BYBOX width height) (M | KM | FT | MI) [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]"),
    storing("GEOSEARCHSTORE", -8, TWO_KEYS, GROUP, "Stores the members within a circle or box.", search_and_store).takes("destination source (FROMMEMBER member | FROMLONLAT longitude latitude) (BYRADIUS radius | BYBOX width height) (M | KM | FT | MI) [ASC | DESC] [COUNT count [ANY]] [STOREDIST]"),
    radius_row("GEORADIUS", -6, "Returns or stores the members within a circle.", radius).takes("key longitude latitude radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE destination | STOREDIST destination]")
        .destination(access::stored_by_radius::<6>),
    on_connection("GEORADIUS_RO", -6, READ, ONE_KEY, GROUP, "Returns the members within a circle.", radius_ro).takes("key longitude latitude radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]"),
    radius_row(
        "GEORADIUSBYMEMBER",
        -5,
        "Returns or stores the members within a circle around a member.",
        radius_of_member,
    ).takes("key member radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE destination | STOREDIST destination]")
    .destination(access::stored_by_radius::<5>),
    on_connection(
        "GEORADIUSBYMEMBER_RO",
        -5,
        READ,
        ONE_KEY,
        GROUP,
        "Returns the members within a circle around a member.",
        radius_of_member_ro,
    ).takes("key member radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]"),
];

fn parse_location(arguments: &Arguments<'_>, at: usize) -> Result<Place, Refused> {
    let longitude = arguments.float(at)?;
    let latitude = arguments.float(at + 1)?;
    let invalid = || Reply::error(format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"));
    Ok(Place::new(longitude, latitude).ok_or_else(invalid)?)
}

/// Parses a unit into its length in metres.
fn unit(arguments: &Arguments<'_>, at: usize) -> Result<f64, Refused> {
    Ok(match arguments.keyword(at).as_str() {
        "M" => 1.0,
        "KM" => 1_000.0,
        "FT" => 0.304_8,
        "MI" => 1_609.34,
        _ => return Err(Reply::error("ERR unsupported unit provided. please use M, KM, FT, MI").into()),
    })
}

/// Rewrites a `GEOADD` as a `ZADD`.
fn as_zadd(arguments: &Arguments<'_>) -> Result<Vec<ByteString>, Refused> {
    let mut first = 2;
    while first < arguments.len() && ["NX", "XX", "CH"].iter().any(|word| arguments.is(first, word)) {
        first += 1;
    }
    let has = |word| (2..first).any(|at| arguments.is(at, word));
    if !(arguments.len() - first).is_multiple_of(3) || has("NX") && has("XX") {
        return Err(Reply::syntax_error().into());
    }
    let mut words = vec![ByteString::from("ZADD")];
    words.extend((1..first).map(|at| ByteString::from(arguments.get(at))));
    for at in (first..arguments.len()).step_by(3) {
        let score = parse_location(arguments, at)?.score();
        words.extend([ByteString::from(score.to_string()), ByteString::from(arguments.get(at + 2))]);
    }
    Ok(words)
}

fn add(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    match as_zadd(arguments) {
        Ok(words) => zadd(&Arguments::kept(&words), via, node),
        Err(refused) => refused.into_step(node),
    }
}

/// Reads the locations of members, and builds the reply with `to_reply`.
fn with_locations(
    arguments: &Arguments<'_>,
    via: Via<'_>,
    node: &Host,
    to_reply: impl FnOnce(Vec<Option<Place>>) -> Reply + Send + 'static,
    members: std::ops::Range<usize>,
) -> Step {
    let cells: Vec<CellId> = members.map(|at| CellId::score(arguments.get(at))).collect();
    if let Some(refused) = cells.iter().find_map(|cell| check_value(node, &cell.name).err()) {
        return refused.into();
    }
    let mut wanted = cells.clone();
    wanted.sort();
    wanted.dedup();
    read_kind(via, node, arguments.get(1), Read::Cells(wanted), CellKind::Score, move |found| {
        let found = found.by_id();
        to_reply(cells.iter().map(|cell| location_of(found.get(cell)?)).collect())
    })
}

fn location_of(cell: &CellState) -> Option<Place> {
    score_of(&cell.live).map(Place::of_score)
}

/// A coordinate in the digits that Redis gives it.
fn coordinate(degrees: f64) -> Reply {
    let text = format!("{degrees:.17}");
    let text = text.trim_end_matches('0').trim_end_matches('.');
    Reply::Decimal(if text == "-0" { "0" } else { text }.to_owned())
}

fn coordinates(location: Place) -> Reply {
    Reply::Array(vec![coordinate(location.longitude), coordinate(location.latitude)])
}

fn positions(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let to_reply = |all: Vec<Option<Place>>| {
        Reply::Array(all.into_iter().map(|it| it.map_or(Reply::NullArray, coordinates)).collect())
    };
    with_locations(arguments, via, node, to_reply, 2..arguments.len())
}

fn hashes(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let reply = |all: Vec<Option<Place>>| Reply::array(all.into_iter().map(|it| it.map(Place::hash)));
    with_locations(arguments, via, node, reply, 2..arguments.len())
}

fn distance(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let metres = match arguments.len() {
        4 => Ok(1.0),
        5 => unit(arguments, 4),
        _ => Err(Reply::syntax_error().into()),
    };
    let metres = match metres {
        Ok(metres) => metres,
        Err(refused) => return refused.into_step(node),
    };
    let to_reply = move |locations: Vec<Option<Place>>| match locations.as_slice() {
        [Some(from), Some(to)] => length(from.distance_m(*to) / metres),
        _ => Reply::Null,
    };
    with_locations(arguments, via, node, to_reply, 2..4)
}

fn length(length: f64) -> Reply {
    Reply::bulk(format!("{length:.4}"))
}

/// The variant of a search command, which determines the options that it accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Search,
    SearchAndStore,
    Radius,
    RadiusReadOnly,
}

/// The destination key of a search, and the scores to store.
struct Target {
    key: Vec<u8>,
    event: &'static str,
    by_distance: bool,
}

struct Search {
    query: Query,
    /// The length in metres of the unit for distances in the reply.
    unit_m: f64,
    with_coordinates: bool,
    with_distance: bool,
    with_score: bool,
    target: Option<Target>,
}

/// The centre and area of a search, if positional arguments gave them.
#[derive(Default)]
struct Positional {
    centre: Option<Centre>,
    area: Option<(Area, f64)>,
}

fn parse_length(arguments: &Arguments<'_>, at: usize, name: &str) -> Result<f64, Refused> {
    let number = parse_float(arguments.get(at));
    Ok(number.ok_or_else(|| Reply::error(format!("ERR need numeric {name}")))?)
}

fn circle(arguments: &Arguments<'_>, at: usize) -> Result<(Area, f64), Refused> {
    let radius = parse_length(arguments, at, "radius")?;
    if radius < 0.0 {
        return Err(Reply::error("ERR radius cannot be negative").into());
    }
    let metres = unit(arguments, at + 1)?;
    Ok((Area::Circle(radius * metres), metres))
}

fn rectangle(arguments: &Arguments<'_>, at: usize) -> Result<(Area, f64), Refused> {
    let width = parse_length(arguments, at, "width")?;
    let height = parse_length(arguments, at + 1, "height")?;
    if width < 0.0 || height < 0.0 {
        return Err(Reply::error("ERR height or width cannot be negative").into());
    }
    let metres = unit(arguments, at + 2)?;
    Ok((Area::Box(width * metres, height * metres), metres))
}

impl Search {
    fn parse(arguments: &Arguments<'_>, form: Form, given: Positional, mut at: usize) -> Result<Self, Refused> {
        let Positional { mut centre, mut area } = given;
        let mut with_coordinates = false;
        let mut with_distance = false;
        let mut with_score = false;
        let mut order = Order::None;
        let mut count = None;
        let mut any = false;
        let mut target = (form == Form::SearchAndStore).then(|| Target {
            key: arguments.get(1).to_vec(),
            event: "geosearchstore",
            by_distance: false,
        });
        while at < arguments.len() {
            let remaining = arguments.len() - at - 1;
            let is_search = matches!(form, Form::Search | Form::SearchAndStore);
            match arguments.keyword(at).as_str() {
                "WITHDIST" => with_distance = true,
                "WITHHASH" => with_score = true,
                "WITHCOORD" => with_coordinates = true,
                "ANY" => any = true,
                "ASC" => order = Order::Nearest,
                "DESC" => order = Order::Farthest,
                "COUNT" if remaining > 0 => {
                    let number = arguments.integer(at + 1)?;
                    let number = usize::try_from(number).ok().filter(|number| *number > 0);
                    count = Some(number.ok_or_else(|| Reply::error("ERR COUNT must be > 0"))?);
                    at += 1;
                }
                word @ ("STORE" | "STOREDIST") if remaining > 0 && form == Form::Radius => {
                    let key = arguments.get(at + 1).to_vec();
                    let by_distance = word == "STOREDIST";
                    target = Some(Target { key, event: "georadiusstore", by_distance });
                    at += 1;
                }
                "STOREDIST" if form == Form::SearchAndStore => {
                    target.iter_mut().for_each(|target| target.by_distance = true);
                }
                "FROMMEMBER" if remaining > 0 && is_search && centre.is_none() => {
                    centre = Some(Centre::Member(arguments.get(at + 1).to_vec()));
                    at += 1;
                }
                "FROMLONLAT" if remaining > 1 && is_search && centre.is_none() => {
                    centre = Some(Centre::Location(parse_location(arguments, at + 1)?));
                    at += 2;
                }
                "BYRADIUS" if remaining > 1 && is_search && area.is_none() => {
                    area = Some(circle(arguments, at + 1)?);
                    at += 2;
                }
                "BYBOX" if remaining > 2 && is_search && area.is_none() => {
                    area = Some(rectangle(arguments, at + 1)?);
                    at += 3;
                }
                _ => return Err(Reply::syntax_error().into()),
            }
            at += 1;
        }
        if target.is_some() && (with_coordinates || with_distance || with_score) {
            let subject = if form == Form::SearchAndStore { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            let why = format!("ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options");
            return Err(Reply::error(why).into());
        }
        let missing = |words: &str| {
            Reply::error(format!("ERR exactly one of {words} can be specified for {}", arguments.text(0)))
        };
        let centre = centre.ok_or_else(|| missing("FROMMEMBER or FROMLONLAT"))?;
        let (area, metres) = area.ok_or_else(|| missing("BYRADIUS and BYBOX"))?;
        if any && count.is_none() {
            return Err(Reply::error("ERR the ANY argument requires COUNT argument").into());
        }
        if count.is_some() && order == Order::None && !any {
            order = Order::Nearest;
        }
        let query = Query { centre, area, order, count: count.unwrap_or(usize::MAX) };
        Ok(Self { query, unit_m: metres, with_coordinates, with_distance, with_score, target })
    }

    fn run(self, key: &[u8], session: &Session, node: &Arc<Host>) -> Step {
        let check_target = || self.target.iter().try_for_each(|target| check_name(node, &target.key));
        if let Err(refused) = check_name(node, key).and_then(|()| check_target()) {
            return refused.into();
        }
        let options = RequestOptions::of(session);
        let read = self.query.to_read(key);
        Step::ask_one(request(session, node, key, Operation::Read(read)), move |answer, node| {
            let Answer::Found(found) = answer else { return refusal(&answer, node).into() };
            self.query.hits(&found).map_or_else(Step::Reply, |hits| self.finish(hits, &options, node))
        })
    }

    fn finish(self, hits: Vec<Hit>, options: &RequestOptions, node: &Arc<Host>) -> Step {
        let Some(Target { key, event, by_distance }) = &self.target else {
            return Reply::Array(hits.into_iter().map(|hit| self.show(hit)).collect()).into();
        };
        let scored = hits
            .into_iter()
            .map(|hit| (hit.member, if *by_distance { hit.distance_m / self.unit_m } else { hit.score }));
        put(key, scored.collect(), event, options, node)
    }

    fn show(&self, hit: Hit) -> Reply {
        let member = Reply::bulk(hit.member);
        if !self.with_distance && !self.with_score && !self.with_coordinates {
            return member;
        }
        let mut shown = vec![member];
        shown.extend(self.with_distance.then(|| length(hit.distance_m / self.unit_m)));
        shown.extend(self.with_score.then_some(Reply::Integer(hit.score as i64)));
        shown.extend(self.with_coordinates.then(|| coordinates(Place::of_score(hit.score))));
        Reply::Array(shown)
    }
}

fn start(parsed: Result<Search, Refused>, key: &[u8], session: &Session, node: &Arc<Host>) -> Step {
    match parsed {
        Ok(search) => search.run(key, session, node),
        Err(refused) => refused.into_step(node),
    }
}

fn search(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    start(Search::parse(arguments, Form::Search, Positional::default(), 2), arguments.get(1), session, node)
}

fn search_and_store(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    start(Search::parse(arguments, Form::SearchAndStore, Positional::default(), 3), arguments.get(2), session, node)
}

fn around_location(arguments: &Arguments<'_>, form: Form) -> Result<Search, Refused> {
    let centre = Some(Centre::Location(parse_location(arguments, 2)?));
    Search::parse(arguments, form, Positional { centre, area: Some(circle(arguments, 4)?) }, 6)
}

fn around_member(arguments: &Arguments<'_>, form: Form) -> Result<Search, Refused> {
    let centre = Some(Centre::Member(arguments.get(2).to_vec()));
    Search::parse(arguments, form, Positional { centre, area: Some(circle(arguments, 3)?) }, 5)
}

fn radius(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    start(around_location(arguments, Form::Radius), arguments.get(1), session, node)
}

fn radius_ro(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    start(around_location(arguments, Form::RadiusReadOnly), arguments.get(1), session, node)
}

fn radius_of_member(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    start(around_member(arguments, Form::Radius), arguments.get(1), session, node)
}

fn radius_of_member_ro(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    start(around_member(arguments, Form::RadiusReadOnly), arguments.get(1), session, node)
}
