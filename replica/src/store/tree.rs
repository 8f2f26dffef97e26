//! An ordered map of the records of one table of a partition, as far as they are in memory: a B+ tree.
//!
//! Each gap between two records says whether it is *complete*: whether the store is known to have nothing there. A lookup
//! or scan within complete gaps needs no store. Markers delimit such ranges, and remember lookups that found nothing.
//!
//! A clone shares all nodes, and an edit copies those that are shared. So a job, a scan or an undo list takes a snapshot
//! in constant time.

mod buffer;
mod node;
mod value;

use std::cmp::Ordering;
use std::hint::black_box;
use std::ops::ControlFlow;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::record::PathStart;

use buffer::Comparer;
pub(super) use buffer::{Joiner, Path, PathBuf};
pub(crate) use buffer::{MAX_SHARING_BYTES, shared_bytes};
pub(super) use node::{ABSENT, CREATED, DIRTY, Flags, Node, SHARED_BYTES, UNKNOWN, UNLOGGED, WRITTEN};
pub(super) use value::{Scratch, Value, copy_short};

/// The paths from the first up to, and not including, the second. `None` is the end of the table.
pub(super) type Span<'p> = (&'p [u8], Option<&'p [u8]>);

/// Returns the end of the span of all paths with this prefix.
#[inline]
pub(super) fn span_end(prefix: &[u8]) -> Option<SmallVec<[u8; 64]>> {
    let last = SHARED_BYTES + prefix[SHARED_BYTES..].iter().rposition(|byte| *byte < u8::MAX)?;
    let mut end = SmallVec::from_slice(&prefix[..=last]);
    end[last] += 1;
    Some(end)
}

/// The order of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    Ascending,
    Descending,
}

/// The knowledge about one path.
pub(super) enum Lookup<'t> {
    Record(Value<'t>),
    Absent,
    /// Only the store can tell.
    Unknown,
}

/// The place at which a lookup has ended, which saves an edit its search. It is checked before use, so it may be stale.
///
/// Each byte, from the lowest, is one more than the index of a child, and at last that of a slot. The highest is not.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Hint(u64);

impl Hint {
    /// The cell has a record of its own, or is to get one. That is not checked.
    pub(crate) const OWN_RECORD: Self = Self(1 << 62);
    /// So are its neighbours: it is of a set, hash or sorted set that has no block.
    const UNPACKED: Self = Self(1 << 63);
    const PLACE: u64 = u64::MAX >> 8;

    #[inline]
    pub(super) fn is_of_own_record(self) -> bool {
        self.0 & !Self::PLACE != 0
    }

    #[inline]
    pub(super) fn with_own_record(self) -> Self {
        Self(self.0 | Self::OWN_RECORD.0)
    }

    #[inline]
    pub(super) fn unpacked_if(self, is_unpacked: bool) -> Self {
        Self(self.0 | if is_unpacked { Self::UNPACKED.0 } else { 0 })
    }

    #[inline]
    fn add(&mut self, depth: u32, index: usize) {
        self.0 |= u64::from((index + 1) as u8).unbounded_shl(8 * depth) & Self::PLACE;
    }

    /// Returns the hint for the slot before this one's in the same leaf.
    #[inline]
    pub(crate) fn previous(self) -> Self {
        let step = (self.0 & Self::PLACE).checked_ilog2().map_or(0, |highest_bit| 1 << (highest_bit / 8 * 8));
        Self((self.0 - step) & !Self::OWN_RECORD.0)
    }

    /// Takes the next index, which is out of every range if there is none.
    #[inline]
    fn next(&mut self) -> usize {
        let lowest = self.0 as u8;
        self.0 = (self.0 & Self::PLACE) >> 8;
        usize::from(lowest).wrapping_sub(1)
    }

    /// Returns the result of a search for the path, if the hint leads to it.
    #[inline]
    fn follow(mut self, mut node: &Node, path: &[u8]) -> Option<Result<usize, usize>> {
        while !node.is_leaf() {
            node = node.children.get(self.next())?;
        }
        let index = Some(self.next()).filter(|index| *index < node.len())?;
        let mut comparer = Comparer::new(path);
        match comparer.order_of(node.path(index)) {
            Ordering::Equal => Some(Ok(index)),
            order => {
                (order.is_gt() && index > 0 && comparer.order_of(node.path(index - 1)).is_lt()).then_some(Err(index))
            }
        }
    }
}

