//! Reads the stores of release 0.1.0, which have no write-ahead log, in order to migrate or repair them. Their latest
//! writes are in fjall's [`journal`], and their `L` and `M` records in [`groups`].
//!
//! Nothing here is needed once such stores are no longer supported. The repair of a later store also examines its
//! [`Journals`], and finds them empty.
//!
//! The first start writes what the journal holds into a table, then sets `ledger` to version 3, and only then removes
//! the journal. An interrupted migration is repeated.

mod groups;
mod journal;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use crate::base::config::storage::EngineKind;
use crate::storage::engine::checked::Checked;
use crate::storage::engine::fjall::{Fjall, GROUPS, check, engine_error};
use crate::storage::engine::high_water::{Entry, Ledger};
use crate::storage::engine::{Engine, EngineError, Sync, open_raw};
use crate::storage::generation::Generation;

pub(super) use journal::Journals;

/// A callback that tolerates or returns damage.
type OnDamage<'a> = dyn FnMut(EngineError) -> Result<(), EngineError> + 'a;

/// Gives a store a log. Everything in fjall's journal goes into a table before the ledger says so, and the journal is
/// removed only afterwards, so an interrupted migration is simply repeated. A redb store has no journal and no groups.
pub(crate) fn migrate(kind: EngineKind, path: &Path, ledger: &Arc<Ledger>) -> Result<(), EngineError> {
    let entry = ledger.entry();
    let mut groups = Generation::default();
    let raw: Box<dyn Engine> = if kind == EngineKind::Fjall {
        check(path, &entry)?;
        let opened = Fjall::open(path)?;
        groups = unpack_groups(&opened, &mut Err)?;
        Box::new(opened)
    } else {
        open_raw(kind, path, &entry)?
    };
    let engine = Checked::open(raw, Arc::clone(ledger), path)?;
    let last = engine.batch_info().number;
    let required = entry.last_required_for(&engine);
    if last < required {
        return Err(EngineError::Damaged(format!("the last stored batch is {last}, but batch {required} was written")));
    }
    engine.write(&mut groups.edits(), Sync::Disk)?;
    Ok(ledger.mark_synced(last)?)
}

/// Verifies the journals, and truncates their torn last write.
pub(super) fn check_journals(path: &Path, entry: &Entry) -> Result<(), EngineError> {
    let journals = Journals::examine(path, entry)?;
    journals.damage(entry).map_or_else(|| journals.truncate_torn(), |why| Err(EngineError::Damaged(why)))
}

/// Returns the changes that unpack the [`groups`]. It reads them from both ends if a block is unreadable.
///
/// # Errors
/// Those of `on_damage`.
pub(crate) fn unpack_groups(store: &Fjall, on_damage: &mut OnDamage<'_>) -> Result<Generation, EngineError> {
    let mut found = BTreeMap::new();
    let mut damage = None;
    store.tree.with(|tree| {
        let read = |item: fjall::Guard| item.into_inner().map(|(key, group)| (key.to_vec(), group.to_vec()));
        let items = || tree.records.prefix(GROUPS).map(read);
        found.extend(items().map_while(|item| item.map_err(|why| damage = Some(engine_error(why))).ok()));
        if damage.is_some() {
            found.extend(items().rev().map_while(Result::ok));
        }
        Ok(())
    })?;
    damage.map_or(Ok(()), &mut *on_damage)?;
    groups::unpack(&found, on_damage)
}
