//! The packed form of anti-entropy responses. Each message carries its own actor table.
//!
//! ```text
//! message   = actors number, per actor: node:16 incarnation number; then the body
//! missing   = clock, residual, asked_with context; more:1; keys number, per key: key
//! range     = clock, residual context; after, upto cursor; keys; noted number, per place: place, context
//! key       = head:1 name bytes [residual context] cells [events]
//! head      = bit 0: whole; bit 1: residual; bit 2: the one cell is the value; bit 3: the events are the cells' live dots
//! cells     = cell (the value's), or number, per cell: kind:1 name bytes, cell
//! events    = number, per event: dot, place, of which a cell of the list above is given by its index
//! place     = tag:1 (partition, key, cell, cell of the list) [key bytes] [kind:1 name bytes] [position number]
//! cursor    = tag:1 (none, key, cell) [key bytes] [kind:1 name bytes]
//! ```

use serde::de::{Deserialize, Deserializer, Error as _};
use serde::ser::{Serialize, Serializer};

use crate::error::StoreError;
use crate::id::{Actor, Dot, Incarnation, NodeId};
use crate::message::{Cursor, KeyState, MissingKeys, StatedCell, StreamedRange};
use crate::model::place::{CellId, CellKind, Place};
use crate::operation::ByteString;
use crate::pack::{ActorTable, Packer, Unpacker, damaged};
use crate::residual::Residual;

/// The maximum number of keys, cells and events in one response. A normal one of about 256 KiB has a hundredth of that,
/// unless a key has very many events.
const MAX_ANSWER_PARTS: usize = 1_048_576;

