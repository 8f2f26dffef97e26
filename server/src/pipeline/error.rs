//! Command failures, and the error replies that describe them.

use replica::{Answer, ByteString, Failure, StoreError};

use crate::base::resp::Reply;
use crate::base::telemetry::execution::{self, Unmeasured};
use crate::pipeline::Host;
use crate::pipeline::group::cross_slot::split_failure;
use crate::pipeline::step::Step;

/// The result of a handler on the coordinator.
pub(crate) type Done = Result<Reply, Refused>;

/// The reason that a command failed.
#[derive(Debug)]
pub(crate) enum Refused {
    /// An error reply for the client; nothing was changed.
    Reply(Reply),
    /// The replica refused.
    Failure(Failure),
    /// A script was stopped: the whole call is rolled back.
    Abort(Failure),
}

impl Refused {
    /// The reply for the client; an error if the whole batch must be rolled back.
    pub(crate) fn into_reply(self, node: &Host) -> Result<Reply, Failure> {
        match self {
            Refused::Reply(reply) => Ok(reply),
            Refused::Failure(failure @ Failure::Store(_)) | Refused::Abort(failure) => Err(failure),
            Refused::Failure(failure) => Ok(refusal_of(&failure, node)),
        }
    }

    /// Converts the failure of a command that has sent no requests yet into its reply.
    pub(crate) fn into_step(self, node: &Host) -> Step {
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

/// Returns the error reply for a failed or unexpected answer.
pub(crate) fn refusal(answer: &Answer, node: &Host) -> Reply {
    let Answer::Failed(failure) = answer else {
        return Reply::error("ERR a replica sent an unexpected kind of answer");
    };
    refusal_of(failure, node)
}

/// Returns the error reply for a failure.
#[cold]
pub(crate) fn refusal_of(failure: &Failure, node: &Host) -> Reply {
    let view = node.view();
    let list_names = |nodes: &[replica::NodeId]| {
        let names: Vec<String> = nodes.iter().map(|node| view.name(*node)).collect();
        if names.is_empty() { "none".to_owned() } else { names.join(", ") }
    };
    if matches!(failure, Failure::Application(_) | Failure::TooMuch { .. }) {
        execution::note(|report| report.unmeasured = Some(Unmeasured::Stopped));
    }
    match failure {
        Failure::WrongType => Reply::wrong_type(),
        Failure::NotAnInteger => Reply::not_an_integer(),
        Failure::Overflow => Reply::error("ERR increment or decrement would overflow"),
        Failure::NotCurrent => Reply::Null,
        Failure::TooLarge { limit_bytes } => Reply::error(format!(
            "ERR the siblings of this cell would exceed {limit_bytes} bytes in total: replace some of them (DOT.GET, then DOT.SET with the context)"
        )),
        Failure::StandInFull { limit_bytes } => Reply::error(format!(
            "BUSY no owner of the key is reachable, and the stand-ins are full; the last one tried has a limit of {limit_bytes} bytes (CONFIG SET stand-in-bytes)"
        )),
        Failure::NoQuorum { needed, answered, silent, may_take_effect } => Reply::error(format!(
            "NOQUORUM {}/{needed} owners answered: {}; no answer: {}; {}{}",
            answered.len(),
            list_names(answered),
            list_names(silent),
            if answered.len() < usize::from(*needed) {
                ""
            } else {
                "not enough: more are needed while replicas move, or too few of them own the key (PR, PW) or have it on \
                 disk (DW); "
            },
            if *may_take_effect { "the write may take effect anyway" } else { "nothing was changed" }
        )),
        Failure::TooManyOwners { owners } => {
            let zone = if view.has_zones() && *owners < view.members.replicas() { " in this zone" } else { "" };
            Reply::error(format!(
                "ERR the key has {owners} owners{zone}: R, PR, W, PW and DW cannot be higher than that"
            ))
        }
        Failure::NotAnOwner => {
            Reply::error("TRYAGAIN the owners of this key are changing, or this node has not joined yet")
        }
        Failure::Behind { missing } => Reply::error(format!(
            "BEHIND this session has seen {missing} events that no reachable node has (DOT.SESSION OFF ends the session); nothing was changed"
        )),
        Failure::NotOfOneKey => Reply::cross_slot(),
        Failure::NotUnderstood => Reply::error("ERR the node that coordinates this key does not know the command"),
        Failure::Store(error) => Reply::error(format!("ERR {error}")),
        Failure::LooksOnly => Reply::error("ERR a map function is read-only, but it tried to write"),
        Failure::TooMuch { limit_bytes } => Reply::error(crate::base::budget::over_budget_error(*limit_bytes)),
        Failure::Busy { backlog_bytes } => Reply::error(format!(
            "BUSY {backlog_bytes} bytes are queued for this node's disk, so it refuses writes for now (CONFIG GET backlog-bytes); nothing was changed"
        )),
        Failure::Application(why) => Reply::error(String::from_utf8_lossy(split_failure(&why.0).0).into_owned()),
    }
}

/// Returns the error reply for the first failure among answers that must all succeed.
pub(crate) fn first_refusal(answers: &[Answer], node: &Host) -> Option<Reply> {
    let refused = refusal(answers.iter().find(|answer| matches!(answer, Answer::Failed(_)))?, node);
    let have_written = answers.iter().any(|answer| matches!(answer, Answer::Written(_)));
    Some(if have_written { partly_executed(refused) } else { refused })
}

/// Rewords the error of a step that follows a completed one: it can no longer say that nothing was changed.
pub(crate) fn partly_executed(refused: Reply) -> Reply {
    match refused {
        Reply::Error(why) => Reply::error(why.replace("nothing was changed", "the command was partly executed")),
        other => other,
    }
}

/// Marks the error of a stopped script as that of its whole transaction, which is rolled back with it.
pub(crate) fn as_execabort(failure: Failure) -> Failure {
    let Failure::Application(ByteString(why)) = failure else { return failure };
    let why = why.strip_prefix(b"ERR ").unwrap_or(&why);
    Failure::Application([b"EXECABORT Transaction rolled back because of: ", why].concat().into())
}

/// The start of the error for a cursor of `DOT.KEYS` from before a slot move.
pub(crate) const SLOTS_MOVED: &str = "TRYAGAIN keys have moved between slots during this scan";
