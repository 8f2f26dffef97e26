//! A [`Device`] behind `dyn`, for the crate `client`. It is not part of the API.
//!
//! Generic code is compiled in each crate that uses it. Through these types the JSON and untyped devices are compiled here,
//! where they share their code with the hub.

use std::any::Any;
use std::io;
use std::sync::mpsc::Receiver;
use std::time::UNIX_EPOCH;

use serde_json::Value;

pub use crate::durable::mirror::Mirror;
use crate::hub::{Content, Device, DeviceError, EditClock, Peer, RejectedEdit, Secret, Status};
use crate::{ChangeEvent, DotStore as _, Json, Loaded, OpenError, Storage};

/// A source of unpredictable secrets.
pub type Random = fn() -> io::Result<Secret>;

/// Any storage.
pub struct AnyStorage(pub Box<dyn Storage + Send>);

impl Storage for AnyStorage {
    fn load(&mut self) -> io::Result<Option<Loaded>> {
        self.0.load()
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.append(bytes)
    }

    fn replace(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.replace(bytes)
    }

    fn name(&self) -> String {
        self.0.name()
    }
}

pub(super) fn open<C: Content + Send + 'static>(
    storage: AnyStorage,
    random: Random,
) -> Result<Box<dyn AnyDevice>, OpenError> {
    Ok(Box::new(Device::<_, C>::open_as(storage, clock, random)?))
}

fn clock() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64)
}

/// Turns a plain replica into a device's copy. `emptied` is the same storage as `plain`, but loads nothing.
///
/// # Errors
/// [`OpenError`]. The storage has one of the two then.
pub fn adopt<C: Content>(plain: AnyStorage, emptied: AnyStorage, random: Random) -> Result<(), OpenError> {
    let state = C::plain_state(plain)?;
    Ok(Device::<_, C>::open_as(emptied, clock, random)?.adopt(state).map_err(io::Error::other)?)
}

macro_rules! any_device {
    ($($method:ident($($self:tt)+) ($($argument:ident: $type:ty)?) -> $result:ty;)*) => {
        /// The methods of a [`Device`] that do not depend on its contents.
        pub trait AnyDevice: Any + Send {
            $(fn $method(self: $($self)+, $($argument: $type)?) -> $result;)*

            fn peers(&self) -> Vec<(u64, &Peer)>;

            fn rejected_ids(&self) -> Vec<String>;

            /// Returns whether the copy holds a document.
            fn is_there(&self) -> bool;
        }

        impl<C: Content + Send + 'static> AnyDevice for Device<AnyStorage, C> {
            $(fn $method(self: $($self)+, $($argument: $type)?) -> $result {
                Self::$method(self, $($argument)?)
            })*

            fn peers(&self) -> Vec<(u64, &Peer)> {
                Self::peers(self).collect()
            }

            fn rejected_ids(&self) -> Vec<String> {
                Self::rejected_ids(self).map(str::to_owned).collect()
            }

            fn is_there(&self) -> bool {
                let json = (self as &dyn Any).downcast_ref::<Device<AnyStorage, Json>>();
                let is_empty = json.map_or_else(|| !self.has_edits(), |json| json.is_bottom());
                !is_empty && Self::status(self) != Status::Deleted
            }
        }
    };
}

any_device! {
    status(&Self)() -> Status;
    unsent(&Self)() -> u64;
    oldest_unsent_ms(&Self)() -> Option<u64>;
    hold_edits_after(&mut Self)(time_ms: Option<u64>) -> ();
    share_clock(&mut Self)(clock: &EditClock) -> ();
    has_edits(&Self)() -> bool;
    is_off_limits(&Self)() -> bool;
    to_json(&Self)() -> Value;
    subscribe(&mut Self)() -> Receiver<ChangeEvent>;
    connect(&mut Self)(key: &[u8]) -> ();
    disconnect(&mut Self)() -> Vec<u8>;
    poll(&mut Self)() -> Vec<Vec<u8>>;
    receive(&mut Self)(message: &[u8]) -> ();
    save(&mut Self)() -> Result<(), DeviceError>;
    store(&mut Self)() -> Result<(), DeviceError>;
    reset(&mut Self)() -> Result<(), DeviceError>;
    delete(&mut Self)() -> Result<(), DeviceError>;
    undelete(&mut Self)() -> Result<bool, DeviceError>;
    rejected(&Self)() -> Vec<RejectedEdit>;
    dismiss_rejected(&mut Self)(id: &str) -> Result<bool, DeviceError>;
    reject_unsent(&mut Self)(reason: &str) -> Result<bool, DeviceError>;
}
