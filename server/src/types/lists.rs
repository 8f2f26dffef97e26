//! List commands. Each element is a cell named by its position, so concurrent pushes are each kept exactly once.

use std::ops::ControlFlow;
use std::sync::Arc;

use crdt::reading;
use replica::{ByteString, CellKind, Keys, Position, Read, Start, Write};
use smallvec::SmallVec;

use crate::access::Access;
use crate::base::resp::{Reply, parse_integer};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::limits::check_name;
use crate::pipeline::requests::{Indexes, Listing, read_kind, read_slice};
use crate::pipeline::session::Session;
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::events::{self, Events};
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::kind::Kind;
use crate::pipeline::spec::{
    ALL_BUT_LAST, COUNTED, COUNTED_LATER, Command, IN_TURN, ONE_KEY, OnConnection, OnCoordinator, READ, READ_FAST,
    REMOVE, REMOVE_FAST, REMOVE_IN_TURN, TWO_KEYS, WRITE, WRITE_FAST, on_connection, on_coordinator, on_keys,
    read_on_coordinator,
};
use crate::pipeline::step::Step;
use crate::pipeline::values::{exists, index_range, is_bulk_trim, of_kind, size};
use crate::pipeline::via::Via;
use crate::types::blocking::{self, Ends, MultiPop};

const GROUP: &str = "list";
const ENDS: Ends = ["LEFT", "RIGHT"];
const BLOCKING: &[&str] = &["write", "blocking", IN_TURN];
const BLOCKING_MOVE: &[&str] = &["write", "denyoom", "blocking", IN_TURN];

/// Builds the row of a command that pops from one list.
const fn popping(name: &'static str, summary: &'static str, run: OnCoordinator) -> Command {
    on_coordinator(name, -2, REMOVE_FAST, ONE_KEY, GROUP, summary, run).access(KeyAccess::All(Access::BOTH))
}

/// Builds the row of a command that pops from several lists, or blocks.
const fn blocking_pop(name: &'static str, summary: &'static str, run: OnConnection) -> Command {
    on_connection(name, -3, BLOCKING, ALL_BUT_LAST, GROUP, summary, run).access(KeyAccess::All(Access::BOTH))
}

/// Builds the row of a command that moves an element, or blocks.
const fn blocking_move(name: &'static str, arity: i64, summary: &'static str, run: OnConnection) -> Command {
    on_connection(name, arity, BLOCKING_MOVE, TWO_KEYS, GROUP, summary, run)
        .access(KeyAccess::FirstAndRest(Access::BOTH, Access::WRITE))
}

