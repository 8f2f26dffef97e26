//! Calls a bucket's function on a device's edit, after the merge and in the same atomic step.
//!
//! Whatever the function does not accept is rolled back, with the function's own writes. Only an error can do that, so a
//! [`Verdict`] travels to the device's node as the text of one.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use crdt::hub::{Review, Target};
use replica::{Actor, Dot, Failure, Incarnation, Keys, NodeId, PartitionId};

use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::error::Refused;
use crate::scripts::eval::call_check;

/// A longer reason is cut off. The device stores it.
const MAX_REASON_BYTES: usize = 1_024;

/// Returns the life that a device gets in place of a document, until the check has accepted its first upload. No node has created it.
pub(super) fn provisional_life() -> Vec<u8> {
    let nobody = Actor { node: NodeId(uuid::Uuid::nil()), incarnation: Incarnation(0) };
    postcard::to_vec(&(PartitionId::of_slot(0), Dot::new(nobody, 1))).unwrap_or_default()
}

/// The reason that a checked push was rolled back.
pub(crate) enum Verdict {
    /// The function has refused the upload. This is the answer for the device.
    Refused(Vec<u8>),
    /// The function is missing, has failed or has timed out. This is the cause, for the operator.
    Failed(String),
    /// The function has accepted the contents of a new document. Push them again with `CREATE`.
    MayCreate,
}

impl Verdict {
    pub(crate) fn roll_back(self) -> Refused {
        let error = match self {
            Self::Refused(answer) => format!("REFUSED {}", STANDARD.encode(answer)),
            Self::Failed(why) => format!("CHECKFAILED {why}"),
            Self::MayCreate => "MAYCREATE the check has accepted the new document".to_owned(),
        };
        Refused::Abort(Failure::Application(error.into()))
    }

    /// Returns the verdict that a reply stands for.
    pub(crate) fn of(reply: &Reply) -> Option<Self> {
        let Reply::Error(error) = reply else { return None };
        match error.split_once(' ')? {
            ("REFUSED", answer) => STANDARD.decode(answer).ok().map(Self::Refused),
            ("CHECKFAILED", why) => Some(Self::Failed(why.to_owned())),
            ("MAYCREATE", _) => Some(Self::MayCreate),
            _ => None,
        }
    }
}

/// The functions that must accept an upload.
pub(crate) struct Check<'c> {
    pub(crate) key: &'c [u8],
    claims: &'c [u8],
    functions: Vec<String>,
}

impl<'c> Check<'c> {
    /// Returns the check of a key, if it has one. `claims` are there if the device's node knows of it.
    pub(crate) fn of(key: &'c [u8], claims: Option<&'c [u8]>, node: &Host) -> Result<Option<Self>, Refused> {
        let functions = node.buckets.checks_of(key);
        match (claims, functions.is_empty()) {
            (None, true) => Ok(None),
            (Some(claims), false) => Ok(Some(Self { key, claims, functions })),
            _ => {
                Err(Reply::error("TRYAGAIN the nodes do not agree yet on whether the key's bucket has a CHECK").into())
            }
        }
    }

    /// Fails unless every function accepts the changes. `event` is `created` or `deleted`.
    pub(crate) fn run(
        &self,
        review: &Review,
        event: Option<&str>,
        keys: &mut Keys<'_, '_>,
        node: &Arc<Host>,
    ) -> Result<(), Refused> {
        if review.is_empty() && event.is_none() {
            return Ok(());
        }
        let flags = event.into_iter().chain(review.is_refill().then_some("refill"));
        let flags: String = flags.map(|flag| format!(r#""{flag}":true,"#)).collect();
        let upload =
            [format!(r#"{{{flags}"changes":{},"claims":"#, review.changes()).as_bytes(), self.claims, b"}"].concat();
        for function in &self.functions {
            let failed = |why: &str| Verdict::Failed(format!("{function}: {why}")).roll_back();
            let result = match call_check(function, self.key, &upload, keys, node) {
                Ok(result) => result,
                Err(Failure::Application(why)) => return Err(failed(&String::from_utf8_lossy(&why.0))),
                // The call may run again, with more partitions or as a job.
                Err(failure) => return Err(Refused::Abort(failure)),
            };
            if let Some((targets, reason)) = refusal_in(&result).map_err(failed)? {
                let reason = &reason[..reason.floor_char_boundary(MAX_REASON_BYTES)];
                return Err(Verdict::Refused(review.refuse(&targets, reason)).roll_back());
            }
        }
        Ok(())
    }
}

/// Returns what a function's result refuses, and why. A result that makes no sense is a failure, so that no edit is lost to it.
fn refusal_in(result: &Reply) -> Result<Option<(Vec<Target<'_>>, String)>, &str> {
    const USAGE: &str = "a check must return nothing, a reason, or a list of places and reasons; a place is a JSON pointer or the number of a change";
    let pairs = match result {
        // RESP2 has 1 for `true`.
        Reply::Null | Reply::Integer(1) | Reply::Boolean(true) => return Ok(None),
        Reply::Array(items) if items.is_empty() => return Ok(None),
        Reply::Error(why) => return Err(why),
        Reply::Boolean(false) => return Ok(Some((Vec::new(), "the edit is not allowed".to_owned()))),
        Reply::Bulk(reason) => return Ok(Some((Vec::new(), String::from_utf8_lossy(reason).into()))),
        Reply::Array(items) if items.len().is_multiple_of(2) => items.as_chunks().0,
        _ => return Err(USAGE),
    };
    let mut targets = Vec::new();
    let mut reasons = Vec::new();
    for [place, reason] in pairs {
        targets.push(match place {
            Reply::Integer(number @ 1..) => Target::Change(*number as usize - 1),
            Reply::Bulk(pointer) if pointer.first().is_none_or(|first| *first == b'/') => {
                Target::Pointer(str::from_utf8(pointer).map_err(|_| USAGE)?)
            }
            _ => return Err(USAGE),
        });
        let Reply::Bulk(reason) = reason else { return Err(USAGE) };
        let reason = String::from_utf8_lossy(reason);
        if !reasons.contains(&reason) {
            reasons.push(reason);
        }
    }
    Ok(Some((targets, reasons.join(" "))))
}
