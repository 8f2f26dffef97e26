//! Replays an edit of a typed document without the withdrawn edits before it.

use causal::ActorId;

use crate::btree::BTreeSet;
use crate::bytes::tagged::FieldId;
use crate::kernel::replay::{Dependent, Dots, Replay, Sides};
use crate::kernel::store::Part as _;
use crate::kernel::twins::held;
use crate::types::unknown::{Any, Unknown};
use crate::{Boxed, Counter, DotMap, DotStore as _};

type Entries = DotMap<Vec<u8>, Any<ActorId>>;

impl Unknown {
    /// A delta leaves out the fields in which it only removes, so this visits those of all sides.
    pub(crate) fn replayed(sides: Sides<'_, Self>, replay: &mut Replay<'_>) -> Result<Self, Dependent> {
        let nothing = Any::default();
        let mut edit = sides[0].clone();
        let ids: BTreeSet<&FieldId> = sides.into_iter().flat_map(Self::iter).map(|(id, _)| id).collect();
        for id in ids {
            let field = Any::replayed(sides.map(|it| it.get(id).unwrap_or(&nothing)), replay)?;
            if sides[0].get(id).is_some() {
                *edit.fields.store_mut().touch(id.clone()) = field;
            }
        }
        Ok(edit)
    }

    /// Returns the live dots of the fields with a name.
    pub(crate) fn dots_of(&self, name: &str) -> Dots {
        let mut dots = Dots::new();
        self.iter().filter(|(id, _)| *id.name == *name.as_bytes()).for_each(|(_, any)| dots.union(&any.dots()));
        dots
    }

    /// Returns the names and keys that lead to the text in which a delta types, if that is all it does.
    pub(crate) fn place_of_typing(&self, context: &Dots) -> Option<Vec<Vec<u8>>> {
        let mut path = Vec::new();
        let mut place = &Any { fields: self.clone(), ..Any::default() };
        while let Some((name, inner)) = place.only_inner_store() {
            path.push(name.to_vec());
            place = inner;
        }
        held(place.varints.store()?).covers(context).then_some(path)
    }
}

impl Any<ActorId> {
    fn only_inner_store(&self) -> Option<(&[u8], &Self)> {
        let entries = self.entries().map(|(key, any)| (&key[..], any));
        let fields = self.fields.iter().map(|(id, any)| (&*id.name, any));
        let mut all = entries.chain(fields).chain(self.inner.store().map(|any| (&[][..], any)));
        let first = all.next()?;
        all.next().is_none().then_some(first)
    }

    fn replayed(sides: Sides<'_, Self>, replay: &mut Replay<'_>) -> Result<Self, Dependent> {
        replay.overwrite(sides.map(|it| &it.values))?;
        Ok(Self {
            values: sides[0].values.clone(),
            number: Counter::replayed(sides.map(Self::counter).each_ref(), replay)?.live,
            map: Boxed::replayed(sides.map(|it| &it.map), |sides| replayed_entries(sides, replay))?,
            inner: Boxed::replayed(sides.map(|it| &it.inner), |sides| Self::replayed(sides, replay))?,
            varints: Boxed::replayed(sides.map(|it| &it.varints), |[edit, withdrawn, _]| {
                edit.replayed_text(withdrawn, replay)
            })?,
            items: Boxed::replayed(sides.map(|it| &it.items), |[edit, withdrawn, _]| edit.replayed(withdrawn, replay))?,
            fields: Unknown::replayed(sides.map(|it| &it.fields), replay)?,
        })
    }

    /// Returns whether it is a struct, an element of a list or a node of a tree.
    fn is_record(&self) -> bool {
        self.fields.iter().next().is_some() && self.list_items().is_none()
    }
}

/// An edit depends on the one that has created its record, or the parent of its node.
fn replayed_entries([edit, withdrawn, now]: Sides<'_, Entries>, replay: &mut Replay<'_>) -> Result<Entries, Dependent> {
    let nothing = Any::default();
    let is_gone =
        |key: &Vec<u8>| withdrawn.get(key).is_some_and(Any::is_record) && !now.get(key).is_some_and(Any::holds_values);
    let mut result = edit.clone();
    for (key, entry) in edit.iter() {
        if entry.parents().any(|parent| is_gone(&parent)) {
            return Err(Dependent);
        }
        let Some(withdrawn) = withdrawn.get(key) else { continue };
        let now = now.get(key).unwrap_or(&nothing);
        if is_gone(key) && !replay.context.covers(&withdrawn.dots()) {
            return Err(Dependent);
        }
        *result.touch(key.clone()) = Any::replayed([entry, withdrawn, now], replay)?;
        // It may remove the whole record.
        if now.is_record() && !entry.holds_values() {
            replay.check_none_is_left(&now.dots())?;
        }
    }
    Ok(result)
}