/// The slots around a path.
pub(super) struct Neighbours<'t> {
    /// The last slot at or before it, with its record unless it is a marker. `None` if the table has none.
    pub(super) last: Option<(Path<'t>, Option<Value<'t>>)>,
    /// Whether that is a record at the path itself.
    pub(super) is_exact: bool,
    /// A later path. `None` is the end of the table.
    pub(super) next: Option<Path<'t>>,
    /// Whether the store has no record between those two.
    pub(super) is_complete: bool,
    pub(super) hint: Hint,
}

/// The end of a descent.
struct Descent<'t> {
    leaf: &'t Node,
    found: Result<usize, usize>,
    hint: Hint,
    /// Whether no leaf precedes this one.
    is_first: bool,
    /// The branch and the slot with the least path of the next leaf.
    next_leaf: Option<(&'t Node, usize)>,
}

/// The default tree knows nothing.
#[derive(Clone, Debug, Default)]
pub(super) struct Tree {
    root: Option<Arc<Node>>,
    /// The memory of all nodes.
    bytes: usize,
}

impl Tree {
    /// Creates the tree of a table that has no records.
    pub(super) fn complete() -> Self {
        let root = Node::empty(true);
        Self { bytes: root.bytes(), root: Some(Arc::new(root)) }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether it has neither records nor spare room.
    pub(super) fn is_bare(&self) -> bool {
        self.root.as_ref().is_none_or(|root| root.is_leaf() && root.len() == 0 && !root.has_much_spare_room())
    }

    /// Looks a path up, and protects it from the next eviction.
    #[inline]
    pub(super) fn get(&self, path: &[u8]) -> Lookup<'_> {
        self.find(path, Hint::default()).0
    }

    /// Descends several trees towards the starts of paths, one level at a time. No step depends on the step before it, so the
    /// processor waits for their cache misses together.
    pub(super) fn prefetch(lookups: &[(&Self, PathStart)]) {
        let roots = lookups.iter().filter_map(|(tree, start)| Some((tree.root.as_deref()?, start)));
        let mut descents: SmallVec<[_; 64]> = roots.collect();
        let mut places = SmallVec::<[_; 64]>::new();
        while !descents.is_empty() {
            black_box(descents.iter().map(|(node, _)| node.len()).sum::<usize>());
            places.extend(descents.drain(..).map(|(node, start)| (node, start, node.estimate_place(start))));
            for (node, start, place) in places.drain(..) {
                match node.children.get(place) {
                    Some(child) => descents.push((child, start)),
                    None => node.touch_record(place),
                }
            }
        }
    }

    /// Returns the path and the value of a large record, in one buffer.
    pub(super) fn shared(&self, path: &[u8]) -> Option<Arc<Vec<u8>>> {
        let mut node = self.root.as_deref()?;
        while !node.is_leaf() {
            node = &node.children[node.child_of(path)];
        }
        node.shared_record(node.search(path).ok()?)
    }