pub(crate) static COMMANDS: &[Command] = &[
    on_coordinator("LPUSH", -3, WRITE_FAST, ONE_KEY, GROUP, "Inserts elements at the head of a list.", lpush)
        .takes("key element ..")
        .with(Flags::BLIND_WRITE)
        .notifies(Events::IfPositive("lpush")),
    on_coordinator("RPUSH", -3, WRITE_FAST, ONE_KEY, GROUP, "Inserts elements at the tail of a list.", rpush)
        .takes("key element ..")
        .with(Flags::BLIND_WRITE)
        .notifies(Events::IfPositive("rpush")),
    on_coordinator("LPUSHX", -3, WRITE_FAST, ONE_KEY, GROUP, "Inserts at the head of an existing list.", lpushx)
        .takes("key element ..")
        .notifies(Events::IfPositive("lpush")),
    on_coordinator("RPUSHX", -3, WRITE_FAST, ONE_KEY, GROUP, "Inserts at the tail of an existing list.", rpushx)
        .takes("key element ..")
        .notifies(Events::IfPositive("rpush")),
    popping("LPOP", "Pops from the head.", lpop)
        .takes("key [count]")
        .kind(Kind::Decides)
        .notifies(Events::IfWritten("lpop")),
    popping("RPOP", "Pops from the tail.", rpop)
        .takes("key [count]")
        .kind(Kind::Decides)
        .notifies(Events::IfWritten("rpop")),
    on_keys("LLEN", 2, READ_FAST, ONE_KEY, GROUP, "Returns the number of elements.", llen)
        .takes("key")
        .access(KeyAccess::All(Access::NONE)),
    on_keys("LRANGE", 4, READ, ONE_KEY, GROUP, "Returns the elements in a range of indexes.", lrange)
        .takes("key start stop"),
    on_keys("LINDEX", 3, READ, ONE_KEY, GROUP, "Returns the element at an index.", lindex).takes("key index"),
    read_on_coordinator("LPOS", -3, READ, ONE_KEY, GROUP, "Returns the indexes of matching elements.", lpos)
        .takes("key element [RANK rank] [COUNT count] [MAXLEN length]"),
    on_coordinator("LSET", 4, WRITE, ONE_KEY, GROUP, "Replaces the element at an index.", lset)
        .takes("key index element")
        .notifies(Events::IfWritten("lset")),
    on_coordinator("LINSERT", 5, WRITE, ONE_KEY, GROUP, "Inserts an element before or after another.", linsert)
        .takes("key (BEFORE | AFTER) pivot element")
        .notifies(Events::IfPositive("linsert")),
    on_coordinator("LREM", 4, REMOVE, ONE_KEY, GROUP, "Removes elements equal to a value.", lrem)
        .takes("key count element")
        .notifies(Events::IfPositive("lrem")),
    on_coordinator("LTRIM", 4, REMOVE, ONE_KEY, GROUP, "Removes the elements outside a range.", ltrim)
        .takes("key start stop")
        .notifies(Events::Custom(events::ltrim)),
    on_coordinator("LMOVE", 5, WRITE, TWO_KEYS, GROUP, "Moves an element between two lists of one slot.", lmove)
        .takes("source destination (LEFT | RIGHT) (LEFT | RIGHT)")
        .kind(Kind::Decides)
        .access(KeyAccess::FirstAndRest(Access::BOTH, Access::WRITE))
        .notifies(Events::Custom(events::lmove)),
    on_coordinator(
        "RPOPLPUSH",
        3,
        WRITE,
        TWO_KEYS,
        GROUP,
        "Moves a list's last element to the head of a list in the same slot.",
        rpoplpush,
    )
    .takes("source destination")
    .kind(Kind::Decides)
    .access(KeyAccess::FirstAndRest(Access::BOTH, Access::WRITE))
    .notifies(Events::Custom(events::rpoplpush)),
    on_keys("LMPOP", -4, REMOVE_IN_TURN, COUNTED, GROUP, "Pops from the first non-empty list.", lmpop)
        .takes("numkeys key .. (LEFT | RIGHT) [COUNT count]")
        .kind(Kind::Decides)
        .access(KeyAccess::All(Access::BOTH))
        .notifies(Events::Custom(events::lmpop)),
    blocking_pop("BLPOP", "Pops the head of the first non-empty list, waiting if all are empty.", blpop)
        .takes("key .. timeout")
        .kind(Kind::Decides),
    blocking_pop("BRPOP", "Pops the tail of the first non-empty list, waiting if all are empty.", brpop)
        .takes("key .. timeout")
        .kind(Kind::Decides),
    blocking_move("BLMOVE", 6, "Runs LMOVE, waiting for an element.", blmove)
        .takes("source destination (LEFT | RIGHT) (LEFT | RIGHT) timeout")
        .kind(Kind::Decides),
    blocking_move("BRPOPLPUSH", 4, "Runs RPOPLPUSH, waiting for an element.", brpoplpush)
        .takes("source destination timeout")
        .kind(Kind::Decides),
    on_connection("BLMPOP", -5, BLOCKING, COUNTED_LATER, GROUP, "Runs LMPOP, waiting for an element.", blmpop)
        .takes("timeout numkeys key .. (LEFT | RIGHT) [COUNT count]")
        .kind(Kind::Decides)
        .access(KeyAccess::All(Access::BOTH)),
];

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Left,
    Right,
}

