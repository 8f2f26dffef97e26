//! The flags of JSON documents, and of the devices that sync them.

use std::path::PathBuf;

use clap::Args;

use crate::config::settings;
use crate::config::units::Unit;

/// The settings of documents and devices.
#[derive(Args, Clone, Debug)]
#[non_exhaustive]
pub struct SyncOptions {
    /// Verify the tokens of devices with the keys in this file: a JWK set, or a shared secret of at least 32 bytes. SIGHUP
    /// reloads it. Without it, /sync serves only this machine, and only while no password is set.
    #[arg(long, value_name = "FILE")]
    pub sync_keys: Option<PathBuf>,
    /// The origins of the web pages that may use /sync, separated by commas [default: any with --sync-keys, or else those
    /// of this machine].
    #[arg(long, value_name = "ORIGINS", value_parser = origins)]
    pub sync_origins: Option<String>,
    /// The number of messages that one device may send each second. A message counts once more for each 16 KiB. A device
    /// that sends more is slowed down.
    #[arg(long, default_value_t = 500, value_name = "MESSAGES", value_parser = Unit::Count.within(settings::SYNC_RATE))]
    pub sync_rate: u64,
    /// The maximum size of a stored JSON document, with its metadata, in bytes.
    #[arg(long, default_value_t = 4 * 1024 * 1024, value_name = "BYTES", value_parser = Unit::Bytes.within(settings::DOCUMENT_BYTES))]
    pub max_document_bytes: u64,
    /// The memory for decoded documents, in bytes. The last one used always stays.
    #[arg(long, default_value_t = 256 * 1024 * 1024, value_name = "BYTES", value_parser = Unit::Bytes.within(settings::CACHE_BYTES))]
    pub document_cache_bytes: u64,
}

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
