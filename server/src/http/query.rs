//! The key and the options in the URI of a request.

use axum::extract::Query;
use axum::http::Uri;
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::http::commands::{Argv, argv};
use crate::http::problem::{Problem, bad_request};

/// The query parameters of a request.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct QueryOptions {
    r: Option<u8>,
    w: Option<u8>,
    pr: Option<u8>,
    pw: Option<u8>,
    dw: Option<u8>,
    strict: Option<bool>,
    timeout_ms: Option<u32>,
    pub(crate) receipt: Option<bool>,
    pub(crate) field: Option<String>,
    pub(crate) ttl_ms: Option<u64>,
}

impl QueryOptions {
    /// Wraps the command in `DOT.WITH` if any of its options is set.
    pub(crate) fn wrap(&self, command: Argv) -> Argv {
        let number = |name, n: Option<u32>| n.map(|n| [String::from(name), n.to_string()]);
        let numbers = [
            number("R", self.r.map(u32::from)),
            number("W", self.w.map(u32::from)),
            number("PR", self.pr.map(u32::from)),
            number("PW", self.pw.map(u32::from)),
            number("DW", self.dw.map(u32::from)),
            number("TIMEOUT", self.timeout_ms),
        ];
        let kind = self.strict.map(|strict| if strict { "STRICT" } else { "SLOPPY" }.to_owned());
        let receipt = self.receipt.filter(|wanted| *wanted).map(|_| "RECEIPT".to_owned());
        let options: Vec<String> = numbers.into_iter().flatten().flatten().chain(kind).chain(receipt).collect();
        if options.is_empty() {
            return command;
        }
        argv(["DOT.WITH".to_owned()].into_iter().chain(options)).into_iter().chain(command).collect()
    }

    /// Rejects `ttl_ms`.
    pub(crate) fn reject_ttl(&self) -> Result<(), Problem> {
        self.ttl_ms.map_or(Ok(()), |_| {
            Err(bad_request("ttl_ms applies only to PUT and POST on /kv/<key>, without a context or a field"))
        })
    }

    /// Parses the parameters of a route that takes only the quorum options and the timeout.
    pub(crate) fn only_quorums(uri: &Uri) -> Result<Self, Problem> {
        let options: Self = parse_query(uri)?;
        options.field.as_ref().map_or(Ok(()), |_| Err(bad_request("field applies only to /kv/<key>")))?;
        options.receipt.map_or(Ok(()), |_| Err(bad_request("receipt applies only to /kv/<key>")))?;
        options.reject_ttl().map(|()| options)
    }
}

/// Returns the percent-decoded key of a path.
pub(crate) fn key_in(uri: &Uri, prefix: &str) -> Vec<u8> {
    percent_decode_str(uri.path().strip_prefix(prefix).unwrap_or_default()).collect()
}

pub(crate) fn parse_query<T: DeserializeOwned>(uri: &Uri) -> Result<T, Problem> {
    Query::<T>::try_from_uri(uri).map(|Query(parsed)| parsed).map_err(|why| bad_request(&why.body_text()))
}