    /// Finds the leaf of a path, without a search if the hint is right.
    #[inline(always)]
    fn descend(&self, path: &[u8], given: Hint) -> Option<Descent<'_>> {
        let mut node = self.root.as_deref()?;
        let mut known =
            (given.0 & Hint::PLACE != 0).then(|| given.follow(node, path)).flatten().map(|found| (given, found));
        let (mut hint, mut depth) = (Hint::default(), 0);
        let mut is_first = true;
        let mut next_leaf = None;
        while !node.is_leaf() {
            let child = known.as_mut().map_or_else(|| node.child_of(path), |(given, _)| given.next());
            hint.add(depth, child);
            is_first &= child == 0;
            next_leaf = (child < node.len()).then_some((node, child)).or(next_leaf);
            (node, depth) = (&node.children[child], depth + 1);
        }
        let found = known.map_or_else(|| node.search(path), |(_, found)| found);
        hint.add(depth, found.unwrap_or_else(|gap| gap));
        Some(Descent { leaf: node, found, hint, is_first, next_leaf })
    }

    /// Returns `None` if the slot before the path is in another leaf.
    #[inline]
    pub(super) fn neighbours(&self, path: &[u8], hint: Hint) -> Option<Neighbours<'_>> {
        let Descent { leaf, found, hint, is_first, next_leaf } = self.descend(path, hint)?;
        let gap = found.map_or_else(|gap| gap, |index| index + 1);
        let slot = |index| {
            leaf.mark_used(index);
            (leaf.path(index), (leaf.flags(index) & (ABSENT | UNKNOWN) == 0).then(|| leaf.value(index)))
        };
        let last = gap.checked_sub(1).map(slot);
        let next = (gap < leaf.len()).then_some((leaf, gap)).or(next_leaf).map(|(node, index)| node.path(index));
        let is_exact = found.is_ok() && last?.1.is_some();
        let is_complete = leaf.is_complete_before(gap);
        (gap > 0 || is_first).then_some(Neighbours { last, is_exact, next, is_complete, hint })
    }

    /// As [`Tree::get`], with a hint for an edit.
    #[inline]
    pub(super) fn find(&self, path: &[u8], hint: Hint) -> (Lookup<'_>, Hint) {
        let Some(Descent { leaf: node, found, hint, .. }) = self.descend(path, hint) else {
            return (Lookup::Unknown, Hint::default());
        };
        let lookup = match found {
            Ok(index) => {
                node.mark_used(index);
                match node.flags(index) & (ABSENT | UNKNOWN) {
                    0 => Lookup::Record(node.value(index)),
                    ABSENT => Lookup::Absent,
                    _ => Lookup::Unknown,
                }
            }
            Err(index) if node.is_complete_before(index) => Lookup::Absent,
            Err(_) => Lookup::Unknown,
        };
        (lookup, hint)
    }

    /// Passes `edit` the leaf of a path and the result of the search in it. It may insert one slot.
    #[inline]
    pub(super) fn edit<R>(&mut self, path: &[u8], edit: impl FnOnce(&mut Node, Result<usize, usize>) -> R) -> R {
        self.edit_at(path, Hint::default(), edit)
    }

    /// As [`Tree::edit`], without a search if the hint is right.
    #[inline]
    pub(super) fn edit_at<R>(
        &mut self,
        path: &[u8],
        hint: Hint,
        edit: impl FnOnce(&mut Node, Result<usize, usize>) -> R,
    ) -> R {
        let root = self.root.get_or_insert_with(|| {
            self.bytes = Node::default().bytes();
            Arc::default()
        });
        let known = hint.follow(root, path).map(|found| (hint, found));
        let result = edit_below(make_mut(root, &mut self.bytes), (path, known), &mut self.bytes, edit);
        if root.is_overfull() || root.children.len() == 1 {
            rebalance_root(root, &mut self.bytes);
        }
        result
    }

    /// Stores what the store has at a path, unless the tree knows better.
    pub(super) fn cache(&mut self, path: &[u8], record: Option<&[u8]>) {
        let flags = if record.is_some() { 0 } else { ABSENT };
        self.edit(path, |leaf, found| match found {
            Ok(index) if leaf.flags(index) == UNKNOWN => leaf.set(index, path, record.unwrap_or_default(), flags),
            Err(index) if !leaf.is_complete_before(index) => {
                leaf.insert(index, path, record.unwrap_or_default(), flags)
            }
            _ => {}
        });
    }

    /// Records that the tree has all records of a span.
    pub(super) fn mark_complete(&mut self, span @ (from, end): Span<'_>) {
        self.cache(from, None);
        if let Some(end) = end {
            self.edit(end, |leaf, found| match found {
                Err(index) if !leaf.is_complete_before(index) => leaf.insert(index, end, &[], UNKNOWN),
                _ => {}
            });
        }
        self.replace_leaves(span, usize::MAX, &mut |leaf| {
            let leaf = Arc::make_mut(leaf);
            let first = leaf.count_before(from);
            let last = end.map_or(leaf.len(), |end| leaf.count_before(end));
            (leaf.child_of(from)..=last).for_each(|gap| leaf.set_complete_before(gap, true));
            // Scans would have to step over the markers within the span.
            for index in (first..last).rev() {
                if leaf.flags(index) & (ABSENT | UNKNOWN) != 0 && leaf.is_complete_before(index) {
                    leaf.remove(index);
                }
            }
        });
    }

    /// Removes all records of a span. O(leaves).
    pub(super) fn remove_span(&mut self, span @ (from, end): Span<'_>) {
        self.replace_leaves(span, usize::MAX, &mut |leaf| {
            let first = leaf.count_before(from);
            let after = end.map_or(leaf.len(), |end| leaf.count_before(end));
            let mut rest = leaf.with_only(&Vec::from_iter((0..first).chain(after..leaf.len())));
            rest.set_complete_before(first, leaf.is_complete_before(first) && leaf.is_complete_before(after));
            *leaf = Arc::new(rest);
        });
        self.mark_complete(span);
    }

    /// Passes the leaves that overlap a span to `replace`, until their memory exceeds `limit_bytes`. Returns the path
    /// from which leaves remain, if any do. A leaf must not grow.
    pub(super) fn replace_leaves(
        &mut self,
        span: Span<'_>,
        mut limit_bytes: usize,
        replace: &mut dyn FnMut(&mut Arc<Node>),
    ) -> Option<Vec<u8>> {
        let root = self.root.as_mut()?;
        let rest = replace_below(root, span, (&mut self.bytes, &mut limit_bytes), replace);
        rebalance_root(root, &mut self.bytes);
        rest.break_value()
    }

    /// Passes the dirty records to `visit` in order, and marks them as written in this checkpoint.
    pub(super) fn take_dirty(&mut self, checkpoint: u32, visit: &mut dyn FnMut(&[u8], &[u8])) {
        self.root.iter_mut().for_each(|root| take_dirty_below(root, checkpoint, &mut self.bytes, visit));
    }

    /// Iterates over the records and the incomplete gaps of a span.
    #[inline]
    pub(super) fn scan<'t>(&'t self, span: Span<'t>, direction: Direction) -> Scan<'t> {
        static UNKNOWN_LEAF: std::sync::LazyLock<Node> = std::sync::LazyLock::new(Node::default);
        let mut node = self.root.as_deref().unwrap_or_else(|| &UNKNOWN_LEAF);
        let mut branches = SmallVec::new();
        let start = if direction == Direction::Ascending { Some(span.0) } else { span.1 };
        while !node.is_leaf() {
            let child = match direction {
                Direction::Ascending => node.child_of(span.0),
                Direction::Descending => start.map_or(node.len(), |end| node.count_before(end)),
            };
            branches.push((node, child));
            node = &node.children[child];
        }
        let found = start.map_or(Err(node.len()), |start| node.search(start));
        let is_at_gap = found.is_err() || direction == Direction::Descending;
        Scan {
            branches,
            leaf: node,
            gap: found.unwrap_or_else(|gap| gap),
            is_at_gap,
            passed: start.map(Path::whole),
            bound: if direction == Direction::Ascending { span.1 } else { Some(span.0) }.map(Comparer::new),
            span,
            direction,
        }
    }
}

