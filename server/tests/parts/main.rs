//! Tests of parts of the server that start no process, linked as one program.

mod engines;
mod peer_format;
#[path = "../support/resp_client.rs"]
mod resp_client;
mod resp_scanner;
mod resp_scanner_agrees_with_redis_protocol;
