//! Why a command was not carried out, in the words of the protocol.

use replica::{Answer, Failure, StoreError};

use crate::node::Node;
use crate::request::step::Step;
use crate::resp::Reply;

/// What a command that is carried out at its keys comes to.
pub(crate) type Done = Result<Reply, Refused>;

/// Why it came to nothing.
#[derive(Debug)]
pub(crate) enum Refused {
    /// The client is told so, and nothing was changed.
    Reply(Reply),
    /// The replica refused.
    Failure(Failure),
    /// A script was stopped: the whole call is rolled back.
    Abort(Failure),
}

impl Refused {
    /// The reply for the client; an error if the whole batch must be rolled back.
    pub(crate) fn into_reply(self, node: &Node) -> Result<Reply, Failure> {
        match self {
            Refused::Reply(reply) => Ok(reply),
            Refused::Failure(failure @ Failure::Store(_)) | Refused::Abort(failure) => Err(failure),
            Refused::Failure(failure) => Ok(refusal_of(&failure, node)),
        }
    }
}

impl Refused {
    /// What the client is told, of a command that has not asked anybody yet.
    pub(crate) fn at_once(self, node: &Node) -> Step {
        match self {
            Refused::Reply(reply) => reply.into(),
            Refused::Failure(failure) | Refused::Abort(failure) => refusal_of(&failure, node).into(),
        }
    }
}

impl From<Reply> for Refused {
    fn from(reply: Reply) -> Self {
        Refused::Reply(reply)
    }
}

impl From<Failure> for Refused {
    fn from(failure: Failure) -> Self {
        Refused::Failure(failure)
    }
}

impl From<StoreError> for Refused {
    fn from(error: StoreError) -> Self {
        Refused::Failure(Failure::Store(error))
    }
}

/// The reply to an answer that is not the one hoped for.
pub(crate) fn refusal(answer: &Answer, node: &Node) -> Reply {
    let Answer::Failed(failure) = answer else {
        return Reply::error("ERR the answer does not belong to the command");
    };
    refusal_of(failure, node)
}

fn refusal_of(failure: &Failure, node: &Node) -> Reply {
    let view = node.view();
    let listed = |nodes: &[replica::NodeId]| {
        let names: Vec<String> = nodes.iter().map(|node| view.name(*node)).collect();
        if names.is_empty() { "nobody".to_owned() } else { names.join(", ") }
    };
    match failure {
        Failure::WrongType => Reply::wrong_type(),
        Failure::NotAnInteger => Reply::not_an_integer(),
        Failure::Overflow => Reply::error("ERR increment or decrement would overflow"),
        Failure::NotCurrent => Reply::Null,
        Failure::TooLarge { limit_bytes } => Reply::error(format!(
            "ERR the siblings of this cell would be more than {limit_bytes} bytes together: replace some with their context"
        )),
        Failure::StandInFull { limit_bytes } => Reply::error(format!(
            "BUSY no owner of the key answers, and those that stand in keep as much for absent owners as they may, the last of them {limit_bytes} bytes (CONFIG SET stand-in-bytes)"
        )),
        Failure::NoQuorum { needed, answered, silent, may_take_effect } => Reply::error(format!(
            "NOQUORUM {}/{needed} owners answered: {}; not: {}; {}{}",
            answered.len(),
            listed(answered),
            listed(silent),
            if answered.len() < usize::from(*needed) {
                ""
            } else {
                "too few: more have to hold it while replicas move, or only some of them own the key (PR, PW) or have it on \
                 disk (DW), as was asked; "
            },
            if *may_take_effect { "the write may take effect all the same" } else { "nothing was changed" }
        )),
        Failure::TooManyOwners { owners } => Reply::error(format!(
            "ERR the key has {owners} owners: no more can answer (R, PR) or take a write (W, PW, DW)"
        )),
        Failure::NotAnOwner => {
            Reply::error("TRYAGAIN the owners of this key are changing, or this node has not joined yet")
        }
        Failure::Behind { missing } => Reply::error(format!(
            "BEHIND this session has seen {missing} events that no node which answers has (DOT.SESSION OFF ends it); nothing was changed"
        )),
        Failure::NotOfOneKey => Reply::cross_slot(),
        Failure::NotUnderstood => Reply::error("ERR the node that coordinates this key does not know the command"),
        Failure::Store(error) => Reply::error(format!("ERR {error}")),
        Failure::LooksOnly => Reply::error("ERR what maps keys may look at them only: it tried to write"),
        Failure::TooMuch { limit_bytes } => Reply::error(crate::node::budget::too_much(*limit_bytes)),
        Failure::Busy { backlog_bytes } => Reply::error(format!(
            "BUSY {backlog_bytes} bytes wait for this node's disk, and it takes no more writes for now (CONFIG GET backlog-bytes); nothing was changed"
        )),
        Failure::Application(why) => Reply::error(String::from_utf8_lossy(&why.0).into_owned()),
    }
}

/// The first refusal among answers of which all must be good.
pub(crate) fn first_refusal(answers: &[Answer], node: &Node) -> Option<Reply> {
    let refused =
        answers.iter().find(|answer| matches!(answer, Answer::Failed(_))).map(|answer| refusal(answer, node))?;
    let have_written = answers.iter().any(|answer| matches!(answer, Answer::Written(_)));
    Some(if have_written { after_a_part(refused) } else { refused })
}

/// The refusal of what was to follow on something that has been done.
pub(crate) fn after_a_part(refused: Reply) -> Reply {
    match refused {
        Reply::Error(why) => Reply::error(why.replace("nothing was changed", "a part of it has been carried out")),
        other => other,
    }
}
