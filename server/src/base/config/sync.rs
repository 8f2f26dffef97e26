//! The flags of JSON documents, and of the devices that sync them.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;

use crate::base::config::MAX_VALUE_BYTES;
use crate::base::config::table::{declare_flags, with_table};
use crate::base::config::units::SECONDS;
use crate::base::config::units::Unit::{Bytes, Count};
use crate::base::net::address::resolved;

/// The claim that holds a token's prefixes, unless `--sync-claim` names another.
pub(crate) const DEFAULT_CLAIM: &str = "dotted";

with_table!(declare_flags! { with sync:
/// The settings of documents and devices.
#[derive(Args, Clone, Debug)]
#[non_exhaustive]
pub struct SyncOptions {
    /// Verify the tokens of devices with these keys: the URL of a JWK set, or a file with that URL, a JWK set or a shared
    /// secret of at least 32 bytes. SIGHUP reloads them. Without it, /sync serves only this machine, and only while no
    /// password is set.
    #[arg(long, value_name = "FILE|URL")]
    pub sync_keys: Option<PathBuf>,
    /// Accept only tokens whose aud is one of these names, separated by commas. If a token has no aud, its
    /// client_id or else its azp counts. Without this flag, a token of a public key must name no audience.
    #[arg(long, value_name = "NAMES", requires = "sync_keys", value_parser = list)]
    pub sync_audience: Option<String>,
    /// Accept only tokens with exactly this iss.
    #[arg(long, value_name = "ISSUER", requires = "sync_keys", value_parser = NonEmptyStringValueParser::new())]
    pub sync_issuer: Option<String>,
    /// The claim that holds a token's prefixes. Dots separate the names of nested claims.
    #[arg(long, default_value = DEFAULT_CLAIM, value_name = "PATH", value_parser = NonEmptyStringValueParser::new())]
    pub sync_claim: String,
    /// Let every valid token read the keys with these prefixes, separated by commas. {sub} stands for its subject.
    #[arg(long, value_name = "PREFIXES", requires = "sync_keys", value_parser = list)]
    pub sync_read: Option<String>,
    /// Let every valid token read and write the keys with these prefixes, such as user:{sub}:.
    #[arg(long, value_name = "PREFIXES", requires = "sync_keys", value_parser = list)]
    pub sync_write: Option<String>,
    /// The origins of the web pages that may use /sync, separated by commas [default: any with --sync-keys, or else those
    /// of this machine].
    #[arg(long, value_name = "ORIGINS", value_parser = origins)]
    pub sync_origins: Option<String>,
    /// The address of a listener that serves only devices: /sync, /health and /ready. Point a proxy at this, and not at --http.
    #[arg(long, value_name = "HOST:PORT", requires = "sync_keys", value_parser = resolved)]
    pub sync_listen: Option<SocketAddr>,
}
});

/// Checks a list of origins, which browsers send without a path.
fn origins(list: &str) -> Result<String, String> {
    let is_origin = |origin: &&str| {
        origin.split_once("://").is_some_and(|(_, host)| !host.is_empty() && !host.contains(['/', ' ', '*']))
    };
    let all: Vec<&str> = list.split(',').map(|origin| origin.trim().trim_end_matches('/')).collect();
    match all.iter().find(|origin| !is_origin(origin)) {
        Some(other) => Err(format!("{other:?} is not an origin such as https://app.example.com")),
        None => Ok(all.join(",")),
    }
}

/// Checks a list that is separated by commas. As a prefix, an empty item would match every key.
fn list(text: &str) -> Result<String, String> {
    let items: Vec<&str> = text.split(',').map(str::trim).collect();
    if items.contains(&"") { Err("an item of the list is empty".to_owned()) } else { Ok(items.join(",")) }
}

impl SyncOptions {
    /// Returns whether `--http` is the port of devices with tokens, and so is likely to be public.
    pub(crate) fn serves_tokens_on_http(&self) -> bool {
        self.sync_keys.is_some() && self.sync_listen.is_none()
    }
}
