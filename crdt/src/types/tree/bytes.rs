//! The binary encoding and the change events of a [`Tree`]. FORMAT.md specifies the encoding.

use causal::{ActorBytes, CausalContext, DecodeError, DotFun, Reader, Reason};

use crate::bytes::change::{ChangeKind, Changes};
use crate::bytes::item::key_bytes;
use crate::bytes::units::{Shown, Units};
use crate::bytes::{read_record, unload_whole};
use crate::kernel::twins::held;
use crate::types::tree::Tree;
use crate::types::tree::node::{Location, MAX_FALLBACKS, Node, Placement, Removal, Veto};
use crate::{
    DotMap, DotStore as _, KeyBytes as _, PayloadBytes, StoreBytes, StoreReader, StoreWriter, Visit, Wanted,
    store_bytes,
};

/// Starts the payload of a removal. By it a rebase, which does not have the type, finds the dots that it must rename.
const REMOVAL_MARK: [u8; 4] = *b"\xfftrm";

store_bytes!(Node<S: StoreBytes> by S::Actor, "node" {
    placements: DotFun<S::Actor, Placement>,
    vetoes: DotFun<S::Actor, Veto>,
    removals: DotFun<S::Actor, Removal<S::Actor>>,
    value: S,
});

impl Location {
    fn write<A: ActorBytes>(&self, to: &mut StoreWriter<A>) {
        to.item(&self.tag, None);
        to.stamp(self.since);
        to.item(&self.parent, None);
        to.varint(self.position.len() as u64);
        self.position.iter().for_each(|digit| to.signed(*digit));
    }

    fn read<A: ActorBytes>(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        let tag = from.item(None)?;
        let since = from.stamp()?;
        let parent = from.item(None)?;
        let position = (0..from.varint()?).map(|_| from.signed()).collect::<Result<_, _>>()?;
        Ok(Self { tag, since, parent, position })
    }
}

impl<A: ActorBytes> PayloadBytes<A> for Placement {
    fn name(out: &mut String) {
        out.push_str("placement");
    }

    fn write(&self, to: &mut StoreWriter<A>) {
        to.stamp(self.at);
        self.to.write(to);
        to.varint(self.fallbacks.len() as u64);
        self.fallbacks.iter().for_each(|fallback| fallback.write(to));
    }

    fn read(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        let at = from.stamp()?;
        let to = Location::read(from)?;
        let count = from.varint()?;
        if count > MAX_FALLBACKS as u64 {
            return Err(from.refuse(Reason::Overflow));
        }
        let fallbacks = (0..count).map(|_| Location::read(from)).collect::<Result<_, _>>()?;
        Ok(Self { at, to, fallbacks })
    }
}

impl<A: ActorBytes> PayloadBytes<A> for Veto {
    fn name(out: &mut String) {
        out.push_str("veto");
    }

    fn write(&self, to: &mut StoreWriter<A>) {
        to.item(&self.tag, None);
        to.item(&self.is_dismissed, None);
    }

    fn read(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        Ok(Self { tag: from.item(None)?, is_dismissed: from.item(None)? })
    }
}

impl<A: ActorBytes> PayloadBytes<A> for Removal<A> {
    fn name(out: &mut String) {
        out.push_str("removal");
    }

    fn write(&self, to: &mut StoreWriter<A>) {
        REMOVAL_MARK.into_iter().for_each(|byte| to.byte(byte));
        to.item(&self.is_dismissal, None);
        to.counted(&self.seen.to_bytes());
    }

    fn read(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        for byte in REMOVAL_MARK {
            if from.byte()? != byte {
                return Err(from.refuse(Reason::NotCanonical));
            }
        }
        Ok(Self { is_dismissal: from.item(None)?, seen: from.counted(CausalContext::from_bytes)? })
    }
}

impl<A: ActorBytes, S: StoreBytes<Actor = A>> StoreBytes for Tree<S> {
    const HAS_TREES: bool = false;

    fn name(out: &mut String) {
        out.push_str("tree(");
        S::name(out);
        out.push(')');
    }

    fn write(&self, to: &mut StoreWriter<A>) {
        self.nodes.write(to);
    }

    fn read(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        DotMap::read(from).map(Self::of)
    }

    /// A tree is one record, because the location of any node depends on the others.
    fn unload(&self, wanted: Wanted, path: &mut Vec<u8>, visit: &mut Visit<'_>) {
        unload_whole(self, wanted, path, visit);
    }

    fn load(&mut self, path: &mut Reader<'_>, record: &[u8]) -> Result<(), DecodeError> {
        read_record(path, record).map(|tree| *self = tree)
    }

    fn write_tagged(&self, to: &mut StoreWriter<A>) {
        self.nodes.write_tagged(to);
    }

    fn read_tagged(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        DotMap::read_tagged(from).map(Self::of)
    }

    /// The changes of the shape are one unit with the new nodes.
    fn each_unit(&self, walk: &mut Units<A>) {
        if walk.prepares_events() {
            self.pieces();
            return;
        }
        let mut dots = causal::CausalContext::new();
        for (_, node) in self.nodes.iter() {
            dots.extend(node.placements.dots().chain(node.vetoes.dots()).chain(node.removals.dots()).cloned());
            if node.placements.dots().any(|dot| walk.is_drafted(dot)) {
                dots.union(&held(node));
            }
        }
        walk.place(Shown::SideBySide, self, &dots);
        self.nodes.iter().for_each(|(id, node)| walk.inside(&key_bytes(id), &node.value));
    }

    fn each_default(&self, stored: [Option<&Self>; 2], walk: &mut crate::internal::Defaults<'_, A>) {
        self.visit_defaults(stored, walk);
    }

    fn carry(&self, to: &mut Changes) {
        match self.pieces() {
            Some(pieces) => to.carry_pieces::<Self>(pieces),
            None => to.carry_store(self),
        }
    }

    fn each_change(&self, effect: [&Self; 2], to: &mut Changes) {
        let is_value_edit = |(id, node): (_, &Node<S>)| {
            let keeps_shape = node.placements.is_empty() && node.vetoes.is_empty() && node.removals.is_empty();
            node.is_bottom() || (keeps_shape && self.contains(id))
        };
        if !effect.iter().flat_map(|it| it.nodes.iter()).map(|(id, node)| (*id, node)).all(is_value_edit) {
            to.push(ChangeKind::Value);
            return self.report_nodes(to);
        }
        let nothing = S::default();
        for id in effect[0].nodes.keys_with(&effect[1].nodes) {
            if let Some(value) = self.get(*id) {
                let effect = effect.map(|it| it.nodes.get(id).map_or(&nothing, |node| &node.value));
                to.under(id.path_segment(), Some(value), effect);
            }
        }
    }
}
