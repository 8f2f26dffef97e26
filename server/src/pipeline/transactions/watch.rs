//! `WATCH` and `UNWATCH`. A watch remembers the key's digest at its coordinator, and `EXEC` compares it there.

use std::rc::Rc;
use std::sync::Arc;

use replica::{Answer, ByteString, Operation, QuorumKind, Request};

use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::refusal;
use crate::pipeline::group::call::{self, Agreement, Call};
use crate::pipeline::limits::check_name;
use crate::pipeline::requests::{request, with_term};
use crate::pipeline::session::Session;
use crate::pipeline::step::Step;

pub(crate) fn watch(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    if session.transaction.is_some() {
        return Reply::error("ERR WATCH inside MULTI is not allowed").into();
    }
    if let Some(refused) = arguments.skip(1).find_map(|key| check_name(node, key).err()) {
        return refused.into();
    }
    let keys: Vec<&[u8]> = arguments.skip(1).collect();
    let stored = |key: &[u8]| ByteString::from(session.database.stored(key));
    let to_request = |key: &&[u8]| {
        with_term(request(session, node, key, Operation::Write(Call::Watch(stored(key)).to_write())), node)
    };
    let requests: Vec<Request> = keys.iter().map(to_request).collect();
    let keys: Vec<ByteString> = keys.into_iter().map(stored).collect();
    if let Some(decision) = requests.iter().find(|request| Agreement::of_request(request).is_some()) {
        let locality = decision.quorum.locality;
        // With the casting vote, a decision needs fewer owners than a strict read.
        let kind = node.view().has_majority(decision.partition, locality).then_some(QuorumKind::Strict);
        session.reads_after_watch = Some((kind, locality));
    }
    let watched = Rc::clone(&session.watched);
    let client = Arc::clone(&session.client);
    Step::ask_all(requests, move |answers, node| {
        let mut reply = Reply::ok();
        for (key, answer) in keys.into_iter().zip(answers) {
            let digest = match &answer {
                Answer::Written(written) => match call::decode_reply(&written.said.0) {
                    Reply::Integer(digest) => Some(digest as u64),
                    _ => None,
                },
                other => {
                    reply = refusal(other, node);
                    None
                }
            };
            watched.answer(key, digest);
        }
        client.note_watched(watched.count());
        reply
    })
}

pub(crate) fn unwatch(_: &Arguments<'_>, session: &mut Session, _: &Arc<Host>) -> Step {
    session.unwatch();
    Reply::ok().into()
}