/// Prefixes a body with the table of the actors that it names.
fn with_actor_table(write: impl FnOnce(&mut Packer<'_>)) -> Vec<u8> {
    let mut table = ActorTable::default();
    let mut packer = Packer::new(&mut table, Vec::new());
    write(&mut packer);
    let body = packer.into_bytes();
    let mut no_actors = ActorTable::default();
    let mut head = Packer::new(&mut no_actors, Vec::with_capacity(body.len() + 24 * table.actors().len() + 8));
    head.number(table.actors().len() as u64);
    for actor in table.actors() {
        head.array(actor.node.0.into_bytes());
        head.number(actor.incarnation.0.into());
    }
    let mut bytes = head.into_bytes();
    bytes.extend_from_slice(&body);
    bytes
}

fn read<T>(bytes: &[u8], body: impl FnOnce(&mut Unpacker<'_>) -> Result<T, StoreError>) -> Result<T, StoreError> {
    let no_actors = ActorTable::default();
    let mut head = Unpacker::new(&no_actors, bytes);
    let mut actors = Vec::new();
    for _ in 0..head.count()? {
        let node = NodeId(uuid::Uuid::from_bytes(head.array()?));
        let incarnation = u32::try_from(head.number()?).map_err(|_| damaged("an incarnation is too large"))?;
        actors.push(Actor { node, incarnation: Incarnation(incarnation) });
    }
    let table = ActorTable::from_actors(actors);
    if table.has_duplicates() {
        return Err(damaged("duplicate actor in the actor table"));
    }
    let mut unpacker = Unpacker::new(&table, head.remaining);
    let value = body(&mut unpacker)?;
    unpacker.end().map(|()| value)
}

fn write_cell_id(packer: &mut Packer<'_>, cell: &CellId) {
    packer.byte(cell.kind.code());
    packer.bytes(&cell.name);
}

fn read_cell_id(unpacker: &mut Unpacker<'_>) -> Result<CellId, StoreError> {
    let kind = CellKind::from_code(unpacker.byte()?).ok_or_else(|| damaged("unknown cell kind"))?;
    let name = unpacker.bytes()?;
    if kind.is_single() && !name.is_empty() {
        return Err(damaged("a value or TTL cell has a name"));
    }
    Ok(CellId { kind, name })
}

/// Returns whether the events are exactly the cells' live dots, one per cell.
fn are_live_dots(key: &KeyState) -> bool {
    let same = |((id, cell), (dot, place)): (&StatedCell, &(Dot, Place))| {
        let mut dots = cell.live.dots();
        dots.len() == 1
            && dots.next() == Some(dot)
            && matches!(place, Place::Cell(name, of) if *name == key.key.0 && of == id)
    };
    key.cells.len() == key.events.len() && key.cells.iter().zip(&key.events).all(same)
}

fn write_key(packer: &mut Packer<'_>, key: &KeyState) {
    let is_string = matches!(&key.cells[..], [(id, _)] if *id == CellId::value());
    let are_implied = are_live_dots(key);
    let residual = !key.residual.is_empty();
    packer.byte(u8::from(key.whole) | u8::from(residual) << 1 | u8::from(is_string) << 2 | u8::from(are_implied) << 3);
    packer.bytes(&key.key.0);
    if residual {
        packer.context(&key.residual);
    }
    if !is_string {
        packer.number(key.cells.len() as u64);
    }
    for (id, cell) in &key.cells {
        if !is_string {
            write_cell_id(packer, id);
        }
        packer.cell(cell);
    }
    if !are_implied {
        packer.number(key.events.len() as u64);
        for (dot, place) in &key.events {
            packer.dot(dot);
            write_place(packer, place, Some(key));
        }
    }
}

/// Writes a place. A cell of `key` is given by its index.
fn write_place(packer: &mut Packer<'_>, place: &Place, key: Option<&KeyState>) {
    match place {
        Place::Partition => packer.byte(0),
        Place::Key(name) => {
            packer.byte(1);
            packer.bytes(name);
        }
        Place::Cell(name, id) => {
            let listed = key.filter(|key| key.key.0 == *name);
            if let Some(position) = listed.and_then(|key| key.cells.iter().position(|(cell, _)| cell == id)) {
                packer.byte(3);
                return packer.number(position as u64);
            }
            packer.byte(2);
            packer.bytes(name);
            write_cell_id(packer, id);
        }
    }
}

fn read_key(unpacker: &mut Unpacker<'_>) -> Result<KeyState, StoreError> {
    let head = unpacker.byte()?;
    if head > 15 {
        return Err(damaged("invalid key header"));
    }
    let key = ByteString(unpacker.bytes()?);
    let residual = if head & 2 == 2 { unpacker.context()?.into() } else { Residual::default() };
    let mut cells = Vec::new();
    if head & 4 == 4 {
        cells.push((CellId::value(), unpacker.cell()?));
    } else {
        for _ in 0..unpacker.count()? {
            cells.push((read_cell_id(unpacker)?, unpacker.cell()?));
        }
    }
    let mut state = KeyState { key, residual, cells, whole: head & 1 == 1, events: Vec::new() };
    if head & 8 == 8 {
        for (id, cell) in &state.cells {
            let dot = cell.live.dots().next().filter(|_| cell.live.len() == 1);
            let dot = *dot.ok_or_else(|| damaged("an implied event needs exactly one live dot"))?;
            state.events.push((dot, Place::Cell(state.key.0.clone(), id.clone())));
        }
    } else {
        for _ in 0..unpacker.count()? {
            let event = (unpacker.dot()?, read_place(unpacker, Some(&state))?);
            state.events.push(event);
        }
    }
    Ok(state)
}

fn read_place(unpacker: &mut Unpacker<'_>, key: Option<&KeyState>) -> Result<Place, StoreError> {
    match unpacker.byte()? {
        0 => Ok(Place::Partition),
        1 => Ok(Place::Key(unpacker.bytes()?)),
        2 => Ok(Place::Cell(unpacker.bytes()?, read_cell_id(unpacker)?)),
        3 => {
            let position = usize::try_from(unpacker.number()?).ok();
            let cell = key.zip(position).and_then(|(key, position)| Some((&key.key, &key.cells.get(position)?.0)));
            let (name, id) = cell.ok_or_else(|| damaged("an event refers to a missing cell"))?;
            Ok(Place::Cell(name.0.clone(), id.clone()))
        }
        _ => Err(damaged("invalid place tag")),
    }
}

fn write_cursor(packer: &mut Packer<'_>, cursor: Option<&Cursor>) {
    let Some(Cursor { key, cell }) = cursor else { return packer.byte(0) };
    packer.byte(if cell.is_some() { 2 } else { 1 });
    packer.bytes(&key.0);
    if let Some(cell) = cell {
        write_cell_id(packer, cell);
    }
}

fn read_cursor(unpacker: &mut Unpacker<'_>) -> Result<Option<Cursor>, StoreError> {
    match unpacker.byte()? {
        0 => Ok(None),
        1 => Ok(Some(Cursor { key: ByteString(unpacker.bytes()?), cell: None })),
        2 => Ok(Some(Cursor { key: ByteString(unpacker.bytes()?), cell: Some(read_cell_id(unpacker)?) })),
        _ => Err(damaged("invalid cursor tag")),
    }
}

fn read_keys(unpacker: &mut Unpacker<'_>) -> Result<Vec<KeyState>, StoreError> {
    let mut parts = 0;
    let mut keys = Vec::new();
    for _ in 0..unpacker.count()? {
        let key = read_key(unpacker)?;
        // In memory a cell or a key takes much more than in the message.
        parts += 1 + key.cells.len() + key.events.len();
        if parts > MAX_ANSWER_PARTS {
            return Err(damaged("an answer has too many keys, cells or events"));
        }
        keys.push(key);
    }
    Ok(keys)
}

impl Serialize for MissingKeys {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&with_actor_table(|packer| {
            packer.context(&self.clock);
            packer.context(&self.residual);
            packer.context(&self.asked_with);
            packer.byte(self.more.into());
            packer.number(self.keys.len() as u64);
            self.keys.iter().for_each(|key| write_key(packer, key));
        }))
    }
}

impl<'de> Deserialize<'de> for MissingKeys {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes: serde_bytes::ByteBuf = Deserialize::deserialize(deserializer)?;
        let missing = read(&bytes, |unpacker| {
            let clock = unpacker.context()?;
            let residual = unpacker.context()?;
            let asked_with = unpacker.context()?;
            let more = match unpacker.byte()? {
                byte @ (0 | 1) => byte == 1,
                _ => return Err(damaged("invalid continuation flag")),
            };
            Ok(MissingKeys { keys: read_keys(unpacker)?, clock, residual, more, asked_with })
        });
        missing.map_err(D::Error::custom)
    }
}

