//! Turns the [`Brief`] of a group that was one request into its reply.

use replica::{Answer, Applied, Brief, Dot, Namespace, PartitionId, Request, Written};

use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::error::refusal;
use crate::pipeline::group::call::decode_reply;
use crate::pipeline::session::LastWrite;
use crate::pipeline::step::Finish;

/// The way from the result of a request to the command's reply.
pub enum Short {
    /// A write whose reply exposes no dots.
    Write(fn(Applied) -> Reply, LastWrite),
    /// A call, whose coordinator encodes the reply.
    Call(LastWrite),
}

impl Short {
    fn last_write(&self) -> &LastWrite {
        let (Short::Write(_, last) | Short::Call(last)) = self;
        last
    }

    /// Builds the reply from a request's result, and records it as the connection's last write.
    #[inline]
    pub fn reply_to_brief(self, partition: PartitionId, brief: Brief) -> Reply {
        self.last_write().note_direct(brief.last_event.map(|dot| (partition, dot)));
        match self {
            Short::Write(reply, _) => reply(brief.applied),
            Short::Call(_) => decode_reply(brief.bytes.as_deref().unwrap_or_default()),
        }
    }

    /// Builds the reply from a whole answer. That is reduced to a brief, so that both give the same reply.
    pub fn reply_to_answer(self, partition: PartitionId, answer: Answer, node: &Host) -> Reply {
        let Answer::Written(written) = answer else { return refusal(&answer, node) };
        let mut brief = Brief::default();
        brief.applied = Applied::from(&written);
        brief.last_event = last_event(&written);
        brief.bytes = Some(written.said.0);
        self.reply_to_brief(partition, brief)
    }

    /// Returns the continuation for a request that is sent as any other. It records all events of the write, with their key.
    pub(crate) fn into_finish(self, request: &Request) -> Finish {
        let partition = request.partition;
        let key = Namespace::split(&request.key).1.to_vec();
        Box::new(move |mut answers, node| {
            let Some(mut answer) = answers.pop() else { return Reply::error("ERR no answer from the replicas").into() };
            if let Answer::Written(written) = &mut answer {
                self.last_write().note([(key, std::mem::take(&mut written.own.context))]);
            }
            self.reply_to_answer(partition, answer, node).into()
        })
    }
}

pub(crate) fn last_event(written: &Written) -> Option<Dot> {
    let (_, last) = written.own.context.stretches().last()?;
    Some(last)
}