/// A hint that was checked, and the result of the search in the leaf that it leads to.
type KnownPlace = (Hint, Result<usize, usize>);

#[inline]
fn edit_below<R>(
    node: &mut Node,
    (path, mut known): (&[u8], Option<KnownPlace>),
    bytes: &mut usize,
    edit: impl FnOnce(&mut Node, Result<usize, usize>) -> R,
) -> R {
    if node.is_leaf() {
        let before = node.bytes();
        let found = known.map_or_else(|| node.search(path), |(_, found)| found);
        let result = edit(node, found);
        *bytes = *bytes + node.bytes() - before;
        return result;
    }
    let index = known.as_mut().map_or_else(|| node.child_of(path), |(hint, _)| hint.next());
    let child = make_mut(&mut node.children[index], bytes);
    let before = child.len();
    let result = edit_below(child, (path, known), bytes, edit);
    node.has_dirty |= child.has_dirty;
    if child.is_overfull() {
        split_child(node, index, bytes);
    } else if child.len() < before && (child.is_underfull() || child.len() == 0) {
        shrink_child(node, index, bytes);
    }
    result
}

#[cold]
fn split_child(parent: &mut Node, index: usize, bytes: &mut usize) {
    let before = parent.bytes();
    let child = make_mut(&mut parent.children[index], bytes);
    *bytes -= child.bytes();
    let (least, upper) = child.split();
    *bytes += child.bytes() + upper.bytes();
    parent.insert(index, &least, &[], 0);
    parent.children.insert(index + 1, Arc::new(upper));
    *bytes = *bytes + parent.bytes() - before;
}

