//! Batches: in a cluster, a connection's consecutive commands on one partition travel to the coordinator as one call. They
//! execute there in one step, replicate as one delta, and share one answer.
//!
//! A command behaves in a batch as it does alone, also when a node fails. Three rules ensure that:
//!
//! - **The writes of a batch are all retryable, or none is.** So the batch is retried exactly when each write would be. One with a
//!   decision takes both kinds, because its reply is kept for a retry. All its writes then share the fate of that decision.
//! - **A batch with reads needs a [confirmation](crate::pipeline::direct::own_copy).** That is their read barrier.
//! - **Only a batch of plain writes has commands in flight behind it.** Their replies are short, and only a failure of the node
//!   or its store fails them. Any other batch *runs alone*, so its connection can execute again whatever the coordinator has left out.
//!
//! `collect` makes a batch of a connection's input, and `execute` runs it on the coordinator. `connection/batching.rs` sends it, and
//! `connection/sent_batch.rs` takes its result.

mod collect;
pub(crate) mod execute;
pub(crate) mod wire;

use std::collections::BTreeSet;

use crate::base::resp::{Scan, Scanner};
use crate::pipeline::arguments::Arguments;
use crate::pipeline::spec::KeySpec;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::find;

pub(crate) use crate::pipeline::group::batch::collect::{Batch, Role, may_begin};
pub(crate) use execute::execute;

/// Passes each command of a batch to `visit`, in order.
pub(crate) fn for_each_command(mut text: &[u8], mut visit: impl FnMut(&Arguments<'_>)) {
    let mut scanner = Scanner::default();
    while let Ok(Scan::Command { len }) = scanner.scan(text) {
        visit(&Arguments::new(&scanner, text));
        text = &text[len..];
    }
}

/// Returns for each command of a batch whether a later one may write any of its keys. Such a command must not execute after
/// the batch has.
#[cold]
pub(crate) fn overtaken_commands(text: &[u8]) -> Vec<bool> {
    let mut commands = Vec::new();
    for_each_command(text, |arguments| commands.push(arguments.to_kept()));

    let mut is_overtaken = vec![false; commands.len()];
    let mut written_keys = BTreeSet::new();
    let mut has_later_script = false;
    for (index, words) in commands.iter().enumerate().rev() {
        let arguments = Arguments::kept(words);
        let Some(command) = find(arguments.get(0)) else { continue };
        let keys = command.keys_in(&arguments).unwrap_or_default();
        is_overtaken[index] = has_later_script || keys.iter().any(|key| written_keys.contains(key));
        if command.has(Flags::WRITE) {
            written_keys.extend(keys);
            has_later_script |= command.keys == KeySpec::Scripted;
        }
    }
    is_overtaken
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_is_overtaken_by_a_later_write_of_its_key_or_by_a_later_script() {
        let overtaken = |text: &str| overtaken_commands(text.replace("; ", "\r\n").as_bytes());
        assert_eq!(overtaken("SET a 1; GET a; GET b; MGET a b; DEL c b; "), [false, false, true, true, false]);
        assert_eq!(overtaken("TTL a; EXPIRE a 9; TTL a; "), [true, false, false]);
        assert_eq!(overtaken("GET a; EVAL s 1 b; GET a; "), [true, false, false]);
    }
}
