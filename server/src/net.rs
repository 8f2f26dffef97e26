//! Network building blocks: addresses, TLS and the arrival time of requests.

pub mod address;
pub(crate) mod arrival;
pub(crate) mod browser;
pub mod tls;
