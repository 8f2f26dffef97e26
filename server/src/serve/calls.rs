//! Executes the calls that later rooms send to a coordinator.

use std::sync::Arc;

use replica::{Failure, Keys};

use crate::base::resp::Reply;
use crate::conflicts::find::page_of_conflicts;
use crate::eviction::sample;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::Refused;
use crate::pipeline::group::call::Call;
use crate::pipeline::values::within;
use crate::pipeline::{Host, events};
use crate::types::dump::{remove, store};
use crate::types::{geo, key_pages, renames, sorted, streams};
use crate::{backup, feeds, history, moves};

pub(super) fn execute(call: &Call, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Result<Reply, Failure> {
    match call {
        // An error rolls the call back, so that no key is left with a part of a page.
        Call::Slots(call) => {
            within(None, keys, |keys| moves::survey::calls::execute(&call.0, keys, node)).map_err(as_failure)
        }
        Call::Feed(call) => within(None, keys, |keys| feeds::calls::execute(&call.0, keys, node)).map_err(as_failure),
        Call::History(call) => {
            within(None, keys, |keys| history::calls::execute(&call.0, keys, node)).map_err(as_failure)
        }
        Call::RemovePage(database, from) => within(None, keys, |keys| key_pages::remove_page(*database, *from, keys)),
        Call::StoreAs(event, key, dump, conditions) => {
            events::around_call(event, &key.0, keys, node, |keys| store(&key.0, dump, *conditions, keys, node))
        }
        Call::Conflicts(from, count) => within(None, keys, |keys| page_of_conflicts(*from, *count, keys, node)),
        Call::AllKeys(from, count) => key_pages::page_of_all_keys(*from, *count, keys),
        Call::Ranged(command) => sorted::members(&Arguments::kept(command), keys).or_else(|it| it.into_reply(node)),
        Call::ForgetAs(event, key, cells) => {
            events::around_call(event, &key.0, keys, node, |it| remove(&key.0, cells, it))
        }
        Call::Sample(count, policy) => within(None, keys, |keys| sample::sample(*count, policy, keys, node)),
        Call::Rename(call) => within(None, keys, |keys| renames::execute(&call.0, keys, node)).map_err(as_failure),
        Call::HasUnread(key, group) => {
            Ok(Reply::Integer(streams::groups::has_unread(&key.0, &group.0, keys, node)?.into()))
        }
        Call::Transfer(call) => within(None, keys, |keys| moves::calls::execute(&call.0, keys, node)),
        Call::Snapshot(call) => backup::calls::execute(&call.0, keys, node),
        Call::Nearby(key, query) => {
            geo::nearby::execute(&key.0, &query.0, keys).or_else(|refused| refused.into_reply(node))
        }
        _ => Err(Failure::NotUnderstood),
    }
}

fn as_failure(refused: Refused) -> Failure {
    match refused {
        Refused::Reply(Reply::Error(why)) => Failure::Application(why.into()),
        Refused::Reply(_) => Failure::NotUnderstood,
        Refused::Failure(failure) | Refused::Abort(failure) => failure,
    }
}
