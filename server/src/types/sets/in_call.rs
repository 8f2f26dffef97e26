//! Combines sets inside a call, which needs only the names of their members.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use replica::{CellKind, Keys, Start, StoreError};

use crate::base::resp::Reply;
use crate::pipeline::error::Done;
use crate::types::operands::LOOKUP_COST;
use crate::types::sets::SetOp;

/// Passes the members of the result to `reply`, in name order. The sources may have these types.
pub(crate) fn combine(
    keys: &Keys<'_, '_>,
    sources: &[&[u8]],
    kinds: &[CellKind],
    op: SetOp,
    reply: &dyn Fn(Vec<&[u8]>) -> Reply,
) -> Done {
    let mut sizes = BTreeMap::new();
    for key in sources {
        let (kind, size) = keys.size(key)?;
        let kind = kind.unwrap_or(CellKind::Member);
        if !kinds.contains(&kind) {
            return Err(Reply::wrong_type().into());
        }
        sizes.insert(*key, (kind, size));
    }
    // Only these can have members of the result.
    let pivots: Vec<&[u8]> = match op {
        SetOp::Union => sizes.keys().copied().collect(),
        SetOp::Intersection => Vec::from_iter(sources.iter().copied().min_by_key(|key| sizes[key].1)),
        SetOp::Difference if sources[1..].contains(&sources[0]) => Vec::new(),
        SetOp::Difference => vec![sources[0]],
    };
    let mut names = Vec::new();
    let mut spans = Vec::new();
    for key in pivots {
        let (kind, _) = sizes.remove(key).expect("a pivot is a source");
        keys.slice(key, kind, (0, -1), &mut |name, _| {
            spans.push(names.len()..names.len() + name.len());
            names.extend_from_slice(name);
        })?;
    }
    let mut members: Vec<&[u8]> = spans.into_iter().map(|span| &names[span]).collect();
    if op == SetOp::Union {
        members.sort();
        members.dedup();
    }
    for (key, size) in sizes {
        let mut found = memberships(keys, key, size, &members)?.into_iter();
        members.retain(|_| found.next().unwrap_or(false) == (op == SetOp::Intersection));
    }
    Ok(reply(members))
}

/// Returns whether a set has each of these sorted names. Those after its last member may be left out.
fn memberships(
    keys: &Keys<'_, '_>,
    key: &[u8],
    (kind, size): (CellKind, u64),
    names: &[&[u8]],
) -> Result<Vec<bool>, StoreError> {
    if size > LOOKUP_COST * names.len() as u64 {
        return names.iter().map(|name| Ok(keys.value(key, kind, name)?.1.is_some())).collect();
    }
    let mut found = Vec::with_capacity(names.len());
    keys.walk_values(key, kind, Start::First, &mut |member, _| {
        while let Some(name) = names.get(found.len()) {
            let order = (*name).cmp(member);
            if order.is_gt() {
                return ControlFlow::Continue(());
            }
            found.push(order.is_eq());
        }
        ControlFlow::Break(())
    })?;
    Ok(found)
}
