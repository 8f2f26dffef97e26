//! The default values of a [`Json`].

use causal::{ActorBytes, Dot};

use crate::bytes::defaults::{Defaults, Range};
use crate::kernel::renaming::FIRST_DEFAULT;
use crate::kernel::twins::held;
use crate::types::json::atom::Atom;
use crate::types::json::{INITIAL, Json, align};
use crate::{DotStore as _, StoreBytes as _};

impl<A: ActorBytes> Json<A> {
    /// Implements [`StoreBytes::each_default`](crate::StoreBytes::each_default).
    pub(super) fn visit_defaults(&self, stored: [Option<&Self>; 2], walk: &mut Defaults<'_, A>) {
        let Some(kind @ (Atom::Object | Atom::Array)) = self.kind() else {
            let first = walk.dot(Range::Contents, None, walk.hash(self));
            let names = (first.counter..).map(|counter| Dot::new(first.actor.clone(), counter));
            // Of several default atoms one shows, so only counters need the rule for two versions.
            let twins = match self.fields.atoms.is_empty() {
                true => walk.leaf(self, stored),
                false => {
                    let names: Vec<_> = held(self).dots().zip(names).collect();
                    walk.keep_removed(&names, stored[0].filter(|it| !it.is_object() && !it.is_array()));
                    walk.values(names, stored)
                }
            };
            let text = stored[0].and_then(|it| it.fields.text.store()).filter(|_| !twins.is_empty());
            return text.into_iter().for_each(|text| text.characters().follow_insertions(&twins, walk));
        };
        // An object gets the members that it lacks. An array that an edit has written gets no elements.
        let is_open = |it: &Self| {
            let has_default =
                it.fields.atoms.iter().any(|(dot, atom)| atom.at == INITIAL || dot.counter >= FIRST_DEFAULT);
            it.kind() == Some(kind) && (*kind == Atom::Object || has_default)
        };
        let is_closed = match stored.into_iter().flatten().find(|it| !it.is_bottom()) {
            Some(stored) => !is_open(stored),
            None => walk.mark(),
        };
        let ranges = match self.fields.atoms.len() {
            2 => [Range::Opening, Range::Closing],
            _ => [Range::Contents; 2],
        };
        let seed = if *kind == Atom::Object { 1 } else { 3 };
        let name = |(at, dot): (usize, &Dot<A>)| (dot.clone(), walk.dot(ranges[at.min(1)], None, seed + at as u64));
        walk.values(self.fields.atoms.iter().map(|(dot, _)| dot).enumerate().map(name).collect(), stored);
        let fields = stored.map(|it| it.map(|it| &it.fields));
        walk.under(&[], is_closed, |walk| {
            self.fields.object.each_default(fields.map(|it| it.map(|it| &it.object)), walk);
            if let Some(list) = self.fields.array.store() {
                let id_of = |element: &Self| element.id().as_ref().map(align::hash);
                list.each_default_by(fields.map(|it| it?.array.store()), walk, id_of);
            }
        });
    }
}
