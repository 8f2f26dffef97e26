//! Documents that devices sync through a cluster. Nothing here does I/O.
//!
//! A [`Device`] is the replica of one document in an app. The crate `client` and the npm package connect it to a node over a
//! WebSocket; another transport needs only to carry its messages whole and in order. A document holds JSON, or a type of
//! the app as [`Typed`].
//!
//! The node keeps a [`Subscription`] for each open document. That turns the device's messages into *pulls* and *pushes*,
//! [`Request`]s which the key's coordinator answers from its [`Hub`]. A hub trusts no device: it accepts changes only from
//! actors whose secrets the device has shown, and checks each. FORMAT.md specifies the messages.

#[doc(hidden)]
pub mod any_device;
mod content;
mod device;
#[cfg(any(unix, windows))]
mod document;
#[doc(hidden)]
pub mod json_change;
#[cfg(any(unix, windows))]
mod merged;
mod message;
mod metadata;
#[cfg(any(unix, windows))]
mod moved_writes;
#[cfg(any(unix, windows))]
mod news;
mod problem;
mod rebase;
mod rejected;
#[cfg(any(unix, windows))]
mod review;
#[cfg(any(unix, windows))]
mod stored_change;
mod subscription;
mod typed;
mod withdrawal;

pub use crate::durable::edit_clock::EditClock;
pub use content::Content;
pub use device::{Device, DeviceError, Peer, Status};
#[cfg(any(unix, windows))]
pub use document::Hub;
#[cfg(any(unix, windows))]
pub use merged::{Author, Horizon, Part};
pub use message::{Lives, MAX_PRESENCE_BYTES, SUBPROTOCOL, Secret, UPLOAD_IN_ORDER};
pub use problem::{Problem, ProblemKind};
pub use rejected::{RejectedChange, RejectedEdit, RejectionCause};
#[cfg(any(unix, windows))]
pub use review::{Review, Target};
pub use subscription::{Opening, Request, Subscription, Task};
pub use typed::{Typed, Untyped};
