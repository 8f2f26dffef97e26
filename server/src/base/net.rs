//! Network building blocks: addresses, TLS and the arrival time of requests.

pub(crate) mod address;
pub(crate) mod arrival;
pub(crate) mod browser;
pub(crate) mod permit;
pub(crate) mod tls;
