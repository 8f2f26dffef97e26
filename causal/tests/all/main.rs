//! The integration tests of `causal`, linked as one program. A test that replaces the allocator stands beside this folder.

#[cfg(all(feature = "serde", feature = "uuid", feature = "hmac"))]
mod formats;
#[cfg(feature = "serde")]
mod map;
#[cfg(feature = "token")]
mod models;
#[cfg(feature = "sqlite")]
mod notes;
mod papers;
mod resolution;
mod specification;
