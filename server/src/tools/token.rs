//! `dotted token`: signs a token for a device.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use crate::access::tokens::{Prefixes, sign};
use crate::base::config::DEFAULT_CLAIM;
use crate::base::error::Error;
use crate::base::os::clock::wall_ms;
use crate::tools::table::print;

/// The options of `dotted token`.
#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("grant").required(true).multiple(true))]
pub(crate) struct TokenOptions {
    /// The file with the shared secret that the nodes were given as --sync-keys.
    #[arg(long, value_name = "FILE")]
    sync_keys: PathBuf,
    /// The audience, if the nodes were given --sync-audience.
    #[arg(long, value_name = "NAME")]
    sync_audience: Option<String>,
    /// The issuer, if the nodes were given --sync-issuer.
    #[arg(long, value_name = "ISSUER")]
    sync_issuer: Option<String>,
    /// The claim that holds the prefixes, if the nodes were given --sync-claim.
    #[arg(long, default_value = DEFAULT_CLAIM, value_name = "PATH")]
    sync_claim: String,
    /// The subject: the user that other devices see in presence, and {sub} in the nodes' rules.
    #[arg(long, group = "grant")]
    user: Option<String>,
    /// Allow reading the keys with this prefix. May be repeated.
    #[arg(long, value_name = "PREFIX", group = "grant")]
    read: Vec<String>,
    /// Allow reading and writing the keys with this prefix. May be repeated.
    #[arg(long, value_name = "PREFIX", group = "grant")]
    write: Vec<String>,
    /// Allow reading exactly this key. May be repeated.
    #[arg(long, value_name = "KEY", group = "grant")]
    read_key: Vec<String>,
    /// Allow reading and writing exactly this key. May be repeated.
    #[arg(long, value_name = "KEY", group = "grant")]
    write_key: Vec<String>,
    /// The number of seconds after which the token expires.
    #[arg(long, default_value_t = 3_600, value_name = "SECONDS")]
    ttl: u32,
}

/// Prints a token.
///
/// # Errors
/// [`Error::File`] or [`Error::Setting`] if the file holds no usable secret.
pub(crate) fn token(options: &TokenOptions) -> Result<(), Error> {
    let mut claims = json!({
        "sub": options.user.as_deref().unwrap_or_default(),
        "exp": wall_ms() / 1_000 + u64::from(options.ttl),
    });
    claims[&options.sync_claim] = json!(Prefixes {
        read: options.read.clone(),
        write: options.write.clone(),
        read_keys: options.read_key.clone(),
        write_keys: options.write_key.clone()
    });
    for (name, value) in [("aud", &options.sync_audience), ("iss", &options.sync_issuer)] {
        value.iter().for_each(|value| claims[name] = json!(value));
    }
    print(format_args!("{}\n", sign(&claims, &options.sync_keys)?));
    Ok(())
}