/// Replaces a branch that has one child with that, or merges a small leaf with a neighbour. So leaves may differ in depth.
fn shrink_child(parent: &mut Node, index: usize, bytes: &mut usize) {
    while let [only] = &parent.children[index].children[..] {
        *bytes -= parent.children[index].bytes();
        parent.children[index] = Arc::clone(only);
    }
    let child = &parent.children[index];
    if !child.is_underfull() || parent.children.len() == 1 {
        return;
    }
    let before = parent.bytes();
    let mut pairs = [index.checked_sub(1), (index < parent.len()).then_some(index)].into_iter().flatten();
    if let Some(lower) = pairs.find(|lower| parent.children[*lower].can_merge(&parent.children[lower + 1])) {
        let upper = parent.children.remove(lower + 1);
        let merged = parent.children[lower].merged(&upper);
        *bytes = *bytes + merged.bytes() - parent.children[lower].bytes() - upper.bytes();
        parent.children[lower] = Arc::new(merged);
        parent.remove(lower);
    } else if child.len() == 0 {
        // The leaf beside it takes over its range.
        let empty = parent.children.remove(index);
        *bytes -= empty.bytes();
        let neighbour = index.saturating_sub(1);
        parent.remove(neighbour);
        if !empty.is_complete_before(0) {
            forget_edge(&mut parent.children[neighbour], index > 0, bytes);
        }
    }
    *bytes = *bytes + parent.bytes() - before;
}

/// Marks the first or the last gap below a node as incomplete.
fn forget_edge(node: &mut Arc<Node>, is_last: bool, bytes: &mut usize) {
    let node = make_mut(node, bytes);
    let edge = if is_last { node.len() } else { 0 };
    match node.children.get_mut(edge) {
        Some(child) => forget_edge(child, is_last, bytes),
        None => node.set_complete_before(edge, false),
    }
}

/// As [`Arc::make_mut`], and counts the memory that a copy saves, because it has no spare room.
#[inline]
fn make_mut<'n>(node: &'n mut Arc<Node>, bytes: &mut usize) -> &'n mut Node {
    if Arc::strong_count(node) > 1 {
        let copy = Node::clone(node);
        *bytes = *bytes + copy.bytes() - node.bytes();
        *node = Arc::new(copy);
    }
    Arc::get_mut(node).expect("no other tree has the node")
}

#[cold]
fn rebalance_root(root: &mut Arc<Node>, bytes: &mut usize) {
    while let [only] = &root.children[..] {
        *bytes -= root.bytes();
        *root = Arc::clone(only);
    }
    if root.is_overfull() {
        let mut parent = Node::default();
        parent.has_dirty = root.has_dirty;
        parent.children.push(std::mem::take(root));
        *bytes += parent.bytes();
        split_child(&mut parent, 0, bytes);
        *root = Arc::new(parent);
    }
}

fn replace_below(
    node: &mut Arc<Node>,
    span @ (from, end): Span<'_>,
    (bytes, limit_bytes): (&mut usize, &mut usize),
    replace: &mut dyn FnMut(&mut Arc<Node>),
) -> ControlFlow<Vec<u8>> {
    if node.is_leaf() {
        let before = node.bytes();
        replace(node);
        *bytes = *bytes + node.bytes() - before;
        *limit_bytes = limit_bytes.saturating_sub(before);
        return ControlFlow::Continue(());
    }
    let node = make_mut(node, bytes);
    let first = node.child_of(from);
    let mut visited = first;
    let flow = (first..=end.map_or(node.len(), |end| node.count_before(end))).try_for_each(|index| {
        if *limit_bytes == 0 && index > first {
            return ControlFlow::Break(node.path(index - 1).to_buf().into_vec());
        }
        visited = index;
        replace_below(&mut node.children[index], span, (bytes, limit_bytes), replace)
    });
    for index in (first..=visited).rev() {
        shrink_child(node, index.min(node.len()), bytes);
    }
    flow
}

fn take_dirty_below(node: &mut Arc<Node>, checkpoint: u32, bytes: &mut usize, visit: &mut dyn FnMut(&[u8], &[u8])) {
    if !node.has_dirty {
        return;
    }
    let node = make_mut(node, bytes);
    node.children.iter_mut().for_each(|child| take_dirty_below(child, checkpoint, bytes, visit));
    if node.is_leaf() {
        let mut joiner = Joiner::new();
        for index in (0..node.len()).filter(|index| node.flags(*index) & DIRTY != 0) {
            let (path, value) = joiner.join(node.path(index), node.value(index));
            visit(path, value);
        }
        // The checkpoint before has ended, so its records are clean.
        for index in 0..node.len() {
            let flags = node.flags(index);
            node.set_flags(index, if flags & DIRTY != 0 { WRITTEN } else { flags & !WRITTEN });
        }
        node.written_in = checkpoint;
    }
    node.has_dirty = false;
}

