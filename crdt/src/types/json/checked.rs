//! Keeps the writes of a bucket's check from erasing what devices have written.

use causal::{ActorId, Dot};

use crate::kernel::repair::Address;
use crate::kernel::replay::Dots;
use crate::types::json::Json;
use crate::types::json::atom::Atom;
use crate::types::json::notes::Kind;
use crate::types::json::rewrites::Rewrite;
use crate::{Edit, Error};

impl Edit<'_, Json> {
    /// Completes an edit that the check of a device's edit has made. `checked` has the dots which that one has written.
    ///
    /// The check has read only what shows, so the siblings that it has overwritten stay as conflicts. And where it has rewritten a value
    /// of the device, the device's next write replaces the rewrite, although it has not seen that.
    pub(crate) fn complete_check(&mut self, checked: &Dots) -> Result<(), Error<ActorId>> {
        let Some(base) = self.base else { return Ok(()) };
        let mut unread = Dots::new();
        let mut rewrites: Vec<(Address<ActorId>, [Dot<ActorId>; 2])> = Vec::new();
        let is_scalar = |atom: &Atom| !matches!(atom, Atom::Object | Atom::Array | Atom::Text);
        self.delta.each_open_place(&mut |address, place, _| {
            let Some((old, new)) = base.place_at(address).zip(place.fields.atoms.dots().next()) else { return };
            let atoms = &old.fields.atoms;
            let Some((shown, winner)) = atoms.iter().max_by_key(|(dot, atom)| (atom.at, *dot)) else { return };
            let losers = atoms.iter().filter(|(_, atom)| atom.value != winner.value && is_scalar(&atom.value));
            // A default gives way to any edit.
            unread.extend(losers.filter(|(_, atom)| atom.at.0 > 0).map(|(dot, _)| *dot));
            if checked.contains(shown) && is_scalar(&winner.value) {
                rewrites.push((address.to_vec(), [*shown, *new]));
            }
        });
        self.session.context = self.session.context.minus(&unread);
        for (address, [old, new]) in rewrites {
            let earlier = base.place_at(&address).map(|place| place.notes(&[Kind::Kept])).unwrap_or_default();
            self.at_address(&address, &mut |place| {
                earlier.iter().for_each(|(dot, _)| place.remove_note(dot));
                let Some(note) = place.new_note(Kind::Kept)? else { return Ok(()) };
                let replaced = Dots::new().with(old);
                place.put_note(
                    &Rewrite { replaced, names: vec![(old, 1, new)], ..Rewrite::new(1, Dots::new()) }.fill(note),
                )
            })?;
        }
        Ok(())
    }
}
