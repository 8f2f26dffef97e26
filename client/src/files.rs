//! The storage of a local copy.

use std::io;
use std::sync::{Arc, Mutex};

use crdt::hub::any_device::{AnyDevice, AnyStorage, adopt};
use crdt::hub::{Content, Secret};
use crdt::{Loaded, OpenError, Storage};

use crate::lock;

/// The storage of a copy. It stays locked while one device replaces another.
#[derive(Clone)]
pub(crate) struct Files {
    storage: Arc<Mutex<dyn Storage + Send>>,
    /// Whether a device starts empty, and replaces the contents with its first write.
    is_discarded: bool,
}

impl Files {
    pub(crate) fn new(storage: impl Storage + Send + 'static) -> Self {
        Self { storage: Arc::new(Mutex::new(storage)), is_discarded: false }
    }

    fn boxed(&self, is_discarded: bool) -> AnyStorage {
        AnyStorage(Box::new(Self { is_discarded, ..self.clone() }))
    }

    /// Turns a plain replica into a copy with these contents. Anything else stays as it is.
    pub(crate) fn adopt<C: Content + Send + 'static>(&self) -> Result<(), OpenError> {
        match self.open::<C>(false) {
            Err(OpenError::OtherType { .. }) => match adopt::<C>(self.boxed(false), self.boxed(true), random_secret) {
                // An empty copy of the other kind can still be replaced.
                Err(OpenError::OtherType { .. }) => Ok(()),
                adopted => adopted,
            },
            opened => opened.map(drop),
        }
    }

    pub(crate) fn open<C: Content + Send + 'static>(
        &self,
        is_discarded: bool,
    ) -> Result<Box<dyn AnyDevice>, OpenError> {
        C::open_device(self.boxed(is_discarded), random_secret)
    }
}

fn random_secret() -> io::Result<Secret> {
    let mut secret = Secret::default();
    Ok(getrandom::fill(&mut secret).map(|()| secret)?)
}

impl Storage for Files {
    fn load(&mut self) -> io::Result<Option<Loaded>> {
        if self.is_discarded { Ok(None) } else { lock(&self.storage).load() }
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        lock(&self.storage).append(bytes)
    }

    fn replace(&mut self, bytes: &[u8]) -> io::Result<()> {
        lock(&self.storage).replace(bytes)
    }

    fn name(&self) -> String {
        lock(&self.storage).name()
    }
}