/// A step of a [`Scan`].
pub(super) enum ScanItem<'t> {
    /// A record, by its leaf and slot.
    Record(&'t Node, usize),
    /// The store may have records here. All between the start of the scan and this path are known, the path itself perhaps not.
    Unknown(Option<Path<'t>>),
}

/// See [`Tree::scan`].
pub(super) struct Scan<'t> {
    /// The branches above the leaf, each with the index of the child.
    branches: SmallVec<[(&'t Node, usize); 4]>,
    leaf: &'t Node,
    /// The gap of the leaf that was passed last, or is next if `is_at_gap`.
    gap: usize,
    is_at_gap: bool,
    /// The last slot or leaf boundary that was passed.
    passed: Option<Path<'t>>,
    span: Span<'t>,
    /// The end of the span towards which it goes.
    bound: Option<Comparer<'t>>,
    direction: Direction,
}

impl<'t> Scan<'t> {
    /// Moves to the next leaf, if that overlaps the span.
    fn next_leaf(&mut self) -> Option<()> {
        let is_ascending = self.direction == Direction::Ascending;
        let edge = |node: &Node, is_last: bool| if is_last { node.len() } else { 0 };
        let depth = self.branches.iter().rposition(|(node, child)| *child != edge(node, is_ascending))?;
        let (branch, child) = self.branches[depth];
        let next = if is_ascending { child + 1 } else { child - 1 };
        let boundary = branch.path(child.min(next));
        if boundary.compare(self.span.0).is_le() || self.span.1.is_some_and(|end| boundary.compare(end).is_ge()) {
            return None;
        }
        self.branches.truncate(depth);
        self.branches.push((branch, next));
        let mut node: &'t Node = &branch.children[next];
        while let Some(child) = node.children.get(edge(node, !is_ascending)) {
            self.branches.push((node, edge(node, !is_ascending)));
            node = child;
        }
        self.leaf = node;
        self.gap = edge(node, !is_ascending);
        self.passed = Some(boundary);
        Some(())
    }
}

impl<'t> Iterator for Scan<'t> {
    type Item = ScanItem<'t>;

    #[inline]
    fn next(&mut self) -> Option<ScanItem<'t>> {
        let is_ascending = self.direction == Direction::Ascending;
        loop {
            if std::mem::take(&mut self.is_at_gap) && !self.leaf.is_complete_before(self.gap) {
                return Some(ScanItem::Unknown(self.passed));
            }
            let index = if is_ascending { self.gap } else { self.gap.wrapping_sub(1) };
            if index >= self.leaf.len() {
                self.next_leaf()?;
                self.is_at_gap = true;
                continue;
            }
            let path = self.leaf.path(index);
            let order = match &mut self.bound {
                Some(bound) => bound.order_of(path),
                None => Ordering::Less,
            };
            if order.is_lt() != is_ascending {
                return None;
            }
            if is_ascending {
                self.gap += 1;
                self.is_at_gap = true;
            } else {
                self.gap -= 1;
                self.is_at_gap = order.is_gt();
            }
            self.passed = Some(path);
            match self.leaf.flags(index) & (ABSENT | UNKNOWN) {
                0 => return Some(ScanItem::Record(self.leaf, index)),
                ABSENT => self.leaf.mark_used(index),
                _ => return Some(ScanItem::Unknown(self.passed)),
            }
        }
    }
}

#[cfg(test)]
impl Tree {
    /// Checks the count of bytes, and returns the number of slots in leaves.
    pub(super) fn check(&self) -> usize {
        fn sum(node: &Node, of: &dyn Fn(&Node) -> usize) -> usize {
            of(node) + node.children.iter().map(|child| sum(child, of)).sum::<usize>()
        }
        let Some(root) = &self.root else { return 0 };
        assert_eq!(sum(root, &Node::bytes), self.bytes);
        sum(root, &|node| if node.is_leaf() { node.len() } else { 0 })
    }
}