impl End {
    fn parse(arguments: &Arguments<'_>, at: usize) -> Result<Self, Refused> {
        match arguments.short_keyword(at).as_str() {
            "LEFT" => Ok(End::Left),
            "RIGHT" => Ok(End::Right),
            _ => Err(Reply::syntax_error().into()),
        }
    }

    fn start(self) -> Start<'static> {
        if self == End::Left { Start::First } else { Start::Last }
    }
}

type Element = (Vec<u8>, Vec<u8>);

/// Positions and elements from an end on.
fn elements(keys: &Keys<'_, '_>, key: &[u8], end: End, count: u64) -> Result<Vec<Element>, Refused> {
    let mut found = Vec::new();
    if count == 0 {
        return Ok(found);
    }
    search(keys, key, end, &mut |name, element| {
        found.push((name.to_vec(), element.to_vec()));
        let is_done = found.len() as u64 == count || keys.charge_cell(name.len() + element.len()).is_err();
        if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    keys.charge_cell(0)?;
    Ok(found)
}

/// Visits the positions and elements from an end on, without keeping them.
fn search(
    keys: &Keys<'_, '_>,
    key: &[u8],
    end: End,
    visit: &mut impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
) -> Result<(), Refused> {
    let start = end.start();
    Ok(keys.walk_values(key, CellKind::Item, start, &mut |name, values| {
        visit(name, values.first().map_or(&[], |it| it))
    })?)
}

/// The positions of the first `count` elements from an end that are wanted.
fn positions(
    keys: &Keys<'_, '_>,
    key: &[u8],
    (end, count): (End, u64),
    wanted: &mut dyn FnMut(&[u8]) -> bool,
) -> Result<Vec<ByteString>, Refused> {
    let mut found = Vec::new();
    if count > 0 {
        search(keys, key, end, &mut |name, element| {
            found.extend(wanted(element).then(|| ByteString::from(name)));
            if found.len() as u64 == count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
    }
    Ok(found)
}

fn len(keys: &Keys<'_, '_>, key: &[u8]) -> Result<u64, Refused> {
    size(keys, key, CellKind::Item)
}

fn push<'e>(
    keys: &mut Keys<'_, '_>,
    key: &[u8],
    end: End,
    elements_in: impl Iterator<Item = &'e [u8]>,
) -> Result<u64, Refused> {
    // An expired list counts as empty: the first write removes its elements.
    let count = len(keys, key)?;
    let outermost = if count == 0 { None } else { keys.outermost(key, CellKind::Item, end.start())? };
    let mut dot = keys.next_dot();
    let mut cells = SmallVec::<[(Vec<u8>, &[u8]); 1]>::new();
    for element in elements_in {
        let previous = cells.last().map(|(name, _)| &name[..]);
        let next = previous.and_then(|previous| Position::pushed_next(previous, matches!(end, End::Right)));
        let position = next.unwrap_or_else(|| match end {
            End::Left => Position::pushed_first(previous.or(outermost.as_deref()), keys.now(), &dot),
            End::Right => Position::pushed_last(previous.or(outermost.as_deref()), keys.now(), &dot),
        });
        cells.push((position.into_name(), element));
        // Each element uses up a dot, so no later position has the same.
        dot.counter += 1;
    }
    match &mut cells[..] {
        [(name, element)] => keys.put_new(key, CellKind::Item, std::mem::take(name), element)?,
        cells => keys.put_all_new(key, CellKind::Item, cells.iter().map(|(name, element)| (&name[..], *element)))?,
    }
    Ok(count + cells.len() as u64)
}

fn remove(keys: &mut Keys<'_, '_>, key: &[u8], found: &[Element]) -> Result<(), Refused> {
    remove_at(keys, key, found.iter().map(|(name, _)| ByteString::from(name.as_slice())).collect())
}

fn remove_at(keys: &mut Keys<'_, '_>, key: &[u8], positions: Vec<ByteString>) -> Result<(), Refused> {
    if !positions.is_empty() {
        keys.apply(key, &Write::Remove(CellKind::Item, positions))?;
    }
    Ok(())
}

/// Pops up to `count` elements from one end.
fn pop(keys: &mut Keys<'_, '_>, key: &[u8], end: End, count: u64) -> Result<Vec<Vec<u8>>, Refused> {
    if len(keys, key)? == 0 {
        return Ok(Vec::new());
    }
    let found = elements(keys, key, end, count)?;
    remove(keys, key, &found)?;
    Ok(found.into_iter().map(|(_, element)| element).collect())
}

fn lpush(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    Ok(Reply::Integer(push(keys, arguments.get(1), End::Left, arguments.skip(2))? as i64))
}

fn rpush(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    Ok(Reply::Integer(push(keys, arguments.get(1), End::Right, arguments.skip(2))? as i64))
}

fn lpushx(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    if len(keys, arguments.get(1))? == 0 { Ok(Reply::Integer(0)) } else { lpush(arguments, keys, node) }
}

fn rpushx(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    if len(keys, arguments.get(1))? == 0 { Ok(Reply::Integer(0)) } else { rpush(arguments, keys, node) }
}

fn lpop(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    pop_some(arguments, keys, End::Left, "lpop")
}

fn rpop(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    pop_some(arguments, keys, End::Right, "rpop")
}

fn pop_some(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, end: End, command: &str) -> Done {
    let key = arguments.get(1);
    match arguments.len() {
        2 => Ok(pop(keys, key, end, 1)?.pop().into()),
        3 => {
            let count = arguments.non_negative(2, "ERR value is out of range, must be positive")?;
            if len(keys, key)? == 0 {
                return Ok(Reply::NullArray);
            }
            Ok(Reply::array(pop(keys, key, end, count)?))
        }
        _ => Err(Reply::wrong_number_of_arguments(command).into()),
    }
}

fn llen(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    read_kind(via, node, arguments.get(1), Read::Summary, CellKind::Item, |found| {
        Reply::Integer(found.counts.of(CellKind::Item) as i64)
    })
}

fn lrange(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let (Some(from), Some(to)) = (parse_integer(arguments.get(2)), parse_integer(arguments.get(3))) else {
        return Reply::not_an_integer().into();
    };
    read_slice(via, node, arguments.get(1), CellKind::Item, Indexes { from, to }, Listing::Values)
}

fn element_replies(found: &replica::Found) -> Vec<Reply> {
    let items = found.of(CellKind::Item);
    items.map(|(_, cell)| reading::winner(&cell.live).map(std::borrow::Cow::into_owned).into()).collect()
}

fn lindex(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let Some(at) = parse_integer(arguments.get(2)) else { return Reply::not_an_integer().into() };
    let read = Read::Slice { kind: CellKind::Item, from: at, to: at };
    read_kind(via, node, arguments.get(1), read, CellKind::Item, move |found| {
        let count = found.counts.of(CellKind::Item) as i64;
        if (-count..count).contains(&at) { element_replies(&found).pop().unwrap_or(Reply::Null) } else { Reply::Null }
    })
}

fn lpos(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let mut rank = 1_i64;
    let mut count = None;
    let mut max_len = 0_u64;
    for at in (3..arguments.len()).step_by(2) {
        let natural = |option| arguments.non_negative(at + 1, &format!("ERR {option} can't be negative"));
        match arguments.keyword(at).as_str() {
            _ if at + 1 == arguments.len() => Err(Reply::syntax_error().into()),
            "RANK" => arguments.integer(at + 1).map(|number| rank = number),
            "COUNT" => natural("COUNT").map(|number| count = Some(number)),
            "MAXLEN" => natural("MAXLEN").map(|number| max_len = number),
            _ => Err(Reply::syntax_error().into()),
        }?;
    }
    if rank == 0 {
        let why = "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list";
        return Err(Reply::error(why).into());
    }
    if rank == i64::MIN {
        let why = "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807";
        return Err(Reply::error(why).into());
    }
    let key = arguments.get(1);
    let wanted = count.map_or(1, |count| if count == 0 { u64::MAX } else { count });
    let length = len(keys, key)?;
    let mut looked_at = 0;
    let mut skipped = rank.unsigned_abs() - 1;
    let mut found = Vec::new();
    if length > 0 {
        search(keys, key, if rank > 0 { End::Left } else { End::Right }, &mut |_, element| {
            looked_at += 1;
            match element == arguments.get(2) {
                true if skipped > 0 => skipped -= 1,
                true => found.push(if rank > 0 { looked_at - 1 } else { length - looked_at } as i64),
                false => {}
            }
            let is_done = found.len() as u64 == wanted || looked_at == max_len;
            if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
    }
    Ok(if count.is_some() { Reply::array(found) } else { found.pop().into() })
}

fn lset(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let key = arguments.get(1);
    let count = len(keys, key)?;
    if count == 0 {
        return Err(Reply::error("ERR no such key").into());
    }
    let at = arguments.integer(2)?;
    if !(-(count as i64)..count as i64).contains(&at) {
        return Err(Reply::error("ERR index out of range").into());
    }
    let found = keys.read(key, &Read::Slice { kind: CellKind::Item, from: at, to: at })?;
    if let Some((name, _)) = found.of(CellKind::Item).next() {
        let put = Write::Put(CellKind::Item, vec![(name.into(), ByteString::from(arguments.get(3)))]);
        keys.apply(key, &put)?;
    }
    Ok(Reply::ok())
}

fn linsert(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let (key, pivot, element) = (arguments.get(1), arguments.get(3), arguments.get(4));
    let before = match arguments.keyword(2).as_str() {
        "BEFORE" => true,
        "AFTER" => false,
        _ => return Err(Reply::syntax_error().into()),
    };
    let count = len(keys, key)?;
    if count == 0 {
        return Ok(Reply::Integer(0));
    }
    let Some(ByteString(at)) = positions(keys, key, (End::Left, 1), &mut |other| other == pivot)?.pop() else {
        return Ok(Reply::Integer(-1));
    };
    let mut neighbour = None;
    keys.walk(key, CellKind::Item, if before { Start::Before(&at) } else { Start::After(&at) }, &mut |name, _| {
        neighbour = Some(name.to_vec());
        ControlFlow::Break(())
    })?;
    let dot = keys.next_dot();
    let position = match if before { (neighbour.as_ref(), Some(&at)) } else { (Some(&at), neighbour.as_ref()) } {
        (Some(low), Some(high)) => Position::between(low, high, &dot),
        (Some(last), None) => Position::after(last, &dot),
        (None, Some(first)) => Position::before(first, &dot),
        (None, None) => Position::only(&dot),
    };
    let name = position.into_name();
    // The position is the cell's name, and it grows with repeated insertions at one spot.
    let why = "ERR too many insertions at this position of the list: rewrite the list (COPY, or LRANGE and RPUSH)";
    check_name(node, &name).map_err(|_| Reply::error(why))?;
    keys.apply(key, &Write::Put(CellKind::Item, vec![(ByteString(name), ByteString::from(element))]))?;
    Ok(Reply::Integer(count as i64 + 1))
}

fn lrem(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let key = arguments.get(1);
    let count = arguments.integer(2)?;
    let element = arguments.get(3);
    if len(keys, key)? == 0 {
        return Ok(Reply::Integer(0));
    }
    let end = if count < 0 { End::Right } else { End::Left };
    let limit = if count == 0 { u64::MAX } else { count.unsigned_abs() };
    let equal = positions(keys, key, (end, limit), &mut |other| other == element)?;
    let removed = equal.len();
    remove_at(keys, key, equal)?;
    Ok(Reply::count(removed))
}

fn ltrim(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let key = arguments.get(1);
    let from = arguments.integer(2)?;
    let to = arguments.integer(3)?;
    let found = of_kind(keys, key, CellKind::Item, &Read::Summary)?;
    let count = found.counts.of(CellKind::Item) as usize;
    let kept = Some(index_range(count, from, to)).filter(|kept| !kept.is_empty()).unwrap_or(count..count);
    // Removing the key is quicker, and would also remove a type that the list hides.
    if kept.is_empty() && found.kinds_present == 1 {
        keys.apply(key, &Write::RemoveKey)?;
        return Ok(Reply::ok());
    }
    if is_bulk_trim(count as u64, kept.len() as u64) {
        let (end, mut skipped) =
            if kept.start <= count - kept.end { (End::Left, kept.start) } else { (End::Right, count - kept.end) };
        let mut is_kept = |_: &[u8]| skipped.checked_sub(1).inspect(|left| skipped = *left).is_none();
        let names = positions(keys, key, (end, kept.len() as u64), &mut is_kept)?;
        if keys.trim(key, CellKind::Item, &names)? {
            return Ok(Reply::ok());
        }
    }
    let first = positions(keys, key, (End::Left, kept.start as u64), &mut |_| true)?;
    let last = positions(keys, key, (End::Right, (count - kept.end) as u64), &mut |_| true)?;
    remove_at(keys, key, first)?;
    remove_at(keys, key, last)?;
    Ok(Reply::ok())
}

fn lmove(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let (from, to) = (End::parse(arguments, 3)?, End::parse(arguments, 4)?);
    move_element(keys, (arguments.get(1), from), (arguments.get(2), to))
}

fn rpoplpush(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    move_element(keys, (arguments.get(1), End::Right), (arguments.get(2), End::Left))
}

fn move_element(keys: &mut Keys<'_, '_>, from: (&[u8], End), to: (&[u8], End)) -> Done {
    if len(keys, from.0)? == 0 {
        return Ok(Reply::Null);
    }
    if exists(keys, to.0)? {
        len(keys, to.0)?;
    }
    let taken = elements(keys, from.0, from.1, 1)?;
    if let Some((_, element)) = taken.first() {
        // Push first, so that a rotated list is never empty in between and keeps its TTL.
        push(keys, to.0, to.1, std::iter::once(element.as_slice()))?;
    }
    remove(keys, from.0, &taken)?;
    Ok(taken.into_iter().next().map(|(_, element)| element).into())
}

fn lmpop_on_coordinator(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let MultiPop { sources, is_last, count } = MultiPop::parse(arguments, ENDS)?;
    for key in sources {
        let taken = pop(keys, key, if is_last { End::Right } else { End::Left }, count)?;
        if !taken.is_empty() {
            return Ok(Reply::Array(vec![Reply::copied(key), Reply::array(taken)]));
        }
    }
    Ok(Reply::NullArray)
}

fn blpop(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    blocking::block_on_pop(arguments, session, node, "LPOP")
}

fn brpop(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    blocking::block_on_pop(arguments, session, node, "RPOP")
}

fn blmove(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    if let Err(refused) = End::parse(arguments, 3).and_then(|_| End::parse(arguments, 4)) {
        return refused.into_step(node);
    }
    let inner = [b"LMOVE".as_slice(), arguments.get(1), arguments.get(2), arguments.get(3), arguments.get(4)];
    blocking::block_on_move(&inner, arguments.get(5), session, node)
}

fn brpoplpush(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let inner = [b"RPOPLPUSH".as_slice(), arguments.get(1), arguments.get(2)];
    blocking::block_on_move(&inner, arguments.get(3), session, node)
}

fn lmpop(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    match via {
        Via::Session(session) => blocking::multi_pop(ENDS, arguments, session, node),
        Via::Call(call) => call.run(node, &|keys| lmpop_on_coordinator(arguments, keys, node)),
    }
}

fn blmpop(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    blocking::block_on_multi_pop("LMPOP", ENDS, arguments, session, node)
}
