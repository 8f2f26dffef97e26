//! `WATCH` and `UNWATCH`. A watch remembers the key's digest at its coordinator, and `EXEC` compares it there.

use std::rc::Rc;
use std::sync::Arc;

use replica::{Answer, ByteString, Operation};

use crate::command::limits::check_name;
use crate::command::requests::{request, with_term};
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::call::{self, Call};
use crate::request::error::refusal;
use crate::request::flow::Step;
use crate::request::session::Session;
use crate::resp::Reply;

pub(super) fn watch(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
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
    let requests = keys.iter().map(to_request).collect();
    let keys: Vec<ByteString> = keys.into_iter().map(stored).collect();
    session.watches_in_term |= arguments.skip(1).any(|key| node.has_conditional_quorum(key));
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

pub(super) fn unwatch(_: &Arguments<'_>, session: &mut Session, _: &Arc<Node>) -> Step {
    session.unwatch();
    Reply::ok().into()
}
