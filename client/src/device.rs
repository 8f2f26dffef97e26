//! The device of a local copy, whatever its document holds.

use std::any::Any;
use std::io;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};
use std::time::UNIX_EPOCH;

use crdt::hub::{Content, Device, DeviceError, Peer, Secret, Status};
use crdt::{ChangeEvent, Directory, DotStore as _, Json, Loaded, OpenError, Storage};
use serde_json::Value;

use crate::lock;

/// The locked directory of a copy. It stays locked while one device replaces another.
#[derive(Clone)]
pub(crate) struct Files {
    directory: Arc<Mutex<Directory>>,
    /// Whether a device starts empty, and replaces the contents with its first write.
    is_discarded: bool,
}

impl Files {
    pub(crate) fn new(directory: Directory) -> Self {
        Self { directory: Arc::new(Mutex::new(directory)), is_discarded: false }
    }

    pub(crate) fn open<C: Content + Send + 'static>(
        &self,
        is_discarded: bool,
    ) -> Result<Box<dyn AnyDevice>, OpenError> {
        let clock = || UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64);
        Ok(Box::new(Device::<_, C>::open_as(Self { is_discarded, ..self.clone() }, clock, random_secret)?))
    }
}

fn random_secret() -> io::Result<Secret> {
    let mut secret = Secret::default();
    Ok(getrandom::fill(&mut secret).map(|()| secret)?)
}

impl Storage for Files {
    fn load(&mut self) -> io::Result<Option<Loaded>> {
        if self.is_discarded { Ok(None) } else { lock(&self.directory).load() }
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        lock(&self.directory).append(bytes)
    }

    fn replace(&mut self, bytes: &[u8]) -> io::Result<()> {
        lock(&self.directory).replace(bytes)
    }

    fn name(&self) -> String {
        lock(&self.directory).name()
    }
}

macro_rules! any_device {
    ($($method:ident($($self:tt)+) ($($argument:ident: $type:ty)?) -> $result:ty;)*) => {
        /// The methods of a [`Device`] that do not depend on its contents.
        pub(crate) trait AnyDevice: Any + Send {
            $(fn $method(self: $($self)+, $($argument: $type)?) -> $result;)*

            fn peers(&self) -> Vec<(u64, &Peer)>;

            /// Returns whether the copy holds a document.
            fn is_there(&self) -> bool;
        }

        impl<C: Content + Send + 'static> AnyDevice for Device<Files, C> {
            $(fn $method(self: $($self)+, $($argument: $type)?) -> $result {
                Self::$method(self, $($argument)?)
            })*

            fn peers(&self) -> Vec<(u64, &Peer)> {
                Self::peers(self).collect()
            }

            fn is_there(&self) -> bool {
                let json = (self as &dyn Any).downcast_ref::<Device<Files, Json>>();
                let is_empty = json.map_or_else(|| !self.has_edits(), |json| json.is_bottom());
                !is_empty && Self::status(self) != Status::Deleted
            }
        }
    };
}

any_device! {
    status(&Self)() -> Status;
    unsent(&Self)() -> u64;
    has_edits(&Self)() -> bool;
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
}
