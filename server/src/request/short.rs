//! Commands that are one request, and need only a [`Brief`] of its answer.

use std::borrow::Cow;

use replica::{Answer, Applied, Brief, CellKind, Dot, Namespace, PartitionId, Request, Written};

use crate::node::Node;
use crate::request::call::decode_reply;
use crate::request::error::refusal;
use crate::request::flow::Finish;
use crate::request::session::LastWrite;
use crate::resp::Reply;

/// Builds a reply from the value of a cell.
pub(crate) type ValueReply = Box<dyn FnOnce(Option<Vec<u8>>) -> Reply>;

/// The way from the result of a request to the command's reply.
pub(crate) enum Short {
    /// A write whose reply exposes no dots.
    Write(fn(Applied) -> Reply, LastWrite),
    /// A call, whose coordinator encodes the reply.
    Call(LastWrite),
    /// A read of one cell, of a key that must have its type.
    Value(CellKind, ValueReply),
}

impl Short {
    /// Returns whether the request was a write, whose reply is sent whatever its size.
    pub(crate) fn is_write(&self) -> bool {
        !matches!(self, Short::Value(..))
    }

    /// Builds the reply from a request's result, and records a write as the connection's last.
    #[inline]
    pub(crate) fn reply_to_brief(self, partition: PartitionId, brief: Brief, node: &Node) -> Reply {
        if let Short::Write(_, last) | Short::Call(last) = &self {
            last.note_direct(brief.last_event.map(|dot| (partition, dot)));
        }
        match self {
            Short::Write(reply, _) => reply(brief.applied),
            Short::Call(_) => decode_reply(brief.bytes.as_deref().unwrap_or_default()),
            Short::Value(kind, reply) => {
                node.stats.read(brief.kind.is_some());
                if let Some(found) = brief.kind
                    && found != kind
                {
                    return Reply::wrong_type();
                }
                reply(brief.bytes)
            }
        }
    }

    /// Builds the reply from a whole answer. That is reduced to a brief, so that both give the same reply.
    pub(crate) fn reply_to_answer(self, partition: PartitionId, answer: Answer, node: &Node) -> Reply {
        let mut brief = Brief::default();
        match (&self, answer) {
            (Short::Write(..) | Short::Call(_), Answer::Written(written)) => {
                brief.applied = Applied::from(&written);
                brief.last_event = last_event(&written);
                brief.bytes = Some(written.said.0);
            }
            (Short::Value(kind, _), Answer::Found(found)) => {
                brief.kind = found.kind;
                if let Some((id, _)) = found.cells.iter().find(|(id, _)| id.kind == *kind) {
                    brief.bytes = found.value(id).map(Cow::into_owned);
                }
            }
            (_, other) => return refusal(&other, node),
        }
        self.reply_to_brief(partition, brief, node)
    }

    /// Returns the continuation for a request that is sent as any other. It records all events of a write, with their key.
    pub(crate) fn into_finish(self, request: &Request) -> Finish {
        let partition = request.partition;
        let written_key = match &self {
            Short::Write(_, last) | Short::Call(last) => {
                Some((last.clone(), Namespace::split(&request.key).1.to_vec()))
            }
            Short::Value(..) => None,
        };
        Box::new(move |mut answers, node| {
            let Some(mut answer) = answers.pop() else { return Reply::error("ERR no answer from the replicas").into() };
            if let Some((last, key)) = written_key
                && let Answer::Written(written) = &mut answer
            {
                last.note([(key, std::mem::take(&mut written.own.context))]);
            }
            self.reply_to_answer(partition, answer, node).into()
        })
    }
}

pub(crate) fn last_event(written: &Written) -> Option<Dot> {
    let (_, last) = written.own.context.stretches().last()?;
    Some(last)
}