impl Serialize for StreamedRange {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&with_actor_table(|packer| {
            packer.context(&self.clock);
            packer.context(&self.residual);
            write_cursor(packer, self.after.as_ref());
            write_cursor(packer, self.upto.as_ref());
            packer.number(self.keys.len() as u64);
            self.keys.iter().for_each(|key| write_key(packer, key));
            packer.number(self.noted.len() as u64);
            for (place, residual) in &self.noted {
                write_place(packer, place, None);
                packer.context(residual);
            }
        }))
    }
}

impl<'de> Deserialize<'de> for StreamedRange {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes: serde_bytes::ByteBuf = Deserialize::deserialize(deserializer)?;
        let range = read(&bytes, |unpacker| {
            let clock = unpacker.context()?;
            let residual = unpacker.context()?;
            let after = read_cursor(unpacker)?;
            let upto = read_cursor(unpacker)?;
            let keys = read_keys(unpacker)?;
            let mut noted = Vec::new();
            for _ in 0..unpacker.count()? {
                noted.push((read_place(unpacker, None)?, unpacker.context()?));
            }
            Ok(StreamedRange { after, upto, keys, clock, residual, noted })
        });
        range.map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use crate::id::{Actor, Cell, Dot, Entry, Incarnation, NodeId};
    use crate::message::{Cursor, KeyState, MissingKeys, StreamedRange};
    use crate::model::place::{CellId, Place};
    use crate::record::CellState;
    use crate::vector_clock::Context;
    use crdt::{Content, Hlc};
    use quickcheck::quickcheck;

    fn dot(n: u8, counter: u64) -> Dot {
        let node = NodeId(uuid::Uuid::from_u128(u128::from(n) + 1));
        Dot::new(Actor { node, incarnation: Incarnation(u32::from(n) << 24) }, counter % 1_000 + 1)
    }

    fn key(n: u8, dots: &[(u8, u64)]) -> KeyState {
        let name = vec![n; usize::from(n % 4)];
        let ids = [CellId::value(), CellId::member("m"), CellId::field(vec![n])];
        let mut cells = Vec::new();
        let mut events = Vec::new();
        for (at, (actor, counter)) in dots.iter().enumerate().take(3) {
            let dot = dot(*actor, *counter);
            let mut live = Cell::new();
            let content = Content::Value { bytes: vec![*actor; usize::from(*actor % 9)], seen: Vec::new() };
            live.insert(dot, Entry { at: Hlc(*counter), content });
            let residual = if counter % 3 == 0 { [dot].into_iter().collect() } else { Context::new() };
            cells.push((ids[at].clone(), CellState { live, residual: residual.into() }));
            let place = match counter % 7 {
                0 => Place::Key(name.clone()),
                1 => Place::Partition,
                2 => Place::Cell(name.clone(), CellId::field("elsewhere")),
                _ => Place::Cell(name.clone(), ids[at].clone()),
            };
            events.push((dot, place));
        }
        let residual = if n.is_multiple_of(2) { Context::new() } else { [dot(n, 5)].into_iter().collect() };
        KeyState { key: name.into(), residual: residual.into(), cells, whole: n.is_multiple_of(3), events }
    }

    fn round_trip<T: serde::Serialize + serde::de::DeserializeOwned>(value: &T) -> T {
        postcard::from_bytes(&postcard::to_vec(value).unwrap()).unwrap()
    }

    quickcheck! {
        fn anti_entropy_responses_round_trip(keys: Vec<(u8, Vec<(u8, u64)>)>, more: bool) -> bool {
            let keys: Vec<KeyState> = keys.iter().map(|(n, dots)| key(*n, dots)).collect();
            let clock: Context = keys.iter().flat_map(|key| key.events.iter().map(|(dot, _)| *dot)).collect();
            let residual = Context::new();
            let asked_with = clock.clone();
            let missing = MissingKeys { keys: keys.clone(), clock: clock.clone(), residual, more, asked_with };
            let noted = keys.iter().flat_map(|key| &key.events).map(|(dot, place)| {
                (place.clone(), [*dot].into_iter().collect())
            });
            let noted = noted.collect();
            let cell = more.then(|| CellId::member("x"));
            let upto = keys.first().map(|key| Cursor { key: key.key.clone(), cell });
            let residual = clock.clone();
            let range = StreamedRange { after: None, upto, keys, clock, residual, noted };
            round_trip(&missing) == missing && round_trip(&range) == range
        }

        fn decoding_random_bytes_as_an_anti_entropy_response_never_panics(bytes: Vec<u8>) -> bool {
            let framed = postcard::to_vec(serde_bytes::Bytes::new(&bytes)).unwrap();
            let _ = postcard::from_bytes::<MissingKeys>(&framed);
            let _ = postcard::from_bytes::<StreamedRange>(&framed);
            true
        }
    }
}
