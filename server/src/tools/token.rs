//! `dotted token`: signs a token for a device.

use std::path::PathBuf;

use clap::Args;

use crate::acl::tokens::{Grant, Prefixes};
use crate::error::Error;
use crate::os::clock::wall_ms;
use crate::tools::table::say;

/// The options of `dotted token`.
#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("grant").required(true).multiple(true))]
pub struct TokenOptions {
    /// The file with the shared secret that the nodes were given as --sync-keys.
    #[arg(long, value_name = "FILE")]
    sync_keys: PathBuf,
    /// The user that other devices see in presence.
    #[arg(long, default_value = "")]
    user: String,
    /// Allow reading the keys with this prefix. May be repeated.
    #[arg(long, value_name = "PREFIX", group = "grant")]
    read: Vec<String>,
    /// Allow reading and writing the keys with this prefix. May be repeated.
    #[arg(long, value_name = "PREFIX", group = "grant")]
    write: Vec<String>,
    /// The number of seconds after which the token expires.
    #[arg(long, default_value_t = 3_600, value_name = "SECONDS")]
    ttl: u32,
}

/// Prints a token.
///
/// # Errors
/// [`Error::File`] or [`Error::Setting`] if the file holds no usable secret.
pub fn token(options: &TokenOptions) -> Result<(), Error> {
    let dotted = Prefixes { read: options.read.clone(), write: options.write.clone() };
    let grant = Grant { sub: options.user.clone(), exp: wall_ms() / 1_000 + u64::from(options.ttl), dotted };
    say(format_args!("{}\n", grant.sign(&options.sync_keys)?));
    Ok(())
}
